//! Snapshots on the apply stage: captures the state for the background worker, which writes it, and
//! lends it the state machine when a snapshot replaces the state.
//!
//! A state on disk without `snapshot` has to keep its log for the peers, and only a call shows
//! whether the method exists. So the first checkpoint of each process with peers makes a *trial*:
//! an ordinary capture, which the background worker ends at its first byte.

use std::io;
use std::sync::Arc;

use storage::SnapshotMeta;

use crate::error::Fault;
use crate::flow::apply::{Apply, guard, here};
use crate::flow::handoff::{Call, Capture, Job, Purpose, Returned};
use crate::flow::rings::ApplyEvent;
use crate::flow::shared::Stop;
use crate::flow::shared::failures::Work;
use crate::flow::shared::slow_calls::MachineCall;
use crate::request::failure::Failure;
use crate::request::token::Token;
use crate::state_machine::CapturedState;
use crate::state_machine::preamble::Preamble;
use crate::types::Index;
use crate::wire::level::Level;

impl Apply {
    /// The index of the snapshot that replaces the state, if the state is behind it.
    pub(super) fn next_restore(&self) -> Option<Index> {
        let restore = self.shared.watermarks.restore.get();
        (restore > self.applied).then_some(restore)
    }

    /// Whether a snapshot of the applied state can be given its term and its members. A node that
    /// joins learns the members from the entry that adds it.
    pub(super) fn can_capture(&self) -> bool {
        let flags = self.shared.life_cycle.flags();
        let is_early = || self.applied > 0 && flags.is_tentative;
        let is_own_list = self.membership.index == 0 && (is_early() || flags.has_later_members);
        (self.term > 0 || self.applied == 0)
            && !self.membership.members().is_empty()
            && !is_own_list
            && self.applied >= self.replays_to
            && self.notes_wait.is_none()
    }

    /// Hands the machine to the background worker when a snapshot replaces its state, and takes it
    /// back.
    pub(super) fn restore(&mut self, now_us: u64) -> Result<usize, Fault> {
        if let Some(snapshot) = self.next_restore()
            && self.shared.stop() == Stop::No
            && self.machine.is_some()
        {
            // A node that installs a snapshot no longer leads. The event that says so may still be
            // in the ring.
            if let Some(term) = self.shared.machine_term() {
                self.notify_leadership(ApplyEvent::LeaderStop { term })?;
            }
            if !self.exclude_readers(snapshot, now_us) {
                return Ok(0);
            }
            self.is_published = false;
            let machine = self.machine.take().expect("it was there above");
            self.shared.handoff.send(Job::Restore(machine));
            return Ok(1);
        }
        let Some(Returned { machine, outcome }) = self.shared.handoff.take_machine() else {
            return Ok(0);
        };
        let (node, group) = self.shared.ids();
        let (state, timers) = match outcome {
            Ok(state) => state,
            Err(why) if self.shared.stop() != Stop::No => {
                // Expected: a node that stops reads no snapshot to its end. The state is not used
                // any more.
                tracing::info!(
                    node,
                    group,
                    "restore given up, the group is stopping: {why}"
                );
                drop(machine);
                return Ok(1);
            }
            Err(why) => {
                self.machine = Some(machine);
                return Err(why.into());
            }
        };
        self.shared
            .versions
            .set_in_force(machine.version_in_force());
        self.machine = Some(machine);
        let (index, term) = (state.index, state.term);
        tracing::info!(node, group, index, term, "snapshot restored");
        (self.applied, self.term, self.time_us) = (index, term, state.time_us);
        self.membership = Arc::new(state.membership);
        (self.gap, self.replays_to) = (None, 0);
        self.effects.timers = timers;
        self.effects.feed.skip_through(index);
        self.notes_wait = None;
        self.digests.outputs_after = index;
        self.trigger.captured(index, now_us);
        self.trigger.stagger(&self.membership, node.into());
        if let Some(on_disk) = &mut self.on_disk {
            on_disk.continue_from(index, &mut self.effects.timers);
            self.trigger.supersede_soon();
        }
        if let Some(interim) = &mut self.interim {
            interim.restored();
        }
        // Requests sent to leaders of these terms may be in the snapshot or not: their replies are
        // lost.
        self.shared.table.leave_to_snapshot(term);
        self.publish_view()?;
        self.watermarks.set_applied(index);
        self.shared.report.snapshots().restored += 1;
        self.consensus.wake();
        Ok(1)
    }

