//! A condition variable for tasks.

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::Poll;

use atomic_waker::AtomicWaker;
use storage::lock::Mutex;

use crate::util::panic;

#[derive(Debug, Default)]
pub(super) struct Signal(Mutex<Vec<Weak<AtomicWaker>>>);

impl Signal {
    /// Completes when `check` has a result. Each poll calls it.
    pub(super) async fn until<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        let task = Arc::new(AtomicWaker::new());
        poll_fn(|context| {
            task.register(context.waker());
            // Otherwise it is listed: `notify` drops the weak reference before it wakes the task.
            if Arc::weak_count(&task) == 0 {
                self.list(&task);
            }
            check().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    fn list(&self, task: &Arc<AtomicWaker>) {
        let mut waiting = self.0.lock();
        if waiting.len() == waiting.capacity() {
            waiting.retain(|other| other.strong_count() > 0);
            let count = waiting.len();
            waiting.reserve(count);
        }
        waiting.push(Arc::downgrade(task));
    }

    /// Wakes all tasks. Call it after the change, and without a lock.
    pub(super) fn notify(&self) {
        let waiting = std::mem::take(&mut *self.0.lock());
        for task in waiting.into_iter().filter_map(|task| task.upgrade()) {
            panic::contain("the waker of a task that waits for a session", || {
                task.wake()
            });
        }
    }
}
