//! The simulated network: one connection between each two hosts, which breaks and is made again,
//! and frames that take time.
//!
//! It keeps the contract of the `net` crate: a host gets `Up`, then frames, then `Down` for each
//! peer, and never a frame of an earlier connection in a later one. A host dials the members of its
//! groups. If both sides do, one connection remains, so here only that one exists. The side that
//! was dialed is up first. If the connection breaks before its answer arrives, the other side never
//! hears of it. A host reaches its members by their ids, unless it listens on an address
//! (`dialing.rs`).
//!
//! Within that contract a run has one of two networks:
//!
//! - A *reliable* one behaves like TCP. Frames of a lane are neither lost, duplicated nor
//!   reordered, unless the connection breaks.
//! - A *lossy* one also loses, duplicates and reorders single frames, which the core must tolerate.
//!   Forwarded proposals are never duplicated: no stream does that, and applying them twice is not
//!   harmless. Frames about the presence of groups, and the member statuses of their members,
//!   arrive once and in order: like a hello, they are sent once on each connection.
//!
//! A reliable network may also have links with a capacity (`pipe.rs`).

mod dialing;
mod pipe;
mod repeats;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, MutexGuard};

use net::SendError;
use storage::Membership;
use storage::lock::Mutex;

use crate::raft::Message;
use crate::sim::counts::Counts;
use crate::sim::network::dialing::Dialing;
use crate::sim::network::pipe::Pipe;
use crate::sim::rng::Rng;
use crate::types::NodeId;
use crate::wire;
use crate::wire::member_status::MEMBER_STATUS;
use crate::wire::presence::{self, ANNOUNCE, MAX_ROWS, PresenceFrame, is_presence};

pub(crate) use dialing::Rejection;
pub(crate) use pipe::{LinkSpeed, Traffic};

/// The properties of the network in one run.
#[derive(Clone, Debug, Default)]
pub(crate) struct NetworkConditions {
    /// A frame takes at least `delay_us`, and up to `spread_us` longer.
    pub(crate) delay_us: u64,
    pub(crate) spread_us: u64,
    /// Probability that a frame takes up to `spike_us` longer.
    pub(crate) spike_ppm: u64,
    pub(crate) spike_us: u64,
    /// Probabilities that a single frame is lost, duplicated or reordered. The network is lossy if
    /// `loss_ppm > 0`.
    pub(crate) loss_ppm: u64,
    pub(crate) double_ppm: u64,
    pub(crate) overtake_ppm: u64,
    /// A connection is closed after being blocked for this long.
    pub(crate) stall_us: u64,
    /// Most frames that wait in one direction; the next one is refused as `Full`.
    pub(crate) queue_frames: usize,
    /// Probability that a host announces its groups very often in one frame, as if they had
    /// restarted each time.
    pub(crate) repeat_ppm: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum Packet {
    /// The connection to the peer is open.
    Up,
    Down,
    Frame(Frame),
}

#[derive(Clone, Debug)]
pub(crate) struct Frame {
    pub(crate) group: u32,
    pub(crate) kind: u8,
    /// The frame is in the small lane, and [`State::drop_small_frames`] may drop it.
    pub(crate) is_small: bool,
    pub(crate) head: Vec<u8>,
    pub(crate) body: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) peer: usize,
    pub(crate) epoch: u64,
    pub(crate) packet: Packet,
}

impl Delivery {
    /// A duplicate, or `None` if the packet must not be duplicated.
    fn copy(&self) -> Option<Self> {
        match &self.packet {
            Packet::Frame(frame) if frame.kind != wire::FORWARD => Some(Self {
                packet: self.packet.clone(),
                ..*self
            }),
            _ => None,
        }
    }

    /// Whether it tells which groups are open.
    fn is_presence(&self) -> bool {
        matches!(&self.packet, Packet::Frame(frame) if is_presence(frame.kind) || frame.kind == MEMBER_STATUS)
    }
}

