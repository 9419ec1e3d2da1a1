//! The fault-free phase at the end: the cluster must complete all work within a known time.
//!
//! Members with an intact disk have to take part. Wiped nodes are refused, and a node that rejoins
//! with an empty directory must be able to return only if the members were never changed
//! (`docs/operating.md`).
//!
//! By the manual, three states need an operator. A node in one of them is *stranded*:
//!
//! | state | the operator's repair |
//! |---|---|
//! | a new group waits for all initial members, and one of them was wiped | starts that node with `--rejoin` |
//! | after a reset, a node with an empty log has met a former member that still runs | stops the former member |
//! | after a reset, a node without a client's command has yielded to a former member's data | stops the former members, and resumes the node |
//!
//! In three of four seeds, an operator makes these *final repairs* after half of the time, and the
//! whole group has to recover then. A repair restarts a host, which could hide a bug. So the fourth
//! seed gets no repair. There the stranded nodes count as lost after half of the time, and all
//! other nodes and groups have to recover by themselves. For example, if the learner C is stranded,
//! the voters A and B still have to serve. Only a group without a remaining majority need not
//! serve. Any group with a stranded node counts as exempt from [`RECOVERS_ALONE`].

use storage::ExclusionCause;
use storage::inspect::{ReadOnly, inspect_in};

use crate::raft::Membership;
use crate::sim::invariants::members::is_same;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::node::task::ALL_TASKS;
use crate::sim::node::{Damage, SimNode};
use crate::sim::nodes::Replica;
use crate::sim::operator;
use crate::sim::world::restart::ProcessEnd;
use crate::sim::world::{World, trace};
use crate::status::Role;
use crate::types::NodeId;

/// The check of liveness in a run without final repairs. Each group is one occasion.
const RECOVERS_ALONE: &str = "a group recovers without an operator";

