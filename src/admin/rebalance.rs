//! Balances the leaders of a cluster once, for an operator. `planner.rs` chooses the moves, and
//! this file requests a leadership transfer for each.

use std::collections::BTreeMap;
use std::thread;

use crate::admin::hosts::{AdminError, Hosts, Survey};
use crate::admin::message::{Answer, Command};
use crate::admin::planner::{APPLY_LAG, Attempt, Placement, Plan, candidates};
use crate::admin::report::GroupReport;
use crate::types::{Member, NodeId};

/// The outcome of [`Hosts::rebalance`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rebalanced {
    /// The new leaders, by group.
    pub moved: BTreeMap<u32, u32>,
    /// The groups that should still move, each with the reason why it has not moved. Empty if the
    /// leaders are spread evenly over the members that answer.
    pub stuck: BTreeMap<u32, String>,
    /// A leadership transfer was requested, and has not succeeded.
    #[doc(hidden)]
    pub has_failed_transfer: bool,
}

impl Hosts {
    /// Balances the leaders: moves leaderships from the nodes that lead the most groups to ready
    /// members that lead fewer, by the rules of
    /// [`Host::spread_leaders`](crate::Host::spread_leaders). Unlike that method, it compares the
    /// nodes over all groups, and also moves a leader that a caller has chosen. Blocks meanwhile.
    ///
    /// # Errors
    /// As [`survey`](Hosts::survey). A group that cannot move is not an error, and holds back no
    /// other group.
    pub fn rebalance(&mut self) -> Result<Rebalanced, AdminError> {
        let survey = self.survey(false)?;
        Ok(self.rebalance_from(&survey))
    }

    /// Like [`rebalance`](Hosts::rebalance), with a survey that these hosts have just made.
    #[doc(hidden)]
    pub fn rebalance_from(&mut self, survey: &Survey) -> Rebalanced {
        let (mut plan, mut applied) = (Plan::default(), BTreeMap::new());
        let groups = survey.by_group();
        for (leader, report) in groups.iter().filter_map(|(group, it)| it.leader(*group)) {
            plan.groups.push(placement(NodeId(leader), report));
            applied.insert(report.group, report.applied);
        }
        // Give the followers time to apply what their leaders had applied in the survey.
        thread::sleep(APPLY_LAG);
        let (mut unhindered, mut outcome) = (plan.clone(), Rebalanced::default());
        let mut reasons = BTreeMap::new();
        plan.run(
            |it, to| match self.move_leader(it, to.0, applied[&it.group]) {
                Ok(()) => {
                    outcome.moved.insert(it.group, to.0);
                    Attempt::Moved
                }
                Err((attempt, why)) => {
                    outcome.has_failed_transfer |= matches!(attempt, Attempt::Failed);
                    reasons.insert(it.group, why);
                    attempt
                }
            },
        );
        // A group is stuck if its attempt has failed, and its move would still be useful with the
        // final leaders and the original targets.
        for (group, now) in unhindered.groups.iter_mut().zip(&plan.groups) {
            debug_assert_eq!(group.group, now.group, "a plan keeps its order");
            group.leader = now.leader;
        }
        let left = unhindered
            .moves()
            .into_iter()
            .map(|(at, _)| plan.groups[at].group);
        outcome.stuck = left
            .filter_map(|group| reasons.remove_entry(&group))
            .collect();
        outcome
    }

    /// Transfers the group's leadership to node `to`, if that node is healthy and has applied
    /// `index`.
    fn move_leader(
        &mut self,
        placement: &Placement,
        to: u32,
        index: u64,
    ) -> Result<(), (Attempt, String)> {
        let hindrance = match self.report(to, placement.group) {
            None => Some("does not answer"),
            Some(own) if own.snapshot.installing.is_some() => Some("is installing a snapshot"),
            Some(own) if own.healing => Some("is fetching lost data"),
            Some(own) if own.is_host_slow => Some("is much slower than the other hosts"),
            Some(own) if own.applied >= index && own.stall().is_some() => Some("is stalled"),
            Some(own) => (own.applied < index).then_some("has not applied the log yet"),
        };
        if let Some(hindrance) = hindrance {
            return Err((Attempt::NotReady, format!("node {to} {hindrance}")));
        }
        let command = Command::TransferLeadership { to: Some(to) };
        let why = match self.ask(placement.leader.0, placement.group, command) {
            Ok(Answer::Done { leader, .. }) if leader == Some(to) => return Ok(()),
            Ok(Answer::TryAgain { why } | Answer::Refused { why } | Answer::Unknown { why }) => why,
            Ok(_) => "another node was elected".into(),
            Err(error) => error.to_string(),
        };
        Err((Attempt::Failed, why))
    }
}

/// Describes a group for the planner. Its targets are the candidates that answer the leader.
fn placement(leader: NodeId, report: &GroupReport) -> Placement {
    let members: Vec<Member> = report.members.list.iter().map(Member::from).collect();
    let mut targets = candidates(&members);
    targets.retain(|id| *id == leader || report.peers.iter().any(|it| it.id == id.0 && it.active));
    Placement {
        group: report.group,
        leader,
        targets,
    }
}
