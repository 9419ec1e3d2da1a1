//! A durable cluster in one process, with real sockets on loopback, real files and flushes; and a
//! load generator.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringraft::session::{MAX_WINDOW, SessionLimits, Sessions};
use ringraft::{
    Driver, Flush, GroupConfig, Host, HostConfig, IdleStrategy, Member, Node, NodeId, Role, Threads,
};

mod count;
mod load;

use count::Count;
pub use load::Load;

/// The configuration of a cluster.
#[derive(Clone, Debug)]
pub struct Shape {
    pub nodes: u32,
    /// Several groups have the limits of `GroupConfig::one_of_many`, but for `max_pending`.
    pub groups: u32,
    pub threads: Threads,
    /// In place of `threads`: one thread for each node polls its `Driver`. The first node leads.
    pub driven: bool,
    pub idle: IdleStrategy,
    pub flush: Flush,
    pub segment_bytes: u64,
    pub max_pending: usize,
    /// Log bytes between snapshots, after which segments are reused.
    pub snapshot_every_bytes: u64,
    /// Wraps the state machine in sessions, and lets the load use one.
    pub sessions: bool,
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            nodes: 3,
            groups: 1,
            threads: Threads::Auto,
            driven: false,
            idle: IdleStrategy::Park {
                grace: Duration::from_micros(50),
            },
            flush: Flush::Auto,
            segment_bytes: 64 << 20,
            max_pending: 16 << 10,
            snapshot_every_bytes: 256 << 20,
            sessions: false,
        }
    }
}

impl Shape {
    fn host(&self, dir: &Path, member: &Member) -> HostConfig {
        let dir = dir.join(format!("node-{}", member.id));
        let mut config = HostConfig::new(member.id, dir, &member.addr);
        config.cluster = "load".into();
        config.threads = self.threads.clone();
        config.idle = self.idle;
        config.flush = self.flush;
        config
    }

    fn open(&self, host: &Host, id: u32, members: &[Member]) -> Node {
        let mut config = GroupConfig::one_of_many(id, members.to_vec());
        if self.groups == 1 {
            config = GroupConfig::new(id, members.to_vec());
            config.election_timeout = Duration::from_millis(500);
            config.segment_bytes = self.segment_bytes;
            config.snapshot_every_bytes = Some(self.snapshot_every_bytes);
        }
        config.max_pending = self.max_pending;
        let node = if self.sessions {
            let limits = SessionLimits::default().with_window(MAX_WINDOW);
            host.open(config, Sessions::new(Count::default(), limits))
        } else {
            host.open(config, Count::default())
        };
        node.expect("the group opens")
    }
}

/// A cluster in this process.
#[derive(Debug)]
pub struct Cluster {
    /// The members of the first group.
    pub nodes: Vec<Node>,
    /// Those of each group.
    groups: Vec<Vec<Node>>,
    hosts: Vec<Host>,
    /// The threads that poll driven hosts.
    polling: Vec<Polling>,
}

impl Cluster {
    /// Starts a new cluster below `dir` and waits until each group has a leader.
    pub fn start(dir: &Path, shape: &Shape) -> Self {
        let (mut members, mut hosts, mut polling) = (Vec::new(), Vec::new(), Vec::new());
        for id in (1..=shape.nodes).map(NodeId) {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            let member = Member::voter(id, listener.local_addr().expect("bound").to_string());
            let config = shape.host(dir, &member);
            let host = match shape.driven {
                false => Host::start_on(listener, config),
                true => Host::start_driven_on(listener, config).map(|(host, driver)| {
                    polling.push(Polling::start(id, driver));
                    host
                }),
            };
            hosts.push(host.expect("the host starts"));
            members.push(member);
        }
        let open = |id| {
            hosts
                .iter()
                .map(|host| shape.open(host, id, &members))
                .collect()
        };
        let groups: Vec<Vec<Node>> = (0..shape.groups).map(open).collect();
        for group in &groups {
            let first = shape.driven.then_some(NodeId(1));
            leader_of(group, first);
        }
        Self {
            nodes: groups[0].clone(),
            groups,
            hosts,
            polling,
        }
    }

    /// The leader of the first group. Waits until there is one.
    pub fn leader(&self) -> &Node {
        leader_of(&self.nodes, None)
    }

    /// A load on the leaders, with `inflight` commands for all groups together. If the cluster is driven, the load takes over the
    /// thread of the first node, which ends with it.
    pub fn load(&mut self, payload: usize, inflight: usize) -> Load {
        let leaders = self.groups.iter().map(|group| leader_of(group, None));
        let mut load = Load::on_groups(leaders, payload, inflight / self.groups.len());
        if !self.polling.is_empty() {
            load.drive(self.polling.remove(0).recall());
        }
        load
    }

    pub fn shutdown(self) {
        for host in &self.hosts {
            host.shutdown().expect("the node leaves in order");
        }
        for polling in self.polling {
            polling.recall();
        }
    }
}

/// Waits until a group has a leader. If `wanted` names a node, until that one leads.
fn leader_of(group: &[Node], wanted: Option<NodeId>) -> &Node {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        if let Some(node) = group.iter().find(|node| node.status().role == Role::Leader) {
            if wanted.is_none_or(|id| id == node.status().id) {
                return node;
            }
            // A transfer that fails is tried again.
            let _ = node.transfer_leadership(wanted).and_then(|it| it.wait());
        }
        assert!(Instant::now() < deadline, "no leader within 60 s");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// A thread that polls a driver.
#[derive(Debug)]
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
