//! The cells that only one stage changes, in one struct for each stage. Each setter takes the
//! writer of that stage (`flow/links/writers.rs`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicU64, Ordering};

use storage::{Dir, RandomHalf};

use crate::config::group::GroupConfig;
use crate::event::EventLog;
use crate::flow::links::context::Context;
use crate::flow::links::peer_levels::PeerLevels;
use crate::flow::links::shared::commit_bound::{Bound, CommitBound};
use crate::flow::links::shared::health::PublishedHealth;
use crate::flow::links::shared::role::PublishedRole;
use crate::flow::links::shared::versions::Versions;
use crate::flow::links::writers::{ApplyWriter, ConsensusWriter, NetworkWriter, TransferWriter};
use crate::state_machine::StateMachine;
use crate::status::Role;
use crate::types::{Index, NodeId, Term};

#[derive(Debug)]
pub(crate) struct ConsensusCells {
    role: PublishedRole,
    pub(crate) health: PublishedHealth,
    pub(crate) events: Arc<EventLog>,
    commit_bound: CommitBound,
    /// Log time less the monotonic clock, wrapping; 0 while it is unknown.
    log_offset_us: AtomicU64,
    /// `version << 32 | member`: the member lacks this version of the commands, which another
    /// member has. 0 unless this node leads.
    lacking: AtomicU64,
    has_ended: AtomicBool,
}

impl ConsensusCells {
    pub(super) fn new(config: &GroupConfig, role: PublishedRole, events: Arc<EventLog>) -> Self {
        Self {
            role,
            health: PublishedHealth::new(config),
            events,
            commit_bound: CommitBound::default(),
            log_offset_us: AtomicU64::new(0),
            lacking: AtomicU64::new(0),
            has_ended: AtomicBool::new(false),
        }
    }

    /// The role as the stage has published it last, also if the node has stopped since.
    pub(super) fn role(&self) -> &PublishedRole {
        &self.role
    }

    /// Whether the node shuts down without a way to a quorum, and so expects no further commit.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.role.is_cut_off()
    }

    pub(crate) fn term(&self) -> u64 {
        self.role.term()
    }

    /// Whether this node leads because a caller has transferred the leadership to it.
    pub(crate) fn leads_by_request(&self) -> bool {
        self.role.leads_by_request()
    }

    /// Whether the node is recovering from data loss.
    pub(crate) fn is_in_loss_recovery(&self) -> bool {
        self.role.is_in_loss_recovery()
    }

    /// Whether the node was removed from the group.
    pub(crate) fn is_removed(&self) -> bool {
        self.role.is_removed()
    }

    /// Whether the consensus stage leads in `term`; also while the node stops.
    pub(crate) fn leads(&self, term: u64) -> bool {
        matches!(self.role.read(), (own, Role::Leader, _) if own == term)
    }

    pub(crate) fn commit_bound(&self) -> Option<Bound> {
        self.commit_bound.get()
    }

    pub(crate) fn set_commit_bound(&self, _: &ConsensusWriter, bound: Bound) {
        self.commit_bound.set(bound);
    }

    /// The log time at `now_us` on the monotonic clock; `None` until the node has learned it.
    pub(crate) fn log_time_us(&self, now_us: u64) -> Option<u64> {
        let offset_us = self.log_offset_us.load(Ordering::Relaxed);
        (offset_us != 0).then(|| now_us.wrapping_add(offset_us))
    }

    /// Publishes the log time of `now_us`, about once a second under load.
    pub(crate) fn set_log_time(&self, _: &ConsensusWriter, now_us: u64, log_us: u64) {
        let offset_us = log_us.wrapping_sub(now_us).max(1);
        self.log_offset_us.store(offset_us, Ordering::Relaxed);
    }

    /// A member that has not announced a version above `effective`, which another member has.
    pub(crate) fn version_held_back_by(&self, effective: u16) -> Option<NodeId> {
        let lacking = self.lacking.load(Ordering::Relaxed);
        (lacking >> 32 > effective.into()).then_some(NodeId(lacking as u32))
    }

    /// Publishes a member, and a version that the member has not announced.
    pub(crate) fn set_lacking(&self, _: &ConsensusWriter, lacking: Option<(NodeId, u16)>) {
        let bits = |(member, version): (NodeId, u16)| u64::from(version) << 32 | member.to_u64();
        self.lacking
            .store(lacking.map_or(0, bits), Ordering::Relaxed);
    }

    /// Whether the stage is gone. Until then it may still write and send, to transfer the node's
    /// leadership.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    pub(crate) fn end(&self, _: &ConsensusWriter) {
        self.has_ended.store(true, Ordering::Release);
    }
}

