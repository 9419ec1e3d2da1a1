//! An operation on one group costs its neighbours nothing. An operation on all groups shares or
//! overlaps its flushes.

use storage::simulated::memory::Loss;

use crate::sim::capacity::actions::Fault;
use crate::sim::capacity::clients::{Pace, Request};
use crate::sim::capacity::many_groups::plan::SharedPlan;
use crate::sim::capacity::many_groups::queue::QueueSpeed;
use crate::sim::capacity::many_groups::shortage::SHORT;
use crate::sim::capacity::{ELECTION_US, LEADER, SECOND_US, Testbed};
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::CheckResult;
use crate::sim::nodes::Replica;

const OVERLAPS: &str = "groups use the disk in parallel";
const ELECTS_ONCE: &str = "a failed host costs one election for each group that it led";
const SPARES_NEIGHBOURS: &str = "a group costs its neighbours nothing";
const BACKS_OFF: &str = "rounds overlap only where that gains";

/// A step of all groups may take as long as so many requests: fewer than there are groups.
const MAX_REQUESTS: u64 = 24;
/// The same for a command beside new segments. If the files of the journal are short, it may also
/// wait for the write-back of one, which takes equally long with 32 and with 64 groups.
const MAX_COMMAND_REQUESTS: u64 = 12;
const MAX_WRITE_BACK_REQUESTS: u64 = 18;

impl Testbed<'_> {
    /// An even load lets all logs need their next segments at about the same time.
    pub(super) fn segments(&mut self, shared: SharedPlan) -> CheckResult {
        self.spread_leaders_by_chance()?;
        let request_us = self.use_cloud_volumes();
        let bytes = self.plan.command_bytes;
        let interval_us = 6 * request_us;
        self.add_load(
            &[LEADER],
            Request::Write { bytes },
            Pace::Open { interval_us },
        );
        self.run_for(150_000 / bytes * interval_us)?;
        self.clients.stop();
        self.check_all_succeed()?;
        let successes = self.clients.successes_since(0).iter();
        let requests = successes
            .map(|it| it.ended_us - it.begun_us)
            .fold(0, u64::max)
            / request_us;
        let facts = format!("the slowest command has taken as long as {requests} flushes");
        let write_backs = u64::from(shared.has_short_journal());
        let most = MAX_COMMAND_REQUESTS + write_backs * MAX_WRITE_BACK_REQUESTS;
        self.require(OVERLAPS, requests <= most, facts)
    }

    /// A host with many leaders loses its power, and returns.
    pub(super) fn host_failure(&mut self) -> CheckResult {
        self.spread_leaders_by_chance()?;
        if self.rng.chance(500_000) {
            self.check_quiesces()?;
        }
        let request_us = self.use_cloud_volumes();
        let nodes = self.plan.nodes_of(&[LEADER]);
        let led = nodes.iter().filter(|at| self.leads(**at)).count() as u64;
        let left = self.servers[LEADER].directories[0].power_cut(Loss::Random(self.rng.next()));
        self.set_fault(Fault::Down, &[LEADER], true)?;
        self.servers[LEADER].directories[0] = left;
        let interval_us = ELECTION_US / 4;
        self.add_load(&[1], SHORT, Pace::Open { interval_us });
        // That leaves time for a split vote.
        self.check_serves_within(OVERLAPS, &[1], 4 * ELECTION_US + MAX_REQUESTS * request_us)?;
        self.set_fault(Fault::Down, &[LEADER], false)?;
        self.run_for(2 * ELECTION_US)?;
        self.clients.stop();
        let count = self.terms() - self.initial_terms;
        let facts = format!("{count} new terms for {led} leaders");
        self.require(ELECTS_ONCE, (led..=led + led / 4).contains(&count), facts)?;
        self.initial_terms += count;
        self.check_quiesces()
    }

    /// One group fills segments and takes a snapshot. Its quiescent neighbours get no turn.
    pub(super) fn quiet_neighbours(&mut self) -> CheckResult {
        self.spread_leaders_by_chance()?;
        self.check_quiesces()?;
        self.run_for(ELECTION_US)?;
        let before = self.turns_of_neighbours();
        let (at, bytes) = (
            Replica {
                host: LEADER,
                group: 0,
            },
            self.plan.command_bytes,
        );
        self.add_clients(
            at,
            Request::Write { bytes },
            Pace::Open {
                interval_us: 40_000,
            },
        );
        self.run_for(SECOND_US)?;
        drop(self.node(at).snapshot());
        self.run_for(SECOND_US)?;
        self.clients.stop();
        self.check_all_succeed()?;
        self.check_quiesces()?;
        let turns = self.turns_of_neighbours() - before;
        self.require(
            SPARES_NEIGHBOURS,
            turns == 0,
            format!("the neighbours have had {turns} turns"),
        )
    }

    /// The journal's batches overlap on a disk that serves many requests at a time, and cease to
    /// when it serves only one.
    pub(super) fn overlap(&mut self) -> CheckResult {
        let request_us = self.rng.pick(&[2_000, 5_000]);
        let interval_us = request_us * self.plan.groups as u64 / 4;
        self.add_load(&[LEADER], SHORT, Pace::Open { interval_us });
        let set_depth = |testbed: &mut Self, depth| {
            testbed.set_disks(&testbed.plan.all_hosts(), QueueSpeed { request_us, depth });
            testbed.run_for(500 * request_us)
        };

        // Without overlap, a command would wait for half a batch on average.
        set_depth(self, 64)?;
        let since_us = self.now_us;
        self.run_for(100 * request_us)?;
        let successes = self.clients.successes_since(since_us);
        let total_us: u64 = successes.iter().map(|it| it.ended_us - it.begun_us).sum();
        let mean_us = total_us / successes.len() as u64;
        let most_us = request_us + request_us / 4 + self.plan.link.round_trip_us;
        let facts = format!("a command takes {mean_us} us at a depth of 64, of {most_us} at most");
        self.require(BACKS_OFF, mean_us <= most_us, facts)?;

        set_depth(self, 1)?;
        let (mut samples, mut overlaps) = (0, 0);
        self.run_until(100 * request_us, |testbed| {
            samples += 1;
            overlaps += u64::from(testbed.threads(LEADER).journal.direct_writes().count_ones() > 1);
            false
        })?;
        let percent = 100 * overlaps / samples;
        let facts = format!("rounds overlap {percent} % of the time at a depth of 1");
        self.require(BACKS_OFF, percent <= 10, facts)?;
        self.check_leaders_stay()
    }

    /// Gives all servers slow disks with deep queues. Returns the time of a request.
    fn use_cloud_volumes(&mut self) -> u64 {
        let request_us = self.rng.pick(&[10_000, 25_000, 100_000]);
        self.set_disks(
            &self.plan.all_hosts(),
            QueueSpeed {
                request_us,
                depth: 256,
            },
        );
        request_us
    }

    /// The turns of all groups but the first, on all servers.
    fn turns_of_neighbours(&mut self) -> u64 {
        (0..self.plan.hosts)
            .map(|host| self.threads(host).turns[1..].iter().sum::<u64>())
            .sum()
    }
}
