//! Decides which logs use the journal although few flush at the same time: the logs whose flushes
//! are short (`limit.rs`).
//!
//! A short flush is quickest as one direct write of the journal. A long flush is better made in the
//! segment, which writes the bytes only once. Leaving the journal takes three flushes in a row, so
//! a log must not change its way often:
//!
//! ```text
//!                          its credit is full
//!   flushes its segments ─────────────────────▶ uses the journal        a short flush earns one credit,
//!                        ◀─────────────────────                         and a long one costs eight
//!                           its credit is gone
//! ```
//!
//! The constants suit the default journal. A test's journal with shorter files has lower limits.

use std::time::{Duration, Instant};

use crate::journal::JournalOptions;

const FULL_CREDIT: u64 = 128;

/// The number of short flushes within [`DEMAND_TIME`] that justifies creating the files of a
/// journal.
const DEMAND: u64 = 1024;
const DEMAND_TIME: Duration = Duration::from_secs(10);

/// A flush count that is `most` for long files, and less for short files.
fn scaled(options: &JournalOptions, most: u64) -> u32 {
    (options.file_bytes >> 15).clamp(2, most) as u32
}

/// The lengths of a log's recent flushes.
#[derive(Debug, Default)]
pub(super) struct Credit {
    credit: u32,
    is_short: bool,
}

impl Credit {
    /// Counts a flush. Returns whether the log's flushes are short on the whole.
    pub(super) fn count(&mut self, is_short: bool, options: &JournalOptions) -> bool {
        let full = scaled(options, FULL_CREDIT);
        self.credit = if is_short {
            full.min(self.credit + 1)
        } else {
            self.credit.saturating_sub((full / 16).max(1))
        };
        self.is_short = self.credit == full || self.is_short && self.credit > 0;
        self.is_short
    }

    /// The log has to leave the journal, and earns its credit anew.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }
}

/// The short flushes that have found no journal.
#[derive(Debug, Default)]
pub(super) struct Demand {
    count: u32,
    since: Option<Instant>,
}

impl Demand {
    /// Counts a flush. Returns whether the flushes come often enough. Without a clock, only the
    /// count decides.
    pub(super) fn count(&mut self, options: &JournalOptions, now: Option<Instant>) -> bool {
        if self.count == 0 {
            self.since = now;
        }
        self.count = (self.count + 1) % scaled(options, DEMAND);
        let times = now.zip(self.since);
        self.count == 0 && times.is_none_or(|(now, since)| now - since <= DEMAND_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers of the flushes at which a log with these flushes changes its way.
    fn changes(flushes: impl Iterator<Item = bool>) -> Vec<usize> {
        let (mut credit, mut way) = (Credit::default(), false);
        let mut changes = |flush| {
            let is_short = credit.count(flush, &JournalOptions::default());
            std::mem::replace(&mut way, is_short) != is_short
        };
        let changed = (1..).zip(flushes).filter(|(_, flush)| changes(*flush));
        changed.map(|(number, _)| number).collect()
    }

    #[test]
    fn a_log_with_mixed_flushes_keeps_its_way() {
        let (short, long) = (true, false);
        let mixed = |every| (1..5000).map(move |at| if at % every == 0 { long } else { short });
        let after_short = |every| [short; 200].into_iter().chain(mixed(every));
        assert_eq!(changes(mixed(2)), [0; 0]);
        assert_eq!(changes(mixed(8)), [0; 0]);
        assert_eq!(changes(after_short(10)), [128]);
        assert_eq!(changes(after_short(2)), [128, 238]);
        assert_eq!(changes(after_short(1)), [128, 216]);
    }

    #[test]
    fn rare_flushes_are_no_demand_for_a_journal() {
        let first_demand = |pause_ms: u64| {
            let (mut demand, start) = (Demand::default(), Instant::now());
            (1..5000).find(|at| {
                let now = start + Duration::from_millis(at * pause_ms);
                demand.count(&JournalOptions::default(), Some(now))
            })
        };
        assert_eq!((first_demand(5), first_demand(20)), (Some(1024), None));
    }
}
