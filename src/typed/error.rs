//! The error of a typed request.

use std::fmt;

use crate::feed::SubscribeError;
use crate::session::SessionError;

/// Why a request of a [`Replica`](super::Replica) has no result.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The group has not answered. The variant says whether a command was applied.
    Session(SessionError),
    /// A watch cannot begin or continue.
    Watch(SubscribeError),
    /// Not sent: the command or the query does not serialize, for this reason.
    Encode(String),
    /// Not applied: the command or the query does not deserialize, or its
    /// [version](super::App::version_of) is not effective yet.
    Rejected,
    /// **The command was applied**, or the read answered, but the reply is unreadable for this
    /// reason. A watch goes on after an unreadable event.
    Decode(String),
}

impl Error {
    /// Whether the command was not applied and never will be, so that it is safe to propose it
    /// again.
    pub fn definitely_not_applied(&self) -> bool {
        match self {
            Self::Session(error) => error.definitely_not_applied(),
            Self::Watch(_) | Self::Encode(_) | Self::Rejected => true,
            Self::Decode(_) => false,
        }
    }

    /// Whether the same request may succeed later, on this node: the group lacks a leader, or is
    /// overloaded. Repeat a command only if it was [not applied](Self::definitely_not_applied), or
    /// does no harm twice. Begin a watch again with a read.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Session(error) => error.is_transient(),
            Self::Watch(error) => matches!(
                error,
                SubscribeError::Compacted { .. } | SubscribeError::OtherHistory
            ),
            Self::Encode(_) | Self::Rejected | Self::Decode(_) => false,
        }
    }
}

impl From<SessionError> for Error {
    fn from(error: SessionError) -> Self {
        Self::Session(error)
    }
}

impl From<SubscribeError> for Error {
    fn from(error: SubscribeError) -> Self {
        Self::Watch(error)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Session(error) => write!(f, "{error}"),
            Self::Watch(error) => write!(f, "{error}"),
            Self::Encode(why) => write!(f, "not sent: the request does not serialize: {why}"),
            Self::Rejected => f.write_str(
                "not applied: the request does not deserialize as the node's type, or its version is not in force \
                 yet; check the type, and upgrade all nodes",
            ),
            Self::Decode(why) => write!(
                f,
                "the request was carried out, but its reply or event is unreadable: {why}"
            ),
        }
    }
}

/// The sentence of `Display`, which a `main` that returns the error shows.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {}