/// A message that promises something durable, recorded for the checks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentPromise {
    pub(crate) to: NodeId,
    pub(crate) message: Message,
}

#[derive(Clone, Debug, Default)]
struct Connection {
    epoch: u64,
    up: bool,
    /// Time of the next attempt to connect.
    connect_us: u64,
    /// The side that has dialed.
    dialer: usize,
    /// Since when at least one direction is blocked.
    blocked_us: Option<u64>,
}

/// One direction of a connection: from a peer to a host.
#[derive(Debug, Default)]
pub(crate) struct Channel {
    /// Received, not yet taken by the host.
    pub(crate) ready: VecDeque<Delivery>,
    /// The connection whose `Up` the host has taken and whose `Down` it has not.
    pub(crate) up_epoch: Option<u64>,
    /// The peer had no capacity to announce its groups, and tries again.
    pub(crate) repeats_announcement: bool,
    /// Frames held back by a cut.
    held_back: VecDeque<Delivery>,
    cut: bool,
    /// Arrival times of the last connection event and of the last frame of each lane.
    event_due_us: u64,
    lane_due_us: [u64; 2],
}

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) now_us: u64,
    pub(crate) conditions: NetworkConditions,
    pub(crate) hosts: usize,
    pub(crate) sent_promises: Vec<SentPromise>,
    /// Connection events taken by hosts since the last check: `(host, peer, connection, is up)`.
    pub(crate) link_events: Vec<(usize, usize, u64, bool)>,
    pub(crate) counts: Counts,
    /// The first data that a pipe has taken twice without a request of the receiver.
    pub(crate) unrequested_repeat: Option<String>,
    rng: Rng,
    /// By host: the id of its node.
    ids: Vec<NodeId>,
    dialing: Dialing,
    alive: Vec<bool>,
    paused: Vec<bool>,
    /// By host and group: bits of the hosts that it dials, also while it is down.
    dialed: Vec<BTreeMap<u32, u64>>,
    /// By host: the same for all of its groups together.
    dialed_by_any: Vec<u64>,
    connections: Vec<Connection>,
    channels: Vec<Channel>,
    /// One for each channel if the links have a capacity; otherwise none.
    pipes: Vec<Pipe>,
    /// By host: packets in flight, by arrival time.
    in_flight: Vec<BTreeMap<(u64, u64), Delivery>>,
    seq: u64,
}

/// Handle of the simulated network. Clones refer to the same one.
#[derive(Clone, Debug)]
pub(crate) struct SimNetwork(Arc<Mutex<State>>);

impl SimNetwork {
    pub(crate) fn new(hosts: usize, conditions: NetworkConditions, rng: Rng) -> Self {
        Self(Arc::new(Mutex::new(State {
            now_us: 0,
            conditions,
            hosts,
            sent_promises: Vec::new(),
            link_events: Vec::new(),
            counts: Counts::default(),
            unrequested_repeat: None,
            rng,
            ids: (1..=hosts as u32).map(NodeId).collect(),
            dialing: Dialing::default(),
            alive: vec![false; hosts],
            paused: vec![false; hosts],
            dialed: vec![BTreeMap::new(); hosts],
            dialed_by_any: vec![0; hosts],
            connections: vec![Connection::default(); hosts * hosts],
            channels: (0..hosts * hosts).map(|_| Channel::default()).collect(),
            pipes: Vec::new(),
            in_flight: (0..hosts).map(|_| BTreeMap::new()).collect(),
            seq: 0,
        })))
    }

    /// Never contended: the simulation has one thread.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    /// The direction to `to` from `from`.
    pub(crate) fn channel(&mut self, to: usize, from: usize) -> &mut Channel {
        &mut self.channels[to * self.hosts + from]
    }

    pub(crate) fn id_of(&self, host: usize) -> NodeId {
        self.ids[host]
    }

