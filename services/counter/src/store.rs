//! A map of counters that can be captured for a snapshot in a fraction of a millisecond, whatever
//! its size.
//!
//! The map has a fixed number of shards. A capture moves each shard into an `Arc` shared by the map
//! and the snapshot. The first write to a shard after that copies it (a few hundred of a million
//! keys), unless the snapshot has released it by then. Between snapshots the map owns its shards,
//! and a write does not check any reference count.
//!
//! Each shard knows its earliest deadline, and a tournament tree finds the earliest of those.
//!
//! A key is in the same shard on every node, so that a scan can continue on another one. Only the
//! hash within a shard has a random seed.
//!
//! ```text
//! values, and likewise deadlines:
//! "COUNTERS" │ count: u64 │ for each counter, sorted by key:  length: u16 │ key │ number: i64
//! ```

use std::hash::BuildHasher;
use std::io::{self, Read, Write};
use std::sync::Arc;

use foldhash::fast::RandomState;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::shard::{Counter, Offset, Record, Shard};

/// Maximum length of a key in bytes; the encoding stores it in two bytes.
pub const MAX_KEY_BYTES: usize = u16::MAX as usize;
pub const MAGIC: &[u8; 8] = b"COUNTERS";
/// With a million keys, a shard has about 250, which bounds what a write has to copy.
pub const SHARDS: usize = 4096;
/// Clients in JavaScript keep a cursor in a number, which has 53 bits.
const POSITION_BITS: u32 = 48;
const BITS_WITHIN_SHARD: u32 = POSITION_BITS - SHARDS.ilog2();
const WRITE_BYTES: usize = 64 << 10;
/// More keys than a processor has cache misses in flight.
const PREFETCH_KEYS: usize = 32;

#[derive(Debug)]
enum Slot {
    Own(Shard),
    /// Shared with a snapshot, now or earlier.
    Shared(Arc<Shard>),
}

impl Slot {
    #[inline]
    fn get(&self) -> &Shard {
        match self {
            Self::Own(shard) => shard,
            Self::Shared(shard) => shard,
        }
    }

    #[inline]
    fn get_mut(&mut self) -> &mut Shard {
        if let Self::Shared(shard) = self {
            *self = Self::Own(Arc::unwrap_or_clone(std::mem::take(shard)));
        }
        match self {
            Self::Own(shard) => shard,
            Self::Shared(_) => unreachable!("replaced by an owned shard above"),
        }
    }
}

/// The place of a key in the order of a scan. Clients keep it across upgrades, as their cursor.
pub fn position(key: &[u8]) -> u64 {
    position_of(xxh3_64(key))
}

fn position_of(fixed_hash: u64) -> u64 {
    fixed_hash >> (64 - POSITION_BITS)
}

/// The shard of a position; [`SHARDS`] or more for a number that is no position.
pub fn shard_of(position: u64) -> usize {
    (position >> BITS_WITHIN_SHARD) as usize
}

pub fn first_position(shard: usize) -> u64 {
    (shard as u64) << BITS_WITHIN_SHARD
}

/// The hash of a key that is the same on every node.
#[derive(Clone, Copy)]
struct FixedHash(u64);

impl FixedHash {
    fn shard(self) -> usize {
        shard_of(position_of(self.0))
    }

    /// Keeps a digest up to date with a value or a deadline of this key.
    #[inline]
    fn note_change(self, digest: &mut u64, old: Option<i64>, new: Option<i64>) {
        let hash = |number: i64| xxh3_64_with_seed(&number.to_le_bytes(), self.0);
        let of = |number: Option<i64>| number.map_or(0, hash);
        *digest = digest.wrapping_sub(of(old)).wrapping_add(of(new));
    }
}

/// The order in which keys with the same deadline expire. All nodes need the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ties {
    /// That of versions 0 and 1 of the commands. Each removal visits a dozen shards.
    ByName,
    /// One shard after the other, and by name within each.
    ByShard,
}

/// A map from key to counter.
#[derive(Debug)]
pub struct Store {
    shards: Box<[Slot]>,
    /// The earliest deadline of each shard, or `u64::MAX`.
    earliest_ms: Box<[u64]>,
    /// The tournament: element `n` is the earlier shard of elements `2n` and `2n + 1`. The second
    /// half has all shards, and element 1 the winner.
    winners: Box<[u16]>,
    ties: Ties,
    len: usize,
    deadline_count: usize,
    /// The total length of the keys.
    key_bytes: u64,
    hasher: RandomState,
    /// The wrapping sums of the hashes of all values and of all deadlines. Unlike those of the
    /// tables, they are the same on every node.
    value_digest: u64,
    deadline_digest: u64,
}

