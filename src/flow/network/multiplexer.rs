//! Shares the connections of a host among its groups: passes each received frame to its group, and
//! tells the peers which groups are open here.
//!
//! `presence.rs` has the rules. This module has no sockets: they are in `runtime/connections.rs`,
//! and the simulator has its own network.

use std::collections::BTreeMap;
use std::sync::Arc;

use net::{Event, Lane, SendError};
use storage::HistoryId;

use crate::flow::links::shared::lags::PublishedLags;
use crate::flow::network::Network;
use crate::flow::network::host_heartbeats::HostHeartbeats;
use crate::flow::network::link::{Lanes, LinkEvent, Outgoing};
use crate::flow::network::outbox::{LANE_BYTES, Outbox};
use crate::flow::network::pieces::Assembler;
use crate::flow::network::presence::Presence;
use crate::life_cycle::admission::interface::{GroupEvent, StatusSender};
use crate::types::NodeId;
use crate::wire::host_heartbeat::{self, HOST_HEARTBEAT, HostHeartbeat};
use crate::wire::member_status::MEMBER_STATUS;
use crate::wire::piece::PIECE;
use crate::wire::presence::{self, Announcement, PresenceFrame, is_presence};

/// The groups of a host, as the connections see them.
pub(crate) trait OpenGroups {
    /// The ids of all open groups.
    fn ids(&self) -> Vec<u32>;
    /// Runs something on a group's part of the network stage. `None`: the group is not open here,
    /// or has failed.
    fn with<T>(&mut self, group: u32, run: impl FnOnce(&mut Network) -> T) -> Option<T>;
    /// Schedules a turn for a group that has received input.
    fn poll_next(&mut self, group: u32);
}

#[derive(Debug)]
pub(crate) struct Multiplexer {
    presence: Presence,
    heartbeats: HostHeartbeats,
    lags: Arc<PublishedLags>,
    /// Member statuses that wait for capacity in a lane, by peer and group.
    statuses: BTreeMap<NodeId, BTreeMap<u32, Vec<u8>>>,
    /// The outbox of each peer whose link has been full.
    outboxes: BTreeMap<NodeId, Outbox>,
    /// The assembler of each peer whose frames arrive slowly.
    assemblers: BTreeMap<NodeId, Assembler>,
    max_frame_bytes: usize,
}

impl Multiplexer {
    pub(crate) fn new(node: NodeId, max_frame_bytes: usize) -> Self {
        Self {
            presence: Presence::new(node),
            heartbeats: HostHeartbeats::default(),
            lags: Arc::default(),
            statuses: BTreeMap::new(),
            outboxes: BTreeMap::new(),
            assemblers: BTreeMap::new(),
            max_frame_bytes,
        }
    }

    /// A group was opened here. [`Multiplexer::announce`] tells the peers.
    pub(crate) fn open(&mut self, network: &Network) {
        let announcement = network.announcement();
        network.shared.host.lags.get_or_init(|| self.lags.clone());
        self.heartbeats
            .open(announcement.group, network.election_timeout_us);
        self.presence.open(announcement);
    }

    /// A group was closed here, or has failed.
    pub(crate) fn close(&mut self, group: u32) {
        self.heartbeats.close(group);
        for statuses in self.statuses.values_mut() {
            statuses.remove(&group);
        }
        self.withdraw(group);
    }

    /// See `Link::reannounce`.
    pub(crate) fn reopen(&mut self, announcement: Announcement) {
        self.withdraw(announcement.group);
        self.presence.open(announcement);
    }

    /// Ends the presence of a group, and drops the group's waiting frames.
    fn withdraw(&mut self, group: u32) {
        self.presence.close(group);
        for outbox in self.outboxes.values_mut() {
            outbox.close(group);
        }
    }

    /// See `Link::amend`.
    pub(crate) fn amend(&mut self, announcement: Announcement) {
        self.presence.amend(announcement);
    }

