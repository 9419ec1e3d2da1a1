//! Checks the members that nodes write and go by.

use crate::flow::members::Own;
use crate::raft::{Id, Membership};
use crate::sim::invariants::members::{ChangeKind, is_same};
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::nodes::Replica;
use crate::sim::plan::FaultKind;
use crate::sim::world::World;
use crate::status::Role;

impl World<'_> {
    /// Checks the members that a node has written, and that its core knows the same ones.
    /// `replaced`: a snapshot has replaced the log.
    pub(crate) fn check_members(&mut self, at: Replica, replaced: bool) -> CheckResult {
        self.check_new_members(at)?;
        let node = &mut self.nodes[at];
        let members = &self.groups[at.group].members;
        let last = node.model.last();
        let (index, right) = members.in_force(&node.model, last);
        let before = std::mem::replace(&mut node.members_index, index);
        if index < before {
            self.counts.add("path: uncommitted members truncated");
        }
        if index > before && replaced {
            self.counts.add("path: snapshot brought other members");
        }
        let right = right.clone();
        self.aim_at_gap(at, index, index > before);
        let (node, members) = (&mut self.nodes[at], &self.groups[at.group].members);
        let process = node.process.as_mut().expect("it runs");
        let core = process.stages.consensus.core();
        let is_behind = core.last_index() != last;
        // A node that joined does not know the members that founded the group.
        let (found_at, found) = core.membership();
        // In the log of a node without its directory, its id may mean the earlier one.
        let announced = process.stages.network.announcement();
        let own = Own {
            id: at.id(),
            incarnation: announced.incarnation,
            has_joined: announced.has_joined,
        };
        let term = node.model.term(index);
        let stored = term.and_then(|term| members.of_entry(index, term));
        let right = &stored.map_or(right, |stored| own.ids_of(stored));
        let agrees = found_at == index && (index == 0 || is_same(found, right));
        if agrees || is_behind || process.stages.append.has_entries() {
            return Ok(());
        }
        let found = process.stages.consensus.core().membership();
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
        let process = node.process.as_ref().expect("it runs");
        let durable = process.stages.append.log().durable();
        if durable < index && index <= node.machine_disk.applied() {
            self.faults.aim_power_cut(at);
        } else if is_new && self.faults.rng.chance(200_000) {
            self.hosts[at.host].slow_until_us = self.now_us + self.plan.fault_duration_us;
        }
    }

    /// Checks members that a leader has written.
    pub(super) fn check_new_members(&mut self, at: Replica) -> CheckResult {
        let new = self.groups[at.group].registry.take_new_members();
        for (term, stored) in new {
            let group = &mut self.groups[at.group];
            let entry = group.members.learn(term, stored);
            group.reference.lock().expect_skipped();
            let (members, log) = (&group.members, &self.nodes[at].model);
            let kind = members.check_change(log, &group.leadership, entry)?;
            let (_, before) = members.in_force(log, entry.0 - 1);
            let (_, now) = members.in_force(log, entry.0);
            let mut added = now.members().filter(|id| !before.has(*id));
            if added.any(|id| self.nodes[Replica::of(at.group, id.0)].model.last() > 0) {
                self.counts.add("path: removed node returned");
            }
            self.counts.add(match kind {
                ChangeKind::WithoutVoters => "path: members changed without the voters",
                ChangeKind::Begun => "path: joint members appended",
                ChangeKind::Finished { by_later: true } => {
                    "path: change finished by a later leader"
                }
                ChangeKind::Finished { .. } if !now.has(Id(at.id())) => {
                    "path: leader removed itself"
                }
                ChangeKind::Finished { .. } => "path: change finished",
                ChangeKind::TakenBack => "path: change taken back",
                ChangeKind::Reset => "path: only member appended",
            });
        }
        Ok(())
    }

    /// Only a voter campaigns: of the members in force, or of any since the last ones that it knows
    /// to be committed.
    pub(crate) fn check_may_campaign(&mut self, at: Replica, role: Role) -> CheckResult {
        let group = &self.groups[at.group];
        if group.operator.is_none() || !matches!(role, Role::Candidate | Role::Leader) {
            return Ok(());
        }
        let node = &mut self.nodes[at];
        let process = node.process.as_mut().expect("it runs");
        let has_more = process.stages.append.has_entries();
        let in_force = process.stages.consensus.core().membership().1;
        if role == Role::Leader && !in_force.is_voter(Id(at.id())) {
            self.counts.add("path: leaving node elected");
        }
        let known = group.members.since(&node.model, process.committed);
        let mut known = known.chain([in_force]);
        if has_more || known.any(|members: &Membership| members.is_voter(Id(at.id()))) {
            return Ok(());
        }
        violation(
            "only voters campaign",
            format!(
                "node {} is {role}, but votes in no members that it knows",
                at.id()
            ),
        )
    }
}
