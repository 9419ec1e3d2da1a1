//! Many commands with one call, `Node::propose_many_to`, and their answers.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;

use ringraft::error::{ProposeError, RequestError};
use ringraft::queue::CompletionQueue;

use super::*;

type Answer = (u64, Result<Vec<u8>, RequestError>);

fn queue_of(node: &Node) -> CompletionQueue {
    let reader = std::thread::current();
    let queue = node.completion_queue(move || reader.unpark());
    queue.expect("a queue is free")
}

/// The next `count` answers. Only the queue's notification ends a wait for them in time.
fn answers(queue: &mut CompletionQueue, count: usize) -> Vec<Answer> {
    let (mut answers, begin) = (Vec::new(), Instant::now());
    while answers.len() < count {
        queue.sleep(|| std::thread::park_timeout(DEADLINE));
        assert!(begin.elapsed() < DEADLINE, "only {answers:?}");
        queue.drain(count - answers.len(), |answer| {
            answers.push((answer.tag, answer.result.map(|_| answer.reply.to_vec())));
        });
    }
    answers
}

/// The answer of the tests' state machine to its command number `count`.
fn applied(tag: u64, count: u64) -> Answer {
    (tag, Ok(count.to_le_bytes().to_vec()))
}

fn pluses(count: u64) -> Vec<(u64, &'static str)> {
    (0..count).map(|tag| (tag, "+")).collect()
}

#[test]
fn short_and_long_commands_are_applied_in_order_from_a_leader_and_a_follower() {
    let three = Rig::three(|it| it);
    let leader = three.until_leader(&[0, 1, 2]);
    let len = |tag: u64| match tag {
        0 | 200 | 201 | 699 => 257,
        _ => tag as usize % 257,
    };
    let command = |tag: u64| (tag, vec![tag as u8; len(tag)]);
    let commands: Vec<_> = (0..700).map(command).collect();
    for (at, before) in [(leader, 0), (three.follower_of(leader), 700)] {
        let node = &three.nodes[at];
        let mut queue = queue_of(node);
        // The table and the ring begin with few slots, and grow during the call.
        assert_eq!(node.propose_many_to(queue.id(), &commands), Ok(700));
        let expected = (0..700).map(|tag| applied(tag, before + tag + 1));
        assert_eq!(answers(&mut queue, 700), expected.collect::<Vec<_>>());
        let got = three.journals[at].commands().split_off(before as usize);
        assert!(got.iter().eq(commands.iter().map(|(_, command)| command)));
        assert_eq!(node.status().pending, 0);
    }
    let hops = three.nodes[leader].status().hops;
    assert!(hops.iter().any(|hop| hop.name == "total" && hop.count > 0));
}

#[test]
fn a_full_table_accepts_a_prefix() {
    let dir = TempDir::new().expect("a temporary directory");
    let (node, journal) = alone(dir.path(), |builder| builder.max_pending(256));
    let (mut queue, commands) = (queue_of(&node), pluses(300));
    let id = queue.id();
    assert_eq!(node.propose_many_to(id, &commands[..10]), Ok(10));
    assert_eq!(node.propose_many_to(id, &commands[10..]), Ok(246));
    let rest = &commands[256..];
    assert_eq!(node.propose_many_to(id, rest), Err(ProposeError::Busy));
    assert_eq!(node.status().failed.busy, 1);
    let mut all = answers(&mut queue, 44);
    assert_eq!(node.propose_many_to(id, rest), Ok(44));
    all.extend(answers(&mut queue, 256));
    assert!(
        all.into_iter()
            .eq((0..300).map(|tag| applied(tag, tag + 1)))
    );
    assert_eq!((journal.count(), node.status().pending), (300, 0));
}

#[test]
fn a_full_ring_accepts_a_prefix_and_the_rest_takes_no_slots() {
    let dir = TempDir::new().expect("a temporary directory");
    let (node, journal) = alone(dir.path(), |builder| {
        builder.threads(Threads::Shared).propose_ring(64)
    });
    // The only thread of the node is blocked, so nothing leaves the ring.
    let gate = journal.shut();
    let first = node.propose(b"+").expect("there is room");
    gate.until_apply_blocks();
    let (mut queue, commands) = (queue_of(&node), pluses(100));
    assert_eq!(node.propose_many_to(queue.id(), &commands), Ok(64));
    let refused = node.propose_many_to(queue.id(), &commands[64..]);
    assert_eq!(refused, Err(ProposeError::Busy));
    gate.open();
    answer(first).expect("it is applied");
    let expected = (0..64).map(|tag| applied(tag, tag + 2));
    assert!(answers(&mut queue, 64).into_iter().eq(expected));
    assert_eq!((journal.count(), node.status().pending), (65, 0));
}

