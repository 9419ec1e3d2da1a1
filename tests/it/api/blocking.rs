//! Blocking user code: consensus continues and time limits are kept, wherever it blocks. User code
//! cannot wait for its own node.

use std::assert_matches;
use std::sync::mpsc;

use ringraft::error::{ProposeError, RequestError, SnapshotError};
use ringraft::session::{Session, SessionError};
use ringraft::{CapturedState, Driver};
use test_support::ports::Ports;

use super::*;

/// Heartbeats that must be answered while user code blocks.
const ROUNDS: u64 = 50;

/// The default thread plans of small and of large machines.
fn plans() -> [Threads; 2] {
    [
        Threads::SeparateApply,
        Threads::PerStage { cores: Vec::new() },
    ]
}

/// Runs a test with each plan, side by side.
fn with_each_plan(test: impl Fn(&Threads) + Sync) {
    std::thread::scope(|scope| {
        for threads in plans() {
            let test = &test;
            scope.spawn(move || test(&threads));
        }
    });
}

/// Blocks user code at a chosen call until it is opened.
#[derive(Clone, Default)]
struct Barrier(Arc<Bars>);

#[derive(Default)]
struct Bars {
    shut: Mutex<Option<&'static str>>,
    opened: Condvar,
    is_blocked: AtomicBool,
}

impl Barrier {
    fn shut(&self, at: &'static str) -> Opener {
        *self.0.shut.lock().expect("no panic with the lock") = Some(at);
        self.0.is_blocked.store(false, Ordering::Release);
        Opener(self.clone())
    }

    fn pass(&self, at: &str) {
        let shut = self.0.shut.lock().expect("no panic with the lock");
        if *shut == Some(at) {
            self.0.is_blocked.store(true, Ordering::Release);
            let opened = &self.0.opened;
            drop(
                opened
                    .wait_while(shut, |shut| *shut == Some(at))
                    .expect("no panic with the lock"),
            );
        }
    }

    fn until_user_code_blocks(&self) {
        let shut = *self.0.shut.lock().expect("no panic with the lock");
        until(
            format!("user code is blocked at the barrier {shut:?}"),
            || self.0.is_blocked.load(Ordering::Acquire),
        );
    }
}

/// Opens the barrier when dropped, so that the node also ends when the test fails.
struct Opener(Barrier);

impl Drop for Opener {
    fn drop(&mut self) {
        *self.0.0.shut.lock().expect("no panic with the lock") = None;
        self.0.0.opened.notify_all();
    }
}

struct Blocking(Barrier);

impl StateMachine for Blocking {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {
            self.0.pass("apply");
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {
        self.0.pass("query");
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        self.0.pass("snapshot");
        Ok(Box::new(|_| Ok(())))
    }

    fn new_term(&mut self, _: Term, _: Index, _: u64) {
        self.0.pass("new_term");
    }

    fn leader_start(&mut self, _: Term) {
        self.0.pass("leader_start");
    }
}

/// # Nodes whose user code blocks
impl Rig {
    /// Starts three nodes whose state machines stop at the barrier. Returns the term of their
    /// leader too.
    fn blocking_at(barrier: &Barrier, threads: &Threads) -> (Self, Term) {
        let machine = |_: &Journal| Blocking(barrier.clone());
        let three = Self::three_with(machine, |builder| {
            builder
                // A leader transfers its leadership when its state machine has blocked for ten of
                // these, and a blocked request times out. Both have to take longer than the test
                // waits.
                .election_timeout(DEADLINE / 10)
                .proposal_timeout(2 * DEADLINE)
                .heartbeat(Duration::from_millis(10))
                .threads(threads.clone())
                .forward(false)
        });
        let nodes = &three.nodes;
        let term = until_some("a leader on which all agree", || {
            let leader = nodes.iter().position(|n| n.status().role == Role::Leader)?;
            let id = Some(NodeId(leader as u32 + 1));
            let term = nodes[leader].status().term;
            let agreed = |node: &Node| node.leader() == id && node.status().term == term;
            nodes.iter().all(agreed).then_some(term)
        });
        (three, term)
    }

    fn follower(&self) -> &Node {
        self.node(self.leader_id() % 3 + 1)
    }

