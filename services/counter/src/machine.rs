//! The replicated state machine: named 64-bit counters, and the encoding of commands, queries and
//! replies.
//!
//! A [`Command`] is validated before it is proposed. `apply` nevertheless accepts any bytes: it
//! answers what it cannot decode with [`Answer::Malformed`] and changes nothing.

use std::io;

use ringraft::{Batch, CapturedState, Service, StateDigest, StateMachine};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::servers::Servers;
use crate::store::{MAGIC, MAX_KEY_BYTES, Store};

const SET: u8 = 1;
const ADD: u8 = 2;
const GET_SET: u8 = 3;
const DELETE: u8 = 4;
const COMPARE_AND_SET: u8 = 5;
const GET: u8 = 6;
const GET_MANY: u8 = 7;
const EXISTS: u8 = 8;
const SIZE: u8 = 9;
/// `TRANSACTION │ watched: u32 │ for each: length: u16 │ key │ exists: u8 │ value: i64 ‖ for each:
/// length: u32 │ command`
const TRANSACTION: u8 = 10;
const REGISTER: u8 = 11;
const SERVERS: u8 = 12;

/// An operation on the counters. The last five change nothing, so they can be queries as well as
/// commands.
#[derive(Clone, Copy, Debug)]
pub enum Command<'a, 'b> {
    Set {
        key: &'a [u8],
        value: i64,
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
        keys: &'b [&'a [u8]],
    },
    /// `expected` is `None` for a missing key.
    CompareAndSet {
        key: &'a [u8],
        expected: Option<i64>,
        new: i64,
    },
    /// The server of this node accepts clients at `addr`. Not from clients.
    Register {
        node: u32,
        addr: &'a str,
    },
    Get {
        key: &'a [u8],
    },
    GetMany {
        keys: &'b [&'a [u8]],
    },
    Exists {
        keys: &'b [&'a [u8]],
    },
    Size,
    /// Where the servers accept clients.
    Servers,
}

impl Command<'_, '_> {
    /// Appends the encoded command. Its keys must not be longer than [`MAX_KEY_BYTES`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Set { key, value } => encode_one(out, SET, value, key),
            Self::Add { key, delta } => encode_one(out, ADD, delta, key),
            Self::GetSet { key, value } => encode_one(out, GET_SET, value, key),
            Self::CompareAndSet { key, expected, new } => {
                encode_one(out, COMPARE_AND_SET, new, key);
                out.push(u8::from(expected.is_some()));
                out.extend_from_slice(&expected.unwrap_or(0).to_le_bytes());
            }
            Self::Register { node, addr } => {
                encode_one(out, REGISTER, node.into(), addr.as_bytes());
            }
            Self::Get { key } => {
                out.push(GET);
                encode_key(out, key);
            }
            Self::Delete { keys } => encode_keys(out, DELETE, keys),
            Self::GetMany { keys } => encode_keys(out, GET_MANY, keys),
            Self::Exists { keys } => encode_keys(out, EXISTS, keys),
            Self::Size => out.push(SIZE),
            Self::Servers => out.push(SERVERS),
        }
    }
}

/// Appends a transaction, which applies `commands` (each with its length in four bytes before it)
/// if all watched keys still have these values.
pub fn encode_transaction<'a>(
    watched: impl ExactSizeIterator<Item = (&'a [u8], Option<i64>)>,
    commands: &[u8],
    out: &mut Vec<u8>,
) {
    out.push(TRANSACTION);
    out.extend_from_slice(&(watched.len() as u32).to_le_bytes());
    for (key, value) in watched {
        encode_key(out, key);
        out.push(u8::from(value.is_some()));
        out.extend_from_slice(&value.unwrap_or(0).to_le_bytes());
    }
    out.extend_from_slice(commands);
}

/// The queries that name keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Query {
    Get,
    GetMany,
    Exists,
}

