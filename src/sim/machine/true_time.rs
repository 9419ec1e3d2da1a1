//! Checks log time, timers and the expiry of sessions against the true time of the simulation.
//!
//! An entry happens at the true time at which a leader appends it. The checks allow for what the
//! clocks of the run can be wrong by: the largest error of a wall clock so far, and what the worst
//! monotonic clock has gained or lost since the run began. With right clocks they allow nothing.
//! Within a term they allow nothing for the wall clocks: there, a lifetime has its true length.

use std::collections::{BTreeMap, VecDeque};

use crate::sim::invariants::{CheckResult, violation};
use crate::sim::node::clock::{TRUE_RATE, true_unix_us};
use crate::types::{Index, Term};

/// The manual's promise: steering changes the length of a lifetime by at most so many parts per
/// million.
pub(crate) const STEERING_PPM: u64 = 500;

/// The largest errors of the clocks in a run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClockErrors {
    pub(crate) wall_us: u64,
    pub(crate) rate_ppm: u64,
}

impl ClockErrors {
    /// The largest error of a point in time, up to the true time `at_us`.
    fn of_time(self, at_us: u64) -> u64 {
        // A clock that drifts also rounds its readings.
        let rounding_us = if self.rate_ppm > 0 { 1_000 } else { 0 };
        self.wall_us + at_us * self.rate_ppm / TRUE_RATE + rounding_us
    }

    /// The largest error of a duration: both of its ends can be wrong.
    pub(crate) fn of_duration(self, until_us: u64) -> u64 {
        2 * self.of_time(until_us)
    }
}

/// An entry's use of the session table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionUse {
    /// A command without a session.
    Nothing,
    Use(u64),
    Close(u64),
    /// The entry opens this session, or changes the limits. Either may evict sessions to free up
    /// capacity.
    MayEvict(Option<u64>),
}

/// A timer that is pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    /// The entry that has set it.
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) delay_us: u64,
    /// In log time.
    pub(crate) due_us: u64,
}

/// Shows that a leader serves: it applies one entry after the other that it has appended after
/// applying the one before.
#[derive(Debug, Default)]
pub(crate) struct Service {
    term: Term,
    /// The end of the leader's log when the last round began.
    last: Index,
    /// The true time at which each of the last rounds began, and what the leader had applied by
    /// then.
    rounds: VecDeque<(u64, Index)>,
}

impl Service {
    /// A leader that has completed so many rounds has had time for its timers, also if its rings
    /// were full now and then.
    const ROUNDS: usize = 8;

    /// Returns the first of the last rounds, if the leader has just completed enough of them.
    pub(crate) fn note(
        &mut self,
        term: Term,
        (applied, last): (Index, Index),
        now_us: u64,
    ) -> Option<(u64, Index)> {
        if self.term != term {
            (self.term, self.last) = (term, last);
            self.rounds.clear();
        }
        if applied <= self.last {
            return None;
        }
        self.last = last;
        self.rounds.push_back((now_us, applied));
        (self.rounds.len() > Self::ROUNDS).then(|| self.rounds.pop_front())?
    }
}

#[derive(Debug, Default)]
pub(crate) struct TrueTimes {
    pub(crate) errors: ClockErrors,
    /// By term: the last index and the true time of each append.
    appends: BTreeMap<Term, Vec<(Index, u64)>>,
    /// By session: the index and the true time of each use.
    uses: BTreeMap<u64, Vec<(Index, u64)>>,
    /// The first and the last entry that were checked in the latest term.
    of_term: Option<[Stamped; 2]>,
    pub(crate) sessions_expired: u64,
}

/// An entry's true time and log time.
#[derive(Clone, Copy, Debug)]
struct Stamped {
    term: Term,
    at_us: u64,
    time_us: u64,
}

