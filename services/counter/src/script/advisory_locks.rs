//! Turns for contended keys. A job whose read/write set was a conflict gets an *advisory lock* on
//! its keys. Each server sees that as it applies the entry, and holds back its other writes to
//! these keys until the job is done. So servers take turns on a hot key, each with all its waiting
//! scripts.
//!
//! A listing locks the keys that match its pattern, also those that do not exist yet. No job locks
//! all keys: a conflict with `DBSIZE` or the pattern `*` gets no lock.
//!
//! No lock helps against expiry. So after a few further conflicts, a slow job's lock goes to the
//! end of its queues, and the writes that have waited for it pass.
//!
//! The locks are advisory: no result depends on them, and no snapshot has them. A lock of a server
//! that has died ends after the time that its entry states.
//!
//! A request waits only for the locks before its [`Ticket`]. So nothing waits for ever, and the
//! oldest lock meets only a finite number of further writes.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use common::lock::Mutex;
use foldhash::{HashMap, HashSet};
use ringraft::Index;
use xxhash_rust::xxh3::xxh3_64;

use crate::pattern::Pattern;

/// Each write is matched with each locked pattern, so a job locks only its first ones.
const MAX_PATTERNS: usize = 8;
/// The attempts for which a slow job's lock keeps its place. The first one may still meet writes
/// that were under way.
const TURN_ATTEMPTS: u32 = 3;

/// A sequence of batches. Its jobs share entries, so they do not wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    pub node: u32,
    pub is_slow: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct AdvisoryLock {
    pub owner: Owner,
    pub job: u64,
    /// The entry of the job's first conflict.
    pub index: Index,
    /// In log time.
    pub end_ms: i64,
}

/// A request's place in the order of locks, from the moment at which it first has to wait.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ticket(pub Option<Index>);

/// The state machine writes the advisory locks, and the thread of the clients reads them. Both take
/// the mutex only while there are any.
#[derive(Clone, Debug, Default)]
pub struct AdvisoryLocks(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    has_any: AtomicBool,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// By the hash of the key, oldest first. An owner with a lock gets no second one.
    queues: HashMap<u64, Vec<AdvisoryLock>>,
    /// The same by the text of a pattern.
    patterns: HashMap<Box<[u8]>, (Pattern, Vec<AdvisoryLock>)>,
    /// For each node, its last slow job with a conflict, and the number of its conflicts.
    slow_conflicts: HashMap<u32, (u64, u32)>,
    last_index: Index,
}

impl Table {
    fn has_any(&self) -> bool {
        !self.queues.is_empty() || !self.patterns.is_empty()
    }

    fn retain(&mut self, keeps: impl Fn(&AdvisoryLock) -> bool) {
        let prune = |queue: &mut Vec<AdvisoryLock>| {
            queue.retain(&keeps);
            !queue.is_empty()
        };
        self.queues.retain(|_, queue| prune(queue));
        self.queues.shrink_to(64);
        self.patterns.retain(|_, (_, queue)| prune(queue));
    }

    /// Counts a conflict of a slow job. Returns whether it ends the job's turn.
    fn ends_turn(&mut self, lock: AdvisoryLock) -> bool {
        let (job, count) = self.slow_conflicts.entry(lock.owner.node).or_default();
        *count = if *job == lock.job { *count + 1 } else { 1 };
        *job = lock.job;
        *count > 1 && *count % TURN_ATTEMPTS == 1
    }
}

/// Whether a pattern can be locked.
pub fn is_selective(pattern: &[u8]) -> bool {
    pattern.iter().any(|byte| !b"*?".contains(byte))
}

impl AdvisoryLocks {
    #[inline]
    pub fn has_any(&self) -> bool {
        self.0.has_any.load(Relaxed)
    }