impl Default for Store {
    fn default() -> Self {
        let mut store = Self {
            shards: (0..SHARDS).map(|_| Slot::Own(Shard::default())).collect(),
            earliest_ms: vec![u64::MAX; SHARDS].into(),
            winners: (0..2 * SHARDS).map(|at| (at % SHARDS) as u16).collect(),
            ties: Ties::ByName,
            len: 0,
            deadline_count: 0,
            key_bytes: 0,
            hasher: RandomState::default(),
            value_digest: 0,
            deadline_digest: 0,
        };
        store.set_ties(Ties::ByName);
        store
    }
}

impl Store {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn deadline_count(&self) -> usize {
        self.deadline_count
    }

    pub fn key_bytes(&self) -> u64 {
        self.key_bytes
    }

    /// Differs if the keys, values or deadlines do. Without deadlines it is the digest of version
    /// 0.
    pub fn digest(&self) -> u64 {
        (self.value_digest).wrapping_add(self.deadline_digest.rotate_left(32))
    }

    pub fn set_ties(&mut self, ties: Ties) {
        self.ties = ties;
        (1..SHARDS).rev().for_each(|at| self.play(at));
    }

    #[inline]
    fn find(&self, key: &[u8]) -> (FixedHash, Option<Offset>) {
        let fixed = FixedHash(xxh3_64(key));
        let shard = self.shards[fixed.shard()].get();
        (fixed, shard.find(self.hasher.hash_one(key), key))
    }

    pub fn get(&self, key: &[u8]) -> Option<Counter> {
        let (fixed, offset) = self.find(key);
        Some(self.shards[fixed.shard()].get().record(offset?).counter())
    }

