//! `MULTI … EXEC` and `WATCH` for one connection.
//!
//! The commands between `MULTI` and `EXEC` are queued here in encoded form. `EXEC` proposes them as
//! one log entry, which the state machine applies atomically: all of them, or none if one could not
//! be queued or a watched key has changed.
//!
//! `WATCH` reads the values and deadlines of its keys. The transaction's entry contains them, and
//! the state machine compares them before it applies anything. This comparison misses a value that
//! changed and changed back, so the client must not have seen the value in between: if a read of
//! this connection contradicts what `WATCH` read ([`Watches::observe`]), the transaction is void.
//! The same holds if a command or a script of this connection changes a watched key.
//!
//! A transaction with scripts is a job of `script` instead. A command that does not concern the
//! cluster is [`Local`]: the server executes it when the entry has been applied.
//!
//! Limits: the queued commands together with the watched keys must fit into one log entry.

use std::collections::BTreeMap;

use crate::answer::{Answer, values};
use crate::encoding::{CALL, Command, Keys, LIFETIMES, Read, SCRIPTS, SetReply, decode_counters};
use crate::keyspace::Counter;
use crate::script::read_write_set::{Operation, Operations};

/// Memory and encoding overhead of a watched key, in bytes.
pub const WATCHED_BYTES: usize = 64;

/// The size that a local command counts beside its arguments. It bounds the number of replies such
/// as those of `INFO`.
const LOCAL_BYTES: usize = 256;

/// A queued command that is no part of the log entry.
#[derive(Debug)]
pub enum Local {
    /// The reply to a command with an invalid argument.
    Error(String),
    Command {
        name: &'static str,
        args: Vec<Box<[u8]>>,
    },
}

/// The local commands of a transaction, each with the number of the other commands before it.
pub type Locals = Vec<(usize, Local)>;

/// Commands queued after `MULTI`.
#[derive(Debug, Default)]
pub struct Transaction {
    /// In the format of the log entry: `length: u32 │ command` for each.
    commands: Vec<u8>,
    count: usize,
    pub locals: Locals,
    local_bytes: usize,
    pub has_scripts: bool,
    /// A command could not be queued, so `EXEC` applies nothing.
    pub failed: bool,
}

impl Transaction {
    /// Queues an encoded command. Returns false, and fails the transaction, if it would exceed
    /// `max_bytes`.
    pub fn push(&mut self, command: &[u8], max_bytes: usize) -> bool {
        if self.commands.len() + self.local_bytes + 4 + command.len() > max_bytes {
            self.fail();
            return false;
        }
        // A failed transaction is never applied, so its commands are not kept.
        if !self.failed {
            self.commands
                .extend_from_slice(&(command.len() as u32).to_le_bytes());
            self.commands.extend_from_slice(command);
            self.count += 1;
            self.has_scripts |= command.first() == Some(&CALL);
        }
        true
    }

    /// Like [`push`](Self::push).
    pub fn push_local(&mut self, local: Local, max_bytes: usize) -> bool {
        let bytes = match &local {
            Local::Error(text) => text.len(),
            Local::Command { args, .. } => args.iter().map(|it| it.len() + size_of_val(it)).sum(),
        };
        if self.commands.len() + self.local_bytes + LOCAL_BYTES + bytes > max_bytes {
            self.fail();
            return false;
        }
        if !self.failed {
            self.local_bytes += LOCAL_BYTES + bytes;
            self.locals.push((self.count, local));
        }
        true
    }

    /// Marks the transaction as failed: a command could not be queued.
    pub fn fail(&mut self) {
        *self = Self {
            failed: true,
            ..Self::default()
        };
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0 && self.locals.is_empty()
    }

    pub fn commands(&self) -> &[u8] {
        &self.commands
    }

    /// Approximate memory use in bytes.
    pub fn memory(&self) -> usize {
        self.commands.capacity() + self.local_bytes
    }
}

/// The watched keys of a connection, with the values that `WATCH` read.
#[derive(Debug, Default)]
pub struct Watches {
    keys: BTreeMap<Box<[u8]>, Option<Counter>>,
    bytes: usize,
    /// A `WATCH` is outstanding.
    pub pending: bool,
    /// A `WATCH` failed, so keys that the client considers watched are not.
    pub failed: bool,
    /// A watched key may have changed, as far as this connection can tell.
    pub changed: bool,
}

impl Watches {
    /// Whether any key is watched, or should be. Such a connection has only one outstanding
    /// request, because the effect of `EXEC` depends on the replies before it.
    pub fn any(&self) -> bool {
        self.pending || self.failed || !self.keys.is_empty()
    }

