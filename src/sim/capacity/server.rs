//! Gives the disk and the state machines of a server (`sim/server.rs`) a speed.
//!
//! Each stage has a thread of its own. Only a stage that waits for the disk or for the state
//! machine is *busy*: it is not polled until that wait is over. All other work takes no time.
//! `many_groups/` has servers whose groups share their threads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use storage::Memory;
use storage::journal::Journaled;

use crate::config::Config;
use crate::error::Fault;
use crate::flow::network::Network;
use crate::flow::network::multiplexer::OpenGroups;
use crate::sim::capacity::Testbed;
use crate::sim::capacity::bulk_time::{BulkTime, TimedSetup, Waits};
use crate::sim::capacity::machine::Ballast;
use crate::sim::capacity::many_groups::threads::HostThreads;
use crate::sim::capacity::plan::{Scenario, Volume};
use crate::sim::connections::SimConnections;
use crate::sim::invariants::standstill::Spins;
use crate::sim::invariants::wakes::state_of_task;
use crate::sim::invariants::{CheckResult, Violation};
use crate::sim::node::clock::{NodeClock, TRUE_RATE};
use crate::sim::node::job::LongJob;
use crate::sim::node::task::{ALL_TASKS, TASKS, Task, UNDRIVEN};
use crate::sim::node::{Process, disk};
use crate::sim::nodes::Replica;
use crate::sim::server::{NodeSetup, ServerSetup, SimServer};
use crate::sim::world::trace;
use crate::status::Role;

/// The disk of a server. Flushes of several groups overlap, and share the bandwidth.
#[derive(Debug)]
pub(super) struct Disk {
    pub(super) flush_us: u64,
    pub(super) bytes_per_second: u64,
    pub(super) hangs: bool,
    /// The disk has hung, and has not written the bytes of that time yet.
    is_behind: bool,
    /// When the bytes of all flushes so far are written.
    written_us: u64,
}

impl Disk {
    /// Whether the disk hangs, or will still be writing the backlog of a hang at this time.
    pub(super) fn is_stalled_at(&mut self, time_us: u64) -> bool {
        self.is_behind = self.hangs || self.is_behind && time_us < self.written_us;
        self.is_behind
    }

    /// Begins a flush, and returns when it ends.
    fn flush(&mut self, bytes: u64, now_us: u64) -> u64 {
        self.written_us = self.written_us.max(now_us) + bytes * 1_000_000 / self.bytes_per_second;
        self.written_us + self.flush_us
    }
}

pub(super) struct Server {
    pub(super) disk: Disk,
    /// The time that a command takes in a state machine.
    pub(super) command_us: Arc<AtomicU64>,
    /// The time of `leader_start`. It passes before the call, whose end is thus not seen early.
    pub(super) leader_start_us: u64,
    pub(super) machine_hangs: bool,
    /// A busy state machine keeps those of the other groups waiting.
    pub(super) shares_apply_thread: bool,
    /// The process is starved, and runs only at the multiples of this time.
    pub(super) cpu_period_us: Option<u64>,
    /// By group, or one for all groups.
    pub(super) directories: Vec<Memory>,
    pub(super) running: Option<Running>,
}

impl Server {
    /// A server with these directories, which does not run yet. Without a volume it is fast.
    pub(super) fn new(directories: Vec<Memory>, volume: Option<Volume>) -> Self {
        if let Some(volume) = volume {
            directories[0].set_size(volume.size());
        }
        Self {
            disk: Disk {
                flush_us: volume.map_or(500, |it| it.flush_us),
                bytes_per_second: volume.map_or(1_000_000_000, |it| it.disk_bytes_per_second),
                hangs: false,
                is_behind: false,
                written_us: 0,
            },
            command_us: Arc::default(),
            leader_start_us: 0,
            machine_hangs: false,
            shares_apply_thread: false,
            cpu_period_us: None,
            directories,
            running: None,
        }
    }

    /// The bits of the tasks that wait for something that hangs.
    fn hung_tasks(&self) -> u16 {
        let of_disk = Task::Background.bit() | Task::Transfer.bit();
        (u16::from(self.disk.hangs) * of_disk) | (u16::from(self.machine_hangs) * Task::Apply.bit())
    }
}

/// The process of a server.
pub(super) struct Running {
    pub(super) nodes: Nodes,
    pub(super) server: SimServer,
    /// Set if the groups share their threads.
    pub(super) threads: Option<HostThreads>,
}

impl Running {
    /// When the process has work without any input.
    pub(super) fn deadline_us(&self) -> u64 {
        let of_nodes = self.nodes.timers.first().map_or(u64::MAX, |timer| timer.0);
        let (Some(threads), Some(driver)) = (&self.threads, &self.server.driver) else {
            return of_nodes.min(self.server.deadline_us());
        };
        let due_us = of_nodes.min(threads.deadline_us(driver));
        due_us.max(self.server.clock.true_us())
    }
}

