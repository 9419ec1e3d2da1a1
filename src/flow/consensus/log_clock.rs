//! Log time: the timestamp that a leader gives to each entry.
//!
//! State machines measure time by it; sessions expire by it. So a wall clock that is wrong for a moment may neither stop log time nor
//! make it jump. Invariants:
//!
//! - timestamps never decrease, in the whole log;
//! - between two timestamps of one process, log time advances by 0.5 to 1.5 times what the monotonic clock advances.
//!
//! Within these bounds log time follows the leader's wall clock. If the two differ, log time approaches the wall clock at 0.5 or 1.5
//! times normal speed, and the node logs a warning.
//!
//! The bounds are counted from a reference: the newest timestamp, and the monotonic time at which this process learned it. A process
//! that has seen no timestamp since its start has no reference: it begins with its wall clock, unless that is behind the log. So
//! after the whole cluster was down, the wall clock of the first leader counts.

use std::time::Duration;

use crate::types::NodeId;

/// A larger difference between log time and the wall clock is logged.
const WARN_ABOVE: Duration = Duration::from_secs(60);
/// How long a reference is used. Short steps from ever new references would lose time to rounding.
const REFERENCE_US: u64 = 1_000_000;

#[derive(Debug)]
pub(crate) struct LogClock {
    node: NodeId,
    group: u32,
    /// The newest timestamp.
    last_us: u64,
    reference: Option<Reference>,
    /// A difference was logged, and not yet its end.
    warned: bool,
}

/// A timestamp, and the monotonic time at which it was the newest.
#[derive(Clone, Copy, Debug)]
struct Reference {
    stamp_us: u64,
    at_us: u64,
}

impl LogClock {
    /// `last_us`: the latest timestamp in log and state, or 0.
    pub(crate) fn new(node: NodeId, group: u32, last_us: u64) -> Self {
        Self {
            node,
            group,
            last_us,
            reference: None,
            warned: false,
        }
    }

    /// An entry or a snapshot of another leader arrived at `now_us`.
    pub(crate) fn observe(&mut self, now_us: u64, stamp_us: u64) {
        if stamp_us >= self.last_us {
            self.last_us = stamp_us;
            self.refer(now_us);
        }
    }

    /// The timestamp of an entry that is appended now: `now_us` on the monotonic clock, `wall_us` on the wall clock.
    pub(crate) fn stamp(&mut self, now_us: u64, wall_us: u64) -> u64 {
        match self.reference {
            None => {
                self.last_us = self.last_us.max(wall_us);
                self.refer(now_us);
            }
            Some(Reference { stamp_us, at_us }) => {
                let elapsed = now_us.saturating_sub(at_us);
                let (least, most) = (elapsed / 2, elapsed.saturating_add(elapsed / 2));
                let (least, most) = (
                    stamp_us.saturating_add(least),
                    stamp_us.saturating_add(most),
                );
                self.last_us = self.last_us.max(wall_us.clamp(least, most));
                if elapsed >= REFERENCE_US {
                    self.refer(now_us);
                }
            }
        }
        self.compare(wall_us);
        self.last_us
    }

    fn refer(&mut self, now_us: u64) {
        self.reference = Some(Reference {
            stamp_us: self.last_us,
            at_us: now_us,
        });
    }

