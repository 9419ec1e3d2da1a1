//! Compares the digests of this node's state with the peers' digests. All nodes apply the same
//! entries, so all have the same state, unless memory, disk or code has failed.
//!
//! A node that has a new digest sends it to every member. A member that has reached the same index
//! before answers with its own digest, so the later node of each pair causes the comparison on both
//! sides. Each node decides for itself, with no leader and no entry: the group stays quiescent. A
//! lost message is not repeated, but a peer that connects gets the latest digest.

use std::collections::{BTreeMap, VecDeque};

use storage::{Member, Membership};

use crate::flow::links::shared::digests::KEPT;
use crate::types::{Index, NodeId, StateDigest};
use crate::wire::digest::DigestMessage;

/// The known digests of the nodes' states after one entry.
#[derive(Debug)]
struct Tally {
    index: Index,
    version: u32,
    own: u64,
    /// The digests of this version by node, including this node.
    values: BTreeMap<NodeId, u64>,
}

/// The result of comparing a digest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) index: Index,
    /// The peer has another digest than this node.
    pub(crate) differs: bool,
    /// Whether this node has the digest of a majority of the voters; `None`: no digest has a
    /// majority so far.
    pub(crate) is_with_majority: Option<bool>,
}

#[derive(Debug, Default)]
pub(crate) struct Comparison {
    /// The latest tallies, oldest first.
    tallies: VecDeque<Tally>,
    /// The messages to send, each with its peer.
    pub(crate) outgoing: Vec<(NodeId, DigestMessage)>,
}

impl Comparison {
    /// Starts comparing a new digest of this node, whose id is `own`.
    pub(crate) fn begin(
        &mut self,
        own: NodeId,
        (index, digest): (Index, StateDigest),
        members: &Membership,
    ) -> Finding {
        // The group may have become idle at a digest index.
        self.tallies.retain(|tally| tally.index != index);
        if self.tallies.len() == KEPT {
            self.tallies.pop_front();
        }
        let tally = Tally {
            index,
            version: digest.version,
            own: digest.value,
            values: BTreeMap::from([(own, digest.value)]),
        };
        let peers = members.members().iter().filter(|member| member.id != own);
        let asked = peers.map(|peer| (peer.id, tally.message(true)));
        self.outgoing.extend(asked);
        let finding = tally.finding(own, members);
        self.tallies.push_back(tally);
        finding
    }

    pub(crate) fn peer_up(&mut self, peer: NodeId) {
        let latest = self.tallies.back().map(|tally| (peer, tally.message(true)));
        self.outgoing.extend(latest);
    }

    /// Takes the digest of a peer. `None`: the digest shows nothing new.
    pub(crate) fn hear(
        &mut self,
        peer: NodeId,
        message: DigestMessage,
        members: &Membership,
    ) -> Option<Finding> {
        let StateDigest { version, value } = message.digest;
        let is_same = |tally: &&mut Tally| tally.index == message.index && tally.version == version;
        let tally = self.tallies.iter_mut().find(is_same)?;
        if message.asks {
            self.outgoing.push((peer, tally.message(false)));
        }
        let is_member = members.members().iter().any(|member| member.id == peer);
        let is_new = is_member && tally.values.insert(peer, value) != Some(value);
        is_new.then(|| tally.finding(peer, members))
    }
}

impl Tally {
    fn message(&self, asks: bool) -> DigestMessage {
        let (index, version, value) = (self.index, self.version, self.own);
        let digest = StateDigest { version, value };
        DigestMessage {
            index,
            digest,
            asks,
        }
    }

