//! The replies of the state machine, and their encoding. Sessions store them, so a tag keeps its
//! meaning.

use std::borrow::Cow;
use std::fmt::NumBuffer;

use common::quota::Exceeded;

use crate::encoding::{Keys, Parts};
use crate::resp::Writer;
use crate::script::library::{MAX_LOADED, MAX_LOADED_BYTES};

pub const DONE: u8 = 1;
const INTEGER: u8 = 2;
const VALUE: u8 = 3;
const NO_VALUE: u8 = 4;
pub const VALUES: u8 = 5;
pub const OVERFLOW: u8 = 6;
pub const MALFORMED: u8 = 7;
pub const REPLIES: u8 = 8;
pub const ABORTED: u8 = 9;
pub const SERVER_LIST: u8 = 10;
pub const TYPE: u8 = 11;
pub const COUNTERS: u8 = 12;
pub const NAMES: u8 = 13;
pub const PAGE: u8 = 14;
pub const TOO_MANY_KEYS: u8 = 15;
/// Precedes the reply to a query that has met a key with a lifetime. A query has no log time, so
/// this node's estimate has decided whether that key exists. Only a stale read may use the reply.
pub const BY_ESTIMATED_TIME: u8 = 16;
const OUT_OF_MEMORY: u8 = 17;
pub const NO_SUCH_KEY: u8 = 18;
pub const TOO_MANY_SCRIPTS: u8 = 19;
pub const VERBATIM: u8 = 20;
/// The decision on a read/write set that follows a conflict of its client. That of a conflict is
/// [`ABORTED`].
pub const SKIPPED: u8 = 21;

