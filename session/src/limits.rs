//! The limits of a session table, and their encoding.
//!
//! ```text
//! sessions: u32 │ window: u32 │ kept_bytes: u64 │ expire_after_us: u64
//! ```

use std::time::Duration;

use crate::take_u64;

/// The largest [`SessionLimits::window`].
pub const MAX_WINDOW: u32 = 1 << 15;

/// Stands for no limit on the number of sessions, since no table can get this full.
const UNLIMITED_SESSIONS: u32 = u32::MAX - 1;

/// Bounds of the session table.
///
/// The limits are replicated state: a group begins with those of its first leader, and a snapshot
/// or a backup has those that were effective when it was taken.
/// [`Request::SetLimits`](crate::Request::SetLimits) changes them on every node. A node sends that
/// request itself when it is restarted with other limits than it had.
///
/// With the defaults, short answers take up to 61 MB if every client uses its whole window, and
/// 2 MB if each has one command at a time. Long answers take up to 64 MiB more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionLimits {
    /// Number of open sessions. Opening one more evicts the least recently used, without a warning.
    /// So sessions have [leases](Self::with_leases) only without this limit. Default: 10 000.
    /// Minimum: 1.
    pub sessions: u32,
    /// Sequence numbers that one session may use from its `acked_below` on. Each number in use
    /// takes 24 bytes. Default: 256. Minimum: 1, maximum: [`MAX_WINDOW`].
    pub window: u32,
    /// Total bytes of stored answers longer than 22 bytes. The oldest are evicted first; 0 stores
    /// none. Default: 64 MiB.
    pub kept_bytes: u64,
    /// Evicts a session that was not used for this long. The time is the log's, and the next
    /// command of any client causes the eviction. A wrong wall clock has no effect, except after an
    /// outage of the whole cluster: then the voters' wall clocks decide how long the outage was.
    /// With `None`, sessions are evicted only when the table is full. Default: `None`. Minimum: 1
    /// µs.
    ///
    /// A node that is restarted with a shorter expiry lowers the effective expiry in steps, so that
    /// no session ends within its lease. Each step waits for the effective expiry, and then takes
    /// off a quarter of it. For example, 60 s become 45 s after 60 s, and about 34 s after another
    /// 45 s. All steps together take up to four times the old value. The other limits change with
    /// the first step.
    pub expire_after: Option<Duration>,
}

impl SessionLimits {
    /// Number of bytes of the encoded limits.
    pub const BYTES: usize = 24;

    /// The defaults, as a constant.
    pub const DEFAULT: Self = Self {
        sessions: 10_000,
        window: 256,
        kept_bytes: 64 << 20,
        expire_after: None,
    };

    /// Sets [`sessions`](Self::sessions).
    pub const fn with_sessions(self, sessions: u32) -> Self {
        Self { sessions, ..self }
    }

    /// Sets [`window`](Self::window).
    pub const fn with_window(self, window: u32) -> Self {
        Self { window, ..self }
    }

    /// Sets [`kept_bytes`](Self::kept_bytes).
    pub const fn with_kept_bytes(self, kept_bytes: u64) -> Self {
        Self { kept_bytes, ..self }
    }

    /// Sets [`expire_after`](Self::expire_after).
    pub fn with_expire_after(self, expire_after: impl Into<Option<Duration>>) -> Self {
        Self {
            expire_after: expire_after.into(),
            ..self
        }
    }

    /// For sessions that hold locks: sets [`expire_after`](Self::expire_after), and lifts the limit
    /// of [`sessions`](Self::sessions). A session then ends only when it expires or is closed, so
    /// its client can have a lease. The expiry alone bounds the table.
    pub fn with_leases(self, expire_after: Duration) -> Self {
        self.with_sessions(UNLIMITED_SESSIONS)
            .with_expire_after(expire_after)
    }

    /// Whether sessions have [leases](Self::with_leases).
    pub fn has_leases(&self) -> bool {
        self.expire_after.is_some() && self.sessions == UNLIMITED_SESSIONS
    }

    /// Checks that each limit is in its range.
    ///
    /// # Errors
    /// The limit that is not, and its range.
    pub fn check(&self) -> Result<(), String> {
        if self.sessions == 0 || self.sessions == u32::MAX {
            return Err(format!(
                "sessions is {}; it must be at least 1 and below 2^32 - 1",
                self.sessions
            ));
        }
        if !(1..=MAX_WINDOW).contains(&self.window) {
            return Err(format!(
                "window is {}; it must be between 1 and {MAX_WINDOW}",
                self.window
            ));
        }
        // Snapshots store whole microseconds, and 0 there means `None`: a shorter limit would
        // differ between nodes.
        if self
            .expire_after
            .is_some_and(|after| after < Duration::from_micros(1))
        {
            return Err(format!(
                "expire_after is {:?}; it must be at least 1 µs, or None to never expire a session",
                self.expire_after.unwrap_or_default()
            ));
        }
        Ok(())
    }

    /// Appends the encoded limits to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.sessions.to_le_bytes());
        out.extend_from_slice(&self.window.to_le_bytes());
        out.extend_from_slice(&self.kept_bytes.to_le_bytes());
        // 0 encodes `None`: an expiry of 0 is not a valid limit.
        let expire_us = self.expire_after.map_or(0, |after| {
            u64::try_from(after.as_micros()).map_or(0, |us| us.max(1))
        });
        out.extend_from_slice(&expire_us.to_le_bytes());
    }

    /// Decodes limits and returns the bytes after them. `None`: they are cut off or out of range.
    pub fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (sessions, rest) = bytes.split_first_chunk()?;
        let (window, rest) = rest.split_first_chunk()?;
        let (kept_bytes, rest) = take_u64(rest)?;
        let (expire_us, rest) = take_u64(rest)?;
        let limits = Self {
            sessions: u32::from_le_bytes(*sessions),
            window: u32::from_le_bytes(*window),
            kept_bytes,
            expire_after: (expire_us > 0).then(|| Duration::from_micros(expire_us)),
        };
        limits.check().ok().map(|()| (limits, rest))
    }
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}
