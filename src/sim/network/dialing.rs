//! Dialing by address, for hosts that [listen](State::listen). Whatever listens at an address
//! answers: also another node, or one of another cluster. Two hosts may have the same id.
//!
//! This follows the `net` crate: the checks of a hello (`hello.rs`), introductions between clusters
//! (`foreign.rs`), one connection for each peer id, which a new one replaces, and peers that have
//! only introduced themselves (`lifecycle.rs`). A handshake happens at once, and each side learns
//! its result after a delay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use net::Refusal;
use storage::Membership;

use crate::sim::network::State;
use crate::types::NodeId;

/// For so many stall timeouts a peer that has only introduced itself is dialed after its connection
/// was lost.
const FORGET_UNLISTED: u64 = 100;

/// The result of a handshake that has made no connection.
#[derive(Debug)]
pub(crate) enum Rejection {
    Refused {
        by_peer: bool,
        refusal: Refusal,
    },
    Foreign {
        cluster: u64,
        was_dialed: bool,
        introduction: Vec<u8>,
    },
    Misdial(Refusal),
}

#[derive(Debug, Default)]
struct Peer {
    address: String,
    is_listed: bool,
    /// The host and the epoch of its connection, from the handshake until this side has noticed the
    /// end.
    connection: Option<(usize, u64)>,
    dial_us: u64,
    lost_us: u64,
    /// The processes that have connected with its id, the latest last.
    nonces: Vec<u64>,
    is_contested: bool,
    /// The address of the connected process, and whether it keeps out those with another one.
    declared: String,
    is_protected: bool,
}

impl Peer {
    /// It has no connection, or only one with a contested process at another address.
    fn is_dialed(&self) -> bool {
        let is_suspect = self.is_listed && self.is_contested && !self.is_protected;
        self.connection.is_none() || is_suspect && self.declared != self.address
    }
}

/// A process that listens.
#[derive(Debug)]
struct Endpoint {
    id: NodeId,
    address: String,
    nonce: u64,
    cluster: u64,
    introduction: Vec<u8>,
    peers: BTreeMap<NodeId, Peer>,
    /// Each with its time of arrival, and the id of the peer.
    rejections: VecDeque<(u64, NodeId, Rejection)>,
}

#[derive(Debug, Default)]
pub(super) struct Dialing {
    /// By host.
    endpoints: BTreeMap<usize, Endpoint>,
    /// The hosts of different clusters that have shown each other their introductions, the dialer
    /// first.
    introduced: BTreeSet<(usize, usize)>,
}

/// The operations that a process calls.
impl State {
    /// A process accepts connections from now on, if it does not yet.
    pub(crate) fn listen(&mut self, host: usize, id: NodeId, address: &str, cluster: u64) {
        self.host_started(host);
        self.seq += 1;
        self.ids[host] = id;
        let endpoint = Endpoint {
            id,
            address: address.to_owned(),
            nonce: self.seq,
            cluster,
            introduction: Vec::new(),
            peers: BTreeMap::new(),
            rejections: VecDeque::new(),
        };
        self.dialing.endpoints.entry(host).or_insert(endpoint);
    }

    pub(super) fn stop_listening(&mut self, host: usize) {
        self.dialing.endpoints.remove(&host);
    }

