//! Writes feed records for the subscribers: facts about applied entries that the log lacks, such as
//! outputs (`storage/src/feed`).
//!
//! Invariants: an entry's feed records are written before the entry is published as applied
//! (asserted in `mod.rs`), and durable before a snapshot or checkpoint that contains the entry
//! (checked across power cuts by `sim/subscriber.rs`). So the stage *waits for its feed records*
//! while the disk refuses the write: the stage applies nothing further, and captures no snapshot.
//! If the process ends meanwhile, the next process applies these entries again.

use storage::log_limiter::LogLimiter;
use storage::{Reader, StorageError};

use crate::error::Fault;
use crate::flow::apply::state::State;
use crate::flow::links::handoff::space_signals::SpaceNews;
use crate::flow::links::shared::Shared;

/// The pause after a failed write. Well below the time after which a node counts as stalled.
const RETRY_US: u64 = 50_000;
/// After so many failures, five seconds, a full disk is not expected to get free space by itself.
const FAILURES_UNTIL_COMPACTION: u64 = 100;

pub(super) struct FeedRecordWriter {
    /// Made at the first failure, which most groups never have.
    wait: Option<Box<Wait>>,
}

/// The wait for feed records that the disk has refused.
#[derive(Default)]
struct Wait {
    /// `None` while the stage does not wait.
    retry_us: Option<u64>,
    failures: u64,
    log_limiter: LogLimiter,
}

impl FeedRecordWriter {
    /// Writes the feed records that the start has found in the stored changes.
    pub(super) fn resume(shared: &Shared, state: &mut State) -> Self {
        if let Some(what) = state.effects_mut().feed.take_loss() {
            shared.report_lost_feed_records(what);
        }
        let has_failed =
            state.effects().feed.has_feed_records() && state.write_feed_records().is_err();
        let mut wait = has_failed.then(Box::<Wait>::default);
        if let Some(wait) = &mut wait {
            wait.retry_us = Some(0);
        }
        Self { wait }
    }

    /// Whether the stage waits for its feed records.
    pub(super) fn are_refused(&self) -> bool {
        self.retry_us().is_some()
    }

    pub(super) fn retry_us(&self) -> Option<u64> {
        self.wait.as_ref()?.retry_us
    }

    /// The feed records are written, or a snapshot has replaced their entries.
    pub(super) fn end_wait(&mut self) {
        if let Some(wait) = &mut self.wait {
            wait.retry_us = None;
            wait.failures = 0;
        }
    }

    /// Writes the feed records up to the last applied entry. Returns false if the stage has to
    /// wait.
    #[inline(never)]
    pub(super) fn write_or_wait(
        &mut self,
        shared: &Shared,
        state: &mut State,
        now_us: u64,
    ) -> Result<bool, Fault> {
        state.effects_mut().feed.check().map_err(Fault::Storage)?;
        if self.retry_us().is_some_and(|retry_us| now_us < retry_us) {
            return Ok(false);
        }
        match state.write_feed_records() {
            Ok(()) => self.end_wait(),
            Err(error) => self.count_failure(shared, state.reader(), &error, now_us),
        }
        Ok(!self.are_refused())
    }

    #[cold]
    fn count_failure(&mut self, shared: &Shared, log: &Reader, error: &StorageError, now_us: u64) {
        let wait = self.wait.get_or_insert_default();
        wait.retry_us = Some(now_us + RETRY_US);
        wait.failures += 1;
        // That compaction overrides the holds, and would lose other outputs in place of these
        // feed records.
        if wait.failures.is_multiple_of(FAILURES_UNTIL_COMPACTION)
            && error.is_disk_full()
            && !is_log_held(shared, log)
        {
            shared.space.announce(SpaceNews::LogFull);
        }
        if let Some(suppressed) = wait.log_limiter.allow(now_us, 0) {
            let (node, group) = shared.ids();
            tracing::warn!(
                node,
                group,
                suppressed,
                "feed not saved, so the node applies no further entry until it is: {error}"
            );
        }
    }
}

/// Whether a hold, within its bound, needs entries that the newest snapshot covers.
fn is_log_held(shared: &Shared, log: &Reader) -> bool {
    let snapshot = shared.report.snapshots().index.unwrap_or(0);
    let earliest = |bytes| log.extent().back_from(snapshot, bytes);
    let held = shared.subscribers.first_held(earliest);
    held.is_some_and(|held| held < snapshot)
}

/// Writes the feed records for a snapshot, and logs a failure. With `flushes` the feed records
/// become durable on this thread: a state machine may make a checkpoint durable at once.
pub(super) fn save(shared: &Shared, state: &mut State, flushes: bool) -> Result<(), StorageError> {
    let mut saved = state.write_feed_records();
    if saved.is_ok() && flushes {
        saved = shared.flush_feed_records(state.effects_mut().feed.take_flush());
    }
    saved.inspect_err(|error| {
        let ((node, group), index) = (shared.ids(), state.applied());
        tracing::warn!(node, group, index, "snapshot failed: {error}");
    })
}
