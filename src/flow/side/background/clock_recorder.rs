//! Keeps the file `clock` up to date, from which a start estimates log time
//! (`flow/links/shared/start_time.rs`). With right clocks, that takes one write for each boot.

use storage::{ClockFile, ClockReading, Dir};

use crate::flow::links::shared::Shared;
use crate::flow::links::shared::start_time::{Clocks, is_outdated};

/// The pause after a failed write.
const RETRY_US: u64 = 1_000_000;

pub(super) struct ClockRecorder {
    /// The latest reading: that of the file, unless it `is_unstored` or its write has failed.
    reading: ClockReading,
    is_unstored: bool,
    /// After a failed write, the earliest time of the next one; otherwise 0.
    retry_us: u64,
}

impl ClockRecorder {
    pub(super) fn new(shared: &Shared) -> Self {
        Self {
            reading: shared.identity.start_time.stored,
            is_unstored: false,
            retry_us: 0,
        }
    }

    /// Compares log time with the clocks.
    pub(super) fn measure(&mut self, shared: &Shared) {
        let clocks = Clocks::read(&shared.clock);
        let reading = clocks.beside(shared.log_time_us(&clocks));
        let is_due = match self.retry_us {
            0 => is_outdated(&self.reading, &reading),
            retry_us => retry_us <= clocks.now_us,
        };
        if is_due {
            (self.reading, self.is_unstored) = (reading, true);
        }
    }

    pub(super) fn is_unstored(&self) -> bool {
        self.is_unstored
    }

    /// Writes the latest reading, and may wait for a flush.
    pub(super) fn store<D: Dir>(&mut self, file: &ClockFile<D>, shared: &Shared) {
        self.is_unstored = false;
        let Err(error) = file.write(&self.reading) else {
            self.retry_us = 0;
            return;
        };
        if self.retry_us == 0 && self.reading.lag_us > 0 {
            let (node, group) = shared.ids();
            tracing::warn!(
                node,
                group,
                "lag of log time not stored, so a restart of all nodes may shorten lifetimes until a retry succeeds: {error}"
            );
        }
        self.retry_us = shared.clock.now_us() + RETRY_US;
    }
}
