//! Keeps the file `clock` up to date, from which a start estimates log time
//! (`flow/links/shared/start_time.rs`). With right clocks, that takes one write for each boot.

use storage::{ClockFile, ClockReading, Dir};

use crate::flow::links::shared::Shared;
use crate::flow::links::shared::start_time::{Clocks, Offsets};

pub(super) struct ClockRecorder {
    stored: Offsets,
    /// After a failed write, the second of the node's clock from which on it is repeated;
    /// otherwise 0.
    retry_s: u32,
    is_due: bool,
}

impl ClockRecorder {
    pub(super) fn new(shared: &Shared) -> Self {
        Self {
            stored: shared.identity.start_time.stored,
            retry_s: 0,
            is_due: false,
        }
    }

    /// Compares log time with the clocks. Returns whether a write is due that needs no flush.
    pub(super) fn measure(&mut self, shared: &Shared) -> bool {
        let (_, present) = read(shared);
        self.is_due = self.stored.differ_from(present) && self.retry_s <= now_s(shared);
        self.is_due && present.lag_us == 0
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    /// Writes a new reading. With a lag, it waits for the flush.
    pub(super) fn store<D: Dir>(&mut self, file: &ClockFile<D>, shared: &Shared) {
        self.is_due = false;
        let (reading, present) = read(shared);
        let Err(error) = file.write(&reading) else {
            (self.stored, self.retry_s) = (present, 0);
            return;
        };
        if self.retry_s == 0 && reading.lag_us > 0 {
            let (node, group) = shared.ids();
            tracing::warn!(
                node,
                group,
                "lag of log time not stored, so a restart of all nodes may shorten lifetimes until a retry succeeds: {error}"
            );
        }
        self.retry_s = now_s(shared) + 2;
    }
}

fn read(shared: &Shared) -> (ClockReading, Offsets) {
    let reading = shared.clock_reading();
    (reading, Offsets::of(&reading, &Clocks::read(&shared.clock)))
}

fn now_s(shared: &Shared) -> u32 {
    (shared.clock.now_us() / 1_000_000) as u32
}
