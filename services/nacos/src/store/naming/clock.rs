//! The wall clock, for timestamps.

use std::time::{SystemTime, UNIX_EPOCH};

/// The Unix time in milliseconds.
pub(crate) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}
