//! The rank of a voter: how well the voter would lead. Not in the paper.
//!
//! [`Core::rank`] computes a rank from present facts, and nothing stores the result. Elections
//! (below), successors (`leader_transfer.rs`), the transfer policy (`transfer_policy.rs`) and the
//! balancing of leaders (`host/spread.rs`, by `PeerStatus::fit`) all use it. Votes do not: the log
//! decides.
//!
//! # Elections
//!
//! A node that another voter outranks campaigns [`OUTRANKED_TIMEOUTS`] later than usual, once for
//! each lost leader. No election timer is longer than that, so the best voter asks first. If the
//! best voter cannot win, or the facts are stale, that delay is all that the group loses.
//!
//! `tests/rank.rs`

use crate::raft::Core;
use crate::types;
use crate::types::NodeId;

/// The delay of an outranked node's campaign, in election timeouts.
const OUTRANKED_TIMEOUTS: u64 = 2;
/// The delay for priority 0. An outranked voter has had its timer, its delay and an election by
/// then.
const CARETAKER_TIMEOUTS: u64 = 5;

/// How far a voter is from serving as the leader, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    /// Not connected, or silent.
    Down,
    /// Its disk or its state machine is stalled.
    Stalled,
    /// It lacks entries, or its work waits longer than the leader's.
    Behind,
    Ready,
}

/// The greater rank should lead. An earlier field outweighs all later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) condition: Condition,
    /// False for a *caretaker*: a voter with priority 0, which leads only while no other can.
    pub(super) is_eligible: bool,
    is_host_quick: bool,
    priority: u32,
}

impl Rank {
    /// The rank of a voter with this priority that has no trouble.
    pub(super) fn at_best(priority: Option<u16>) -> Self {
        Self {
            condition: Condition::Ready,
            is_eligible: priority != Some(0),
            is_host_quick: true,
            priority: types::rank(priority),
        }
    }

    /// Whether the voter has no trouble.
    pub(super) fn is_healthy(self) -> bool {
        self.condition == Condition::Ready && self.is_host_quick
    }
}

impl Core {
    /// The rank of this node or of a peer.
    pub(super) fn rank(&self, id: NodeId) -> Rank {
        Rank {
            condition: self.condition(id),
            is_host_quick: !self.has_slow_host(id),
            ..Rank::at_best(self.memberships.current().priority(id))
        }
    }

    /// Only a leader knows the logs and the delays of its peers.
    fn condition(&self, id: NodeId) -> Condition {
        let delays = self.delays_of(id);
        if id == self.id() {
            if self.is_stall(delays.apply_us, 0) {
                Condition::Stalled
            } else {
                Condition::Ready
            }
        } else if !self.is_leader() {
            // The connection to a lost leader may last for seconds.
            if self.is_connected(id) && self.leader() != Some(id) {
                Condition::Ready
            } else {
                Condition::Down
            }
        } else if !self.is_active(id) {
            Condition::Down
        } else if self.is_stalled(id) {
            Condition::Stalled
        } else if self.has_caught_up(id)
            && self.is_as_quick(delays.waiting_us())
            && !self.is_stall(delays.write_us, self.own_delays().expected_us())
        {
            Condition::Ready
        } else {
            Condition::Behind
        }
    }

    /// As a leader: whether a peer could lead right away, about as well as this node.
    pub(crate) fn is_healthy_successor(&self, id: NodeId) -> bool {
        self.rank(id).is_healthy()
    }

    /// How much later than usual this node campaigns when its leader is lost.
    pub(super) fn campaign_delay_us(&self) -> u64 {
        let own = self.rank(self.id());
        let mut peers = self.peers.iter().map(|peer| peer.id);
        let timeouts = if !own.is_eligible {
            CARETAKER_TIMEOUTS
        } else if peers.any(|id| self.is_voter(id) && self.rank(id) > own) {
            OUTRANKED_TIMEOUTS
        } else {
            0
        };
        timeouts * self.config.election_timeout_us
    }
}
