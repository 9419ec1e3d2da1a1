//! Polls a future again at once when it wakes itself.
//!
//! A connection does that with each answer that it queues. tokio takes such a task for one that
//! yields: it goes to the end of the queue, and a second thread is woken to steal it. On an idle
//! server that costs more than the request.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// After so many polls in a row, other tasks have their turn.
const MAX_POLLS: usize = 4;

const IDLE: u8 = 0;
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

struct Rerun {
    state: AtomicU8,
    task: Waker,
}

impl Wake for Rerun {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // Only the first wake after a poll reaches the task.
        if self.state.swap(WOKEN, Ordering::AcqRel) == IDLE {
            self.task.wake_by_ref();
        }
    }
}

/// Awaits `future`, which has to stay in one task.
pub(super) async fn rerun<F: Future>(mut future: Pin<&mut F>) -> F::Output {
    let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let state = AtomicU8::new(IDLE);
    let own = Arc::new(Rerun { state, task });
    let waker = Waker::from(own.clone());
    poll_fn(|context| {
        for _ in 0..MAX_POLLS {
            own.state.swap(POLLING, Ordering::AcqRel);
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            let paused =
                (own.state).compare_exchange(POLLING, IDLE, Ordering::AcqRel, Ordering::Acquire);
            if polled.is_ready() || paused.is_ok() {
                return polled;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use super::*;

    struct Task(AtomicU8);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn only_a_wake_between_two_polls_or_a_long_run_reaches_the_task() {
        let (own_wakes, polls, waker) = (Cell::new(0), Cell::new(0), Cell::new(None));
        let inner = pin!(poll_fn(|context| {
            polls.set(polls.get() + 1);
            waker.set(Some(context.waker().clone()));
            if own_wakes.get() > 0 {
                own_wakes.set(own_wakes.get() - 1);
                context.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        }));
        let (mut outer, task) = (pin!(rerun(inner)), Arc::new(Task(AtomicU8::new(0))));
        let task_waker = Waker::from(task.clone());
        let wakes = || task.0.swap(0, Ordering::Relaxed);
        let mut poll = |wakes_itself| {
            own_wakes.set(wakes_itself);
            let _ = outer.as_mut().poll(&mut Context::from_waker(&task_waker));
            (polls.take(), wakes())
        };
        assert_eq!(poll(1), (2, 0));
        waker.take().unwrap().wake();
        assert_eq!(wakes(), 1);
        assert_eq!(poll(100), (MAX_POLLS, 1));
        assert_eq!(poll(0), (1, 0));
        waker.take().unwrap().wake();
        assert_eq!(wakes(), 1);
    }
}
