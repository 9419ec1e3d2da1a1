//! The counters with their lifetimes. A *deadline* is the last millisecond of log time in which a
//! key exists.
//!
//! An *expired* key is past its deadline and still stored. No command finds it, so no result
//! depends on when a *sweep* removes it. Sweeps take the keys in the order of their deadlines and
//! [`Ties`], so all nodes store the same keys at each index.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::ops::Deref;
use std::time::SystemTime;

pub use crate::shard::Counter;
use crate::store::{self, Store, Ties};

/// The removal of a key takes about as long as hashing this many further bytes of its name.
const REMOVAL_BYTES: usize = 64;
/// The memory of a key with a lifetime, beside its name: the head of its record, its share of the
/// table and the heap, and a margin for growth. A key without a lifetime counts the same, so that
/// `EXPIRE` never needs space. Replies depend on this number: another one needs a new version of
/// the commands.
const KEY_BYTES: u64 = 64;
const READ_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub struct Keyspace {
    store: Store,
    /// The number of stored keys for each deadline. So the keys that expire together are counted in
    /// one step.
    deadline_counts: BTreeMap<i64, usize>,
    deadline_sum_ms: i128,
    /// The log time of the last entry. It is 0 after a restore, until the next entry.
    now_ms: i64,
    /// The number of deadlines before `now_ms`.
    expired_count: usize,
    /// The number of expired keys that were removed, since the start or the last restore.
    removed_count: u64,
}

/// This machine's time since the Unix epoch. `apply` must not use it.
pub fn wall_clock_ms() -> i64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed();
    elapsed.map_or(0, |elapsed| elapsed.as_millis() as i64)
}

impl Keyspace {
    pub fn now_ms(&self) -> i64 {
        self.now_ms
    }

    /// Moves on to the log time of the next entry.
    #[inline]
    pub fn advance(&mut self, now_ms: i64) {
        if self.now_ms < now_ms {
            self.expired_count += self.count_expiring_before(now_ms);
            self.now_ms = now_ms;
        }
    }

    /// The number of keys that exist at the last entry, and not at the later time `end_ms`.
    #[inline]
    fn count_expiring_before(&self, end_ms: i64) -> usize {
        if self.earliest_deadline_ms().is_none_or(|it| end_ms <= it) {
            return 0;
        }
        let passed = self.deadline_counts.range(self.now_ms..end_ms);
        passed.map(|(_, count)| count).sum()
    }

    pub fn set_ties(&mut self, ties: Ties) {
        self.store.set_ties(ties);
    }

    pub fn removed_count(&self) -> u64 {
        self.removed_count
    }

    /// The number of keys, without the expired ones.
    pub fn len(&self) -> usize {
        self.store.len() - self.expired_count
    }

    /// The number of stored keys, also the expired ones.
    pub fn stored_count(&self) -> usize {
        self.store.len()
    }

    /// The size of the stored keys for the quota. It is the same on every node.
    #[inline]
    pub fn size_bytes(&self) -> u64 {
        self.store.len() as u64 * KEY_BYTES + self.store.key_bytes()
    }

    /// The number of stored keys with a lifetime.
    pub fn lifetime_count(&self) -> usize {
        self.store.deadline_count()
    }

    #[inline]
    pub fn earliest_deadline_ms(&self) -> Option<i64> {
        self.store.earliest_deadline_ms()
    }

    pub fn mean_deadline_ms(&self) -> Option<i64> {
        let mean = self
            .deadline_sum_ms
            .checked_div(self.store.deadline_count() as i128);
        mean.map(|mean| mean as i64)
    }

    /// Differs if the stored keys, values or deadlines do.
    pub fn digest(&self) -> u64 {
        self.store.digest()
    }

    pub fn get(&self, key: &[u8]) -> Option<Counter> {
        self.view(self.now_ms).get(key)
    }

