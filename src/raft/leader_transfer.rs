//! Leadership transfer (thesis §3.10): a leader lets a chosen peer succeed it, without an election
//! timeout in between.
//!
//! 1. The leader ends its lease, takes no proposals any more, and asks all peers to pause their
//!    proposals ([`Message::Pause`]).
//! 2. The peers confirm, behind their last forwarded proposals. So the log is complete when all
//!    peers have confirmed, or after a quarter of an election timeout.
//! 3. When a voter has the whole log, the leader asks that voter to campaign
//!    ([`Message::TimeoutNow`]). The leader goes on with heartbeats.
//! 4. The voter campaigns without a pre-vote. Its vote requests say that the leader has asked for
//!    the election, so that the requests count also with nodes that hear from the leader, and with
//!    the leader itself.
//! 5. Every node pauses its proposals until the new leader is known. Then the proposals are
//!    forwarded there, in order.
//!
//! If there is no new leader after an election timeout, the old leader goes on. Slow disks and a
//! backlog of entries extend that time.
//!
//! # The successor
//!
//! If the caller names no successor, the voters of the highest rank come first (`rank.rs`). The
//! leader waits for such a voter for half of the time. Among equal voters that have the log, the
//! leader takes the voter that can serve soonest, judged by the round trip of steps 1 and 2 and the
//! delay of the voter's state machine.
//!
//! # Leases
//!
//! A voter that has granted a lease votes for no other node. The voter may vote in a transfer, but
//! only if the leader ended *that* lease: a `TimeoutNow` may arrive late, when the old leader has
//! long gone on with a new lease. So `TimeoutNow` and the vote requests name the leader's latest
//! lease request before the transfer, and a voter that has granted a later request does not vote
//! (`testdata/late_timeout_now.txt`). Grants to leaders of earlier terms do not matter: their
//! leases had ended when the leader that transfers was elected. A voter that started within the
//! last election timeout does not know what it has granted, and does not vote.

use std::cmp::Reverse;

use crate::raft::lease::LeaseRequestId;
use crate::raft::{Core, Message};
use crate::types::NodeId;

/// Why a transfer was not begun. Nothing has changed then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferRefused {
    NotLeader,
    /// Another transfer or a change of the members is in progress: the next leader might not know
    /// the newest members.
    InProgress,
    /// The node does not vote in this group.
    NotVoter,
    /// The node, or every other voter, is not connected or does not answer.
    Unreachable,
}

/// The state of a leader that transfers its leadership.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    /// The node that is to lead; `None`: any voter.
    to: Option<NodeId>,
    /// The voters that the leader has ruled out.
    passed_over: Vec<NodeId>,
    /// The peers that have confirmed the pause, each with the time.
    confirmed: Vec<(NodeId, u64)>,
    /// The time until which the leader waits for one of the best voters to have the log.
    choosing_until_us: u64,
    /// The time at which the leader abandons the transfer, and continues to lead.
    until_us: u64,
    /// The time until which the leader waits for the peers in `forwarding`.
    forwarding_until_us: u64,
    /// The peers that may still have forwarded proposals.
    forwarding: Vec<NodeId>,
    /// The node that was asked to campaign.
    successor: Option<NodeId>,
    /// A caller has asked for the transfer, so the next leader's host does not move the leadership
    /// again.
    by_request: bool,
}

/// The state of transfers that a node has in every role.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    pause: Option<Pause>,
    /// The last term that this node was to lead at a caller's request.
    requested_term: u64,
}

impl Transfers {
    pub(super) fn end_pause(&mut self) {
        self.pause = None;
    }
}

/// Proposals wait for the next leader.
#[derive(Clone, Copy, Debug)]
struct Pause {
    /// The term of the leader that is to be replaced.
    term: u64,
    until_us: u64,
}

/// The leader's side.
impl Core {
    fn open_transfer(&self) -> Option<&Transfer> {
        self.role.as_leader()?.transfer.as_deref()
    }

