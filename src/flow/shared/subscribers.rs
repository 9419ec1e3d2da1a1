//! What the stages know of the subscriptions (`node/subscription.rs`): which entries they leave out, and how far they hold the log.
//!
//! Invariant: the apply stage records a skipped entry before it publishes that entry as applied.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, Weak};

use atomic_waker::AtomicWaker;
use storage::Skipped;

use crate::types::Index;
use crate::util::panic;
use crate::util::sparse::Sparse;

#[derive(Debug)]
pub(crate) struct Subscribers {
    /// The skipped entries are known from this index on.
    known_from: AtomicU64,
    /// `Inner::waiting` is not empty.
    is_awaited: AtomicBool,
    inner: Sparse<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// In order.
    skipped: VecDeque<Index>,
    holds: Vec<Weak<Hold>>,
    waiting: Vec<Weak<AtomicWaker>>,
    /// This process has had a subscription, so each snapshot saves the skipped entries for the next one.
    is_used: bool,
}

/// For [`Sparse`], which compares with the default. Holds and wakers imply `is_used`.
impl PartialEq for Inner {
    fn eq(&self, other: &Self) -> bool {
        self.is_used == other.is_used && self.skipped == other.skipped
    }
}

/// The part of the log that a subscription still needs.
#[derive(Debug)]
pub(crate) struct Hold {
    /// The first entry.
    pub(crate) from: AtomicU64,
    /// The most bytes of log that are kept for it, beyond those that the snapshots need.
    pub(crate) max_bytes: u64,
}

impl Subscribers {
    /// `applied`: the last entry in the state at the start.
    pub(crate) fn new(applied: Index) -> Self {
        Self {
            known_from: AtomicU64::new(applied + 1),
            is_awaited: AtomicBool::new(false),
            inner: Sparse::default(),
        }
    }

    pub(crate) fn known_from(&self) -> Index {
        self.known_from.load(Ordering::Acquire)
    }

    /// Records skipped entries, and forgets those before `first`, where the log begins.
    pub(crate) fn skip(&self, indexes: &mut Vec<Index>, first: Index) {
        let skipped = &mut self.inner.lock().skipped;
        skipped.drain(..skipped.partition_point(|index| *index < first));
        skipped.extend(indexes.drain(..));
    }

    /// A snapshot up to `index` has replaced the state.
    pub(crate) fn restored(&self, index: Index) {
        let _inner = self.inner.lock();
        self.known_from.store(index + 1, Ordering::Release);
    }

    /// A subscription begins. The first one reads what an earlier process has `saved`.
    pub(crate) fn subscribe(&self, saved: impl FnOnce() -> Option<Skipped>) {
        if self.inner.lock().is_used {
            return;
        }
        let saved = saved();
        let mut inner = self.inner.lock();
        inner.is_used = true;
        let known_from = self.known_from();
        if let Some(saved) = saved.filter(|it| it.first < known_from && known_from <= it.last + 1) {
            let earlier = saved.indexes.iter().filter(|index| **index < known_from);
            let later = inner.skipped.iter().filter(|index| **index >= known_from);
            inner.skipped = earlier.chain(later).copied().collect();
            self.known_from.store(saved.first, Ordering::Release);
        }
    }

    /// The skipped ones of the entries `first ..= last`.
    pub(crate) fn skipped(&self, first: Index, last: Index) -> Vec<Index> {
        let skipped = &self.inner.lock().skipped;
        let from = skipped.range(skipped.partition_point(|index| *index < first)..);
        from.copied().take_while(|index| *index <= last).collect()
    }

    /// What to save with a snapshot up to `last`. The log begins with `first`.
    pub(crate) fn to_save(&self, first: impl FnOnce() -> Index, last: Index) -> Option<Skipped> {
        let is_used = self.inner.lock().is_used;
        let known_from = is_used.then(|| self.known_from())?;
        let indexes = self.skipped(known_from, last);
        // Read afterwards: the apply stage forgets the entries before it.
        let first = known_from.max(first());
        Some(Skipped {
            first,
            last,
            indexes,
        })
    }

    /// Has `waker` woken when more was applied, or the node stops. The caller looks again afterwards.
    pub(crate) fn wake_later(&self, waker: &Arc<AtomicWaker>) {
        let waiting = &mut self.inner.lock().waiting;
        waiting.retain(|other| other.strong_count() > 0 && other.as_ptr() != Arc::as_ptr(waker));
        waiting.push(Arc::downgrade(waker));
        self.is_awaited.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst); // Pairs with that in `wake`.
    }

    pub(crate) fn wake(&self) {
        fence(Ordering::SeqCst);
        if !self.is_awaited.load(Ordering::Relaxed) {
            return;
        }
        let mut inner = self.inner.lock();
        self.is_awaited.store(false, Ordering::Relaxed);
        let waiting = std::mem::take(&mut inner.waiting);
        drop(inner);
        for waker in waiting.iter().filter_map(Weak::upgrade) {
            panic::contain("the waker of a subscription", || waker.wake());
        }
    }

    pub(crate) fn add_hold(&self, hold: &Arc<Hold>) {
        let holds = &mut self.inner.lock().holds;
        holds.retain(|hold| hold.strong_count() > 0);
        holds.push(Arc::downgrade(hold));
    }

    pub(crate) fn holds(&self) -> Vec<Arc<Hold>> {
        let holds = &self.inner.lock().holds;
        holds.iter().filter_map(Weak::upgrade).collect()
    }
}
