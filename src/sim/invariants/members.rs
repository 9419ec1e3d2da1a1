//! Checks the members of a group: each change is one that Raft allows, and decisions need the right
//! majorities.
//!
//! An entry holds all members. Its index and term identify it (`logs.rs`), so each one is checked
//! once, when its leader writes it: against the members before it in the same log, and against what
//! is committed by then. At most one change in a log is uncommitted, or two if the second one takes
//! the first one back.

use std::collections::BTreeMap;

use storage::Incarnation;

use crate::event::public_index;
use crate::life_cycle::members::{ids_of, voter_record_of};
use crate::life_cycle::rules::VoterRecord;
use crate::raft::Membership;
use crate::sim::invariants::Violation;
use crate::sim::invariants::leadership::Leadership;
use crate::sim::invariants::logs::LogModel;
use crate::types::NodeId;

/// An entry, by its index and term.
pub(crate) type EntryId = (u64, u64);

/// The members that bootstrapped a group, and those in entries that any node has written.
#[derive(Debug)]
pub(crate) struct KnownMembers {
    initial_membership: Membership,
    by_entry: BTreeMap<EntryId, (Membership, storage::Membership)>,
    /// The entry by which a node went on alone last.
    reset: Option<EntryId>,
}

/// The kind of a change, for the coverage counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// The voters stay the same.
    WithoutVoters,
    /// The joint step towards other voters.
    Begun,
    /// The final step; `by_later`: by a later leader than the one that began it.
    Finished {
        by_later: bool,
    },
    TakenBack,
    /// A node goes on alone.
    Reset,
}

impl KnownMembers {
    pub(crate) fn new(initial_membership: Membership) -> Self {
        Self {
            initial_membership,
            by_entry: BTreeMap::new(),
            reset: None,
        }
    }

    /// A node goes on alone by this entry. Of the earlier members, only those in its log count.
    pub(crate) fn begin_history(&mut self, entry: EntryId, is_in_log: impl Fn(EntryId) -> bool) {
        self.by_entry.retain(|at, _| is_in_log(*at));
        self.reset = Some(entry);
    }

    pub(crate) fn were_reset(&self) -> bool {
        self.reset.is_some()
    }

    /// No entry has ever changed the members.
    pub(crate) fn has_initial_members(&self) -> bool {
        self.by_entry
            .values()
            .all(|(_, stored)| public_index(stored) == 0)
    }

    /// A leader of `term` has written members to its log.
    pub(crate) fn learn(&mut self, term: u64, stored: storage::Membership) -> EntryId {
        let entry = (stored.index, term);
        self.by_entry.insert(entry, (ids_of(&stored), stored));
        entry
    }

    /// The effective members in a log up to `upto`, and the index of their entry.
    pub(crate) fn effective(&self, log: &LogModel, upto: u64) -> (u64, &Membership) {
        self.latest(upto, |(index, term)| log.term(index) == Some(term))
    }

    /// The effective members in a log after its entry `committed`, and all later ones.
    pub(crate) fn since(
        &self,
        log: &LogModel,
        committed: u64,
    ) -> impl Iterator<Item = &Membership> {
        let later = self.by_entry.range((committed, u64::MAX)..);
        let later = later.filter(move |(at, _)| log.term(at.0) == Some(at.1));
        let (_, effective) = self.effective(log, committed);
        std::iter::once(effective).chain(later.map(|(_, known)| &known.0))
    }

    /// The committed members, and the index of their entry.
    pub(crate) fn committed(&self, leadership: &Leadership) -> (u64, &Membership) {
        self.committed_at(leadership, leadership.committed())
    }

    /// The members after the committed entry `index`, and the index of theirs.
    pub(crate) fn committed_at(&self, leadership: &Leadership, index: u64) -> (u64, &Membership) {
        self.latest(index, |(index, term)| leadership.term(index) == Some(term))
    }

    fn latest(&self, upto: u64, is_it: impl Fn(EntryId) -> bool) -> (u64, &Membership) {
        let mut latest_first = self.by_entry.range(..=(upto, u64::MAX)).rev();
        let found = latest_first.find(|(at, _)| is_it(**at));
        found.map_or((0, &self.initial_membership), |(at, (members, _))| {
            (at.0, members)
        })
    }

    /// The committed members, and those of later entries. All of them may be effective on some
    /// node.
    pub(crate) fn possible(&self, leadership: &Leadership) -> impl Iterator<Item = &Membership> {
        let (_, committed) = self.committed(leadership);
        let after = (leadership.committed(), u64::MAX);
        let later = self.by_entry.range(after..).map(|(_, known)| &known.0);
        std::iter::once(committed).chain(later)
    }

    /// Whether the committed members, or later ones, have this voter without a directory, or with
    /// another than the one with which it has rejoined. Its votes do not count then.
    pub(crate) fn lacks_voter_record(
        &self,
        leadership: &Leadership,
        id: NodeId,
        rejoined_with: Option<Incarnation>,
    ) -> bool {
        let (committed, _) = self.committed(leadership);
        let mut later = self.by_entry.range((committed, 0)..);
        later.any(|(_, (_, stored))| match voter_record_of(stored, id) {
            VoterRecord::Held(holder) => rejoined_with.is_some_and(|own| own != holder),
            voter_record => voter_record == VoterRecord::Open,
        })
    }

    /// The members of a committed entry, with their addresses.
    pub(crate) fn of_committed(
        &self,
        leadership: &Leadership,
        index: u64,
    ) -> Option<&storage::Membership> {
        self.of_entry(index, leadership.term(index)?)
    }

