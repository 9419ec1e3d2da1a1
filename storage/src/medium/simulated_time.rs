//! The hook by which a simulator gives a disk in memory a speed.

use std::fmt::Debug;

/// The clock of a simulated disk and of its budget for bulk I/O.
#[doc(hidden)]
pub trait SimulatedTime: Debug + Send + Sync + std::panic::RefUnwindSafe {
    fn now_us(&self) -> u64;

    fn sleep(&self, time_us: u64);

    /// Sleeps for one request with so many bytes.
    fn wait_for_disk(&self, bytes: u64);
}
