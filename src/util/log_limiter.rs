//! Limits repeated log lines, so that a peer cannot flood this node's log output.

use std::collections::BTreeMap;

/// Lines of one kind about one peer are at least this far apart.
const INTERVAL_US: u64 = 10_000_000;

/// Limits log lines of one kind, and counts those that are left out.
#[derive(Debug, Default)]
pub(crate) struct LogLimiter {
    /// Made for the first line: a group has several limiters, and most never need one.
    peers: Option<Box<Peers>>,
}

#[derive(Debug, Default)]
struct Peers(BTreeMap<u64, Lines>);

#[derive(Debug, Default)]
struct Lines {
    next_us: u64,
    suppressed: u64,
}

impl LogLimiter {
    /// `Some(n)`: a line about the peer may be logged now, and `n` were left out since the last
    /// one.
    pub(crate) fn allow(&mut self, now_us: u64, peer: u64) -> Option<u64> {
        let lines = self
            .peers
            .get_or_insert_default()
            .0
            .entry(peer)
            .or_default();
        if now_us < lines.next_us {
            lines.suppressed += 1;
            return None;
        }
        lines.next_us = now_us + INTERVAL_US;
        Some(std::mem::take(&mut lines.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lines_are_counted_for_each_peer() {
        let mut limiter = LogLimiter::default();
        assert_eq!(limiter.allow(5, 1), Some(0));
        assert_eq!(limiter.allow(6, 1), None);
        assert_eq!(limiter.allow(7, 2), Some(0));
        assert_eq!(limiter.allow(INTERVAL_US + 4, 1), None);
        assert_eq!(limiter.allow(INTERVAL_US + 5, 1), Some(2));
        assert_eq!(limiter.allow(2 * INTERVAL_US + 5, 1), Some(0));
    }
}
