//! Three nodes lose their leader, in each thread layout.

use std::io;
use std::time::Duration;

use tempfile::TempDir;
use test_support::ports::Ports;
use test_support::wait::{until, until_some};

use crate::config::host::Threads;
use crate::node::{Consistency, Node};
use crate::state_machine::{Batch, StateMachine};
use crate::types::{Member, NodeId};

pub(super) const LAYOUTS: [Threads; 3] = [
    Threads::Shared,
    Threads::SeparateApply,
    Threads::PerStage { cores: Vec::new() },
];

/// Keeps the bytes of all commands. It fails at `fatal`, which ends its node without a hand-over.
struct Recorder {
    bytes: Vec<u8>,
    fatal: Option<u8>,
}

impl StateMachine for Recorder {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            if self.fatal == entry.command.first().copied() {
                return Err(io::Error::other("the test ends this node"));
            }
            self.bytes.extend_from_slice(entry.command);
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.bytes);
    }
}

struct Cluster {
    dir: TempDir,
    members: Vec<Member>,
    threads: Threads,
    election_timeout: Duration,
    _ports: Ports,
}

impl Cluster {
    fn start(&self, id: u8, fatal: Option<u8>) -> Node {
        let (dir, bytes) = (self.dir.path().join(id.to_string()), Vec::new());
        Node::builder(NodeId(id.into()), dir, self.members.clone())
            .found_with_all(false)
            .threads(self.threads.clone())
            .election_timeout(self.election_timeout)
            .segment_bytes(1 << 20)
            .max_entry_bytes(1 << 10)
            .start(Recorder { bytes, fatal })
            .expect("the node starts")
    }
}

/// Runs a test with each layout, side by side.
fn with_each_layout(election_timeout: Duration, test: fn(&Cluster)) {
    std::thread::scope(|scope| {
        for threads in LAYOUTS {
            let thread = std::thread::Builder::new().name(format!("{threads:?}"));
            let mut ports = Ports::claim();
            let member = |id| Member::voter(NodeId(id), format!("127.0.0.1:{}", ports.next()));
            let cluster = Cluster {
                dir: TempDir::new().expect("a temporary directory"),
                members: (1..=3).map(member).collect(),
                threads,
                election_timeout,
                _ports: ports,
            };
            let spawned = thread.spawn_scoped(scope, move || test(&cluster));
            spawned.expect("a thread");
        }
    });
}

/// A retry may apply the command again, which [`read`] hides.
fn commit(node: &Node, command: u8) {
    until("a command is committed", || {
        node.propose(&[command]).and_then(|it| it.wait()).is_ok()
    });
}

fn read(node: &Node) -> Vec<u8> {
    let read = || node.read(b"", Consistency::Linearizable).ok()?.wait().ok();
    let mut bytes = until_some("a read is answered", read).bytes;
    bytes.dedup();
    bytes
}

fn take_leader(nodes: &mut Vec<Node>) -> Node {
    let leads = |node: &Node| node.leader() == Some(node.status().id);
    let at = until_some("a node leads", || nodes.iter().position(leads));
    nodes.remove(at)
}

#[test]
fn acknowledged_commands_survive_the_failure_of_the_leader() {
    with_each_layout(Duration::from_secs(1), |cluster| {
        let mut nodes: Vec<_> = (1..=3).map(|id| cluster.start(id, Some(id))).collect();
        nodes
            .iter()
            .zip(*b"abc")
            .for_each(|(node, it)| commit(node, it));
        let leader = take_leader(&mut nodes);
        let id = leader.status().id.0 as u8;
        commit(&nodes[0], id);
        until("the leader has failed", || leader.status().error.is_some());
        leader.shutdown().expect_err("it reports its fault");

        commit(&nodes[1], b'd');
        nodes.push(cluster.start(id, None));
        for node in &nodes {
            assert_eq!(read(node), [b'a', b'b', b'c', id, b'd']);
        }
    });
}

/// The successor can give the late founder its vote only after a commit in its own term, for which
/// it needs the old leader.
#[test]
fn a_leader_that_shuts_down_stays_until_its_successor_has_committed() {
    // The late founder has to start within this time, before the successor steps down.
    with_each_layout(Duration::from_secs(4), |cluster| {
        let mut nodes = vec![cluster.start(1, None), cluster.start(2, None)];
        nodes.iter().for_each(|node| commit(node, b'a'));
        let leader = take_leader(&mut nodes);
        let before = leader.status().last;
        leader.shutdown().expect("it stops in order");
        assert!(before < leader.status().committed);

        let late = cluster.start(3, None);
        commit(&late, b'b');
        assert_eq!(read(&nodes[0]), b"ab");
    });
}
