//! Elections: timer, pre-vote, candidacy (thesis §3.4, §9.6). The voter's side is `vote.rs`.
//!
//! A node that does not hear from a leader first asks whether it could win (pre-vote). A pre-vote
//! raises no term, so a partitioned node deposes no leader when it returns. If a quorum would grant
//! its votes, the node adopts a new term, saves its vote for itself, and requests the votes when
//! that write is durable.
//!
//! Only a granted vote and a message from the leader reset the election timer. The end of the
//! connection to the leader and split votes shorten the timer.
//!
//! An election takes two flushes and two round trips, which may be longer than any fixed timeout.
//! So the timer does not run while the node saves its vote. Then the timeout allows for the flushes
//! of the other voters, and doubles with each term that has found no leader. Pre-votes raise no
//! term, so a node that was cut off returns with the short timeout. Tests: `tests/slow.rs`.

use std::num::NonZeroU64;

use crate::raft::log::LogId;
use crate::raft::quorum::Tally;
use crate::raft::trace::Step;
use crate::raft::{Core, EntrySizes, Message, Role};
use crate::types::NodeId;

/// How often any wait doubles at most: that of an election to half a minute, by default.
pub(super) const MAX_DOUBLINGS: u8 = 5;

/// The election timer of a node that does not lead.
#[derive(Debug, Default)]
pub(super) struct ElectionTimer {
    /// When to campaign.
    due_us: u64,
    /// When the last election in which this node took part should have ended, without lag.
    outcome_due_us: Option<u64>,
    /// When this node would first have campaigned since it has heard from a leader, but for its
    /// rank (`rank.rs`).
    expired_us: Option<NonZeroU64>,
}

impl ElectionTimer {
    pub(super) fn due_us(&self) -> u64 {
        self.due_us
    }

    pub(super) fn outcome_due_us(&self) -> Option<u64> {
        self.outcome_due_us
    }

    /// The node's own campaign is over, so no reply is awaited.
    pub(super) fn forget_outcome(&mut self) {
        self.outcome_due_us = None;
    }

    /// There is a leader.
    pub(super) fn forget_expiry(&mut self) {
        self.expired_us = None;
    }
}

/// The votes of a candidate, or the pre-votes of a pre-candidate.
#[derive(Debug)]
pub(super) struct Votes {
    /// `(voter, granted)`.
    replies: Vec<(NodeId, bool)>,
    transfer: Option<u64>,
}

impl Votes {
    /// `transfer`: the previous leader has asked for the election, and has had no lease since its
    /// lease request of this number.
    pub(super) fn new(transfer: Option<u64>) -> Self {
        let replies = Vec::new();
        Self { replies, transfer }
    }

    /// Whether the voter has granted its vote; `None` until it replies.
    pub(super) fn of(&self, voter: NodeId) -> Option<bool> {
        let reply = self.replies.iter().find(|reply| reply.0 == voter);
        reply.map(|reply| reply.1)
    }
}

/// The election timer.
impl Core {
    /// Lets the timer expire at a random time within `spread_us` after `from_us`.
    pub(super) fn set_election_timer(&mut self, from_us: u64, spread_us: u64) {
        self.timer.due_us = from_us + self.rng.below(spread_us);
    }

    /// Sets the timer to one to two election timeouts from now.
    pub(super) fn reset_election_timer(&mut self) {
        let timeout = self.config.election_timeout_us;
        self.quiescence.end();
        self.set_election_timer(self.now_us + timeout, timeout);
    }

    pub(super) fn on_election_timeout(&mut self, sizes: &impl EntrySizes) {
        if self.is_quiescent() {
            self.wake(self.now_us);
        } else if self.is_voting() {
            self.reset_election_timer();
        } else if self.is_late_by_lag() {
            self.postpone_election();
        } else {
            self.campaign(sizes);
        }
    }

    /// Whether the node takes part in an election, and its disk has not saved the vote yet.
    pub(super) fn is_voting(&self) -> bool {
        self.leader().is_none()
            && self.vote().is_some()
            && !self.writes.is_durable(self.writes.vote())
    }

    /// The node's vote is durable: sets the timer to the time that the rest of the election may
    /// take.
    pub(super) fn await_outcome(&mut self) {
        let timeout = self.grown_timeout_us();
        self.set_election_timer(self.now_us + self.flush_allowance_us() + timeout, timeout);
        self.timer.outcome_due_us = Some(self.timer.due_us);
    }

