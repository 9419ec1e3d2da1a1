//! The atomics and threads of the wake-up protocol. `tests/loom` replaces this file.

pub(crate) use std::sync::Arc;
pub(crate) use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, fence};
pub(crate) use std::thread::{Thread, current};
use std::time::Duration;

/// May return early or spuriously, like std's.
pub(crate) fn park(timeout: Option<Duration>) {
    match timeout {
        Some(timeout) => std::thread::park_timeout(timeout),
        None => std::thread::park(),
    }
}
