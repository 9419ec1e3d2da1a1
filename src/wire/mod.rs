//! Messages as bytes. Only this folder knows both forms; `docs/wire_format.md` draws each.

pub(crate) mod delays;
pub(crate) mod digest;
pub(crate) mod entry_mark;
pub(crate) mod forward;
pub(crate) mod host_heartbeat;
pub(crate) mod level;
pub(crate) mod member_status;
pub(crate) mod piece;
pub(crate) mod presence;
pub(crate) mod ready;
pub(crate) mod time;
pub(crate) mod transfer;

use std::fmt;

use storage::Proposer;

use crate::raft::{Append, Delays, Message, Outcome};
use crate::wire::digest::{DIGEST, DigestMessage, OUTPUTS, OutputsMessage};
use crate::wire::entry_mark::{ENTRY_MARK, MarkMessage};
use crate::wire::ready::{READY, ReadyMessage};
use crate::wire::time::{TIME, TimeMessage};
use crate::wire::transfer::TransferMessage;

pub(crate) const VOTE: u8 = 1;
const VOTE_REPLY: u8 = 2;
const APPEND: u8 = 3;
const APPEND_REPLY: u8 = 4;
const HEARTBEAT: u8 = 5;
const HEARTBEAT_REPLY: u8 = 6;
const READ_INDEX: u8 = 7;
const READ_INDEX_REPLY: u8 = 8;
/// Proposals of a follower's clients.
pub(crate) const FORWARD: u8 = 9;
/// Tokens of forwarded proposals that were not appended.
pub(crate) const REFUSED: u8 = 10;
/// Messages about snapshots, and their chunks.
const SNAPSHOT: u8 = 11;
/// Requests for records, and the records.
pub(crate) const RECORDS: u8 = 12;
const TIMEOUT_NOW: u8 = 13;
const PAUSE: u8 = 14;
const PAUSED: u8 = 15;
const REMOVED: u8 = 16;
const REST: u8 = 17;
const RESTING: u8 = 18;
const LEASE_REQUEST: u8 = 20;
const LEASE_GRANT: u8 = 21;
const TIMEOUT_NOW_BY_REQUEST: u8 = 22;
/// A message of the embedder.
pub(crate) const MEMBER_MESSAGE: u8 = 48;
/// Set in the request id of a `READ_INDEX` or `READ_INDEX_REPLY` frame that carries a loss recovery
/// request or its reply. The core's request ids are below it.
const LOSS_RECOVERY_BIT: u64 = 1 << 63;

/// Maximum bytes that an embedder may attach to a follower's acknowledgements.
pub(crate) const MAX_ATTACHED: usize = 64;

/// The head of a frame: a row of little-endian integers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    len: usize,
    bytes: [u8; 128],
}

impl Default for Head {
    fn default() -> Self {
        Self {
            len: 0,
            bytes: [0; 128],
        }
    }
}

impl AsRef<[u8]> for Head {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl Head {
    /// A copy of the bytes of another head.
    pub(crate) fn copy_of(bytes: &[u8]) -> Self {
        let mut head = Self::default();
        head.bytes[..bytes.len()].copy_from_slice(bytes);
        head.len = bytes.len();
        head
    }

