//! The effective membership: the latest in the log, committed or not (thesis §4.1).
//!
//! An entry contains the whole membership, not a difference. A membership takes effect on this node
//! when its entry is appended. A truncation restores the previous membership; a snapshot replaces
//! all memberships with its own (`testdata/membership_truncated.txt`).
//!
//! Invariants ([`Memberships::check`]): the indexes rise, and only the first membership is known to
//! be committed.
//!
//! # Nodes that may campaign
//!
//! A voter of the effective membership, *or of any membership since the last that is known to be
//! committed*. A candidate counts its own vote only where it is a voter. Otherwise a group could be
//! stuck permanently: if voter 1 of two removes itself and only its own log has that entry, voter 2
//! cannot win against the longer log, and voter 1 would no longer try
//! (`testdata/leaving_node_campaigns.txt`).
//!
//! # Nodes that are heard
//!
//! Every node of the cluster that connects for this group, member or not. A follower may have
//! missed the entry that added its new leader, and a candidate may need the vote of a node that
//! does not know yet that it votes. Replies count only from members of the effective membership.
//!
//! # The identity of a member
//!
//! A member is a node with its directory. A node that comes back without the directory has
//! forgotten its votes and its log, and is another member, although the id is the same. Such a node
//! may be added again. Then the node receives the log from the beginning, with memberships in which
//! the node's id means the earlier node, perhaps as the only voter. By such a membership the node
//! must not elect itself. So the caller, who knows the directories, gives the earlier node another
//! name ([`Membership::with_namesake`], `testdata/history_elects_nobody.txt`).
//!
//! # How a node learns of its removal
//!
//! A leader sends its log to a former member until the member knows of its removal, or for ten
//! election timeouts, but no snapshot. A node that has missed the entry campaigns, and learns of
//! the removal from every member that it asks for a pre-vote (`testdata/removed_node_is_told.txt`).
//! If all voters that the node knows were removed too, the node asks for ever, which disturbs
//! nobody.

use crate::raft::peer::Peer;
use crate::raft::progress::Progress;
use crate::raft::trace::Step;
use crate::raft::{Core, MAX_INDEX, Membership, Message};
use crate::types::NodeId;

/// For how many election timeouts a leader still sends the log to a node that is no longer a
/// member, so that the node learns of its removal.
const FAREWELL_TIMEOUTS: u64 = 10;

/// The last membership that is known to be committed and all later memberships, each with the index
/// of its entry.
#[derive(Clone, Debug)]
pub(crate) struct Memberships {
    all: Vec<(u64, Membership)>,
    /// A peer has said that an entry up to this index, which the log lacks, has removed this node;
    /// 0 if no peer has.
    removed_by: u64,
}

impl Memberships {
    /// From the initial membership, or a snapshot's membership, and the later memberships in the
    /// log.
    pub(super) fn new(all: Vec<(u64, Membership)>, commit: u64) -> Self {
        assert!(
            !all.is_empty() && all.is_sorted_by(|a, b| a.0 < b.0),
            "memberships in order, at least one: {all:?}"
        );
        let mut memberships = Self { all, removed_by: 0 };
        memberships.commit(commit);
        memberships
    }

    /// Replaces all memberships by the membership of a snapshot.
    pub(super) fn install(&mut self, membership: (u64, Membership)) {
        self.all = vec![membership];
    }

    pub(super) fn check(&self, commit: u64) {
        let rise = self.all.is_sorted_by(|a, b| a.0 < b.0);
        let is_next_uncommitted = self.all.get(1).is_none_or(|next| commit < next.0);
        debug_assert!(rise && is_next_uncommitted, "{self:?} at commit {commit}");
    }

    fn newest(&self) -> &(u64, Membership) {
        self.all.last().expect("there is always a membership")
    }

    /// The effective membership.
    pub(super) fn current(&self) -> &Membership {
        &self.newest().1
    }

    /// The entry of the effective membership; 0 for the initial membership.
    pub(super) fn index(&self) -> u64 {
        self.newest().0
    }

    pub(super) fn push(&mut self, index: u64, membership: Membership) {
        assert!(
            self.index() < index,
            "a membership at {index}, after that at {}",
            self.index()
        );
        self.all.push((index, membership));
    }

    /// Returns whether another membership is effective now.
    pub(super) fn truncate(&mut self, after: u64) -> bool {
        let before = self.all.len();
        self.all.retain(|(index, _)| *index <= after);
        assert!(
            !self.all.is_empty(),
            "truncated after {after}, below the commit index"
        );
        self.all.len() < before
    }

    /// Everything up to `index` is committed.
    pub(super) fn commit(&mut self, index: u64) {
        let committed = self.all.partition_point(|(at, _)| *at <= index);
        self.all.drain(..committed.saturating_sub(1));
    }

    pub(super) fn release_memory(&mut self) {
        self.all.shrink_to_fit();
    }

