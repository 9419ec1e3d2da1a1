//! The forms of typed messages. Logs and feeds store them, so a change needs another form.
//!
//! ```text
//! reply, event, plain query      1 │ MessagePack
//! plain command                  2 │ version: u16 │ MessagePack
//! sealed command                 3 │ version: u16 │ MessagePack │ seal: u32
//! refused command                4 │ 0: rejected, 1: not in force, or neither │ the reason
//! command of a client            5 │ version: u16 │ release: u16 │ MessagePack
//! query of a client              6 │ release: u16 │ MessagePack
//! record of the types            7 │ MessagePack (`record.rs`)
//! request for a view             8 │ ticket: u64
//!
//! the request was rejected       0 │ 0 │ the reason
//! the value did not serialize    0 │ 1 │ the reason
//! the request is not in force    0 │ 2 │ the reason
//! ```
//!
//! Integers outside MessagePack are little endian. A *release* is the sender's `App::VERSION`. The
//! sender of a plain command or query gets each refusal as `0 │ 0` without a reason, since a client
//! of 0.2.0 knows no other.
//!
//! Only a node *seals* a command (`admission.rs`). Whatever bytes a caller brings, the node
//! proposes a sealed command or a refused one in their place. So all nodes give an entry the same
//! decision, unless a program has changed its types. That program then stops, since it would
//! otherwise lose a write.
//!
//! The seal is the CRC-32C of all bytes before it. An inverted CRC is a *strict* seal: the type
//! does not show all its names, and the proposer has seen the whole value read back. So a node
//! that drops a part of that value has changed the type.

use serde::de::DeserializeOwned;

use crate::typed::error::Error;
use crate::typed::msgpack::{self, MAX_DEPTH};

pub(super) const MESSAGE: u8 = 1;
pub(super) const COMMAND: u8 = 2;
pub(super) const SEALED_COMMAND: u8 = 3;
pub(super) const MALFORMED_COMMAND: u8 = 4;
pub(super) const CLIENT_COMMAND: u8 = 5;
pub(super) const CLIENT_QUERY: u8 = 6;
pub(super) const RECORD: u8 = 7;
pub(super) const VIEW: u8 = 8;

pub(super) const REJECTED: [u8; 2] = [0, 0];
const UNSERIALIZABLE: [u8; 2] = [0, 1];
const NOT_IN_FORCE: [u8; 2] = [0, 2];

/// A reason may quote all of a request.
const MAX_REASON_BYTES: usize = 400;

/// Reads a reply, or an output of the feed.
///
/// # Errors
/// [`Error::Rejected`], [`Error::NotInForce`], [`Error::Decode`].
#[inline]
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let [MESSAGE, value @ ..] = bytes else {
        return Err(no_message(bytes));
    };
    match msgpack::decode(value, MAX_DEPTH) {
        Ok((value, _)) => Ok(value),
        Err(_) => msgpack::decode_known_fields(value).map_err(|it| Error::Decode(it.to_string())),
    }
}

#[cold]
fn no_message(bytes: &[u8]) -> Error {
    let (head, reason) = bytes.split_first_chunk().unwrap_or((&[MESSAGE; 2], &[]));
    let reason = String::from_utf8_lossy(reason).into_owned();
    match *head {
        REJECTED if reason.is_empty() => Error::Rejected(
            "it is not of the node's type, or its version is not in force; typed::Client tells which"
                .into(),
        ),
        REJECTED => Error::Rejected(reason),
        NOT_IN_FORCE => Error::NotInForce(reason),
        UNSERIALIZABLE => Error::Decode(format!("it did not serialize: {reason}")),
        _ => Error::Decode("it is not of a typed service, or of a later release".into()),
    }
}

pub(super) fn shortened(reason: &str) -> &[u8] {
    &reason.as_bytes()[..reason.floor_char_boundary(MAX_REASON_BYTES)]
}

/// Appends the reply to a refused request. `is_transient` is `None` if the sender gets no reason.
pub(super) fn put_refusal(to: &mut Vec<u8>, is_transient: Option<bool>, reason: &[u8]) {
    to.extend(if is_transient == Some(true) {
        NOT_IN_FORCE
    } else {
        REJECTED
    });
    if is_transient.is_some() {
        to.extend_from_slice(reason);
    }
}

/// Appends a reply or an event that `put` encodes, or the mark that it does not serialize. Stopping
/// the node instead would stop all of them.
#[inline]
pub(super) fn put_or_mark(to: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>) -> msgpack::Result<()>) {
    let before = to.len();
    to.push(MESSAGE);
    if let Err(why) = put(to) {
        to.truncate(before);
        to.extend(UNSERIALIZABLE);
        to.extend_from_slice(shortened(&why.to_string()));
    }
}
