//! Panics on a node's threads: those in callbacks and wakers are contained, all others stop the
//! node with a fault.

use std::assert_matches;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use ringraft::error::{Fault, ProposeError, ReadError};
use ringraft::status::Role;
use ringraft::{Builder, Consistency, Member, Node, NodeId};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};

use crate::api::{Machine, PLANS, alone, answer, commit, listen, number, small};
use crate::until;

/// A waker that panics, as that of a runtime during its shutdown may.
struct Bad(AtomicBool);

impl Wake for Bad {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
        panic!("a runtime's own trouble");
    }
}

#[test]
fn a_panic_in_a_tasks_waker_is_contained() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, journal) = alone(dir.path(), |builder| builder.threads(threads.clone()));
        let gate = journal.shut();
        let mut awaited = pin!(node.propose(b"1").expect("it is taken"));
        let bad = Arc::new(Bad(AtomicBool::new(false)));
        let waker = Waker::from(bad.clone());
        assert!(
            awaited
                .as_mut()
                .poll(&mut Context::from_waker(&waker))
                .is_pending()
        );
        let beside = node.propose(b"2").expect("it is taken");
        gate.open();
        assert_eq!(number(&answer(beside).expect("applied")), 2);
        until("the waker was called", || bad.0.load(Ordering::SeqCst));
        assert_eq!(number(&commit(&node, b"3")), 3);
        assert!(node.status().error.is_none());
        node.shutdown().expect("a waker's panic is not the node's");
    }
}

/// The node of the tests below: its number is part of its threads' names.
const NODE: u32 = 77;

/// A subscriber that panics at events with `text`, on threads whose names begin with `threads`.
struct Trap {
    text: &'static str,
    threads: &'static str,
    armed: Arc<AtomicBool>,
}

struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, _: &Field, value: &dyn fmt::Debug) {
        self.0 += &format!("{value:?} ");
    }
}

impl Subscriber for Trap {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        let thread = std::thread::current();
        self.armed.load(Ordering::SeqCst)
            && thread
                .name()
                .is_some_and(|name| name.starts_with(self.threads))
    }
    /// Called for each event, because the answer depends on the thread.
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::sometimes()
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, event: &Event<'_>) {
        let mut text = Text(String::new());
        event.record(&mut text);
        assert!(!text.0.contains(self.text), "the subscriber's own trouble");
    }
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

fn builder(dir: &Path, addr: String) -> Builder {
    let members = vec![Member::voter(NodeId(NODE), addr)];
    small(Node::builder(NodeId(NODE), dir, members))
}

/// Checks a node after a panic in a stage: all requests are answered, it has no leader, and the
/// status has the fault.
fn check_end(node: &Node, stage: &str) {
    let fault = node.status().error.expect("it says why");
    let text = fault.to_string();
    assert_matches!(fault, Fault::Panic { .. }, "{text}");
    assert!(
        text.contains(stage) && text.contains("the subscriber's own trouble"),
        "{text}"
    );
    assert_eq!(node.status().role, Role::Follower);
    assert_eq!(node.leader(), None);
    assert_eq!(node.propose(b"late").map(drop), Err(ProposeError::Stopped));
    let read = node.read(b"", Consistency::Stale).map(drop);
    assert_eq!(read, Err(ReadError::Stopped));
    let left = node.shutdown().expect_err("the fault is not forgotten");
    assert_eq!(left.to_string(), text);
    assert_eq!(node.status().pending, 0);
}

#[test]
fn a_panic_in_a_stage_stops_the_node_and_answers_all_requests() {
    let armed = Arc::new(AtomicBool::new(false));
    // For all tests of this process; it does nothing on the threads of other nodes.
    let trap = Trap {
        text: "taken",
        threads: "rr77-snap",
        armed: armed.clone(),
    };
    tracing::subscriber::set_global_default(trap).expect("there is no other");
    for threads in PLANS {
        armed.store(false, Ordering::SeqCst);
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (listener, addr) = listen();
        let builder = builder(dir.path(), addr).threads(threads);
        let node = builder
            .listener(listener)
            .start(Counting(Machine::default()))
            .expect("the node starts");
        until("it leads", || node.status().role == Role::Leader);
        commit(&node, b"1");
        armed.store(true, Ordering::SeqCst);
        let snapshot = node.snapshot().expect("it is taken");
        assert!(answer(snapshot).is_err(), "it is not finished");
        until("it says why", || node.status().error.is_some());
        check_end(&node, "background");
    }
}

/// As [`Machine`], with snapshots.
struct Counting(Machine);

impl ringraft::StateMachine for Counting {
    fn apply(&mut self, batch: &mut ringraft::Batch<'_>) -> std::io::Result<()> {
        self.0.apply(batch)
    }
    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        self.0.query(query, reply);
    }
    fn snapshot(&mut self) -> std::io::Result<ringraft::CapturedState> {
        let count = self.0.count;
        Ok(Box::new(move |out| out.write_all(&count.to_le_bytes())))
    }
}

#[test]
fn a_panic_in_a_stage_stops_a_driven_node_too() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (listener, addr) = listen();
    drop(listener);
    let (node, mut driver) = builder(dir.path(), addr)
        .driven()
        .start(Machine::default())
        .expect("the node starts");
    let pending = node.propose(b"1").expect("it is taken");
    let trap = Trap {
        text: "",
        threads: "",
        armed: Arc::new(AtomicBool::new(true)),
    };
    let panicked = tracing::subscriber::with_default(trap, || {
        catch_unwind(AssertUnwindSafe(|| {
            until("it has ended", || {
                if !driver.poll() {
                    driver.wait(Duration::from_millis(10));
                }
                !driver.is_running()
            });
        }))
    });
    panicked.expect("a panic of a stage does not reach the embedder's loop");
    assert!(answer(pending).is_err());
    check_end(&node, "consensus");
}
