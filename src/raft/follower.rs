//! Log matching: how a follower accepts its leader's entries (thesis §3.5).
//!
//! - Only entries that differ from the leader's are truncated, and never committed entries
//!   (`testdata/overlap_no_truncate.txt`).
//! - A reply vouches for the log up to the end of the message that it answers, not for what else is
//!   in the log, and is sent when that part of the log is durable (`ack_is_end_of_message.txt`).
//! - The commit index follows the leader's only as far as this very message has shown the logs to
//!   be the same (`stale_tail_commit.txt`).
//!
//! `tests/exact.rs` checks [`Core::on_append`] against a slow definition, for every small pair of
//! logs.

use crate::raft::message::{Append, Outcome};
use crate::raft::{Core, EntrySizes, MAX_INDEX, Membership, Message, Output};
use crate::types::NodeId;

/// A follower's last exchange with its leader.
#[derive(Debug, Default)]
pub(super) struct LeaderContact {
    /// When this node last heard from its leader; `None` if the leader may be gone since.
    heard_us: Option<u64>,
    /// Term and confirmation of the last heartbeat that this node has answered.
    answered: (u64, u64),
}

impl LeaderContact {
    pub(super) fn heard_us(&self) -> Option<u64> {
        self.heard_us
    }

    pub(super) fn set_heard(&mut self, at_us: Option<u64>) {
        self.heard_us = at_us;
    }
}

impl Core {
    /// Follows the leader of `term` that sent a message. Returns false if the term has ended, or if
    /// the sender cannot lead it.
    pub(super) fn accept_leader(&mut self, from: NodeId, term: u64) -> bool {
        if term < self.term() {
            return false;
        }
        if term == self.term() && self.is_leader() {
            self.meet_second_leader(from);
            return false;
        }
        if term == self.term() && self.leader().is_some_and(|leader| leader != from) {
            return false; // A second leader of a term: not from a correct peer.
        }
        if term > self.term() || self.leader() != Some(from) || !self.follows() {
            self.become_follower(term, Some(from));
        }
        // Entries wait in other queues than the end of the connection that has brought them, so
        // entries may come later. Such entries are no sign of life, and do not delay the next
        // election.
        if self.is_connected(from) {
            self.contact.heard_us = Some(self.now_us);
            self.timer.forget_expiry();
            self.reset_election_timer();
        }
        true
    }

    /// Takes the entries of an append if the preceding entry matches, and replies.
    pub(super) fn on_append(
        &mut self,
        from: NodeId,
        append: &Append,
        memberships: &[(u64, Membership)],
        sizes: &impl EntrySizes,
    ) {
        if !self.accept_leader(from, append.term) {
            if append.term < self.term() {
                // The sender does not know yet that its term has ended.
                self.reply_to_heartbeat(from, 0);
            }
            return;
        }
        if !is_valid(append) || self.rejects_as_diverged(from, append) {
            return;
        }
        self.health.on_append(from, append.commit);
        let (write, outcome) = if self.matches(append.prev_index, append.prev_term) {
            if self.rejects_cut_record(from, append, sizes)
                || !self.take_entries(append, memberships)
            {
                return;
            }
            self.follow_commit(append.commit.min(append.last));
            let index = append.last;
            (self.writes.last_issued(), Outcome::Matched { index })
        } else {
            let conflict = self.conflict_at(append.prev_index, append.prev_term);
            (self.writes.vote(), conflict)
        };
        let reply = Message::AppendReply {
            term: self.term(),
            round: append.round,
            outcome,
        };
        self.send_when_durable(write, from, reply);
    }

    /// The log matching check: whether this log agrees with the leader's up to `index`. What is
    /// committed is the same in every leader's log, so only entries beyond need comparing.
    fn matches(&self, index: u64, term: u64) -> bool {
        index <= self.commit() || self.log.term(index) == Some(term)
    }

    /// Where the leader may look next for the point at which the logs agree.
    fn conflict_at(&self, prev: u64, prev_term: u64) -> Outcome {
        let hint_index = self.log.last_with_term_at_most(prev, prev_term);
        let hint_term = self.log.term(hint_index).unwrap_or(0);
        Outcome::Conflict {
            prev,
            hint_index,
            hint_term,
        }
    }

    /// Replaces this log's entries from the first that differs from the append's. Returns false if
    /// no correct peer can have sent the entries.
    fn take_entries(&mut self, append: &Append, memberships: &[(u64, Membership)]) -> bool {
        let (first, last) = (append.prev_index.max(self.commit()) + 1, append.last);
        let spans = append.spans.as_slice();
        if first > last {
            return true;
        }
        let Some(differs) = self.log.first_difference(first, last, spans) else {
            return true;
        };
        let at = spans.partition_point(|span| span.1 <= differs) - 1;
        if spans[at].0 < self.log.term(differs - 1).unwrap_or(0) {
            return false; // A term below the term of the preceding, committed entry.
        }
        let mut has_changed = false;
        if differs <= self.log.last() {
            let write = self.writes.issue(self.now_us);
            self.log.truncate(differs - 1);
            has_changed = self.memberships.truncate(differs - 1);
            self.outputs.push_back(Output::Truncate {
                write,
                after: differs - 1,
            });
        }
        let write = self.writes.issue(self.now_us);
        self.outputs.push_back(Output::AppendReceived {
            write,
            first: differs,
            last,
        });
        for (at, &(term, span_first)) in spans.iter().enumerate() {
            let span_end = spans.get(at + 1).map_or(last, |next| next.1 - 1);
            let from = span_first.max(differs);
            if from <= span_end {
                self.log.append(term, span_end - from + 1);
            }
        }
        for (index, membership) in memberships.iter().filter(|(index, _)| *index >= differs) {
            self.memberships.push(*index, membership.clone());
            has_changed = true;
        }
        if has_changed {
            self.on_membership();
        }
        true
    }

    /// Follows the commit index, and replies unless the heartbeat brings nothing else: a leader
    /// sends a new commit index to the followers that have just acknowledged the entries.
    pub(super) fn on_heartbeat(&mut self, from: NodeId, term: u64, commit: u64, confirmation: u64) {
        let before = self.commit();
        if self.accept_leader(from, term) {
            // The leader sends no more than this node has acknowledged.
            self.check_acknowledged(commit);
            self.follow_bare_commit(commit);
        } else if term >= self.term() {
            return;
        }
        if self.commit() == before || self.contact.answered != (term, confirmation) {
            self.reply_to_heartbeat(from, confirmation);
        }
    }

    pub(super) fn reply_to_heartbeat(&mut self, to: NodeId, confirmation: u64) {
        let term = self.term();
        if confirmation != self.contact.answered.1 {
            self.reads.count_read_of_peer();
        }
        self.contact.answered = (term, confirmation);
        let reply = Message::HeartbeatReply {
            term,
            round: confirmation,
        };
        self.send_when_durable(self.writes.vote(), to, reply);
    }
}

/// Whether the terms of the entries are complete, rise and are at most the leader's, and no index
/// is out of range.
fn is_valid(append: &Append) -> bool {
    let spans = append.spans.as_slice();
    if append.last <= append.prev_index {
        return append.last == append.prev_index && append.last < MAX_INDEX;
    }
    append.last < MAX_INDEX
        && spans
            .first()
            .is_some_and(|span| span.1 == append.prev_index + 1 && span.0 >= append.prev_term)
        && spans
            .last()
            .is_some_and(|span| span.0 <= append.term && span.1 <= append.last)
        && spans
            .windows(2)
            .all(|pair| pair[0].0 < pair[1].0 && pair[0].1 < pair[1].1)
}
