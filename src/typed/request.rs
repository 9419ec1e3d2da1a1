//! Commands and queries as bytes, in the forms of `format.rs`: from a caller to a node, and from
//! the log to the machine.

use std::panic::catch_unwind;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::session::Request;
use crate::typed::app::{App, DERIVED};
use crate::typed::buffer::{keep, with_buffer};
use crate::typed::error::Error;
use crate::typed::format::{
    CLIENT_COMMAND, CLIENT_QUERY, COMMAND, MALFORMED_COMMAND, MESSAGE, RECORD, SEALED_COMMAND,
    put_refusal, shortened,
};
use crate::typed::msgpack::{self, MAX_DEPTH, SomeNil};
use crate::util::inline_bytes::InlineBytes;

/// Returns the bytes of a command, for a [`TestLog`](crate::machine::TestLog) or for a protocol of
/// your own. A [`Client`](super::Client) needs no bytes, and learns the reason of a refusal.
///
/// # Errors
/// [`Error::Encode`].
pub fn encode_command<A: App>(command: &A::Command) -> Result<Vec<u8>, Error> {
    let [low, high] = named_version::<A>(command).to_le_bytes();
    checked(&[COMMAND, low, high], command)
}

/// Returns the bytes of a query, for a protocol of your own.
///
/// # Errors
/// [`Error::Encode`].
pub fn encode_query<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Error> {
    let mut bytes = vec![MESSAGE];
    msgpack::encode(&mut bytes, value, MAX_DEPTH, SomeNil::Refuse).map_err(Error::encode)?;
    Ok(bytes)
}

pub(super) fn client_command<A: App>(command: &A::Command) -> Result<Vec<u8>, Error> {
    let ([a, b], [c, d]) = (
        named_version::<A>(command).to_le_bytes(),
        A::VERSION.to_le_bytes(),
    );
    checked(&[CLIENT_COMMAND, a, b, c, d], command)
}

/// With `is_framed`, the query has the header for `Sessions`, which saves the session a copy.
#[inline]
pub(super) fn client_query<A: App>(
    query: &A::Query,
    is_framed: bool,
) -> Result<InlineBytes, Error> {
    let [low, high] = A::VERSION.to_le_bytes();
    let head = [Request::PLAIN_HEADER, CLIENT_QUERY, low, high];
    with_buffer(|bytes| {
        bytes.extend_from_slice(&head[usize::from(!is_framed)..]);
        msgpack::encode(bytes, query, MAX_DEPTH, SomeNil::Mark).map_err(Error::encode)?;
        Ok(keep(bytes))
    })
}

/// The version that the application names for a command. The node derives the rest.
fn named_version<A: App>(command: &A::Command) -> u16 {
    Some(A::version_of(command))
        .filter(|it| *it != DERIVED)
        .unwrap_or(0)
}

fn checked<T: Serialize + DeserializeOwned>(head: &[u8], command: &T) -> Result<Vec<u8>, Error> {
    let mut bytes = head.to_vec();
    put_command(&mut bytes, command).map_err(Error::encode)?;
    Ok(bytes)
}

/// Appends a command that reads back as it is. Returns whether its seal can be strict.
#[inline]
pub(super) fn put_command<T>(to: &mut Vec<u8>, command: &T) -> msgpack::Result<bool>
where
    T: Serialize + DeserializeOwned,
{
    let start = to.len();
    let encoding = msgpack::encode(to, command, MAX_DEPTH, SomeNil::Refuse)?;
    let bytes = &to[start..];
    unless_panicked(|| msgpack::read_back::<T>(bytes, encoding, MAX_DEPTH, false))
}

/// Appends the seal to the head and the value of a sealed command.
#[inline]
pub(super) fn seal(command: &mut Vec<u8>, is_strict: bool) {
    let crc = crc32c::crc32c(command);
    command.extend_from_slice(&if is_strict { !crc } else { crc }.to_le_bytes());
}

