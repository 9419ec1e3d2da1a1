//! Passes the inputs of the network and transfer stages to the core: rings 6, 7 and 13.

use ringbuf::Take;

use crate::config::group::is_restored;
use crate::event::public_index;
use crate::flow::consensus::Engine;
use crate::flow::life_cycle::controller::Event;
use crate::flow::rings::{
    InBulk, InBulkMessage, InSmall, PeerEvent, SnapshotRequest, TransferEvent,
};
use crate::life_cycle::is_empty_voter;
use crate::raft::{self, Id, Message, Outcome};
use crate::request::latency::Stamp;

impl Engine {
    /// Takes a vote, a heartbeat, an acknowledgement or a change of a connection.
    pub(super) fn small(&mut self, now_us: u64, slot: &InSmall) -> Take {
        if !self.senders.has_room() || self.life_cycle.defers_small_ring() {
            return Take::Stop;
        }
        let is_traffic = matches!(
            slot.event,
            PeerEvent::Message(_)
                | PeerEvent::Time(_)
                | PeerEvent::Sending { .. }
                | PeerEvent::Congested
                | PeerEvent::Delays(_)
        );
        if !is_traffic {
            self.notify(Event::PeerChanged);
        }
        if self.life_cycle.departure().is_some()
            && !matches!(
                slot.event,
                PeerEvent::Excluded
                    | PeerEvent::Outranked
                    | PeerEvent::Undecided { .. }
                    | PeerEvent::Down
            )
        {
            match slot.event {
                PeerEvent::Reset => self.notify(Event::SmallRingDrained),
                // The peer may already belong to the new group.
                PeerEvent::Up { incarnation, .. } => drop(self.met.insert(slot.from, incarnation)),
                _ => {}
            }
            return Take::Taken;
        }
        match slot.event {
            PeerEvent::Message(message) => self.on_message(now_us, slot, message),
            PeerEvent::Up {
                incarnation,
                has_joined,
            } => self.on_peer_up(now_us, slot.from, incarnation, has_joined),
            PeerEvent::Down => {
                self.met.set_up(slot.from, false);
                self.events.peer_down(slot.from);
                self.note_lost_forwards(now_us, slot.from);
                self.core.peer_down(now_us, Id(slot.from));
                // Before the requests fail, whose callers may ask for the reason.
                self.sample(now_us);
            }
            PeerEvent::Silent { silent_us } => {
                self.core.peer_silent(now_us, Id(slot.from), silent_us);
            }
            PeerEvent::Sending { .. } if self.life_cycle.has_open_seat(slot.from) => {}
            PeerEvent::Sending { frame } => self.core.peer_sending(now_us, Id(slot.from), frame),
            PeerEvent::Congested => {
                self.core.peer_congested(now_us, Id(slot.from));
                self.review_load(now_us);
            }
            PeerEvent::Time(message) => self.exchange_time(slot.from, message),
            PeerEvent::Delays(delays) => self.core.peer_delays(now_us, Id(slot.from), delays),
            PeerEvent::Excluded => self.core.exclude(now_us),
            PeerEvent::Outranked => self.yield_to_history(now_us),
            PeerEvent::Undecided { until_us } => self.core.set_undecided(until_us),
            PeerEvent::KeepsNumber => self.notify(Event::PeerKeepsNumber),
            PeerEvent::Reset | PeerEvent::MemberStatus => {}
        }
        self.act(now_us, None);
        Take::Taken
    }

    fn on_message(&mut self, now_us: u64, slot: &InSmall, mut message: Message) {
        let from = Id(slot.from);
        if self.life_cycle.has_open_seat(slot.from) {
            if message.is_promise() {
                return;
            }
            if let Message::ReadIndex { term, request_id } = message
                && self.core.is_leader()
            {
                return self
                    .core
                    .read_with_confirmation(now_us, from, term, request_id);
            }
        }
        self.ask_for_unconfirmed_time(now_us, slot.from, &message);
        // The entries that name the founders' directories change no voter, so the peer asks the
        // right voters.
        if let Message::HealRequest { membership, .. } = &mut message
            && public_index(&self.membership()) == 0
        {
            *membership = self.core.membership().0.max(*membership);
        }
        if let Message::LeaseRequest { .. } = message {
            self.core.observe_clock(self.shared.clock.now_us());
        }
        self.core.receive(now_us, from, &message, &[], &self.sizes);
        match message {
            Message::AppendReply {
                outcome: Outcome::Matched { index },
                ..
            } => self.shared.hops.pass(Stamp::Acknowledged, index),
            // The core has become a learner if it believes the message.
            Message::Removed { .. } if self.core.role() == raft::Role::Learner => {
                self.record_removal();
            }
            _ => {}
        }
        if !slot.ack_metadata.is_empty() {
            self.note_ack_metadata(slot.from, &slot.ack_metadata);
        }
    }