#[derive(Debug)]
pub(crate) struct NetworkCells {
    /// Changes only while the log is empty (`life_cycle/admission/decisions.rs`).
    cluster: AtomicU64,
    generation: AtomicU16,
    random_half: AtomicU32,
    pub(crate) levels: PeerLevels,
}

impl NetworkCells {
    pub(super) fn new<D: Dir>(context: &Context<'_, D>) -> Self {
        Self {
            cluster: AtomicU64::new(context.recovered.identity.cluster_id),
            generation: AtomicU16::new(context.config.group.generation.unwrap_or(0)),
            random_half: AtomicU32::new(0),
            levels: PeerLevels::new(&context.log.known_peers().list()),
        }
    }

    pub(crate) fn cluster(&self) -> u64 {
        self.cluster.load(Ordering::Acquire)
    }

    pub(crate) fn generation(&self) -> u16 {
        self.generation.load(Ordering::Relaxed)
    }

    /// The random half of the history id in the log. A restore changes it, and a skipped command
    /// does not. None until the history id is final.
    pub(crate) fn random_half(&self) -> RandomHalf {
        RandomHalf(self.random_half.load(Ordering::Relaxed))
    }

    pub(crate) fn set_random_half(&self, _: &NetworkWriter, random_half: RandomHalf) {
        self.random_half.store(random_half.0, Ordering::Relaxed);
    }

    /// The node has given up its own group, and waits to join the group of this cluster and
    /// generation.
    pub(crate) fn set_group(&self, _: &NetworkWriter, cluster: u64, generation: u16) {
        self.cluster.store(cluster, Ordering::Release);
        self.generation.store(generation, Ordering::Relaxed);
    }
}

#[derive(Debug)]
pub(crate) struct ApplyCells {
    /// The term in which the state machine knows that this node leads, or 0. The term changes
    /// after `leader_start`, and before `leader_stop`.
    machine_term: AtomicU64,
    /// The state machine is answering reads.
    is_querying: AtomicBool,
    pub(crate) versions: Versions,
}

impl ApplyCells {
    pub(super) fn new(config: &GroupConfig, machine: &dyn StateMachine) -> Self {
        Self {
            machine_term: AtomicU64::new(0),
            is_querying: AtomicBool::new(false),
            versions: Versions::new(machine, config.max_version),
        }
    }

    pub(crate) fn machine_term(&self) -> Option<Term> {
        Some(self.machine_term.load(Ordering::Acquire)).filter(|term| *term > 0)
    }

    pub(crate) fn is_querying(&self) -> bool {
        self.is_querying.load(Ordering::Relaxed)
    }

    pub(crate) fn set_querying(&self, _: &ApplyWriter, is_querying: bool) {
        self.is_querying.store(is_querying, Ordering::Relaxed);
    }

    pub(crate) fn set_machine_term(&self, _: &ApplyWriter, term: Option<Term>) {
        self.machine_term
            .store(term.unwrap_or(0), Ordering::Release);
    }
}

#[derive(Debug)]
pub(crate) struct TransferCells {
    /// The commit index when the last part of an unfinished snapshot was offered or arrived;
    /// `u64::MAX` if no snapshot is unfinished. A later commit shows that a leader sends its log
    /// instead, so the rest of the snapshot will never arrive.
    receiving_at: AtomicU64,
}

impl TransferCells {
    pub(super) fn new() -> Self {
        Self {
            receiving_at: AtomicU64::new(u64::MAX),
        }
    }

    /// Whether the rest of a snapshot is expected, given the present commit index.
    pub(super) fn is_receiving(&self, committed: Index) -> bool {
        self.receiving_at.load(Ordering::Relaxed) == committed
    }

    pub(crate) fn set_receiving(&self, _: &TransferWriter, at: Option<Index>) {
        self.receiving_at
            .store(at.unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}