    /// Compares the digest of `node` with this node's digest and with the voters' digests.
    fn finding(&self, node: NodeId, members: &Membership) -> Finding {
        let value = self.values[&node];
        let has_majority_of = |votes: fn(&Member) -> bool| {
            let voters = members.members().iter().filter(|member| votes(member));
            let same = voters
                .clone()
                .filter(|voter| self.values.get(&voter.id) == Some(&value));
            2 * same.count() > voters.count()
        };
        let has_majority = has_majority_of(|member| member.voter)
            && (!members.joint || has_majority_of(|member| member.outgoing));
        Finding {
            index: self.index,
            differs: value != self.own,
            is_with_majority: has_majority.then_some(value == self.own),
        }
    }
}

#[cfg(test)]
mod tests {
    use storage::HistoryId;

    use super::*;

    /// Voters 1 to 3, and learner 4.
    fn members() -> Membership {
        let mut members: Vec<Member> = (1..=4).map(|id| Member::voter(NodeId(id), "")).collect();
        (members[3].voter, members[3].learner) = (false, true);
        Membership::new(HistoryId(7), 0, members).expect("four members")
    }

    fn message(index: Index, version: u32, value: u64) -> DigestMessage {
        let digest = StateDigest { version, value };
        DigestMessage {
            index,
            digest,
            asks: true,
        }
    }

    /// Node 1 has the digest 0xa of version 1 after entry 7.
    fn begun() -> Comparison {
        let mut comparison = Comparison::default();
        let finding = comparison.begin(NodeId(1), (7, message(7, 1, 0xa).digest), &members());
        assert_eq!(finding.is_with_majority, None);
        comparison
    }

    /// Whether node 1 is with the majority after each of these digests.
    fn decisions(members: &Membership, told: &[(u32, u64)]) -> Vec<Option<bool>> {
        let mut comparison = begun();
        let hear = |&(peer, value): &(u32, u64)| {
            let finding = comparison.hear(NodeId(peer), message(7, 1, value), members);
            finding.expect("it is new").is_with_majority
        };
        told.iter().map(hear).collect()
    }

    #[test]
    fn only_a_majority_of_the_voters_decides() {
        let decisions = |told| decisions(&members(), told);
        assert_eq!(decisions(&[(2, 0xb), (3, 0xa)]), [None, Some(true)]);
        assert_eq!(decisions(&[(2, 0xb), (3, 0xb)]), [None, Some(false)]);
        assert_eq!(decisions(&[(2, 0xb), (3, 0xc)]), [None, None]);
        assert_eq!(
            decisions(&[(2, 0xb), (4, 0xb)]),
            [None, None],
            "4 is a learner"
        );
    }

    #[test]
    fn a_joint_change_needs_both_majorities() {
        let member = |id| Member {
            voter: id >= 3,
            outgoing: id <= 3,
            ..Member::voter(NodeId(id), "")
        };
        let mut joint =
            Membership::new(HistoryId(7), 5, (1..=5).map(member).collect()).expect("members");
        joint.joint = true;
        let told = [(4, 0xb), (3, 0xb), (2, 0xb)];
        assert_eq!(decisions(&joint, &told), [None, None, Some(false)]);
    }

    #[test]
    fn digests_of_another_entry_or_version_are_not_compared() {
        let mut comparison = begun();
        assert_eq!(
            comparison.hear(NodeId(2), message(8, 1, 0xb), &members()),
            None
        );
        assert_eq!(
            comparison.hear(NodeId(2), message(7, 2, 0xb), &members()),
            None
        );
    }

    #[test]
    fn a_node_asks_all_members_and_answers_each_question_once() {
        let mut comparison = begun();
        let asked = message(7, 1, 0xa);
        let sent = std::mem::take(&mut comparison.outgoing);
        assert_eq!(sent, [2, 3, 4].map(|peer| (NodeId(peer), asked)));
        let answer = DigestMessage {
            asks: false,
            ..asked
        };
        comparison.hear(NodeId(2), asked, &members());
        comparison.hear(NodeId(3), answer, &members());
        comparison.peer_up(NodeId(4));
        assert_eq!(
            comparison.outgoing,
            [(NodeId(2), answer), (NodeId(4), asked)]
        );
    }
}
