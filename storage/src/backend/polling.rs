//! Lets the threads that help with flushes follow the idle rule (`ringbuf/src/idle.rs`): the
//! submitter, or a flush thread, polls for its next job as long as the appending thread polls.
//!
//! It is only a hint, so it orders no memory: a thread that stops polling sleeps, and is woken.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The longest polling after a job: a quick flush, and the gap to the next command. The appending
/// thread also polls for reads, which need no flush.
const LONGEST: Duration = Duration::from_millis(4);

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
        let begin = Instant::now();
        while !has_job() && self.lasts() && begin.elapsed() < LONGEST {
            thread::yield_now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_without_jobs_stops_polling_although_the_appending_thread_goes_on() {
        let polling = Polling::default();
        polling.set(Some(Instant::now() + Duration::from_secs(120)));
        polling.wait(|| false);
        assert!(polling.lasts());
    }
}
