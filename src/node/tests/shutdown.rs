//! A node shuts down with requests in flight, with and without a quorum, in each thread layout.
//! The groups are [`untimed`], so a shutdown that waits for a timeout fails its test.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use tempfile::TempDir;
use test_support::ports::Ports;
use test_support::wait::{until, until_some};

use crate::config::host::Threads;
use crate::error::{ProposeError, ReadError};
use crate::flow::links::shared::Stop;
use crate::host::Host;
use crate::node::tests::untimed;
use crate::node::{Consistency, Node};
use crate::request::pending::Pending;
use crate::state_machine::{Batch, CapturedState, StateMachine};
use crate::types::{Member, NodeId};

const LAYOUTS: [Threads; 3] = [
    Threads::Shared,
    Threads::SeparateApply,
    Threads::PerStage { cores: Vec::new() },
];
const MAX_REPLAY_TIME: Duration = Duration::from_secs(1);
/// This command takes long enough for a shutdown to take a snapshot.
const SLOW: &[u8] = b"slow";
/// This query blocks its thread until the test clears the flag of the machine.
const FREEZE: &[u8] = b"freeze";

#[derive(Clone, Default)]
struct Machine {
    is_frozen: Arc<AtomicBool>,
}

impl StateMachine for Machine {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            if entry.command == SLOW {
                std::thread::sleep(MAX_REPLAY_TIME / 9);
            }
        }
        Ok(())
    }

    fn query(&self, query: &[u8], _: &mut Vec<u8>) {
        if query == FREEZE {
            self.is_frozen.store(true, Ordering::SeqCst);
            until("the peer thaws", || !self.is_frozen.load(Ordering::SeqCst));
        }
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Ok(Box::new(|to| to.write_all(b"state")))
    }
}

/// A node with a single thread, which a query can block while its connections stay open.
struct Peer {
    node: Node,
    machine: Machine,
}

impl Peer {
    fn freeze(&self) {
        let _read = self.node.read(FREEZE, Consistency::Stale);
        until("the peer is frozen", || {
            self.machine.is_frozen.load(Ordering::SeqCst)
        });
    }

    fn thaw(&self) {
        self.machine.is_frozen.store(false, Ordering::SeqCst);
    }

    /// Ends the peer, and waits until `node` has noticed that. A leader that has not noticed it
    /// might choose the peer as its successor.
    fn end(&self, node: &Node) {
        let downs = || {
            let mut events = node.status().events.into_iter();
            let found = events.find(|event| event.name == "peer_down");
            found.map_or(0, |event| event.count)
        };
        let before = downs();
        self.node.abort();
        until("the end of the peer is noticed", || before < downs());
    }

    /// Ends a frozen peer before it reads another message.
    fn crash(&self) {
        self.node.inner.shared.request_stop(Stop::Now);
        self.thaw();
        self.node.abort();
    }
}

fn three_members(ports: &mut Ports) -> Vec<Member> {
    let member = |id| Member::voter(NodeId(id), format!("127.0.0.1:{}", ports.next()));
    (1..=3).map(member).collect()
}

/// Starts node 1 with `threads` and its peers 2 and 3, lets `leader` lead, and runs the test.
fn with_cluster(threads: Threads, leader: NodeId, test: fn(&Node, &[Peer; 2])) {
    let dir = TempDir::new().expect("a temporary directory");
    let mut ports = Ports::claim();
    let members = three_members(&mut ports);
    let builder = |at: usize, threads| {
        untimed::node(&members[at], dir.path())
            .threads(threads)
            .segment_bytes(1 << 20)
            .max_entry_bytes(1 << 10)
    };
    let quick = builder(0, threads).quick_restart(true);
    let node = quick.max_replay_time(MAX_REPLAY_TIME);
    let node = node.start(Machine::default()).expect("the node starts");
    let peers = [1, 2].map(|at| {
        let machine = Machine::default();
        let node = builder(at, Threads::Shared).start(machine.clone());
        let node = node.expect("the peer starts");
        Peer { node, machine }
    });
    let nodes = [&node, &peers[0].node, &peers[1].node];
    untimed::form(&nodes, &members, leader);
    let index = commit(&node, SLOW);
    until("all have the command", || {
        nodes.iter().all(|node| index <= node.applied())
    });
    test(&node, &peers);
    peers.iter().for_each(|peer| peer.node.abort());
}

/// Runs a test with node 1 in each layout and under each of these leaders, side by side.
fn with_each_layout(leaders: &[u32], test: fn(&Node, &[Peer; 2])) {
    std::thread::scope(|scope| {
        for threads in LAYOUTS {
            for &leader in leaders {
                let name = format!("{threads:?}, leader {leader}");
                let threads = threads.clone();
                let run = move || with_cluster(threads, NodeId(leader), test);
                let thread = std::thread::Builder::new().name(name);
                thread.spawn_scoped(scope, run).expect("a thread");
            }
        }
    });
}

