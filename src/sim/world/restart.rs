//! Decides when the servers and nodes of a cluster start and end, and checks what each restart must
//! preserve. The server itself is in `sim/server.rs`.

use std::sync::Arc;

use storage::decision::{Found, SnapshotFound};
use storage::simulated::memory::Loss;
use storage::{Memory, Recovered};

use crate::config::Config;
use crate::error::Fault;
use crate::flow::links::shared::Stop;
use crate::life_cycle::members::ids_of;
use crate::sim::coverage;
use crate::sim::host::SimHost;
use crate::sim::invariants::logs::{DurableState, LogModel, term_in};
use crate::sim::invariants::seen::SeenNode;
use crate::sim::invariants::standstill::Spins;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::journal::SimJournal;
use crate::sim::machine::recorder::{MachineDisk, RecordingMachine};
use crate::sim::machine::reference::{Applied, SharedReference};
use crate::sim::node::clock::NodeClock;
use crate::sim::node::task::ALL_TASKS;
use crate::sim::node::{ArmedFaults, Damage, Process, SimNode, StartFailure, Started};
use crate::sim::nodes::Replica;
use crate::sim::plan::{RunPlan, lower_limits};
use crate::sim::release::NodeFailure;
use crate::sim::rng::Rng;
use crate::sim::server::{NodeSetup, ServerSetup, SimServer};
use crate::sim::world::{World, trace};
use crate::state_machine::{EntryStamp, StateMachine};
use crate::types::NodeId;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessEnd {
    /// The process dies. What it wrote stays in the page cache.
    Killed,
    /// The process ends as with `Killed`, but after the journal was closed, if no node runs any
    /// more.
    Closed,
    /// The machine loses power.
    PowerCut(Loss),
}

