//! Simulates a reset of the members: one node continues alone after most voters were lost, and the
//! checks continue from its log.
//!
//! A reset may lose the committed entries that only the lost nodes had, and may commit entries that
//! were never acknowledged, also those whose clients were told that they never would be. All checks
//! begin anew with the last entry that both histories have. Nodes from before the reset may return
//! with their directories: nobody in the group may hear them.
//!
//! Groups with sessions, or whose state machines have disks of their own, are not reset.

use storage::Log;

use crate::error::ResetError;
use crate::raft::ResetRefused;
use crate::request::token::Reply;
use crate::sim::invariants::logs::{DurableState, term_in};
use crate::sim::invariants::members::EntryId;
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::machine::true_time::Service;
use crate::sim::node::disk::{self, CLUSTER};
use crate::sim::node::task::Task;
use crate::sim::node::{ArmedFaults, SimNode};
use crate::sim::nodes::Replica;
use crate::sim::operator::{Asked, Mailbox, Survivor};
use crate::sim::world::restart::ProcessEnd;
use crate::sim::world::{World, trace};
use crate::types::Index;

/// Most actions of this kind come to nothing: a reset ends what the other actions have prepared.
const LOSES_PPM: u64 = 300_000;
/// The first leader writes the voter records and the number of the history here.
const VOTER_RECORDS_INDEX: Index = 2;

/// The loss.
impl World<'_> {
    /// Most voters are lost, and the operator chooses the node that shall go on.
    pub(super) fn lose_majority(&mut self, group: usize) -> CheckResult {
        let is_possible = self.can_be_reset(group);
        let state = &self.groups[group];
        let members = state.raft.members.committed(&state.raft.leadership).1;
        let (all, voters) = (members.members(), members.voters.len());
        let mut left: Vec<Replica> = all.map(|id| Replica::of(group, id)).collect();
        let loses = self.operator(group).rng.chance(LOSES_PPM);
        if !is_possible || !loses || voters < 2 {
            return Ok(());
        }
        left.retain(|at| self.can_go_on(*at));
        let most = self.operator(group).rng.between(1, voters as u64 / 2) as usize;
        if self.operator(group).rng.chance(500_000) {
            // Rather one that lacks something.
            let last = left.iter().copied().min_by_key(|at| self.committed_on(*at));
            left = last.into_iter().collect();
        }
        while left.len() > most {
            let index = self.operator(group).rng.below(left.len() as u64) as usize;
            left.swap_remove(index);
        }
        // Of those that are left, the one with the most recent log (`Node::unsafe_reset_members`).
        let last = |at: &Replica| {
            let node = &self.nodes[*at];
            (node.seen.log.term(node.durable()), node.durable())
        };
        let Some(best) = left.iter().copied().max_by_key(last) else {
            return Ok(());
        };
        let committed = |at: &Replica| self.committed_on(*at);
        let keeps = left.iter().map(committed).max().unwrap_or(0);
        self.lose_all_but(best, keeps)
    }

    pub(crate) fn can_be_reset(&self, group: usize) -> bool {
        let workload = &self.groups[group].workload;
        workload.sessions.is_none()
            && workload.hosted.is_none()
            && !workload.own_disk
            && !workload.has_checkpoints
    }

    /// The other members are lost. The reset has to keep the first `keeps` entries.
    pub(crate) fn lose_all_but(&mut self, best: Replica, keeps: Index) -> CheckResult {
        let group = best.group;
        self.counts.add("path: majority lost");
        for host in (0..self.hosts.len()).filter(|host| *host != best.host) {
            let at = Replica { group, host };
            if self.nodes[at].has_been_member() {
                trace!(self, at => "is lost");
                self.end_node(at)?;
                self.nodes[at].retired = true;
            }
        }
        self.operator(group).survivor = Some(Survivor {
            host: best.host,
            keeps,
            entry: None,
            is_resetting: false,
        });
        Ok(())
    }

    /// Whether a node could be the only member, once it hears no leader any more.
    fn can_go_on(&mut self, at: Replica) -> bool {
        if !self.runs(at) || !self.is_intact(at.group, at.id()) {
            return false;
        }
        let process = self.nodes[at].running_mut();
        let now_us = process.clock.now_us();
        let consensus = &mut process.stages.consensus;
        // While it hears a leader, it does not say what else is in the way.
        let is_member = consensus.core().membership().1.has(at.id());
        let checked = consensus.update_core(|core| core.check_reset(now_us));
        is_member && matches!(checked, Ok(()) | Err(ResetRefused::HasLeader { .. }))
    }

    /// How many committed entries a node has on its disk.
    fn committed_on(&self, at: Replica) -> Index {
        let (node, leadership) = (&self.nodes[at], &self.groups[at.group].raft.leadership);
        let mut last = node
            .durable()
            .min(node.seen.log.last())
            .min(leadership.committed());
        while node.seen.log.term(last) != leadership.term(last) {
            last -= 1;
        }
        last
    }
}

