//! The state that the stages share with the subscriptions (`feed/subscription`): the feed records
//! of applied entries, the holds on the log, and the wakers.
//!
//! Invariant: a stage only tries the locks, as `node/tests/locks.rs` checks. A subscriber that has
//! the lock of the wakers calls the wakers in the stage's place. While a subscriber has the lock of
//! the holds, compaction is put off.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, Weak};

use atomic_waker::AtomicWaker;
use storage::StoredHold;
use storage::feed::FeedFiles;

use crate::types::Index;
use crate::util::panic;
use crate::util::sparse::Sparse;

#[derive(Debug)]
pub(crate) struct Subscribers {
    pub(crate) feed_records: Arc<FeedFiles>,
    /// The first entry that this process applies. An earlier release may have applied the preceding
    /// entries.
    pub(crate) first_applied: Index,
    /// `waiting` is not empty.
    is_awaited: AtomicBool,
    /// A call of `wake` has not reached the waiting subscriptions yet.
    is_wake_owed: AtomicBool,
    waiting: Sparse<Waiting>,
    inner: Sparse<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The holds that end with their subscriptions.
    holds: Vec<Weak<Hold>>,
    /// The holds in the file `holds`, each with the first entry that its subscriber needs.
    named: Vec<(StoredHold, Index)>,
}

#[derive(Debug, Default)]
struct Waiting(Vec<Weak<AtomicWaker>>);

/// For [`Sparse`], which only compares with the default.
impl PartialEq for Waiting {
    fn eq(&self, other: &Self) -> bool {
        self.0.len() == other.0.len()
    }
}

/// For [`Sparse`], which only compares with the default.
impl PartialEq for Inner {
    fn eq(&self, other: &Self) -> bool {
        let lengths = |of: &Self| (of.holds.len(), of.named.len());
        lengths(self) == lengths(other)
    }
}

/// The part of the log that a subscription still needs.
#[derive(Debug)]
pub(crate) struct Hold {
    /// The first entry.
    pub(crate) from: AtomicU64,
    /// The most bytes of log that are kept for the subscription, beyond the log that the snapshots
    /// need.
    pub(crate) max_bytes: u64,
}

impl Subscribers {
    /// `applied`: the last entry in the state at the start.
    pub(crate) fn new(applied: Index, feed_records: Arc<FeedFiles>, holds: &[StoredHold]) -> Self {
        Self {
            feed_records,
            first_applied: applied + 1,
            is_awaited: AtomicBool::new(false),
            is_wake_owed: AtomicBool::new(false),
            waiting: Sparse::default(),
            inner: Sparse::new(Inner {
                named: holds.iter().map(|hold| (hold.clone(), 1)).collect(),
                ..Inner::default()
            }),
        }
    }

    /// Registers `waker` to be woken when more entries are applied, or the node is out of service.
    /// The caller checks again afterwards.
    pub(crate) fn wake_later(&self, waker: &Arc<AtomicWaker>) {
        // The waker is already listed: `wake` drops the weak reference before waking.
        if Arc::weak_count(waker) > 0 {
            return;
        }
        self.with_waiting(|waiting| {
            if waiting.len() == waiting.capacity() {
                waiting.retain(|other| other.strong_count() > 0);
                waiting.reserve(waiting.len());
            }
            waiting.push(Arc::downgrade(waker));
            self.is_awaited.store(true, Ordering::Relaxed);
        });
    }

    pub(crate) fn with_waiting(&self, call: impl FnOnce(&mut Vec<Weak<AtomicWaker>>)) {
        call(&mut self.waiting.lock().0);
        self.wake_if_owed();
    }

    pub(crate) fn wake(&self) {
        fence(Ordering::SeqCst); // Pairs with the fence in `wake_if_owed`, which ends `wake_later`.
        if self.is_awaited.load(Ordering::Relaxed) {
            self.is_wake_owed.swap(true, Ordering::Release);
            self.wake_if_owed();
        }
    }

    /// Each thread calls this after it has released the lock of the wakers.
    fn wake_if_owed(&self) {
        loop {
            // Either `wake` finds the lock free, or the lock's holder finds the flag set.
            fence(Ordering::SeqCst);
            if !self.is_wake_owed.load(Ordering::Relaxed) {
                return;
            }
            let Some(mut locked) = self.waiting.try_lock() else {
                return;
            };
            self.is_wake_owed.swap(false, Ordering::Acquire);
            self.is_awaited.store(false, Ordering::Relaxed);
            let waiting = std::mem::take(&mut locked.0);
            drop(locked);
            for waker in waiting.into_iter().filter_map(|weak| weak.upgrade()) {
                panic::contain("the waker of a subscription", || waker.wake());
            }
        }
    }

    pub(crate) fn add_hold(&self, hold: &Arc<Hold>) {
        let holds = &mut self.inner.lock().holds;
        holds.retain(|hold| hold.strong_count() > 0);
        holds.push(Arc::downgrade(hold));
    }

    /// Reads or changes the named holds.
    pub(crate) fn with_named<T>(&self, call: impl FnOnce(&mut Vec<(StoredHold, Index)>) -> T) -> T {
        call(&mut self.inner.lock().named)
    }

    /// The first held entry, if any. `earliest` returns the first entry within a bound. While
    /// another thread has the lock, the whole log counts as held.
    pub(crate) fn first_held(&self, earliest: impl Fn(u64) -> Index) -> Option<Index> {
        let Some(inner) = self.inner.try_lock() else {
            return Some(0);
        };
        let unnamed = inner.holds.iter().filter_map(Weak::upgrade);
        let unnamed = unnamed.map(|it| (it.from.load(Ordering::Relaxed), earliest(it.max_bytes)));
        // A subscription beyond its bound holds nothing. A named subscriber may be further than
        // this node knows.
        let unnamed = unnamed.filter(|(from, earliest)| earliest <= from);
        let named = inner.named.iter();
        let named = named.map(|(hold, from)| (*from, earliest(hold.max_bytes)));
        // A position is checked against the preceding entry.
        let held = |(from, earliest): (Index, Index)| (from - 1).max(earliest);
        unnamed.chain(named).map(held).min()
    }
}
