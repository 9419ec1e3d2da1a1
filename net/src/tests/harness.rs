//! Test nodes that are polled in turn, a clock under the test's control, and a raw socket that
//! speaks the protocol by hand.

use std::fmt::Debug;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ringraft_session::NodeId;

use crate::frame::{Decoded, Label, decode, header};
use crate::hello::{HELLO, Hello, Refusal};
use crate::{Config, Event, Lane, Net, Reason, SendError};

pub(super) const CLUSTER: u64 = 0xC1;
/// A test that waits longer than this in real time fails.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The most that the clock advances between two polls of [`World::until`]. On a busy machine the
/// test's thread stands still for longer, and no timer of the nodes may notice that.
pub(super) const MAX_STEP: Duration = Duration::from_millis(2);

pub(super) type Body = Vec<u8>;

/// An event with owned data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Seen {
    Up(u32),
    Down(u32, Reason),
    Refused {
        peer: u32,
        by_peer: bool,
        refusal: Refusal,
    },
    Frame {
        from: u32,
        kind: u8,
        group: u32,
        head: Vec<u8>,
        body: Vec<u8>,
    },
}

pub(super) struct Node {
    pub(super) id: u32,
    pub(super) net: Net<Body>,
    pub(super) addr: SocketAddr,
    pub(super) seen: Vec<Seen>,
}

impl Node {
    pub(super) fn frames(&self) -> impl Iterator<Item = (u32, u8, &[u8])> {
        self.seen.iter().filter_map(|seen| match seen {
            Seen::Frame {
                from, kind, body, ..
            } => Some((*from, *kind, &body[..])),
            _ => None,
        })
    }

    pub(super) fn kinds_from(&self, peer: u32) -> Vec<u8> {
        self.frames()
            .filter(|(from, ..)| *from == peer)
            .map(|(_, kind, _)| kind)
            .collect()
    }

    pub(super) fn ups(&self, peer: u32) -> usize {
        self.seen
            .iter()
            .filter(|seen| **seen == Seen::Up(peer))
            .count()
    }

    pub(super) fn downs(&self, peer: u32) -> Vec<Reason> {
        self.seen
            .iter()
            .filter_map(|seen| match seen {
                Seen::Down(id, reason) if *id == peer => Some(*reason),
                _ => None,
            })
            .collect()
    }

    pub(super) fn refusals(&self, peer: u32) -> Vec<(bool, Refusal)> {
        self.seen
            .iter()
            .filter_map(|seen| match seen {
                Seen::Refused {
                    peer: id,
                    by_peer,
                    refusal,
                } if *id == peer => Some((*by_peer, *refusal)),
                _ => None,
            })
            .collect()
    }

    pub(super) fn rejected(&self) -> u64 {
        self.net.rejected().load(Ordering::Relaxed)
    }

    pub(super) fn small(&mut self, to: u32, kind: u8) -> Result<(), SendError> {
        self.net
            .send(NodeId(to), Lane::Small, kind, 0, b"small", None)
    }

    pub(super) fn bulk(&mut self, to: u32, kind: u8, bytes: usize) -> Result<(), SendError> {
        self.net.send(
            NodeId(to),
            Lane::Bulk,
            kind,
            0,
            b"bulk",
            Some(vec![kind; bytes]),
        )
    }

    pub(super) fn poll(&mut self, now: Instant, timeout: Duration) -> usize {
        let seen = &mut self.seen;
        let mut on = |event: Event<'_>| {
            seen.push(match event {
                Event::Up { peer, .. } => Seen::Up(peer.0),
                Event::Down { peer, reason } => Seen::Down(peer.0, reason),
                Event::Refused {
                    peer,
                    by_peer,
                    refusal,
                } => Seen::Refused {
                    peer: peer.0,
                    by_peer,
                    refusal,
                },
                Event::Frame {
                    peer,
                    kind,
                    group,
                    head,
                    body,
                } => Seen::Frame {
                    from: peer.0,
                    kind,
                    group,
                    head: head.to_vec(),
                    body: body.to_vec(),
                },
            });
        };
        self.net
            .poll(now, Some(timeout), &mut on)
            .expect("the poll itself never fails")
    }
}

