//! Events that the network reports, and the reasons why connections end.

use std::{fmt, io};

use ringraft_session::NodeId;

use crate::frame::FrameError;
use crate::hello::Refusal;

/// The target of all log lines of this crate, so that a filter for `ringraft` includes them.
pub(crate) const LOG_TARGET: &str = "ringraft::net";

/// A contact with a node of another cluster that has shown an introduction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Foreign {
    /// The other node's id.
    pub peer: NodeId,
    /// The other node's cluster.
    pub cluster: u64,
    /// Whether this node has dialed it, at the address that it has for that id.
    pub was_dialed: bool,
    /// The introduction that the other node has passed to
    /// [`Net::set_introduction`](crate::Net::set_introduction).
    pub introduction: Vec<u8>,
}

/// An event reported by [`Net::poll`](crate::Net::poll). For one peer the order is: `Up`, its
/// frames in the order they were sent, `Down`.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A node of the same cluster is connected, listed as a peer or not.
    Up {
        /// The peer's node id.
        peer: NodeId,
        /// The random number of its process. A different one than before: it has restarted.
        nonce: u64,
    },
    /// The peer is disconnected. All frames queued for it are dropped, and so are received frames
    /// that were not taken yet.
    Down {
        /// The peer's node id.
        peer: NodeId,
        /// Why the connection ended.
        reason: Reason,
    },
    /// One side refused the other. Retrying is useless until the configuration of one side changes.
    /// Reported for every attempt, but for one with the id of a connected peer only if it is a
    /// [`Refusal::Duplicate`].
    Refused {
        /// The other node. If this node refuses, the id that the other side claims.
        peer: NodeId,
        /// True if the peer refused this node, false if this node refused the peer.
        by_peer: bool,
        /// The reason, and what to do about it.
        refusal: Refusal,
    },
    /// A frame. Its head is verified by checksum; its body only if the sender included it in the
    /// checksum.
    Frame {
        /// The sender's node id.
        peer: NodeId,
        /// The kind passed to `send`.
        kind: u8,
        /// The group passed to `send`.
        group: u32,
        /// The head passed to `send`.
        head: &'a [u8],
        /// The body as received.
        body: &'a [u8],
    },
}

/// Why a connection ended or could not be established.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The other side closed the connection.
    Closed,
    /// The peer's host name did not resolve to an address.
    Unresolved,
    /// A system call failed.
    Io {
        /// The failed operation: `"connect"`, `"read"` or `"write"`.
        operation: &'static str,
        /// The kind of error.
        kind: io::ErrorKind,
        /// The system's error number.
        code: Option<i32>,
    },
    /// The received bytes are not a valid frame.
    Frame(FrameError),
    /// A frame that is invalid in this state: anything but a hello first, or a second hello.
    Unexpected {
        /// The frame's kind.
        kind: u8,
    },
    /// The connect or the hello did not complete within `Config::hello_timeout`.
    NoHello,
    /// Nothing was received for `Config::stall_timeout`.
    Silent,
    /// Nothing was written or acknowledged for `Config::stall_timeout`.
    Stalled {
        /// Bytes that were queued.
        queued_bytes: usize,
    },
    /// The other side does not know the shared key.
    WrongKey,
    /// The other side closed the connection when it saw this node's proof of the shared key.
    KeyRefused,
    /// TLS could not protect the connection.
    Tls(TlsProblem),
    /// This node refused the other.
    Refused(Refusal),
    /// The other node refused this one.
    RefusedByPeer(Refusal),
    /// A new connection of the same peer replaced this one.
    Replaced,
    /// The peer was removed from the list of peers, or its address changed.
    Removed,
    /// Closed to free up capacity, before the other side had identified itself.
    Evicted,
}

impl Reason {
    pub(crate) fn io(operation: &'static str, error: &io::Error) -> Self {
        let inner = error.get_ref();
        if let Some(problem) = inner.and_then(|inner| inner.downcast_ref::<TlsProblem>()) {
            return Self::Tls(*problem);
        }
        Self::Io {
            operation,
            kind: error.kind(),
            code: error.raw_os_error(),
        }
    }

    /// Routine, not worth a warning.
    pub(crate) fn is_expected(&self) -> bool {
        matches!(self, Self::Replaced | Self::Removed)
    }

    /// Nobody answers at the address of the peer.
    pub(crate) fn is_unreachable(&self) -> bool {
        matches!(
            self,
            Self::Unresolved
                | Self::NoHello
                | Self::Io {
                    operation: "connect",
                    ..
                }
        )
    }

