//! Serde values as MessagePack.
//!
//! A struct is a map with the names of its fields. A unit variant is its name, and any other
//! variant a map with one entry. An integer of 128 bits is 16 bytes, big endian. `None` and `()`
//! are nil, and `Some(x)` is `x`. These are the bytes of the crate `rmp-serde` with named fields.
//!
//! The codec is our own, because the checks of a typed service need to see inside it: the encoder
//! refuses a `Some(None)`, and the decoder reports a field that it has ignored.

mod compare;
mod decoder;
mod encoder;
mod error;
mod hints;
#[cfg(test)]
mod tests;
mod token;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::typed::buffer::with_buffer;

pub(super) use compare::{hash, ordered_hash, require_equal, require_kept};
use decoder::decode_whole_tuples;
pub(super) use decoder::{decode, decode_known_fields};
pub(super) use encoder::{Encoding, SomeNil, encode};
pub(super) use error::{Error, Result};
pub(super) use hints::{Hint, observe};
pub(super) use token::{Token, split_value};

/// A message nests at most this deep, so that no command overflows the stack of every node.
pub(super) const MAX_DEPTH: usize = 128;

/// Checks that `bytes`, which [`encode`] has written, read back as the value that they came from.
/// Returns whether the type [may lose](decoder::Decoding::may_lose) a part of other bytes.
///
/// Most values need only decode. For example, a struct of numbers cannot read back as another one.
/// But an untagged enum may read back as another variant, so the encodings of such values are
/// compared. `is_thorough` compares them for every value.
#[inline]
pub(super) fn read_back<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    encoding: Encoding,
    max_depth: usize,
    is_thorough: bool,
) -> Result<bool> {
    let (value, decoding) = decode_whole_tuples::<T>(bytes, max_depth)?;
    if is_thorough || decoding.may_lose || encoding.has_skipped {
        with_buffer(|again| {
            let second = encode(again, &value, max_depth, SomeNil::Mark)?;
            require_equal(bytes, again)?;
            (second.calls == encoding.calls).then_some(()).ok_or_else(|| {
                Error::new("a part reads back as another type, such as an earlier variant of an untagged enum")
            })
        })?;
    }
    Ok(decoding.may_lose)
}
