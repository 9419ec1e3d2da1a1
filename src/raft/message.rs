//! The messages between nodes (thesis figure 3.1). Messages carry terms and indexes; the caller
//! adds the bytes of entries.

use std::fmt;

/// Limit on the different terms among the entries of one append; the sender cuts the append there.
pub(crate) const MAX_SPANS: usize = 8;

/// The terms of an append's entries, as spans: `(term, first index)`, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Spans {
    len: usize,
    spans: [(u64, u64); MAX_SPANS],
}

impl Spans {
    /// Adds a span. Returns false if there is no capacity.
    pub(crate) fn push(&mut self, term: u64, first: u64) -> bool {
        let Some(slot) = self.spans.get_mut(self.len) else {
            return false;
        };
        *slot = (term, first);
        self.len += 1;
        true
    }

    pub(crate) fn clear(&mut self) {
        self.len = 0;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn as_slice(&self) -> &[(u64, u64)] {
        &self.spans[..self.len]
    }
}

/// Entries for a follower: the entries after `prev_index`, up to and including `last`. There are
/// none if the two indexes are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Append {
    pub(crate) term: u64,
    pub(crate) prev_index: u64,
    pub(crate) prev_term: u64,
    pub(crate) last: u64,
    pub(crate) commit: u64,
    /// The number of the leader's latest confirmation (`read.rs`); the reply echoes the number.
    pub(crate) round: u64,
    /// The size of the entries, for the sender's window. Not on the wire.
    pub(crate) bytes: u64,
    /// The terms of the entries. Not on the wire: the records contain the terms.
    pub(crate) spans: Spans,
}

/// A follower's reply to an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The follower's log is the leader's up to `index`, durably.
    Matched { index: u64 },
    /// The follower's entry `prev` is missing or differs. The logs can agree up to `hint_index` at
    /// most, where the follower has an entry of `hint_term`.
    Conflict {
        prev: u64,
        hint_index: u64,
        hint_term: u64,
    },
}

/// A message. `term` is the sender's, except that a pre-vote and its grant name the term of the
/// election that would follow. `round` is the wire format's name for the number of a confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    /// RequestVote, or a pre-vote (§9.6).
    Vote {
        term: u64,
        pre: bool,
        last_index: u64,
        last_term: u64,
        /// The leader of the term before has asked for this election, and has had no lease since
        /// its lease request of this number.
        transfer: Option<u64>,
    },
    VoteReply {
        term: u64,
        pre: bool,
        granted: bool,
    },
    /// AppendEntries.
    Append(Append),
    AppendReply {
        term: u64,
        round: u64,
        outcome: Outcome,
    },
    /// `commit` is no higher than what the receiver has acknowledged.
    Heartbeat {
        term: u64,
        commit: u64,
        round: u64,
    },
    HeartbeatReply {
        term: u64,
        round: u64,
    },
    /// An offer to quiesce (*rest*), in place of a heartbeat: the leader has nothing to do, its log
    /// ends with the committed entry `commit`, and the leader will send no heartbeats when all
    /// peers have accepted this offer (`quiesce.rs`).
    Rest {
        term: u64,
        commit: u64,
        number: u64,
    },
    /// The follower accepts the offer to quiesce: it has the same log, and expects no heartbeats.
    Resting {
        term: u64,
        number: u64,
    },
    /// A follower asks its leader for the index that a read must see (`read.rs`).
    ReadIndex {
        term: u64,
        request_id: u64,
    },
    /// `index` is `None` if the sender does not lead.
    ReadIndexReply {
        term: u64,
        request_id: u64,
        index: Option<u64>,
    },
    /// A node that has lost durable data asks for the receiver's term, and its leader for the index
    /// that the node must reach (`loss_recovery.rs`).
    LossRecoveryRequest {
        term: u64,
        request_id: u64,
        /// The entry of the sender's membership.
        membership: u64,
    },
    /// `index` is `None` if the sender does not lead.
    LossRecoveryReply {
        term: u64,
        request_id: u64,
        index: Option<u64>,
    },
    /// A leader asks a voter to vote for no other node for `duration_us` (`lease.rs`).
    LeaseRequest {
        term: u64,
        number: u64,
        duration_us: u64,
    },
    /// The voter agrees, from the arrival of the request.
    LeaseGrant {
        term: u64,
        number: u64,
    },
    /// A leader that transfers its leadership asks all peers to pause their proposals, for
    /// `duration_us` at most. 0: the leader continues to lead.
    Pause {
        term: u64,
        duration_us: u64,
    },
    /// The sender has paused its proposals. The message takes the bulk lane, behind the proposals
    /// that were forwarded before.
    Paused {
        term: u64,
    },
    /// A leader asks the receiver to replace it (§3.10). The leader has had no lease since its
    /// request `lease_request`.
    TimeoutNow {
        term: u64,
        lease_request: u64,
        /// A caller has asked for the transfer.
        by_request: bool,
    },
    /// The candidate that asks for a pre-vote is no member any more, by the entries up to `index`,
    /// which is of `index_term` and committed.
    Removed {
        term: u64,
        index: u64,
        index_term: u64,
    },
}

