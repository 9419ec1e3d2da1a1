//! The driver: runs a node's stages on a thread of the embedder.

use std::time::{Duration, Instant};

use crate::error::ShutdownError;
use crate::flow::shared::Stop;
use crate::runtime::agents::SharedAgent;
use crate::runtime::group::Handles;
use crate::runtime::scheduler::Agent;
use crate::runtime::worker::Worker;

/// The name of the driving thread in `Ending`.
const NAME: &str = "driver";

/// Runs the stages of a node on a thread of the embedder; made by [`Node::start_driven`](crate::Node::start_driven).
///
/// Call [`poll`](Driver::poll) in a loop, and [`wait`](Driver::wait) when it has nothing to do. Do not block on a
/// [`Pending`](crate::Pending) on the same thread: no stage runs meanwhile, so the request ends at its time limit.
///
/// A node that is asked to stop ([`Node::shutdown`](crate::Node::shutdown) from another thread, [`Driver::shutdown`] from this
/// one) stops while it is polled: it takes no new requests, finishes those under way within `GroupConfig::proposal_timeout`,
/// flushes, and answers the rest. So keep polling until [`is_running`](Driver::is_running) is false. Dropping the driver earlier
/// finishes no request: everything written is flushed, and every request is answered.
pub struct Driver {
    /// `None` once the node has ended.
    worker: Option<Worker<SharedAgent>>,
    handles: Handles,
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = match self.is_running() {
            true => "running",
            false => "ended",
        };
        write!(f, "Driver, {state}")
    }
}

impl Driver {
    pub(crate) fn new(worker: Worker<SharedAgent>, handles: Handles) -> Self {
        // The node has ended when its address is free, too.
        handles.ending.enter(NAME, false);
        handles.ending.made_driver();
        Self {
            worker: Some(worker),
            handles,
        }
    }

    /// Runs one turn of all stages, without sleeping. Returns whether anything was done; always false once the node has
    /// stopped.
    pub fn poll(&mut self) -> bool {
        self.run(Worker::poll).is_some_and(|work| work > 0)
    }

    /// Blocks until there is work for [`poll`](Driver::poll), for `limit` at most.
    pub fn wait(&mut self, limit: Duration) {
        self.run(|worker| worker.sleep(limit));
    }

    /// Runs a part of the loop. The node ends with its only group.
    fn run<T>(&mut self, run: impl FnOnce(&mut Worker<SharedAgent>) -> T) -> Option<T> {
        let worker = self.worker.as_mut()?;
        self.handles.ending.drives();
        let done = worker.guarded(run);
        if worker.has_ended() {
            self.leave();
        }
        done
    }

    /// Whether the node is running.
    pub fn is_running(&self) -> bool {
        self.worker.is_some()
    }

    /// Shuts the node down gracefully, as [`Node::shutdown`](crate::Node::shutdown) does from other threads. Blocks: polls it
    /// to its end, and then waits for the threads that write and send snapshots.
    ///
    /// # Errors
    /// As [`Node::shutdown`](crate::Node::shutdown). User code that blocks this thread is not subject to a limit.
    pub fn shutdown(mut self) -> Result<(), ShutdownError> {
        if !self.is_running() {
            return Ok(());
        }
        self.handles.shared.request_stop(Stop::Drain);
        while self.is_running() {
            if !self.poll() {
                self.wait(SharedAgent::LONGEST_SLEEP);
            }
        }
        self.handles.ending.wait_for_end(Instant::now())
    }

    fn leave(&mut self) {
        self.worker = None;
        self.handles.ending.driver_left();
        self.handles.ending.leave(NAME, false);
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(worker) = &mut self.worker {
            self.handles.shared.request_stop(Stop::Drain);
            worker.guarded(Worker::end_all);
            self.leave();
        }
    }
}
