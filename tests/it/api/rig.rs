//! The *rig*: a cluster of real nodes, with threads, files and sockets. It owns all that a test
//! starts, and ends it in order when it is dropped.
//!
//! A method names a node by its `id`, or by its position `at` in [`Rig::nodes`]. As long as no node
//! was taken out of the rig, the node with the id 1 is at the position 0, and so on. A *list* is a
//! text of ids, such as `"1 2 3"`.
//!
//! | start | gives |
//! |---|---|
//! | [`Rig::three`] | three running nodes with a leader |
//! | [`Rig::named`] | no node yet, for nodes that join and leave |
//! | `Rig::three_hosts` in `hosts.rs` | three hosts without a group |
//! | `Rig::serving` in `clients/mod.rs` | nodes with a port for clients |
//!
//! Steps that only one subject needs are in an `impl Rig` beside the tests of that subject.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ringraft::error::ChangeError;
use ringraft::status::{Role, Status};
use ringraft::{Builder, Host, Member, Node, NodeId, Server, StateMachine};
use test_support::processes::Processes;
use test_support::proxy::Proxy;

use super::harness::{Places, small};
use super::{Journal, Machine, answer};
use crate::{until, until_some};

/// The nodes up to this id have an address from the beginning.
const LAST_ID: u32 = 5;

type Tuning = Box<dyn Fn(Builder) -> Builder + Send + Sync>;

/// The fields are dropped from top to bottom, so the directories and the ports outlive their users.
pub(crate) struct Rig {
    /// The open port for clients of each node or host, if the test serves clients.
    pub(super) servers: Vec<Server>,
    /// The address of each port for clients, also while that port is closed.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The started nodes, ordered by id. A node that the test ends by its handle stays here.
    pub(super) nodes: Vec<Node>,
    /// The journal of the state machine of each node in `nodes`.
    pub(super) journals: Vec<Journal>,
    /// The id of each node in `nodes`.
    ids: Vec<u32>,
    /// The hosts, if the test opens groups on hosts instead of starting nodes.
    pub(super) hosts: Vec<Host>,
    /// The nodes that run as programs.
    pub(crate) processes: Processes,
    /// The proxy through which the peers reach each node, if the test disturbs the network.
    pub(super) peer_proxies: Vec<Proxy>,
    /// The proxy in front of each port for clients, likewise.
    pub(super) client_proxies: Vec<Proxy>,
    /// The address at which each node listens for its peers, also after a restart.
    pub(crate) addrs: BTreeMap<u32, String>,
    /// The data directories that are not in the directory of `places`.
    pub(super) other_dirs: BTreeMap<u32, PathBuf>,
    /// The name of the cluster that [`start`](Self::start) gives to a node without a directory.
    pub(super) cluster_name: &'static str,
    tunings: Vec<Tuning>,
    pub(super) places: Places,
}

/// # Rigs to begin with
impl Rig {
    /// Addresses and directories. No node runs.
    pub(crate) fn new() -> Self {
        let places = Places::new();
        let addr = |member: &Member| (member.id.0, member.addr.clone());
        let mut rig = Self {
            servers: Vec::new(),
            addresses: Vec::new(),
            nodes: Vec::new(),
            journals: Vec::new(),
            ids: Vec::new(),
            hosts: Vec::new(),
            processes: Processes::new(),
            peer_proxies: Vec::new(),
            client_proxies: Vec::new(),
            addrs: places.members.iter().map(addr).collect(),
            other_dirs: BTreeMap::new(),
            cluster_name: "",
            tunings: Vec::new(),
            places,
        };
        (4..=LAST_ID).for_each(|id| rig.new_address(id));
        rig
    }

    /// No node runs. The cluster has a name, so that a node can start without a list and be added.
    pub(super) fn named() -> Self {
        let mut rig = Self::new();
        rig.cluster_name = "members";
        rig.tune(|it| it.heartbeat(Duration::from_millis(50)));
        rig.set_election_timeout(Duration::from_millis(500));
        rig
    }

    /// Three running nodes that agree on a leader.
    pub(super) fn three(change: impl Fn(Builder) -> Builder) -> Self {
        Self::three_with(Machine::new, change)
    }

    /// Like [`three`](Self::three), with any state machine.
    pub(super) fn three_with<M: StateMachine>(
        machine: impl Fn(&Journal) -> M,
        change: impl Fn(Builder) -> Builder,
    ) -> Self {
        let mut rig = Self::new();
        rig.start_initial_members(&machine, &change);
        rig.until_leader(&[0, 1, 2]);
        rig
    }
}

/// # Addresses, directories and options
impl Rig {
    pub(crate) fn addr(&self, id: u32) -> String {
        self.addrs[&id].clone()
    }

