//! Captures the state for the background worker, which writes the snapshot. The trigger
//! (`snapshot_trigger.rs`) says when; `on_disk.rs` and `interim.rs` add checkpoints and interim
//! snapshots.
//!
//! A state on disk without `snapshot` has to keep its log for the peers, and only a call shows
//! whether the method exists. So the first checkpoint of each process with peers makes a *trial*:
//! an ordinary capture, which the background worker aborts at the first byte.

use std::io;
use std::sync::Arc;

use storage::{Dir, SnapshotMeta};

use crate::error::Fault;
use crate::flow::apply::feed_records::{self, FeedRecordWriter};
use crate::flow::apply::interim::InterimSchedule;
use crate::flow::apply::on_disk::OnDisk;
use crate::flow::apply::snapshot_trigger::SnapshotTrigger;
use crate::flow::apply::state::State;
use crate::flow::links::context::{Context, StartState};
use crate::flow::links::handoff::{Call, Capture, Handoff, Job, Purpose};
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::failures::Work;
use crate::flow::links::shared::identity::NodeIdentity;
use crate::flow::links::shared::report::Report;
use crate::flow::links::shared::slow_calls::MachineCall;
use crate::life_cycle::published::PublishedLifeCycle;
use crate::request::failure::Failure;
use crate::request::token::Token;
use crate::state_machine::CapturedState;
use crate::state_machine::preamble::Preamble;
use crate::types::Index;

pub(super) struct Snapshotter {
    trigger: SnapshotTrigger,
    on_disk: Option<Box<OnDisk>>,
    /// Set for a state in memory with `Builder::quick_restart`.
    interim: Option<Box<InterimSchedule>>,
}

/// Whether the term, the members and the feed records for a snapshot of the applied state are
/// available. A node that joins learns the members from the entry that adds the node.
pub(super) fn can_capture(
    life_cycle: &PublishedLifeCycle,
    state: &State,
    feed_records: &FeedRecordWriter,
) -> bool {
    let (flags, applied) = (life_cycle.flags(), state.applied());
    let is_early = applied > 0 && flags.is_tentative;
    let is_own_list = state.membership().index == 0 && (is_early || flags.has_later_members);
    (state.stamp().term > 0 || applied == 0)
        && !state.membership().members().is_empty()
        && !is_own_list
        && applied == state.contained()
        && !feed_records.are_refused()
}

impl Snapshotter {
    pub(super) fn new<D: Dir>(
        context: &Context<'_, D>,
        start: &mut StartState,
        is_durable: bool,
    ) -> Self {
        let on_disk = is_durable.then(|| OnDisk::new(context, start));
        let (state, config) = (&start.meta, context.config);
        let newest = (context.recovered.snapshot.as_ref()).map_or(0, |(id, _)| id.index);
        // A state whose last entry has no known term cannot be captured, so that state does not
        // count as new.
        let last = if state.term == 0 { state.index } else { newest };
        let mut trigger =
            SnapshotTrigger::new(config, last, context.clock.now_us(), context.nonce >> 1);
        trigger.stagger(&state.membership, config.host.id);
        if is_durable {
            // These entries are not applied again, and still fill the log.
            let reader = context.log.reader();
            let bytes_after = |index: Index| reader.used_bytes_from(index + 1);
            trigger.applied(bytes_after(newest).saturating_sub(bytes_after(state.index)));
        }
        if start.owes_checkpoint {
            trigger.supersede_soon();
        }
        let interim = (context.config.group.quick_restart && !is_durable)
            .then(|| InterimSchedule::new(context, |interval| trigger.lead_of(interval)));
        Self {
            trigger,
            on_disk,
            interim,
        }
    }

    pub(super) fn is_durable(&self) -> bool {
        self.on_disk.is_some()
    }

    pub(super) fn on_disk(&mut self) -> Option<&mut OnDisk> {
        self.on_disk.as_deref_mut()
    }

