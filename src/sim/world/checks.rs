//! The checks after each poll: Raft's invariants (`invariants/raft.rs`), and those that only this
//! simulator has.

use storage::Dir;

use crate::sim::invariants::raft::Findings;
use crate::sim::invariants::{CheckResult, Violation, bounds, promises, violation};
use crate::sim::node::task::Task;
use crate::sim::node::{Damage, SimNode};
use crate::sim::nodes::Replica;
use crate::sim::world::{World, trace};
use crate::status::Role;

impl World<'_> {
    /// Checks everything that a poll of `task` may have violated.
    pub(crate) fn check_after_poll(
        &mut self,
        at: Replica,
        task: Task,
        work: usize,
        before: (bool, u64),
    ) -> CheckResult {
        self.note_faults_of_feed(at);
        let was_full = self.nodes[at].armed.full;
        let number = at.id();
        let findings = self.check_raft(at, task, work)?;
        match task {
            _ if self.nodes[at].is_left_behind => self.check_left_behind(at, task)?,
            Task::FinishFlush | Task::Flush => self.schedule_flush(at),
            Task::Write if work > 0 => {
                self.on_write(at, &findings)?;
                self.check_loss_recovered(at);
            }
            Task::Background if work > 0 => self.check_repaired(at),
            Task::Consensus if work > 0 => {
                self.check_generations(at)?;
                self.check_known_peers(at)?;
                self.on_decisions(at, &findings, before)?;
                self.check_events(at)?;
            }
            Task::Transfer if work > 0 => self.note_known_peers(at),
            Task::Apply if work > 0 => {
                self.check_reference(at.group)?;
                self.check_timers_of_leader(at)?;
                self.follow_subscription(at)?;
                self.follow_feed(at)?;
            }
            Task::Reply if work > 0 => self.check_reference(at.group)?,
            _ => {}
        }
        if task == Task::Apply && !self.nodes[at].is_left_behind {
            self.follow_state(at)?;
        }
        if task == Task::Consensus {
            self.check_quiescence(at)?;
            self.note_true_time(at);
        }
        let node = &mut self.nodes[at];
        let process = node.process.as_mut().expect("it runs");
        let own_us = process.clock.now_us();
        let host = self.hosts[at.host].process.as_mut().expect("it runs");
        host.threads.check(
            (at.number(), number),
            (task, work),
            own_us,
            &mut process.chosen,
            (&mut process.stages, &mut process.background),
        )?;
        if work == 0 {
            return Ok(());
        }
        bounds::positions(number, process, task, was_full)?;
        bounds::memory(number, process, &self.plan.config)
    }

    fn check_raft(&mut self, at: Replica, task: Task, work: usize) -> Result<Findings, Violation> {
        if self.nodes[at].is_left_behind {
            return Ok(Findings::default());
        }
        match task {
            Task::Consensus if work > 0 => self.follow_reset(at)?,
            Task::Send => self.trace_promises(at),
            _ => {}
        }
        let mut seen = std::mem::take(&mut self.nodes[at].seen);
        let node = (&mut seen, self.nodes[at].running());
        let others = self.nodes.of_group(at.group).flat_map(SimNode::copies);
        let raft = &mut self.groups[at.group].raft;
        let findings = raft.after_poll((task, work), node, others, &self.network);
        self.nodes[at].seen = seen;
        findings
    }

    /// Checks what a node has written at the end of its process.
    pub(crate) fn follow_log(&mut self, at: Replica) -> CheckResult {
        let (node, raft) = (&mut self.nodes[at], &mut self.groups[at.group].raft);
        if node.is_left_behind {
            return Ok(());
        }
        let findings = raft.follow_log(&mut node.seen, node.process.as_ref().expect("it runs"))?;
        self.on_write(at, &findings)
    }

    /// Counts the rare paths of a write, and checks the members that the node goes by.
    fn on_write(&mut self, at: Replica, findings: &Findings) -> CheckResult {
        let (is_alone, process) = (!self.shares_journal(), self.nodes[at].running());
        let followed = findings.followed.expect("the log was written");
        if process.stages.append.flushing() {
            self.counts.add("path: log written during a flush");
        }
        if is_alone && process.stages.append.log().direct_flushes() > 0 {
            self.counts
                .add("path: log of a single group in its journal");
        }
        if process.reader.continues_run(process.reader.written()) {
            self.counts.add("path: run written");
        }
        if followed.replaced {
            self.counts.add("path: snapshot replaced a log");
            trace!(self, at => "replaces its log by a snapshot up to {}", process.first() - 1);
        }
        if let Some(cut) = followed.cut {
            self.counts.add("path: conflicting entries truncated");
            if process.stages.append.flushing() {
                self.counts.add("path: log truncated during a flush");
            }
            trace!(self, at => "truncates its log from {} on", cut.0);
        }
        let last = self.nodes[at].seen.log.last();
        trace!(self, at => "has written up to {last}");
        self.on_new_members(at, &findings.changes);
        self.check_members(at, followed.replaced)
    }

    /// Notes which peers the node has stored.
    pub(crate) fn note_known_peers(&mut self, at: Replica) {
        let node = &mut self.nodes[at];
        let process = node.running();
        let known = process.background.transfer.known_peers();
        let bits = known.iter().map(|(id, _)| 1 << (id.0 - 1));
        node.known_peers = bits.fold(0, |known, peer| known | peer);
    }

    /// A peer counts only once its incarnation is stored: later the node could not tell it from a
    /// wiped one.
    fn check_known_peers(&self, at: Replica) -> CheckResult {
        let node = &self.nodes[at];
        let process = node.running();
        let mut heard = process.core().connected();
        match heard.find(|id| node.known_peers >> (id.0 - 1) & 1 == 0) {
            None => Ok(()),
            Some(peer) => violation(
                "peers are stored before they count",
                format!("node {} hears node {peer} too early", at.id()),
            ),
        }
    }

    fn check_events(&mut self, at: Replica) -> CheckResult {
        let process = self.nodes[at].running_mut();
        let core = process.stages.consensus.core();
        process.events.check(at.id(), &process.shared, core)
    }

    /// Notes repairs of corrupt records.
    fn check_repaired(&mut self, at: Replica) {
        let node = &mut self.nodes[at];
        let Some(process) = &node.process else {
            return;
        };
        let repairs = process.shared.report.repairs().clone();
        if repairs.repaired > node.repaired {
            self.counts.add("path: record repaired in place");
            trace!(self, at => "repairs: {}", repairs.last.unwrap_or_default());
            if node.damaged == Some(Damage::CorruptInUse) {
                node.damaged = None;
            }
        }
        node.repaired = repairs.repaired;
    }

    /// Notes when the node has durably recorded that it has recovered from its data loss.
    fn check_loss_recovered(&mut self, at: Replica) {
        let node = &mut self.nodes[at];
        let may_have_loss =
            [Some(Damage::Corrupt), Some(Damage::Rejoining)].contains(&node.damaged);
        if !may_have_loss || node.lost_log.is_none() {
            return;
        }
        let names = node.disk.list("").unwrap_or_default();
        if !names.iter().any(|name| name == "heal") {
            if node.damaged == Some(Damage::Rejoining) {
                node.config.group.rejoin_with_empty_dir = false;
                node.rejoined_with = node
                    .process
                    .as_ref()
                    .map(|process| process.stages.network.announcement().incarnation);
                self.counts.add("path: wiped node recovered all entries");
            }
            node.damaged = None;
            node.lost_log = None;
            self.counts.add("path: node healed");
            trace!(self, at => "is healed");
        }
    }

    /// Counts the rare paths of elections and commits, and checks the leases.
    fn on_decisions(
        &mut self,
        at: Replica,
        findings: &Findings,
        (flushing, term_before): (bool, u64),
    ) -> CheckResult {
        let (role, term) = self.nodes[at].seen.role;
        let process = self.nodes[at].running_mut();
        if !process.shared.requests.intake.is_open() {
            self.counts.add("path: batch paced");
        }
        if process.stages.consensus.is_backpressured() {
            self.counts.add("path: input held back by a full ring");
        }
        if let Some(before) = findings.former_role {
            trace!(self, at => "is {role} of term {term}");
            if role == Role::Leader && !process.core().membership().1.is_voter(at.id()) {
                self.counts.add("path: leaving node elected");
            }
            self.note_role_change(before, (role, term));
            if term > term_before && flushing {
                self.counts.add("path: new term adopted during a flush");
            }
        }
        if findings.is_elected {
            self.note_election(at);
            self.check_leases(at, term)?;
        }
        if role == Role::Leader {
            self.note_full_windows(at);
        }
        let Some(committed) = findings.committed else {
            return Ok(());
        };
        trace!(self, at => "commits {committed}");
        let Some(commit) = findings.commit else {
            return Ok(());
        };
        self.groups[at.group].clients.commits(committed);
        if commit.earlier_terms {
            self.counts
                .add("path: entries of an earlier term committed by a new leader");
        }
        if commit.before_own_flush {
            self.counts
                .add("path: committed before the leader's own flush");
        }
        self.probe_deposed_leader(at)
    }

    /// Counts an election, and what priorities cause.
    fn note_election(&mut self, at: Replica) {
        self.counts.add("leaders elected");
        let process = self.nodes[at].running();
        let members = process.core().membership().1;
        let priority = |id| members.priorities.iter().find(|(one, _)| *one == id);
        let own = priority(at.id()).map(|(_, own)| *own);
        if own == Some(0) {
            self.counts.add("path: caretaker elected");
        }
        // It leads only until the new leader is heard.
        let before = self.find(at.group, |other, node| {
            other != at && node.seen.role.0 == Role::Leader && node.process.is_some()
        });
        if before.is_some() {
            self.counts
                .add("path: two leaders of different terms at once");
        }
        let other = before.and_then(|before| priority(before.id()));
        if other.is_some_and(|(_, other)| own > Some(*other)) {
            self.counts.add("path: preferred voter took over");
        }
    }

    /// A leader must not be elected while an older leader's lease is valid by that leader's own
    /// clock.
    fn check_leases(&mut self, at: Replica, term: u64) -> CheckResult {
        for (other, node) in self.nodes.of_group(at.group).enumerate() {
            let Some(process) = &node.process else {
                continue;
            };
            let own_us = process.clock.now_us();
            let lease = process.core().lease_index(own_us);
            let held = process.shared.consensus.term();
            // A late report of an election may come after a newer leader's.
            if lease.is_none() || held >= term {
                continue;
            }
            violation(
                "no election during a valid lease",
                format!(
                    "node {} leads term {term} while the lease of node {} in term {held} is valid",
                    at.id(),
                    other + 1
                ),
            )?;
        }
        Ok(())
    }

    /// Counts rare role changes.
    pub(crate) fn note_role_change(&mut self, before: (Role, u64), now: (Role, u64)) {
        if before.0 == Role::Leader && now.0 != Role::Leader && before.1 == now.1 {
            self.counts.add("path: leader stepped down within its term");
        }
        if before.0 == Role::Candidate && now.0 == Role::Follower && before.1 == now.1 {
            self.counts
                .add("path: candidate stepped down within its term");
        }
    }

    /// Counts reached limits of a leader.
    pub(crate) fn note_full_windows(&mut self, at: Replica) {
        let config = &self.plan.config;
        let most = (config.group.max_inflight_bytes
            - config
                .group
                .max_append_bytes
                .min(config.group.max_inflight_bytes / 2)) as u64;
        let process = self.nodes[at].running();
        let core = process.core();
        if core.followers().any(|peer| peer.inflight_bytes >= most) {
            self.counts.add("path: peer's in-flight window full");
        }
        if core.uncommitted_bytes() >= config.group.max_uncommitted_bytes as u64 {
            self.counts.add("path: limit of uncommitted bytes reached");
        }
    }

    /// Compares the messages that the node has sent in a poll that failed with its disk.
    pub(crate) fn check_promises(&mut self, at: Replica) -> CheckResult {
        self.trace_promises(at);
        let node = &self.nodes[at];
        promises::check_sent(&self.network, node.running(), |it| node.seen.log.term(it))
    }

    fn trace_promises(&mut self, at: Replica) {
        for promise in &self.network.state().sent_promises {
            trace!(self, at => "sends n{}: {}", promise.to, promise.message);
        }
    }

    /// Traces changes of connections.
    pub(crate) fn trace_link_events(&mut self) {
        let mut state = self.network.state();
        if state.link_events.is_empty() {
            return;
        }
        let mut events = std::mem::take(&mut state.link_events);
        drop(state);
        for (host, peer, number, up) in events.drain(..) {
            let what = if up { "up" } else { "down" };
            trace!(
                self,
                "n{}: connection {number} with n{} is {what}",
                host + 1,
                peer + 1
            );
        }
        self.network.state().link_events = events; // Reuses the allocation.
    }

    /// Reports a contradiction to the reference history.
    pub(crate) fn check_reference(&mut self, group: usize) -> CheckResult {
        match self.groups[group].reference.lock().violation.take() {
            None => Ok(()),
            Some(found) => Err(found),
        }
    }
}
