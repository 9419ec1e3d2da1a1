//! The checks of a site, and what each one exempts.
//!
//! A *rollback* lets a majority forget a promise, which Raft cannot prevent: a voter returns from
//! an earlier copy, or a group begins twice with one backup (`histories.rs`). Its history counts as
//! rolled back for the rest of the run.
//!
//! Each check counts the occasions that it has judged, and those from which it was exempt
//! (`sim/counts.rs`). A search fails if a check is mostly exempt. A name in quotes is a further
//! counter for one reason, after `exempt:`.
//!
//! | check | occasion | exempt, and why |
//! |---|---|---|
//! | *promises are durable* (`invariants/promises.rs`) | a poll that sends | none |
//! | *Raft's other invariants*, for each history (`raft.rs`) | a poll with work, of a node with entries | the entries up to the one that begins the history; a history that is rolled back, until the site is right again |
//! | *nodes agree*: all nodes of a history have the same states | a state of a node | the states that a rollback can have undone, until the site is right again: "history rolled back", "group began twice with a backup" |
//! | *no acknowledged write is lost*: an answer has all that its history answered before the request | an answer | the same |
//! | *no acknowledged write is overwritten*: a directory leaves a history that has answered only by a reset | a directory leaves a history | none |
//! | *an empty majority serves no empty state*: a group is bootstrapped only after each of its voters has run without data | a group is bootstrapped with `found_with_all` | none. The promise does not cover a "bootstrap without found_with_all" |
//! | *nodes that serve agree*: all members have the same state | a member of a site that is right | a member that the digests stop during the check |
//! | *no healthy node is excluded*: each exclusion has its cause | an exclusion | none |
//! | *no fault without a cause* | a poll with work | a disk whose power is about to fail; digests that differ after a rollback |
//! | *a node starts* (`server.rs`) | a start | a disk whose power is about to fail; a list that the start has to refuse |
//! | *only a changed list changes the members*: a majority of the voters has it. A list still counts for a connection timeout after its end | a leader writes members | an administrator's change, a reset and a replaced directory are other causes |
//! | *no command is needed* | one proper move (`moves.rs`) on a site that was right | every move after any rollback or skipped command; an empty clone at an address that any server lists for its id, even a stopped one |
//! | *advice is safe to obey*: no step gives up a directory that serves, or data that only have to be mounted (`advice.rs`) | an obeyed step | the directory of a node that a reset has excluded |
//! | *the operator can put things right* (`remedies.rs`) | a repair | a remedy may stop the cluster beside, or found either cluster anew |
//! | *an established group is not stopped*: no holder of one of its voter records is excluded (`meetings.rs`, like the next rows) | the directory of a voter record runs after a probe | the operator's reset on a member's directory; a rollback; a holder whose log lacks its voter record, as an empty one does; a joint change of the members |
//! | *an established majority serves* | after a probe, the directories of most voter records run at their addresses, and list each other rightly | the same; any uncommitted change of the members; holders that skip different commands; a holder that was excluded before the group was established |
//! | *a meeting is not silent*: both nodes show a refusal | two nodes of different histories have met on a site that is not right, and one has the other's id and address as a voter | a node that is excluded or has changed its history since |
//! | *no group serves over another one's data* at an open voter record, or as the only voter where a serving group has a voter record | a leader has met another history in that way, or has stopped for that | "clusters with different names met"; a restored group beside a leftover that does not serve; a history beside its ancestor. The promise does not cover "only followers met" |
//! | *an alarm ends with its meeting*: no node shows another history of a process that has ended | a running node of a site that is right | an id that another running process has |
//!
//! The operator also avoids these cases (`moves.rs`, `leftovers.rs`), so no check sees them. Those
//! with a copy are the limits of promise 3 in `docs/life-cycle-rules.md`.
//!
//! | avoided case | why |
//! |---|---|
//! | "copy at a listed address": the members follow lists, of which a majority has the copy's address for the original's id. The copy gets another address | the voter record moves to the copy, which the operator then takes away |
//! | a copy or the old machine of an only voter | it elects itself |
//! | an old machine that boots before the new address is confirmed | no peer can tell it from the moved node |
//! | a copy that announces another address than its own, or whose voter record has no confirmed address | no peer can tell it from the original |
//! | an empty clone of an only voter | it would bootstrap a group of its own |
//!
//! The operator starts a copy, leaves a machine behind, or skips a command only while all members
//! run, hold their voter records and have the same members. The skipped entry is one that no run
//! reaches.

