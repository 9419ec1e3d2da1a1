//! Records which thread of the embedder polls a driven host. That thread cannot wait for the host
//! or for one of its groups.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ringbuf::Waker;
use storage::lock::{Condvar, Mutex};

use crate::request::own_thread;

/// How long a thread that has polled the driver waits for another one to take it over.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Driving {
    /// The thread that last polled the driver, or has made it; 0 once the driver has ended.
    thread: AtomicUsize,
    /// The last thread that has waited for a handover in vain.
    stalled_thread: AtomicUsize,
    was_polled: AtomicBool,
    /// A group has ended since the last poll.
    has_ended_group: AtomicBool,
    waker: Waker,
    has_ended: Mutex<bool>,
    ended: Condvar,
}

impl Driving {
    /// This thread makes a driver. It counts as the driving thread until another one polls.
    pub(crate) fn new(waker: Waker) -> Self {
        Self {
            thread: AtomicUsize::new(own_thread::thread()),
            stalled_thread: AtomicUsize::new(0),
            was_polled: AtomicBool::new(false),
            has_ended_group: AtomicBool::new(false),
            waker,
            has_ended: Mutex::new(false),
            ended: Condvar::new(),
        }
    }

    /// This thread polls the driver.
    pub(crate) fn polls(&self) {
        self.thread.store(own_thread::thread(), Ordering::Relaxed);
        self.was_polled.store(true, Ordering::Relaxed);
    }

    /// Wakes the driver. Another thread may be the last to leave a group, and the embedder may wait
    /// for that.
    pub(crate) fn group_ended(&self) {
        self.has_ended_group.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Whether a group has ended since the last call.
    pub(crate) fn take_ended_group(&self) -> bool {
        let flag = &self.has_ended_group;
        flag.load(Ordering::Acquire) && flag.swap(false, Ordering::AcqRel)
    }

    /// The driver has dropped the stages and the connections.
    pub(crate) fn end(&self) {
        self.thread.store(0, Ordering::Relaxed);
        *self.has_ended.lock() = true;
        self.ended.notify_all();
    }

    /// Returns whether the driver has ended within `limit`.
    pub(crate) fn wait_for_end(&self, limit: Duration) -> bool {
        let has_ended = self.has_ended.lock();
        *self
            .ended
            .wait_timeout_while(has_ended, limit, |has_ended| !*has_ended)
            .0
    }

    /// Whether this thread polls the driver: it would wait for itself.
    pub(crate) fn is_this_thread(&self) -> bool {
        self.may_be_this_thread() && self.was_polled.load(Ordering::Relaxed)
    }

    /// Whether a wait of this thread for `limit` would stall the host. The move of a driver to
    /// another thread shows only with its next poll, so a thread's first call waits for that. A
    /// wait that is shorter than that is let through.
    pub(crate) fn would_stall(&self, limit: Duration) -> bool {
        if limit < HANDOVER_TIMEOUT || !self.is_this_thread() {
            return false;
        }
        let (thread, begin) = (own_thread::thread(), Instant::now());
        while self.is_this_thread() {
            if self.stalled_thread.load(Ordering::Relaxed) == thread
                || begin.elapsed() >= HANDOVER_TIMEOUT
            {
                self.stalled_thread.store(thread, Ordering::Relaxed);
                return true;
            }
            std::thread::sleep(HANDOVER_TIMEOUT / 100);
        }
        false
    }

    /// Whether this thread polls the driver, or has made a driver that was never polled.
    pub(crate) fn may_be_this_thread(&self) -> bool {
        self.thread.load(Ordering::Relaxed) == own_thread::thread()
    }
}
