//! The sending half of the network stage.
//!
//! An append names its entries by index. The entries are sent from the mapped log, without a copy,
//! as soon as the append stage has written them; the leader's own flush runs meanwhile. Small
//! messages have a ring and a lane of their own.
//!
//! A frame can wait beyond the end of its term, and a later leader can overwrite its records
//! meanwhile. The receiver rejects torn records by their checksums, and foreign records by index
//! and term. The few frames for which these checks are not enough get a copy ([`needs_copy`]).
//!
//! The sender therefore holds no Rust reference to the records: the socket gets their address, and
//! TLS gets a copy by volatile reads.

use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use net::{Lane, SendError};
use ringbuf::Take;
use storage::Reader;

use crate::config::group::MAX_FRAME_BATCH;
use crate::flow::links::rings::{BulkMessage, Order, SendBulk, SendSmall, SendTransfer, bit};
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::requests::Requests;
use crate::flow::links::shared::stages::ConsensusCells;
use crate::flow::network::Inputs;
use crate::flow::network::body::{Body, Pool, Pooled};
use crate::flow::network::link::{Link, Outgoing};
use crate::flow::network::receive::RefusedForward;
use crate::raft::{Append, Message};
use crate::request::failure::Failure;
use crate::request::token::Token;
use crate::types::NodeId;
use crate::wire;
use crate::wire::forward;
use crate::wire::ready::{self, READY};

/// Maximum messages of one kind sent in one turn.
const TURN: usize = 256;

pub(super) struct Outbound {
    group: u32,
    inputs: Inputs,
    reader: Reader,
    shared: Arc<Shared>,
    pool: Arc<Pool>,
    /// Attached to every answer to a leader.
    ack_metadata: Arc<[u8]>,
    /// The orders that the stage has not carried out yet.
    orders: Vec<Order>,
}

impl Outbound {
    pub(super) fn new(group: u32, inputs: Inputs, reader: Reader, shared: Arc<Shared>) -> Self {
        Self {
            group,
            inputs,
            reader,
            shared,
            pool: Arc::new(Pool::new()),
            ack_metadata: Arc::default(),
            orders: Vec::new(),
        }
    }

    pub(super) fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Sends votes, heartbeats and acknowledgements.
    pub(super) fn small(&mut self, link: &mut impl Link) -> usize {
        let (group, ack_metadata) = (self.group, &mut self.ack_metadata);
        let newest = &self.shared.requests.ack_metadata;
        let send = |slot: &SendSmall| {
            let mut head = wire::Head::default();
            let kind = wire::encode(&slot.message, &mut head);
            if slot.message.answers_leader() {
                newest.refresh(ack_metadata);
                head.attach(ack_metadata);
            }
            // An error drops the message, which Raft tolerates. `Down`: the connection reports the
            // disconnect to the core. `Full`: the peer does not even take small messages.
            let _ = link.send(Outgoing {
                to: slot.to,
                group,
                lane: Lane::Small,
                kind,
                head: head.as_ref(),
                body: None,
            });
        };
        let Inputs { rings, small, .. } = &mut self.inputs;
        rings.visit(bit::SEND_SMALL, small, |ring| ring.drain(TURN, send))
    }

    /// Sends entries and forwarded proposals. Stops at an append whose entries are not written yet.
    pub(super) fn bulk(&mut self, link: &mut impl Link) -> usize {
        let Self {
            group,
            inputs,
            reader,
            shared,
            pool,
            orders,
            ..
        } = self;
        let group = *group;
        let send = |slot: &SendBulk| {
            match slot.message {
                BulkMessage::Append(append) => match state_of(&append, reader, &shared.consensus) {
                    AppendState::Ready(append) => {
                        send_append(link, reader, slot.to, group, append, || {
                            shared.consensus.term()
                        });
                    }
                    AppendState::Unwritten => return Take::Stop,
                    AppendState::Outdated => {}
                },
                BulkMessage::Time(message) => {
                    // If the message is lost, the question is repeated.
                    let head = wire::time::encode(message);
                    link.offer(group, slot.to, wire::time::TIME, head.as_ref());
                }
                BulkMessage::Delays(delays) => {
                    // A lost report is replaced by the next report.
                    let head = wire::delays::encode(delays);
                    link.offer(group, slot.to, wire::delays::DELAYS, head.as_ref());
                }
                BulkMessage::Nothing => {}
                BulkMessage::Order(order) => orders.push(order),
                BulkMessage::Forward { term } => {
                    let head = wire::forward(term, shared.identity.proposer);
                    let sent = link.send(Outgoing {
                        to: slot.to,
                        group,
                        lane: Lane::Bulk,
                        kind: wire::FORWARD,
                        head: head.as_ref(),
                        body: Some(Body::Pooled(Pooled::copy_of(&slot.bytes, pool))),
                    });
                    if let Err(error) = sent {
                        refuse(&shared.requests, &slot.bytes, error);
                    }
                }
                BulkMessage::Paused(message) => {
                    let mut head = wire::Head::default();
                    let kind = wire::encode(&message, &mut head);
                    // If the message is lost, the leader asks again.
                    let _ = link.send(Outgoing {
                        to: slot.to,
                        group,
                        lane: Lane::Bulk,
                        kind,
                        head: head.as_ref(),
                        body: None,
                    });
                }
                BulkMessage::Refused { term } => {
                    let tokens = Pooled::copy_of(&slot.bytes, pool);
                    send_refusal(link, slot.to, group, term, 0, tokens);
                }
            }
            Take::Taken
        };
        let Inputs { rings, bulk, .. } = inputs;
        rings.visit(bit::SEND_BULK, bulk, |ring| ring.drain_while(TURN, send))
    }