impl World<'_> {
    /// Starts a node from whatever its disk holds, and its host if that does not run.
    pub(crate) fn start(&mut self, at: Replica) -> CheckResult {
        self.open(at)?;
        let is_over = self.ends_with_its_node() && self.nodes[at].process.is_none();
        let host = &mut self.hosts[at.host];
        if is_over && let Some(server) = host.process.take() {
            server.end(false);
            host.journal = None;
        }
        self.advance_journal(at.host)
    }

    /// Whether a host ends with its node, as after [`Node::builder`](crate::Node::builder). With
    /// several groups it continues.
    fn ends_with_its_node(&self) -> bool {
        self.groups.len() == 1
    }

    fn open(&mut self, at: Replica) -> CheckResult {
        if self.nodes[at].is_left_behind {
            match self.open_process(at) {
                Ok((process, _)) => self.run_process(at, process, LogModel::default()),
                Err(_) => self.nodes[at].retired = true,
            }
            return Ok(());
        }
        self.return_old_journal(at.host);
        self.arm_power_cut_during_recovery(at);
        let machine_applied = self.nodes[at].machine_disk.applied();
        let (process, recovered) = match self.open_process(at) {
            Ok(started) => started,
            Err(error) => return self.on_failed_start(at, &error),
        };
        self.check_recovery_decisions(at, &recovered)?;
        self.check_snapshot_members(at, &recovered)?;
        if self.nodes[at].machine_disk.database.has_changes() {
            self.counts
                .add("path: state continued from its stored changes");
        }
        if machine_applied > recovered.last_index {
            self.counts.add("path: state machine ahead of its log");
            let group = &self.groups[at.group];
            let (changed, _) =
                (group.raft.members).committed_at(&group.raft.leadership, machine_applied);
            if changed > recovered.last_index {
                self.counts
                    .add("path: members changed in the gap before a state on disk");
            }
        }
        let expected = self.expect_after_restart(at, &recovered)?;
        let Some((process, model)) = self.check_recovered_log(at, process, &recovered, expected)?
        else {
            return Ok(()); // The node does not run with this disk.
        };
        self.check_stored_commit(at, &process)?;
        let last_term = model.term(model.last());
        if last_term.is_some_and(|term| term > recovered.vote.term) {
            self.counts.add("path: log ahead of the term on disk");
        }
        self.run_process(at, process, model);
        if self.trace.reports_transitions() {
            let process = self.nodes[at].running_mut();
            process
                .stages
                .consensus
                .update_core(|core| core.record_transitions());
        }
        self.note_known_peers(at);
        self.counts.add("node starts");
        let (last, term) = (recovered.last_index, recovered.vote.term);
        trace!(self, at => "starts: entries to {last}, term {term}");
        self.trace.note(last ^ term << 32);
        Ok(())
    }

    fn open_process(&mut self, at: Replica) -> Result<Started, StartFailure> {
        let host = &mut self.hosts[at.host];
        host.set_clock_back(); // See `set_clock_wrong`.
        let server = host.process.get_or_insert_with(|| {
            let setup = ServerSetup {
                host: at.host,
                number: self.number,
                clock: NodeClock::new(self.now_us, host.rate_ppm, host.wall_offset_us),
                group_count: self.groups.len(),
                is_driven: host.is_driven,
            };
            SimServer::start(setup, &self.network)
        });
        let append = server.wakers(at.group).append;
        let (dir, on_complete) = self.open_directory(at, append)?;
        let (node, group) = (&mut self.nodes[at], &self.groups[at.group]);
        node.disk.hold_flushes(true);
        node.panics = Arc::default();
        let reference = if node.is_left_behind {
            // Its history is another one.
            SharedReference::default()
        } else {
            group.reference.clone()
        };
        // Half of the nodes know only the index of the last entry in their state on disk.
        let knows_stamp = group.workload.own_disk && at.id().0 % 2 == 1;
        let applied = node.machine_disk.applied();
        let last_applied = knows_stamp.then_some(applied).and_then(|index| {
            let Applied { term, time_us, .. } = *reference.lock().entry(index)?;
            Some((index, EntryStamp { term, time_us }))
        });
        let release = node.release.as_ref().map(|release| &release.machine);
        let machine: Box<dyn StateMachine> = match release.or(group.workload.embedded.as_ref()) {
            Some(source) => (source.0)(),
            None => Box::new(RecordingMachine::new(
                (at.id(), node.starts),
                &group.workload,
                node.panics.clone(),
                reference,
                &node.machine_disk,
            )),
        };
        let mut config = node.config.clone();
        config.group.generation = Some(node.generation);
        if let Some(time) = group.workload.max_replay_time {
            config.group.max_replay_time = Some(time);
        }
        let setup = NodeSetup {
            last_applied,
            rings: self.plan.rings,
            on_complete: Some(on_complete),
            checks_service: group.workload.embedded.is_some(),
            ..NodeSetup::new(&config, dir, machine, self.rng.next())
        };
        let server = self.hosts[at.host].process.as_ref().expect("it runs");
        server.open_node(at.group, setup)
    }

    /// Recovery may neither ignore lost records nor find a snapshot that was named before it was
    /// complete.
    fn check_recovery_decisions(&mut self, at: Replica, recovered: &Recovered) -> CheckResult {
        let node = &self.nodes[at];
        for decision in &recovered.decisions {
            if let (Found::Damaged { flushed, .. }, None) = (&decision.found, &recovered.data_loss)
            {
                violation(
                    "recovery",
                    format!(
                        "node {} starts although {flushed} durable records are missing",
                        at.id()
                    ),
                )?;
            }
            if let Found::Snapshot(SnapshotFound::Bad { detail }) = &decision.found
                && !(node.was_damaged || node.armed.error || node.reads_fail)
            {
                violation(
                    "a named snapshot is complete",
                    format!("node {} finds in {}: {detail}", at.id(), decision.file),
                )?;
            }
            if let Some(path) = coverage::of_recovery(&decision.found) {
                self.counts.add(path);
            }
        }
        Ok(())
    }

    /// The stored commit index names an entry that the group has committed.
    fn check_stored_commit(&self, at: Replica, process: &Process) -> CheckResult {
        let log = process.stages.append.log();
        let index = log.committed();
        let committed = self.groups[at.group].raft.leadership.term(index);
        let own = term_in(&process.reader, index);
        if committed.is_some() && (index < log.first() || own == committed) {
            return Ok(());
        }
        violation(
            "the stored commit index is committed",
            format!(
                "node {} has stored {index}, where its log has term {own:?}, and the group has committed term {committed:?}",
                at.id()
            ),
        )
    }

    /// A snapshot names the members as of its last entry. A node that joined does not know those
    /// that bootstrapped the group.
    fn check_snapshot_members(&self, at: Replica, recovered: &Recovered) -> CheckResult {
        let group = &self.groups[at.group];
        let Some((id, meta)) = &recovered.snapshot else {
            return Ok(());
        };
        let members = &group.raft.members;
        let (index, right) = members.committed_at(&group.raft.leadership, id.index);
        let found = &meta.membership;
        if found.index == index && (index == 0 || ids_of(found) == *right) {
            return Ok(());
        }
        violation(
            "snapshots name the members",
            format!(
                "the snapshot of {} on node {} has {found:?}, but those of entry {index} are in force there: {right:?}",
                id.index,
                at.id()
            ),
        )
    }

    /// Returns the state that the log must still hold, given what was durable when the last process
    /// ended. Nothing, if recovery reports data loss; but that needs a cause.
    fn expect_after_restart(
        &mut self,
        at: Replica,
        recovered: &Recovered,
    ) -> Result<DurableState, Violation> {
        let node = &mut self.nodes[at];
        let nothing = DurableState {
            durable: 0,
            vote: recovered.vote,
        };
        let last_durable = node.last_durable.take().unwrap_or(nothing);
        if recovered.data_loss.is_none() {
            return Ok(last_durable);
        }
        if self.hosts.len() == 1 {
            violation(
                "a single node with data loss refuses to start",
                format!("it starts with {:?}", recovered.data_loss),
            )?;
        }
        if node.damaged.is_none() {
            violation(
                "no data loss without a cause",
                format!("node {} heals from {:?}", at.id(), recovered.data_loss),
            )?;
        }
        self.counts.add("path: node started healing");
        // Until it has recovered from its data loss, the node counts towards commits with the log
        // that it had.
        let model = &node.seen.log;
        node.lost_log
            .get_or_insert_with(|| (model.clone(), last_durable.durable));
        Ok(nothing)
    }

    /// Compares the recovered log with `expected`. `None`: the damage went unnoticed, as it can,
    /// and the node was stopped.
    fn check_recovered_log(
        &mut self,
        at: Replica,
        process: Process,
        recovered: &Recovered,
        expected: DurableState,
    ) -> Result<Option<(Process, LogModel)>, Violation> {
        let (node, group) = (&mut self.nodes[at], &self.groups[at.group]);
        let found = LogModel::recovered(
            &process.reader,
            recovered.first_index - 1,
            recovered.vote,
            &node.seen.log,
            expected,
            (
                &|index| group.raft.leadership.term(index),
                &group.raft.registry,
            ),
        );
        let (lost, how) = match (found, node.damaged) {
            (Ok(model), _) => return Ok(Some((process, model))),
            (Err(lost), None) => return Err(lost),
            (Err(lost), Some(how)) => (lost, how),
        };
        if how == Damage::Wiped {
            self.counts.add("damage: node continued with a shorter log");
            return Ok(Some((process, LogModel::default())));
        }
        if how == Damage::Rejoining || !lost.check.starts_with("durable") {
            return Err(lost);
        }
        // Damage at the end of the log can look like a torn write that was never acknowledged.
        self.counts.add("damage: node continued with a shorter log");
        node.last_durable = Some(expected);
        drop(process); // Before its disk is replaced.
        if !self.restore_backup(at) {
            trace!(self, at => "is retired: {}", lost.facts);
            self.nodes[at].retired = true;
        }
        Ok(None)
    }

    fn run_process(&mut self, at: Replica, mut process: Process, model: LogModel) {
        let server = self.hosts[at.host].process.as_mut().expect("it runs");
        server.add_node(at.group, &process);
        let threads = &mut server.threads;
        process.chosen = threads.add(at.number(), &process.shared, &process.ending);
        let node = &mut self.nodes[at];
        if node.backup.take().is_some() {
            node.damaged = None; // Recovery has read everything, and no durable record is missing.
        }
        node.seen.log = model;
        node.seen.begin_process(at.host, at.id());
        node.process = Some(process);
        node.starts += 1;
        node.repaired = 0;
        node.wake_us = self.now_us;
        node.spins.reset();
        node.drains_until_us = None;
        self.schedule(at, ALL_TASKS);
    }

    /// A node did not start. It tries again later, unless its damage is permanent.
    fn on_failed_start(&mut self, at: Replica, error: &StartFailure) -> CheckResult {
        trace!(self, at => "does not start: {error}");
        if self.keep_failure(at, NodeFailure::Start(error.to_string())) {
            return Ok(());
        }
        let now_us = self.now_us;
        let node = &mut self.nodes[at];
        node.start_us = now_us + self.rng.around(self.plan.fault_duration_us);
        let of_host = &self.hosts[at.host].disk;
        if node.armed.power || of_host.armed.power {
            let seed = self.rng.next();
            self.counts.add("path: power cut during recovery");
            return self.end_host(at.host, ProcessEnd::PowerCut(Loss::Random(seed)));
        }
        // After a disk error, a group with entries in the journal opens only when its host has
        // started again.
        let needs_restart = of_host.armed.error || of_host.failed_groups >> at.group & 1 == 1;
        let is_unusable =
            node.armed.full || node.reads_fail || of_host.armed.full || of_host.reads_fail;
        // A temporary fault can hide permanent damage; the next start will show it.
        if needs_restart || is_unusable || node.armed.error {
            self.counts
                .add("path: node could not start because of a disk fault");
            if needs_restart && self.rng.chance(500_000) {
                self.counts
                    .add("journal: host restarted after a disk error");
                return self.end_host(at.host, ProcessEnd::Closed);
            }
            return Ok(());
        }
        if node.damaged.is_some_and(|how| how != Damage::Rejoining) {
            self.counts.add("damage: node refused to start");
            if self.restore_backup(at) {
                self.counts.add("path: single node refused a damaged log");
                return Ok(());
            }
            self.nodes[at].retired = true;
            return Ok(());
        }
        let hint = match error {
            StartFailure::Machine(_) => {
                "\nIn the simulator, only the sim::File of Cluster::on_disk returns with its node: \
                 a state machine on real files cannot be restarted"
            }
            StartFailure::Storage(_) => "",
        };
        violation(
            "a node starts",
            format!("node {} does not start: {error}{hint}", at.id()),
        )
    }

    /// Keeps the failure of a node for the test, which alone starts the node again. Returns false
    /// if the node has no release of its own.
    fn keep_failure(&mut self, at: Replica, failure: NodeFailure) -> bool {
        let node = &mut self.nodes[at];
        let Some(release) = &mut node.release else {
            return false;
        };
        release.failure = Some(failure);
        node.start_us = u64::MAX;
        self.failed_hosts.push(at.host);
        true
    }

    /// Replaces a damaged disk with the copy from before the damage. `false` without a copy.
    fn restore_backup(&mut self, at: Replica) -> bool {
        let node = &mut self.nodes[at];
        let Some(disk) = node.backup.take() else {
            return false;
        };
        (node.disk, node.damaged) = (disk, None);
        node.start_us = self.now_us + 1;
        // The copy may have been made while the disk was full.
        node.disk.set_capacity(node.disk_full.then_some(0));
        node.disk.fail_reads(node.reads_fail);
        trace!(self, at => "has its disk restored from a backup");
        true
    }

    /// A stage has stopped the node with a fault, which must have a cause.
    pub(crate) fn on_fault(&mut self, at: Replica, fault: Fault) -> CheckResult {
        trace!(self, at => "stops: {fault}");
        // Part of the last write may have reached the disk. A log that was about to be replaced by
        // a snapshot has neither its old entries nor its new end; the next start checks that.
        let process = self.nodes[at].running();
        let replaced_to = process.shared.watermarks.restore.get();
        if process.stages.append.log().first() > replaced_to {
            self.follow_log(at)?;
        }
        // The stage may have sent something before it failed.
        self.check_promises(at)?;
        let may_be_refusal = !matches!(fault, Fault::Diverged { .. } | Fault::Panic { .. });
        let is_kept = may_be_refusal && self.keep_failure(at, NodeFailure::Fault(fault.clone()));
        let node = &mut self.nodes[at];
        // Only the disk of the journal may end other groups than its own.
        let (mut armed, of_host) = (node.armed, self.hosts[at.host].disk.armed);
        if of_host.error && !armed.error && matches!(fault, Fault::Storage(_)) {
            self.counts.add("journal: its disk error ended a group");
        }
        armed.error |= of_host.error;
        armed.power |= of_host.power;
        let expected = match &fault {
            Fault::Storage(_) => armed.error || armed.power || armed.full || node.damaged.is_some(),
            Fault::StateMachine(_) => armed.panic,
            Fault::DirectoryLost(_)
            | Fault::Diverged { .. }
            | Fault::ForeignState { .. }
            | Fault::TooOld { .. }
            | Fault::UnknownEntry { .. }
            | Fault::Network(_)
            | Fault::Panic { .. } => false,
        };
        if !expected && !is_kept {
            violation(
                "no fault without a cause",
                format!("node {} stops: {fault}", at.id()),
            )?;
        }
        if armed.power {
            // The machine is off: no client gets an answer.
            let seed = self.rng.next();
            return self.end_host(at.host, ProcessEnd::PowerCut(Loss::Random(seed)));
        }
        self.counts.add("path: node stopped with a fault");
        node.process.as_mut().expect("it ran").fail(fault.clone());
        self.drain_answers(at)?;
        self.check_neighbours(at, fault)?;
        // After a failed write its bytes are in the page cache and marked clean, so the kernel
        // never writes them again. Some operators restart only the process, others the machine.
        if armed.error && self.rng.chance(500_000) {
            let seed = self.rng.next();
            return self.end_host(at.host, ProcessEnd::PowerCut(Loss::Random(seed)));
        }
        let how = self.rng.pick(&[ProcessEnd::Killed, ProcessEnd::Closed]);
        self.end_node_by(at, how)
    }

    /// A fault ends its group on all threads of the host, and no other.
    fn check_neighbours(&mut self, at: Replica, fault: Fault) -> CheckResult {
        let host = self.hosts[at.host].process.as_mut().expect("it runs");
        host.threads.fail(at.number(), fault, host.clock.now_us());
        for other in self.nodes.replicas(at.host).filter(|&other| other != at) {
            let process = self.nodes[other].process.as_ref();
            if process.is_some_and(|process| process.shared.stop() == Stop::Now) {
                violation(
                    "a fault ends only its group",
                    format!(
                        "node {} has failed in group {}, which ends group {}",
                        at.id(),
                        at.group + 1,
                        other.group + 1
                    ),
                )?;
            }
        }
        Ok(())
    }

    /// Hands all answers to the clients. A process that ends cleanly leaves no request open.
    fn drain_answers(&mut self, at: Replica) -> CheckResult {
        while self.take_answers(at, usize::MAX)? > 0 {}
        if let Some(op) = self.groups[at.group].clients.open_operation_on(at.host) {
            violation(
                "every request is answered",
                format!(
                    "node {} has shut down and left operation {op} without an answer",
                    at.id()
                ),
            )?;
        }
        self.take_answer(at.group)?;
        if self.has_open_operation(at) {
            let what = format!(
                "node {} has shut down and left an operation without an answer",
                at.id()
            );
            violation("every request is answered", what)?;
        }
        Ok(())
    }

    /// The clean shutdown of a process is complete.
    pub(crate) fn on_shutdown(&mut self, at: Replica) -> CheckResult {
        let process = self.nodes[at].running_mut();
        if let Err(fault) = process.close() {
            return self.on_fault(at, fault);
        }
        self.follow_log(at)?;
        self.drain_answers(at)?;
        self.counts.add("path: node shut down cleanly");
        self.end_node_by(at, ProcessEnd::Closed)
    }

    /// Removes the process of a node, and schedules its restart. The host and its other nodes
    /// continue, if there are any.
    pub(crate) fn end_node(&mut self, at: Replica) -> CheckResult {
        self.end_node_by(at, ProcessEnd::Killed)
    }

    /// `how`: the end of its host, if that ends with it.
    fn end_node_by(&mut self, at: Replica, how: ProcessEnd) -> CheckResult {
        if self.ends_with_its_node() {
            return self.end_host(at.host, how);
        }
        let restart_us = self.now_us + self.rng.around(self.plan.fault_duration_us);
        let SimHost { process, disk, .. } = &mut self.hosts[at.host];
        if let Some(server) = process {
            let armed = self.nodes[at].armed;
            disk.failed_groups |= u32::from(armed.error || armed.power) << at.group;
            server.remove_node(at.group, &self.nodes[at].config);
        }
        self.remove_process(at, ProcessEnd::Killed, restart_us);
        trace!(self, at => "ends");
        self.check_reference(at.group)?;
        let is_over = |node: &SimNode| node.process.is_none();
        if self.hosts[at.host].leaves && self.nodes.on_host(at.host).iter().all(is_over) {
            return self.end_host(at.host, how);
        }
        self.advance_journal(at.host)
    }

    /// Ends the process of a host with all of its nodes, and schedules its restart.
    pub(crate) fn end_host(&mut self, at: usize, how: ProcessEnd) -> CheckResult {
        let restart_us = self.now_us + self.rng.around(self.plan.fault_duration_us);
        let host = &mut self.hosts[at];
        let Some(server) = host.process.take() else {
            return Ok(());
        };
        let has_lost_power = matches!(how, ProcessEnd::PowerCut(_));
        self.network.state().link_events.clear();
        server.end(has_lost_power && self.rng.chance(500_000));
        let journal = host.journal.take();
        (host.paused_until_us, host.stalled) = (None, None);
        (host.leaves, host.receives) = (false, false);
        let has_nodes = self.nodes.on_host(at).iter().any(|it| it.process.is_some());
        let closes = how == ProcessEnd::Closed && (self.ends_with_its_node() || !has_nodes);
        for at in self.nodes.replicas(at) {
            self.remove_process(at, how, restart_us);
        }
        if let Some(journal) = journal {
            self.end_journal(at, &journal, closes, how)?;
        }
        let own = &mut self.hosts[at].disk;
        if let ProcessEnd::PowerCut(loss) = how {
            own.memory = own.memory.power_cut(loss);
            own.memory.fail_reads(own.reads_fail);
        }
        (own.armed, own.failed_groups) = (own.armed.after_end(has_lost_power, own.is_full), 0);
        trace!(self, "n{} ends: {how:?}", at + 1);
        (0..self.groups.len()).try_for_each(|group| self.check_reference(group))
    }

    fn end_journal(
        &mut self,
        host: usize,
        journal: &SimJournal,
        closes: bool,
        how: ProcessEnd,
    ) -> CheckResult {
        if matches!(how, ProcessEnd::PowerCut(_)) && journal.stepped().is_writing_directly() {
            self.counts.add("journal: power cut during a direct write");
        }
        if matches!(how, ProcessEnd::PowerCut(_)) && journal.stepped().is_writing_back() {
            self.counts.add("journal: power cut during a write-back");
        }
        if closes {
            self.close_journal(host, journal)
        } else {
            Ok(())
        }
    }

    /// Removes a node's process, and applies the effects of its end to the node's disks and faults.
    fn remove_process(&mut self, at: Replica, how: ProcessEnd, restart_us: u64) {
        self.operator_loses_node(at);
        let node = &mut self.nodes[at];
        let power_cut = matches!(how, ProcessEnd::PowerCut(_)).then_some(self.steps);
        node.machine_disk.file = node.machine_disk.file.after_end(power_cut);
        if let Some(seed) = power_cut {
            node.machine_disk.database.cut_power(seed);
        }
        if let Some(process) = node.process.take() {
            if node.damaged == Some(Damage::CorruptInUse) {
                // The next start has to find the corrupt record.
                node.damaged = Some(Damage::Corrupt);
            }
            node.last_durable = Some(process.durable_state());
            self.count_paths_of(&process);
        }
        let node = &mut self.nodes[at];
        if let ProcessEnd::PowerCut(loss) = how {
            node.disk = node.disk.power_cut(loss);
        }
        node.armed = node.armed.after_end(power_cut.is_some(), node.disk_full);
        if node.start_us != u64::MAX {
            node.start_us = restart_us;
        }
        node.runnable = 0;
        node.seen.end_process();
        self.groups[at.group].clients.node_ended(at.host);
    }

    fn count_paths_of(&mut self, process: &Process) {
        let shared = &process.shared;
        if process.stages.append.flushing() {
            self.counts.add("path: process ended during a flush");
        }
        let snapshots = shared.report.snapshots();
        self.counts.add_many("snapshots taken", snapshots.taken);
        self.counts
            .add_many("snapshots restored", snapshots.restored);
        if shared.report.failures.text(0).is_some() {
            self.counts.add("path: snapshot failed");
        }
        if snapshots.receiving.is_some() {
            self.counts
                .add("path: process ended while receiving a snapshot");
        }
        drop(snapshots);
        if shared.watermarks.compact.get() > 0 {
            self.counts.add("path: log compacted");
        }
        for gauge in &shared.rings {
            self.counts
                .add_many(coverage::of_full_ring(gauge.name()), gauge.full_count());
        }
    }
}

