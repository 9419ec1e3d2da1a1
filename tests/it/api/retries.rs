//! Sessions on real nodes: leaders stop and restart, clients send each command to all nodes and
//! retry, and each command is applied once.

use std::collections::HashSet;
use std::net::TcpListener;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::task::{Context, Waker};
use std::time::Duration;

use ringraft::error::ProposeError;
use ringraft::session::{
    Answer, Request, Session, SessionError, SessionLimits, Sessions, SharedSession,
};
use ringraft::status::Role;
use ringraft::{Consistency, Member, Node, NodeId, Pending};
use storage::inspect::{Dumped, ReadOnly, dump};
use tempfile::TempDir;

use crate::api::{Journal, Machine, Places, Rig, answer, block_on, commit, small, sole_member};
use crate::{DEADLINE, until, until_some};

/// Three nodes, one of which may be down at any time. Each start of a node begins a new journal.
struct Restless {
    places: Places,
    running: Arc<RwLock<Vec<Option<Node>>>>,
    journals: Vec<Journal>,
}

impl Restless {
    fn start(limits: impl Fn() -> SessionLimits) -> Self {
        let mut group = Self {
            places: Places::new(),
            running: Arc::default(),
            journals: vec![Journal::default(); 3],
        };
        let nodes = (0..3).map(|at| Some(group.node(at, limits()))).collect();
        *group.running.write().expect("no panic with the lock") = nodes;
        group
    }

    fn node(&mut self, at: usize, limits: SessionLimits) -> Node {
        let listener = until_some("its port is free again", || {
            TcpListener::bind(&self.places.members[at].addr).ok()
        });
        let builder = small(self.places.initial_member(at));
        let journal = Journal::default();
        self.journals[at] = journal.clone();
        let machine = Sessions::new(Machine::new(&journal), limits);
        builder
            .listener(listener)
            .start(machine)
            .expect("the node starts")
    }

    fn nodes(&self) -> Vec<Node> {
        running(&self.running)
    }

    /// Stops the leader without a shutdown, and returns its place.
    fn stop_leader(&self) -> usize {
        let at = until_some("a leader", || {
            let running = self.running.read().unwrap_or_else(PoisonError::into_inner);
            running.iter().position(|node| {
                node.as_ref()
                    .is_some_and(|node| node.status().role == Role::Leader)
            })
        });
        let node = self.running.write().expect("no panic with the lock")[at].take();
        node.expect("it runs").abort();
        at
    }

    fn start_again(&mut self, at: usize) {
        let node = self.node(at, SessionLimits::default());
        self.running.write().expect("no panic with the lock")[at] = Some(node);
    }
}

fn running(nodes: &RwLock<Vec<Option<Node>>>) -> Vec<Node> {
    let nodes = nodes.read().unwrap_or_else(PoisonError::into_inner);
    nodes.iter().flatten().cloned().collect()
}

/// Sends one command to every node at once, and repeats that until one answers. All answers must be
/// the same.
fn storm(nodes: &RwLock<Vec<Option<Node>>>, bytes: &[u8]) -> Vec<u8> {
    until_some("a command of a session is answered", || {
        let pending: Vec<Pending> = running(nodes)
            .iter()
            .chain(running(nodes).iter())
            .filter_map(|node| node.framed().propose(bytes).ok())
            .collect();
        let mut answers: Vec<Vec<u8>> = pending
            .into_iter()
            .filter_map(|pending| answer(pending).ok())
            .map(|reply| match Answer::decode(&reply.bytes) {
                Answer::Applied(answer) => answer.to_vec(),
                other => panic!("{other:?}"),
            })
            .collect();
        answers.dedup();
        assert!(answers.len() <= 1, "one command, two answers: {answers:?}");
        answers.pop()
    })
}

