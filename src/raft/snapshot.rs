//! Log compaction and snapshots (thesis §5). The caller transfers the bytes of snapshots.
//!
//! A node may discard the front of its log once a snapshot covers that part. When a leader no
//! longer has a follower's next entry, the leader asks the caller to send a snapshot, and sends no
//! entries meanwhile. A follower whose log has the last entry of a received snapshot learns that
//! its own entries are committed. Any other follower replaces its whole log with the snapshot.
//!
//! Invariant: replaced entries are either committed, and covered by the snapshot, or conflict with
//! committed entries. A snapshot of entries that are already committed here changes nothing.
//! `Commit::install` asserts the second rule. `sim/invariants/logs.rs` and `tests/divergence.rs`
//! check the first.

use crate::raft::message::Outcome;
use crate::raft::progress::Mode;
use crate::raft::trace::Step;
use crate::raft::{Core, EntrySizes, MAX_INDEX, Membership, Message, Output};
use crate::types::NodeId;

/// On any node.
impl Core {
    /// Discards the log up to `to`, which a durable snapshot covers.
    pub(crate) fn compact(&mut self, now_us: u64, to: u64, sizes: &impl EntrySizes) {
        self.now_us = now_us;
        assert!(
            to <= self.commit(),
            "the log is compacted to {to}, but committed only to {}",
            self.commit()
        );
        if to > self.log.base_index() {
            self.log.compact(to);
            if self.is_leader() {
                self.replicate_to_all(sizes);
            }
        }
    }

    /// Whether a snapshot up to entry `index` of `term` may replace the log. The caller asks before
    /// storing a snapshot, because a start installs every snapshot that is stored.
    pub(crate) fn admits_snapshot(&mut self, now_us: u64, index: u64, term: u64) -> bool {
        self.now_us = now_us;
        let takes_no_part = self.is_excluded() || self.has_lost_vote();
        let is_invalid = index >= MAX_INDEX || term >= MAX_INDEX;
        let is_refused = self.is_leader() || is_invalid || takes_no_part;
        !is_refused && !self.rejects_snapshot_as_diverged(index, term)
    }

    /// Installs a snapshot that was received and is durable here. The snapshot covers everything up
    /// to entry `index` of `term`. `membership`: the membership at that entry, with the
    /// membership's own index.
    pub(crate) fn snapshot_received(
        &mut self,
        now_us: u64,
        index: u64,
        term: u64,
        membership: (u64, Membership),
    ) {
        if !self.admits_snapshot(now_us, index, term) {
            return;
        }
        self.record(Step::ReceiveSnapshot { index });
        if index > self.commit() {
            self.health.on_snapshot();
            if term > self.term() {
                self.become_follower(term, None);
            }
            if self.log.term(index) == Some(term) {
                self.follow_commit(index);
            } else {
                let write = self.writes.issue(now_us);
                self.log.reset(index, term);
                self.commit.install(index);
                self.memberships.install(membership);
                self.outputs
                    .push_back(Output::Install { write, index, term });
                self.on_membership();
                self.check_loss_recovered();
            }
        }
        if let Some(leader) = self.leader() {
            let reply = Message::AppendReply {
                term: self.term(),
                round: 0,
                outcome: Outcome::Matched { index },
            };
            self.send_when_durable(self.writes.last_issued(), leader, reply);
        }
    }
}

/// On a leader.
impl Core {
    /// Requests a snapshot for `peers[at]`, whose next entry is compacted.
    pub(super) fn begin_snapshot(&mut self, at: usize) {
        let (to, index, now_us) = (self.peers[at].id, self.log.base_index(), self.now_us);
        self.progress_mut(at).await_snapshot(index, now_us);
        if self.peers[at].is_member() {
            self.record(Step::SendSnapshot { to, index });
            self.outputs.push_back(Output::SendSnapshot { to });
        }
    }

    /// A peer has a snapshot of everything up to `index`. A probe finds out whether the peer can
    /// continue from there.
    pub(crate) fn snapshot_sent(
        &mut self,
        now_us: u64,
        to: NodeId,
        index: u64,
        sizes: &impl EntrySizes,
    ) {
        self.now_us = now_us;
        if let Some(at) = self.peer_awaiting_snapshot(to)
            && index <= self.log.last()
        {
            self.progress_mut(at).probe(index + 1);
            self.replicate(at, sizes);
        }
    }

    /// A snapshot could not be sent. The next attempt follows a heartbeat reply of the peer after
    /// an election timeout.
    pub(crate) fn snapshot_failed(&mut self, now_us: u64, to: NodeId) {
        self.now_us = now_us;
        if let Some(at) = self.peer_awaiting_snapshot(to) {
            let retry_us = now_us + self.config.election_timeout_us;
            self.progress_mut(at).on_snapshot_failed(retry_us);
        }
    }

    fn peer_awaiting_snapshot(&self, id: NodeId) -> Option<usize> {
        let at = self.peer_index(id)?;
        matches!(self.peers[at].progress()?.mode(), Mode::Snapshot { .. }).then_some(at)
    }
}
