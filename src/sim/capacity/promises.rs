//! The scenarios in which some nodes answer their peers, but work slowly or not at all.

use std::sync::atomic::Ordering;

use crate::sim::capacity::actions::{FAULTS, Fault, LIGHT_INTERVAL_US};
use crate::sim::capacity::checks::{CHOOSES_WELL, COMMITS, RECOVERS};
use crate::sim::capacity::health::ADMIT_US;
use crate::sim::capacity::{ELECTION_US, LEADER, SECOND_US, Testbed};
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::nodes::Replica;
use crate::sim::world::trace;

/// The first leader of the only group.
const FIRST: Replica = Replica {
    host: LEADER,
    group: 0,
};

/// The time in which a node that does no work must be noticed and replaced, on fast links.
pub(super) const NOTICE_US: u64 = 10 * ELECTION_US;

/// The reason why a follower is the worse successor.
#[derive(Clone, Copy, Debug)]
enum Weakness {
    Far,
    SlowMachine,
    SlowDisk,
    Fault(Fault),
}

impl Testbed<'_> {
    /// The leader chooses a successor. One follower can serve at once, and the other cannot.
    pub(super) fn successor(&mut self) -> CheckResult {
        let (strong, weak) = self.rng.pick(&[(1, 2), (2, 1)]);
        let fault = Weakness::Fault(self.rng.pick(&FAULTS));
        let weakness = self.rng.pick(&[
            Weakness::Far,
            Weakness::SlowMachine,
            Weakness::SlowDisk,
            fault,
        ]);
        trace!(self, "n{} is weak: {weakness:?}", weak + 1);
        match weakness {
            Weakness::Far => self.slow_links(&[weak]),
            Weakness::SlowMachine => {
                self.servers[weak]
                    .command_us
                    .store(5 * LIGHT_INTERVAL_US, Ordering::Relaxed);
            }
            Weakness::SlowDisk => self.servers[weak].disk.flush_us = 2 * SECOND_US,
            Weakness::Fault(fault) => self.set_fault(fault, &[weak], true)?,
        }
        self.add_light_load(&[strong]);
        let time_us = self.rng.between(2 * SECOND_US, 8 * SECOND_US);
        self.run_for(time_us)?;
        let since_us = self.now_us;
        let _transfer = self.node(FIRST).transfer_leadership(None);
        self.run_for(2 * ELECTION_US)?;
        if !self.leads(Replica {
            host: strong,
            group: 0,
        }) {
            let facts = format!(
                "n{} does not lead; the other follower is {weakness:?}",
                strong + 1
            );
            return violation(CHOOSES_WELL, facts);
        }
        self.check_pauses(CHOOSES_WELL, &[strong], since_us, ELECTION_US)
    }

    /// An operator keeps asking to remove the only follower that is up to date. The writes must go
    /// on, and the removal must succeed when the other follower has caught up.
    pub(super) fn removal(&mut self) -> CheckResult {
        let (removed, weak) = self.rng.pick(&[(1, 2), (2, 1)]);
        let lag_seconds = 10;
        self.slow_links(&[weak]);
        self.add_light_load(&[LEADER]);
        if self.rng.chance(300_000) {
            self.set_fault(Fault::HungDisk, &[weak], true)?;
        } else {
            self.kill(weak, false);
            self.grow_logs(lag_seconds * self.plan.link.bytes_per_second)?;
            self.start(weak)?;
        }
        let since_us = self.now_us;
        let time_us = self.rng.between(SECOND_US, 4 * SECOND_US);
        self.run_for(time_us)?;
        let mut calls = Vec::new();
        for second in 0..2 * lag_seconds {
            if second == lag_seconds {
                self.set_fault(Fault::HungDisk, &[weak], false)?;
            }
            let mut members = self.node(FIRST).members();
            if members.list.len() == self.plan.hosts {
                members.list.remove(removed);
                calls.push(
                    self.node(FIRST)
                        .change_members(&members.list, members.index),
                );
            }
            self.run_for(SECOND_US)?;
        }
        self.check_pauses(CHOOSES_WELL, &[LEADER], since_us, 3 * ELECTION_US)?;
        let count = self.node(FIRST).members().list.len();
        let facts = format!("{count} members are left after {} calls", calls.len());
        self.require(CHOOSES_WELL, count < self.plan.hosts, facts)
    }

    /// Some servers do no work for a long time. If the others are a majority, they must lead and
    /// serve. Afterwards all must serve.
    pub(super) fn hang(&mut self) -> CheckResult {
        let (all, round_trip_us) = (self.plan.all_hosts(), self.plan.link.round_trip_us);
        self.slow_links(&all);
        self.add_light_load(&all);
        self.check_serves_within(COMMITS, &all, 2 * ELECTION_US)?;
        let fault = self
            .rng
            .pick(&[Fault::HungDisk, Fault::HungMachine, Fault::CutOff]);
        let hung = self
            .rng
            .pick::<&[usize]>(&[&[0], &[0], &[1], &[0, 1], &[1, 2]]);
        let working = self.plan.hosts_except(hung);
        self.set_fault(fault, hung, true)?;
        self.run_for(NOTICE_US + 10 * round_trip_us)?;
        let since_us = self.now_us;
        self.run_for(ADMIT_US - NOTICE_US)?;
        self.check_unhealthy(hung)?;
        self.run_for(2 * SECOND_US)?;
        if hung.len() < working.len() {
            self.check_pauses(COMMITS, &working, since_us, ELECTION_US)?;
            if let Some(at) = self.plan.nodes_of(hung).iter().find(|at| self.leads(**at)) {
                return violation(COMMITS, format!("n{} still leads with {fault:?}", at.id()));
            }
        }
        self.set_fault(fault, hung, false)?;
        self.check_serves_within(RECOVERS, &all, 5 * ELECTION_US + 10 * round_trip_us)
    }

    /// Faults follow each other on servers of different speeds, whose logs are soon compacted. The
    /// load takes a quarter of the links, and at most that of each disk and state machine. It goes
    /// on after the last fault, and all of it must succeed again.
    pub(super) fn turmoil(&mut self) -> CheckResult {
        let (all, link, bytes) = (self.plan.all_hosts(), self.plan.link, 8_000);
        self.grow_states(2 * link.bytes_per_second)?;
        self.slow_links(&all);
        for server in &mut self.servers {
            server.disk.flush_us = self.rng.pick(&[500, 10_000, 100_000, 400_000]);
            server.disk.bytes_per_second = link.bytes_per_second * self.rng.pick(&[1, 100]);
            let command_us = self.rng.pick(&[0, link.time_us(bytes)]);
            server.command_us.store(command_us, Ordering::Relaxed);
            trace!(self, "{:?}, a command takes {command_us} us", server.disk);
        }
        self.add_share_of_link(&all, bytes, 25);
        let since_us = self.now_us;
        for _ in 0..self.rng.between(1, 4) {
            let (pause_us, time_us) = (self.rng.around(SECOND_US), self.rng.around(4 * SECOND_US));
            self.run_for(pause_us)?;
            let mut hosts = vec![self.rng.pick(&all), self.rng.pick(&all)];
            hosts.truncate(self.rng.pick(&[1, 1, 2]));
            hosts.dedup();
            let fault = self.rng.pick(&FAULTS);
            self.disturb(fault, &hosts, time_us)?;
        }
        // A node catches up three times as fast as it has fallen behind.
        self.run_for(NOTICE_US + (self.now_us - since_us) / 3)?;
        let (since_us, before) = (self.now_us, self.clients.request_count());
        self.run_for(4 * SECOND_US)?;
        let (until_us, sent) = (self.now_us, self.clients.request_count() - before);
        self.run_for(4 * SECOND_US)?;
        let successes = self.clients.successes_since(since_us).iter();
        let served = successes
            .filter(|it| since_us < it.begun_us && it.begun_us <= until_us)
            .count();
        let facts = format!("{served} of {sent} commands succeed after the last fault");
        self.require(RECOVERS, served as u64 == sent, facts)
    }
}
