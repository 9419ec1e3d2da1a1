//! The life of a node: start, faults of the state machine, leadership, restart, shutdown, and an
//! embedder's own loop.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringraft::error::{Fault, ProposeError, ReadError, ShutdownError};
use ringraft::options::Threads;
use ringraft::status::Role;
use ringraft::{Batch, CapturedState, Consistency, Member, Node, NodeId, StateMachine};
use test_support::ports::Ports;

use crate::api::{
    Call, Journal, Machine, PLANS, Rig, alone, answer, commit, hasty, number, read, small,
    sole_member, start_alone,
};
use crate::{DEADLINE, until, until_some};

#[test]
fn a_failing_state_machine_stops_its_node_and_answers_all_requests() {
    for threads in PLANS {
        for (bad, says) in [(&b"panic"[..], "panicked"), (b"error", "error")] {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let (node, journal) = alone(dir.path(), |builder| builder.threads(threads.clone()));
            let gate = journal.shut();
            let before = node.propose(b"good").expect("it is taken");
            gate.until_apply_blocks();
            let guilty = node.propose(bad).expect("it is taken");
            let after = node.propose(b"after").expect("it is taken");
            // Both are appended before the first of them is applied: now, after the term's own
            // entry, the voter records and `good`, or, where one thread runs all stages, together
            // once it continues.
            if threads != Threads::Shared {
                until("all are in the log", || node.status().last == 5);
            }
            gate.open();
            let fault = until_some("the node says why it stopped", || node.status().error);
            let text = fault.to_string();
            assert_matches!(fault, Fault::StateMachine(_), "{text}");
            assert!(
                text.contains(says)
                    && text.contains("the command said so")
                    && text.contains("at index 4"),
                "{text}"
            );
            assert_eq!(number(&answer(before).expect("it was applied before")), 1);
            for pending in [guilty, after] {
                let outcome = answer(pending);
                assert_eq!(
                    outcome,
                    Err(ProposeError::Unknown),
                    "it is in the log for ever"
                );
            }
            assert_eq!(node.propose(b"late").map(drop), Err(ProposeError::Stopped));
            let left = node.shutdown().expect_err("the fault is not forgotten");
            assert_eq!(left.to_string(), text);
            assert_eq!(journal.count(), 1);
        }
    }
}

#[test]
fn time_limits_of_any_length_are_accepted() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, _) = alone(dir.path(), |it| it);
    for limit in [Duration::MAX, Duration::from_secs(u64::MAX / 2)] {
        assert_eq!(node.wait_for_leader(limit), Ok(NodeId(1)));
        let pending = node.propose(b"x").expect("it is taken");
        let reply = pending.wait_timeout(limit).expect("it comes in time");
        assert!(reply.is_ok(), "{reply:?}");
        let how = Consistency::BoundedStaleness {
            max_age: limit,
            max_lag: u64::MAX,
        };
        let read = node.read(b"", how).expect("it is taken");
        assert!(answer(read).is_ok());
    }
}

/// A state machine that fails in one of its methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Touchy {
    Well,
    Writing,
    Restoring,
    Opening,
}

impl StateMachine for Touchy {
    fn apply(&mut self, batch: &mut Batch<'_>) -> std::io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn open(&mut self) -> std::io::Result<u64> {
        assert_ne!(*self, Self::Opening, "the door is stuck");
        Ok(0)
    }

    fn snapshot(&mut self) -> std::io::Result<CapturedState> {
        let how = *self;
        Ok(Box::new(move |to| {
            assert_ne!(how, Self::Writing, "there is no ink");
            to.write_all(b"state")
        }))
    }

    fn restore(&mut self, from: &mut dyn std::io::Read) -> std::io::Result<()> {
        assert_ne!(*self, Self::Restoring, "a page is torn");
        std::io::copy(from, &mut std::io::sink()).map(drop)
    }
}