    /// Captures the state when a snapshot is due or requested.
    pub(super) fn snapshots(&mut self, now_us: u64) -> Result<usize, Fault> {
        let shared = self.shared.clone();
        let mut work = 0;
        self.note_end_of_snapshot();
        while let Some(call) = shared.handoff.next_call() {
            work += 1;
            if shared.table.is_open(call.caller) {
                shared.table.lift_limit(call.caller);
                self.snapshot_for(call, now_us)?;
            }
        }
        let is_due = self.trigger.is_due(self.applied, now_us) && !shared.handoff.is_busy();
        if self.can_capture() && (is_due || shared.handoff.is_wanted()) {
            self.capture(now_us, None)?;
            work += 1;
        } else if self.is_interim_checkpoint_due() {
            self.save_interim_checkpoint()?;
            work += 1;
        } else if self.interim_due_us() <= now_us && self.can_capture() {
            self.take_interim_snapshot(now_us)?;
            work += 1;
        }
        Ok(work)
    }

    /// Whether the state that was captured last is in no snapshot.
    pub(super) fn last_snapshot_failed(&self) -> bool {
        self.shared.report.failures.has(Work::Take)
    }

    /// Captures the state for a caller, or answers with the reason why not.
    fn snapshot_for(&mut self, call: Call, now_us: u64) -> Result<(), Fault> {
        let may_lack_state = call.needs_state && self.is_durable();
        let outcome = if self.shared.handoff.is_taking() {
            Err(Failure::SnapshotRunning)
        } else if !self.can_capture() {
            let error = io::Error::new(
                io::ErrorKind::ResourceBusy,
                if self.notes_wait.is_some() {
                    "the disk refuses the notes of the feed: make room, and try again".to_owned()
                } else if self.membership.members().is_empty() {
                    "no leader has added this node to the group yet: try again".to_owned()
                } else {
                    format!(
                        "the log has not reached index {} yet, which the state machine has applied: try again",
                        self.applied.max(self.replays_to)
                    )
                },
            );
            Err(Failure::SnapshotFailed(Arc::new(error)))
        } else if self.trigger.has_new_entries(self.applied)
            || self.last_snapshot_failed()
            || may_lack_state
        {
            return self.capture(now_us, Some(call));
        } else {
            Ok(self.applied)
        };
        self.shared.table.complete(call.caller, outcome, &[]);
        Ok(())
    }

    /// Captures the state, or only a checkpoint if that suffices, and hands it to the background
    /// worker.
    pub(super) fn capture(&mut self, now_us: u64, call: Option<Call>) -> Result<(), Fault> {
        self.capture_for(Purpose::Regular, now_us, call)
    }

    pub(super) fn capture_for(
        &mut self,
        purpose: Purpose,
        now_us: u64,
        call: Option<Call>,
    ) -> Result<(), Fault> {
        self.note_end_of_snapshot();
        let is_durable = self.is_durable();
        let is_needed =
            call.is_some_and(|call| call.needs_state) || self.shared.handoff.wants_state();
        let (mut caller, begin_us) = (call.map(|call| call.caller), self.shared.clock.now_us());
        if let Err(error) = self.save_notes(is_durable) {
            let ((node, group), index) = (self.shared.ids(), self.applied);
            tracing::warn!(node, group, index, "snapshot failed: {error}");
            self.trigger.captured(index, now_us);
            self.give_up_snapshot(Work::Take, caller, io::Error::other(error));
            return Ok(());
        }
        // So a state on disk is durable at least up to each snapshot of this node.
        let flush = self.save_checkpoint()?;
        let mut captured = Ok(None);
        if is_needed || !is_durable {
            captured = match self.check_level_of_snapshot() {
                Ok(()) => self.call_snapshot()?.map(Some),
                Err(error) => Err(error),
            };
        }
        let trial = self.capture_trial()?;
        let keeps_log = self.keeps_log_for_peers();
        self.shared
            .call_ended(MachineCall::Snapshot, self.applied, begin_us);
        let state = captured.unwrap_or_else(|error| {
            self.capture_failed(now_us, caller.take(), error);
            None
        });
        if state.is_none() && !is_durable {
            return Ok(());
        }
        if purpose == Purpose::Regular {
            self.trigger.captured(self.applied, now_us);
        }
        if let Some(interim) = &mut self.interim {
            interim.captured(begin_us, self.shared.clock.now_us());
        }
        if let Some(on_disk) = &mut self.on_disk {
            on_disk.is_copied = state.is_some() || trial.is_some();
            if state.is_some() {
                self.trigger.supersede_soon();
            }
        }
        let meta = SnapshotMeta {
            index: self.applied,
            term: self.term,
            time_us: self.time_us,
            membership: (*self.membership).clone(),
            machine: self.shared.machine,
        };
        let preamble = || Preamble::new(self.shared.versions.in_force(), &self.effects.timers);
        let capture = Box::new(Capture {
            meta,
            purpose,
            flush,
            notes: self.effects.feed.take_flush(),
            state: state.map(|state| (preamble(), state)),
            keeps_log,
            trial,
            caller,
        });
        match &self.shared.interim {
            Some(interim) if purpose == Purpose::Last => interim.send_last(Some(capture)),
            _ => self.shared.handoff.send(Job::Take(capture)),
        }
        Ok(())
    }

