//! A subscription to a node's role, leader and health.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::error::{Fault, WaitError};
use crate::event::notifier::Watcher;
use crate::flow::links::shared::{Shared, Stop};
use crate::request::park::wait_for_next;
use crate::runtime::group::shutdown::Ending;
use crate::status::{Exclusion, Role};
use crate::types::{NodeId, Term};

/// Role, leader and health of a node at one moment.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeState {
    /// The node's role in `term`.
    pub role: Role,
    /// The node's term.
    pub term: Term,
    /// The leader of `term`, as far as the node knows.
    pub leader: Option<NodeId>,
    /// [`Node::leader_term`](crate::Node::leader_term): set once the node can decide as the leader.
    pub leader_term: Option<Term>,
    /// Whether the node lost acknowledged entries and is fetching them from its peers; see
    /// [`Status::healing`](crate::status::Status::healing).
    pub healing: bool,
    /// Whether the node was removed from the group; see
    /// [`Status::removed`](crate::status::Status::removed).
    pub removed: bool,
    /// Set when a peer refuses this node's directory; see
    /// [`Status::excluded`](crate::status::Status::excluded).
    pub excluded: Option<Exclusion>,
    /// Whether the node is stopping or has stopped, on request or because of a fault.
    pub stopping: bool,
    /// The fault that stopped the node, if there was one.
    pub error: Option<Fault>,
}

/// Follows the [`NodeState`] of a node; see [`Node::watch`](crate::Node::watch).
///
/// The first call of [`changed`](Watch::changed) or [`wait`](Watch::wait) returns the current
/// state, each later one a state that may have changed since. Changes that follow each other
/// quickly are reported as one: the newest state is never missed, an intermediate one may be. The
/// watch ends with the node, and does not keep it running.
pub struct Watch {
    shared: Arc<Shared>,
    ending: Arc<Ending>,
    watcher: Arc<Watcher>,
    /// The number of changes up to which the state was returned.
    seen: Option<u64>,
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Watch {{ node {} }}", self.shared.identity.id)
    }
}

impl Watch {
    pub(crate) fn new(shared: Arc<Shared>, ending: Arc<Ending>) -> Self {
        Self {
            watcher: shared.changes.subscribe(),
            shared,
            ending,
            seen: None,
        }
    }

    /// Returns the current state, without waiting. The next call of [`changed`](Watch::changed) or
    /// [`wait`](Watch::wait) is not affected.
    pub fn state(&self) -> NodeState {
        let shared = &self.shared;
        let (term, role, leader) = shared.leadership();
        NodeState {
            role,
            term,
            leader,
            leader_term: shared
                .leader_term()
                .filter(|own| *own == term && role == Role::Leader),
            healing: shared.consensus.is_in_loss_recovery(),
            removed: shared.consensus.is_removed(),
            excluded: shared.report.exclusion().cloned(),
            stopping: shared.stop() != Stop::No,
            error: shared.fault(),
        }
    }

    /// Awaits the next state, on any runtime; `None` once the node has stopped and its last state
    /// was returned. Cancel safe.
    ///
    /// The waker is called on the node's reply stage.
    pub fn changed(&mut self) -> impl Future<Output = Option<NodeState>> + Send {
        std::future::poll_fn(|context| self.poll_changed(context))
    }

    fn poll_changed(&mut self, context: &mut Context<'_>) -> Poll<Option<NodeState>> {
        if let Some(next) = self.check() {
            return Poll::Ready(next);
        }
        self.watcher.task.register(context.waker());
        match self.check() {
            Some(next) => Poll::Ready(next),
            None => Poll::Pending,
        }
    }

    /// Blocks until the next state, for `limit` at most.
    ///
    /// # Errors
    /// [`WaitError`]: the limit has passed, the node has stopped and its last state was returned,
    /// or the calling thread belongs to the node and would wait for itself.
    pub fn wait(&mut self, limit: Duration) -> Result<NodeState, WaitError> {
        let (is_own_thread, watcher) = (self.ending.is_own_thread(), self.watcher.clone());
        wait_for_next(limit, is_own_thread, &watcher.thread, || self.check())
    }

    /// `None`: nothing has changed. `Some(None)`: nothing will any more.
    fn check(&mut self) -> Option<Option<NodeState>> {
        // In this order: the last change is counted before the end is recorded.
        let has_ended = self.shared.changes.has_ended();
        let count = self.shared.changes.count();
        if self.seen != Some(count) {
            self.seen = Some(count);
            return Some(Some(self.state()));
        }
        has_ended.then_some(None)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.shared.changes.unsubscribe(&self.watcher);
    }
}
