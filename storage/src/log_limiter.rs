//! Limits repeated log lines, so that no peer, client or failing disk floods the log.
//!
//! `net` and `storage` share no crate, so `net/src/log_limiter.rs` is a link to this file.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The interval between two lines about one subject. An operator who follows the log still sees
/// that the trouble persists.
const SUBJECT_INTERVAL_SECONDS: u64 = 60;

/// A reading of a clock: an [`Instant`], or the microseconds of a clock that may be simulated.
pub trait Time: Copy + Ord {
    /// The reading so many seconds later.
    fn after(self, seconds: u64) -> Self;
}

impl Time for Instant {
    fn after(self, seconds: u64) -> Self {
        self + Duration::from_secs(seconds)
    }
}

impl Time for u64 {
    fn after(self, seconds: u64) -> Self {
        self + seconds * 1_000_000
    }
}

/// Keeps the lines of each kind `K` at least `SECONDS` apart, and counts the suppressed lines. `S`
/// is a line's subject, such as a file or a reason. The default has a kind for each peer.
#[derive(Debug)]
pub struct LogLimiter<const SECONDS: u64 = 10, T = u64, K = u64, S = ()> {
    /// Made for the first line: a group has several limiters, and most never need the map.
    #[allow(clippy::box_collection, reason = "an unused limiter takes one word")]
    kinds: Option<Box<BTreeMap<K, Lines<T, S>>>>,
    /// The number of allowed lines.
    #[cfg(test)]
    pub(crate) passed: u64,
    /// The number of allowed lines that have a subject.
    #[cfg(test)]
    pub(crate) warned: u64,
}

/// The recent lines of one kind.
#[derive(Debug)]
struct Lines<T, S> {
    next_at: T,
    suppressed: u64,
    /// Each subject with the time from which it may be logged again.
    subjects: Vec<(T, S)>,
}

impl<const SECONDS: u64, T: Time, K: Copy + Ord, S: PartialEq> LogLimiter<SECONDS, T, K, S> {
    /// A limiter that has seen no line.
    pub const fn new() -> Self {
        Self {
            kinds: None,
            #[cfg(test)]
            passed: 0,
            #[cfg(test)]
            warned: 0,
        }
    }

    /// `Some(n)`: a line of this kind may be logged now, and `n` lines were suppressed since the
    /// last logged line.
    pub fn allow(&mut self, now: T, kind: K) -> Option<u64> {
        let lines = self.lines(now, kind);
        if now < lines.next_at {
            lines.suppressed += 1;
            return None;
        }
        lines.next_at = now.after(SECONDS);
        let suppressed = std::mem::take(&mut lines.suppressed);
        #[cfg(test)]
        {
            self.passed += 1;
        }
        Some(suppressed)
    }

    /// Like [`allow`](Self::allow). Within a minute, a kind also has only one line about each
    /// subject, and only `max_subjects` such lines.
    pub fn allow_about(&mut self, now: T, kind: K, subject: S, max_subjects: usize) -> Option<u64> {
        let lines = self.lines(now, kind);
        lines.subjects.retain(|(next_at, _)| now < *next_at);
        let is_known = lines.subjects.iter().any(|(_, known)| *known == subject);
        if is_known || max_subjects <= lines.subjects.len() {
            lines.suppressed += 1;
            return None;
        }
        let suppressed = self.allow(now, kind)?;
        let next_at = now.after(SUBJECT_INTERVAL_SECONDS);
        self.lines(now, kind).subjects.push((next_at, subject));
        #[cfg(test)]
        {
            self.warned += 1;
        }
        Some(suppressed)
    }

    /// Allows lines about the recent subjects again.
    pub fn forget_subjects(&mut self) {
        for lines in self.kinds.iter_mut().flat_map(|kinds| kinds.values_mut()) {
            lines.subjects.clear();
        }
    }

    fn lines(&mut self, now: T, kind: K) -> &mut Lines<T, S> {
        let kinds = self.kinds.get_or_insert_default();
        kinds.entry(kind).or_insert(Lines {
            next_at: now,
            suppressed: 0,
            subjects: Vec::new(),
        })
    }
}

impl<const SECONDS: u64, T: Time, K: Copy + Ord, S: PartialEq> Default
    for LogLimiter<SECONDS, T, K, S>
{
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lines_are_counted_for_each_peer() {
        const INTERVAL_US: u64 = 10_000_000;
        let mut limiter: LogLimiter = LogLimiter::default();
        assert_eq!(limiter.allow(5, 1), Some(0));
        assert_eq!(limiter.allow(6, 1), None);
        assert_eq!(limiter.allow(7, 2), Some(0));
        assert_eq!(limiter.allow(INTERVAL_US + 4, 1), None);
        assert_eq!(limiter.allow(INTERVAL_US + 5, 1), Some(2));
        assert_eq!(limiter.allow(2 * INTERVAL_US + 5, 1), Some(0));
    }
}