    /// Whether there are no values for `EXEC` to compare.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The watched keys and their values, sorted by key.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], Option<Counter>)> {
        self.keys.iter().map(|(key, &value)| (&**key, value))
    }

    /// Whether these keys fit as well. If not, the watch has failed.
    pub fn has_capacity(&mut self, keys: &[&[u8]], max_bytes: usize) -> bool {
        let more: usize = keys.iter().map(|key| key.len() + WATCHED_BYTES).sum();
        self.failed |= self.bytes + more > max_bytes;
        self.bytes + more <= max_bytes
    }

    /// Handles the reply to the query of a `WATCH`. Returns true if its keys are now watched.
    pub fn watched(&mut self, query: &[u8], answer: Option<Answer<'_>>) -> bool {
        self.pending = false;
        let (Some(Read::Watch { keys }), Some(Answer::Counters(bytes))) =
            (Read::decode(query, LIFETIMES), answer)
        else {
            self.failed = true;
            return false;
        };
        for (key, value) in keys.iter().zip(decode_counters(bytes)) {
            match self.keys.get(key) {
                Some(&before) => self.changed |= before != value,
                None => {
                    self.bytes += key.len() + WATCHED_BYTES;
                    self.keys.insert(key.into(), value);
                }
            }
        }
        true
    }

    /// Compares the reply to a command of this connection with the values that `WATCH` read.
    pub fn observe(&mut self, command: &[u8], answer: Answer<'_>) {
        self.changed |= match Command::decode(command, SCRIPTS) {
            Some(Command::Read(read)) => self.contradicts(read, answer),
            Some(write) => self.is_changed_by(write, answer),
            None => false,
        };
    }

    /// The same for a script.
    pub fn observe_operations(&mut self, mut operations: Operations<'_>) {
        self.changed |= !self.keys.is_empty()
            && operations.any(|operation| {
                let Operation::Key { key, found, left } = operation else {
                    return false;
                };
                let watched = self.keys.get(key).map(|it| it.map(|it| it.value));
                watched.is_some_and(|value| left.is_some() || value != found.value)
            });
    }

    /// Whether a write has changed a watched key, or its reply shows that another one has.
    fn is_changed_by(&self, write: Command<'_, Keys<'_>>, answer: Answer<'_>) -> bool {
        let watched = || write.keys().filter_map(|key| self.keys.get(key));
        let Some(counter) = watched().next() else {
            return false;
        };
        let (value, has_any) = (counter.map(|it| it.value), watched().any(Option::is_some));
        let unwatched_count = write.keys().count() - watched().count();
        match (write, answer) {
            (_, Answer::OutOfMemory(_) | Answer::Malformed) => false,
            (Command::Add { delta, .. }, Answer::Overflow) => {
                value.unwrap_or(0).checked_add(delta).is_some()
            }
            (Command::SetWith { options, .. }, answer) => {
                let finds_other = match answer {
                    Answer::Value(None) if options.reply == SetReply::Status => false,
                    Answer::Value(old) => old != value,
                    answer => answer != Answer::Integer(0),
                };
                finds_other || options.if_exists.is_none_or(|wanted| wanted == has_any)
            }
            (Command::SetMany { .. }, Answer::Integer(0)) => !has_any && unwatched_count == 0,
            (Command::Delete { .. }, Answer::Integer(count)) => {
                has_any || count as usize > unwatched_count
            }
            (Command::GetExpire { deadline: None, .. }, Answer::Value(found)) => {
                found != value || counter.is_some_and(|it| it.deadline_ms.is_some())
            }
            (Command::GetDelete { .. } | Command::GetExpire { .. }, Answer::Value(None)) => has_any,
            (Command::CompareAndSet { expected, .. }, Answer::Integer(0)) => expected == value,
            (Command::Expire { .. } | Command::Persist { .. }, Answer::Integer(0)) => false,
            (Command::Rename { from, .. }, Answer::NoSuchKey) => {
                self.keys.get(from).is_some_and(Option::is_some)
            }
            (Command::Rename { from, to }, _) => from != to || !has_any,
            _ => true,
        }
    }

    fn contradicts(&self, read: Read<'_, Keys<'_>>, answer: Answer<'_>) -> bool {
        let differs_from = |key: &[u8], value: Option<i64>| {
            let watched = self.keys.get(key);
            watched.is_some_and(|watched| watched.map(|it| it.value) != value)
        };
        match (read, answer) {
            (Read::Get { key }, Answer::Value(value)) => differs_from(key, value),
            (Read::GetMany { keys }, Answer::Values(bytes)) => {
                let mut found = keys.iter().zip(values(bytes));
                found.any(|(key, value)| differs_from(key, value))
            }
            (Read::Type { key }, Answer::Type { exists }) => {
                self.keys.get(key).is_some_and(|it| it.is_some() != exists)
            }
            (Read::Ttl { key, .. }, Answer::Integer(ttl)) => {
                self.keys.get(key).is_some_and(|watched| match watched {
                    None => ttl != -2,
                    Some(counter) if counter.deadline_ms.is_none() => ttl != -1,
                    Some(_) => ttl < 0,
                })
            }
            (Read::Exists { keys }, Answer::Integer(count)) => {
                let (mut least, mut most) = (0, 0);
                for key in keys.iter() {
                    let watched = self.keys.get(key);
                    least += i64::from(watched.is_some_and(Option::is_some));
                    most += i64::from(watched.is_none_or(Option::is_some));
                }
                !(least..=most).contains(&count)
            }
            _ => false,
        }
    }

    /// Approximate memory use in bytes.
    pub fn memory(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(read: Read<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        read.encode(&mut bytes);
        bytes
    }

    fn value(value: Option<i64>) -> [u8; 9] {
        let mut bytes = [0; 9];
        bytes[0] = u8::from(value.is_some());
        bytes[1..].copy_from_slice(&value.unwrap_or(0).to_le_bytes());
        bytes
    }

    /// Watches `a`, which is 5, and `b`, which does not exist.
    fn watching() -> Watches {
        let mut watches = Watches {
            pending: true,
            ..Watches::default()
        };
        assert!(watches.any());
        let asked = query(Read::Watch {
            keys: &[b"a", b"b"],
        });
        let read = [value(Some(5)), value(None)].concat();
        assert!(watches.watched(&asked, Some(Answer::Counters(&read))));
        assert!(watches.any() && !watches.pending && !watches.failed && !watches.changed);
        let all: Vec<_> = watches.iter().collect();
        let five = Counter {
            value: 5,
            deadline_ms: None,
        };
        assert_eq!(all, [(&b"a"[..], Some(five)), (b"b", None)]);
        watches
    }

    #[test]
    fn a_read_of_another_value_voids_the_transaction() {
        let (a, c): (&[u8], &[u8]) = (b"a", b"c");
        let many: &[&[u8]] = &[b"a", b"b", b"c"];
        let get = |key| query(Read::Get { key });
        let ttl = |key| {
            query(Read::Ttl {
                key,
                in_seconds: true,
                is_absolute: false,
            })
        };
        let [five, none, nine] = [value(Some(5)), value(None), value(Some(9))];
        let (same, later) = ([five, none, nine].concat(), [five, five, nine].concat());
        for (asked, answer, changed) in [
            (get(a), Answer::Value(Some(5)), false),
            (get(a), Answer::Value(Some(6)), true),
            (get(a), Answer::Value(None), true),
            (get(c), Answer::Value(Some(6)), false),
            (
                query(Read::GetMany { keys: many }),
                Answer::Values(&same),
                false,
            ),
            (
                query(Read::GetMany { keys: many }),
                Answer::Values(&later),
                true,
            ),
            (query(Read::Exists { keys: many }), Answer::Integer(0), true),
            (
                query(Read::Exists { keys: many }),
                Answer::Integer(1),
                false,
            ),
            (
                query(Read::Exists { keys: many }),
                Answer::Integer(2),
                false,
            ),
            (query(Read::Exists { keys: many }), Answer::Integer(3), true),
            (ttl(a), Answer::Integer(-1), false),
            (ttl(a), Answer::Integer(9), true),
            (ttl(b"b"), Answer::Integer(-1), true),
            (
                query(Read::Type { key: a }),
                Answer::Type { exists: true },
                false,
            ),
            (
                query(Read::Type { key: a }),
                Answer::Type { exists: false },
                true,
            ),
            (query(Read::Size), Answer::Integer(3), false),
        ] {
            let mut watches = watching();
            watches.observe(&asked, answer.clone());
            assert_eq!(watches.changed, changed, "{asked:?}: {answer:?}");
        }
    }

    #[test]
    fn anything_uncertain_about_a_watch_voids_the_transaction() {
        let mut watches = watching();
        let again = query(Read::Watch { keys: &[b"a"] });
        assert!(watches.watched(&again, Some(Answer::Counters(&value(Some(6))))));
        assert!(watches.changed, "a second WATCH read another value");

        let mut watches = watching();
        assert!(!watches.watched(&again, None));
        assert!(watches.failed, "a WATCH without a reply");

        let mut watches = watching();
        assert!(watches.has_capacity(&[b"c"], 1000));
        assert!(!watches.has_capacity(&[&[b'c'; 1000]], 1000));
        assert!(watches.failed, "too many keys");
    }

    #[test]
    fn a_transaction_is_bounded_and_releases_its_commands_when_it_fails() {
        let mut transaction = Transaction::default();
        assert!(transaction.push(&[1; 10], 30));
        assert!(!transaction.is_empty());
        assert_eq!(transaction.commands().len(), 14);
        assert!(!transaction.push(&[1; 13], 30), "two bytes over the limit");
        assert!(transaction.failed);
        assert!(transaction.push(&[1; 10], 30), "accepted, but not kept");
        assert!(transaction.commands().is_empty());
    }
}