    /// As `Net::set_named_peers`. Returns false if the host does not listen.
    pub(super) fn set_peers(&mut self, host: usize, members: &Membership) -> bool {
        let (now_us, backoff_us) = (self.now_us, self.backoff_us());
        let Some(endpoint) = self.dialing.endpoints.get_mut(&host) else {
            return false;
        };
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
                peer.dial_us = now_us + dial_delay_us(backoff_us, endpoint.id, member.id);
            }
        }
        true
    }

    pub(crate) fn introduce(&mut self, host: usize, cluster: u64, introduction: Vec<u8>) {
        let Some(endpoint) = self.dialing.endpoints.get_mut(&host) else {
            return;
        };
        endpoint.introduction = introduction;
        if std::mem::replace(&mut endpoint.cluster, cluster) != cluster {
            self.counts.add("path: node changed its cluster");
            (0..self.hosts).for_each(|other| self.disconnect(host, other));
        }
    }

    pub(crate) fn contest(&mut self, host: usize, id: NodeId) {
        let search_us = self.now_us + self.backoff_us();
        if let Some(peer) = self.peer(host, id)
            && !std::mem::replace(&mut peer.is_contested, true)
            && peer.connection.is_some()
        {
            peer.dial_us = search_us;
        }
    }

    pub(crate) fn protect(&mut self, host: usize, id: NodeId, is_protected: bool) {
        if let Some(peer) = self.peer(host, id) {
            peer.is_protected = is_protected;
        }
    }

    /// The host has noticed the end of its connection with `other`.
    pub(crate) fn note_down(&mut self, host: usize, other: usize, epoch: u64) {
        let (now_us, id) = (self.now_us, self.ids[other]);
        if let Some(peer) = self.peer(host, id)
            && peer.connection == Some((other, epoch))
        {
            (peer.connection, peer.lost_us) = (None, now_us);
            self.delay_dial(host, id);
        }
    }

    /// Takes a rejection that has arrived, with the id of the peer.
    pub(crate) fn take_rejection(&mut self, host: usize) -> Option<(NodeId, Rejection)> {
        let is_due = self.rejection_us(host) <= self.now_us;
        let endpoint = self.dialing.endpoints.get_mut(&host).filter(|_| is_due)?;
        let (_, peer, rejection) = endpoint.rejections.pop_front()?;
        Some((peer, rejection))
    }

    /// Whether one of two hosts knows who the other one is.
    pub(crate) fn have_met(&mut self, a: usize, b: usize) -> bool {
        let introduced = &self.dialing.introduced;
        introduced.contains(&(a, b)) || introduced.contains(&(b, a)) || self.connection(a, b).up
    }

    /// Only connections and later introductions count for [`have_met`](Self::have_met).
    pub(crate) fn forget_introductions(&mut self) {
        self.dialing.introduced.clear();
    }
}

/// Dials.
impl State {
    fn peer(&mut self, host: usize, id: NodeId) -> Option<&mut Peer> {
        self.dialing.endpoints.get_mut(&host)?.peers.get_mut(&id)
    }

    /// The longest pause between two dials.
    fn backoff_us(&self) -> u64 {
        self.conditions.stall_us / 6
    }

    fn delay_dial(&mut self, host: usize, id: NodeId) {
        let backoff_us = self.backoff_us();
        let pause_us = self.rng.between(backoff_us / 2, backoff_us);
        let due_us = self.now_us + pause_us + dial_delay_us(backoff_us, self.ids[host], id);
        self.peer(host, id).expect("it is known").dial_us = due_us;
    }

    pub(super) fn rejection_us(&self, host: usize) -> u64 {
        let endpoint = self.dialing.endpoints.get(&host);
        let first = endpoint.and_then(|endpoint| endpoint.rejections.front());
        first.map_or(u64::MAX, |first| first.0)
    }

    /// The peers that are dialed: the host that dials, the id, and when.
    fn waiting(&self) -> impl Iterator<Item = (usize, NodeId, u64)> {
        self.dialing.endpoints.iter().flat_map(|(host, endpoint)| {
            let peers = endpoint.peers.iter().filter(|it| it.1.is_dialed());
            peers.map(|(id, peer)| (*host, *id, peer.dial_us))
        })
    }

    /// The time of the next dial, or of the next rejection that has not arrived yet.
    pub(super) fn next_dial_us(&self) -> u64 {
        let hosts = self.dialing.endpoints.keys();
        let rejections = hosts.map(|host| self.rejection_us(*host));
        let rejections = rejections.filter(|due_us| *due_us > self.now_us);
        let dials = self.waiting().map(|(.., due_us)| due_us);
        dials.chain(rejections).min().unwrap_or(u64::MAX)
    }

    /// Makes the dials that are due.
    pub(super) fn dial_all(&mut self) {
        let (now_us, forget_us) = (self.now_us, FORGET_UNLISTED * self.conditions.stall_us);
        loop {
            let Some((host, id, _)) = self.waiting().find(|(.., due_us)| *due_us <= now_us) else {
                return;
            };
            let endpoint = self.dialing.endpoints.get_mut(&host).expect("it dials");
            let peer = &endpoint.peers[&id];
            if !peer.is_listed && now_us > peer.lost_us + forget_us {
                endpoint.peers.remove(&id);
            } else {
                self.delay_dial(host, id);
                self.dial(host, id);
            }
        }
    }

