//! The network of a site. Processes dial addresses, and whatever listens there answers: also another node, or one of another cluster.
//!
//! It follows the `net` crate: the checks of a hello (`hello.rs`), notes between clusters (`foreign.rs`), one connection for each peer id,
//! which a new one replaces, and peers that have only introduced themselves (`lifecycle.rs`). A handshake happens at once, and each side
//! learns its result after a delay. Frames arrive in order, or their connection ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use net::{Event, Reason, Refusal, SendError};
use storage::Membership;

use crate::flow::network::link::{Link, Outgoing};
use crate::flow::network::multiplexer::{Multiplexer, OpenGroups};
use crate::sim::counts::Counts;
use crate::sim::network::Frame;
use crate::sim::rng::Rng;
use crate::wire::presence::Announcement;

/// `HostConfig::connection_timeout`: after so long a connection without traffic is closed.
pub(super) const STALL_US: u64 = 600_000;
/// The longest pause between two dials.
const BACKOFF_US: u64 = STALL_US / 6;
/// How long a peer that has only introduced itself is dialed after its connection was lost.
const FORGET_UNLISTED_US: u64 = 100 * STALL_US;

#[derive(Debug)]
enum Packet {
    /// These three have the number of their connection.
    Up(u64),
    Down(u64),
    Frame(u64, Frame),
    Refused {
        by_peer: bool,
        refusal: Refusal,
    },
    Foreign {
        cluster: u64,
        was_dialed: bool,
        note: Vec<u8>,
    },
}

#[derive(Debug, Default)]
struct Peer {
    address: String,
    is_listed: bool,
    /// Its connection, from the handshake until this side has noticed the end.
    connection: Option<u64>,
    dial_us: u64,
    lost_us: u64,
    /// The processes that have connected with its id, the latest last.
    nonces: Vec<u64>,
    is_contested: bool,
}

/// A process that listens.
#[derive(Debug, Default)]
struct Endpoint {
    id: u64,
    address: String,
    nonce: u64,
    cluster: u64,
    note: Vec<u8>,
    peers: BTreeMap<u64, Peer>,
    /// By peer: the connection that the process has been told of.
    seen: BTreeMap<u64, u64>,
    /// By time of arrival, each with the id of its sender.
    inbox: BTreeMap<(u64, u64), (u64, Packet)>,
    /// By sender: when its last packet arrives.
    last_us: BTreeMap<u64, u64>,
}

#[derive(Debug)]
pub(super) struct Network {
    now_us: u64,
    spread_us: u64,
    rng: Rng,
    /// By server.
    endpoints: Vec<Option<Endpoint>>,
    /// The open connections by their numbers. Each end is a server and the id of its node.
    connections: BTreeMap<u64, [(usize, u64); 2]>,
    number: u64,
    /// Bits of the servers on one side of a partition.
    side: u64,
    /// The servers of different clusters that have shown each other their notes since this was cleared, the dialer first.
    pub(super) introduced: BTreeSet<(usize, usize)>,
    pub(super) counts: Counts,
}

impl Network {
    pub(super) fn new(servers: usize, mut rng: Rng) -> Self {
        Self {
            now_us: 0,
            spread_us: rng.pick(&[50, 500, 5_000]),
            rng,
            endpoints: (0..servers).map(|_| None).collect(),
            connections: BTreeMap::new(),
            number: 0,
            side: 0,
            introduced: BTreeSet::new(),
            counts: Counts::default(),
        }
    }

    fn endpoint(&mut self, at: usize) -> &mut Endpoint {
        self.endpoints[at].as_mut().expect("it listens")
    }

    /// A process accepts connections from now on, if it does not yet.
    pub(super) fn listen(&mut self, at: usize, id: u64, address: &str, cluster: u64) {
        self.number += 1;
        self.endpoints[at].get_or_insert_with(|| Endpoint {
            id,
            address: address.to_owned(),
            nonce: self.number,
            cluster,
            ..Endpoint::default()
        });
    }

    /// A process has ended. Its peers notice after a short delay, or, if `silently`, only by timeout.
    pub(super) fn end(&mut self, at: usize, silently: bool) {
        self.endpoints[at] = None;
        self.close_if(silently, |ends| ends.contains(&at));
    }

    /// Separates the servers with these bits from the others; 0 ends the partition.
    pub(super) fn partition(&mut self, side: u64) {
        self.side = side;
        self.close_if(true, |[a, b]| (side >> a ^ side >> b) & 1 == 1);
    }

