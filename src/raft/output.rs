//! The outputs of the core: the actions that its caller has to carry out.

use std::fmt;

use crate::raft::{Message, Role};
use crate::types::NodeId;

/// An action for the caller. Actions are carried out in order; writes are numbered, and
/// [`Core::persisted`] reports the durable writes.
///
/// [`Core::persisted`]: crate::raft::Core::persisted
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    /// Save term and vote.
    SaveVote {
        write: u64,
        term: u64,
        vote: Option<NodeId>,
    },
    /// Remove all entries after `after` from the log.
    Truncate { write: u64, after: u64 },
    /// Append the entries `first ..= last` of the append that was just received.
    AppendReceived { write: u64, first: u64, last: u64 },
    /// Append the empty first entry of this leader's term.
    AppendTermStart { write: u64, index: u64, term: u64 },
    /// Send a message. For an append, the caller adds the entries from the log.
    Send { to: NodeId, message: Message },
    /// Everything up to `index` is committed.
    Commit { index: u64 },
    /// Send a snapshot to a peer whose next entry is no longer in the log.
    SendSnapshot { to: NodeId },
    /// Replace the whole log with the snapshot that was just received. The snapshot ends with entry
    /// `index` of `term`, and is committed.
    Install { write: u64, index: u64, term: u64 },
    /// The node has recovered all lost data, once all earlier writes are durable. Record the
    /// recovery on disk.
    LossRecovered { write: u64 },
    /// The node lacks entries that it had acknowledged, up to `upto` and of terms up to `term`.
    /// Record the loss on disk.
    Lost { write: u64, upto: u64, term: u64 },
    /// A follower lacks entries that it had acknowledged to this leader. The acknowledgements do
    /// not count any more.
    FollowerLost { id: NodeId, acknowledged: u64 },
    /// The committed entry `index` conflicts with the entry that `leader` has committed. The node
    /// has excluded itself: record the exclusion.
    Diverged { leader: NodeId, index: u64 },
    /// Answer all reads up to `request_id` once `index` is applied.
    ReadReady { request_id: u64, index: u64 },
    /// Fail all reads up to `request_id`.
    ReadFailed { request_id: u64 },
    /// The role, the term or the leader has changed.
    Role {
        role: Role,
        term: u64,
        leader: Option<NodeId>,
    },
}

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let or_none =
            |id: &Option<NodeId>| id.map_or_else(|| "none".to_owned(), |id| id.to_string());
        match self {
            Self::SaveVote { write, term, vote } => {
                write!(f, "write {write}: term={term} vote={}", or_none(vote))
            }
            Self::Truncate { write, after } => write!(f, "write {write}: truncate after {after}"),
            Self::AppendReceived { write, first, last } => {
                write!(f, "write {write}: entries {first}..={last}")
            }
            Self::AppendTermStart { write, index, term } => {
                write!(f, "write {write}: entry {index} starts term {term}")
            }
            Self::Send { to, message } => write!(f, "-> {to} {message}"),
            Self::Commit { index } => write!(f, "commit {index}"),
            Self::SendSnapshot { to } => write!(f, "-> {to} a snapshot"),
            Self::Install { write, index, term } => {
                write!(
                    f,
                    "write {write}: replace the log by snapshot {term}/{index}"
                )
            }
            Self::LossRecovered { write } => write!(f, "write {write}: healed"),
            Self::Lost { write, upto, term } => {
                write!(f, "write {write}: lost entries up to {term}/{upto}")
            }
            Self::FollowerLost { id, acknowledged } => {
                write!(f, "{id} lacks entries acknowledged up to {acknowledged}")
            }
            Self::Diverged { leader, index } => write!(f, "diverged from {leader} at {index}"),
            Self::ReadReady { request_id, index } => {
                write!(f, "reads to {request_id} ready at {index}")
            }
            Self::ReadFailed { request_id } => write!(f, "reads to {request_id} failed"),
            Self::Role { role, term, leader } => {
                write!(f, "{role} term={term} leader={}", or_none(leader))
            }
        }
    }
}
