//! Passes the inputs of the network and transfer stages to the core: rings 6, 7 and 13.

use ringbuf::Take;
use storage::Incarnation;

use crate::config::group::is_restored;
use crate::event::public_index;
use crate::flow::consensus::Engine;
use crate::flow::links::rings::{
    InBulk, InBulkMessage, InSmall, PeerEvent, SnapshotRequest, TransferEvent,
};
use crate::life_cycle::controller::Event;
use crate::life_cycle::rules::is_empty_voter;
use crate::raft::{self, Message, Outcome};
use crate::request::latency::Stamp;
use crate::types::NodeId;

impl Engine {
    /// Takes a vote, a heartbeat, an acknowledgement or a change of a connection.
    pub(super) fn on_small_message(&mut self, now_us: u64, slot: &InSmall) -> Take {
        if !self.senders.has_capacity() || self.life_cycle.defers_small_ring() {
            return Take::Stop;
        }
        let is_traffic = matches!(
            slot.event,
            PeerEvent::Message(_)
                | PeerEvent::Time(_)
                | PeerEvent::Sending { .. }
                | PeerEvent::Congested
                | PeerEvent::Delays(_)
                | PeerEvent::SlowHosts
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
                PeerEvent::Up { incarnation, .. } => {
                    self.met.insert(slot.from, incarnation);
                    self.step(now_us, |core, sizes| core.peer_up(now_us, slot.from, sizes));
                }
                _ => {}
            }
            return Take::Taken;
        }
        let from = slot.from;
        match slot.event {
            PeerEvent::Message(message) => self.on_message(now_us, slot, message),
            PeerEvent::Up {
                incarnation,
                has_joined,
                has_history,
            } => {
                self.core
                    .update(|core| core.set_has_history(from, has_history));
                self.on_peer_up(now_us, slot.from, incarnation, has_joined);
            }
            PeerEvent::Down => self.on_peer_down(now_us, slot.from),
            PeerEvent::Silent { silent_us } => {
                self.step(now_us, |core, _| core.peer_silent(now_us, from, silent_us));
            }
            PeerEvent::Sending { .. } if self.life_cycle.has_open_voter_record(slot.from) => {}
            PeerEvent::Sending { frame } => {
                self.step(now_us, |core, _| core.peer_sending(now_us, from, frame));
            }
            PeerEvent::Congested => {
                self.step(now_us, |core, _| core.peer_congested(now_us, from));
                self.review_load(now_us);
            }
            PeerEvent::SlowHosts => self.on_slow_hosts(now_us),
            PeerEvent::Time(message) => self.exchange_time(slot.from, message),
            PeerEvent::Delays(delays) => {
                self.step(now_us, |core, _| core.peer_delays(now_us, from, delays));
            }
            PeerEvent::Excluded => self.step(now_us, |core, _| core.exclude(now_us)),
            PeerEvent::Outranked => self.yield_to_history(now_us),
            PeerEvent::Undecided { until_us } => {
                self.step(now_us, |core, _| core.set_undecided(until_us));
            }
            PeerEvent::KeepsHistory => {
                self.notify(Event::PeerKeepsHistory);
                self.follow_life_cycle();
            }
            PeerEvent::Reset | PeerEvent::MemberStatus => self.follow_life_cycle(),
        }
        Take::Taken
    }

    fn on_message(&mut self, now_us: u64, slot: &InSmall, mut message: Message) {
        let from = slot.from;
        if self.life_cycle.has_open_voter_record(slot.from) {
            if message.is_promise() {
                return;
            }
            if let Message::ReadIndex { term, request_id } = message
                && self.core.is_leader()
            {
                return self.step(now_us, |core, _| {
                    core.read_with_confirmation(now_us, from, term, request_id);
                });
            }
        }
        self.ask_for_unconfirmed_time(now_us, slot.from, &message);
        // The entries that name the initial members' directories change no voter, so the peer asks
        // the right voters.
        if let Message::LossRecoveryRequest { membership, .. } = &mut message
            && public_index(&self.membership()) == 0
        {
            *membership = self.core.membership().0.max(*membership);
        }
        if let Message::LeaseRequest { .. } = message {
            let clock_us = self.shared.clock.now_us();
            self.core.update(|core| core.observe_clock(clock_us));
        }
        self.step_then(
            now_us,
            |core, sizes| core.receive(now_us, from, &message, &[], sizes),
            |engine, ()| engine.note_message(slot, &message),
        );
    }

    /// Records what a message that the core has received says to the stage itself.
    #[inline]
    fn note_message(&mut self, slot: &InSmall, message: &Message) {
        match *message {
            Message::AppendReply {
                outcome: Outcome::Matched { index },
                ..
            } => self.shared.requests.hops.pass(Stamp::Acknowledged, index),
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

    fn on_peer_down(&mut self, now_us: u64, peer: NodeId) {
        self.met.set_up(peer, false);
        self.events.peer_down(peer);
        self.note_lost_forwards(now_us, peer);
        self.step_then(
            now_us,
            |core, _| core.peer_down(now_us, peer),
            // Before the requests fail, whose callers may ask for the reason.
            |engine, ()| engine.sample(now_us),
        );
    }

    fn on_peer_up(
        &mut self,
        now_us: u64,
        peer: NodeId,
        incarnation: Incarnation,
        has_joined: bool,
    ) {
        self.forget_former_peers();
        self.events.peer_up(peer);
        self.sampler.expedite();
        self.ask_new_peer_for_time(now_us, peer);
        let before = self.met.insert(peer, incarnation);
        self.met.set_up(peer, true);
        let is_empty = is_empty_voter(is_restored(&self.membership()), has_joined);
        let is_new = before != Some(incarnation);
        self.step(now_us, |core, sizes| {
            if is_new && before.is_some() {
                core.peer_replaced(peer);
            }
            core.set_empty_voter(now_us, peer, is_empty, is_new);
            core.peer_up(now_us, peer, sizes);
        });
    }

    /// Prunes the tables that grow with each new peer.
    fn forget_former_peers(&mut self) {
        let (own, members) = (self.life_cycle.own().id, self.core.membership().1);
        let keeps = |id| id == own || members.has(id) || self.shared.network.levels.remembers(id);
        self.met.retain(keeps);
        self.publisher.retain_ack_metadata(keeps);
        self.sizes.cold_reads().retain(keeps);
    }

    /// Passes the lags of the hosts to the core. Returns false while they are being replaced.
    #[inline]
    pub(super) fn follow_lags(&mut self) -> bool {
        let Some(published) = self.shared.host.lags.get() else {
            return true;
        };
        let version = published.version();
        if version != self.lags_version
            && let Some(lags) = published.try_get()
        {
            self.lags_version = version;
            self.core.update(|core| core.set_lags(lags));
        }
        version == self.lags_version
    }

    /// The ranks may have changed. A quiescent leader wakes only if it has to transfer its
    /// leadership, since a host may have thousands of them. A follower is told if its leader's host
    /// is slow, and wakes: a starved leader may need many timeouts to wake it.
    fn on_slow_hosts(&mut self, now_us: u64) {
        if !self.follow_lags() || self.core.has_better_voter() || !self.core.is_leader() {
            self.wake(now_us);
        }
        self.publisher.expedite_peers();
        self.agenda.flag();
    }

    /// Ends the quiescence of the group.
    pub(super) fn wake(&mut self, now_us: u64) {
        self.step(now_us, |core, _| core.wake(now_us));
    }

    /// Takes entries of the leader, or proposals of a follower.
    pub(super) fn on_bulk_message(&mut self, now_us: u64, slot: &InBulk) -> Take {
        // Forwarded proposals wait like this node's own. A later leader's heartbeat ends the wait.
        if !self.senders.has_bulk_capacity() || self.defers_proposals() {
            return Take::Stop;
        }
        if self.life_cycle.departure().is_some() {
            if let InBulkMessage::Reset = slot.message {
                self.notify(Event::BulkRingDrained);
            }
            return Take::Taken;
        }
        match slot.message {
            InBulkMessage::Append(append) => self.step_with_records(now_us, &append, slot),
            InBulkMessage::Forward { term, proposer } => {
                // At the limit of uncommitted entries, proposals are refused. Waiting here would
                // leave their callers without an answer, and later messages without capacity.
                let leads = self.core.term() == term && self.core.takes_forwarded();
                if leads && self.admits_forwarded(slot.from, &slot.body) {
                    self.append_forwarded(now_us, proposer, &slot.body);
                } else {
                    self.refuse_forwarded(slot.from, term, &slot.body);
                }
            }
            InBulkMessage::Paused(message) => self.step(now_us, |core, sizes| {
                core.receive(now_us, slot.from, &message, &[], sizes);
            }),
            InBulkMessage::Refused { limit } => self.refused(now_us, slot.from, limit, &slot.body),
            InBulkMessage::Nothing | InBulkMessage::Reset => {}
        }
        Take::Taken
    }

    /// Takes an outcome of the transfer stage.
    pub(super) fn on_transfer_event(&mut self, now_us: u64, event: &TransferEvent) -> Take {
        if !self.senders.has_capacity() {
            return Take::Stop;
        }
        self.agenda.flag();
        match *event {
            TransferEvent::Downloaded { index, term } => {
                let is_admitted =
                    self.step(now_us, |core, _| core.admits_snapshot(now_us, index, term));
                // The next offer of the snapshot repeats the question, if the decision is lost.
                self.senders
                    .try_send_to_transfer(SnapshotRequest::Decision {
                        index,
                        term,
                        is_admitted,
                    });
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
                self.step(now_us, |core, _| {
                    core.snapshot_received(now_us, index, term, ids);
                });
            }
            TransferEvent::Advanced { to, index, bytes } => self.hold_for(to, index, bytes, now_us),
            TransferEvent::Sent { to, index } => {
                self.hold_for(to, index, Some(0), now_us);
                self.step(now_us, |core, sizes| {
                    core.snapshot_sent(now_us, to, index, sizes);
                });
            }
            TransferEvent::Loaded { peer, first, last } => {
                self.sizes.cold_reads().on_loaded(peer, first, last);
                self.step(now_us, |core, sizes| {
                    core.entries_loaded(now_us, peer, sizes);
                });
            }
            TransferEvent::Failed { to } => {
                self.step(now_us, |core, _| core.snapshot_failed(now_us, to));
            }
        }
        Take::Taken
    }
}