    pub(super) fn count_bytes(&mut self, bytes: u64) {
        self.trigger.applied(bytes);
    }

    pub(super) fn count_batch(&mut self, took_us: u64) {
        if let Some(on_disk) = &mut self.on_disk {
            on_disk.count_batch(took_us);
        } else if let Some(interim) = &mut self.interim {
            interim.count_batch(took_us);
        }
    }

    /// A snapshot has replaced the state.
    pub(super) fn restored(&mut self, identity: &NodeIdentity, state: &mut State, now_us: u64) {
        self.trigger.captured(state.applied(), now_us);
        self.trigger.stagger(state.membership(), identity.id);
        if let Some(on_disk) = &mut self.on_disk {
            on_disk.continue_from(state.applied(), &mut state.effects_mut().timers);
            self.trigger.supersede_soon();
        }
        if let Some(interim) = &mut self.interim {
            interim.restored();
        }
    }

    pub(super) fn deadline_us(
        &self,
        shared: &Shared,
        state: &State,
        feed_records: &FeedRecordWriter,
    ) -> u64 {
        // Without the machine, term or members no snapshot can be taken, however overdue.
        if shared.handoff.is_busy()
            || !state.has_machine()
            || !can_capture(&shared.life_cycle, state, feed_records)
        {
            u64::MAX
        } else {
            let regular_us = self.trigger.deadline_us(state.applied());
            regular_us.min(self.interim_due_us(shared, state))
        }
    }

    fn interim_due_us(&self, shared: &Shared, state: &State) -> u64 {
        let interim = (self.interim.as_ref()).filter(|_| !self.trigger.is_disabled());
        interim.map_or(u64::MAX, |it| it.due_us(shared, state.applied()))
    }

    /// Captures the state when a snapshot or a checkpoint is due or requested.
    pub(super) fn poll(
        &mut self,
        shared: &Shared,
        state: &mut State,
        feed_records: &FeedRecordWriter,
        now_us: u64,
    ) -> Result<usize, Fault> {
        let (handoff, mut work) = (&shared.handoff, 0);
        self.note_end_of_snapshot(shared);
        while let Some(call) = handoff.next_call() {
            work += 1;
            if shared.requests.table.is_open(call.caller) {
                shared.requests.table.clear_deadline(call.caller);
                self.answer(shared, state, feed_records, call, now_us)?;
            }
        }
        if !can_capture(&shared.life_cycle, state, feed_records) {
            return Ok(work);
        }
        let mut is_due = self.trigger.is_due(state.applied(), now_us) && !handoff.is_busy();
        if is_due
            && let end_us = shared.report.failures.pause_end_us()
            && now_us < end_us
        {
            self.trigger.postpone(end_us);
            is_due = false;
        }
        if is_due || handoff.is_wanted() {
            self.capture(shared, state, Purpose::Regular, now_us, None)?;
        } else if let Some(on_disk) = &mut self.on_disk
            && on_disk.is_due()
            && !handoff.is_busy()
            && !shared.is_stopping()
        {
            on_disk.save_interim_checkpoint(shared, state)?;
        } else if self.interim_due_us(shared, state) <= now_us {
            let may_begin = (self.interim.as_mut()).is_some_and(|it| it.attempt(shared, now_us));
            // A failed snapshot has retries of its own.
            if may_begin && !last_snapshot_failed(&shared.report) {
                self.capture(shared, state, Purpose::Interim, now_us, None)?;
            }
        } else {
            return Ok(work);
        }
        Ok(work + 1)
    }

    fn note_end_of_snapshot(&mut self, shared: &Shared) {
        if let Some(interim) = &mut self.interim {
            interim.note_end_of_snapshot(shared);
        }
    }

    /// Whether a shutdown has to delay its capture: there is one snapshot at a time.
    pub(super) fn awaits_writer(&self, handoff: &Handoff) -> bool {
        self.interim.is_some() && handoff.is_taking()
    }

