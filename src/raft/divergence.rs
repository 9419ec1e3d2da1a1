//! Divergence: detects logs that contradict acknowledged or committed entries. Not in the paper,
//! which assumes stable storage (thesis §3.8).
//!
//! A node that returns from an earlier copy of its directory has lost entries, and its recovery
//! cannot see the loss. The node's peers can see the loss:
//!
//! - **Its leader** finds a conflict below what the node had acknowledged, and reports the conflict
//!   ([`Output::FollowerLost`]). The leader's heartbeats carry a commit index only as far as the
//!   node had acknowledged. So a node whose log ends before that index knows of its loss, and
//!   recovers like a node that has found damage (`loss_recovery.rs`).
//! - **A node that has committed the lost entries**, if the loss has let a majority elect a leader
//!   without the entries. That election cannot be undone. The node excludes itself
//!   (`exclusion.rs`), and keeps its log for the operator. After a restart the node knows the
//!   entries by its stored commit index.
//! - **The copy itself**, if it was the only voter then and leads again, in a term that the group
//!   has given to a later voter.
//! - **A follower with entries of a term that the copy has led again.** The core cannot tell such
//!   entries from the leader's, see `flow/network/comparison/term_check.rs`.
//! - **A follower whose leader has only the front of one of the follower's records.** Logs take
//!   records whole, so the leader has either led a term again, or has a snapshot inside a committed
//!   record whose rest a majority has lost.
//!
//! A conflict with a committed entry alone proves nothing: a deposed leader may still send entries
//! that were never committed (figure 3.7). So such an append is ignored, and the node stops only if
//! the sender has committed the conflicting entry too.
//!
//! Tests: `tests/divergence.rs`.

use crate::raft::message::Append;
use crate::raft::{Core, DataLoss, EntrySizes, MAX_INDEX, Output};
use crate::types::NodeId;

impl Core {
    /// Whether another log, with an entry of `term` at `index`, contradicts what is committed here.
    /// Terms never fall along a log, so a compacted entry was of the base term at most.
    fn contradicts_committed(&self, index: u64, term: u64) -> bool {
        let base = self.log.base_index();
        index <= self.commit.highest_ever()
            && match self.log.term(index) {
                Some(own) => own != term,
                None => self
                    .log
                    .term(base)
                    .is_some_and(|base_term| base_term < term),
            }
    }

    /// Whether a valid append of the leader contradicts an entry that is committed here. If the
    /// leader has committed its own entry, this node excludes itself.
    pub(super) fn rejects_as_diverged(&mut self, from: NodeId, append: &Append) -> bool {
        let commit = self.commit.highest_ever();
        if append.prev_index > commit {
            return false;
        }
        let spans = append.spans.as_slice();
        // Terms never fall along a log, so both ends of a span stand for the whole span.
        let ends = spans.iter().enumerate().flat_map(|(at, &(term, first))| {
            let last = spans.get(at + 1).map_or(append.last, |next| next.1 - 1);
            [(first, term), (last.min(commit).max(first), term)]
        });
        let mut entries = [(append.prev_index, append.prev_term)]
            .into_iter()
            .chain(ends);
        let conflict = entries.find(|&(index, term)| self.contradicts_committed(index, term));
        if let Some((index, _)) = conflict.filter(|(index, _)| *index <= append.commit) {
            self.diverge(from, index);
        }
        conflict.is_some()
    }

    /// Whether a snapshot contradicts the committed entries. The snapshot's last entry is committed
    /// too, so this node then excludes itself.
    pub(super) fn rejects_snapshot_as_diverged(&mut self, index: u64, term: u64) -> bool {
        let commit = self.commit.highest_ever();
        let is_older = index > commit && Some(term) < self.log.term(commit);
        let has_diverged = is_older || self.contradicts_committed(index, term);
        if let Some(leader) = self.leader().filter(|_| has_diverged) {
            self.diverge(leader, index.min(commit));
        }
        has_diverged
    }

    /// Whether an append that follows this log replaces only the rest of a record. Then this node
    /// excludes itself.
    pub(super) fn rejects_cut_record(
        &mut self,
        from: NodeId,
        append: &Append,
        sizes: &impl EntrySizes,
    ) -> bool {
        let (first, last) = (
            append.prev_index.max(self.commit()) + 1,
            append.last.min(self.log.last()),
        );
        let differs = self
            .log
            .first_difference(first, last, append.spans.as_slice());
        let inside = differs.filter(|index| sizes.continues_record(*index));
        inside.inspect(|index| self.diverge(from, *index)).is_some()
    }

    /// Another node leads this node's term, so a voter has forgotten its vote. If the other leader
    /// is no voter here, the members have changed since this log ends: this node is the earlier
    /// copy. Otherwise nothing tells which of the two leaders is the copy.
    pub(super) fn meet_second_leader(&mut self, other: NodeId) {
        if !self.is_voter(other) {
            self.diverge(other, self.commit());
        }
    }

    fn diverge(&mut self, leader: NodeId, index: u64) {
        self.exclude(self.now_us);
        self.outputs.push_back(Output::Diverged { leader, index });
    }

    /// Follows the commit index in a message without entries. Only a log that has an entry of this
    /// leader is certainly a part of the leader's log: an earlier copy may end with entries that
    /// were replaced since.
    pub(super) fn follow_bare_commit(&mut self, commit: u64) {
        if self.log.last_term() == self.term() {
            self.follow_commit(commit.min(self.log.last()));
        }
    }

    /// As a leader: `peers[at]` lacks entries that it had acknowledged.
    pub(super) fn note_follower_loss(&mut self, at: usize) {
        let (id, acknowledged) = (self.peers[at].id, self.progress(at).matched());
        self.progress_mut(at).forget_acknowledged();
        self.outputs
            .push_back(Output::FollowerLost { id, acknowledged });
    }

    /// The leader says that this node has acknowledged the entries up to `index`. A voter that
    /// lacks the entries begins a loss recovery.
    pub(super) fn check_acknowledged(&mut self, index: u64) {
        if index <= self.log.last()
            || index >= MAX_INDEX
            || self.is_in_loss_recovery()
            || !self.votes()
        {
            return;
        }
        let (upto, term) = (index, self.term());
        self.begin_loss_recovery(DataLoss {
            upto,
            term,
            vote_lost: false,
            has_new_directory: false,
        });
        let write = self.writes.issue(self.now_us);
        self.outputs.push_back(Output::Lost { write, upto, term });
    }
}
