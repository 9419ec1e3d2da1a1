//! The operators' actions on the groups, and the checks of their outcome.
//!
//! An operator asks for nothing that cannot end: of the voters after each step, a majority has an
//! intact disk. Otherwise the group would have to wait for nodes that never return
//! (`Node::change_members`).

use crate::error::{ChangeError, TransferError};
use crate::request::token::Reply;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::node::SimNode;
use crate::sim::node::task::Task;
use crate::sim::nodes::Replica;
use crate::sim::operator::{ACTIONS, Action, Asked, Edit, Goal, Mailbox, Operator, Request};
use crate::sim::world::{World, trace};
use crate::status::Role;
use crate::types::{Index, Member, NewLeader, NodeId};

/// The next step of an operator.
impl World<'_> {
    pub(crate) fn on_operator_time(&mut self, group: usize) -> CheckResult {
        self.take_answer(group)?;
        let election_us = self.plan.config.group.election_timeout.as_micros() as u64;
        let now_us = self.now_us;
        let operator = self.operator(group);
        if operator.has_finished() {
            operator.next_us = u64::MAX;
            return Ok(());
        }
        let is_busy =
            operator.edit.is_some() || operator.request.is_some() || operator.survivor.is_some();
        let pause_us = if is_busy {
            election_us / 2
        } else {
            operator.interval_us
        };
        operator.next_us = now_us + operator.rng.around(pause_us);
        if operator.request.is_some() {
            return Ok(());
        }
        if let Some(survivor) = operator.survivor {
            return self.continue_reset(group, survivor);
        }
        if operator.edit.is_none() {
            let (action, _) = operator.rng.pick(&ACTIONS);
            self.begin(group, action)?;
        }
        self.continue_edit(group)
    }

    pub(super) fn operator(&mut self, group: usize) -> &mut Operator {
        let operator = self.groups[group].operator.as_mut();
        operator.expect("the group has an operator")
    }

    /// Begins an action, if it is possible now.
    fn begin(&mut self, group: usize, action: Action) -> CheckResult {
        let goals = match action {
            Action::Transfer => {
                self.transfer_leadership(group);
                return Ok(());
            }
            Action::Reset => return self.lose_majority(group),
            Action::Renew => self.renew_former_member(group)?,
            Action::Add
            | Action::Promote
            | Action::Demote
            | Action::Remove
            | Action::Replace
            | Action::Several
            | Action::Move
            | Action::Prioritize => self.draw_goals(group, action),
        };
        let operator = self.operator(group);
        operator.edit = goals.map(|goals| Edit {
            action,
            goals,
            attempts: operator.rng.between(1, 40),
        });
        Ok(())
    }

    fn draw_goals(&mut self, group: usize, action: Action) -> Option<Vec<(NodeId, Goal)>> {
        let state = &self.groups[group];
        let members = state.raft.members.committed(&state.raft.leadership).1;
        let all: Vec<NodeId> = members.members().collect();
        let voters = members.voters.clone();
        let learners = members.learners.clone();
        let ids = (1..=self.hosts.len() as u32).map(NodeId);
        let outside = ids.filter(|id| !all.contains(id) && self.is_intact(group, *id));
        let outside: Vec<NodeId> = outside.collect();
        let lost: Vec<NodeId> = all
            .iter()
            .copied()
            .filter(|id| !self.is_intact(group, *id))
            .collect();
        let leader = self.newest_leader(group).map(Replica::id);
        let rng = &mut self.operator(group).rng;
        let mut pick = |of: &[NodeId]| (!of.is_empty()).then(|| rng.pick(of));
        let goals = match action {
            Action::Add => vec![(pick(&outside)?, Goal::Learns)],
            Action::Promote => vec![(pick(&learners)?, Goal::Votes)],
            Action::Demote => vec![(pick(&voters)?, Goal::Learns)],
            Action::Remove => {
                let leader = leader.filter(|_| rng.chance(300_000));
                vec![(leader.unwrap_or_else(|| rng.pick(&all)), Goal::Leaves)]
            }
            Action::Replace => {
                let new = pick(&outside)?;
                let gone = pick(&lost).or_else(|| pick(&all))?;
                vec![(gone, Goal::Leaves), (new, Goal::Votes)]
            }
            Action::Several => {
                let nodes = [all, outside].concat();
                let goal = |rng: &mut crate::sim::rng::Rng| {
                    let id = rng.pick(&nodes);
                    let goals = [Goal::Votes, Goal::Votes, Goal::Learns, Goal::Leaves];
                    (id, goals[rng.below(4) as usize].clone())
                };
                let mut goals = vec![goal(rng), goal(rng), goal(rng)];
                goals.sort_by_key(|(id, _)| *id);
                goals.dedup_by_key(|(id, _)| *id);
                goals
            }
            Action::Move => {
                let id = pick(&all)?;
                vec![(id, Goal::IsAt(format!("moved-{}:{id}", rng.below(100))))]
            }
            Action::Prioritize => {
                let mut goal = |id: &NodeId| (*id, Goal::HasPriority(rng.pick(&[0, 40, 100])));
                all.iter().map(&mut goal).collect()
            }
            Action::Transfer | Action::Renew | Action::Reset => return None,
        };
        Some(goals)
    }

    /// Sends the next list of the operator's edit to a node, mostly to the leader.
    fn continue_edit(&mut self, group: usize) -> CheckResult {
        let count = self.hosts.len() as u64;
        let leader = self.newest_leader(group);
        let operator = self.operator(group);
        let Some(edit) = operator.edit.clone() else {
            return Ok(());
        };
        let host = operator.rng.below(count) as usize;
        let leader = leader.filter(|_| operator.rng.chance(900_000));
        let at = leader.unwrap_or(Replica { group, host });
        if !self.runs(at) {
            return Ok(());
        }
        let process = self.nodes[at].running();
        let members = process.node.members();
        if members.list.is_empty() || members.changing {
            return Ok(()); // The node is no member yet, or a change is in progress.
        }
        let Some(next) = edit.next_list(&members.list) else {
            return if leader == Some(at) {
                self.finish_edit(group, &edit)
            } else {
                // It may not know the latest members.
                Ok(())
            };
        };
        if edit.attempts == 0 || !self.may_become(group, &next) {
            self.operator(group).edit = None;
            return Ok(());
        }
        self.start_new_members(group, &next);
        let operator = self.operator(group);
        let expected = match operator.rng.below(12) {
            0 => members.index.saturating_sub(operator.rng.between(1, 5)),
            1 => members.index + operator.rng.between(1, 5),
            _ => members.index,
        };
        operator.edit = Some(Edit {
            attempts: edit.attempts - 1,
            ..edit
        });
        self.send_change(at, next, expected);
        Ok(())
    }

    fn send_change(&mut self, at: Replica, target: Vec<Member>, expected: u64) {
        trace!(self, at => "is asked for the members {target:?} after those of entry {expected}");
        let process = self.nodes[at].running();
        let pending = match process.node.change_members(&target, expected) {
            Ok(pending) => pending,
            Err(error) => return self.counts.add(name(&error)),
        };
        let voters = target.iter().filter(|member| member.votes);
        let voters = voters.map(|member| member.id).collect();
        let operator = self.operator(at.group);
        operator.sent.push((expected, voters));
        let asked = Asked::Members {
            expected,
            target,
            answer: Mailbox::of(pending),
        };
        self.has_asked(at, asked);
    }

    pub(super) fn has_asked(&mut self, at: Replica, asked: Asked) {
        let host = at.host;
        self.operator(at.group).request = Some(Request { host, asked });
        self.schedule(at, Task::Consensus.bit());
    }

    /// Asks the leader to let another node lead: any, or a certain one, which may be down or no
    /// voter.
    fn transfer_leadership(&mut self, group: usize) {
        let count = self.hosts.len() as u64;
        let Some(at) = self.newest_leader(group).filter(|at| self.runs(*at)) else {
            return;
        };
        let rng = &mut self.operator(group).rng;
        let to = NodeId(1 + rng.below(count) as u32);
        let to = (to != at.id() && rng.chance(600_000)).then_some(to);
        trace!(self, at => "is asked to transfer its leadership to {to:?}");
        let process = self.nodes[at].running();
        match process.node.transfer_leadership(to) {
            Ok(pending) => {
                let answer = Mailbox::of(pending);
                self.has_asked(at, Asked::Leader { answer });
            }
            Err(error) => self.counts.add(transfer_name(&error)),
        }
    }

    /// The members are as the operator wanted them.
    fn finish_edit(&mut self, group: usize, edit: &Edit) -> CheckResult {
        self.operator(group).edit = None;
        let name = ACTIONS.iter().find(|(action, _)| *action == edit.action);
        self.counts.add(name.map_or("operator", |(_, name)| *name));
        let removed = edit.goals.iter().filter(|(_, goal)| *goal == Goal::Leaves);
        for id in removed.map(|(id, _)| *id) {
            let is_gone = !self.groups[group].may_be_member(id);
            if is_gone && self.operator(group).rng.chance(200_000) {
                let at = Replica::of(group, id);
                trace!(self, at => "is shut down for good");
                self.counts.add("path: removed node shut down for good");
                self.nodes[at].retired = true;
                self.end_node(at)?;
            }
        }
        Ok(())
    }

    /// Gives a former member an empty directory, and asks that it join again.
    fn renew_former_member(
        &mut self,
        group: usize,
    ) -> Result<Option<Vec<(NodeId, Goal)>>, Violation> {
        let is_former = |at: Replica, node: &SimNode| {
            let may_bootstrap = !self.groups[group].raft.members.were_reset()
                && self.plan.initial_members > at.host
                && !self.may_lose_initial_member(at);
            node.starts > 0 && !self.groups[group].may_be_member(at.id()) && !may_bootstrap
        };
        let former: Vec<Replica> = self
            .nodes
            .of_group(group)
            .enumerate()
            .map(|(host, node)| (Replica { group, host }, node))
            .filter(|(at, node)| is_former(*at, node))
            .map(|(at, _)| at)
            .collect();
        let rng = &mut self.operator(group).rng;
        if former.is_empty() {
            return Ok(None);
        }
        let (at, votes) = (rng.pick(&former), rng.chance(700_000));
        self.renew(at)?;
        let goal = if votes { Goal::Votes } else { Goal::Learns };
        Ok(Some(vec![(at.id(), goal)]))
    }

    /// Whether the operator may ask for these members.
    fn may_become(&self, group: usize, next: &[Member]) -> bool {
        let id = |member: &Member| member.id;
        let is_intact = |member: &&Member| self.is_intact(group, id(member));
        let voters = || next.iter().filter(|member| member.votes);
        2 * voters().filter(is_intact).count() > voters().count()
    }

    fn start_new_members(&mut self, group: usize, list: &[Member]) {
        let election_us = self.plan.config.group.election_timeout.as_micros() as u64;
        for member in list {
            let at = Replica::of(group, member.id);
            if self.nodes[at].start_us == u64::MAX {
                let in_us = self.operator(group).rng.around(election_us / 2);
                self.nodes[at].start_us = self.now_us + in_us;
            }
        }
    }

    /// Whether the node has an intact disk, and is started again if it is down.
    pub(super) fn is_intact(&self, group: usize, id: NodeId) -> bool {
        let node = &self.nodes[Replica::of(group, id)];
        node.damaged.is_none() && !node.retired && !node.is_left_behind && !node.awaits_operator
    }

    fn newest_leader(&self, group: usize) -> Option<Replica> {
        let nodes = self.nodes.of_group(group).enumerate();
        let leaders = nodes.filter(|(_, node)| node.seen.role.0 == Role::Leader);
        let newest = leaders.max_by_key(|(_, node)| node.seen.role.1);
        newest.map(|(host, _)| Replica { group, host })
    }
}