    /// Whether a frame of the group may pass to and from the peer. A member status also passes
    /// between members that refuse each other.
    fn passes(&self, peer: NodeId, group: u32, kind: u8) -> bool {
        self.presence.is_up(peer, group)
            || kind == MEMBER_STATUS && self.presence.exchanges_statuses(peer, group)
    }

    /// Queues a frame of a group in its lane. On a full link, a bulk frame waits for
    /// [`Multiplexer::release`].
    #[inline]
    pub(crate) fn send(
        &mut self,
        frame: Outgoing<'_>,
        lanes: &mut impl Lanes,
    ) -> Result<(), SendError> {
        let to = frame.to;
        if !self.passes(to, frame.group, frame.kind) {
            return Err(SendError::Down);
        }
        let is_first = || self.outboxes.get(&to).is_none_or(|it| it.lets_pass(&frame));
        if frame.lane == Lane::Small || lanes.bulk_bytes(to) < LANE_BYTES && is_first() {
            lanes.push(frame)
        } else {
            let outbox = self.outboxes.entry(to).or_default();
            let is_next = !outbox.has_frames();
            outbox.push(frame)?;
            if is_next {
                outbox.release(to, lanes); // The lane may have capacity for the first pieces.
            }
            Ok(())
        }
    }

    /// Moves waiting frames to the lanes that have capacity. Returns how many.
    #[inline]
    pub(crate) fn release(&mut self, lanes: &mut impl Lanes) -> usize {
        if self.outboxes.is_empty() {
            return 0;
        }
        let waiting = self.outboxes.iter_mut().filter(|(_, it)| it.has_frames());
        waiting.map(|(to, outbox)| outbox.release(*to, lanes)).sum()
    }

    /// Queues a group's member status for [`Multiplexer::announce`], replacing any queued status.
    pub(crate) fn queue_member_status(&mut self, peer: NodeId, group: u32, head: &[u8]) {
        if self.passes(peer, group, MEMBER_STATUS) {
            let statuses = self.statuses.entry(peer).or_default();
            statuses.insert(group, head.to_vec());
        }
    }

    /// Whether a connected peer has announced this history of a group.
    pub(crate) fn has_announced(&self, peer: NodeId, group: u32, history: HistoryId) -> bool {
        history.is_some() && self.presence.history_of(peer, group) == history
    }

    /// Whether a frame from an unknown machine shows that its sender is a member of an open group.
    pub(crate) fn vouches_for(claim: net::Claim<'_>, groups: &mut impl OpenGroups) -> bool {
        let Ok(PresenceFrame::Announce(rows)) = presence::decode(claim.kind, claim.head) else {
            return false;
        };
        rows.iter().any(|row| {
            let theirs = row.announcement;
            let knows = |network: &mut Network| network.knows(claim.peer, &theirs, claim.password);
            groups.with(theirs.group, knows) == Some(true)
        })
    }

    /// A node was refused because it dialed this node in place of another.
    pub(crate) fn misdial(peer: NodeId, refusal: net::Refusal, groups: &mut impl OpenGroups) {
        for group in groups.ids() {
            deliver_if_relevant(groups, group, LinkEvent::Misdial { peer, refusal });
        }
    }

    /// A node of another cluster was refused.
    pub(crate) fn foreign(from: StatusSender, introduction: &[u8], groups: &mut impl OpenGroups) {
        for group in groups.ids() {
            deliver(groups, group, LinkEvent::Foreign { from, introduction });
        }
    }

