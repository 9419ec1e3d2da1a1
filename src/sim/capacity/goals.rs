//! The scenarios that measure a rate or a time, and compare it with what the hardware allows.

use crate::flow::side::transfer::CHUNK_BYTES;
use crate::node::Node;
use crate::sim::capacity::actions::Fault;
use crate::sim::capacity::checks::{COMMITS, RECOVERS, SENDS_ONCE};
use crate::sim::capacity::clients::{Pace, Request, UNKNOWN};
use crate::sim::capacity::{ELECTION_US, LEADER, SECOND_US, Testbed};
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::{CheckResult, Violation};
use crate::sim::network::Traffic;
use crate::sim::nodes::Replica;
use crate::sim::world::trace;

const FILLS_LINK: &str = "the link is used";
const SHARES_LINK: &str = "groups share a link";
const SHEDS_LOAD: &str = "excess load is refused";
const WORK_ENDS: &str = "work for a member ends with its membership";
const READS_QUICKLY: &str = "a read takes one round trip to a quorum";

/// The server that falls behind.
const LAGGARD: usize = 2;
/// The most bytes that it lacks: three times the largest default window.
const MAX_COPY_BYTES: u64 = 24_000_000;

impl Testbed<'_> {
    /// A follower behind a slow link needs a snapshot of each group.
    pub(super) fn snapshot(&mut self) -> CheckResult {
        self.outrun_laggard()?;
        self.check_copy()
    }

    /// A member is removed while it gets a snapshot. Only the bytes in flight may follow.
    pub(super) fn farewell(&mut self) -> CheckResult {
        self.outrun_laggard()?;
        self.slow_links(&[LAGGARD]);
        self.start(LAGGARD)?;
        self.run_for(3 * SECOND_US)?;
        self.call_leaders(1, |node| {
            let members = node.members();
            node.change_members(&members.list[..LAGGARD], members.index)
        })?;
        let before = self.traffic_to_laggard().arrived_body_bytes;
        self.run_for(ELECTION_US)?;
        let leader = self.plan.nodes_of(&[LEADER])[0];
        let status = self.node(leader).status();
        let (peers, snapshots) = (status.peers.len(), status.snapshot.sending.len());
        let facts = format!("the leader has {peers} peers, and sends {snapshots} snapshots");
        self.require(WORK_ENDS, before > 0 && (peers, snapshots) == (1, 0), facts)?;
        self.run_for(self.plan.link.time_us(self.copy_bytes()))?;
        let bytes = self.traffic_to_laggard().arrived_body_bytes - before;
        let window = self.plan.config(leader).group.snapshot_window_bytes + CHUNK_BYTES;
        let facts = format!("the former member has got {bytes} bytes");
        self.require(WORK_ENDS, bytes <= window as u64, facts)
    }

    /// Ends the follower, and compacts the logs beyond it.
    fn outrun_laggard(&mut self) -> CheckResult {
        self.kill(LAGGARD, false);
        // The log is compacted up to the older of two snapshots.
        for bytes in [0, 0, self.copy_bytes()] {
            self.grow_states(bytes)?;
            self.call_leaders(1, Node::snapshot)?;
        }
        Ok(())
    }

    /// A follower behind a slow link needs much of the log of each group.
    pub(super) fn catch_up(&mut self) -> CheckResult {
        self.kill(LAGGARD, false);
        self.grow_logs(self.copy_bytes())?;
        self.check_copy()
    }

    /// The bytes that the follower lacks: whole commands, for longer than any default timeout.
    fn copy_bytes(&self) -> u64 {
        let bytes = MAX_COPY_BYTES.min(12 * self.plan.link.bytes_per_second);
        bytes.next_multiple_of(self.plan.command_bytes * self.plan.filled_groups())
    }

    fn traffic_to_laggard(&self) -> Traffic {
        let (mut network, mut total) = (self.network.state(), Traffic::default());
        for from in 0..self.plan.hosts {
            let traffic = network.pipe(LAGGARD, from).traffic;
            total.sent_bytes += traffic.sent_bytes;
            total.sent_body_bytes += traffic.sent_body_bytes;
            total.arrived_body_bytes += traffic.arrived_body_bytes;
        }
        total
    }

    /// Starts the follower. It must catch up with 1.15 times its bytes, at 0.8 times TCP's rate.
    fn check_copy(&mut self) -> CheckResult {
        let (link, bytes) = (self.plan.link, self.copy_bytes());
        let applied = |testbed: &Self, host, group| {
            let process = testbed.process(Replica { host, group });
            process.shared.watermarks.applied.get()
        };
        let goals: Vec<_> = (0..self.plan.groups)
            .map(|group| applied(self, LEADER, group))
            .collect();
        self.slow_links(&[LAGGARD]);
        self.start(LAGGARD)?;
        if self.plan.has_light_group {
            let at = Replica {
                host: LAGGARD,
                group: self.plan.groups - 1,
            };
            self.add_clients(
                at,
                Request::Write { bytes: 100 },
                Pace::Closed { clients: 1 },
            );
        }
        let (before, started_us) = (self.traffic_to_laggard(), self.now_us);
        // A plain copy takes a round trip to connect, and one to ask for the data.
        let plain_us = link.time_us(bytes) + 2 * link.round_trip_us;
        // Before the data the nodes connect and compare their logs; after it the commit follows.
        let limit_us = plain_us * 10 / 8 + ELECTION_US + 8 * link.round_trip_us;
        let (mut first_us, mut last_us) = (started_us, started_us);
        let has_all = self.run_until(limit_us, |testbed| {
            let traffic = testbed.traffic_to_laggard();
            if traffic.sent_body_bytes == before.sent_body_bytes {
                first_us = testbed.now_us;
            }
            if traffic.arrived_body_bytes < before.arrived_body_bytes + bytes {
                last_us = testbed.now_us;
            }
            (0..goals.len()).all(|group| applied(testbed, LAGGARD, group) >= goals[group])
        })?;
        let sent = self.traffic_to_laggard().sent_bytes - before.sent_bytes;
        let facts = format!(
            "the link has carried {sent} bytes for {bytes} in {} ms, and the follower {}",
            (self.now_us - started_us) / 1_000,
            if has_all {
                "has all"
            } else {
                "is still behind"
            },
        );
        self.require(SENDS_ONCE, sent * 100 <= bytes * 115, facts.clone())?;
        self.require(FILLS_LINK, has_all && bytes <= sent, facts)?;
        let percent = plain_us * 100 / (last_us - first_us);
        let facts = format!("the copy has {percent} % of the rate of a plain one");
        self.require(FILLS_LINK, percent >= 80, facts)?;
        // The kernel and the lane have less than this ahead of a command, however many groups wait.
        let ahead_bytes = (3 << 19) + link.queue_bytes;
        let wait_us = link.time_us(ahead_bytes) + 3 * link.round_trip_us;
        self.check_pauses(SHARES_LINK, &[LAGGARD], first_us, wait_us + ELECTION_US / 2)?;
        self.check_no_election()
    }

    /// The time over which a rate is measured. One append is 5 % of it at most.
    fn measure_us(&self) -> u64 {
        (8 * SECOND_US).max(20 * self.plan.link.time_us(self.plan.command_bytes))
    }

    /// Clients keep the links full. Five election timeouts after a stall or a cut of up to 10 s,
    /// 0.9 times the earlier rate must succeed, as far as the links allow that under another
    /// leader.
    pub(super) fn recovery(&mut self) -> CheckResult {
        let (link, bytes) = (self.plan.link, self.plan.command_bytes);
        self.slow_links(&self.plan.all_hosts());
        let in_flight_bytes = link.bytes_per_second * self.rng.between(2, 3);
        let clients = in_flight_bytes.div_ceil(bytes * self.plan.groups as u64);
        self.add_load(
            &[LEADER],
            Request::Write { bytes },
            Pace::Closed { clients },
        );
        self.run_for(2 * SECOND_US)?;
        let before = self.measure_rate(self.measure_us())?;
        self.check_fills_link(before)?;
        self.check_no_election()?;

        let fault = self.rng.pick(&[
            Fault::HungDisk,
            Fault::HungDisk,
            Fault::HungMachine,
            Fault::CutOff,
        ]);
        let hosts = self
            .rng
            .pick::<&[usize]>(&[&[0], &[1], &[1, 2], &[1, 2], &[0, 1, 2]]);
        let time_ms = self.rng.pick(&[500, 1_500, 1_500, 2_500, 5_000, 10_000]);
        self.disturb(fault, hosts, time_ms * 1_000)?;
        self.run_for(5 * ELECTION_US)?;
        let after = self.measure_rate(self.measure_us())?;
        let facts = format!(
            "{before} bytes/s before {fault:?} of {time_ms} ms on hosts {hosts:?}, {after} after it"
        );
        let possible = before.min(self.most_rate_of(clients));
        self.require(RECOVERS, after * 10 >= possible * 9, facts)
    }

    /// The rate that the links allow so many clients of each group on the first leader's server
    /// (Little's law). If that server forwards, a command crosses two links in turn. Its
    /// acknowledgement and its commit follow through the queues of those links.
    fn most_rate_of(&self, clients: u64) -> u64 {
        let (link, bytes) = (self.plan.link, self.plan.command_bytes);
        let nodes = self.plan.nodes_of(&[LEADER]);
        if nodes.iter().all(|at| self.leads(*at)) {
            return u64::MAX;
        }
        let queueing_us = self.network.state().pipe(1, LEADER).queueing_us();
        let command_us = 2 * (link.time_us(bytes) + link.round_trip_us + queueing_us);
        clients * nodes.len() as u64 * bytes * SECOND_US / command_us
    }

    fn check_fills_link(&mut self, rate: u64) -> CheckResult {
        let percent = rate * 100 / self.plan.link.bytes_per_second;
        let facts = format!("commands with {percent} % of the link's capacity succeed");
        self.require(FILLS_LINK, percent >= 80, facts)
    }

    /// Clients offer a multiple of what the links carry. 0.8 times the capacity must succeed, the
    /// rest must be refused, and the backlog must stop growing.
    pub(super) fn overload(&mut self) -> CheckResult {
        let bytes = self.plan.command_bytes;
        self.slow_links(&self.plan.all_hosts());
        let hosts = self
            .rng
            .pick::<&[usize]>(&[&[0], &[0], &[1], &[1, 2], &[0, 1, 2]]);
        self.add_share_of_link(hosts, bytes, self.plan.load_percent);
        // Without a bound, the wait would reach the timeout of a proposal after 20 s. Long commands
        // make the backlog vary by a half, so only means show whether it grows.
        self.run_for(self.measure_us())?;
        let mut earlier = self.measure_backlog(self.measure_us())?;
        let since_us = self.now_us;
        let mut later = self.measure_backlog(self.measure_us())?;
        let count = self.clients.successes_since(since_us).len() as u64;
        self.check_fills_link(count * bytes * SECOND_US / self.measure_us())?;
        // The queue of a follower whose own link is just full takes long to reach its bound. A
        // steady growth still adds two fifths in the next period.
        if later * 10 > earlier * 12 {
            (earlier, later) = (later, self.measure_backlog(self.measure_us())?);
        }
        self.check_no_election()?;
        let unknown = self.clients.counts.of(UNKNOWN);
        let facts = format!("{unknown} commands on hosts {hosts:?} have an unknown outcome");
        self.require(SHEDS_LOAD, unknown == 0, facts)?;
        let facts = format!("the mean backlog has {earlier} bytes at first, then {later}");
        self.require(SHEDS_LOAD, later * 10 <= earlier * 12, facts)
    }

    /// Runs for some time. Returns the mean bytes in unanswered commands and the leader's lanes.
    fn measure_backlog(&mut self, time_us: u64) -> Result<u64, Violation> {
        let (mut sum, mut samples) = (0, 0);
        self.run_until(time_us, |testbed| {
            let unanswered = testbed.clients.unanswered * testbed.plan.command_bytes;
            sum += unanswered + testbed.queued_bytes(LEADER);
            samples += 1;
            false
        })?;
        Ok(sum / samples)
    }

    /// The leader ends while all disks are slow. Commands must succeed again within ten flushes and
    /// three election timeouts. A peer learns of a flush over a link, so each includes a round
    /// trip.
    pub(super) fn failover(&mut self) -> CheckResult {
        let flush_us = self.rng.pick(&[100, 300, 700, 1_100, 1_500, 2_000]) * 1_000;
        let spread_us = self.rng.pick(&[0, flush_us / 10, flush_us / 2]);
        trace!(self, "flushes take up to {flush_us} us");
        for server in &mut self.servers {
            server.disk.flush_us = flush_us - self.rng.below(spread_us);
        }
        self.slow_links(&self.plan.all_hosts());
        let followers = self.plan.hosts_except(&[LEADER]);
        self.add_light_load(&followers);
        let step_us = flush_us + self.plan.link.round_trip_us;
        self.check_keeps_serving(&followers, step_us)?;
        self.set_fault(Fault::Down, &[LEADER], true)?;
        self.check_serves_within(COMMITS, &followers, 10 * step_us + 3 * ELECTION_US)?;
        self.check_keeps_serving(&followers, step_us)
    }

    /// A command waits for the running flush and for its own, and for no election.
    fn check_keeps_serving(&mut self, hosts: &[usize], step_us: u64) -> CheckResult {
        let since_us = self.now_us;
        let time_us = self.rng.between(4 * step_us, 5 * step_us) + 2 * ELECTION_US;
        self.run_for(time_us)?;
        self.check_pauses(COMMITS, hosts, since_us, 2 * step_us + ELECTION_US)
    }

    /// Linearizable reads beside other reads take one round trip, and two on a follower of five.
    pub(super) fn reads(&mut self) -> CheckResult {
        let round_trip_us = self.plan.link.round_trip_us;
        self.slow_links(&self.plan.all_hosts());
        let hosts = self.rng.pick::<&[usize]>(&[&[0], &[1], &[0, 1, 2]]);
        let clients = self.rng.pick(&[1, 8, 8, 32]);
        self.add_load(hosts, Request::Read, Pace::Closed { clients });
        self.run_for(5 * round_trip_us)?;
        let since_us = self.now_us;
        self.run_for(20 * round_trip_us)?;
        self.check_pauses(READS_QUICKLY, hosts, since_us, 5 * round_trip_us)?;
        for &host in hosts {
            let successes = self.clients.successes_since(since_us).iter();
            let own = successes.filter(|it| it.at.host == host);
            let times: Vec<_> = own.map(|it| it.ended_us - it.begun_us).collect();
            let percent = times.iter().sum::<u64>() * 100 / times.len() as u64 / round_trip_us;
            let limit = if host == LEADER || self.plan.hosts == 3 {
                125
            } else {
                250
            };
            let id = host + 1;
            let facts =
                format!("reads of {clients} clients on n{id} take {percent} % of a round trip");
            self.require(READS_QUICKLY, percent <= limit, facts)?;
        }
        Ok(())
    }
}
