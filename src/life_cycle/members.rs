//! The members of the group as the log stores them: with addresses and voter records. The Raft core
//! knows only the members' ids, roles and priorities, so this file converts between the two forms.
//!
//! The consensus stage publishes the effective members here. The network stage dials these members,
//! and the status shows them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLockReadGuard};

use storage::lock::RwLock;
use storage::{Author, Incarnation, Member, Membership, MembershipError, Recovered};

use crate::config::group::is_restored;
use crate::flow::links::writers::ConsensusWriter;
use crate::life_cycle::rules::VoterRecord;
use crate::raft;
use crate::types::NodeId;

/// The effective members, for threads other than the consensus stage's.
#[derive(Debug)]
pub(crate) struct PublishedMembers {
    /// Readers do not wait for each other, so no stage waits for a thread that reads the status.
    latest: RwLock<EffectiveMembers>,
    /// Rises with each publication, so that a reader can detect a change without the lock.
    version: AtomicU64,
}

#[derive(Clone, Debug)]
pub(crate) struct EffectiveMembers {
    pub(crate) members: Arc<Membership>,
    /// The members whose new addresses are not known to be committed.
    pub(crate) moving: Box<[NodeId]>,
}

impl PublishedMembers {
    pub(crate) fn new(members: Arc<Membership>) -> Self {
        let moving = Box::default();
        Self {
            latest: RwLock::new(EffectiveMembers { members, moving }),
            version: AtomicU64::new(0),
        }
    }

    pub(crate) fn get(&self) -> Arc<Membership> {
        self.read().members.clone()
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, EffectiveMembers> {
        self.latest.read_stable()
    }

    pub(crate) fn publish(&self, _: &ConsensusWriter, effective: EffectiveMembers) {
        *self.latest.write() = effective;
        self.version.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }
}

/// This node and its directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Own {
    pub(crate) id: NodeId,
    pub(crate) incarnation: Incarnation,
    /// This node is not an initial member: it has joined the group, or waits to join.
    pub(crate) has_joined: bool,
}

impl Own {
    pub(crate) fn of(recovered: &Recovered) -> Self {
        Self {
            id: recovered.identity.node_id,
            incarnation: recovered.identity.incarnation,
            has_joined: recovered.initial_membership.is_none(),
        }
    }

    /// The ids and roles for this node's Raft core. If the member with this node's id means another
    /// directory, the core gets that member under a different id.
    ///
    /// For example, C has lost its disk, and replays an old entry that has C's lost directory as a
    /// voter. C's core then sees three voters, none of which is C. So the quorum keeps its size,
    /// and C does not campaign.
    pub(crate) fn ids_of(&self, membership: &Membership) -> raft::Membership {
        let ids = ids_of(membership);
        if voter_record_of(membership, self.id).is_of(self.incarnation, self.has_joined) {
            ids
        } else {
            ids.with_namesake(self.id)
        }
    }
}

/// What `members` record about the directory of the node `id`.
///
/// A leader names the directory of each voter that it has met ([`with_roles`]), and it has met
/// every voter that joined. So a voter without a named directory is an initial member. The members
/// have an author exactly if the log has voter records.
pub(crate) fn voter_record_of(members: &Membership, id: NodeId) -> VoterRecord {
    match members.member(id) {
        Some(member) if member.incarnation.is_some() => VoterRecord::Held(member.incarnation),
        Some(member) if member.voter || member.outgoing => match members.author() {
            Some(_) => VoterRecord::Open,
            None => VoterRecord::InitialMember,
        },
        _ => VoterRecord::None,
    }
}

/// Whether the joint membership `before` was abandoned: `after` has the outgoing voters again.
pub(crate) fn is_taken_back(before: &Membership, after: &Membership) -> bool {
    let voters = after.members().iter().filter(|one| one.voter);
    let outgoing = before.members().iter().filter(|one| one.outgoing);
    let voted_before = |id| outgoing.clone().any(|one| one.id == id);
    before.joint
        && !after.forced
        && voters.clone().count() == outgoing.clone().count()
        && voters.map(|one| one.id).all(voted_before)
}

/// The ids of the voters with open records, whose promises do not count yet.
pub(crate) fn open_voter_records(members: &Membership) -> impl Iterator<Item = NodeId> {
    let ids = members.members().iter().map(|member| member.id);
    ids.filter(|id| !voter_record_of(members, *id).counts())
}

/// The ids, roles and priorities of the members, in the form of the Raft core.
pub(crate) fn ids_of(membership: &Membership) -> raft::Membership {
    let with = |has_role: fn(&Member) -> bool| {
        let members = membership.members().iter();
        members.filter(move |one| has_role(one)).map(|one| one.id)
    };
    raft::Membership {
        voters: with(|one| one.voter).collect(),
        outgoing: with(|one| one.outgoing).collect(),
        learners: with(|one| one.learner).collect(),
        priorities: membership
            .members()
            .iter()
            .filter_map(|one| Some((one.id, one.priority?)))
            .collect(),
    }
}

