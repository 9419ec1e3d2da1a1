//! A condition variable for async tasks.
//!
//! Wakers run after the lock of the list is released, and a panic in one is contained. The waker of
//! a background task polls that task at once (`background.rs`), and the task may wait for the same
//! signal again.

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::Poll;

use atomic_waker::AtomicWaker;
use storage::lock::Mutex;

use crate::util::panic;

/// The wakers of the tasks that wait for a change. A task that stops waiting leaves a dead
/// reference.
#[derive(Debug, Default)]
pub(super) struct Signal(Mutex<Vec<Weak<AtomicWaker>>>);

impl Signal {
    /// Completes when `check` returns a value. Each poll registers the task before it calls
    /// `check`, so a change after that call wakes the task.
    pub(super) async fn until<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        let task = Arc::new(AtomicWaker::new());
        poll_fn(|context| {
            task.register(context.waker());
            // The task is on the list exactly while a weak reference to it exists. `notify` drops
            // that reference before it wakes the task, so the next poll lists the task again.
            if Arc::weak_count(&task) == 0 {
                self.list(&task);
            }
            check().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Adds a task to the list. Dead references are removed before the list would grow.
    fn list(&self, task: &Arc<AtomicWaker>) {
        let mut waiting = self.0.lock();
        if waiting.len() == waiting.capacity() {
            waiting.retain(|other| other.strong_count() > 0);
            let count = waiting.len();
            waiting.reserve(count);
        }
        waiting.push(Arc::downgrade(task));
    }

    /// Wakes all waiting tasks. Call it after the change that they wait for, and with no lock held.
    pub(super) fn notify(&self) {
        let waiting = std::mem::take(&mut *self.0.lock());
        for task in waiting.into_iter().filter_map(|task| task.upgrade()) {
            panic::contain("the waker of a task that waits for a session", || {
                task.wake()
            });
        }
    }
}