    /// Loads the records of these keys into the processor's cache. A lookup has up to four cache
    /// misses in a row. In a loop as short as the inner one here, those of several keys overlap.
    pub fn prefetch<'a>(&self, mut keys: impl Iterator<Item = &'a [u8]>) {
        let mut hashes = [(FixedHash(0), 0); PREFETCH_KEYS];
        loop {
            let mut count = 0;
            for (hash, key) in hashes.iter_mut().zip(&mut keys) {
                *hash = (FixedHash(xxh3_64(key)), self.hasher.hash_one(key));
                count += 1;
            }
            for (fixed, hash) in &hashes[..count] {
                self.shards[fixed.shard()].get().prefetch(*hash);
            }
            if count < PREFETCH_KEYS {
                return;
            }
        }
    }

    /// The keys of a shard, in an order that differs between nodes.
    pub fn keys(&self, shard: usize) -> impl ExactSizeIterator<Item = &[u8]> {
        self.shards[shard].get().records().map(Record::key)
    }

    /// Adds to a counter, which begins with 0. Returns the sum; `None` if it would overflow.
    pub fn add(&mut self, key: &[u8], delta: i64) -> Option<i64> {
        let sum = |old: Option<i64>| old.unwrap_or(0).checked_add(delta);
        sum(self.update(key, sum))
    }

    /// Sets a value, and keeps the deadline. Returns the previous value.
    pub fn insert(&mut self, key: &[u8], value: i64) -> Option<i64> {
        self.update(key, |_| Some(value))
    }

    /// Stores the value that `change` makes of the old one, if it makes any. Returns the old one.
    #[inline(always)]
    fn update(&mut self, key: &[u8], change: impl Fn(Option<i64>) -> Option<i64>) -> Option<i64> {
        let (fixed, offset) = self.find(key);
        let shard = self.shards[fixed.shard()].get_mut();
        let old = offset.map(|offset| shard.record(offset).value());
        let Some(new) = change(old) else {
            return old;
        };
        if let Some(offset) = offset {
            shard.set_value(offset, new);
        } else {
            shard.insert(&self.hasher, key, new);
            self.len += 1;
            self.key_bytes += key.len() as u64;
        }
        fixed.note_change(&mut self.value_digest, old, Some(new));
        old
    }

    /// Sets or removes the deadline of a key, if that is stored. Returns the previous deadline.
    pub fn set_deadline(&mut self, key: &[u8], deadline_ms: Option<i64>) -> Option<i64> {
        let (fixed, offset) = self.find(key);
        self.set_deadline_at(fixed, offset?, deadline_ms)
    }

    fn set_deadline_at(
        &mut self,
        fixed: FixedHash,
        offset: Offset,
        new_ms: Option<i64>,
    ) -> Option<i64> {
        let slot = &mut self.shards[fixed.shard()];
        let old_ms = slot.get().record(offset).deadline_ms();
        if old_ms == new_ms {
            return old_ms;
        }
        if slot.get_mut().set_deadline(offset, new_ms) {
            self.replay(fixed.shard());
        }
        self.deadline_count += usize::from(new_ms.is_some());
        self.deadline_count -= usize::from(old_ms.is_some());
        fixed.note_change(&mut self.deadline_digest, old_ms, new_ms);
        old_ms
    }

    /// Returns the counter, if the key was stored.
    pub fn remove(&mut self, key: &[u8]) -> Option<Counter> {
        let (fixed, offset) = self.find(key);
        Some(self.remove_at(fixed, offset?))
    }

    #[inline]
    pub fn earliest_deadline_ms(&self) -> Option<i64> {
        i64::try_from(self.earliest_ms[usize::from(self.winners[1])]).ok()
    }

    /// Removes the key that expires first. Returns its deadline and its length.
    pub fn remove_earliest(&mut self) -> Option<(i64, usize)> {
        let shard = self.shards[usize::from(self.winners[1])].get();
        let offset = shard.earliest()?;
        let key = shard.record(offset).key();
        let (fixed, len) = (FixedHash(xxh3_64(key)), key.len());
        Some((self.remove_at(fixed, offset).deadline_ms?, len))
    }

    fn remove_at(&mut self, fixed: FixedHash, offset: Offset) -> Counter {
        let deadline_ms = self.set_deadline_at(fixed, offset, None);
        let shard = self.shards[fixed.shard()].get_mut();
        let record = shard.record(offset);
        let value = record.value();
        self.key_bytes -= record.key().len() as u64;
        self.len -= 1;
        shard.remove(&self.hasher, offset);
        fixed.note_change(&mut self.value_digest, Some(value), None);
        Counter { value, deadline_ms }
    }

    fn earliest_of(&self, shard: usize) -> Option<Record<'_>> {
        let shard = self.shards[shard].get();
        shard.earliest().map(|offset| shard.record(offset))
    }

    /// Updates the tournament after the earliest record of a shard has changed.
    fn replay(&mut self, shard: usize) {
        let deadline_ms = self.earliest_of(shard).and_then(Record::deadline_ms);
        self.earliest_ms[shard] = deadline_ms.map_or(u64::MAX, |ms| ms as u64);
        for level in 1..=SHARDS.ilog2() {
            self.play((SHARDS + shard) >> level);
        }
    }

    fn play(&mut self, at: usize) {
        let [left, right] = [2 * at, 2 * at + 1].map(|at| usize::from(self.winners[at]));
        let (left_ms, right_ms) = (self.earliest_ms[left], self.earliest_ms[right]);
        let name = |shard| self.earliest_of(shard).map(Record::key);
        let is_right = right_ms < left_ms
            || right_ms == left_ms && self.ties == Ties::ByName && name(right) < name(left);
        self.winners[at] = if is_right { right } else { left } as u16;
    }

    /// Captures the current state, to be written while the map changes.
    pub fn capture(&mut self) -> Captured {
        let share = |slot: &mut Slot| {
            let shared = match slot {
                Slot::Own(shard) => Arc::new(std::mem::take(shard)),
                Slot::Shared(shard) => shard.clone(),
            };
            *slot = Slot::Shared(shared.clone());
            shared
        };
        Captured {
            shards: self.shards.iter_mut().map(share).collect(),
            len: self.len,
        }
    }

    /// Reads the values that [`Captured::write`] wrote, and nothing after them.
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut store = Self::default();
        read_each(from, |key, value| {
            store.insert(key, value);
            Ok(())
        })?;
        Ok(store)
    }
}

/// Passes each counter that [`Captured::write`] wrote to `take`, whose error says what is wrong.
pub fn read_each(
    from: &mut impl Read,
    mut take: impl FnMut(&[u8], i64) -> Result<(), &'static str>,
) -> io::Result<()> {
    let mut magic = [0; 8];
    read_exact(from, &mut magic, 0, "the header")?;
    if magic != *MAGIC {
        return Err(invalid(0, "the header of a counter snapshot is missing"));
    }
    let mut number = [0; 8];
    read_exact(from, &mut number, 0, "the header")?;
    let (mut key, mut previous) = (Vec::new(), Vec::new());
    for at in 0..u64::from_le_bytes(number) {
        let mut len = [0; 2];
        read_exact(from, &mut len, at, "the length of a key")?;
        key.resize(u16::from_le_bytes(len) as usize, 0);
        read_exact(from, &mut key, at, "a key")?;
        read_exact(from, &mut number, at, "a value")?;
        if at > 0 && previous >= key {
            return Err(invalid(at, "its key is not greater than the previous one"));
        }
        take(&key, i64::from_le_bytes(number)).map_err(|what| invalid(at, what))?;
        std::mem::swap(&mut key, &mut previous);
    }
    Ok(())
}