    fn open_transfer_mut(&mut self) -> Option<&mut Transfer> {
        self.role.as_leader_mut()?.transfer.as_deref_mut()
    }

    /// Begins to transfer the leadership to a voter, or to the voter that can serve soonest.
    pub(crate) fn transfer(
        &mut self,
        now_us: u64,
        to: Option<NodeId>,
    ) -> Result<(), TransferRefused> {
        self.now_us = now_us;
        if !self.is_leader() {
            return Err(TransferRefused::NotLeader);
        }
        self.wake(now_us);
        let (index, current) = self.membership();
        if self.is_transferring() || current.is_joint() || self.commit() < index {
            return Err(TransferRefused::InProgress);
        }
        if to.is_some_and(|id| !current.is_voter(id)) {
            return Err(TransferRefused::NotVoter);
        }
        if !self.has_successor(to) {
            return Err(TransferRefused::Unreachable);
        }
        self.end_lease();
        let until_us = now_us + self.transfer_time_us(to);
        let has_choice = self.stalled_successor(to).is_none();
        let stalled = self
            .active_voters()
            .filter(|id| has_choice && self.is_stalled(*id));
        let peers = self.peers.iter().map(|peer| peer.id);
        let transfer = Transfer {
            to,
            passed_over: stalled.collect(),
            confirmed: Vec::new(),
            choosing_until_us: now_us.midpoint(until_us),
            until_us,
            forwarding_until_us: now_us + self.config.election_timeout_us / 4,
            forwarding: peers.filter(|id| self.is_active(*id)).collect(),
            successor: None,
            by_request: false,
        };
        self.role.leading_mut().transfer = Some(Box::new(transfer));
        let term = self.term();
        self.transfers.pause = Some(Pause { term, until_us });
        self.broadcast_pause();
        Ok(())
    }

    /// Begins a transfer to one of these voters, and returns whether the transfer has begun.
    pub(super) fn transfer_among(&mut self, voters: Vec<NodeId>) -> bool {
        let only = voters.first().copied().filter(|_| voters.len() == 1);
        if self.transfer(self.now_us, only).is_err() {
            return false;
        }
        let peers = self.peers.iter().map(|peer| peer.id);
        let others = peers.filter(|id| !voters.contains(id)).collect();
        self.open_transfer_mut()
            .expect("the transfer has begun")
            .passed_over = others;
        true
    }

    /// Marks the transfer that has just begun as requested by a caller, not initiated by the
    /// library.
    pub(crate) fn mark_transfer_as_requested(&mut self) {
        self.open_transfer_mut()
            .expect("the transfer has begun")
            .by_request = true;
    }

    /// A caller wants this leader to lead.
    pub(crate) fn keep_leadership(&mut self) {
        self.transfers.requested_term = self.term();
    }

    /// Whether this node leads at a caller's request.
    pub(crate) fn leads_by_request(&self) -> bool {
        self.is_leader() && self.transfers.requested_term == self.term()
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.open_transfer().is_some()
    }

    /// During a transfer, the node that is to lead; the inner `None` stands for any voter.
    pub(crate) fn transfer_target(&self) -> Option<Option<NodeId>> {
        self.open_transfer().map(|transfer| transfer.to)
    }

    /// Whether a leader appends forwarded proposals: during a transfer only until the next leader
    /// campaigns.
    pub(crate) fn takes_forwarded(&self) -> bool {
        let transfer = self.open_transfer();
        self.is_leader() && transfer.is_none_or(|transfer| transfer.successor.is_none())
    }

    /// Whether a node that may lead next is connected and answers.
    fn has_successor(&self, to: Option<NodeId>) -> bool {
        self.active_voters().any(|id| self.may_succeed(to, id))
    }

