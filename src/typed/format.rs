//! Typed values as bytes. Logs, feeds and snapshots store them, so a change needs another version.
//!
//! ```text
//! query, reply, event            1 │ MessagePack
//! command                        2 │ version: u16 │ MessagePack
//! sealed command                 3 │ version: u16 │ MessagePack │ CRC-32C of all before it
//! malformed command              4 │ the reason, for the warning
//! the request was rejected       0 │ 0
//! the value did not serialize    0 │ 1
//! snapshot                       "RGTYPE" │ 1 as u16 │ effective version: u16 │ MessagePack
//! ```
//!
//! A struct is a map with the names of its fields, and a variant has its name. Integers outside
//! MessagePack are little endian. A refusal has no text, since sessions store replies, and these
//! have to be the same in every release.
//!
//! A command carries its version, because a node with older types would ignore a new field.
//!
//! Only a node *seals* a command: it encodes the command with its own types, and decodes it again.
//! Whatever bytes a caller brings, the node proposes a sealed command or a malformed one in their
//! place. So all nodes give an entry the same decision, unless a program has changed its types
//! without a new version. That program then stops, since it would otherwise lose a write.

use std::error::Error as _;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::panic::catch_unwind;

use rmp::Marker;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::session::Request;
use crate::typed::error::Error;

/// The forms of a message.
const MESSAGE: u8 = 1;
const COMMAND: u8 = 2;
const SEALED_COMMAND: u8 = 3;
const MALFORMED_COMMAND: u8 = 4;
pub(super) const REJECTED: [u8; 2] = [0, 0];
const UNSERIALIZABLE: [u8; 2] = [0, 1];
const SNAPSHOT: [u8; 8] = *b"RGTYPE\x01\x00";

/// A message nests at most this deep, so that no command overflows the stack of every node.
const MAX_DEPTH: usize = 128;
/// The reason for a malformed command may quote all of it.
const MAX_REASON_BYTES: usize = 200;
/// Most requests are shorter, and need no allocation.
const INLINE_BYTES: usize = 64;

pub(super) fn unsealed_command(version: u16, command: &impl Serialize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    put(&mut bytes, &head_of(COMMAND, version), command)?;
    Ok(bytes)
}

#[inline]
fn head_of(form: u8, version: u16) -> [u8; 3] {
    let [low, high] = version.to_le_bytes();
    [form, low, high]
}

/// Returns the bytes of a query, for a client in another process.
///
/// # Errors
/// [`Error::Encode`].
pub fn encode_query<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    put(&mut bytes, &[MESSAGE], value)?;
    Ok(bytes)
}

/// Reads a reply, or an output of the feed.
///
/// # Errors
/// [`Error::Rejected`], [`Error::Decode`].
#[inline]
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let [MESSAGE, value @ ..] = bytes else {
        return Err(no_message(bytes));
    };
    decode_value(value).map_err(Error::Decode)
}

#[inline]
fn decode_value<T: DeserializeOwned>(value: &[u8]) -> Result<T, String> {
    // The library's own limit counts no level for a variant. It also passes on the length of a
    // collection unchecked, and some types allocate by that.
    if skip_value(value, MAX_DEPTH) != Some(&[]) {
        return Err(format!(
            "it is cut off, has bytes left over, or nests more than {MAX_DEPTH} levels deep"
        ));
    }
    rmp_serde::from_slice(value).map_err(|error| error.to_string())
}

/// Returns the bytes after a value with at most so many levels. Unlike a decoder, it does not read
/// texts, so a long one costs nothing.
fn skip_value(bytes: &[u8], levels: usize) -> Option<&[u8]> {
    let (&marker, mut rest) = bytes.split_first()?;
    let mut length = |width: usize| {
        let digits = rest.split_off(..width)?;
        Some((digits.iter()).fold(0u64, |high, low| high << 8 | u64::from(*low)))
    };
    let (data_bytes, items) = match Marker::from_u8(marker) {
        Marker::FixPos(_) | Marker::FixNeg(_) => (0, 0),
        Marker::Null | Marker::False | Marker::True | Marker::Reserved => (0, 0),
        Marker::U8 | Marker::I8 => (1, 0),
        Marker::U16 | Marker::I16 | Marker::FixExt1 => (2, 0),
        Marker::U32 | Marker::I32 | Marker::F32 => (4, 0),
        Marker::U64 | Marker::I64 | Marker::F64 => (8, 0),
        Marker::FixStr(len) => (len.into(), 0),
        Marker::Str8 | Marker::Bin8 => (length(1)?, 0),
        Marker::Str16 | Marker::Bin16 => (length(2)?, 0),
        Marker::Str32 | Marker::Bin32 => (length(4)?, 0),
        // An extension has a byte for its type.
        Marker::FixExt2 => (3, 0),
        Marker::FixExt4 => (5, 0),
        Marker::FixExt8 => (9, 0),
        Marker::FixExt16 => (17, 0),
        Marker::Ext8 => (length(1)? + 1, 0),
        Marker::Ext16 => (length(2)? + 1, 0),
        Marker::Ext32 => (length(4)? + 1, 0),
        Marker::FixArray(len) => (0, len.into()),
        Marker::Array16 => (0, length(2)?),
        Marker::Array32 => (0, length(4)?),
        Marker::FixMap(len) => (0, 2 * u64::from(len)),
        Marker::Map16 => (0, 2 * length(2)?),
        Marker::Map32 => (0, 2 * length(4)?),
    };
    let rest = rest.get(data_bytes.try_into().ok()?..)?;
    (0..items).try_fold(rest, |rest, _| skip_value(rest, levels.checked_sub(1)?))
}