#[test]
fn retries_during_leader_changes_apply_each_command_once() {
    const CLIENTS: usize = 6;
    let mut group = Restless::start(SessionLimits::default);
    let stop = Arc::new(AtomicBool::new(false));
    let done: Arc<[AtomicUsize; CLIENTS]> = Arc::default();
    let clients: Vec<_> = (0..CLIENTS)
        .map(|client| {
            let (nodes, stop, done) = (group.running.clone(), stop.clone(), done.clone());
            std::thread::spawn(move || {
                let mut answers = Vec::new();
                let text = |n: usize| format!("{client}/{n}").into_bytes();
                if client % 3 == 1 {
                    while !stop.load(Ordering::Relaxed) {
                        let session = SharedSession::new(running(&nodes), DEADLINE);
                        let answer = block_on(session.propose(&text(answers.len())));
                        answers.push(answer.expect("its outcome becomes known").bytes);
                        done[client].fetch_add(1, Ordering::Relaxed);
                    }
                    return answers;
                }
                let mut session =
                    Session::open(running(&nodes), DEADLINE).expect("a session is opened");
                // Every third client waits for one node at a time; the last third does not wait at
                // all.
                if client % 3 == 0 {
                    while !stop.load(Ordering::Relaxed) {
                        *session.nodes() = running(&nodes);
                        let answer = session.propose(&text(answers.len()));
                        answers.push(answer.expect("its outcome becomes known"));
                        done[client].fetch_add(1, Ordering::Relaxed);
                    }
                    return answers;
                }
                let mut tracker = session.into_tracker();
                while !stop.load(Ordering::Relaxed) {
                    let sequence = tracker.allocate().expect("the window is open");
                    let mut bytes = Vec::new();
                    tracker.encode(sequence, &mut bytes);
                    bytes.extend_from_slice(&text(answers.len()));
                    answers.push(storm(&nodes, &bytes));
                    tracker.ack(sequence);
                    done[client].fetch_add(1, Ordering::Relaxed);
                }
                answers
            })
        })
        .collect();
    // Of each client, which tries the nodes that ran when its command began: all of these could
    // stop while it pauses between two attempts.
    let until_more = || {
        let counts = || done.iter().map(|count| count.load(Ordering::Relaxed));
        let before: Vec<usize> = counts().collect();
        until("each client has sent more commands", || {
            counts().zip(&before).all(|(now, before)| now >= before + 5)
        });
    };
    for _ in 0..3 {
        until_more();
        let stopped = group.stop_leader();
        until_more();
        group.start_again(stopped);
    }
    stop.store(true, Ordering::Relaxed);
    let answers: Vec<Vec<Vec<u8>>> = clients
        .into_iter()
        .map(|client| client.join().expect("the client is content"))
        .collect();

    let acknowledged: usize = answers.iter().map(Vec::len).sum();
    let distinct: HashSet<&Vec<u8>> = answers.iter().flatten().collect();
    assert_eq!(
        distinct.len(),
        acknowledged,
        "each command had a count of its own"
    );
    let sent: HashSet<Vec<u8>> = answers
        .iter()
        .enumerate()
        .flat_map(|(client, answers)| {
            (0..answers.len()).map(move |n| format!("{client}/{n}").into_bytes())
        })
        .collect();
    for (at, journal) in group.journals.iter().enumerate() {
        until(format_args!("node {at} has applied all"), || {
            journal.count() as usize >= acknowledged
        });
        let applied = journal.commands();
        let distinct: HashSet<Vec<u8>> = applied.iter().cloned().collect();
        assert_eq!(
            applied.len(),
            distinct.len(),
            "node {at} applied a command twice"
        );
        assert!(
            distinct == sent,
            "node {at} applied what was acknowledged, and nothing else"
        );
    }
    for node in group.nodes() {
        node.shutdown().expect("an orderly shutdown");
    }
}

