//! Splits an entry of a typed service's log into its parts, for the command line tool, which does
//! not have the service's types. `format.rs` describes the bytes.
//!
//! Only a sealed command has a checksum. A state machine on bytes may write any other form by
//! chance, so the caller needs another sign that the log is of a typed service.

use crate::entry::{FROM_OWNER, KIND_COMMAND, KIND_QUERY, KIND_SKIPPED, KIND_TERM_START};
use crate::session::Request;
use crate::state_machine::command_list;
use crate::typed::format::{
    CLIENT_QUERY, COMMAND, MALFORMED_COMMAND, MESSAGE, RECORD, SEALED_COMMAND,
};
use crate::typed::msgpack::Token;

/// The parts of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parts<'a> {
    /// `None`: the entry belongs to no session.
    pub sender: Option<Sender>,
    /// What follows the header of `Sessions`.
    pub content: Content<'a>,
}

/// The place of a command in its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The id, as the service sees it.
    pub session: u64,
    /// The client's number for the command. A retry has the same one.
    pub sequence: u64,
}

/// The content of an entry. Each `value` should be MessagePack, which is not checked here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content<'a> {
    /// A command for the service.
    Command {
        /// The version that has to be effective.
        version: u16,
        /// Who has written it.
        seal: Seal,
        /// The command.
        value: &'a [u8],
    },
    /// A node has proposed this in place of a command that it refused.
    Refused {
        /// A text.
        reason: &'a [u8],
    },
    /// A read through the log.
    Query {
        /// The query.
        value: &'a [u8],
    },
    /// At least one record of a release's types.
    Types(Vec<Types<'a>>),
}

/// The checksum of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seal {
    /// The command is as a client has sent it, without a checksum.
    Missing,
    /// A node has written the command.
    Present,
}

/// A record of a release's types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Types<'a> {
    /// The version of that release.
    pub version: u16,
    /// The whole record.
    pub value: &'a [u8],
}

/// Splits the payload of an entry of this kind. `None`: it has none of a typed service's forms.
pub fn split(kind: u8, payload: &[u8]) -> Option<Parts<'_>> {
    let content = match kind {
        KIND_COMMAND | KIND_SKIPPED => return split_command(payload),
        KIND_QUERY => {
            let ([MESSAGE, value @ ..] | [CLIENT_QUERY, _, _, value @ ..]) =
                Request::plain_command(payload)?
            else {
                return None;
            };
            Content::Query { value }
        }
        KIND_TERM_START => {
            let settings = command_list::commands(payload).filter_map(Request::plain_command);
            let records = Vec::from_iter(settings.filter_map(types));
            (!records.is_empty()).then_some(Content::Types(records))?
        }
        _ => return None,
    };
    let sender = None;
    Some(Parts { sender, content })
}

fn split_command(payload: &[u8]) -> Option<Parts<'_>> {
    let (request, bytes) = Request::decode(payload)?;
    let sender = match request {
        Request::Numbered {
            session, sequence, ..
        } => Some(Sender {
            session: session & !FROM_OWNER,
            sequence,
        }),
        _ => None,
    };
    let command = |version, seal, value| Content::Command {
        version: u16::from_le_bytes(version),
        seal,
        value,
    };
    let content = match *bytes {
        [COMMAND, low, high, ref value @ ..] => command([low, high], Seal::Missing, value),
        [SEALED_COMMAND, low, high, ref value @ .., _, _, _, _] => {
            command([low, high], seal_of(bytes)?, value)
        }
        [MALFORMED_COMMAND, 0 | 1, ref reason @ ..] | [MALFORMED_COMMAND, ref reason @ ..] => {
            Content::Refused { reason }
        }
        _ if sender.is_none() => Content::Types(vec![types(bytes)?]),
        _ => return None,
    };
    Some(Parts { sender, content })
}

fn seal_of(command: &[u8]) -> Option<Seal> {
    let (sealed, seal) = command.split_last_chunk()?;
    match u32::from_le_bytes(*seal) ^ crc32c::crc32c(sealed) {
        0 | u32::MAX => Some(Seal::Present),
        _ => None,
    }
}

fn types(bytes: &[u8]) -> Option<Types<'_>> {
    let value = bytes.strip_prefix(&[RECORD])?;
    let mut rest = value;
    let [Some(Token::Array(1..)), Some(Token::Unsigned(version))] =
        [(); 2].map(|()| Token::read(&mut rest).ok())
    else {
        return None;
    };
    let version = version.try_into().ok()?;
    Some(Types { version, value })
}