impl TrueTimes {
    /// The log of the leader of `term` ends with `last` at the true time `now_us`.
    pub(crate) fn note_log(&mut self, term: Term, last: Index, now_us: u64) {
        let appends = self.appends.entry(term).or_default();
        if appends.last().is_none_or(|append| append.0 < last) {
            appends.push((last, now_us));
        }
    }

    /// The true time of an entry. `None` if its leader has stepped down in the poll that appended
    /// it.
    fn of(&self, term: Term, index: Index) -> Option<u64> {
        let appends = self.appends.get(&term)?;
        let append = appends.get(appends.partition_point(|append| append.0 < index))?;
        Some(append.1)
    }

    /// The true time at which a timer is due.
    pub(crate) fn due_us(&self, timer: Pending) -> Option<u64> {
        Some(self.of(timer.term, timer.index)? + timer.delay_us)
    }

    /// A reset of the members keeps the first `kept` committed entries, and begins `term`. The new
    /// history uses that term and the later ones again, perhaps with the same leaders.
    pub(crate) fn begin_history(&mut self, kept: Index, term: Term) {
        self.appends.split_off(&term);
        self.of_term = None;
        for uses in self.uses.values_mut() {
            uses.retain(|(index, _)| *index <= kept);
        }
    }

    pub(crate) fn check_stamp(&self, (term, index): (Term, Index), time_us: u64) -> CheckResult {
        let Some(at_us) = self.of(term, index) else {
            return Ok(());
        };
        let (right_us, allowed_us) = (true_unix_us(at_us), self.errors.of_time(at_us));
        if time_us.abs_diff(right_us) <= allowed_us {
            return Ok(());
        }
        violation(
            "log time is right",
            format!(
                "entry {index} has {time_us}, and was appended at {right_us}; the clocks are off by at most {allowed_us}"
            ),
        )
    }

    /// Between two entries of one leader, as much log time passes as true time, whatever the wall
    /// clocks do. Takes the entries in order.
    pub(crate) fn check_pace(&mut self, (term, index): (Term, Index), time_us: u64) -> CheckResult {
        /// Clocks round their readings, and steering takes small steps.
        const PRECISION_US: u64 = 2_000;
        let Some(at_us) = self.of(term, index) else {
            return Ok(());
        };
        let entry = Stamped {
            term,
            at_us,
            time_us,
        };
        let earlier = self.of_term.filter(|[first, _]| first.term == term);
        self.of_term = Some([earlier.map_or(entry, |[first, _]| first), entry]);
        let rate_ppm = self.errors.rate_ppm;
        let error_ppm = rate_ppm + (STEERING_PPM * (TRUE_RATE + rate_ppm)).div_ceil(TRUE_RATE);
        for earlier in earlier.into_iter().flatten() {
            let true_us = at_us - earlier.at_us;
            let log_us = time_us.saturating_sub(earlier.time_us);
            if log_us.abs_diff(true_us) > true_us * error_ppm / TRUE_RATE + PRECISION_US {
                return violation(
                    "log time keeps pace",
                    format!(
                        "{log_us} us of log time have passed in {true_us} us before entry {index}; the monotonic clocks are off by {rate_ppm} ppm"
                    ),
                );
            }
        }
        Ok(())
    }

    /// A timer fires in this entry.
    pub(crate) fn check_timer(&self, (term, index): (Term, Index), timer: Pending) -> CheckResult {
        match self.of(term, index).zip(self.due_us(timer)) {
            Some((at_us, due_us)) if at_us + self.errors.of_duration(at_us) < due_us => violation(
                "no timer fires early",
                format!(
                    "entry {index} fires {timer:?} {} us early, with {:?}",
                    due_us - at_us,
                    self.errors
                ),
            ),
            _ => Ok(()),
        }
    }

