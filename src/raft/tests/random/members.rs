//! The memberships of a run, and random changes of them.

use std::collections::BTreeMap;

use crate::raft::Membership;

use super::machine::{Entry, Log, Machine, Write};
use super::world::{Event, World};

/// The founding membership, and those in entries.
#[derive(Debug)]
pub(super) struct Members {
    pub(super) founding: Membership,
    /// By the index and the id of the entry.
    by_entry: BTreeMap<(u64, u64), Membership>,
}

impl Members {
    pub(super) fn new(founding: Membership) -> Self {
        Self {
            founding,
            by_entry: BTreeMap::new(),
        }
    }

    /// Those among the entries after `prev`, each with its index.
    pub(super) fn among(&self, prev: u64, entries: &[Entry]) -> Vec<(u64, Membership)> {
        let all = (prev + 1..).zip(entries);
        all.filter_map(|(index, entry)| {
            Some((index, self.by_entry.get(&(index, entry.id))?.clone()))
        })
        .collect()
    }

    /// The membership as of the end of a log, and its index.
    pub(super) fn after(&self, log: &Log) -> (u64, Membership) {
        let is_in_log = |(index, id): (u64, u64)| log.get(index).is_some_and(|it| it.id == id);
        let last = self.by_entry.iter().rfind(|(entry, _)| is_in_log(**entry));
        let last = last.map(|((index, _), membership)| (*index, membership.clone()));
        last.unwrap_or_else(|| (0, self.founding.clone()))
    }

    /// What a node knows that starts with this log, of which a snapshot covers everything up to `base`.
    pub(super) fn at_start(&self, id: u64, log: &Log, base: u64) -> Vec<(u64, Membership)> {
        let first = match base {
            0 if !self.founding.has(id) => (0, Membership::default()), // It joins.
            _ => self.after(&log.upto(base)),
        };
        let mut all = vec![first];
        all.extend(self.among(base, log.between(base, log.last())));
        all
    }

    /// Whether the machine votes in a membership that may be in force.
    pub(super) fn may_campaign(&self, machine: &Machine) -> bool {
        let committed = self.after(&machine.log.upto(machine.commit)).1;
        let later = self.among(
            machine.commit,
            machine.log.between(machine.commit, machine.log.last()),
        );
        committed.is_voter(machine.id) || later.iter().any(|(_, one)| one.is_voter(machine.id))
    }
}

impl World {
    /// Lets each leader finish its change, or take it back, and now and then begins another one.
    pub(super) fn change_members(&mut self) {
        for id in self.ids() {
            let machine = &self.machines[id as usize - 1];
            let now_us = self.now_us + machine.clock_offset_us;
            if !machine.leads() || machine.paused_until > self.now_us {
                continue;
            }
            let core = machine.core.as_ref().expect("it leads");
            let (index, current) = core.membership();
            let (is_committed, mut target) = (index <= core.commit(), current.clone());
            if let Some(next) = core.due_membership() {
                self.changes += u64::from(is_committed);
                self.taken_back += u64::from(!is_committed);
                self.append_membership(id, next);
            } else if self.has_faults && self.chance(150) {
                self.draw_change(&mut target);
                let expected = index + self.rng.below(5) / 4;
                let core = self.machine(id).core.as_mut().expect("it leads");
                if let Ok(next) = core.plan_change(now_us, &target, expected) {
                    assert_eq!(expected, index, "an expectation that does not hold");
                    self.append_membership(id, next);
                }
            }
        }
        let wait = 500 + self.rng.below(8_000);
        self.after(wait, Event::Members);
    }

    /// One to three steps: a node becomes a learner, votes, or leaves.
    fn draw_change(&mut self, target: &mut Membership) {
        for _ in 0..1 + self.rng.below(3) {
            let id = self.any();
            let was_learner = target.learners.contains(&id);
            target.voters.retain(|voter| *voter != id);
            target.learners.retain(|learner| *learner != id);
            match self.rng.below(10) {
                0..5 if was_learner => target.voters.push(id),
                0..8 => target.learners.push(id),
                _ => {}
            }
        }
    }

    fn append_membership(&mut self, id: u64, membership: Membership) {
        let term = self.machine(id).core.as_ref().expect("it leads").term();
        let entries = self.append_new(id, term, 1, 0);
        self.trace(|| format!("{id} appends {membership:?}"));
        let entry = (self.machine(id).log.last(), entries[0].id);
        self.members.by_entry.insert(entry, membership.clone());
        let now_us = self.now_us;
        let machine = self.machine(id);
        let core = machine.core.as_mut().expect("it leads");
        let now = now_us + machine.clock_offset_us;
        let placed = core.append_membership(now, membership, 0, &machine.log);
        assert_eq!(placed.last, machine.log.last(), "the place of the entry");
        machine.disk.push(placed.write, Write::Entries(entries));
        self.carry_out(id, 0, &[]);
    }

    /// Whether every node that was removed knows it, or can ask no member.
    pub(super) fn removed_know(&self) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        let (_, members) = self.members.after(&self.machines[leader as usize - 1].log);
        let asks_members = |machine: &Machine| {
            let core = machine.core.as_ref().filter(|core| core.may_campaign());
            let is_asked = |id: u64| id != machine.id && members.has(id);
            let (_, known) = self.members.after(&machine.log);
            let mut known = known.members().filter(|id| known.is_voter(*id));
            !members.has(machine.id) && core.is_some() && known.any(is_asked)
        };
        let is_over = !members.is_joint() || !self.rules.has_changes;
        is_over && !self.machines.iter().any(asks_members)
    }
}
