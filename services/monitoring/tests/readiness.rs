//! Tests that readiness tells a slow node from a hung one.

use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{io, thread};

use monitoring::readiness;
use ringraft::{Batch, Consistency, Member, Node, NodeId, StateMachine};

/// Answers no query while the test holds the lock.
struct Gated(Arc<Mutex<()>>);

impl StateMachine for Gated {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {
        drop(self.0.lock());
    }
}

fn until(what: &str, holds: impl Fn() -> bool) {
    let begin = Instant::now();
    while !holds() {
        assert!(begin.elapsed() < Duration::from_secs(120), "{what}");
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn a_node_is_ready_while_a_query_is_slow_and_not_once_it_hangs() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("bound").to_string();
    let node = Node::builder(NodeId(1), dir.path(), vec![Member::voter(NodeId(1), addr)]);
    let gate = Arc::new(Mutex::new(()));
    let node = node
        .listener(listener)
        .start(Gated(gate.clone()))
        .expect("it starts");
    until("it is fit", || node.fitness().is_ok());

    let closed = gate.lock();
    let _pending = node.read(b"", Consistency::Stale).expect("it is taken");
    for _ in 0..2 {
        assert_eq!(readiness(&node), Ok(()));
    }
    until("the state machine is named", || {
        readiness(&node).is_err_and(|why| why.starts_with("state machine stalled"))
    });
    drop(closed);
    until("it is ready again", || readiness(&node).is_ok());
}
