//! Access to messages and the consensus core for `fuzz/targets`; not part of the public interface.

use storage::SnapshotPayload;
use storage::scrub::record_repair::NotFetched;

use crate::raft::{
    Append, Core, CoreConfig, EntrySizes, InitialState, Membership, Message, Outcome, Output,
};
use crate::state_machine::Checkpoint;
use crate::state_machine::preamble::Preamble;
use crate::types::NodeId;
use crate::wire::member_status::{MEMBER_STATUS, MemberStatus};
use crate::wire::presence::{self, PresenceFrame};
use crate::wire::transfer::TransferMessage;
use crate::wire::{self, Frame, Head};

/// A decoded head, encoded again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reread {
    /// The frame's kind.
    pub kind: u8,
    /// The encoded head.
    pub head: Vec<u8>,
    /// The decoded frame, as text.
    pub text: String,
}

/// Decodes a body of forwarded proposals and encodes it again; `None` if it is invalid.
pub fn reread_forwarded(body: &[u8]) -> Option<Vec<u8>> {
    let mut again = Vec::new();
    for (token, what, bytes) in wire::forward::commands(body) {
        wire::forward::push(&mut again, token, what, bytes);
    }
    wire::forward::well_formed(body, usize::MAX).then_some(again)
}

/// Decodes a head and encodes it again; `None` if it is invalid.
pub fn reread(kind: u8, head: &[u8]) -> Option<Reread> {
    let frame = wire::decode(kind, head).ok()?;
    let text = format!("{frame:?}");
    let (kind, head) = match frame {
        Frame::Message { message, attached } => {
            let mut head = Head::default();
            let kind = wire::encode(&message, &mut head);
            head.attach(attached);
            (kind, head.as_ref().to_vec())
        }
        Frame::Forward { term, proposer } => {
            (kind, wire::forward(term, proposer).as_ref().to_vec())
        }
        Frame::Transfer(message) => {
            let (kind, head) = wire::transfer::encode(message);
            (kind, head.as_ref().to_vec())
        }
        Frame::EntryMark(message) => (kind, wire::entry_mark::encode(message).as_ref().to_vec()),
        Frame::Delays(delays) => (kind, wire::delays::encode(delays).as_ref().to_vec()),
        Frame::Ready(message) => (kind, wire::ready::encode(message).as_ref().to_vec()),
        Frame::Time(message) => (kind, wire::time::encode(message).as_ref().to_vec()),
        Frame::Digest(message) => (kind, wire::digest::encode(message).as_ref().to_vec()),
        Frame::Outputs(message) => (
            kind,
            wire::digest::encode_outputs(message).as_ref().to_vec(),
        ),
        Frame::MemberMessage => (kind, Vec::new()),
        Frame::Refused { limit } => (kind, wire::refused(0, limit).as_ref().to_vec()),
    };
    Some(Reread { kind, head, text })
}

/// Decodes a head about open groups, a member status or a piece, and encodes it again; `None` if it
/// is invalid.
pub fn reread_presence(kind: u8, head: &[u8]) -> Option<Vec<u8>> {
    if kind == wire::piece::PIECE {
        let piece = wire::piece::decode(head).ok()?;
        return Some(wire::piece::encode(piece).as_ref().to_vec());
    }
    if kind == MEMBER_STATUS {
        return MemberStatus::decode(head)
            .ok()
            .as_ref()
            .map(MemberStatus::encode);
    }
    Some(match presence::decode(kind, head).ok()? {
        PresenceFrame::Announce(rows) => presence::announce(&rows.iter().collect::<Vec<_>>()),
        PresenceFrame::Withdraw { group } => presence::withdraw(group).as_ref().to_vec(),
        PresenceFrame::Refuse {
            group,
            number,
            refusal,
        } => presence::refuse(group, number, refusal).as_ref().to_vec(),
    })
}

/// Decodes a checkpoint without its checksum, and encodes it again; `None` if it is invalid.
pub fn reread_checkpoint(bytes: &[u8]) -> Option<Vec<u8>> {
    let whole = [&crc32c::crc32c(bytes).to_le_bytes(), bytes].concat();
    Some(Checkpoint::from_bytes(&whole).ok()?.to_bytes().split_off(4))
}