/// The nodes of a process.
#[derive(Default)]
pub(super) struct Nodes {
    /// By group.
    pub(super) all: Vec<ScheduledNode>,
    /// The time of each node's next turn, and its group.
    timers: BTreeSet<(u64, usize)>,
}

impl Nodes {
    /// Gives a node a turn at once.
    pub(super) fn wake(&mut self, group: usize) {
        self.wake_at(group, 0);
    }

    /// The group whose turn is next, if its time has come.
    pub(super) fn due(&self, now_us: u64) -> Option<usize> {
        let &(wake_us, group) = self.timers.first()?;
        (wake_us <= now_us).then_some(group)
    }

    /// Adds the node of the next group.
    pub(super) fn add(
        &mut self,
        process: Process,
        directory: Memory,
        bulk_time: Option<Arc<dyn Waits>>,
    ) {
        self.all.push(ScheduledNode {
            process,
            healthy_since_us: None,
            missed: 0,
            serving_unhealthy_since_us: None,
            false_alarms: 0,
            directory,
            bulk_time,
            job: None,
            wake_us: 0,
            busy_until_us: [0; TASKS.len()],
            spins: Spins::default(),
            role: (Role::Follower, 0),
            leaderships: 0,
            started_term: 0,
        });
        self.wake(self.all.len() - 1);
    }

    fn wake_at(&mut self, group: usize, wake_us: u64) {
        let before_us = std::mem::replace(&mut self.all[group].wake_us, wake_us);
        self.timers.remove(&(before_us, group));
        self.timers.insert((wake_us, group));
    }
}

impl OpenGroups for Nodes {
    fn ids(&self) -> Vec<u32> {
        (1..=self.all.len() as u32).collect()
    }

    fn with<T>(&mut self, group: u32, run: impl FnOnce(&mut Network) -> T) -> Option<T> {
        let node = self.all.get_mut(group as usize - 1)?;
        Some(run(&mut node.process.stages.network))
    }

    fn poll_next(&mut self, group: u32) {
        self.wake(group as usize - 1);
    }
}

pub(super) struct ScheduledNode {
    pub(super) process: Process,
    /// The first of the consecutive checks at which it was healthy.
    pub(super) healthy_since_us: Option<u64>,
    /// The commit index at the end of the last fault before it was seen healthy.
    pub(super) missed: u64,
    /// The first of the consecutive checks at which it was unhealthy although it served.
    pub(super) serving_unhealthy_since_us: Option<u64>,
    /// The number of later ones at which its answers disproved its reason.
    pub(super) false_alarms: u32,
    directory: Memory,
    /// `None`: bulk I/O takes no time.
    bulk_time: Option<Arc<dyn Waits>>,
    /// The snapshot that is being written or restored. Dropped after `process`, whose end stops it.
    job: Option<LongJob>,
    wake_us: u64,
    /// By task.
    pub(super) busy_until_us: [u64; TASKS.len()],
    spins: Spins,
    /// Role and term after the last turn.
    pub(super) role: (Role, u64),
    /// How often the node has begun to lead.
    pub(super) leaderships: u64,
    /// The last term in which the time of `leader_start` has begun.
    started_term: u64,
}

impl ScheduledNode {
    /// Polls a task, and notes for how long that keeps its thread or the disk busy.
    fn poll(
        &mut self,
        task: Task,
        disk: &mut Disk,
        link: &mut SimConnections,
    ) -> Result<usize, Fault> {
        let process = &mut self.process;
        let now_us = process.clock.true_us();
        let busy_until_us = &mut self.busy_until_us[task as usize];
        match task {
            Task::Receive => process.stages.network.finish(),
            Task::FinishFlush => {
                let is_done = |done_us: &mut u64| *done_us <= now_us && !disk.hangs;
                if process.flush_done_us.take_if(is_done).is_none() {
                    return Ok(0);
                }
                self.directory.hold_flushes(false);
                let work = process.poll(task, link);
                self.directory.hold_flushes(true);
                work
            }
            Task::Flush => {
                let work = process.poll(task, link);
                // A flush of records may begin beside an idle sync. Both end then.
                let is_new = process.flush_done_us.is_none() || matches!(work, Ok(1..));
                if process.stages.append.flushing() && is_new {
                    process.flush_done_us = Some(disk.flush(unflushed_bytes(process), now_us));
                }
                work
            }
            Task::Apply => {
                let work = process.poll(task, link);
                *busy_until_us = process.clock.true_us();
                process.clock.set(now_us);
                work
            }
            Task::Background | Task::Transfer => {
                if let Some(bulk_time) = &self.bulk_time {
                    bulk_time.take_waited_us();
                    let has_job = self.job.is_some() || process.shared.handoff.has_jobs();
                    if task == Task::Background && has_job {
                        self.resume_job(now_us);
                        return Ok(1);
                    }
                    let work = process.poll(task, link);
                    *busy_until_us = now_us + bulk_time.take_waited_us();
                    return work;
                }
                let before = self.directory.counts().syncs;
                let work = process.poll(task, link);
                *busy_until_us = now_us + (self.directory.counts().syncs - before) * disk.flush_us;
                work
            }
            _ => process.poll(task, link),
        }
    }