#[test]
fn errors_are_sentences_with_the_message_of_the_panic() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let start = |machine: Touchy| sole_member(dir.path()).start(machine);
    let node = start(Touchy::Writing).expect("the node starts");
    until("it leads", || node.status().role == Role::Leader);
    commit(&node, b"x");
    let refused = answer(node.snapshot().expect("it is taken")).expect_err("it panics");
    assert!(refused.to_string().contains("there is no ink"), "{refused}");
    let trouble = node.status().snapshot.error.expect("it says why");
    assert!(trouble.contains("there is no ink"), "{trouble}");
    let twice = start(Touchy::Well).expect_err("it is in use");
    assert!(
        twice.to_string().contains("already in use by this process"),
        "{twice}"
    );
    node.shutdown().expect("an orderly shutdown");
    drop(node);

    let node = start(Touchy::Well).expect("the node starts");
    until("it leads", || node.status().role == Role::Leader);
    commit(&node, b"y"); // Without a new entry no snapshot is taken.
    answer(node.snapshot().expect("it is taken")).expect("it is written");
    node.shutdown().expect("an orderly shutdown");
    for (machine, says) in [
        (Touchy::Restoring, "a page is torn"),
        (Touchy::Opening, "the door is stuck"),
    ] {
        let error = start(machine).expect_err("it does not start");
        assert!(error.to_string().contains(says), "{error}");
        // What `main() -> Result<(), Box<dyn Error>>` prints.
        assert_eq!(format!("{error:?}"), error.to_string());
    }
}

/// Tests the public API only; `net` tests names whose addresses change.
#[test]
fn a_peer_with_an_unknown_host_name_counts_as_down() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut ports = Ports::claim();
    let machine = || Machine::default();
    // A label of a host name has at most 63 bytes.
    let unknown = format!("{}:7103", "x".repeat(64));
    let addrs = [ports.next(), ports.next()].map(|port| format!("127.0.0.1:{port}"));
    let members: Vec<Member> = (1..)
        .zip(addrs.iter().chain([&unknown]))
        .map(|(id, addr)| Member::voter(NodeId(id), addr.clone()))
        .collect();
    let nodes: Vec<Node> = (1..)
        .zip(&addrs)
        .map(|(id, addr)| {
            let builder =
                Node::builder(NodeId(id), dir.path().join(id.to_string()), members.clone())
                    .listen(addr.replace("127.0.0.1", "0.0.0.0"))
                    .found_with_all(false);
            small(builder).start(machine()).expect("the node starts")
        })
        .collect();
    until("two of three lead", || {
        nodes.iter().all(|node| node.leader().is_some())
    });
    let builder =
        Node::builder(NodeId(1), dir.path().join("other"), members).listen(unknown.clone());
    let error = small(builder)
        .start(machine())
        .expect_err("its own address it needs")
        .to_string();
    assert!(
        error.contains(&unknown) && error.contains("Builder::listen"),
        "{error}"
    );
}

#[test]
fn a_panic_in_a_query_is_an_error_of_its_caller_and_the_node_goes_on() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, _) = alone(dir.path(), |builder| builder.threads(threads.clone()));
        commit(&node, b"1");
        let consistencies = [
            Consistency::Stale,
            Consistency::Linearizable,
            Consistency::Log,
        ];
        for (count, how) in (1..).zip(consistencies) {
            let pending = node.read(b"panic", how).expect("there is room");
            assert_eq!(answer(pending), Err(ReadError::QueryPanicked), "{how:?}");
            assert_eq!(node.status().failed.panicked, count);
            assert_eq!(read(&node, how), 1, "the next query gets its own reply");
        }
        assert_eq!(number(&commit(&node, b"2")), 2);
        node.shutdown().expect("no fault");
    }
}