/// Decodes the preamble of a snapshot, and encodes it again; `None` if it is invalid.
pub fn reread_preamble(
    payload: SnapshotPayload,
    mut bytes: &[u8],
) -> Option<(SnapshotPayload, Vec<u8>)> {
    let (version, timers) = Preamble::read(payload, &mut bytes).ok()?;
    let Preamble { payload, bytes } = Preamble::new(version, &timers);
    Some((payload, bytes))
}

/// Kind and head of an example of each message.
pub fn message_heads() -> Vec<(u8, Vec<u8>)> {
    let (term, round) = (7, 4);
    let append = Append {
        term,
        prev_index: 3,
        prev_term: 2,
        last: 9,
        commit: 3,
        round,
        bytes: 0,
        spans: Default::default(),
    };
    let reply = |outcome| Message::AppendReply {
        term,
        round,
        outcome,
    };
    let vote = |pre| Message::Vote {
        term,
        pre,
        last_index: 3,
        last_term: 2,
        transfer: (!pre).then_some(1),
    };
    let granted = true;
    let answer = |index| Message::ReadIndexReply {
        term,
        request_id: 1,
        index,
    };
    let conflict = Outcome::Conflict {
        prev: 3,
        hint_index: 2,
        hint_term: 1,
    };
    let messages = [
        vote(true),
        vote(false),
        Message::VoteReply {
            term,
            pre: false,
            granted,
        },
        Message::Append(append),
        reply(Outcome::Matched { index: 9 }),
        reply(conflict),
        Message::Heartbeat {
            term,
            commit: 5,
            round,
        },
        Message::HeartbeatReply { term, round },
        Message::Rest {
            term,
            commit: 5,
            number: 1,
        },
        Message::Resting { term, number: 1 },
        Message::ReadIndex {
            term,
            request_id: 1,
        },
        answer(Some(5)),
        answer(None),
        Message::LeaseRequest {
            term,
            number: 1,
            duration_us: 1000,
        },
        Message::LeaseGrant { term, number: 1 },
        Message::TimeoutNow {
            term,
            lease_request: 1,
            by_request: true,
        },
        Message::Pause {
            term,
            duration_us: 1000,
        },
        Message::Paused { term },
        Message::Removed {
            term,
            index: 5,
            index_term: term,
        },
    ];
    let heads = messages.iter().map(|message| {
        let mut head = Head::default();
        let kind = wire::encode(message, &mut head);
        (kind, head.as_ref().to_vec())
    });
    let forward = wire::forward(term, storage::Proposer(1)).as_ref().to_vec();
    let proposals = [wire::FORWARD, wire::REFUSED].map(|kind| (kind, forward.clone()));
    let (first, last, bytes) = (7, 9, 8192);
    let records = [
        TransferMessage::FetchRecords { first, last, bytes },
        TransferMessage::Records { first, last },
        TransferMessage::NoRecords {
            first,
            why: NotFetched::Purged,
        },
    ];
    let records = records.map(|message| {
        let (kind, head) = wire::transfer::encode(message);
        (kind, head.as_ref().to_vec())
    });
    heads.chain(proposals).chain(records).collect()
}

/// An output of the core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoreOutput {
    /// Save term and vote.
    SaveVote(u64, Option<u64>),
    /// Truncate the log after this entry.
    Truncate(u64),
    /// Append these entries, first to last.
    Append(u64, u64),
    /// Grant this term's vote to a node.
    Grant(u64, u64),
    /// Request votes in this term.
    RequestVotes(u64),
    /// Acknowledge, in this term, that everything up to this index is durable.
    Acknowledge(u64, u64),
    /// Commit everything up to this index.
    Commit(u64),
}

/// The core of node 1 of three. The fuzzer plays its peers and its disk.
#[derive(Debug)]
pub struct Lone {
    core: Core,
    now_us: u64,
}

struct Fixed;

impl EntrySizes for Fixed {
    fn fit(&self, first: u64, last: u64, max_bytes: u64) -> (u64, u64) {
        const BYTES: u64 = 72;
        let fits = (max_bytes / BYTES).max(1).min(last - first + 1);
        (first + fits - 1, fits * BYTES)
    }
}

impl Default for Lone {
    fn default() -> Self {
        Self::new()
    }
}

impl Lone {
    /// The last entry of the node's initial log.
    pub const LAST: u64 = 6;
    /// The node's initial term.
    pub const TERM: u64 = 3;