    /// Handles an event of the connections. A group that takes no input delays no other group: its
    /// frames wait in its own backlog (`backlog.rs`).
    pub(crate) fn on(&mut self, event: Event<'_>, groups: &mut impl OpenGroups) {
        match event {
            Event::Up { peer, .. } => {
                // Whether a directory replaces a lost one may have changed since the last
                // connection.
                for group in groups.ids() {
                    let announcement = groups.with(group, |network| network.announcement());
                    announcement
                        .into_iter()
                        .for_each(|row| self.presence.open(row));
                    deliver_if_relevant(groups, group, LinkEvent::Connected { peer });
                }
                self.presence.connected(peer);
                self.heartbeats.connected(peer);
            }
            Event::Down { peer, reason } => {
                let node = self.presence.node().0;
                tracing::debug!(node, peer = peer.0, "peer disconnected: {reason}");
                self.presence.disconnected(peer);
                for group in groups.ids() {
                    deliver_if_relevant(groups, group, LinkEvent::Disconnected { peer });
                }
                self.heartbeats.disconnected(peer);
                self.publish_lags(groups);
                self.outboxes.remove(&peer);
                self.assemblers.remove(&peer);
                self.statuses.remove(&peer);
            }
            Event::Refused {
                peer,
                by_peer: false,
                refusal,
            } if self.presence.is_connected(peer) => {
                for group in groups.ids() {
                    deliver_if_relevant(groups, group, LinkEvent::Namesake { peer, refusal });
                }
            }
            Event::Refused {
                peer,
                by_peer,
                refusal,
            } => {
                for group in groups.ids() {
                    let refused = LinkEvent::Refused {
                        peer,
                        by_peer,
                        refusal,
                    };
                    deliver(groups, group, refused);
                }
            }
            Event::Frame {
                peer,
                kind: HOST_HEARTBEAT,
                head,
                ..
            } => self.take_heartbeat(peer, head, groups),
            Event::Frame {
                peer,
                group,
                kind: PIECE,
                head,
                body,
            } => self.take_piece((peer, group), head, body, groups),
            Event::Frame {
                peer, kind, head, ..
            } if is_presence(kind) => {
                if let Err(error) = self.presence.received(peer, kind, head)
                    && self.presence.may_warn(peer)
                {
                    let node = self.presence.node().0;
                    tracing::warn!(
                        node,
                        peer = peer.0,
                        "announcement of groups not applied: {error}"
                    );
                }
            }
            Event::Frame {
                peer,
                group,
                kind,
                head,
                body,
            } => self.pass_on((peer, group, kind), head, body, groups),
        }
        self.deliver_events(groups);
    }

    /// Passes a frame to its group.
    #[inline]
    fn pass_on(
        &self,
        (peer, group, kind): (NodeId, u32, u8),
        head: &[u8],
        body: &[u8],
        groups: &mut impl OpenGroups,
    ) {
        if self.passes(peer, group, kind) {
            let frame = LinkEvent::Frame {
                peer,
                kind,
                head,
                body,
            };
            deliver(groups, group, frame);
        } else {
            // Sent before the peer knew that the group is closed here.
            let node = self.presence.node().0;
            tracing::debug!(
                node,
                group,
                peer = peer.0,
                kind,
                "frame dropped: its group is not up"
            );
        }
    }

    fn take_piece(
        &mut self,
        (peer, group): (NodeId, u32),
        head: &[u8],
        body: &[u8],
        groups: &mut impl OpenGroups,
    ) {
        let assembler = self.assemblers.entry(peer).or_default();
        match assembler.add(head, body, self.max_frame_bytes) {
            Ok(Some(last)) => {
                let body = self.assemblers[&peer].body();
                self.pass_on((peer, group, last.kind), last.head, body, groups);
            }
            Err(error) if self.presence.may_warn(peer) => {
                let (node, max_frame_bytes) = (self.presence.node().0, self.max_frame_bytes);
                tracing::warn!(
                    node,
                    group,
                    peer = peer.0,
                    max_frame_bytes,
                    "frame in pieces dropped: {error}; give all nodes the same max_message_bytes"
                );
            }
            Ok(None) | Err(_) => {}
        }
    }

