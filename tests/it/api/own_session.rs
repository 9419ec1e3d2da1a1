//! A session within the process: its reads, decisions and keep-alives, without any header.

use ringraft::error::ProposeError;
use ringraft::session::{AsyncSession, SessionError, SessionLimits, Sessions};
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

fn open(cluster: &mut TestCluster, ids: &[u32]) -> AsyncSession {
    let nodes = Vec::from_iter(ids.iter().map(|id| cluster.node(NodeId(*id))));
    cluster
        .block_on(AsyncSession::open(nodes, DEADLINE))
        .expect("opened")
}

fn count(count: u64) -> Result<Vec<u8>, SessionError> {
    Ok(count.to_le_bytes().into())
}

#[test]
fn a_kept_session_outlives_a_leader_and_ends_with_its_handle() {
    let mut cluster = cluster();
    let leader = cluster.leader();
    let follower = leader.0 % 3 + 1;
    let (mut kept, mut idle) = (
        open(&mut cluster, &[follower]),
        open(&mut cluster, &[follower]),
    );
    let mut unaware = open(&mut cluster, &[follower]);
    kept.keep_alive_every(EXPIRY / 3);
    cluster.run_for(EXPIRY);
    cluster.disconnect(leader);
    cluster.run_for(3 * EXPIRY);
    assert_eq!(cluster.block_on(kept.propose(b"x")), count(1));
    let expired = SessionError::Expired { in_doubt: false };
    assert_eq!(cluster.block_on(idle.propose(b"x")), Err(expired));

    let node = cluster.node(NodeId(follower));
    let before = node.applied();
    assert!(before < 30, "{before} entries for a minute");
    drop(kept);
    unaware.keep_alive_every(EXPIRY / 3);
    cluster.run_for(3 * EXPIRY);
    assert_eq!(
        node.applied(),
        before + 1,
        "one finds the idle session expired"
    );
}

#[test]
fn a_session_reads_on_another_node_and_gives_up_an_outdated_decision() {
    let mut cluster = cluster();
    let leader = cluster.leader();
    let mut session = open(&mut cluster, &[leader.0 % 3 + 1, leader.0]);
    let term = cluster.node(leader).leader_term().expect("it leads");
    session.keep_alive_every(EXPIRY / 3);
    assert_eq!(
        cluster.block_on(session.propose_in_term(term, b"x")),
        count(1)
    );
    cluster.disconnect(leader);
    assert_eq!(
        cluster.block_on(session.read(b"\x05", Consistency::Linearizable)),
        count(1)
    );
    let refused = cluster.block_on(session.propose_in_term(term, b"x"));
    assert!(
        matches!(
            refused,
            Err(SessionError::Refused(ProposeError::NotLeader { .. }))
        ),
        "{refused:?}"
    );
    assert_eq!(cluster.block_on(session.keep_alive()), Ok(()));
    assert_eq!(cluster.block_on(session.propose(b"\x05")), count(2));
    (1..=3).for_each(|id| cluster.kill(NodeId(id)));
    let read = cluster.block_on(session.read(b"", Consistency::Stale));
    assert_eq!(read, Err(SessionError::Read(ReadError::Stopped)));
}