    fn may_succeed(&self, to: Option<NodeId>, id: NodeId) -> bool {
        let is_passed_over = self
            .open_transfer()
            .is_some_and(|it| it.passed_over.contains(&id));
        to.is_none_or(|to| to == id) && !is_passed_over && self.is_voter(id)
    }

    /// Tells all peers how much longer the pause lasts.
    fn broadcast_pause(&mut self) {
        let until_us = self.open_transfer().map_or(0, |transfer| transfer.until_us);
        let pause = Message::Pause {
            term: self.term(),
            duration_us: until_us.saturating_sub(self.now_us),
        };
        self.broadcast(pause, |core, peer| core.is_connected(peer.id));
    }

    /// A peer has forwarded its last proposals.
    pub(super) fn on_paused(&mut self, from: NodeId, term: u64) {
        let (is_current, now_us) = (term == self.term(), self.now_us);
        if let Some(transfer) = self.open_transfer_mut().filter(|_| is_current) {
            if transfer.forwarding.contains(&from) {
                transfer.confirmed.push((from, now_us));
            }
            transfer.forwarding.retain(|id| *id != from);
            self.continue_transfer();
        }
    }

    /// Asks the next leader to campaign, once the log is complete and the next leader has the whole
    /// log.
    pub(super) fn continue_transfer(&mut self) {
        let Some(transfer) = self.open_transfer() else {
            return;
        };
        let is_complete =
            transfer.forwarding.is_empty() || self.now_us >= transfer.forwarding_until_us;
        if transfer.successor.is_some() || !is_complete {
            return;
        }
        let last = self.log.last();
        // After its start a node may be bound by a lease that it has forgotten.
        let started_us = self.now_us.saturating_sub(self.config.election_timeout_us);
        let class = |id| {
            let rank = self.rank(id);
            let may_vote = self.is_connected_since(id, started_us);
            let has_quick_disk = self.is_as_quick(self.delays_of(id).write_us);
            (rank.condition, may_vote, rank, has_quick_disk)
        };
        let choices = self.active_voters();
        let choices = choices.filter(|id| self.may_succeed(transfer.to, *id));
        let best = choices
            .clone()
            .map(class)
            .max()
            .filter(|_| self.now_us < transfer.choosing_until_us);
        let serves_us = |id| {
            let confirmed = transfer.confirmed.iter().find(|(peer, _)| *peer == id);
            let confirmed_us = confirmed.map_or(transfer.until_us, |(_, at_us)| *at_us);
            confirmed_us.saturating_add(self.delays_of(id).apply_us)
        };
        let has_log = |id| self.peer(id).is_some_and(|peer| peer.matched() == last);
        let ready = choices.filter(|id| has_log(*id) && Some(class(*id)) >= best);
        let successor = ready.max_by_key(|id| (class(*id), Reverse(serves_us(*id))));
        if successor.is_some() {
            self.open_transfer_mut().expect("checked above").successor = successor;
            self.send_timeout_now();
        }
    }

    fn send_timeout_now(&mut self) {
        if let Some(transfer) = self.open_transfer()
            && let Some(to) = transfer.successor
        {
            let timeout_now = Message::TimeoutNow {
                term: self.term(),
                lease_request: self.last_lease_request(),
                by_request: transfer.by_request,
            };
            self.send(to, timeout_now);
        }
    }

    /// Repeats the messages of the transfer, which may have been lost. Called with every heartbeat.
    pub(super) fn repeat_transfer(&mut self) {
        if self.is_transferring() {
            self.broadcast_pause();
            self.send_timeout_now();
        }
    }

    /// When something is due for a transfer.
    pub(super) fn transfer_deadline(&self) -> u64 {
        self.open_transfer().map_or(u64::MAX, |transfer| {
            let waits =
                !transfer.forwarding.is_empty() && transfer.forwarding_until_us > self.now_us;
            if waits {
                transfer.forwarding_until_us
            } else {
                transfer.until_us
            }
        })
    }

