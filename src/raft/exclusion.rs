//! Exclusion: keeps a node out of its group if it may have been started with the wrong directory.
//! Not in the paper.
//!
//! A node that starts with an empty directory cannot know whether its cluster is new or the volume
//! with its log is not mounted. The node's peers can know: each peer has recorded the incarnations
//! of the other members' directories, and refuses a member with a different incarnation
//! (`src/life_cycle/admission/peers.rs`). Two rules build on this refusal.
//!
//! **Exclusion.** A node that a peer has refused for its incarnation may have made promises, in
//! another directory, that the present directory does not record. The node takes no part from then
//! on: it steps down, neither campaigns nor votes, follows no leader and acknowledges nothing, and
//! messages that wait for its disk are never sent. The core gets the refusal at once; the status
//! shows the exclusion once the exclusion is durable. Only the operator lifts an exclusion.
//!
//! **Bootstrap.** A directory that is empty or was just restored is *untried*: it may stand in the
//! place of another directory, and only a peer can tell. So the node neither campaigns nor votes
//! until all voters have been connected as new nodes for a quarter of an election timeout (a
//! refusal comes at once). Without `bootstraps_with_all` it waits for no absent voter. In any case
//! it waits for as long as a listed peer answers without showing whether it has history: that peer
//! may still be reading its log. A waiting node follows a leader at once.
//!
//! **Waiting to join.** A node without entries has promised nothing with this directory that the
//! log of any group depends on. So instead of staying excluded the node can forget its members, and
//! wait until a leader adds it as a new member ([`Core::wait_to_join`]).
//!
//! Tests: `tests/exclusion.rs`.

use crate::raft::membership::Memberships;
use crate::raft::quiesce::Quiescence;
use crate::raft::{Core, Membership};
use crate::types::NodeId;

/// Whether the node is kept out of its group, permanently or until a refusal could have come.
#[derive(Debug)]
pub(super) struct Exclusion {
    is_excluded: bool,
    /// The term of a directory that may be the wrong directory, until the node is in a later term.
    untried_term: Option<u64>,
    /// See [`Core::set_undecided`].
    undecided_until_us: u64,
}

impl Exclusion {
    pub(super) fn new(term: u64, is_as_restored: bool) -> Self {
        Self {
            is_excluded: false,
            untried_term: (is_as_restored || term == 0).then_some(term),
            undecided_until_us: 0,
        }
    }
}

impl Core {
    /// A peer knows this node with another directory.
    pub(crate) fn exclude(&mut self, now_us: u64) {
        self.now_us = now_us;
        if self.is_excluded() {
            return;
        }
        if self.leader().is_some() || !self.follows() {
            self.become_follower(self.term(), None);
        }
        self.fail_forwarded_reads();
        self.stop_participating();
    }

    pub(crate) fn is_excluded(&self) -> bool {
        self.exclusion.is_excluded
    }

    /// An excluded node without entries forgets its members, and takes part again as a node that is
    /// to join. The caller has made sure that no message from before follows.
    pub(crate) fn wait_to_join(&mut self, now_us: u64) {
        self.now_us = now_us;
        let last = self.log.last();
        assert!(
            self.is_excluded() && last == 0,
            "it joins with {last} entries"
        );
        self.memberships = Memberships::new(vec![(0, Membership::default())], 0);
        self.loss_recovery = None;
        self.exclusion.is_excluded = false;
        self.exclusion.untried_term = None;
        self.on_membership();
        self.reset_election_timer();
    }

    /// Marks the node as excluded and discards the state that the node learned from a leader.
    pub(super) fn stop_participating(&mut self) {
        self.exclusion.is_excluded = true;
        self.quiescence = Quiescence::default();
        self.reads.forget_commit_bound();
        self.transfers.end_pause();
    }

    /// Whether this node has never taken part in anything with this directory.
    pub(super) fn is_untried(&self) -> bool {
        self.exclusion.untried_term == Some(self.term())
    }

    /// Whether this node is untried, and a peer may still refuse the node.
    pub(super) fn awaits_refusal(&self) -> bool {
        let long_enough_us = self.config.election_timeout_us / 4;
        let latest_us = self.now_us.saturating_sub(long_enough_us);
        self.awaits_undecided() || self.lacks_initial_member_since(latest_us)
    }

    fn awaits_undecided(&self) -> bool {
        self.is_untried() && self.now_us < self.exclusion.undecided_until_us
    }

    /// Whether this node ignores a candidate whose log ends at `last`. A longer log is that of a
    /// group that has begun. It needs no further initial member, and knows whose votes count.
    pub(super) fn withholds_vote(&self, last: u64) -> bool {
        self.awaits_undecided() || last <= self.last_index() && self.awaits_refusal()
    }

    fn lacks_initial_member_since(&self, at_us: u64) -> bool {
        let mut ids = self.peers.iter().map(|peer| peer.id);
        self.is_untried() && ids.any(|id| self.awaits_initial_member_since(id, at_us))
    }

    fn awaits_initial_member_since(&self, id: NodeId, at_us: u64) -> bool {
        let has_history = self.peers.iter().any(|it| it.id == id && it.has_history);
        let is_missing = has_history || !self.is_connected_since(id, at_us);
        self.config.bootstraps_with_all && id != self.id() && self.is_voter(id) && is_missing
    }

    /// Whether the group has begun without this node.
    pub(super) fn has_missed_bootstrap(&self) -> bool {
        self.is_untried() && self.peers.iter().any(|it| it.has_history)
    }

    /// Whether the group cannot begin until this voter has connected as a new node.
    pub(crate) fn awaits_initial_member(&self, id: NodeId) -> bool {
        self.is_untried()
            && !self.is_excluded()
            && self.awaits_initial_member_since(id, self.now_us)
    }

    /// Says whether a peer that connects belongs to a group that has begun, while this node is
    /// about to bootstrap one. Such a peer does not refuse a node that its log has forgotten.
    pub(crate) fn set_has_history(&mut self, id: NodeId, has_history: bool) {
        if let Some(peer) = self.peer_mut(id) {
            peer.has_history = has_history;
        }
    }

    /// A connection is about to end. All voters are needed only once.
    pub(super) fn keep_bootstrapping(&mut self) {
        if self.config.bootstraps_with_all && !self.awaits_refusal() {
            self.exclusion.untried_term = None;
        }
    }

    /// Sets the time until which a listed node answers without showing whether it has history.
    pub(crate) fn set_undecided(&mut self, until_us: u64) {
        self.exclusion.undecided_until_us = until_us;
    }
}