    fn take_heartbeat(&mut self, peer: NodeId, head: &[u8], groups: &mut impl OpenGroups) {
        // A peer that sends no valid heartbeat eventually counts as silent.
        if let Ok(heartbeat) = host_heartbeat::decode(head) {
            self.heartbeats.received(peer, heartbeat);
            self.publish_lags(groups);
            let asks_for_pieces = heartbeat.asks_for_pieces;
            if asks_for_pieces || self.outboxes.contains_key(&peer) {
                self.outboxes.entry(peer).or_default().splitter.is_asked = asks_for_pieces;
            }
        }
    }

    fn publish_lags(&self, groups: &mut impl OpenGroups) {
        let own = self.presence.node();
        let lags = self.heartbeats.lags(own).map(Arc::new);
        if !self.lags.set(lags.as_ref()) {
            return;
        }
        let is_slow = |id| lags.as_ref().is_some_and(|it| it.slow.contains(&id));
        for group in groups.ids() {
            let leader = groups.with(group, |network| network.shared.leader());
            let leader = leader.flatten();
            if leader.is_some_and(|id| id == own || is_slow(id)) {
                deliver(groups, group, LinkEvent::SlowHosts);
            }
        }
    }

    /// Sends the queued member statuses, and tells the peers which groups were opened, closed or
    /// refused. `send` gets the peer, the group, the kind and the head of a frame for the small
    /// lane, and returns whether the lane had capacity; if not, the frame is offered again at the
    /// next call.
    pub(crate) fn announce(&mut self, mut send: impl FnMut(NodeId, u32, u8, &[u8]) -> bool) {
        if !self.statuses.is_empty() {
            self.statuses.retain(|&peer, statuses| {
                while let Some(first) = statuses.first_entry()
                    && send(peer, *first.key(), MEMBER_STATUS, first.get())
                {
                    first.remove();
                }
                !statuses.is_empty()
            });
        }
        self.presence
            .send(|peer, kind, head| send(peer, 0, kind, head));
    }

    /// When [`Multiplexer::exchange_heartbeats`] has something to do.
    pub(crate) fn deadline_us(&self) -> u64 {
        self.heartbeats.deadline_us()
    }

    /// Takes a measurement of this host's lag (`raft/lag.rs`), for the next heartbeat.
    pub(crate) fn note_lag(&mut self, lag_us: u64) {
        self.heartbeats.note_lag(lag_us);
    }

    /// Sends each connected host a heartbeat if one is due, and tells the groups which hosts are
    /// silent and which links are slow. `is_running`: the thread of the consensus stages has had a
    /// turn since the last call that found something due. Returns whether anything was due.
    pub(crate) fn exchange_heartbeats(
        &mut self,
        now_us: u64,
        is_running: impl FnOnce() -> bool,
        groups: &mut impl OpenGroups,
        lanes: &mut impl Lanes,
    ) -> bool {
        let Some(heartbeat) = self.heartbeats.next(now_us, || self.lags.take_wait_us()) else {
            return false;
        };
        self.assemblers.retain(|_, assembler| assembler.review());
        if is_running() {
            for to in self.heartbeats.peers() {
                let asks_for_pieces = self.assemblers.get(&to).is_some_and(Assembler::asks);
                let head = host_heartbeat::encode(HostHeartbeat {
                    asks_for_pieces,
                    ..heartbeat
                });
                // Without capacity, the peer does not even take small messages.
                let _ = lanes.push(Outgoing {
                    to,
                    group: 0,
                    lane: Lane::Small,
                    kind: HOST_HEARTBEAT,
                    head: head.as_ref(),
                    body: None,
                });
            }
        }
        self.review_outboxes(now_us, groups);
        for peer in self.heartbeats.sending(|peer| lanes.received(peer)) {
            let assembler = self.assemblers.entry(peer).or_default();
            assembler.note_slow_frame();
            // A heartbeat waits behind several pieces, so the pieces count as one frame.
            let frame = lanes
                .received(peer)
                .0
                .saturating_sub(assembler.piece_count());
            for group in self.presence.groups_up(peer) {
                deliver(groups, group, LinkEvent::Sending { peer, frame });
            }
        }
        let (host_lag_us, is_slow) = (self.heartbeats.host_lag_us(), heartbeat.is_slow);
        if is_slow != self.lags.is_slow() {
            let (node, lag_ms) = (self.presence.node().0, host_lag_us / 1_000);
            if is_slow {
                tracing::warn!(
                    node,
                    lag_ms,
                    "host slow: it is much slower than the other hosts, so it hands its leaders over. Check its CPU, its disk and its state machines"
                );
            } else {
                tracing::info!(node, lag_ms, "host no longer slow");
            }
        }
        self.lags.set_own(host_lag_us, is_slow);
        self.publish_lags(groups);
        while let Some((peer, silent_us)) = self.heartbeats.take_silent() {
            let node = self.presence.node().0;
            tracing::debug!(node, peer = peer.0, silent_us, "peer silent");
            for group in self.presence.groups_up(peer) {
                deliver(groups, group, LinkEvent::Silent { peer, silent_us });
            }
        }
        true
    }

