//! The scenarios about disk space and bulk I/O. Their disks have a size and a budget, and a
//! snapshot takes time.
//!
//! The checks know the size of the state, the files and the formula of `docs/tuning.md`. A node
//! that stops on a full disk fails the run as any fault does.

use storage::Dir;
use storage::simulated::memory::Loss;

use crate::node::Node;
use crate::sim::capacity::actions::Fault;
use crate::sim::capacity::checks::COMMITS;
use crate::sim::capacity::clients::{Pace, Request};
use crate::sim::capacity::plan::Volume;
use crate::sim::capacity::{ELECTION_US, LEADER, SECOND_US, Testbed};
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::CheckResult;
use crate::sim::nodes::Replica;
use crate::sim::world::trace;

const STAYS_IN_BOUND: &str = "a node stays within the manual's space";
const CATCHES_UP: &str = "a follower catches up on the manual's volume";
const FREES_SPACE: &str = "needless files go";
const KEEPS_SPACE: &str = "no node takes another's last space";
const ALARMS: &str = "an alarm begins and ends with its cause";

/// The server that falls behind, and the other follower.
const LAGGARD: usize = 2;
const SOUND: usize = 1;

fn node_of(host: usize) -> Replica {
    Replica { host, group: 0 }
}

impl Testbed<'_> {
    /// A follower is away again and again, and needs a snapshot after each return. Its state
    /// machine may hang meanwhile, so that each snapshot overtakes the last one.
    pub(super) fn returns(&mut self) -> CheckResult {
        let hangs = self.rng.chance(500_000);
        self.grow_states(self.volume().state_bytes)?;
        self.set_fault(Fault::HungMachine, &[LAGGARD], hangs)?;
        for _ in 0..8 {
            self.set_fault(Fault::CutOff, &[LAGGARD], true)?;
            self.run_for(5 * SECOND_US)?;
            self.compact_leader()?;
            self.set_fault(Fault::CutOff, &[LAGGARD], false)?;
            self.run_for(6 * SECOND_US)?;
        }
        self.set_fault(Fault::HungMachine, &[LAGGARD], false)?;
        self.check_bound()?;
        self.check_converges()
    }

    /// Under load, a follower answers heartbeats but stores nothing: its disk is full, or hangs.
    pub(super) fn stuck(&mut self) -> CheckResult {
        let (volume, is_full) = (self.volume(), self.rng.chance(600_000));
        self.leave_behind()?;
        self.start(LAGGARD)?;
        let disk = self.servers[LAGGARD].directories[0].clone();
        if is_full {
            trace!(self, "the disk of n3 is full");
            disk.set_size(disk.used_bytes() + volume.state_bytes / 2);
        } else {
            self.set_fault(Fault::HungDisk, &[LAGGARD], true)?;
        }
        // Until then, the leader cannot tell a hung follower from a slow one.
        self.run_for(10 * ELECTION_US)?;
        self.add_growth(Volume::GROWTH);
        self.run_for(volume.bound() * SECOND_US / Volume::GROWTH)?;
        self.check_bound()?;
        if is_full {
            let alarm = self.process(node_of(LAGGARD)).node.status().snapshot.error;
            self.require(ALARMS, alarm.is_some(), format!("n3 reports {alarm:?}"))?;
        }
        self.clients.stop();
        disk.set_size(volume.size());
        self.set_fault(Fault::HungDisk, &[LAGGARD], false)?;
        self.check_converges()
    }

    /// A follower advances, but its link carries a third of the load. The leader must keep free
    /// space for its own snapshots.
    pub(super) fn outpaced(&mut self) -> CheckResult {
        self.leave_behind()?;
        self.slow_links(&[LAGGARD]);
        self.start(LAGGARD)?;
        self.add_growth(Volume::GROWTH);
        let mut alarm = None;
        self.run_until(
            2 * self.volume().bound() * SECOND_US / Volume::GROWTH,
            |testbed| {
                alarm = testbed
                    .process(node_of(LEADER))
                    .shared
                    .report
                    .failures
                    .text(0);
                alarm.is_some()
            },
        )?;
        self.require(
            KEEPS_SPACE,
            alarm.is_none(),
            format!("n1 reports {alarm:?}"),
        )?;
        self.clients.stop();
        self.check_converges()
    }

    /// The rate of snapshots is limited to little more than the growth of the log, or to less.
    pub(super) fn ceiling(&mut self) -> CheckResult {
        self.grow_states(self.volume().state_bytes)?;
        self.add_growth(Volume::GROWTH);
        self.run_for(2 * self.volume().bound() * SECOND_US / Volume::GROWTH)?;
        self.check_bound()?;
        self.disturb(Fault::CutOff, &[LAGGARD], 8 * SECOND_US)?;
        self.check_converges()
    }

    /// Under load, a follower behind a slow link loses its link or its power, mostly in the middle
    /// of a transfer. The other follower loses its power too.
    pub(super) fn cut_transfers(&mut self) -> CheckResult {
        self.leave_behind()?;
        self.slow_links(&[LAGGARD]);
        self.start(LAGGARD)?;
        self.add_growth(Volume::GROWTH);
        let copy_us = self.plan.link.time_us(self.volume().state_bytes);
        for _ in 0..8 {
            let time_us = self.rng.between(copy_us / 2, copy_us + 2 * SECOND_US);
            self.run_for(time_us)?;
            match self.rng.pick(&[None, None, Some(LAGGARD), Some(SOUND)]) {
                None => self.disturb(Fault::CutOff, &[LAGGARD], 12 * SECOND_US)?,
                Some(host) => self.cut_power(host)?,
            }
        }
        self.check_converges()
    }

    /// After a busy time a follower returns, and the other one ends. The quorum must wait for no
    /// pause and no rate limit.
    pub(super) fn waiting_quorum(&mut self) -> CheckResult {
        if self.volume().bytes_per_second.is_some() {
            self.kill(LAGGARD, false);
            self.grow_states(self.volume().state_bytes)?;
            self.add_growth(Volume::GROWTH);
            self.run_for(10 * SECOND_US)?;
        } else {
            // Short flushes are quick direct writes, while their write-backs may be slow.
            self.servers
                .iter_mut()
                .for_each(|it| it.disk.flush_us = 500);
            self.plan.command_bytes = 3_000;
            self.add_growth(5 * Volume::GROWTH);
            self.run_for(8 * SECOND_US)?;
            self.kill(LAGGARD, false);
            self.run_for(2 * SECOND_US)?;
        }
        self.clients.stop();
        self.add_light_load(&[LEADER]);
        self.start(LAGGARD)?;
        self.run_for(SECOND_US / 2)?;
        self.set_fault(Fault::Down, &[SOUND], true)?;
        self.check_serves_within(COMMITS, &[LEADER], 5 * ELECTION_US)
    }

    /// A follower behind a link of 100 or 300 kbit/s needs a snapshot, or entries.
    pub(super) fn thin_link(&mut self) -> CheckResult {
        let bytes = self.volume().state_bytes;
        if self.rng.chance(500_000) {
            self.leave_behind()?;
        } else {
            self.kill(LAGGARD, false);
            self.grow_logs(bytes)?;
        }
        self.slow_links(&[LAGGARD]);
        self.start(LAGGARD)?;
        self.check_catches_up(self.plan.link.time_us(bytes) * 3 / 2 + 5 * ELECTION_US)?;
        self.check_no_election()
    }

    fn volume(&self) -> Volume {
        self.plan.volume.expect("the scenario has drawn one")
    }

    fn add_growth(&mut self, bytes_per_second: u64) {
        let bytes = self.plan.command_bytes;
        let interval_us = bytes * SECOND_US / bytes_per_second;
        self.add_load(
            &[LEADER],
            Request::Write { bytes },
            Pace::Open { interval_us },
        );
    }

    /// Ends the laggard, and lets it miss the whole state.
    fn leave_behind(&mut self) -> CheckResult {
        self.kill(LAGGARD, false);
        self.grow_states(self.volume().state_bytes)?;
        self.compact_leader()
    }

    fn compact_leader(&mut self) -> CheckResult {
        for _ in 0..2 {
            self.grow_states(0)?;
            self.call_leaders(1, Node::snapshot)?;
        }
        Ok(())
    }

    fn cut_power(&mut self, host: usize) -> CheckResult {
        let left = self.servers[host].directories[0].power_cut(Loss::Random(self.rng.next()));
        self.set_fault(Fault::Down, &[host], true)?;
        self.servers[host].directories[0] = left;
        self.run_for(SECOND_US)?;
        self.set_fault(Fault::Down, &[host], false)
    }

    fn check_bound(&mut self) -> CheckResult {
        for host in self.plan.all_hosts() {
            let peak = self.servers[host].directories[0].peak_bytes();
            let bound = self.volume().bound();
            let facts = format!("n{} has used up to {peak} of {bound} bytes", host + 1);
            self.require(STAYS_IN_BOUND, peak <= bound, facts)?;
        }
        Ok(())
    }

    /// Runs until the laggard has applied all that was committed two seconds before.
    fn check_catches_up(&mut self, limit_us: u64) -> CheckResult {
        let (since_us, mut lacks) = (self.now_us, u64::MAX);
        while lacks > 0 && self.now_us < since_us + limit_us {
            let goal = self.process(node_of(LEADER)).node.status().committed;
            self.run_for(2 * SECOND_US)?;
            lacks = goal.saturating_sub(self.process(node_of(LAGGARD)).node.status().applied);
        }
        let took_ms = (self.now_us - since_us) / 1_000;
        let facts = format!("n3 lacks {lacks} entries after {took_ms} ms");
        self.require(CATCHES_UP, lacks == 0, facts)
    }

    /// The laggard catches up under the load. When that has ended, no alarm and no needless file is
    /// left.
    fn check_converges(&mut self) -> CheckResult {
        self.check_catches_up(180 * SECOND_US)?;
        self.clients.stop();
        let volume = self.volume();
        let snapshot_seconds = volume.state_bytes / volume.bytes_per_second.unwrap_or(u64::MAX);
        self.run_for((20 + 2 * snapshot_seconds) * SECOND_US)?;
        for host in self.plan.all_hosts() {
            let (id, disk) = (host + 1, &self.servers[host].directories[0]);
            let (names, used) = (disk.list("snap").unwrap_or_default(), disk.used_bytes());
            // A node needs the log after its older snapshot. A segment holds at least 16 commands.
            let older = names.first().and_then(|name| name[..16].parse().ok());
            let last = self.process(node_of(host)).node.status().last;
            let segments = (last - older.unwrap_or(0).min(last)).div_ceil(16) + 7;
            let is_tidy = names.len() <= 2
                && names.iter().all(|name| name.ends_with("snap"))
                && used <= 2 * volume.state_bytes + segments * Volume::SEGMENT_BYTES;
            self.require(
                FREES_SPACE,
                is_tidy,
                format!("n{id} has {used} bytes: {names:?}"),
            )?;
            let alarm = self.process(node_of(host)).node.status().snapshot.error;
            self.require(ALARMS, alarm.is_none(), format!("n{id} reports {alarm:?}"))?;
        }
        Ok(())
    }
}
