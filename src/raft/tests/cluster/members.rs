//! The memberships in the logs of the model, and changes of them.

use std::fmt;

use super::Cluster;
use super::node::{Entry, Log};
use crate::raft::quorum::NAMESAKE;
use crate::raft::tests::{ids, node_id};
use crate::raft::{ChangeRefused, Core, Membership, Proposed, ResetRefused};
use crate::types::NodeId;

impl Cluster {
    /// The memberships in the entries after `prev`, each with its index, as node `id` reads them.
    pub(crate) fn memberships_in(
        &self,
        id: u64,
        prev: u64,
        entries: &[Entry],
    ) -> Vec<(u64, Membership)> {
        let read = |(index, entry): (u64, &Entry)| {
            let membership = self.memberships.get(&(index, entry.id))?;
            if entry.id < self.node(id).since {
                return Some((index, membership.with_namesake(node_id(id))));
            }
            Some((index, membership.clone()))
        };
        (prev + 1..).zip(entries).filter_map(read).collect()
    }

    /// The membership at the end of a log, and its index.
    pub(crate) fn membership_after(&self, log: &Log) -> (u64, &Membership) {
        self.membership_at(log, log.last())
    }

    fn membership_at(&self, log: &Log, index: u64) -> (u64, &Membership) {
        let mut earlier = self.memberships.range(..(index + 1, 0));
        let last = earlier.rfind(|((at, id), _)| log.get(*at).is_some_and(|it| it.id == *id));
        last.map_or((0, &self.initial_membership), |(entry, members)| {
            (entry.0, members)
        })
    }

    /// The membership at entry `base` of a node's log, and all later ones.
    pub(crate) fn memberships_since(&self, id: u64, base: u64) -> Vec<(u64, Membership)> {
        let log = &self.node(id).log;
        let mut all = match self.membership_at(log, base).0 {
            0 if self.node(id).knows_initial_members => vec![(0, self.initial_membership.clone())],
            0 => vec![(0, Membership::default())],
            index => self.memberships_in(id, index - 1, log.between(index - 1, index)),
        };
        all.extend(self.memberships_in(id, base, log.between(base, log.last())));
        all
    }

    /// The effective membership on a node, by its log.
    pub(crate) fn membership_of(&self, id: u64) -> (u64, Membership) {
        let last = self.node(id).log.last();
        self.memberships_since(id, last).remove(0)
    }

    /// Begins a change on a leader.
    pub(crate) fn change(
        &mut self,
        id: u64,
        target: &Membership,
        expected: Option<u64>,
    ) -> Result<(), ChangeRefused> {
        let (core, now_us, _) = self.input(id);
        let index = core.membership().0;
        let expected = expected.unwrap_or(index);
        let next = core.plan_change(now_us, target, expected)?;
        assert_eq!(expected, index, "an expectation that does not hold");
        self.append_membership(id, next);
        Ok(())
    }

    /// Appends the membership that is due on a leader. Returns false if there is none.
    pub(crate) fn append_due(&mut self, id: u64) -> bool {
        let core = self.node(id).core();
        let Some(next) = core.due_membership() else {
            return false;
        };
        let is_taken_back = core.commit() < core.membership().0;
        self.count("changes taken back", is_taken_back);
        self.count("changes", !is_taken_back);
        self.append_membership(id, next);
        true
    }

    /// Takes back the change that a leader has begun, by order of its operator.
    pub(crate) fn take_back_change(&mut self, id: u64) -> Result<(), ChangeRefused> {
        let next = self.node(id).core().take_back_change()?;
        self.append_membership(id, next);
        Ok(())
    }

    /// Makes a node the only member, by order of its operator.
    pub(crate) fn reset_members(&mut self, id: u64) -> Result<(), ResetRefused> {
        let (core, now_us, _) = self.input(id);
        core.check_reset(now_us)?;
        self.call(id, |core, now_us, _| core.begin_reset(now_us));
        let alone = Membership::of_voters(ids([id]));
        self.write_membership(id, alone, |core, now_us, _| core.reset_members(now_us));
        Ok(())
    }

    fn append_membership(&mut self, id: u64, membership: Membership) {
        self.write_membership(id, membership.clone(), |core, now_us, log| {
            core.append_membership(now_us, membership, 1, log)
        });
    }

    fn write_membership(
        &mut self,
        id: u64,
        membership: Membership,
        append: impl FnOnce(&mut Core, u64, &Log) -> Proposed,
    ) {
        let index = self.node(id).log.last() + 1;
        let line = format!("entry {index}: {}", Members(&membership, id));
        let entry = (index, self.next_entry);
        self.memberships.insert(entry, membership);
        self.write_batch(id, &[1], line, append);
    }
}

/// Prints a membership as the given node has it: `voters 1,2,3 after 1,2, learners 4`.
pub(crate) struct Members<'a>(pub &'a Membership, pub u64);

impl fmt::Display for Members<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |ids: &[NodeId]| {
            let name = |id: &NodeId| match *id {
                NAMESAKE => format!("earlier {}", self.1),
                _ => id.to_string(),
            };
            let ids: Vec<String> = ids.iter().map(name).collect();
            ids.join(",")
        };
        let Membership {
            voters,
            outgoing,
            learners,
            priorities,
        } = self.0;
        if voters.is_empty() {
            write!(f, "no voters")?;
        } else {
            write!(f, "voters {}", list(voters))?;
        }
        if !outgoing.is_empty() {
            write!(f, " after {}", list(outgoing))?;
        }
        if !learners.is_empty() {
            write!(f, ", learners {}", list(learners))?;
        }
        for (id, priority) in priorities {
            write!(f, ", {id} with priority {priority}")?;
        }
        Ok(())
    }
}
