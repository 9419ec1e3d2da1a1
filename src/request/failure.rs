//! The failure of a request: the reason why it has no reply, as the stages record it. The caller
//! gets it as the error type of its operation.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::{
    ChangeError, ProposeError, ReadError, RequestError, ResetError, SnapshotError, TransferError,
};
use crate::status::FailedRequests;
use crate::types::NodeId;

/// Outcomes without a reply, of every kind of request.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// This node does not lead and may not forward, or no leader is known.
    NotLeader { leader: Option<NodeId> },
    /// This node was removed from the group.
    Removed,
    /// A ring, the table or a budget is full.
    Busy,
    /// Longer than `Builder::max_entry_bytes`.
    TooLarge { max: usize },
    /// The group only elects a leader and has no commands.
    ElectionOnly,
    /// The state machine has sessions, and the caller has not said that it writes their headers.
    Unframed,
    /// The completion queue was dropped, or belongs to another node.
    QueueClosed,
    /// The leader that had the entry lost its leadership, and the log of a later term lacks the
    /// entry.
    Dropped,
    /// The leader did not confirm a read in time.
    Unconfirmed,
    /// The read would wait for so many entries.
    Behind { entries: u64 },
    /// The read would wait for a snapshot.
    Installing,
    /// The timeout has expired.
    TimedOut,
    /// The command may have been applied, and its reply is lost: a snapshot has replaced the state,
    /// or the connection to the leader ended.
    AnswerLost,
    /// The node stopped before it took the request.
    Stopped,
    /// The node stopped after it had taken the request.
    Interrupted,
    /// The calling thread belongs to the node and cannot wait for it.
    WouldDeadlock,
    /// The state machine panicked while it answered the query.
    QueryPanicked,
    /// Another snapshot is being taken.
    SnapshotRunning,
    /// The state machine or the disk failed to produce a snapshot.
    SnapshotFailed(Arc<io::Error>),
    /// The members were not changed.
    NotChanged(ChangeError),
    /// This node did not become the only member.
    NotReset(ResetError),
    /// No other node leads.
    NotTransferred(TransferError),
}

impl From<Failure> for ProposeError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotLeader { leader } => Self::NotLeader { leader },
            Failure::Removed => Self::Removed,
            Failure::Busy => Self::Busy,
            Failure::TooLarge { max } => Self::TooLarge { max },
            Failure::ElectionOnly => Self::ElectionOnly,
            Failure::Unframed => Self::Unframed,
            Failure::QueueClosed => Self::QueueClosed,
            Failure::Dropped => Self::Dropped,
            Failure::Stopped => Self::Stopped,
            Failure::WouldDeadlock => Self::WouldDeadlock,
            Failure::TimedOut | Failure::AnswerLost | Failure::Interrupted => Self::Unknown,
            // No command ends like this; if one did, its outcome would not be known.
            Failure::Unconfirmed
            | Failure::Behind { .. }
            | Failure::Installing
            | Failure::QueryPanicked
            | Failure::SnapshotRunning
            | Failure::SnapshotFailed(_)
            | Failure::NotChanged(_)
            | Failure::NotReset(_)
            | Failure::NotTransferred(_) => Self::Unknown,
        }
    }
}

impl From<Failure> for ReadError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotLeader { leader } => Self::NotLeader { leader },
            Failure::Removed => Self::Removed,
            Failure::Busy => Self::Busy,
            Failure::TooLarge { max } => Self::TooLarge { max },
            Failure::ElectionOnly => Self::ElectionOnly,
            Failure::Unframed => Self::Unframed,
            Failure::QueueClosed => Self::QueueClosed,
            Failure::TimedOut => Self::TimedOut,
            Failure::Stopped | Failure::Interrupted => Self::Stopped,
            Failure::WouldDeadlock => Self::WouldDeadlock,
            Failure::QueryPanicked => Self::QueryPanicked,
            Failure::Behind { entries } => Self::Behind { entries },
            Failure::Installing => Self::InstallingSnapshot,
            // The first two happen to reads through the log, those from `SnapshotRunning` on to no
            // read.
            Failure::Dropped
            | Failure::AnswerLost
            | Failure::Unconfirmed
            | Failure::SnapshotRunning
            | Failure::SnapshotFailed(_)
            | Failure::NotChanged(_)
            | Failure::NotReset(_)
            | Failure::NotTransferred(_) => Self::Unconfirmed,
        }
    }
}