/// Nodes and their clock. The clock advances with real time in [`World::until`], by the given time
/// in [`World::pass`], and not otherwise.
pub(super) struct World {
    pub(super) nodes: Vec<Node>,
    change: Box<dyn Fn(&mut Config)>,
    clock: Instant,
    /// Also stops the clock in [`World::until`], to show that no timer is needed.
    pub(super) frozen: bool,
}

impl World {
    /// Creates nodes with ids from 1 that are all peers of each other. None has been polled yet.
    pub(super) fn of(count: u32, change: impl Fn(&mut Config) + 'static) -> Self {
        let mut world = Self {
            nodes: Vec::new(),
            change: Box::new(change),
            clock: Instant::now(),
            frozen: false,
        };
        for id in 1..=count {
            world.start(id, listener(), u64::from(id) * 100);
        }
        let list = world.addresses();
        for node in &mut world.nodes {
            node.net.set_peers(&list);
        }
        world
    }

    /// Creates nodes that are all connected to each other.
    pub(super) fn connected(count: u32, change: impl Fn(&mut Config) + 'static) -> Self {
        let mut world = Self::of(count, change);
        world.until("all are connected", |world| {
            world
                .nodes
                .iter()
                .all(|node| (1..=count).all(|id| id == node.id || node.net.connected(NodeId(id))))
        });
        world.until("the next connections are accepted at once", |world| {
            world.nodes.iter().all(|node| node.net.listen_at.is_none())
        });
        world
    }

    pub(super) fn start(&mut self, id: u32, listener: TcpListener, nonce: u64) -> &mut Node {
        let mut config = Config::new(CLUSTER, NodeId(id), nonce);
        let addr = listener.local_addr().expect("bound");
        config.address = addr.to_string();
        (self.change)(&mut config);
        let mut net = Net::new(config, listener).expect("the configuration is right");
        net.now = self.clock;
        self.nodes.push(Node {
            id,
            net,
            addr,
            seen: Vec::new(),
        });
        self.nodes.last_mut().expect("just pushed")
    }

    /// Stops a node and closes its sockets.
    pub(super) fn stop(&mut self, id: u32) -> SocketAddr {
        let at = self
            .nodes
            .iter()
            .position(|node| node.id == id)
            .expect("it runs");
        self.nodes.remove(at).addr
    }

    pub(super) fn addresses(&self) -> Vec<(NodeId, SocketAddr)> {
        self.nodes
            .iter()
            .map(|node| (NodeId(node.id), node.addr))
            .collect()
    }

    pub(super) fn node(&mut self, id: u32) -> &mut Node {
        self.nodes
            .iter_mut()
            .find(|node| node.id == id)
            .expect("it runs")
    }

    pub(super) fn now(&self) -> Instant {
        self.clock
    }

    /// Polls every node once. Returns the number of events.
    pub(super) fn poll_all(&mut self) -> usize {
        let now = self.clock;
        self.nodes
            .iter_mut()
            .map(|node| node.poll(now, Duration::ZERO))
            .sum()
    }

    /// Polls the nodes until the condition holds.
    pub(super) fn until(&mut self, what: &str, mut is_so: impl FnMut(&mut Self) -> bool) {
        let (began, mut idle) = (Instant::now(), 0);
        while !is_so(self) {
            let step = Instant::now();
            idle = if self.poll_all() > 0 { 0 } else { idle + 1 };
            if idle > 100 {
                // Only the kernel's own timers can still change anything.
                std::thread::sleep(Duration::from_micros(100));
            }
            if !self.frozen {
                self.clock += step.elapsed().min(MAX_STEP);
            }
            if began.elapsed() > TIMEOUT {
                for node in &self.nodes {
                    let last: Vec<_> = node.seen.iter().rev().take(5).map(brief).collect();
                    eprintln!(
                        "node {}: {:?}; {} events, last {last:?}",
                        node.id,
                        node.net,
                        node.seen.len()
                    );
                }
                panic!("timed out waiting until {what}");
            }
        }
    }

