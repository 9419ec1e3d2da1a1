//! The threads that sleep until a batch begins or ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};

#[derive(Default)]
pub(super) struct Waiters(Vec<Arc<Waiter>>);

pub(super) struct Waiter {
    thread: Thread,
    is_woken: AtomicBool,
}

impl Waiter {
    pub(super) fn is_woken(&self) -> bool {
        self.is_woken.load(Ordering::Acquire)
    }

    pub(super) fn sleep(&self) {
        while !self.is_woken() {
            thread::park();
        }
    }
}

impl Waiters {
    /// Registers this thread for the next [`Waiters::wake`].
    pub(super) fn add(&mut self) -> Arc<Waiter> {
        let waiter = Arc::new(Waiter {
            thread: thread::current(),
            is_woken: AtomicBool::new(false),
        });
        self.0.push(waiter.clone());
        waiter
    }

    /// Returns whether any thread waited.
    pub(super) fn wake(&mut self) -> bool {
        let has_waiters = !self.0.is_empty();
        for waiter in self.0.drain(..) {
            waiter.is_woken.store(true, Ordering::Release);
            waiter.thread.unpark();
        }
        has_waiters
    }
}
