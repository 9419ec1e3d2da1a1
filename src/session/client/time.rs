//! The time of a session. It comes from the clocks of the session's nodes, so a simulation sets it.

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

/// Microseconds since a moment that all nodes of the process share.
#[inline]
pub(super) fn now_us(nodes: &[Node]) -> u64 {
    let clocks = nodes.iter().map(|node| &node.shared().clock);
    match clocks.clone().next() {
        Some(clock @ Clock::System { .. }) => clock.common_us(),
        // The clock of a simulated node ends with it.
        _ => clocks.map(Clock::common_us).max().unwrap_or(0),
    }
}

/// The end of a time limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    /// `u64::MAX`: never.
    at_us: u64,
}

impl Deadline {
    #[inline]
    pub(super) fn after(nodes: &[Node], timeout: Duration) -> Self {
        let at_us = now_us(nodes).saturating_add(micros(timeout));
        Self { at_us }
    }

    pub(super) fn left(self, nodes: &[Node]) -> Duration {
        match self.at_us {
            u64::MAX => Duration::MAX,
            at_us => Duration::from_micros(at_us.saturating_sub(now_us(nodes))),
        }
    }

    /// Waits for a future. `Busy`: the deadline has come first. `Stopped`: all nodes have.
    pub(super) async fn timeout<T>(
        self,
        nodes: &[Node],
        future: impl Future<Output = T>,
    ) -> Result<T, ProposeError> {
        let mut future = pin!(future);
        // Any node that runs keeps the time. The pause of one that stops ends early.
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
