//! Shutdown: the same result with every thread plan, from every thread and for every call;
//! afterwards the node is gone.

use std::assert_matches;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use ringraft::error::{ProposeError, ShutdownError};
use ringraft::options::Threads;
use ringraft::status::Role;
use ringraft::{Batch, Builder, CapturedState, Driver, Member, Node, NodeId, StateMachine};
use test_support::ports::Ports;

use crate::api::{Journal, Machine, PLANS, Rig, alone, answer, commit, small, until_often};
use crate::{DEADLINE, until, until_some};

/// Longer than any test needs.
const NEVER: Duration = Duration::from_secs(3600);

/// Fails the test, instead of hanging, if `run` does not return.
fn in_time<T: Send + 'static>(what: &str, run: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || sender.send(run()));
    receiver
        .recv_timeout(DEADLINE)
        .unwrap_or_else(|_| panic!("not within {DEADLINE:?}: {what}"))
}

fn lone(port: u16, dir: &Path) -> Builder {
    let members = vec![Member::voter(NodeId(1), format!("127.0.0.1:{port}"))];
    small(Node::builder(NodeId(1), dir, members))
}

fn until_it_leads(node: &Node) {
    until("it leads", || node.status().role == Role::Leader);
}

/// Runs an embedder's loop on a thread of its own. Returns once it drives the node.
fn drive(mut driver: Driver) -> JoinHandle<()> {
    let (sender, receiver) = mpsc::channel();
    let driven = std::thread::spawn(move || {
        while driver.is_running() {
            if !driver.poll() {
                driver.wait(Duration::from_millis(5));
            }
            let _ = sender.send(());
        }
    });
    receiver.recv().expect("it drives");
    driven
}

#[test]
fn concurrent_shutdowns_wait_and_return_the_same_result() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, journal) = alone(dir.path(), |builder| {
            builder.threads(threads.clone()).proposal_timeout(NEVER)
        });
        let gate = journal.shut();
        let pending = node.propose(b"x").expect("it is taken");
        gate.until_apply_blocks();
        let (is_open, begun) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicUsize::new(0)),
        );
        let callers: Vec<_> = (0..3)
            .map(|_| {
                let (node, is_open, begun) = (node.clone(), is_open.clone(), begun.clone());
                std::thread::spawn(move || {
                    begun.fetch_add(1, Ordering::SeqCst);
                    node.shutdown().expect("an orderly shutdown");
                    assert!(is_open.load(Ordering::SeqCst), "it returned too early");
                    assert_eq!(
                        node.status().pending,
                        1,
                        "but for the answer that was not taken"
                    );
                })
            })
            .collect();
        until("all have begun", || begun.load(Ordering::SeqCst) == 3);
        until("it takes nothing new", || {
            node.propose(b"y").map(drop) == Err(ProposeError::Stopped)
        });
        is_open.store(true, Ordering::SeqCst);
        gate.open();
        for caller in callers {
            in_time("a shutdown returns", || caller.join()).expect("as it should be");
        }
        answer(pending).expect("it was finished");
    }
}

#[test]
fn directory_and_address_are_free_when_shutdown_returns() {
    let mut ports = Ports::claim();
    let port = ports.next();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (mut done, mut drivers) = (0, Vec::new());
    for round in 0..6 {
        for threads in PLANS {
            let builder = lone(port, dir.path()).threads(threads);
            let journal = Journal::default();
            let node = builder
                .start(Machine::new(&journal))
                .expect("directory and address are free");
            until_it_leads(&node);
            let pending = node.propose(b"x").expect("it is taken");
            match round % 2 {
                0 => node.shutdown().expect("an orderly shutdown"),
                _ => node.abort(),
            }
            done += u64::from(answer(pending).is_ok());
        }
        let (node, driver) = lone(port, dir.path())
            .driven()
            .start(Machine::new(&Journal::default()))
            .expect("directory and address are free");
        drivers.push(drive(driver));
        until_it_leads(&node);
        node.shutdown().expect("an orderly shutdown");
    }
    for driver in drivers {
        driver.join().expect("no panic");
    }
    let journal = Journal::default();
    let node = lone(port, dir.path())
        .start(Machine::new(&journal))
        .expect("directory and address are free");
    until("all that was acknowledged is there", || {
        journal.count() >= done
    });
    node.shutdown().expect("an orderly shutdown");
}