    /// Notifies the groups that wait for a full link, and recalls frames that have waited too long.
    fn review_outboxes(&mut self, now_us: u64, groups: &mut impl OpenGroups) {
        for (&peer, outbox) in &mut self.outboxes {
            for group in outbox.review(now_us) {
                groups.with(group, |network| {
                    let before_us = now_us.saturating_sub(network.max_link_wait_us);
                    let term = network.shared.consensus.term();
                    outbox.recall(group, term, before_us, |body| network.outbound.recall(body));
                });
                deliver(groups, group, LinkEvent::Congested { peer });
            }
        }
    }

    /// Whether [`Multiplexer::deliver_events`] has something to do.
    pub(crate) fn has_events(&self) -> bool {
        self.presence.has_events()
    }

    /// Passes on which groups are up with which peers. Returns how many events there were.
    pub(crate) fn deliver_events(&mut self, groups: &mut impl OpenGroups) -> usize {
        let mut count = 0;
        while let Some((group, event)) = self.presence.next_event() {
            count += 1;
            if let GroupEvent::Down { peer } = event
                && let Some(outbox) = self.outboxes.get_mut(&peer)
            {
                outbox.close(group);
            }
            deliver(groups, group, LinkEvent::Group(event));
            let refused = groups.with(group, Network::take_refused);
            if let Some(Some((peer, refusal))) = refused {
                self.presence.refuse(peer, group, refusal);
            }
        }
        count
    }
}

/// Like [`deliver`], for an event that concerns few of a host's groups: only a group that has work
/// afterwards gets a turn.
fn deliver_if_relevant(groups: &mut impl OpenGroups, group: u32, event: LinkEvent<'_>) {
    let has_work = groups.with(group, |network| {
        network.on(event);
        network.has_work()
    });
    if has_work == Some(true) {
        groups.poll_next(group);
    }
}

fn deliver(groups: &mut impl OpenGroups, group: u32, event: LinkEvent<'_>) {
    groups.with(group, |network| network.on(event));
    groups.poll_next(group);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader that misses the member status of a new directory never gives it a voter record.
    #[test]
    fn the_latest_member_status_waits_for_capacity_in_its_lane() {
        let (mut multiplexer, mut sent) = (Multiplexer::new(NodeId(1), 0), Vec::new());
        for head in [b"old", b"new"] {
            multiplexer.queue_member_status(NodeId(2), 7, head);
            multiplexer.announce(|_, _, _, _| false);
        }
        for _ in 0..2 {
            multiplexer.announce(|peer, group, kind, head| {
                sent.push((peer, group, kind, head.to_vec()));
                true
            });
        }
        assert_eq!(sent, [(NodeId(2), 7, MEMBER_STATUS, b"new".to_vec())]);
    }
}