    fn on_peer_up(&mut self, now_us: u64, peer: u64, incarnation: u64, has_joined: bool) {
        self.forget_former_peers();
        self.events.peer_up(peer);
        self.sampler.expedite();
        self.ask_new_peer_for_time(now_us, peer);
        let before = self.met.insert(peer, incarnation);
        self.met.set_up(peer, true);
        if before.is_some_and(|before| before != incarnation) {
            self.core.peer_replaced(Id(peer));
        }
        let is_empty = is_empty_voter(is_restored(&self.membership()), has_joined);
        let is_new = before != Some(incarnation);
        (self.core).set_empty_voter(now_us, Id(peer), is_empty, is_new);
        self.core.peer_up(now_us, Id(peer), &self.sizes);
    }

    /// Prunes the tables that grow with each new peer.
    fn forget_former_peers(&mut self) {
        let (own, members) = (self.life_cycle.own().id, self.core.membership().1);
        let keeps = |id| id == own || members.has(Id(id)) || self.shared.levels.remembers(id);
        self.met.retain(keeps);
        self.publisher.retain_ack_metadata(keeps);
        self.sizes.cold_reads().retain(keeps);
    }

    /// Ends the quiescence of the group.
    pub(super) fn wake(&mut self, now_us: u64) {
        self.core.wake(now_us);
        self.act(now_us, None);
    }

    /// Takes entries of the leader, or proposals of a follower.
    pub(super) fn bulk(&mut self, now_us: u64, slot: &InBulk) -> Take {
        // Forwarded proposals wait like this node's own. A later leader's heartbeat ends the wait.
        if !self.senders.has_bulk_room() || self.defers_proposals() {
            return Take::Stop;
        }
        if self.life_cycle.departure().is_some() {
            if let InBulkMessage::Reset = slot.message {
                self.notify(Event::BulkRingDrained);
            }
            return Take::Taken;
        }
        match slot.message {
            InBulkMessage::Append(message) => {
                let changes = slot.records.memberships.iter();
                let changes: Vec<_> = changes
                    .map(|one| (one.index, self.life_cycle.own().ids_of(one)))
                    .collect();
                self.core
                    .receive(now_us, Id(slot.from), &message, &changes, &self.sizes);
                self.act(now_us, Some(slot));
            }
            InBulkMessage::Forward { term, origin } => {
                // At the limit of uncommitted entries, proposals are refused. Waiting here would
                // leave their callers without an answer, and later messages without room.
                let leads = self.core.term() == term && self.core.takes_forwarded();
                if leads && self.admits_forwarded(slot.from, &slot.body) {
                    self.append_forwarded(now_us, origin, &slot.body);
                } else {
                    self.refuse_forwarded(slot.from, term, &slot.body);
                }
            }
            InBulkMessage::Paused(message) => {
                self.core
                    .receive(now_us, Id(slot.from), &message, &[], &self.sizes);
                self.act(now_us, None);
            }
            InBulkMessage::Refused { limit } => self.refused(now_us, slot.from, limit, &slot.body),
            InBulkMessage::Nothing | InBulkMessage::Reset => {}
        }
        Take::Taken
    }

    /// Takes an outcome of the transfer stage.
    pub(super) fn transfer(&mut self, now_us: u64, event: &TransferEvent) -> Take {
        if !self.senders.has_room() {
            return Take::Stop;
        }
        self.agenda.flag();
        match *event {
            TransferEvent::Downloaded { index, term } => {
                let verdict = SnapshotRequest::Verdict {
                    index,
                    term,
                    is_admitted: self.core.admits_snapshot(now_us, index, term),
                };
                // The next offer of the snapshot repeats the question, if the verdict is lost.
                self.senders.try_send_to_transfer(verdict);
            }
            TransferEvent::Received {
                index,
                term,
                time_us,
                ref membership,
            } => {
                self.observe_stamp(now_us, time_us);
                self.publisher.note_received_snapshot(index);
                let ids = (membership.index, self.life_cycle.own().ids_of(membership));
                self.members.learn(membership.clone());
                self.core.snapshot_received(now_us, index, term, ids);
            }
            TransferEvent::Advanced { to, index, bytes } => self.hold_for(to, index, bytes, now_us),
            TransferEvent::Sent { to, index } => {
                self.hold_for(to, index, Some(0), now_us);
                self.core.snapshot_sent(now_us, Id(to), index, &self.sizes);
            }
            TransferEvent::Loaded { peer, first, last } => {
                self.sizes.cold_reads().on_loaded(peer, first, last);
                self.core.entries_loaded(now_us, Id(peer), &self.sizes);
            }
            TransferEvent::Failed { to } => self.core.snapshot_failed(now_us, Id(to)),
        }
        self.act(now_us, None);
        Take::Taken
    }
}