    /// Captures a state in memory at a shutdown, so that the next start applies nothing again.
    pub(super) fn capture_last(&mut self, shared: &Shared, state: &mut State) -> Result<(), Fault> {
        self.note_end_of_snapshot(shared);
        let is_wanted = (self.interim.as_ref()).is_some_and(|it| it.wants_last(shared));
        if is_wanted && !self.trigger.is_disabled() {
            self.capture(shared, state, Purpose::Last, shared.clock.now_us(), None)?;
        }
        Ok(())
    }

    /// Captures the state for a caller, or answers with the reason why not.
    fn answer(
        &mut self,
        shared: &Shared,
        state: &mut State,
        feed_records: &FeedRecordWriter,
        call: Call,
        now_us: u64,
    ) -> Result<(), Fault> {
        let may_lack_state = call.needs_state && self.is_durable();
        let outcome = if shared.handoff.is_taking() {
            Err(Failure::SnapshotRunning)
        } else if !can_capture(&shared.life_cycle, state, feed_records) {
            let why = if feed_records.are_refused() {
                "the disk refuses the notes of the feed: make room, and try again".to_owned()
            } else if state.membership().members().is_empty() {
                "no leader has added this node to the group yet: try again".to_owned()
            } else {
                let index = state.contained();
                format!(
                    "the log has not reached index {index} yet, which the state machine has applied: try again"
                )
            };
            let error = io::Error::new(io::ErrorKind::ResourceBusy, why);
            Err(Failure::SnapshotFailed(Arc::new(error)))
        } else if self.trigger.has_new_entries(state.applied())
            || last_snapshot_failed(&shared.report)
            || may_lack_state
        {
            return self.capture(shared, state, Purpose::Regular, now_us, Some(call));
        } else {
            Ok(state.applied())
        };
        shared.requests.table.complete(call.caller, outcome, &[]);
        Ok(())
    }

    /// Captures the state, or only a checkpoint if a checkpoint suffices, for the background
    /// worker.
    pub(super) fn capture(
        &mut self,
        shared: &Shared,
        state: &mut State,
        purpose: Purpose,
        now_us: u64,
        call: Option<Call>,
    ) -> Result<(), Fault> {
        self.note_end_of_snapshot(shared);
        let (is_durable, index) = (self.is_durable(), state.applied());
        let is_needed = call.is_some_and(|call| call.needs_state) || shared.handoff.wants_state();
        let (mut caller, begin_us) = (call.map(|call| call.caller), shared.clock.now_us());
        if let Err(error) = feed_records::save(shared, state, is_durable) {
            self.trigger.captured(index, now_us);
            give_up(shared, Work::Take, index, caller, io::Error::other(error));
            return Ok(());
        }
        // So a state on disk is durable at least up to each snapshot of this node.
        let flush = match &mut self.on_disk {
            Some(on_disk) => on_disk.save_checkpoint(shared, state)?,
            None => None,
        };
        let mut captured = Ok(None);
        if is_needed || !is_durable {
            captured = self.call_snapshot(state)?.map(Some);
        }
        let is_for_peers = is_durable && shared.report.has_peers();
        let mut trial = None;
        if is_for_peers && self.has_snapshots().is_none() {
            match self.call_snapshot(state)? {
                Ok(captured) => trial = Some(captured),
                Err(error) if is_unsupported(&error) => {}
                Err(error) => shared.report_failed_trial(index, &error),
            }
        }
        let keeps_log = is_for_peers && self.has_snapshots() == Some(false);
        if keeps_log {
            report_growth(shared, index);
        }
        shared.call_ended(MachineCall::Snapshot, index, begin_us);
        let captured = captured.unwrap_or_else(|error| {
            self.capture_failed(shared, index, now_us, caller.take(), error);
            None
        });
        if captured.is_none() && !is_durable {
            return Ok(());
        }
        if purpose == Purpose::Regular {
            self.trigger.captured(index, now_us);
        }
        if let Some(interim) = &mut self.interim {
            interim.captured(begin_us, shared.clock.now_us());
        }
        if let Some(on_disk) = &mut self.on_disk {
            if captured.is_some() || trial.is_some() {
                on_disk.note_copy();
            }
            if captured.is_some() {
                self.trigger.supersede_soon();
            }
        }
        let meta = SnapshotMeta {
            index,
            term: state.stamp().term,
            time_us: state.stamp().time_us,
            membership: state.membership().clone(),
            machine: shared.identity.machine,
        };
        let effects = state.effects_mut();
        let preamble = || Preamble::new(shared.apply.versions.effective(), &effects.timers);
        let capture = Box::new(Capture {
            meta,
            purpose,
            flush,
            feed_records: effects.feed.take_flush(),
            state: captured.map(|captured| (preamble(), captured)),
            keeps_log,
            trial,
            caller,
        });
        match &shared.interim {
            Some(interim) if purpose == Purpose::Last => interim.send_last(Some(capture)),
            _ => shared.handoff.send(Job::Take(capture)),
        }
        Ok(())
    }

