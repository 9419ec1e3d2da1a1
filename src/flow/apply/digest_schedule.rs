//! Decides at which entries a node captures its state for a digest.
//!
//! Log time is divided into *intervals*, and a node captures the state after the last entry of each
//! interval. Each node chooses the length of its intervals from the cost of its own digests. The
//! lengths are powers of two, so the intervals nest: if node A takes 8 s and node B takes 32 s,
//! every fourth capture of A is at an entry that B captures too.
//!
//! The groups of a host share one budget of CPU time. While the host has overdrawn it, no interval
//! is shorter than the time that repays the debt. Each group shifts its intervals by a phase of its
//! own, so that the groups do not capture at the same moment.

use crate::util::rate_limit::DIGEST_TIME_FACTOR;

/// The shortest interval: about a second.
pub(super) const MIN_INTERVAL_US: u64 = 1 << 20;
/// An interval is at least this many times as long as a capture, for which commands wait.
const CAPTURE_TIME_FACTOR: u64 = 200;

/// The CPU time of one digest.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    /// On the apply thread.
    pub(super) capture_us: u64,
    pub(super) compute_us: u64,
}

impl Cost {
    /// The time that is charged to the host's budget. The apply thread's time weighs more.
    pub(super) fn charged_us(self) -> u64 {
        let of_capture_us = self.capture_us * (CAPTURE_TIME_FACTOR / DIGEST_TIME_FACTOR);
        of_capture_us.max(self.capture_us + self.compute_us)
    }
}

#[derive(Debug)]
pub(super) struct DigestSchedule {
    phase_us: u64,
    /// The length of an interval while the host has no debt.
    interval_us: u64,
}

impl DigestSchedule {
    pub(super) fn new(group: u32) -> Self {
        Self {
            phase_us: crc32c::crc32c(&group.to_le_bytes()).into(),
            interval_us: MIN_INTERVAL_US,
        }
    }

    pub(super) fn interval_us(&self) -> u64 {
        self.interval_us
    }

    /// Adapts the intervals to the cost of the latest digest.
    pub(super) fn adapt(&mut self, cost: Cost) {
        let needed_us = cost.charged_us() * DIGEST_TIME_FACTOR;
        self.interval_us = needed_us.max(MIN_INTERVAL_US).next_power_of_two();
    }

    /// The first log time after the interval that contains `time_us`.
    #[inline]
    pub(super) fn interval_end_us(&self, time_us: u64, debt_us: u64) -> u64 {
        let mask = self.interval_us.max(debt_us).next_power_of_two() - 1;
        let left_us = mask - (time_us.wrapping_add(self.phase_us) & mask);
        time_us.saturating_add(left_us + 1)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::util::rate_limit::Budgets;

    const HOUR_US: u64 = 3_600_000_000;

    fn cost(capture_ms: u64, compute_ms: u64) -> Cost {
        Cost {
            capture_us: capture_ms * 1000,
            compute_us: compute_ms * 1000,
        }
    }

    /// The group and the entry's time of each capture that a host makes in an hour, if each group
    /// gets an entry every `pause_us`.
    fn captures(groups: u32, cost: Cost, pause_us: u64) -> BTreeSet<(u32, u64)> {
        let budget = Budgets::new(None, 0).digesting;
        let mut schedules = Vec::from_iter((0..groups).map(DigestSchedule::new));
        let mut captures = BTreeSet::new();
        for time_us in (0..HOUR_US).step_by(pause_us as usize) {
            let next_us = time_us + pause_us;
            for (group, schedule) in (0..).zip(&mut schedules) {
                if schedule.interval_end_us(time_us, budget.spend(next_us, 0)) <= next_us {
                    captures.insert((group, time_us));
                    schedule.adapt(cost);
                    budget.spend(next_us, cost.charged_us());
                }
            }
        }
        captures
    }

    #[test]
    fn digests_take_a_twentieth_of_a_core_and_captures_far_less() {
        for groups in [1, 10, 100] {
            for cost in [cost(0, 30), cost(50, 300), cost(50, 1000), cost(100, 100)] {
                for pause_us in [500_000, 7_000_000] {
                    let captures = captures(groups, cost, pause_us);
                    // The first digest of each group comes before its cost is known.
                    let late = captures.iter().filter(|it| it.1 >= HOUR_US / 2);
                    let count = late.count() as u64;
                    let share = |each_us| (count * each_us) as f64 / (HOUR_US / 2) as f64;
                    let case = format!("{groups} groups, {cost:?}, every {pause_us} µs: {count}");
                    assert!(share(cost.capture_us + cost.compute_us) < 0.06, "{case}");
                    assert!(share(cost.capture_us) < 0.006, "{case}");
                }
            }
        }
    }

    #[test]
    fn hosts_of_different_speeds_meet_in_each_group() {
        for groups in [1, 20] {
            let [fast, medium, slow] =
                [40, 300, 1000].map(|ms| captures(groups, cost(0, ms), 500_000));
            let common = slow
                .iter()
                .filter(|it| fast.contains(it) && medium.contains(it));
            let common = Vec::from_iter(common.filter(|it| it.1 >= HOUR_US / 2));
            assert!(4 * common.len() >= slow.len(), "{}", common.len());
            assert!((0..groups).all(|group| common.iter().any(|it| it.0 == group)));
        }
    }
}
