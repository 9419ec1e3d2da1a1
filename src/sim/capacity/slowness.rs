//! Decides from an injected lag whether a host has to report itself as slow.
//!
//! A host is *slow* if its lag exceeds three times the lag of the other hosts by half an election
//! timeout (`Status::is_host_slow`). A scenario injects the time of a turn, a flush or a command.
//! The lag that results also depends on the load, so near the threshold there is a *band* in which
//! both reports are right. Outside the band, the injected time alone decides.
//!
//! For example, hosts A and B are idle, and a flush on host C takes one election timeout. The wait
//! of C's entries is then below the threshold for half of the time, so C may report either. If a
//! flush takes two election timeouts, C has to report itself as slow.

use std::ops::RangeInclusive;

use crate::sim::capacity::Testbed;
use crate::sim::invariants::CheckResult;

const REPORTS_SLOWNESS: &str = "a host reports itself as slow exactly if it lags";

/// The report that an injected time calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Quick,
    /// The time is in the band.
    Either,
    Slow,
}

impl Expected {
    /// A host is quick if the injected time is below `quick_below_us`, and slow if that time is in
    /// `slow_us`.
    pub(super) fn of(injected_us: u64, quick_below_us: u64, slow_us: RangeInclusive<u64>) -> Self {
        if injected_us < quick_below_us {
            Self::Quick
        } else if slow_us.contains(&injected_us) {
            Self::Slow
        } else {
            Self::Either
        }
    }
}

impl Testbed<'_> {
    /// Compares the report of a host with the expectation. A time in the band counts as exempt.
    pub(super) fn check_slowness(&mut self, expected: Expected, reports_slow: bool) -> CheckResult {
        self.counts
            .add_occasion(REPORTS_SLOWNESS, expected == Expected::Either);
        let is_right = match expected {
            Expected::Quick => !reports_slow,
            Expected::Either => true,
            Expected::Slow => reports_slow,
        };
        let facts = format!("expected: {expected:?}; the host reports slow: {reports_slow}");
        self.require(REPORTS_SLOWNESS, is_right, facts)
    }
}
