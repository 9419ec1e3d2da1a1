//! The wait for the end of a node.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::error::{Fault, WaitError};
use crate::event::notifier::Watcher;
use crate::flow::links::shared::Shared;
use crate::request::park::wait_for_next;

/// Completes when a node has stopped, with the fault if one has stopped it; see
/// [`Node::stopped`](crate::Node::stopped). Await it on any runtime, or block with
/// [`wait`](Stopped::wait). It does not keep the node running.
#[must_use = "it does nothing until it is awaited, or `wait` is called"]
pub struct Stopped {
    shared: Arc<Shared>,
    watcher: Arc<Watcher>,
}

impl Stopped {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let watcher = shared.changes.subscribe();
        Self { shared, watcher }
    }

    /// Blocks until the node has stopped, for `limit` at most. `Duration::MAX` sets no limit.
    ///
    /// # Errors
    /// [`WaitError`]: the limit has passed, or the calling thread belongs to the node and would
    /// wait for itself.
    pub fn wait(&mut self, limit: Duration) -> Result<Option<Fault>, WaitError> {
        let is_own_thread = self.shared.requests.table.is_own_thread();
        wait_for_next(limit, is_own_thread, &self.watcher.thread, || {
            self.outcome().map(Some)
        })
    }

    /// `None` while the node runs. A shutdown counts only at its end, since it may still fail.
    fn outcome(&self) -> Option<Option<Fault>> {
        let has_ended = self.shared.changes.has_ended();
        has_ended.then(|| self.shared.fault())
    }
}

impl Future for Stopped {
    type Output = Option<Fault>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Fault>> {
        // In this order: an end after the check wakes the task.
        self.watcher.task.register(context.waker());
        self.outcome().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        self.shared.changes.unsubscribe(&self.watcher);
    }
}

impl fmt::Debug for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Stopped {{ node {} }}", self.shared.identity.id)
    }
}
