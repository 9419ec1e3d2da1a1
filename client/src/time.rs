//! The client's time, in microseconds since the creation of its engine or hub.

use std::time::Duration;

/// The time of a timer that is not set.
pub(crate) const NEVER: u64 = u64::MAX;
const FIRST_PAUSE_US: u64 = 20_000;
/// The longest pause between two attempts. A node that has capacity again gets the next attempt
/// well within the default timeout.
const MAX_PAUSE_US: u64 = 1_000_000;

/// The pauses before a request is retried at the same node. Each pause is twice the preceding one.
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

/// Converts a duration to microseconds, capped so that adding it to any time cannot overflow.
pub(crate) fn micros(duration: Duration) -> u64 {
    duration.as_micros().min(1 << 60) as u64
}
