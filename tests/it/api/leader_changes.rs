//! The guide's recipes for decisions, reads and messages, while the leader changes.

use std::assert_matches;
use std::sync::mpsc;

use ringraft::Term;
use ringraft::error::ProposeError;
use ringraft::sim::TestCluster;

use super::on_disk::Tally;
use super::*;

/// Stays in `leader_start` until the test has taken the term twice.
struct SlowStart(mpsc::SyncSender<Term>);

impl StateMachine for SlowStart {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn leader_start(&mut self, term: Term) {
        (0..2).for_each(|_| _ = self.0.send(term));
    }
}

#[test]
fn the_term_for_decisions_follows_leader_start() {
    let (places, (sender, calls)) = (Places::new(), mpsc::sync_channel(0));
    let node = places
        .sole_initial_member()
        .start(SlowStart(sender))
        .expect("it starts");
    let term = calls.recv_timeout(DEADLINE).expect("elected");
    let mut watch = node.watch();
    let state = watch.wait(DEADLINE).expect("the first state");
    assert_eq!(
        (state.term, state.leader_term, node.leader_term()),
        (term, None, None)
    );
    drop(calls);
    while watch
        .wait(DEADLINE)
        .expect("announced")
        .leader_term
        .is_none()
    {}
    assert_eq!(node.leader_term(), Some(term));
    node.abort();
    assert_eq!(node.leader_term(), None);
}

/// A converged cluster, its leader and a follower.
fn cluster() -> (TestCluster, NodeId, NodeId) {
    let mut cluster = TestCluster::new(1, 3, Tally::default);
    cluster.run_for(Duration::from_secs(10));
    let leader = cluster.leader();
    (cluster, leader, NodeId(leader.0 % 3 + 1))
}

#[test]
fn a_decision_is_refused_after_another_node_has_led() {
    let (mut cluster, first, second) = cluster();
    let node = cluster.node(first);
    let term = node.leader_term().expect("it leads");
    for (from, to) in [(first, second), (second, first)] {
        let transfer = cluster.node(from).transfer_leadership(Some(to));
        cluster.block_on(transfer.expect("taken")).expect("moved");
        assert_eq!(cluster.node(from).leader_term(), None);
        cluster.run_for(Duration::from_secs(1));
        let refused = cluster.block_on(node.propose_in_term(term, b"x").expect("taken"));
        assert_matches!(refused, Err(ProposeError::NotLeader { .. }));
    }
    assert_eq!(node.leader_term(), Some(term + 2));
}

#[test]
fn a_deposed_leader_answers_no_read_before_it_has_the_later_writes() {
    let (mut cluster, first, _) = cluster();
    let old = cluster.node(first).with_timeout(Duration::MAX);
    cluster.disconnect(first);
    let early = old.read_guard(Consistency::Linearizable).expect("taken");
    let second = cluster.leader();
    let written = cluster.node(second).propose(b"x").expect("taken");
    let index = cluster.block_on(written).expect("applied").index;
    cluster.block_on(early).expect_err("no quorum");
    cluster
        .block_on(old.until_caught_up().expect("taken"))
        .expect_err("no quorum");
    let bounded = Consistency::BoundedStaleness {
        max_age: Duration::from_millis(10),
        max_lag: 0,
    };
    for how in [
        Consistency::Linearizable,
        Consistency::Lease,
        bounded,
        Consistency::Log,
    ] {
        cluster
            .block_on(old.read(b"", how).expect("taken"))
            .expect_err("no quorum");
    }
    let own_write = old.until_applied(index).expect("taken");
    cluster.run_for(Duration::from_secs(5));
    cluster.reconnect(first);
    cluster.block_on(own_write).expect("applied");
    let read = cluster.block_on(old.read(b"", Consistency::Stale).expect("taken"));
    assert_eq!(number(&read.expect("answered")), 1);
    let guard = old.read_guard(Consistency::Linearizable).expect("taken");
    assert!(cluster.block_on(guard).expect("granted").index() >= index);
}

#[test]
fn work_for_the_leader_moves_with_the_leadership() {
    let (mut cluster, first, _) = cluster();
    let old = cluster.node(first);
    old.renew_commit_bound();
    cluster.run_for(Duration::from_millis(100));
    cluster.disconnect(first);
    let cut = cluster.elapsed();
    old.renew_commit_bound();
    let second = cluster.leader();
    let (age, _) = old.commit_bound().expect("from before the cut");
    assert!(age > cluster.elapsed() - cut, "it covers the election");
    cluster.reconnect(first);
    cluster.run_for(Duration::from_secs(10));

    let new = cluster.node(second);
    let refused = cluster.block_on(old.propose_as_leader(b"x").expect("taken"));
    let leader = Some(second);
    assert_eq!(refused.err(), Some(ProposeError::NotLeader { leader }));
    old.message_leader(b"alive").expect("sent");
    cluster.run_for(Duration::from_secs(1));
    assert_eq!(old.next_message(), None);
    assert_eq!(new.next_message(), Some((first, b"alive"[..].into())));
}