fn read_exact(from: &mut impl Read, into: &mut [u8], at: u64, what: &str) -> io::Result<()> {
    match from.read_exact(into) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(invalid(at, &format!("unexpected end of file in {what}")))
        }
        other => other,
    }
}

pub fn invalid(at: u64, what: &str) -> io::Error {
    let text = format!("invalid counter snapshot, at counter {at}: {what}");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// A captured state.
#[derive(Debug)]
pub struct Captured {
    shards: Vec<Arc<Shard>>,
    len: usize,
}

impl Captured {
    /// Writes the values, and with `has_deadlines` then the deadlines. Both are sorted by key, so
    /// the output is identical on every node.
    pub fn write(self, to: &mut dyn Write, has_deadlines: bool) -> io::Result<()> {
        let mut sorted = Vec::with_capacity(self.len);
        (self.shards.iter()).for_each(|shard| sorted.extend(shard.records()));
        sorted.sort_unstable_by_key(|record| record.key());
        write_numbers(to, &sorted, |record| Some(record.value()))?;
        if has_deadlines {
            write_numbers(to, &sorted, Record::deadline_ms)?;
        }
        Ok(())
    }
}

fn write_numbers<'a>(
    to: &mut dyn Write,
    records: &[Record<'a>],
    number_of: fn(Record<'a>) -> Option<i64>,
) -> io::Result<()> {
    let numbers = (records.iter()).filter_map(|it| Some((it.key(), number_of(*it)?)));
    let mut out = Vec::with_capacity(WRITE_BYTES + MAX_KEY_BYTES + 10);
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&(numbers.clone().count() as u64).to_le_bytes());
    for (key, number) in numbers {
        out.extend_from_slice(&(key.len() as u16).to_le_bytes());
        out.extend_from_slice(key);
        out.extend_from_slice(&number.to_le_bytes());
        if out.len() >= WRITE_BYTES {
            to.write_all(&out)?;
            out.clear();
        }
    }
    to.write_all(&out)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn written(captured: Captured) -> Vec<u8> {
        let mut bytes = Vec::new();
        captured
            .write(&mut bytes, false)
            .expect("written to memory");
        bytes
    }

    fn key(n: u64) -> Vec<u8> {
        format!("counter:{n}").into_bytes()
    }

    #[test]
    fn a_capture_is_unaffected_by_later_writes() {
        let mut store = Store::default();
        for n in 0..10_000 {
            store.insert(&key(n), n as i64);
        }
        let (previous, still) = (store.capture(), store.capture());
        for n in 0..10_000 {
            match n % 3 {
                0 => assert_eq!(store.add(&key(n), 1), Some(n as i64 + 1)),
                1 => assert!(store.remove(&key(n)).is_some()),
                _ => assert_eq!(store.insert(&key(n + 10_000), 7), None),
            }
        }
        let later = written(store.capture());
        let previous = written(previous);
        assert_eq!(previous, written(still));
        assert_ne!(previous, later);
        let read = Store::read(&mut &previous[..]).expect("a valid snapshot");
        assert_eq!(read.len(), 10_000);
        assert_ne!(read.digest(), store.digest());
        for n in 0..10_000 {
            assert_eq!(read.get(&key(n)).map(|it| it.value), Some(n as i64));
        }
        let mut read = Store::read(&mut &later[..]).expect("a valid snapshot");
        assert_eq!((read.len(), read.digest()), (store.len(), store.digest()));
        // The restored store has another hash seed, but writes the same bytes.
        assert_eq!(written(read.capture()), later);
    }

    #[test]
    fn it_behaves_like_a_map() {
        let (mut store, mut model) = (Store::default(), BTreeMap::new());
        let mut captured = Vec::new();
        for step in 0..60_000u64 {
            let n = step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 50;
            let key = key(n);
            match step % 4 {
                0 => assert_eq!(store.remove(&key).map(|it| it.value), model.remove(&key)),
                1 => assert_eq!(store.get(&key).map(|it| it.value), model.get(&key).copied()),
                _ => assert_eq!(
                    store.insert(&key, step as i64),
                    model.insert(key, step as i64)
                ),
            }
            assert_eq!(store.len(), model.len());
            if step % 5_000 == 0 {
                captured.push((store.capture(), model.clone()));
            }
        }
        for (captured, model) in captured {
            let read = Store::read(&mut &written(captured)[..]).expect("a valid snapshot");
            assert_eq!(read.len(), model.len());
            assert!(
                model
                    .iter()
                    .all(|(key, value)| read.get(key).map(|it| it.value) == Some(*value))
            );
        }
    }

    #[test]
    fn keys_expire_in_the_order_of_deadline_and_ties() {
        for ties in [Ties::ByName, Ties::ByShard] {
            let (mut store, mut model) = (Store::default(), BTreeMap::new());
            // Few shards, so that their heaps are deep.
            let names = (0..)
                .map(key)
                .filter(|it| shard_of(position(it)).is_multiple_of(512));
            let names = Vec::from_iter(names.take(400));
            let mut rng = test_support::rng::Rng::new(1, "deadlines", 0);
            for _ in 0..5_000 {
                let (name, deadline_ms) = (&names[rng.below(400)], rng.below(20) as i64);
                store.insert(name, 1);
                model.remove(name);
                match rng.below(4) {
                    0 => _ = store.remove(name),
                    1 => _ = store.set_deadline(name, None),
                    _ => {
                        store.set_deadline(name, Some(deadline_ms));
                        model.insert(name.clone(), deadline_ms);
                    }
                }
            }
            store.set_ties(ties);
            let shard = |name: &[u8]| (ties == Ties::ByShard).then(|| shard_of(position(name)));
            let mut order = Vec::from_iter(model.iter().map(|(name, ms)| (*ms, shard(name), name)));
            order.sort();
            for (deadline_ms, _, name) in order {
                assert_eq!(store.earliest_deadline_ms(), Some(deadline_ms));
                assert!(store.get(name).is_some());
                store.remove_earliest();
                assert_eq!(store.get(name), None);
            }
            assert_eq!((store.remove_earliest(), store.deadline_count()), (None, 0));
        }
    }

    #[test]
    fn the_memory_follows_the_keys_whichever_remain() {
        const COUNT: usize = 60_000;
        let name = |n: usize| format!("limit:login:address:{n:09}").into_bytes();
        let allocated = |store: &Store| -> usize {
            (store.shards.iter().map(|it| it.get().allocated_bytes())).sum()
        };
        let mut store = Store::default();
        for n in 0..COUNT {
            store.insert(&name(n), 1);
            store.set_deadline(&name(n), Some(5));
        }
        // Redis 7 takes about 125 bytes for such a key.
        let full = allocated(&store);
        assert!(full < 85 * COUNT, "{full} bytes");
        for n in (0..COUNT).filter(|n| n % 10 != 0) {
            store.remove(&name(n));
        }
        assert!(allocated(&store) < full / 5, "{}", allocated(&store));
        while store.remove_earliest().is_some() {}
        assert_eq!(allocated(&store), 0);
    }

    #[test]
    fn an_invalid_snapshot_is_an_error_that_names_the_position() {
        let mut store = Store::default();
        for name in ["", "a", "ab"] {
            store.insert(name.as_bytes(), -1);
        }
        let bytes = written(store.capture());
        for cut in 0..bytes.len() {
            let error = Store::read(&mut &bytes[..cut]).expect_err("a truncated snapshot");
            assert!(
                error.to_string().contains("unexpected end of file"),
                "{error}"
            );
        }
        let error_of = |bytes: &[u8]| match Store::read(&mut &bytes[..]) {
            Ok(store) => panic!("{} counters", store.len()),
            Err(error) => error.to_string(),
        };
        assert!(error_of(b"COUNTERZ\0\0\0\0\0\0\0\0").contains("header"));
        let mut edited = bytes.clone();
        let at = edited.len() - 9;
        edited[at - 3..at + 1].copy_from_slice(&[2, 0, b'a', b'a']);
        assert!(
            Store::read(&mut &edited[..]).is_ok(),
            "aa is greater than a"
        );
        edited[at] = 0;
        let zero = bytes[..bytes.len() - 12].to_vec();
        let mut again = zero;
        again.extend_from_slice(&[1, 0, b'a', 0, 0, 0, 0, 0, 0, 0, 0]);
        assert!(error_of(&again).contains("at counter 2: its key is not greater"));
        let many = [&b"COUNTERS"[..], &[0xff; 8]].concat();
        assert!(error_of(&many).contains("unexpected end of file in the length"));
    }
}
