//! Leader lease: linearizable reads without an exchange of messages (thesis §6.4.1).
//!
//! With its heartbeats a leader sends the voters lease requests. A voter that grants a request
//! votes for no other node, and does not campaign, for one election timeout from the arrival of the
//! request. The leader's lease runs from when the leader *sent* the latest request that a quorum
//! has granted, for an election timeout less the possible clock drift: clocks whose rates are off
//! by at most `d` agree on a duration within a factor of `(1 + d) / (1 - d)`, so the lease is the
//! election timeout times `(1 - d) / (1 + d)`. The lease has ended before the first voter is free
//! again.
//!
//! In the thesis a reply to a heartbeat implies the grant. Here the grant is explicit, since a
//! voter may have another configuration, restart, or shorten its timeout.
//!
//! # Invariants
//!
//! - A grant outlives the connection to the leader, unlike stickiness (`vote.rs`), and forbids a
//!   vote for the node itself (`testdata/lease_refuses_vote.txt`, `tests/votes.rs`).
//! - A node that starts may have granted a lease in its previous process, so the node does not vote
//!   for an election timeout. A node grants nothing longer than an election timeout, and nothing at
//!   all if leases are not configured. So nodes with different configurations have no lease rather
//!   than a wrong lease (`tests/votes.rs`).
//! - The leader reads its clock before the request is sent, a voter after the request has arrived
//!   ([`Core::observe_clock`]). A thread that is paused in between only shortens the lease or
//!   lengthens the grant (`testdata/lease_grant.txt`).
//! - A leader that steps down has no lease: the [`Lease`] is a part of the leader's role.
//!   Check-quorum, which a lease depends on, cannot be switched off.
//! - A new membership ends the lease: the next leader may need none of the granting voters
//!   (`testdata/lease_ends_with_a_change.txt`). So does a transfer of the leadership, in which the
//!   granting voters vote nevertheless ([`Core::check_lease`]).
//!
//! # Why such a read is linearizable
//!
//! Let the leader read its clock at a moment `m` after the read has arrived, and find the lease
//! valid. Then no other node was elected before `m`, since a quorum for another node would include
//! a voter that has granted the lease. So everything that was acknowledged anywhere before `m` was
//! committed by this leader or its predecessors, and is covered by its commit index at `m`, given
//! that an entry of its own term is committed. The read is answered from a state that has this
//! index applied: the read sees every write that was acknowledged before the read arrived, and
//! nothing uncommitted.
//!
//! That stays true however late the answer is given. So a pause after `m` is harmless, and the
//! deadline need not be checked again. A pause *before* `m` must be noticed: hence the clock is
//! read after the read was taken from its ring, never before, and the clock advances while the
//! machine is suspended.
//!
//! Tests: `testdata/lease.txt`, `lease_grant.txt`, `tests/votes.rs`; random runs check each valid
//! lease at every step.

use std::collections::VecDeque;

use crate::raft::{Core, CoreConfig, Message};
use crate::types::NodeId;

/// Lease requests whose send time is remembered. Grants of older requests no longer count.
const MAX_REQUESTS: usize = 64;

/// The state of leases that a node has in every role.
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// The number of this node's latest request. Numbers rise over the whole life of the process.
    last_request: u64,
    /// The latest request that this node has granted.
    granted: LeaseRequestId,
    /// The time until which the grants forbid votes for other nodes, and campaigns.
    granted_until_us: u64,
    /// The time until which grants of the previous process may forbid votes and campaigns.
    forgotten_until_us: u64,
    /// The latest time given to [`Core::observe_clock`].
    observed_us: u64,
}

/// A leader's lease.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// When the lease ends; 0 until a quorum has granted a request.
    until_us: u64,
    /// The latest requests, oldest first; at most [`MAX_REQUESTS`].
    requests: VecDeque<SentRequest>,
    /// At most one grant for each peer.
    grants: Vec<Grant>,
}

#[derive(Debug)]
struct SentRequest {
    number: u64,
    sent_us: u64,
}

#[derive(Debug)]
struct Grant {
    peer: NodeId,
    /// The number of the latest request that the peer has granted.
    number: u64,
}

/// Names a lease request among the requests of all leaders. Ordered by term, and then by number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LeaseRequestId {
    pub(super) term: u64,
    pub(super) number: u64,
}

impl Leases {
    /// The state after a start. In its previous process the node may have granted a lease, unless
    /// it is the only voter.
    pub(super) fn new(config: &CoreConfig, is_sole_voter: bool, now_us: u64) -> Self {
        let forgotten_until_us = match config.lease_us {
            Some(_) if !is_sole_voter => now_us + config.election_timeout_us,
            _ => 0,
        };
        Self {
            forgotten_until_us,
            ..Self::default()
        }
    }
}

/// How long a lease may last if the other nodes vote for no other node for `timeout_us`, and clock
/// rates are off by at most `drift_ppm`.
pub(crate) fn lease_duration_us(timeout_us: u64, drift_ppm: u32) -> u64 {
    let (timeout, drift) = (u128::from(timeout_us), u128::from(drift_ppm));
    let certain = timeout * 1_000_000_u128.saturating_sub(drift) / (1_000_000 + drift);
    // Both clocks are read in whole microseconds.
    u64::try_from(certain).unwrap_or(0).saturating_sub(2)
}

