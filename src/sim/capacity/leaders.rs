//! Checks the times of "Who leads" in `docs/health.md`, and how often a leader moves. The checks
//! know only the priorities and the faults that the run has chosen.
//!
//! A run of `Leaders` is a few disturbances, each after new priorities. Its groups are busy or
//! quiescent, may have leases or apply threads of their own, and may have a voter that was added
//! after the others had started. A run of `Relapses` repeats one fault, for the times that double.

use std::sync::atomic::Ordering;

use crate::sim::capacity::actions::Fault;
use crate::sim::capacity::clients::{Pace, Request};
use crate::sim::capacity::many_groups::plan::Cause;
use crate::sim::capacity::promises::NOTICE_US;
use crate::sim::capacity::slowness::Expected;
use crate::sim::capacity::{ELECTION_US, LEADER, Testbed};
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::{CheckResult, Violation};
use crate::sim::nodes::Replica;
use crate::sim::world::trace;
use crate::types::{Member, NodeId};

const FAILS_OVER: &str = "a preference delays a failover by two election timeouts at most";
const BEST_LEADS: &str = "the best voter leads";
const CONVERGES: &str = "a disturbance moves a leader a bounded number of times";
const SLOW_HOST_YIELDS: &str = "a slow host hands its leaders over";
const BACKS_OFF: &str = "a hand-over that has not helped is not repeated at once";
const BEARS_LOAD: &str = "load moves no leader";
const SLOWNESS_ENDS: &str = "a verdict ends with its cause";

/// The manual's times.
const FAILOVER_US: u64 = 3 * ELECTION_US;
const PREFERENCE_US: u64 = 2 * ELECTION_US;
const CARETAKER_US: u64 = 5 * ELECTION_US;
const NEW_PRIORITY_US: u64 = 2 * ELECTION_US;
const RETURN_US: u64 = 12 * ELECTION_US;
const FAIL_BACK_US: u64 = 60 * ELECTION_US;
const TRIAL_US: u64 = 10 * ELECTION_US;
/// A node's waits before further leadership transfers for slowness. Ten times the wait ends the
/// series.
const REPEAT_TIMEOUTS: [u64; 6] = [20, 40, 80, 160, 320, 320];
/// The pauses between a node's leadership transfers for a priority, in multiples of `fail_back`.
const PAUSE_FACTORS: [u64; 8] = [1, 1, 2, 4, 8, 16, 32, 32];
pub(super) const SURELY_SLOW_US: u64 = 2 * ELECTION_US;
pub(super) const RELIEF_US: u64 = 15 * ELECTION_US;
pub(super) const SLOWNESS_END_US: u64 = 5 * ELECTION_US;

/// A quarter of an election timeout, and a split vote.
const NOTICED_US: u64 = 5 * ELECTION_US / 4;

const WRITE: Request = Request::Write { bytes: 100 };
const LIGHT: Pace = Pace::Open {
    interval_us: ELECTION_US / 4,
};

/// By host. The manual's order is 0, none, 1, 2 and so on.
struct Priorities(Vec<Option<u16>>);

impl Priorities {
    fn order(&self, host: usize) -> u32 {
        self.0[host].map_or(1, |priority| 2 * u32::from(priority))
    }

    fn highest(&self, hosts: &[usize]) -> u32 {
        hosts.iter().map(|host| self.order(*host)).fold(0, u32::max)
    }

    fn best(&self, hosts: &[usize]) -> Vec<usize> {
        let is_best = |host: &usize| self.order(*host) == self.highest(hosts);
        hosts.iter().copied().filter(is_best).collect()
    }
}

/// The report of a host beside idle hosts, after each of its pauses, flushes or commands has taken
/// `wait_us` for 30 election timeouts. The band begins at the threshold of half an election
/// timeout.
fn expected_of_spell(cause: Cause, wait_us: u64) -> Expected {
    let slow_us = match cause {
        // A pause delays the host's heartbeat by a fifth of an election timeout less than its
        // length. The host needs five turns to notice, so longer pauses are a second band.
        Cause::Cpu => 3 * ELECTION_US / 4..=5 * ELECTION_US,
        // The wait grows from zero with each flush or command, and has to be above the threshold
        // for most of the time.
        Cause::Disk | Cause::StateMachines => 3 * ELECTION_US / 2..=u64::MAX,
    };
    Expected::of(wait_us, ELECTION_US / 2, slow_us)
}

