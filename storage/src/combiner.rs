//! State that belongs to one thread at a time, and that no thread has to wait for (flat combining).
//!
//! A thread with work for the state leaves the work in a queue or a flag, and requests a *pass*. If
//! the state is free, the thread makes the pass itself. Otherwise the thread goes on, and the owner
//! makes the pass when releasing the state.
//!
//! Invariant: a pass begins after each request, provided that every thread calls
//! [`Combiner::take_due`] until the result is `None`, both after a request and after each release.

use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{MutexGuard, TryLockError};

use crate::lock::Mutex;

/// A panic must not leave the state half changed: later threads get the state unrepaired.
pub(crate) struct Combiner<T> {
    state: Mutex<T>,
    /// A pass was requested since the last pass began.
    is_due: AtomicBool,
}

impl<T> Combiner<T> {
    pub(crate) fn new(state: T) -> Self {
        Self {
            state: Mutex::new(state),
            is_due: AtomicBool::new(false),
        }
    }

    /// Requests a pass, which sees everything that this thread has written before.
    pub(crate) fn request(&self) {
        // A plain store would hide the writes of an earlier requester from the pass.
        self.is_due.swap(true, Ordering::AcqRel);
    }

    /// Takes the state for a pass, if a pass is due and no other thread owns the state.
    pub(crate) fn take_due(&self) -> Option<MutexGuard<'_, T>> {
        // Either a requester gets the state, or the state's owner sees the request after the
        // release.
        fence(Ordering::SeqCst);
        if !self.is_due.load(Ordering::Relaxed) {
            return None;
        }
        let state = self.try_take()?;
        self.is_due.swap(false, Ordering::AcqRel);
        Some(state)
    }

    /// Takes the state, unless another thread owns it.
    pub(crate) fn try_take(&self) -> Option<MutexGuard<'_, T>> {
        match self.state.try_lock() {
            Ok(state) => Some(state),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Waits for the state. Only for threads that wait for the disk anyway.
    #[track_caller]
    pub(crate) fn wait_and_take(&self) -> MutexGuard<'_, T> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::AtomicU64;

    use super::*;

    #[test]
    fn a_request_to_a_busy_state_is_left_to_its_owner() {
        let combiner = Combiner::new(());
        let guard = combiner.wait_and_take();
        combiner.request();
        assert!(combiner.take_due().is_none());
        drop(guard);
        assert!(combiner.take_due().is_some());
        assert!(combiner.take_due().is_none(), "one pass is enough");
    }

    #[test]
    fn no_request_of_racing_threads_is_left_without_a_pass() {
        const THREADS: u64 = 3;
        let (combiner, asked) = (Combiner::new(0), AtomicU64::new(0));
        let (barrier, missed) = (Barrier::new(THREADS as usize), AtomicU64::new(0));
        let race = || {
            for _ in 0..2000 {
                asked.fetch_add(1, Ordering::Relaxed);
                combiner.request();
                while let Some(mut seen) = combiner.take_due() {
                    *seen = asked.load(Ordering::Relaxed);
                    std::thread::yield_now(); // Lets the others find the state busy.
                }
                if barrier.wait().is_leader() {
                    let unseen = asked.load(Ordering::Relaxed) - *combiner.wait_and_take();
                    missed.fetch_add(unseen, Ordering::Relaxed);
                }
                barrier.wait();
            }
        };
        std::thread::scope(|scope| (0..THREADS).for_each(|_| _ = scope.spawn(race)));
        assert_eq!(missed.into_inner(), 0);
    }
}
