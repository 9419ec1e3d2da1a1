//! A clock that leaves out the server's pauses, to measure the silence of clients. A server hears
//! nobody while it is paused, so that time must not count against them.

use std::time::{Duration, Instant};

/// Advances by at most `max_step` between two readings. Its owner reads it more often than that.
#[derive(Debug)]
pub(crate) struct RunningClock {
    max_step: Duration,
    read_at: Instant,
    time: Instant,
}

impl RunningClock {
    pub(crate) fn new(now: Instant, max_step: Duration) -> Self {
        Self {
            max_step,
            read_at: now,
            time: now,
        }
    }

    /// The time `now`, less the pauses since the clock was made.
    pub(crate) fn read(&mut self, now: Instant) -> Instant {
        self.time += now.duration_since(self.read_at).min(self.max_step);
        self.read_at = now;
        self.time
    }
}
