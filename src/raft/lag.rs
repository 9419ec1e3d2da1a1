//! Timeouts on overloaded hosts. Not in the paper.
//!
//! The *lag* of a host is the time that its threads need to give each group with work one turn.
//! Every message waits about that long, so with thousands of busy groups a heartbeat is late
//! although nothing has failed. Elections would add work, and make more heartbeats late.
//!
//! Hosts therefore announce their lag (`flow/network/host_heartbeats.rs`). A node that waits for a
//! peer adds an *allowance* to its timeout: a multiple of the lags of both hosts. A follower or a
//! candidate allows nothing for a peer whose host is slow *alone*, so a quorum of quicker hosts
//! replaces such a leader. A leader sends a lagging peer no more heartbeats than the peer has
//! turns.
//!
//! # Invariants
//!
//! - Without lag, nothing here has any effect: the scripts in `testdata` run without lags.
//! - A peer whose host is silent or disconnected has no allowance
//!   (`a_silent_host_has_no_allowance`).
//! - A peer that is slow alone delays no election
//!   (`a_leader_that_lags_alone_is_replaced_after_the_usual_timeout`).
//! - The allowance is bounded, and counts from the group's own last message. So a live host cannot
//!   cover for a group that has stalled or stepped down, and no message has to report a stall
//!   (`a_live_host_covers_for_a_mute_group_only_for_the_allowance`).
//! - Only a peer's own announcement makes its heartbeats rarer. The heartbeat's timer keeps its
//!   interval, for lease requests and transfers
//!   (`only_a_lagging_peer_gets_fewer_heartbeats_and_leases_keep_their_pace`).
//! - Leases, reads and commits do not depend on any lag
//!   (`an_allowance_extends_no_lease_and_confirms_no_read`).
//!
//! The named tests are in `tests/lag.rs`.

use std::sync::Arc;

use crate::raft::{Core, Role};
use crate::types::NodeId;

/// The allowance in lags. A message may wait for the rest of one pass over the groups and for all
/// of the next pass, and so may the timer or the flush that precedes the message.
const ALLOWED_LAGS: u64 = 4;
/// A host that leads all groups has about twice the work of its followers.
const SLOW_FACTOR: u64 = 3;
/// The longest lag that a host announces, and that a group allows for, in election timeouts.
pub(crate) const MAX_LAG_TIMEOUTS: u64 = 8;

/// The lags that a host knows at one moment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Lags {
    pub(crate) own_us: u64,
    /// `(id, lag)` of each host that is connected and not silent, in the order of the ids.
    pub(crate) peers: Vec<(NodeId, u64)>,
    /// The hosts that call themselves slow, which may include this one.
    pub(crate) slow: Vec<NodeId>,
}

/// The threshold for a slow host: whether a lag is much longer than another one.
pub(crate) fn is_much_slower(lag_us: u64, other_us: u64, election_timeout_us: u64) -> bool {
    other_us.saturating_mul(SLOW_FACTOR) < lag_us.saturating_sub(election_timeout_us / 2)
}

impl Core {
    /// Replaces the known lags. `None`: no host lags.
    pub(crate) fn set_lags(&mut self, lags: Option<Arc<Lags>>) {
        self.lags = lags;
    }

    /// The lag of a peer's host, if any host lags and the peer's host is alive.
    pub(super) fn lag_of(&self, id: NodeId) -> Option<u64> {
        let peers = &self.lags.as_ref()?.peers;
        let at = peers.binary_search_by_key(&id, |peer| peer.0).ok()?;
        self.is_connected(id).then_some(peers[at].1)
    }

    pub(super) fn has_slow_host(&self, id: NodeId) -> bool {
        self.lags.as_ref().is_some_and(|it| it.slow.contains(&id))
    }

    /// How much longer than usual a message may take, from a peer with this lag.
    fn allow_for(&self, peer_us: u64) -> u64 {
        let own_us = self.lags.as_ref().map_or(0, |lags| lags.own_us);
        let max_us = MAX_LAG_TIMEOUTS * self.config.election_timeout_us;
        ALLOWED_LAGS * own_us.saturating_add(peer_us).min(max_us)
    }

