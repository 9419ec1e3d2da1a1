//! Tells a state on disk when to save: the changes of each batch, if it keeps those, and
//! checkpoints.
//!
//! A checkpoint that is due like a snapshot gets a mark, by which the log is compacted
//! (`snapshots.rs`). An *interim* checkpoint only shortens the next start, and leaves the log to
//! followers and subscribers. One is saved when a replay would take too long, and at a shutdown.

use std::sync::Arc;

use storage::Dir;

use crate::error::{Fault, ShutdownError};
use crate::flow::apply::{Apply, here, machine_fault};
use crate::flow::context::{Context, StartState};
use crate::flow::handoff::Job;
use crate::flow::handoff::flush::SharedFlush;
use crate::flow::shared::Stop;
use crate::flow::shared::slow_calls::MachineCall;
use crate::state_machine::call::attempt;
use crate::state_machine::changes::Span;
use crate::state_machine::timers::Timers;
use crate::state_machine::{Checkpoint, EntryStamp};
use crate::types::Index;
use crate::util::clock::micros;

/// Entries get at least so many times the time of an interim checkpoint.
const ENTRIES_SHARE: u64 = 9;
/// A start reads all stored changes into memory, so a checkpoint replaces them after so many bytes.
const MAX_CHANGES_BYTES: usize = 64 << 20;

pub(super) struct OnDisk {
    /// The index of the last checkpoint, and its flush.
    checkpointed: Index,
    flush: Option<Arc<SharedFlush>>,
    /// A snapshot with the state has followed it.
    pub(super) is_copied: bool,
    /// How long it has held up the entries.
    checkpoint_us: u64,
    /// How long the entries after it took.
    replay_us: u64,
    max_replay_us: u64,
    /// When the stage has noticed the shutdown, and how much of it a checkpoint may use.
    stop_us: Option<u64>,
    stop_limit_us: u64,
    changes: Option<SavedChanges>,
    /// Whether the state implements `snapshot`; `None` until this process has called the method.
    pub(super) has_snapshots: Option<bool>,
}

struct SavedChanges {
    last: Index,
    /// Their length since the checkpoint, without the part of `Sessions`.
    bytes: usize,
    buffer: Vec<u8>,
}