/// Reads a [command of the feed](crate::feed::FeedEvent::Command). `None`: the entry has not
/// reached [`App::apply`], since a node has refused it, or has made it for its own use.
///
/// # Errors
/// [`Error::Decode`]: the command is of a later release, or of another service.
pub fn decode_command<A: App>(bytes: &[u8]) -> Result<Option<A::Command>, Error> {
    match read_entry::<A>(bytes, u16::MAX) {
        Logged::Command(command, _) => Ok(Some(command)),
        Logged::Refused { .. } | Logged::Record(_) => Ok(None),
        Logged::TypeChanged(why) => Err(Error::Decode(why.to_string())),
    }
}

/// A type may panic at bytes that it does not expect.
#[inline]
fn unless_panicked<T>(
    run: impl FnOnce() -> msgpack::Result<T> + std::panic::UnwindSafe,
) -> msgpack::Result<T> {
    catch_unwind(run).unwrap_or_else(|_| Err(msgpack::Error::new("its type has panicked")))
}

/// Reads a value that may be any bytes. `compare` gets these bytes and the type's own encoding of
/// the value, if the type may have dropped a part. Its finding is returned beside the value.
#[inline]
fn read_value<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    compare: fn(&[u8], &[u8]) -> msgpack::Result<()>,
) -> msgpack::Result<(T, msgpack::Result<()>)> {
    unless_panicked(|| {
        let (value, decoding) = msgpack::decode::<T>(bytes, MAX_DEPTH)?;
        if !decoding.may_lose {
            return Ok((value, Ok(())));
        }
        let finding = with_buffer(|own| {
            msgpack::encode(own, &value, MAX_DEPTH, SomeNil::Mark)?;
            compare(bytes, own)
        });
        Ok((value, finding))
    })
}

/// Why a node does not take a request.
pub(super) struct Refusal {
    /// `Rejected` or `NotInForce`; any other error counts as the first.
    pub(super) error: Error,
    /// The sender understands a reason.
    pub(super) is_explained: bool,
}

impl Refusal {
    fn parts(&self) -> (bool, &[u8]) {
        let (is_transient, reason) = match &self.error {
            Error::NotInForce(reason) => (true, reason.as_str()),
            Error::Rejected(reason) | Error::Encode(reason) => (false, reason.as_str()),
            _ => (false, "it is no request of a typed service"),
        };
        (is_transient, shortened(reason))
    }

    /// Appends the entry that stands for a refused command.
    pub(super) fn put_entry(&self, to: &mut Vec<u8>) {
        let (is_transient, reason) = self.parts();
        to.push(MALFORMED_COMMAND);
        to.extend(self.is_explained.then_some(u8::from(is_transient)));
        to.extend_from_slice(reason);
    }

    pub(super) fn put_reply(&self, to: &mut Vec<u8>) {
        let (is_transient, reason) = self.parts();
        put_refusal(to, self.is_explained.then_some(is_transient), reason);
    }
}

/// Reads the value of a request. `release` is `None` for a plain request.
#[inline]
fn read_request<A: App, T: Serialize + DeserializeOwned>(
    value: &[u8],
    release: Option<u16>,
) -> Result<T, Refusal> {
    let read = read_value(value, msgpack::require_kept);
    read.and_then(|(value, finding)| finding.map(|()| value))
        .map_err(|why| Refusal {
            error: match release {
                Some(release) if A::VERSION < release => Error::NotInForce(format!(
                    "the client has version {release}, and its node version {}: {why}",
                    A::VERSION
                )),
                _ => Error::Rejected(why.to_string()),
            },
            is_explained: release.is_some(),
        })
}

fn no_request(what: &str) -> Refusal {
    Refusal {
        error: Error::Rejected(format!("it is no typed {what}")),
        is_explained: false,
    }
}