    /// The host with this id that `host` knows to be up.
    pub(crate) fn host_of(&self, host: usize, id: NodeId) -> Option<usize> {
        let is_up = |other: usize| self.channels[host * self.hosts + other].up_epoch.is_some();
        (0..self.hosts).find(|other| self.ids[*other] == id && is_up(*other))
    }

    fn connection(&mut self, a: usize, b: usize) -> &mut Connection {
        &mut self.connections[a.min(b) * self.hosts + a.max(b)]
    }

    fn delay(&mut self) -> u64 {
        let NetworkConditions {
            delay_us,
            spread_us,
            spike_ppm,
            spike_us,
            ..
        } = self.conditions;
        let mut delay = delay_us + self.rng.below(spread_us + 1);
        if self.rng.chance(spike_ppm) {
            delay += self.rng.below(spike_us + 1);
            self.counts.add("network: frame delayed");
        }
        delay
    }

    fn schedule(&mut self, to: usize, due_us: u64, delivery: Delivery) {
        self.seq += 1;
        self.in_flight[to].insert((due_us, self.seq), delivery);
    }

    /// Delivers a packet that later ones must not overtake.
    fn notify(&mut self, to: usize, delivery: Delivery, due_us: u64) {
        let channel = self.channel(to, delivery.peer);
        channel.event_due_us = channel.event_due_us.max(due_us);
        let due = channel.event_due_us;
        self.schedule(to, due, delivery);
    }

    /// Tells `to` that its connection with `peer` has ended.
    fn notify_down(&mut self, to: usize, peer: usize, epoch: u64, due_us: u64) {
        let packet = Packet::Down;
        let delivery = Delivery {
            peer,
            epoch,
            packet,
        };
        self.notify(to, delivery, due_us);
    }

    /// Sends a frame to the peer with this id; `bulk` selects the lane.
    pub(crate) fn send(
        &mut self,
        from: usize,
        id: NodeId,
        bulk: bool,
        frame: Frame,
    ) -> Result<(), SendError> {
        let to = self.host_of(from, id).ok_or(SendError::Down)?;
        let epoch = self.channel(from, to).up_epoch.expect("it is up");
        if !self.pipes.is_empty() {
            return self.send_through_pipe((to, from), epoch, bulk, frame);
        }
        let delivery = Delivery {
            peer: from,
            epoch,
            packet: Packet::Frame(frame),
        };
        let is_presence = delivery.is_presence();
        let is_full = !self.has_capacity(to, from);
        self.channel(to, from).repeats_announcement = is_presence && is_full;
        if is_full {
            self.counts.add("network: send queue full");
            return Err(SendError::Full);
        }
        let connection = self.connection(from, to);
        if !connection.up || connection.epoch != epoch {
            return Ok(()); // The other end has closed the connection; this one does not know yet.
        }
        let foul = self.conditions.loss_ppm > 0 && !is_presence;
        let channel = self.channel(to, from);
        if channel.cut && !foul {
            channel.held_back.push_back(delivery);
            return Ok(());
        }
        if channel.cut || (foul && self.rng.chance(self.conditions.loss_ppm)) {
            self.counts.add("network: frame lost");
            return Ok(());
        }
        if foul
            && self.rng.chance(self.conditions.double_ppm)
            && let Some(copy) = delivery.copy()
        {
            let due = self.now_us + self.delay() + self.delay();
            let due = due.max(self.channel(to, from).event_due_us);
            self.counts.add("network: frame duplicated");
            self.schedule(to, due, copy);
        }
        self.transmit(to, from, bulk, delivery);
        Ok(())
    }

    /// The head of an announcement as the peer gets it.
    pub(crate) fn announcement(&mut self, head: &[u8]) -> Vec<u8> {
        let (row_len, rows) = head.split_at(8);
        let count = match presence::decode(ANNOUNCE, head) {
            Ok(PresenceFrame::Announce(rows)) => rows.len(),
            other => unreachable!("a host announces its groups by {other:?}"),
        };
        if count == 0 || !self.rng.chance(self.conditions.repeat_ppm) {
            return head.to_vec();
        }
        self.counts.add("network: announcement repeated");
        // A full frame would not end the announcement.
        let most = (MAX_ROWS - 1) / count;
        let rows = rows.repeat(most.max(1));
        [row_len, rows.as_slice()].concat()
    }

