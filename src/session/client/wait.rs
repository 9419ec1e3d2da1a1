//! The two ways in which the client of a session waits: it blocks, or it is awaited.

use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::slice;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::error::{ProposeError, ReadError};
use crate::node::Node;
use crate::request::pending::Pending;
use crate::request::room;
use crate::request::token::Reply;
use crate::session::client::time::Deadline;

/// The outcome of an attempt.
pub(super) type Outcome = Result<Reply, ProposeError>;

/// How a client waits.
pub(super) trait Wait: Default {
    /// Waits for the answer to a read.
    fn read(pending: Pending<ReadError>) -> impl Future<Output = Result<Reply, ReadError>> + Send;

    /// Whether this thread must not wait for `node`.
    fn would_deadlock(&self, node: &Node) -> bool;

    /// Waits for the outcome of a request to `node`. Returns the request after `limit`.
    fn outcome(
        &mut self,
        node: &Node,
        pending: Pending,
        timeout: Duration,
    ) -> impl Future<Output = Result<Outcome, Pending>> + Send;

    /// Waits before the next attempt, which is on `node`.
    fn pause(&mut self, node: &Node, pause: Duration) -> impl Future<Output = ()> + Send;
}

/// Blocks the thread. Its futures are ready when they are first polled.
#[derive(Debug, Default)]
pub(super) struct Block;

impl Wait for Block {
    async fn read(pending: Pending<ReadError>) -> Result<Reply, ReadError> {
        pending.wait()
    }

    fn would_deadlock(&self, node: &Node) -> bool {
        node.refuses_wait()
    }

    async fn outcome(
        &mut self,
        _: &Node,
        pending: Pending,
        timeout: Duration,
    ) -> Result<Outcome, Pending> {
        pending.wait_timeout(timeout)
    }

    async fn pause(&mut self, _: &Node, pause: Duration) {
        std::thread::sleep(pause);
    }
}

/// The result of a future that blocks instead of being pending.
pub(super) fn run_blocking<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("it blocks until it is ready"),
    }
}

/// Lets the node wake the task, also after a time.
#[derive(Default)]
pub(super) struct Await {
    /// A pause of the node, and its length at most. It outlasts its request, because a new one
    /// costs an allocation and a lock.
    timer: Option<(room::Wait, Duration)>,
}

impl fmt::Debug for Await {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Await")
    }
}

impl Wait for Await {
    async fn read(pending: Pending<ReadError>) -> Result<Reply, ReadError> {
        pending.await
    }

    fn would_deadlock(&self, _: &Node) -> bool {
        false
    }

    async fn outcome(
        &mut self,
        node: &Node,
        mut pending: Pending,
        timeout: Duration,
    ) -> Result<Outcome, Pending> {
        let nodes = slice::from_ref(node);
        let due = Deadline::after(nodes, timeout);
        // A timer of an earlier request serves first, unless it would come too late.
        self.timer.take_if(|(_, length)| timeout < *length);
        loop {
            let is_own = self.timer.is_none();
            let (timer, _) = self
                .timer
                .get_or_insert_with(|| (node.pause(due.left(nodes)), timeout));
            let outcome = poll_fn(|context| match Pin::new(&mut pending).poll(context) {
                Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
                Poll::Pending => Pin::new(&mut *timer).poll(context).map(|()| None),
            });
            if let Some(outcome) = outcome.await {
                return Ok(outcome);
            }
            self.timer = None;
            if is_own {
                return Err(pending);
            }
        }
    }

    async fn pause(&mut self, node: &Node, pause: Duration) {
        self.timer = None; // It belongs to the node that is left.
        node.pause(pause).await;
    }
}