    /// A peer has connected. The earlier terms may have failed for want of that peer, so the next
    /// election does not wait for a grown timeout.
    pub(super) fn cut_grown_timeout(&mut self) {
        if self.leader().is_none() && self.leaderless_terms() > 1 && !self.is_excluded() {
            let timeout = self.config.election_timeout_us;
            self.campaign_within(self.flush_allowance_us() + timeout, timeout);
        }
    }

    fn grown_timeout_us(&self) -> u64 {
        let failed = self.leaderless_terms().saturating_sub(1);
        self.config.election_timeout_us << failed.min(MAX_DOUBLINGS.into())
    }

    /// The time for another voter to save its vote, judged by this node's disk: a flush that is
    /// running, and the next flush. One stall of its own disk must not keep it waiting for long.
    fn flush_allowance_us(&self) -> u64 {
        2 * self.writes.vote_took_us().min(self.config.disk_stall_us)
    }

    /// The connection to the leader broke, or the leader was removed. The leader may be gone, so
    /// the election timeout is cut short.
    ///
    /// The node waits for an eighth of the timeout at least: a connection that only broke is made
    /// again by then, and the other followers of a leader that has ended have noticed the end too.
    /// The random part is longer than a pre-vote takes, so that two nodes seldom split the votes.
    /// If the leader still leads, a campaign does no harm: nodes that hear from the leader ignore
    /// the pre-vote, which raises no term.
    pub(super) fn expect_election(&mut self) {
        self.contact.set_heard(None);
        self.quiescence.end();
        let eighth = self.config.election_timeout_us / 8;
        self.campaign_within(eighth, eighth);
    }

    /// Shortens the election timer to between `wait_us` and `spread_us` more.
    fn campaign_within(&mut self, wait_us: u64, spread_us: u64) {
        let due_us = self.now_us + wait_us + self.rng.below(spread_us);
        self.timer.due_us = self.timer.due_us.min(due_us);
    }
}

/// Campaigning.
impl Core {
    /// Whether this node is in a state to lead: the node votes, has a working disk, and lacks
    /// nothing that is known to be committed.
    pub(super) fn can_campaign(&self) -> bool {
        let is_disk_stalled = self.writes.stalled_us(self.now_us) >= self.config.disk_stall_us;
        let must_wait =
            self.is_in_loss_recovery() || self.awaits_refusal() || self.lacks_committed();
        self.may_campaign() && !is_disk_stalled && !must_wait
    }

    /// Begins a pre-vote, if this node may campaign. Called when the election timer expires.
    pub(super) fn campaign(&mut self, sizes: &impl EntrySizes) {
        self.reset_election_timer();
        if !self.can_campaign() {
            // The leader may have stepped down, and still be connected.
            if self.leader().is_some() {
                self.become_follower(self.term(), None);
            }
            self.ask_whether_removed();
            return;
        }
        if let Some(until_us) = self.vote_blocked_until(None) {
            // A candidate votes for itself, and the leader's lease forbids that too.
            self.campaign_within(until_us - self.now_us, self.config.election_timeout_us / 4);
            return;
        }
        self.fail_forwarded_reads(); // The leader is silent.
        // The delay begins only when some voter could win.
        let has_quorum = self.has_quorum_with(|peer| self.is_connected(peer.id));
        let expired_us = self.timer.expired_us.or(NonZeroU64::new(self.now_us));
        self.timer.expired_us = expired_us.filter(|_| has_quorum);
        let due_us = (self.timer.expired_us).map_or(0, |it| it.get() + self.campaign_delay_us());
        if self.now_us < due_us {
            self.timer.due_us = due_us;
            return;
        }
        self.timer.outcome_due_us = Some(self.timer.due_us);
        self.become_pre_candidate();
        self.count_vote(self.id(), true);
        if !self.tally_votes(sizes) {
            self.request_votes(true);
        }
    }

    /// A voter that lacks committed entries, or has missed the bootstrap, waits for a leader to
    /// send the entries, and no leader would if the voter was removed. So the voter asks for
    /// pre-votes all the same, and counts none: the members answer a former member with `Removed`.
    fn ask_whether_removed(&mut self) {
        let awaits_leader = self.lacks_committed() || self.has_missed_bootstrap();
        if awaits_leader && self.role() == Role::Follower && !self.is_in_loss_recovery() {
            self.request_votes(true);
        }
    }

    /// Ends this node's pre-vote in favour of a rival to which the node has granted a pre-vote, if
    /// the rival has a later log or else a lower id. On a far link two pre-votes often cross, and
    /// both nodes would go on to split the votes.
    pub(super) fn yield_to_rival(&mut self, rival: NodeId, last: LogId) {
        let is_better = self.log.last_id() < last || rival < self.id();
        if self.role() == Role::PreCandidate && is_better && self.memberships.may_campaign(rival) {
            self.become_follower(self.term(), None);
        }
    }