    /// Drops the small frames of a group that are in flight or behind a cut. On a real connection
    /// they precede the next announcement, so a later generation of the group never gets them. Here
    /// an announcement overtakes frames that are delayed.
    pub(crate) fn drop_small_frames(&mut self, group: u32) {
        let is_dropped = |delivery: &Delivery| {
            let is_of_group = |frame: &Frame| frame.is_small && frame.group == group;
            matches!(&delivery.packet, Packet::Frame(frame) if is_of_group(frame))
        };
        for in_flight in &mut self.in_flight {
            in_flight.retain(|_, delivery| !is_dropped(delivery));
        }
        for channel in &mut self.channels {
            channel.held_back.retain(|delivery| !is_dropped(delivery));
        }
    }

    fn has_capacity(&mut self, to: usize, from: usize) -> bool {
        let most = self.conditions.queue_frames;
        let channel = self.channel(to, from);
        channel.held_back.len() + channel.ready.len() < most
    }

    fn transmit(&mut self, to: usize, from: usize, bulk: bool, delivery: Delivery) {
        let due = self.now_us + self.delay();
        if delivery.is_presence() {
            // Nothing that is sent later overtakes it.
            return self.notify(to, delivery, due);
        }
        let overtakes =
            self.conditions.loss_ppm > 0 && self.rng.chance(self.conditions.overtake_ppm);
        let channel = self.channel(to, from);
        let mut due = due.max(channel.event_due_us);
        if overtakes {
            self.counts.add("network: frame reordered");
        } else {
            let lane = &mut channel.lane_due_us[usize::from(bulk)];
            due = due.max(*lane);
            *lane = due;
        }
        self.schedule(to, due, delivery);
    }

    /// Moves the network to `now_us`: opens and closes connections, and delivers packets that have
    /// arrived.
    pub(crate) fn tick(&mut self, now_us: u64) {
        self.now_us = now_us;
        self.dial_all();
        for a in 0..self.hosts {
            for b in a + 1..self.hosts {
                self.tick_connection(a, b);
            }
            if !self.pipes.is_empty() {
                self.tick_pipes(a);
            }
            self.receive_due(a);
        }
    }

    fn blocked(&self, a: usize, b: usize) -> bool {
        let (channels, paused) = (&self.channels[..], &self.paused[..]);
        let is_cut = channels[a * self.hosts + b].cut || channels[b * self.hosts + a].cut;
        is_cut || paused[a] || paused[b]
    }

    /// Whether an attempt to connect would succeed.
    fn may_connect(&self, a: usize, b: usize) -> bool {
        self.alive[a] && self.alive[b] && self.is_dialed(a, b) && !self.blocked(a, b)
    }

    fn tick_connection(&mut self, a: usize, b: usize) {
        let now_us = self.now_us;
        let blocked = self.blocked(a, b);
        let stall_us = self.conditions.stall_us;
        let connection = self.connection(a, b);
        if !blocked {
            connection.blocked_us = None;
        }
        if connection.up {
            if blocked && now_us >= *connection.blocked_us.get_or_insert(now_us) + stall_us {
                self.counts.add("path: connection closed after a stall");
                self.disconnect(a, b);
            }
        } else if now_us >= connection.connect_us && self.may_connect(a, b) {
            let mut dialer = if self.rng.chance(500_000) { a } else { b };
            if !self.dials(dialer, a + b - dialer) {
                dialer = a + b - dialer;
            }
            self.connect(dialer, a + b - dialer);
        }
    }

