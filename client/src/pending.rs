//! The answer that a caller waits for, by blocking or as a future. The caller has the [`Pending`],
//! and the engine has its `Promise`; both share one slot.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use ringbuf::Idler;

use crate::error::Error;

/// The answer of the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reply {
    /// For a command, the log index of its last attempt: the command was applied there or earlier.
    /// For a read, the last index that the read has seen.
    pub index: u64,
    /// The bytes that the state machine wrote.
    pub bytes: Vec<u8>,
}

/// A request in flight. [`wait`](Pending::wait) for it, or await it on any executor. Dropping it
/// does not cancel the request.
#[derive(Debug)]
#[must_use = "only the answer tells whether the request has succeeded"]
pub struct Pending {
    pub(crate) promise: Promise,
    /// Whether a blocking wait busy-polls first. It is set only if the request is alone in flight,
    /// and likely to be quick: many polling callers would take the CPU from the client's thread.
    pub(crate) polls: bool,
}

/// The slot in which the engine stores a request's outcome.
#[derive(Clone, Debug, Default)]
pub(crate) struct Promise(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    result: Option<Result<Reply, Error>>,
    waker: Option<Waker>,
}

impl Promise {
    /// Stores the outcome. Returns the caller's waker, which is woken after the client's mutex is
    /// released.
    pub(crate) fn fulfil(self, result: Result<(u64, &[u8]), Error>) -> Option<Waker> {
        let mut state = self.lock();
        debug_assert!(
            state.result.is_none(),
            "a second outcome after {:?}",
            state.result
        );
        state.result = Some(result.map(|(index, bytes)| Reply {
            index,
            bytes: bytes.into(),
        }));
        state.waker.take()
    }

    /// Whether the caller still has the request's `Pending`.
    pub(crate) fn is_awaited(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pending {
    /// Blocks until the answer, for [`Options::timeout`](crate::Options::timeout) at most.
    ///
    /// # Errors
    /// The [`Error`] says whether a command was applied.
    pub fn wait(self) -> Result<Reply, Error> {
        self.wait_timeout(Duration::MAX).expect("there is no limit")
    }

    /// Blocks until the answer, for `limit` at most.
    ///
    /// # Errors
    /// Returns the request if it has no answer by then.
    pub fn wait_timeout(mut self, limit: Duration) -> Result<Result<Reply, Error>, Self> {
        let begin = Instant::now();
        if !limit.is_zero() && std::mem::take(&mut self.polls) {
            let look = || self.promise.0.try_lock().ok()?.result.take();
            if let Some(result) = Idler::poll_for_answer(begin.checked_add(limit), look) {
                return Ok(result);
            }
        }
        block_on(&mut self, limit.saturating_sub(begin.elapsed())).ok_or(self)
    }
}

impl Future for Pending {
    type Output = Result<Reply, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.promise.lock();
        if let Some(result) = state.result.take() {
            return Poll::Ready(result);
        }
        let earlier = state.waker.replace(context.waker().clone());
        drop(state);
        drop(earlier); // It may run user code, so the lock is released first.
        Poll::Pending
    }
}

/// Wakes a caller. A panic in its waker is caught, so that it does not stop the client's thread;
/// the panic hook still reports it.
pub(crate) fn wake(waker: Waker) {
    let _ = catch_unwind(AssertUnwindSafe(|| waker.wake()));
}

/// Parks this thread until the future is ready. `None`: the limit has passed.
pub(crate) fn block_on<T>(future: impl Future<Output = T>, limit: Duration) -> Option<T> {
    thread_local!(static WAKER: Waker = Arc::new(Unpark(thread::current())).into());
    let (mut future, mut begin) = (pin!(future), None);
    loop {
        if let Poll::Ready(output) =
            WAKER.with(|waker| future.as_mut().poll(&mut Context::from_waker(waker)))
        {
            return Some(output);
        }
        let left = limit.checked_sub(begin.get_or_insert_with(Instant::now).elapsed());
        thread::park_timeout(left.filter(|left| !left.is_zero())?);
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