    /// Lets the state machine capture its state. Only a panic stops the group.
    fn call_snapshot(&mut self) -> Result<io::Result<CapturedState>, Fault> {
        let machine = here(&mut self.machine);
        let captured = guard("snapshot", self.applied, || machine.snapshot())?;
        if let Some(on_disk) = &mut self.on_disk {
            on_disk.has_snapshots = Some(!captured.as_ref().is_err_and(is_unsupported));
        }
        Ok(captured)
    }

    /// Captures the state for the trial, if one is due.
    fn capture_trial(&mut self) -> Result<Option<CapturedState>, Fault> {
        let is_unknown = (self.on_disk.as_ref()).is_some_and(|it| it.has_snapshots.is_none());
        if is_unknown && self.shared.report.has_peers() {
            match self.call_snapshot()? {
                Ok(state) => return Ok(Some(state)),
                Err(error) if is_unsupported(&error) => {}
                Err(error) => self.shared.report_failed_trial(self.applied, &error),
            }
        }
        Ok(None)
    }

    /// Whether the checkpoint must not replace the log. Raises the alarm in that case.
    fn keeps_log_for_peers(&self) -> bool {
        let is_missing = (self.on_disk.as_ref()).is_some_and(|it| it.has_snapshots == Some(false));
        if !is_missing || !self.shared.report.has_peers() {
            return false;
        }
        if !self.last_snapshot_failed() {
            self.warn_of_growth();
        }
        let why = "the state machine takes no snapshots, so the log keeps growing";
        (self.shared.report.failures).add_unsupported(self.applied, &why);
        true
    }

    fn warn_of_growth(&self) {
        let (node, group) = self.shared.ids();
        let first = self.shared.watermarks.first.get();
        tracing::warn!(
            node,
            group,
            first,
            "log keeps growing: the state machine takes no snapshots (StateMachine::snapshot), so all entries are kept"
        );
    }

    /// Whether all members would read a snapshot of the applied state. Any of them may need it.
    fn check_level_of_snapshot(&self) -> io::Result<()> {
        let level = match self.effects.timers.len() {
            0 => Level::BASE,
            _ => Level::TIMERS_AND_SETTINGS,
        };
        let checked = self.shared.check_level(level);
        checked.map_err(|why| io::Error::other(format!("snapshots with timers held back: {why}")))
    }

    fn capture_failed(&mut self, now_us: u64, caller: Option<Token>, error: io::Error) {
        let is_durable = self.is_durable();
        let shared = &self.shared;
        if is_durable {
            let (node, group) = shared.ids();
            tracing::warn!(
                node,
                group,
                index = self.applied,
                "snapshot failed: {error}"
            );
        } else if is_unsupported(&error) {
            if self.trigger.disable() {
                self.warn_of_growth();
            }
        } else {
            self.trigger.captured(self.applied, now_us);
        }
        let work = if is_durable { Work::Copy } else { Work::Take };
        self.give_up_snapshot(work, caller, error);
    }

    /// Reports a failed capture to the status and to those who have asked for it.
    fn give_up_snapshot(&self, work: Work, caller: Option<Token>, error: io::Error) {
        let shared = &self.shared;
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
            shared.report.failures.add_unsupported(self.applied, &error);
        } else {
            shared.report_failure(work, self.applied, &error);
        }
        if let Some(caller) = caller {
            let failed = Err(Failure::SnapshotFailed(Arc::new(error)));
            shared.table.complete(caller, failed, &[]);
        }
    }
}

fn is_unsupported(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported
}
