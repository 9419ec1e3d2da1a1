//! The steps that scenarios consist of: bootstrap, calls of an operator, loads and faults.

use std::fmt::Display;
use std::time::Duration;

use crate::node::Node;
use crate::request::pending::Pending;
use crate::sim::capacity::checks::COMMITS;
use crate::sim::capacity::clients::{Pace, Request};
use crate::sim::capacity::{CONDITION_US, ELECTION_US, LEADER, Testbed};
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::node::Process;
use crate::sim::nodes::Replica;
use crate::sim::world::trace;
use crate::status::Role;
use crate::types::NodeId;

/// The interval between the commands of a light load, on each node.
pub(super) const LIGHT_INTERVAL_US: u64 = 100_000;
/// The time limit of a step that prepares a scenario, on fast links and disks.
const PREPARE_US: u64 = 20 * ELECTION_US;

/// A fault of one server, which lasts until the scenario ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    HungDisk,
    HungMachine,
    CutOff,
    Down,
}

pub(super) const FAULTS: [Fault; 4] = [
    Fault::HungDisk,
    Fault::HungMachine,
    Fault::CutOff,
    Fault::Down,
];

impl Fault {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::HungDisk => "fault: disk hangs",
            Self::HungMachine => "fault: state machine hangs",
            Self::CutOff => "fault: cut off",
            Self::Down => "fault: crash",
        }
    }
}

impl Testbed<'_> {
    pub(super) fn process(&self, at: Replica) -> &Process {
        let running = self.servers[at.host].running.as_ref();
        &running.expect("it runs").nodes.all[at.group].process
    }

    /// The handle of a node, for a call. The node gets a turn afterwards.
    pub(super) fn node(&mut self, at: Replica) -> &Node {
        let running = self.servers[at.host].running.as_mut();
        running.expect("it runs").nodes.wake(at.group);
        &self.process(at).node
    }

    pub(super) fn leads(&self, at: Replica) -> bool {
        self.process(at).shared.role() == Role::Leader
    }

    /// Starts all servers, and moves all leaders to the first.
    pub(super) fn found(&mut self) -> CheckResult {
        for host in 0..self.plan.hosts {
            self.start(host)?;
        }
        let leaders = self.plan.nodes_of(&[LEADER]);
        while !leaders.iter().all(|at| self.leads(*at)) {
            if self.now_us > PREPARE_US {
                return violation(COMMITS, "n1 does not become the leader of a new cluster");
            }
            for at in self.plan.nodes_of(&self.plan.hosts_except(&[LEADER])) {
                if self.leads(at) {
                    drop(self.node(at).transfer_leadership(Some(NodeId(1))));
                }
            }
            self.run_for(ELECTION_US / 4)?;
        }
        self.grow_states(0)?;
        self.run_for(ELECTION_US / 4)
    }

    /// Makes a call `count` times on the leader of each filled group. All calls must succeed.
    pub(super) fn call_leaders<E: Display>(
        &mut self,
        count: u64,
        call: impl Fn(&Node) -> Result<Pending<E>, E>,
    ) -> CheckResult {
        let leaders = self.plan.nodes_of(&[LEADER]);
        let nodes = leaders[..self.plan.filled_groups() as usize].repeat(count as usize);
        let calls = nodes.into_iter().map(|at| call(self.node(at))).collect();
        self.await_calls(calls)
    }

    /// Runs until these calls have ended. All must succeed.
    pub(super) fn await_calls<E: Display>(
        &mut self,
        mut calls: Vec<Result<Pending<E>, E>>,
    ) -> CheckResult {
        let until_us = self.now_us + PREPARE_US;
        while let Some(call) = calls.pop() {
            match call.map(|pending| pending.wait_timeout(Duration::ZERO)) {
                Ok(Ok(Ok(_))) => {}
                Err(error) | Ok(Ok(Err(error))) => return violation(COMMITS, error),
                Ok(Err(_)) if self.now_us > until_us => {
                    return violation(COMMITS, "a call on the leader does not end");
                }
                Ok(Err(pending)) => {
                    calls.push(Ok(pending));
                    self.run_for(CONDITION_US)?;
                }
            }
        }
        Ok(())
    }

    /// Commits a command in each group. Together they add so many bytes to the states.
    pub(super) fn grow_states(&mut self, bytes: u64) -> CheckResult {
        let command = (bytes / self.plan.filled_groups()).to_le_bytes();
        self.call_leaders(1, |node| node.propose(&command))
    }

    /// Commits commands with at least so many bytes, in all groups together.
    pub(super) fn grow_logs(&mut self, bytes: u64) -> CheckResult {
        let command = vec![0; self.plan.command_bytes as usize];
        let mut left = bytes.div_ceil(self.plan.command_bytes * self.plan.filled_groups());
        while left > 0 {
            let count = left.min(16);
            self.call_leaders(count, |node| node.propose(&command))?;
            left -= count;
        }
        Ok(())
    }

    /// Gives all links of these servers the speed of the plan.
    pub(super) fn slow_links(&mut self, hosts: &[usize]) {
        let mut network = self.network.state();
        for &host in hosts {
            for peer in 0..self.plan.hosts {
                network.pipe(host, peer).speed = self.plan.link;
                network.pipe(peer, host).speed = self.plan.link;
            }
        }
    }

    /// Adds short commands that no link or disk notices.
    pub(super) fn add_light_load(&mut self, hosts: &[usize]) {
        let interval_us = LIGHT_INTERVAL_US;
        self.add_load(
            hosts,
            Request::Write { bytes: 100 },
            Pace::Open { interval_us },
        );
    }

    /// Adds commands that together take this share of a slow link.
    pub(super) fn add_share_of_link(&mut self, hosts: &[usize], bytes: u64, percent: u64) {
        let nodes = (hosts.len() * self.plan.groups) as u64;
        let interval_us = self.plan.link.time_us(bytes * nodes) * 100 / percent;
        self.add_load(hosts, Request::Write { bytes }, Pace::Open { interval_us });
    }

    /// Begins or ends a fault on these servers.
    pub(super) fn set_fault(&mut self, fault: Fault, hosts: &[usize], is_on: bool) -> CheckResult {
        if is_on {
            self.fault_us = self.now_us;
        } else {
            self.note_missed_commits();
        }
        for &host in hosts {
            let verb = if is_on { "begins" } else { "ends" };
            trace!(self, "n{} {verb} {}", host + 1, fault.name());
            self.counts.add_many(fault.name(), is_on.into());
            match fault {
                Fault::HungDisk => self.servers[host].disk.hangs = is_on,
                Fault::HungMachine => self.servers[host].machine_hangs = is_on,
                Fault::CutOff => {
                    let mut network = self.network.state();
                    for peer in self.plan.hosts_except(&[host]) {
                        network.cut(host, peer, is_on);
                        network.cut(peer, host, is_on);
                    }
                }
                Fault::Down if is_on => {
                    let silently = self.rng.chance(500_000);
                    self.kill(host, silently);
                }
                Fault::Down => self.start(host)?,
            }
            if let Some(running) = &mut self.servers[host].running {
                (0..self.plan.groups).for_each(|group| running.nodes.wake(group));
            }
        }
        Ok(())
    }

    /// Runs with a fault on these servers for some time.
    pub(super) fn disturb(&mut self, fault: Fault, hosts: &[usize], time_us: u64) -> CheckResult {
        self.set_fault(fault, hosts, true)?;
        self.run_for(time_us)?;
        self.set_fault(fault, hosts, false)
    }
}
