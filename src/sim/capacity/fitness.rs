//! Compares what each node says of its fitness with the answers that its clients get.

use crate::sim::capacity::checks::TELLS_TRUTH;
use crate::sim::capacity::{ELECTION_US, SECOND_US, Testbed};
use crate::sim::invariants::{CheckResult, violation};
use crate::unfit::Unfit;

/// The time after which a node that does no work must say so.
pub(super) const ADMIT_US: u64 = 13 * ELECTION_US;
/// A node that recovers may serve and be unfit at so many checks in a row.
const MAX_FALSE_ALARMS: u32 = 2;

impl Testbed<'_> {
    /// Runs once a second. A node whose clients have had no success for long must be unfit. A node
    /// with a working disk must not stay unfit while it serves.
    pub(super) fn check_fitness(&mut self) -> CheckResult {
        // The first request after a recovery waits for a running flush, the vote, the entry that
        // begins the term, and itself. If it is forwarded, its bytes cross two links.
        let flush_us = self
            .servers
            .iter()
            .map(|it| it.disk.flush_us)
            .fold(0, u64::max);
        let link = self.plan.link;
        let first_request_us = 4 * (flush_us + link.round_trip_us)
            + 2 * link.time_us(self.plan.command_bytes)
            + 2 * ELECTION_US;
        for &(at, loaded_us) in &self.clients.loaded {
            let hosts = self.servers.iter().filter_map(|it| it.running.as_ref());
            let commits = hosts.map(|it| {
                it.nodes.all[at.group]
                    .process
                    .shared
                    .watermarks
                    .committed
                    .get()
            });
            let commit = commits.fold(0, u64::max);
            let server = &mut self.servers[at.host];
            let Some(running) = &mut server.running else {
                continue;
            };
            let is_stalled = server.disk.is_stalled_at(self.now_us + SECOND_US);
            let (id, group) = (at.id(), at.group + 1);
            let node = &mut running.nodes.all[at.group];
            let successes = self.clients.successes_since(0);
            let last = successes.iter().rfind(|it| it.at == at);
            match node.process.node.fitness() {
                Ok(()) => {
                    node.false_alarms = 0;
                    let fit_us = *node.fit_since_us.get_or_insert(self.now_us);
                    let served_us = last.map_or(loaded_us, |it| it.ended_us);
                    // A node that has caught up needs the usual time to notice the next fault.
                    let has_caught_up = node.process.shared.watermarks.applied.get() >= node.missed;
                    let is_interrupted = has_caught_up && fit_us < self.fault_us + first_request_us;
                    let due_us = fit_us + first_request_us + u64::from(is_interrupted) * ADMIT_US;
                    if self.now_us > due_us.max(served_us + ADMIT_US) {
                        let ms = (self.now_us - served_us) / 1_000;
                        let facts =
                            format!("n{id} g{group} is fit after {ms} ms without a success");
                        return violation(TELLS_TRUTH, facts);
                    }
                }
                Err(unfit) => {
                    self.counts.add("path: node is unfit");
                    (node.fit_since_us, node.missed) = (None, commit);
                    let serves = last.is_some_and(|it| self.now_us < it.ended_us + SECOND_US);
                    let is_wrong =
                        serves && !server.disk.hangs && !(unfit == Unfit::Disk && is_stalled);
                    node.false_alarms = if is_wrong { node.false_alarms + 1 } else { 0 };
                    if node.false_alarms > MAX_FALSE_ALARMS {
                        let facts = format!("n{id} g{group} serves, and stays unfit: {unfit:?}");
                        return violation(TELLS_TRUTH, facts);
                    }
                }
            }
        }
        Ok(())
    }

    /// These servers have had a fault for [`ADMIT_US`], so all of their nodes must be unfit.
    pub(super) fn check_unfit(&self, hosts: &[usize]) -> CheckResult {
        for at in self.plan.nodes_of(hosts) {
            if self.process(at).node.fitness().is_ok() {
                let facts = format!("n{} g{} is fit despite its fault", at.id(), at.group + 1);
                return violation(TELLS_TRUTH, facts);
            }
        }
        Ok(())
    }
}
