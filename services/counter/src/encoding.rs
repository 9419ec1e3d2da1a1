//! The commands of the state machine, and their encoding in log entries and queries.
//!
//! Each command begins with a byte that names it. Those from `SET_WITH` on belong to version
//! [`LIFETIMES`] of the commands, and those from [`CLOCK`] on to [`SELF_CHECKS`], which is also
//! [`SCRIPTS`]. Numbers are little-endian, and a key is `length: u16 │ bytes`.

use common::quota::Change;

use crate::keyspace::Counter;
use crate::resp::number;
use crate::skew::Report;
use crate::store::MAX_KEY_BYTES;

/// The version of the commands that adds lifetimes and listings.
pub const LIFETIMES: u16 = 1;
/// The version in which each server reports on its own machine: its clock, and its memory.
pub const SELF_CHECKS: u16 = 2;
/// The version that adds scripts, and the commands from `GET_DELETE` on.
pub const SCRIPTS: u16 = 2;

const SET: u8 = 1;
const ADD: u8 = 2;
const GET_SET: u8 = 3;
const DELETE: u8 = 4;
const COMPARE_AND_SET: u8 = 5;
const GET: u8 = 6;
const GET_MANY: u8 = 7;
const EXISTS: u8 = 8;
const SIZE: u8 = 9;
/// `TRANSACTION │ watched: u32 │ for each: key │ counter ‖ for each: length: u32 │ command`
pub const TRANSACTION: u8 = 10;
pub const REGISTER: u8 = 11;
const SERVERS: u8 = 12;
const SET_WITH: u8 = 13;
const EXPIRE: u8 = 14;
const PERSIST: u8 = 15;
const TTL: u8 = 16;
const TYPE: u8 = 17;
const WATCH: u8 = 18;
const SCAN: u8 = 19;
const KEYS: u8 = 20;
pub const CLOCK: u8 = 21;
pub const LIMIT: u8 = 22;
const GET_DELETE: u8 = 23;
const GET_EXPIRE: u8 = 24;
const SET_MANY: u8 = 25;
const SET_MANY_NEW: u8 = 26;
const RENAME: u8 = 27;
/// The entry and the query of `script::read_write_set`.
pub const SCRIPT_BATCH: u8 = 28;
pub const FETCH: u8 = 29;
/// A `script::call`, which only its own server sees.
pub const CALL: u8 = 255;

/// An operation on the counters. `K` is a list of keys: a slice to encode, or the decoded [`Keys`].
#[derive(Clone, Copy, Debug)]
pub enum Command<'a, K = &'a [&'a [u8]]> {
    /// Also ends the key's lifetime, as does `GetSet`.
    Set {
        key: &'a [u8],
        value: i64,
    },
    SetWith {
        key: &'a [u8],
        value: i64,
        options: SetOptions,
    },
    Add {
        key: &'a [u8],
        delta: i64,
    },
    GetSet {
        key: &'a [u8],
        value: i64,
    },
    Delete {
        keys: K,
    },
    GetDelete {
        key: &'a [u8],
    },
    /// Without a deadline, it ends the key's lifetime.
    GetExpire {
        key: &'a [u8],
        deadline: Option<Deadline>,
    },
    /// Keys alternate with their values, which are in decimal digits. With `only_new`, nothing is
    /// set if any of the keys exists.
    SetMany {
        pairs: K,
        only_new: bool,
    },
    Rename {
        from: &'a [u8],
        to: &'a [u8],
    },
    /// `expected` is `None` for a missing key.
    CompareAndSet {
        key: &'a [u8],
        expected: Option<i64>,
        new: i64,
    },
    Expire {
        key: &'a [u8],
        deadline: Deadline,
        only_if: ExpireIf,
    },
    Persist {
        key: &'a [u8],
    },
    /// The server of this node accepts clients at `addr`. Not from clients.
    Register {
        node: u32,
        addr: &'a str,
    },
    /// Updates the skew. The reply is the entry's log time. Not from clients.
    Clock(Report<'a>),
    /// Changes the quota. Not from clients.
    Limit(Change),
    Read(Read<'a, K>),
}

/// An operation that changes nothing, so it can be a query as well as a command.
#[derive(Clone, Copy, Debug)]
pub enum Read<'a, K = &'a [&'a [u8]]> {
    Get {
        key: &'a [u8],
    },
    GetMany {
        keys: K,
    },
    Exists {
        keys: K,
    },
    /// The time that is left, or with `is_absolute` the deadline.
    Ttl {
        key: &'a [u8],
        in_seconds: bool,
        is_absolute: bool,
    },
    Type {
        key: &'a [u8],
    },
    /// The values and deadlines that a transaction compares.
    Watch {
        keys: K,
    },
    Scan {
        cursor: u64,
        count: u64,
        pattern: &'a [u8],
    },
    Keys {
        pattern: &'a [u8],
    },
    Size,
    /// Where the servers accept clients.
    Servers,
}

/// The end of a lifetime as a client states it, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// Counted from the command's entry.
    After(i64),
    /// Counted from the Unix epoch, by a right clock.
    At(i64),
}

/// The options of `SET`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetOptions {
    /// Sets the key only if it exists (`XX`), or only if it does not (`NX`).
    pub if_exists: Option<bool>,
    pub lifetime: Lifetime,
    pub reply: SetReply,
}

