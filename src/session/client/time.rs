//! Deadlines and backoff for the clients of sessions.
//!
//! A client has no clock and no timer of its own. It reads the clocks of its nodes, and lets a node
//! time each pause. So the same code runs in simulated time.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use crate::error::ProposeError;
use crate::node::Node;
use crate::util::clock::{Clock, micros};

/// The shortest pause that a node can time.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
/// Well below an election timeout, so that a request finds a new leader soon.
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// Exponential backoff between the attempts of one request: 1, 2, 4, … and at most 50 ms.
pub(super) struct Backoff {
    pause: Duration,
}

impl Backoff {
    pub(super) fn new() -> Self {
        Self { pause: FIRST_PAUSE }
    }

    /// Returns the next pause without using it up.
    pub(super) fn peek(&self) -> Duration {
        self.pause
    }

    /// Returns the next pause, and doubles the pause after it.
    pub(super) fn next_pause(&mut self) -> Duration {
        let pause = self.pause;
        self.pause = (pause * 2).min(LONGEST_PAUSE);
        pause
    }
}

/// Returns the microseconds since a moment that all nodes of the process share.
#[inline]
pub(super) fn now_us(nodes: &[Node]) -> u64 {
    let clocks = nodes.iter().map(|node| &node.shared().clock);
    match clocks.clone().next() {
        Some(clock @ Clock::System { .. }) => clock.common_us(),
        // The clock of a simulated node stands still once that node has ended, so take the latest.
        _ => clocks.map(Clock::common_us).max().unwrap_or(0),
    }
}

/// The time at which a timeout expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deadline {
    /// A time of [`now_us`], or `u64::MAX` for a timeout that never expires.
    at_us: u64,
}

impl Deadline {
    pub(super) const NEVER: Self = Self { at_us: u64::MAX };

    #[inline]
    pub(super) fn after(nodes: &[Node], timeout: Duration) -> Self {
        let at_us = now_us(nodes).saturating_add(micros(timeout));
        Self { at_us }
    }

    /// Returns the time until the deadline, or zero once it has passed.
    pub(super) fn left(self, nodes: &[Node]) -> Duration {
        match self.at_us {
            u64::MAX => Duration::MAX,
            at_us => Duration::from_micros(at_us.saturating_sub(now_us(nodes))),
        }
    }

    /// Waits for `future` until the deadline. Fails with `Busy` if the deadline has passed, even if
    /// `future` is ready by then, and with `Stopped` if all nodes have stopped.
    pub(super) async fn timeout<T>(
        self,
        nodes: &[Node],
        future: impl Future<Output = T>,
    ) -> Result<T, ProposeError> {
        let mut future = pin!(future);
        // One running node is enough to time the wait. If that node stops, its pause ends early,
        // and the next node takes over.
        for node in nodes {
            let mut pause = node.pause(self.left(nodes));
            let output = poll_fn(|context| match future.as_mut().poll(context) {
                Poll::Ready(output) => Poll::Ready(Some(output)),
                Poll::Pending => Pin::new(&mut pause).poll(context).map(|()| None),
            });
            match output.await {
                Some(output) if !self.left(nodes).is_zero() => return Ok(output),
                None if node.has_stopped() => {}
                _ => return Err(ProposeError::Busy),
            }
        }
        Err(ProposeError::Stopped)
    }
}