    /// An address on loopback that nothing else uses.
    pub(crate) fn free_address(&mut self) -> SocketAddr {
        ([127, 0, 0, 1], self.places.ports.next()).into()
    }

    /// Gives a node another address from its next start on.
    pub(super) fn new_address(&mut self, id: u32) {
        let addr = self.free_address().to_string();
        self.addrs.insert(id, addr);
    }

    /// The data directory of a node or a host.
    pub(crate) fn path(&self, id: u32) -> PathBuf {
        let other = self.other_dirs.get(&id).cloned();
        other.unwrap_or_else(|| self.places.path(id))
    }

    /// The path of a file or a folder beside the data directories.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.places.dir.path().join(name)
    }

    /// The voters of a list, at their present addresses.
    pub(crate) fn list(&self, list: &str) -> Vec<Member> {
        let voter = |id| Member::voter(NodeId(id), self.addr(id));
        ids(list).map(voter).collect()
    }

    /// Adds options for the later starts. They override the options of earlier calls.
    pub(super) fn tune(&mut self, tuning: impl Fn(Builder) -> Builder + Send + Sync + 'static) {
        self.tunings.push(Box::new(tuning));
    }

    /// Takes back the last call of [`tune`](Self::tune).
    pub(super) fn untune(&mut self) {
        assert!(self.tunings.pop().is_some(), "the rig is not tuned");
    }

    /// Tunes the election timeout. A request may take at least as long as an election.
    pub(super) fn set_election_timeout(&mut self, timeout: Duration) {
        self.tune(move |it| {
            it.election_timeout(timeout)
                .proposal_timeout(timeout.max(Duration::from_secs(10)))
        });
    }

    /// Applies the options of [`tune`](Self::tune).
    pub(super) fn tuned(&self, builder: Builder) -> Builder {
        self.tunings.iter().fold(builder, |it, tuning| tuning(it))
    }
}

/// # Starts and stops
impl Rig {
    /// Starts each of the members in `places`.
    pub(super) fn start_initial_members<M: StateMachine>(
        &mut self,
        machine: &dyn Fn(&Journal) -> M,
        change: &dyn Fn(Builder) -> Builder,
    ) {
        for at in 0..self.places.members.len() {
            let journal = Journal::default();
            let started = change(self.places.initial_member(at)).start(machine(&journal));
            self.insert(at as u32 + 1, started.expect("the node starts"), journal);
        }
    }

    /// Starts a node with this list of members, or restarts it. With an empty list, a new node
    /// waits to be added.
    pub(super) fn start(&mut self, id: u32, list: &str) {
        let path = self.path(id);
        // A directory records the cluster.
        let name = if path.exists() { "" } else { self.cluster_name };
        let mut builder = Node::builder(NodeId(id), path, self.list(list)).cluster(name);
        if ids(list).all(|listed| listed != id) {
            builder = builder.addr(self.addr(id));
        }
        self.start_with(id, builder);
    }

    /// Starts or restarts these nodes in turn.
    pub(super) fn start_all(&mut self, nodes: &str, list: &str) {
        ids(nodes).for_each(|id| self.start(id, list));
    }

    /// Starts or restarts a node, with small limits and the options of [`tune`](Self::tune).
    pub(super) fn start_with(&mut self, id: u32, builder: Builder) {
        self.stop(id);
        self.start_exactly(id, self.tuned(small(builder)));
    }

    /// Starts a node with no other options than those of the builder.
    pub(crate) fn start_exactly(&mut self, id: u32, builder: Builder) {
        let journal = Journal::default();
        let started = builder.start(Machine::new(&journal));
        self.insert(id, started.expect("the node starts"), journal);
    }

    /// Takes in a node that the test has started. It replaces an earlier node with this id.
    pub(super) fn insert(&mut self, id: u32, node: Node, journal: Journal) {
        if self.has(id) {
            self.take(id);
        }
        let at = self.ids.partition_point(|other| *other < id);
        self.ids.insert(at, id);
        self.nodes.insert(at, node);
        self.journals.insert(at, journal);
    }

    /// Takes a node out of the rig, and leaves it running.
    pub(super) fn take(&mut self, id: u32) -> Node {
        let at = self.position(id);
        self.ids.remove(at);
        self.journals.remove(at);
        self.nodes.remove(at)
    }

    /// Shuts a node down and takes it out, if the rig has it.
    pub(super) fn stop(&mut self, id: u32) {
        if self.has(id) {
            self.take(id).shutdown().expect("an orderly shutdown");
        }
    }

    /// Ends a node at once, and takes it out.
    pub(super) fn kill(&mut self, id: u32) {
        self.take(id).abort();
    }