    /// Sends the embedder's messages. The embedder repeats lost messages.
    #[cold]
    pub(super) fn member_messages(&self, link: &mut impl Link) -> usize {
        let messages = std::iter::from_fn(|| self.shared.messages.next_outgoing());
        let mut count = 0;
        for (to, message) in messages.take(TURN) {
            let _ = link.send(Outgoing {
                to,
                group: self.group,
                lane: Lane::Small,
                kind: wire::MEMBER_MESSAGE,
                head: &[],
                body: Some(Body::Pooled(Pooled::copy_of(&message, &self.pool))),
            });
            count += 1;
        }
        count
    }

    /// Sends the questions whether a follower is ready to lead, and the answers.
    #[cold]
    pub(super) fn readiness(&self, link: &mut impl Link) -> usize {
        let messages = self.shared.readiness.take_outgoing();
        for &(to, message) in &messages {
            link.offer(self.group, to, READY, ready::encode(message).as_ref());
        }
        messages.len()
    }

    pub(super) fn has_orders(&self) -> bool {
        !self.orders.is_empty()
    }

    /// Takes the orders for admission, which come on the bulk ring behind the earlier messages.
    pub(super) fn take_orders(&mut self) -> Vec<Order> {
        std::mem::take(&mut self.orders)
    }

    /// Returns forwarded proposals that this node has no capacity for, or that are too long.
    /// Returns the number of frames.
    #[cold]
    pub(super) fn refuse(&self, link: &mut impl Link, refused: &[RefusedForward]) -> usize {
        for it in refused {
            let tokens = Pooled::copy_of(&it.tokens, &self.pool);
            send_refusal(link, it.to, self.group, it.term, it.limit, tokens);
        }
        refused.len()
    }

    /// Answers `Busy` to forwarded proposals that have waited too long for the link. Returns the
    /// messages in the frame, if any: messages carry the liveness of clients, and overload must not
    /// stop them.
    pub(super) fn recall(&self, forwarded: &[u8]) -> Option<Body> {
        refuse(&self.shared.requests, forwarded, SendError::Full);
        let mut kept = Vec::new();
        for message in forward::messages(forwarded) {
            forward::push(&mut kept, 0, forward::Forwarded::Message, message);
        }
        (!kept.is_empty()).then(|| Body::Pooled(Pooled::copy_of(&kept, &self.pool)))
    }

    /// Sends the transfer stage's messages: snapshots, and records for repairs.
    pub(super) fn transfer(&mut self, link: &mut impl Link) -> usize {
        let group = self.group;
        let send = |slot: &SendTransfer| {
            let (kind, head) = wire::transfer::encode(slot.message);
            let lane = if slot.message.is_bulk() {
                Lane::Bulk
            } else {
                Lane::Small
            };
            let has_body = slot.message.has_body() && !slot.bytes.is_empty();
            let body = has_body.then(|| Body::Transfer(slot.bytes.clone()));
            // The transfer stage of either side finds out about a lost message.
            let _ = link.send(Outgoing {
                to: slot.to,
                group,
                lane,
                kind,
                head: head.as_ref(),
                body,
            });
        };
        let Inputs {
            rings, transfer, ..
        } = &mut self.inputs;
        rings.visit(bit::SEND_TRANSFER, transfer, |ring| ring.drain(TURN, send))
    }

