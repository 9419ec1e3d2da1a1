//! The scheduler: polls one task of one node after another.
//!
//! A host runs a node of each group. Its nodes share a clock, the threads, the journal and the
//! connections, so a crash, a pause or a descheduled thread affects all of them.
//!
//! It knows nothing about what a stage does. The seed determines the order of polls. A node sleeps
//! when all of its tasks were polled without progress and no stage reports work, which is how the
//! product's threads decide. While any node has work, time stands still, except for the small cost
//! of some polls.

mod checks;
mod driven;
mod embedding;
mod faults;
mod feed;
mod journal;
pub(crate) mod liveness;
mod members;
mod operations;
mod quiesce;
mod requests;
mod reset;
pub(crate) mod restart;
pub(crate) mod states;
mod time;

use crate::flow::links::shared::Stop;
use crate::request::own_thread::HostNumber;
use crate::sim::counts::Counts;
use crate::sim::driver::SimDriver;
use crate::sim::event_loop::EventLoop;
use crate::sim::fault_schedule::FaultSchedule;
use crate::sim::group::SimGroup;
use crate::sim::host::SimHost;
use crate::sim::invariants::standstill::Standstill;
use crate::sim::invariants::wakes::Threads;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::journal::SimJournal;
use crate::sim::network::SimNetwork;
use crate::sim::node::SimNode;
use crate::sim::node::task::{ALL_TASKS, CLIENT, RECEIVE, TASKS, Task, UNDRIVEN};
use crate::sim::nodes::{Nodes, NodesOfHost, Replica};
use crate::sim::plan::RunPlan;
use crate::sim::rng::Rng;
use crate::sim::trace::{Listener, Trace};
use crate::sim::{MAX_GROUPS, Options};

pub(crate) struct World<'a> {
    pub(crate) plan: RunPlan,
    pub(crate) now_us: u64,
    pub(crate) steps: u64,
    pub(crate) standstill: Standstill,
    /// Stands for all hosts: their parts run on one thread.
    pub(crate) number: HostNumber,
    pub(crate) hosts: Vec<SimHost>,
    pub(crate) groups: Vec<SimGroup>,
    pub(crate) nodes: Nodes,
    pub(crate) network: SimNetwork,
    pub(crate) faults: FaultSchedule,
    pub(crate) counts: Counts,
    pub(crate) trace: Trace<'a>,
    /// No more faults are injected.
    pub(crate) fault_free: bool,
    /// The hosts on which a release has failed, until the test has ended their tasks.
    pub(crate) failed_hosts: Vec<usize>,
    order: Rng,
    pub(crate) rng: Rng,
}

/// Writes a line of the trace if there is a listener. `replica => …`: the line begins with the name
/// of that node.
macro_rules! trace {
    ($world:expr, $at:expr => $($what:tt)*) => {
        if $world.trace.listens() {
            let (now_us, at) = ($world.now_us, $at);
            $world.trace.node_line(now_us, at, format_args!($($what)*));
        }
    };
    ($world:expr, $($what:tt)*) => {
        if $world.trace.listens() {
            let now_us = $world.now_us;
            $world.trace.line(now_us, format_args!($($what)*));
        }
    };
}
pub(crate) use trace;

impl<'a> World<'a> {
    pub(crate) fn new(options: &Options, listener: Option<Listener<'a>>) -> Self {
        let groups = options.groups.map(|groups| groups.clamp(1, MAX_GROUPS));
        let mut rng = Rng::new(options.seed);
        let mut plan = RunPlan::draw(&mut rng.fork(), groups, options.operator);
        match &options.hosted {
            Some(service) => plan.host(service),
            None => {
                plan.draw_embedding(&mut Rng::new(!options.seed));
                plan.draw_right_clocks(&mut Rng::new(options.seed.rotate_left(32) ^ 0xC10C));
            }
        }
        plan.draw_drivers(&mut Rng::new(!options.seed).fork());
        // A draw would give every seed another run.
        plan.has_final_repairs = options.final_repairs.unwrap_or(options.seed % 4 != 3);
        plan.postpones_commits = options.seed % 4 == 2;
        Self::of(plan, &mut rng, listener)
    }