    fn dial(&mut self, host: usize, target: NodeId) {
        let endpoints = &self.dialing.endpoints;
        let own = &endpoints[&host];
        let address = &own.peers[&target].address;
        let mut listening = endpoints.iter().filter(|it| it.1.address == *address);
        let Some((&to, other)) = listening.find(|it| !self.blocked(host, *it.0)) else {
            return;
        };
        let Some(refusal) = refusal_of(own, target, other) else {
            return match replacement(own.peers.get(&target), other) {
                Some(_) => self.counts.add("path: second process with an id refused"),
                None => self.accept(host, to),
            };
        };
        let refused = |by_peer| Rejection::Refused { by_peer, refusal };
        let is_search = own.peers[&target].connection.is_some();
        let mut rejections = Vec::from_iter((!is_search).then(|| (host, target, refused(true))));
        let known = other.peers.get(&own.id);
        let is_duplicate = matches!(refusal, Refusal::Duplicate { .. });
        if is_duplicate || known.is_some_and(|peer| peer.connection.is_none()) {
            rejections.push((to, own.id, refused(false)));
        }
        let is_meant = target == other.id && own.id != other.id;
        if own.cluster != other.cluster && is_meant && !own.introduction.is_empty() {
            let foreign = |of: &Endpoint, was_dialed| Rejection::Foreign {
                cluster: of.cluster,
                was_dialed,
                introduction: of.introduction.clone(),
            };
            rejections.push((to, own.id, foreign(own, false)));
            if !other.introduction.is_empty() && !is_search {
                rejections.push((host, target, foreign(other, true)));
                self.dialing.introduced.insert((host, to));
            }
        } else if !is_duplicate {
            rejections.push((to, own.id, Rejection::Misdial(refusal)));
        }
        self.counts.add(match refusal {
            Refusal::Cluster { .. } => "path: node of another cluster refused",
            Refusal::Duplicate { .. } => "path: second process with an id refused",
            _ => "path: wrong node dialed",
        });
        for (to, peer, rejection) in rejections {
            let due_us = self.now_us + self.delay();
            let endpoint = self.dialing.endpoints.get_mut(&to).expect("it listens");
            endpoint.rejections.push_back((due_us, peer, rejection));
        }
    }

    /// Opens a connection, which replaces the one that either side has with the other's id.
    fn accept(&mut self, dialer: usize, dialed: usize) {
        let epoch = self.connect(dialer, dialed);
        for (host, other) in [(dialer, dialed), (dialed, dialer)] {
            let theirs = &self.dialing.endpoints[&other];
            let (id, address, nonce) = (theirs.id, theirs.address.clone(), theirs.nonce);
            // The host has found the peer with this id, and dials no other process for it.
            let is_over = |(from, to): &(usize, usize)| *from == host && self.ids[*to] == id;
            self.dialing.introduced.retain(|pair| !is_over(pair));
            let own = self.dialing.endpoints.get_mut(&host).expect("it listens");
            own.rejections.retain(|(_, peer, _)| *peer != id);
            let peer = own.peers.entry(id).or_default();
            peer.declared.clone_from(&address);
            peer.is_protected = false;
            if !peer.is_listed {
                peer.address = address;
            }
            peer.nonces.retain(|earlier| *earlier != nonce);
            peer.nonces.push(nonce);
            peer.is_contested = false;
            let older = peer.connection.replace((other, epoch));
            if let Some((namesake, epoch)) = older.filter(|older| older.0 != other) {
                self.disconnect(host, namesake);
                self.channel(host, namesake).ready.clear();
                self.drop_in_flight(host, namesake);
                self.notify_down(host, namesake, epoch, self.now_us);
            }
        }
    }
}

/// The smaller id dials first.
fn dial_delay_us(backoff_us: u64, own: NodeId, peer: NodeId) -> u64 {
    if own < peer { 0 } else { 2 * backoff_us }
}

/// The connected process with the peer's id, if it keeps this one out.
fn replacement(peer: Option<&Peer>, process: &Endpoint) -> Option<u64> {
    let peer = peer.filter(|peer| peer.connection.is_some())?;
    let (latest, earlier) = peer.nonces.split_last()?;
    let is_elsewhere = peer.is_protected && peer.declared != process.address;
    let was_replaced = !peer.is_contested && earlier.contains(&process.nonce);
    (is_elsewhere || was_replaced).then_some(*latest)
}

/// Returns the reason, if any, why `dialed` refuses the hello of `dialer`, which is meant for the
/// node `target`.
fn refusal_of(dialer: &Endpoint, target: NodeId, dialed: &Endpoint) -> Option<Refusal> {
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
    let ours = replacement(dialed.peers.get(&dialer.id), dialer)?;
    Some(Refusal::Duplicate { ours, theirs })
}
