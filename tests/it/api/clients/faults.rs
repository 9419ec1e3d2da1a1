//! Real clients and nodes under faults that a seed chooses: `SEEDS=1..20` runs others than the
//! first.
//!
//! One node has a fault at a time, so every client has to be served meanwhile: commands, reads and
//! its feed. In the end the feeds have each acknowledged command once, in the order of its client's
//! calls, and no command that was reported as not applied.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use ringraft::session::{SessionLimits, Sessions};
use ringraft::{Batch, Builder, Node, ServeOptions, Server, StateMachine};
use ringraft_client::{
    Client, Consistency, Error, Feed, FeedEvent, Options, Pending, Position, Reply,
};
use test_support::proxy::Proxy;
use test_support::rng::Rng;

use super::{Echo, outcome, total};
use crate::api::snapshots::Volume;
use crate::api::{Places, lead, placed};
use crate::{until, until_some};

const IN_FLIGHT: usize = 24;
/// Each command ends with these bytes.
const PADDING: &[u8] = &[b'.'; 200];

#[derive(Clone, Copy, Debug)]
enum Fault {
    Hang,
    Lag,
    FullDisk,
    Crash,
    Transfer,
    LostBetweenPeers,
    LostAtPorts,
    LostForward,
}

#[test]
fn clients_are_served_in_order_and_once_under_faults() {
    let seeds = std::env::var("SEEDS").unwrap_or("0..1".into());
    let (first, end) = seeds.split_once("..").expect("SEEDS is FIRST..END");
    (first.parse().expect("a seed")..end.parse().expect("a seed")).for_each(run);
}

fn run(seed: u64) {
    use Fault::*;
    let mut rng = Rng::new(seed, "clients", 0);
    let volumes = Option::from_iter((0..3).map(|_| Volume::of("64m")));
    let mut site = Site::start(3, Duration::from_millis(300), volumes.unwrap_or_default());
    let mut users = Vec::from_iter((0..5).map(|id| User::new(id, &site)));
    let mut faults = [
        Hang,
        Lag,
        FullDisk,
        Crash,
        Transfer,
        LostBetweenPeers,
        LostAtPorts,
        LostForward,
    ];
    rng.shuffle(&mut faults);
    for fault in faults {
        load_until("all nodes are fit", &mut users, || {
            site.nodes.iter().all(|node| node.fitness().is_ok())
        });
        until_served(&mut users);
        let at = rng.below(3);
        println!(
            "seed {seed}: {fault:?} on node {}, {:?}",
            at + 1,
            site.nodes[at].status().role
        );
        strike(fault, at, &mut site, &mut users);
    }
    until_served(&mut users);
    check(&site, users);
}

fn strike(fault: Fault, at: usize, site: &mut Site, users: &mut [User]) {
    match fault {
        Fault::Hang => {
            let _shut = site.gates[at].lock();
            until_served(users);
        }
        Fault::Lag => {
            let proxies = [&site.peers[at], &site.ports[at]];
            proxies
                .iter()
                .for_each(|it| it.link().read_pause = Duration::from_millis(80));
            until_served(users);
            proxies
                .iter()
                .for_each(|it| it.link().read_pause = Duration::ZERO);
        }
        Fault::FullDisk => {
            let Some(volume) = site.volumes.get(at) else {
                return;
            };
            let path = volume.0.path().join("other");
            let mut file = fs::File::create(&path).expect("created");
            io::copy(&mut io::Read::take(io::repeat(1), 65 << 20), &mut file)
                .expect_err("the disk is full");
            drop(file);
            load_until("the node is unfit", users, || {
                site.nodes[at].fitness().is_err()
            });
            until_served(users);
            fs::remove_file(path).expect("removed");
            site.restart(at);
        }
        Fault::Crash => {
            site.nodes[at].abort();
            until_served(users);
            site.restart(at);
        }
        Fault::LostForward => {
            lead(&site.nodes, (at as u32 + 1) % 3 + 1);
            let user = &mut users[at];
            user.client
                .set_addresses([site.ports[at].addr])
                .expect("valid");
            until("the client is at the follower", || {
                user.client.node() == Some(at as u32 + 1)
            });
            until_served(users);
            let user = &mut users[at];
            user.drain();
            user.pending
                .push_back(site.lose(at, &user.client, &user.next_command()));
            until_served(users);
            let all = site.ports.iter().map(|it| it.addr);
            users[at].client.set_addresses(all).expect("valid");
        }
        Fault::Transfer => lead(&site.nodes, at as u32 + 1),
        Fault::LostBetweenPeers | Fault::LostAtPorts => {
            let proxies = if matches!(fault, Fault::LostAtPorts) {
                &site.ports
            } else {
                &site.peers
            };
            for _ in 0..3 {
                proxies
                    .iter()
                    .for_each(|it| it.link().loses = Some(PADDING.into()));
                until_served(users);
            }
            proxies.iter().for_each(|it| it.link().loses = None);
        }
    }
}