#[test]
fn an_evicted_session_is_reported_as_expired_and_applies_nothing() {
    let group = Restless::start(|| SessionLimits::default().with_sessions(1));
    let mut first = Session::open(group.nodes(), DEADLINE).expect("a session is opened");
    first.propose(b"one").expect("it is applied");
    let mut second = Session::open(group.nodes(), DEADLINE).expect("another is opened");
    assert_eq!(
        first.propose(b"two"),
        Err(SessionError::Expired { in_doubt: false })
    );
    second.propose(b"three").expect("it is applied");
    let mut plain = Vec::new();
    Request::Plain.encode(&mut plain);
    plain.extend_from_slice(b"four");
    commit(&group.nodes()[0], &plain);
    for journal in &group.journals {
        until("every node has applied all", || journal.count() == 3);
        assert_eq!(
            journal.commands(),
            [&b"one"[..], b"three", b"four"].map(<[u8]>::to_vec)
        );
    }
    let mut query = Vec::new();
    Request::Plain.encode(&mut query);
    let read = group.nodes()[1].framed().read(&query, Consistency::Stale);
    let reply = answer(read.expect("it is taken")).expect("it is answered");
    assert_eq!(
        Answer::decode(&reply.bytes),
        Answer::Applied(&3u64.to_le_bytes())
    );
    second.close().expect("it is closed");
}

#[test]
fn a_session_without_a_running_node_reports_commands_as_not_applied() {
    let group = Restless::start(SessionLimits::default);
    let mut session = Session::open(group.nodes(), Duration::MAX).expect("a session is opened");
    session
        .propose(b"with all the time there is")
        .expect("it is applied");
    let waiting = SharedSession::new(group.nodes(), Duration::MAX);
    block_on(waiting.propose(b"in another one")).expect("it is applied");
    session.keep_alive().expect("it is open");
    for node in group.nodes() {
        node.shutdown().expect("an orderly shutdown");
    }
    assert_eq!(
        block_on(waiting.propose(b"late")),
        Err(SessionError::Refused(ProposeError::Stopped)),
        "although it has all the time there is"
    );
    assert_eq!(
        session.propose(b"late"),
        Err(SessionError::Refused(ProposeError::Stopped))
    );
    session.nodes().clear();
    assert_eq!(
        session.propose(b"to nobody"),
        Err(SessionError::Refused(ProposeError::Stopped))
    );
}

#[test]
fn an_answer_that_a_task_does_not_wait_for_leaves_the_session_in_order() {
    let group = Restless::start(|| SessionLimits::default().with_window(1));
    let session = SharedSession::new(group.nodes(), DEADLINE);
    for _ in 0..3 {
        // Any runtime may move it to another thread.
        let mut given_up: Pin<Box<dyn Future<Output = _> + Send>> =
            Box::pin(session.propose(b"maybe"));
        let mut context = Context::from_waker(Waker::noop());
        let _ = given_up.as_mut().poll(&mut context);
        drop(given_up);
        block_on(session.propose(b"yes")).expect("the window has room");
    }
    block_on(session.close()).expect("it is closed");
    let commands = group.journals[0].commands();
    assert!(commands.iter().filter(|one| *one == b"yes").count() <= 3);
}

#[test]
fn wrapping_or_unwrapping_an_existing_state_machine_is_refused() {
    let machine = || Machine::default();
    let wrapped = || Sessions::new(machine(), SessionLimits::default());
    let start = |dir: &TempDir, is_wrapped: bool| {
        let builder = sole_member(dir.path());
        if is_wrapped {
            builder.start(wrapped())
        } else {
            builder.start(machine())
        }
    };
    for is_wrapped in [false, true] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        // Even without a single entry: the directory records the kind at its first start.
        let node = start(&dir, is_wrapped).expect("a new directory takes either");
        node.shutdown().expect("an orderly shutdown");
        for _ in 0..2 {
            let error = start(&dir, !is_wrapped)
                .expect_err("it is refused")
                .to_string();
            let (had, has) = if is_wrapped {
                (
                    "made with a state machine wrapped in Sessions",
                    "started with a state machine that is not wrapped",
                )
            } else {
                (
                    "made with a state machine that is not wrapped",
                    "started with a state machine wrapped in Sessions",
                )
            };
            assert!(error.contains(had) && error.contains(has), "{error}");
        }
        let node = start(&dir, is_wrapped).expect("as before it starts");
        until("it leads", || node.status().role == Role::Leader);
    }
}

