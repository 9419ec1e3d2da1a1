//! Checks the members that nodes write and go by.

use crate::life_cycle::members::Own;
use crate::sim::invariants::members::{ChangeKind, EntryId, is_same};
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::nodes::Replica;
use crate::sim::plan::FaultKind;
use crate::sim::world::World;

impl World<'_> {
    /// Checks that the core of a node knows the members that the node has written.
    /// `replaced`: a snapshot has replaced the log.
    pub(crate) fn check_members(&mut self, at: Replica, replaced: bool) -> CheckResult {
        let node = &mut self.nodes[at];
        let members = &self.groups[at.group].raft.members;
        let last = node.seen.log.last();
        let (index, right) = members.effective(&node.seen.log, last);
        let before = std::mem::replace(&mut node.members_index, index);
        if index < before {
            self.counts.add("path: uncommitted members truncated");
        }
        if index > before && replaced {
            self.counts.add("path: snapshot brought other members");
        }
        let right = right.clone();
        self.aim_at_gap(at, index, index > before);
        let (node, members) = (&mut self.nodes[at], &self.groups[at.group].raft.members);
        let process = node.process.as_mut().expect("it runs");
        let core = process.core();
        let is_behind = core.last_index() != last;
        // A node that joined does not know the members that bootstrapped the group.
        let (found_at, found) = core.membership();
        // In the log of a node without its directory, its id may mean the earlier one.
        let announced = process.stages.network.announcement();
        let own = Own {
            id: at.id(),
            incarnation: announced.incarnation,
            has_joined: announced.has_joined,
        };
        let term = node.seen.log.term(index);
        let stored = term.and_then(|term| members.of_entry(index, term));
        let right = &stored.map_or(right, |stored| own.ids_of(stored));
        let agrees = found_at == index && (index == 0 || is_same(found, right));
        if agrees || is_behind || process.stages.append.has_entries() {
            return Ok(());
        }
        let found = process.core().membership();
        violation(
            "members are those of the log",
            format!(
                "node {} goes by {found:?}, but its log has {right:?} at {index}",
                at.id()
            ),
        )
    }

    /// Opens a gap between a state on disk and its log, with the members of entry `index` in it:
    /// slows the disk when the entry `is_new`, and cuts the power when the state has it and the
    /// disk has not. Random faults seldom hit that moment.
    fn aim_at_gap(&mut self, at: Replica, index: u64, is_new: bool) {
        let (node, workload) = (&self.nodes[at], &self.groups[at.group].workload);
        let is_on_disk = workload.own_disk || workload.has_checkpoints;
        if !is_on_disk || self.fault_free || !self.plan.faults.contains(&FaultKind::PowerCut) {
            return;
        }
        let process = node.running();
        let durable = process.stages.append.log().durable();
        if durable < index && index <= node.machine_disk.applied() {
            self.faults.aim_power_cut(at);
        } else if is_new && self.faults.rng.chance(200_000) {
            self.hosts[at.host].slow_until_us = self.now_us + self.plan.fault_duration_us;
        }
    }

    /// Counts the changes of the members that a leader has written.
    pub(super) fn on_new_members(&mut self, at: Replica, changes: &[(EntryId, ChangeKind)]) {
        let group = &self.groups[at.group];
        let (members, log) = (&group.raft.members, &self.nodes[at].seen.log);
        for (entry, kind) in changes {
            group.reference.lock().expect_skipped();
            let (_, before) = members.effective(log, entry.0 - 1);
            let (_, now) = members.effective(log, entry.0);
            let mut added = now.members().filter(|id| !before.has(*id));
            if added.any(|id| self.nodes[Replica::of(at.group, id)].seen.log.last() > 0) {
                self.counts.add("path: removed node returned");
            }
            self.counts.add(match kind {
                ChangeKind::WithoutVoters => "path: members changed without the voters",
                ChangeKind::Begun => "path: joint members appended",
                ChangeKind::Finished { by_later: true } => {
                    "path: change finished by a later leader"
                }
                ChangeKind::Finished { .. } if !now.has(at.id()) => "path: leader removed itself",
                ChangeKind::Finished { .. } => "path: change finished",
                ChangeKind::TakenBack => "path: change taken back",
                ChangeKind::Reset => "path: only member appended",
            });
        }
    }
}
