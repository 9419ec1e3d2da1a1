//! The thread `node` of a host, as the product's worker sees it.
//!
//! Each turn of a group and each received frame moves the host's clock on by its CPU time. The host
//! has one core, so none of its threads runs again until the simulation has reached that time.

use crate::flow::network::Network;
use crate::flow::network::multiplexer::OpenGroups;
use crate::sim::capacity::bulk_time::Waits;
use crate::sim::capacity::checks::CheckedGroup;
use crate::sim::capacity::clients::Clients;
use crate::sim::capacity::many_groups::stall::Observation;
use crate::sim::capacity::many_groups::threads::HostThreads;
use crate::sim::capacity::server::Nodes;
use crate::sim::connections::SimConnections;
use crate::sim::driver::DrivenHost;
use crate::sim::invariants::CheckResult;
use crate::sim::network::SimNetwork;
use crate::sim::node::clock::NodeClock;
use crate::sim::node::disk::SimStages;
use crate::sim::node::task::Task;

/// So many received frames take as much CPU time as the turn of a group.
const FRAMES_PER_TURN: u64 = 16;

pub(super) struct NodeThread<'a> {
    pub(super) threads: &'a mut HostThreads,
    pub(super) nodes: &'a mut Nodes,
    pub(super) connections: &'a mut SimConnections,
    pub(super) clock: &'a NodeClock,
    pub(super) clients: &'a mut Clients,
    /// The time of the simulation.
    pub(super) now_us: u64,
    pub(super) host: usize,
    pub(super) network: &'a SimNetwork,
    /// By group.
    pub(super) raft: &'a mut [CheckedGroup],
    /// The first failed check.
    pub(super) outcome: CheckResult,
}

impl NodeThread<'_> {
    /// Lets CPU time pass, and the time for which the thread has waited for the disk.
    fn spend(&self, cpu_us: u64) {
        let waited_us = self.threads.queue.take_waited_us();
        self.clock.set(self.clock.true_us() + cpu_us + waited_us);
    }

    fn watch_for_stall(&mut self, group: usize) {
        let shared = &self.nodes.all[group].process.shared;
        let node = Observation {
            term: shared.consensus.term(),
            is_transferring: self.nodes.all[group].process.core().is_transferring(),
            last: shared.watermarks.last.get(),
            durable: shared.watermarks.durable.get(),
        };
        self.threads.stalls[group].observe(self.clock.true_us(), node);
    }
}

impl DrivenHost for NodeThread<'_> {
    fn poll(&mut self, group: usize, tasks: &[Task]) -> usize {
        let mut work = 0;
        let process = &mut self.nodes.all[group].process;
        for &task in tasks {
            let done = match process.poll(task, self.connections) {
                Ok(done) => done,
                Err(fault) => {
                    process.shared.fail(fault);
                    break;
                }
            };
            work += done;
            if self.outcome.is_ok() {
                let raft = &mut self.raft[group];
                self.outcome = raft.after_poll((self.host, process), (task, done), self.network);
            }
        }
        self.watch_for_stall(group);
        let turns = u64::from(tasks.contains(&Task::Consensus));
        self.threads.turns[group] += turns;
        self.spend(turns * self.threads.turn_us);
        let node = &mut self.nodes.all[group];
        self.clients
            .take_answers(&mut node.process.queue, self.now_us);
        if node.role
            != (
                node.process.shared.role(),
                node.process.shared.consensus.term(),
            )
        {
            self.nodes.wake(group); // For the trace.
        }
        work
    }

    fn stages(&mut self, group: usize) -> Option<&mut SimStages> {
        Some(&mut self.nodes.all[group].process.stages)
    }

    fn receive(&mut self, poll_next: &mut dyn FnMut(usize)) -> usize {
        let groups = &mut Receivers {
            nodes: self.nodes,
            poll_next,
        };
        let mut frames = 0;
        while let count @ 1.. = self.connections.receive(groups) {
            frames += count;
        }
        let was_due = self
            .connections
            .exchange_heartbeats(self.clock.now_us(), true, groups);
        self.spend(frames as u64 * self.threads.turn_us / FRAMES_PER_TURN);
        frames + usize::from(was_due)
    }

    fn note_lag(&mut self, take_lag_us: &mut dyn FnMut(u64) -> u64) {
        let now_us = self.clock.now_us();
        if self.connections.deadline_us() <= now_us {
            self.connections.note_lag(take_lag_us(now_us));
        }
    }

    fn deadline_us(&mut self) -> u64 {
        if self.connections.has_events() {
            0
        } else {
            self.connections.deadline_us()
        }
    }

    fn reap(&mut self) {
        self.threads.journal.reap();
    }

    fn submit(&mut self) {
        self.threads.journal.submit();
    }
}

/// The nodes of a host, with the worker as their scheduler.
struct Receivers<'a> {
    nodes: &'a mut Nodes,
    poll_next: &'a mut dyn FnMut(usize),
}

impl OpenGroups for Receivers<'_> {
    fn ids(&self) -> Vec<u32> {
        self.nodes.ids()
    }

    fn with<T>(&mut self, group: u32, run: impl FnOnce(&mut Network) -> T) -> Option<T> {
        self.nodes.with(group, run)
    }

    fn poll_next(&mut self, group: u32) {
        (self.poll_next)(group as usize - 1);
    }
}
