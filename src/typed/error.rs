//! The error of a typed request.

use std::fmt;

use ringraft_client::Error as ClientError;

use crate::feed::SubscribeError;
use crate::session::SessionError;

/// Why a request of a [`Replica`](super::Replica) or a [`Client`](super::Client) has no result.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The group has not answered. The variant says whether a command was applied.
    Session(SessionError),
    /// A watch cannot begin or continue.
    Watch(SubscribeError),
    /// A [`Client`](super::Client) has failed in a way that a `Replica` cannot, for example by
    /// reaching no node.
    Client(ClientError),
    /// Not sent: the command or the query does not serialize, or would not read back as it is, for
    /// this reason.
    Encode(String),
    /// Not applied: the node cannot read the command or the query, for this reason.
    Rejected(String),
    /// Not applied: the command or the query needs a [version](super::App::VERSION) that some nodes
    /// lack, for this reason. It succeeds once the rollout has ended.
    NotInForce(String),
    /// **The command was applied**, or the read answered, but the reply is unreadable for this
    /// reason. A watch goes on after an unreadable event.
    Decode(String),
}

impl Error {
    #[cold]
    pub(super) fn encode(why: impl fmt::Display) -> Self {
        Self::Encode(why.to_string())
    }

    /// Whether the command was not applied and never will be, so that it is safe to propose it
    /// again.
    pub fn definitely_not_applied(&self) -> bool {
        match self {
            Self::Session(error) => error.definitely_not_applied(),
            Self::Client(error) => error.definitely_not_applied(),
            Self::Watch(_) | Self::Encode(_) | Self::Rejected(_) | Self::NotInForce(_) => true,
            Self::Decode(_) => false,
        }
    }

    /// Whether the same request may succeed later, on this node: the group lacks a leader, is
    /// overloaded, or is being upgraded. Repeat a command only if it was
    /// [not applied](Self::definitely_not_applied), or does no harm twice. Begin a watch again with
    /// a read.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Session(error) => error.is_transient(),
            Self::Client(error) => matches!(error, ClientError::Busy | ClientError::Unavailable(_)),
            Self::Watch(error) => matches!(
                error,
                SubscribeError::Compacted { .. } | SubscribeError::OtherHistory
            ),
            Self::NotInForce(_) => true,
            Self::Encode(_) | Self::Rejected(_) | Self::Decode(_) => false,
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

/// A failure that a `Replica` has too becomes the same variant, so that one `match` serves both.
impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Unknown => SessionError::Unknown.into(),
            ClientError::Expired { in_doubt } => SessionError::Expired { in_doubt }.into(),
            ClientError::Closed => SessionError::Closed.into(),
            ClientError::Compacted { first } => SubscribeError::Compacted { first }.into(),
            ClientError::OtherHistory => SubscribeError::OtherHistory.into(),
            other => Self::Client(other),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Session(error) => write!(f, "{error}"),
            Self::Watch(error) => write!(f, "{error}"),
            Self::Client(error) => write!(f, "{error}"),
            Self::Encode(why) => write!(f, "not sent: the request cannot be stored: {why}"),
            Self::Rejected(why) => {
                write!(f, "not applied: the node cannot read the request: {why}")
            }
            Self::NotInForce(why) => write!(
                f,
                "not applied: {why}; try again when all nodes are upgraded"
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
