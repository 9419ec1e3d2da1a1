//! Tells a state on disk when to save: the changes of each batch, if the state keeps changes, and
//! checkpoints.
//!
//! A checkpoint that is due like a snapshot gets a mark, by which the log is compacted
//! (`snapshots.rs`). An *interim* checkpoint only shortens the next start, and leaves the log to
//! followers and subscribers. An interim checkpoint is saved when a replay would take too long, and
//! at a shutdown.

use std::sync::Arc;

use storage::Dir;

use crate::error::{Fault, ShutdownError};
use crate::flow::apply::feed_records;
use crate::flow::apply::state::State;
use crate::flow::links::context::{Context, StartState};
use crate::flow::links::handoff::Job;
use crate::flow::links::handoff::flush::SharedFlush;
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::slow_calls::MachineCall;
use crate::state_machine::Checkpoint;
use crate::state_machine::changes::Span;
use crate::state_machine::timers::Timers;
use crate::types::Index;
use crate::util::clock::micros;

/// Entries get at least so many times the time of an interim checkpoint.
const ENTRIES_SHARE: u64 = 9;
/// A start reads all stored changes into memory, so a checkpoint replaces the changes after this
/// many bytes.
const MAX_CHANGES_BYTES: usize = 64 << 20;

pub(super) struct OnDisk {
    /// The index of the last checkpoint, and its flush.
    checkpointed: Index,
    flush: Option<Arc<SharedFlush>>,
    /// A snapshot with the state has followed that checkpoint.
    is_copied: bool,
    /// How long the checkpoint has held up the entries.
    checkpoint_us: u64,
    /// How long the entries after the checkpoint took.
    replay_us: u64,
    max_replay_us: u64,
    /// When the stage has noticed the shutdown, and how much of the shutdown a checkpoint may use.
    stop_us: Option<u64>,
    stop_limit_us: u64,
    changes: Option<SavedChanges>,
    has_snapshots: Option<bool>,
}

struct SavedChanges {
    last: Index,
    /// The length of the changes since the checkpoint, without the part of `Sessions`.
    bytes: usize,
    buffer: Vec<u8>,
}

impl OnDisk {
    pub(super) fn new<D: Dir>(context: &Context<'_, D>, start: &mut StartState) -> Box<Self> {
        let stop_limit = ShutdownError::limit(context.config.group.proposal_timeout);
        let changes = start.saves_changes.then(|| {
            start.timers.begin_changes();
            let has_stored = start.feed_records_after < start.meta.index;
            SavedChanges {
                last: start.meta.index,
                // Otherwise the changes of many short runs would pile up.
                bytes: if has_stored { MAX_CHANGES_BYTES } else { 0 },
                buffer: Vec::new(),
            }
        });
        Box::new(Self {
            checkpointed: start.feed_records_after,
            flush: None,
            is_copied: false,
            checkpoint_us: 0,
            replay_us: 0,
            max_replay_us: context.config.group.max_replay_us(),
            stop_us: None,
            stop_limit_us: micros(stop_limit) / 4 * 3,
            changes,
            has_snapshots: None,
        })
    }

    /// The state has saved a checkpoint at `index`, with these timers.
    pub(super) fn continue_from(&mut self, index: Index, timers: &mut Timers) {
        (self.checkpointed, self.is_copied) = (index, false);
        self.begin_interval();
        if let Some(changes) = &mut self.changes {
            changes.last = index;
            timers.begin_changes();
        }
    }

    fn begin_interval(&mut self) {
        self.replay_us = 0;
        if let Some(changes) = &mut self.changes {
            changes.bytes = 0;
            changes.buffer = Vec::new();
        }
    }

    /// A batch took this long. A batch that is too quick for the clock counts too.
    pub(super) fn count_batch(&mut self, took_us: u64) {
        self.replay_us += took_us.max(1);
    }

    pub(super) fn notice_stop(&mut self, now_us: u64) {
        self.stop_us.get_or_insert(now_us);
    }

    /// The time of the last checkpoint, with its flush.
    fn cost_us(&self) -> u64 {
        self.checkpoint_us + self.flush.as_ref().map_or(0, |it| it.took_us())
    }

    /// Whether an interim checkpoint is due.
    pub(super) fn is_due(&self) -> bool {
        self.replay_us > self.max_replay_us.max(ENTRIES_SHARE * self.cost_us())
            || self
                .changes
                .as_ref()
                .is_some_and(|it| it.bytes >= MAX_CHANGES_BYTES)
    }

