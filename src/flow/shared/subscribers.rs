//! The state that the stages share with the subscriptions (`node/subscription`): the notes of applied entries, the holds
//! on the log, and the wakers.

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
    pub(crate) notes: Arc<FeedFiles>,
    /// The first entry that this process applies. An earlier release may have applied those before it.
    pub(crate) first_applied: Index,
    /// `Inner::waiting` is not empty.
    is_awaited: AtomicBool,
    inner: Sparse<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The holds that end with their subscriptions.
    holds: Vec<Weak<Hold>>,
    /// The holds in the file `holds`, each with the first entry that its subscriber needs.
    named: Vec<(StoredHold, Index)>,
    waiting: Vec<Weak<AtomicWaker>>,
}

/// For [`Sparse`], which only compares with the default.
impl PartialEq for Inner {
    fn eq(&self, other: &Self) -> bool {
        let lengths = |of: &Self| (of.holds.len(), of.named.len(), of.waiting.len());
        lengths(self) == lengths(other)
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
    pub(crate) fn new(applied: Index, notes: Arc<FeedFiles>, holds: &[StoredHold]) -> Self {
        Self {
            notes,
            first_applied: applied + 1,
            is_awaited: AtomicBool::new(false),
            inner: Sparse::new(Inner {
                named: holds.iter().map(|hold| (hold.clone(), 1)).collect(),
                ..Inner::default()
            }),
        }
    }

    /// Has `waker` woken when more was applied, or the node is out of service. The caller looks again afterwards.
    pub(crate) fn wake_later(&self, waker: &Arc<AtomicWaker>) {
        // It is listed already: `wake` drops the weak reference before it wakes.
        if Arc::weak_count(waker) > 0 {
            return;
        }
        let waiting = &mut self.inner.lock().waiting;
        if waiting.len() == waiting.capacity() {
            waiting.retain(|other| other.strong_count() > 0);
            waiting.reserve(waiting.len());
        }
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
        for waker in waiting.into_iter().filter_map(|weak| weak.upgrade()) {
            panic::contain("the waker of a subscription", || waker.wake());
        }
    }

    pub(crate) fn add_hold(&self, hold: &Arc<Hold>) {
        let holds = &mut self.inner.lock().holds;
        holds.retain(|hold| hold.strong_count() > 0);
        holds.push(Arc::downgrade(hold));
    }

    /// Reads or changes the named holds. The consensus stage may wait for the call.
    pub(crate) fn with_named<T>(&self, call: impl FnOnce(&mut Vec<(StoredHold, Index)>) -> T) -> T {
        call(&mut self.inner.lock().named)
    }

    /// The first entry that is held, if any is. `earliest` returns the first entry within a bound.
    pub(crate) fn first_held(&self, earliest: impl Fn(u64) -> Index) -> Option<Index> {
        let inner = self.inner.lock();
        let unnamed = inner.holds.iter().filter_map(Weak::upgrade);
        let unnamed = unnamed.map(|it| (it.from.load(Ordering::Relaxed), earliest(it.max_bytes)));
        // A subscription beyond its bound holds nothing. A named subscriber may be further than this node knows.
        let unnamed = unnamed.filter(|(from, earliest)| earliest <= from);
        let named = inner.named.iter();
        let named = named.map(|(hold, from)| (*from, earliest(hold.max_bytes)));
        // A position is checked against the entry before it.
        let held = |(from, earliest): (Index, Index)| (from - 1).max(earliest);
        unnamed.chain(named).map(held).min()
    }
}