fn commit(node: &Node, command: &[u8]) -> u64 {
    let attempt = || node.propose(command).and_then(Pending::wait).ok();
    until_some("a command is committed", attempt).index
}

fn write_and_read(node: &Node) -> (Pending<ProposeError>, Pending<ReadError>) {
    let write = node.propose(b"x").expect("the command is taken");
    let read = node.read(b"", Consistency::Linearizable);
    (write, read.expect("the read is taken"))
}

fn begin_shutdown(node: &Node) -> JoinHandle<()> {
    let stopping = node.clone();
    let thread = std::thread::spawn(move || stopping.shutdown().expect("an orderly shutdown"));
    until("the shutdown begins", || node.inner.shared.is_stopping());
    thread
}

fn until_end(shutdown: JoinHandle<()>) {
    until("the shutdown ends", || shutdown.is_finished());
    shutdown.join().expect("no fault");
}

/// A node that has already noticed the loss of its peers refuses the command.
fn assert_has_no_outcome(write: Pending<ProposeError>) {
    let error = write.wait().expect_err("no quorum commits the command");
    let is_refused = matches!(error, ProposeError::NotLeader { .. });
    assert!(error == ProposeError::Unknown || is_refused, "{error}");
}

fn assert_has_last_snapshot(node: &Node) {
    let status = node.status();
    assert_eq!(status.snapshot.index, Some(status.applied));
}

#[test]
fn the_last_node_does_not_wait_for_its_requests() {
    with_each_layout(&[1], |node, peers| {
        for peer in peers {
            peer.node.shutdown().expect("an orderly shutdown");
        }
        let (write, read) = write_and_read(node);
        until_end(begin_shutdown(node));
        assert_has_no_outcome(write);
        assert!(read.wait().is_err());
        assert_has_last_snapshot(node);
    });
}

#[test]
fn a_shutdown_stops_waiting_when_the_peers_end() {
    with_each_layout(&[1, 2], |node, peers| {
        peers.iter().for_each(Peer::freeze);
        let (write, read) = write_and_read(node);
        let applied = node.until_applied(u64::MAX / 2).expect("the wait is taken");
        let shutdown = begin_shutdown(node);
        peers.iter().for_each(Peer::crash);
        until_end(shutdown);
        assert_has_no_outcome(write);
        assert!(read.wait().is_err());
        assert_eq!(applied.wait().err(), Some(ReadError::Stopped));
        assert_has_last_snapshot(node);
    });
}

#[test]
fn a_node_with_a_quorum_finishes_its_requests() {
    with_each_layout(&[1, 2], |node, [second, third]| {
        third.end(node);
        second.freeze();
        let before = node.status();
        let (write, read) = write_and_read(node);
        let shutdown = begin_shutdown(node);
        until("a leader has flushed the command", || {
            before.leader != Some(before.id) || before.last < node.status().durable
        });
        second.thaw();
        until_end(shutdown);
        write.wait().expect("two of three commit the command");
        read.wait().expect("two of three confirm the read");
        assert_has_last_snapshot(node);
    });
}

/// With the third voter gone, the successor cannot commit without the old leader.
#[test]
fn a_leader_in_any_layout_stays_until_its_successor_has_committed() {
    with_each_layout(&[1], |node, [_, third]| {
        third.end(node);
        let before = node.status().last;
        until_end(begin_shutdown(node));
        assert!(before < node.status().committed);
    });
}

/// The hosts stay connected, so each group has to judge by its own members.
#[test]
fn a_group_without_its_peers_ends_beside_a_group_that_has_them() {
    let dir = TempDir::new().expect("a temporary directory");
    let mut ports = Ports::claim();
    let members = three_members(&mut ports);
    let start = |member: &Member| {
        let dir = dir.path().join(member.id.to_string());
        let host = Host::builder(member.id, dir, &member.addr, untimed::CLUSTER);
        untimed::host(host).start().expect("the host starts")
    };
    let hosts: Vec<Host> = members.iter().map(start).collect();
    let [deserted, sound] = [1, 2].map(|group| {
        [0, 1, 2].map(|at| {
            let builder = hosts[at].group(group, untimed::first_list(&members[at]));
            let node = untimed::group(builder.one_of_many()).start(Machine::default());
            node.expect("the group opens")
        })
    });
    for nodes in [&deserted, &sound] {
        untimed::form(&nodes.each_ref(), &members, NodeId(1));
        commit(&nodes[0], b"x");
    }
    for node in &deserted[1..] {
        node.shutdown().expect("an orderly shutdown");
    }
    let lost = deserted[0].propose(b"x").expect("the command is taken");
    let kept = sound[0].propose(b"x").expect("the command is taken");
    let host = hosts[0].clone();
    until_end(std::thread::spawn(move || {
        host.shutdown().expect("an orderly shutdown");
    }));
    assert_has_no_outcome(lost);
    kept.wait().expect("the other group has its quorum");
}