    /// Whether one of two servers knows who the other one is.
    pub(super) fn have_met(&self, a: usize, b: usize) -> bool {
        let mut pairs = self.connections.values().map(|[a, b]| (a.0, b.0));
        let is_it = |pair: (usize, usize)| pair == (a, b) || pair == (b, a);
        pairs.any(is_it) || self.introduced.iter().copied().any(is_it)
    }

    fn close_if(&mut self, silently: bool, is_it: impl Fn([usize; 2]) -> bool) {
        let all = self.connections.iter();
        let found = all.filter(|(_, [a, b])| is_it([a.0, b.0]));
        for number in found.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.close(number, silently);
        }
    }

    fn close(&mut self, number: u64, silently: bool) {
        let Some([a, b]) = self.connections.remove(&number) else {
            return;
        };
        for (to, from) in [(a.0, b.1), (b.0, a.1)] {
            if !silently {
                self.post(to, from, Packet::Down(number));
            } else if let Some(endpoint) = &mut self.endpoints[to] {
                // A new connection may come before the timeout.
                let due_us = self.now_us + self.rng.between(STALL_US / 2, STALL_US);
                let down = (from, Packet::Down(number));
                endpoint.inbox.insert((due_us, number), down);
            }
        }
    }

    fn post(&mut self, to: usize, from: u64, packet: Packet) {
        let Some(endpoint) = &mut self.endpoints[to] else {
            return;
        };
        let last_us = endpoint.last_us.entry(from).or_default();
        *last_us = (self.now_us + 20 + self.rng.below(self.spread_us)).max(*last_us);
        self.number += 1;
        let key = (*last_us, self.number);
        endpoint.inbox.insert(key, (from, packet));
    }

    fn send(&mut self, at: usize, to: u64, frame: Frame) -> Result<(), SendError> {
        let number = *self.endpoint(at).seen.get(&to).ok_or(SendError::Down)?;
        if let Some(&[a, b]) = self.connections.get(&number) {
            let (own, other) = if a.0 == at { (a, b) } else { (b, a) };
            self.post(other.0, own.1, Packet::Frame(number, frame));
        }
        Ok(())
    }

    /// The time of the next dial.
    pub(super) fn dial_us(&self) -> u64 {
        let endpoints = self.endpoints.iter().flatten();
        let peers = endpoints.flat_map(|endpoint| endpoint.peers.values());
        let waiting = peers.filter(|peer| peer.connection.is_none());
        waiting.map(|peer| peer.dial_us).min().unwrap_or(u64::MAX)
    }

    /// When the first packet arrives that this server has not taken.
    pub(super) fn arrival_us(&self, at: usize) -> u64 {
        let endpoint = self.endpoints[at].as_ref();
        let first = endpoint.and_then(|endpoint| endpoint.inbox.first_key_value());
        first.map_or(u64::MAX, |(key, _)| key.0)
    }

    pub(super) fn has_input(&self, at: usize) -> bool {
        self.arrival_us(at) <= self.now_us
    }

    /// Moves to `now_us`, and makes the dials that are due.
    pub(super) fn tick(&mut self, now_us: u64) {
        self.now_us = now_us;
        for at in 0..self.endpoints.len() {
            while let Some(endpoint) = &mut self.endpoints[at] {
                let is_due = |peer: &Peer| peer.connection.is_none() && peer.dial_us <= now_us;
                let Some((&id, peer)) = endpoint.peers.iter_mut().find(|it| is_due(it.1)) else {
                    break;
                };
                if !peer.is_listed && now_us > peer.lost_us + FORGET_UNLISTED_US {
                    endpoint.peers.remove(&id);
                    continue;
                }
                peer.dial_us = redial_us(&mut self.rng, now_us, (endpoint.id, id));
                self.dial(at, id);
            }
        }
    }

    fn dial(&mut self, at: usize, target: u64) {
        let own = self.endpoints[at].as_ref().expect("it dials");
        let address = &own.peers[&target].address;
        let mut all = self.endpoints.iter().enumerate();
        let found = all.find_map(|(to, other)| {
            let is_reached = (self.side >> at ^ self.side >> to) & 1 == 0;
            let other = other.as_ref().filter(|other| other.address == *address);
            other.filter(|_| is_reached).map(|other| (to, other))
        });
        let Some((to, other)) = found else { return };
        let (id, known) = (own.id, other.peers.get(&own.id));
        let Some(refusal) = refusal_of(own, target, other) else {
            return match replacement(own.peers.get(&target), other.nonce) {
                Some(_) => self.counts.add("path: second process with an id refused"),
                None => self.connect([(at, id), (to, target)]),
            };
        };
        let tells = known.is_some_and(|peer| peer.connection.is_none());
        let is_meant = target == other.id && id != other.id;
        let mut packets = Vec::new();
        if own.cluster != other.cluster && is_meant && !own.note.is_empty() {
            let foreign = |of: &Endpoint, was_dialed| Packet::Foreign {
                cluster: of.cluster,
                was_dialed,
                note: of.note.clone(),
            };
            packets.push((to, id, foreign(own, false)));
            if !other.note.is_empty() {
                packets.push((at, target, foreign(other, true)));
                self.introduced.insert((at, to));
            }
        }
        self.counts.add(match refusal {
            Refusal::Cluster { .. } => "path: node of another cluster refused",
            Refusal::Duplicate { .. } => "path: second process with an id refused",
            _ => "path: wrong node dialed",
        });
        let refused = |by_peer| Packet::Refused { by_peer, refusal };
        self.post(at, target, refused(true));
        if tells {
            self.post(to, id, refused(false));
        }
        for (to, from, packet) in packets {
            self.post(to, from, packet);
        }
    }

    fn connect(&mut self, ends: [(usize, u64); 2]) {
        self.number += 1;
        let number = self.number;
        for ((at, _), (other, id)) in [(ends[1], ends[0]), (ends[0], ends[1])] {
            let other = self.endpoint(other);
            let (address, nonce) = (other.address.clone(), other.nonce);
            let peer = self.endpoint(at).peers.entry(id).or_default();
            if !peer.is_listed {
                peer.address = address;
            }
            peer.nonces.retain(|earlier| *earlier != nonce);
            peer.nonces.push(nonce);
            peer.is_contested = false;
            if let Some(older) = peer.connection.replace(number) {
                self.close(older, false);
            }
            self.post(at, id, Packet::Up(number));
        }
        self.connections.insert(number, ends);
    }

    /// As `Net::set_named_peers`.
    fn set_peers(&mut self, at: usize, members: &Membership) {
        let (now_us, endpoint) = (self.now_us, self.endpoint(at));
        endpoint.peers.retain(|id, peer| {
            let is_dropped = peer.is_listed && members.member(*id).is_none();
            peer.is_listed &= !is_dropped;
            !is_dropped || peer.connection.is_some()
        });
        for member in members.members().iter().filter(|it| it.id != endpoint.id) {
            let peer = endpoint.peers.entry(member.id).or_default();
            peer.is_listed = true;
            if peer.address != member.address {
                peer.address.clone_from(&member.address);
                peer.dial_us = now_us + dial_delay_us((endpoint.id, member.id));
            }
        }
    }

    /// Takes a packet that has arrived, with the id of its sender.
    fn take(&mut self, at: usize) -> Option<(u64, Packet)> {
        if !self.has_input(at) {
            return None;
        }
        let endpoint = self.endpoints[at].as_mut()?;
        let (id, packet) = endpoint.inbox.pop_first()?.1;
        if let (Packet::Down(number), Some(peer)) = (&packet, endpoint.peers.get_mut(&id))
            && peer.connection == Some(*number)
        {
            (peer.connection, peer.lost_us) = (None, self.now_us);
            peer.dial_us = redial_us(&mut self.rng, self.now_us, (endpoint.id, id));
        }
        Some((id, packet))
    }
}

