//! Checks elections and commits: at most one leader per term, and no commit without a quorum.

use std::collections::BTreeMap;

use crate::raft::Membership;
use crate::sim::invariants::logs::LogModel;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::types::NodeId;

/// The elections and commits so far, as the nodes reported them.
#[derive(Debug, Default)]
pub(crate) struct Leadership {
    /// The leader of each term.
    leaders: BTreeMap<u64, usize>,
    /// The term of each committed entry, from index 1.
    committed: Vec<u64>,
    /// The term of the leader that committed each entry.
    by: Vec<u64>,
}

/// The notable properties of a commit, for the coverage counters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NewCommit {
    /// The commit included entries of earlier terms.
    pub(crate) earlier_terms: bool,
    /// The leader's own log was not durable up to it.
    pub(crate) before_own_flush: bool,
}

/// A log as it counts towards a commit. A node may have several: after its disk has lost data, the
/// node votes by its former log until it has recovered from its data loss.
pub(crate) struct LogCopy<'a> {
    pub(crate) id: NodeId,
    pub(crate) model: &'a LogModel,
    pub(crate) durable: u64,
}

impl Leadership {
    /// The leaders have committed entries of these terms.
    pub(super) fn of_committed(terms: &[u64]) -> Self {
        Self {
            committed: terms.to_vec(),
            by: terms.to_vec(),
            ..Self::default()
        }
    }

    /// The members were reset in `term`: a node goes on with the first `kept` entries.
    pub(crate) fn begin_history(&mut self, kept: u64, term: u64) {
        self.committed.truncate(kept as usize);
        self.by.truncate(kept as usize);
        self.leaders.split_off(&term);
    }

    pub(crate) fn committed(&self) -> u64 {
        self.committed.len() as u64
    }

    /// How far leaders of earlier terms have committed: the leader of `term` must have these
    /// entries.
    pub(crate) fn committed_before(&self, term: u64) -> u64 {
        self.by.partition_point(|by| *by < term) as u64
    }

    /// Whether an entry of `term` before `index` is committed.
    pub(crate) fn has_committed_of(&self, term: u64, index: u64) -> bool {
        let first = self.committed.partition_point(|of| *of < term);
        self.committed.get(first) == Some(&term) && (first as u64) + 1 < index
    }

