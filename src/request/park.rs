//! Blocks a thread until a condition holds, without polling.

use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};

use atomic_waker::AtomicWaker;

use crate::error::WaitError;
use crate::util::clock;

thread_local! {
    /// Made once per thread, so that waiting allocates nothing.
    static THREAD_WAKER: Waker = Waker::from(Arc::new(Unpark(std::thread::current())));
}

struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Lets the next wake-up of `wakes` unpark this thread.
pub(crate) fn register_thread(wakes: &AtomicWaker) {
    THREAD_WAKER.with(|waker| wakes.register(waker));
}

/// Parks this thread until `check` returns a value, or until `deadline`. `check` registers the
/// waker, then checks: a change after that must wake it. The waker may stay registered; a thread
/// that is woken for nothing checks and parks again.
pub(crate) fn park_until<T>(
    deadline: Option<Instant>,
    mut check: impl FnMut(&Waker) -> Option<T>,
) -> Option<T> {
    THREAD_WAKER.with(|waker| {
        loop {
            if let Some(value) = check(waker) {
                return Some(value);
            }
            match deadline.map(|at| at.saturating_duration_since(Instant::now())) {
                None => std::thread::park(),
                Some(Duration::ZERO) => return None,
                Some(left) => std::thread::park_timeout(left),
            }
        }
    })
}

/// Waits for the next item of a stream, for `limit` at most. `check` returns it, `Some(None)` at
/// the end of the stream, and `None` as long as there is nothing new; then `wakes` is woken.
/// `is_own_thread`: the items come from this thread, which therefore does not wait.
pub(crate) fn wait_for_next<T>(
    limit: Duration,
    is_own_thread: bool,
    wakes: &AtomicWaker,
    mut check: impl FnMut() -> Option<Option<T>>,
) -> Result<T, WaitError> {
    let mut next = check();
    if next.is_none() {
        if is_own_thread {
            return Err(WaitError::WouldDeadlock);
        }
        next = park_until(clock::deadline(limit), |waker| {
            wakes.register(waker);
            check()
        });
    }
    next.ok_or(WaitError::TimedOut)?.ok_or(WaitError::Stopped)
}
