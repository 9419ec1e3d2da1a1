//! The client's time: microseconds since its start.

use std::time::Duration;

pub(crate) const NEVER: u64 = u64::MAX;
const FIRST_PAUSE_US: u64 = 20_000;
/// A node that has room again gets the next attempt well within the default timeout.
const MAX_PAUSE_US: u64 = 1_000_000;

/// The pauses before a request is repeated at the same node. Each is twice the one before it.
#[derive(Default)]
pub(crate) struct Backoff {
    last_us: u64,
}

impl Backoff {
    pub(crate) fn next_pause_us(&mut self) -> u64 {
        self.last_us = (2 * self.last_us).clamp(FIRST_PAUSE_US, MAX_PAUSE_US);
        self.last_us
    }
}

/// A duration that can be added to any time without an overflow.
pub(crate) fn micros(duration: Duration) -> u64 {
    duration.as_micros().min(1 << 60) as u64
}
