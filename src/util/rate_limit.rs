//! The rate limits of a host. Each bounds the sum over all its groups.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::util::clock::Clock;
use crate::util::job_thread::JobThread;
use crate::util::shared_window::SharedWindows;
use crate::util::volume::Volume;

/// The bytes of this time may be moved at once after a pause. Also the longest turn of one user.
const BURST_US: u64 = 20_000;
/// The captured digests of a host may use one part in this many of a core.
pub(crate) const DIGEST_TIME_FACTOR: u64 = 20;

/// The limits that the groups of a host share.
#[derive(Debug)]
pub(crate) struct Budgets {
    /// Snapshots that are written, or verified because they may be bad.
    pub(crate) writing: RateLimit,
    /// Snapshots that are sent to followers, and backups.
    pub(crate) sending: RateLimit,
    pub(crate) scrubbing: RateLimit,
    /// Captured digests. Its "bytes" are microseconds of CPU time.
    pub(crate) digesting: RateLimit,
    /// Computes those digests, one at a time.
    pub(crate) digest_thread: JobThread,
    pub(crate) windows: SharedWindows,
    pub(crate) volume: Volume,
}

impl Budgets {
    pub(crate) fn new(snapshot_bytes_per_second: Option<u64>, scrub_bytes_per_second: u64) -> Self {
        let limit = |bytes_per_second| RateLimit {
            bytes_per_second,
            paid_ns: AtomicU64::new(0),
        };
        Self {
            writing: limit(snapshot_bytes_per_second.unwrap_or(0)),
            sending: limit(snapshot_bytes_per_second.unwrap_or(0)),
            scrubbing: limit(scrub_bytes_per_second),
            digesting: limit(1_000_000 / DIGEST_TIME_FACTOR),
            digest_thread: JobThread::default(),
            windows: SharedWindows::default(),
            volume: Volume::default(),
        }
    }
}

/// Serves its users in the order of their calls.
#[derive(Debug)]
pub(crate) struct RateLimit {
    /// 0: no limit.
    bytes_per_second: u64,
    /// The time at which all bytes so far are within the limit.
    paid_ns: AtomicU64,
}

impl RateLimit {
    /// Books `bytes`. Returns the pause until they are within the limit, in microseconds.
    pub(crate) fn spend(&self, now_us: u64, bytes: u64) -> u64 {
        if self.bytes_per_second == 0 {
            return 0;
        }
        let cost_ns = u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_second);
        let cost_ns = u64::try_from(cost_ns).unwrap_or(u64::MAX);
        let earliest_ns = now_us.saturating_sub(BURST_US).saturating_mul(1000);
        let after = |paid_ns: u64| paid_ns.max(earliest_ns).saturating_add(cost_ns);
        let book = |paid_ns| Some(after(paid_ns));
        let (Ok(before) | Err(before)) =
            (self.paid_ns).try_update(Ordering::Relaxed, Ordering::Relaxed, book);
        (after(before) / 1000).saturating_sub(now_us)
    }

    /// The limit for a thread that may sleep.
    pub(crate) fn pace<'a>(&'a self, clock: &'a Clock) -> Pace<'a> {
        Pace {
            limit: self,
            clock,
            unbooked: 0,
        }
    }
}

/// Books bytes in turns of equal size, so that a user with short writes gets the same share as one
/// with long writes.
pub(crate) struct Pace<'a> {
    limit: &'a RateLimit,
    clock: &'a Clock,
    unbooked: u64,
}

impl Pace<'_> {
    /// Sleeps until `bytes` more are within the limit, or the caller `is_hurried`.
    pub(crate) fn wait(&mut self, bytes: u64, is_hurried: impl Fn() -> bool) {
        if self.limit.bytes_per_second == 0 || !self.clock.can_sleep() {
            return;
        }
        let turn_bytes = (self.limit.bytes_per_second / (1_000_000 / BURST_US)).max(1);
        self.unbooked += bytes;
        while self.unbooked >= turn_bytes && !is_hurried() {
            self.unbooked -= turn_bytes;
            let pause_us = self.limit.spend(self.clock.now_us(), turn_bytes);
            self.clock.sleep(pause_us);
        }
        if is_hurried() {
            self.unbooked = 0;
        }
    }
}

impl Drop for Pace<'_> {
    fn drop(&mut self) {
        self.limit.spend(self.clock.now_us(), self.unbooked);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_share_the_rate_and_a_pause_saves_little() {
        let limit = Budgets::new(None, 1000).scrubbing;
        let pauses = [100, 100, 300].map(|bytes| limit.spend(9_000_000, bytes));
        assert_eq!(pauses, [80_000, 180_000, 480_000]);
        assert_eq!(limit.spend(60_000_000, 120), 100_000);
        assert_eq!(Budgets::new(None, 1).sending.spend(0, u64::MAX), 0);
    }
}
