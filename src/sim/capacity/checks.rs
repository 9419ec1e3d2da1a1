//! The promises of progress, and the checks and measures that scenarios share.

use crate::sim::capacity::{LEADER, SECOND_US, Testbed};
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::raft::RaftChecks;
use crate::sim::invariants::seen::SeenNode;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::network::SimNetwork;
use crate::sim::node::Process;
use crate::sim::node::task::Task;
use crate::sim::world::trace;

/// While a majority is connected, and its disks and links carry the load, commands are committed.
pub(super) const COMMITS: &str = "a working majority commits";
/// After a disturbance the group returns to its earlier rate by itself, under the same load.
pub(super) const RECOVERS: &str = "the rate returns";
/// On one connection, an entry or a chunk is sent again only if the receiver lacks it.
pub(super) const SENDS_ONCE: &str = "data is sent once";
/// A successor or a removal does not stop the writes if another choice would not.
pub(super) const CHOOSES_WELL: &str = "a chosen step keeps the writes going";
/// Status and readiness are good only while the work that they stand for succeeds.
pub(super) const TELLS_TRUTH: &str = "a node is fit while it works";

/// The checks of Raft's invariants for a group, which has one history.
pub(super) struct CheckedGroup {
    checks: RaftChecks,
    /// By host.
    nodes: Vec<SeenNode>,
}

impl CheckedGroup {
    pub(super) fn new(hosts: usize, initial_members: usize) -> Self {
        Self {
            checks: RaftChecks::new(initial_members),
            nodes: vec![SeenNode::default(); hosts],
        }
    }

    pub(super) fn leader_count(&self) -> usize {
        self.checks.leadership.leader_count()
    }

    pub(super) fn on_start(&mut self, host: usize, process: &Process) -> CheckResult {
        self.checks.on_start(host, &mut self.nodes[host], process)
    }

    pub(super) fn after_poll(
        &mut self,
        (host, process): (usize, &Process),
        poll: (Task, usize),
        network: &SimNetwork,
    ) -> CheckResult {
        let (before, rest) = self.nodes.split_at_mut(host);
        let (node, after) = rest.split_first_mut().expect("each host has a node");
        let others = before.iter().chain(&*after).map(SeenNode::copy);
        (self
            .checks
            .after_poll(poll, (node, process), others, network))
        .map(drop)
    }
}

impl Testbed<'_> {
    /// Writes a measurement into the trace, and fails a check unless it `holds`.
    pub(super) fn require(
        &mut self,
        check: &'static str,
        holds: bool,
        facts: String,
    ) -> CheckResult {
        trace!(self, "measured: {facts}");
        if holds {
            Ok(())
        } else {
            violation(check, facts)
        }
    }

    pub(super) fn check_repeats(&self) -> CheckResult {
        let repeat = self.network.state().unrequested_repeat.take();
        repeat.map_or(Ok(()), |facts| violation(SENDS_ONCE, facts))
    }

    /// Runs for some time. Returns the bytes per second in the long commands that have succeeded.
    pub(super) fn measure_rate(&mut self, time_us: u64) -> Result<u64, Violation> {
        let since_us = self.now_us;
        self.run_for(time_us)?;
        let count = self.clients.successes_since(since_us).len() as u64;
        Ok(count * self.plan.command_bytes * SECOND_US / time_us)
    }

    /// Runs until a new request has succeeded on each node of these servers.
    pub(super) fn check_serves_within(
        &mut self,
        check: &'static str,
        hosts: &[usize],
        limit_us: u64,
    ) -> CheckResult {
        let (since_us, mut seen_us) = (self.now_us, self.now_us);
        let mut waiting = self.plan.nodes_of(hosts);
        self.run_until(limit_us, |testbed| {
            for success in testbed.clients.successes_since(seen_us) {
                waiting.retain(|at| *at != success.at || success.begun_us < since_us);
            }
            seen_us = testbed.now_us;
            waiting.is_empty()
        })?;
        let (took_ms, limit_ms) = ((self.now_us - since_us) / 1_000, limit_us / 1_000);
        let facts = match waiting.first() {
            None => format!("all nodes serve after {took_ms} of {limit_ms} ms"),
            Some(at) => format!(
                "no request succeeds on n{} g{} within {limit_ms} ms; it is in term {}",
                at.id(),
                at.group + 1,
                self.process(*at).shared.consensus.term()
            ),
        };
        self.require(check, waiting.is_empty(), facts)
    }

    /// Checks the longest time since `since_us` without a success, on each node of these servers
    /// that has clients.
    pub(super) fn check_pauses(
        &mut self,
        check: &'static str,
        hosts: &[usize],
        since_us: u64,
        limit_us: u64,
    ) -> CheckResult {
        let loaded = self.clients.loaded.iter().map(|(at, _)| *at);
        for at in loaded.filter(|at| hosts.contains(&at.host)) {
            let successes = self.clients.successes_since(since_us).iter();
            let ends = successes.filter(|it| it.at == at).map(|it| it.ended_us);
            let (mut last_us, mut longest_us) = (since_us, 0);
            for ended_us in ends.chain([self.now_us]) {
                longest_us = longest_us.max(ended_us - last_us);
                last_us = ended_us;
            }
            if longest_us > limit_us {
                let (id, group, ms) = (at.id(), at.group + 1, longest_us / 1_000);
                return violation(
                    check,
                    format!("no request succeeds on n{id} g{group} for {ms} ms"),
                );
            }
        }
        Ok(())
    }

    /// The sum of the terms of all groups, on their first leader.
    pub(super) fn terms(&self) -> u64 {
        let leaders = self.plan.nodes_of(&[LEADER]).into_iter();
        leaders
            .map(|at| self.process(at).shared.consensus.term())
            .sum()
    }

    /// A full link is no fault, so the leaders must be those of the bootstrap.
    pub(super) fn check_no_election(&self) -> CheckResult {
        match self.terms() - self.initial_terms {
            0 => Ok(()),
            count => violation(COMMITS, format!("{count} new terms without a fault")),
        }
    }

    /// The bytes in all lanes of a server.
    pub(super) fn queued_bytes(&self, host: usize) -> u64 {
        let mut network = self.network.state();
        (0..self.plan.hosts)
            .map(|to| network.pipe(to, host).queued_bytes() as u64)
            .sum()
    }
}
