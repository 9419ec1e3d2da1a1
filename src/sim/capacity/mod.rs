//! A testbed: a simulated cluster whose links, disks and state machines have capacities. It is the
//! third kind of simulated run, about progress, and has the default timeouts.
//!
//! A run bootstraps a cluster on fast links, with all leaders on the first server, and then plays
//! one scenario. The checks judge by the clients' answers, the frames on the links and the faults
//! that the run has injected, never by a node's own measure of its progress. A node's report, such
//! as its health, is compared with those facts, and excuses nothing.
//!
//! | file | what |
//! |---|---|
//! | `plan.rs` | the scenarios, and the parameters that a seed draws |
//! | `server.rs`, `machine.rs` | the speed of a server's disk, and its state machine |
//! | `clients.rs` | the load, and its answers |
//! | `actions.rs` | the steps that scenarios consist of |
//! | `checks.rs`, `health.rs` | the promises, and the checks that scenarios share |
//! | `goals.rs`, `promises.rs` | scenarios that measure a rate or a time; those with unhealthy nodes |
//! | `leaders.rs`, `slowness.rs` | the scenarios about who leads; when a host has to report itself as slow |
//! | `space.rs`, `bulk_time.rs` | scenarios whose disks have a size, and the time of their bulk I/O |
//! | `many_groups/` | hosts whose groups share a volume, a disk's queue and a CPU budget |
//!
//! The links are in `network/pipe.rs`.

mod actions;
mod bulk_time;
mod checks;
mod clients;
mod goals;
mod health;
mod leaders;
mod machine;
mod many_groups;
mod plan;
mod promises;
mod server;
mod slowness;
mod space;

use std::time::Duration;

use storage::Memory;

pub(super) use self::many_groups::expected as expected_with_many_groups;
use crate::request::own_thread::HostNumber;
use crate::runtime::build::net_settings;
use crate::sim::capacity::checks::CheckedGroup;
use crate::sim::capacity::clients::Clients;
use crate::sim::capacity::plan::{
    LEADER_SCENARIOS, NEAR, Plan, SCENARIOS, SPACE_SCENARIOS, Scenario, scenario_of,
};
use crate::sim::capacity::server::{Running, Server};
use crate::sim::counts::Counts;
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::standstill::Standstill;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::network::{NetworkConditions, SimNetwork};
use crate::sim::nodes::Replica;
use crate::sim::rng::Rng;
use crate::sim::trace::{Listener, Trace};
use crate::sim::world::trace;
use crate::sim::{Options, Report, failure_of};
use crate::util::clock::micros;

const SECOND_US: u64 = 1_000_000;
/// The default of `Builder::election_timeout`.
const ELECTION_US: u64 = SECOND_US;
/// The interval at which [`Testbed::run_until`] tests its condition.
const CONDITION_US: u64 = 10_000;
/// The server that leads all groups when a scenario begins.
const LEADER: usize = 0;

struct Testbed<'a> {
    plan: Plan,
    now_us: u64,
    /// The time of the last polls, if the time has advanced since.
    unpolled_since_us: Option<u64>,
    /// When the last fault has begun.
    fault_us: u64,
    /// The highest commit index of each group when the last fault ended.
    missed_commits: Vec<u64>,
    steps: u64,
    most_steps: u64,
    standstill: Standstill,
    /// By group.
    raft: Vec<CheckedGroup>,
    number: HostNumber,
    servers: Vec<Server>,
    network: SimNetwork,
    clients: Clients,
    /// [`Testbed::terms`] when the scenario begins.
    initial_terms: u64,
    counts: Counts,
    trace: Trace<'a>,
    rng: Rng,
}

/// The names in [`Counts`] that a long run must have reached.
pub(super) fn expected() -> impl Iterator<Item = &'static str> {
    let scenarios = SCENARIOS
        .iter()
        .chain(&SPACE_SCENARIOS)
        .chain(&LEADER_SCENARIOS)
        .map(|(_, name)| *name);
    let faults = actions::FAULTS.iter().map(|fault| fault.name());
    scenarios
        .chain(faults)
        .chain(["answer: busy", "path: node is unfit"])
}