    /// The leader's heartbeats reach the follower, and its answers the leader, repeatedly, and no
    /// other leader is elected.
    fn heartbeats_go_on(&self, term: Term, what: &str) {
        let (leader, follower) = (self.leader(), self.follower());
        let follower_id = follower.status().id;
        for round in 0..ROUNDS {
            let mark = round.to_le_bytes();
            let attached = follower.set_ack_metadata(&mark);
            attached.expect("it is short");
            until(format!("{what}: heartbeat {round} is answered"), || {
                for node in &self.nodes {
                    assert_eq!(node.status().term, term, "{what}: an election");
                }
                let peers = leader.status().peers;
                let heard = peers.iter().find(|peer| peer.id == follower_id);
                heard.is_some_and(|peer| peer.ack_metadata == mark)
            });
        }
    }
}

#[test]
fn a_state_machine_that_blocks_on_the_leader_causes_no_election() {
    with_each_plan(|threads| {
        let barrier = Barrier::default();
        let (group, term) = Rig::blocking_at(&barrier, threads);
        for what in ["apply", "query", "snapshot"] {
            let opener = barrier.shut(what);
            let node = group.leader();
            let succeeds: Box<dyn FnOnce() -> bool> = match what {
                "apply" => {
                    let pending = node.propose(b"x").expect("it is taken");
                    Box::new(|| answer(pending).is_ok())
                }
                "query" => {
                    let pending = node.read(b"", Consistency::Stale).expect("it is taken");
                    Box::new(|| answer(pending).is_ok())
                }
                _ => {
                    let pending = node.snapshot().expect("it is taken");
                    Box::new(|| answer(pending).is_ok())
                }
            };
            barrier.until_user_code_blocks();
            group.heartbeats_go_on(term, &format!("{what}, {threads:?}"));
            drop(opener);
            assert!(succeeds(), "{what}");
        }
    });
}

#[test]
fn a_state_machine_that_blocks_after_an_election_does_not_cost_the_leadership() {
    with_each_plan(|threads| {
        for what in ["new_term", "leader_start"] {
            let barrier = Barrier::default();
            let opener = barrier.shut(what);
            let (group, term) = Rig::blocking_at(&barrier, threads);
            barrier.until_user_code_blocks();
            group.heartbeats_go_on(term, &format!("{what}, {threads:?}"));
            drop(opener);
        }
    });
}

/// Callbacks, wakers and the `notify` of completion queues are user code too.
#[test]
fn a_blocking_callback_delays_no_heartbeat() {
    with_each_plan(|threads| {
        let (barrier, barrier_of_machine) = (Barrier::default(), Barrier::default());
        let (group, term) = Rig::blocking_at(&barrier_of_machine, threads);
        for what in ["callback", "refused callback", "notify"] {
            let opener = barrier.shut(what);
            let its = barrier.clone();
            let mut reader = None;
            match what {
                "callback" => {
                    let at_apply = barrier_of_machine.shut("apply");
                    let pending = group.leader().propose(b"x").expect("it is taken");
                    barrier_of_machine.until_user_code_blocks();
                    pending.on_complete(move |_| its.pass(what));
                    drop(at_apply);
                }
                // The consensus stage itself answers refused commands. If it does so before the
                // callback is attached, the callback runs here.
                "refused callback" => until("a thread of the node runs the callback", || {
                    let (its, (ran_here, here)) = (its.clone(), mpsc::channel());
                    let test = std::thread::current().id();
                    let pending = group.follower().propose(b"x").expect("it is taken");
                    pending.on_complete(move |_| {
                        if std::thread::current().id() == test {
                            ran_here.send(()).expect("the test receives");
                        } else {
                            its.pass(what);
                        }
                    });
                    here.try_recv().is_err()
                }),
                _ => {
                    let queue = group.follower().completion_queue(move || its.pass(what));
                    let mut queue = queue.expect("the first one");
                    let id = queue.id();
                    let ((asleep, sleeps), (wake, woken)) = (mpsc::channel(), mpsc::channel());
                    let sleep = move || {
                        asleep.send(()).expect("the test receives");
                        let _ = woken.recv();
                    };
                    let thread = std::thread::spawn(move || queue.sleep(sleep));
                    sleeps.recv().expect("it goes to sleep");
                    group
                        .follower()
                        .propose_to(id, 1, b"x")
                        .expect("it is taken");
                    reader = Some((thread, wake as mpsc::Sender<()>));
                }
            }
            barrier.until_user_code_blocks();
            group.heartbeats_go_on(term, &format!("{what}, {threads:?}"));
            drop(opener);
            if let Some((thread, wake)) = reader {
                drop(wake);
                assert!(thread.join().expect("the reader does not panic"));
            }
        }
    });
}

/// A node without peers, its driver if it is driven, and the reservation of its port.
fn alone_with(
    dir: &TempDir,
    machine: impl StateMachine,
    threads: Option<&Threads>,
) -> (Node, Option<Driver>, Ports) {
    let mut ports = Ports::claim();
    let member = Member::voter(NodeId(1), format!("127.0.0.1:{}", ports.next()));
    let builder = hasty(small(Node::builder(NodeId(1), dir.path(), vec![member])));
    let Some(threads) = threads else {
        let (node, driver) = builder.driven().start(machine).expect("the node starts");
        return (node, Some(driver), ports);
    };
    let node = builder
        .threads(threads.clone())
        .start(machine)
        .expect("the node starts");
    (node, None, ports)
}

/// Drives a node until dropped.
struct Driving(Option<std::thread::JoinHandle<()>>, Arc<AtomicBool>);

impl Driving {
    fn begin(driver: Option<Driver>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let its = stop.clone();
        let drive = |mut driver: Driver| {
            std::thread::spawn(move || {
                while !its.load(Ordering::Acquire) {
                    if !driver.poll() {
                        driver.wait(Duration::from_millis(5));
                    }
                }
            })
        };
        Self(driver.map(drive), stop)
    }
}

impl Drop for Driving {
    fn drop(&mut self) {
        self.1.store(true, Ordering::Release);
        if let Some(thread) = self.0.take() {
            thread.join().expect("the driver does not panic");
        }
    }
}

/// Also in a node whose only thread blocks.
#[test]
fn time_limits_are_kept_while_user_code_blocks() {
    let plans = super::PLANS.map(Some).into_iter().chain([None]);
    std::thread::scope(|scope| {
        for threads in plans {
            scope.spawn(move || {
                for what in ["apply", "query", "snapshot"] {
                    let dir = TempDir::new().expect("a temporary directory");
                    let barrier = Barrier::default();
                    let (node, driver, _ports) =
                        alone_with(&dir, Blocking(barrier.clone()), threads.as_ref());
                    let driving = Driving::begin(driver);
                    node.wait_for_leader(DEADLINE).expect("it elects itself");
                    commit(&node.with_timeout(DEADLINE), b"there is something");
                    let opener = barrier.shut(what);
                    let command = (what == "apply").then(|| node.propose(b"x"));
                    let query = (what == "query").then(|| node.read(b"", Consistency::Stale));
                    // A snapshot that has begun has no time limit, because writing it may take
                    // long.
                    let begun =
                        (what == "snapshot").then(|| node.with_timeout(DEADLINE).snapshot());
                    barrier.until_user_code_blocks();
                    let proposed = node.propose(b"y");
                    let reads = [
                        node.read(b"", Consistency::Stale),
                        node.read(b"", Consistency::Linearizable),
                    ];
                    let snapshot = node.snapshot();
                    for pending in [Some(proposed), command].into_iter().flatten() {
                        let outcome = answer(pending.expect("it is taken"));
                        assert_eq!(outcome, Err(ProposeError::Unknown), "{what}, {threads:?}");
                    }
                    for pending in reads.into_iter().chain(query) {
                        let outcome = answer(pending.expect("it is taken"));
                        assert_eq!(outcome, Err(ReadError::TimedOut), "{what}, {threads:?}");
                    }
                    let outcome = answer(snapshot.expect("it is taken"));
                    assert_matches!(
                        outcome,
                        Err(SnapshotError::TimedOut),
                        "{what}, {threads:?}: {outcome:?}"
                    );
                    drop(begun);
                    if threads
                        .as_ref()
                        .is_some_and(|threads| *threads != Threads::Shared)
                    {
                        let (sender, receiver) = mpsc::channel();
                        let pending = node.propose(b"z").expect("it is taken");
                        pending.on_complete(move |outcome| {
                            sender.send(outcome).expect("the test receives")
                        });
                        let outcome = receiver.recv_timeout(DEADLINE).expect("the callback runs");
                        assert_eq!(outcome, Err(ProposeError::Unknown), "{what}, {threads:?}");
                    }
                    drop(opener);
                    // All slots are free again, and it goes on.
                    commit(&node.with_timeout(DEADLINE), b"goes on");
                    until("nothing is left", || node.status().pending == 0);
                    drop(driving);
                }
            });
        }
    });
}

/// Waits for its own node when a command or a query says so.
struct Waiting {
    node: Arc<std::sync::OnceLock<Node>>,
    sender: mpsc::Sender<Vec<RequestError>>,
}

fn every_wait(node: &Node) -> Vec<RequestError> {
    let limit = DEADLINE;
    let session = Session::open([node.clone()], limit).expect_err("it would wait");
    let SessionError::Refused(session) = session else {
        panic!("{session}");
    };
    let command = node.propose(b"x").expect("it is taken").wait();
    let read = node.read(b"", Consistency::Linearizable);
    let read = read.expect("it is taken").wait();
    let pending = node.propose(b"x").expect("it is taken");
    let limited = pending.wait_timeout(limit).expect("no time has passed");
    vec![
        session.into(),
        command.expect_err("it would wait").into(),
        read.expect_err("it would wait").into(),
        limited.expect_err("it would wait").into(),
    ]
}

impl StateMachine for Waiting {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            if entry.command == b"wait" {
                let node = self.node.get().expect("the test has set it");
                self.sender
                    .send(every_wait(node))
                    .expect("the test receives");
            }
        }
        Ok(())
    }

    fn query(&self, query: &[u8], _: &mut Vec<u8>) {
        if query == b"wait" {
            let node = self.node.get().expect("the test has set it");
            self.sender
                .send(every_wait(node))
                .expect("the test receives");
        }
    }
}