impl World<'_> {
    /// Requires of each group that a leader exists, old requests end, a new one succeeds, and all
    /// nodes apply the same entries. `most` is the number of polls so far.
    pub(crate) fn check_liveness(&mut self, most: u64) -> CheckResult {
        for group in &mut self.groups {
            group.clients.retire();
            if let Some(operator) = &mut group.operator {
                operator.retire();
            }
        }
        self.end_faults()?;
        let config = &self.plan.config;
        let election_us = config.group.election_timeout.as_micros() as u64;
        let proposal_us = config.group.proposal_timeout.as_micros() as u64;
        let stall_us = self.plan.conditions.stall_us;
        // Clocks may be slow, connections must time out and reopen, and logs must catch up.
        let bound_us = 2 * (stall_us + 30 * election_us + 2 * proposal_us) + 1_000_000;
        let bound_us = bound_us + self.longest_pause_us();
        let from_us = self.now_us;
        let most = most.saturating_add(20_000_000);
        // The last command sent to each group by this check.
        let mut last: Vec<Option<u64>> = vec![None; self.groups.len()];
        loop {
            if !self.run(self.now_us + election_us / 4, most)? {
                return violation("liveness", "not finished after 20 million polls");
            }
            self.check_quiescent_followers()?;
            (0..self.groups.len()).try_for_each(|group| self.take_answer(group))?;
            let is_over = |(group, last): (usize, &Option<u64>)| {
                if self.groups[group].awaits_operator {
                    return self.groups[group].clients.open() == 0;
                }
                last.is_some_and(|op| self.is_done(group, op)) && self.has_converged(group)
            };
            let Some(unfinished) = last.iter().enumerate().position(|one| !is_over(one)) else {
                break;
            };
            if self.now_us > from_us + bound_us {
                let after_us = self.now_us - from_us;
                let progress = self.describe_progress(unfinished, after_us, last[unfinished]);
                return violation("liveness", progress);
            }
            let is_late = self.now_us > from_us + bound_us / 2;
            if is_late && self.plan.has_final_repairs {
                self.resume_after_empty_reset(unfinished)?;
                self.stop_former_member(unfinished)?;
                self.rejoin_wiped_initial_member(unfinished)?;
            } else if is_late {
                self.give_up_stranded_nodes(unfinished)?;
            }
            for (group, last) in last.iter_mut().enumerate() {
                self.push(group, last);
            }
        }
        self.counts
            .add_many("simulated microseconds to settle", self.now_us - from_us);
        for group in (0..self.groups.len()).filter(|_| !self.plan.has_final_repairs) {
            let is_exempt = self.nodes.of_group(group).any(|it| it.awaits_operator);
            self.counts.add_occasion(RECOVERS_ALONE, is_exempt);
        }
        Ok(())
    }

    /// Takes the stranded nodes of a group as lost, and the whole group if it needs these nodes.
    fn give_up_stranded_nodes(&mut self, group: usize) -> CheckResult {
        if let Some(wiped) = self.wiped_initial_member(group) {
            self.nodes[wiped].awaits_operator = true;
            self.groups[group].awaits_operator = true;
        }
        if !self.groups[group].raft.members.were_reset() {
            return Ok(());
        }
        while let Some(at) = self.yielded_node(group)?.or_else(|| self.held_node(group)) {
            trace!(self, at => "awaits an operator");
            self.nodes[at].awaits_operator = true;
            let is_intact = |id| self.is_intact(group, id);
            self.groups[group].awaits_operator = !self.groups[group].all_quorums(None, is_intact);
        }
        Ok(())
    }

    /// The wiped initial member for which a new group waits.
    fn wiped_initial_member(&self, group: usize) -> Option<Replica> {
        let has_begun = self.groups[group].raft.leadership.committed() > 0;
        let wiped = self.find(group, |_, node| node.damaged == Some(Damage::Wiped));
        wiped.filter(|_| !has_begun && self.plan.config.group.found_with_all)
    }

    /// A running node from before a reset.
    fn former_member(&self, group: usize) -> Option<Replica> {
        self.find(group, |_, node| {
            node.is_left_behind && node.process.is_some()
        })
    }

    /// An intact member with an empty log, which a running former member may keep from joining.
    fn held_node(&self, group: usize) -> Option<Replica> {
        self.former_member(group)?;
        self.find(group, |at, node| {
            let is_member = self.members(group).has(at.id());
            is_member && self.is_intact(group, at.id()) && node.joins() && node.seen.log.last() == 0
        })
    }

    /// A node that has yielded to a former member's data. Only a node that was reset empty, or has
    /// joined, may do so, and only while its history has no client's command.
    fn yielded_node(&self, group: usize) -> Result<Option<Replica>, Violation> {
        let operator = self.groups[group].operator.as_ref();
        let was_empty = operator.is_some_and(|it| it.has_reset_empty_node);
        let Some(excluded) = self.find(group, |_, node| {
            let process = node.process.as_ref().filter(|_| !node.is_left_behind);
            process.is_some_and(|it| it.node.status().excluded.is_some())
                && !node.awaits_operator
                && (was_empty || node.joins())
                && has_yielded_as_unwritten(node)
        }) else {
            return Ok(None);
        };
        let committed = self.nodes[excluded].running().node.status().committed;
        if self.groups[group].reference.lock().is_written(committed) {
            let facts = format!("{excluded:?} has a client's command up to entry {committed}");
            violation("only an unwritten group yields", facts)?;
        }
        Ok(Some(excluded))
    }

    /// A new group waits for an initial member that has lost its directory. The operator starts
    /// that node with `--rejoin`, as its log says, and the group has to begin then.
    fn rejoin_wiped_initial_member(&mut self, group: usize) -> CheckResult {
        let Some(wiped) = self.wiped_initial_member(group) else {
            return Ok(());
        };
        self.counts.add("operator: wiped founder rejoined");
        self.restart_at_once(wiped.host)?;
        self.wipe(wiped, true)?;
        // A wipe delays the start like any fault.
        self.restart_at_once(wiped.host)
    }

    /// An empty node that has met a member from before a reset first stays with that one. The
    /// operator stops the former member, as `docs/operating.md` says, and the empty node has to
    /// join then.
    fn stop_former_member(&mut self, group: usize) -> CheckResult {
        let Some(former) = self.held_node(group).and(self.former_member(group)) else {
            return Ok(());
        };
        self.counts
            .add("operator: former member stopped for a node that joins");
        self.nodes[former].retired = true;
        self.restart_at_once(former.host)
    }

    /// A node that was reset before it had the voter records has bootstrapped a new history, which
    /// yields to a former member's data until a client writes. So does a member that has joined
    /// after any reset. The operator stops the former members and resumes the excluded node, as
    /// `docs/operating.md` says, and the group has to serve then.
    fn resume_after_empty_reset(&mut self, group: usize) -> CheckResult {
        let Some(excluded) = self.yielded_node(group)? else {
            return Ok(());
        };
        self.counts.add("operator: resumed after an empty reset");
        while let Some(former) = self.find(group, |_, node| node.is_left_behind && !node.retired) {
            self.nodes[former].retired = true;
            self.restart_at_once(former.host)?;
        }
        self.restart_at_once(excluded.host)?;
        operator::resume(&self.nodes[excluded].disk);
        Ok(())
    }

    /// Kills a host. Its nodes start in the next step, unless they are retired.
    fn restart_at_once(&mut self, host: usize) -> CheckResult {
        self.end_host(host, ProcessEnd::Killed)?;
        for at in self.nodes.replicas(host) {
            let start_us = &mut self.nodes[at].start_us;
            if *start_us != u64::MAX {
                *start_us = self.now_us + 1;
            }
        }
        Ok(())
    }

    /// Sends a group what it still has to answer: open session commands, and then a new command,
    /// `last`.
    fn push(&mut self, group: usize, last: &mut Option<u64>) {
        let clients = &self.groups[group].clients;
        let (open, unresolved) = (clients.open(), clients.unresolved());
        let Some(leader) = self.leader(group).filter(|_| open == 0) else {
            return;
        };
        if unresolved > 0 {
            return self.try_again(leader);
        }
        if last.is_none_or(|op| !self.is_done(group, op)) {
            let process = self.nodes[leader].running();
            let clients = &mut self.groups[group].clients;
            let (op, refused) = clients.send_command(leader.host, process);
            self.schedule(leader, ALL_TASKS);
            if refused.is_none() {
                *last = Some(op);
            }
        }
    }

    /// Retries open session commands on a random member, but not on a wiped one: its peers refuse
    /// it, so each attempt would run into the timeout, and a short window allows only one attempt
    /// at a time.
    fn try_again(&mut self, leader: Replica) {
        let (count, group) = (self.hosts.len(), leader.group);
        let clients = &mut self.groups[group].clients;
        let first = clients.pick_node(count);
        let takes_part = |at: &Replica| {
            let is_wiped = self.nodes[*at].damaged == Some(Damage::Wiped);
            let is_member = self.members(group).has(at.id());
            self.runs(*at) && (is_member && !is_wiped || *at == leader)
        };
        let at = (first..first + count)
            .map(|host| Replica {
                group,
                host: host % count,
            })
            .find(takes_part)
            .expect("the leader qualifies");
        let process = self.nodes[at].running();
        self.groups[group].clients.try_again(at.host, process);
        self.schedule(at, ALL_TASKS);
    }

    fn is_done(&self, group: usize, op: u64) -> bool {
        let group = &self.groups[group];
        !group.clients.is_open(op) && group.reference.lock().index_of(op).is_some()
    }

    /// The committed members of a group.
    fn members(&self, group: usize) -> &Membership {
        let group = &self.groups[group];
        group.raft.members.committed(&group.raft.leadership).1
    }

    /// The members of a group with an intact disk of their own. They must take part; the others
    /// may.
    fn intact(&self, group: usize) -> impl Iterator<Item = &SimNode> {
        let members = self.members(group);
        let nodes = self.nodes.of_group(group).enumerate();
        let nodes = nodes.filter(|(host, _)| members.has(NodeId(*host as u32 + 1)));
        nodes
            .map(|(_, node)| node)
            .filter(|node| !node.retired && node.damaged.is_none() && !node.awaits_operator)
    }

    /// The leader of a group, if all intact nodes agree on it.
    fn leader(&self, group: usize) -> Option<Replica> {
        let leads = |node: &SimNode| node.process.is_some() && node.seen.role.0 == Role::Leader;
        let nodes = self.nodes.of_group(group).enumerate();
        let (host, _) = nodes
            .filter(|(_, node)| leads(node))
            .max_by_key(|(_, node)| node.seen.role.1)?;
        let leader = Replica { group, host };
        let follows = |node: &SimNode| {
            let known = node.process.as_ref().and_then(|own| own.shared.leader());
            known.is_some_and(|known| known == leader.id())
        };
        self.intact(group).all(follows).then_some(leader)
    }

    /// How long priorities may have no effect: after an attempt, and again after a transfer.
    fn longest_pause_us(&self) -> u64 {
        let fail_back_us = self.plan.config.group.fail_back.as_micros() as u64;
        u64::from(self.plan.operator.is_some()) * 2 * fail_back_us
    }

    /// Whether no other voter should lead: one has a higher priority, and can.
    fn is_preferred(&self, group: usize, leader: Replica) -> bool {
        let members = self.members(group);
        let priority = |id| {
            let of = members.priorities.iter().find(|(member, _)| *member == id);
            of.map(|(_, priority)| *priority)
        };
        let mut voters = members.voters.iter();
        // As `Member::with_priority` promises, also if only some voters have a priority.
        let should_lead = |id| match (priority(leader.id()), priority(id)) {
            (Some(own), Some(other)) => other > own,
            (Some(own), None) => own == 0,
            (None, other) => other.is_some_and(|other| other > 0),
        };
        !voters.any(|id| self.is_intact(group, *id) && should_lead(*id))
    }

    /// No change of the members is in progress, and nodes that were removed know it.
    fn are_members_final(&self, group: usize, leader: Replica) -> bool {
        let state = &self.groups[group];
        let Some(operator) = &state.operator else {
            return true;
        };
        let members = self.members(group);
        let core_of = |node: &SimNode| {
            let process = node.process.as_ref()?;
            Some(process.core().membership().1.clone())
        };
        let learns = |node: &SimNode| {
            let process = node.process.as_ref();
            process.is_some_and(|process| process.shared.role() == Role::Learner)
        };
        let is_told = |(host, node): (usize, &SimNode)| {
            let id = NodeId(host as u32 + 1);
            let is_former = !members.has(id) && self.is_intact(group, id);
            let Some(known) = core_of(node).filter(|_| is_former) else {
                return true;
            };
            // It asks the voters that it knows; those that were removed too do not answer.
            let mut asked = known
                .members()
                .filter(|peer| *peer != id && known.is_voter(*peer));
            let is_answered = asked.any(|peer| members.has(peer) && self.is_intact(group, peer));
            !is_answered || learns(node)
        };
        operator.request.is_none()
            && !members.is_joint()
            && core_of(&self.nodes[leader]).is_some_and(|known| is_same(&known, members))
            && self.nodes.of_group(group).enumerate().all(is_told)
    }

    /// No request is open, every rejoining node has recovered its data, and all intact nodes are
    /// healthy and have applied the same entries.
    fn has_converged(&self, group: usize) -> bool {
        let (clients, reference) = (&self.groups[group].clients, &self.groups[group].reference);
        // Queries through the log may follow the last entry of the reference history.
        let committed = self.groups[group].raft.leadership.committed();
        let has_applied = |node: &SimNode| {
            let process = node.process.as_ref();
            process.is_some_and(|own| {
                own.shared.watermarks.applied.get() == committed && own.shared.health().is_ok()
            })
        };
        let must_rejoin = self.groups[group].raft.members.has_initial_members();
        clients.open() + clients.unresolved() == 0
            && self.leader(group).is_some_and(|leader| {
                self.are_members_final(group, leader) && self.is_preferred(group, leader)
            })
            && committed >= reference.lock().last()
            && !(must_rejoin && self.is_any_damaged(group, |how| how == Damage::Rejoining))
            && self.intact(group).all(has_applied)
    }

    fn describe_progress(&self, group: usize, after_us: u64, last: Option<u64>) -> String {
        let nodes = self.nodes.of_group(group).enumerate();
        let nodes: Vec<String> = nodes
            .map(|(at, node)| match &node.process {
                None => format!("n{} down (retired: {})", at + 1, node.retired),
                Some(process) => format!("n{} {}", at + 1, process.node.status()),
            })
            .collect();
        let clients = &self.groups[group].clients;
        format!(
            "{after_us} us after the last fault: {} operations open, {} session commands without an outcome, last command {last:?}; {}",
            clients.open(),
            clients.unresolved(),
            nodes.join("; ")
        )
    }
}

/// The status has one cause for three rules, so this reads the stored one.
fn has_yielded_as_unwritten(node: &SimNode) -> bool {
    let stored = inspect_in(&ReadOnly::of(node.disk.clone()));
    stored.is_ok_and(|it| it.exclusion_cause == ExclusionCause::NoCommands)
}