/// Runs one seed.
pub(super) fn run(options: &Options, listener: Option<Listener<'_>>) -> Report {
    let mut testbed = Testbed::new(options, listener);
    let failure = failure_of(|| testbed.run_whole());
    // The end of the steps unwinds the scenario like a failed check.
    let failure = failure.filter(|_| testbed.steps < testbed.most_steps);
    if let Some(failure) = &failure {
        trace!(testbed, "FAILED {failure}");
    }
    testbed.counts.merge(&testbed.network.state().counts);
    testbed.counts.merge(&testbed.clients.counts);
    Report {
        seed: options.seed,
        hosts: testbed.plan.hosts,
        groups: testbed.plan.groups,
        simulated: Duration::from_micros(testbed.now_us),
        steps: testbed.steps,
        operations: testbed.clients.request_count(),
        trace_hash: testbed.trace.hash(),
        counts: testbed.counts,
        failure,
        tail: testbed.trace.into_tail(),
        commands: Vec::new(),
    }
}

impl<'a> Testbed<'a> {
    fn new(options: &Options, listener: Option<Listener<'a>>) -> Self {
        let (mut rng, mut counts) = (Rng::new(options.seed), Counts::default());
        let (plan, name) = if options.many_groups {
            Plan::draw_many_groups(options.seed, &mut rng.fork())
        } else {
            let (scenario, name) = scenario_of(options.seed);
            let plan = Plan::draw(scenario, &mut rng.fork());
            (plan.with_extreme(options.seed / 10 % 10), name)
        };
        counts.add(name);
        let config = plan.config(Replica { host: 0, group: 0 });
        assert_eq!(micros(config.group.election_timeout), ELECTION_US);
        // With pipes, these apply only to the begin and the end of a connection.
        let conditions = NetworkConditions {
            delay_us: plan.link.round_trip_us / 2,
            stall_us: micros(config.host.connection_timeout),
            ..NetworkConditions::default()
        };
        let network = SimNetwork::new(plan.hosts, conditions, rng.fork());
        network
            .state()
            .use_pipes(NEAR, &net_settings(&config.host, 0, 0));
        let disks = if options.many_groups { 1 } else { plan.groups };
        let server = |_| {
            Server::new(
                (0..disks).map(|_| Memory::new(rng.next())).collect(),
                plan.volume,
            )
        };
        Self {
            plan,
            now_us: 0,
            unpolled_since_us: None,
            fault_us: 0,
            missed_commits: Vec::new(),
            steps: 0,
            standstill: Standstill::default(),
            raft: (0..plan.groups)
                .map(|_| CheckedGroup::new(plan.hosts, plan.initial_members))
                .collect(),
            most_steps: options.steps.unwrap_or(u64::MAX),
            number: HostNumber::next(),
            servers: (0..plan.hosts).map(server).collect(),
            network,
            clients: Clients::new(rng.fork()),
            initial_terms: 0,
            counts,
            trace: Trace::new(listener, plan.groups),
            rng,
        }
    }

    fn run_whole(&mut self) -> CheckResult {
        trace!(self, "{:?}", self.plan);
        self.found()?;
        self.initial_terms = self.terms();
        match self.plan.scenario {
            Scenario::Snapshot => self.snapshot(),
            Scenario::CatchUp => self.catch_up(),
            Scenario::Recovery => self.recovery(),
            Scenario::Overload => self.overload(),
            Scenario::Failover => self.failover(),
            Scenario::Reads => self.reads(),
            Scenario::Successor => self.successor(),
            Scenario::Removal => self.removal(),
            Scenario::Hang => self.hang(),
            Scenario::Turmoil => self.turmoil(),
            Scenario::Returns => self.returns(),
            Scenario::Stuck => self.stuck(),
            Scenario::Ceiling => self.ceiling(),
            Scenario::CutTransfers => self.cut_transfers(),
            Scenario::WaitingQuorum => self.waiting_quorum(),
            Scenario::ThinLink => self.thin_link(),
            Scenario::Outpaced => self.outpaced(),
            Scenario::Leaders => self.leaders(),
            Scenario::Relapses => self.relapses(),
            Scenario::Farewell => self.farewell(),
            Scenario::ManyGroups(shared) => self.play_many_groups(shared),
        }?;
        self.check_repeats()
    }