#[test]
fn a_driven_node_finishes_requests_during_shutdown() {
    let mut ports = Ports::claim();
    for is_own_thread in [false, true] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let builder = lone(ports.next(), dir.path()).proposal_timeout(NEVER);
        let journal = Journal::default();
        let (node, mut driver) = builder
            .driven()
            .start(Machine::new(&journal))
            .expect("the node starts");
        until("it leads", || {
            if !driver.poll() {
                driver.wait(Duration::from_millis(5));
            }
            node.status().role == Role::Leader
        });
        let pending: Vec<_> = (0..100)
            .map(|_| node.propose(b"x").expect("it is taken"))
            .collect();
        driver.poll(); // Consensus has taken them, and they are not durable yet.
        if is_own_thread {
            in_time("it drives itself to its end", move || driver.shutdown())
                .expect("an orderly shutdown");
        } else {
            let driven = drive(driver);
            node.shutdown().expect("an orderly shutdown");
            driven.join().expect("no panic");
        }
        for pending in pending {
            answer(pending).expect("consensus took it before the shutdown");
        }
        assert_eq!(journal.count(), 100);
    }
}

/// A state machine that shuts its own node down in `apply`.
struct Meddles {
    inner: Machine,
    node: Arc<OnceLock<Node>>,
    heard: Arc<Mutex<Vec<Result<(), ShutdownError>>>>,
}

impl StateMachine for Meddles {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        if let Some(node) = self.node.get() {
            self.heard.lock().expect("no panic").push(node.shutdown());
        }
        self.inner.apply(batch)
    }
    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        self.inner.query(query, reply);
    }
}

#[test]
fn shutdown_on_a_thread_of_the_node_does_not_deadlock() {
    let mut ports = Ports::claim();
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let builder = lone(ports.next(), dir.path())
            .threads(threads.clone())
            .proposal_timeout(NEVER);
        let (slot, heard) = (Arc::new(OnceLock::new()), Arc::new(Mutex::new(Vec::new())));
        let journal = Journal::default();
        let meddles = Meddles {
            inner: Machine::new(&journal),
            node: slot.clone(),
            heard: heard.clone(),
        };
        let node = builder.start(meddles).expect("the node starts");
        until_it_leads(&node);
        let gate = journal.shut();
        let before = node.propose(b"x").expect("it is taken");
        gate.until_apply_blocks();
        let last = node.status().last;
        let called_back = node.propose(b"y").expect("it is taken");
        let (of_callback, of_notify) = (node.clone(), node.clone());
        let (in_callback, in_notify) = (heard.clone(), heard.clone());
        called_back.on_complete(move |_| {
            let left = of_callback.shutdown();
            in_callback.lock().expect("no panic").push(left);
        });
        let mut queue = node
            .completion_queue(move || {
                let left = of_notify.shutdown();
                in_notify.lock().expect("no panic").push(left);
            })
            .expect("a queue is free");
        node.propose_to(queue.id(), 1, b"z").expect("it is taken");
        // Before the shutdown begins, both are in the log, or will be appended together.
        if threads != Threads::Shared {
            until("both are in the log", || node.status().last == last + 2);
        }
        assert!(slot.set(node.clone()).is_ok());
        let mut gate = Some(gate);
        queue.sleep(|| {
            drop(gate.take());
            until("all three have asked", || {
                heard.lock().expect("no panic").len() >= 3
            });
        });
        in_time("the node leaves", {
            let node = node.clone();
            move || node.shutdown()
        })
        .expect("in order");
        for left in heard.lock().expect("no panic").iter() {
            assert_matches!(left, Err(ShutdownError::WouldDeadlock));
        }
        answer(before).expect("it was applied");
        assert_eq!(journal.count(), 3);
        drop(queue);
    }
}

#[test]
fn dropping_a_driver_answers_every_request() {
    let mut ports = Ports::claim();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let builder = lone(ports.next(), dir.path()).proposal_timeout(NEVER);
    let (node, mut driver) = builder
        .driven()
        .start(Machine::new(&Journal::default()))
        .expect("the node starts");
    driver.poll();
    let pending = node.propose(b"x").expect("it is taken");
    drop(driver);
    assert!(answer(pending).is_err(), "it is not applied");
    in_time("the rest of it leaves", move || node.shutdown()).expect("in order");
}

#[test]
fn shutdown_on_the_driving_thread_does_not_deadlock() {
    let mut ports = Ports::claim();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let builder = lone(ports.next(), dir.path()).proposal_timeout(NEVER);
    let (node, mut driver) = builder
        .driven()
        .start(Machine::new(&Journal::default()))
        .expect("the node starts");
    driver.poll();
    let left = node.shutdown();
    assert_matches!(left, Err(ShutdownError::WouldDeadlock));
    until("it is driven to its end", || {
        if !driver.poll() {
            driver.wait(DEADLINE);
        }
        !driver.is_running()
    });
    in_time("the rest of it leaves", move || node.shutdown()).expect("in order");
}