/// The lifetime of a key after `SET`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lifetime {
    #[default]
    Unlimited,
    Kept,
    Until(Deadline),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SetReply {
    /// `OK`, or nil if the key was not set.
    #[default]
    Status = 0,
    OldValue = 1,
    /// 1, or 0 if the key was not set.
    Count = 2,
}

/// The conditions of `EXPIRE`. A key without a lifetime counts as expiring last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireIf {
    /// `XX` or `NX`.
    pub has_lifetime: Option<bool>,
    /// `GT` or `LT`.
    pub is_later: Option<bool>,
}

impl Deadline {
    /// The deadline in log time, for an entry of log time `now_ms`.
    pub fn resolve(self, now_ms: i64, skew_ms: i64) -> i64 {
        match self {
            Self::After(ms) => now_ms.saturating_add(ms),
            Self::At(ms) => ms.saturating_add(skew_ms),
        }
    }

    /// The same deadline for a skew of 0.
    pub fn in_log_time(self, skew_ms: i64) -> Self {
        match self {
            Self::After(_) => self,
            Self::At(_) => Self::At(self.resolve(0, skew_ms)),
        }
    }
}

impl From<Option<Deadline>> for Lifetime {
    fn from(deadline: Option<Deadline>) -> Self {
        deadline.map_or(Self::Unlimited, Self::Until)
    }
}

impl Command<'_> {
    /// Appends the encoded command. Its keys must not be longer than [`MAX_KEY_BYTES`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Set { key, value } => encode_one(out, SET, value, key),
            Self::SetWith {
                key,
                value,
                options,
            } => {
                encode_one(out, SET_WITH, value, key);
                out.extend([encode_condition(options.if_exists), options.reply as u8]);
                encode_lifetime(out, options.lifetime);
            }
            Self::Add { key, delta } => encode_one(out, ADD, delta, key),
            Self::GetSet { key, value } => encode_one(out, GET_SET, value, key),
            Self::Delete { keys } => encode_keys(out, DELETE, keys),
            Self::GetDelete { key } => encode_keys(out, GET_DELETE, &[key]),
            Self::GetExpire { key, deadline } => {
                encode_keys(out, GET_EXPIRE, &[key]);
                encode_lifetime(out, deadline.into());
            }
            Self::SetMany { pairs, only_new } => {
                encode_keys(out, if only_new { SET_MANY_NEW } else { SET_MANY }, pairs);
            }
            Self::Rename { from, to } => encode_keys(out, RENAME, &[from, to]),
            Self::CompareAndSet { key, expected, new } => {
                encode_one(out, COMPARE_AND_SET, new, key);
                out.push(u8::from(expected.is_some()));
                out.extend_from_slice(&expected.unwrap_or(0).to_le_bytes());
            }
            Self::Expire {
                key,
                deadline,
                only_if,
            } => {
                encode_keys(out, EXPIRE, &[key]);
                out.extend([only_if.has_lifetime, only_if.is_later].map(encode_condition));
                encode_lifetime(out, Lifetime::Until(deadline));
            }
            Self::Persist { key } => encode_keys(out, PERSIST, &[key]),
            Self::Register { node, addr } => {
                encode_one(out, REGISTER, node.into(), addr.as_bytes());
            }
            Self::Clock(report) => {
                out.push(CLOCK);
                report.encode(out);
            }
            Self::Limit(change) => {
                out.push(LIMIT);
                change.encode(out);
            }
            Self::Read(read) => read.encode(out),
        }
    }
}