/// The smaller id dials first.
fn dial_delay_us((own, peer): (u64, u64)) -> u64 {
    if own < peer { 0 } else { 2 * BACKOFF_US }
}

fn redial_us(rng: &mut Rng, now_us: u64, ids: (u64, u64)) -> u64 {
    now_us + rng.between(BACKOFF_US / 2, BACKOFF_US) + dial_delay_us(ids)
}

/// The connected process with the peer's id, if it has replaced the one with this nonce.
fn replacement(peer: Option<&Peer>, nonce: u64) -> Option<u64> {
    let peer = peer.filter(|peer| peer.connection.is_some() && !peer.is_contested)?;
    let (latest, earlier) = peer.nonces.split_last()?;
    earlier.contains(&nonce).then_some(*latest)
}

/// What `dialed` has against the hello of `dialer`, which is meant for the node `target`.
fn refusal_of(dialer: &Endpoint, target: u64, dialed: &Endpoint) -> Option<Refusal> {
    if dialer.cluster != dialed.cluster {
        let (ours, theirs) = (dialed.cluster, dialer.cluster);
        return Some(Refusal::Cluster { ours, theirs });
    }
    if dialer.id == dialed.id {
        return Some(Refusal::OwnId { node: dialed.id });
    }
    if target != dialed.id {
        let (ours, theirs) = (dialed.id, target);
        return Some(Refusal::WrongNode { ours, theirs });
    }
    let theirs = dialer.nonce;
    let ours = replacement(dialed.peers.get(&dialer.id), theirs)?;
    Some(Refusal::Duplicate { ours, theirs })
}