    pub(super) fn has_work(&mut self) -> bool {
        let Inputs {
            rings,
            small,
            transfer,
            ..
        } = &self.inputs;
        rings.has_slots(bit::SEND_SMALL, small)
            || rings.has_slots(bit::SEND_TRANSFER, transfer)
            || rings.may_have_slots(bit::SEND_BULK) && self.is_bulk_ready()
    }

    fn is_bulk_ready(&mut self) -> bool {
        let (reader, shared) = (&self.reader, &self.shared);
        let mut is_ready = false;
        self.inputs.bulk.drain_while(1, |slot| {
            is_ready = match slot.message {
                BulkMessage::Append(append) => !matches!(
                    state_of(&append, reader, &shared.consensus),
                    AppendState::Unwritten
                ),
                _ => true,
            };
            Take::Stop
        });
        is_ready
    }

    /// Frees the pooled buffers for forwarded proposals.
    pub(super) fn trim(&self) {
        self.pool.trim();
    }
}

enum AppendState {
    Ready(Append),
    /// The append stage has not written all of the append's entries yet.
    Unwritten,
    /// The append is of an earlier term: the log may no longer contain its entries.
    Outdated,
}

fn state_of(message: &Message, reader: &Reader, consensus: &ConsensusCells) -> AppendState {
    let Message::Append(append) = message else {
        unreachable!("{message} carries no entries");
    };
    if append.term != consensus.term() {
        AppendState::Outdated
    } else if append.last > reader.written() {
        AppendState::Unwritten
    } else {
        AppendState::Ready(*append)
    }
}

/// Sends an append, split into several if the entries span more than one segment or exceed a frame.
fn send_append(
    link: &mut impl Link,
    reader: &Reader,
    to: NodeId,
    group: u32,
    mut append: Append,
    current_term: impl Fn() -> u64,
) {
    let mut send = |append: Append, body: Option<Body>| {
        let mut head = wire::Head::default();
        let kind = wire::encode(&Message::Append(append), &mut head);
        // An append waits for its turn (`outbox.rs`), so it is lost only with its connection.
        let _ = link.send(Outgoing {
            to,
            group,
            lane: Lane::Bulk,
            kind,
            head: head.as_ref(),
            body,
        });
    };
    let last = append.last;
    debug_assert!(append.prev_index <= last, "{append:?}");
    if append.prev_index == last {
        send(append, None); // A probe, which must not overtake the entries before it.
    }
    while append.prev_index < last {
        let Some(records) = reader.mapped(append.prev_index + 1, last, MAX_FRAME_BATCH as u64)
        else {
            return; // Compacted or truncated meanwhile: the core finds out by a probe.
        };
        append.last = records.last();
        let next_prev = (append.last < last).then(|| records.last_term()).flatten();
        let mut body = Body::Log(records);
        if needs_copy(&append) {
            body = Body::CopiedLog(body.to_vec());
        }
        // A later term is published before its truncation. So if the term is still the same here,
        // everything read above came from this leader's log.
        fence(Ordering::Acquire);
        if current_term() != append.term {
            return;
        }
        send(append, Some(body));
        append.prev_index = append.last;
        append.prev_term = next_prev.unwrap_or(append.prev_term);
    }
}

/// Whether the receiver could accept a later leader's records in place of this append's records.
///
/// 1. The leader of term 5 queues entry 10 after entry 9, both of term 3.
/// 2. The leader of term 6 replaces both with its own entries, which are of term 4.
/// 3. A follower that is still in term 5 appends the new entry 10 to the old entry 9. Its log now
///    seems to match the log of term 6, so the follower applies the wrong entry 9.
///
/// Committed entries are not replaced. After an entry of the append's own term the receiver accepts
/// only that term, in which an index has one entry. So only the first appends of a term remain.
fn needs_copy(append: &Append) -> bool {
    append.prev_term < append.term && append.commit < append.last
}

/// Sends the tokens of forwarded proposals that were not appended.
fn send_refusal(
    link: &mut impl Link,
    to: NodeId,
    group: u32,
    term: u64,
    limit: u64,
    tokens: Pooled,
) {
    let head = wire::refused(term, limit);
    // If the refusal is lost, the proposals are answered once the first entry of the next term is
    // applied, or time out.
    let _ = link.send(Outgoing {
        to,
        group,
        lane: Lane::Bulk,
        kind: wire::REFUSED,
        head: head.as_ref(),
        body: Some(Body::Pooled(tokens)),
    });
}