#[test]
fn user_code_that_would_wait_for_its_own_node_is_refused_at_once() {
    for threads in super::PLANS.map(Some).into_iter().chain([None]) {
        let dir = TempDir::new().expect("a temporary directory");
        let slot = Arc::new(std::sync::OnceLock::new());
        let (sender, receiver) = mpsc::channel();
        let machine = Waiting {
            node: slot.clone(),
            sender: sender.clone(),
        };
        let (node, driver, _ports) = alone_with(&dir, machine, threads.as_ref());
        slot.set(node.clone()).expect("it is set once");
        let node = node.with_timeout(DEADLINE);
        let driving = Driving::begin(driver);
        node.wait_for_leader(DEADLINE).expect("it elects itself");
        let expect_call = |what: &str| {
            let seen = receiver.recv_timeout(DEADLINE).expect("user code goes on");
            let expected: [RequestError; 4] = [
                ProposeError::WouldDeadlock.into(),
                ProposeError::WouldDeadlock.into(),
                ReadError::WouldDeadlock.into(),
                ProposeError::WouldDeadlock.into(),
            ];
            assert_eq!(seen, expected, "{what}, {threads:?}");
        };

        answer(node.propose(b"wait").expect("it is taken")).expect("it is applied");
        expect_call("apply");
        let read = node.read(b"wait", Consistency::Stale);
        answer(read.expect("it is taken")).expect("it is answered");
        expect_call("query");

        until("a thread of the node runs the callback", || {
            let (node, test) = (node.clone(), std::thread::current().id());
            let (sender, its) = (sender.clone(), node.clone());
            let (ran_here, here) = mpsc::channel();
            let pending = node.propose(b"x").expect("it is taken");
            pending.on_complete(move |_| {
                if std::thread::current().id() == test {
                    ran_here.send(()).expect("the test receives");
                } else {
                    sender.send(every_wait(&its)).expect("the test receives");
                }
            });
            here.try_recv().is_err()
        });
        expect_call("callback");

        let (its, sender) = (node.clone(), sender.clone());
        let notify = move || sender.send(every_wait(&its)).expect("the test receives");
        let mut queue = node.completion_queue(notify).expect("the first one");
        let id = queue.id();
        queue.sleep(|| {
            node.propose_to(id, 1, b"x").expect("it is taken");
            expect_call("notify");
        });
        // The machine holds a handle on its own node, so dropping the others does not shut the node
        // down.
        node.shutdown().expect("an orderly shutdown");
        drop(driving);
    }
}
