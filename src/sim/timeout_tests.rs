//! Cases that depend on when a timeout expires. With real nodes, their results would depend on the
//! speed of the machine.

use std::io;
use std::time::Duration;

use crate::builder::Builder;
use crate::error::ProposeError;
use crate::node::Consistency;
use crate::sim::TestCluster;
use crate::sim::nodes::Replica;
use crate::state_machine::{Batch, StateMachine};
use crate::types::NodeId;

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Keeps the bytes of all commands.
#[derive(Default)]
struct Recorder(Vec<u8>);

impl StateMachine for Recorder {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            self.0.extend_from_slice(entry.command);
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0);
    }
}

/// Proposes a command again while it is refused.
fn commit(cluster: &mut TestCluster, at: NodeId, command: &[u8]) {
    for _ in 0..100 {
        let pending = cluster.node(at).propose(command).unwrap();
        match cluster.block_on(pending) {
            Ok(_) => return,
            Err(error) => assert!(error.definitely_not_applied(), "{error}"),
        }
        cluster.run_for(100 * MILLISECOND);
    }
    panic!("node {at} refuses the command");
}

fn read(cluster: &mut TestCluster, at: NodeId) -> Vec<u8> {
    let pending = cluster.node(at).read(b"", Consistency::Linearizable);
    cluster.block_on(pending.unwrap()).unwrap().bytes
}

fn replica(id: NodeId) -> Replica {
    let host = id.0 as usize - 1;
    Replica { group: 0, host }
}

/// Shuts a node down in order. Time passes until its process has ended.
fn shut_down(cluster: &mut TestCluster, id: NodeId) {
    cluster.world.nodes[replica(id)].start_us = u64::MAX;
    cluster.world.begin_shutdown(replica(id));
    while cluster.world.nodes[replica(id)].process.is_some() {
        cluster.run_for(MILLISECOND);
    }
}

#[test]
fn acknowledged_commands_survive_the_failure_of_the_leader() {
    let ids = [1, 2, 3].map(NodeId);
    let mut cluster = TestCluster::new(1, 3, Recorder::default);
    for (id, command) in ids.into_iter().zip([b"a", b"b", b"c"]) {
        commit(&mut cluster, id, command);
    }
    let failed = cluster.leader();
    cluster.kill(failed);
    let successor = cluster.leader();
    commit(&mut cluster, successor, b"d");
    cluster.restart(failed);
    cluster.run_for(SECOND);
    for id in ids {
        assert_eq!(read(&mut cluster, id), b"abcd");
    }
}

/// Nodes A and B bootstrap a group of three, and the leader A shuts down before C has started. B
/// can give C its vote only after a commit in its own term, for which it needs A.
#[test]
fn a_leader_that_shuts_down_stays_until_its_successor_has_committed() {
    let machine = |_| Recorder::default();
    let options = |node: Builder| node.found_with_all(false);
    let (mut cluster, late) = (TestCluster::prepare(1, 3, 1, machine, options), NodeId(3));
    cluster.world.nodes[replica(late)].start_us = u64::MAX;
    let leader = cluster.leader();
    let successor = NodeId(3 - leader.0);
    commit(&mut cluster, successor, b"a");
    cluster.run_for(SECOND);

    let old = cluster.node(leader);
    let before = old.status().last;
    shut_down(&mut cluster, leader);
    assert!(before < old.status().committed);

    cluster.restart(late);
    commit(&mut cluster, late, b"b");
    assert_eq!(read(&mut cluster, successor), b"ab");
}

/// `Builder::proposal_timeout` promises the 10 ms.
#[test]
fn a_request_expires_within_10_ms_of_its_timeout_beside_a_longer_one() {
    let mut cluster = TestCluster::configured(1, 3, Recorder::default, |node| {
        // The leader stays in its role without its peers, and so accepts the commands.
        node.election_timeout(10 * SECOND)
            .proposal_timeout(60 * SECOND)
    });
    let leader = cluster.leader();
    commit(&mut cluster, leader, b"a");
    cluster.disconnect(leader);
    let node = cluster.node(leader);
    let _long = node.propose(b"long").unwrap();
    for timeout in (1..=50).map(|ms| ms * MILLISECOND) {
        let begin = cluster.elapsed();
        let pending = node.with_timeout(timeout).propose(b"short").unwrap();
        assert_eq!(cluster.block_on(pending), Err(ProposeError::Unknown));
        let took = cluster.elapsed() - begin;
        let allowed = timeout..=timeout + 10 * MILLISECOND;
        assert!(allowed.contains(&took), "{timeout:?}: {took:?}");
    }
    assert_eq!(
        node.status().pending,
        1,
        "the longer one is still in flight"
    );
}
