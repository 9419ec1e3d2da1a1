//! Answers through `Pending` and completion queues, and requests that are refused at once.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::task::Context;
use std::task::Poll;
use std::task::Wake;
use std::task::Waker;
use std::time::Duration;
use std::time::Instant;

use ringraft::error::{ProposeError, ReadError};
use ringraft::options::Threads;
use ringraft::queue::Completion;
use ringraft::session::{Session, SessionError};
use ringraft::{Consistency, NodeId};

use crate::api::{MAX_ENTRY, PLANS, Rig, alone, answer, commit, lead, number};
use crate::{DEADLINE, until};

#[test]
fn a_request_can_be_blocked_on_awaited_or_given_a_callback() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, journal) = alone(dir.path(), |builder| builder.threads(threads.clone()));
        let gate = journal.shut();

        // After the time limit the request is returned, still in flight.
        let waited = node.propose(b"1").expect("it is taken");
        let waited = waited
            .wait_timeout(Duration::from_millis(1))
            .expect_err("apply waits");

        let (sender, receiver) = mpsc::channel();
        let from_callback = sender.clone();
        let called_back = node.propose(b"2").expect("it is taken");
        called_back
            .on_complete(move |answer| from_callback.send(answer).expect("the test receives"));

        let mut awaited = pin!(node.propose(b"3").expect("it is taken"));
        let flag = Arc::new(Flag::default());
        let waker = Waker::from(flag.clone());
        let mut context = Context::from_waker(&waker);
        assert!(
            awaited.as_mut().poll(&mut context).is_pending(),
            "apply waits"
        );
        assert!(!flag.woken(), "nothing has happened yet");

        // A dropped request is applied all the same.
        drop(node.propose(b"4").expect("it is taken"));

        gate.open();
        assert_eq!(number(&answer(waited).expect("applied")), 1);
        let second = receiver
            .recv_timeout(DEADLINE)
            .expect("the callback runs")
            .expect("applied");
        assert_eq!(number(&second), 2);
        until("the waker is woken", || flag.woken());
        match awaited.as_mut().poll(&mut context) {
            Poll::Ready(Ok(reply)) => assert_eq!(number(&reply), 3),
            other => panic!("woken, and then {other:?}"),
        }
        until("the one without a listener is applied", || {
            journal.count() == 4
        });

        // A callback also runs if the answer has already arrived; a panic in it is contained.
        let late = node.propose(b"5").expect("it is taken");
        until("it is applied", || journal.count() == 5);
        late.on_complete(move |answer| sender.send(answer).expect("the test receives"));
        let fifth = receiver
            .recv_timeout(DEADLINE)
            .expect("the callback runs")
            .expect("applied");
        assert_eq!(number(&fifth), 5);
        node.propose(b"6")
            .expect("it is taken")
            .on_complete(|_| panic!("a callback's own trouble"));
        assert_eq!(number(&commit(&node, b"7")), 7);
        until("every slot is free again", || node.status().pending == 0);
        node.shutdown().expect("a panic in a callback is no fault");
    }
}

#[derive(Default)]
struct Flag(AtomicBool);

impl Flag {
    fn woken(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn a_completion_queue_yields_commands_in_log_order() {
    for threads in PLANS {
        let three = Rig::three(|builder| builder.threads(threads.clone()));
        let readers: Vec<_> = three
            .nodes
            .iter()
            .map(|node| {
                let node = node.clone();
                std::thread::spawn(move || {
                    let reader = std::thread::current();
                    let mut queue = node
                        .completion_queue(move || reader.unpark())
                        .expect("a queue is free");
                    let (mut sent, mut received, mut last) = (0, 0, 0);
                    let deadline = Instant::now() + DEADLINE;
                    while received < 2000 {
                        assert!(
                            Instant::now() < deadline,
                            "{received} of 2000 answers after {DEADLINE:?}"
                        );
                        while sent < 2000 {
                            match node.propose_to(queue.id(), sent, &sent.to_le_bytes()) {
                                Ok(()) => sent += 1,
                                Err(ProposeError::Busy) => break,
                                Err(error) => panic!("proposing: {error}"),
                            }
                        }
                        let drained = queue.drain(64, |completion| {
                            let index = completion.result.expect("an undisturbed cluster commits");
                            let tag = completion.tag;
                            assert_eq!(tag, received, "one thread's proposals keep their order");
                            assert!(index > last, "{index} after {last}");
                            assert_eq!(completion.reply.len(), 8);
                            (received, last) = (received + 1, index);
                        });
                        if drained == 0 {
                            queue.sleep(|| std::thread::park_timeout(DEADLINE));
                        }
                    }
                })
            })
            .collect();
        for reader in readers {
            reader.join().expect("no assertion failed");
        }
        for journal in &three.journals {
            until("every node has applied all", || journal.count() == 6000);
        }
    }
}

#[test]
fn a_node_has_fifteen_completion_queues_which_carry_reads_too() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, _journal) = alone(dir.path(), |it| it);
    let mut queues: Vec<_> = (0..15)
        .map(|_| node.completion_queue(|| ()).expect("up to fifteen"))
        .collect();
    assert!(node.completion_queue(|| ()).is_none(), "and no more");
    let queue = queues.last_mut().expect("fifteen");
    commit(&node, b"one");
    for (tag, how) in [(1, Consistency::Linearizable), (2, Consistency::Stale)] {
        node.read_to(queue.id(), tag, b"", how)
            .expect("it is taken");
        let mut received = None;
        until("the read is answered", || {
            queue.drain(1, |completion| {
                received = Some((completion.tag, completion.result, completion.reply.to_vec()));
            });
            received.is_some()
        });
        let (of, outcome, reply) = received.expect("it is answered");
        assert_eq!((of, reply), (tag, 1u64.to_le_bytes().to_vec()));
        assert!(outcome.is_ok());
    }
}

