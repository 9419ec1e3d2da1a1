//! The replies of the state machine, and their encoding. Sessions store them, so a tag keeps its
//! meaning.

use common::quota::Exceeded;

use crate::encoding::{Keys, Parts};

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
    /// The bytes are no command of the version in force.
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
            (&BY_ESTIMATED_TIME, rest) => Self::try_decode(rest)?,
            _ => return None,
        })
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