    /// Speeds up the lookups of these keys that follow.
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.store.prefetch(keys);
    }

    /// The keys that exist at `now_ms`, if that is not before the last entry.
    pub fn view(&self, now_ms: i64) -> View<'_> {
        View {
            keyspace: self,
            now_ms: now_ms.max(self.now_ms),
            depends_on_time: false,
        }
    }

    /// The keys at the last entry, for its writes.
    #[inline]
    pub fn view_mut(&mut self) -> ViewOf<&mut Self> {
        ViewOf {
            now_ms: self.now_ms,
            keyspace: self,
            depends_on_time: false,
        }
    }

    /// Adds to a counter, which begins with 0 and keeps its lifetime. Returns the sum; `None` if it
    /// would overflow.
    #[inline]
    pub fn add(&mut self, key: &[u8], delta: i64) -> Option<i64> {
        self.remove_if_expired(key);
        self.store.add(key, delta)
    }

    /// Sets a counter, which keeps its lifetime. Returns the previous value.
    pub fn set(&mut self, key: &[u8], value: i64) -> Option<i64> {
        self.remove_if_expired(key);
        self.store.insert(key, value)
    }

    /// Returns whether the key existed.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.remove_if_expired(key);
        self.remove_stored(key)
    }

    /// Sets the deadline of a key that exists. A deadline that has passed removes the key.
    pub fn set_deadline(&mut self, key: &[u8], deadline_ms: i64) {
        if deadline_ms < self.now_ms {
            self.remove_stored(key);
            return;
        }
        let old_ms = self.store.set_deadline(key, Some(deadline_ms));
        self.uncount(old_ms);
        *self.deadline_counts.entry(deadline_ms).or_default() += 1;
        self.deadline_sum_ms += i128::from(deadline_ms);
        // With this, keys are removed faster than any load can create them.
        self.sweep(2 * (REMOVAL_BYTES + key.len()));
    }

    /// Lets a key live for ever.
    pub fn clear_deadline(&mut self, key: &[u8]) {
        if self.lifetime_count() > 0 {
            let old_ms = self.store.set_deadline(key, None);
            self.uncount(old_ms);
        }
    }

    /// Removes expired keys until they amount to `bytes`, with [`REMOVAL_BYTES`] extra for each.
    pub fn sweep(&mut self, mut bytes: usize) {
        while self.expired_count > 0 && bytes > 0 {
            let (deadline_ms, key_bytes) = self.store.remove_earliest().expect("an expired key");
            self.uncount(Some(deadline_ms));
            bytes = bytes.saturating_sub(REMOVAL_BYTES + key_bytes);
        }
    }

    #[inline]
    fn remove_if_expired(&mut self, key: &[u8]) {
        let is_expired = |it: Counter| it.deadline_ms.is_some_and(|ms| ms < self.now_ms);
        if self.expired_count > 0 && self.store.get(key).is_some_and(is_expired) {
            self.remove_stored(key);
        }
    }

    fn remove_stored(&mut self, key: &[u8]) -> bool {
        let removed = self.store.remove(key);
        self.uncount(removed.and_then(|it| it.deadline_ms));
        removed.is_some()
    }

    /// Takes a deadline that the store no longer has out of the counts.
    fn uncount(&mut self, deadline_ms: Option<i64>) {
        let Some(deadline_ms) = deadline_ms else {
            return;
        };
        let count = self.deadline_counts.get_mut(&deadline_ms);
        let count = count.expect("each deadline is counted");
        *count -= 1;
        if *count == 0 {
            self.deadline_counts.remove(&deadline_ms);
        }
        self.deadline_sum_ms -= i128::from(deadline_ms);
        if deadline_ms < self.now_ms {
            self.expired_count -= 1;
            self.removed_count += 1;
        }
    }

    /// Captures the values, and with `has_lifetimes` the deadlines. The result writes them.
    pub fn capture(
        &mut self,
        has_lifetimes: bool,
    ) -> impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + use<> {
        let captured = self.store.capture();
        move |to| captured.write(to, has_lifetimes)
    }

    /// Reads what a [capture](Self::capture) wrote, and requires the end of input after it.
    pub fn read(from: &mut dyn Read, has_lifetimes: bool) -> io::Result<Self> {
        let mut from = io::BufReader::with_capacity(READ_BYTES, from);
        let mut keyspace = Self {
            store: Store::read(&mut from)?,
            ..Self::default()
        };
        if has_lifetimes {
            store::read_each(&mut from, |key, deadline_ms| {
                if deadline_ms < 0 || keyspace.store.get(key).is_none() {
                    return Err("its deadline is negative, or it has a deadline and no value");
                }
                keyspace.set_deadline(key, deadline_ms);
                Ok(())
            })?;
        }
        if from.read(&mut [0])? != 0 {
            let count = keyspace.store.len() as u64;
            return Err(store::invalid(
                count,
                "unexpected data after the last counter",
            ));
        }
        Ok(keyspace)
    }
}

/// Reads the keys as they are at one time.
#[derive(Debug)]
pub struct ViewOf<K> {
    keyspace: K,
    now_ms: i64,
    /// A result so far might be different at another time after the last entry.
    depends_on_time: bool,
}

pub type View<'a> = ViewOf<&'a Keyspace>;

impl<K: Deref<Target = Keyspace>> ViewOf<K> {
    pub fn now_ms(&self) -> i64 {
        self.now_ms
    }

    pub fn get(&mut self, key: &[u8]) -> Option<Counter> {
        let counter = self.keyspace.store.get(key)?;
        self.is_alive(counter.deadline_ms).then_some(counter)
    }

    fn is_alive(&mut self, deadline_ms: Option<i64>) -> bool {
        deadline_ms.is_none_or(|deadline_ms| {
            self.depends_on_time |= self.keyspace.now_ms <= deadline_ms;
            self.now_ms <= deadline_ms
        })
    }
}

impl ViewOf<&mut Keyspace> {
    #[inline]
    pub fn keyspace(&mut self) -> &mut Keyspace {
        self.keyspace
    }
}

impl<'a> View<'a> {
    pub fn depends_on_time(&self) -> bool {
        self.depends_on_time
    }

    pub fn len(&mut self) -> usize {
        self.depends_on_time |= self.keyspace.lifetime_count() > self.keyspace.expired_count;
        self.keyspace.len() - self.keyspace.count_expiring_before(self.now_ms)
    }

    /// The number of stored keys, also the expired ones.
    pub fn stored_count(&self) -> usize {
        self.keyspace.stored_count()
    }

    /// The stored keys of a shard, in no defined order.
    pub fn stored_keys(&self, shard: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        self.keyspace.store.keys(shard)
    }

    /// Whether a stored key exists.
    pub fn has_stored(&mut self, key: &[u8]) -> bool {
        self.keyspace.lifetime_count() == 0 || self.get(key).is_some()
    }
}