/// The reset.
impl World<'_> {
    /// The next step until the node that is left leads alone.
    pub(super) fn continue_reset(&mut self, group: usize, survivor: Survivor) -> CheckResult {
        let Survivor { host, entry, .. } = survivor;
        let at = Replica { group, host };
        let committed = self.groups[group].raft.leadership.committed();
        if entry.is_some_and(|entry| entry <= committed) {
            self.counts.add("operator: members reset");
            self.operator(group).survivor = None;
            self.let_one_return(group);
            return Ok(());
        }
        if !self.runs(at) {
            return Ok(());
        }
        let process = self.nodes[at].running();
        let (effective, members) = process.core().membership();
        if entry.is_some() && Some(effective) == entry && members.voters == [at.id()] {
            return Ok(()); // It has to be elected.
        }
        if self.has_sound_disks(at.host) && self.operator(group).rng.chance(300_000) {
            return self.reset_while_stopped(at);
        }
        let process = self.nodes[at].running();
        if let Ok(pending) = process.node.unsafe_reset_members() {
            trace!(self, at => "is asked to go on alone");
            let answer = Mailbox::of(pending);
            self.has_asked(at, Asked::Reset { answer });
        }
        Ok(())
    }

    /// Resets the members of a stopped node, as `ringraft repair --unsafe-reset-members` does.
    fn reset_while_stopped(&mut self, at: Replica) -> CheckResult {
        self.end_host(at.host, ProcessEnd::Killed)?;
        if self.fault_free {
            // A restart may take longer than the group has to converge.
            self.end_faults_of(at.host)?;
        }
        let node = &self.nodes[at];
        node.disk.hold_flushes(false);
        let fail = |what: String| violation("a stopped node can be reset", what);
        let (options, group) = (disk::options(&node.config, 0), node.config.group.id);
        let open = |()| Log::open(node.disk.clone(), options, CLUSTER.id, group, at.id());
        let (mut log, recovered) = match self.replay_journal(at.host).and_then(open) {
            Ok(opened) => opened,
            Err(error) => return fail(error.to_string()),
        };
        let reader = log.reader();
        let terms = (1..=log.last()).map(|index| term_in(&reader, index));
        let terms: Vec<Option<u64>> = terms.collect();
        let members = match log.reset_members(&recovered) {
            Ok(members) => members,
            Err(error) => return fail(error.to_string()),
        };
        trace!(self, at => "is reset while it is stopped: {members}");
        let entry = members.index;
        let term = term_in(&reader, entry).expect("it was just written");
        self.begin_history(at, (entry, term), &terms)?;
        let (node, group) = (&mut self.nodes[at], &mut self.groups[at.group]);
        let committed = |index| group.raft.leadership.term(index);
        let registry = &mut group.raft.registry;
        node.seen
            .log
            .follow(&reader, log.first() - 1, &committed, registry)?;
        node.last_durable = Some(DurableState {
            durable: log.durable(),
            vote: log.durable_vote(),
        });
        drop(log);
        self.counts.add("path: stopped node reset");
        let changes = group.raft.check_changes(&node.seen.log)?;
        self.on_new_members(at, &changes);
        Ok(())
    }

    /// Notices when a running node goes on alone.
    pub(super) fn follow_reset(&mut self, at: Replica) -> CheckResult {
        let operator = self.groups[at.group].operator.as_mut();
        let survivor = operator.and_then(|operator| operator.survivor.as_mut());
        let Some(survivor) = survivor.filter(|survivor| survivor.host == at.host) else {
            return Ok(());
        };
        let process = self.nodes[at].running();
        let consensus = &process.stages.consensus;
        let is_resetting = consensus.is_resetting();
        let was_resetting = std::mem::replace(&mut survivor.is_resetting, is_resetting);
        let core = consensus.core();
        let (entry, members) = core.membership();
        let is_alone = members.voters == [at.id()] && entry == core.last_index();
        if !was_resetting || is_resetting || !is_alone {
            return Ok(());
        }
        let terms: Vec<Option<u64>> = (1..entry).map(|index| core.entry_term(index)).collect();
        let term = core.term();
        self.counts.add("path: running node reset");
        self.begin_history(at, (entry, term), &terms)
    }

    /// A node has made itself the only member, by an entry that follows entries of these terms;
    /// `None`: it is compacted. All checks go on with its log.
    fn begin_history(&mut self, at: Replica, entry: EntryId, terms: &[Option<u64>]) -> CheckResult {
        let group = &mut self.groups[at.group];
        let committed = group.raft.leadership.committed();
        let mut kept = committed.min(terms.len() as u64);
        let agrees = |index: u64| {
            let term = terms[index as usize - 1];
            term.is_none() || term == group.raft.leadership.term(index)
        };
        while kept > 0 && !agrees(kept) {
            kept -= 1;
        }
        trace!(self, at => "goes on alone from {entry:?}, with {kept} of {committed} committed entries");
        let operator = group.operator.as_mut().expect("it has asked for this");
        operator.sent.clear();
        operator.has_reset_empty_node |= kept < VOTER_RECORDS_INDEX;
        let survivor = operator.survivor.as_mut().expect("it was chosen");
        survivor.entry = Some(entry.0);
        let keeps = std::mem::replace(&mut survivor.keeps, 0);
        if kept < keeps {
            let what = format!("{kept} of {committed} are left, but {keeps} were not lost");
            return violation("a reset loses only what others had", what);
        }
        if kept < committed {
            self.counts.add("path: committed entries lost in a reset");
        }
        if (terms.len() as u64) > kept {
            self.counts
                .add("path: uncommitted entries committed by a reset");
        }
        group
            .clients
            .begin_history((kept, entry.0), &mut self.counts)?;
        group.subscriber.begin_history(entry.0);
        group.reference.lock().begin_history(kept, entry);
        group.service = Service::default();
        group.raft.leadership.begin_history(kept, entry.1);
        group.raft.registry.forget_from(entry.1);
        let is_in_log = |(index, term): EntryId| match terms.get(index as usize - 1) {
            Some(Some(of)) => *of == term,
            Some(None) => group.raft.leadership.term(index) == Some(term),
            None => false,
        };
        group.raft.members.begin_history(entry, is_in_log);
        for host in (0..self.hosts.len()).filter(|host| *host != at.host) {
            let node = &mut self.nodes[Replica { host, ..at }];
            node.is_left_behind |= node.has_been_member();
            node.former_leader = node.known_leader();
        }
        Ok(())
    }

    /// A node from before the reset returns with its directory. Several could elect a leader among
    /// themselves.
    fn let_one_return(&mut self, group: usize) {
        let hosts = self.hosts.len() as u64;
        let rng = &mut self.operator(group).rng;
        let (host, returns) = (rng.below(hosts) as usize, rng.chance(700_000));
        let at = Replica { group, host };
        let is_sound =
            |node: &SimNode| node.damaged.is_none() && node.armed == ArmedFaults::default();
        let has_returned = |node: &SimNode| node.is_left_behind && !node.retired;
        let is_alone = !self.nodes.of_group(group).any(has_returned);
        let node = &mut self.nodes[at];
        if returns && is_alone && node.is_left_behind && is_sound(node) {
            node.retired = false;
            node.start_us = self.now_us + 1;
            trace!(self, at => "returns with its directory from before the reset");
            self.counts
                .add("path: former member returned after a reset");
        }
    }

    /// A node from before a reset runs. It finds no new leader.
    pub(super) fn check_left_behind(&mut self, at: Replica, task: Task) -> CheckResult {
        match task {
            Task::FinishFlush | Task::Flush => self.schedule_flush(at),
            Task::Send => self.network.state().sent_promises.clear(),
            _ => {}
        }
        if self.plan.deletes_group {
            // Late frames of its former leader may still arrive. `check_generations` looks at the
            // other side.
            return Ok(());
        }
        let node = &mut self.nodes[at];
        let known = node.known_leader();
        node.former_leader = node.former_leader.filter(|_| known.is_some());
        match known {
            Some((term, leader)) if known != node.former_leader => violation(
                "former members are out after a reset",
                format!("node {} follows node {leader} in term {term}", at.id()),
            ),
            _ => Ok(()),
        }
    }

    pub(super) fn on_reset(&mut self, outcome: Result<Reply, ResetError>) {
        self.counts.add(match outcome {
            Ok(_) => "reset: done",
            Err(ResetError::HasLeader { .. }) => "reset: there is a leader",
            Err(ResetError::InProgress) => "reset: in progress",
            Err(ResetError::NotMember) => "reset: not a member",
            Err(ResetError::DataLoss) => "reset: data loss",
            Err(_) => "reset: unknown",
        });
    }
}
