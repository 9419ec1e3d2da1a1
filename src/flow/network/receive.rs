//! The receiving half of the network stage.
//!
//! Entries are verified here, record by record. An invalid frame is dropped with a warning; its
//! sender finds out because no answer comes. `backlog.rs` passes the messages on. Nothing here
//! keeps a connection from being read.

use std::fmt;
use std::sync::Arc;

use ringbuf::Sender;
use storage::log_limiter::LogLimiter;
use storage::{Membership, Proposer, record};

use crate::config::group::GroupConfig;
use crate::entry::KIND_MEMBERSHIP;
use crate::flow::links::rings::{InBulkMessage, InTransfer, PeerEvent, RecordSummary};
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::intake::weight;
use crate::flow::network::Outputs;
use crate::flow::network::backlog::{Backlog, max_waiting_bytes};
use crate::raft::{Append, MAX_SPANS, Message};
use crate::types::NodeId;
use crate::wire::forward;
use crate::wire::transfer::TransferMessage;

/// Forwarded proposals that are refused: the peer, the term in which it forwarded them, and their
/// tokens.
pub(super) struct RefusedForward {
    pub(super) to: NodeId,
    pub(super) term: u64,
    pub(super) tokens: Vec<u8>,
    /// The size limit that the proposals exceed; 0 if they were refused for lack of capacity.
    pub(super) limit: u64,
}

pub(super) struct Inbound {
    shared: Arc<Shared>,
    /// To the consensus stage.
    backlog: Backlog,
    /// To the transfer stage.
    transfer: Sender<InTransfer>,
    max_entry_bytes: usize,
    /// Limits the log lines about invalid frames: a broken peer can send any number.
    invalid: LogLimiter,
    refused_forwards: Vec<RefusedForward>,
    /// Appends have been lost since the backlog was last empty.
    is_losing: bool,
    /// The summary of the last verified append; swapped with the summary in a ring slot.
    records: RecordSummary,
}

impl Inbound {
    pub(super) fn new(config: &GroupConfig, shared: Arc<Shared>, outputs: Outputs) -> Self {
        Self {
            shared,
            backlog: Backlog::new(outputs.small, outputs.bulk, max_waiting_bytes(config)),
            transfer: outputs.transfer,
            max_entry_bytes: config.max_entry_bytes,
            invalid: LogLimiter::default(),
            refused_forwards: Vec::new(),
            is_losing: false,
            records: RecordSummary::default(),
        }
    }

    pub(super) fn has_work(&mut self) -> bool {
        self.backlog.can_advance() || self.has_refused_forwards()
    }

    /// Passes on the messages that have found no free capacity so far. Returns how many.
    pub(super) fn advance(&mut self) -> usize {
        let advanced = self.backlog.advance();
        self.is_losing &= !self.backlog.is_empty();
        advanced
    }

    /// Shrinks the buffers of the bulk ring when no large batch has arrived for a while. Returns
    /// true when the shrinking begins.
    pub(super) fn trim(&mut self) -> bool {
        let clock = &self.shared.clock;
        !self.backlog.is_trimmed() && self.backlog.trim(clock.now_us(), &mut self.records)
    }

    pub(super) fn release_memory(&mut self) {
        self.backlog.release_memory();
        self.transfer.release_slots();
        self.records = RecordSummary::default();
    }

    #[cfg(feature = "sim")]
    pub(super) fn waiting_bytes(&self) -> usize {
        self.backlog.bytes()
    }

    pub(super) fn has_refused_forwards(&self) -> bool {
        !self.refused_forwards.is_empty()
    }

    pub(super) fn take_refused_forwards(&mut self) -> Vec<RefusedForward> {
        std::mem::take(&mut self.refused_forwards)
    }

    /// Passes an event about a node to the consensus stage.
    pub(super) fn report(&mut self, node: NodeId, event: PeerEvent) {
        self.backlog.small(node, event, &[]);
    }