impl SimNode {
    /// Whether the node starts as one that joins: it does not know the initial members.
    pub(super) fn joins(&self) -> bool {
        self.config.group.members.is_empty()
    }

    /// Whether the node has run, or would bootstrap the group when it starts.
    pub(super) fn has_been_member(&self) -> bool {
        self.starts > 0 || !self.joins()
    }

    /// The node's term and leader, while it runs and has one.
    pub(crate) fn known_leader(&self) -> Option<(u64, NodeId)> {
        let core = self.process.as_ref()?.core();
        core.leader().map(|leader| (core.term(), leader))
    }

    pub(crate) fn new(at: Replica, plan: &RunPlan, rng: &mut Rng) -> Self {
        let mut config = plan.config.clone();
        config.host.id = at.id();
        config.host.addr = format!("sim:{}", at.id());
        config.group.id += at.group as u32;
        if at.host >= plan.initial_members {
            config.group.members.clear(); // It joins.
        }
        if rng.chance(50_000) {
            config.group.lease = None; // Nodes may be configured differently.
        }
        if plan.has_unequal_limits {
            lower_limits(&mut config.group, rng.fork());
        }
        Self::with_disk(config, Memory::new(rng.next()))
    }

    /// A node that has never run.
    pub(super) fn with_disk(config: Config, disk: Memory) -> Self {
        Self {
            config,
            disk,
            machine_disk: MachineDisk::default(),
            process: None,
            release: None,
            generation: 0,
            starts: 0,
            seen: SeenNode::default(),
            last_durable: None,
            start_us: 0,
            armed: ArmedFaults::default(),
            panics: Arc::default(),
            disk_full: false,
            reads_fail: false,
            damaged: None,
            was_damaged: false,
            may_lack_feed_records: false,
            rejoined_with: None,
            backup: None,
            retired: false,
            awaits_operator: false,
            is_left_behind: false,
            former_leader: None,
            drains_until_us: None,
            runnable: 0,
            wake_us: 0,
            spins: Spins::default(),
            members_index: 0,
            known_peers: 0,
            repaired: 0,
            lost_log: None,
        }
    }
}