#[test]
fn nodes_with_different_kinds_of_state_machine_refuse_each_other() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let members: Vec<Member> = (1..)
        .zip(&listeners)
        .map(|(id, listener)| {
            Member::voter(
                NodeId(id),
                listener.local_addr().expect("it is bound").to_string(),
            )
        })
        .collect();
    let nodes = (1..).zip(listeners).map(|(id, listener)| {
        let path = dir.path().join(id.to_string());
        let builder = small(Node::builder(NodeId(id), path, members.clone()));
        let machine = Machine::default();
        let started = match id {
            1 => builder.listener(listener).start(machine),
            _ => builder
                .listener(listener)
                .start(Sessions::new(machine, SessionLimits::default())),
        };
        started.expect("the node starts")
    });
    let nodes: Vec<Node> = nodes.collect();
    until("both say why", || {
        nodes.iter().all(|node| {
            let refusals = node.status().refusals;
            refusals
                .iter()
                .any(|refusal| refusal.reason.contains("wrapped in Sessions"))
        })
    });
    assert!(nodes.iter().all(|node| node.leader().is_none()));
}

/// Opens a session of either kind. The function that it returns proposes the command `marked`.
fn open_either(nodes: Vec<Node>, is_async: bool) -> Box<dyn FnOnce() + Send> {
    if is_async {
        let session = SharedSession::new(nodes, DEADLINE);
        block_on(session.propose(b"first")).expect("applied");
        Box::new(move || drop(block_on(session.propose(b"marked")).expect("applied")))
    } else {
        let mut session = Session::open(nodes, DEADLINE).expect("opened");
        session.propose(b"first").expect("applied");
        Box::new(move || drop(session.propose(b"marked").expect("applied")))
    }
}

fn three_with_short_timeouts() -> Rig {
    Rig::three_with(
        |journal| Sessions::new(Machine::new(journal), SessionLimits::default()),
        |builder| builder.proposal_timeout(Duration::from_secs(1)),
    )
}

#[test]
fn a_session_proposes_a_slow_command_once() {
    for is_async in [false, true] {
        let three = three_with_short_timeouts();
        let at = three.until_leader(&[0, 1, 2]);
        let node = &three.nodes[at];
        let propose = open_either(vec![node.clone()], is_async);
        let gate = three.journals[at].shut();
        let client = std::thread::spawn(propose);
        gate.until_apply_blocks();
        for _ in 0..2 {
            node.until_caught_up()
                .and_then(answer)
                .expect_err("it times out");
        }
        gate.open();
        client.join().expect("no panic");
        // A reply may come before the status has its entry.
        until("the log is applied", || {
            let status = node.status();
            status.applied == status.last
        });
        node.shutdown().expect("an orderly end");
        let log = three.path(at as u32 + 1).join("group-0");
        let mut copies = 0;
        let dumped = dump(&ReadOnly::new(log), 1..=u64::MAX, &mut |dumped| {
            if let Dumped::Record { record, .. } = dumped {
                copies += usize::from(record.payload.ends_with(b"marked"));
            }
            ControlFlow::Continue(())
        });
        dumped.expect("read");
        assert_eq!(copies, 1);
    }
}

#[test]
fn a_session_leaves_a_node_that_hangs_while_others_apply() {
    for is_async in [false, true] {
        let three = three_with_short_timeouts();
        let leader = three.until_leader(&[0, 1, 2]);
        let hung = three.follower_of(leader);
        let nodes = [hung, leader].map(|at| three.nodes[at].clone());
        let propose = open_either(nodes.into(), is_async);
        let _gate = three.journals[hung].shut();
        propose();
        assert_eq!(
            three.journals[leader].commands(),
            [&b"first"[..], b"marked"]
        );
    }
}