impl Message {
    pub(crate) fn term(&self) -> u64 {
        match *self {
            Self::Append(Append { term, .. })
            | Self::Vote { term, .. }
            | Self::VoteReply { term, .. }
            | Self::AppendReply { term, .. }
            | Self::Heartbeat { term, .. }
            | Self::HeartbeatReply { term, .. }
            | Self::Rest { term, .. }
            | Self::Resting { term, .. }
            | Self::ReadIndex { term, .. }
            | Self::ReadIndexReply { term, .. }
            | Self::LossRecoveryRequest { term, .. }
            | Self::LossRecoveryReply { term, .. }
            | Self::LeaseRequest { term, .. }
            | Self::LeaseGrant { term, .. }
            | Self::Pause { term, .. }
            | Self::Paused { term }
            | Self::TimeoutNow { term, .. }
            | Self::Removed { term, .. } => term,
        }
    }

    /// Whether the message may count towards a quorum: the message says what its sender has stored,
    /// or promises something. An offer to quiesce promises that the end of the leader will be
    /// noticed, which is so only for peers whose connections are reported.
    pub(crate) fn is_promise(&self) -> bool {
        match self {
            Self::VoteReply { .. }
            | Self::AppendReply { .. }
            | Self::HeartbeatReply { .. }
            | Self::Rest { .. }
            | Self::Resting { .. }
            | Self::LeaseGrant { .. }
            | Self::LossRecoveryRequest { .. }
            | Self::LossRecoveryReply { .. } => true,
            Self::Vote { .. }
            | Self::Append(_)
            | Self::Heartbeat { .. }
            | Self::ReadIndex { .. }
            | Self::ReadIndexReply { .. }
            | Self::LeaseRequest { .. }
            | Self::Pause { .. }
            | Self::Paused { .. }
            | Self::TimeoutNow { .. }
            | Self::Removed { .. } => false,
        }
    }

    /// Whether this is a follower's reply, to which the embedder's metadata is attached.
    pub(crate) fn answers_leader(&self) -> bool {
        matches!(
            self,
            Self::AppendReply { .. } | Self::HeartbeatReply { .. } | Self::Resting { .. }
        )
    }
}

/// Prints the number of a confirmation, unless the number is 0: no read was ever requested.
struct Round(u64);

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => Ok(()),
            round => write!(f, " round={round}"),
        }
    }
}

/// Prints the index in a reply.
struct Answer(Option<u64>);

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(index) => write!(f, "index={index}"),
            None => f.write_str("refused"),
        }
    }
}

impl fmt::Display for Append {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (term, prev_term, prev_index) = (self.term, self.prev_term, self.prev_index);
        write!(f, "Append term={term} prev={prev_term}/{prev_index} ")?;
        if self.last > prev_index {
            write!(f, "entries={}..={} ", prev_index + 1, self.last)?;
        }
        write!(f, "commit={}{}", self.commit, Round(self.round))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Matched { index } => write!(f, "matched={index}"),
            Self::Conflict {
                prev,
                hint_index,
                hint_term,
            } => write!(f, "conflict at {prev}, try {hint_term}/{hint_index}"),
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = |pre: &bool| if *pre { "Pre" } else { "" };
        match self {
            Self::Vote {
                term,
                pre,
                last_index,
                last_term,
                transfer,
            } => {
                let pre = prefix(pre);
                write!(f, "{pre}Vote term={term} log={last_term}/{last_index}")?;
                transfer.map_or(Ok(()), |lease| write!(f, " transfer after lease {lease}"))
            }
            Self::VoteReply { term, pre, granted } => {
                let (pre, vote) = (prefix(pre), if *granted { "granted" } else { "refused" });
                write!(f, "{pre}VoteReply term={term} {vote}")
            }
            Self::Append(append) => append.fmt(f),
            Self::AppendReply {
                term,
                round,
                outcome,
            } => write!(f, "AppendReply term={term} {outcome}{}", Round(*round)),
            Self::Heartbeat {
                term,
                commit,
                round,
            } => write!(f, "Heartbeat term={term} commit={commit}{}", Round(*round)),
            Self::HeartbeatReply { term, round } => {
                write!(f, "HeartbeatReply term={term}{}", Round(*round))
            }
            Self::Rest {
                term,
                commit,
                number,
            } => write!(f, "Rest term={term} commit={commit} offer={number}"),
            Self::Resting { term, number } => write!(f, "Resting term={term} offer={number}"),
            Self::ReadIndex { term, request_id } => {
                write!(f, "ReadIndex term={term} request={request_id}")
            }
            Self::ReadIndexReply {
                term,
                request_id,
                index,
            } => {
                let index = Answer(*index);
                write!(f, "ReadIndexReply term={term} request={request_id} {index}")
            }
            Self::LossRecoveryRequest {
                term,
                request_id,
                membership,
            } => {
                write!(f, "HealRequest term={term} request={request_id}")?;
                write!(f, " members={membership}")
            }
            Self::LossRecoveryReply {
                term,
                request_id,
                index,
            } => {
                let index = Answer(*index);
                write!(f, "HealReply term={term} request={request_id} {index}")
            }
            Self::LeaseRequest {
                term,
                number,
                duration_us,
            } => write!(
                f,
                "LeaseRequest term={term} number={number} for {duration_us} us"
            ),
            Self::LeaseGrant { term, number } => {
                write!(f, "LeaseGrant term={term} number={number}")
            }
            Self::Pause {
                term,
                duration_us: 0,
            } => write!(f, "Pause term={term} is over"),
            Self::Pause { term, duration_us } => {
                write!(f, "Pause term={term} for {duration_us} us")
            }
            Self::Paused { term } => write!(f, "Paused term={term}"),
            Self::TimeoutNow {
                term,
                lease_request,
                ..
            } => write!(f, "TimeoutNow term={term} after lease {lease_request}"),
            Self::Removed {
                term,
                index,
                index_term,
            } => write!(f, "Removed term={term} by={index_term}/{index}"),
        }
    }
}