#[test]
fn shutdown_answers_every_request() {
    for threads in PLANS {
        let three = Rig::three(|builder| hasty(builder.threads(threads.clone())));
        let leader = three.until_leader(&[0, 1, 2]);
        let node = &three.nodes[leader];
        for at in (0..3).filter(|&at| at != leader) {
            three.nodes[at].abort();
        }
        // Nothing can be committed any more.
        let mut queue = node.completion_queue(|| ()).expect("a queue is free");
        let called = Arc::new(AtomicUsize::new(0));
        let mut waiting = Vec::new();
        for tag in 0..20 {
            waiting.push(node.propose(b"x").expect("it is taken"));
            node.propose_to(queue.id(), tag, b"x").expect("it is taken");
            let called = called.clone();
            node.propose(b"x")
                .expect("it is taken")
                .on_complete(move |answer| {
                    assert!(answer.is_err());
                    called.fetch_add(1, Ordering::SeqCst);
                });
        }
        node.shutdown().expect("no fault: it was asked to");
        for pending in waiting {
            let outcome = answer(pending);
            assert!(outcome.is_err(), "nothing was committed: {outcome:?}");
        }
        let mut heard = 0;
        queue.drain(usize::MAX, |completion| {
            assert!(completion.result.is_err());
            heard += 1;
        });
        assert_eq!(heard, 20, "when shutdown returns, all answers are there");
        assert_eq!(called.load(Ordering::SeqCst), 20);
        assert_eq!(node.status().pending, 0);
    }
}

#[test]
fn shutdown_finishes_accepted_requests() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, journal) = alone(dir.path(), |builder| builder.threads(threads.clone()));
        let waiting: Vec<_> = (0..500)
            .map(|_| node.propose(b"x").expect("it is taken"))
            .collect();
        node.shutdown().expect("an orderly shutdown");
        for pending in waiting {
            answer(pending).expect("it was taken before");
        }
        assert_eq!(journal.count(), 500);
    }
}

#[test]
fn a_restart_replays_the_log_in_order_after_a_shutdown_and_after_a_crash() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut acknowledged: Vec<Vec<u8>> = Vec::new();
    let payload = vec![b'.'; 20_000]; // 60 per round: more than a segment.
    for (round, threads) in PLANS.iter().cycle().take(4).enumerate() {
        let (node, journal) = alone(dir.path(), |builder| builder.threads(threads.clone()));
        until("the log is replayed", || {
            journal.count() >= acknowledged.len() as u64
        });
        assert!(
            journal.commands() == acknowledged,
            "round {round}: all of it, once, in order"
        );
        let mut pending = Vec::new();
        for n in 0..60 {
            let mut command = format!("{round}/{n}").into_bytes();
            command.extend_from_slice(&payload);
            pending.push(node.propose(&command).expect("it is taken"));
            acknowledged.push(command);
        }
        for pending in pending {
            answer(pending).expect("it is committed");
        }
        if round % 2 == 0 {
            node.abort();
        } else {
            node.shutdown().expect("an orderly shutdown");
        }
    }
}

#[test]
fn a_directory_is_used_by_one_process_and_one_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let named = dir.path().display().to_string();
    let (node, _) = alone(dir.path(), |it| it);
    let error = start_alone(dir.path(), |it| it)
        .expect_err("the directory is in use")
        .to_string();
    assert!(
        error.contains(&named) && error.contains("in use"),
        "{error}"
    );
    commit(&node, b"the first is not disturbed");
    node.shutdown().expect("an orderly shutdown");

    let error = start_alone(dir.path(), |builder| builder.cluster("another"))
        .expect_err("the directory is another cluster's")
        .to_string();
    assert!(
        error.contains(&named) && error.contains("cluster"),
        "{error}"
    );
    let (node, journal) = alone(dir.path(), |it| it);
    until("nothing was changed by the attempts", || {
        journal.count() == 1
    });
    drop(node);
}

