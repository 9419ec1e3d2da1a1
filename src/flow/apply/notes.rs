//! Writes notes for the subscribers: facts about applied entries that the log lacks, such as
//! outputs (`storage/src/feed`).
//!
//! Invariants: an entry's notes are written before it is published as applied, and durable before a
//! snapshot or checkpoint that contains it. So the stage *waits for its notes* while the disk
//! refuses them: it applies nothing further, and captures no snapshot. If the process ends
//! meanwhile, the next one applies these entries again.

use storage::StorageError;

use crate::error::Fault;
use crate::flow::apply::Apply;
use crate::flow::apply::held_replies::HeldReplies;
use crate::flow::apply::history::stamp_in;
use crate::flow::handoff::space_signals::SpaceNews;
use crate::state_machine::EntryStamp;
use crate::types::Index;

/// The pause after a failed write. Well below the time after which a node counts as stalled.
const RETRY_US: u64 = 50_000;
/// After so many failures, five seconds, a full disk is not expected to get room by itself.
const FAILURES_UNTIL_COMPACTION: u64 = 100;

/// The wait for notes that the disk has refused.
#[derive(Default)]
pub(super) struct NotesWait {
    pub(super) retry_us: u64,
    failures: u64,
}

impl Apply {
    /// Publishes the state of the start as applied. The notes of its entries after `after` have
    /// come from its stored changes, and are written first.
    pub(super) fn resume_notes(&mut self, after: Index) {
        self.digests.outputs_after = after;
        let mut applied = self.applied;
        if self.effects.feed.has_notes() && self.write_notes().is_err() {
            (applied, self.notes_wait) = (after, Some(Box::default()));
        }
        self.watermarks
            .set_applied(applied.min(self.reader.written()));
    }

    /// Writes the notes up to the last applied entry. Returns false if the stage has to wait for
    /// them.
    #[inline(never)]
    pub(super) fn write_notes_or_wait(&mut self, now_us: u64) -> Result<bool, Fault> {
        self.effects.feed.check().map_err(Fault::Storage)?;
        if self
            .notes_wait
            .as_ref()
            .is_some_and(|it| now_us < it.retry_us)
        {
            return Ok(false);
        }
        match self.write_notes() {
            Ok(()) => self.notes_wait = None,
            Err(error) => self.wait_for_notes(&error, now_us),
        }
        Ok(self.notes_wait.is_none())
    }

    #[cold]
    fn wait_for_notes(&mut self, error: &StorageError, now_us: u64) {
        let wait = self.notes_wait.get_or_insert_default();
        wait.retry_us = now_us + RETRY_US;
        wait.failures += 1;
        // That compaction overrides the holds, and would lose other outputs in place of these.
        if wait.failures.is_multiple_of(FAILURES_UNTIL_COMPACTION)
            && error.is_disk_full()
            && !self.is_log_held()
        {
            self.shared.space.announce(SpaceNews::LogFull);
        }
        if let Some(suppressed) = self.log_limiter.allow(now_us, 0) {
            let (node, group) = self.shared.ids();
            tracing::warn!(
                node,
                group,
                suppressed,
                "feed not saved, so the node applies no further entry until it is: {error}"
            );
        }
    }

    /// Whether a hold, within its bound, needs entries that the newest snapshot covers.
    fn is_log_held(&self) -> bool {
        let snapshot = self.shared.report.snapshots().index.unwrap_or(0);
        let earliest = |bytes| self.reader.extent().back_from(snapshot, bytes);
        let held = self.shared.subscribers.first_held(earliest);
        held.is_some_and(|held| held < snapshot)
    }

    /// Covers the applied entries with blocks of notes.
    pub(super) fn write_notes(&mut self) -> Result<(), StorageError> {
        let (term, time_us) = (self.term, self.time_us);
        let stamp_of = |index| {
            // A state that is ahead of the log has entries without a known stamp.
            if index == self.applied && term > 0 {
                EntryStamp { term, time_us }.hash()
            } else {
                stamp_in(&self.reader, index).map_or(0, EntryStamp::hash)
            }
        };
        self.effects.feed.check()?;
        self.effects.feed.write(self.applied, stamp_of)
    }

    /// Writes the notes for a snapshot. With `flushes` they become durable on this thread: a state
    /// machine may make a checkpoint durable as soon as it gets one.
    pub(super) fn save_notes(&mut self, flushes: bool) -> Result<(), StorageError> {
        self.write_notes()?;
        if flushes {
            self.shared.flush_notes(self.effects.feed.take_flush())?;
        }
        Ok(())
    }

    pub(crate) fn release_memory(&mut self) {
        self.effects.feed.release_memory();
        self.leadership.release_memory();
        if let Some(held) = &mut self.held_replies {
            **held = HeldReplies::default();
        }
    }
}