fn load_until(what: &str, users: &mut [User], is_done: impl Fn() -> bool) {
    until(what, || {
        users.iter_mut().for_each(User::step);
        is_done()
    });
}

/// Waits until each patient user has the reply to a new command, and has seen that command in a
/// read and in its feed.
fn until_served(users: &mut [User]) {
    let marks = Vec::from_iter(users.iter().map(User::proposed));
    for (at, mark) in marks.into_iter().enumerate() {
        until(format!("client {at} is served"), || {
            users.iter_mut().for_each(User::step);
            let user = &users[at];
            let count = user.results.iter().skip(mark).flatten().next();
            !user.is_patient
                || count.is_some_and(|count| *count <= user.read_count.min(user.outputs.len()))
        });
    }
}

fn check(site: &Site, mut users: Vec<User>) {
    for user in &mut users {
        user.drain();
        // After that, no command with an unknown outcome is applied.
        if !user.is_patient {
            until("a last command succeeds", || {
                let result = outcome(user.client.propose(&user.next_command()));
                user.results.push(result.clone().map(count_in));
                result.is_ok()
            });
        }
    }
    let applied = total(
        &Client::new(site.ports.iter().map(|it| it.addr), &Options::new()).expect("a client"),
    );
    for user in &mut users {
        until("the feed is complete", || {
            user.follow();
            user.outputs.len() as u64 == applied
        });
    }
    for user in &users {
        let id = user.id;
        assert!(
            user.outputs == users[0].outputs,
            "the feed of client {id} differs"
        );
        let own = user.outputs.iter().zip(1..).filter(|(it, _)| it.user == id);
        let own = Vec::from_iter(own.map(|(it, count)| (it.number, count)));
        let disorder = own.windows(2).find(|pair| pair[1].0 <= pair[0].0);
        assert_eq!(disorder, None, "client {id}: out of order, or twice");
        let counts = BTreeMap::from_iter(own);
        for (number, result) in user.results.iter().enumerate() {
            let is_right = match result {
                Ok(count) => counts.get(&number) == Some(count),
                Err(Error::Unknown) => !user.is_patient,
                Err(Error::Unavailable(_)) if user.is_patient => false,
                Err(Error::Busy | Error::Unavailable(_)) => !counts.contains_key(&number),
                Err(_) => false,
            };
            assert!(
                is_right,
                "command {number} of client {id}: {result:?}, applied as {:?}",
                counts.get(&number)
            );
        }
    }
    let failed = users
        .iter()
        .flat_map(|user| &user.results)
        .filter(|it| it.is_err());
    println!(
        "{applied} commands were applied, and {} have failed",
        failed.count()
    );
}

fn count_in(reply: Reply) -> usize {
    u64::from_le_bytes(*reply.bytes.first_chunk().expect("a count")) as usize
}