    /// Many groups may wait for a thread, and all have to end within the limit of the shutdown.
    fn is_due_at_stop(&self, now_us: u64) -> bool {
        let spent_us = now_us.saturating_sub(self.stop_us.unwrap_or(now_us));
        self.max_replay_us < u64::MAX && spent_us + self.cost_us() < self.stop_limit_us
    }

    /// Whether the state implements `snapshot`; `None` until this process has called the method.
    pub(super) fn has_snapshots(&self) -> Option<bool> {
        self.has_snapshots
    }

    pub(super) fn note_snapshots(&mut self, has_snapshots: bool) {
        self.has_snapshots = Some(has_snapshots);
    }

    pub(super) fn note_copy(&mut self) {
        self.is_copied = true;
    }

    /// Counts the time of a commit towards the next replay.
    pub(super) fn count_commit(&mut self, took_us: u64) {
        self.replay_us += took_us;
    }

    /// Ends the transaction of the entries that were just applied, whose feed records are not
    /// written yet. Returns the time at which the call of the machine began, if the state saves
    /// changes.
    pub(super) fn save_changes(
        &mut self,
        shared: &Shared,
        state: &mut State,
    ) -> Result<Option<u64>, Fault> {
        let Some(changes) = &mut self.changes else {
            return Ok(None);
        };
        let last = state.applied();
        let span = Span {
            after: std::mem::replace(&mut changes.last, last),
            last,
            stamp: state.stamp(),
            effective_version: shared.apply.versions.effective(),
        };
        let effects = state.effects_mut();
        let mut feed_records = effects.feed.unwritten_feed_records();
        feed_records.split_through(span.after);
        span.encode(&mut effects.timers, feed_records, &mut changes.buffer);
        changes.bytes += changes.buffer.len();
        let begin_us = shared.clock.now_us();
        state.call("save_changes", |machine| {
            (machine.durable()).map_or(Ok(()), |it| it.save_changes(last, &changes.buffer))
        })?;
        Ok(Some(begin_us))
    }

    /// Lets the state store a checkpoint. The feed records of its entries have to be durable.
    pub(super) fn save_checkpoint(
        &mut self,
        shared: &Shared,
        state: &mut State,
    ) -> Result<Option<Arc<SharedFlush>>, Fault> {
        debug_assert!(
            !state.effects().feed.has_feed_records(),
            "notes are unwritten"
        );
        self.finish_flush(shared)?;
        let (index, version) = (state.applied(), shared.apply.versions.effective());
        let begin_us = shared.clock.now_us();
        let checkpoint = Checkpoint::new(index, state.stamp(), version, &state.effects().timers);
        let flush = state.call("save_checkpoint", |machine| {
            (machine.durable()).map_or(Ok(None), |it| it.save_checkpoint(checkpoint))
        })?;
        self.continue_from(index, &mut state.effects_mut().timers);
        self.checkpoint_us = shared.clock.now_us().saturating_sub(begin_us);
        self.flush = flush.map(|flush| SharedFlush::new(index, flush));
        Ok(self.flush.clone())
    }

    fn finish_flush(&mut self, shared: &Shared) -> Result<(), Fault> {
        let finished = self.flush.take().map(|flush| flush.finish(&shared.clock));
        finished.unwrap_or(Ok(())).map_err(Fault::StateMachine)
    }

    #[cold]
    pub(super) fn save_interim_checkpoint(
        &mut self,
        shared: &Shared,
        state: &mut State,
    ) -> Result<(), Fault> {
        let begin_us = shared.clock.now_us();
        if feed_records::save(shared, state, true).is_ok()
            && let Some(flush) = self.save_checkpoint(shared, state)?
        {
            shared.handoff.send(Job::Flush(flush));
        }
        shared.call_ended(MachineCall::Snapshot, state.applied(), begin_us);
        // With the flush of the feed records.
        self.checkpoint_us = shared.clock.now_us().saturating_sub(begin_us);
        self.begin_interval(); // Also if the feed records have failed.
        Ok(())
    }

    /// Saves a checkpoint at a shutdown, so that the next start applies nothing again. Waits for
    /// the flush.
    pub(super) fn save_last_checkpoint(
        &mut self,
        shared: &Shared,
        state: &mut State,
        can_capture: bool,
    ) -> Result<(), Fault> {
        if !self.is_due_at_stop(shared.clock.now_us()) {
            return Ok(());
        }
        // A state machine may rely on its last checkpoint while it writes a snapshot.
        let is_copying = self.is_copied && shared.handoff.is_taking();
        let is_wanted = self.checkpointed < state.applied() && can_capture && !is_copying;
        if is_wanted && feed_records::save(shared, state, true).is_ok() {
            self.save_checkpoint(shared, state)?;
        }
        self.finish_flush(shared)
    }
}
