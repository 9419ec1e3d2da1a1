//! Decides when a state in memory takes an *interim* snapshot (`Builder::quick_restart`). Like an
//! interim checkpoint (`on_disk.rs`), such a snapshot only shortens the next start: the regular
//! snapshots keep their schedule, and the log stays for followers and subscribers
//! (`flow/side/space`).
//!
//! An interim snapshot is taken when a replay would take too long, and at a shutdown:
//!
//! 1. The apply stage drains, and waits until a running snapshot is abandoned.
//! 2. The stage captures the state as it closes. So no thread that groups share waits for the file.
//! 3. The background worker writes the file when consensus has ended, after the leadership
//!    transfer.

use storage::Dir;

use crate::flow::links::context::Context;
use crate::flow::links::handoff::space_signals::{Haste, SpaceSignals};
use crate::flow::links::shared::Shared;
use crate::types::Index;

/// The pause after a snapshot is this many times the snapshot's CPU time, which limits snapshots to
/// a tenth of one core.
const PAUSE_FACTOR: u64 = 9;
/// A shutdown takes a snapshot from this fraction of the usual replay time on, since the start is
/// then certain to follow.
const STOP_FRACTION: u64 = 10;
/// The assumed speed of a snapshot before the first measurement: 200 MB/s.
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
    /// The part of the replay that the snapshot saves if it succeeds.
    replay_us: u64,
}

impl InterimSchedule {
    /// `lead` returns the part of the first interval that this member leaves out.
    pub(super) fn new<D: Dir>(context: &Context<'_, D>, lead: impl Fn(u64) -> u64) -> Box<Self> {
        let max_replay_us = context.config.group.max_replay_us();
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

    /// A batch took this long. A batch that is too quick for the clock counts too.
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

    /// Accounts for a snapshot that the background worker has finished.
    pub(super) fn note_end_of_snapshot(&mut self, shared: &Shared) {
        if let Some(running) = self.running.take_if(|_| !shared.handoff.is_taking())
            && let Some(cost) = shared.interim.as_ref().and_then(|it| it.take_written())
        {
            self.replay_us = self.replay_us.saturating_sub(running.replay_us);
            self.cost_us = running.capture_us + cost.cpu_us;
            // A slow disk is left idle for as long as it has worked.
            let took_us = cost.end_us.saturating_sub(running.begin_us);
            self.pause_end_us = cost.end_us + took_us.max(PAUSE_FACTOR * self.cost_us);
        }
    }

    /// The replay time that justifies a snapshot. A large state is not rewritten for a replay that
    /// adds little to its restore.
    fn limit_us(&self) -> u64 {
        (self.max_replay_us - self.lead_us).max(self.cost_us)
    }

    /// When an interim snapshot is due without further entries.
    pub(super) fn due_us(&self, shared: &Shared, applied: Index) -> u64 {
        let is_wanted = self.limit_us() < self.replay_us
            && self.first_index <= applied
            && self.running.is_none()
            && !shared.is_stopping();
        if is_wanted {
            self.pause_end_us
        } else {
            u64::MAX
        }
    }

    /// Begins the pause before the next attempt. Returns whether the snapshot that is due may be
    /// taken.
    #[cold]
    pub(super) fn attempt(&mut self, shared: &Shared, now_us: u64) -> bool {
        self.pause_end_us = now_us + RETRY_US;
        // An interrupted transfer would begin anew with the newer file.
        let is_sending = !shared.report.snapshots().sending.is_empty();
        !is_sending && !shared.awaits_snapshot() && has_space(&shared.space)
    }

    /// Whether a snapshot at this shutdown is useful, and fits.
    pub(super) fn wants_last(&self, shared: &Shared) -> bool {
        let deadline_us = shared.interim.as_ref().map_or(0, |it| it.deadline_us());
        self.limit_us() / STOP_FRACTION < self.replay_us
            && self.running.is_none()
            && shared.clock.now_us() + self.cost_us < deadline_us
            && has_space(&shared.space)
    }
}

/// On a disk that is low on space, any snapshot costs the followers their log.
fn has_space(space: &SpaceSignals) -> bool {
    !space.has(Haste::SpaceLow)
}