    /// Follows `PeerEvent::Reset` on the bulk ring, so that on both rings all messages of the
    /// former peers precede the reset. `own`: this node.
    pub(super) fn mark_reset(&mut self, own: NodeId) {
        self.backlog
            .bulk(own, InBulkMessage::Reset, &[], &mut self.records);
    }

    /// Takes a vote, a heartbeat, an acknowledgement, or another message of the small ring.
    #[inline]
    pub(super) fn on_small_message(&mut self, peer: NodeId, message: Message, ack_metadata: &[u8]) {
        self.backlog
            .small(peer, PeerEvent::Message(message), ack_metadata);
    }

    /// Verifies the entries of an append, and passes them on.
    #[inline]
    pub(super) fn on_append(&mut self, peer: NodeId, mut append: Append, body: &[u8]) {
        // A probe must not take capacity from waiting entries: the leader repeats a dropped probe.
        let is_probe = append.last <= append.prev_index;
        if is_probe && !self.backlog.has_free_slots(1) {
            return;
        }
        if !self.has_capacity(peer, body) {
            return;
        }
        match verify(&mut append, body, &mut self.records) {
            Ok(()) => {
                let append = InBulkMessage::Append(Message::Append(append));
                self.backlog.bulk(peer, append, body, &mut self.records);
            }
            Err(why) => self.reject(peer, &why),
        }
    }

    /// Passes on the proposals that a follower has forwarded, or refuses them.
    pub(super) fn on_forward(&mut self, peer: NodeId, term: u64, proposer: Proposer, body: &[u8]) {
        let proposing_node = proposer.node();
        if proposing_node != peer {
            return self.reject(
                peer,
                &format_args!("it forwards proposals of node {proposing_node}"),
            );
        }
        if !forward::well_formed(body, self.max_entry_bytes) {
            if !forward::well_formed(body, usize::MAX) {
                return self.reject(peer, &"it forwards proposals that are cut short");
            }
            // The peer has a higher limit.
            let (short, long) = forward::split_by_length(body, self.max_entry_bytes);
            self.refuse_forward(peer, term, &long, self.max_entry_bytes as u64);
            return self.on_forward(peer, term, proposer, &short);
        }
        if self.backlog.has_capacity(body.len()) {
            self.count_arrival(body);
            let forward = InBulkMessage::Forward { term, proposer };
            self.backlog.bulk(peer, forward, body, &mut self.records);
        } else {
            self.refuse_forward(peer, term, body, 0);
        }
    }

    /// Takes the leader's refusal of forwarded proposals. If there is no capacity, their callers
    /// get no answer until the next term or their timeout.
    pub(super) fn on_refused(&mut self, peer: NodeId, limit: u64, tokens: &[u8]) {
        if self.has_capacity(peer, tokens) {
            let refused = InBulkMessage::Refused { limit };
            self.backlog.bulk(peer, refused, tokens, &mut self.records);
        }
    }

    /// Takes a `Paused`. The bulk ring keeps the message behind the proposals that were forwarded
    /// earlier. If the message is lost, this node asks again.
    pub(super) fn on_paused(&mut self, peer: NodeId, message: Message) {
        debug_assert!(matches!(message, Message::Paused { .. }), "{message}");
        if self.backlog.has_capacity(0) {
            let paused = InBulkMessage::Paused(message);
            self.backlog.bulk(peer, paused, &[], &mut self.records);
        }
    }

    /// Passes a message to the transfer stage. A lost message is repeated.
    pub(super) fn on_transfer(&mut self, peer: NodeId, message: TransferMessage, body: &[u8]) {
        let _ = self.transfer.try_send(|slot| {
            slot.from = peer;
            slot.message = message;
            slot.bytes.clear();
            slot.bytes.extend_from_slice(body);
        });
    }