use std::sync::Arc;

use storage::{Incarnation, Membership};

use crate::error::Fault;
use crate::event::public_index;
use crate::session::Request;
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::site::histories::{History, as_list};
use crate::sim::site::ledger::State;
use crate::sim::site::server::Directory;
use crate::sim::site::{ELECTION_US, OWN, STALL_US, Site, names, show};
use crate::sim::world::trace;
use crate::status::{ExclusionCause, Status};
use crate::types::Member;

/// Time without faults in which a site has done what it does by itself: a start, a bootstrap, and a
/// few elections.
const CONVERGES_US: u64 = 3_000_000;
/// A site that is not right is looked at again after so long.
const PROBE_US: u64 = 4 * ELECTION_US;

/// After each poll.
impl Site<'_> {
    pub(super) fn observe(&mut self, at: usize) -> CheckResult {
        self.check_bootstrap(at)?;
        let running = self.servers[at].running.as_mut().expect("it runs");
        let shared = running.process.shared.clone();
        // A node that joins may get entries before it has recorded its group, and an initial member
        // that has restarted before the voter records.
        let is_undrawn =
            shared.life_cycle.flags().is_tentative && shared.report.members.get().index == 0;
        if running.history_id().is_some() && !is_undrawn {
            for state in running.states.take() {
                self.check_state(at, state)?;
            }
        }
        let history = self.servers[at].dir.history;
        let running = self.servers[at].running.as_mut().expect("it runs");
        let core = running.process.core();
        if let (Some(own), true, term) = (history, core.is_leader(), core.term()) {
            self.note_leader(at, own, term);
        }
        let running = self.servers[at].running.as_mut().expect("it runs");
        let members = shared.report.members.get();
        let is_committed = members.index <= running.process.core().commit();
        if let Some(of) = history.map(|own| &mut self.histories[own])
            && is_committed
            && members.history == of.key.1
            && of.committed.index < members.index
        {
            of.committed = members;
        }
        let version = shared.report.members.version();
        let has_changed = std::mem::replace(&mut running.members_version, version) != version;
        let cause = shared.report.exclusion().map(|exclusion| exclusion.cause);
        let was_excluded = std::mem::replace(&mut running.is_excluded, cause.is_some());
        if has_changed {
            self.check_members(at, shared.report.members.get())?;
        }
        match cause.filter(|_| !was_excluded) {
            Some(cause) => self.check_exclusion(at, cause),
            None => Ok(()),
        }
    }

    /// A leader that writes entry 1 bootstraps a group. Each of its voters must have run without
    /// data since the first of the directories without a history did.
    fn check_bootstrap(&mut self, at: usize) -> CheckResult {
        let server = &mut self.servers[at];
        server.dir.first_run_us = server.dir.first_run_us.min(self.now_us);
        if (server.dir.history).is_none_or(|it| !self.histories[it].is_written) {
            server.ran_without_data_us = Some(self.now_us);
        }
        let (process, is_new) = (
            self.servers[at].process(),
            self.servers[at].dir.history.is_none(),
        );
        let bootstraps = is_new && process.core().is_leader() && process.core().term_start() == 1;
        if !bootstraps {
            return Ok(());
        }
        let members = process.shared.report.members.get();
        let incarnation = self.servers[at].dir.incarnation;
        let is_first_poll = self.initial_members.insert(incarnation);
        if !self.plan.config.group.found_with_all {
            let name = "exempt: bootstrap without found_with_all";
            self.counts.add_many(name, is_first_poll.into());
            return Ok(());
        }
        if is_first_poll {
            self.counts.add_occasion(names::NO_EMPTY_STATE, false);
        }
        let dirs = self
            .servers
            .iter()
            .flat_map(|it| it.copies.iter().chain([&it.dir]));
        let new = dirs.filter(|dir| dir.history.is_none());
        let since_us = new.map(|dir| dir.first_run_us).min();
        self.counts.add("path: founding checked");
        for voter in members.members().iter().filter(|it| it.voter) {
            let mut namesakes = self.servers.iter().filter(|it| it.id == voter.id);
            if !namesakes.any(|it| since_us <= it.ran_without_data_us) {
                let facts = format!("s{at} founds a group without node {}", voter.id);
                violation(names::NO_EMPTY_STATE, facts)?;
            }
        }
        Ok(())
    }

    fn check_state(&mut self, at: usize, state: State) -> CheckResult {
        let number = self.history_of(at, state.genesis);
        self.servers[at].state = state;
        let dir = &mut self.servers[at].dir;
        dir.applied = dir.applied.max(state.count);
        dir.first_history.get_or_insert(number);
        let former = dir.history.replace(number);
        if former != Some(number) {
            former.map_or(Ok(()), |former| self.leave_history(at, former, number))?;
            self.note_places(at);
        }
        let history = &mut self.histories[number];
        let first = *history.hashes.entry(state.count).or_insert(state.hash);
        let is_exempt = history.safe_count < state.count;
        self.counts.add_occasion(names::NODES_AGREE, is_exempt);
        if first == state.hash || is_exempt {
            Ok(())
        } else {
            violation(
                names::NODES_AGREE,
                format!("s{at} has {state:x?} in history {number}, another node had {first:x}"),
            )
        }
    }

    fn note_places(&mut self, at: usize) {
        let (server, dir) = (&self.servers[at], &self.servers[at].dir);
        if let Some(history) = dir.history {
            let places = dir.members.members().iter();
            let places = places.map(|one| (one.id, one.address.clone()));
            let history = &mut self.histories[history];
            history.members_index = history.members_index.max(dir.members.index);
            history.places.extend(places);
            history.places.insert((server.id, server.address.clone()));
        }
    }

    /// A server has answered a request from this state, which has been checked. Returns its
    /// history.
    pub(super) fn check_answer(
        &mut self,
        at: usize,
        begun_us: u64,
        state: State,
    ) -> Result<usize, Violation> {
        let number = self.history_of(at, state.genesis);
        let history = &mut self.histories[number];
        let mut earlier = history.answered.iter().rev();
        let floor = earlier.find(|seen| seen.0 < begun_us).map_or(0, |it| it.1);
        self.counts
            .add_occasion(names::NO_WRITE_LOST, history.safe_count < floor);
        if state.count < floor.min(history.safe_count) {
            let facts =
                format!("s{at} answers from {state:?}, history {number} had {floor} before");
            violation(names::NO_WRITE_LOST, facts)?;
        }
        if history.answered.last().is_none_or(|it| it.1 < state.count) {
            history.answered.push((self.now_us, state.count));
        }
        Ok(number)
    }

    /// Counts a poll with work, in which the node could have failed.
    pub(super) fn count_poll(&mut self, at: usize) {
        let server = &self.servers[at];
        let is_rolled_back = |number: usize| self.histories[number].is_rolled_back;
        let is_exempt = server.is_armed || server.dir.history.is_some_and(is_rolled_back);
        self.counts.add_occasion(names::FAULT_HAS_CAUSE, is_exempt);
    }

    pub(super) fn on_fault(&mut self, at: usize, fault: &Fault) -> CheckResult {
        trace!(self, "s{at} fails: {fault}");
        let server = &self.servers[at];
        if server.is_armed && matches!(fault, Fault::Storage(_)) {
            return self.cut_power(at);
        }
        let history = server.dir.history.map(|number| &self.histories[number]);
        if matches!(fault, Fault::Diverged { .. }) && history.is_some_and(|it| it.is_rolled_back) {
            self.counts.add("path: stopped by the digests");
            self.diverged.insert(server.dir.incarnation);
            return self.stop(at);
        }
        violation(names::FAULT_HAS_CAUSE, format!("s{at}: {fault}"))
    }

    /// An exclusion for another directory needs one with the node's id, that for a shared voter
    /// record another history with one of the node's members, and that for a divergence a history
    /// that is rolled back.
    fn check_exclusion(&mut self, at: usize, cause: ExclusionCause) -> CheckResult {
        trace!(self, "s{at} is excluded: {cause:?}");
        let (server, histories) = (&self.servers[at], &self.histories);
        let own = server.dir.history;
        let (name, has_cause) = match cause {
            ExclusionCause::OtherDirectory => {
                let own = (at, server.dir.incarnation);
                let mut all = self.directories.iter();
                let has_other =
                    all.any(|other| self.servers[other.0].id == server.id && *other != own);
                ("path: excluded, another directory", has_other)
            }
            ExclusionCause::FoundedOver => {
                let members = server.dir.members.members().iter();
                let mut places: Vec<_> = members.map(|it| (it.id, it.address.clone())).collect();
                places.extend(own.iter().flat_map(|own| histories[*own].places.clone()));
                places.push((server.id, server.address.clone()));
                let mut others = (0..histories.len()).filter(|it| own != Some(*it));
                let overlaps =
                    others.any(|it| places.iter().any(|one| histories[it].places.contains(one)));
                ("path: excluded, founded over a member", overlaps)
            }
            ExclusionCause::Reset => {
                // A directory may have entries before it applies the first one. After an
                // interrupted reset of its own, its log still has the members of the parent.
                let parent = own.and_then(|own| histories[own].parent);
                let is_own = |(number, it): &(usize, &History)| {
                    let is_in_log = it.key.1 == server.dir.members.history;
                    own == Some(*number) || is_in_log && (own.is_none() || parent == Some(*number))
                };
                let mut of_node = histories.iter().enumerate().filter(is_own);
                let was_reset = of_node.any(|(_, it)| it.was_reset);
                ("path: excluded, members reset elsewhere", was_reset)
            }
            ExclusionCause::Diverged { .. } => {
                let is_rolled_back = own.is_some_and(|own| histories[own].is_rolled_back);
                ("path: excluded, diverged", is_rolled_back)
            }
        };
        self.counts.add(name);
        self.counts.add_occasion(names::EXCLUSION_HAS_CAUSE, false);
        if cause == ExclusionCause::FoundedOver {
            // The node has stopped at a meeting, usually before a probe could see that meeting.
            self.counts.add_occasion(names::NO_SERVICE_OVER_DATA, false);
        }
        self.check_stop(at, cause)?;
        if has_cause {
            Ok(())
        } else {
            violation(
                names::EXCLUSION_HAS_CAUSE,
                format!("s{at} of history {own:?}: {cause:?}"),
            )
        }
    }

    /// A server was started. Its list asks for a change if it differs from that of the last start
    /// with this directory.
    pub(super) fn note_list(&mut self, at: usize) {
        let server = &mut self.servers[at];
        if at < OWN {
            let listed = server.list.iter().map(|it| &it.addr);
            self.used_addresses
                .extend(listed.chain([&server.address]).cloned());
        }
        let last = server.dir.list.replace(server.list.clone());
        if let Some(last) = last.filter(|last| *last != server.list) {
            server.dir.earlier_lists.push((last, self.now_us));
            self.end_desired_lists(at);
            let server = &mut self.servers[at];
            server
                .dir
                .desired_lists
                .push((server.list.clone(), u64::MAX));
        }
    }

    fn end_desired_lists(&mut self, at: usize) {
        for (_, until_us) in &mut self.servers[at].dir.desired_lists {
            *until_us = self.now_us.min(*until_us);
        }
    }

    /// Other members have taken effect on a server.
    fn check_members(&mut self, at: usize, members: Arc<Membership>) -> CheckResult {
        let server = &mut self.servers[at];
        let before = std::mem::replace(&mut server.dir.members, members.clone());
        let process = &server.running.as_ref().expect("it runs").process;
        let core = process.core();
        let is_own = core.is_leader() && members.index >= core.term_start();
        if members == before {
            self.note_places(at); // It may have moved.
            return Ok(());
        }
        if members.forced {
            server
                .dir
                .desired_lists
                .push((server.list.clone(), u64::MAX));
        }
        if members.members().is_empty() {
            trace!(self, "s{at} waits to join");
            self.counts.add("path: node gave up founding");
        }
        self.note_places(at);
        let (old, new) = (as_list(&before), as_list(&members));
        let history = self.servers[at].dir.history.map(|it| &self.histories[it]);
        let is_asked = history.is_some_and(|it| it.asked.contains(&public_index(&before)));
        if members.forced || is_own && self.administered.contains(&before) {
            self.administered.push(members.clone());
        }
        if is_own && members.forced {
            self.counts.add_occasion(names::CHANGE_HAS_CAUSE, true);
        }
        if !is_own || before.joint || members.forced {
            return Ok(());
        }
        trace!(
            self,
            "s{at} changes the members at {}: {members}", members.index
        );
        let keeps_holder = |one: &storage::Member| {
            let now = members
                .member(one.id)
                .map_or(Incarnation::NONE, |it| it.incarnation);
            one.incarnation.allows(now)
        };
        let roles = |all: &Membership| Vec::from_iter(all.members().iter().map(|it| it.voter));
        if old == new
            && roles(&before) == roles(&members)
            && before.members().iter().all(keeps_holder)
        {
            self.counts.add("path: seats written");
            self.counts.add_occasion(names::CHANGE_HAS_CAUSE, false);
            return Ok(());
        }
        let is_replaced = |line: &Member| {
            let of = |all: &Membership| all.member(line.id).map(|it| it.incarnation);
            of(&before) != of(&members)
        };
        let is_kept = |(a, b): (&Member, &Member)| {
            a == b || (a.id, a.votes) == (b.id, b.votes) && is_replaced(a)
        };
        let mut dirs = self
            .servers
            .iter()
            .flat_map(|it| it.copies.iter().chain([&it.dir]));
        let may_replace = self.plan.follows || dirs.any(|dir| dir.rejoins);
        if may_replace && old.len() == new.len() && old.iter().zip(&new).all(is_kept) {
            let returns = before.members().iter().any(|it| it.is_returning_voter());
            self.counts
                .add_many("path: lost directory replaced", returns.into());
            self.counts.add_occasion(names::CHANGE_HAS_CAUSE, true);
            return Ok(());
        }
        if self.plan.follows && self.is_desired(at, &before, &new) {
            self.counts.add("path: members followed a list");
            self.counts.add_occasion(names::CHANGE_HAS_CAUSE, false);
            self.administered.retain(|it| *it != members);
            return Ok(());
        }
        // A request may have been refused, so it counts only for a change that has no other cause.
        if is_asked {
            self.counts.add_occasion(names::CHANGE_HAS_CAUSE, true);
            self.administered.push(members);
            return Ok(());
        }
        let facts = format!("s{at} changes {} to {}", show(&old), show(&new));
        violation(names::CHANGE_HAS_CAUSE, facts)
    }

    /// Whether a majority of the voters runs with a list to which this change leads. The list has
    /// changed on one of them, and after an administrator's change on all. A leader hears of the
    /// end of a process only when its connection ends.
    fn is_desired(&self, leader: usize, before: &Membership, new: &[Member]) -> bool {
        let old = as_list(before);
        let is_administered = self.administered.iter().any(|it| **it == *before);
        let voters = || before.members().iter().filter(|member| member.voter);
        let cluster = self.servers.iter().enumerate();
        let cluster = cluster.filter(|(at, _)| (*at >= OWN) == (leader >= OWN));
        let cluster = cluster.filter(|(_, server)| voters().any(|voter| voter.id == server.id));
        let is_recent = |one: &&(Vec<Member>, u64)| self.now_us.saturating_sub(STALL_US) <= one.1;
        let dirs = cluster.map(|(_, server)| server.copies.iter().chain([&server.dir]));
        let mut desired_lists = dirs
            .clone()
            .flatten()
            .flat_map(|dir| &dir.desired_lists)
            .filter(is_recent);
        desired_lists.any(|(list, _)| {
            let is_listed = |one: &Member| {
                list.iter()
                    .any(|it| (it.id, &it.addr) == (one.id, &one.addr))
            };
            let adds = |one: &Member| old.contains(one) || !one.votes && is_listed(one);
            // A removal does not wait for a new node.
            let is_new = |line: &Member| old.iter().all(|one| one.id != line.id);
            let is_part = new.iter().all(|one| list.contains(one))
                && list.iter().all(|line| new.contains(line) || is_new(line));
            let is_moved = |(before, after): (&Member, &Member)| {
                before == after
                    || (before.id, before.votes) == (after.id, after.votes) && is_listed(after)
            };
            let moves = new.len() == old.len() && old.iter().zip(new).all(is_moved);
            let leads_there = is_part || moves || new.len() > old.len() && new.iter().all(adds);
            let has =
                |all: &[(Vec<Member>, u64)]| all.iter().filter(is_recent).any(|it| it.0 == *list);
            let supports = |dir: &Directory| {
                let runs_with = dir.list.as_ref() == Some(list) || has(&dir.earlier_lists);
                has(&dir.desired_lists) || runs_with && !is_administered
            };
            let support = dirs.clone().filter(|own| own.clone().any(supports));
            leads_there && 2 * support.count() > voters().count()
        })
    }
}