    /// The table of sessions has got this entry. `ends`: the index at which each session has ended.
    pub(crate) fn check_sessions(
        &mut self,
        (term, index): (Term, Index),
        (request, expire_after_us): (SessionUse, u64),
        ends: &BTreeMap<u64, Index>,
    ) -> CheckResult {
        let Some(at_us) = self.of(term, index) else {
            self.uses.clear(); // How long they are idle is unknown, until their next use.
            return Ok(());
        };
        let allowed_us = self.errors.of_duration(at_us);
        for (&session, uses) in &self.uses {
            let end = ends.get(&session).copied().unwrap_or(Index::MAX);
            let Some((used, used_us)) = uses.last().filter(|_| index <= end) else {
                continue;
            };
            let idle_us = at_us - used_us;
            let has_reason =
                request == SessionUse::Close(session) || matches!(request, SessionUse::MayEvict(_));
            let is_expired = end == index && !has_reason;
            self.sessions_expired += u64::from(is_expired);
            let check = if is_expired && idle_us + allowed_us <= expire_after_us {
                "no session expires early"
            } else if !is_expired && index < end && idle_us > expire_after_us + allowed_us {
                "no session expires late"
            } else {
                continue;
            };
            let errors = self.errors;
            return violation(
                check,
                format!(
                    "session {session} is idle from entry {used} to {index}, for {idle_us} us of {expire_after_us}, with {errors:?}"
                ),
            );
        }
        if let SessionUse::Use(session) | SessionUse::MayEvict(Some(session)) = request {
            self.uses.entry(session).or_default().push((index, at_us));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entry `n` of term 1 was appended at the true time `n * 1000`.
    fn times(wall_us: u64) -> TrueTimes {
        let mut times = TrueTimes::default();
        times.errors.wall_us = wall_us;
        (1..=9).for_each(|index| times.note_log(1, index, index * 1000));
        times
    }

    #[test]
    fn a_timer_may_be_early_only_by_the_errors_of_the_clocks() {
        let timer = |delay_us| Pending {
            index: 1,
            term: 1,
            delay_us,
            due_us: 0,
        };
        let passes =
            |wall_us, delay_us| times(wall_us).check_timer((1, 4), timer(delay_us)).is_ok();
        assert!(passes(0, 3000) && !passes(0, 3001));
        assert!(passes(10, 3020) && !passes(10, 3021));
    }

    #[test]
    fn no_error_of_a_wall_clock_excuses_a_wrong_pace() {
        let passes = |log_us| {
            let mut times = times(3_600_000_000);
            let first = times.check_pace((1, 1), 0);
            first.and(times.check_pace((1, 9), log_us)).is_ok()
        };
        assert_eq!([4_000, 8_000, 12_000].map(passes), [false, true, false]);
    }

    #[test]
    fn a_term_that_is_used_again_after_a_reset_has_new_times() {
        let mut times = times(0);
        times.note_log(2, 12, 12_000);
        times.begin_history(5, 2);
        times.note_log(2, 11, 50_000);
        let passes = |entry, at_us| times.check_stamp(entry, true_unix_us(at_us)).is_ok();
        assert!(passes((2, 11), 50_000) && !passes((2, 11), 12_000));
        // The reset commits the rest of the survivor's log, with the times that it has.
        assert!(passes((1, 8), 8000) && !passes((1, 8), 50_000));
    }

    #[test]
    fn a_session_expires_with_the_first_entry_after_its_time() {
        let failed = |end: Index| {
            let (mut times, ends) = (times(0), BTreeMap::from([(7, end)]));
            let outcome = (1..=9).try_for_each(|index| {
                let request = match index {
                    1 => SessionUse::MayEvict(Some(7)),
                    2 => SessionUse::Use(7),
                    _ => SessionUse::Nothing,
                };
                times.check_sessions((1, index), (request, 3000), &ends)
            });
            outcome.err().map(|violation| violation.check)
        };
        let (early, late) = ("no session expires early", "no session expires late");
        assert_eq!([5, 6, 7].map(failed), [Some(early), None, Some(late)]);
    }
}