impl OnDisk {
    pub(super) fn new<D: Dir>(context: &Context<'_, D>, start: &mut StartState) -> Box<Self> {
        let stop_limit = ShutdownError::limit(context.config.group.proposal_timeout);
        let changes = start.saves_changes.then(|| {
            start.timers.begin_changes();
            let has_stored = start.notes_after < start.meta.index;
            SavedChanges {
                last: start.meta.index,
                // Otherwise those of many short runs would pile up.
                bytes: if has_stored { MAX_CHANGES_BYTES } else { 0 },
                buffer: Vec::new(),
            }
        });
        Box::new(Self {
            checkpointed: start.notes_after,
            flush: None,
            is_copied: false,
            checkpoint_us: 0,
            replay_us: 0,
            max_replay_us: context.options.max_replay_us(),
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

    /// A batch took this long. One that is too quick for the clock counts too.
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

    fn is_due(&self) -> bool {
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
}

impl Apply {
    pub(crate) fn is_durable(&self) -> bool {
        self.on_disk.is_some()
    }

    fn stamp(&self) -> EntryStamp {
        let (term, time_us) = (self.term, self.time_us);
        EntryStamp { term, time_us }
    }

    /// Ends the transaction of the entries that were just applied. Their notes are not written yet.
    pub(super) fn save_changes(&mut self) -> Result<(), Fault> {
        let (last, stamp) = (self.applied, self.stamp());
        let Some(changes) = self.on_disk.as_mut().and_then(|it| it.changes.as_mut()) else {
            return Ok(());
        };
        let span = Span {
            after: std::mem::replace(&mut changes.last, last),
            last,
            stamp,
            version_in_force: self.shared.versions.in_force(),
        };
        let mut notes = self.effects.feed.unwritten_notes();
        notes.split_through(span.after);
        span.encode(&mut self.effects.timers, notes, &mut changes.buffer);
        changes.bytes += changes.buffer.len();
        let (machine, begin_us) = (here(&mut self.machine), self.shared.clock.now_us());
        attempt(|| {
            machine
                .durable()
                .map_or(Ok(()), |it| it.save_changes(last, &changes.buffer))
        })
        .map_err(|failure| machine_fault("save_changes", last, failure))?;
        self.count_commit(begin_us);
        Ok(())
    }

    /// Accounts for a call that each batch costs, however short the batch is.
    pub(super) fn count_commit(&mut self, begin_us: u64) {
        let took_us = self.shared.clock.now_us().saturating_sub(begin_us);
        if let Some(on_disk) = &mut self.on_disk {
            on_disk.replay_us += took_us;
        }
        self.budget.count_commit(took_us);
        (self.shared).call_ended(MachineCall::Apply, self.applied, begin_us);
    }

    /// Lets a state on disk store a checkpoint. The notes of its entries have to be durable.
    pub(super) fn save_checkpoint(&mut self) -> Result<Option<Arc<SharedFlush>>, Fault> {
        self.finish_flush()?;
        let (index, stamp) = (self.applied, self.stamp());
        let Some(on_disk) = &mut self.on_disk else {
            return Ok(None);
        };
        let (version, begin_us) = (self.shared.versions.in_force(), self.shared.clock.now_us());
        let checkpoint = Checkpoint::new(index, stamp, version, &self.effects.timers);
        let machine = here(&mut self.machine);
        let flush =
            attempt(|| (machine.durable()).map_or(Ok(None), |it| it.save_checkpoint(checkpoint)))
                .map_err(|failure| machine_fault("save_checkpoint", index, failure))?;
        on_disk.continue_from(index, &mut self.effects.timers);
        on_disk.checkpoint_us = self.shared.clock.now_us().saturating_sub(begin_us);
        on_disk.flush = flush.map(|flush| SharedFlush::new(index, flush));
        Ok(on_disk.flush.clone())
    }

    fn finish_flush(&mut self) -> Result<(), Fault> {
        let flush = self.on_disk.as_mut().and_then(|it| it.flush.take());
        flush.map_or(Ok(()), |it| {
            it.finish(&self.shared.clock).map_err(Fault::StateMachine)
        })
    }

    pub(super) fn is_interim_checkpoint_due(&self) -> bool {
        self.on_disk.as_ref().is_some_and(|it| it.is_due())
            && !self.shared.handoff.is_busy()
            && !self.shared.is_stopping()
            && self.can_capture()
    }

    #[cold]
    pub(super) fn save_interim_checkpoint(&mut self) -> Result<(), Fault> {
        let begin_us = self.shared.clock.now_us();
        if let Some(flush) = self.save_notes_and_checkpoint()? {
            self.shared.handoff.send(Job::Flush(flush));
        }
        self.shared
            .call_ended(MachineCall::Snapshot, self.applied, begin_us);
        if let Some(on_disk) = &mut self.on_disk {
            // With the flush of the notes.
            on_disk.checkpoint_us = self.shared.clock.now_us().saturating_sub(begin_us);
            on_disk.begin_interval(); // Also if the notes have failed.
        }
        Ok(())
    }

    /// Saves a checkpoint at a shutdown, so that the next start applies nothing again. Waits for
    /// its flush.
    pub(crate) fn close_durable_state(&mut self) {
        if let Err(fault) = self.save_last_checkpoint() {
            self.shared.fail(fault);
        }
    }

    fn save_last_checkpoint(&mut self) -> Result<(), Fault> {
        let (Some(on_disk), Some(_), Stop::Drain) =
            (&self.on_disk, &self.machine, self.shared.stop())
        else {
            return Ok(());
        };
        if !on_disk.is_due_at_stop(self.shared.clock.now_us()) {
            return Ok(());
        }
        // A state machine may rely on its last checkpoint while it writes a snapshot.
        let is_copying = on_disk.is_copied && self.shared.handoff.is_taking();
        if on_disk.checkpointed < self.applied && self.can_capture() && !is_copying {
            self.save_notes_and_checkpoint()?;
        }
        self.finish_flush()
    }

    fn save_notes_and_checkpoint(&mut self) -> Result<Option<Arc<SharedFlush>>, Fault> {
        if let Err(error) = self.save_notes(true) {
            let ((node, group), index) = (self.shared.ids(), self.applied);
            tracing::warn!(node, group, index, "snapshot failed: {error}");
            return Ok(None);
        }
        self.save_checkpoint()
    }
}
