//! A durable cluster in one process, with real sockets on loopback, real files and flushes; and a
//! load generator.

use std::net::TcpListener;
use std::path::Path;
use std::thread::Thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use ringraft::session::{Answer, MAX_WINDOW, SequenceTracker, Session, SessionLimits, Sessions};
use ringraft::{
    CompletionQueue, Config, Flush, IdleStrategy, Member, Node, NodeId, Notify, ProposeError, Role,
    Threads,
};

mod count;

use count::Count;

/// The configuration of a cluster.
#[derive(Clone, Debug)]
pub struct Shape {
    pub nodes: u32,
    pub threads: Threads,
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
            threads: Threads::Auto,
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

/// A cluster in this process.
#[derive(Debug)]
pub struct Cluster {
    pub nodes: Vec<Node>,
}

impl Cluster {
    /// Starts a new cluster below `dir` and waits until it has a leader.
    pub fn start(dir: &Path, shape: &Shape) -> Self {
        let listeners: Vec<TcpListener> = (0..shape.nodes)
            .map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port"))
            .collect();
        let members: Vec<Member> = (1..)
            .zip(&listeners)
            .map(|(id, listener)| {
                Member::voter(
                    NodeId(id),
                    listener.local_addr().expect("bound").to_string(),
                )
            })
            .collect();
        let nodes = (1..)
            .zip(listeners)
            .map(|(id, listener)| {
                let mut config =
                    Config::new(NodeId(id), dir.join(format!("node-{id}")), members.clone());
                config.group.election_timeout = Duration::from_millis(500);
                config.host.threads = shape.threads.clone();
                config.host.idle = shape.idle;
                config.host.flush = shape.flush;
                config.group.segment_bytes = shape.segment_bytes;
                config.group.max_pending = shape.max_pending;
                config.group.snapshot_every_bytes = Some(shape.snapshot_every_bytes);
                let node = if shape.sessions {
                    let limits = SessionLimits::default().with_window(MAX_WINDOW);
                    let machine = Sessions::new(Count::default(), limits);
                    Node::start_on(listener, config, machine)
                } else {
                    Node::start_on(listener, config, Count::default())
                };
                node.expect("the node starts")
            })
            .collect();
        let cluster = Self { nodes };
        cluster.leader();
        cluster
    }

    /// The leader. Waits until there is one.
    pub fn leader(&self) -> &Node {
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            if let Some(node) = self
                .nodes
                .iter()
                .find(|node| node.status().role == Role::Leader)
            {
                return node;
            }
            assert!(Instant::now() < deadline, "no leader within 30 s");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    pub fn shutdown(self) {
        for node in &self.nodes {
            node.shutdown().expect("the node leaves in order");
        }
    }
}

struct Unpark(Thread);

impl Notify for Unpark {
    fn notify(&self) {
        self.0.unpark();
    }
}

/// A closed-loop load: keeps a number of proposals in flight on one node, from one thread.
pub struct Load {
    node: Node,
    completions: CompletionQueue,
    payload: Vec<u8>,
    tracker: Option<SequenceTracker>,
    command: Vec<u8>,
    inflight: usize,
    /// Start time of each proposal, by tag.
    started_at: Vec<Instant>,
    free: Vec<u64>,
    /// Completed proposals, and their latency.
    pub done: u64,
    pub latency: Histogram<u64>,
    /// Whether proposals may fail, as when a busy machine costs the leader its office. They do not count as done. Otherwise that panics.
    pub may_fail: bool,
}

impl std::fmt::Debug for Load {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Load {{ {} done }}", self.done)
    }
}

impl Load {
    /// Creates a load, which must be used on the current thread.
    pub fn new(node: &Node, payload: usize, inflight: usize) -> Self {
        let completions = node
            .completion_queue(Unpark(std::thread::current()))
            .expect("a completion queue is free");
        Self {
            node: node.clone(),
            completions,
            payload: vec![0x5a; payload],
            tracker: None,
            command: Vec::new(),
            inflight,
            started_at: vec![Instant::now(); inflight],
            free: (0..inflight as u64).collect(),
            done: 0,
            latency: Histogram::new_with_bounds(1, 60_000_000_000, 3).expect("sound bounds"),
            may_fail: false,
        }
    }

    /// Like [`new`](Self::new), but sends the commands in a session. The cluster must have
    /// sessions.
    #[allow(dead_code)] // Not all users of this file have sessions.
    pub fn in_session(node: &Node, payload: usize, inflight: usize) -> Self {
        assert!(inflight < MAX_WINDOW as usize, "beyond any window");
        let limit = Duration::from_secs(10);
        let session = Session::open([node.clone()], limit).expect("a session is opened");
        let mut load = Self::new(node, payload, inflight);
        load.tracker = Some(session.into_tracker());
        load
    }

    /// Proposes until all commands are in flight, then processes completions. Sleeps if there are
    /// none.
    pub fn poll(&mut self) {
        let now = Instant::now();
        while let Some(tag) = self.free.pop() {
            let sequence = match &mut self.tracker {
                Some(tracker) => {
                    let sequence = tracker.allocate().expect("the window is longer");
                    self.command.clear();
                    tracker.encode(sequence, &mut self.command);
                    self.command.extend_from_slice(&self.payload);
                    sequence
                }
                None => 0,
            };
            let command = match sequence {
                0 => &self.payload,
                _ => &self.command,
            };
            let queue_tag = sequence << 24 | tag;
            match self
                .node
                .propose_to(self.completions.id(), queue_tag, command)
            {
                Ok(()) => self.started_at[tag as usize] = now,
                Err(error) if self.may_fail || matches!(error, ProposeError::Busy) => {
                    self.free.push(tag);
                    if let Some(tracker) = &mut self.tracker {
                        tracker.ack(sequence); // Rejected; it is sent again under another number.
                    }
                    break;
                }
                Err(error) => panic!("proposing: {error}"),
            }
        }
        if self.drain() == 0 {
            self.completions
                .sleep(|| std::thread::park_timeout(Duration::from_millis(100)));
        }
    }

    fn drain(&mut self) -> usize {
        let now = Instant::now();
        let Self {
            completions,
            started_at,
            free,
            done,
            latency,
            tracker,
            may_fail,
            ..
        } = self;
        completions.drain(usize::MAX, |completion| {
            let tag = completion.tag & 0xff_ffff;
            free.push(tag);
            if let Some(tracker) = tracker {
                tracker.ack(completion.tag >> 24);
            }
            if *may_fail && completion.result.is_err() {
                return;
            }
            completion.result.expect("an undisturbed cluster commits");
            if tracker.is_some() {
                let answer = Answer::decode(completion.reply);
                assert!(matches!(answer, Answer::Applied(_)), "{answer:?}");
            }
            let _ = latency.record((now - started_at[tag as usize]).as_nanos() as u64);
            *done += 1;
        })
    }

    /// Waits for the proposals in flight.
    pub fn finish(&mut self) {
        while self.free.len() < self.inflight {
            if self.drain() == 0 {
                self.completions
                    .sleep(|| std::thread::park_timeout(Duration::from_millis(100)));
            }
        }
    }
}
