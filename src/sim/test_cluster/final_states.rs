//! The checks at the end of a test. Its last command may have reached only one state machine, so
//! the others get a moment to apply it before their states are compared.

use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::CheckResult;
use crate::sim::nodes::Replica;
use crate::sim::test_cluster::{TestCluster, sound};
use crate::sim::world::World;
use crate::sim::world::states::{CAPTURES_STAY, STATES_AGREE};
use crate::util::clock::micros;

impl Drop for TestCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        self.check_no_failures();
        // The test may have left a node that is about to fail for a reason of its own.
        match self.world.compare_final_states() {
            Err(violation) if ![STATES_AGREE, CAPTURES_STAY].contains(&violation.check) => {}
            result => sound(result),
        }
    }
}

impl World<'_> {
    fn compare_final_states(&mut self) -> CheckResult {
        let until_us = self.now_us + micros(self.plan.config.group.election_timeout);
        let hosts = 0..self.hosts.len();
        let mut replicas = Vec::from_iter(hosts.flat_map(|host| self.nodes.replicas(host)));
        let has_digests = |world: &Self, at: Replica| {
            let process = world.nodes[at].process.as_ref();
            process.is_some_and(|process| process.states.has_digests())
        };
        replicas.retain(|at| has_digests(self, *at));
        let lags = |world: &Self, at: Replica| {
            let committed = world.groups[at.group].raft.leadership.committed();
            let process = world.nodes[at].process.as_ref();
            process.is_some_and(|process| process.shared.watermarks.applied.get() < committed)
        };
        while replicas.iter().any(|at| lags(self, *at)) && !self.turn(until_us)? {}
        replicas.retain(|at| has_digests(self, *at));
        replicas.into_iter().try_for_each(|at| self.check_state(at))
    }
}