    /// The members of an entry, with their addresses and directories.
    pub(crate) fn of_entry(&self, index: u64, term: u64) -> Option<&storage::Membership> {
        let known = self.by_entry.get(&(index, term));
        known.map(|(_, stored)| stored)
    }

    /// The public index of the members that a finished change has replaced.
    pub(crate) fn replaced_by(&self, leadership: &Leadership, index: u64) -> u64 {
        let (before, members) = self.committed_at(leadership, index - 1);
        let replaced = if members.is_joint() {
            self.committed_at(leadership, before - 1).0
        } else {
            before
        };
        self.of_committed(leadership, replaced)
            .map_or(replaced, public_index)
    }

    /// Checks the members that a leader has written to its log.
    pub(crate) fn check_change(
        &self,
        log: &LogModel,
        leadership: &Leadership,
        (index, term): EntryId,
    ) -> Result<ChangeKind, Violation> {
        if self.reset == Some((index, term)) {
            return Ok(ChangeKind::Reset);
        }
        let (now, _) = &self.by_entry[&(index, term)];
        let (before_at, before) = self.effective(log, index - 1);
        let before_term = log.term(before_at);
        let is_committed = leadership.term(before_at) == before_term;
        let fail = |why: &str| {
            let facts = format!(
                "entry {index} of term {term} changes the members to {now:?}, after {before:?} of entry {before_at}: {why}"
            );
            Err(Violation {
                check: "members change one step at a time",
                facts,
            })
        };
        if !leadership.has_committed_of(term, index) {
            return fail("no entry of this term was committed before");
        }
        if before.is_joint() && !now.is_joint() && now.voters == before.outgoing {
            return if before_term == Some(term) {
                Ok(ChangeKind::TakenBack)
            } else {
                fail("an earlier leader may have finished that change")
            };
        }
        if !is_committed {
            return fail("the members before are not committed");
        }
        match (before.is_joint(), now.is_joint()) {
            (false, true) if now.outgoing == before.voters => Ok(ChangeKind::Begun),
            (false, false) if now.voters == before.voters => Ok(ChangeKind::WithoutVoters),
            (true, false) if now.voters == before.voters => Ok(ChangeKind::Finished {
                by_later: before_term != Some(term),
            }),
            _ => fail("no step of a change"),
        }
    }
}

/// Whether two memberships are the same, in whatever order.
pub(crate) fn is_same(one: &Membership, other: &Membership) -> bool {
    let sorted = |one: &Membership| {
        let mut ids = [&one.voters, &one.outgoing, &one.learners].map(Vec::clone);
        ids.iter_mut().for_each(|ids| ids.sort_unstable());
        ids
    };
    sorted(one) == sorted(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(ids: &[u32]) -> Membership {
        Membership::of_voters(ids.iter().copied().map(NodeId).collect())
    }

    fn joint(to: &[u32], from: &[u32]) -> Membership {
        Membership {
            outgoing: from.iter().copied().map(NodeId).collect(),
            ..voters(to)
        }
    }

    /// Checks the last of these members, each in an entry with this index and term, in a log of
    /// which `committed` entries are committed.
    fn check(
        terms: &[u64],
        changes: &[(EntryId, Membership)],
        committed: usize,
    ) -> Option<ChangeKind> {
        let mut known = KnownMembers::new(voters(&[1, 2, 3]));
        for (at, members) in changes {
            let stored = storage::Membership::default();
            known.by_entry.insert(*at, (members.clone(), stored));
        }
        let (last, _) = changes.last().expect("something to check");
        let leadership = Leadership::of_committed(&terms[..committed]);
        let log = LogModel::of_terms(terms);
        known.check_change(&log, &leadership, *last).ok()
    }

    #[test]
    fn voters_change_by_a_joint_step() {
        let (begun, finished) = (joint(&[1, 2, 4], &[1, 2, 3]), voters(&[1, 2, 4]));
        let begin = [((2, 1), begun.clone())];
        assert_eq!(check(&[1, 1], &begin, 1), Some(ChangeKind::Begun));
        assert_eq!(
            check(&[1, 1], &begin, 0),
            None,
            "before the first entry of its term"
        );
        assert_eq!(
            check(&[1, 1], &[((2, 1), finished.clone())], 1),
            None,
            "in one step"
        );
        assert_eq!(
            check(&[1, 1], &[((2, 1), voters(&[1, 2, 3]))], 1),
            Some(ChangeKind::WithoutVoters)
        );

        let finish = [((2, 1), begun.clone()), ((3, 1), finished.clone())];
        let by_later = false;
        assert_eq!(
            check(&[1, 1, 1], &finish, 2),
            Some(ChangeKind::Finished { by_later })
        );
        assert_eq!(
            check(&[1, 1, 1], &finish, 1),
            None,
            "the joint members are not committed"
        );
        let finish = [((2, 1), begun), ((4, 2), finished)];
        let by_later = true;
        assert_eq!(
            check(&[1, 1, 2, 2], &finish, 3),
            Some(ChangeKind::Finished { by_later })
        );
    }

    #[test]
    fn only_the_leader_that_has_begun_a_change_takes_it_back() {
        let begun = joint(&[1, 2, 4], &[1, 2, 3]);
        let back = [((2, 1), begun.clone()), ((3, 1), voters(&[1, 2, 3]))];
        assert_eq!(check(&[1, 1, 1], &back, 1), Some(ChangeKind::TakenBack));
        let back = [((2, 1), begun), ((4, 2), voters(&[1, 2, 3]))];
        assert_eq!(check(&[1, 1, 2, 2], &back, 3), None);
    }
}