impl Testbed<'_> {
    pub(super) fn leaders(&mut self) -> CheckResult {
        for host in self.plan.initial_members..self.plan.hosts {
            let new = Member::learner(NodeId(host as u32 + 1), format!("n{}:1", host + 1));
            self.change_all(|members| members.push(new.clone()))?;
            self.run_for(ELECTION_US)?;
            self.change_all(|members| members[host].votes = true)?;
        }
        for _ in 0..2 {
            let priorities = self.change_priorities()?;
            match self.rng.below(7) {
                0 | 1 => self.lose_leader(&priorities, false)?,
                2 => self.lose_leader(&priorities, true)?,
                3 => self.heavy_load()?,
                _ => self.slow_spell(&priorities)?,
            }
        }
        let priorities = self.change_priorities()?;
        self.slow_leader_start(&priorities)
    }

    /// The preferred voter hangs whenever it leads, and then crashes whenever it leads.
    pub(super) fn relapses(&mut self) -> CheckResult {
        let (at, heir) = (self.plan.nodes_of(&[LEADER])[0], 1);
        self.change_all(|members| {
            members[LEADER].priority = Some(100);
            members[heir].priority = Some(10);
        })?;
        let series = [0].into_iter().chain(REPEAT_TIMEOUTS).chain([0]);
        for wait_us in series.map(|timeouts| timeouts * ELECTION_US) {
            if wait_us == 0 && self.terms() > self.initial_terms {
                self.run_for(10 * REPEAT_TIMEOUTS[5] * ELECTION_US)?;
            }
            self.run_for(TRIAL_US)?;
            self.set_fault(Fault::HungMachine, &[LEADER], true)?;
            self.add_clients(at, WRITE, Pace::Burst { requests: 1 });
            self.run_for(wait_us)?;
            self.check_led_by(BACKS_OFF, &[LEADER], 0)?;
            self.check_led_by(SLOW_HOST_YIELDS, &[heir], NOTICE_US)?;
            self.set_fault(Fault::HungMachine, &[LEADER], false)?;
            self.run_for(SLOWNESS_END_US)?;
            let heir = Replica { host: heir, ..at };
            drop(self.node(heir).transfer_leadership(Some(NodeId(1))));
            self.check_led_by(BEST_LEADS, &[LEADER], ELECTION_US)?;
        }

        self.run_for(2 * FAIL_BACK_US)?;
        for factor in [0].into_iter().chain(PAUSE_FACTORS) {
            let due_us = self.now_us + factor * FAIL_BACK_US;
            self.run_for(ELECTION_US)?;
            self.disturb(Fault::Down, &[LEADER], FAILOVER_US)?;
            self.run_for(due_us.saturating_sub(self.now_us + ELECTION_US))?;
            self.check_led_by(BACKS_OFF, &[heir], 0)?;
            self.check_led_by(BEST_LEADS, &[LEADER], RETURN_US)?;
        }
        Ok(())
    }

    fn change_priorities(&mut self) -> Result<Priorities, Violation> {
        let (hosts, any) = (self.plan.hosts, [None, Some(0), Some(10), Some(100)]);
        let mut all = match self.rng.below(4) {
            0 => vec![Some(0); hosts],
            1 => vec![Some(10); hosts],
            _ => (0..hosts).map(|_| self.rng.pick(&any)).collect(),
        };
        all[hosts - 1] = self.rng.pick(&[None, Some(10), Some(100), Some(100)]);
        all[0] = self.rng.pick(&[all[0], Some(10)]);
        trace!(self, "priorities {all:?}");
        let pause_us = self.rng.pick(&[1, 8]) * ELECTION_US;
        self.run_for(pause_us)?;
        let before = self.leader_counts();
        self.change_all(|members| {
            (members.iter_mut().zip(&all)).for_each(|(member, new)| member.priority = *new);
        })?;
        let priorities = Priorities(all);
        self.check_led_by(
            BEST_LEADS,
            &priorities.best(&self.plan.all_hosts()),
            NEW_PRIORITY_US,
        )?;
        self.run_for(FAIL_BACK_US)?;
        self.check_moves(&before, 1).map(|()| priorities)
    }

    /// The host that leads the first group ends, and returns. The facts about the best of the
    /// others may be stale: it is cut off at that moment, or its host `was_slow` just now.
    fn lose_leader(&mut self, priorities: &Priorities, was_slow: bool) -> CheckResult {
        let lost = self.leader_of(0).expect("it was checked");
        let mut others = self.plan.hosts_except(&[lost]);
        let heir = priorities.best(&others)[0];
        let (is_busy, before) = (self.rng.chance(400_000), self.leader_counts());
        if was_slow {
            self.slow_state_machines(heir, 3 * ELECTION_US, 1);
            self.run_for(3 * ELECTION_US + SURELY_SLOW_US + SLOWNESS_END_US)?;
            self.slow_state_machines(heir, 0, 1);
            self.run_for(3 * ELECTION_US)?;
        }
        if is_busy {
            self.add_load(&others[..1], WRITE, LIGHT);
            self.run_for(ELECTION_US)?;
        }
        let is_cut = others.len() > 3 && !was_slow && self.rng.chance(500_000);
        let cut = &[heir][..usize::from(is_cut)];
        others.retain(|host| !cut.contains(host));
        self.set_fault(Fault::CutOff, cut, true)?;
        let is_silent = self.rng.chance(500_000);
        self.kill(lost, is_silent);
        let is_noticed = !is_silent && !self.plan.has_leases;
        let usual_us = if is_noticed { NOTICED_US } else { FAILOVER_US };

        // In a busy group, the best voter may lack the last entry.
        let is_plain = !is_busy && !is_cut && !was_slow;
        let highest = priorities.highest(&others);
        let (delay_us, winners) = match highest {
            0 => (CARETAKER_US, others),
            _ if is_plain => (0, priorities.best(&others)),
            _ if is_busy => (PREFERENCE_US, others),
            _ => {
                others.retain(|host| priorities.order(*host) > 0);
                (PREFERENCE_US, others)
            }
        };
        let may_need_caretaker = is_busy && priorities.0.contains(&Some(0));
        let delay_us = if may_need_caretaker && !self.has_longest_logs(priorities, &winners) {
            CARETAKER_US
        } else {
            delay_us
        };
        self.check_led_by(FAILS_OVER, &winners, usual_us + delay_us)?;
        if is_plain {
            self.check_moves(&before, 1)?;
        }

        let down_us = self.rng.pick(&[1, 8, 20]) * ELECTION_US;
        self.run_for(down_us)?;
        self.clients.stop();
        self.set_fault(Fault::CutOff, cut, false)?;
        self.set_fault(Fault::Down, &[lost], false)?;
        // In the other cases, the second best voter may have got a transfer.
        let limit_us = RETURN_US + FAIL_BACK_US * u64::from(!is_plain);
        self.check_best_stays(priorities, limit_us, &before, 4)?;
        self.run_for(u64::from(was_slow) * 10 * REPEAT_TIMEOUTS[0] * ELECTION_US)
    }

    /// Whether a voter above priority 0 among these has the longest log, in each group.
    fn has_longest_logs(&self, priorities: &Priorities, hosts: &[usize]) -> bool {
        (0..self.plan.groups).all(|group| {
            let last = |host| {
                self.process(Replica { host, group })
                    .shared
                    .watermarks
                    .last
                    .get()
            };
            let longest = hosts
                .iter()
                .map(|&host| (last(host), priorities.order(host)))
                .max();
            longest.is_some_and(|(_, order)| order > 0)
        })
    }

    /// The host that leads the first group is slow for a while, by any amount. Every second group
    /// stays idle.
    fn slow_spell(&mut self, priorities: &Priorities) -> CheckResult {
        let slow = self.leader_of(0).expect("it was checked");
        let (others, before) = (self.plan.hosts_except(&[slow]), self.leader_counts());
        let wait_us = self.rng.between(ELECTION_US / 4, 8 * ELECTION_US);
        let causes = [Cause::Cpu, Cause::Disk, Cause::StateMachines];
        let (cause, flush_us) = (self.rng.pick(&causes), self.servers[slow].disk.flush_us);
        // A host that pauses for longer than an election timeout is replaced like a dead one.
        let is_barely_heard = cause == Cause::Cpu && self.rng.chance(600_000);
        let wait_us = if is_barely_heard {
            self.rng.between(3 * ELECTION_US / 4, ELECTION_US)
        } else {
            wait_us
        };
        trace!(self, "{cause:?} takes {wait_us} us on n{}", slow + 1);
        match cause {
            Cause::Cpu => self.servers[slow].cpu_period_us = Some(wait_us),
            Cause::Disk => self.servers[slow].disk.flush_us = wait_us,
            Cause::StateMachines => self.slow_state_machines(slow, wait_us, 2),
        }
        if cause != Cause::StateMachines {
            for group in (0..self.plan.groups).step_by(2) {
                let host = others[0];
                self.add_clients(Replica { host, group }, WRITE, LIGHT);
            }
        }
        if (wait_us >= SURELY_SLOW_US || is_barely_heard) && priorities.highest(&others) > 0 {
            self.check_led_by(SLOW_HOST_YIELDS, &others, RELIEF_US)?;
        }
        self.run_for(2 * RELIEF_US)?;
        let (host, group) = (slow, 0);
        let reports_slow = self.node(Replica { host, group }).status().is_host_slow;
        let expected = expected_of_spell(cause, wait_us);
        self.check_slowness(expected, reports_slow)?;
        self.servers[slow].disk.flush_us = flush_us;
        self.servers[slow].cpu_period_us = None;
        self.run_server(slow)?;
        self.slow_state_machines(slow, 0, 1);
        self.run_for(wait_us)?; // The last slow call or flush ends.

        let (nodes, id) = (self.plan.nodes_of(&others), NodeId(slow as u32 + 1));
        let has_ended = self.run_until(SLOWNESS_END_US, |testbed| {
            let status = |at| testbed.process(at).node.status();
            let shuns = |at: &Replica| status(*at).peers.iter().any(|it| it.id == id && !it.fit);
            // A node whose last write has stalled is no healthy successor for that reason.
            let is_shunned = cause == Cause::StateMachines
                && nodes.iter().filter(|at| testbed.leads(**at)).any(shuns);
            !status(Replica { host, group }).is_host_slow && !is_shunned
        })?;
        let facts = format!("n{id} and the leaders know of its recovery: {has_ended}");
        self.require(SLOWNESS_ENDS, has_ended, facts)?;
        // Idle groups learn of a slow host's recovery by themselves. They need a command only if
        // the host was not slow. In the band, a host that has reported itself as slow is held to
        // that.
        if expected != Expected::Slow && !reports_slow {
            self.add_load(&others[..1], WRITE, Pace::Burst { requests: 1 });
        }
        self.check_best_stays(priorities, RETURN_US + FAIL_BACK_US, &before, 3)?;
        self.run_for(10 * REPEAT_TIMEOUTS[0] * ELECTION_US)
    }

    /// Clients keep the state machine of the first group busy. A command costs the leader more than
    /// the followers, so the whole backlog of two election timeouts is on the leader.
    fn heavy_load(&mut self) -> CheckResult {
        let host = self.leader_of(0).expect("it was checked");
        let (command_us, before) = (self.rng.pick(&[5_000, 20_000]), self.leader_counts());
        trace!(self, "heavy load, {command_us} us for each command");
        for (at, server) in self.servers.iter().enumerate() {
            let own_us = command_us - command_us / 3 * u64::from(at != host);
            server.command_us.store(own_us, Ordering::Relaxed);
        }
        let clients = SURELY_SLOW_US / command_us;
        self.add_clients(Replica { host, group: 0 }, WRITE, Pace::Closed { clients });
        self.run_for(2 * RELIEF_US)?;
        let is_slow = self.node(Replica { host, group: 0 }).status().is_host_slow;
        let has_moved = self.leader_counts() != before;
        let facts = format!("the host is slow: {is_slow}; a leader has moved: {has_moved}");
        self.require(BEARS_LOAD, !is_slow && !has_moved, facts)?;
        (0..self.plan.hosts).for_each(|host| self.slow_state_machines(host, 0, 1));
        self.run_for(ELECTION_US)
    }

    /// Lets each command take so long on a host, with a waiting caller for one in `step` groups. A
    /// time of 0 ends that, and all load.
    fn slow_state_machines(&mut self, host: usize, command_us: u64, step: usize) {
        trace!(self, "a command takes {command_us} us on n{}", host + 1);
        let server = &self.servers[host];
        server.command_us.store(command_us, Ordering::Relaxed);
        if command_us == 0 {
            return self.clients.stop();
        }
        for group in (0..self.plan.groups).step_by(step) {
            self.add_clients(Replica { host, group }, WRITE, Pace::Closed { clients: 1 });
        }
    }

    /// `leader_start` is slow on all hosts, and a host with leaders restarts. A leadership transfer
    /// cannot help, and a call that fits into the trial and delays no other group causes none.
    fn slow_leader_start(&mut self, priorities: &Priorities) -> CheckResult {
        let start_us = self.rng.pick(&[2, 7, 7, 12]) * ELECTION_US;
        trace!(self, "leader_start takes {start_us} us");
        let is_shared = self.plan.groups > 1 && !self.plan.has_own_apply_threads;
        for server in &mut self.servers {
            server.shares_apply_thread = is_shared;
            server.leader_start_us = start_us;
        }
        let (lost, before) = (
            self.leader_of(0).expect("it was checked"),
            self.leader_counts(),
        );
        self.add_load(&self.plan.hosts_except(&[lost])[..1], WRITE, LIGHT);
        self.disturb(Fault::Down, &[lost], ELECTION_US)?;
        let fits = !is_shared && start_us < TRIAL_US;
        let most = if fits { 3 } else { 4 * self.plan.hosts };
        let best = priorities.best(&self.plan.all_hosts());
        // Each round has a move, and the moves are bounded.
        loop {
            self.check_led_by(BEST_LEADS, &best, 10 * FAIL_BACK_US)?;
            let converged = self.leader_counts();
            self.run_for(2 * FAIL_BACK_US)?;
            self.check_moves(&before, most)?;
            if self.leader_counts() == converged {
                return Ok(());
            }
        }
    }

    /// Changes the members of each group, on its leader.
    fn change_all(&mut self, edit: impl Fn(&mut Vec<Member>)) -> CheckResult {
        let mut calls = Vec::new();
        for group in 0..self.plan.groups {
            let host = self.leader_of(group).expect("nothing disturbs it");
            let node = self.node(Replica { host, group });
            let mut members = node.members();
            edit(&mut members.list);
            calls.push(node.change_members(&members.list, members.index));
        }
        self.await_calls(calls)
    }

    /// The host that leads the latest term of a group.
    fn leader_of(&self, group: usize) -> Option<usize> {
        let running = (0..self.plan.hosts).filter(|host| self.servers[*host].running.is_some());
        let nodes = running.map(|host| Replica { host, group });
        let leaders = nodes.filter(|at| self.leads(*at));
        let latest = leaders.max_by_key(|at| self.process(*at).shared.consensus.term());
        latest.map(|at| at.host)
    }

    /// By group, how many leaders there have been.
    fn leader_counts(&self) -> Vec<usize> {
        self.raft.iter().map(|it| it.leader_count()).collect()
    }

    /// Runs until these hosts lead all groups.
    fn check_led_by(&mut self, check: &'static str, hosts: &[usize], limit_us: u64) -> CheckResult {
        let (groups, since_us) = (0..self.plan.groups, self.now_us);
        let leaders =
            |testbed: &Self| Vec::from_iter(groups.clone().map(|it| testbed.leader_of(it)));
        let is_wanted = |leader: &Option<usize>| leader.is_some_and(|it| hosts.contains(&it));
        let is_done = self.run_until(limit_us, |it| leaders(it).iter().all(is_wanted))?;
        let (took_ms, limit_ms) = ((self.now_us - since_us) / 1_000, limit_us / 1_000);
        let facts = format!(
            "after {took_ms} of {limit_ms} ms the leaders are on hosts {:?}, and should be on {hosts:?}",
            leaders(self)
        );
        self.require(check, is_done, facts)
    }

    /// The best voters lead within this time, and stay.
    fn check_best_stays(
        &mut self,
        priorities: &Priorities,
        limit_us: u64,
        before: &[usize],
        most_moves: usize,
    ) -> CheckResult {
        self.check_led_by(
            BEST_LEADS,
            &priorities.best(&self.plan.all_hosts()),
            limit_us,
        )?;
        self.run_for(RETURN_US)?;
        self.check_moves(before, most_moves)
    }

    fn check_moves(&mut self, before: &[usize], most: usize) -> CheckResult {
        let counts = self.leader_counts().into_iter().zip(before);
        let moves = counts.map(|(now, before)| now - before).fold(0, usize::max);
        let facts = format!("a leader has moved {moves} times, and may move {most} times");
        self.require(CONVERGES, moves <= most, facts)
    }
}
