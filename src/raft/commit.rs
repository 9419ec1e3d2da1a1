//! The commit rule (thesis §3.6.2, figure 3.7).
//!
//! An entry is committed when a quorum has the entry durably *and* the entry is of the leader's own
//! term. All earlier entries are committed at the same time. `testdata/figure_8.txt` shows why
//! counting is not enough for an entry of an earlier term.
//!
//! The leader's disk is one voter among the others (§10.2.1): an entry can be committed before the
//! leader's own flush.
//!
//! `sim/invariants/leadership.rs` compares each commit with the disks and the leader's term.

use crate::lazy_deque::LazyDeque;
use crate::raft::membership::Memberships;
use crate::raft::peer::Peer;
use crate::raft::trace::Step;
use crate::raft::{Core, InitialState, Output};

/// The node's knowledge of what is committed.
#[derive(Debug)]
pub(super) struct Commit {
    index: u64,
    /// The last entry known to be committed at the start; the log may end before that entry. Every
    /// leader has the entry, so any node that lacks the entry, including this node, is no
    /// candidate.
    known_at_start: u64,
    /// The commit index of an earlier process. That index only keeps entries from being replaced
    /// (`divergence.rs`): the entries are applied when a leader has committed them again.
    stored: u64,
    /// The bytes of all batches that this node has appended and committed as a leader.
    own_bytes: u64,
}

impl Commit {
    pub(super) fn new(initial: &InitialState) -> Self {
        let in_log = initial.committed.min(initial.last_index);
        Self {
            index: initial.base_index.max(in_log),
            known_at_start: initial.committed,
            stored: initial.stored_commit.min(initial.last_index),
            own_bytes: 0,
        }
    }

    pub(super) fn index(&self) -> u64 {
        self.index
    }

    pub(super) fn known_at_start(&self) -> u64 {
        self.known_at_start
    }

    /// The last entry that this process or an earlier process knew to be committed.
    pub(super) fn highest_ever(&self) -> u64 {
        self.index.max(self.stored)
    }

    /// A snapshot up to `index` has replaced the log.
    pub(super) fn install(&mut self, index: u64) {
        debug_assert!(self.index < index, "snapshot {index} at {self:?}");
        self.index = index;
    }
}

/// The entries that a leader has appended in its term.
#[derive(Debug, Default)]
pub(super) struct OwnEntries {
    /// The first entry of the term.
    term_start: u64,
    /// The last of the entries that the leader's own disk has; 0 until the first is durable.
    matched: u64,
    uncommitted: LazyDeque<Batch>,
    uncommitted_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Batch {
    last: u64,
    bytes: u64,
    appended_us: u64,
}

impl OwnEntries {
    pub(super) fn new(term_start: u64) -> Self {
        Self {
            term_start,
            ..Self::default()
        }
    }

    /// A batch that ends with entry `last` was appended.
    pub(super) fn on_appended(&mut self, last: u64, bytes: u64, appended_us: u64) {
        self.uncommitted.push_back(Batch {
            last,
            bytes,
            appended_us,
        });
        self.uncommitted_bytes += bytes;
    }

    pub(super) fn on_durable(&mut self, last: u64) {
        self.matched = self.matched.max(last);
    }

    pub(super) fn release_memory(&mut self) {
        self.uncommitted.release_memory();
    }
}

/// Status.
impl Core {
    pub(crate) fn commit(&self) -> u64 {
        self.commit.index
    }

    /// The last entry that this process or an earlier process knew to be committed.
    pub(crate) fn highest_commit_ever(&self) -> u64 {
        self.commit.highest_ever()
    }

    pub(crate) fn committed_bytes(&self) -> u64 {
        self.commit.own_bytes
    }

    /// Whether the log ends before an entry that is known to be committed.
    pub(super) fn lacks_committed(&self) -> bool {
        self.log.last() < self.commit.known_at_start
    }

    /// The first entry of the leader's own term; 0 on other nodes.
    pub(crate) fn term_start(&self) -> u64 {
        let leader = self.role.as_leader();
        leader.map_or(0, |leader| leader.entries.term_start)
    }

    pub(crate) fn uncommitted_bytes(&self) -> u64 {
        let leader = self.role.as_leader();
        leader.map_or(0, |leader| leader.entries.uncommitted_bytes)
    }

    /// When the leader appended its oldest batch that is not committed.
    pub(crate) fn uncommitted_since_us(&self) -> Option<u64> {
        let oldest = self.role.as_leader()?.entries.uncommitted.front()?;
        Some(oldest.appended_us)
    }

    /// As a leader: the last entry of its term that its own disk has.
    pub(super) fn own_matched(&self) -> u64 {
        self.role.leading().entries.matched
    }
}

/// The rule.
impl Core {
    /// As a leader: moves the commit index to the last entry that a quorum has durably, if the
    /// commit rule allows. Returns whether the index moved.
    pub(super) fn advance_commit(&mut self) -> bool {
        let index = self.quorum_reached(self.own_matched(), Peer::matched);
        if index <= self.commit() || self.log.term(index) != Some(self.term()) {
            return false;
        }
        self.commit.index = index;
        self.record(Step::Commit);
        self.memberships.commit(index);
        let own = &mut self.role.leading_mut().entries;
        while let Some(&Batch { last, bytes, .. }) = own.uncommitted.front()
            && last <= index
        {
            own.uncommitted.pop_front();
            own.uncommitted_bytes -= bytes;
            self.commit.own_bytes += bytes;
        }
        self.outputs.push_back(Output::Commit { index });
        self.begin_confirmation(); // For the reads that waited for the first entry of this term.
        true
    }

    /// As a leader: whether an entry of its own term is committed. Until then the leader's commit
    /// index may be behind the indexes of its predecessors (§6.4).
    pub(super) fn has_committed_in_term(&self) -> bool {
        self.commit() >= self.term_start()
    }

    /// As a follower: adopts the leader's commit index, as far as the caller knows the logs to
    /// match.
    pub(super) fn follow_commit(&mut self, index: u64) {
        if index > self.commit() {
            let leader = self.leader();
            let may_lead = |all: &Memberships| leader.is_some_and(|id| all.may_campaign(id));
            let could_lead = may_lead(&self.memberships);
            self.commit.index = index;
            self.memberships.commit(index);
            self.outputs.push_back(Output::Commit { index });
            self.check_loss_recovered();
            self.update_follower_role();
            if could_lead && !may_lead(&self.memberships) {
                // The leader was removed. That leader answers its open requests, and steps down.
                self.expect_election();
            }
        }
    }
}
