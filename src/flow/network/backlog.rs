//! The backlog: received messages that wait for capacity in rings 6 and 7.
//!
//! All groups share the connections of their host, so a group that takes no input must not keep a
//! connection from being read. Its messages wait here, in order, up to a limit. What a correct
//! leader has in flight to this node is below the limit. Beyond it:
//!
//! - An append is lost. The next one does not follow on the log, and the reply tells the leader
//!   where to continue.
//! - Forwarded proposals are refused, and their callers get `Busy`.
//! - A small message takes the place of the oldest: a newer acknowledgement or heartbeat covers the
//!   earlier ones.
//! - If only changes wait, such as those of connections, the last of each kind and peer stay.

use std::collections::HashMap;
use std::mem::discriminant;

use ringbuf::Sender;

use crate::config::group::GroupConfig;
use crate::flow::links::rings::trim::Trim;
use crate::flow::links::rings::{InBulk, InBulkMessage, InSmall, PeerEvent, RecordSummary};
use crate::lazy_deque::LazyDeque;
use crate::types::NodeId;

/// The most small messages and changes that wait.
const MAX_SMALL: usize = 4096;

/// The memory that a waiting message needs besides its payload.
const MESSAGE_BYTES: usize = 256;

/// The most bytes of bulk messages that wait: what a leader sends before it needs an
/// acknowledgement, and one probe.
pub(crate) fn max_waiting_bytes(config: &GroupConfig) -> usize {
    let payload = config.max_inflight_bytes.max(config.max_entry_bytes);
    let messages = config.max_inflight_messages.saturating_mul(MESSAGE_BYTES);
    payload
        .saturating_add(config.max_append_bytes)
        .saturating_add(messages)
}

pub(super) struct Backlog {
    small: Sender<InSmall>,
    bulk: Sender<InBulk>,
    waiting_small: LazyDeque<InSmall>,
    waiting_bulk: LazyDeque<InBulk>,
    /// Bytes of `waiting_bulk`.
    bytes: usize,
    max_bytes: usize,
    trim: Trim,
}

impl Backlog {
    pub(super) fn new(small: Sender<InSmall>, bulk: Sender<InBulk>, max_bytes: usize) -> Self {
        Self {
            trim: Trim::default(),
            small,
            bulk,
            waiting_small: LazyDeque::default(),
            waiting_bulk: LazyDeque::default(),
            bytes: 0,
            max_bytes,
        }
    }

    /// Passes a small message on, now or later.
    pub(super) fn small(&mut self, from: NodeId, event: PeerEvent, ack_metadata: &[u8]) {
        let fill = |slot: &mut InSmall| {
            slot.from = from;
            slot.event = event;
            slot.ack_metadata.clear();
            slot.ack_metadata.extend_from_slice(ack_metadata);
        };
        if self.waiting_small.is_empty() && self.small.try_send(fill).is_ok() {
            return;
        }
        if self.waiting_small.len() >= MAX_SMALL {
            let is_message = |slot: &InSmall| {
                matches!(
                    slot.event,
                    PeerEvent::Message(_)
                        | PeerEvent::Time(_)
                        | PeerEvent::Silent { .. }
                        | PeerEvent::Sending { .. }
                        | PeerEvent::Congested
                        | PeerEvent::Delays(_)
                )
            };
            if self.waiting_small.remove_first(is_message).is_none() {
                self.drop_outdated_changes();
            }
        }
        let mut slot = InSmall::slot();
        fill(&mut slot);
        self.waiting_small.push_back(slot);
    }

    /// Keeps only the last change of each kind and peer. No small message waits, so none depends
    /// on an earlier one.
    fn drop_outdated_changes(&mut self) {
        let key = |slot: &InSmall| (slot.from, discriminant(&slot.event));
        let last: HashMap<_, usize> = self.waiting_small.iter().map(key).zip(1..).collect();
        let mut position = 0;
        self.waiting_small.retain(|slot| {
            position += 1;
            last[&key(slot)] == position
        });
    }

    /// Whether a bulk message with a payload of this length can be passed on, now or later.
    pub(super) fn has_capacity(&mut self, len: usize) -> bool {
        if self.waiting_bulk.is_empty() {
            true
        } else {
            self.bytes + len + MESSAGE_BYTES <= self.max_bytes
        }
    }

    /// Whether `count` bulk messages would go into the ring at once.
    pub(super) fn has_free_slots(&mut self, count: usize) -> bool {
        self.waiting_bulk.is_empty() && self.bulk.has_capacity(count)
    }

