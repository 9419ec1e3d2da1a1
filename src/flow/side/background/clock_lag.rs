//! Stores how far log time is behind this node's wall clock, as after the correction of clocks that
//! were behind. After all nodes were down, log time begins from the wall clocks less their lags
//! (`flow/consensus/log_clock.rs`). Otherwise that start would end lifetimes early by the lag.
//!
//! A wall clock that is behind log time has the lag 0. It may be corrected while the node is down,
//! and adding the old difference would then end lifetimes early.

use storage::{ClockFile, Dir};

use crate::flow::links::shared::Shared;

/// The file is replaced when it is off by more than this.
const PRECISION_US: u64 = 100_000;
/// The pause after a failed write.
const RETRY_US: u64 = 1_000_000;

pub(super) struct ClockLag {
    stored_us: u64,
    /// The latest measurement, if the file needs it.
    unstored_us: Option<u64>,
    /// After a failed write, the earliest time of the next one; otherwise 0.
    retry_us: u64,
}

impl ClockLag {
    pub(super) fn new(stored_us: u64) -> Self {
        Self {
            stored_us,
            unstored_us: None,
            retry_us: 0,
        }
    }

    /// Compares the clocks, if the node knows the log time.
    pub(super) fn measure(&mut self, shared: &Shared) {
        let (now_us, wall_us) = shared.clock.now_and_unix_us();
        let log_us = shared.consensus.log_time_us(now_us);
        let lag_us = log_us.map(|log_us| wall_us.saturating_sub(log_us));
        self.unstored_us = lag_us
            .filter(|it| it.abs_diff(self.stored_us) > PRECISION_US && self.retry_us <= now_us);
    }

    pub(super) fn is_unstored(&self) -> bool {
        self.unstored_us.is_some()
    }

    /// Writes the latest measurement, and waits for the flush.
    pub(super) fn store<D: Dir>(&mut self, file: &ClockFile<D>, shared: &Shared) {
        let Some(lag_us) = self.unstored_us.take() else {
            return;
        };
        let Err(error) = file.write(lag_us) else {
            *self = Self::new(lag_us);
            return;
        };
        if self.retry_us == 0 {
            let (node, group) = shared.ids();
            tracing::warn!(
                node,
                group,
                "lag of log time not stored, so a restart of all nodes may change lifetimes until a retry succeeds: {error}"
            );
        }
        self.retry_us = shared.clock.now_us() + RETRY_US;
    }
}