    /// A core with six entries of the terms 1 and 3, and a small send window.
    pub fn new() -> Self {
        let config = CoreConfig {
            id: NodeId(1),
            election_timeout_us: 1000,
            heartbeat_us: 100,
            fail_back_us: 10_000,
            seed: 1,
            max_append_bytes: 300,
            max_inflight_messages: 3,
            max_inflight_bytes: 900,
            disk_stall_us: 5000,
            bootstraps_with_all: false,
            lease_us: Some(900),
            quiesce_after_us: 300,
        };
        let initial = InitialState {
            term: Self::TERM,
            vote: None,
            base_index: 0,
            base_term: 0,
            term_spans: vec![(1, 1), (3, 4)],
            last_index: Self::LAST,
            committed: 0,
            stored_commit: 0,
            data_loss: None,
            excluded: false,
            is_as_restored: false,
            memberships: vec![(0, Membership::of_voters([1, 2, 3].map(NodeId).into()))],
        };
        let mut core = Core::new(config, initial, 0);
        (2..=3).for_each(|peer| core.peer_up(0, NodeId(peer), &Fixed));
        Self { core, now_us: 0 }
    }

    /// Advances the time.
    pub fn tick(&mut self, after_us: u64) {
        self.now_us += after_us;
        self.core.tick(self.now_us, &Fixed);
    }

    /// Advances the time to the core's next deadline.
    pub fn tick_when_due(&mut self) {
        let after_us = self.core.next_deadline().saturating_sub(self.now_us);
        self.tick(after_us.min(1 << 20));
    }

    /// Receives a message; `spans` are the terms of an append's entries with their first indexes.
    /// False if the head is not that of a message.
    pub fn receive(&mut self, from: u32, kind: u8, head: &[u8], spans: &[(u64, u64)]) -> bool {
        let Ok(Frame::Message { mut message, .. }) = wire::decode(kind, head) else {
            return false;
        };
        if let Message::Append(append) = &mut message {
            for &(term, first) in spans {
                append.spans.push(term, first);
            }
        }
        self.core
            .receive(self.now_us, NodeId(from), &message, &[], &Fixed);
        true
    }

    /// Reports all writes up to this number as durable.
    pub fn persisted(&mut self, upto: u64) {
        self.core.persisted(self.now_us, upto, &Fixed);
    }

    /// Proposes `count` entries. Returns the append, if the core leads.
    pub fn propose(&mut self, count: u64) -> Option<CoreOutput> {
        let proposed = self.core.propose(self.now_us, count, count * 72, &Fixed);
        proposed.map(|proposed| CoreOutput::Append(proposed.first, proposed.last))
    }

    /// Requests a read.
    pub fn read(&mut self, request_id: u64) {
        self.core.read(self.now_us, request_id);
    }

    /// Reports a connection as up or down.
    pub fn connection(&mut self, peer: u32, up: bool) {
        if up {
            self.core.peer_up(self.now_us, NodeId(peer), &Fixed);
        } else {
            self.core.peer_down(self.now_us, NodeId(peer));
        }
    }

    /// Returns the next output; writes are numbered in their order.
    pub fn next_output(&mut self) -> Option<CoreOutput> {
        loop {
            return Some(match self.core.pop_output()? {
                Output::SaveVote { term, vote, .. } => {
                    CoreOutput::SaveVote(term, vote.map(NodeId::to_u64))
                }
                Output::Truncate { after, .. } => CoreOutput::Truncate(after),
                Output::AppendReceived { first, last, .. } => CoreOutput::Append(first, last),
                Output::AppendTermStart { index, .. } => CoreOutput::Append(index, index),
                Output::Commit { index } => CoreOutput::Commit(index),
                Output::Send { to, message } => match message {
                    Message::VoteReply {
                        term,
                        pre: false,
                        granted: true,
                    } => CoreOutput::Grant(term, to.to_u64()),
                    Message::Vote {
                        term, pre: false, ..
                    } => CoreOutput::RequestVotes(term),
                    Message::AppendReply {
                        term,
                        outcome: Outcome::Matched { index },
                        ..
                    } => CoreOutput::Acknowledge(term, index),
                    _ => continue,
                },
                _ => continue,
            });
        }
    }
}