    /// Stops a node, and removes its directory.
    pub(super) fn wipe(&mut self, id: u32) {
        self.stop(id);
        std::fs::remove_dir_all(self.path(id)).expect("it is removed");
    }
}

/// # The nodes and their leader
impl Rig {
    /// Whether this node was started, and has not been taken out.
    pub(super) fn has(&self, id: u32) -> bool {
        self.ids.contains(&id)
    }

    fn position(&self, id: u32) -> usize {
        let at = self.ids.binary_search(&id);
        at.unwrap_or_else(|_| panic!("node {id} does not run"))
    }

    pub(crate) fn node(&self, id: u32) -> &Node {
        &self.nodes[self.position(id)]
    }

    pub(super) fn journal(&self, id: u32) -> &Journal {
        &self.journals[self.position(id)]
    }

    pub(super) fn status(&self, id: u32) -> Status {
        self.node(id).status()
    }

    /// Waits until a node leads. The other nodes may not know of that yet.
    pub(super) fn leader(&self) -> &Node {
        let leads = |node: &&Node| node.status().role == Role::Leader;
        until_some("a leader", || self.nodes.iter().find(leads))
    }

    pub(super) fn leader_id(&self) -> u32 {
        self.leader().status().id.0
    }

    /// Waits until the nodes at these positions agree on a leader among them, and returns the
    /// position of the leader.
    pub(super) fn until_leader(&self, among: &[usize]) -> usize {
        until_some("a leader on which all agree", || {
            let leader = self.nodes[among[0]].status().leader?;
            let at = self.ids.binary_search(&leader.0).ok()?;
            let agreed = among
                .iter()
                .all(|&at| self.nodes[at].status().leader == Some(leader));
            let leads = among.contains(&at) && self.nodes[at].status().role == Role::Leader;
            (agreed && leads).then_some(at)
        })
    }

    /// The position of the node after the leader at this position.
    pub(super) fn follower_of(&self, leader: usize) -> usize {
        (leader + 1) % self.nodes.len()
    }
}

/// # Changes of the members
impl Rig {
    /// Edits the list of members on the leader, until that has succeeded.
    pub(super) fn edit_members(&self, edit: impl Fn(&mut Vec<Member>)) {
        until("the members are changed", || self.try_edit_members(&edit));
    }

    fn try_edit_members(&self, edit: &dyn Fn(&mut Vec<Member>)) -> bool {
        let leader = self.leader();
        let mut members = leader.members();
        let before = members.list.clone();
        edit(&mut members.list);
        if members.list == before && !members.changing {
            return true; // An earlier attempt, whose outcome was unknown, has made the change.
        }
        match leader.change_members(&members.list, members.index) {
            Ok(pending) => match answer(pending) {
                Ok(_) => true,
                Err(ChangeError::Invalid(problem)) => panic!("{problem}"),
                Err(_) => false,
            },
            Err(ChangeError::Busy | ChangeError::Stopped) => false,
            Err(error) => panic!("{error}"),
        }
    }

    /// Adds a node as a learner, and then makes it a voter.
    pub(super) fn add(&self, id: u32) {
        let learner = Member::learner(NodeId(id), self.addr(id));
        self.edit_members(|list| {
            if !list.iter().any(|member| member.id == learner.id) {
                list.push(learner.clone());
            }
        });
        self.edit_members(|list| {
            for member in list.iter_mut().filter(|member| member.id == learner.id) {
                member.votes = true;
            }
        });
    }

    pub(super) fn remove(&self, id: u32) {
        self.edit_members(|list| list.retain(|member| member.id != NodeId(id)));
    }

    /// Waits until these are the members, for each of them, and all have applied the same.
    pub(super) fn until_agreed(&self, ids: &[u32]) {
        self.until_agreed_of(ids, ids);
    }

    /// Waits until the nodes `ids` know these members, and have applied the same.
    pub(super) fn until_agreed_of(&self, ids: &[u32], members: &[u32]) {
        let expected: Vec<NodeId> = members.iter().copied().map(NodeId).collect();
        until(format!("{ids:?} are the members"), || {
            let committed = ids.iter().map(|id| self.status(*id).committed);
            let last = committed.max().unwrap_or(0);
            ids.iter().all(|id| {
                let status = self.status(*id);
                let members = status.members;
                let known: Vec<NodeId> = members.list.iter().map(|member| member.id).collect();
                known == expected && !members.changing && status.applied >= last
            })
        });
    }
}

/// The ids of a list.
pub(super) fn ids(list: &str) -> impl Iterator<Item = u32> {
    list.split_whitespace().map(|id| id.parse().expect("an id"))
}
