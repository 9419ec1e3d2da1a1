//! The connections of a simulated host: the product's multiplexer on the simulated network.

use std::sync::Arc;

use net::{Event, Lane, Reason, SendError};
use storage::Membership;

use crate::flow::network::Network;
use crate::flow::network::link::{Lanes, Link, Outgoing};
use crate::flow::network::multiplexer::{Multiplexer, OpenGroups};
use crate::life_cycle::admission::interface::{StatusLink, StatusSender};
use crate::raft::Message;
use crate::sim::network::{Frame, Packet, Rejection, SentPromise, SimNetwork, State};
use crate::types::NodeId;
use crate::wire;
use crate::wire::host_heartbeat::HOST_HEARTBEAT;
use crate::wire::presence::{ANNOUNCE, Announcement};

#[derive(Debug)]
pub(crate) struct SimConnections {
    me: usize,
    network: SimNetwork,
    multiplexer: Multiplexer,
}

/// The lanes of the host `me`.
struct SimLanes<'a> {
    me: usize,
    state: &'a mut State,
}

impl Lanes for SimLanes<'_> {
    fn push(&mut self, outgoing: Outgoing<'_>) -> Result<(), SendError> {
        let Outgoing { to, lane, kind, .. } = outgoing;
        let frame = Frame {
            group: outgoing.group,
            kind,
            is_small: lane == Lane::Small && kind != HOST_HEARTBEAT,
            head: outgoing.head.to_vec(),
            body: outgoing.body.map_or_else(Vec::new, |body| body.to_vec()),
        };
        self.state.send(self.me, to, lane == Lane::Bulk, frame)
    }

    fn bulk_bytes(&self, to: NodeId) -> usize {
        self.state.bulk_bytes(self.me, to)
    }

    fn received(&self, from: NodeId) -> (u64, usize) {
        self.state.received(self.me, from)
    }
}

impl Link for SimConnections {
    fn send(&mut self, frame: Outgoing<'_>) -> Result<(), SendError> {
        let Outgoing { to, kind, head, .. } = frame;
        let mut state = self.network.state();
        if let Ok(wire::Frame::Message { message, .. }) = wire::decode(kind, head) {
            match message {
                // Record promises when they are sent, whether or not they arrive.
                Message::Vote { .. }
                | Message::VoteReply { .. }
                | Message::AppendReply { .. }
                | Message::HeartbeatReply { .. } => {
                    state.sent_promises.push(SentPromise { to, message })
                }
                Message::Removed { .. } => state.counts.add("path: removed node told by a peer"),
                _ => {}
            }
        }
        let (me, state) = (self.me, &mut *state);
        self.multiplexer.send(frame, &mut SimLanes { me, state })
    }

    fn amend(&mut self, announcement: Announcement) {
        self.multiplexer.amend(announcement);
        self.announce();
    }

    fn reannounce(&mut self, announcement: Announcement) {
        self.multiplexer.reopen(announcement);
        self.announce();
    }

    fn set_members(&mut self, group: u32, members: Arc<Membership>) {
        self.network.state().set_members(self.me, group, &members);
    }
}

impl StatusLink for SimConnections {
    fn send_member_status(&mut self, to: NodeId, group: u32, head: &[u8]) {
        self.multiplexer.queue_member_status(to, group, head);
        self.announce();
    }

    fn introduce(&mut self, cluster: u64, introduction: Vec<u8>) {
        self.network
            .state()
            .introduce(self.me, cluster, introduction);
    }

    fn contest(&mut self, peer: NodeId) {
        self.network.state().contest(self.me, peer);
    }

    fn protect(&mut self, peer: NodeId, is_protected: bool) {
        self.network.state().protect(self.me, peer, is_protected);
    }
}

impl SimConnections {
    pub(crate) fn new(me: usize, network: SimNetwork) -> Self {
        Self {
            me,
            network,
            multiplexer: Multiplexer::new(NodeId(me as u32 + 1), usize::MAX),
        }
    }

    /// A group was opened here: dials its members. The next poll tells the peers of the group.
    pub(crate) fn open(&mut self, network: &Network) {
        let announcement = network.announcement();
        self.multiplexer.open(network);
        self.set_members(announcement.group, network.members());
    }

    /// A group was closed here, or has failed.
    pub(crate) fn close(&mut self, group: u32) {
        self.multiplexer.close(group);
        self.announce();
    }

    /// Passes what has arrived to the groups, in the same order as `runtime/connections.rs`.
    pub(crate) fn receive(&mut self, groups: &mut impl OpenGroups) -> usize {
        let taken = self.multiplexer.deliver_events(groups);
        let received = self.poll(groups);
        self.refill();
        self.announce();
        taken + received + self.multiplexer.deliver_events(groups)
    }