    fn put(&mut self, bytes: &[u8]) {
        self.bytes[self.len..self.len + bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    fn u64s<const N: usize>(&mut self, values: [u64; N]) {
        for value in values {
            self.put(&value.to_le_bytes());
        }
    }

    /// Adds what the embedder attaches, after the integers.
    pub(crate) fn attach(&mut self, bytes: &[u8]) {
        self.put(&bytes[..bytes.len().min(MAX_ATTACHED)]);
    }
}

/// Writes the head of a message of the core; returns its kind.
pub(crate) fn encode(message: &Message, head: &mut Head) -> u8 {
    match *message {
        Message::Vote {
            term,
            pre,
            last_index,
            last_term,
            transfer,
        } => {
            let flags = u64::from(pre) | u64::from(transfer.is_some()) << 1;
            head.u64s([term, last_index, last_term, flags, transfer.unwrap_or(0)]);
            VOTE
        }
        Message::VoteReply { term, pre, granted } => {
            head.u64s([term, u64::from(pre) | u64::from(granted) << 1]);
            VOTE_REPLY
        }
        Message::Append(Append {
            term,
            prev_index,
            prev_term,
            last,
            commit,
            round,
            ..
        }) => {
            head.u64s([term, prev_index, prev_term, last, commit, round]);
            APPEND
        }
        Message::AppendReply {
            term,
            round,
            outcome,
        } => {
            let (kind, a, b, c) = match outcome {
                Outcome::Matched { index } => (0, index, 0, 0),
                Outcome::Conflict {
                    prev,
                    hint_index,
                    hint_term,
                } => (1, prev, hint_index, hint_term),
            };
            head.u64s([term, round, kind, a, b, c]);
            APPEND_REPLY
        }
        Message::Heartbeat {
            term,
            commit,
            round,
        } => {
            head.u64s([term, commit, round]);
            HEARTBEAT
        }
        Message::HeartbeatReply { term, round } => {
            head.u64s([term, round]);
            HEARTBEAT_REPLY
        }
        Message::Rest {
            term,
            commit,
            number,
        } => {
            head.u64s([term, commit, number]);
            REST
        }
        Message::Resting { term, number } => {
            head.u64s([term, number]);
            RESTING
        }
        Message::ReadIndex { term, request_id } => {
            head.u64s([term, request_id]);
            READ_INDEX
        }
        Message::ReadIndexReply {
            term,
            request_id,
            index,
        } => {
            head.u64s(read_index_reply(term, request_id, index));
            READ_INDEX_REPLY
        }
        Message::LossRecoveryRequest {
            term,
            request_id,
            membership,
        } => {
            head.u64s([term, request_id | LOSS_RECOVERY_BIT, membership]);
            READ_INDEX
        }
        Message::LossRecoveryReply {
            term,
            request_id,
            index,
        } => {
            head.u64s(read_index_reply(
                term,
                request_id | LOSS_RECOVERY_BIT,
                index,
            ));
            READ_INDEX_REPLY
        }
        Message::LeaseRequest {
            term,
            number,
            duration_us,
        } => {
            head.u64s([term, number, duration_us]);
            LEASE_REQUEST
        }
        Message::LeaseGrant { term, number } => {
            head.u64s([term, number]);
            LEASE_GRANT
        }
        Message::Pause { term, duration_us } => {
            head.u64s([term, duration_us]);
            PAUSE
        }
        Message::Paused { term } => {
            head.u64s([term]);
            PAUSED
        }
        Message::TimeoutNow {
            term,
            lease_request,
            by_request,
        } => {
            head.u64s([term, lease_request]);
            if by_request {
                TIMEOUT_NOW_BY_REQUEST
            } else {
                TIMEOUT_NOW
            }
        }
        Message::Removed {
            term,
            index,
            index_term,
        } => {
            head.u64s([term, index, index_term]);
            REMOVED
        }
    }
}

fn read_index_reply(term: u64, request_id: u64, index: Option<u64>) -> [u64; 4] {
    let known = u64::from(index.is_some());
    [term, request_id, known, index.unwrap_or(0)]
}

/// The head of forwarded proposals.
pub(crate) fn forward(term: u64, proposer: Proposer) -> Head {
    let mut head = Head::default();
    head.u64s([term, proposer.0]);
    head
}

/// The head of refused proposals. [`Frame::Refused`] explains `limit`.
pub(crate) fn refused(term: u64, limit: u64) -> Head {
    let mut head = Head::default();
    head.u64s([term, limit]);
    head
}

/// A decoded frame, without its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Frame<'a> {
    Message {
        message: Message,
        attached: &'a [u8],
    },
    Forward {
        term: u64,
        proposer: Proposer,
    },
    Refused {
        /// The proposals are longer than this limit of the leader; 0: they were refused for another
        /// reason.
        limit: u64,
    },
    Transfer(TransferMessage),
    Digest(DigestMessage),
    Outputs(OutputsMessage),
    EntryMark(MarkMessage),
    Time(TimeMessage),
    Ready(ReadyMessage),
    Delays(Delays),
    MemberMessage,
}

/// Why a head cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeadError {
    Kind(u8),
    Length { kind: u8, len: usize },
    Value { kind: u8 },
}

impl fmt::Display for HeadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kind(kind) => write!(f, "this version does not know kind {kind}"),
            Self::Length { kind, len } => write!(f, "kind {kind} has no head of {len} bytes"),
            Self::Value { kind } => write!(f, "a head of kind {kind} holds an impossible value"),
        }
    }
}