    /// Runs the job of the background worker until it waits, or ends.
    fn resume_job(&mut self, now_us: u64) {
        let worker = &mut self.process.background.worker;
        let job = self
            .job
            .get_or_insert_with(|| LongJob::new(worker.next_job()));
        match job.resume() {
            Some(sleep_us) => self.busy_until_us[Task::Background as usize] = now_us + sleep_us,
            None => self.job = None,
        }
    }

    /// When one of these tasks has work, or the flush ends.
    fn deadline_us(&mut self, tasks: u16, disk: &Disk) -> u64 {
        let process = &mut self.process;
        let mut deadline_us = process
            .flush_done_us
            .filter(|_| !disk.hangs)
            .unwrap_or(u64::MAX);
        for task in TASKS {
            if tasks & task.bit() != 0 {
                let stages = &mut (&mut process.stages, &mut process.background);
                let due_us = match state_of_task(task, stages) {
                    _ if task == Task::Background && self.job.is_some() => 0,
                    (true, _) => 0,
                    (false, own_us) => process.clock.true_time_of(own_us),
                };
                deadline_us = deadline_us.min(due_us.max(self.busy_until_us[task as usize]));
            }
        }
        deadline_us
    }
}

fn unflushed_bytes(process: &Process) -> u64 {
    let (mut index, mut total) = (process.durable(), 0);
    let written = process.reader.written();
    while index < written {
        let (last, bytes) = process.reader.fit(index + 1, written, u64::MAX);
        index = last.max(index + 1);
        total += bytes;
    }
    total
}

pub(super) fn failed(at: Replica, error: impl std::fmt::Display) -> Violation {
    Violation {
        check: "no node fails",
        facts: format!("n{} g{}: {error}", at.id(), at.group + 1),
    }
}