/// Answers forwarded proposals that never left this node.
fn refuse(requests: &Requests, body: &[u8], error: SendError) {
    let error = match error {
        SendError::Down => Failure::NotLeader { leader: None },
        SendError::Full | SendError::TooLarge => Failure::Busy,
    };
    for token in forward::tokens_of(body) {
        requests
            .table
            .complete(Token(token), Err(error.clone()), &[]);
    }
}

#[cfg(test)]
mod tests {
    use storage::record::{self, Header};
    use storage::{Log, Memory, Options, Proposer};

    use super::*;
    use crate::entry::KIND_COMMAND;
    use crate::life_cycle::admission::interface::StatusLink;
    use crate::wire::presence::Announcement;

    /// The frames that wait for their connection.
    struct Frames(Vec<(Append, Body)>);

    impl StatusLink for Frames {
        fn send_member_status(&mut self, _: NodeId, _: u32, _: &[u8]) {}
    }

    impl Link for Frames {
        fn send(&mut self, frame: Outgoing<'_>) -> Result<(), SendError> {
            let Ok(wire::Frame::Message {
                message: Message::Append(append),
                ..
            }) = wire::decode(frame.kind, frame.head)
            else {
                panic!("no append");
            };
            self.0.push((append, frame.body.expect("entries")));
            Ok(())
        }
        fn reannounce(&mut self, _: Announcement) {}
        fn amend(&mut self, _: Announcement) {}
    }

    fn empty_log() -> Log<Memory> {
        let log = Log::open(Memory::new(1), Options::default(), 1, 0, NodeId(1));
        log.expect("an empty directory").0
    }

    /// Replaces all entries by ones of these terms, and returns their records.
    fn rewrite(log: &mut Log<Memory>, terms: &[u64], payload_bytes: usize) -> Vec<u8> {
        let mut records = Vec::new();
        for (index, &term) in (1..).zip(terms) {
            let header = Header {
                index,
                term,
                time_us: 0,
                proposer: Proposer::NONE,
                token: 0,
                kind: KIND_COMMAND,
            };
            record::encode_into(&mut records, &header, &vec![7; payload_bytes]);
        }
        log.truncate_after(0).expect("the disk works");
        log.append(&records, 1, terms.len() as u64)
            .expect("there is room");
        records
    }

    /// Entry 2 after an entry of term 3.
    fn second_entry(term: u64, commit: u64) -> Append {
        Append {
            term,
            prev_index: 1,
            prev_term: 3,
            last: 2,
            commit,
            round: 0,
            bytes: 0,
            spans: Default::default(),
        }
    }

    fn queue(log: &Log<Memory>, append: Append, current_term: u64) -> Vec<(Append, Body)> {
        let mut frames = Frames(Vec::new());
        send_append(&mut frames, &log.reader(), NodeId(2), 0, append, || {
            current_term
        });
        frames.0
    }

    #[test]
    fn a_long_append_is_split_into_frames_that_every_host_takes() {
        let (mut log, last) = (empty_log(), 20);
        let records = rewrite(&mut log, &Vec::from_iter(1..=last), MAX_FRAME_BATCH / 5);
        let (_, in_one_segment) = log.reader().fit(last / 2, last, u64::MAX);
        assert!(in_one_segment as usize > MAX_FRAME_BATCH);

        let append = Append {
            prev_index: 0,
            prev_term: 0,
            last,
            ..second_entry(last, last / 2)
        };
        let mut sent = Vec::new();
        for (append, body) in queue(&log, append, last) {
            assert_eq!(append.prev_term, append.prev_index);
            assert!(body.len() <= MAX_FRAME_BATCH);
            sent.append(&mut body.to_vec());
        }
        assert!(sent == records, "each record is sent once");
    }

    #[test]
    fn a_waiting_frame_does_not_pass_off_the_entries_of_a_later_leader() {
        let mut log = empty_log();
        let own = rewrite(&mut log, &[3, 3], 8);
        let frames = queue(&log, second_entry(5, 0), 5);
        rewrite(&mut log, &[4, 4], 8);
        assert_eq!(frames[0].1.to_vec(), own[own.len() / 2..]);
        assert!(queue(&log, second_entry(5, 0), 6).is_empty());
    }

    #[test]
    fn committed_entries_and_those_within_the_term_are_not_copied() {
        let mut log = empty_log();
        rewrite(&mut log, &[3, 3], 8);
        for (term, commit) in [(5, 2), (3, 0)] {
            let frames = queue(&log, second_entry(term, commit), term);
            assert!(matches!(frames[..], [(_, Body::Log(_))]));
        }
    }
}