#[test]
fn the_error_is_that_of_the_first_command() {
    let dir = TempDir::new().expect("a temporary directory");
    let (node, journal) = alone(dir.path(), |it| it);
    let mut queue = queue_of(&node);
    let (id, long) = (queue.id(), vec![0; MAX_ENTRY + 1]);
    let commands: [(u64, &[u8]); 4] = [(0, b"a"), (1, b"b"), (2, &long), (3, b"c")];
    assert_eq!(node.propose_many_to(id, &commands[..0]), Ok(0));
    assert_eq!(node.propose_many_to(id, &commands), Ok(2));
    let too_large = Err(ProposeError::TooLarge { max: MAX_ENTRY });
    assert_eq!(node.propose_many_to(id, &commands[2..]), too_large);
    assert_eq!(node.propose_many_to(id, &commands[3..]), Ok(1));
    let expected = [applied(0, 1), applied(1, 2), applied(3, 3)];
    assert_eq!(answers(&mut queue, 3), expected);

    let closed = queue_of(&node).id();
    let refused = node.propose_many_to(closed, &commands);
    assert_eq!(refused, Err(ProposeError::QueueClosed));
    node.shutdown().expect("it ends in order");
    let refused = node.propose_many_to(id, &commands);
    assert_eq!(refused, Err(ProposeError::Stopped));
    assert_eq!((journal.count(), queue.drain(1, |_| ())), (3, 0));
}

#[test]
fn each_command_has_its_time_limit() {
    let dir = TempDir::new().expect("a temporary directory");
    let (node, journal) = alone(dir.path(), |it| it);
    let (mut queue, gate) = (queue_of(&node), journal.shut());
    let hasty = node.with_timeout(Duration::from_millis(20));
    assert_eq!(hasty.propose_many_to(queue.id(), &pluses(200)), Ok(200));
    let mut got = answers(&mut queue, 200);
    got.sort_by_key(|(tag, _)| *tag);
    let unknown = |tag| (tag, Err(RequestError::Propose(ProposeError::Unknown)));
    assert!(got.into_iter().eq((0..200).map(unknown)));
    gate.open();
    until("they are applied", || journal.count() == 200);
    assert_eq!(queue.drain(1, |_| ()), 0, "each was answered once");
}

#[test]
fn a_panic_of_as_ref_leaves_nothing_behind() {
    struct Command(bool);
    impl AsRef<[u8]> for Command {
        fn as_ref(&self) -> &[u8] {
            assert!(self.0, "the caller's own trouble");
            b"+"
        }
    }
    let dir = TempDir::new().expect("a temporary directory");
    let (node, _) = alone(dir.path(), |it| it);
    let queue = queue_of(&node);
    let commands = [(0, Command(true)), (1, Command(true)), (2, Command(false))];
    let call = || node.propose_many_to(queue.id(), &commands);
    assert!(catch_unwind(AssertUnwindSafe(call)).is_err());
    assert_eq!(node.status().pending, 0);
    assert_eq!(number(&commit(&node, b"+")), 1);
}

#[test]
fn commands_before_one_that_stops_the_node_have_their_replies() {
    for last in ["panic", "error"] {
        let dir = TempDir::new().expect("a temporary directory");
        let (node, _) = alone(dir.path(), |it| it);
        let mut queue = queue_of(&node);
        let commands = [(0, "+"), (1, "+"), (2, last)];
        assert_eq!(node.propose_many_to(queue.id(), &commands), Ok(3));
        let unknown = (2, Err(RequestError::Propose(ProposeError::Unknown)));
        let expected = [applied(0, 1), applied(1, 2), unknown];
        assert_eq!(answers(&mut queue, 3), expected, "{last}");
    }
}

#[test]
fn a_slow_command_does_not_hold_back_the_answers_before_it() {
    /// Applies `wait` once the test has hung up.
    struct Waiting(mpsc::Receiver<()>);
    impl StateMachine for Waiting {
        fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
            while let Some((entry, _)) = batch.next() {
                if entry.command == b"wait" {
                    let _ = self.0.recv();
                }
            }
            Ok(())
        }

        fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    }
    for threads in PLANS {
        let places = Places::new();
        let builder = places.sole_initial_member().threads(threads);
        let (test, waits) = mpsc::channel();
        let node = builder.start(Waiting(waits)).expect("the node starts");
        node.wait_for_leader(DEADLINE).expect("it leads");
        let mut queue = queue_of(&node);
        let commands = [(0, "+"), (1, "+"), (2, "wait")];
        let node = node.with_timeout(Duration::MAX);
        assert_eq!(node.propose_many_to(queue.id(), &commands), Ok(3));
        assert_eq!(answers(&mut queue, 2), [(0, Ok(vec![])), (1, Ok(vec![]))]);
        drop(test);
        assert_eq!(answers(&mut queue, 1), [(2, Ok(vec![]))]);
    }
}
