//! What the commands for keys do, and what they reply. The state machine runs them on its keyspace,
//! and a script on its overlay.

use std::ops::Deref;

use crate::answer::{self, write_integer, write_value};
use crate::encoding::{Command, Deadline, ExpireIf, Keys, Lifetime, Read, SetOptions, SetReply};
use crate::keyspace::{Keyspace, ViewOf};

/// The keys that exist at one time. All times are log time.
pub trait ReadKeys {
    fn now_ms(&self) -> i64;
    fn value(&mut self, key: &[u8]) -> Option<i64>;
    /// `None` if the key is missing, or has no lifetime.
    fn deadline(&mut self, key: &[u8]) -> Option<Deadline>;

    fn deadline_ms(&mut self, key: &[u8]) -> Option<i64> {
        self.deadline(key).map(|it| it.resolve(self.now_ms(), 0))
    }
}

/// The changes of keys, as [`Keyspace`] describes them.
pub trait WriteKeys: ReadKeys {
    fn add(&mut self, key: &[u8], delta: i64) -> Option<i64>;
    fn set(&mut self, key: &[u8], value: i64) -> Option<i64>;
    fn remove(&mut self, key: &[u8]) -> bool;
    /// The key has to exist.
    fn set_lifetime(&mut self, key: &[u8], lifetime: Lifetime);
}

impl<K: Deref<Target = Keyspace>> ReadKeys for ViewOf<K> {
    fn now_ms(&self) -> i64 {
        self.now_ms()
    }

    fn value(&mut self, key: &[u8]) -> Option<i64> {
        self.get(key).map(|it| it.value)
    }

    fn deadline(&mut self, key: &[u8]) -> Option<Deadline> {
        self.get(key)?.deadline_ms.map(Deadline::At)
    }
}

impl WriteKeys for ViewOf<&mut Keyspace> {
    #[inline]
    fn add(&mut self, key: &[u8], delta: i64) -> Option<i64> {
        self.keyspace().add(key, delta)
    }

    fn set(&mut self, key: &[u8], value: i64) -> Option<i64> {
        self.keyspace().set(key, value)
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        self.keyspace().remove(key)
    }

    fn set_lifetime(&mut self, key: &[u8], lifetime: Lifetime) {
        let (now_ms, keyspace) = (self.now_ms(), self.keyspace());
        match lifetime {
            Lifetime::Unlimited => keyspace.clear_deadline(key),
            Lifetime::Kept => {}
            Lifetime::Until(deadline) => keyspace.set_deadline(key, deadline.resolve(now_ms, 0)),
        }
    }
}

/// Applies a command that writes keys. `skew_ms` converts its absolute times.
#[inline(always)]
pub fn write(
    command: Command<'_, Keys<'_>>,
    keys: &mut impl WriteKeys,
    skew_ms: i64,
    reply: &mut Vec<u8>,
) {
    match command {
        Command::Add { key, delta } => match keys.add(key, delta) {
            Some(sum) => write_integer(reply, sum),
            None => reply.push(answer::OVERFLOW),
        },
        Command::Set { key, value } => {
            replace(keys, key, value);
            reply.push(answer::DONE);
        }
        Command::SetWith {
            key,
            value,
            options,
        } => set_with(keys, key, value, options, skew_ms, reply),
        Command::SetMany { pairs, only_new } => {
            let is_set = !only_new || pairs.pairs().all(|(key, _)| keys.value(key).is_none());
            if is_set {
                (pairs.pairs()).for_each(|(key, value)| _ = replace(keys, key, value));
            }
            if only_new {
                write_integer(reply, is_set.into());
            } else {
                reply.push(answer::DONE);
            }
        }
        Command::GetSet { key, value } => write_value(reply, replace(keys, key, value)),
        Command::GetDelete { key } => {
            write_value(reply, keys.value(key));
            keys.remove(key);
        }
        Command::GetExpire { key, deadline } => {
            let value = keys.value(key);
            match (value, deadline) {
                (None, _) => {}
                (Some(_), None) => keys.set_lifetime(key, Lifetime::Unlimited),
                (Some(_), Some(deadline)) => end_at(keys, key, deadline.in_log_time(skew_ms)),
            }
            write_value(reply, value);
        }
        Command::CompareAndSet { key, expected, new } => {
            let is_as_expected = keys.value(key) == expected;
            if is_as_expected {
                keys.set(key, new);
            }
            write_integer(reply, is_as_expected.into());
        }
        Command::Delete { keys: names } => {
            let count = names.iter().filter(|key| keys.remove(key)).count();
            write_integer(reply, count as i64);
        }
        Command::Rename { from, to } => reply.push(rename(keys, from, to)),
        Command::Expire {
            key,
            deadline,
            only_if,
        } => {
            let is_set = expire(keys, key, deadline.in_log_time(skew_ms), only_if);
            write_integer(reply, is_set.into());
        }
        Command::Persist { key } => {
            let had_lifetime = keys.deadline(key).is_some();
            if had_lifetime {
                keys.set_lifetime(key, Lifetime::Unlimited);
            }
            write_integer(reply, had_lifetime.into());
        }
        Command::Register { .. } | Command::Clock(_) | Command::Limit(_) | Command::Read(_) => {
            reply.push(answer::MALFORMED);
        }
    }
}