#[derive(PartialEq)]
struct Output {
    user: u8,
    number: usize,
}

/// A client with commands, a read and a fetch in flight.
struct User {
    id: u8,
    /// Otherwise its timeout is shorter than the faults.
    is_patient: bool,
    client: Client,
    pending: VecDeque<Pending>,
    /// For each command that has ended, the count in its reply.
    results: Vec<Result<usize, Error>>,
    /// A read, and the count that it has to see.
    read: Option<(Pending, usize)>,
    read_count: usize,
    feed: Feed,
    outputs: Vec<Output>,
}

impl User {
    /// The first three begin at a node each. The fourth follows the leader, and the fifth is
    /// impatient.
    fn new(id: u8, site: &Site) -> Self {
        let is_patient = id < 4;
        let timeout = if is_patient {
            Duration::MAX
        } else {
            Duration::from_millis(400)
        };
        let options = Options::new().prefer_leader(id == 3).timeout(timeout);
        let ports = site.ports.iter().cycle().skip(id.into()).take(3);
        let client = Client::new(ports.map(|it| it.addr), &options).expect("a client");
        Self {
            id,
            is_patient,
            feed: client.subscribe_at(Position::at(1)).outputs_only(),
            client,
            pending: VecDeque::new(),
            results: Vec::new(),
            read: None,
            read_count: 0,
            outputs: Vec::new(),
        }
    }

    fn proposed(&self) -> usize {
        self.results.len() + self.pending.len()
    }

    fn next_command(&self) -> Vec<u8> {
        [&[self.id], &self.proposed().to_le_bytes()[..], PADDING].concat()
    }

    fn drain(&mut self) {
        let results = self
            .pending
            .drain(..)
            .map(|it| outcome(Ok(it)).map(count_in));
        self.results.extend(results);
    }

    fn step(&mut self) {
        while let Some(oldest) = self.pending.pop_front() {
            match oldest.wait_timeout(Duration::ZERO) {
                Ok(result) => self.results.push(result.map(count_in)),
                Err(oldest) => {
                    self.pending.push_front(oldest);
                    break;
                }
            }
        }
        if self.pending.len() < IN_FLIGHT {
            let pending = self.client.propose(&self.next_command());
            self.pending.push_back(pending.expect("room"));
        }
        let (read, least) = self.read.take().unwrap_or_else(|| {
            let written = self.results.iter().flatten().next_back();
            let read = self.client.read(b"", Consistency::Linearizable);
            (read.expect("room"), written.copied().unwrap_or(0))
        });
        match read.wait_timeout(Duration::ZERO) {
            Ok(Ok(reply)) => {
                self.read_count = count_in(reply);
                assert!(least <= self.read_count, "client {}: a stale read", self.id);
            }
            Ok(Err(error)) => assert!(!self.is_patient || error == Error::Busy, "{error}"),
            Err(read) => self.read = Some((read, least)),
        }
        self.follow();
    }

    fn follow(&mut self) {
        let batch = match self.feed.wait(Duration::ZERO) {
            Err(Error::Unavailable(_)) if !self.is_patient => None,
            batch => batch.expect("a majority has the feed"),
        };
        for item in batch.iter().flat_map(|batch| batch.items()) {
            let FeedEvent::Output([user, rest @ ..]) = item.event else {
                panic!("{item:?}")
            };
            let number = usize::from_le_bytes(*rest.first_chunk().expect("a number"));
            self.outputs.push(Output {
                user: *user,
                number,
            });
        }
    }
}

/// An `Echo` that hangs while its gate is locked. It takes no snapshots, so the log stays.
pub(super) struct Gated(pub(super) Echo, pub(super) Arc<Mutex<()>>);

impl StateMachine for Gated {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        drop(self.1.lock());
        self.0.apply(batch)
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        self.0.query(query, reply);
    }
}