/// The leader's side.
impl Core {
    /// The index that a linearizable read must see, if the lease is valid. `now_us` must have been
    /// read from the clock after the read arrived.
    pub(crate) fn lease_index(&self, now_us: u64) -> Option<u64> {
        let lease = self.role.as_leader()?.lease.as_ref()?;
        let is_valid = now_us < lease.until_us;
        (is_valid && self.has_committed_in_term()).then_some(self.commit())
    }

    /// Sends a lease request to all voters. Due with every heartbeat.
    pub(super) fn request_lease(&mut self) {
        if self.config.lease_us.is_none() || self.is_transferring() {
            return;
        }
        debug_assert!(!self.is_quiescent(), "a quiescent leader renews its lease");
        let requests = &mut self
            .role
            .leading_mut()
            .lease
            .get_or_insert_default()
            .requests;
        if requests.len() == MAX_REQUESTS {
            requests.pop_front();
        }
        self.leases.last_request += 1;
        let number = self.leases.last_request;
        requests.push_back(SentRequest {
            number,
            sent_us: self.now_us,
        });
        let request = Message::LeaseRequest {
            term: self.term(),
            number,
            duration_us: self.config.election_timeout_us,
        };
        self.broadcast(request, |core, peer| {
            core.is_connected(peer.id) && core.is_voter(peer.id)
        });
        self.extend_lease(); // A sole voter needs no grant.
    }

    pub(super) fn on_lease_grant(&mut self, from: NodeId, term: u64, number: u64) {
        if term != self.term() || !self.is_leader() || number > self.leases.last_request {
            return;
        }
        let grants = &mut self.role.leading_mut().lease.get_or_insert_default().grants;
        match grants.iter_mut().find(|grant| grant.peer == from) {
            Some(grant) => grant.number = grant.number.max(number),
            None => grants.push(Grant { peer: from, number }),
        }
        self.extend_lease();
    }

    /// Lets the lease run from when the latest request that a quorum has granted was sent.
    fn extend_lease(&mut self) {
        let (own, last_request) = (self.id(), self.leases.last_request);
        let lease = &mut self.role.leading_mut().lease;
        let (Some(lease_us), Some(lease)) = (self.config.lease_us, lease) else {
            return;
        };
        let granted = self.memberships.current().quorum_index(|id| {
            if id == own {
                last_request
            } else {
                let grant = lease.grants.iter().find(|grant| grant.peer == id);
                grant.map_or(0, |grant| grant.number)
            }
        });
        let mut requests = lease.requests.iter();
        if let Some(&SentRequest { sent_us, .. }) =
            requests.find(|request| request.number == granted)
        {
            lease.until_us = lease.until_us.max(sent_us + lease_us);
        }
    }

    /// The number of the latest request.
    pub(super) fn last_lease_request(&self) -> u64 {
        self.leases.last_request
    }

    pub(super) fn end_lease(&mut self) {
        self.role.leading_mut().lease = None;
    }

    pub(super) fn check_lease(&self) {
        let has_lease = self.lease_index(self.now_us).is_some();
        debug_assert!(
            !(has_lease && self.is_transferring()),
            "a lease in a transfer"
        );
    }
}

/// The voter's side.
impl Core {
    /// Records the time after a message has arrived; a lease grant runs from that time. The time
    /// passed to [`Core::receive`] may be from before the message was sent.
    pub(crate) fn observe_clock(&mut self, now_us: u64) {
        self.leases.observed_us = now_us;
    }

    pub(super) fn on_lease_request(
        &mut self,
        from: NodeId,
        term: u64,
        number: u64,
        duration_us: u64,
    ) {
        if !self.accept_leader(from, term)
            || self.config.lease_us.is_none()
            || duration_us > self.config.election_timeout_us
        {
            return;
        }
        let until_us = self.now_us.max(self.leases.observed_us) + duration_us;
        self.leases.granted = self.leases.granted.max(LeaseRequestId { term, number });
        self.leases.granted_until_us = self.leases.granted_until_us.max(until_us);
        let term = self.term();
        let grant = Message::LeaseGrant { term, number };
        self.send_when_durable(self.writes.vote(), from, grant);
    }

    /// When this node may vote and campaign again, if a granted lease forbids both now. `ended`:
    /// the last lease request of a leader that has ended its lease.
    pub(super) fn vote_blocked_until(&self, ended: Option<LeaseRequestId>) -> Option<u64> {
        let lease = &self.leases;
        let until_us = match ended {
            Some(ended) if lease.granted <= ended => lease.forgotten_until_us,
            _ => lease.forgotten_until_us.max(lease.granted_until_us),
        };
        Some(until_us).filter(|&until| self.now_us < until)
    }
}

#[cfg(test)]
mod tests {
    use super::lease_duration_us;

    #[test]
    fn a_lease_ends_before_the_first_grant_on_clocks_within_the_drift() {
        for drift in [0_u32, 1, 500, 10_000, 200_000, 499_999] {
            let lease = lease_duration_us(1_000_000, drift);
            // The leader's clock is as slow as allowed, the follower's as fast.
            let leader_takes = lease as f64 / (1.0 - f64::from(drift) / 1e6);
            let grant_takes = 1e6 / (1.0 + f64::from(drift) / 1e6);
            assert!(leader_takes < grant_takes, "{drift} ppm");
            assert!(
                leader_takes > grant_takes - 10.0,
                "{drift} ppm: the lease is no shorter than necessary"
            );
        }
        assert_eq!(lease_duration_us(1, 0), 0, "too short for a lease");
    }
}
