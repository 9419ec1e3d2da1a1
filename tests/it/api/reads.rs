//! Reads with every consistency, on every node.

use ringraft::options::Lease;

use super::*;

const MODES: [Consistency; 4] = [
    Consistency::Linearizable,
    Consistency::Lease,
    Consistency::Log,
    Consistency::BoundedStaleness {
        max_age: Duration::ZERO,
        max_lag: 0,
    },
];

#[test]
fn consistent_reads_see_every_acknowledged_write() {
    for (threads, lease) in PLANS.into_iter().zip([Some(Lease::default()), None]) {
        let three = Rig::three(|builder| builder.threads(threads.clone()).lease(lease));
        for n in 1..=60 {
            commit(&three.nodes[n % 3], b"+");
            for (at, how) in MODES.into_iter().enumerate() {
                let node = &three.nodes[(n / 3 + at) % 3];
                let seen = read(node, how);
                assert_eq!(seen, n as u64, "{how:?}: all that was acknowledged before");
            }
        }
    }
}

#[test]
fn a_read_through_the_log_sees_earlier_commands_of_its_thread() {
    let three = Rig::three(|it| it);
    for node in &three.nodes {
        let before = read(node, Consistency::Linearizable);
        let proposed: Vec<Pending> = (0..100)
            .map(|_| node.propose(b"+").expect("there is room"))
            .collect();
        let seen = answer(node.read(b"", Consistency::Log).expect("there is room"));
        let seen = seen.expect("an undisturbed cluster answers");
        let last = proposed.into_iter().map(answer).last();
        let last = last.expect("there were some").expect("they are done");
        assert_eq!(number(&seen), before + 100);
        assert!(seen.index > last.index, "{} {}", seen.index, last.index);
    }
}

#[test]
fn until_applied_completes_when_the_index_is_applied() {
    let three = Rig::three(|it| it);
    for n in 1..=30 {
        let reply = commit(&three.nodes[n % 3], b"+");
        for node in &three.nodes {
            let waited = answer(node.until_applied(reply.index).expect("there is room"));
            let waited = waited.expect("it gets there");
            assert!(reply.index <= waited.index);
            assert_eq!(waited.bytes, b"");
            assert_eq!(read(node, Consistency::Stale), n as u64, "the own write");
        }
    }
    // An index that is not in the log yet.
    let next = three.nodes[0].status().last + 1;
    let waits: Vec<Pending<ReadError>> = three
        .nodes
        .iter()
        .map(|node| node.until_applied(next).expect("there is room"))
        .collect();
    let index = commit(&three.nodes[0], b"+").index;
    assert_eq!(index, next);
    for wait in waits {
        assert!(next <= answer(wait).expect("it is applied").index);
    }
}

#[test]
fn until_caught_up_completes_when_everything_acknowledged_is_applied() {
    let three = Rig::three(|it| it);
    for n in 1..=60 {
        commit(&three.nodes[n % 3], b"+");
        let node = &three.nodes[n / 3 % 3];
        until("the node has caught up", || {
            node.until_caught_up()
                .map(answer)
                .is_ok_and(|done| done.is_ok())
        });
        assert_eq!(read(node, Consistency::Stale), n as u64);
    }
    let left = three.until_leader(&[0, 1, 2]);
    for at in (0..3).filter(|&at| at != left) {
        three.nodes[at].abort();
    }
    // It has applied everything, and cannot know that.
    let alone = three.nodes[left].until_caught_up().map(answer);
    assert!(!matches!(alone, Ok(Ok(_))), "{alone:?}");
}

#[test]
fn a_read_that_waits_long_delays_no_other() {
    let three = Rig::three(|it| it);
    commit(&three.nodes[0], b"+");
    for node in &three.nodes {
        let limited = node.with_timeout(Duration::from_secs(3));
        let far = limited.until_applied(1_000_000).expect("there is room");
        // Each read begins after the long wait, and completes before
        // it.
        for how in MODES {
            assert_eq!(read(node, how), 1, "{how:?}");
        }
        let far = far
            .wait_timeout(Duration::ZERO)
            .expect_err("it still waits");
        assert_eq!(
            answer(far),
            Err(ReadError::TimedOut),
            "no read waits for ever"
        );
    }
}

#[test]
fn a_bounded_read_is_answered_without_a_leader_while_the_state_is_recent_enough() {
    let three = Rig::three(|it| it);
    let old = |age| Consistency::BoundedStaleness {
        max_age: age,
        max_lag: 0,
    };
    let hour = old(Duration::from_secs(3600));
    commit(&three.nodes[0], b"+");
    let left = three.until_leader(&[0, 1, 2]);
    let node = &three.nodes[left];
    assert_eq!(read(node, hour), 1);
    for at in (0..3).filter(|&at| at != left) {
        three.nodes[at].abort();
    }
    until("it knows that there is no leader", || {
        node.status().leader.is_none()
    });
    assert_eq!(read(node, hour), 1, "it knows enough for that");
    for how in [old(Duration::ZERO), Consistency::Lease, Consistency::Log] {
        let outcome = node.read(b"", how).map(answer);
        let expected = Err(ReadError::NotLeader { leader: None });
        assert_eq!(outcome, Ok(expected), "{how:?}");
    }
}
