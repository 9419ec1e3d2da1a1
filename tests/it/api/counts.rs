//! The counts in a node's status: requests without a reply, events, flushes, calls of the state
//! machine.

use std::time::Instant;

use ringraft::error::ProposeError;

use super::*;

#[test]
fn requests_without_a_reply_are_counted_by_what_became_of_them() {
    let dir = TempDir::new().expect("a temporary directory");
    let (node, journal) = alone(dir.path(), |builder| hasty(builder).max_pending(64));
    commit(&node.with_timeout(DEADLINE), b"+");
    let failed = || {
        let failed = node.status().failed;
        (failed.busy, failed.refused, failed.unknown)
    };
    assert_eq!(failed(), (0, 0, 0));
    let too_long = node.propose(&vec![0; MAX_ENTRY + 1]).map(drop);
    assert_eq!(too_long, Err(ProposeError::TooLarge { max: MAX_ENTRY }));
    assert_eq!(failed(), (0, 1, 0));

    let gate = journal.shut();
    let waiting: Vec<Pending> = (0..64)
        .map(|_| node.propose(b"+").expect("there is room"))
        .collect();
    let no_capacity = node.propose(b"+").map(drop);
    assert_eq!(no_capacity, Err(ProposeError::Busy));
    assert_eq!(failed(), (1, 1, 0));
    for pending in waiting {
        assert_eq!(answer(pending), Err(ProposeError::Unknown));
    }
    assert_eq!(failed(), (1, 1, 64));
    // A read that ends like this had no effect.
    let read = node.read(b"", Consistency::Linearizable);
    assert_eq!(read.map(answer), Ok(Err(ReadError::TimedOut)));
    assert_eq!(failed(), (1, 2, 64));
    gate.open();
}

#[test]
fn a_slow_call_of_the_state_machine_shows_in_the_status() {
    let dir = TempDir::new().expect("a temporary directory");
    let (node, journal) = alone(dir.path(), |it| it);
    commit(&node, b"+");
    let slow = || node.status().apply_times.buckets[15..].iter().sum::<u64>();
    let before = slow();
    let gate = journal.shut();
    let pending = node.propose(b"+").expect("there is room");
    gate.until_apply_blocks();
    let begin = Instant::now();
    until("more than 2^15 µs have passed", || {
        begin.elapsed() > Duration::from_millis(40)
    });
    gate.open();
    answer(pending).expect("it is applied");
    until("the call is counted", || slow() > before);
}

#[test]
fn elections_are_counted() {
    let three = Rig::three(|it| it);
    let leads = |node: &Node| {
        let events = node.status().events;
        let leads = events.into_iter().find(|event| event.name == "leads");
        leads.expect("it is always counted").count
    };
    let elected = || three.nodes.iter().map(leads).sum::<u64>();
    let (before, leader) = (elected(), three.until_leader(&[0, 1, 2]));
    assert!(before >= 1);
    let transfer = three.nodes[leader].transfer_leadership(None);
    answer(transfer.expect("there is room")).expect("another node leads");
    until("the election is counted", || elected() > before);
}
