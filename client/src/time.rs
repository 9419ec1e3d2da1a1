//! The client's time: microseconds since its start.

use std::time::Duration;

pub(crate) const NEVER: u64 = u64::MAX;
/// The pause before a request is repeated at the same node.
pub(crate) const RETRY_PAUSE_US: u64 = 20_000;

/// A duration that can be added to any time without an overflow.
pub(crate) fn micros(duration: Duration) -> u64 {
    duration.as_micros().min(1 << 60) as u64
}