/// A command as a caller has brought it.
pub(super) struct Requested<C> {
    pub(super) command: C,
    /// The version that the caller names.
    pub(super) version: u16,
    /// See [`Refusal::is_explained`].
    pub(super) is_explained: bool,
}

/// Reads a command that a caller has brought, which may be any bytes. A seal counts for nothing.
pub(super) fn read_command<A: App>(bytes: &[u8]) -> Result<Requested<A::Command>, Refusal> {
    let (version, release, value) = match *bytes {
        [COMMAND, low, high, ref value @ ..]
        | [SEALED_COMMAND, low, high, ref value @ .., _, _, _, _] => ([low, high], None, value),
        [CLIENT_COMMAND, a, b, c, d, ref value @ ..] => {
            ([a, b], Some(u16::from_le_bytes([c, d])), value)
        }
        _ => return Err(no_request("command")),
    };
    Ok(Requested {
        command: read_request::<A, _>(value, release)?,
        version: u16::from_le_bytes(version),
        is_explained: release.is_some(),
    })
}

/// Reads a query, which may be any bytes.
#[inline]
pub(super) fn read_query<A: App>(bytes: &[u8]) -> Result<A::Query, Refusal> {
    let (release, value) = match *bytes {
        [CLIENT_QUERY, low, high, ref value @ ..] => (Some(u16::from_le_bytes([low, high])), value),
        [MESSAGE, ref value @ ..] => (None, value),
        _ => return Err(no_request("query")),
    };
    read_request::<A, _>(value, release)
}

/// What an entry of the log is.
pub(super) enum Logged<'a, C> {
    /// With the part that this program drops, if the seal does not forbid that.
    Command(C, Option<msgpack::Error>),
    /// See [`put_refusal`].
    Refused {
        is_transient: Option<bool>,
        reason: std::borrow::Cow<'a, [u8]>,
    },
    Record(&'a [u8]),
    /// The proposer could read the command, and this program cannot.
    TypeChanged(msgpack::Error),
}

/// Reads an entry, which may be any bytes.
#[inline]
pub(super) fn read_entry<A: App>(bytes: &[u8], effective_version: u16) -> Logged<'_, A::Command> {
    let refused = |reason| Logged::Refused {
        is_transient: None,
        reason,
    };
    let (version, value, seal) = match *bytes {
        [SEALED_COMMAND, low, high, ref value @ .., a, b, c, d] => {
            ([low, high], value, Some(u32::from_le_bytes([a, b, c, d])))
        }
        [COMMAND, low, high, ref value @ ..] => ([low, high], value, None),
        [MALFORMED_COMMAND, kind @ (0 | 1), ref reason @ ..] => {
            let (is_transient, reason) = (Some(kind == 1), reason.into());
            return Logged::Refused {
                is_transient,
                reason,
            };
        }
        [MALFORMED_COMMAND, ref reason @ ..] => return refused(reason.into()),
        [RECORD, ref record @ ..] => return Logged::Record(record),
        _ => return refused(b"it is no typed command".into()),
    };
    let version = u16::from_le_bytes(version);
    if version > effective_version {
        return refused(b"its version is not in force".into());
    }
    // Within a version nothing may be added either, or the other nodes could not read it.
    let compare = if version < A::VERSION {
        msgpack::require_kept
    } else {
        msgpack::require_equal
    };
    let crc = || crc32c::crc32c(&bytes[..bytes.len() - 4]);
    match read_value(value, compare) {
        Ok((command, Ok(()))) => Logged::Command(command, None),
        Ok((_, Err(why))) if seal.is_some_and(|seal| seal == !crc()) => Logged::TypeChanged(why),
        Ok((command, Err(why))) => Logged::Command(command, Some(why)),
        Err(why) if seal.is_some_and(|seal| seal == crc() || seal == !crc()) => {
            Logged::TypeChanged(why)
        }
        Err(why) => refused(shortened(&why.to_string()).to_vec().into()),
    }
}