/// Decodes a frame's kind and head.
pub(crate) fn decode(kind: u8, head: &[u8]) -> Result<Frame<'_>, HeadError> {
    match kind {
        VOTE | VOTE_REPLY => election(kind, head),
        APPEND | APPEND_REPLY | HEARTBEAT | HEARTBEAT_REPLY => replication(kind, head),
        REST => {
            let [term, commit, number] = exactly(kind, head)?;
            Ok(plain(Message::Rest {
                term,
                commit,
                number,
            }))
        }
        RESTING => {
            let ([term, number], attached) = at_least(kind, head)?;
            let message = Message::Resting { term, number };
            Ok(Frame::Message { message, attached })
        }
        READ_INDEX | READ_INDEX_REPLY => read(kind, head),
        LEASE_REQUEST | LEASE_GRANT => lease(kind, head),
        TIMEOUT_NOW | TIMEOUT_NOW_BY_REQUEST | PAUSE | PAUSED => leadership_transfer(kind, head),
        REMOVED => {
            let [term, index, index_term] = exactly(kind, head)?;
            Ok(plain(Message::Removed {
                term,
                index,
                index_term,
            }))
        }
        FORWARD => {
            let [term, proposer] = exactly(kind, head)?;
            let proposer = Proposer(proposer);
            Ok(Frame::Forward { term, proposer })
        }
        REFUSED => exactly(kind, head).map(|[_, limit]| Frame::Refused { limit }),
        SNAPSHOT => transfer::decode_snapshot(head).map(Frame::Transfer),
        RECORDS => transfer::decode_records(head).map(Frame::Transfer),
        DIGEST => digest::decode(head).map(Frame::Digest),
        OUTPUTS => digest::decode_outputs(head).map(Frame::Outputs),
        ENTRY_MARK => entry_mark::decode(head).map(Frame::EntryMark),
        delays::DELAYS => delays::decode(head).map(Frame::Delays),
        READY => ready::decode(head).map(Frame::Ready),
        TIME => time::decode(head).map(Frame::Time),
        MEMBER_MESSAGE => exactly(kind, head).map(|[]| Frame::MemberMessage),
        _ => Err(HeadError::Kind(kind)),
    }
}

fn plain(message: Message) -> Frame<'static> {
    Frame::Message {
        message,
        attached: &[],
    }
}

fn election(kind: u8, head: &[u8]) -> Result<Frame<'_>, HeadError> {
    if kind == VOTE {
        let [term, last_index, last_term, flags, lease_request] = exactly(kind, head)?;
        let transfer = (flags == 2).then_some(lease_request);
        if flags > 2 || transfer.is_none() && lease_request != 0 {
            return Err(HeadError::Value { kind });
        }
        return Ok(plain(Message::Vote {
            term,
            pre: flags & 1 != 0,
            last_index,
            last_term,
            transfer,
        }));
    }
    let [term, flags] = exactly(kind, head)?;
    if flags > 3 {
        return Err(HeadError::Value { kind });
    }
    Ok(plain(Message::VoteReply {
        term,
        pre: flags & 1 != 0,
        granted: flags & 2 != 0,
    }))
}

fn replication(kind: u8, head: &[u8]) -> Result<Frame<'_>, HeadError> {
    match kind {
        APPEND => {
            let [term, prev_index, prev_term, last, commit, round] = exactly(kind, head)?;
            // `last + 1` must not overflow.
            if last < prev_index || last == u64::MAX {
                return Err(HeadError::Value { kind });
            }
            Ok(plain(Message::Append(Append {
                term,
                prev_index,
                prev_term,
                last,
                commit,
                round,
                bytes: 0,
                spans: Default::default(),
            })))
        }
        APPEND_REPLY => {
            let ([term, round, outcome, a, b, c], attached) = at_least(kind, head)?;
            let outcome = match outcome {
                0 => Outcome::Matched { index: a },
                1 => Outcome::Conflict {
                    prev: a,
                    hint_index: b,
                    hint_term: c,
                },
                _ => return Err(HeadError::Value { kind }),
            };
            let message = Message::AppendReply {
                term,
                round,
                outcome,
            };
            Ok(Frame::Message { message, attached })
        }
        HEARTBEAT => {
            let [term, commit, round] = exactly(kind, head)?;
            Ok(plain(Message::Heartbeat {
                term,
                commit,
                round,
            }))
        }
        _ => {
            let ([term, round], attached) = at_least(kind, head)?;
            let message = Message::HeartbeatReply { term, round };
            Ok(Frame::Message { message, attached })
        }
    }
}