/// Nodes that peers and clients reach through proxies.
pub(super) struct Site {
    servers: Vec<Server>,
    pub(super) nodes: Vec<Node>,
    peers: Vec<Proxy>,
    pub(super) ports: Vec<Proxy>,
    gates: Vec<Arc<Mutex<()>>>,
    /// Makes the builder of the node with this index.
    builder: Box<dyn Fn(usize) -> Builder + Send + Sync>,
    /// The disks of the nodes, if they have their own.
    volumes: Vec<Volume>,
    _places: Places,
}

impl Site {
    pub(super) fn start(count: usize, election_timeout: Duration, volumes: Vec<Volume>) -> Self {
        let mut places = Places::new();
        places.members.truncate(count);
        let behind = places.members.clone();
        let peers = Vec::from_iter(
            behind
                .iter()
                .map(|it| Proxy::to(it.addr.parse().expect("an address"))),
        );
        for (member, proxy) in places.members.iter_mut().zip(&peers) {
            member.addr = proxy.addr.to_string();
        }
        let dirs = Vec::from_iter((0..count).map(|at| match volumes.get(at) {
            Some(volume) => volume.0.path().join("node"),
            None => places.data_dir(at),
        }));
        let members = places.members.clone();
        let builder = Box::new(move |at: usize| {
            placed(&members[at], &dirs[at], &members)
                .listen(&behind[at].addr)
                .election_timeout(election_timeout)
                .proposal_timeout(election_timeout.max(Duration::from_secs(1)))
                .max_entry_bytes(16 << 10)
                .segment_bytes(128 << 10)
        });
        let gates = Vec::from_iter((0..count).map(|_| Arc::default()));
        let (nodes, servers): (Vec<_>, Vec<_>) = (0..count)
            .map(|at| {
                start_node(
                    builder(at),
                    &gates[at],
                    ([127, 0, 0, 1], places.ports.next()).into(),
                )
            })
            .unzip();
        until("all seats are taken", || {
            nodes
                .iter()
                .map(Node::status)
                .all(|it| it.applied > 1 && it.applied == it.last && it.open_seats.is_empty())
        });
        let ports = Vec::from_iter(servers.iter().map(|it| Proxy::to(it.local_addr())));
        Self {
            servers,
            nodes,
            peers,
            ports,
            gates,
            builder,
            volumes,
            _places: places,
        }
    }

    /// Proposes a command that gets lost between the peers. Waits until the node `at` reaches its
    /// leader again, so that the next command could overtake this one.
    pub(super) fn lose(&self, at: usize, client: &Client, command: &[u8]) -> Pending {
        let links = || self.peers.iter().map(Proxy::link);
        links().for_each(|mut it| it.loses = Some(command.into()));
        let pending = client.propose(command).expect("room");
        until("it is lost", || links().any(|it| it.loses.is_none()));
        links().for_each(|mut it| it.loses = None);
        let mut max_wait = Duration::ZERO;
        until("the node is connected again", || {
            max_wait += Duration::from_millis(20);
            let read = self.nodes[at].until_caught_up().expect("room");
            matches!(read.wait_timeout(max_wait), Ok(Ok(_)))
        });
        pending
    }

    pub(super) fn restart(&mut self, at: usize) {
        let addr = self.servers.remove(at).local_addr();
        self.nodes[at].abort();
        let (node, server) = start_node((self.builder)(at), &self.gates[at], addr);
        self.nodes[at] = node;
        self.servers.insert(at, server);
    }
}

fn start_node(builder: Builder, gate: &Arc<Mutex<()>>, addr: SocketAddr) -> (Node, Server) {
    let machine = Sessions::new(
        Gated(Echo::default(), gate.clone()),
        SessionLimits::default(),
    );
    let node = builder.start(machine).expect("the node starts");
    // A process that another test starts may hold the old socket for a moment.
    let server = until_some("the port is free", || {
        node.serve(addr, &ServeOptions::new()).ok()
    });
    (node, server)
}
