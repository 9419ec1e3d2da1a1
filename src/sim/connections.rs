//! The connections of a simulated host: the product's multiplexer on the simulated network.

use std::sync::Arc;

use net::{Event, Lane, Reason, SendError};
use storage::Membership;

use crate::flow::network::Network;
use crate::flow::network::link::{Link, Outgoing};
use crate::flow::network::multiplexer::{Multiplexer, OpenGroups};
use crate::raft::Message;
use crate::sim::network::{Frame, Packet, SentPromise, SimNetwork};
use crate::wire;
use crate::wire::presence::{ANNOUNCE, Announcement};

/// Simulated hosts count from 0, their ids from 1.
#[derive(Debug)]
pub(crate) struct SimConnections {
    me: usize,
    network: SimNetwork,
    multiplexer: Multiplexer,
}

impl Link for SimConnections {
    fn send(&mut self, frame: Outgoing<'_>) -> Result<(), SendError> {
        let Outgoing {
            to,
            group,
            lane,
            kind,
            head,
            body,
        } = frame;
        let mut state = self.network.state();
        if let Ok(wire::Frame::Message { message, .. }) = wire::decode(kind, head) {
            match message {
                // Record promises when they are sent, whether or not they arrive.
                Message::Vote { .. }
                | Message::VoteReply { .. }
                | Message::AppendReply { .. }
                | Message::HeartbeatReply { .. } => state.sent_promises.push(SentPromise {
                    by: self.me,
                    to: to as usize - 1,
                    message,
                }),
                Message::Removed { .. } => state.counts.add("path: removed node told by a peer"),
                _ => {}
            }
        }
        if !self.multiplexer.passes(to, group, kind) {
            return Err(SendError::Down);
        }
        let frame = Frame {
            group,
            kind,
            is_small: lane == Lane::Small,
            head: head.to_vec(),
            body: body.map_or_else(Vec::new, |body| body.as_ref().to_vec()),
        };
        state.send(self.me, to as usize - 1, lane == Lane::Bulk, frame)
    }

    fn amend(&mut self, announcement: Announcement) {
        self.multiplexer.amend(announcement);
        self.announce();
    }

    fn announce_anew(&mut self, announcement: Announcement) {
        self.multiplexer.reopen(announcement);
        self.announce();
    }

    fn set_members(&mut self, group: u32, members: Arc<Membership>) {
        let ids = members.members().iter().map(|member| member.id);
        self.network.state().set_dialed(self.me, group, ids);
    }
}

impl SimConnections {
    pub(crate) fn new(me: usize, network: SimNetwork) -> Self {
        Self {
            me,
            network,
            multiplexer: Multiplexer::new(me as u32),
        }
    }

    /// A group was opened here: dials its members. The next poll tells the peers of the group.
    pub(crate) fn open(&mut self, network: &Network) {
        let announcement = network.announcement();
        let timeout_us = network.election_timeout_us();
        self.multiplexer.open(announcement, timeout_us);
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

    /// Shows the other hosts that this one runs its groups. `is_running`: the thread of the consensus stages is not descheduled.
    pub(crate) fn exchange_heartbeats(
        &mut self,
        now_us: u64,
        is_running: bool,
        groups: &mut impl OpenGroups,
    ) -> bool {
        let mut state = self.network.state();
        let (me, multiplexer) = (self.me, &mut self.multiplexer);
        multiplexer.exchange_heartbeats(
            now_us,
            || is_running,
            groups,
            |peer, kind, head| {
                let frame = Frame {
                    group: 0,
                    kind,
                    is_small: false,
                    head: head.to_vec(),
                    body: Vec::new(),
                };
                let _ = state.send(me, peer as usize - 1, false, frame);
            },
        )
    }

    fn announce(&mut self) {
        let mut state = self.network.state();
        self.multiplexer.announce(|peer, kind, head| {
            let head = match kind {
                ANNOUNCE => state.announcement(head),
                _ => head.to_vec(),
            };
            let frame = Frame {
                group: 0,
                kind,
                is_small: false,
                head,
                body: Vec::new(),
            };
            let sent = state.send(self.me, peer as usize - 1, false, frame);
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
        for &from in &peers[..count] {
            let peer = from as u64 + 1;
            while left > 0 {
                let Some(delivery) = state.channel(me, from).ready.pop_front() else {
                    break;
                };
                left -= 1;
                let (channel, epoch) = (state.channel(me, from), delivery.epoch);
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
                        let reason = Reason::Closed;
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
