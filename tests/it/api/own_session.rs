//! A session within the process: its reads, decisions and keep-alives, without any header.

use std::assert_matches;

use ringraft::error::ProposeError;
use ringraft::session::{SessionError, SessionLimits, Sessions, SharedSession};
use ringraft::sim::TestCluster;

use super::on_disk::Tally;
use super::*;

const EXPIRY: Duration = Duration::from_secs(15);

fn cluster() -> TestCluster {
    let limits = SessionLimits::default().with_expire_after(EXPIRY);
    let mut cluster = TestCluster::new(1, 3, move || Sessions::new(Tally::default(), limits));
    cluster.run_for(Duration::from_secs(10));
    cluster
}

fn session_on(cluster: &TestCluster, ids: &[u32]) -> SharedSession {
    let nodes = Vec::from_iter(ids.iter().map(|id| cluster.node(NodeId(*id))));
    SharedSession::new(nodes, DEADLINE)
}

fn count(reply: Result<Reply, SessionError>) -> u64 {
    number(&reply.expect("answered"))
}

#[test]
fn a_kept_session_outlives_a_leader_and_ends_with_its_handle() {
    let mut cluster = cluster();
    let leader = cluster.leader();
    let follower = leader.0 % 3 + 1;
    let kept = session_on(&cluster, &[follower]);
    assert_eq!(count(cluster.block_on(kept.propose(b"x"))), 1);
    let id = kept.id();
    cluster.run_for(EXPIRY);
    cluster.disconnect(leader);
    cluster.run_for(3 * EXPIRY);
    assert_eq!(count(cluster.block_on(kept.propose(b"x"))), 2);
    assert_eq!(kept.id(), id);

    let node = cluster.node(NodeId(follower));
    let before = node.applied();
    assert!(before < 40, "{before} entries for a minute");
    drop(kept);
    cluster.run_for(3 * EXPIRY);
    assert_eq!(node.applied(), before + 1, "one closes the session");
}

#[test]
fn a_session_reads_on_another_node_and_gives_up_an_outdated_decision() {
    let mut cluster = cluster();
    let leader = cluster.leader();
    let session = session_on(&cluster, &[leader.0 % 3 + 1, leader.0]);
    let term = cluster.node(leader).leader_term().expect("it leads");
    assert_eq!(
        count(cluster.block_on(session.propose_in_term(term, b"x"))),
        1
    );
    cluster.disconnect(leader);
    assert_eq!(
        count(cluster.block_on(session.read(b"\x05", Consistency::Linearizable))),
        1
    );
    let refused = cluster.block_on(session.propose_in_term(term, b"x"));
    assert_matches!(
        refused,
        Err(SessionError::Refused(ProposeError::NotLeader { .. }))
    );
    assert_eq!(count(cluster.block_on(session.propose(b"\x05"))), 2);
    (1..=3).for_each(|id| cluster.kill(NodeId(id)));
    let read = cluster.block_on(session.read(b"", Consistency::Stale));
    assert_eq!(read, Err(SessionError::Read(ReadError::Stopped)));
}