impl Read<'_> {
    /// Like [`Command::encode`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Get { key } => encode_keys(out, GET, &[key]),
            Self::GetMany { keys } => encode_keys(out, GET_MANY, keys),
            Self::Exists { keys } => encode_keys(out, EXISTS, keys),
            Self::Ttl {
                key,
                in_seconds,
                is_absolute,
            } => {
                encode_keys(out, TTL, &[key]);
                out.extend([in_seconds, is_absolute].map(u8::from));
            }
            Self::Type { key } => encode_keys(out, TYPE, &[key]),
            Self::Watch { keys } => encode_keys(out, WATCH, keys),
            Self::Scan {
                cursor,
                count,
                pattern,
            } => {
                encode_keys(out, SCAN, &[pattern]);
                out.extend_from_slice(&cursor.to_le_bytes());
                out.extend_from_slice(&count.to_le_bytes());
            }
            Self::Keys { pattern } => encode_keys(out, KEYS, &[pattern]),
            Self::Size => out.push(SIZE),
            Self::Servers => out.push(SERVERS),
        }
    }
}

impl<'a> Command<'a, Keys<'a>> {
    /// The keys that the command names.
    pub fn keys(self) -> impl Iterator<Item = &'a [u8]> {
        let (mut single, mut list, mut step) = ([None; 2], Keys(&[]), 1);
        match self {
            Self::Set { key, .. }
            | Self::SetWith { key, .. }
            | Self::Add { key, .. }
            | Self::GetSet { key, .. }
            | Self::GetDelete { key }
            | Self::GetExpire { key, .. }
            | Self::CompareAndSet { key, .. }
            | Self::Expire { key, .. }
            | Self::Persist { key }
            | Self::Read(Read::Get { key } | Read::Ttl { key, .. } | Read::Type { key }) => {
                single[0] = Some(key);
            }
            Self::Rename { from, to } => single = [Some(from), Some(to)],
            Self::SetMany { pairs, .. } => (list, step) = (pairs, 2),
            Self::Delete { keys }
            | Self::Read(Read::GetMany { keys } | Read::Exists { keys } | Read::Watch { keys }) => {
                list = keys;
            }
            Self::Register { .. } | Self::Clock(_) | Self::Limit(_) | Self::Read(_) => {}
        }
        (single.into_iter().flatten()).chain(list.iter().step_by(step))
    }

    /// Whether the keys take more space after the command, if one that it names is missing.
    pub fn may_grow(&self) -> bool {
        match *self {
            Self::Set { .. } | Self::Add { .. } | Self::GetSet { .. } | Self::SetMany { .. } => {
                true
            }
            Self::SetWith { options, .. } => options.if_exists != Some(true),
            Self::CompareAndSet { expected, .. } => expected.is_none(),
            Self::Rename { from, to } => from.len() < to.len(),
            Self::Delete { .. }
            | Self::GetDelete { .. }
            | Self::GetExpire { .. }
            | Self::Expire { .. }
            | Self::Persist { .. }
            | Self::Register { .. }
            | Self::Clock(_)
            | Self::Limit(_)
            | Self::Read(_) => false,
        }
    }

    /// `None` if the bytes are no command of this version. A transaction is none.
    #[inline(always)]
    pub fn decode(bytes: &'a [u8], version: u16) -> Option<Self> {
        let mut from = Input(bytes);
        let op = from.byte()?;
        if op >= SET_WITH && version < LIFETIMES {
            return None;
        }
        // The fields are read in the order in which they are written here.
        let command = match op {
            SET => Self::Set {
                value: from.integer()?,
                key: from.key()?,
            },
            SET_WITH => Self::SetWith {
                value: from.integer()?,
                key: from.key()?,
                options: SetOptions {
                    if_exists: from.condition()?,
                    reply: match from.byte()? {
                        0 => SetReply::Status,
                        1 => SetReply::OldValue,
                        2 => SetReply::Count,
                        _ => return None,
                    },
                    lifetime: from.lifetime()?,
                },
            },
            ADD => Self::Add {
                delta: from.integer()?,
                key: from.key()?,
            },
            GET_SET => Self::GetSet {
                value: from.integer()?,
                key: from.key()?,
            },
            DELETE => Self::Delete { keys: from.keys()? },
            COMPARE_AND_SET => Self::CompareAndSet {
                new: from.integer()?,
                key: from.key()?,
                expected: from.flag()?.then_some(from.integer()?),
            },
            EXPIRE => Self::Expire {
                key: from.key()?,
                only_if: ExpireIf {
                    has_lifetime: from.condition()?,
                    is_later: from.condition()?,
                },
                deadline: match from.lifetime()? {
                    Lifetime::Until(deadline) => deadline,
                    Lifetime::Unlimited | Lifetime::Kept => return None,
                },
            },
            PERSIST => Self::Persist { key: from.key()? },
            REGISTER => Self::Register {
                node: u32::try_from(from.integer()?).ok()?,
                addr: std::str::from_utf8(from.key()?).ok()?,
            },
            CLOCK if version >= SELF_CHECKS => return Report::decode(from.0).map(Self::Clock),
            LIMIT if version >= SELF_CHECKS => return Change::decode(from.0).map(Self::Limit),
            GET_DELETE.. if version < SCRIPTS => return None,
            GET_DELETE => Self::GetDelete { key: from.key()? },
            GET_EXPIRE => Self::GetExpire {
                key: from.key()?,
                deadline: match from.lifetime()? {
                    Lifetime::Until(deadline) => Some(deadline),
                    Lifetime::Unlimited => None,
                    Lifetime::Kept => return None,
                },
            },
            SET_MANY | SET_MANY_NEW => Self::SetMany {
                pairs: (from.keys()).filter(|it| 2 * it.pairs().count() == it.iter().count())?,
                only_new: op == SET_MANY_NEW,
            },
            RENAME => Self::Rename {
                from: from.key()?,
                to: from.key()?,
            },
            _ => return Read::decode(bytes, version).map(Self::Read),
        };
        from.0.is_empty().then_some(command)
    }
}

