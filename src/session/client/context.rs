//! What all runs of a shared session need: its nodes, its window, and the way to its timer.
//!
//! The context outlasts the consecutive sessions of a `SharedSession`. A new session continues the
//! sequence numbers of the old one, so that only the id changes. For example, the first command of
//! the second session may have the number 1,000. The session table accepts that, since the command
//! carries an `acked_below` close to it.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

use crate::node::Node;
use crate::node::joint::RunLimits;
use crate::session::client::requester::{Requester, probe_interval};
use crate::session::client::wait::Await;
use crate::session::client::window::Window;

/// The longest time between two probes, however long the timeout is. A command whose first attempt
/// is lost holds its number for two such intervals, and may block the window meanwhile.
pub(super) const LONGEST_PROBE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct SessionContext {
    /// Has the session's nodes, which it does not keep running, its timeout, and the position of
    /// the node that gets first attempts. It repeats the reads that have failed.
    pub(super) requester: Requester<Await>,
    /// One for each node.
    targets: Box<[Target]>,
    /// The least limits among the nodes.
    pub(super) limits: RunLimits,
    /// Made for the first command, once the group has told its size.
    pub(super) window: OnceLock<Arc<Window>>,
    /// False only if no command waits for a number (`queue.rs`).
    pub(super) has_queue: AtomicBool,
    /// Polls the timer's task (`timer.rs`).
    pub(super) timer: Waker,
}

pub(super) struct Target {
    /// The handle for first attempts, with their timeout.
    pub(super) node: Node,
    /// Set while runs may be in flight on the node.
    ///
    /// A thread first lists its run, and then reads the flag. The timer first clears the flag, and
    /// then looks at the lists. So either the thread wakes the timer, or the timer sees the run.
    pub(super) is_armed: AtomicBool,
}

impl SessionContext {
    /// `nodes` are handles that do not keep their nodes running.
    pub(super) fn new(nodes: &[Node], timeout: Duration, timer: Waker) -> Self {
        let target = |node: &Node| Target {
            node: node.with_attempt_timeout(timeout),
            is_armed: AtomicBool::new(false),
        };
        let limits = nodes.iter().map(Node::run_limits).reduce(RunLimits::min);
        Self {
            requester: Requester::new(nodes.into(), timeout, 0),
            targets: nodes.iter().map(target).collect(),
            limits: limits.unwrap_or_default(),
            window: OnceLock::new(),
            has_queue: AtomicBool::new(false),
            timer,
        }
    }

    pub(super) fn nodes(&self) -> &[Node] {
        &self.requester.nodes
    }

    pub(super) fn target(&self, at: usize) -> &Target {
        &self.targets[at]
    }

    /// Lets the next first attempts go to the node at position `at`.
    pub(super) fn move_to(&self, at: usize) {
        self.requester.at.store(at, Relaxed);
    }

    pub(super) fn probe_interval(&self, at: usize) -> Duration {
        probe_interval(&self.nodes()[at], self.requester.timeout).min(LONGEST_PROBE_INTERVAL)
    }

    /// Lets the timer watch the node at position `at`. Writes nothing while it does so.
    #[inline]
    pub(super) fn arm_timer(&self, at: usize) {
        let is_armed = &self.targets[at].is_armed;
        if !is_armed.load(SeqCst) && !is_armed.swap(true, SeqCst) {
            self.timer.wake_by_ref();
        }
    }

    #[inline]
    pub(super) fn window(&self) -> &Window {
        self.window.get().expect("the first command has made it")
    }

    /// Frees the numbers that were finished, and passes them on to the queue.
    pub(super) fn advance_window(&self) {
        if self.window().advance() && self.has_queue.load(SeqCst) {
            self.timer.wake_by_ref();
        }
    }
}
