//! Decides when a state in memory takes an *interim* snapshot (`Builder::quick_restart`). Like an
//! interim checkpoint (`on_disk.rs`), it only shortens the next start: the regular snapshots keep
//! their schedule, and the log stays for followers and subscribers (`flow/space`).
//!
//! One is taken when a replay would take too long, and a last one at a shutdown:
//!
//! 1. The apply stage drains, and waits until a running snapshot is abandoned.
//! 2. It captures the state when it closes. So no thread that groups share waits for the file.
//! 3. The background worker writes it when consensus has ended, after the leadership transfer.

use storage::Dir;

use crate::error::Fault;
use crate::flow::apply::Apply;
use crate::flow::context::Context;
use crate::flow::handoff::Purpose;
use crate::flow::handoff::interim::WriteCost;
use crate::flow::handoff::space_signals::Haste;
use crate::flow::shared::Stop;
use crate::types::Index;

/// The pause after a snapshot is so many times its CPU time, which leaves it a tenth of one core.
const PAUSE_FACTOR: u64 = 9;
/// A shutdown takes a snapshot from this fraction of the usual replay time on, since the start is
/// then certain to follow.
const STOP_FRACTION: u64 = 10;
/// The assumed speed of a snapshot until one was measured: 200 MB/s.
const BYTES_PER_US: u64 = 200;
/// The pause after a snapshot was put off, or has failed.
const RETRY_US: u64 = 1_000_000;

pub(super) struct InterimSchedule {
    /// How long the entries after the newest snapshot took to apply.
    replay_us: u64,
    max_replay_us: u64,
    /// The first snapshot is due so much earlier, so that the members do not write together.
    lead_us: u64,
    /// The CPU time of the newest snapshot, with its capture.
    cost_us: u64,
    pause_end_us: u64,
    /// The end of the log at the start. An earlier snapshot would slow the start down.
    first_index: Index,
    running: Option<Running>,
}

/// A snapshot of any purpose that the background worker has.
struct Running {
    begin_us: u64,
    capture_us: u64,
    /// The part of the replay that it saves if it succeeds.
    replay_us: u64,
}

impl InterimSchedule {
    /// `lead` returns the part of the first interval that this member leaves out.
    pub(super) fn new<D: Dir>(context: &Context<'_, D>, lead: impl Fn(u64) -> u64) -> Box<Self> {
        let max_replay_us = context.options.max_replay_us();
        let newest = context.recovered.snapshot.as_ref();
        Box::new(Self {
            replay_us: 0,
            max_replay_us,
            lead_us: lead(max_replay_us),
            cost_us: newest.map_or(0, |(id, _)| id.bytes / BYTES_PER_US),
            pause_end_us: 0,
            first_index: context.recovered.last_index,
            running: None,
        })
    }

    /// A batch took this long. One that is too quick for the clock counts too.
    pub(super) fn count_batch(&mut self, took_us: u64) {
        self.replay_us += took_us.max(1);
    }

    pub(super) fn captured(&mut self, begin_us: u64, now_us: u64) {
        self.lead_us = 0;
        self.running = Some(Running {
            begin_us,
            capture_us: now_us.saturating_sub(begin_us),
            replay_us: self.replay_us,
        });
    }

    /// A snapshot has replaced the state.
    pub(super) fn restored(&mut self) {
        self.replay_us = 0;
    }

    fn written(&mut self, running: &Running, cost: WriteCost) {
        self.replay_us = self.replay_us.saturating_sub(running.replay_us);
        self.cost_us = running.capture_us + cost.cpu_us;
        // A slow disk rests for as long as it has worked.
        let took_us = cost.end_us.saturating_sub(running.begin_us);
        self.pause_end_us = cost.end_us + took_us.max(PAUSE_FACTOR * self.cost_us);
    }

    /// The replay time that justifies a snapshot. A large state is not rewritten for a replay that
    /// adds little to its restore.
    fn limit_us(&self) -> u64 {
        (self.max_replay_us - self.lead_us).max(self.cost_us)
    }
}

impl Apply {
    /// Accounts for a snapshot that the background worker has finished.
    pub(super) fn note_end_of_snapshot(&mut self) {
        let shared = &self.shared;
        if let (Some(schedule), Some(handoff)) = (&mut self.interim, &shared.interim)
            && let Some(running) = schedule.running.take_if(|_| !shared.handoff.is_taking())
            && let Some(cost) = handoff.take_written()
        {
            schedule.written(&running, cost);
        }
    }

    /// When an interim snapshot is due without further entries.
    pub(super) fn interim_due_us(&self) -> u64 {
        let is_wanted = |schedule: &&InterimSchedule| {
            schedule.limit_us() < schedule.replay_us
                && schedule.first_index <= self.applied
                && schedule.running.is_none()
                && !self.trigger.is_disabled()
                && !self.shared.is_stopping()
        };
        let schedule = self.interim.as_deref().filter(is_wanted);
        schedule.map_or(u64::MAX, |it| it.pause_end_us)
    }

    #[cold]
    pub(super) fn take_interim_snapshot(&mut self, now_us: u64) -> Result<(), Fault> {
        // An interrupted transfer would begin anew with the newer file.
        let is_sending = !self.shared.report.snapshots().sending.is_empty();
        let is_transferring = is_sending || self.shared.awaits_snapshot();
        // A failed snapshot has retries of its own.
        if !is_transferring && self.has_space() && !self.last_snapshot_failed() {
            self.capture_for(Purpose::Interim, now_us, None)?;
        }
        if let Some(schedule) = &mut self.interim {
            schedule.pause_end_us = now_us + RETRY_US;
        }
        Ok(())
    }

    /// Whether a shutdown has to wait with its capture: there is one snapshot at a time.
    pub(crate) fn awaits_snapshot_writer(&self) -> bool {
        self.interim.is_some() && self.shared.handoff.is_taking()
    }

    /// Captures the state at a shutdown, so that the next start applies nothing again.
    pub(super) fn capture_last_snapshot(&mut self) -> Result<(), Fault> {
        self.note_end_of_snapshot();
        let (Some(schedule), Some(handoff)) = (&self.interim, &self.shared.interim) else {
            return Ok(());
        };
        let now_us = self.shared.clock.now_us();
        let is_useful = schedule.limit_us() / STOP_FRACTION < schedule.replay_us;
        let is_possible = self.shared.stop() == Stop::Drain
            && self.machine.is_some()
            && self.next_restore().is_none()
            && schedule.running.is_none()
            && !self.trigger.is_disabled()
            && self.can_capture();
        let fits = now_us + schedule.cost_us < handoff.deadline_us() && self.has_space();
        if is_useful && is_possible && fits {
            self.capture_for(Purpose::Last, now_us, None)?;
        }
        Ok(())
    }

    /// On a disk that is low on space, any snapshot costs the followers their log.
    fn has_space(&self) -> bool {
        !self.shared.space.has(Haste::SpaceLow)
    }
}
