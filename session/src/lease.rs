//! The *lease* of a session is the time for which its client knows that the session has not
//! expired.
//!
//! A request that the group has applied in the session has a log time no earlier than the moment at
//! which the client sent it. So the session lasts for at least `expire_after` from that moment. The
//! lease takes two thirds of that time. The last third is a margin for the drift of clocks, and for
//! the holder of a lock to stop its work.
//!
//! For example, `expire_after` is 6 s, and a keep-alive that was sent at 10 s is confirmed at 13 s.
//! The lease then lasts until 14 s, and the session until 16 s at least.

use std::fmt;
use std::time::Duration;

/// Returns the time from the sending of a request to the end of the lease that its answer grants.
#[doc(hidden)]
pub fn lease_time(expire_after: Duration) -> Duration {
    expire_after / 3 * 2
}

/// Returns the interval of keep-alives. It is a quarter of the lease, so the lease outlasts the
/// loss of two keep-alives in a row.
#[doc(hidden)]
pub fn keep_alive_interval(expire_after: Duration) -> Duration {
    (expire_after / 6).max(Duration::from_millis(1))
}

/// In a typed service, a client closes a session that holds nothing after so many keep-alives
/// without a command, which take up to half of the expiry. So only a command after a longer pause
/// pays a round trip for a new session.
#[doc(hidden)]
pub const IDLE_KEEP_ALIVES: u8 = 3;

/// Why work under the lease of a session has not begun, or was dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseError {
    /// No keep-alive was confirmed in time, so the session may end soon. It may also go on, with
    /// all that it holds: wait for the lease again, or release the locks.
    Lapsed,
    /// The session has ended, or its client or its nodes have stopped or were removed.
    Ended,
    /// The group grants no leases: its sessions never expire, or a full table could evict them. Use
    /// [`SessionLimits::with_leases`](crate::SessionLimits::with_leases).
    Disabled,
}

impl fmt::Display for LeaseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lapsed => "lease lapsed: the session may end soon, and its locks with it",
            Self::Ended => "session ended: acquire its locks again",
            Self::Disabled => "no lease: give the nodes SessionLimits::with_leases",
        })
    }
}

/// The sentence of `Display`, which a `main` that returns the error shows.
impl fmt::Debug for LeaseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for LeaseError {}