impl From<Failure> for SnapshotError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Busy => Self::Busy,
            Failure::SnapshotRunning => Self::AlreadyRunning,
            Failure::SnapshotFailed(source) => Self::Failed(source),
            Failure::TimedOut => Self::TimedOut,
            Failure::WouldDeadlock => Self::WouldDeadlock,
            // The node stopped; the others happen to no snapshot.
            Failure::Stopped
            | Failure::Interrupted
            | Failure::NotLeader { .. }
            | Failure::TooLarge { .. }
            | Failure::Removed
            | Failure::ElectionOnly
            | Failure::Unframed
            | Failure::QueueClosed
            | Failure::Dropped
            | Failure::Unconfirmed
            | Failure::Behind { .. }
            | Failure::Installing
            | Failure::QueryPanicked
            | Failure::AnswerLost
            | Failure::NotChanged(_)
            | Failure::NotReset(_)
            | Failure::NotTransferred(_) => Self::Stopped,
        }
    }
}

impl From<Failure> for ChangeError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotChanged(error) => error,
            Failure::NotLeader { leader } => Self::NotLeader { leader },
            Failure::Busy => Self::Busy,
            Failure::TooLarge { max } => Self::Invalid(format!(
                "the list takes more than {max} bytes (Builder::max_entry_bytes)"
            )),
            Failure::Stopped => Self::Stopped,
            Failure::WouldDeadlock => Self::WouldDeadlock,
            // The next leader may have the entry, or finish the change. Those from `Unconfirmed` on
            // happen to no change.
            Failure::Dropped
            | Failure::AnswerLost
            | Failure::TimedOut
            | Failure::Interrupted
            | Failure::Unconfirmed
            | Failure::Behind { .. }
            | Failure::Installing
            | Failure::QueryPanicked
            | Failure::Removed
            | Failure::ElectionOnly
            | Failure::Unframed
            | Failure::QueueClosed
            | Failure::SnapshotRunning
            | Failure::SnapshotFailed(_)
            | Failure::NotReset(_)
            | Failure::NotTransferred(_) => Self::Unknown,
        }
    }
}

impl From<Failure> for ResetError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotReset(error) => error,
            Failure::Busy => Self::Busy,
            Failure::Stopped => Self::Stopped,
            Failure::WouldDeadlock => Self::WouldDeadlock,
            // The node has begun, and did not finish. The others happen to no reset.
            Failure::TimedOut
            | Failure::Interrupted
            | Failure::Dropped
            | Failure::AnswerLost
            | Failure::NotLeader { .. }
            | Failure::TooLarge { .. }
            | Failure::Removed
            | Failure::ElectionOnly
            | Failure::Unframed
            | Failure::QueueClosed
            | Failure::Unconfirmed
            | Failure::Behind { .. }
            | Failure::Installing
            | Failure::QueryPanicked
            | Failure::SnapshotRunning
            | Failure::SnapshotFailed(_)
            | Failure::NotChanged(_)
            | Failure::NotTransferred(_) => Self::Unknown,
        }
    }
}

impl From<Failure> for TransferError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotTransferred(error) => error,
            Failure::Busy => Self::Busy,
            Failure::Stopped => Self::Stopped,
            Failure::WouldDeadlock => Self::WouldDeadlock,
            // No new leader is known in time. The others happen to no transfer.
            Failure::TimedOut
            | Failure::Interrupted
            | Failure::NotLeader { .. }
            | Failure::TooLarge { .. }
            | Failure::Removed
            | Failure::ElectionOnly
            | Failure::Unframed
            | Failure::QueueClosed
            | Failure::Dropped
            | Failure::Unconfirmed
            | Failure::Behind { .. }
            | Failure::Installing
            | Failure::QueryPanicked
            | Failure::AnswerLost
            | Failure::SnapshotRunning
            | Failure::SnapshotFailed(_)
            | Failure::NotChanged(_)
            | Failure::NotReset(_) => Self::Unknown,
        }
    }
}

impl Failure {
    /// For a queue, which mixes operations.
    pub(crate) fn of_request(self, is_read: bool) -> RequestError {
        if is_read {
            RequestError::Read(self.into())
        } else {
            RequestError::Propose(self.into())
        }
    }
}

/// Counts the requests that end without a reply. Any thread may do so; the others pay nothing.
#[derive(Debug, Default)]
pub(crate) struct FailureCounts {
    busy: AtomicU64,
    refused: AtomicU64,
    unknown: AtomicU64,
    panicked: AtomicU64,
}

impl FailureCounts {
    pub(crate) fn count(&self, failure: &Failure, is_read: bool) {
        let count = match failure {
            Failure::Busy => &self.busy,
            // A read has no effect that could be in doubt.
            Failure::TimedOut | Failure::AnswerLost | Failure::Interrupted if !is_read => {
                &self.unknown
            }
            Failure::QueryPanicked => &self.panicked,
            _ => &self.refused,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> FailedRequests {
        FailedRequests {
            busy: self.busy.load(Ordering::Relaxed),
            refused: self.refused.load(Ordering::Relaxed),
            unknown: self.unknown.load(Ordering::Relaxed),
            panicked: self.panicked.load(Ordering::Relaxed),
        }
    }
}
