//! Compares the states of machines that capture their digests, such as the typed machine.
//!
//! The nodes compare their states about once a second, and many tests are over sooner. So the
//! simulator also takes digests of its own: after each of the first entries, and then ever more
//! rarely, since each costs as much as the state is large. It needs no majority: any two digests of
//! the same entry have to be equal, also those of two processes of one node.
//!
//! With each of its digests the simulator keeps a second capture, and hashes it after later
//! entries. Another result shows that the capture shares its data with the state.

use crate::flow::apply::captured_digests::{CapturedEntry, is_unsupported};
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::nodes::Replica;
use crate::sim::world::World;
use crate::state_machine::call::attempt;
use crate::types::StateDigest;

/// The names of the checks.
pub(crate) const STATES_AGREE: &str = "all nodes have the same state";
pub(crate) const CAPTURES_STAY: &str = "a captured state does not change";

/// The number of entries that are compared while the index doubles.
const CHECKS_PER_DOUBLING: u64 = 16;

impl World<'_> {
    /// Compares the state of a node after a poll of its apply stage, if that is due.
    pub(super) fn follow_state(&mut self, at: Replica) -> CheckResult {
        let process = self.nodes[at].running_mut();
        if process.states.is_off {
            return Ok(());
        }
        let (checked, applied) = (
            process.states.checked,
            process.shared.watermarks.applied.get(),
        );
        if let Some((entry, digest)) = process.stages.apply.take_latest_digest() {
            self.compare_digest(at, entry, digest)?;
        }
        let step = (applied.next_power_of_two() / (2 * CHECKS_PER_DOUBLING)).max(1);
        if checked / step < applied / step {
            self.check_state(at)?;
        }
        Ok(())
    }

    /// Compares the present state of a node that runs.
    pub(crate) fn check_state(&mut self, at: Replica) -> CheckResult {
        let process = self.nodes[at].running_mut();
        let apply = &process.stages.apply;
        let entry = apply.comparable_entry();
        let Some(entry) = entry.filter(|entry| entry.index != process.states.checked) else {
            return Ok(());
        };
        let captures = [apply.capture_digest(), apply.capture_digest()];
        process.states.is_off = is_unsupported(&captures[0]);
        self.check_kept_capture(at)?;
        let states = &mut self.nodes[at].running_mut().states;
        states.checked = entry.index;
        // The node logs the failures of its own digests.
        let [first, second] = captures;
        let (Ok(digest), Ok(second)) = (first.and_then(attempt), second) else {
            return Ok(());
        };
        states.kept = Some((digest, second));
        self.compare_digest(at, entry, digest)
    }

    fn check_kept_capture(&mut self, at: Replica) -> CheckResult {
        let Some(process) = &mut self.nodes[at].process else {
            return Ok(());
        };
        let Some((digest, capture)) = process.states.kept.take() else {
            return Ok(());
        };
        if !attempt(capture).is_ok_and(|later| later != digest) {
            return Ok(());
        }
        violation(
            CAPTURES_STAY,
            format!(
                "the state that node {} captured after entry {} has changed since. So its clones share mutable data, as with an \
                 Arc<Mutex<_>> or an Arc<RwLock<_>>, and a snapshot would contain later commands, which a restart applies again. \
                 Let the state own its data, or use a persistent collection",
                at.id(),
                process.states.checked
            ),
        )
    }

    fn compare_digest(
        &mut self,
        at: Replica,
        entry: CapturedEntry,
        digest: StateDigest,
    ) -> CheckResult {
        let key = (entry.index, entry.stamp.hash(), digest.version);
        let known = self.groups[at.group].digests.entry(key);
        let (first, value) = *known.or_insert((at.id(), digest.value));
        if value == digest.value {
            return Ok(());
        }
        // Nodes that share their data differ too, but that cause needs another remedy.
        for host in 0..self.hosts.len() {
            self.check_kept_capture(Replica { host, ..at })?;
        }
        let other = if first == at.id() {
            "it had before its restart".to_owned()
        } else {
            format!("node {first}")
        };
        violation(
            STATES_AGREE,
            format!(
                "after entry {} of group {}, node {} has another state than {other}. The state may depend only on the log: not \
                 on a clock, random numbers, the order of a HashMap or a HashSet, data that a snapshot lacks, or the release",
                entry.index,
                at.group,
                at.id()
            ),
        )
    }
}
