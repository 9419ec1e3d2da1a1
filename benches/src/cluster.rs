//! A durable cluster in this process, with real files and with sockets on loopback. Each node is a
//! host with a member of every group, and can be stopped and started by itself. Nodes are named by
//! their position, from 0. With a [`Placement`], other processes run all nodes but one.

use std::fmt::Display;
use std::net::TcpListener;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use ringraft::options::{Group, Threads};
use ringraft::{Builder, Driver, Host, Member, Node, NodeId, StateMachine};
use tempfile::TempDir;

use crate::load::{Clients, Load};
use crate::peers::{Peers, Placement};
use crate::progress::Progress;
use crate::wait::leader_of;

/// Threads that open groups: each waits for the disk most of the time.
const OPENERS: usize = 16;

type Options<T> = Box<dyn Fn(Builder<T>) -> Builder<T> + Sync>;

pub struct Cluster {
    slots: Vec<Slot>,
    host_options: Options<Host>,
    group_options: Options<Group>,
    /// The number of nodes that start with a list of each other. Later nodes wait to be added.
    pub initial_member_count: usize,
    /// Whether a thread for each node polls its `Driver`.
    pub(crate) driven: bool,
    /// The other processes, if this one runs only one of the nodes.
    pub peers: Option<Peers>,
}

/// A node, running or not.
struct Slot {
    addr: String,
    /// `None`: another process runs the node.
    listener: Option<TcpListener>,
    parent_dir: PathBuf,
    /// The cores of its stages. If there are any, it has a pinned thread for each stage.
    cores: Vec<usize>,
    host: Option<Host>,
    /// The node's member of each group.
    members: Vec<Node>,
    polling: Option<Polling>,
}