#[test]
fn dropping_a_completion_queue_frees_its_requests() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, _journal) = alone(dir.path(), |it| it);
    for _ in 0..10 {
        let queue = node.completion_queue(|| ()).expect("a queue is free");
        for tag in 0..50 {
            node.propose_to(queue.id(), tag, b"unread")
                .expect("it is taken");
        }
    }
    until("nothing is pending", || node.status().pending == 0);
}

#[test]
fn a_node_with_a_full_request_table_is_busy_and_recovers() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, journal) = alone(dir.path(), |builder| {
            builder.threads(threads.clone()).max_pending(64)
        });
        let gate = journal.shut();
        let taken: Vec<_> = (0..64)
            .map(|_| node.propose(b"x").expect("there is room for 64"))
            .collect();
        assert_eq!(node.propose(b"x").map(drop), Err(ProposeError::Busy));
        assert_eq!(
            node.read(b"", Consistency::Stale).map(drop),
            Err(ReadError::Busy)
        );
        assert_eq!(node.status().pending, 64);
        gate.open();
        for (n, pending) in (1..).zip(taken) {
            assert_eq!(number(&answer(pending).expect("applied")), n);
        }
        assert_eq!(number(&commit(&node, b"again")), 65);
        node.shutdown().expect("an orderly shutdown");
        assert_eq!(journal.count(), 65, "refused commands are not applied");
    }
}

#[test]
fn the_bytes_of_large_commands_are_limited() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, journal) = alone(dir.path(), |builder| {
        builder.threads(Threads::Shared).max_queued_bytes(1000)
    });
    assert_eq!(node.propose(&[0; 1001]).map(drop), Err(ProposeError::Busy));
    // Many times the budget in sequence: each command returns its part.
    for _ in 0..20 {
        commit(&node, &[0; 900]);
    }
    assert_eq!(journal.count(), 20);
}

#[test]
fn a_follower_names_the_leader() {
    let three = Rig::three(|it| it);
    let leader = three.until_leader(&[0, 1, 2]);
    let named = Some(NodeId(leader as u32 + 1));
    for (at, node) in three.nodes.iter().enumerate() {
        let outcome = answer(
            node.propose_as_leader(b"for the leader")
                .expect("it is taken"),
        );
        match outcome {
            Ok(_) => assert_eq!(at, leader),
            Err(error) => {
                assert_ne!(at, leader);
                assert_eq!(error, ProposeError::NotLeader { leader: named });
                assert!(error.definitely_not_applied());
            }
        }
    }

    let three = Rig::three(|builder| builder.forward(false));
    let leader = three.until_leader(&[0, 1, 2]);
    let named = Some(NodeId(leader as u32 + 1));
    let follower = &three.nodes[three.follower_of(leader)];
    let outcome = answer(follower.propose(b"for the leader").expect("it is taken"));
    assert_eq!(outcome, Err(ProposeError::NotLeader { leader: named }));
    commit(&three.nodes[leader], b"for the leader");
    assert_eq!(three.journals[leader].count(), 1);
}

#[test]
fn a_proposal_for_one_term_is_appended_in_no_other() {
    let three = Rig::three(|builder| builder.max_queued_bytes(MAX_ENTRY));
    let propose = |at: usize, term, command: &[u8]| {
        three.nodes[at]
            .propose_in_term(term, command)
            .and_then(answer)
    };
    lead(&three.nodes, 1);
    let earlier = three.nodes[0].status().term;
    propose(0, earlier, b"first").expect("it leads in that term");
    lead(&three.nodes, 2);
    lead(&three.nodes, 1);
    let term = three.nodes[0].status().term;
    let leader = Some(NodeId(1));
    let refused = Err(ProposeError::NotLeader { leader });
    for other in [earlier, 0, term + 1, term + (1 << 32), u64::MAX] {
        assert_eq!(propose(0, other, b"outdated"), refused, "{other}");
        // A refused command returns its part of the budget.
        assert_eq!(propose(0, other, &[0; MAX_ENTRY / 4]), refused, "{other}");
    }
    assert_eq!(propose(1, term, b"not forwarded"), refused);
    propose(0, term, b"later").expect("it leads in that term");
    assert_eq!(three.journals[0].commands(), [b"first", b"later"]);
}