impl<'a> Read<'a, Keys<'a>> {
    /// `None` if the bytes are no read of this version.
    pub fn decode(bytes: &'a [u8], version: u16) -> Option<Self> {
        let mut from = Input(bytes);
        let read = match from.byte()? {
            GET => Self::Get { key: from.key()? },
            GET_MANY => Self::GetMany { keys: from.keys()? },
            EXISTS => Self::Exists { keys: from.keys()? },
            SIZE => Self::Size,
            SERVERS => Self::Servers,
            // `WATCH` is older than its query, which no other node sees until keys have lifetimes.
            WATCH => Self::Watch { keys: from.keys()? },
            _ if version < LIFETIMES => return None,
            TTL => Self::Ttl {
                key: from.key()?,
                in_seconds: from.flag()?,
                is_absolute: from.flag()?,
            },
            TYPE => Self::Type { key: from.key()? },
            SCAN => Self::Scan {
                pattern: from.key()?,
                cursor: from.integer()? as u64,
                count: from.integer()? as u64,
            },
            KEYS => Self::Keys {
                pattern: from.key()?,
            },
            _ => return None,
        };
        from.0.is_empty().then_some(read)
    }
}

/// The commands whose work and reply do not depend on their length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    /// One step of `SCAN`.
    Step,
    /// `KEYS`, or a transaction with listings.
    Whole,
}