impl Cluster {
    /// Creates nodes that have addresses but are not running.
    pub fn new(dir: &Path, count: usize) -> Self {
        let on_loopback = |_| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            let addr = listener.local_addr().expect("it is bound");
            (addr.to_string(), Some(listener))
        };
        Self::with_ports(dir, (0..count).map(on_loopback).collect())
    }

    /// Like [`new`](Self::new), for a process that runs only one of the nodes.
    pub(crate) fn placed(dir: &Path, placement: &Placement) -> Result<Self, String> {
        let Placement {
            at,
            addresses,
            listen,
        } = placement;
        let listen = listen.as_ref().unwrap_or(&addresses[*at]);
        let listener = TcpListener::bind(listen).map_err(|error| {
            failed_to_start(
                *at,
                format_args!("cannot listen on {listen}: {error}. Check --id, or set --listen"),
            )
        })?;
        let mut ports = Vec::from_iter(addresses.iter().map(|addr| (addr.clone(), None)));
        ports[*at].1 = Some(listener);
        Ok(Self::with_ports(dir, ports))
    }

    fn with_ports(dir: &Path, ports: Vec<(String, Option<TcpListener>)>) -> Self {
        let count = ports.len();
        let slot = |(addr, listener)| Slot {
            addr,
            listener,
            parent_dir: dir.to_owned(),
            cores: Vec::new(),
            host: None,
            members: Vec::new(),
            polling: None,
        };
        Self {
            slots: ports.into_iter().map(slot).collect(),
            host_options: Box::new(|host| host),
            group_options: Box::new(|group| group),
            initial_member_count: count,
            driven: false,
            peers: None,
        }
    }

    /// Sets the options of every host.
    pub fn with_host(
        mut self,
        set: impl Fn(Builder<Host>) -> Builder<Host> + Sync + 'static,
    ) -> Self {
        self.host_options = Box::new(set);
        self
    }

    /// Adds options for every group.
    pub fn with_group(
        mut self,
        set: impl Fn(Builder<Group>) -> Builder<Group> + Sync + 'static,
    ) -> Self {
        let earlier = self.group_options;
        self.group_options = Box::new(move |group| set(earlier(group)));
        self
    }

    /// Shortens the segments and the log between snapshots, so that segments are reused soon.
    pub fn with_short_log(self) -> Self {
        self.with_group(|group| group.segment_bytes(16 << 20).snapshot_every_bytes(64 << 20))
    }

    pub fn node_dir(&self, at: usize) -> PathBuf {
        self.slots[at].parent_dir.join(format!("node-{}", id(at)))
    }

    /// Places the data of node `at` below another directory. The node must not have started yet.
    pub fn set_parent_dir(&mut self, at: usize, dir: &Path) {
        self.slots[at].parent_dir = dir.to_owned();
    }

    /// Gives node `at` a thread for each stage, pinned to these cores, from its next start on.
    pub(crate) fn pin(&mut self, at: usize, cores: &[usize]) {
        self.slots[at].cores = cores.to_vec();
    }

    pub fn addr(&self, at: usize) -> String {
        self.slots[at].addr.clone()
    }

    /// Starts a node with a single group.
    pub fn start(&mut self, at: usize, machine: impl StateMachine) -> Result<(), String> {
        self.start_host(at)?;
        let member = self.group(at, 0).start(machine);
        let member = member.map_err(|error| failed_to_start(at, error))?;
        self.slots[at].members.push(member);
        Ok(())
    }

    /// Starts all nodes with a single group.
    pub fn start_all<M: StateMachine>(mut self, machine: impl Fn() -> M) -> Result<Self, String> {
        (self.local().into_iter()).try_for_each(|at| self.start(at, machine()))?;
        Ok(self)
    }

    /// Starts all nodes without a group.
    pub fn start_hosts(mut self) -> Result<Self, String> {
        (self.local().into_iter()).try_for_each(|at| self.start_host(at))?;
        Ok(self)
    }

    /// Opens groups on all nodes, with the further options of `set`. Returns the members of each
    /// group.
    pub fn open<M: StateMachine>(
        &mut self,
        ids: Range<u32>,
        set: impl Fn(Builder<Group>) -> Builder<Group> + Sync,
        machine: impl Fn() -> M + Sync,
    ) -> Result<Vec<Vec<Node>>, String> {
        let local = self.local();
        let open_group = |&id: &u32| {
            let members = local
                .iter()
                .map(|&at| set(self.group(at, id)).start(machine()));
            let members: Result<Vec<Node>, _> = members.collect();
            members.map_err(|error| format!("group {id} failed to open: {error}"))
        };
        let ids: Vec<u32> = ids.collect();
        let groups: Vec<Vec<Node>> = std::thread::scope(|scope| {
            let shares = ids.chunks(ids.len().div_ceil(OPENERS));
            let threads: Vec<_> = shares
                .map(|ids| scope.spawn(|| Vec::from_iter(ids.iter().map(&open_group))))
                .collect();
            let opened = threads
                .into_iter()
                .flat_map(|it| it.join().expect("no panic"));
            opened.collect::<Result<_, _>>()
        })?;
        for (position, at) in local.into_iter().enumerate() {
            let members = groups.iter().map(|it| it[position].clone());
            self.slots[at].members.extend(members);
        }
        Ok(groups)
    }

    pub fn host(&self, at: usize) -> &Host {
        self.slots[at].host.as_ref().expect("the node is running")
    }

    /// A node's member of the first group.
    pub fn node(&self, at: usize) -> &Node {
        &self.slots[at].members[0]
    }

    /// The running members of the first group.
    pub fn all(&self) -> Vec<&Node> {
        self.members_of(0).collect()
    }

    /// The leader of the first group. Waits until there is one.
    pub fn leader(&self) -> &Node {
        leader_of(self.members_of(0))
    }

    pub fn leader_at(&self) -> usize {
        self.leader().status().id.0 as usize - 1
    }

    /// The node after the leader.
    pub fn follower(&self) -> &Node {
        self.node((self.leader_at() + 1) % self.slots.len())
    }

    /// A load with these clients on the leader of each group. In a driven cluster, the load takes
    /// over the polling of the first node, which ends with the load.
    pub fn load(&mut self, clients: Clients) -> Load {
        let groups = 0..self.slots[0].members.len();
        let mut load = Load::on_groups(groups.map(|it| leader_of(self.members_of(it))), clients);
        load.driver = self.slots[0].polling.take().map(Polling::recall);
        load
    }

    /// [`Load::run_until_flushes_are_direct`] for the nodes of all processes. Returns false if it
    /// has given up.
    pub fn run_until_flushes_are_direct(&self, load: &mut Load) -> bool {
        load.fill_journals(|| self.progress())
    }

    /// [`Load::run_until_segments_are_reused`] for the nodes of all processes.
    pub fn run_until_segments_are_reused(&self, load: &mut Load) -> Result<(), String> {
        load.fill_logs(|| self.progress())
    }

    pub fn stop(&mut self, at: usize) -> Result<(), String> {
        let slot = &mut self.slots[at];
        let stopped = slot.host.take().map_or(Ok(()), |host| host.shutdown());
        slot.members.clear();
        slot.polling.take().map(Polling::recall);
        stopped.map_err(|error| format!("node {} failed to shut down: {error}", id(at)))
    }

    pub fn shutdown(mut self) -> Result<(), String> {
        self.stop_all()
    }

    pub(crate) fn stop_all(&mut self) -> Result<(), String> {
        (0..self.slots.len()).try_for_each(|at| self.stop(at))
    }

    /// The positions of the nodes that this process runs.
    fn local(&self) -> Vec<usize> {
        let all = 0..self.slots.len();
        all.filter(|at| self.slots[*at].listener.is_some())
            .collect()
    }

    fn progress(&self) -> Vec<Progress> {
        let mut progress = Progress::of_all(&self.all());
        progress.extend(self.peers.iter().flat_map(Peers::progress));
        progress
    }

    fn start_host(&mut self, at: usize) -> Result<(), String> {
        let host = Host::builder(id(at), self.node_dir(at), self.addr(at), "benches");
        let slot = &mut self.slots[at];
        let listener = slot.listener.as_ref().expect("a local node").try_clone();
        let listener = listener.map_err(|error| failed_to_start(at, error))?;
        let mut host = (self.host_options)(host).listener(listener);
        if !slot.cores.is_empty() {
            let cores = slot.cores.clone();
            host = host.threads(Threads::PerStage { cores });
        }
        let host = if self.driven {
            host.driven().start().map(|(host, driver)| {
                slot.polling = Some(Polling::start(id(at), driver));
                host
            })
        } else {
            host.start()
        };
        let host = host.map_err(|error| failed_to_start(at, error))?;
        slot.host = Some(host);
        Ok(())
    }

    fn group(&self, at: usize, group: u32) -> Builder<Group> {
        let member = |other: usize| Member::voter(id(other), self.addr(other));
        let listed = if at < self.initial_member_count {
            self.initial_member_count
        } else {
            0
        };
        let members = (0..listed).map(member).collect();
        (self.group_options)(self.host(at).group(group, members))
    }

    fn members_of(&self, group: usize) -> impl Iterator<Item = &Node> + Clone {
        self.slots
            .iter()
            .filter_map(move |it| it.members.get(group))
    }
}