    /// The members of a group have changed on a host, or the group was opened there.
    pub(crate) fn set_members(&mut self, host: usize, group: u32, members: &Membership) {
        if self.set_peers(host, members) {
            return;
        }
        let ids = members.members().iter().map(|member| member.id);
        let bits = ids.fold(0, |bits, id| bits | 1 << (id.0 - 1));
        self.dialed[host].insert(group, bits);
        self.dialed_by_any[host] = self.dialed[host].values().fold(0, |all, bits| all | bits);
    }

    fn dials(&self, host: usize, peer: usize) -> bool {
        self.dialed_by_any[host] >> peer & 1 == 1
    }

    /// Whether at least one of the two dials the other one.
    fn is_dialed(&self, a: usize, b: usize) -> bool {
        self.dials(a, b) || self.dials(b, a)
    }

    /// Opens a connection, and returns its epoch.
    fn connect(&mut self, dialer: usize, dialed: usize) -> u64 {
        let connection = self.connection(dialer, dialed);
        (connection.up, connection.dialer) = (true, dialer);
        connection.epoch += 1;
        let epoch = connection.epoch;
        let mut due_us = self.now_us;
        // The hello reaches the side that was dialed, and then its answer the other one.
        for (to, peer) in [(dialed, dialer), (dialer, dialed)] {
            due_us += self.delay();
            // The host may not have seen the end of the previous connection. The new one reports
            // it, and drops the packets of the old one.
            self.drop_in_flight(to, peer);
            self.notify_down(to, peer, epoch - 1, due_us);
            let packet = Packet::Up;
            let up = Delivery {
                peer,
                epoch,
                packet,
            };
            self.notify(to, up, due_us);
        }
        epoch
    }

    fn drop_in_flight(&mut self, to: usize, from: usize) {
        self.in_flight[to].retain(|_, delivery| delivery.peer != from);
        self.channel(to, from).event_due_us = self.now_us;
    }

    fn receive_due(&mut self, to: usize) {
        while let Some(first) = self.in_flight[to].first_entry() {
            if first.key().0 > self.now_us {
                break;
            }
            let delivery = first.remove();
            let channel = self.channel(to, delivery.peer);
            if matches!(delivery.packet, Packet::Down) {
                // Closing a connection drops what was received but not taken.
                let epoch = delivery.epoch;
                channel.ready.retain(|delivery| {
                    delivery.epoch > epoch || matches!(delivery.packet, Packet::Up)
                });
            }
            channel.ready.push_back(delivery);
        }
    }

    /// Closes the connection; each end learns of it after a delay of its own.
    pub(crate) fn disconnect(&mut self, a: usize, b: usize) {
        let connection = self.connection(a, b);
        if !std::mem::take(&mut connection.up) {
            return;
        }
        connection.blocked_us = None;
        let (epoch, dialer) = (connection.epoch, connection.dialer);
        let again = self.now_us + self.rng.between(1_000, 100_000);
        self.connection(a, b).connect_us = again;
        for (to, peer) in [(a, b), (b, a)] {
            self.channel(to, peer).held_back.clear();
            if to == dialer && self.rng.chance(500_000) {
                self.lose_answer(to, peer);
            }
            let due_us = self.now_us + self.delay();
            self.notify_down(to, peer, epoch, due_us);
        }
    }

    /// The side that has dialed does not hear of the connection, if it has not yet.
    fn lose_answer(&mut self, dialer: usize, peer: usize) {
        let in_flight = &mut self.in_flight[dialer];
        let before = in_flight.len();
        let is_answer =
            |delivery: &Delivery| delivery.peer == peer && matches!(delivery.packet, Packet::Up);
        in_flight.retain(|_, delivery| !is_answer(delivery));
        if in_flight.len() < before {
            self.counts.add("path: connection up on one side only");
        }
    }

    /// Blocks the direction to `to` from `from`, or opens it again.
    pub(crate) fn cut(&mut self, to: usize, from: usize, cut: bool) {
        if let Some(pipe) = self.pipes.get_mut(to * self.hosts + from) {
            pipe.set_cut(cut, self.now_us);
        }
        let channel = self.channel(to, from);
        channel.cut = cut;
        if cut {
            return;
        }
        let held_back = std::mem::take(&mut channel.held_back);
        for delivery in held_back {
            // The order in which they were sent replaces the lanes here.
            self.transmit(to, from, true, delivery);
        }
    }

