//! Quorums: a majority of the voters, or of both sets of voters during joint consensus (thesis
//! §4.3).
//!
//! Elections, commits, confirmations, leases and check-quorum all decide through [`Membership`].

use crate::types::NodeId;

/// Stands for an earlier node that had this node's id and another directory. No peer has this id.
/// One id suffices, because a node renames only its own id.
pub(crate) const NAMESAKE: NodeId = NodeId::NONE;

/// The result of a vote so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tally {
    Won,
    Lost,
    Pending,
}

/// The members of a group. During joint consensus `outgoing` has the old voters, and every decision
/// needs a majority of `voters` and a majority of `outgoing`. Learners (§4.2.1) get the log and
/// never count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Membership {
    pub(crate) voters: Vec<NodeId>,
    pub(crate) outgoing: Vec<NodeId>,
    pub(crate) learners: Vec<NodeId>,
    /// `(member, priority)`, for the members with a priority (`rank.rs`).
    pub(crate) priorities: Vec<(NodeId, u16)>,
}

/// Whether `ids` contains all of `others`.
pub(super) fn contains_all(ids: &[NodeId], others: &[NodeId]) -> bool {
    others.iter().all(|id| ids.contains(id))
}

fn majority(voters: &[NodeId]) -> usize {
    voters.len() / 2 + 1
}

/// The highest index that a majority has reached; `u64::MAX`, no restriction, without voters.
fn majority_index(voters: &[NodeId], index_of: &impl Fn(NodeId) -> u64) -> u64 {
    if voters.is_empty() {
        return u64::MAX;
    }
    let need = majority(voters);
    // Groups are small: comparing all pairs needs no memory for a sorted list.
    voters
        .iter()
        .map(|&id| index_of(id))
        .filter(|&index| voters.iter().filter(|&&id| index_of(id) >= index).count() >= need)
        .max()
        .unwrap_or(0)
}

fn tally(voters: &[NodeId], vote: &impl Fn(NodeId) -> Option<bool>) -> Tally {
    let count = |granted| {
        let votes = voters.iter().map(|&id| vote(id));
        votes.filter(|&vote| vote == Some(granted)).count()
    };
    if voters.is_empty() || count(true) >= majority(voters) {
        Tally::Won
    } else if voters.len() - count(false) < majority(voters) {
        Tally::Lost
    } else {
        Tally::Pending
    }
}

impl Membership {
    pub(crate) fn of_voters(voters: Vec<NodeId>) -> Self {
        Self {
            voters,
            ..Self::default()
        }
    }

    /// The highest index that a quorum has reached; `index_of` returns the index of each voter.
    /// Confirmations and other numbers that only rise are counted in the same way.
    pub(crate) fn quorum_index(&self, index_of: impl Fn(NodeId) -> u64) -> u64 {
        majority_index(&self.voters, &index_of).min(majority_index(&self.outgoing, &index_of))
    }

    /// Counts votes: `vote` returns `None` for a voter that has not replied.
    pub(crate) fn tally(&self, vote: impl Fn(NodeId) -> Option<bool>) -> Tally {
        match (tally(&self.voters, &vote), tally(&self.outgoing, &vote)) {
            (Tally::Won, Tally::Won) => Tally::Won,
            (Tally::Lost, _) | (_, Tally::Lost) => Tally::Lost,
            _ => Tally::Pending,
        }
    }

    pub(crate) fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    pub(super) fn priority(&self, id: NodeId) -> Option<u16> {
        let mut priorities = self.priorities.iter();
        priorities.find(|one| one.0 == id).map(|one| one.1)
    }

    pub(crate) fn has(&self, id: NodeId) -> bool {
        self.is_voter(id) || self.learners.contains(&id)
    }

    /// Returns these members with `id` renamed, because the id means an earlier node with the same
    /// id and another directory.
    pub(crate) fn with_namesake(&self, id: NodeId) -> Self {
        let renamed = |ids: &[NodeId]| -> Vec<NodeId> {
            let name = |&one: &NodeId| if one == id { NAMESAKE } else { one };
            ids.iter().map(name).collect()
        };
        Self {
            voters: renamed(&self.voters),
            outgoing: renamed(&self.outgoing),
            learners: renamed(&self.learners),
            priorities: self.priorities.clone(),
        }
    }

    /// Whether a change of voters is in progress.
    pub(crate) fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// The membership that a joint membership leads to.
    pub(super) fn after_joint(&self) -> Self {
        Self {
            outgoing: Vec::new(),
            ..self.clone()
        }
    }

    /// The voters before a joint membership. The new voters are learners again, and outgoing voters
    /// that were to be learners vote again.
    pub(super) fn before_joint(&self) -> Self {
        let voters = self.outgoing.clone();
        let others = self.voters.iter().chain(&self.learners);
        let learners = others.filter(|id| !voters.contains(id)).copied().collect();
        Self {
            voters,
            outgoing: Vec::new(),
            learners,
            priorities: self.priorities.clone(),
        }
    }

    /// All members, each once. Every member gets the log.
    pub(crate) fn members(&self) -> impl Iterator<Item = NodeId> {
        let outgoing = self.outgoing.iter().filter(|id| !self.voters.contains(id));
        let learners = self.learners.iter().filter(|id| !self.is_voter(**id));
        self.voters.iter().chain(outgoing).chain(learners).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::rng::Rng;
    use crate::raft::tests::ids;

    #[test]
    fn the_quorum_index_matches_a_sorted_list() {
        let mut rng = Rng::new(3);
        for _ in 0..5000 {
            let size = 1 + rng.below(8);
            let voters = ids(1..=size);
            let values: Vec<u64> = (0..size).map(|_| rng.below(6)).collect();
            let mut sorted = values.clone();
            sorted.sort_unstable_by(|a, b| b.cmp(a));
            let slow = sorted[voters.len() / 2];
            let fast = Membership::of_voters(voters).quorum_index(|id| values[id.0 as usize - 1]);
            assert_eq!(fast, slow, "{values:?}");
        }
    }

    #[test]
    fn a_joint_membership_needs_both_majorities() {
        let joint = Membership {
            voters: ids([1, 2, 3]),
            outgoing: ids([3, 4, 5]),
            learners: ids([6]),
            priorities: Vec::new(),
        };
        let reached =
            |ids: &'static [u32]| joint.quorum_index(move |id| u64::from(ids.contains(&id.0)));
        assert_eq!(reached(&[1, 2]), 0, "no majority of the outgoing voters");
        assert_eq!(reached(&[4, 5]), 0, "no majority of the incoming voters");
        assert_eq!(reached(&[1, 3, 4]), 1);
        assert_eq!(reached(&[1, 2, 6]), 0, "a learner never counts");
        assert_eq!(
            joint.tally(|id| (id <= NodeId(2)).then_some(true)),
            Tally::Pending
        );
        assert_eq!(
            joint.tally(|id| (id >= NodeId(4)).then_some(false)),
            Tally::Lost
        );
        assert_eq!(joint.members().collect::<Vec<_>>(), ids(1..=6));
    }

    #[test]
    fn half_of_an_even_group_decides_nothing() {
        let four = Membership::of_voters(ids([1, 2, 3, 4]));
        assert_eq!(
            four.tally(|id| (id <= NodeId(2)).then_some(true)),
            Tally::Pending
        );
        assert_eq!(
            four.tally(|id| (id <= NodeId(2)).then_some(false)),
            Tally::Lost,
            "three votes are out of reach"
        );
        assert_eq!(
            four.tally(|id| (id <= NodeId(3)).then_some(true)),
            Tally::Won
        );
    }
}