#[test]
fn completion_queues_can_be_opened_and_dropped_without_end() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, _journal) = alone(dir.path(), |builder| builder.threads(threads.clone()));
        let mut others: Vec<_> = (0..14)
            .map(|_| node.completion_queue(|| ()).expect("up to fourteen"))
            .collect();
        let mut stale = Vec::new();
        for round in 0..200_u64 {
            let mut queue = node
                .completion_queue(|| ())
                .expect("one place is left in every round");
            for tag in 0..5 {
                let tag = round * 100 + tag;
                match node.propose_to(queue.id(), tag, b"x") {
                    Ok(()) | Err(ProposeError::Busy) => {}
                    Err(error) => panic!("round {round}: {error}"),
                }
            }
            let received = round * 100 + 99;
            let how = Consistency::Stale;
            until("there is room for a read", || {
                node.read_to(queue.id(), received, b"", how).is_ok()
            });
            let mut done = false;
            until("the read is answered", || {
                queue.drain(64, |Completion { tag, .. }| {
                    assert_eq!(tag / 100, round, "an answer for an earlier queue");
                    done |= tag == received;
                });
                done
            });
            stale.push(queue.id());
        }
        for id in stale {
            let refused = node.propose_to(id, 0, b"x");
            assert_eq!(refused, Err(ProposeError::QueueClosed));
        }
        assert!(node.completion_queue(|| ()).is_some());
        until("nothing is pending", || node.status().pending == 0);
        assert_eq!(others[13].drain(64, |_| ()), 0);
    }
}

#[test]
fn a_completion_queue_of_another_node_is_refused() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let (one, journal) = alone(dirs[0].path(), |it| it);
    let (other, _) = alone(dirs[1].path(), |it| it);
    let theirs = other.completion_queue(|| ()).expect("a queue is free");
    for has_own in [false, true] {
        let own = has_own.then(|| one.completion_queue(|| ()).expect("a queue is free"));
        let proposed = one.propose_to(theirs.id(), 1, b"x");
        assert_eq!(proposed, Err(ProposeError::QueueClosed));
        let reads = [
            one.read_to(theirs.id(), 2, b"", Consistency::Stale),
            one.read_to(theirs.id(), 3, b"", Consistency::Log),
            one.until_applied_to(theirs.id(), 4, 1),
        ];
        assert_eq!(reads, [const { Err(ReadError::QueueClosed) }; 3]);
        drop(own);
    }
    assert_eq!(number(&commit(&one, b"goes on")), 1);
    assert_eq!((journal.count(), one.status().pending), (1, 0));
}

#[test]
fn a_panic_of_a_completion_queues_owner_is_contained() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, journal) = alone(dir.path(), |builder| builder.threads(threads.clone()));
        let rung = Arc::new(AtomicBool::new(false));
        let ring = rung.clone();
        let mut queue = node
            .completion_queue(move || {
                ring.store(true, Ordering::SeqCst);
                panic!("the notify's own trouble");
            })
            .expect("a queue is free");
        let gate = journal.shut();
        node.propose_to(queue.id(), 1, b"x").expect("it is taken");
        gate.until_apply_blocks();
        let mut gate = Some(gate);
        queue.sleep(|| {
            drop(gate.take());
            until("it is notified", || rung.load(Ordering::SeqCst));
        });
        let mut received = 0;
        let drained = catch_unwind(AssertUnwindSafe(|| {
            until("the answer is there", || {
                queue.drain(1, |_| {
                    received += 1;
                    panic!("the reader's own trouble");
                });
                false
            });
        }));
        assert!(drained.is_err());
        assert_eq!(number(&commit(&node, b"y")), 2);
        assert_eq!((received, queue.drain(1, |_| ())), (1, 0));
        assert_eq!(node.status().pending, 0, "the slot is free");
        node.shutdown().expect("a panic of the owner is no fault");
    }
}

#[test]
fn handles_outlive_their_node() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, journal) = alone(dir.path(), |builder| builder.threads(threads.clone()));
        let mut queue = node.completion_queue(|| ()).expect("a queue is free");
        let unread = node.completion_queue(|| ()).expect("a queue is free");
        let gate = journal.shut();
        for queue in [&queue, &unread] {
            node.propose_to(queue.id(), 7, b"x").expect("it is taken");
        }
        let pending: Vec<_> = (0..2)
            .map(|_| node.propose(b"x").expect("it is taken"))
            .collect();
        gate.open();
        // Commands that consensus has not taken when the shutdown begins are refused.
        until("all four are applied", || journal.count() >= 4);
        let session = Session::open([node.clone()], Duration::from_millis(50));
        assert!(session.is_err(), "the machine knows no sessions");
        node.shutdown().expect("an orderly shutdown");
        let gone = Session::open([node.clone()], Duration::from_millis(50)).map(drop);
        assert_eq!(gone, Err(SessionError::Refused(ProposeError::Stopped)));
        drop(node);
        drop(unread);
        let mut received = Vec::new();
        queue.drain(64, |completion| {
            received.push((completion.tag, completion.result.is_ok()));
        });
        assert_eq!(received, [(7, true)]);
        for pending in pending {
            answer(pending).expect("it was applied before the node left");
        }
    }
}