/// The keys of an encoded query; `None` if it is invalid or names no keys.
pub fn query_keys(query: &[u8]) -> Option<(Query, impl Iterator<Item = &[u8]>)> {
    let (&op, mut rest) = query.split_first()?;
    let query = match op {
        GET => Query::Get,
        GET_MANY => Query::GetMany,
        EXISTS => Query::Exists,
        _ => return None,
    };
    let keys = std::iter::from_fn(move || {
        let (key, more) = read_key(rest)?;
        rest = more;
        Some(key)
    });
    Some((query, keys))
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

fn encode_key(out: &mut Vec<u8>, key: &[u8]) {
    assert!(
        key.len() <= MAX_KEY_BYTES,
        "a key of {} bytes was not rejected",
        key.len()
    );
    out.extend_from_slice(&(key.len() as u16).to_le_bytes());
    out.extend_from_slice(key);
}

/// A reply of the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer<'a> {
    Done,
    Integer(i64),
    /// A value; `None` for a missing key.
    Value(Option<i64>),
    /// Values of nine bytes each; see [`values`].
    Values(&'a [u8]),
    Overflow,
    Malformed,
    /// The replies to the commands of a transaction; see [`replies`].
    Replies(&'a [u8]),
    /// A watched key had another value: nothing was applied.
    Aborted,
    /// Encoded [`Servers`].
    Servers(&'a [u8]),
}

const DONE: u8 = 1;
const INTEGER: u8 = 2;
const VALUE: u8 = 3;
const NO_VALUE: u8 = 4;
const VALUES: u8 = 5;
const OVERFLOW: u8 = 6;
const MALFORMED: u8 = 7;
const REPLIES: u8 = 8;
const ABORTED: u8 = 9;
const SERVER_LIST: u8 = 10;

impl<'a> Answer<'a> {
    /// Decodes what `apply` or `query` wrote.
    pub fn decode(reply: &'a [u8]) -> Self {
        let integer = |rest: &[u8]| rest.try_into().map(i64::from_le_bytes);
        match reply.split_first() {
            Some((&DONE, [])) => Self::Done,
            Some((&INTEGER, rest)) => integer(rest).map_or(Self::Malformed, Self::Integer),
            Some((&VALUE, rest)) => {
                integer(rest).map_or(Self::Malformed, |value| Self::Value(Some(value)))
            }
            Some((&NO_VALUE, [])) => Self::Value(None),
            Some((&VALUES, rest)) if rest.len() % 9 == 0 => Self::Values(rest),
            Some((&OVERFLOW, [])) => Self::Overflow,
            Some((&ABORTED, [])) => Self::Aborted,
            Some((&SERVER_LIST, rest)) => Self::Servers(rest),
            Some((&REPLIES, rest)) if parts(rest).is_some() => Self::Replies(rest),
            _ => Self::Malformed,
        }
    }
}

/// Decodes [`Answer::Values`].
pub fn values(bytes: &[u8]) -> impl ExactSizeIterator<Item = Option<i64>> {
    bytes.chunks_exact(9).map(|chunk| {
        let value = i64::from_le_bytes(chunk[1..].try_into().expect("chunks of nine"));
        (chunk[0] != 0).then_some(value)
    })
}

/// Decodes [`Answer::Replies`], in the order of the commands.
pub fn replies(bytes: &[u8]) -> impl Iterator<Item = Answer<'_>> {
    parts(bytes).into_iter().flatten().map(Answer::decode)
}

/// Splits a sequence of `length: u32 │ bytes`; `None` if it is malformed.
fn parts(bytes: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    let mut unread = bytes;
    while !unread.is_empty() {
        (_, unread) = part(unread)?;
    }
    let mut unread = bytes;
    Some(std::iter::from_fn(move || {
        let (found, rest) = part(unread)?;
        unread = rest;
        Some(found)
    }))
}

fn part(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}

/// The state machine.
#[derive(Debug, Default)]
pub struct Counters {
    values: Store,
    servers: Servers,
}

impl StateMachine for Counters {
    fn housekeeping(&self) -> Vec<Vec<u8>> {
        vec![vec![REGISTER]]
    }

    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            if self.apply_command(entry.command, reply).is_none() {
                reply.clear();
                reply.push(MALFORMED);
            }
        }
        Ok(())
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        if self.answer_query(query, reply).is_none() {
            reply.clear();
            reply.push(MALFORMED);
        }
    }

    fn digest(&self) -> io::Result<StateDigest> {
        let mut servers = Vec::new();
        self.servers.encode(&mut servers);
        let value = xxh3_64_with_seed(&servers, self.values.digest());
        Ok(StateDigest { version: 1, value })
    }

    fn service(&self) -> Service {
        Service {
            name: "counter",
            version: 0,
        }
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let captured = self.values.capture();
        let mut servers = Vec::new();
        self.servers.encode(&mut servers);
        Ok(Box::new(move |to| {
            to.write_all(&servers)?;
            captured.write(to)
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        // The memory may not suffice for two states. After an error the node stops.
        self.values = Store::default();
        common::memory::release();
        let mut front = [0; MAGIC.len()];
        from.read_exact(&mut front)?;
        let mut from = io::Read::chain(&front[..], from);
        // The snapshots of c85b340 begin with the counters. No list of servers is so long that it
        // begins with these bytes.
        let servers = if front == *MAGIC {
            Servers::default()
        } else {
            Servers::read(&mut from)?
        };
        self.values = Store::read(&mut from)?;
        self.servers = servers;
        Ok(())
    }
}

impl Counters {
    /// Applies a command. `None` if it is malformed; then nothing has changed.
    fn apply_command(&mut self, command: &[u8], reply: &mut Vec<u8>) -> Option<()> {
        let (&op, rest) = command.split_first()?;
        match op {
            SET => {
                let (value, key) = read_value_and_key(rest)?;
                self.values.insert(key, value);
                reply.push(DONE);
            }
            ADD => {
                let (delta, key) = read_value_and_key(rest)?;
                match self.values.add(key, delta) {
                    Some(sum) => write_integer(reply, INTEGER, sum),
                    None => reply.push(OVERFLOW),
                }
            }
            GET_SET => {
                let (value, key) = read_value_and_key(rest)?;
                write_value(reply, self.values.insert(key, value));
            }
            COMPARE_AND_SET => {
                let (new, rest) = read_integer(rest)?;
                let (key, rest) = read_key(rest)?;
                let (&some, rest) = rest.split_first()?;
                let (expected, []) = read_integer(rest)? else {
                    return None;
                };
                let is_as_expected = self.values.get(key) == (some != 0).then_some(expected);
                if is_as_expected {
                    self.values.insert(key, new);
                }
                write_integer(reply, INTEGER, i64::from(is_as_expected));
            }
            DELETE => {
                let mut count = 0;
                // Decode all keys before deleting any: a malformed command must change nothing.
                validate_keys(rest)?;
                let mut unread = rest;
                while let Some((name, more)) = read_key(unread) {
                    count += i64::from(self.values.remove(name));
                    unread = more;
                }
                write_integer(reply, INTEGER, count);
            }
            TRANSACTION => return self.apply_transaction(rest, reply),
            REGISTER => {
                let (node, addr) = read_value_and_key(rest)?;
                let addr = std::str::from_utf8(addr).ok()?;
                self.servers.set(u32::try_from(node).ok()?, addr.into());
                reply.push(DONE);
            }
            _ => return self.answer_query(command, reply),
        }
        Some(())
    }

    /// Applies a transaction, after decoding it completely. As in Redis, an overflow fails only its
    /// own command; the others are applied.
    fn apply_transaction(&mut self, transaction: &[u8], reply: &mut Vec<u8>) -> Option<()> {
        let (count, mut rest) = transaction.split_first_chunk()?;
        let mut unchanged = true;
        for _ in 0..u32::from_le_bytes(*count) {
            let (name, more) = read_key(rest)?;
            let (&some, more) = more.split_first()?;
            let (value, more) = read_integer(more)?;
            unchanged &= self.values.get(name) == (some != 0).then_some(value);
            rest = more;
        }
        if !parts(rest)?.all(|command| validate(command).is_some()) {
            return None;
        }
        if !unchanged {
            reply.push(ABORTED);
            return Some(());
        }
        reply.push(REPLIES);
        for command in parts(rest)? {
            let at = reply.len();
            reply.extend_from_slice(&[0; 4]);
            self.apply_command(command, reply)?; // Validated above.
            let len = (reply.len() - at - 4) as u32;
            reply[at..at + 4].copy_from_slice(&len.to_le_bytes());
        }
        Some(())
    }

    fn answer_query(&self, query: &[u8], reply: &mut Vec<u8>) -> Option<()> {
        let (&op, mut rest) = query.split_first()?;
        match op {
            GET => {
                let (name, []) = read_key(rest)? else {
                    return None;
                };
                write_value(reply, self.values.get(name));
            }
            GET_MANY => {
                reply.push(VALUES);
                while !rest.is_empty() {
                    let (name, more) = read_key(rest)?;
                    let value = self.values.get(name);
                    reply.push(u8::from(value.is_some()));
                    reply.extend_from_slice(&value.unwrap_or(0).to_le_bytes());
                    rest = more;
                }
            }
            EXISTS => {
                let mut count = 0;
                while !rest.is_empty() {
                    let (name, more) = read_key(rest)?;
                    count += i64::from(self.values.get(name).is_some());
                    rest = more;
                }
                write_integer(reply, INTEGER, count);
            }
            SIZE if rest.is_empty() => write_integer(reply, INTEGER, self.values.len() as i64),
            SERVERS if rest.is_empty() => {
                reply.push(SERVER_LIST);
                self.servers.encode(reply);
            }
            _ => return None,
        }
        Some(())
    }
}

/// Validates a command inside a transaction. Transactions cannot be nested.
fn validate(command: &[u8]) -> Option<()> {
    let (&op, rest) = command.split_first()?;
    match op {
        SET | ADD | GET_SET => read_value_and_key(rest).map(|_| ()),
        COMPARE_AND_SET => {
            let (_, rest) = read_integer(rest)?;
            let (_, rest) = read_key(rest)?;
            let (_, rest) = rest.split_first()?;
            let (_, []) = read_integer(rest)? else {
                return None;
            };
            Some(())
        }
        DELETE | GET_MANY | EXISTS => validate_keys(rest),
        GET => {
            let (_, []) = read_key(rest)? else {
                return None;
            };
            Some(())
        }
        SIZE => rest.is_empty().then_some(()),
        _ => None,
    }
}

fn validate_keys(mut unread: &[u8]) -> Option<()> {
    while !unread.is_empty() {
        (_, unread) = read_key(unread)?;
    }
    Some(())
}

fn write_integer(reply: &mut Vec<u8>, tag: u8, value: i64) {
    reply.push(tag);
    reply.extend_from_slice(&value.to_le_bytes());
}

fn write_value(reply: &mut Vec<u8>, value: Option<i64>) {
    match value {
        Some(value) => write_integer(reply, VALUE, value),
        None => reply.push(NO_VALUE),
    }
}

fn read_integer(bytes: &[u8]) -> Option<(i64, &[u8])> {
    let (value, rest) = bytes.split_first_chunk()?;
    Some((i64::from_le_bytes(*value), rest))
}

fn read_key(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u16::from_le_bytes(*len) as usize)
}

fn read_value_and_key(bytes: &[u8]) -> Option<(i64, &[u8])> {
    let (value, rest) = read_integer(bytes)?;
    let (key, []) = read_key(rest)? else {
        return None;
    };
    Some((value, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run<'r>(
        counters: &mut Counters,
        command: Command<'_, '_>,
        reply: &'r mut Vec<u8>,
    ) -> Answer<'r> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        reply.clear();
        counters
            .apply_command(&bytes, reply)
            .expect("an encoded command is valid");
        Answer::decode(reply)
    }

    #[test]
    fn commands_update_the_counters() {
        let (mut counters, reply) = (Counters::default(), &mut Vec::new());
        assert_eq!(
            run(
                &mut counters,
                Command::Add {
                    key: b"a",
                    delta: 5
                },
                reply
            ),
            Answer::Integer(5)
        );
        assert_eq!(
            run(
                &mut counters,
                Command::Add {
                    key: b"a",
                    delta: -7
                },
                reply
            ),
            Answer::Integer(-2)
        );
        assert_eq!(
            run(&mut counters, Command::Get { key: b"a" }, reply),
            Answer::Value(Some(-2))
        );
        assert_eq!(
            run(
                &mut counters,
                Command::GetSet {
                    key: b"a",
                    value: 9
                },
                reply
            ),
            Answer::Value(Some(-2))
        );
        let keys: &[&[u8]] = &[b"a", b"b"];
        let Answer::Values(bytes) = run(&mut counters, Command::GetMany { keys }, reply) else {
            panic!()
        };
        assert_eq!(values(bytes).collect::<Vec<_>>(), [Some(9), None]);
        assert_eq!(
            run(&mut counters, Command::Exists { keys }, reply),
            Answer::Integer(1)
        );
        assert_eq!(
            run(&mut counters, Command::Delete { keys }, reply),
            Answer::Integer(1)
        );
        assert_eq!(run(&mut counters, Command::Size, reply), Answer::Integer(0));
    }

    #[test]
    fn a_snapshot_restores_the_captured_state() {
        let (mut counters, reply) = (Counters::default(), &mut Vec::new());
        let add = |key| Command::Add { key, delta: 1 };
        for key in [&b"a"[..], b"b", b"a"] {
            run(&mut counters, add(key), reply);
        }
        let (node, addr) = (4, "localhost:6384");
        run(&mut counters, Command::Register { node, addr }, reply);
        let write = counters.snapshot().expect("captured");
        run(&mut counters, add(b"a"), reply);
        let mut bytes = Vec::new();
        write(&mut bytes).expect("written to memory");
        let mut restored = Counters::default();
        run(&mut restored, add(b"gone"), reply);
        restored.restore(&mut &bytes[..]).expect("a valid snapshot");
        let keys: &[&[u8]] = &[b"a", b"b", b"gone"];
        let Answer::Values(there) = run(&mut restored, Command::GetMany { keys }, reply) else {
            panic!()
        };
        assert_eq!(values(there).collect::<Vec<_>>(), [Some(2), Some(1), None]);
        let Answer::Servers(mut list) = run(&mut restored, Command::Servers, reply) else {
            panic!()
        };
        let servers = Servers::read(&mut list).expect("a valid list");
        assert_eq!(servers.get(node), Some(addr));
        restored
            .restore(&mut &bytes[1..])
            .expect_err("an invalid snapshot");
        assert_eq!(
            run(&mut restored, Command::Size, reply),
            Answer::Integer(0),
            "the old state is dropped before the snapshot is read"
        );
    }

    #[test]
    fn an_overflow_changes_nothing() {
        let (mut counters, reply) = (Counters::default(), &mut Vec::new());
        run(
            &mut counters,
            Command::Set {
                key: b"a",
                value: i64::MAX,
            },
            reply,
        );
        assert_eq!(
            run(
                &mut counters,
                Command::Add {
                    key: b"a",
                    delta: 1
                },
                reply
            ),
            Answer::Overflow
        );
        assert_eq!(
            run(&mut counters, Command::Get { key: b"a" }, reply),
            Answer::Value(Some(i64::MAX))
        );
    }

    #[test]
    fn compare_and_set_treats_a_missing_key_as_none() {
        let (mut counters, reply) = (Counters::default(), &mut Vec::new());
        let cas = |expected, new| Command::CompareAndSet {
            key: b"a",
            expected,
            new,
        };
        assert_eq!(
            run(&mut counters, cas(Some(0), 1), reply),
            Answer::Integer(0)
        );
        assert_eq!(run(&mut counters, cas(None, 1), reply), Answer::Integer(1));
        assert_eq!(
            run(&mut counters, cas(Some(1), 2), reply),
            Answer::Integer(1)
        );
        assert_eq!(run(&mut counters, cas(None, 3), reply), Answer::Integer(0));
    }

    #[test]
    fn a_truncated_command_is_rejected_without_a_change() {
        let keys: &[&[u8]] = &[b"key", b"other"];
        let commands = [
            Command::Set {
                key: b"key",
                value: 1,
            },
            Command::CompareAndSet {
                key: b"key",
                expected: None,
                new: 1,
            },
            Command::Add {
                key: b"key",
                delta: 1,
            },
        ];
        let mut bytes = Vec::new();
        for command in commands {
            bytes.clear();
            command.encode(&mut bytes);
            for cut in 0..bytes.len() {
                let mut counters = Counters::default();
                assert_eq!(
                    counters.apply_command(&bytes[..cut], &mut Vec::new()),
                    None,
                    "{command:?} truncated to {cut} bytes"
                );
                assert_eq!(counters.values.len(), 0);
            }
        }
        bytes.clear();
        Command::Delete { keys }.encode(&mut bytes);
        let mut counters = Counters::default();
        counters.values.insert(b"key", 1);
        assert_eq!(
            counters.apply_command(&bytes[..bytes.len() - 1], &mut Vec::new()),
            None
        );
        assert_eq!(
            counters.values.len(),
            1,
            "a malformed command deleted a key"
        );
    }

    fn transaction(watched: &[(&[u8], Option<i64>)], commands: &[Command<'_, '_>]) -> Vec<u8> {
        let (mut queued, mut bytes) = (Vec::new(), Vec::new());
        for command in commands {
            bytes.clear();
            command.encode(&mut bytes);
            queued.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
            queued.extend_from_slice(&bytes);
        }
        bytes.clear();
        encode_transaction(watched.iter().copied(), &queued, &mut bytes);
        bytes
    }

    #[test]
    fn a_transaction_is_applied_atomically_and_returns_all_replies() {
        let mut counters = Counters::default();
        counters.values.insert(b"max", i64::MAX);
        let keys: &[&[u8]] = &[b"a", b"none"];
        let add = |key| Command::Add { key, delta: 1 };
        let bytes = transaction(
            &[(b"max", Some(i64::MAX)), (b"a", None)],
            &[
                add(b"a"),
                add(b"max"),
                add(b"a"),
                Command::GetMany { keys },
                Command::Exists { keys },
                Command::Get { key: b"a" },
                Command::CompareAndSet {
                    key: b"a",
                    expected: Some(2),
                    new: 7,
                },
                Command::GetSet {
                    key: b"a",
                    value: 8,
                },
                Command::Size,
                Command::Delete { keys },
                Command::Set {
                    key: b"b",
                    value: 1,
                },
            ],
        );
        let mut reply = Vec::new();
        counters
            .apply_command(&bytes, &mut reply)
            .expect("a valid transaction");
        let Answer::Replies(bytes) = Answer::decode(&reply) else {
            panic!("{reply:?}")
        };
        let answers: Vec<Answer<'_>> = replies(bytes).collect();
        let Answer::Values(there) = answers[3] else {
            panic!("{answers:?}")
        };
        assert_eq!(values(there).collect::<Vec<_>>(), [Some(2), None]);
        let others = [&answers[..3], &answers[4..]].concat();
        let expected = [
            Answer::Integer(1),
            Answer::Overflow,
            Answer::Integer(2),
            Answer::Integer(1),
            Answer::Value(Some(2)),
            Answer::Integer(1),
            Answer::Value(Some(7)),
            Answer::Integer(2),
            Answer::Integer(1),
            Answer::Done,
        ];
        assert_eq!(others, expected);
        assert_eq!(counters.values.get(b"a"), None);
        assert_eq!(counters.values.get(b"b"), Some(1));
    }

    #[test]
    fn a_transaction_changes_nothing_if_a_watched_key_has_changed() {
        for (watched, applied) in [(Some(5), true), (Some(6), false), (None, false)] {
            let mut counters = Counters::default();
            counters.values.insert(b"a", 5);
            let set = Command::Set {
                key: b"a",
                value: 9,
            };
            let bytes = transaction(&[(b"b", None), (b"a", watched)], &[set]);
            let mut reply = Vec::new();
            counters
                .apply_command(&bytes, &mut reply)
                .expect("a valid transaction");
            assert_eq!(Answer::decode(&reply) != Answer::Aborted, applied);
            assert_eq!(counters.values.get(b"a"), Some(if applied { 9 } else { 5 }));
        }
    }

    /// Damage anywhere in a transaction prevents all of it.
    #[test]
    fn a_truncated_transaction_is_rejected_without_a_change() {
        let keys: &[&[u8]] = &[b"key", b"other"];
        let set = Command::Set {
            key: b"key",
            value: 2,
        };
        let last = Command::Delete { keys };
        let whole = transaction(&[(b"key", Some(1))], &[set, last]);
        // Valid transactions: without commands, and with only the first.
        let ends = [19, 19 + 4 + 1 + 8 + 2 + 3];
        for cut in (0..whole.len()).filter(|cut| !ends.contains(cut)) {
            let mut counters = Counters::default();
            counters.values.insert(b"key", 1);
            assert_eq!(
                counters.apply_command(&whole[..cut], &mut Vec::new()),
                None,
                "{cut}"
            );
            assert_eq!(
                counters.values.get(b"key"),
                Some(1),
                "truncated to {cut} bytes"
            );
        }
        let mut nested = Vec::new();
        let queued = [&(whole.len() as u32).to_le_bytes()[..], &whole].concat();
        encode_transaction([].into_iter(), &queued, &mut nested);
        let mut counters = Counters::default();
        assert_eq!(
            counters.apply_command(&nested, &mut Vec::new()),
            None,
            "transactions cannot be nested"
        );
        assert_eq!(
            counters.answer_query(&whole, &mut Vec::new()),
            None,
            "a transaction is not a query"
        );
    }
}