    /// As a leader: goes on if the time for the transfer is over.
    pub(super) fn tick_transfer(&mut self) {
        match self.open_transfer() {
            Some(transfer) if self.now_us >= transfer.until_us => self.end_transfer(),
            _ => self.continue_transfer(),
        }
    }

    /// The connection to a peer was lost.
    pub(super) fn on_successor_lost(&mut self, id: NodeId) {
        let Some(transfer) = self.open_transfer_mut() else {
            return;
        };
        transfer.forwarding.retain(|peer| *peer != id);
        let (to, successor) = (transfer.to, transfer.successor);
        if successor == Some(id) || !self.has_successor(to) {
            self.end_transfer();
        } else {
            self.continue_transfer();
        }
    }

    /// No new leader has emerged: this leader goes on, unless it was removed from the group.
    fn end_transfer(&mut self) {
        self.role.leading_mut().transfer = None;
        self.transfers.pause = None;
        self.broadcast_pause();
        if self.is_removed() {
            self.become_follower(self.term(), None);
        }
    }

    /// Whether this node leads, and has asked `id` to lead the term after its own.
    pub(super) fn transfers_to(&self, id: NodeId, term: u64) -> bool {
        let transfer = self.open_transfer();
        term == self.term() + 1 && transfer.is_some_and(|transfer| transfer.successor == Some(id))
    }
}

/// The side of the other nodes.
impl Core {
    /// Whether proposals wait: leadership is being transferred, and the new leader is not known
    /// yet.
    pub(crate) fn is_paused(&self) -> bool {
        let is_over = |pause: Pause| pause.term < self.term() && self.leader().is_some();
        self.transfers.pause.is_some_and(|pause| !is_over(pause))
    }

    /// Whether a transfer is in progress, or was just now. A request that the earlier leader has
    /// refused can then be sent to the next leader.
    pub(crate) fn is_changing_leader(&self) -> bool {
        self.transfers
            .pause
            .is_some_and(|pause| self.now_us < pause.until_us)
    }

    /// Whether the next leader may still need this node: for its election, or to commit the first
    /// entry of its term. The wait ends with the time for the transfer.
    pub(crate) fn is_needed_by_successor(&self) -> bool {
        let is_reachable = self.leader().is_some_and(|id| self.is_connected(id));
        let has_committed = self.log.term(self.commit()) == Some(self.term());
        self.is_paused() || self.is_changing_leader() && is_reachable && !has_committed
    }

    pub(super) fn pause_deadline(&self) -> u64 {
        match self.transfers.pause {
            Some(pause) if self.is_paused() => pause.until_us,
            _ => u64::MAX,
        }
    }

    pub(super) fn tick_pause(&mut self) {
        let now_us = self.now_us;
        self.transfers.pause = self.transfers.pause.filter(|pause| now_us < pause.until_us);
    }

    pub(super) fn on_pause(&mut self, from: NodeId, term: u64, duration_us: u64) {
        if !self.accept_leader(from, term) {
            return;
        }
        let until_us = self.now_us + duration_us.min(self.transfer_time_us(None));
        self.transfers.pause = (duration_us > 0).then_some(Pause { term, until_us });
        if self.transfers.pause.is_some() {
            self.send(from, Message::Paused { term });
        }
    }

    /// The leader asks this node to take over.
    pub(super) fn on_timeout_now(
        &mut self,
        from: NodeId,
        term: u64,
        lease_request: u64,
        by_request: bool,
    ) {
        let ended = LeaseRequestId {
            term,
            number: lease_request,
        };
        if !self.accept_leader(from, term)
            || !self.can_campaign()
            || self.vote_blocked_until(Some(ended)).is_some()
        {
            return;
        }
        self.fail_forwarded_reads();
        self.become_candidate(Some(lease_request));
        self.transfers.requested_term = if by_request { self.term() } else { 0 };
    }
}
