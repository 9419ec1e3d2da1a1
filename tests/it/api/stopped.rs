//! The wait for the end of a node, and the errors of a session whose nodes have stopped.

use std::assert_matches;

use ringraft::error::{Fault, ProposeError, WaitError};
use ringraft::session::{Session, SessionError, SessionLimits, Sessions, SharedSession};
use ringraft::sim::TestCluster;

use super::*;

fn machine() -> Sessions<Machine> {
    Sessions::new(Machine::default(), SessionLimits::default())
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.expect("a runtime").block_on(future)
}

#[test]
fn all_tasks_learn_of_the_end_of_a_simulated_node() {
    let mut cluster = TestCluster::new(1, 3, machine);
    let node = cluster.node(NodeId(1));
    let mut cancelled = Box::pin(node.stopped());
    let mut context = Context::from_waker(Waker::noop());
    assert!(cancelled.as_mut().poll(&mut context).is_pending());
    let tasks = [(); 3].map(|()| {
        let (stopped, time) = (node.stopped(), cluster.time());
        cluster.spawn(async move { (stopped.await.is_none(), time.elapsed()) })
    });
    cluster.run_for(Duration::from_secs(5));
    drop(cancelled);
    let end = cluster.elapsed();
    cluster.kill(NodeId(1));
    for task in tasks {
        assert_eq!(cluster.block_on(task), Some((true, end)));
    }
    assert!(cluster.block_on(node.stopped()).is_none(), "also later");
}

#[test]
fn a_thread_waits_for_a_shutdown_and_does_not_keep_the_node_running() {
    let places = Places::new();
    let node = places
        .sole_initial_member()
        .start(machine())
        .expect("it starts");
    let mut stopped = node.stopped();
    assert_matches!(stopped.wait(Duration::ZERO), Err(WaitError::TimedOut));
    let waiting = std::thread::spawn(move || stopped.wait(DEADLINE));
    drop(node);
    assert_matches!(waiting.join().expect("no panic"), Ok(None));
}

#[track_caller]
fn assert_has_fault(error: SessionError, is_in_doubt: bool) {
    assert_matches!(error, SessionError::Stopped { in_doubt, .. } if in_doubt == is_in_doubt);
    assert_eq!(error.definitely_not_applied(), !is_in_doubt);
    assert!(!error.is_transient());
    let text = error.to_string();
    assert!(
        text.contains("has stopped") && text.contains("the command said so"),
        "{text}"
    );
}

#[test]
fn a_shared_session_reports_the_fault_that_has_stopped_its_node() {
    let places = Places::new();
    let node = places
        .sole_initial_member()
        .start(machine())
        .expect("it starts");
    let session = SharedSession::new([node.clone()], DEADLINE);
    block_on(async {
        let (poison, fault) = tokio::join!(session.propose(b"error"), node.stopped());
        assert_matches!(fault, Some(Fault::StateMachine(_)));
        assert_has_fault(poison.expect_err("no reply"), true);
        for refused in [
            session.propose(b"x").await.map(drop),
            session.read(b"", Consistency::Stale).await.map(drop),
            session.close().await,
            node.session().propose(b"x").await.map(drop),
        ] {
            assert_has_fault(refused.expect_err("stopped"), false);
        }
    });
}

#[test]
fn a_blocking_session_reports_the_fault_that_has_stopped_its_node() {
    let places = Places::new();
    let node = places
        .sole_initial_member()
        .start(machine())
        .expect("it starts");
    let open = || Session::open([node.clone()], DEADLINE);
    let mut session = open().expect("opened");
    assert_has_fault(session.propose(b"error").expect_err("no reply"), true);
    for refused in [
        session.propose(b"x").map(drop),
        session.read(b"", Consistency::Stale).map(drop),
        session.keep_alive(),
        session.close(),
        open().map(drop),
    ] {
        assert_has_fault(refused.expect_err("stopped"), false);
    }
}

#[test]
fn a_command_in_doubt_is_transient_only_while_a_node_of_its_session_runs() {
    for has_second_node in [false, true] {
        let mut cluster = TestCluster::new(1, 3, machine);
        let leader = cluster.leader();
        let other = NodeId(leader.0 % 3 + 1);
        let mut nodes = vec![cluster.node(leader)];
        nodes.extend(has_second_node.then(|| cluster.node(other)));
        let session = SharedSession::new(nodes, Duration::from_secs(10));
        cluster.block_on(session.propose(b"x")).expect("applied");
        cluster.disconnect(leader);
        cluster.disconnect(other);
        let caller = session.clone();
        let command = cluster.spawn(async move { caller.propose(b"x").await });
        cluster.run_for(Duration::from_millis(100));
        cluster.kill(leader);
        let error = cluster.block_on(command).expect("it ends");
        let error = error.expect_err("no majority");
        assert!(!error.definitely_not_applied(), "{error}");
        assert_eq!(error.is_transient(), has_second_node, "{error}");
        if !has_second_node {
            let next = cluster.block_on(session.propose(b"x"));
            assert_eq!(next, Err(SessionError::Refused(ProposeError::Stopped)));
        }
    }
}
