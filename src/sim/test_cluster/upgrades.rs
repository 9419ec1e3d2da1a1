//! Rolling upgrades in a [`TestCluster`].

use std::sync::Arc;

use crate::sim::nodes::Replica;
use crate::sim::release::{NodeFailure, Release};
use crate::sim::service::MachineSource;
use crate::sim::test_cluster::TestCluster;
use crate::state_machine::StateMachine;
use crate::types::NodeId;
use crate::util::clock::micros;

/// How many election timeouts a restarted node gets to catch up. It may be cut off, or lack a
/// quorum.
const CATCH_UP_TIMEOUTS: u64 = 10;

impl TestCluster {
    /// Restarts a node with another release: a state machine of any type, on the same disk. A node
    /// that runs is [killed](Self::kill) first. Later [restarts](Self::restart) keep the release,
    /// and another call rolls it back. Time passes until the node has applied all entries that were
    /// committed before the call, or for ten election timeouts if it cannot get them.
    ///
    /// ```
    /// # use ringraft::machine::Election;
    /// # use ringraft::sim::TestCluster;
    /// # use ringraft::NodeId;
    /// # fn old_release() -> Election { Election::new(|_| (), |_| ()) }
    /// # use old_release as new_release;
    /// let mut cluster = TestCluster::new(1, 3, old_release);
    /// cluster.restart_with(NodeId(1), new_release)?;
    /// cluster.restart_with(NodeId(1), old_release)?;
    /// # Ok::<(), ringraft::sim::NodeFailure>(())
    /// ```
    ///
    /// # Errors
    /// The node did not start, or stopped itself meanwhile. It stays down until the test restarts
    /// it. [`take_failure`](Self::take_failure) returns a later failure of the node.
    pub fn restart_with<M: StateMachine>(
        &mut self,
        id: NodeId,
        machine: impl Fn() -> M + Send + Sync + 'static,
    ) -> Result<(), NodeFailure> {
        self.restart_groups_with(id, move |_| machine())
    }

    /// As [`restart_with`](Self::restart_with), for [several groups](Self::with_groups): `machine`
    /// gets the number of the group.
    ///
    /// # Errors
    /// The failure of the first group that has one. The other groups of the node may run.
    pub fn restart_groups_with<M: StateMachine>(
        &mut self,
        id: NodeId,
        machine: impl Fn(usize) -> M + Send + Sync + 'static,
    ) -> Result<(), NodeFailure> {
        let (host, machine) = (self.replica(id).host, Arc::new(machine));
        self.kill(id);
        let mut targets = Vec::new();
        for at in self.world.nodes.replicas(host) {
            self.check_no_failure(at);
            let machine = machine.clone();
            self.world.nodes[at].release = Some(Release {
                machine: MachineSource(Arc::new(move || Box::new(machine(at.group)))),
                failure: None,
            });
            targets.push((at, self.world.groups[at.group].raft.leadership.committed()));
        }
        self.start_host(host);
        let timeout_us = micros(self.world.plan.config.group.election_timeout);
        let until_us = self.world.now_us + CATCH_UP_TIMEOUTS * timeout_us;
        for (at, committed) in targets {
            let lags = |cluster: &Self| {
                let process = cluster.world.nodes[at].process.as_ref();
                process.is_some_and(|it| it.shared.watermarks.applied.get() < committed)
            };
            while lags(self) && !self.turn(until_us) {}
        }
        self.take_failure(id).map_or(Ok(()), Err)
    }

    /// Returns why a node has stopped itself since [`restart_with`](Self::restart_with) returned,
    /// for example at a command that its release cannot read. No time passes.
    ///
    /// A failure that the test does not take fails the test: when it uses or restarts the node, or
    /// drops the cluster.
    pub fn take_failure(&mut self, id: NodeId) -> Option<NodeFailure> {
        let mut first = None;
        for at in self.world.nodes.replicas(self.replica(id).host) {
            let release = self.world.nodes[at].release.as_mut();
            first = first.or(release.and_then(|release| release.failure.take()));
        }
        first
    }

    /// Lets time pass until [this version of the commands](StateMachine::newest_version), or a
    /// later one, is effective on each node that runs and is not [disconnected](Self::disconnect).
    ///
    /// # Panics
    /// If that takes more than ten minutes of simulated time, as it does while a member lacks the
    /// version or is down.
    pub fn run_until_version(&mut self, version: u16) {
        self.run_until_version_of(0, version);
    }

    /// As [`run_until_version`](Self::run_until_version), for one of several groups.
    pub fn run_until_version_of(&mut self, group: usize, version: u16) {
        self.check_group(group);
        let connected = Vec::from_iter((0..self.is_cut.len()).filter(|host| !self.is_cut[*host]));
        let what = format!("version {version} is effective, which all members have to announce");
        self.until(&what, |world| {
            let nodes = connected
                .iter()
                .map(|&host| &world.nodes[Replica { group, host }]);
            let processes = nodes.filter_map(|node| node.process.as_ref());
            let lowest = processes.map(|it| it.node.version_in_force()).min();
            lowest.filter(|lowest| version <= *lowest)
        });
    }

    /// Fails the test if it has not taken the failure of this node.
    pub(super) fn check_no_failure(&self, at: Replica) {
        if let Some(failure) = self.world.nodes[at].failure() {
            panic!(
                "node {} has failed with its release: {failure}. If the test expects that, call TestCluster::take_failure",
                at.id()
            );
        }
    }

    pub(super) fn check_no_failures(&self) {
        let replicas = (0..self.is_cut.len()).flat_map(|host| self.world.nodes.replicas(host));
        replicas.for_each(|at| self.check_no_failure(at));
    }
}