    /// The longest lag within the quickest quorum; `None` if no quorum is alive, or no host lags.
    fn quorum_lag_us(&self) -> Option<u64> {
        let own_us = self.lags.as_ref()?.own_us;
        let lag_us = |id| (id == self.id()).then_some(own_us).or(self.lag_of(id));
        let speed = |id| lag_us(id).map_or(0, |lag_us| !lag_us);
        let speed = self.memberships.current().quorum_index(speed);
        (speed > 0).then_some(!speed)
    }

    /// Whether a quorum of much quicker hosts is alive, beside a peer's host. That host may not
    /// have decided that it is slow: it is too starved, or most hosts outside of this group lag
    /// too.
    pub(super) fn is_slow_alone(&self, peer: NodeId) -> bool {
        let is_alive = |id| id == self.id() || self.lag_of(id).is_some();
        let is_quick = |id| u64::from(is_alive(id) && !self.has_slow_host(id));
        let lags = self.lag_of(peer).zip(self.quorum_lag_us());
        let timeout_us = self.config.election_timeout_us;
        lags.is_some_and(|(lag_us, quorum_us)| is_much_slower(lag_us, quorum_us, timeout_us))
            || self.has_slow_host(peer) && self.memberships.current().quorum_index(is_quick) > 0
    }

    /// How much longer than usual a message of the peer may take.
    fn allowance_us(&self, id: NodeId) -> u64 {
        let is_excused = |_: &u64| self.is_leader() || !self.is_slow_alone(id);
        let lag_us = self.lag_of(id).filter(is_excused);
        lag_us.map_or(0, |lag_us| self.allow_for(lag_us))
    }

    /// How much longer than usual an exchange with the quickest quorum may take.
    pub(super) fn quorum_allowance_us(&self) -> u64 {
        self.quorum_lag_us().map_or(0, |it| self.allow_for(it))
    }

    /// The longest allowance of any peer.
    pub(super) fn longest_allowance_us(&self) -> u64 {
        let allowances = self.peers.iter().map(|peer| self.allowance_us(peer.id));
        allowances.max().unwrap_or(0)
    }

    /// How long a peer counts as heard after its last message.
    pub(super) fn timeout_of(&self, id: NodeId) -> u64 {
        self.config.election_timeout_us + self.allowance_us(id)
    }

    /// Whether lag explains why the election timer has expired.
    pub(super) fn is_late_by_lag(&self) -> bool {
        if let Some(leader) = self.leader() {
            return self.allowance_us(leader) > 0 && self.has_live_leader();
        }
        // If all live voters have answered, the vote is split, and no message is late.
        let is_awaited = |id: &NodeId| {
            self.role() != Role::Candidate
                || self.memberships.current().is_voter(*id)
                    && self
                        .role
                        .votes()
                        .is_some_and(|votes| votes.of(*id).is_none())
        };
        let awaited = self.peers.iter().map(|peer| peer.id).filter(is_awaited);
        let allowance_us = awaited.map(|id| self.allowance_us(id)).max().unwrap_or(0);
        // An election needs only the quickest quorum.
        let allowance_us = allowance_us.min(self.quorum_allowance_us());
        let is_open = |due_us| self.now_us < due_us + allowance_us;
        allowance_us > 0 && self.timer.outcome_due_us().is_some_and(is_open)
    }

    /// Postpones the election only briefly: the allowance ends as soon as a host falls silent.
    pub(super) fn postpone_election(&mut self) {
        let fifth = self.config.election_timeout_us.div_ceil(5);
        self.set_election_timer(self.now_us + fifth, fifth);
    }

    /// Whether a peer gets the periodic heartbeat or offer that is due now; if so, notes the time.
    pub(super) fn take_due_heartbeat(&mut self, at: usize) -> bool {
        let lag_us = self.lag_of(self.peers[at].id).unwrap_or(0);
        // A follower samples its health in the turns that heartbeats cause.
        let pause_us = lag_us.min(self.config.election_timeout_us);
        let now_us = self.now_us;
        let peer = self.progress_mut(at);
        let is_due = now_us.saturating_sub(peer.heartbeat_sent_us) >= pause_us;
        if is_due {
            peer.heartbeat_sent_us = now_us;
        }
        is_due
    }
}