    fn has_snapshots(&self) -> Option<bool> {
        self.on_disk.as_ref()?.has_snapshots()
    }

    /// Lets the state machine capture its state. Only a panic stops the group.
    fn call_snapshot(&mut self, state: &mut State) -> Result<io::Result<CapturedState>, Fault> {
        let captured = state.guard("snapshot", |machine| machine.snapshot())?;
        if let Some(on_disk) = &mut self.on_disk {
            on_disk.note_snapshots(!captured.as_ref().is_err_and(is_unsupported));
        }
        Ok(captured)
    }

    fn capture_failed(
        &mut self,
        shared: &Shared,
        index: Index,
        now_us: u64,
        caller: Option<Token>,
        error: io::Error,
    ) {
        if self.is_durable() {
            let (node, group) = shared.ids();
            tracing::warn!(node, group, index, "snapshot failed: {error}");
            return give_up(shared, Work::Copy, index, caller, error);
        }
        if !is_unsupported(&error) {
            self.trigger.captured(index, now_us);
        } else if self.trigger.disable() {
            warn_of_growth(shared);
        }
        give_up(shared, Work::Take, index, caller, error);
    }
}

/// Whether the state that was captured last is in no snapshot.
fn last_snapshot_failed(report: &Report) -> bool {
    report.failures.has(Work::Take)
}

/// Raises the alarm of a state on disk that has to keep its log for the peers.
fn report_growth(shared: &Shared, index: Index) {
    if !last_snapshot_failed(&shared.report) {
        warn_of_growth(shared);
    }
    let why = "the state machine takes no snapshots, so the log keeps growing";
    shared.report.failures.add_unsupported(index, &why);
}

fn warn_of_growth(shared: &Shared) {
    let (node, group) = shared.ids();
    let first = shared.watermarks.first.get();
    tracing::warn!(
        node,
        group,
        first,
        "log keeps growing: the state machine takes no snapshots (StateMachine::snapshot), so all entries are kept"
    );
}

/// Reports a failed capture to the status and to the callers that wait for the snapshot.
fn give_up(shared: &Shared, work: Work, index: Index, caller: Option<Token>, error: io::Error) {
    if caller.is_none() && shared.report.snapshots().damage.is_some() {
        let (node, group) = shared.ids();
        tracing::warn!(
            node,
            group,
            "no snapshot can supersede the damage on disk ({error}); {}",
            shared.report.advice_on_damage()
        );
    }
    shared.handoff.unwant();
    shared.end_want_of_state();
    if work == Work::Take && is_unsupported(&error) {
        shared.report.failures.add_unsupported(index, &error);
    } else {
        shared.report_failure(work, index, &error);
    }
    if let Some(caller) = caller {
        let failed = Err(Failure::SnapshotFailed(Arc::new(error)));
        shared.requests.table.complete(caller, failed, &[]);
    }
}

fn is_unsupported(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported
}
