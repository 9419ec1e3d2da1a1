//! A node that is `Busy`, and tasks that wait until it has capacity.

use std::sync::atomic::AtomicUsize;

use ringraft::error::ProposeError;

use super::*;

/// Proposes a command, and waits for capacity whenever there is none.
async fn propose_patiently(node: &Node, command: &[u8]) -> Reply {
    loop {
        let result = match node.propose(command) {
            Ok(pending) => pending.await,
            Err(refused) => Err(refused),
        };
        match result {
            Err(ProposeError::Busy) => node.until_room().await,
            other => return other.expect("only room was missing"),
        }
    }
}

#[test]
fn a_task_sleeps_until_there_is_capacity() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, journal) = alone(dir.path(), |builder| {
            builder.threads(threads.clone()).max_pending(64)
        });
        let gate = journal.shut();
        let hasty = node.with_timeout(Duration::from_millis(20));
        let expires = hasty.propose(b"x").expect("there is room for 64");
        let taken: Vec<_> = (1..64)
            .map(|_| node.propose(b"x").expect("there is room for 64"))
            .collect();
        let (has_capacity, polls) = (AtomicBool::new(false), AtomicUsize::new(0));
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| {
                let mut until_capacity = Box::pin(node.until_room());
                block_on(std::future::poll_fn(|context| {
                    polls.fetch_add(1, Ordering::SeqCst);
                    until_capacity.as_mut().poll(context)
                }));
                assert!(has_capacity.load(Ordering::SeqCst), "64 are under way");
            });
            until("the task waits", || polls.load(Ordering::SeqCst) > 0);
            // The thread that lets tasks continue also ends requests. This one keeps its place,
            // because nobody takes the answer.
            until("a request has expired", || {
                node.status().failed.unknown == 1
            });
            has_capacity.store(true, Ordering::SeqCst);
            gate.open();
            for pending in taken {
                answer(pending).expect("applied");
            }
            drop(expires);
            waiting.join().expect("there was room");
        });
        assert!(polls.into_inner() < 5, "it was woken once");
        let late = node.until_room();
        node.shutdown().expect("an orderly shutdown");
        block_on(late);
        block_on(node.until_room());
    }
}

#[test]
fn all_tasks_get_their_turn_on_a_busy_node() {
    const TASKS: u64 = 160;
    const EACH: u64 = 20;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, journal) = alone(dir.path(), |builder| builder.max_pending(64));
    std::thread::scope(|scope| {
        let gate = journal.shut();
        for _ in 0..TASKS {
            scope.spawn(|| {
                for _ in 0..EACH {
                    block_on(propose_patiently(&node, b"x"));
                }
            });
        }
        until("it is busy", || node.status().failed.busy > 0);
        gate.open();
    });
    assert_eq!(journal.count(), TASKS * EACH);
    node.shutdown().expect("an orderly shutdown");
}