    /// Advances the clock, in steps small enough for every timer to run on time.
    pub(super) fn pass(&mut self, time: Duration) {
        let end = self.clock + time;
        while self.clock < end {
            self.clock = end.min(self.clock + Duration::from_millis(50));
            for _ in 0..4 {
                self.poll_all();
            }
        }
    }
}

fn brief(seen: &Seen) -> String {
    let mut text = format!("{seen:?}");
    text.truncate(200);
    text
}

pub(super) fn listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").expect("loopback has a free port")
}

/// Encodes a frame as it is sent.
pub(super) fn frame(kind: u8, head: &[u8], body: &[u8]) -> Vec<u8> {
    let header = header(Label { group: 0, kind }, head, body.len(), None);
    [&header[..], head, body].concat()
}

/// The hello of a node, with the nonce that the harness gives that node.
pub(super) fn hello(node: u32, target: u32) -> Hello {
    Hello {
        introduction: Vec::new(),
        version: 2,
        oldest: 2,
        cluster: CLUSTER,
        uid: crate::ClusterUid::default(),
        node: NodeId(node),
        target: NodeId(target),
        nonce: u64::from(node) * 100,
        guard: 0,
        guard_nonce: [0; 32],
        address: String::new(),
    }
}

pub(super) fn hello_frame(hello: Hello) -> Vec<u8> {
    frame(HELLO.kind, &hello.encode(), &[])
}

/// A socket driven by hand. Reads do not block, so that the nodes can be polled in between.
pub(super) struct Raw {
    pub(super) stream: TcpStream,
    received: Vec<u8>,
    pub(super) ended: bool,
}

impl Raw {
    pub(super) fn of(stream: TcpStream) -> Self {
        stream
            .set_nonblocking(true)
            .expect("a socket can be made non-blocking");
        Self {
            stream,
            received: Vec::new(),
            ended: false,
        }
    }

    pub(super) fn connect(addr: SocketAddr) -> Self {
        Self::of(TcpStream::connect(addr).expect("the node listens"))
    }

    /// Accepts the connection that a node dials.
    pub(super) fn accept(listener: &TcpListener, world: &mut World) -> Self {
        listener
            .set_nonblocking(true)
            .expect("a socket can be made non-blocking");
        let mut accepted = None;
        world.until("the raw side is dialed", |_| {
            accepted = accepted.take().or_else(|| listener.accept().ok());
            accepted.is_some()
        });
        Self::of(accepted.expect("until says so").0)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        self.stream
            .write_all(bytes)
            .expect("a few bytes fit the socket's buffer");
    }

    /// Receives the available bytes, and notes the end of the stream.
    pub(super) fn read(&mut self) {
        let mut bytes = [0; 4096];
        while !self.ended {
            match self.stream.read(&mut bytes) {
                Ok(0) => self.ended = true,
                Ok(count) => self.received.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return,
                Err(_) => self.ended = true,
            }
        }
    }

    /// The kind and head of the next frame from the node.
    pub(super) fn next(&mut self) -> Option<(u8, Vec<u8>)> {
        self.read();
        match decode(&self.received, 1 << 24).expect("nodes send frames only") {
            Decoded::Partial { .. } => None,
            Decoded::Whole { frame, bytes } => {
                let taken = (frame.label.kind, frame.head.to_vec());
                self.received.drain(..bytes);
                Some(taken)
            }
        }
    }

    pub(super) fn until_next(&mut self, world: &mut World) -> (u8, Vec<u8>) {
        let mut next = None;
        world.until("the raw side gets a frame", |_| {
            next = next.take().or_else(|| self.next());
            next.is_some()
        });
        next.expect("until says so")
    }

    pub(super) fn until_ended(&mut self, world: &mut World) {
        world.until("the raw side sees the end", |_| {
            self.read();
            self.ended
        });
    }
}

/// Compares two slices, with a failure message that does not print megabytes.
pub(super) fn assert_same<T: PartialEq + Debug>(got: &[T], expected: &[T], what: &str) {
    assert_eq!(got.len(), expected.len(), "{what}: number");
    if let Some(at) = (0..got.len()).find(|at| got[*at] != expected[*at]) {
        panic!("{what}: differs first at {at}");
    }
}
