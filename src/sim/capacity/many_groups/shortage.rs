//! A shortage of CPU time or of disk requests that the hosts share makes commands slow or `Busy`.
//! It causes no election, and the hosts recover by themselves. A host whose disk alone is slow
//! may transfer its leadership (`stall.rs`). `slow_host.rs` has the host that must lose its
//! leaders.

use crate::sim::capacity::checks::COMMITS;
use crate::sim::capacity::clients::{Pace, Request};
use crate::sim::capacity::many_groups::queue::QueueSpeed;
use crate::sim::capacity::many_groups::stall::StallWatch;
use crate::sim::capacity::{ELECTION_US, LEADER, SECOND_US, Testbed};
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::CheckResult;
use crate::sim::world::trace;
use crate::types::NodeId;

const KEEPS_LEADERS: &str = "a shortage causes no election";
const RECOVERS: &str = "a host recovers by itself";

pub(super) const SHORT: Request = Request::Write { bytes: 100 };
/// The time in which a host has to work off any backlog of these scenarios.
const BACKLOG_US: u64 = 120 * SECOND_US;

impl Testbed<'_> {
    /// On slow disks, each group gets more at once than its segment has space for. Entries wait for
    /// seconds until they are written.
    pub(super) fn burst(&mut self) -> CheckResult {
        self.spread_leaders_by_chance()?;
        self.limit_disks();
        let bytes = self.plan.command_bytes;
        let requests = 120_000 / bytes;
        self.add_load(
            &[LEADER],
            Request::Write { bytes },
            Pace::Burst { requests },
        );
        self.check_all_succeed()?;
        self.check_quiesces()
    }

    /// Clients offer more than the disks can flush.
    pub(super) fn disk_overload(&mut self) -> CheckResult {
        self.spread_leaders_by_chance()?;
        self.limit_disks();
        let interval_us = 2_000 * self.plan.groups as u64;
        self.check_overload(Request::Write { bytes: 2_000 }, interval_us)
    }

    /// Quiescent groups each get a command, on hosts that lack the CPU time for their heartbeats.
    pub(super) fn wakeup(&mut self) -> CheckResult {
        self.spread_leaders_by_chance()?;
        self.check_quiesces()?;
        self.limit_cpus();
        self.add_load(&[LEADER], SHORT, Pace::Burst { requests: 1 });
        self.check_all_succeed()?;
        self.check_quiesces()
    }

    /// Each group gets commands more often than turns.
    pub(super) fn cpu_overload(&mut self) -> CheckResult {
        self.spread_leaders_by_chance()?;
        self.limit_cpus();
        self.check_overload(SHORT, SECOND_US / 4)
    }

    /// Equal hosts need about an election timeout to give each group a turn, and the load goes on.
    pub(super) fn lasting_overload(&mut self) -> CheckResult {
        self.spread_leaders_by_chance()?;
        let lag_us = self.rng.pick(&[2, 3, 4]) * ELECTION_US / 4;
        self.set_turn_time(&self.plan.all_hosts(), lag_us / self.plan.groups as u64);
        let (host, interval_us) = (self.rng.pick(&[LEADER, 1]), SECOND_US);
        self.add_load(&[host], SHORT, Pace::Open { interval_us });
        self.run_for(30 * SECOND_US)?;
        self.check_leaders_stay()
    }

    /// After an overload all groups serve again, though the shortage lasts.
    fn check_overload(&mut self, request: Request, interval_us: u64) -> CheckResult {
        self.add_load(&[LEADER], request, Pace::Open { interval_us });
        self.run_for(6 * SECOND_US)?;
        self.clients.stop();
        self.check_quiesces()?;
        self.add_load(&[LEADER], SHORT, Pace::Burst { requests: 1 });
        self.check_serves_within(RECOVERS, &[LEADER], BACKLOG_US)?;
        self.check_leaders_stay()
    }

    /// Mostly all servers, since equal hosts run short together.
    fn draw_short_hosts(&mut self, with_leader: &'static [usize]) -> &'static [usize] {
        self.rng
            .pick::<&[usize]>(&[&[0, 1, 2], &[0, 1, 2], with_leader, &[1, 2]])
    }

    fn limit_disks(&mut self) {
        let hosts = self.draw_short_hosts(&[LEADER]);
        let (request_us, depth) =
            self.rng
                .pick(&[(10_000, 1), (50_000, 4), (100_000, 8), (100_000, 64)]);
        self.set_disks(hosts, QueueSpeed { request_us, depth });
    }

    /// A turn for every group takes a good part of an election timeout, or more than one. So a few
    /// hundred groups stand for thousands.
    fn limit_cpus(&mut self) {
        let hosts = self.draw_short_hosts(&[LEADER, 1]);
        let turn_us = self.rng.pick(&[1_000, 3_000, 6_000]);
        self.set_turn_time(hosts, turn_us);
    }

    pub(super) fn set_turn_time(&mut self, hosts: &[usize], turn_us: u64) {
        trace!(self, "a turn takes {turn_us} us on hosts {hosts:?}");
        for &host in hosts {
            self.threads(host).turn_us = turn_us;
        }
    }

    /// In half of the runs, gives each server an equal share of the leaders.
    pub(super) fn spread_leaders_by_chance(&mut self) -> CheckResult {
        if self.rng.chance(500_000) {
            trace!(self, "leaders are spread");
            for at in self.plan.nodes_of(&[LEADER]) {
                let to = NodeId((at.group % self.plan.hosts) as u32 + 1);
                drop(self.node(at).transfer_leadership(Some(to)));
            }
            self.run_for(ELECTION_US / 2)?;
            self.initial_terms = self.terms();
        }
        self.threads(LEADER).stalls.fill(StallWatch::default());
        Ok(())
    }

    /// The leadership transfers that a slow disk has called for. Only a server whose disk is slower
    /// than all others has a reason for one.
    fn stall_transfers(&self) -> u64 {
        let (first, others) = (&self.servers[LEADER], &self.servers[LEADER + 1..]);
        let is_slowest = others
            .iter()
            .all(|it| it.disk.flush_us < first.disk.flush_us);
        let threads = first.running.as_ref().and_then(|it| it.threads.as_ref());
        let stalls = threads
            .filter(|_| is_slowest)
            .into_iter()
            .flat_map(|it| &it.stalls);
        let has_waited = stalls.clone().any(|it| it.has_waited);
        stalls.map(|it| it.transfers * u64::from(has_waited)).sum()
    }

    /// The new terms, apart from those of [`Testbed::stall_transfers`].
    fn elections(&self) -> u64 {
        self.terms() - self.initial_terms - self.stall_transfers()
    }

    pub(super) fn check_leaders_stay(&mut self) -> CheckResult {
        let (count, groups) = (self.elections(), self.plan.groups);
        if let transfers @ 1.. = self.stall_transfers() {
            trace!(
                self,
                "{transfers} leaders on the slow disk have handed over"
            );
        }
        self.require(
            KEEPS_LEADERS,
            count == 0,
            format!("{count} new terms in {groups} groups"),
        )
    }

    /// Runs until a condition holds, for [`BACKLOG_US`] at most.
    fn run_without_election(&mut self, is_done: impl Fn(&Self) -> bool) -> CheckResult {
        self.run_until(BACKLOG_US, |it| is_done(it) || it.elections() > 0)?;
        self.check_leaders_stay()
    }

    /// Runs until all requests of the clients are answered.
    pub(super) fn check_all_succeed(&mut self) -> CheckResult {
        self.run_without_election(|it| {
            it.clients.unanswered == 0 && it.clients.next_us() == u64::MAX
        })?;
        let count = self.clients.request_count();
        let failed = count - self.clients.successes_since(0).len() as u64;
        self.require(
            COMMITS,
            failed == 0,
            format!("{failed} of {count} commands have failed"),
        )
    }

    /// Runs until all groups are quiescent, under their present leaders.
    pub(super) fn check_quiesces(&mut self) -> CheckResult {
        let (nodes, since_us) = (self.plan.nodes_of(&self.plan.all_hosts()), self.now_us);
        let is_awake = |testbed: &Self, at| !testbed.process(at).shared.is_quiescent();
        self.run_without_election(|it| !nodes.iter().any(|at| is_awake(it, *at)))?;
        let awake = nodes.iter().filter(|at| is_awake(self, **at)).count();
        let took_ms = (self.now_us - since_us) / 1_000;
        self.require(
            RECOVERS,
            awake == 0,
            format!("{awake} nodes are awake after {took_ms} ms"),
        )
    }
}
