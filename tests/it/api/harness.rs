//! The parts from which tests start nodes in this process. `rig.rs` builds a cluster of them.
//!
//! | start | gives |
//! |---|---|
//! | [`alone`] | one running node that leads |
//! | [`Places`] | addresses and directories, for a test that keeps the handles of its nodes itself |

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringraft::error::StartError;
use ringraft::options::{HasGroup, Threads};
use ringraft::status::Role;
use ringraft::{Builder, Member, Node, NodeId, StateMachine};
use tempfile::TempDir;
use test_support::ports::Ports;

use super::{Journal, MAX_ENTRY, Machine, answer};
use crate::until;

pub(super) fn small(builder: Builder) -> Builder {
    small_group(builder).connection_timeout(Duration::from_millis(900))
}

pub(super) fn small_group<T: HasGroup>(builder: Builder<T>) -> Builder<T> {
    builder
        .election_timeout(Duration::from_millis(300))
        .segment_bytes(1 << 20)
        .max_entry_bytes(MAX_ENTRY)
        .max_pending(1024)
        .propose_ring(1024)
}

/// Short time limits.
pub(super) fn hasty(builder: Builder) -> Builder {
    builder
        .election_timeout(Duration::from_millis(300))
        .proposal_timeout(Duration::from_millis(600))
}

pub(super) const PLANS: [Threads; 3] = [
    Threads::Shared,
    Threads::SeparateApply,
    Threads::PerStage { cores: Vec::new() },
];

/// Listens on a free port, and returns the address too. A test that needs its address again
/// takes [`Places`]: a child that another test has forked can keep this socket listening.
pub(super) fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let addr = listener.local_addr().expect("it is bound").to_string();
    (listener, addr)
}

/// The builder of a node without peers, on a free port.
pub(super) fn sole_member(dir: &Path) -> Builder {
    let (listener, addr) = listen();
    let members = vec![Member::voter(NodeId(1), addr)];
    small(Node::builder(NodeId(1), dir, members)).listener(listener)
}

pub(super) fn start_alone(
    dir: &Path,
    change: impl FnOnce(Builder) -> Builder,
) -> Result<(Node, Journal), StartError> {
    let journal = Journal::default();
    let machine = Machine::new(&journal);
    Ok((change(sole_member(dir)).start(machine)?, journal))
}

/// A node without peers that leads.
pub(super) fn alone(dir: &Path, change: impl FnOnce(Builder) -> Builder) -> (Node, Journal) {
    let (node, journal) = start_alone(dir, change).expect("the node starts");
    until("the only node leads", || node.status().role == Role::Leader);
    (node, journal)
}

/// Three free ports, and the members that are reached there.
pub(super) fn three_members() -> (Vec<TcpListener>, Vec<Member>) {
    let bind = |id| {
        let (listener, addr) = listen();
        (listener, Member::voter(NodeId(id), addr))
    };
    (1..=3).map(bind).unzip()
}

/// Transfers the leadership until all nodes follow node `id`.
pub(super) fn lead(nodes: &[Node], id: u32) {
    until("the chosen node leads", || {
        let leads = |node: &&Node| node.status().role == Role::Leader;
        if let Some(other) = nodes
            .iter()
            .find(leads)
            .filter(|node| node.status().id.0 != id)
        {
            drop(other.transfer_leadership(Some(NodeId(id))).map(answer));
        }
        nodes.iter().all(|node| node.leader() == Some(NodeId(id)))
    });
}

/// Three members that a test starts and stops one by one, with any state machine.
pub(super) struct Places {
    pub(super) dir: TempDir,
    pub(super) members: Vec<Member>,
    pub(super) ports: Ports,
}

impl Places {
    pub(super) fn new() -> Self {
        let mut ports = Ports::claim();
        let member = |id| Member::voter(NodeId(id), format!("127.0.0.1:{}", ports.next()));
        Self {
            dir: tempfile::tempdir().expect("a temporary directory"),
            members: (1..=3).map(member).collect(),
            ports,
        }
    }

    pub(super) fn path(&self, id: u32) -> PathBuf {
        self.dir.path().join(format!("node-{id}"))
    }

    pub(super) fn data_dir(&self, at: usize) -> PathBuf {
        self.path(self.members[at].id.0)
    }

    /// The builder of the initial member `members[at]`.
    pub(super) fn initial_member(&self, at: usize) -> Builder {
        placed(&self.members[at], &self.data_dir(at), &self.members)
    }

    /// The builder of the first member, which bootstraps a group alone.
    pub(super) fn sole_initial_member(&self) -> Builder {
        placed(&self.members[0], &self.data_dir(0), &self.members[..1])
    }

    pub(super) fn start(&self, at: usize, machine: impl StateMachine) -> Node {
        self.initial_member(at)
            .start(machine)
            .expect("the node starts")
    }

    /// The builder of an initial member with a short log.
    pub(super) fn builder(&self, id: u32) -> Builder {
        self.builder_with(id, self.members.clone())
    }

    /// The builder of the learner that this leader has added.
    pub(super) fn learner(&self, leader: &Node) -> Builder {
        let learner = leader.members().list.into_iter().find(|it| !it.votes);
        let Member { id, addr, .. } = learner.expect("a learner was added");
        self.builder_with(id.0, Vec::new()).addr(addr)
    }

    fn builder_with(&self, id: u32, members: Vec<Member>) -> Builder {
        Node::builder(NodeId(id), self.path(id), members)
            .cluster("places")
            .connection_timeout(Duration::from_millis(900))
            .max_pending(1024)
            .propose_ring(1024)
            .trailing_entries(0)
            .max_entry_bytes(8 << 10)
            .segment_bytes(64 << 10)
    }

    /// Removes the data directory.
    pub(super) fn wipe(&self, at: usize) {
        std::fs::remove_dir_all(self.data_dir(at)).expect("it is removed");
    }

    /// Copies the data directory of a node that is stopped.
    pub(super) fn copy(&self, at: usize) {
        copy_dir(&self.data_dir(at), &self.dir.path().join("copy"));
    }

    /// Replaces the data directory by that copy.
    pub(super) fn roll_back(&self, at: usize) {
        self.wipe(at);
        copy_dir(&self.dir.path().join("copy"), &self.data_dir(at));
    }
}

/// The builder of a member of [`Places`], with any directory and list.
pub(super) fn placed(own: &Member, dir: &Path, list: &[Member]) -> Builder {
    small(Node::builder(own.id, dir, list.to_vec()))
        .addr(&own.addr)
        .cluster("places")
        // Long, so that a slow machine with many tests does not cause elections.
        .election_timeout(Duration::from_secs(1))
}

pub(super) fn copy_dir(from: &Path, to: &Path) {
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .args([from, to])
        .status();
    assert!(copied.expect("cp runs").success());
}