#[test]
fn the_state_machine_is_notified_of_terms_and_leadership() {
    for threads in PLANS {
        let three = Rig::three(|builder| builder.threads(threads.clone()));
        let first = three.until_leader(&[0, 1, 2]);
        let first_term = three.nodes[first].status().term;
        commit(&three.nodes[first], b"x");
        until("the leader's machine is told", || {
            three.journals[first]
                .calls()
                .contains(&Call::LeaderStart(first_term))
        });
        three.nodes[first].shutdown().expect("an orderly shutdown");
        assert!(
            three.journals[first]
                .calls()
                .contains(&Call::LeaderStop(first_term)),
            "a start is followed by a stop, at shutdown at the latest"
        );

        let others: Vec<usize> = (0..3).filter(|&at| at != first).collect();
        let second = three.until_leader(&others);
        let second_term = three.nodes[second].status().term;
        assert!(second_term > first_term);
        until("the next leader's machine is told", || {
            three.journals[second]
                .calls()
                .contains(&Call::LeaderStart(second_term))
        });
        for at in others {
            until("all have the new term's first entry", || {
                three.journals[at]
                    .calls()
                    .contains(&Call::NewTerm(second_term))
            });
            three.nodes[at].shutdown().expect("an orderly shutdown");
        }
        for journal in &three.journals {
            check_leadership(&journal.calls());
        }
    }
}

/// Terms begin in order; a leadership begins after its term did, and ends before the next begins.
fn check_leadership(calls: &[Call]) {
    let (mut term, mut leading) = (0, None);
    for call in calls {
        match *call {
            Call::NewTerm(next) => {
                assert!(next > term, "term {next} after {term}: {calls:?}");
                term = next;
            }
            Call::LeaderStart(of) => {
                assert_eq!((of, leading), (term, None), "{calls:?}");
                leading = Some(of);
            }
            Call::LeaderStop(of) => assert_eq!(leading.take(), Some(of), "{calls:?}"),
            Call::Applied(..) => {}
        }
    }
    assert_eq!(leading, None, "every start has its stop: {calls:?}");
}

#[test]
fn an_embedder_can_drive_a_node_from_its_own_loop() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut ports = Ports::claim();
    let addr = format!("127.0.0.1:{}", ports.next());
    let members = vec![Member::voter(NodeId(1), addr)];
    let builder = small(Node::builder(NodeId(1), dir.path(), members));
    let journal = Journal::default();
    let machine = Machine::new(&journal);
    let (node, mut driver) = builder.driven().start(machine).expect("the node starts");

    let turn = |driver: &mut ringraft::Driver| {
        if !driver.poll() {
            driver.wait(Duration::from_millis(10));
        }
    };
    until("it leads", || {
        turn(&mut driver);
        node.status().role == Role::Leader
    });
    let mut pending: Vec<_> = (0..100u8)
        .map(|n| node.propose(&[n]).expect("it is taken"))
        .collect();
    let mut done = 0;
    until("all are answered", || {
        turn(&mut driver);
        for waiting in std::mem::take(&mut pending) {
            match waiting.wait_timeout(Duration::ZERO) {
                Ok(outcome) => {
                    outcome.expect("it is committed");
                    done += 1;
                }
                Err(waiting) => pending.push(waiting),
            }
        }
        pending.is_empty()
    });
    assert_eq!((done, journal.count()), (100, 100));

    // A proposal from another thread wakes a driver that waits.
    let other = node.clone();
    let from_afar = std::thread::spawn(move || commit(&other, b"from afar"));
    until("the other thread has its answer", || {
        if !driver.poll() {
            driver.wait(DEADLINE);
        }
        from_afar.is_finished()
    });
    from_afar.join().expect("it was committed");

    let asked = node.shutdown();
    assert_matches!(asked, Err(ShutdownError::WouldDeadlock));
    until("it has left", || {
        turn(&mut driver);
        !driver.is_running()
    });
    assert!(!driver.poll());
    assert_eq!(node.propose(b"late").map(drop), Err(ProposeError::Stopped));
}

#[test]
fn a_log_without_its_first_segment_is_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, _journal) = alone(dir.path(), |it| it);
    let long = vec![7; 60_000];
    for _ in 0..20 {
        commit(&node, &long);
    }
    node.shutdown().expect("an orderly shutdown");
    let log = dir.path().join("group-0/log");
    std::fs::remove_file(log.join("0000000000000001.seg")).expect("there is a first segment");
    let error = start_alone(dir.path(), |it| it)
        .map(drop)
        .expect_err("those entries are more than one segment");
    let error = error.to_string();
    assert!(
        error.contains(&log.display().to_string()) && error.contains("are missing"),
        "{error}"
    );
}