    pub(crate) fn of(plan: RunPlan, rng: &mut Rng, listener: Option<Listener<'a>>) -> Self {
        let network = SimNetwork::new(plan.hosts, plan.conditions.clone(), rng.fork());
        let mut node_rng = rng.fork();
        let (hosts, nodes) = draw_nodes(&plan, &mut node_rng);
        let groups: Vec<SimGroup> = (0..plan.workloads.len())
            .map(|group| SimGroup::new(rng.fork(), &plan, group))
            .collect();
        let faults = FaultSchedule::new(rng.fork(), &plan);
        Self {
            now_us: 0,
            steps: 0,
            standstill: Standstill::default(),
            number: HostNumber::next(),
            hosts,
            trace: Trace::new(listener, groups.len()),
            groups,
            nodes,
            network,
            faults,
            counts: Counts::default(),
            fault_free: false,
            failed_hosts: Vec::new(),
            order: rng.fork(),
            rng: node_rng,
            plan,
        }
    }

    /// Runs until `until_us`. `false`: `most` polls were reached first.
    pub(crate) fn run(&mut self, until_us: u64, most: u64) -> Result<bool, Violation> {
        while self.steps < most {
            if self.turn(until_us)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The tasks of a node that may be polled now.
    fn ready(&self, at: Replica) -> u16 {
        self.nodes[at].runnable & self.hosts[at.host].schedulable()
    }

    /// Whether the connections of a host may be polled now, or its driver.
    fn may_receive(&self, host: usize) -> bool {
        let host = &self.hosts[host];
        let is_notified = || host.is_driven && host.driver().is_some_and(SimDriver::is_notified);
        (host.receives || is_notified()) && host.schedulable() & RECEIVE != 0
    }

    /// Picks a host with work, and a task of one of its nodes. `RECEIVE` is a task of the host.
    pub(crate) fn pick(&mut self) -> Option<(Replica, u16)> {
        let count = self.hosts.len();
        let first = self.order.below(count as u64) as usize;
        for host in (first..count).chain(0..first) {
            let schedulable = self.hosts[host].schedulable();
            let receives = u32::from(self.may_receive(host));
            let nodes = self.nodes.on_host(host);
            let mut ready = receives;
            for node in nodes {
                if node.runnable != 0 {
                    ready += (node.runnable & schedulable).count_ones();
                }
            }
            if ready == 0 {
                continue;
            }
            let mut skip = self.order.below(ready.into()) as u32;
            if skip < receives {
                return Some((Replica { group: 0, host }, RECEIVE));
            }
            skip -= receives;
            for (group, node) in nodes.iter().enumerate() {
                let mut left = node.runnable & schedulable;
                if skip >= left.count_ones() {
                    skip -= left.count_ones();
                    continue;
                }
                for _ in 0..skip {
                    left &= left - 1;
                }
                return Some((Replica { group, host }, left.isolate_lowest_one()));
            }
        }
        None
    }

    /// Lets these tasks of a node be polled. Those of a driver need a wake-up of its own, which is
    /// checked when the node sleeps again.
    pub(crate) fn schedule(&mut self, at: Replica, mut tasks: u16) {
        if self.hosts[at.host].is_driven {
            tasks = tasks & UNDRIVEN | CLIENT;
        }
        self.nodes[at].runnable |= tasks & !RECEIVE;
        self.hosts[at.host].receives |= tasks & RECEIVE != 0;
    }

    /// Lets all tasks on a host be polled.
    pub(crate) fn schedule_all(&mut self, host: usize) {
        for at in self.nodes.replicas(host) {
            if self.nodes[at].process.is_some() {
                self.schedule(at, ALL_TASKS);
            }
        }
    }

    pub(crate) fn step(&mut self, at: Replica, bit: u16) -> CheckResult {
        self.steps += 1;
        if !self.fault_free && self.order.chance(self.plan.cost_ppm) {
            let cost = self.order.between(1, 30);
            self.advance_to(self.now_us + cost)?;
            let is_ready = match bit {
                RECEIVE => self.may_receive(at.host),
                _ => self.ready(at) & bit != 0,
            };
            if !is_ready {
                return Ok(());
            }
        }
        if !self.fault_free && self.order.chance(self.plan.stall_ppm) && bit != CLIENT {
            let longest = self.plan.config.group.election_timeout.as_micros() as u64 / 2;
            let until = self.now_us + self.order.below(longest);
            self.hosts[at.host].stalled = Some((bit, until));
            self.counts.add("fault: stage descheduled");
            return Ok(());
        }
        let work = if bit == CLIENT {
            self.take_answers(at, 1 + (self.steps % 64) as usize)?
        } else if bit == RECEIVE && self.hosts[at.host].is_driven {
            self.drive(at.host)?.into()
        } else if bit == RECEIVE {
            self.receive(at.host)?
        } else {
            let task = TASKS[bit.trailing_zeros() as usize];
            match self.poll(at, task)? {
                Some(work) => work,
                None => return Ok(()), // The process has ended.
            }
        };
        self.trace.note(
            self.now_us << 20
                ^ (work as u64) << 12
                ^ u64::from(bit.trailing_zeros()) << 4
                ^ at.host as u64
                ^ (at.group as u64) << 60,
        );
        if bit == CLIENT {
            let poller = || format!("the clients of {at}");
            self.standstill.check(self.now_us, work, poller)?;
        }
        if bit == RECEIVE {
            self.hosts[at.host].receives &= work > 0;
        } else if work > 0 {
            self.nodes[at].spins.reset();
            let woken = match bit {
                _ if self.plan.polls_all => ALL_TASKS,
                CLIENT => CLIENT,
                _ => TASKS[bit.trailing_zeros() as usize].wakes(),
            };
            self.schedule(at, woken);
        } else {
            self.nodes[at].runnable &= !bit;
        }
        self.sleep_if_idle(at, bit)
    }

    /// Lets nodes sleep that have nothing left to poll after a poll of this task.
    fn sleep_if_idle(&mut self, at: Replica, polled: u16) -> CheckResult {
        if self.may_receive(at.host) {
            return Ok(());
        }
        if polled != RECEIVE {
            return match self.ready(at) {
                0 => self.sleep(at),
                _ => Ok(()),
            };
        }
        for at in self.nodes.replicas(at.host) {
            if self.ready(at) == 0 {
                self.sleep(at)?;
            }
        }
        Ok(())
    }

    /// Polls a task once and checks the result. `None`: the process ended.
    pub(crate) fn poll(&mut self, at: Replica, task: Task) -> Result<Option<usize>, Violation> {
        let node = &mut self.nodes[at];
        let process = node.process.as_mut().expect("it runs");
        let before = (
            process.stages.append.flushing(),
            process.shared.consensus.term(),
        );
        let flushes = process.stages.append.log().flushes();
        let steps = task.waits_for_no_disk().then(|| node.disk.steps());
        let stages = (&mut process.stages, &mut process.background);
        // A group that is draining is polled all the time.
        let was_idle = process.shared.stop() == Stop::No
            && Threads::is_idle(task, process.clock.now_us(), stages);
        let host = &mut self.hosts[at.host];
        let server = host.process.as_mut().expect("it runs");
        let polled = if self.plan.postpones_commits {
            process.poll_and_postpone(task, &mut server.connections)
        } else {
            process.poll(task, &mut server.connections)
        };
        let has_started_flush =
            task == Task::Flush && process.stages.append.log().flushes() > flushes;
        if let Some(journal) = host.journal.as_mut().filter(|_| has_started_flush) {
            journal.submit_soon(self.now_us);
        }
        if steps.is_some_and(|before| node.disk.steps() != before) {
            let what = format!("node {}: {task:?} waits for the disk", at.id());
            violation("no disk delays the connections", what)?;
        }
        match polled {
            Ok(work) => {
                let poller = || format!("{task:?} of {at}");
                self.standstill.check(self.now_us, work, poller)?;
                if work > 0 {
                    trace!(self, at => "{task:?} {work}");
                    if was_idle {
                        let what =
                            format!("node {}: {task:?} did {work} without having work", at.id());
                        violation("stages say when they have work", what)?;
                    }
                }
                if task == Task::Consensus && self.trace.reports_transitions() {
                    self.report_transitions(at);
                }
                self.check_after_poll(at, task, work, before)?;
                if has_started_flush || work > 0 && !task.waits_for_no_disk() {
                    self.advance_journal(at.host)?;
                }
                Ok(Some(work))
            }
            Err(fault) => {
                let process = self.nodes[at].running();
                if task == Task::Apply && process.shared.fault().is_some() {
                    self.counts.add("path: group failed in a poll of apply");
                }
                self.on_fault(at, fault)?;
                Ok(None)
            }
        }
    }

    /// Passes on what the core of a node has done since the last call.
    fn report_transitions(&mut self, at: Replica) {
        let process = self.nodes[at].running_mut();
        let transitions = process
            .stages
            .consensus
            .update_core(|core| core.take_transitions());
        self.trace.transitions(self.now_us, at, &transitions);
    }

    /// Polls the connections of a host once, and checks the nodes that have received something.
    pub(crate) fn receive(&mut self, host: usize) -> Result<usize, Violation> {
        self.receive_for(host).map(|(work, _)| work)
    }

    /// Polls as `receive` does, and also returns the bits of the groups that have received
    /// something.
    fn receive_for(&mut self, host: usize) -> Result<(usize, u64), Violation> {
        let mut nodes = NodesOfHost {
            nodes: &mut self.nodes,
            host,
            received: 0,
        };
        let is_running = self.hosts[host].schedulable() & Task::Consensus.bit() != 0;
        let server = self.hosts[host].process.as_mut().expect("it runs");
        let steps = nodes.disk_steps();
        let work = server.receive(&mut nodes, is_running);
        if nodes.disk_steps() != steps {
            let what = format!("host {}: receiving waits for the disk", host + 1);
            violation("no disk delays the connections", what)?;
        }
        let received = nodes.received;
        let poller = || format!("the connections of n{}", host + 1);
        self.standstill.check(self.now_us, work, poller)?;
        self.trace_link_events();
        for at in self.nodes.replicas(host) {
            if received >> at.group & 1 == 1 {
                self.finish_receiving(at)?;
            }
        }
        Ok((work, received))
    }

    fn finish_receiving(&mut self, at: Replica) -> CheckResult {
        let Some(process) = &mut self.nodes[at].process else {
            return Ok(()); // A fault of another group has ended the host.
        };
        if let Err(fault) = process.stages.network.finish() {
            return self.on_fault(at, fault);
        }
        trace!(self, at => "has received something");
        self.check_after_poll(at, Task::Receive, 1, (false, 0))?;
        self.nodes[at].spins.reset();
        let woken = if self.plan.polls_all {
            ALL_TASKS
        } else {
            Task::Receive.wakes()
        };
        self.schedule(at, woken);
        Ok(())
    }

    /// Decides when a flush of the node's own files will complete.
    pub(crate) fn schedule_flush(&mut self, at: Replica) {
        let speed = self.disk_speed(at.host);
        let node = &mut self.nodes[at];
        let process = node.process.as_mut().expect("it runs");
        let is_flushing = process.stages.append.flushing() && node.disk.is_flushing();
        let done_us = || self.now_us + speed.draw(&mut self.rng);
        process.schedule_flush(is_flushing, &node.disk, done_us);
    }

    /// All tasks were polled without progress: the node sleeps, unless it reports work.
    fn sleep(&mut self, at: Replica) -> CheckResult {
        let now_us = self.now_us;
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else {
            return Ok(());
        };
        if let Some((_, until)) = self.hosts[at.host].stalled {
            let deadline = process.deadline_us();
            node.wake_us = if deadline > now_us {
                deadline.min(until)
            } else {
                until
            };
            return Ok(());
        }
        let has_work = process.has_work();
        self.check_embedder_may_sleep(at)?;
        let node = &mut self.nodes[at];
        if has_work {
            node.spins.count(format_args!("{at} reports work"))?;
            self.schedule(at, ALL_TASKS);
        }
        self.schedule_flush(at);
        if has_work {
            return Ok(());
        }
        let node = &mut self.nodes[at];
        let process = node.process.as_mut().expect("it runs");
        let deadline_us = process.deadline_us();
        if deadline_us <= now_us {
            node.spins.count(format_args!("{at} is overdue"))?;
        }
        node.wake_us = deadline_us.max(now_us + 1);
        if let Some(until) = node.drains_until_us {
            let gone = process.is_drained() || process.clock.now_us() >= until;
            node.wake_us = node.wake_us.min(process.clock.true_time_of(until));
            if gone {
                self.on_shutdown(at)?;
            }
        }
        Ok(())
    }

    /// Lets the nodes on a host be polled whose time has come, and starts those that are due.
    fn wake(&mut self, at: usize) -> CheckResult {
        let now_us = self.now_us;
        let host = &mut self.hosts[at];
        if let Some(process) = &host.process {
            process.clock.set(now_us);
        }
        if let Some(until) = host.paused_until_us {
            if until > now_us {
                return Ok(());
            }
            host.paused_until_us = None;
            self.network.state().set_paused(at, false);
            self.schedule_all(at);
        }
        if self.hosts[at]
            .stalled
            .is_some_and(|(_, until)| until <= now_us)
        {
            self.hosts[at].stalled = None;
            self.schedule_all(at);
        }
        if self.hosts[at]
            .journal()
            .is_some_and(|journal| journal.next_us() <= now_us)
        {
            self.advance_journal(at)?;
        }
        for at in self.nodes.replicas(at) {
            self.wake_node(at)?;
        }
        if let Some(process) = &self.hosts[at].process {
            let is_due = process.is_due();
            self.hosts[at].receives |= is_due || self.has_input(at);
        }
        Ok(())
    }

    fn wake_node(&mut self, at: Replica) -> CheckResult {
        let now_us = self.now_us;
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else {
            let may_start = !node.retired && !self.hosts[at.host].leaves;
            if may_start && node.start_us <= now_us {
                self.start(at)?;
            }
            return Ok(());
        };
        if process.release_flush(&node.disk, now_us) {
            match self.hosts[at.host].driver_mut() {
                Some(driver) => driver.flushed |= 1 << at.group,
                None => node.runnable |= Task::FinishFlush.bit(),
            }
        }
        if node.wake_us <= now_us {
            // The node sets its next wake-up when it sleeps again.
            node.wake_us = u64::MAX;
            let host = self.hosts[at.host].process.as_mut().expect("it runs");
            host.threads.check_timers(
                at.id(),
                process.clock.now_us(),
                &process.chosen,
                (&mut process.stages, &mut process.background),
            )?;
            self.schedule(at, ALL_TASKS);
        }
        Ok(())
    }

    /// Whether the node runs, its host is not paused, and it is not from before a reset.
    pub(crate) fn runs(&self, at: Replica) -> bool {
        let node = &self.nodes[at];
        node.process.is_some() && !node.is_left_behind && self.hosts[at.host].runs()
    }

    /// The first node of a group that meets a condition.
    pub(crate) fn find(
        &self,
        group: usize,
        is_it: impl Fn(Replica, &SimNode) -> bool,
    ) -> Option<Replica> {
        let replicas = (0..self.hosts.len()).map(|host| Replica { group, host });
        replicas.into_iter().find(|&at| is_it(at, &self.nodes[at]))
    }
}

impl EventLoop for World<'_> {
    fn now_us(&self) -> u64 {
        self.now_us
    }

    fn poll_next(&mut self) -> Result<bool, Violation> {
        if self.faults.is_due() {
            self.inject_fault()?;
        }
        let Some((at, bit)) = self.pick() else {
            return Ok(false);
        };
        self.step(at, bit).map(|()| true)
    }

    fn next_us(&self) -> u64 {
        let mut next = self.network.state().next_us().min(self.faults.next_us());
        for (at, host) in self.hosts.iter().enumerate() {
            if let Some(until) = host.paused_until_us {
                next = next.min(until);
                continue;
            }
            next = next.min(host.stalled.map_or(u64::MAX, |(_, until)| until));
            next = next.min(host.journal.as_ref().map_or(u64::MAX, SimJournal::next_us));
            if let Some(process) = &host.process
                && host.schedulable() & RECEIVE != 0
            {
                next = next.min(process.deadline_us());
            }
            for node in self.nodes.on_host(at) {
                next = next.min(match &node.process {
                    Some(process) => node.wake_us.min(process.flush_done_us.unwrap_or(u64::MAX)),
                    None if node.retired || host.leaves => u64::MAX,
                    None => node.start_us,
                });
            }
        }
        for group in &self.groups {
            next = next.min(group.clients.next_us());
            next = next.min(group.operator.as_ref().map_or(u64::MAX, |it| it.next_us));
        }
        next
    }

    fn advance_to(&mut self, now_us: u64) -> CheckResult {
        self.now_us = now_us;
        for group in &mut self.groups {
            group.clients.set_time(now_us);
        }
        self.network.state().tick(now_us);
        for host in 0..self.hosts.len() {
            self.wake(host)?;
        }
        if self.faults.next_us() <= now_us {
            self.on_fault_time()?;
        }
        for group in 0..self.groups.len() {
            if self.groups[group].clients.next_us() <= now_us {
                self.on_client_time(group)?;
            }
            let operator = self.groups[group].operator.as_ref();
            if operator.is_some_and(|operator| operator.next_us <= now_us) {
                self.on_operator_time(group)?;
            }
        }
        Ok(())
    }
}

/// Draws the hosts, and the nodes on them.
fn draw_nodes(plan: &RunPlan, rng: &mut Rng) -> (Vec<SimHost>, Nodes) {
    let groups = plan.workloads.len();
    let mut nodes = Vec::new();
    let hosts = (0..plan.hosts).map(|host| {
        let host_is_outside = host >= plan.initial_members;
        let replicas = (0..groups).map(|group| Replica { group, host });
        let here = replicas.map(|at| SimNode::new(at, plan, rng));
        let mut here: Vec<SimNode> = here.collect();
        let host = SimHost::new(host, plan, rng);
        for node in &mut here {
            node.start_us = if host_is_outside {
                // Until an operator needs it.
                u64::MAX
            } else {
                host.first_start_us
            };
        }
        nodes.append(&mut here);
        host
    });
    (hosts.collect(), Nodes::new(groups, nodes))
}