fn read(kind: u8, head: &[u8]) -> Result<Frame<'_>, HeadError> {
    if kind == READ_INDEX {
        if let Ok([term, id, membership]) = exactly(kind, head) {
            let request_id = id & !LOSS_RECOVERY_BIT;
            return match id & LOSS_RECOVERY_BIT {
                0 => Err(HeadError::Value { kind }),
                _ => Ok(plain(Message::LossRecoveryRequest {
                    term,
                    request_id,
                    membership,
                })),
            };
        }
        let [term, request_id] = exactly(kind, head)?;
        return match request_id & LOSS_RECOVERY_BIT {
            0 => Ok(plain(Message::ReadIndex { term, request_id })),
            _ => Err(HeadError::Length {
                kind,
                len: head.len(),
            }),
        };
    }
    let [term, id, known, index] = exactly(kind, head)?;
    let (request_id, index) = (id & !LOSS_RECOVERY_BIT, flag(kind, known)?.then_some(index));
    Ok(plain(match id & LOSS_RECOVERY_BIT {
        0 => Message::ReadIndexReply {
            term,
            request_id,
            index,
        },
        _ => Message::LossRecoveryReply {
            term,
            request_id,
            index,
        },
    }))
}

fn lease(kind: u8, head: &[u8]) -> Result<Frame<'_>, HeadError> {
    if kind == LEASE_GRANT {
        let [term, number] = exactly(kind, head)?;
        return Ok(plain(Message::LeaseGrant { term, number }));
    }
    let [term, number, duration_us] = exactly(kind, head)?;
    // Adding it to a clock must not overflow.
    if duration_us > 1 << 62 {
        return Err(HeadError::Value { kind });
    }
    Ok(plain(Message::LeaseRequest {
        term,
        number,
        duration_us,
    }))
}

fn leadership_transfer(kind: u8, head: &[u8]) -> Result<Frame<'_>, HeadError> {
    if kind == PAUSED {
        let [term] = exactly(kind, head)?;
        return Ok(plain(Message::Paused { term }));
    }
    let [term, value] = exactly(kind, head)?;
    Ok(plain(match kind {
        TIMEOUT_NOW | TIMEOUT_NOW_BY_REQUEST => Message::TimeoutNow {
            term,
            lease_request: value,
            by_request: kind == TIMEOUT_NOW_BY_REQUEST,
        },
        _ => Message::Pause {
            term,
            duration_us: value,
        },
    }))
}

fn flag(kind: u8, value: u64) -> Result<bool, HeadError> {
    match value {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(HeadError::Value { kind }),
    }
}

pub(super) fn exactly<const N: usize>(kind: u8, head: &[u8]) -> Result<[u64; N], HeadError> {
    match at_least(kind, head)? {
        (values, []) => Ok(values),
        _ => Err(HeadError::Length {
            kind,
            len: head.len(),
        }),
    }
}

pub(super) fn at_least<const N: usize>(
    kind: u8,
    head: &[u8],
) -> Result<([u64; N], &[u8]), HeadError> {
    let mut values = [0; N];
    let wrong = HeadError::Length {
        kind,
        len: head.len(),
    };
    let (ours, attached) = head.split_at_checked(8 * N).ok_or(wrong)?;
    if attached.len() > MAX_ATTACHED {
        return Err(wrong);
    }
    for (value, bytes) in values.iter_mut().zip(ours.as_chunks().0) {
        *value = u64::from_le_bytes(*bytes);
    }
    Ok((values, attached))
}

