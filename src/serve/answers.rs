//! The answers of the node, as a client gets them.

use net::channel::Outbox;
use ringraft_session::wire::{ANSWERS, MAX_REPLY_BYTES, Outcome, Response};
use ringraft_session::{Answer, NUMBERED_BYTES};

use crate::error::{ProposeError, ReadError, RequestError};

/// A reply up to this length is never discarded. The limits of requests in flight bound the sum of
/// those.
const SHORT_REPLY_BYTES: usize = 256;

/// The tag of a request: `purpose << 62 | the stream's slot << 33 | is a call << 32 | the client's
/// id for it`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tag(pub(super) u64);

/// Why the port has made a request of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The client waits for the answer.
    Client,
    /// The node keeps the client's session alive.
    KeepAlive,
    /// The node proves that it is current, before it calls a position foreign.
    OtherHistory,
}

impl Tag {
    pub(super) fn with(self, purpose: Purpose) -> Self {
        Self(self.0 | (purpose as u64) << 62)
    }

    pub(super) fn purpose(self) -> Purpose {
        match self.0 >> 62 {
            0 => Purpose::Client,
            1 => Purpose::KeepAlive,
            _ => Purpose::OtherHistory,
        }
    }

    pub(super) fn id(self) -> u32 {
        self.0 as u32
    }

    pub(super) fn new(slot: usize, is_call: bool, id: u32) -> Self {
        Self((slot as u64) << 33 | u64::from(is_call) << 32 | u64::from(id))
    }

    pub(super) fn slot(self) -> usize {
        (self.0 << 2 >> 35) as usize
    }

    pub(super) fn is_call(self) -> bool {
        self.0 >> 32 & 1 == 1
    }
}

/// Writes answers to the outbox of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answers {
    pub(super) has_sessions: bool,
    pub(super) max_unsent_bytes: usize,
}

impl Answers {
    #[inline]
    pub(super) fn send(
        self,
        to: &mut Outbox,
        tag: Tag,
        outcome: Outcome,
        value: u64,
        bytes: &[u8],
    ) {
        let (outcome, bytes) = match bytes.len() {
            len if len <= SHORT_REPLY_BYTES || outcome != Outcome::Done => (outcome, bytes),
            len if len > MAX_REPLY_BYTES => (Outcome::ReplyLost, &[][..]),
            _ if to.unsent_bytes() > self.max_unsent_bytes => (Outcome::Discarded, &[][..]),
            _ => (outcome, bytes),
        };
        let (is_call, id) = (tag.is_call(), tag.id());
        Response {
            is_call,
            id,
            outcome,
            value,
            bytes,
        }
        .encode(to.record(ANSWERS));
    }

    /// Sends what the state machine has written.
    #[inline]
    pub(super) fn reply(self, to: &mut Outbox, tag: Tag, index: u64, reply: &[u8]) {
        let answer = if self.has_sessions {
            Answer::decode(reply)
        } else {
            Answer::Applied(reply)
        };
        let outcome = match answer {
            Answer::Applied(reply) => return self.send(to, tag, Outcome::Done, index, reply),
            Answer::Opened { session, window } => {
                return self.send(to, tag, Outcome::Done, session, &window.to_le_bytes());
            }
            Answer::Done => Outcome::Done,
            Answer::NotKept => Outcome::ReplyLost,
            Answer::TooFar => Outcome::TooFar,
            Answer::Expired => Outcome::Expired,
            Answer::OutOfOrder => Outcome::OutOfOrder,
            Answer::NotOwner => {
                let why = b"the session belongs to another client: claim it with its key, or open a new one";
                return self.send(to, tag, Outcome::Expired, index, why);
            }
            other => return self.fail(to, tag, &format!("the session table answers {other:?}")),
        };
        self.send(to, tag, outcome, index, &[]);
    }

    #[cold]
    pub(super) fn error(self, to: &mut Outbox, tag: Tag, error: &RequestError) {
        use RequestError::{Propose, Read};
        let less_header = |max: usize, header: usize| {
            max.saturating_sub(header * usize::from(self.has_sessions)) as u64
        };
        let (outcome, value) = match error {
            Propose(ProposeError::Busy) | Read(ReadError::Busy) => (Outcome::Busy, 0),
            Propose(ProposeError::TooLarge { max }) => {
                (Outcome::TooLarge, less_header(*max, NUMBERED_BYTES))
            }
            Read(ReadError::TooLarge { max }) => (Outcome::TooLarge, less_header(*max, 1)),
            Propose(ProposeError::NotLeader { leader: Some(_) })
            | Read(ReadError::NotLeader { leader: Some(_) }) => (Outcome::NotLeader, 0),
            Propose(ProposeError::ElectionOnly)
            | Read(ReadError::ElectionOnly | ReadError::QueryPanicked) => {
                return self.fail(to, tag, &error.to_string());
            }
            Propose(error) if !error.definitely_not_applied() => (Outcome::Unknown, 0),
            Propose(_) | Read(_) => (Outcome::Unavailable, 0),
        };
        self.send(to, tag, outcome, value, &[]);
    }

    pub(super) fn unavailable(self, to: &mut Outbox, tag: Tag, why: &str) {
        self.send(to, tag, Outcome::Unavailable, 0, why.as_bytes());
    }

    pub(super) fn fail(self, to: &mut Outbox, tag: Tag, why: &str) {
        self.send(to, tag, Outcome::Failed, 0, why.as_bytes());
    }
}
