//! Compares what each node says of its health with the answers that its clients get.

use crate::sim::capacity::checks::TELLS_TRUTH;
use crate::sim::capacity::{ELECTION_US, SECOND_US, Testbed};
use crate::sim::invariants::{CheckResult, violation};
use crate::unhealthy::Unfit;

/// The time after which a node that does no work must say so.
pub(super) const ADMIT_US: u64 = 13 * ELECTION_US;
/// A node that recovers may serve and be unhealthy at so many checks after the first.
const MAX_FALSE_ALARMS: u32 = 1;

impl Testbed<'_> {
    /// Runs once a second. A node whose clients have had no success for long must be unhealthy. A
    /// node with a working disk must not stay unhealthy while it serves.
    pub(super) fn check_health(&mut self) -> CheckResult {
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
            let missed = self.missed_commits.get(at.group).copied().unwrap_or(0);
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
                    node.serving_unhealthy_since_us = None;
                    if node.healthy_since_us.is_none() {
                        node.missed = missed;
                    }
                    let healthy_us = *node.healthy_since_us.get_or_insert(self.now_us);
                    let served_us = last.map_or(0, |it| it.ended_us).max(loaded_us);
                    // A node that has caught up needs the usual time to notice the next fault.
                    let has_caught_up = node.process.shared.watermarks.applied.get() >= node.missed;
                    let is_interrupted =
                        has_caught_up && healthy_us < self.fault_us + first_request_us;
                    let due_us =
                        healthy_us + first_request_us + u64::from(is_interrupted) * ADMIT_US;
                    if self.now_us > due_us.max(served_us + ADMIT_US) {
                        let ms = (self.now_us - served_us) / 1_000;
                        let facts =
                            format!("n{id} g{group} is fit after {ms} ms without a success");
                        return violation(TELLS_TRUTH, facts);
                    }
                }
                Err(reason) => {
                    self.counts.add("path: node is unfit");
                    node.healthy_since_us = None;
                    let serves = last.is_some_and(|it| self.now_us < it.ended_us + SECOND_US);
                    let is_wrong =
                        serves && !server.disk.hangs && !(reason == Unfit::Disk && is_stalled);
                    if !is_wrong {
                        node.false_alarms = 0;
                        node.serving_unhealthy_since_us = None;
                        continue;
                    }
                    let since_us = *node.serving_unhealthy_since_us.get_or_insert(self.now_us);
                    let is_disproved = match reason {
                        // Such a node answers old requests as it applies them.
                        Unfit::NoLeader | Unfit::CutOff | Unfit::CatchingUp | Unfit::Behind => {
                            last.is_some_and(|it| it.begun_us >= since_us)
                        }
                        _ => self.now_us > since_us,
                    };
                    node.false_alarms += u32::from(is_disproved);
                    if node.false_alarms > MAX_FALSE_ALARMS {
                        let facts = format!("n{id} g{group} serves, and stays unfit: {reason:?}");
                        return violation(TELLS_TRUTH, facts);
                    }
                }
            }
        }
        Ok(())
    }

    /// A fault ends. A node has caught up once it has applied what is committed now.
    pub(super) fn note_missed_commits(&mut self) {
        for running in self.servers.iter().filter_map(|it| it.running.as_ref()) {
            let nodes = &running.nodes.all;
            self.missed_commits.resize(nodes.len(), 0);
            for (missed, node) in self.missed_commits.iter_mut().zip(nodes) {
                *missed = node.process.shared.watermarks.committed.get().max(*missed);
            }
        }
    }

    /// These servers have had a fault for [`ADMIT_US`], so all of their nodes must be unhealthy.
    pub(super) fn check_unhealthy(&self, hosts: &[usize]) -> CheckResult {
        for at in self.plan.nodes_of(hosts) {
            if self.process(at).node.fitness().is_ok() {
                let facts = format!("n{} g{} is fit despite its fault", at.id(), at.group + 1);
                return violation(TELLS_TRUTH, facts);
            }
        }
        Ok(())
    }
}
