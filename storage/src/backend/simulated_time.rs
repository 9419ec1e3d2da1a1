//! The hooks by which a simulator gives a disk in memory a speed.

use std::fmt::Debug;
use std::time::Instant;

use crate::backend::OnComplete;
use crate::backend::worker::Work;

/// The clock of a simulated disk and of its budget for bulk I/O.
pub trait SimulatedTime: Debug + Send + Sync + std::panic::RefUnwindSafe {
    /// The simulated time, in microseconds.
    fn now_us(&self) -> u64;

    /// Sleeps for so long in simulated time.
    fn sleep(&self, time_us: u64);

    /// Sleeps for one request with so many bytes.
    fn wait_for_disk(&self, bytes: u64);
}

/// A simulated disk on which every request takes time, and the background threads of its logs.
pub trait SimulatedQueue: SimulatedTime {
    /// [`SimulatedTime::now_us`] as an instant.
    fn now(&self) -> Instant;

    /// Queues a request with so many bytes, and returns when it ends.
    fn submit(&self, bytes: u64) -> u64;

    /// Keeps the calling thread busy until then. Unlike a sleep, it lets no other code run, so the
    /// caller may hold locks.
    fn block_until(&self, time_us: u64);

    /// Goes on as another thread of the same step, which is free from this time on.
    fn switch_thread(&self, free_us: u64);

    /// At that time, wakes the thread that reaps flushes, and calls `on_complete`.
    fn complete_at(&self, time_us: u64, on_complete: Option<OnComplete>);

    /// See [`Dir::in_background`](crate::Dir::in_background).
    fn in_background(&self, work: Work);
}
