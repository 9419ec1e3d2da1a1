//! Takes samples of the other stages' progress for the core (`raft/health.rs`), and passes its
//! diagnosis on: to the node's handles, to the leader, and to the log.
//!
//! Samples of a healthy node are taken in turns that heartbeats cause anyway.

use std::sync::Arc;

use storage::SegmentWait;

use crate::flow::consensus::Engine;
use crate::flow::links::rings::BulkMessage;
use crate::raft::{Core, Sample};
use crate::types::Index;
use crate::unhealthy::Unfit;

/// The longest pause between the samples of a busy node, and so the delay until the node is known
/// to have caught up.
const MAX_PAUSE_US: u64 = 50_000;
/// A backlog counts for the host's wait with so many calls of the state machine at most. Load makes
/// a backlog of quick calls on the node with the most work, and any leader would be that node.
const COUNTED_CALLS: u64 = 8;
/// The position of the ring `apply` in `Shared::rings`.
const APPLY_RING: usize = 7;

/// A warning about the node's health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Warning {
    Stall(Unfit),
    /// Entries have waited too long for a state machine that makes progress, as in a replay or
    /// after a restore. A restart would only repeat that work.
    Backlog,
}

#[derive(Debug, Default)]
pub(super) struct Sampler {
    segment_wait: Arc<SegmentWait>,
    due_us: u64,
    diagnosis: Option<Unfit>,
    /// The warning that was logged last.
    logged: Option<Warning>,
    /// The applied index, and the time of the first sample with that index.
    applied: Index,
    applied_us: u64,
    was_quiescent: bool,
    /// The last sample has asked for a read index, and the request is not made yet.
    needs_read_index: bool,
}

impl Sampler {
    pub(super) fn new(segment_wait: Arc<SegmentWait>) -> Self {
        Self {
            segment_wait,
            ..Self::default()
        }
    }

    pub(super) fn needs_read_index(&self) -> bool {
        self.needs_read_index
    }

    pub(super) fn note_read_index_request(&mut self) {
        self.needs_read_index = false;
    }

    pub(super) fn due_us(&self) -> u64 {
        self.due_us
    }

    pub(super) fn was_quiescent(&self) -> bool {
        self.was_quiescent
    }

    /// Asks for a sample at the end of this turn.
    pub(super) fn expedite(&mut self) {
        self.due_us = 0;
    }

    /// The apply stage does not tell when it has caught up, and the election timer of a node
    /// without a leader may be long or stopped.
    pub(super) fn deadline_us(&self, election_timeout_us: u64) -> u64 {
        match self.diagnosis {
            Some(Unfit::CatchingUp) => self.due_us,
            Some(Unfit::NoLeader) => self.due_us + election_timeout_us,
            _ => u64::MAX,
        }
    }
}

impl Engine {
    #[inline]
    pub(super) fn is_sample_due(&self, now_us: u64) -> bool {
        let is_quiescent = self.core.is_quiescent();
        now_us >= self.sampler.due_us
            || self.sampler.was_quiescent != is_quiescent
            || is_quiescent && self.shared.consensus.health.is_program_stalled()
    }

    #[cold]
    pub(super) fn sample(&mut self, now_us: u64) {
        let (watermarks, ring) = (&self.shared.watermarks, &self.shared.rings[APPLY_RING]);
        debug_assert_eq!(ring.name(), "apply");
        let sample = Sample {
            committed: watermarks.committed.get(),
            applied: watermarks.applied.get(),
            reads_sent: ring.sent(),
            reads_taken: ring.sent().saturating_sub(ring.depth() as u64),
            awaits_snapshot: self.shared.awaits_snapshot(),
            has_disk_progress: self.sampler.segment_wait.take_progress(),
            is_program_stalled: self.shared.consensus.health.is_program_stalled(),
        };
        if self.sampler.applied != sample.applied {
            self.sampler.applied = sample.applied;
            self.sampler.applied_us = now_us;
        }
        // Only a quiescent node decides something here: it may wake.
        let diagnosis = if self.core.is_quiescent() {
            self.step(now_us, |core, _| core.check_health(now_us, sample))
        } else {
            self.core.update(|core| core.check_health(now_us, sample))
        };
        let is_quiescent = self.core.is_quiescent();
        if !sample.awaits_snapshot
            && let Some(lags) = self.shared.host.lags.get()
        {
            // `leader_start` and the queries would follow the leadership to any other host.
            let apply = &self.shared.apply;
            let is_starting = self.core.is_leader() && apply.machine_term().is_none();
            let counts = !is_starting && !apply.is_querying();
            let call_us = now_us.saturating_sub(self.sampler.applied_us) * u64::from(counts);
            lags.note_wait(self.core.wait_us(COUNTED_CALLS * call_us));
        }
        if let Some((leader, delays)) = self.core.update(Core::due_report) {
            // Without capacity the report is lost, and the next report replaces it.
            self.try_send_bulk(leader, BulkMessage::Delays(delays));
        }
        // Without heartbeats, the next turn may be far away.
        let expires_us = if is_quiescent || self.core.leader().is_none() {
            u64::MAX
        } else {
            now_us + self.core.health_limit_us()
        };
        let published = &self.shared.consensus.health;
        published.set(&self.writer, diagnosis, expires_us);
        if is_quiescent && !self.sampler.was_quiescent {
            self.publisher.expedite_peers(); // This copy stays while the group is quiescent.
        }
        self.sampler.due_us = now_us + (self.limits.heartbeat_us / 2).clamp(1, MAX_PAUSE_US);
        self.sampler.diagnosis = diagnosis;
        self.sampler.needs_read_index = self.core.needs_read_index();
        self.sampler.was_quiescent = is_quiescent;
        self.log_health(now_us, sample.is_program_stalled);
    }

    fn log_health(&mut self, now_us: u64, is_program_stalled: bool) {
        let (node, group) = self.shared.ids();
        if let Some(stalled) = self.core.update(Core::take_transfer_cause).map(Unfit::name) {
            tracing::warn!(
                node,
                group,
                stalled,
                "leader stalled: handing over to a voter that is not"
            );
        }
        let idle_us = now_us.saturating_sub(self.sampler.applied_us);
        let limit_us = self.core.health_limit_us();
        match self.shared.health_at(now_us) {
            Err(Unfit::StateMachine) if idle_us < limit_us && !is_program_stalled => {
                // After a longer pause, the next samples show whether the state machine hangs.
                let has_progress = idle_us < limit_us / 2;
                if has_progress && self.sampler.logged != Some(Warning::Backlog) {
                    self.sampler.logged = Some(Warning::Backlog);
                    let (applied, committed) = (self.sampler.applied, self.core.commit());
                    tracing::warn!(
                        node,
                        group,
                        applied,
                        committed,
                        "node unfit: applying a backlog: the state machine makes progress, so keep the node running"
                    );
                }
            }
            Err(reason)
                if reason.is_stall() && self.sampler.logged != Some(Warning::Stall(reason)) =>
            {
                self.sampler.logged = Some(Warning::Stall(reason));
                tracing::warn!(node, group, "node unfit: {reason}");
            }
            Ok(()) if self.sampler.logged.is_some() => {
                self.sampler.logged = None;
                tracing::info!(node, group, "node fit again");
            }
            _ => {}
        }
    }
}
