//! Lets the threads that help with flushes follow the idle rule (`ringbuf/src/idle.rs`): the
//! submitter, or a flush thread, polls for its next job as long as the appending thread polls.
//!
//! It is only a hint, so it orders no memory: a thread that stops polling sleeps, and is woken.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

#[derive(Debug)]
pub(crate) struct Polling {
    epoch: Instant,
    until_ns: AtomicU64,
}

impl Default for Polling {
    fn default() -> Self {
        Self {
            epoch: Instant::now(),
            until_ns: AtomicU64::new(0),
        }
    }
}

impl Polling {
    fn nanos(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.epoch).as_nanos() as u64
    }

    #[inline]
    pub(crate) fn set(&self, until: Option<Instant>) {
        let until_ns = until.map_or(0, |it| self.nanos(it));
        self.until_ns.store(until_ns, Ordering::Relaxed);
    }

    pub(super) fn lasts(&self) -> bool {
        self.nanos(Instant::now()) < self.until_ns.load(Ordering::Relaxed)
    }

    /// Yields until the thread `has_job`, or has to sleep.
    pub(super) fn wait(&self, has_job: impl Fn() -> bool) {
        while !has_job() && self.lasts() {
            thread::yield_now();
        }
    }
}