#[cold]
fn no_message(bytes: &[u8]) -> Error {
    if bytes == REJECTED {
        Error::Rejected
    } else if bytes == UNSERIALIZABLE {
        Error::Decode("it did not serialize".into())
    } else {
        Error::Decode("it is not of a typed service, or of a later release".into())
    }
}

/// Why the bytes of an entry are not applied.
pub(super) enum Refusal {
    /// The version of the command is not effective.
    TooNew,
    /// As far as anybody knows, they were never a command.
    Malformed(String),
    /// A sealed command does not decode any more.
    TypeChanged(String),
}

/// Reads a command, which may be any bytes.
#[inline]
pub(super) fn decode_command<T: DeserializeOwned>(
    bytes: &[u8],
    effective_version: u16,
) -> Result<T, Refusal> {
    let (version, value, seal) = match *bytes {
        [COMMAND, low, high, ref value @ ..] => ([low, high], value, None),
        [SEALED_COMMAND, low, high, ref value @ .., a, b, c, d] => {
            ([low, high], value, Some(u32::from_le_bytes([a, b, c, d])))
        }
        [MALFORMED_COMMAND, ref why @ ..] => {
            let why = &why[..why.len().min(MAX_REASON_BYTES)];
            return Err(Refusal::Malformed(String::from_utf8_lossy(why).into()));
        }
        _ => return Err(Refusal::Malformed("it is no typed command".into())),
    };
    if u16::from_le_bytes(version) > effective_version {
        return Err(Refusal::TooNew);
    }
    let command = catch_unwind(|| decode_value(value));
    let command = command.unwrap_or_else(|_| Err("its type has panicked".into()));
    command.map_err(|why| {
        if seal.is_some_and(|seal| seal == crc32c::crc32c(&bytes[..bytes.len() - 4])) {
            Refusal::TypeChanged(why)
        } else {
            Refusal::Malformed(why)
        }
    })
}

/// Appends the command that a node proposes in place of `bytes`. It gets the version that its type
/// says, if the caller has named a lower one.
pub(super) fn put_filtered<T: Serialize + DeserializeOwned>(
    to: &mut Vec<u8>,
    bytes: &[u8],
    newest_version: u16,
    version_of: fn(&T) -> u16,
) {
    let sealed = catch_unwind(|| match decode_command::<T>(bytes, newest_version) {
        Ok(command) => {
            let version = u16::from_le_bytes([bytes[1], bytes[2]]).max(version_of(&command));
            Encoded::sealed_command(version, &command).map_err(|error| error.to_string())
        }
        Err(Refusal::TooNew) => Err("its version is newer than that of its node".into()),
        Err(Refusal::Malformed(why) | Refusal::TypeChanged(why)) => Err(why),
    });
    match sealed.unwrap_or_else(|_| Err("its type has panicked".into())) {
        Ok(sealed) => to.extend_from_slice(sealed.bytes()),
        Err(why) => {
            to.push(MALFORMED_COMMAND);
            to.extend_from_slice(&why.as_bytes()[..why.floor_char_boundary(MAX_REASON_BYTES)]);
        }
    }
}

/// Reads a query, which may be any bytes.
#[inline]
pub(super) fn decode_query<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    catch_unwind(|| decode(bytes).ok()).ok()?
}

#[inline]
fn put<T: Serialize + ?Sized>(to: &mut impl Write, head: &[u8], value: &T) -> Result<(), Error> {
    to.write_all(head).expect("memory takes it");
    rmp_serde::encode::write_named(to, value).map_err(|error| Error::Encode(error.to_string()))
}

/// Appends a reply or an event, or the mark that it does not serialize. Stopping the node instead
/// would stop all of them.
#[inline]
pub(super) fn put_or_mark(to: &mut Vec<u8>, value: &impl Serialize) {
    let before = to.len();
    if put(to, &[MESSAGE], value).is_err() {
        to.truncate(before);
        to.extend(UNSERIALIZABLE);
    }
}

/// The bytes of a request.
pub(super) enum Encoded {
    Inline { len: u8, bytes: [u8; INLINE_BYTES] },
    Long(Vec<u8>),
}

impl Encoded {
    /// With the header for `Sessions`, which saves the session a copy.
    #[inline]
    pub(super) fn framed_query(query: &impl Serialize) -> Result<Self, Error> {
        Self::of(&[Request::PLAIN_HEADER, MESSAGE], query)
    }

