//! The error of a session's request, which tells the caller whether the command was applied.

use std::fmt;

use crate::error::{ProposeError, ReadError};
use crate::node::Node;

/// Why a session's request has no answer, and whether the command was applied.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionError {
    /// The session no longer exists, or a remote client has claimed it, so the last attempt was not
    /// applied. Open a new session.
    Expired {
        /// An earlier attempt had no known outcome, so the command may have been applied, at most
        /// once. If this is false, the command was not applied.
        in_doubt: bool,
    },
    /// The command was applied once, but its stored answer was evicted to free space for other
    /// answers.
    NotKept,
    /// The request was given up, usually at its timeout, and the outcome of at least one attempt is
    /// unknown. The command may have been applied. It may also be applied later, until another
    /// request of this session tells the group that the client has given it up.
    Unknown,
    /// All nodes of the session have stopped, because of a fault or with the command in doubt.
    /// Otherwise a stop is `Refused(ProposeError::Stopped)` or `Read(ReadError::Stopped)`.
    Stopped {
        /// The command may have been applied, or may still be, on another node or after a restart.
        /// If this is false, the command was not applied.
        in_doubt: bool,
        /// The text of the fault that has stopped a node. [`Node::stopped`] returns the fault.
        fault: Option<String>,
    },
    /// The command was not applied. Carries the reason for the last refusal.
    Refused(ProposeError),
    /// The answer makes no sense for this session (`TooOld`, `TooFar`, `Malformed`, or bytes that
    /// no `Sessions` machine writes). Two clients share the session, or the nodes run another state
    /// machine.
    UnexpectedAnswer(String),
    /// No node has answered a read. Carries the last error.
    Read(ReadError),
    /// The command was not applied, because
    /// [`SharedSession::close`](crate::session::SharedSession::close) was called.
    Closed,
}

impl SessionError {
    /// Returns the error for the caller of a request to `nodes`. If all of them have stopped, the
    /// stop is the cause of a request without an answer, and no further try can succeed.
    #[cold]
    pub(crate) fn on(self, nodes: &[Node]) -> Self {
        if nodes.is_empty() || !nodes.iter().all(Node::has_stopped) {
            return self;
        }
        let fault = nodes.iter().find_map(|node| node.shared().fault());
        let fault = fault.map(|fault| fault.to_string());
        let is_stop = matches!(
            self,
            Self::Refused(ProposeError::Stopped) | Self::Read(ReadError::Stopped)
        );
        match self {
            _ if !is_stop && !self.is_transient() => self,
            Self::Refused(_) if fault.is_none() => Self::Refused(ProposeError::Stopped),
            Self::Read(_) if fault.is_none() => Self::Read(ReadError::Stopped),
            Self::Unknown | Self::Refused(_) | Self::Read(_) => Self::Stopped {
                in_doubt: !self.definitely_not_applied(),
                fault,
            },
            // The group has answered.
            _ => self,
        }
    }

    /// Whether the command was not applied and never will be, so that it is safe to propose it
    /// again.
    pub fn definitely_not_applied(&self) -> bool {
        matches!(
            self,
            Self::Expired { in_doubt: false }
                | Self::Stopped {
                    in_doubt: false,
                    ..
                }
                | Self::Refused(_)
                | Self::Read(_)
                | Self::Closed
        )
    }

    /// Whether the same request may succeed later, on the same nodes. Repeat a command only if it
    /// was [not applied](Self::definitely_not_applied), or if applying it twice does no harm.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Expired { .. } | Self::NotKept | Self::Unknown => true,
            Self::Refused(error) => matches!(
                error,
                ProposeError::NotLeader { .. } | ProposeError::Busy | ProposeError::Dropped
            ),
            Self::Read(error) => matches!(
                error,
                ReadError::NotLeader { .. }
                    | ReadError::Busy
                    | ReadError::Unconfirmed
                    | ReadError::TimedOut
                    | ReadError::Behind { .. }
                    | ReadError::InstallingSnapshot
            ),
            Self::Stopped { .. } | Self::UnexpectedAnswer(_) | Self::Closed => false,
        }
    }
}

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired { in_doubt: false } => {
                f.write_str("session expired: the command was not applied; open a new session")
            }
            Self::Expired { in_doubt: true } => f.write_str(
                "session expired: an earlier attempt may have applied the command; open a new session",
            ),
            Self::NotKept => f.write_str(
                "the command was applied once, but its answer was evicted (see SessionLimits::kept_bytes)",
            ),
            Self::Unknown => {
                f.write_str("outcome unknown: the command got no answer, and may have been applied")
            }
            Self::Stopped { in_doubt, fault } => {
                f.write_str(if *in_doubt {
                    "outcome unknown: the command may have been applied, and the node has stopped"
                } else {
                    "the request was not carried out: the node has stopped"
                })?;
                match fault {
                    Some(fault) => write!(f, " because of a fault: {fault}"),
                    None => f.write_str("; read the state on another node"),
                }
            }
            Self::Refused(ProposeError::WouldDeadlock) => f.write_str(
                "not applied: this thread belongs to the node and would wait for itself; use the session on another thread, or Node::session",
            ),
            Self::Refused(error) => write!(f, "not applied: {error}"),
            Self::Read(error) => write!(f, "{error}"),
            Self::Closed => f.write_str("not applied: the session was closed"),
            Self::UnexpectedAnswer(what) => write!(
                f,
                "unexpected answer: {what}; do two clients share the session, or do the nodes run without `Sessions`?"
            ),
        }
    }
}

/// Prints the message, so that a `main` that returns this error shows it.
impl fmt::Debug for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for SessionError {}
