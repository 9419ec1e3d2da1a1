//! The vote rule: which candidate gets this node's vote (thesis §3.4, §3.6.1).
//!
//! - One vote per term, whatever role the node takes in between: the vote is stored with the term,
//!   durably before the reply, and never cleared within the term (`testdata/no_second_vote.txt`,
//!   `vote_persisted_before_reply.txt`).
//! - Only for a log that is at least as up to date: last term first, then last index
//!   (`tests/votes.rs`). A node that lost entries compares with the log it may have had
//!   (`loss_recovery.rs`).
//! - A node that hears from its leader ignores candidates of later terms and does not adopt their
//!   term (stickiness, §4.2.3; `testdata/stickiness.txt`). So does a node that has granted its
//!   leader a lease (`lease.rs`). An election for which the leader itself has asked is an
//!   exception (`leader_transfer.rs`). Without a lease, so is a leader on a slow host (`lag.rs`).

use crate::raft::lease::LeaseRequestId;
use crate::raft::log::LogId;
use crate::raft::{Core, Message, Role};
use crate::types::NodeId;

impl Core {
    /// Whether this node heard from its leader within the last election timeout, or is quiescent
    /// with its leader.
    pub(super) fn has_live_leader(&self) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        let is_recent = |at: u64| self.now_us < at + self.timeout_of(leader);
        self.is_quiescent() || self.contact.heard_us().is_some_and(is_recent)
    }

    /// Whether a log that ends with `last` may get the vote. A candidate that lacks entries known
    /// to be committed could be elected only if a disk has lost acknowledged entries.
    fn is_up_to_date(&self, last: LogId) -> bool {
        last >= self.vote_floor() && last.index >= self.commit.known_at_start()
    }

    /// The vote rule: whether the candidate `from`, whose log ends with `last`, may get the vote in
    /// `term`.
    fn may_vote_for(&self, from: NodeId, term: u64, last: LogId) -> bool {
        let has_vote = match self.vote() {
            _ if term > self.term() => true,
            Some(candidate) => candidate == from,
            None => true,
        };
        term >= self.term() && has_vote && self.is_up_to_date(last)
    }

    /// Whether this node ignores the candidates of a later term. `ended`: the leader of the term
    /// before, with this last lease request, has asked for the election.
    fn ignores_candidate(&self, from: NodeId, term: u64, ended: Option<LeaseRequestId>) -> bool {
        let has_live_leader = match (self.role(), ended) {
            (Role::Leader, _) => ended.is_none() || !self.transfers_to(from, term),
            (_, Some(_)) => false,
            // A leader that campaigns has stepped down, although its last appends may still arrive.
            // A slow host is heard now and then, perhaps between a pre-vote and its vote.
            (_, None) => {
                let is_kept = |leader| leader != from && !self.is_slow_alone(leader);
                self.has_live_leader() && self.leader().is_some_and(is_kept)
            }
        };
        has_live_leader || self.vote_blocked_until(ended).is_some()
    }

    /// A candidate whose log ends with `last` requests a vote, or a pre-vote. `transfer`: the
    /// leader of the term before has asked for the election, after this request for a lease.
    pub(super) fn on_vote(
        &mut self,
        from: NodeId,
        term: u64,
        pre: bool,
        last: LogId,
        transfer: Option<u64>,
    ) {
        if pre {
            self.inform_former_member(from);
        }
        let ended = transfer.filter(|_| !pre);
        let ended = ended.map(|number| LeaseRequestId {
            term: term.saturating_sub(1),
            number,
        });
        if term > self.term() && self.ignores_candidate(from, term, ended) {
            self.unrecord_received();
            return;
        }
        if self.withholds_vote(last.index) {
            self.unrecord_received();
            return;
        }
        if term > self.term() && self.is_leader() {
            // The leader transfers its leadership to this candidate.
            self.become_follower(term, None);
        }
        if pre {
            let granted = term > self.term() && self.is_up_to_date(last);
            // A grant names the requested term. A refusal names this node's own term, for a
            // candidate that is behind.
            let term = if granted { term } else { self.term() };
            self.reply_to_vote(from, term, pre, granted);
            if granted {
                self.yield_to_rival(from, last);
            } else {
                self.on_rival_refused();
            }
            return;
        }
        let granted = self.may_vote_for(from, term, last);
        if term > self.term() {
            // A leader has ignored the candidate, or has stepped down above.
            self.timer.forget_outcome();
            self.become_voter(term, granted.then_some(from));
        } else if granted && self.vote().is_none() {
            self.save_vote(term, Some(from));
        }
        if granted {
            self.reset_election_timer();
        }
        self.reply_to_vote(from, self.term(), pre, granted);
    }

    /// Replies once the term and vote that the reply depends on are durable.
    fn reply_to_vote(&mut self, to: NodeId, term: u64, pre: bool, granted: bool) {
        let reply = Message::VoteReply { term, pre, granted };
        self.send_when_durable(self.writes.vote(), to, reply);
    }
}