    /// Counts forwarded commands for a pacing leader, before their slot wakes the leader. A frame
    /// that has to wait for a slot wakes no stage, and so does not change the intake.
    fn count_arrival(&mut self, body: &[u8]) {
        let (intake, clock) = (&self.shared.requests.intake, &self.shared.clock);
        if intake.is_open() || !self.backlog.has_free_slots(1) {
            return;
        }
        if self.backlog.has_free_slots(2) {
            let weights = forward::commands(body).map(|(.., command)| weight(command));
            intake.arrive(weights.sum(), || clock.now_us());
        } else {
            intake.open(); // Further frames would need buffers of their own.
        }
    }

    fn refuse_forward(&mut self, to: NodeId, term: u64, body: &[u8], limit: u64) {
        let mut tokens = Vec::new();
        forward::push_tokens(&mut tokens, body);
        self.refused_forwards.push(RefusedForward {
            to,
            term,
            tokens,
            limit,
        });
    }

    /// Whether the backlog has capacity for the message, which is dropped otherwise.
    fn has_capacity(&mut self, peer: NodeId, body: &[u8]) -> bool {
        let has_capacity = self.backlog.has_capacity(body.len());
        if !has_capacity && !std::mem::replace(&mut self.is_losing, true) {
            let (node, group) = self.shared.ids();
            tracing::warn!(
                node,
                group,
                peer = peer.0,
                "entries dropped: the group takes none, and those that wait have reached the limit; the leader sends them again"
            );
        }
        has_capacity
    }

    /// Logs that a frame of the peer is invalid.
    pub(super) fn reject(&mut self, peer: NodeId, why: &dyn fmt::Display) {
        let now_us = self.shared.clock.now_us();
        if let Some(suppressed) = self.invalid.allow(now_us, peer.to_u64()) {
            let (node, group) = self.shared.ids();
            tracing::warn!(
                node,
                group,
                peer = peer.0,
                suppressed,
                "frame dropped: {why}"
            );
        }
    }
}

/// Checks that the body contains the entries that the message names, complete and undamaged. The
/// first record may be a run that begins earlier. Fills in the entries' terms in `append`, and
/// their log time and memberships in `records`.
fn verify(append: &mut Append, body: &[u8], records: &mut RecordSummary) -> Result<(), String> {
    let mut index = append.prev_index;
    let mut term = append.prev_term;
    append.spans.clear();
    records.memberships.clear();
    let mut time_us = 0;
    for record in record::Records::new(body) {
        index = index.saturating_add(1);
        let record = record.map_err(|error| undecodable(index, error))?;
        let header = record.header;
        let overlaps = append.spans.is_empty()
            && header.term == term
            && (header.index.max(1)..=record.last()).contains(&index);
        if header.index != index && !overlaps || header.term < term || header.term > append.term {
            return Err(out_of_order(
                (header.index, header.term),
                (index, term),
                append.term,
            ));
        }
        if header.term != term || append.spans.is_empty() {
            term = header.term;
            if !append.spans.push(term, index) {
                return Err(format!(
                    "entries of more than {MAX_SPANS} terms in one message"
                ));
            }
        }
        if header.kind == KIND_MEMBERSHIP {
            records
                .memberships
                .push(membership_in(record.bytes, index)?);
        }
        index = record.last();
        time_us = time_us.max(header.time_us);
    }
    records.time_us = time_us;
    append.bytes = body.len() as u64;
    if index == append.last {
        Ok(())
    } else {
        Err(incomplete(index, append.last))
    }
}

// The rare cases of `verify`. These functions take values, so that the loop in `verify` can keep
// its variables in registers.

#[cold]
fn undecodable(index: u64, error: record::RecordError) -> String {
    format!("entry {index} after index {}: {error}", index - 1)
}

#[cold]
fn out_of_order((found, term): (u64, u64), (index, before): (u64, u64), leader: u64) -> String {
    if found == index {
        format!(
            "entry {index} has term {term}, after term {before}, from a leader of term {leader}"
        )
    } else {
        format!("entry {found} in place of {index}")
    }
}