    /// Both sides dialed, and the other connection was kept.
    pub(crate) fn is_crossing(&self) -> bool {
        matches!(
            self,
            Self::Refused(Refusal::Direction { .. })
                | Self::RefusedByPeer(Refusal::Direction { .. })
        )
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => write!(f, "closed by the other side"),
            Self::Unresolved => write!(f, "its host name does not resolve to an address"),
            Self::Io {
                operation,
                code: Some(code),
                ..
            } => {
                write!(f, "{operation}: {}", io::Error::from_raw_os_error(*code))
            }
            Self::Io {
                operation,
                kind,
                code: None,
            } => write!(f, "{operation}: {kind}"),
            Self::Frame(error) => error.fmt(f),
            Self::Unexpected { kind } => {
                write!(f, "unexpected frame of kind {kind:#04x}")
            }
            Self::NoHello => write!(f, "timed out waiting for the connection or its hello"),
            Self::Silent => write!(f, "timed out: nothing received, not even a ping"),
            Self::Stalled { queued_bytes } => {
                write!(
                    f,
                    "timed out sending: {queued_bytes} bytes are queued and none could be written"
                )
            }
            Self::WrongKey => write!(
                f,
                "the other side does not know the shared key: give every node the same key file"
            ),
            Self::KeyRefused => write!(
                f,
                "the other side does not accept this node's shared key: give every node the same key file"
            ),
            Self::Tls(problem) => write!(f, "TLS: {problem}"),
            Self::Refused(refusal) => write!(f, "refused: {refusal}"),
            Self::RefusedByPeer(refusal) => write!(f, "refused by the other side: {refusal}"),
            Self::Replaced => write!(f, "replaced by a newer connection of the same peer"),
            Self::Removed => write!(f, "removed from the list of peers, or its address changed"),
            Self::Evicted => write!(f, "evicted: too many unidentified connections"),
        }
    }
}

/// Why TLS could not protect a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TlsProblem {
    /// The other side's certificate has expired.
    Expired,
    /// The other side's certificate is not valid yet.
    NotValidYet,
    /// The other side's certificate is from another authority.
    UnknownAuthority,
    /// The other side's certificate cannot be used.
    BadCertificate,
    /// The other side has no certificate.
    NoCertificate,
    /// The other side finds that this node's certificate has expired.
    ExpiredHere,
    /// The other side does not know the authority of this node's certificate.
    UnknownAuthorityHere,
    /// The other side refuses this node's certificate or protocol.
    RefusedHere,
    /// The other side does not use TLS.
    NotTls,
    /// The other side is a node or a client that protects its connections in another way.
    Plain {
        /// 0 not at all, 1 with a shared key.
        guard: u16,
    },
    /// Another violation of the protocol.
    Other,
}

impl fmt::Display for TlsProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "the certificate of the other side has expired: renew it, and reload it there",
            Self::NotValidYet => "the certificate of the other side is not valid yet: compare the clocks",
            Self::UnknownAuthority => {
                "the certificate of the other side is from an authority that this node does not know"
            }
            Self::BadCertificate => "the certificate of the other side cannot be used",
            Self::NoCertificate => "the other side has no certificate",
            Self::ExpiredHere => {
                "the other side finds that this node's certificate has expired: renew it, and reload it"
            }
            Self::UnknownAuthorityHere => {
                "the other side does not know the authority of this node's certificate"
            }
            Self::RefusedHere => "the other side refuses this node's certificate, or its version of TLS",
            Self::NotTls | Self::Plain { .. } => "the other side does not use TLS: configure the same on every node",
            Self::Other => "the other side violates the protocol",
        })
    }
}

impl std::error::Error for TlsProblem {}

/// Why a frame was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendError {
    /// The node is not connected, or not a peer.
    Down,
    /// The lane is full. Capacity becomes available as the peer reads.
    Full,
    /// The frame exceeds `Config::max_frame_bytes`, or 64 KiB on the small lane, or its head
    /// exceeds 64 KiB - 1.
    TooLarge,
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Down => "the peer is not connected",
            Self::Full => "the lane to the peer is full",
            Self::TooLarge => "the frame exceeds the size limit",
        })
    }
}

impl std::error::Error for SendError {}

/// Statistics of one peer since it was added. Counters never decrease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Whether the peer is connected.
    pub up: bool,
    /// The random number of the peer's process that was connected last.
    pub nonce: Option<u64>,
    /// Connections established.
    pub connects: u64,
    /// Connections lost and failed attempts to connect.
    pub drops: u64,
    /// Why the last connection ended or the last attempt failed.
    pub last_reason: Option<Reason>,
    /// Frames received and taken, excluding hellos and pings.
    pub frames_in: u64,
    /// Bytes of complete frames received and taken, including hellos and pings.
    pub bytes_in: u64,
    /// Frames queued, excluding hellos and pings.
    pub frames_out: u64,
    /// Bytes written, including hellos and pings.
    pub bytes_out: u64,
    /// Sends rejected with `Full`.
    pub full: u64,
    /// Bytes waiting to be written.
    pub queued_bytes: usize,
}