    /// `Rejected`: the command does not decode.
    #[inline]
    pub(super) fn sealed_command<T: Serialize + DeserializeOwned>(
        version: u16,
        command: &T,
    ) -> Result<Self, Error> {
        let mut encoded = Self::of(&head_of(SEALED_COMMAND, version), command)?;
        let seal = crc32c::crc32c(encoded.bytes()).to_le_bytes();
        encoded.write_all(&seal).expect("memory takes it");
        decode_command::<T>(encoded.bytes(), u16::MAX).map_err(|_| Error::Rejected)?;
        Ok(encoded)
    }

    #[inline]
    fn of(head: &[u8], value: &impl Serialize) -> Result<Self, Error> {
        let (len, bytes) = (0, [0; INLINE_BYTES]);
        let mut encoded = Self::Inline { len, bytes };
        put(&mut encoded, head, value)?;
        Ok(encoded)
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Self::Long(bytes) => bytes,
        }
    }

    #[inline(never)]
    fn grow(&mut self, more: &[u8]) {
        // With space for the fields that follow a long one.
        let mut long = Vec::with_capacity(4 * INLINE_BYTES + more.len());
        long.extend_from_slice(self.bytes());
        long.extend_from_slice(more);
        *self = Self::Long(long);
    }
}

impl Write for Encoded {
    #[inline]
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        self.write_all(more).map(|()| more.len())
    }

    #[inline]
    fn write_all(&mut self, more: &[u8]) -> io::Result<()> {
        match self {
            Self::Inline { len, bytes } if usize::from(*len) + more.len() <= INLINE_BYTES => {
                bytes[usize::from(*len)..][..more.len()].copy_from_slice(more);
                *len += more.len() as u8;
            }
            Self::Inline { .. } => self.grow(more),
            Self::Long(bytes) => bytes.extend_from_slice(more),
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn write_snapshot(
    to: &mut dyn Write,
    version: u16,
    state: &impl Serialize,
) -> io::Result<()> {
    let mut to = BufWriter::new(to);
    to.write_all(&SNAPSHOT)?;
    to.write_all(&version.to_le_bytes())?;
    rmp_serde::encode::write_named(&mut to, state).map_err(|error| match error {
        rmp_serde::encode::Error::InvalidValueWrite(error) => error.into(),
        other => io::Error::other(format!("the state does not serialize: {other}")),
    })?;
    to.into_inner().map(drop).map_err(|it| it.into_error())
}

/// Returns the effective version, and the state.
pub(super) fn read_snapshot<T: DeserializeOwned>(from: &mut dyn Read) -> io::Result<(u16, T)> {
    let invalid = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
    let (mut from, mut head, mut version) = (BufReader::new(from), [0; 8], [0; 2]);
    from.read_exact(&mut head)?;
    if head != SNAPSHOT {
        let what = "the snapshot is not of a typed service, or of a later release of ringraft";
        return Err(invalid(what.into()));
    }
    from.read_exact(&mut version)?;
    let mut state = rmp_serde::Deserializer::new(from);
    // The writer has no limit, and a snapshot that it has written has to open.
    state.set_max_depth(u16::MAX.into());
    let state = T::deserialize(&mut state).map_err(|error| {
        match error.source().and_then(|it| it.downcast_ref::<io::Error>()) {
            Some(cause) => io::Error::new(cause.kind(), cause.to_string()),
            None => invalid(format!(
                "the snapshot does not deserialize as the state of this program: {error}; give a new field \
                 #[serde(default)], and keep the names of the others"
            )),
        }
    })?;
    Ok((u16::from_le_bytes(version), state))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde::de::IgnoredAny;

    use super::*;

    #[test]
    fn a_value_of_each_kind_is_skipped_as_the_decoder_reads_it() {
        for marker in (0..=u8::MAX).filter(|it| Marker::from_u8(*it) != Marker::Reserved) {
            // For each width, one of these is a length of 2.
            for length in [&[2][..], &[0, 2], &[0, 0, 0, 2]] {
                let bytes = [&[marker], length, &[1; 64]].concat();
                let mut rest = &bytes[..];
                let read = IgnoredAny::deserialize(&mut rmp_serde::Deserializer::new(&mut rest));
                assert_eq!(skip_value(&bytes, 1), read.ok().map(|_| rest), "{marker:x}");
            }
        }
    }

    #[test]
    fn bytes_after_a_value_are_refused() {
        assert_eq!(decode_value::<u8>(&[7]), Ok(7));
        assert!(decode_value::<u8>(&[7, 0]).is_err());
    }

    #[test]
    fn the_deepest_message_has_128_levels() {
        let nested = |levels| [&[0x91].repeat(levels)[..], &[0]].concat();
        assert!(decode_value::<IgnoredAny>(&nested(MAX_DEPTH)).is_ok());
        assert!(decode_value::<IgnoredAny>(&nested(MAX_DEPTH + 1)).is_err());
    }
}