fn id(at: usize) -> NodeId {
    NodeId(at as u32 + 1)
}

fn failed_to_start(at: usize, error: impl Display) -> String {
    format!("node {} failed to start: {error}", id(at))
}

/// Creates a temporary directory in `parent`, or in that of the system.
pub fn temp_dir(parent: Option<&Path>) -> Result<TempDir, String> {
    let parent = parent.map_or_else(std::env::temp_dir, Path::to_owned);
    tempfile::tempdir_in(&parent)
        .map_err(|error| format!("cannot create a directory in {}: {error}", parent.display()))
}

/// A thread that polls a driver.
struct Polling {
    thread: JoinHandle<Driver>,
    is_recalled: Arc<AtomicBool>,
}

impl Polling {
    fn start(id: NodeId, mut driver: Driver) -> Self {
        let is_recalled = Arc::new(AtomicBool::new(false));
        let stop = is_recalled.clone();
        let poll = move || {
            while driver.is_running() && !stop.load(Ordering::Relaxed) {
                driver.wait(Duration::from_millis(100));
                driver.poll();
            }
            driver
        };
        let thread = std::thread::Builder::new().name(format!("driver-{id}"));
        let thread = thread.spawn(poll).expect("a thread");
        Self {
            thread,
            is_recalled,
        }
    }

    /// Ends the thread, and returns its driver.
    fn recall(self) -> Driver {
        self.is_recalled.store(true, Ordering::Relaxed);
        self.thread.join().expect("no panic")
    }
}
