//! Checks quiescent groups: nothing polls them, and no follower waits for a leader that is gone.

use crate::raft::Role;
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::nodes::Replica;
use crate::sim::world::World;
use crate::types::NodeId;

/// For how many election timeouts a follower may stay quiescent although its leader is gone.
const ORPHAN_TIMEOUTS: u64 = 12;

impl World<'_> {
    /// Counts how often groups quiesce, and checks that a node has no timer then.
    pub(crate) fn check_quiescence(&mut self, at: Replica) -> CheckResult {
        let election_us = self.plan.config.group.election_timeout.as_micros() as u64;
        let process = self.nodes[at].running_mut();
        let core = process.stages.consensus.core();
        let is_quiescent = core.is_quiescent();
        if is_quiescent == std::mem::replace(&mut process.quiescence.is_quiescent, is_quiescent) {
            return Ok(());
        }
        let (role, leader) = (core.role(), core.leader());
        let due_us = process.stages.consensus.deadline_us();
        let now_us = process.clock.now_us();
        match (is_quiescent, role) {
            (true, Role::Leader) => self.counts.add("path: group at rest"),
            (false, Role::Leader) => self.counts.add("path: group awake again"),
            (false, _) if leader.is_none() => self.counts.add("path: leader lost at rest"),
            _ => {}
        }
        let needs_leader = is_quiescent && leader.is_none();
        if needs_leader || is_quiescent && role == Role::Leader && due_us < now_us + 2 * election_us
        {
            let facts = format!(
                "node {} is quiescent, with leader {leader:?} and a timer in {} us",
                at.id(),
                due_us.saturating_sub(now_us)
            );
            return violation("a group at rest costs nothing", facts);
        }
        Ok(())
    }

    /// Checks that quiescent followers notice when their leader leads no more. Called now and then.
    pub(crate) fn check_quiescent_followers(&mut self) -> CheckResult {
        let election_us = self.plan.config.group.election_timeout.as_micros() as u64;
        let conditions = &self.plan.conditions;
        if conditions.loss_ppm > 0 {
            return Ok(()); // The message that would wake it may be lost, until the rest is over.
        }
        let limit_us = conditions.stall_us + ORPHAN_TIMEOUTS * election_us;
        for host in 0..self.hosts.len() {
            for at in self.nodes.replicas(host) {
                let orphaned = self.orphaned_with(at);
                let now_us = self.now_us;
                let Some(process) = &mut self.nodes[at].process else {
                    continue;
                };
                let before = process.quiescence.orphaned;
                let since_us = before.filter(|it| Some((it.0, it.1)) == orphaned);
                let since_us = since_us.map_or(now_us, |it| it.2);
                process.quiescence.orphaned =
                    orphaned.map(|(leader, term)| (leader, term, since_us));
                if now_us > since_us + limit_us {
                    let facts = format!(
                        "node {} of group {} is quiescent with {orphaned:?}, which ended {} us ago",
                        at.id(),
                        at.group,
                        now_us - since_us
                    );
                    return violation("no follower is quiescent without a leader", facts);
                }
            }
        }
        Ok(())
    }

    /// The leader and the term with which a follower is quiescent, if that node does not lead that
    /// term any more.
    fn orphaned_with(&self, at: Replica) -> Option<(NodeId, u64)> {
        let process = self.nodes[at].process.as_ref()?;
        let core = process.core();
        let is_follower = core.is_quiescent() && !core.is_leader();
        if !is_follower || !self.runs(at) || self.hosts[at.host].stalled.is_some() {
            return None;
        }
        let (leader, term) = (core.leader()?, core.term());
        let other = self.nodes[Replica::of(at.group, leader)].process.as_ref();
        let leads = other.is_some_and(|other| {
            let core = other.stages.consensus.core();
            core.is_leader() && core.term() == term
        });
        (!leads).then_some((leader, term))
    }
}
