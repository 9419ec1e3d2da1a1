//! A node's estimate of log time until it has learned that time. After all nodes were down, log
//! time begins from these estimates (`flow/consensus/log_clock.rs`).
//!
//! The wall clock alone would end lifetimes early if it is ahead of log time, as after the
//! correction of clocks that were behind. So the node takes the earlier of two times, by its stored
//! reading:
//!
//! - The wall clock, less its lead over log time. A wall clock that was behind gets nothing added,
//!   since a reboot may have corrected it.
//! - The stored log time plus the time that has passed, if the machine has not booted since.

use storage::ClockReading;

use crate::util::clock::Clock;

/// Smaller differences are neither stored nor used.
const PRECISION_US: u64 = 100_000;

/// The clocks of a node at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    pub(crate) now_us: u64,
    pub(crate) wall_us: u64,
    since_boot_us: u64,
    boot: [u64; 2],
}

impl Clocks {
    pub(crate) fn read(clock: &Clock) -> Self {
        let (now_us, wall_us) = clock.now_and_unix_us();
        let (boot, start_us) = clock.boot();
        Self {
            now_us,
            wall_us,
            since_boot_us: start_us + now_us,
            boot,
        }
    }

    /// The reading of these clocks and this log time.
    pub(crate) fn beside(&self, log_us: u64) -> ClockReading {
        let lag_us = self.wall_us.saturating_sub(log_us);
        ClockReading {
            lag_us: if lag_us > PRECISION_US { lag_us } else { 0 },
            log_us,
            since_boot_us: self.since_boot_us,
            boot: self.boot,
        }
    }
}

/// What a reading says about the clocks of the present boot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offsets {
    pub(crate) lag_us: u64,
    /// The log time at the boot; 0 if the reading is of another boot.
    at_boot_us: u64,
}

impl Offsets {
    pub(crate) fn of(reading: &ClockReading, clocks: &Clocks) -> Self {
        let is_of_this_boot = reading.boot != [0; 2]
            && reading.boot == clocks.boot
            && reading.since_boot_us <= clocks.since_boot_us;
        let at_boot_us = reading.log_us.wrapping_sub(reading.since_boot_us);
        Self {
            lag_us: reading.lag_us,
            at_boot_us: if is_of_this_boot { at_boot_us } else { 0 },
        }
    }

    /// Whether a start would get another estimate from `other`.
    pub(crate) fn differ_from(self, other: Self) -> bool {
        self.lag_us.abs_diff(other.lag_us) > PRECISION_US
            || self.at_boot_us.abs_diff(other.at_boot_us) > PRECISION_US
    }
}

/// The facts about log time that a start has found.
#[derive(Debug)]
pub(crate) struct StartTime {
    pub(crate) stored: Offsets,
    /// The latest timestamp in log and state; 0 without one.
    pub(crate) last_us: u64,
}

impl StartTime {
    /// The log time by the clocks. It may be before the last entry.
    pub(crate) fn estimate_us(&self, clocks: &Clocks) -> u64 {
        if self.last_us == 0 {
            return clocks.wall_us; // No lifetime has begun.
        }
        let by_wall_us = clocks.wall_us.saturating_sub(self.stored.lag_us);
        (self.stored.at_boot_us != 0)
            .then_some(self.stored.at_boot_us.wrapping_add(clocks.since_boot_us))
            .filter(|by_boot_us| by_wall_us.saturating_sub(*by_boot_us) > PRECISION_US)
            .unwrap_or(by_wall_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const LOG_US: u64 = 1_700_000_000 * SECOND;

    /// The clocks so many seconds after `LOG_US`, with a wall clock that is so many ahead.
    fn clocks(boot: u64, seconds: u64, ahead: i64) -> Clocks {
        Clocks {
            now_us: 0,
            wall_us: (LOG_US + seconds * SECOND).strict_add_signed(ahead * SECOND as i64),
            since_boot_us: (100 + seconds) * SECOND,
            boot: [0, boot],
        }
    }

    #[test]
    fn only_a_clock_that_is_set_forward_in_a_reboot_ends_lifetimes_early() {
        // The wall clock's lead before and after an outage of 5 s, the boot after it, and by how
        // many seconds the estimate is ahead.
        let cases = [
            (0, 0, 1, 0),
            (0, 0, 2, 0),
            (600, 600, 1, 0),
            (600, 600, 2, 0),
            (0, 600, 1, 0),
            (600, 900, 1, 0),
            (-600, 0, 1, 0),
            (-600, 0, 2, 0),
            (600, 0, 2, -600),
            (0, 600, 2, 600),
        ];
        for (before, after, boot, error) in cases {
            let reading = clocks(1, 0, before).beside(LOG_US);
            let start = StartTime {
                stored: Offsets::of(&reading, &clocks(boot, 5, after)),
                last_us: LOG_US,
            };
            assert_eq!(
                start.estimate_us(&clocks(boot, 5, after)),
                clocks(boot, 5, error).wall_us,
                "{before} s, then {after} s in boot {boot}"
            );
        }
    }

    #[test]
    fn a_group_without_entries_begins_with_the_wall_clock() {
        let stored = Offsets::of(&clocks(1, 0, 600).beside(LOG_US), &clocks(1, 5, 900));
        let (start, later) = (StartTime { stored, last_us: 0 }, clocks(1, 5, 900));
        assert_eq!(start.estimate_us(&later), later.wall_us);
    }

    #[test]
    fn only_a_boot_or_a_jump_outdates_a_reading() {
        let outdates = |boots: [u64; 2], ahead, log_seconds: u64| {
            let stored = clocks(boots[0], 0, 0).beside(LOG_US);
            let now = clocks(boots[1], 5, ahead);
            let present = now.beside(LOG_US + log_seconds * SECOND);
            Offsets::of(&stored, &now).differ_from(Offsets::of(&present, &now))
        };
        assert!(!outdates([1, 1], 0, 5) && !outdates([1, 1], -9, 5) && !outdates([0, 0], 0, 5));
        assert!(outdates([1, 2], 0, 5) && outdates([1, 1], 1, 5) && outdates([1, 1], 0, 9));
        assert!(outdates([0, 0], 1, 5));
    }
}