    /// Logs once that log time and the wall clock differ, and once that they agree again.
    fn compare(&mut self, wall_us: u64) {
        let difference = Duration::from_micros(self.last_us.abs_diff(wall_us));
        let differs = difference > WARN_ABOVE;
        if differs == self.warned || (self.warned && difference > WARN_ABOVE / 2) {
            return;
        }
        self.warned = differs;
        let (node, group, log_us) = (self.node.0, self.group, self.last_us);
        if differs {
            let side = if log_us > wall_us {
                "ahead of"
            } else {
                "behind"
            };
            tracing::warn!(
                node,
                group,
                log_us,
                wall_us,
                "log time differs from the wall clock: it is {difference:?} {side} this leader's, and approaches it slowly. This clock or an earlier \
                 leader's is or was wrong; check time synchronization"
            );
        } else {
            tracing::info!(
                node,
                group,
                "log time and this leader's wall clock agree again"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const TEN_YEARS: u64 = 10 * 365 * 86_400 * SECOND;
    /// Wall clock time at which the monotonic clock is 0.
    const EPOCH: u64 = 1_700_000_000 * SECOND;

    fn clock(last_us: u64) -> LogClock {
        LogClock::new(NodeId(1), 0, last_us)
    }

    #[test]
    fn a_correct_clock_is_followed_to_the_microsecond() {
        let mut log = clock(EPOCH - 3_600 * SECOND);
        let mut now = 0;
        while now < 10 * SECOND {
            assert_eq!(log.stamp(now, EPOCH + now), EPOCH + now);
            now += 37;
        }
        assert!(!log.warned);
    }

    #[test]
    fn log_time_advances_after_a_clock_was_ahead() {
        // The log was stamped by a clock ten years ahead; this leader's clock is right.
        let mut log = clock(EPOCH + TEN_YEARS);
        let first = log.stamp(0, EPOCH);
        assert_eq!(first, EPOCH + TEN_YEARS, "timestamps never decrease");
        assert!(log.warned);
        // However often entries are appended, no time is lost to rounding.
        for step in [1, 3, 1_000, 700_001] {
            let began = log.stamp(0, EPOCH);
            let (mut log, mut now) = (clock(began), 0);
            log.stamp(0, EPOCH);
            while now < 4 * SECOND {
                now += step;
                log.stamp(now, EPOCH + now);
            }
            let advanced = log.last_us - began;
            assert!(
                (now / 2 - 10..=now / 2 + 10).contains(&advanced),
                "in {now} it advanced by {advanced}, with a step of {step}"
            );
        }
    }

    #[test]
    fn log_time_does_not_follow_a_jump_of_the_clock() {
        for leap in [90 * SECOND, TEN_YEARS] {
            let mut log = clock(0);
            log.stamp(0, EPOCH);
            log.stamp(SECOND, EPOCH + SECOND + leap);
            let now = 5 * SECOND;
            let stamp = log.stamp(now, EPOCH + now + leap);
            assert!(stamp <= EPOCH + now + now / 2, "{}", stamp - EPOCH);
            assert!(log.warned);
            // The clock jumps back: log time is a little ahead, and waits for it.
            let later = 12 * SECOND;
            assert_eq!(log.stamp(later, EPOCH + later), EPOCH + later);
            assert!(!log.warned);
        }
    }

    #[test]
    fn a_new_leader_with_a_wrong_clock_continues_from_the_last_timestamp() {
        let mut log = clock(0);
        log.observe(SECOND, EPOCH + SECOND);
        let stamp = log.stamp(3 * SECOND, EPOCH + 3 * SECOND + TEN_YEARS);
        assert_eq!(stamp, EPOCH + 4 * SECOND);
        // An older timestamp changes nothing.
        log.observe(3 * SECOND, EPOCH);
        assert_eq!(log.stamp(3 * SECOND, EPOCH), stamp);
    }

    #[test]
    fn log_time_meets_a_clock_that_is_a_minute_off_within_two_minutes() {
        for ahead in [true, false] {
            let mut log = clock(0);
            let wall = |now: u64| {
                if now == 0 {
                    EPOCH
                } else if ahead {
                    EPOCH + now + 60 * SECOND
                } else {
                    EPOCH + now - 60 * SECOND.min(now)
                }
            };
            let mut last = log.stamp(0, wall(0));
            let mut now = 0;
            while now < 125 * SECOND {
                now += SECOND / 10;
                let stamp = log.stamp(now, wall(now));
                assert!(stamp >= last, "from {last} back to {stamp}");
                last = stamp;
            }
            assert_eq!(last, wall(now), "ahead: {ahead}");
        }
    }

    #[test]
    fn the_largest_times_do_not_overflow() {
        let mut log = clock(u64::MAX - 1);
        assert_eq!(log.stamp(0, u64::MAX), u64::MAX);
        assert_eq!(log.stamp(u64::MAX, 0), u64::MAX);
    }
}