    pub fn add<'a>(
        &self,
        lock: AdvisoryLock,
        keys: impl Iterator<Item = &'a [u8]>,
        patterns: impl Iterator<Item = &'a [u8]>,
    ) {
        let join = |queue: &mut Vec<AdvisoryLock>| {
            let is_own =
                |it: &&mut AdvisoryLock| it.owner.node == lock.owner.node && it.job == lock.job;
            if let Some(own) = queue.iter_mut().find(is_own) {
                // The job may have moved to the slow lane.
                own.owner = lock.owner;
                own.end_ms = lock.end_ms;
            } else if queue.iter().all(|it| it.owner != lock.owner) {
                queue.push(lock);
            }
        };
        let mut table = self.0.table.lock();
        table.last_index = lock.index;
        if lock.owner.is_slow && table.ends_turn(lock) {
            table.retain(|it| it.owner.node != lock.owner.node || it.job != lock.job);
        }
        for key in keys {
            join(table.queues.entry(xxh3_64(key)).or_default());
        }
        let mut seen = HashSet::default();
        let patterns = patterns.filter(|text| is_selective(text) && seen.insert(*text));
        for text in patterns.take(MAX_PATTERNS) {
            if let Some(pattern) = Pattern::new(text) {
                let entry = table.patterns.entry(text.into());
                join(&mut entry.or_insert((pattern, Vec::new())).1);
            }
        }
        self.0.has_any.store(table.has_any(), Relaxed);
    }

    /// Removes the locks of these jobs of a node, and those whose time is up.
    pub fn end(&self, node: u32, jobs: &HashSet<u64>, now_ms: i64) {
        if !self.has_any() {
            return;
        }
        let is_done = |it: &AdvisoryLock| it.owner.node == node && jobs.contains(&it.job);
        let mut table = self.0.table.lock();
        table.retain(|it| now_ms <= it.end_ms && !is_done(it));
        self.0.has_any.store(table.has_any(), Relaxed);
    }

    /// Whether a write to these keys has to wait. `owner` is that of a job.
    pub fn delay<'a>(
        &self,
        mut keys: impl Iterator<Item = &'a [u8]>,
        owner: Option<Owner>,
        ticket: &mut Ticket,
        now_ms: i64,
    ) -> bool {
        let table = self.0.table.lock();
        let before = ticket.0.unwrap_or(table.last_index + 1);
        let holds = |queue: &Vec<AdvisoryLock>| {
            let first = queue.iter().find(|it| now_ms <= it.end_ms);
            first.is_some_and(|it| Some(it.owner) != owner && it.index < before)
        };
        let is_delayed = keys.any(|key| {
            let mut patterns = table.patterns.values();
            table.queues.get(&xxh3_64(key)).is_some_and(holds)
                || patterns.any(|(pattern, queue)| holds(queue) && pattern.matches(key, &mut 0))
        });
        if is_delayed {
            ticket.0 = Some(before);
        }
        is_delayed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_waits_only_for_the_live_advisory_locks_before_its_ticket() {
        let advisory_locks = AdvisoryLocks::default();
        let owner = |node| Owner {
            node,
            is_slow: false,
        };
        let add = |node, index| {
            let lock = AdvisoryLock {
                owner: owner(node),
                job: 7,
                index,
                end_ms: 100,
            };
            advisory_locks.add(lock, [&b"hot"[..]].into_iter(), [].into_iter());
        };
        let waits = |key: &[u8], owner, ticket: &mut Ticket, now_ms| {
            advisory_locks.delay([key].into_iter(), owner, ticket, now_ms)
        };
        let mut ticket = Ticket::default();
        add(1, 10);
        assert!(!waits(b"cold", None, &mut ticket, 0));
        assert!(!waits(b"hot", Some(owner(1)), &mut ticket, 0));
        assert!(!waits(b"hot", None, &mut ticket, 101));
        assert!(waits(b"hot", None, &mut ticket, 0));
        add(2, 11);
        assert!(waits(b"hot", Some(owner(2)), &mut Ticket(Some(11)), 0));

        advisory_locks.end(1, &HashSet::from_iter([7]), 0);
        assert!(!waits(b"hot", None, &mut ticket, 0), "a later claim");
        assert!(waits(b"hot", Some(owner(1)), &mut Ticket::default(), 0));
        advisory_locks.end(1, &HashSet::default(), 101);
        assert!(!advisory_locks.has_any());
    }

    #[test]
    fn a_write_passes_a_job_that_conflicts_again_and_again() {
        let (advisory_locks, keys) = (AdvisoryLocks::default(), || [&b"limit:1"[..]].into_iter());
        let mut ticket = Ticket::default();
        let waits = (10..18).map(|index| {
            let lock = AdvisoryLock {
                owner: Owner {
                    node: 1,
                    is_slow: true,
                },
                job: 7,
                index,
                end_ms: 100,
            };
            advisory_locks.add(lock, keys(), [&b"limit:*"[..]].into_iter());
            let waits = advisory_locks.delay(keys(), None, &mut ticket, 0);
            if !waits {
                ticket = Ticket::default();
                assert!(
                    advisory_locks.delay(keys(), None, &mut ticket, 0),
                    "the next write"
                );
            }
            waits
        });
        assert_eq!(
            Vec::from_iter(waits),
            [true, true, true, false, true, true, false, true]
        );
    }

    #[test]
    fn an_advisory_lock_follows_its_job_to_the_slow_lane() {
        let (advisory_locks, keys) = (AdvisoryLocks::default(), || [&b"hot"[..]].into_iter());
        let owner = |is_slow| Owner { node: 1, is_slow };
        for (is_slow, index) in [(false, 10), (true, 11)] {
            let lock = AdvisoryLock {
                owner: owner(is_slow),
                job: 7,
                index,
                end_ms: 100,
            };
            advisory_locks.add(lock, keys(), [].into_iter());
        }
        let waits =
            |is_slow| advisory_locks.delay(keys(), Some(owner(is_slow)), &mut Ticket(None), 0);
        assert!(waits(false) && !waits(true));
    }
}