#[test]
fn shutdown_gives_up_on_user_code_that_does_not_return() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, journal) = alone(dir.path(), |builder| {
            builder
                .threads(threads.clone())
                .proposal_timeout(Duration::from_millis(600))
        });
        let gate = journal.shut();
        let pending = node.propose(b"x").expect("it is taken");
        gate.until_apply_blocks();
        let again = node.clone();
        let left = in_time("shutdown returns", move || again.shutdown());
        let Err(ShutdownError::StillRunning { stages, .. }) = &left else {
            panic!("apply is blocked, and {left:?}");
        };
        let stage = if threads == Threads::Shared {
            "node"
        } else {
            "apply"
        };
        assert_eq!(*stages, [stage]);
        assert_eq!(answer(pending), Err(ProposeError::Unknown));
        gate.open();
        in_time("the node is gone", move || node.shutdown()).expect("now an orderly shutdown");
        assert_eq!(journal.count(), 1);
    }
}

#[test]
fn dropping_the_last_handle_does_not_wait_for_blocked_user_code() {
    for threads in PLANS {
        let three = Rig::three(|builder| builder.threads(threads.clone()).proposal_timeout(NEVER));
        let leader = three.until_leader(&[0, 1, 2]);
        for at in (0..3).filter(|&at| at != leader) {
            three.nodes[at].abort();
        }
        let pending = three.nodes[leader].propose(b"x").expect("it is taken");
        in_time("the handles are dropped", move || drop(three));
        drop(pending);
    }
}

#[test]
fn a_node_dropped_in_its_own_callback_frees_its_directory() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut ports = Ports::claim();
        let port = ports.next();
        until_often("each node has freed the directory for the next", || {
            let journal = Journal::default();
            let node = until_some("the directory is free", || {
                let builder = lone(port, dir.path()).threads(threads.clone());
                builder.start(Machine::new(&journal)).ok()
            });
            until_it_leads(&node);
            commit(&node, b"x");
            // The command cannot complete before it has its callback.
            let gate = journal.shut();
            let pending = node.propose(b"x").expect("it is taken");
            pending.on_complete(move |_| drop(node));
            gate.open();
        });
    }
}

/// A state machine whose restore reads until it fails.
struct Endless {
    count: u64,
    restores: Arc<AtomicBool>,
}

impl StateMachine for Endless {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((_, reply)) = batch.next() {
            self.count += 1;
            reply.extend_from_slice(&self.count.to_le_bytes());
        }
        Ok(())
    }
    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let count = self.count;
        Ok(Box::new(move |out: &mut dyn Write| {
            out.write_all(&count.to_le_bytes())
        }))
    }
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.restores.store(true, Ordering::SeqCst);
        loop {
            if from.read(&mut [0])? == 0 {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }
}

#[test]
fn shutdown_abandons_a_restore() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut ports = Ports::claim();
    let members: Vec<Member> = (1..=3)
        .map(|id| Member::voter(NodeId(id), format!("127.0.0.1:{}", ports.next())))
        .collect();
    let restores = Arc::new(AtomicBool::new(false));
    let start = |id: u32, threads: Threads| {
        let path = dir.path().join(format!("node-{id}"));
        let builder = small(Node::builder(NodeId(id), path, members.clone()))
            .threads(threads)
            .found_with_all(false)
            .proposal_timeout(NEVER)
            .snapshot_every_bytes(400 << 10)
            .trailing_entries(0);
        let machine = Endless {
            count: 0,
            restores: restores.clone(),
        };
        builder.start(machine).expect("the node starts")
    };
    let others = [start(1, Threads::Shared), start(2, Threads::Shared)];
    let long = vec![b'x'; 32 << 10];
    until("the front of the log is gone everywhere", || {
        commit(&others[0], &long);
        others.iter().all(|node| node.status().first > 1)
    });
    let late = start(3, Threads::Auto);
    until("it restores", || restores.load(Ordering::SeqCst));
    let read = late.until_caught_up().expect("it is taken");
    let left = in_time("it leaves", move || late.shutdown());
    left.expect("a restore that was given up is no fault");
    answer(read).expect_err("the read needed the restore");
    for node in others {
        node.shutdown().expect("an orderly shutdown");
    }
}