/// The outcome.
impl World<'_> {
    /// Takes the answer to the operator's request, if it has arrived.
    pub(crate) fn take_answer(&mut self, group: usize) -> CheckResult {
        let Some(operator) = &mut self.groups[group].operator else {
            return Ok(());
        };
        let Some(request) = operator.request.take() else {
            return Ok(());
        };
        match &request.asked {
            Asked::Members {
                expected,
                target,
                answer,
            } => {
                if let Some(outcome) = answer.take() {
                    trace!(self, "the operator of group {} gets {outcome:?}", group + 1);
                    return self.on_changed(group, (*expected, target), outcome);
                }
            }
            Asked::Leader { answer } => {
                if let Some(outcome) = answer.take() {
                    trace!(self, "the operator of group {} gets {outcome:?}", group + 1);
                    return self.on_transferred(group, outcome);
                }
            }
            Asked::Reset { answer } => {
                if let Some(outcome) = answer.take() {
                    trace!(self, "the operator of group {} gets {outcome:?}", group + 1);
                    self.on_reset(outcome);
                    return Ok(());
                }
            }
        }
        self.operator(group).request = Some(request);
        Ok(())
    }

    fn on_changed(
        &mut self,
        group: usize,
        (expected, target): (Index, &[Member]),
        outcome: Result<Reply, ChangeError>,
    ) -> CheckResult {
        let error = match outcome {
            Ok(reply) => {
                self.counts.add("change: done");
                return self.check_changed(group, (expected, target), reply.index);
            }
            Err(error) => error,
        };
        self.counts.add(name(&error));
        match error {
            ChangeError::Outdated { current } if current == expected => violation(
                "only outdated expectations are refused",
                format!("entry {current} was expected"),
            ),
            ChangeError::Invalid(problem) => violation("the operator's lists are valid", problem),
            ChangeError::TakenBack | ChangeError::Unknown | ChangeError::WouldDeadlock => Ok(()),
            _ => {
                self.operator(group).sent.pop(); // Nothing has changed, and nothing will.
                Ok(())
            }
        }
    }

    /// Another node leads after a transfer that has succeeded.
    fn on_transferred(
        &mut self,
        group: usize,
        outcome: Result<NewLeader, TransferError>,
    ) -> CheckResult {
        let leader = match outcome {
            Ok(leader) => leader,
            Err(error) => {
                self.counts.add(transfer_name(&error));
                return Ok(());
            }
        };
        self.counts.add("operator: leadership transferred");
        let right = self.groups[group].raft.leadership.leader_of(leader.term);
        if right.is_some_and(|host| host as u32 + 1 == leader.id.0) {
            return Ok(());
        }
        violation(
            "a transfer names the new leader",
            format!("{leader:?}, but host {right:?} leads that term"),
        )
    }

    /// A change that has succeeded is committed, and has replaced the members that the operator had
    /// read.
    fn check_changed(
        &self,
        group: usize,
        (expected, target): (Index, &[Member]),
        index: u64,
    ) -> CheckResult {
        let group = &self.groups[group];
        let (members, leadership) = (&group.raft.members, &group.raft.leadership);
        let stored = members.of_committed(leadership, index);
        let found = stored.map(|stored| {
            let stored = stored.members().iter();
            let of = |one: &storage::Member| {
                let member = if one.voter {
                    Member::voter
                } else {
                    Member::learner
                };
                let mut member = member(one.id, one.address.as_str());
                member.priority = one.priority;
                (!one.outgoing).then_some(member)
            };
            stored.map(of).collect::<Option<Vec<_>>>()
        });
        let mut target = target.to_vec();
        target.sort_by_key(|member| member.id);
        let replaced = stored.map(|_| members.replaced_by(leadership, index));
        let found = found.flatten();
        if found.as_ref() == Some(&target) && replaced == Some(expected) {
            return Ok(());
        }
        violation(
            "a successful change is committed",
            format!(
                "{target:?} in place of the members of {expected} has succeeded at {index}, where {found:?} replaces {replaced:?}"
            ),
        )
    }

    /// Whether a node owes the operator an answer.
    pub(crate) fn has_open_operation(&self, at: Replica) -> bool {
        let operator = self.groups[at.group].operator.as_ref();
        let request = operator.and_then(|operator| operator.request.as_ref());
        request.is_some_and(|request| request.host == at.host)
    }

    /// The process of a node ends. The operator gets no answer that it does not have yet.
    pub(crate) fn operator_loses_node(&mut self, at: Replica) {
        let operator = self.groups[at.group].operator.as_mut();
        let survivor = operator.and_then(|operator| operator.survivor.as_mut());
        if let Some(survivor) = survivor.filter(|survivor| survivor.host == at.host) {
            survivor.is_resetting = false;
        }
        if self.has_open_operation(at) {
            self.operator(at.group).request = None;
            self.counts
                .add("operator: no answer from a node that ended");
        }
    }
}