#[cfg(test)]
mod golden;
#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn every_message() -> Vec<Message> {
        let append = Append {
            term: 7,
            prev_index: 3,
            prev_term: 2,
            last: 9,
            commit: 3,
            round: 4,
            bytes: 0,
            spans: Default::default(),
        };
        vec![
            Message::Vote {
                term: 7,
                pre: true,
                last_index: 3,
                last_term: 2,
                transfer: None,
            },
            Message::Vote {
                term: 7,
                pre: false,
                last_index: 3,
                last_term: 2,
                transfer: Some(4),
            },
            Message::VoteReply {
                term: 7,
                pre: false,
                granted: true,
            },
            Message::Append(append),
            Message::AppendReply {
                term: 7,
                round: 4,
                outcome: Outcome::Matched { index: 9 },
            },
            Message::AppendReply {
                term: 7,
                round: 0,
                outcome: Outcome::Conflict {
                    prev: 3,
                    hint_index: 2,
                    hint_term: 1,
                },
            },
            Message::Heartbeat {
                term: 7,
                commit: 5,
                round: 4,
            },
            Message::HeartbeatReply { term: 7, round: 4 },
            Message::ReadIndex {
                term: 7,
                request_id: 1,
            },
            Message::ReadIndexReply {
                term: 7,
                request_id: 1,
                index: Some(5),
            },
            Message::ReadIndexReply {
                term: 7,
                request_id: 1,
                index: None,
            },
            Message::LossRecoveryRequest {
                term: 7,
                request_id: 1,
                membership: 4,
            },
            Message::LossRecoveryReply {
                term: 7,
                request_id: 1,
                index: Some(5),
            },
            Message::LossRecoveryReply {
                term: 7,
                request_id: 1,
                index: None,
            },
            Message::LeaseRequest {
                term: 7,
                number: 3,
                duration_us: 1_000_000,
            },
            Message::LeaseGrant { term: 7, number: 3 },
            Message::TimeoutNow {
                term: 7,
                lease_request: 4,
                by_request: false,
            },
            Message::Pause {
                term: 7,
                duration_us: 1_000_000,
            },
            Message::Paused { term: 7 },
            Message::Removed {
                term: 7,
                index: 5,
                index_term: 6,
            },
            Message::Rest {
                term: 7,
                commit: 9,
                number: 3,
            },
            Message::Resting { term: 7, number: 3 },
        ]
    }

    #[test]
    fn every_message_survives_encoding() {
        for message in every_message() {
            let mut head = Head::default();
            let kind = encode(&message, &mut head);
            assert_eq!(
                decode(kind, head.as_ref()),
                Ok(Frame::Message {
                    message,
                    attached: &[]
                })
            );
        }
        assert_eq!(
            decode(FORWARD, forward(7, Proposer(5)).as_ref()),
            Ok(Frame::Forward {
                term: 7,
                proposer: Proposer(5)
            })
        );
    }

    /// Loss recovery requests have no frame kind of their own: the highest bit of the request id
    /// tells them from reads.
    #[test]
    fn loss_recovery_messages_begin_with_the_bytes_of_read_messages() {
        let head_of = |message: Message| {
            let mut head = Head::default();
            let kind = encode(&message, &mut head);
            (kind, head.as_ref().to_vec())
        };
        let bytes = |values: &[u64]| {
            let bytes = values.iter().flat_map(|value| value.to_le_bytes());
            bytes.collect::<Vec<u8>>()
        };
        let (term, request_id) = (7, 3);
        let request = Message::LossRecoveryRequest {
            term,
            request_id,
            membership: 4,
        };
        assert_eq!(head_of(request), (7, bytes(&[7, 1 << 63 | 3, 4])));
        for (index, known) in [(Some(5), [1, 5]), (None, [0, 0])] {
            let reply = Message::LossRecoveryReply {
                term,
                request_id,
                index,
            };
            let [known, index] = known;
            assert_eq!(head_of(reply), (8, bytes(&[7, 1 << 63 | 3, known, index])));
        }
        let read = Message::ReadIndex { term, request_id };
        assert_eq!(head_of(read), (7, bytes(&[7, 3])));
    }

    #[test]
    fn impossible_requests_for_records_are_errors() {
        let none = |values| {
            let mut head = Head::default();
            head.u64s::<4>(values);
            let found = decode(RECORDS, head.as_ref());
            assert_eq!(found, Err(HeadError::Value { kind: RECORDS }), "{values:?}");
        };
        none([0, 0, 5, 1]);
        none([0, 6, 5, 1]);
        none([0, 6, u64::MAX, 1]);
        none([1, 5, 7, 1]);
        none([2, 5, 0, 3]);
        none([2, 5, 1, 0]);
        none([3, 5, 7, 0]);
    }

    #[test]
    fn attached_bytes_are_decoded_and_cut_at_the_limit() {
        let message = Message::HeartbeatReply { term: 7, round: 4 };
        let mut head = Head::default();
        let kind = encode(&message, &mut head);
        head.attach(&[9; MAX_ATTACHED + 1]);
        let attached = &[9; MAX_ATTACHED][..];
        assert_eq!(
            decode(kind, head.as_ref()),
            Ok(Frame::Message { message, attached })
        );
    }

    #[test]
    fn a_head_of_wrong_length_or_unknown_kind_is_an_error() {
        for message in every_message() {
            let mut head = Head::default();
            let kind = encode(&message, &mut head);
            for len in 0..head.as_ref().len() {
                assert_eq!(
                    decode(kind, &head.as_ref()[..len]),
                    Err(HeadError::Length { kind, len }),
                    "{message}"
                );
            }
        }
        assert_eq!(decode(99, &[]), Err(HeadError::Kind(99)));
    }
}
