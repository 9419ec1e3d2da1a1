//! Real clients and nodes under faults that a seed chooses: `SEEDS=1..20` runs others than the
//! first.
//!
//! One node has a fault at a time, so every client has to be served meanwhile: commands, reads and
//! its feed. In the end the feeds have each acknowledged command once, in the order of its client's
//! calls, and no command that was reported as not applied.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use std::{fs, io};

use ringraft::session::{SessionLimits, Sessions};
use ringraft::{Batch, Node, ServeOptions, StateMachine};
use ringraft_client::{
    Client, Consistency, Error, Feed, FeedEvent, Options, Pending, Position, Reply,
};
use test_support::proxy::Proxy;
use test_support::rng::Rng;

use super::{Echo, outcome, total};
use crate::api::snapshots::Volume;
use crate::api::{Journal, Rig, lead, placed};
use crate::until;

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
    let volumes: Option<Vec<_>> = (0..3).map(|_| Volume::of("64m")).collect();
    let volumes = volumes.unwrap_or_default();
    let mut site = Rig::proxied(3, Duration::from_millis(300), &volumes);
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
        strike(fault, at, &mut site, &volumes, &mut users);
    }
    until_served(&mut users);
    check(&site, users);
}

fn strike(fault: Fault, at: usize, site: &mut Rig, volumes: &[Volume], users: &mut [User]) {
    match fault {
        Fault::Hang => {
            let _shut = site.journals[at].shut();
            until_served(users);
        }
        Fault::Lag => {
            let proxies = [&site.peer_proxies[at], &site.client_proxies[at]];
            proxies
                .iter()
                .for_each(|it| it.link().read_pause = Duration::from_millis(80));
            until_served(users);
            proxies
                .iter()
                .for_each(|it| it.link().read_pause = Duration::ZERO);
        }
        Fault::FullDisk => {
            let Some(volume) = volumes.get(at) else {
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
            site.restart_behind_proxy(at);
        }
        Fault::Crash => {
            site.nodes[at].abort();
            until_served(users);
            site.restart_behind_proxy(at);
        }
        Fault::LostForward => {
            lead(&site.nodes, (at as u32 + 1) % 3 + 1);
            let user = &mut users[at];
            user.client
                .set_addresses([site.client_proxies[at].addr])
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
            let all = site.client_proxies.iter().map(|it| it.addr);
            users[at].client.set_addresses(all).expect("valid");
        }
        Fault::Transfer => lead(&site.nodes, at as u32 + 1),
        Fault::LostBetweenPeers | Fault::LostAtPorts => {
            let proxies = if matches!(fault, Fault::LostAtPorts) {
                &site.client_proxies
            } else {
                &site.peer_proxies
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

fn check(site: &Rig, mut users: Vec<User>) {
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
        &Client::new(
            site.client_proxies.iter().map(|it| it.addr),
            &Options::new(),
        )
        .expect("a client"),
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
    fn new(id: u8, site: &Rig) -> Self {
        let is_patient = id < 4;
        let timeout = if is_patient {
            Duration::MAX
        } else {
            Duration::from_millis(400)
        };
        let options = Options::new().prefer_leader(id == 3).timeout(timeout);
        let ports = site.client_proxies.iter().cycle().skip(id.into()).take(3);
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

/// An `Echo` that hangs while the gate of its journal is shut. It takes no snapshots, so the log
/// stays.
pub(super) struct Gated(pub(super) Echo, pub(super) Journal);

impl StateMachine for Gated {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        self.1.pass();
        self.0.apply(batch)
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        self.0.query(query, reply);
    }
}

/// # Nodes that peers and clients reach through proxies
impl Rig {
    /// Starts `count` nodes. Their data is on the `volumes`, if there are any.
    pub(super) fn proxied(count: usize, election_timeout: Duration, volumes: &[Volume]) -> Self {
        let mut site = Self::new();
        site.places.members.truncate(count);
        for member in &mut site.places.members {
            let proxy = Proxy::to(member.addr.parse().expect("an address"));
            member.addr = proxy.addr.to_string();
            site.peer_proxies.push(proxy);
        }
        let dirs = volumes.iter().map(|volume| volume.0.path().join("node"));
        site.other_dirs = (1..).zip(dirs).collect();
        site.tune(move |it| {
            it.election_timeout(election_timeout)
                .proposal_timeout(election_timeout.max(Duration::from_secs(1)))
                .max_entry_bytes(16 << 10)
                .segment_bytes(128 << 10)
        });
        (0..count).for_each(|at| site.start_behind_proxy(at));
        site.serve(&ServeOptions::new());
        until("all seats are taken", || {
            site.nodes
                .iter()
                .map(Node::status)
                .all(|it| it.applied > 1 && it.applied == it.last && it.open_seats.is_empty())
        });
        site.client_proxies = site.addresses.iter().copied().map(Proxy::to).collect();
        site
    }

    fn start_behind_proxy(&mut self, at: usize) {
        let (id, members) = (at as u32 + 1, &self.places.members);
        let builder = placed(&members[at], &self.path(id), members).listen(self.addr(id));
        let journal = Journal::default();
        let gated = Gated(Echo::default(), journal.clone());
        let machine = Sessions::new(gated, SessionLimits::default());
        let started = self.tuned(builder).start(machine);
        self.insert(id, started.expect("the node starts"), journal);
    }

    /// Proposes a command that gets lost between the peers. Waits until the node `at` reaches its
    /// leader again, so that the next command could overtake this one.
    pub(super) fn lose(&self, at: usize, client: &Client, command: &[u8]) -> Pending {
        let links = || self.peer_proxies.iter().map(Proxy::link);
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

    /// Ends the node `at` and its port at once, and starts both again.
    pub(super) fn restart_behind_proxy(&mut self, at: usize) {
        self.nodes[at].abort();
        self.start_behind_proxy(at);
        self.reopen_port(at, &self.nodes[at].clone());
    }
}
