//! No group stops for lack of space while any group keeps log only for a follower. A node that
//! stops fails the run as any fault does.

use storage::Dir;

use crate::sim::capacity::clients::{Pace, Request};
use crate::sim::capacity::many_groups::plan::{SEGMENT_BYTES, SharedPlan, SharedScenario};
use crate::sim::capacity::plan::NEAR;
use crate::sim::capacity::{LEADER, SECOND_US, Testbed};
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::nodes::Replica;
use crate::sim::world::trace;

const SHARES_VOLUME: &str = "a hold takes no space that a group needs";

/// The counter of the runs in which a log has grown beyond its group's share of the volume.
pub(super) const HELD: &str = "path: log held beyond its share";

/// The server that falls behind.
const LAGGARD: usize = 2;
/// The rate of the load on all groups together, in bytes per second.
const GROWTH: u64 = 2_000_000;

impl Testbed<'_> {
    /// The volumes have the manual's size. A follower behind a thin link needs the snapshots of one
    /// or two groups, whose logs grow meanwhile. Then those are quiet, and the others get the load.
    pub(super) fn hold(&mut self, shared: SharedPlan) -> CheckResult {
        let leaders = self.plan.nodes_of(&[LEADER]);
        let holder_count = self.rng.pick(&[1, 1, 2]).min(leaders.len() - 1);
        let (holders, neighbours) = leaders.split_at(holder_count);
        let state_bytes = |at: &Replica| {
            if holders.contains(at) {
                400_000_u64
            } else {
                30_000
            }
        };

        // The formula of `docs/tuning.md`. A database has two files at times.
        let every_bytes = self.plan.config(leaders[0]).group.snapshot_every_bytes;
        let log_bytes = 3 * every_bytes.expect("each preset has it") + 7 * SEGMENT_BYTES;
        let copies = 4 + 2 * u64::from(shared.scenario == SharedScenario::HoldBesideDatabases);
        let shares = leaders
            .iter()
            .map(|at| copies * state_bytes(at) + log_bytes);
        let size = shares.sum::<u64>() + 2 * shared.journal().file_bytes;
        trace!(self, "volumes of {size} bytes, {holder_count} holders");
        for server in &self.servers {
            server.directories[0].set_size(size);
        }
        for at in &leaders {
            if let Err(error) = self.node(*at).propose(&state_bytes(at).to_le_bytes()) {
                return violation(SHARES_VOLUME, error);
            }
        }
        self.run_for(SECOND_US / 10)?;
        self.kill(LAGGARD, false);
        self.write_to(holders, log_bytes * holder_count as u64, 0)?;
        self.plan.link.bytes_per_second = self.rng.pick(&[25_000, 50_000]);
        self.slow_links(&[LAGGARD]);
        self.start(LAGGARD)?;
        self.run_for(2 * SECOND_US)?;

        // The load may end just before a holder itself would run short.
        let free_bytes = self.rng.pick(&[0, 2, 2, 3]) * state_bytes(&holders[0]);
        let bytes = size * self.rng.pick(&[2, 5, 5]) / 5;
        let held = self.write_to(holders, bytes, free_bytes)?;
        if held > log_bytes {
            trace!(self, "{HELD}: {held} bytes");
            self.counts.add(HELD);
        }
        self.write_to(neighbours, log_bytes / 2 * neighbours.len() as u64, 0)?;
        self.check_all_succeed()?;
        // A full pipe falls silent for seconds if its speed changes, which transfers must survive.
        self.plan.link = NEAR;
        self.slow_links(&[LAGGARD]);
        self.check_quiesces()
    }

    /// Writes so many bytes to these groups together, or until their leader's volume has less than
    /// `free_bytes`. No snapshot may fail there. Returns the peak size of the first log.
    fn write_to(
        &mut self,
        leaders: &[Replica],
        total_bytes: u64,
        free_bytes: u64,
    ) -> Result<u64, Violation> {
        let mut peak_bytes = 0;
        let bytes = self.plan.command_bytes;
        let interval_us = bytes * leaders.len() as u64 * SECOND_US / GROWTH;
        for &at in leaders {
            self.add_clients(at, Request::Write { bytes }, Pace::Open { interval_us });
        }
        let (nodes, mut alarm) = (self.plan.nodes_of(&[LEADER]), None);
        self.run_until(total_bytes * SECOND_US / GROWTH, |testbed| {
            peak_bytes = peak_bytes.max(testbed.process(leaders[0]).node.status().log_bytes);
            let text = |at: &Replica| testbed.process(*at).shared.report.failures.text(0);
            alarm = alarm.take().or_else(|| nodes.iter().find_map(text));
            testbed.servers[LEADER].directories[0].free_bytes() < Some(free_bytes)
        })?;
        self.clients.stop();
        self.require(
            SHARES_VOLUME,
            alarm.is_none(),
            format!("n1 reports {alarm:?}"),
        )?;
        Ok(peak_bytes)
    }
}