    /// Runs until a condition holds, for `limit_us` at most. Returns whether it holds.
    fn run_until(
        &mut self,
        limit_us: u64,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Result<bool, Violation> {
        let until_us = self.now_us + limit_us;
        while !is_done(self) {
            if self.now_us >= until_us {
                return Ok(false);
            }
            self.run_for(CONDITION_US)?;
        }
        Ok(true)
    }

    /// Writes a line with the answers, and with the queues and the first group of each server.
    fn trace_second(&mut self) {
        let successes = self.clients.successes_since(self.now_us - SECOND_US).len();
        let mut line = format!(
            "{successes} successes, {} unanswered",
            self.clients.unanswered
        );
        for (host, server) in self.servers.iter().enumerate() {
            if let Some(running) = &server.running {
                let marks = &running.nodes.all[0].process.shared.watermarks;
                line += &format!(
                    "; n{} last {} commit {} applied {}, {} kB queued, {} kB stored",
                    host + 1,
                    marks.last.get(),
                    marks.committed.get(),
                    marks.applied.get(),
                    self.queued_bytes(host) / 1_000,
                    server.directories[0].used_bytes() / 1_000,
                );
            }
        }
        trace!(self, "{line}");
    }
}

impl EventLoop for Testbed<'_> {
    fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Polls each server once at each time, until it has nothing to do.
    fn poll_next(&mut self) -> Result<bool, Violation> {
        let (Some(since_us), now_us) = (self.unpolled_since_us.take(), self.now_us) else {
            return Ok(false);
        };
        for host in 0..self.plan.hosts {
            let mut network = self.network.state();
            let is_woken = network.take_writable(host) || network.has_input(host);
            drop(network);
            let running = self.servers[host].running.as_ref();
            if let Some(period_us) = self.servers[host].cpu_period_us {
                if now_us.is_multiple_of(period_us) {
                    self.run_server(host)?;
                }
            } else if running.is_some_and(|running| running.threads.is_some()) {
                self.run_threads(host, is_woken)?;
            } else if running.is_some_and(|running| is_woken || running.deadline_us() <= now_us) {
                self.run_server(host)?;
            }
        }
        if since_us / SECOND_US < now_us / SECOND_US {
            if self.trace.listens() {
                self.trace_second();
            }
            self.check_health()?;
        }
        Ok(true)
    }

    fn next_us(&self) -> u64 {
        let deadlines = self.servers.iter().filter_map(|it| match it.cpu_period_us {
            Some(period_us) => Some((self.now_us + 1).next_multiple_of(period_us)),
            None => it.running.as_ref().map(Running::deadline_us),
        });
        let next_us = self.network.state().next_us().min(self.clients.next_us());
        deadlines.fold(next_us, u64::min)
    }

    fn advance_to(&mut self, now_us: u64) -> CheckResult {
        if self.steps >= self.most_steps {
            return violation("the steps are over", self.steps);
        }
        self.unpolled_since_us = Some(self.now_us);
        self.now_us = now_us;
        let mut network = self.network.state();
        network.tick(now_us);
        network.link_events.clear(); // Only `world` traces these.
        drop(network);
        for running in self.servers.iter().filter_map(|it| it.running.as_ref()) {
            // A host that is short of CPU time is ahead until its turn has ended.
            let clock = &running.server.clock;
            clock.set(now_us.max(clock.true_us()));
        }
        self.run_clients();
        Ok(())
    }
}
