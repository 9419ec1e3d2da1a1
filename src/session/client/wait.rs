//! The two ways in which a requester waits: [`Block`] blocks the thread of a `Session`, and
//! [`Await`] suspends the task of a `SharedSession`. So the retry logic exists once, as async code.

use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::slice;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::error::{ProposeError, ReadError};
use crate::node::Node;
use crate::request::pending::Pending;
use crate::request::token::Reply;
use crate::request::waiting_tasks;
use crate::session::client::time::Deadline;

/// The outcome of one attempt: the session table's answer, or the node's error.
pub(super) type Outcome = Result<Reply, ProposeError>;

/// How a requester waits for answers, and between attempts.
pub(super) trait Wait: Default {
    /// Waits for the answer to a read.
    fn read(pending: Pending<ReadError>) -> impl Future<Output = Result<Reply, ReadError>> + Send;

    /// Whether this thread must not wait for `node`, because the node needs the thread to answer.
    fn would_deadlock(&self, node: &Node) -> bool;

    /// Waits for the outcome of the attempt `pending` on `node`. After `timeout` it returns the
    /// attempt itself, which is still in flight.
    fn outcome(
        &mut self,
        node: &Node,
        pending: Pending,
        timeout: Duration,
    ) -> impl Future<Output = Result<Outcome, Pending>> + Send;

    /// Waits for `pause` before the next attempt, which goes to `node`.
    fn pause(&mut self, node: &Node, pause: Duration) -> impl Future<Output = ()> + Send;
}

/// Waits by blocking the thread. Its futures complete in their first poll.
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

/// Returns the result of a future that waits only through [`Block`], and so is never pending.
pub(super) fn run_blocking<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("it blocks until it is ready"),
    }
}

/// Waits by suspending the task. A node wakes the task when the answer arrives, or a pause ends.
#[derive(Default)]
pub(super) struct Await {
    /// A running pause of the current node, and the timeout for which it was started. It is kept
    /// for the next wait, because a new pause costs an allocation and a lock.
    timer: Option<(waiting_tasks::Wait, Duration)>,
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
        // Reuse the pause of an earlier wait, unless it could end after this timeout. If the old
        // pause ends too early, the loop starts another one for the time that is left.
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
        // The pause belongs to the previous node, which may hang.
        self.timer = None;
        node.pause(pause).await;
    }
}
