//! A blocking call as a future, for any runtime.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::thread;

use atomic_waker::AtomicWaker;

/// Runs `call` on a new thread, to its end. A panic goes on in the task that awaits the result.
pub(super) async fn on_thread<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    let ((sender, result), task) = (mpsc::channel(), Arc::new(AtomicWaker::new()));
    let waiting = task.clone();
    thread::spawn(move || {
        // Nobody may wait any more.
        drop(sender.send(catch_unwind(AssertUnwindSafe(call))));
        waiting.wake();
    });
    let outcome = poll_fn(move |context| {
        task.register(context.waker());
        result.try_recv().map_or(Poll::Pending, Poll::Ready)
    });
    outcome.await.unwrap_or_else(|panic| resume_unwind(panic))
}
