//! Time limits of single requests: `Node::with_timeout`. That a request is answered within
//! 10 ms of its limit is tested in simulated time, in `src/sim/timeout_tests.rs`.

use std::time::Instant;

use ringraft::error::ProposeError;

use super::*;

const SHORT: Duration = Duration::from_millis(50);
/// Longer than any test needs, so a request that waits for this limit fails its test.
const NEVER: Duration = Duration::from_secs(3600);

/// Waits until a request with this limit expires, and checks that it was not early.
fn expire(node: &Node, limit: Duration) {
    let (node, begin) = (node.with_timeout(limit), Instant::now());
    let outcome = answer(node.propose(b"x").expect("it is taken"));
    assert_eq!(outcome, Err(ProposeError::Unknown));
    let took = begin.elapsed();
    assert!(limit <= took, "{limit:?}: {took:?}");
}

#[test]
fn a_short_limit_beside_a_long_one_is_kept() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, journal) = alone(dir.path(), |builder| {
            builder.threads(threads.clone()).proposal_timeout(NEVER)
        });
        let gate = journal.shut();
        let long = node.propose(b"long").expect("it is taken");
        gate.until_apply_blocks();
        until_often("short requests expire", || expire(&node, SHORT));
        let short = node.with_timeout(SHORT);
        let outcome = answer(short.read(b"", Consistency::Stale).expect("it is taken"));
        assert_eq!(outcome, Err(ReadError::TimedOut));
        let long = long
            .wait_timeout(Duration::ZERO)
            .expect_err("the long one is still under way");
        gate.open();
        answer(long).expect("and applied in the end");
        until("nothing is pending", || node.status().pending == 0);
    }
}

#[test]
fn a_short_limit_wakes_the_thread_that_sleeps_until_a_long_one() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, journal) = alone(dir.path(), |builder| builder.proposal_timeout(NEVER));
    let gate = journal.shut();
    let long = node.propose(b"long").expect("it is taken");
    // That thread falls asleep after each request.
    until_often("short requests expire", || expire(&node, SHORT));
    gate.open();
    answer(long).expect("it is applied");
}

#[test]
fn limits_from_many_threads_are_all_kept() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, journal) = alone(dir.path(), |it| it);
    let gate = journal.shut();
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let node = &node;
            scope.spawn(move || {
                for round in 0..30 {
                    let limit = Duration::from_millis(1 + (thread * 7 + round * 5) % 40);
                    expire(node, limit);
                }
            });
        }
    });
    drop(gate);
    until("nothing is pending", || node.status().pending == 0);
}