/// Answers a read of named keys.
pub fn read(read: Read<'_, Keys<'_>>, keys: &mut impl ReadKeys, skew_ms: i64, reply: &mut Vec<u8>) {
    match read {
        Read::Get { key } => write_value(reply, keys.value(key)),
        Read::GetMany { keys: names } => {
            reply.push(answer::VALUES);
            for value in names.iter().map(|key| keys.value(key)) {
                reply.push(u8::from(value.is_some()));
                reply.extend_from_slice(&value.unwrap_or(0).to_le_bytes());
            }
        }
        Read::Exists { keys: names } => {
            let count = names.iter().filter_map(|key| keys.value(key)).count();
            write_integer(reply, count as i64);
        }
        Read::Ttl {
            key,
            in_seconds,
            is_absolute,
        } => {
            let base_ms = if is_absolute { skew_ms } else { keys.now_ms() };
            let since_base = |ms: i64| ms.saturating_sub(base_ms).max(0);
            let ttl = match keys.deadline_ms(key).map(since_base) {
                None if keys.value(key).is_none() => -2,
                None => -1,
                Some(ms) if in_seconds => ((ms as u64 + 500) / 1000) as i64,
                Some(ms) => ms,
            };
            write_integer(reply, ttl);
        }
        Read::Type { key } => reply.extend([answer::TYPE, u8::from(keys.value(key).is_some())]),
        Read::Watch { .. } | Read::Scan { .. } | Read::Keys { .. } | Read::Size | Read::Servers => {
            reply.push(answer::MALFORMED);
        }
    }
}

/// Sets a value without a lifetime. Returns the previous value.
fn replace(keys: &mut impl WriteKeys, key: &[u8], value: i64) -> Option<i64> {
    let old = keys.set(key, value);
    keys.set_lifetime(key, Lifetime::Unlimited);
    old
}

fn set_with(
    keys: &mut impl WriteKeys,
    key: &[u8],
    value: i64,
    options: SetOptions,
    skew_ms: i64,
    reply: &mut Vec<u8>,
) {
    let old = keys.value(key);
    let is_set = options
        .if_exists
        .is_none_or(|wanted| wanted == old.is_some());
    if is_set {
        keys.set(key, value);
        let lifetime = match options.lifetime {
            Lifetime::Until(deadline) => Lifetime::Until(deadline.in_log_time(skew_ms)),
            other => other,
        };
        keys.set_lifetime(key, lifetime);
    }
    match options.reply {
        SetReply::Status if is_set => reply.push(answer::DONE),
        SetReply::Status => write_value(reply, None),
        SetReply::OldValue => write_value(reply, old),
        SetReply::Count => write_integer(reply, is_set.into()),
    }
}

/// Returns the tag of the reply.
fn rename(keys: &mut impl WriteKeys, from: &[u8], to: &[u8]) -> u8 {
    let Some(value) = keys.value(from) else {
        return answer::NO_SUCH_KEY;
    };
    if from != to {
        let lifetime = Lifetime::from(keys.deadline(from));
        keys.remove(from);
        keys.set(to, value);
        keys.set_lifetime(to, lifetime);
    }
    answer::DONE
}

/// Returns whether the key existed and met the conditions.
fn expire(keys: &mut impl WriteKeys, key: &[u8], deadline: Deadline, only_if: ExpireIf) -> bool {
    if keys.value(key).is_none() {
        return false;
    }
    if only_if != ExpireIf::default() {
        let (old_ms, new_ms) = (keys.deadline_ms(key), deadline.resolve(keys.now_ms(), 0));
        let is_in_order = match only_if.is_later {
            None => true,
            Some(true) => old_ms.is_some_and(|old_ms| old_ms < new_ms),
            Some(false) => old_ms.is_none_or(|old_ms| new_ms < old_ms),
        };
        if !is_in_order || only_if.has_lifetime == Some(old_ms.is_none()) {
            return false;
        }
    }
    end_at(keys, key, deadline);
    true
}

/// As in Redis, `EXPIRE key 0` deletes the key, and does not leave it the current millisecond.
fn end_at(keys: &mut impl WriteKeys, key: &[u8], deadline: Deadline) {
    if deadline.resolve(keys.now_ms(), 0) <= keys.now_ms() {
        keys.remove(key);
    } else {
        keys.set_lifetime(key, Lifetime::Until(deadline));
    }
}