impl Listing {
    /// The kind of an encoded command; `None` if it lists no keys.
    #[inline]
    pub fn of(command: &[u8]) -> Option<Self> {
        match *command.first()? {
            SCAN => Some(Self::Step),
            KEYS => Some(Self::Whole),
            TRANSACTION => {
                let mut commands = decode_transaction(command, LIFETIMES, |_, _| ())?;
                let lists = commands.any(|command| matches!(command, [SCAN | KEYS, ..]));
                lists.then_some(Self::Whole)
            }
            _ => None,
        }
    }
}

/// Appends a transaction, which applies `commands` (each with its length in four bytes before it)
/// if all watched keys still have these values and deadlines.
pub fn encode_transaction<'a>(
    watched: impl ExactSizeIterator<Item = (&'a [u8], Option<Counter>)>,
    commands: &[u8],
    out: &mut Vec<u8>,
) {
    out.push(TRANSACTION);
    out.extend_from_slice(&(watched.len() as u32).to_le_bytes());
    for (key, counter) in watched {
        encode_key(out, key);
        encode_counter(out, counter);
    }
    out.extend_from_slice(commands);
}

/// Passes the watched keys of a transaction to `watched`, and returns its encoded commands.
pub fn decode_transaction<'a>(
    bytes: &'a [u8],
    version: u16,
    mut watched: impl FnMut(&[u8], Option<Counter>),
) -> Option<Parts<'a>> {
    let mut from = Input(bytes.strip_prefix(&[TRANSACTION])?);
    for _ in 0..u32::from_le_bytes(from.array()?) {
        watched(from.key()?, from.counter(version)?);
    }
    Parts::new(from.0)
}

/// Appends `0 │ 0: i64` for a missing key, `1 │ value: i64`, or `2 │ value: i64 │ deadline: i64`.
pub fn encode_counter(out: &mut Vec<u8>, counter: Option<Counter>) {
    out.push(counter.map_or(0, |it| 1 + u8::from(it.deadline_ms.is_some())));
    out.extend_from_slice(&counter.map_or(0, |it| it.value).to_le_bytes());
    if let Some(deadline_ms) = counter.and_then(|it| it.deadline_ms) {
        out.extend_from_slice(&deadline_ms.to_le_bytes());
    }
}

/// Decodes what calls of [`encode_counter`] have appended.
pub fn decode_counters(bytes: &[u8]) -> impl Iterator<Item = Option<Counter>> {
    let mut from = Input(bytes);
    std::iter::from_fn(move || from.counter(LIFETIMES))
}

pub fn encode_key(out: &mut Vec<u8>, key: &[u8]) {
    assert!(
        key.len() <= MAX_KEY_BYTES,
        "a key of {} bytes was not rejected",
        key.len()
    );
    out.extend_from_slice(&(key.len() as u16).to_le_bytes());
    out.extend_from_slice(key);
}

/// Appends what `write` appends, as an element of [`Parts`].
#[inline]
pub fn encode_part(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.extend_from_slice(&[0; 4]);
    write(out);
    let len = (out.len() - at - 4) as u32;
    out[at..at + 4].copy_from_slice(&len.to_le_bytes());
}