    /// This node has refused a rival's pre-vote. The rival cannot win, and may have ignored this
    /// node's pre-vote while the rival had a leader, so no reply is awaited any more.
    pub(super) fn on_rival_refused(&mut self) {
        if self.role() == Role::PreCandidate {
            self.timer.forget_outcome();
        }
    }

    /// Counts the candidate's vote for itself, now durable, and requests the other votes.
    pub(super) fn start_election(&mut self, sizes: &impl EntrySizes) {
        if self.role() != Role::Candidate {
            return; // The node follows a leader of the same term by now.
        }
        self.record(Step::CountOwnVote);
        self.count_vote(self.id(), true);
        if !self.tally_votes(sizes) {
            self.request_votes(false);
        }
    }

    fn request_votes(&mut self, pre: bool) {
        let message = Message::Vote {
            term: self.term() + u64::from(pre),
            pre,
            last_index: self.log.last(),
            last_term: self.log.last_term(),
            transfer: self.role.votes().and_then(|votes| votes.transfer),
        };
        self.broadcast(message, |core, peer| core.is_voter(peer.id));
    }

    pub(super) fn on_vote_reply(
        &mut self,
        from: NodeId,
        term: u64,
        pre: bool,
        granted: bool,
        sizes: &impl EntrySizes,
    ) {
        // A later term would end the wait, and the node could found a second group.
        if self.has_missed_bootstrap() && self.follows() {
            self.unrecord_received();
            return;
        }
        let is_expected = match self.role() {
            Role::PreCandidate => {
                pre && (!granted && term <= self.term() || term == self.term() + 1)
            }
            Role::Candidate => !pre && term == self.term(),
            _ => false,
        };
        if !granted && term > self.term() {
            self.become_follower(term, None);
        } else if is_expected {
            if !granted && self.role() == Role::Candidate {
                // The voter has another candidate, or campaigns itself. If no candidate wins, the
                // next attempt need not wait for the whole timeout, but leaves the voters only the
                // time for their flushes.
                let timeout = self.grown_timeout_us();
                self.campaign_within(self.flush_allowance_us() + timeout / 4, timeout / 2);
            }
            self.count_vote(from, granted);
            self.tally_votes(sizes);
        }
    }

    /// Says whether the peer has replaced a member whose promises the peer does not know. While the
    /// group has its first members, the vote of such a peer counts only if all voters grant their
    /// votes. A leader steps down if the peer `is_new`: the member may have deposed the leader.
    pub(crate) fn set_empty_voter(
        &mut self,
        now_us: u64,
        id: NodeId,
        is_empty_voter: bool,
        is_new: bool,
    ) {
        self.now_us = now_us;
        if let Some(peer) = self.peer_mut(id) {
            peer.is_empty_voter = is_empty_voter;
        }
        if is_new && self.is_leader() && self.empty_voters().any(|it| it == id) {
            self.become_follower(self.term(), None);
        }
    }

    pub(crate) fn empty_voters(&self) -> impl Iterator<Item = NodeId> {
        let peers = self.peers.iter().filter(|_| self.memberships.index() == 0);
        let ids = peers.filter(|peer| peer.is_empty_voter).map(|peer| peer.id);
        ids.filter(|id| self.is_voter(*id))
    }

    fn count_vote(&mut self, from: NodeId, granted: bool) {
        let votes = self.role.votes_mut().expect("the node campaigns");
        if votes.of(from).is_none() {
            votes.replies.push((from, granted));
        }
    }

    /// Moves on if the votes so far decide the pre-vote or the election; returns whether the votes
    /// decide.
    fn tally_votes(&mut self, sizes: &impl EntrySizes) -> bool {
        let votes = self.role.votes().expect("the node campaigns");
        let members = self.memberships.current();
        let is_unanimous = members.voters.iter().all(|&id| votes.of(id) == Some(true));
        let counts = |id| is_unanimous || self.empty_voters().all(|empty_voter| empty_voter != id);
        let tally = members.tally(|id| votes.of(id).filter(|_| counts(id)));
        match (tally, self.role()) {
            (Tally::Won, Role::PreCandidate) => self.become_candidate(None),
            (Tally::Won, Role::Candidate) => self.begin_leading(votes.transfer.is_some(), sizes),
            (Tally::Lost, _) => self.become_follower(self.term(), None),
            _ => return false,
        }
        true
    }
}