    /// Passes a bulk message on, now or later; there is capacity for it. `records` describes the
    /// entries of an append.
    pub(super) fn bulk(
        &mut self,
        from: NodeId,
        message: InBulkMessage,
        body: &[u8],
        records: &mut RecordSummary,
    ) {
        let trim = &mut self.trim;
        let mut fill = |slot: &mut InBulk| {
            slot.from = from;
            slot.message = message;
            slot.body.clear();
            slot.body.extend_from_slice(body);
            std::mem::swap(&mut slot.records, records);
            trim.sends(&mut slot.body);
        };
        if self.waiting_bulk.is_empty() && self.bulk.try_send(&mut fill).is_ok() {
            return;
        }
        let mut slot = InBulk::slot(0);
        fill(&mut slot);
        self.bytes += slot.body.len() + MESSAGE_BYTES;
        self.waiting_bulk.push_back(slot);
    }

    /// Gives back the slots of the rings, and the spare memory for messages that wait.
    pub(super) fn release_memory(&mut self) {
        self.small.release_slots();
        self.bulk.release_slots();
        self.waiting_small.release_memory();
        self.waiting_bulk.release_memory();
    }

    /// Moves waiting messages to the rings as far as there is free capacity. Returns how many.
    pub(super) fn advance(&mut self) -> usize {
        let before = self.waiting_small.len() + self.waiting_bulk.len();
        if before == 0 {
            return 0;
        }
        while !self.waiting_small.is_empty() && self.small.has_capacity(1) {
            let next = self.waiting_small.pop_front().expect("one waits");
            let sent = self.small.try_send(|slot| *slot = next);
            assert!(sent.is_ok(), "room was checked before");
        }
        while !self.waiting_bulk.is_empty() && self.bulk.has_capacity(1) {
            let next = self.waiting_bulk.pop_front().expect("one waits");
            self.bytes -= next.body.len() + MESSAGE_BYTES;
            let sent = self.bulk.try_send(|slot| *slot = next);
            assert!(sent.is_ok(), "room was checked before");
        }
        self.waiting_bulk.release_memory();
        before - self.waiting_small.len() - self.waiting_bulk.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting_small.is_empty() && self.waiting_bulk.is_empty()
    }

    /// Whether a waiting message fits now.
    pub(super) fn can_advance(&mut self) -> bool {
        !self.waiting_small.is_empty() && self.small.has_capacity(1)
            || !self.waiting_bulk.is_empty() && self.bulk.has_capacity(1)
    }

    /// Bytes of bulk messages that wait, for the simulator's checks.
    #[cfg(feature = "sim")]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether [`Backlog::trim`] would do nothing.
    pub(super) fn is_trimmed(&self) -> bool {
        self.trim.is_idle()
    }

    /// Shrinks the buffers of the bulk ring when no large batch has arrived for a while. True when
    /// that begins.
    pub(super) fn trim(&mut self, now_us: u64, records: &mut RecordSummary) -> bool {
        let was_trimming = self.trim.is_trimming();
        let count = self.trim.tick(now_us, self.bulk.slots());
        for _ in 0..count {
            // One slot stays free for the next message.
            let has_capacity = self.bulk.has_free_slot() && self.bulk.has_capacity(2);
            if !self.waiting_bulk.is_empty() || !has_capacity {
                break;
            }
            self.bulk(NodeId::NONE, InBulkMessage::Nothing, &[], records);
        }
        !was_trimming && count > 0
    }
}

#[cfg(test)]
mod tests {
    use ringbuf::{Receiver, Waker, ring};
    use storage::Incarnation;

    use super::*;
    use crate::raft::Message;

    /// Rings of two slots, and the two ends.
    fn start(max_bytes: usize) -> (Backlog, Receiver<InSmall>, Receiver<InBulk>) {
        let (small, received_small) = ring("in_small", 2, InSmall::slot, Waker::none());
        let (bulk, received_bulk) = ring("in_bulk", 2, || InBulk::slot(0), Waker::none());
        let backlog = Backlog::new(small, bulk, max_bytes);
        (backlog, received_small, received_bulk)
    }

    fn heartbeat(round: u64) -> PeerEvent {
        PeerEvent::Message(Message::HeartbeatReply { term: 1, round })
    }