    /// Separates the hosts with these bits from the others; 0 ends the partition.
    pub(crate) fn partition(&mut self, side: u64) {
        for to in 0..self.hosts {
            (0..self.hosts)
                .for_each(|from| self.cut(to, from, (side >> to ^ side >> from) & 1 == 1));
        }
    }

    /// A paused host takes no packets; its peers close their connections in the end.
    pub(crate) fn set_paused(&mut self, host: usize, paused: bool) {
        self.paused[host] = paused;
    }

    pub(crate) fn host_started(&mut self, host: usize) {
        self.alive[host] = true;
        self.paused[host] = false;
    }

    /// Removes a host. Its peers notice after a short delay, or, if `silently`, only by timeout.
    pub(crate) fn host_ended(&mut self, host: usize, silently: bool) {
        self.alive[host] = false;
        self.stop_listening(host);
        self.in_flight[host].clear();
        for peer in (0..self.hosts).filter(|&peer| peer != host) {
            let cut = self.channel(host, peer).cut;
            *self.channel(host, peer) = Channel {
                cut,
                ..Channel::default()
            };
            let again_us = self.now_us + self.rng.between(1_000, 50_000);
            let connection = self.connection(host, peer);
            let (was_up, epoch) = (std::mem::take(&mut connection.up), connection.epoch);
            connection.blocked_us = None;
            connection.connect_us = again_us;
            self.channel(peer, host).held_back.clear();
            if was_up {
                let in_us = if silently {
                    self.conditions.stall_us
                } else {
                    self.delay()
                };
                self.notify_down(peer, host, epoch, self.now_us + in_us);
            }
        }
    }

    /// Whether the host's next poll of its link would find a packet.
    pub(crate) fn has_input(&mut self, host: usize) -> bool {
        let now_us = self.now_us;
        let first = self.in_flight[host].first_key_value();
        if first.is_some_and(|(key, _)| key.0 <= now_us) || self.rejection_us(host) <= now_us {
            return true;
        }
        (0..self.hosts).any(|peer| {
            let channel = self.channel(host, peer);
            !channel.ready.is_empty()
                || self.channel(peer, host).repeats_announcement && self.has_capacity(peer, host)
        })
    }

    /// Time of the next event inside the network.
    pub(crate) fn next_us(&self) -> u64 {
        let of_pipes = self.pipes.iter().map(Pipe::next_us);
        let mut next = of_pipes.fold(self.next_dial_us(), u64::min);
        for a in 0..self.hosts {
            if !self.paused[a] && self.alive[a] {
                next = next.min(
                    self.in_flight[a]
                        .first_key_value()
                        .map_or(u64::MAX, |(key, _)| key.0),
                );
            }
            for b in a + 1..self.hosts {
                let connection = &self.connections[a * self.hosts + b];
                if !connection.up {
                    if self.may_connect(a, b) {
                        next = next.min(connection.connect_us);
                    }
                } else if self.blocked(a, b) {
                    let since_us = connection.blocked_us.unwrap_or(self.now_us);
                    next = next.min(since_us + self.conditions.stall_us);
                }
            }
        }
        next
    }

    pub(crate) fn shuffled_peers(&mut self, host: usize) -> ([usize; 8], usize) {
        let mut peers = [0; 8];
        let mut count = 0;
        for peer in (0..self.hosts).filter(|&peer| peer != host) {
            peers[count] = peer;
            count += 1;
        }
        for at in (1..count).rev() {
            peers.swap(at, self.rng.below(at as u64 + 1) as usize);
        }
        (peers, count)
    }

    pub(crate) fn frames_per_poll(&mut self) -> u64 {
        self.rng.between(1, 32)
    }
}
