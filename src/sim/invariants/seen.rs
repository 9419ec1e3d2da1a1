//! The state that the checks of Raft's invariants keep about a node (`raft.rs`).

use crate::sim::invariants::leadership::LogCopy;
use crate::sim::invariants::logs::LogModel;
use crate::status::Role;
use crate::types::NodeId;

/// A node at its last check. This state belongs to the node's directory, and outlasts a process.
#[derive(Clone, Debug)]
pub(crate) struct SeenNode {
    /// The node's place in the simulation, from 0. Violations count from 1.
    pub(super) host: usize,
    pub(super) id: NodeId,
    pub(crate) log: LogModel,
    /// The log's end and `durable_write` when `log` was last read.
    pub(super) version: (u64, u64),
    pub(super) durable: u64,
    pub(super) committed: u64,
    /// Role and term.
    pub(crate) role: (Role, u64),
    /// A new leader whose log is not checked yet.
    pub(super) unchecked_leader: Option<Election>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Election {
    pub(super) term: u64,
    /// The first index of the term.
    pub(super) start: u64,
    /// The commit index of the earlier leaders.
    pub(super) committed: u64,
}

impl Default for SeenNode {
    fn default() -> Self {
        Self {
            host: 0,
            id: NodeId::NONE,
            log: LogModel::default(),
            version: (0, 0),
            durable: 0,
            committed: 0,
            role: (Role::Follower, 0),
            unchecked_leader: None,
        }
    }
}

impl SeenNode {
    /// A process has started with the node's directory.
    pub(crate) fn begin_process(&mut self, host: usize, id: NodeId) {
        self.end_process();
        self.host = host;
        self.id = id;
        self.committed = 0;
    }

    pub(crate) fn end_process(&mut self) {
        self.role = (Role::Follower, 0);
        self.unchecked_leader = None;
    }

    /// The node's log as it counts towards a commit.
    pub(crate) fn copy(&self) -> LogCopy<'_> {
        LogCopy {
            id: self.id,
            model: &self.log,
            durable: self.durable,
        }
    }
}
