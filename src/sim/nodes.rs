//! The simulated nodes of all groups, indexed by group and host.

use std::fmt;
use std::ops::{Index, IndexMut};

use crate::flow::network::Network;
use crate::flow::network::multiplexer::OpenGroups;
use crate::sim::node::SimNode;
use crate::types::NodeId;

/// A node: the member of a group on a host. Groups and hosts count from 0; ids count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replica {
    pub(crate) group: usize,
    pub(crate) host: usize,
}

impl Replica {
    /// The node with this id.
    pub(crate) fn of(group: usize, id: NodeId) -> Self {
        let host = id.0 as usize - 1;
        Self { group, host }
    }

    /// The id of its host, which all nodes on it have.
    pub(crate) fn id(self) -> NodeId {
        NodeId(self.host as u32 + 1)
    }

    /// The number of its group on the threads of its host.
    pub(crate) fn number(self) -> usize {
        self.group + 1
    }
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{} g{}", self.id(), self.number())
    }
}

/// Every host has a node of every group.
pub(crate) struct Nodes {
    groups: usize,
    /// Ordered by host, then by group.
    nodes: Vec<SimNode>,
}

impl Nodes {
    /// `nodes` is ordered by host, then by group.
    pub(crate) fn new(groups: usize, nodes: Vec<SimNode>) -> Self {
        assert_eq!(nodes.len() % groups, 0, "a node of each group on each host");
        Self { groups, nodes }
    }

    /// The nodes of a group, ordered by host.
    pub(crate) fn of_group(&self, group: usize) -> impl ExactSizeIterator<Item = &SimNode> {
        self.nodes.iter().skip(group).step_by(self.groups)
    }

    /// The nodes on a host, ordered by group.
    pub(crate) fn on_host(&self, host: usize) -> &[SimNode] {
        &self.nodes[host * self.groups..][..self.groups]
    }

    /// The replicas on a host.
    pub(crate) fn replicas(&self, host: usize) -> impl Iterator<Item = Replica> + use<> {
        (0..self.groups).map(move |group| Replica { group, host })
    }
}

impl Index<Replica> for Nodes {
    type Output = SimNode;

    fn index(&self, at: Replica) -> &SimNode {
        &self.nodes[at.host * self.groups + at.group]
    }
}

impl IndexMut<Replica> for Nodes {
    fn index_mut(&mut self, at: Replica) -> &mut SimNode {
        &mut self.nodes[at.host * self.groups + at.group]
    }
}

/// The running nodes of a host, as its connections see them.
pub(crate) struct NodesOfHost<'a> {
    pub(crate) nodes: &'a mut Nodes,
    pub(crate) host: usize,
    /// Bits of the groups that have received something.
    pub(crate) received: u64,
}

impl NodesOfHost<'_> {
    /// Operations of all their disks so far.
    pub(crate) fn disk_steps(&self) -> u64 {
        let nodes = self.nodes.on_host(self.host).iter();
        nodes.map(|node| node.disk.steps()).sum()
    }

    fn replica(&self, group: u32) -> Option<Replica> {
        let mut replicas = self.nodes.replicas(self.host);
        replicas.find(|&at| self.nodes[at].config.group.id == group)
    }
}

impl OpenGroups for NodesOfHost<'_> {
    fn ids(&self) -> Vec<u32> {
        let nodes = self.nodes.on_host(self.host).iter();
        let running = nodes.filter(|node| node.process.is_some());
        running.map(|node| node.config.group.id).collect()
    }

    fn with<T>(&mut self, group: u32, run: impl FnOnce(&mut Network) -> T) -> Option<T> {
        let at = self.replica(group)?;
        let process = self.nodes[at].process.as_mut()?;
        Some(run(&mut process.stages.network))
    }

    fn poll_next(&mut self, group: u32) {
        let at = self.replica(group).expect("it has received something");
        self.received |= 1 << at.group;
    }
}