/// The connections of one server: the product's multiplexer on this network.
pub(super) struct Connections<'a> {
    pub(super) at: usize,
    pub(super) network: &'a mut Network,
    pub(super) multiplexer: &'a mut Multiplexer,
}

impl Link for Connections<'_> {
    fn send(&mut self, frame: Outgoing<'_>) -> Result<(), SendError> {
        let (to, group, kind) = (frame.to, frame.group, frame.kind);
        if !self.multiplexer.passes(to, group, kind) {
            return Err(SendError::Down);
        }
        let body = frame.body.map(|body| body.as_ref().to_vec());
        let frame = Frame {
            group,
            body: body.unwrap_or_default(),
            ..of_host(kind, frame.head)
        };
        self.network.send(self.at, to, frame)
    }

    fn introduce(&mut self, cluster: u64, note: Vec<u8>) {
        let (at, endpoint) = (self.at, self.network.endpoint(self.at));
        endpoint.note = note;
        if std::mem::replace(&mut endpoint.cluster, cluster) != cluster {
            self.network.counts.add("path: node changed its cluster");
            self.network.close_if(false, |ends| ends.contains(&at));
        }
    }

    fn set_members(&mut self, _: u32, members: Arc<Membership>) {
        self.network.set_peers(self.at, &members);
    }

    fn contest(&mut self, peer: u64) {
        let peer = self.network.endpoint(self.at).peers.get_mut(&peer);
        peer.into_iter().for_each(|peer| peer.is_contested = true);
    }

    fn amend(&mut self, announcement: Announcement) {
        self.multiplexer.amend(announcement);
        self.announce();
    }

    fn announce_anew(&mut self, announcement: Announcement) {
        self.multiplexer.reopen(announcement);
        self.announce();
    }
}

impl Connections<'_> {
    fn announce(&mut self) {
        let (at, network) = (self.at, &mut *self.network);
        self.multiplexer
            .announce(|to, kind, head| network.send(at, to, of_host(kind, head)).is_ok());
    }

    /// Passes some of what has arrived to the group, in the same order as `runtime/connections.rs`. `now_us`: on the clock of the host.
    pub(super) fn receive(&mut self, now_us: u64, groups: &mut impl OpenGroups) -> usize {
        let mut work = self.multiplexer.deliver_events(groups);
        for _ in 0..self.network.rng.between(1, 16) {
            let Some((peer, packet)) = self.network.take(self.at) else {
                break;
            };
            self.deliver(peer, packet, groups);
            work += 1;
        }
        self.announce();
        work += self.multiplexer.deliver_events(groups);
        let (at, network) = (self.at, &mut *self.network);
        let send = |to, kind, head: &[u8]| _ = network.send(at, to, of_host(kind, head));
        let multiplexer = &mut *self.multiplexer;
        work + usize::from(multiplexer.exchange_heartbeats(now_us, || true, groups, send))
    }

    fn deliver(&mut self, peer: u64, packet: Packet, groups: &mut impl OpenGroups) {
        let seen = &mut self.network.endpoint(self.at).seen;
        let reason = Reason::Closed;
        let event = match &packet {
            Packet::Up(number) => {
                if seen.insert(peer, *number).is_some() {
                    self.multiplexer.on(Event::Down { peer, reason }, groups);
                }
                let nonce = *number;
                Event::Up { peer, nonce }
            }
            Packet::Down(number) | Packet::Frame(number, _) if seen.get(&peer) != Some(number) => {
                return;
            }
            Packet::Down(_) => {
                seen.remove(&peer);
                Event::Down { peer, reason }
            }
            Packet::Frame(_, frame) => Event::Frame {
                peer,
                kind: frame.kind,
                group: frame.group,
                head: &frame.head,
                body: &frame.body,
            },
            &Packet::Refused { by_peer, refusal } => Event::Refused {
                peer,
                by_peer,
                refusal,
            },
            Packet::Foreign {
                cluster,
                was_dialed,
                note,
            } => return Multiplexer::foreign((peer, *cluster, *was_dialed), note, groups),
        };
        self.multiplexer.on(event, groups);
    }
}

/// A frame without a group and a body.
fn of_host(kind: u8, head: &[u8]) -> Frame {
    Frame {
        is_small: false,
        group: 0,
        kind,
        head: head.to_vec(),
        body: Vec::new(),
    }
}