    /// Takes everything from the ring, again and again.
    fn rounds(backlog: &mut Backlog, ring: &mut Receiver<InSmall>) -> Vec<Option<u64>> {
        let mut rounds = Vec::new();
        loop {
            let taken = ring.drain(2, |slot| {
                rounds.push(match slot.event {
                    PeerEvent::Message(Message::HeartbeatReply { round, .. }) => Some(round),
                    _ => None,
                });
            });
            if taken + backlog.advance() == 0 {
                return rounds;
            }
        }
    }

    #[test]
    fn messages_without_capacity_wait_in_order() {
        let (mut backlog, mut small, mut bulk) = start(10_000);
        for round in 0..5 {
            backlog.small(NodeId(2), heartbeat(round), &[]);
        }
        small.drain(1, |_| ());
        assert!(backlog.can_advance());
        backlog.small(NodeId(2), heartbeat(5), &[]);
        let expected: Vec<_> = (1..6).map(Some).collect();
        assert_eq!(rounds(&mut backlog, &mut small), expected);

        for len in 0..5 {
            let body = vec![len; len.into()];
            assert!(backlog.has_capacity(body.len()));
            let records = &mut RecordSummary::default();
            backlog.bulk(
                NodeId(2),
                InBulkMessage::Refused { limit: 0 },
                &body,
                records,
            );
        }
        let mut lens = Vec::new();
        while bulk.drain(2, |slot| lens.push(slot.body.len())) + backlog.advance() > 0 {}
        assert_eq!(lens, [0, 1, 2, 3, 4]);
        assert!(backlog.is_empty() && backlog.bytes == 0);
    }

    #[test]
    fn a_group_that_takes_nothing_keeps_a_bounded_backlog() {
        let (mut backlog, mut small, _bulk) = start(10_000);
        let mut sent = 0;
        while backlog.has_capacity(1000) {
            let records = &mut RecordSummary::default();
            backlog.bulk(
                NodeId(2),
                InBulkMessage::Refused { limit: 0 },
                &[0; 1000],
                records,
            );
            sent += 1;
        }
        assert_eq!(sent, 2 + 7, "two in the ring");

        backlog.small(
            NodeId(2),
            PeerEvent::Up {
                incarnation: Incarnation(20),
                has_joined: false,
                has_history: false,
            },
            &[],
        );
        backlog.small(NodeId(2), heartbeat(0), &[]);
        backlog.small(NodeId(2), PeerEvent::Down, &[]);
        let last = 2 * MAX_SMALL as u64;
        for round in 1..=last {
            backlog.small(NodeId(2), heartbeat(round), &[]);
        }
        let rounds = rounds(&mut backlog, &mut small);
        assert_eq!(rounds[..3], [None, Some(0), None], "no change is lost");
        assert_eq!(rounds.len(), 2 + MAX_SMALL);
        assert_eq!(rounds.last(), Some(&Some(last)), "the newest are kept");
    }

    #[test]
    fn changes_keep_a_bounded_backlog_and_the_last_ones_arrive_in_order() {
        let up = |incarnation| PeerEvent::Up {
            incarnation: Incarnation(incarnation),
            has_joined: false,
            has_history: false,
        };
        let reconnection = |round| {
            [
                (2, PeerEvent::Down),
                (1, PeerEvent::Undecided { until_us: round }),
                (2, up(round)),
                (2, PeerEvent::MemberStatus),
                (2, PeerEvent::KeepsHistory),
            ]
        };
        let once = [(3, PeerEvent::Down), (1, PeerEvent::Reset), (4, up(7))];
        let (mut backlog, _small, _bulk) = start(10_000);
        for (from, event) in [(2, heartbeat(0)); 2].into_iter().chain(once) {
            backlog.small(NodeId(from), event, &[]);
        }
        for round in (0..MAX_SMALL as u64 / 2).rev() {
            backlog.small(NodeId(2), heartbeat(round), &[]);
            for (from, event) in reconnection(round) {
                backlog.small(NodeId(from), event, &[]);
                assert!(backlog.waiting_small.len() <= MAX_SMALL);
            }
        }
        // The last reconnection has to outlast a full backlog too.
        for _ in 0..MAX_SMALL {
            backlog.small(NodeId(5), PeerEvent::MemberStatus, &[]);
        }
        let others = backlog
            .waiting_small
            .iter()
            .filter(|slot| slot.from != NodeId(5));
        let kept: Vec<_> = others.map(|slot| (slot.from.0, slot.event)).collect();
        let expected = [&once[..], &reconnection(0)].concat();
        assert_eq!(format!("{kept:?}"), format!("{expected:?}"));
    }
}
