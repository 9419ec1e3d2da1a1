//! Nodes in processes that run out of file descriptors, or whose limit is too low.

use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use ringraft::error::StartError;
use ringraft::options::Group;
use ringraft::{Batch, Builder, CapturedState, Host, Member, Node, NodeId, StateMachine};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::{DEADLINE, in_its_own_process, until};

/// A state machine without state.
struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _query: &[u8], _reply: &mut Vec<u8>) {}
}

/// Emits an output for each command, so that its group writes feed records.
struct Echo;

impl StateMachine for Echo {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {
            batch.emit(b"x");
        }
        Ok(())
    }

    fn query(&self, _query: &[u8], _reply: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Ok(Box::new(|_| Ok(())))
    }

    fn restore(&mut self, _from: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}

/// The port of the hosts that a process starts one after the other.
static PORT: LazyLock<TcpListener> =
    LazyLock::new(|| TcpListener::bind("127.0.0.1:0").expect("a free port"));

fn addr() -> String {
    PORT.local_addr().expect("bound").to_string()
}

fn single_node(dir: &Path) -> Builder {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let addr = listener.local_addr().expect("bound").to_string();
    let id = NodeId(1);
    Node::builder(id, dir, vec![Member::voter(id, addr)])
        .segment_bytes(64 << 10)
        .max_entry_bytes(16 << 10)
        .election_timeout(Duration::from_millis(100))
        .listener(listener)
}

/// Lowers both limits of open files. Only root could raise the hard one again.
fn limit_descriptors(soft: u64, hard: u64) {
    let (current, maximum) = (Some(soft), Some(hard));
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).expect("the limit is lowered");
}

fn take_all_descriptors() -> Vec<File> {
    Vec::from_iter(std::iter::from_fn(|| File::open("/").ok()))
}

fn start_host(dir: &Path) -> Host {
    let listener = PORT.try_clone().expect("a descriptor");
    let host = Host::builder(NodeId(1), dir, addr(), "files").listener(listener);
    host.start().expect("it starts")
}

fn group(host: &Host, id: u32) -> Builder<Group> {
    let members = vec![Member::voter(NodeId(1), addr())];
    host.group(id, members).one_of_many()
}

fn open_groups(host: &Host, count: u32) -> Vec<Node> {
    let started = Builder::start_all((0..count).map(|id| (group(host, id), Echo)));
    Vec::from_iter(started.into_iter().map(|it| it.expect("it fits")))
}

/// All groups write at the same time, beyond their first two segments, and take a snapshot.
fn keep_busy(nodes: &[Node]) {
    for node in nodes {
        node.wait_for_leader(DEADLINE).expect("a leader");
    }
    for _ in 0..7 {
        let propose = |node: &Node| node.propose(&[7; 50_000]).expect("not busy");
        for (pending, node) in Vec::from_iter(nodes.iter().map(propose))
            .into_iter()
            .zip(nodes)
        {
            let outcome = pending.wait();
            outcome.unwrap_or_else(|error| panic!("{error}: {:?}", node.status().error));
        }
    }
    let snapshots = Vec::from_iter(nodes.iter().map(|node| node.snapshot().expect("it runs")));
    for pending in snapshots {
        pending.wait().expect("taken");
    }
}

#[test]
fn a_node_keeps_running_when_all_descriptors_are_taken() {
    in_its_own_process("descriptors::all_are_taken");
}

#[test]
#[ignore = "takes all descriptors of its process; the test above runs it in a separate process"]
fn all_are_taken() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let builder = single_node(temp.path());
    limit_descriptors(builder.max_descriptors(), builder.max_descriptors());
    let node = builder.start(Nothing).expect("it starts");
    node.wait_for_leader(DEADLINE).expect("a leader");
    let mut taken = Vec::new();
    // Two hundred segments.
    for _ in 0..900 {
        taken.extend(std::iter::from_fn(|| File::open("/dev/null").ok()));
        let pending = node.propose(&[7; 15 << 10]).expect("not busy");
        let outcome = pending.wait();
        outcome.unwrap_or_else(|error| panic!("{error}: {:?}", node.status().error));
    }
    assert!(!taken.is_empty());
    node.shutdown().expect("in order");
    drop(taken);
    let builder = single_node(temp.path());
    let node = builder.start(Nothing).expect("it starts with a long log");
    node.wait_for_leader(DEADLINE).expect("a leader");
    assert!(node.status().durable >= 900);
    node.shutdown().expect("in order");
}