    /// The term of the committed entry at `index`; 0 for index 0.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        match index.checked_sub(1) {
            None => Some(0),
            Some(at) => self.committed.get(at as usize).copied(),
        }
    }

    /// The number of terms that have had a leader.
    pub(crate) fn leader_count(&self) -> usize {
        self.leaders.len()
    }

    /// The node that leads `term`, if there is one.
    pub(crate) fn leader_of(&self, term: u64) -> Option<usize> {
        self.leaders.get(&term).copied()
    }

    /// `node` reports that it leads `term`. True for the first report.
    pub(crate) fn on_election(&mut self, node: usize, term: u64) -> Result<bool, Violation> {
        match self.leaders.get(&term) {
            None => {
                self.leaders.insert(term, node);
                Ok(true)
            }
            Some(&other) if other == node => Ok(false),
            Some(&other) => {
                violation(
                    "election safety",
                    format!("nodes {} and {} both lead term {term}", other + 1, node + 1),
                )?;
                Ok(false)
            }
        }
    }

    /// Checks that a new leader, `elected` in (term, first index), has all entries committed before
    /// its election.
    pub(crate) fn check_completeness(
        &self,
        node: usize,
        elected: (u64, u64),
        committed: u64,
        log: &LogModel,
    ) -> CheckResult {
        let Some(at) = (committed as usize).checked_sub(1) else {
            return Ok(());
        };
        // Logs match, so the last committed entry stands for all before it.
        if committed < elected.1 && log.term(committed) == Some(self.committed[at]) {
            return Ok(());
        }
        violation(
            "leader completeness",
            format!(
                "node {} leads term {} from index {} on. Committed entry {committed} is of term {}, but its log has term \
                 {:?} there",
                node + 1,
                elected.0,
                elected.1,
                self.committed[at],
                log.term(committed)
            ),
        )
    }

    /// `leader` reports that everything up to `index` is committed. Requires a quorum of durable
    /// logs, by one of `memberships`: those that were effective on the leader when it counted. The
    /// first log is the leader's.
    pub(crate) fn on_commit(
        &mut self,
        (leader, term): (usize, u64),
        index: u64,
        logs: &[LogCopy<'_>],
        memberships: &[&Membership],
    ) -> Result<NewCommit, Violation> {
        let mut commit = NewCommit::default();
        if index <= self.committed() {
            self.check_agreement(leader, index, logs[0].model)?;
            return Ok(commit);
        }
        let model = logs[0].model;
        let fail = |what: String| {
            violation(
                "committed on a quorum",
                format!("node {} commits {index} in term {term}: {what}", leader + 1),
            )
        };
        let Some(of_term) = model.term(index) else {
            fail(format!("its log ends at {}", model.last()))?;
            return Ok(commit);
        };
        if of_term != term {
            fail(format!("the entry is of term {of_term}"))?;
        }
        let holds =
            |log: &&LogCopy<'_>| log.durable >= index && log.model.term(index) == Some(of_term);
        let holders = Vec::from_iter(logs.iter().filter(holds).map(|log| log.id));
        let has_quorum = |members: &&Membership| is_quorum(members, |id| holders.contains(&id));
        if !memberships.iter().any(has_quorum) {
            let durable = Vec::from_iter(logs.iter().map(|log| (log.id, log.durable)));
            fail(format!(
                "it is durable on the nodes {holders:?}, which are no quorum of {memberships:?}; the nodes are durable up to {durable:?}"
            ))?;
        }
        self.check_agreement(leader, self.committed(), model)?;
        for next in self.committed() + 1..=index {
            let of = model.term(next).expect("below an entry that is there");
            commit.earlier_terms |= of < term;
            self.committed.push(of);
            self.by.push(term);
        }
        commit.before_own_flush = logs[0].durable < index;
        Ok(commit)
    }

    /// A follower's commit index must not be above that of every leader.
    pub(crate) fn check_follower_commit(&self, node: usize, index: u64) -> CheckResult {
        if index <= self.committed() {
            return Ok(());
        }
        violation(
            "followers commit what a leader committed",
            format!(
                "node {} commits {index}, but no leader has committed more than {}",
                node + 1,
                self.committed()
            ),
        )
    }

    /// The entries that a node calls committed must be the committed ones.
    pub(crate) fn check_agreement(&self, node: usize, upto: u64, log: &LogModel) -> CheckResult {
        let upto = upto.min(self.committed()).min(log.last());
        let Some(at) = (upto as usize).checked_sub(1) else {
            return Ok(());
        };
        if log.term(upto) == Some(self.committed[at]) {
            return Ok(());
        }
        violation(
            "commits agree",
            format!(
                "node {} calls entry {upto} of term {:?} committed, but the committed one is of term {}",
                node + 1,
                log.term(upto),
                self.committed[at]
            ),
        )
    }

    /// A node truncates its log from the entry with this index and term on. It must not be
    /// committed.
    pub(crate) fn check_truncation(&self, node: usize, (from, term): (u64, u64)) -> CheckResult {
        // Logs match: if a later entry were committed, this one would be as well.
        if self.committed.get(from as usize - 1) != Some(&term) {
            return Ok(());
        }
        violation(
            "committed entries are never truncated",
            format!(
                "node {} truncates its log from {from} on, but that entry of term {term} is committed",
                node + 1
            ),
        )
    }
}

/// Whether a majority of the voters counts, and one of the outgoing voters during a change. The
/// product's own function (`raft/quorum.rs`) is among what this checks.
fn is_quorum(members: &Membership, counts: impl Fn(NodeId) -> bool) -> bool {
    let has_majority = |voters: &[NodeId]| {
        let count = voters.iter().filter(|id| counts(**id)).count();
        2 * count > voters.len()
    };
    has_majority(&members.voters)
        && (members.outgoing.is_empty() || has_majority(&members.outgoing))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joint_quorum_has_both_majorities() {
        let members = Membership {
            outgoing: [3, 4, 5].map(NodeId).into(),
            ..Membership::of_voters([1, 2, 3].map(NodeId).into())
        };
        let has = |ids: &[u32]| is_quorum(&members, |id| ids.contains(&id.0));
        assert!(has(&[1, 3, 4]) && !has(&[1, 2]) && !has(&[4, 5]) && !has(&[1, 4]));
        let four = Membership::of_voters([1, 2, 3, 4].map(NodeId).into());
        assert!(is_quorum(&four, |id| id.0 > 1));
        assert!(!is_quorum(&four, |id| id.0 > 2));
    }
}