fn name(error: &ChangeError) -> &'static str {
    match error {
        ChangeError::NotLeader { .. } => "change: not the leader",
        ChangeError::InProgress => "change: another one in progress",
        ChangeError::Outdated { .. } => "change: outdated",
        ChangeError::Invalid(_) | ChangeError::TooOld { .. } => "change: invalid",
        ChangeError::NotCaughtUp { .. } => "change: node has not caught up",
        ChangeError::TakenBack => "change: taken back",
        ChangeError::Unknown | ChangeError::WouldDeadlock => "change: unknown",
        ChangeError::Busy => "change: busy",
        ChangeError::Stopped => "change: stopped",
        ChangeError::NothingToTakeBack => "change: nothing to take back",
    }
}

fn transfer_name(error: &TransferError) -> &'static str {
    match error {
        TransferError::NotLeader { .. } => "transfer: not the leader",
        TransferError::InProgress => "transfer: another change in progress",
        TransferError::NotVoter { .. } => "transfer: node does not vote",
        TransferError::Stalled { .. } => "transfer: node is stalled",
        TransferError::Unreachable { .. } => "transfer: node does not answer",
        TransferError::NotElected => "transfer: no other node elected",
        TransferError::Unknown | TransferError::WouldDeadlock => "transfer: unknown",
        TransferError::Busy => "transfer: busy",
        TransferError::Stopped => "transfer: stopped",
    }
}