    /// Whether [`SimConnections::receive`] has something to do without any input.
    pub(crate) fn has_events(&self) -> bool {
        self.multiplexer.has_events()
    }

    /// When [`SimConnections::exchange_heartbeats`] has something to do.
    pub(crate) fn deadline_us(&self) -> u64 {
        self.multiplexer.deadline_us()
    }

    /// Takes the time in which each group with work gets one turn, for the next heartbeat.
    pub(crate) fn note_lag(&mut self, lag_us: u64) {
        self.multiplexer.note_lag(lag_us);
    }

    /// Shows the other hosts that this one runs its groups. `is_running`: the thread of the
    /// consensus stages is not descheduled.
    pub(crate) fn exchange_heartbeats(
        &mut self,
        now_us: u64,
        is_running: bool,
        groups: &mut impl OpenGroups,
    ) -> bool {
        let (me, state) = (self.me, &mut *self.network.state());
        let lanes = &mut SimLanes { me, state };
        self.multiplexer
            .exchange_heartbeats(now_us, || is_running, groups, lanes)
    }

    fn refill(&mut self) {
        let (me, state) = (self.me, &mut *self.network.state());
        self.multiplexer.release(&mut SimLanes { me, state });
    }

    fn announce(&mut self) {
        let mut state = self.network.state();
        self.multiplexer.announce(|peer, group, kind, head| {
            let head = match kind {
                ANNOUNCE => state.announcement(head),
                _ => head.to_vec(),
            };
            let frame = Frame {
                group,
                kind,
                is_small: false,
                head,
                body: Vec::new(),
            };
            let sent = state.send(self.me, peer, false, frame);
            sent.is_ok()
        });
    }

    /// Takes some of the packets that have arrived, as `net` would.
    fn poll(&mut self, groups: &mut impl OpenGroups) -> usize {
        let (me, multiplexer) = (self.me, &mut self.multiplexer);
        let mut state = self.network.state();
        let (peers, count) = state.shuffled_peers(me);
        let mut left = state.frames_per_poll();
        let mut taken = 0;
        while let Some((peer, rejection)) = state.take_rejection(me) {
            match rejection {
                Rejection::Refused { by_peer, refusal } => {
                    let event = Event::Refused {
                        peer,
                        by_peer,
                        refusal,
                    };
                    multiplexer.on(event, groups);
                }
                Rejection::Misdial(refusal) => Multiplexer::misdial(peer, refusal, groups),
                Rejection::Foreign {
                    cluster,
                    was_dialed,
                    introduction,
                } => {
                    let from = StatusSender {
                        id: peer,
                        cluster,
                        was_dialed,
                    };
                    Multiplexer::foreign(from, &introduction, groups);
                }
            }
            taken += 1;
        }
        for &from in &peers[..count] {
            // A socket reports its free space once. An announcement that is refused again asks
            // anew.
            state.channel(from, me).repeats_announcement = false;
            let (peer, reason) = (state.id_of(from), Reason::Closed);
            while left > 0 {
                let Some(delivery) = state.channel(me, from).ready.pop_front() else {
                    break;
                };
                left -= 1;
                let epoch = delivery.epoch;
                match (&delivery.packet, state.host_of(me, peer)) {
                    (Packet::Down, _) => state.note_down(me, from, epoch),
                    // The new connection replaces that of another host with the same id.
                    (Packet::Up, Some(namesake)) if namesake != from => {
                        state.channel(me, namesake).up_epoch = None;
                        multiplexer.on(Event::Down { peer, reason }, groups);
                    }
                    _ => {}
                }
                let channel = state.channel(me, from);
                let event = match &delivery.packet {
                    Packet::Up => {
                        channel.up_epoch = Some(epoch);
                        state.link_events.push((me, from, epoch, true));
                        Event::Up { peer, nonce: epoch }
                    }
                    // The host never saw that connection, or already knows that it is closed.
                    Packet::Down if channel.up_epoch.is_none_or(|up_epoch| up_epoch > epoch) => {
                        continue;
                    }
                    Packet::Down => {
                        channel.up_epoch = None;
                        state.link_events.push((me, from, epoch, false));
                        Event::Down { peer, reason }
                    }
                    Packet::Frame(_) if channel.up_epoch != Some(epoch) => continue,
                    Packet::Frame(frame) => Event::Frame {
                        peer,
                        kind: frame.kind,
                        group: frame.group,
                        head: &frame.head,
                        body: &frame.body,
                    },
                };
                multiplexer.on(event, groups);
                taken += 1;
            }
        }
        taken
    }
}