#[cold]
fn incomplete(index: u64, announced: u64) -> String {
    format!("entries to {index}, announced to {announced}")
}

#[cold]
fn membership_in(verified: &[u8], index: u64) -> Result<Arc<Membership>, String> {
    let record = record::peek(verified).map_err(|error| undecodable(index, error))?;
    let membership = Membership::of_record(&record).map(Arc::new);
    membership.map_err(|error| format!("entry {index}: {error}"))
}

#[cfg(test)]
mod tests {
    use storage::HistoryId;

    use super::*;

    #[test]
    fn verification_tells_the_time_of_the_records() {
        let mut body = Vec::new();
        for (index, payload) in [(4, &b"four"[..]), (5, b""), (6, &[6; 100])] {
            let header = record::Header {
                index,
                term: 2,
                time_us: 10 * index,
                proposer: Proposer(1),
                token: 0,
                kind: 1,
            };
            record::encode_into(&mut body, &header, payload);
        }
        let mut append = Append {
            term: 2,
            prev_index: 3,
            prev_term: 1,
            last: 6,
            commit: 0,
            round: 0,
            bytes: 0,
            spans: Default::default(),
        };
        let mut records = RecordSummary::default();
        assert_eq!(verify(&mut append, &body, &mut records), Ok(()));
        assert_eq!(records.time_us, 60);
        append.last = 7;
        assert!(verify(&mut append, &body, &mut records).is_err());
    }

    #[test]
    fn an_append_may_begin_inside_a_run_and_ends_with_a_record() {
        let (mut run, mut writer) = (
            Vec::new(),
            storage::entries::EntryWriter::new(4, 2, 0, Proposer(1)),
        );
        (4..=6).for_each(|token| writer.push(&mut run, 1, token, b"x"));
        writer.finish(&mut run);
        let is_taken = |body: &[u8], (prev_index, prev_term), last| {
            let mut append = Append {
                term: 2,
                prev_index,
                prev_term,
                last,
                commit: 0,
                round: 0,
                bytes: 0,
                spans: Default::default(),
            };
            verify(&mut append, body, &mut RecordSummary::default()).is_ok()
        };
        assert!(is_taken(&run, (3, 1), 6) && is_taken(&run, (5, 2), 6));
        for (prev, last) in [((2, 1), 6), ((4, 1), 6), ((3, 1), 5), ((6, 2), 7)] {
            assert!(!is_taken(&run, prev, last), "{prev:?} {last}");
        }
        assert!(!is_taken(&run.repeat(2), (3, 1), 6));
    }

    /// Nobody would know who votes.
    #[test]
    fn an_append_with_unreadable_members_is_refused_and_names_the_entry() {
        let header = record::Header {
            index: 4,
            term: 2,
            time_us: 0,
            proposer: Proposer(1),
            token: 0,
            kind: KIND_MEMBERSHIP,
        };
        let verified = |payload: &[u8]| {
            let mut body = Vec::new();
            record::encode_into(&mut body, &header, payload);
            let mut append = Append {
                term: 2,
                prev_index: 3,
                prev_term: 1,
                last: 4,
                commit: 0,
                round: 0,
                bytes: 0,
                spans: Default::default(),
            };
            verify(&mut append, &body, &mut RecordSummary::default())
        };
        let members = vec![storage::Member::voter(NodeId(1), "n1:7100")];
        let members = Membership::new(HistoryId(7), 4, members)
            .expect("valid")
            .encode();
        assert_eq!(verified(&members), Ok(()));
        let cut = &members[..members.len() - 1];
        let later_version = [&[9, 0], &members[2..]].concat();
        for (payload, says) in [
            (cut, "it ends within a member"),
            (&later_version, "version 9"),
        ] {
            let error = verified(payload).expect_err("unreadable members");
            assert!(
                error.starts_with("entry 4: ") && error.contains(says),
                "{error}"
            );
        }
    }
}