/// A reply of the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer<'a> {
    Done,
    Integer(i64),
    /// A value; `None` for a missing key.
    Value(Option<i64>),
    /// Values of nine bytes each; see [`values`].
    Values(&'a [u8]),
    Overflow,
    /// The bytes are no command of the effective version.
    Malformed,
    /// The replies to the commands of a transaction, in their order.
    Replies(Parts<'a>),
    /// A watched key had changed: nothing was applied.
    Aborted,
    /// The encoded list of servers.
    Servers(&'a [u8]),
    Type {
        exists: bool,
    },
    /// See [`decode_counters`](crate::encoding::decode_counters).
    Counters(&'a [u8]),
    Names(Keys<'a>),
    /// A step of a scan, with the cursor of the next one.
    Page {
        cursor: u64,
        keys: Keys<'a>,
    },
    /// A listing has exceeded its limits.
    TooManyKeys,
    /// The entry would create a key beyond the quota: nothing was applied.
    OutOfMemory(Exceeded),
    NoSuchKey,
    /// The read/write set would load a script beyond the limits: nothing was applied.
    TooManyScripts,
    /// The reply to a script, in the client's protocol. It is from this server, not from the log.
    Verbatim(&'a [u8]),
}

impl<'a> Answer<'a> {
    /// Decodes what `apply` or `query` wrote.
    pub fn decode(reply: &'a [u8]) -> Self {
        Self::try_decode(reply).unwrap_or(Self::Malformed)
    }

    fn try_decode(reply: &'a [u8]) -> Option<Self> {
        let integer = |rest: &[u8]| rest.try_into().ok().map(i64::from_le_bytes);
        Some(match reply.split_first()? {
            (&DONE, []) => Self::Done,
            (&INTEGER, rest) => Self::Integer(integer(rest)?),
            (&VALUE, rest) => Self::Value(Some(integer(rest)?)),
            (&NO_VALUE, []) => Self::Value(None),
            (&VALUES, rest) if rest.len() % 9 == 0 => Self::Values(rest),
            (&OVERFLOW, []) => Self::Overflow,
            (&REPLIES, rest) => Self::Replies(Parts::new(rest)?),
            (&ABORTED, []) => Self::Aborted,
            (&SERVER_LIST, rest) => Self::Servers(rest),
            (&TYPE, &[exists]) => Self::Type {
                exists: exists != 0,
            },
            (&COUNTERS, rest) => Self::Counters(rest),
            (&NAMES, rest) => Self::Names(Keys::new(rest)?),
            (&PAGE, rest) => {
                let (keys, cursor) = rest.split_last_chunk()?;
                Self::Page {
                    cursor: u64::from_le_bytes(*cursor),
                    keys: Keys::new(keys)?,
                }
            }
            (&TOO_MANY_KEYS, []) => Self::TooManyKeys,
            (&OUT_OF_MEMORY, rest) => {
                let (quota_bytes, node) = rest.split_first_chunk()?;
                Self::OutOfMemory(Exceeded {
                    quota_bytes: u64::from_le_bytes(*quota_bytes),
                    node: u32::from_le_bytes(node.try_into().ok()?),
                })
            }
            (&NO_SUCH_KEY, []) => Self::NoSuchKey,
            (&TOO_MANY_SCRIPTS, []) => Self::TooManyScripts,
            (&VERBATIM, rest) => Self::Verbatim(rest),
            (&BY_ESTIMATED_TIME, rest) => Self::try_decode(rest)?,
            _ => return None,
        })
    }

    /// The client's error for an answer that is no result.
    pub fn error(&self) -> Cow<'static, str> {
        match self {
            Self::Overflow => "ERR increment or decrement would overflow".into(),
            Self::NoSuchKey => "ERR no such key".into(),
            Self::TooManyKeys => "ERR the listing exceeds the limits of one command, 32 MiB of keys or a search of a few million: use SCAN, outside of a transaction".into(),
            Self::TooManyScripts => format!(
                "ERR the loaded scripts would exceed the limit of {MAX_LOADED} scripts or {} MiB, so nothing has changed: remove them with SCRIPT FLUSH",
                MAX_LOADED_BYTES >> 20
            )
            .into(),
            Self::OutOfMemory(exceeded) => format!(
                "OOM command not allowed when used memory > 'maxmemory': {exceeded} or --maxmemory"
            )
            .into(),
            // This server has encoded the command, so only its version can be the cause.
            Self::Malformed => "ERR not applied: lifetimes, options of SET and listings need version 1 of the commands, \
                and scripts, MSET, GETDEL, GETEX and RENAME need version 2. The version rises once all servers \
                are connected, without a lower --max-command-version. \
                INFO raft on the leader names the server that is missing".into(),
            _ => "ERR the command in the log is malformed".into(),
        }
    }
}

/// Decodes [`Answer::Values`].
pub fn values(bytes: &[u8]) -> impl ExactSizeIterator<Item = Option<i64>> {
    let chunks = bytes.as_chunks::<9>().0.iter();
    chunks.map(|[exists, value @ ..]| (*exists != 0).then_some(i64::from_le_bytes(*value)))
}

#[inline]
pub fn write_integer(reply: &mut Vec<u8>, value: i64) {
    reply.push(INTEGER);
    reply.extend_from_slice(&value.to_le_bytes());
}

pub fn write_value(reply: &mut Vec<u8>, value: Option<i64>) {
    match value {
        Some(value) => {
            reply.push(VALUE);
            reply.extend_from_slice(&value.to_le_bytes());
        }
        None => reply.push(NO_VALUE),
    }
}

pub fn write_out_of_memory(reply: &mut Vec<u8>, exceeded: Exceeded) {
    reply.push(OUT_OF_MEMORY);
    reply.extend_from_slice(&exceeded.quota_bytes.to_le_bytes());
    reply.extend_from_slice(&exceeded.node.to_le_bytes());
}

/// Writes an answer for the client.
pub fn write_answer(answer: Answer<'_>, out: &mut Vec<u8>, resp3: bool) {
    let mut reply = Writer { out, resp3 };
    match answer {
        Answer::Done => reply.simple("OK"),
        Answer::Integer(value) => reply.integer(value),
        Answer::Value(value) => reply.value(value),
        Answer::Values(bytes) => {
            let values = values(bytes);
            reply.array(values.len());
            values.for_each(|value| reply.value(value));
        }
        Answer::Replies(replies) => {
            reply.array(replies.clone().count());
            replies.for_each(|answer| write_answer(Answer::decode(answer), reply.out, resp3));
        }
        Answer::Aborted => reply.null_array(),
        Answer::Type { exists } => reply.simple(if exists { "string" } else { "none" }),
        Answer::Names(keys) => write_keys(keys, &mut reply),
        Answer::Page { cursor, keys } => {
            reply.array(2);
            reply.bulk(cursor.format_into(&mut NumBuffer::new()).as_bytes());
            write_keys(keys, &mut reply);
        }
        Answer::Verbatim(bytes) => reply.out.extend_from_slice(bytes),
        other => reply.error(&other.error()),
    }
}

fn write_keys(keys: Keys<'_>, reply: &mut Writer<'_>) {
    reply.array(keys.iter().count());
    keys.iter().for_each(|key| reply.bulk(key));
}
