//! The time of a disk's bulk I/O, and of the pauses in its budget.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use storage::Memory;
use storage::backend::SimulatedTime;

use crate::sim::node::clock::NodeClock;
use crate::sim::node::job;
use crate::sim::server::NodeSetup;

/// A disk that adds up the time for which the running poll has waited.
pub(super) trait Waits {
    /// Ends a poll, and returns how long it keeps its thread busy.
    fn take_waited_us(&self) -> u64;
}

/// The parameters of a node, with the handles by which a run times the node's disk.
pub(super) struct TimedSetup<'a> {
    pub(super) setup: NodeSetup<'a>,
    pub(super) directory: Memory,
    /// `None`: bulk I/O takes no time.
    pub(super) bulk_time: Option<Arc<dyn Waits>>,
}

#[derive(Debug)]
pub(super) struct BulkTime {
    pub(super) clock: NodeClock,
    pub(super) flush_us: u64,
    pub(super) bytes_per_second: u64,
    /// The time that the running poll has waited. Only a long job can really sleep.
    pub(super) waited_us: AtomicU64,
}

impl Waits for BulkTime {
    fn take_waited_us(&self) -> u64 {
        self.waited_us.swap(0, Ordering::Relaxed)
    }
}

impl SimulatedTime for BulkTime {
    fn now_us(&self) -> u64 {
        self.clock.now_us() + self.waited_us.load(Ordering::Relaxed)
    }

    fn sleep(&self, time_us: u64) {
        if !job::sleep(time_us) {
            self.waited_us.fetch_add(time_us, Ordering::Relaxed);
        }
    }

    fn wait_for_disk(&self, bytes: u64) {
        self.sleep(self.flush_us + bytes * 1_000_000 / self.bytes_per_second);
    }
}