/// Without faults.
impl Site<'_> {
    pub(super) fn status(&self, at: usize) -> Option<Status> {
        Some(self.servers[at].running.as_ref()?.process.node.status())
    }

    /// Lets the site do what it does by itself, and checks it. Returns what is not right.
    pub(super) fn check_calm_site(&mut self) -> Result<Option<String>, Violation> {
        let starts = self
            .servers
            .iter()
            .filter(|server| server.running.is_none() && server.is_on());
        let started_us = starts.map(|server| server.start_us).max();
        self.run_for(started_us.map_or(0, |it| it.saturating_sub(self.now_us)))?;
        let until_us = self.now_us + CONVERGES_US;
        self.network.state().forget_introductions();
        let mut rivals = Vec::new();
        loop {
            let begin_us = self.now_us;
            for _ in 0..2 {
                (0..self.servers.len()).for_each(|at| self.request(at, Request::Plain, Some(0)));
                self.run_for(PROBE_US / 2)?;
            }
            self.servers.iter_mut().for_each(|server| server.look());
            let served = |at| self.clients.served(at, begin_us);
            self.served = (0..self.servers.len()).map(served).collect();
            let wrong = self.what_is_wrong();
            if wrong.is_some() && self.now_us < until_us {
                // The last probe comes long after the meeting.
                if self.now_us + 2 * PROBE_US < until_us {
                    self.find_rivals(&mut rivals);
                }
                continue;
            }
            trace!(self, "wrong: {wrong:?}");
            self.check_rivals(&rivals)?;
            self.count_holders();
            self.check_established_groups()?;
            if wrong.is_none() {
                self.check_agreement()?;
                self.check_alarms()?;
                self.end_rollback()?;
                self.fulfil_desired_lists();
                let copies = self.servers.iter_mut().flat_map(|it| &mut it.copies);
                copies.for_each(|copy| copy.is_unmounted = false);
            }
            return Ok(wrong);
        }
    }

    /// A list asks for nothing more once the members are as listed.
    fn fulfil_desired_lists(&mut self) {
        for at in self.wanted.clone() {
            if self.servers[at].list == as_list(&self.servers[at].dir.members) {
                self.end_desired_lists(at);
            }
        }
    }

    /// The members, which all serve, have the same state once the clients pause.
    fn check_agreement(&mut self) -> CheckResult {
        self.clients.next_us = self.now_us + PROBE_US;
        self.run_for(PROBE_US - 1)?;
        // The digests may have stopped one meanwhile.
        for &at in &self.wanted {
            self.counts
                .add_occasion(names::MEMBERS_AGREE, !self.servers[at].is_on());
        }
        let running = self.wanted.iter().filter(|at| self.servers[**at].is_on());
        let states = running.map(|at| (at, self.servers[*at].state));
        let states: Vec<_> = states.collect();
        if states.windows(2).all(|pair| pair[0].1 == pair[1].1) {
            Ok(())
        } else {
            violation(names::MEMBERS_AGREE, format!("{states:x?}"))
        }
    }

    /// A site is right if the members are the wanted servers, which all serve the same history, and
    /// no other server of the cluster serves. The cluster beside it, if there is one, serves too.
    fn what_is_wrong(&self) -> Option<String> {
        let (list, history) = (self.wanted_list(), self.served[self.wanted[0]]);
        for (at, server) in self.servers.iter().enumerate() {
            let (is_wanted, served) = (self.wanted.contains(&at), self.served[at]);
            let wrong = match self.status(at) {
                _ if at >= OWN && server.is_on() && served.is_none() => "does not serve".into(),
                _ if at < OWN && !is_wanted && served.is_some() => "serves".into(),
                _ if !is_wanted => continue,
                None => "does not run".into(),
                Some(_) if served.is_none() => "does not serve".into(),
                Some(_) if served != history => "serves another history".into(),
                Some(status) if status.members.list != list || status.change.is_some() => {
                    format!("has the members {}", show(&status.members.list))
                }
                Some(status) if !status.is_member || status.healing => "does not vote".into(),
                Some(_) => continue,
            };
            let wrong: String = wrong;
            return Some(format!("s{at} {wrong}"));
        }
        None
    }
}
