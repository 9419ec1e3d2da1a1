//! The client's errors: the reasons why a request has no reply.

use std::fmt;

use ringraft_session::wire::{MAX_REPLY_BYTES, Outcome, Response};

/// The callback for a request that has ended. It takes the request's tag, and either the index and
/// the reply, or the error.
pub(crate) trait Done<T>: FnMut(T, Result<(u64, &[u8]), Error>) {}

impl<T, F: FnMut(T, Result<(u64, &[u8]), Error>)> Done<T> for F {}

/// Why a request has no reply. A command was not applied and never will be, unless the variant says
/// otherwise.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// Backpressure: the client, its link or the node is at its limit of requests. Wait for earlier
    /// replies, or pause, and try again.
    #[doc(alias = "backpressure")]
    Busy,
    /// The command or the query is too long.
    TooLarge {
        /// The limit in bytes.
        max: usize,
    },
    /// No node could serve the request within the timeout. The text has the last problem.
    Unavailable(String),
    /// No address leads to a node that fits this client: the key, a certificate, the version or the
    /// cluster is wrong.
    Refused(String),
    /// **The command may have been applied, or may still be**, at most once. The timeout has
    /// passed; or the group has no sessions, and the connection or the leader was lost; or an
    /// attempt had an unknown outcome, and its retry then failed permanently.
    Unknown,
    /// The session has ended, and with it everything that the state machine ties to the session,
    /// such as locks. The next command opens a new session.
    Expired {
        /// **An earlier attempt may have applied the command.**
        in_doubt: bool,
    },
    /// **The command was applied once**, but its reply was evicted. Or the reply to any request is
    /// longer than 64 MiB.
    ReplyLost,
    /// The node cannot carry the request out, for example because the query has panicked.
    Failed(String),
    /// No node that answers has the feed at this position. Read the state, and go on after the
    /// index of the reply.
    Compacted {
        /// The first entry from which one of the nodes has the feed.
        first: u64,
    },
    /// The position belongs to another cluster or group, or is from before a restore or a reset.
    /// Read the state again.
    OtherHistory,
    /// The client was closed.
    Closed,
    /// A node does not grant the hold: the hold exceeds the node's bound, its name is invalid, or
    /// the node has too many holds.
    HoldRefused(String),
    /// Every address leads to a host that does not serve the group. A client that has reached the
    /// group before does not report this error: it waits for the group, and reports `Unavailable`.
    UnknownGroup {
        /// The number of the group.
        group: u32,
    },
}

impl Error {
    /// Whether a command with this error was not applied and never will be, so that it is safe to
    /// propose it again.
    pub fn definitely_not_applied(&self) -> bool {
        !matches!(
            self,
            Self::Unknown | Self::Expired { in_doubt: true } | Self::ReplyLost
        )
    }

    /// The error that a node's answer stands for, if the client does not retry the request.
    pub(crate) fn of(response: &Response<'_>) -> Self {
        let text = || String::from_utf8_lossy(response.bytes).into_owned();
        match response.outcome {
            Outcome::Busy => Self::Busy,
            Outcome::TooLarge => Self::TooLarge {
                max: response.value as usize,
            },
            Outcome::Unknown => Self::Unknown,
            Outcome::Expired => Self::Expired { in_doubt: false },
            Outcome::Done | Outcome::ReplyLost | Outcome::Discarded => Self::ReplyLost,
            Outcome::Compacted => Self::Compacted {
                first: response.value,
            },
            Outcome::OtherHistory => Self::OtherHistory,
            Outcome::Unavailable | Outcome::NotLeader | Outcome::TooFar | Outcome::OutOfOrder => {
                Self::Unavailable(text())
            }
            Outcome::Failed => Self::Failed(text()),
            Outcome::HoldRefused => Self::HoldRefused(text()),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy => f.write_str("busy: the request was not carried out; try again after a pause"),
            Self::TooLarge { max } => write!(f, "the request is longer than {max} bytes, and was not carried out"),
            Self::Unavailable(why) => write!(f, "no node has served the request in time: {why}"),
            Self::Refused(why) => write!(f, "refused: {why}"),
            Self::Unknown => f.write_str("outcome unknown: the command may have been applied; read the state to find out"),
            Self::Expired { in_doubt: false } => f.write_str("session expired: the command was not applied; the next one opens a new session"),
            Self::Expired { in_doubt: true } => {
                f.write_str("session expired: an earlier attempt may have applied the command; the next one opens a new session")
            }
            Self::ReplyLost => write!(f, "the request was carried out, but its reply was evicted or is longer than {MAX_REPLY_BYTES} bytes"),
            Self::Failed(why) => write!(f, "the request has failed: {why}"),
            Self::Compacted { first } => {
                write!(f, "compacted: the nodes that answer have the feed only from entry {first} on; read the state, and subscribe after its index")
            }
            Self::OtherHistory => f.write_str(
                "the position is of another cluster or group, or from before a restore or a reset; read the state, and subscribe after its index",
            ),
            Self::HoldRefused(why) => write!(f, "hold refused: {why}"),
            Self::UnknownGroup { group } => {
                write!(f, "no host serves group {group}: check its number, the client's addresses, and the groups that the hosts expose")
            }
            Self::Closed => f.write_str("the client was closed"),
        }
    }
}

/// Prints the same sentence as `Display`, because a `main` that returns the error shows this form.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {}