    /// Whether `id` votes in a membership that may still be effective on some node.
    pub(super) fn may_campaign(&self, id: NodeId) -> bool {
        self.all
            .iter()
            .any(|(_, membership)| membership.is_voter(id))
    }

    /// Whether no node but `id` votes in any of the memberships.
    pub(super) fn is_sole_voter(&self, id: NodeId) -> bool {
        let is_sole =
            |one: &Membership| one.voters == [id] && one.outgoing.iter().all(|&o| o == id);
        self.all.iter().all(|(_, membership)| is_sole(membership))
    }
}

impl Core {
    /// The effective membership, and the index of its entry; 0 for the initial membership.
    pub(crate) fn membership(&self) -> (u64, &Membership) {
        (self.memberships.index(), self.memberships.current())
    }

    /// Whether this node may campaign, as far as it knows.
    pub(super) fn may_campaign(&self) -> bool {
        !self.was_told_of_removal() && self.memberships.may_campaign(self.id())
    }

    /// Whether a peer has reported this node's removal by entries that this node lacks.
    pub(super) fn was_told_of_removal(&self) -> bool {
        self.memberships.removed_by > self.commit()
    }

    /// Whether this node votes in the effective membership.
    pub(crate) fn votes(&self) -> bool {
        self.is_voter(self.id())
    }

    /// A peer has another directory than before: the peer's acknowledgements do not count any more.
    pub(crate) fn peer_replaced(&mut self, id: NodeId) {
        if let Some(progress) = self.peer_mut(id).and_then(Peer::progress_mut) {
            progress.forget_acknowledged();
        }
    }

    /// Another membership has taken effect: adapts the peers, the role, the lease and the waiting
    /// reads.
    pub(super) fn on_membership(&mut self) {
        self.record(Step::FollowMembers);
        let (own, now_us, next) = (self.id(), self.now_us, self.log.last() + 1);
        let members = self.memberships.current();
        let is_leader = self.is_leader();
        for id in members.members().filter(|&id| id != own) {
            if self.peers.iter().all(|peer| peer.id != id) {
                let mut peer = Peer::new(id);
                peer.set_contact(now_us);
                if is_leader {
                    peer.begin_progress(next, now_us);
                }
                self.peers.push(peer);
            }
        }
        let farewell_us = now_us + FAREWELL_TIMEOUTS * self.config.election_timeout_us;
        self.peers.retain_mut(|peer| {
            let is_member = members.has(peer.id);
            let Some(progress) = peer.progress_mut() else {
                return is_member;
            };
            if !is_member {
                progress.leaves_us = progress.leaves_us.min(farewell_us);
            } else if progress.leaves_us != u64::MAX {
                // The peer was removed and is added again, perhaps with an empty directory.
                progress.leaves_us = u64::MAX;
                progress.forget_acknowledged();
                progress.assume_lost(); // Its snapshot has ended with its membership.
            }
            true
        });
        if is_leader {
            // The grants are of the previous voters, and the next leader may need none of those
            // voters.
            self.end_lease();
            self.confirm_reads();
        }
        self.update_follower_role();
    }

    /// As a leader: stops sending to former members that know of their removal, have had enough
    /// time to find out, or would need a snapshot for that.
    pub(super) fn dismiss_former_members(&mut self) {
        let (now_us, removal) = (self.now_us, self.memberships.index());
        let base_index = self.log.base_index();
        let must_learn = |it: &Progress| {
            now_us < it.leaves_us && !it.knows_commit_of(removal) && base_index < it.next()
        };
        (self.peers).retain(|peer| peer.is_member() || peer.progress().is_some_and(must_learn));
    }

    /// Tells a campaigning node of its removal, if it was removed: its campaign shows that it does
    /// not know. Followers answer too, because the node may not know the leader.
    pub(super) fn inform_former_member(&mut self, id: NodeId) {
        let (membership, current) = self.membership();
        if membership > 0 && membership <= self.commit() && !current.has(id) {
            let (term, index) = (self.term(), self.commit());
            let index_term = self.log.term(index);
            let index_term =
                index_term.expect("the log has the last committed entry, or the term before it");
            let removed = Message::Removed {
                term,
                index,
                index_term,
            };
            self.send(id, removed);
        }
    }

    /// A peer says that this node was removed by one of the entries up to `index`, which are
    /// committed. If the log has that entry, this node commits the entry and sees its membership.
    /// Otherwise the node campaigns no more, until a leader has replicated that far.
    pub(super) fn on_removed(&mut self, index: u64, index_term: u64) {
        if self.is_leader() || index >= MAX_INDEX {
            return;
        }
        if self.log.term(index) == Some(index_term) {
            self.follow_commit(index);
        } else {
            self.memberships.removed_by = self.memberships.removed_by.max(index);
        }
        // The node may have been added again since, by entries that the peer lacks. Then the node's
        // campaign goes on: nobody else can lead.
        let campaigns = !self.follows();
        if campaigns && !self.may_campaign() {
            self.become_follower(self.term(), self.leader());
        }
        self.update_follower_role();
    }
}