#[test]
fn a_limit_that_is_too_low_is_refused_with_the_required_number() {
    in_its_own_process("descriptors::too_few");
}

#[test]
#[ignore = "lowers the limit of its process; the test above runs it in a separate process"]
fn too_few() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let builder = single_node(temp.path());
    let least = builder.min_descriptors();
    limit_descriptors(least / 2, least + 1);
    let node = builder
        .start(Nothing)
        .expect("with the tempdir's own it is enough");
    node.wait_for_leader(DEADLINE).expect("a leader");
    for _ in 0..50 {
        let pending = node.propose(&[7; 15 << 10]).expect("not busy");
        pending.wait().expect("committed");
    }
    node.shutdown().expect("in order");
    limit_descriptors(least - 1, least - 1);
    match single_node(temp.path()).start(Nothing) {
        Err(StartError::Config { problem: text, .. }) => {
            assert!(text.contains(&format!("this node needs {least}")), "{text}")
        }
        other => panic!("it should be refused: {other:?}"),
    }
}

#[test]
fn a_group_beyond_the_limit_is_refused_and_harms_no_other() {
    in_its_own_process("descriptors::too_many_groups");
}

#[test]
#[ignore = "lowers the limit of its process; the test above runs it in a separate process"]
fn too_many_groups() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    limit_descriptors(64, 200);
    let host = start_host(temp.path());
    assert_eq!(getrlimit(Resource::Nofile).current, Some(200));
    // Closed connections free low numbers, which say nothing about the higher ones.
    let refused = std::thread::scope(|scope| {
        let mut taken = take_all_descriptors();
        taken.drain(..3);
        // A start that is not refused waits for a descriptor.
        let start = scope.spawn(|| group(&host, 0).start(Echo));
        until("the start ends", || start.is_finished());
        start.join().expect("no panic")
    });
    let refused = refused.expect_err("only three descriptors are free");
    assert!(refused.to_string().contains("cannot open"), "{refused}");

    let mut nodes = open_groups(&host, 33);
    keep_busy(&nodes);
    nodes.push(group(&host, 33).start(Echo).expect("the last one fits"));
    let refused = group(&host, 34).start(Echo).expect_err("no room");
    let remedy = "needs 204; raise the hard limit";
    assert!(refused.to_string().contains(remedy), "{refused}");
    assert!(!host.stored_groups().expect("listed").contains(&34));
    keep_busy(&nodes);
    host.shutdown().expect("in order");
}

#[test]
fn stored_groups_open_beyond_the_limit_and_share_the_descriptors() {
    in_its_own_process("descriptors::stored_groups");
}

#[test]
#[ignore = "lowers the limit of its process; the test above runs it in a separate process"]
fn stored_groups() {
    const GROUPS: u32 = 70;
    let temp = tempfile::tempdir().expect("a temporary directory");
    let host = start_host(temp.path());
    drop(open_groups(&host, GROUPS));
    host.shutdown().expect("in order");
    drop(host);

    limit_descriptors(200, 200);
    let host = start_host(temp.path());
    let nodes = open_groups(&host, GROUPS);
    group(&host, GROUPS).start(Echo).expect_err("it is new");
    let _taken = take_all_descriptors();
    keep_busy(&nodes);
    host.shutdown().expect("in order");
}

#[test]
fn a_group_waits_while_not_even_the_reserve_has_a_descriptor() {
    in_its_own_process("descriptors::none_at_all");
}

#[test]
#[ignore = "lowers the limit of its process; the test above runs it in a separate process"]
fn none_at_all() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let path = temp.path().join("log.txt");
    let file = File::create(&path).expect("created");
    tracing_subscriber::fmt().with_writer(file).init();
    let mut log = File::open(path).expect("opened");
    let host = start_host(&temp.path().join("data"));
    let nodes = open_groups(&host, 2);
    // Every open fails, as when the whole system has run out.
    limit_descriptors(3, 200);
    std::thread::scope(|scope| {
        scope.spawn(|| keep_busy(&nodes));
        let mut text = String::new();
        until("a group waits", || {
            io::Read::read_to_string(&mut log, &mut text).expect("read");
            text.contains("file not opened")
        });
        limit_descriptors(200, 200);
    });
    host.shutdown().expect("in order");
}