/// The consensus stage's list of the nodes that were admitted at some time, including this node. It
/// has the directory of each node, and whether the node is up.
///
/// Invariant: each node id occurs at most once.
#[derive(Clone, Debug)]
pub(crate) struct MetNodes(Vec<MetNode>);

#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed)] // A host keeps one for each group and peer.
struct MetNode {
    id: NodeId,
    incarnation: Incarnation,
    is_up: bool,
}

impl MetNode {
    /// Copies the id, since a packed field cannot be borrowed for a comparison.
    fn id(&self) -> NodeId {
        self.id
    }
}

impl MetNodes {
    /// Takes node ids with their incarnations. No node is up at first.
    pub(crate) fn new(nodes: Vec<(NodeId, Incarnation)>) -> Self {
        let mut met = Self(Vec::new());
        for (id, incarnation) in nodes {
            met.insert(id, incarnation);
        }
        met
    }

    /// The directory with which the node was last admitted.
    pub(crate) fn get(&self, id: NodeId) -> Option<Incarnation> {
        let found = self.0.iter().find(|node| node.id() == id);
        found.map(|node| node.incarnation)
    }

    /// Whether the peer is connected and admitted.
    pub(crate) fn is_up(&self, id: NodeId) -> bool {
        self.0.iter().any(|node| node.id() == id && node.is_up)
    }

    pub(crate) fn set_up(&mut self, id: NodeId, is_up: bool) {
        if let Some(node) = self.0.iter_mut().find(|node| node.id() == id) {
            node.is_up = is_up;
        }
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(NodeId) -> bool) {
        self.0.retain(|node| keeps(node.id));
    }

    /// Records the node's directory, and returns the directory that was recorded before.
    pub(crate) fn insert(&mut self, id: NodeId, incarnation: Incarnation) -> Option<Incarnation> {
        if let Some(node) = self.0.iter_mut().find(|node| node.id() == id) {
            let before = node.incarnation;
            node.incarnation = incarnation;
            return Some(before);
        }
        self.0.reserve_exact(1); // There are few.
        self.0.push(MetNode {
            id,
            incarnation,
            is_up: false,
        });
        None
    }
}

/// Builds the membership of entry `index` from the ids and roles that the Raft core has chosen. A
/// member's other attributes come from `target`, or else from `before`.
///
/// A directory that `target` or `before` names stays named. A voter without a named directory gets
/// the one in `met`, if the leader has met that voter. A learner gets none from `met`.
///
/// For example, C is added as a learner, and loses its disk while it catches up. No record has to
/// change, because C has never counted. The entry that promotes C names the directory that C has
/// then, and from then on only that directory is C.
pub(crate) fn with_roles(
    ids: &raft::Membership,
    index: u64,
    (target, before): (&Membership, &Membership),
    met: &MetNodes,
    author: Option<Author>,
) -> Result<Membership, MembershipError> {
    let known = || target.members().iter().chain(before.members());
    // Only the history id of the initial members shows that a group was restored. So the open
    // records carry that fact through later changes of the members.
    let is_as_restored = is_restored(before);
    let members = ids.members().map(|id| {
        let versions = || known().filter(move |member| member.id == id);
        let named = versions()
            .map(|one| one.incarnation)
            .find(|one| one.is_some());
        let incarnation = named.or_else(|| met.get(id).filter(|_| ids.is_voter(id)));
        let mut member = Member {
            incarnation: incarnation.unwrap_or(Incarnation::NONE),
            voter: ids.voters.contains(&id),
            outgoing: ids.outgoing.contains(&id),
            learner: ids.learners.contains(&id),
            ..versions()
                .next()
                .expect("each id is from one of the two")
                .clone()
        };
        // A promotion may be abandoned until its joint membership has ended. So a returning voter
        // keeps its mark that long.
        let may_learn = member.learner || ids.is_joint() && !member.outgoing;
        member.set_returning_voter(may_learn && versions().any(Member::is_returning_voter));
        let is_open = author.is_some() && incarnation.is_none() && ids.is_voter(id);
        let was_restored = is_as_restored || versions().any(Member::is_open_since_restore);
        member.set_open_since_restore(is_open && was_restored);
        member.set_author(author);
        member
    });
    let mut membership = Membership::new(before.history, index, members.collect())?;
    membership.joint = ids.is_joint();
    Ok(membership)
}

#[cfg(test)]
mod tests {
    use storage::HistoryId;

    use super::*;