fn encode_one(out: &mut Vec<u8>, op: u8, value: i64, key: &[u8]) {
    out.push(op);
    out.extend_from_slice(&value.to_le_bytes());
    encode_key(out, key);
}

fn encode_keys(out: &mut Vec<u8>, op: u8, keys: &[&[u8]]) {
    out.push(op);
    for key in keys {
        encode_key(out, key);
    }
}

fn encode_condition(condition: Option<bool>) -> u8 {
    condition.map_or(0, |wanted| 1 + u8::from(wanted))
}

pub fn encode_lifetime(out: &mut Vec<u8>, lifetime: Lifetime) {
    let (kind, ms) = match lifetime {
        Lifetime::Unlimited => return out.push(0),
        Lifetime::Kept => return out.push(1),
        Lifetime::Until(Deadline::After(ms)) => (2, ms),
        Lifetime::Until(Deadline::At(ms)) => (3, ms),
    };
    out.push(kind);
    out.extend_from_slice(&ms.to_le_bytes());
}

/// A well-formed sequence of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys<'a>(&'a [u8]);

impl<'a> Keys<'a> {
    pub fn new(bytes: &'a [u8]) -> Option<Self> {
        let mut from = Input(bytes);
        while !from.0.is_empty() {
            from.key()?;
        }
        Some(Self(bytes))
    }

    pub fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        let mut from = Input(self.0);
        std::iter::from_fn(move || from.key())
    }

    /// Takes each second element for a value, and ends before one that is no number.
    pub fn pairs(self) -> impl Iterator<Item = (&'a [u8], i64)> {
        let mut from = Input(self.0);
        std::iter::from_fn(move || Some((from.key()?, number(from.key()?)?)))
    }
}

/// A well-formed sequence of `length: u32 │ bytes`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parts<'a>(&'a [u8]);

impl<'a> Parts<'a> {
    pub fn new(bytes: &'a [u8]) -> Option<Self> {
        let mut from = Input(bytes);
        while !from.0.is_empty() {
            from.part()?;
        }
        Some(Self(bytes))
    }
}

impl<'a> Iterator for Parts<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let mut from = Input(self.0);
        let part = from.part()?;
        self.0 = from.0;
        Some(part)
    }
}

/// The bytes that are not decoded yet. A method returns `None` if they do not begin with its item.
pub struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*array)
    }

    #[inline]
    pub fn byte(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub fn flag(&mut self) -> Option<bool> {
        self.byte().map(|byte| byte != 0)
    }

    #[inline]
    pub fn integer(&mut self) -> Option<i64> {
        self.array().map(i64::from_le_bytes)
    }

    #[inline]
    pub fn key(&mut self) -> Option<&'a [u8]> {
        let len = u16::from_le_bytes(self.array()?);
        self.0.split_off(..usize::from(len))
    }

    fn part(&mut self) -> Option<&'a [u8]> {
        let len = u32::from_le_bytes(self.array()?);
        self.0.split_off(..len as usize)
    }

    pub fn keys(&mut self) -> Option<Keys<'a>> {
        Keys::new(std::mem::take(&mut self.0))
    }

    fn condition(&mut self) -> Option<Option<bool>> {
        [None, Some(false), Some(true)]
            .get(usize::from(self.byte()?))
            .copied()
    }

    pub fn lifetime(&mut self) -> Option<Lifetime> {
        Some(match self.byte()? {
            0 => Lifetime::Unlimited,
            1 => Lifetime::Kept,
            2 => Lifetime::Until(Deadline::After(self.integer()?)),
            3 => Lifetime::Until(Deadline::At(self.integer()?)),
            _ => return None,
        })
    }

    fn counter(&mut self, version: u16) -> Option<Option<Counter>> {
        let kind = self.byte()?;
        let value = self.integer()?;
        let deadline_ms = if kind == 2 && version >= LIFETIMES {
            Some(self.integer()?)
        } else {
            None
        };
        Some((kind != 0).then_some(Counter { value, deadline_ms }))
    }
}
