//! The commit rule (thesis §3.6.2, figure 3.7).
//!
//! An entry is committed when a quorum holds it durably *and* it is of the leader's own term.
//! Entries before it are committed with it. `testdata/figure_8.txt` shows why counting is not
//! enough for an entry of an earlier term.
//!
//! The leader's disk is one voter among the others (§10.2.1): an entry can be committed before the
//! leader's own flush.

use crate::raft::membership::Memberships;
use crate::raft::trace::Step;
use crate::raft::{Core, Output};

/// A batch that this leader has appended and not committed yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Uncommitted {
    pub(super) last: u64,
    pub(super) bytes: u64,
    pub(super) appended_us: u64,
}

impl Core {
    /// As a leader: moves the commit index to the last entry that a quorum holds durably, if the
    /// rule allows it. Returns whether it moved.
    pub(super) fn advance_commit(&mut self) -> bool {
        let own = (self.id(), self.own_matched);
        let index = self.memberships.current().quorum_index(|id| {
            if id == own.0 {
                own.1
            } else {
                let peer = self.peers.iter().find(|peer| peer.id == id);
                peer.map_or(0, |peer| peer.matched)
            }
        });
        if index <= self.commit || self.log.term(index) != Some(self.term) {
            return false;
        }
        self.commit = index;
        self.record(Step::Commit);
        self.memberships.commit(index);
        while let Some(&Uncommitted { last, bytes, .. }) = self.uncommitted.front()
            && last <= index
        {
            self.uncommitted_bytes -= bytes;
            self.committed_bytes += bytes;
            self.uncommitted.pop_front();
        }
        self.outputs.push_back(Output::Commit { index });
        self.begin_read_round(); // For the reads that waited for the first entry of this term.
        true
    }

    /// As a leader: whether an entry of its own term is committed. Before that its commit index may
    /// be behind those of its predecessors (§6.4).
    pub(super) fn has_committed_in_term(&self) -> bool {
        self.commit >= self.term_start
    }

    /// As a follower: adopts the leader's commit index, as far as the caller knows the logs to
    /// match.
    pub(super) fn follow_commit(&mut self, index: u64) {
        if index > self.commit {
            let leader = self.leader;
            let may_lead = |all: &Memberships| leader.is_some_and(|id| all.may_campaign(id));
            let could_lead = may_lead(&self.memberships);
            self.commit = index;
            self.memberships.commit(index);
            self.outputs.push_back(Output::Commit { index });
            self.check_healed();
            self.update_follower_role();
            if could_lead && !may_lead(&self.memberships) {
                // It was removed. It answers what it has been asked, and steps down.
                self.expect_election();
            }
        }
    }
}