    #[test]
    fn a_joint_membership_keeps_the_addresses_of_both_sides() {
        let voter = |id: u32| Member::voter(NodeId(id), format!("n{id}:1"));
        let before =
            Membership::new(HistoryId(7), 3, vec![voter(1), voter(2)]).expect("two members");
        let mut moved = Member::voter(NodeId(2), "elsewhere:1");
        moved.priority = Some(7);
        let target =
            Membership::new(HistoryId::NONE, 3, vec![moved, voter(4)]).expect("two members");
        let ids = raft::Membership {
            voters: [2, 4].map(NodeId).into(),
            outgoing: [1, 2].map(NodeId).into(),
            learners: [1].map(NodeId).into(),
            priorities: vec![(NodeId(2), 7)],
        };
        let met = MetNodes::new(vec![
            (NodeId(2), Incarnation(20)),
            (NodeId(4), Incarnation(40)),
            (NodeId(5), Incarnation(50)),
        ]);
        let joint = with_roles(&ids, 9, (&target, &before), &met, None).expect("they fit");
        assert_eq!(ids_of(&joint), ids);
        let directories: Vec<u64> = joint.members().iter().map(|m| m.incarnation.0).collect();
        assert_eq!(directories, [0, 20, 40], "this node has not met 1");
        assert_eq!(
            (joint.history, joint.index, joint.joint),
            (HistoryId(7), 9, true)
        );
        let addresses: Vec<&str> = joint.members().iter().map(|m| m.address.as_str()).collect();
        assert_eq!(addresses, ["n1:1", "elsewhere:1", "n4:1"]);
    }

    #[test]
    fn a_learner_is_known_by_its_directory_from_when_it_votes() {
        let learner = Member {
            voter: false,
            learner: true,
            ..Member::voter(NodeId(3), "n3:1")
        };
        let first = Membership::new(
            HistoryId(7),
            3,
            vec![Member::voter(NodeId(1), "n1:1"), learner],
        );
        let first = first.expect("two members");
        let with = |voters: &[u32], learners: &[u32], before: &Membership, met| {
            let ids = raft::Membership {
                voters: voters.iter().copied().map(NodeId).collect(),
                outgoing: Vec::new(),
                learners: learners.iter().copied().map(NodeId).collect(),
                ..raft::Membership::default()
            };
            let met = MetNodes::new(vec![
                (NodeId(1), Incarnation(10)),
                (NodeId(3), Incarnation(met)),
            ]);
            with_roles(&ids, before.index + 1, (before, before), &met, None).expect("they fit")
        };
        let incarnation_of_3 = |membership: &Membership| membership.members()[1].incarnation.0;
        // The leader has met node 3 with the directory 30, which the node then loses.
        let learns = with(&[1], &[3], &first, 30);
        assert_eq!(incarnation_of_3(&learns), 0);
        let votes = with(&[1, 3], &[], &learns, 31);
        assert_eq!(incarnation_of_3(&votes), 31);
        // From then on, the record keeps that directory.
        let later = with(&[1], &[3], &votes, 32);
        assert_eq!(incarnation_of_3(&later), 31);
    }

    #[test]
    fn a_returning_voter_stays_one_if_its_promotion_is_taken_back() {
        let mut returning = Member::voter(NodeId(3), "n3:1");
        (returning.voter, returning.learner) = (false, true);
        returning.set_returning_voter(true);
        let first = Membership::new(
            HistoryId(7),
            3,
            vec![Member::voter(NodeId(1), "n1:1"), returning],
        );
        let with = |[voters, outgoing, learners]: [&[u32]; 3], before: &Membership| {
            let ids = raft::Membership {
                voters: voters.iter().copied().map(NodeId).collect(),
                outgoing: outgoing.iter().copied().map(NodeId).collect(),
                learners: learners.iter().copied().map(NodeId).collect(),
                ..raft::Membership::default()
            };
            let met = MetNodes::new(vec![
                (NodeId(1), Incarnation(10)),
                (NodeId(3), Incarnation(30)),
            ]);
            with_roles(&ids, before.index + 1, (before, before), &met, None).expect("they fit")
        };
        let joint = with([&[1, 3], &[1], &[]], &first.expect("two members"));
        let returns = |roles| with(roles, &joint).members()[1].is_returning_voter();
        assert!(returns([&[1], &[], &[3]]), "taken back");
        assert!(!returns([&[1, 3], &[], &[]]), "finished");
    }

    #[test]
    fn a_member_with_another_directory_is_another_node() {
        let member = |incarnation, voter| Member {
            incarnation: Incarnation(incarnation),
            voter,
            learner: !voter,
            ..Member::voter(NodeId(3), "n3:1")
        };
        for (written, votes, incarnation, has_joined, means_it) in [
            (30, true, 30, true, true),
            (30, true, 31, true, false),
            (30, false, 31, false, false),
            // A voter without a named directory is an initial member, because a leader names every
            // node that joins before that node votes.
            (0, true, 31, false, true),
            (0, true, 31, true, false),
            (0, false, 31, true, true),
        ] {
            let membership = Membership::new(HistoryId(7), 3, vec![member(written, votes)]);
            let own = Own {
                id: NodeId(3),
                incarnation: Incarnation(incarnation),
                has_joined,
            };
            let ids = own.ids_of(&membership.expect("one member"));
            assert_eq!(
                ids.has(NodeId(3)),
                means_it,
                "{own:?} in {written}, {votes}"
            );
            assert_eq!(ids.members().count(), 1, "it still counts");
        }
    }
}