impl Testbed<'_> {
    pub(super) fn start(&mut self, host: usize) -> CheckResult {
        trace!(self, "n{} starts", host + 1);
        let scenario = self.plan.scenario;
        let setup = ServerSetup {
            host,
            number: self.number,
            clock: NodeClock::new(self.now_us, TRUE_RATE, 0),
            group_count: self.plan.groups,
            is_driven: matches!(scenario, Scenario::ManyGroups(_)),
        };
        let mut server = SimServer::start(setup, &self.network);
        let (mut nodes, mut threads) = (Nodes::default(), None);
        let first = Replica { host, group: 0 };
        if let Scenario::ManyGroups(shared) = scenario {
            let volume = &self.servers[host].directories[0];
            let started = HostThreads::start(volume, shared, &server.clock);
            threads = Some(started.map_err(|error| failed(first, error))?);
        }
        let budgets = self.plan.config(first).host.budgets();
        for at in self.plan.nodes_of(&[host]) {
            let state = Ballast {
                bytes: 0,
                command_us: self.servers[host].command_us.clone(),
                clock: server.clock.clone(),
            };
            let (config, nonce) = (self.plan.config(at), self.rng.next());
            let mut timed = match &threads {
                Some(threads) => threads.set_up_node(at, &server, &config, state, nonce),
                None => self.set_up_node(at, &config, state, nonce)?,
            };
            timed.setup.budgets = budgets.clone();
            let opened = server.open_node(at.group, timed.setup);
            let (mut process, _) = opened.map_err(|error| failed(at, error))?;
            self.raft[at.group].on_start(host, &process)?;
            server.add_node(at.group, &process);
            if let Some(threads) = &mut threads {
                threads.add(at.group, &mut process);
            }
            nodes.add(process, timed.directory, timed.bulk_time);
        }
        if let Some(threads) = &threads {
            threads.finish_start();
        }
        self.servers[host].running = Some(Running {
            nodes,
            server,
            threads,
        });
        Ok(())
    }

    /// Sets up a node that has threads and a directory of its own.
    fn set_up_node<'a>(
        &self,
        at: Replica,
        config: &'a Config,
        state: Ballast,
        nonce: u64,
    ) -> Result<TimedSetup<'a>, Violation> {
        let server = &self.servers[at.host];
        let directory = server.directories[at.group].clone();
        directory.hold_flushes(true);
        let bulk_time = self.plan.volume.map(|_| {
            Arc::new(BulkTime {
                clock: state.clock.clone(),
                flush_us: server.disk.flush_us,
                bytes_per_second: server.disk.bytes_per_second,
                waited_us: AtomicU64::new(0),
            })
        });
        let timed = bulk_time.clone().map(|time| directory.with_time(time));
        let dir = timed.unwrap_or_else(|| directory.clone());
        // The write-backs of a journal for short flushes are jobs in the budget.
        let dir = if self.plan.scenario == Scenario::WaitingQuorum {
            disk::with_own_journal(&dir, 1).map_err(|error| failed(at, error))?
        } else {
            Journaled::new(dir, None)
        };
        Ok(TimedSetup {
            setup: NodeSetup::new(config, dir, Box::new(state), nonce),
            directory,
            bulk_time: bulk_time.map(|time| time as Arc<dyn Waits>),
        })
    }

    /// Ends the process of a server. If `silently`, its peers notice only by a timeout.
    pub(super) fn kill(&mut self, host: usize, silently: bool) {
        trace!(self, "n{} ends, silently: {silently}", host + 1);
        let running = self.servers[host].running.take().expect("it runs");
        drop(running.nodes); // The end of the driver must not shut the nodes down.
        running.server.end(silently);
    }

    /// Polls a server until it has nothing to do at the present time.
    pub(super) fn run_server(&mut self, host: usize) -> CheckResult {
        while let Some(running) = &mut self.servers[host].running {
            let has_received = running.server.receive(&mut running.nodes, true) > 0;
            let poller = || format!("the connections of n{}", host + 1);
            self.standstill
                .check(self.now_us, has_received.into(), poller)?;
            match running.nodes.due(self.now_us) {
                Some(group) => {
                    self.run_node(Replica { host, group })?;
                }
                _ if has_received => {}
                _ => break,
            }
        }
        Ok(())
    }

    /// Gives a node a turn: polls its tasks until none makes progress.
    pub(super) fn run_node(&mut self, at: Replica) -> CheckResult {
        let (now_us, server) = (self.now_us, &mut self.servers[at.host]);
        let mut tasks = ALL_TASKS & !server.hung_tasks();
        let running = server.running.as_mut().expect("it runs");
        if running.threads.is_some() {
            tasks &= UNDRIVEN;
        }
        if server.shares_apply_thread {
            let (all, apply) = (&mut running.nodes.all, Task::Apply as usize);
            let ends_us = all.iter().map(|node| node.busy_until_us[apply]);
            all[at.group].busy_until_us[apply] = ends_us.fold(0, u64::max);
        }
        let node = &mut running.nodes.all[at.group];
        let apply_us = &mut node.busy_until_us[Task::Apply as usize];
        if node.role.0 == Role::Leader && node.started_term < node.role.1 && *apply_us <= now_us {
            node.started_term = node.role.1;
            *apply_us = now_us + server.leader_start_us;
        }
        let (mut runnable, mut total) = (tasks, 0);
        while runnable != 0 {
            let mut due = std::mem::take(&mut runnable);
            for task in TASKS {
                if due & task.bit() == 0 || now_us < node.busy_until_us[task as usize] {
                    continue;
                }
                self.steps += 1;
                runnable &= !task.bit();
                let connections = &mut running.server.connections;
                let polled = node.poll(task, &mut server.disk, connections);
                let work = polled.map_err(|fault| failed(at, fault))?;
                let poller = || format!("{task:?} of {at}");
                self.standstill.check(now_us, work, poller)?;
                let raft = &mut self.raft[at.group];
                raft.after_poll((at.host, &node.process), (task, work), &self.network)?;
                if work > 0 {
                    total += work as u64;
                    runnable |= task.wakes() & tasks;
                    due |= runnable;
                }
            }
        }
        self.trace.note(now_us << 24 ^ total << 4 ^ at.host as u64);
        self.clients.take_answers(&mut node.process.queue, now_us);
        let role = (
            node.process.shared.role(),
            node.process.shared.consensus.term(),
        );
        if std::mem::replace(&mut node.role, role) != role {
            node.leaderships += u64::from(role.0 == Role::Leader);
            trace!(self, at => "is {} in term {}", role.0, role.1);
        }
        let wake_us = node.deadline_us(tasks, &server.disk);
        let spins = total == 0 && wake_us <= now_us;
        if spins {
            node.spins.count(format_args!("{at} cannot sleep"))?;
        } else {
            node.spins.reset();
        }
        running
            .nodes
            .wake_at(at.group, wake_us.max(now_us + u64::from(spins)));
        Ok(())
    }
}
