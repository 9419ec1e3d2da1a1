//! The *reaper* releases the sequence numbers of abandoned futures. A future is *abandoned* if the
//! program keeps it but does not poll it. A future that is dropped releases its number itself.
//!
//! The window advances only when its oldest number is released, so one abandoned future would block
//! all other commands. For example, the window has two numbers. The future of command 1 is polled
//! once and then forgotten, and command 2 completes. Command 3 has to wait for number 1, although
//! the reply to command 1 has arrived. The reaper sees that reply, and releases number 1.
//!
//! The timer (`timer.rs`) calls the reaper every 5 ms while futures wait for a number. A *stall* is
//! a series of these checks in which the oldest number stays the same. During a stall the reaper
//! releases numbers from the oldest on, and stops at the first number that it must leave alone:
//!
//! | the command | loses its number | its future, if it is polled again |
//! |---|---|---|
//! | has a reply to its first attempt | at once | returns that reply |
//! | has a definite refusal of its first attempt | at once | starts again with a new number |
//! | was not sent | after the grace period | starts again with a new number |
//! | has a first attempt with no answer, or with an unknown outcome | after two probe intervals, by when a polled future would have begun its retries | returns the reply if it gets one, and otherwise may return `Unknown` |
//! | is retried in the background | when its retries end; the reaper leaves the command alone | returns the outcome of the retries |
//!
//! The *grace period* starts at one check. It doubles whenever a future that was only slow finds
//! its number gone, so that futures on a busy executor do not lose their numbers again and again.
//!
//! Invariant: a command takes a new number only if no attempt with its old number was applied, or
//! still can be. `shared.rs` ensures that. So the reaper may be wrong about a future: a mistake can
//! cost time or an `Unknown` outcome, but never applies a command twice.

use std::time::Duration;

use ringraft_session::Sequence;

use crate::request::token::Token;
use crate::session::client::in_flight::{InFlight, Progress};

/// The time between two checks. The reaper counts checks instead of time, so that a process that
/// was suspended does not look stalled.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The reaper's state during one period in which futures wait for a number.
pub(super) struct Reaper {
    /// Two probe intervals, in checks. After so many checks of a stall, a first attempt without a
    /// definite answer counts as abandoned, and the next check begins a new stall.
    max_checks: u32,
    /// The grace period, in checks. Invariant: `1 <= grace <= max_checks`.
    grace: u32,
    stall: Stall,
}

#[derive(Default)]
struct Stall {
    /// The oldest number in flight. It is 0, which no command has, before the first check.
    oldest: Sequence,
    /// The window's next number when the stall began. Later commands have not waited for the whole
    /// stall, so the reaper leaves them alone.
    next: Sequence,
    /// The checks since the stall began.
    checks: u32,
}

impl Reaper {
    /// `probe_interval` is the time within which a polled future begins its retries.
    pub(super) fn new(probe_interval: Duration) -> Self {
        let max_checks = probe_interval.saturating_mul(2).as_micros() / CHECK_INTERVAL.as_micros();
        Self {
            max_checks: max_checks.clamp(2, u32::MAX.into()) as u32,
            grace: 1,
            stall: Stall::default(),
        }
    }

    /// Makes one check, and releases the oldest numbers as far as their futures are abandoned.
    ///
    /// `has_definite_answer` gets the position of a node and the token of a first attempt. It
    /// returns whether a reply or a definite refusal waits there for the future to take it.
    pub(super) fn check(
        &mut self,
        in_flight: &InFlight,
        has_definite_answer: impl Fn(usize, Token) -> bool,
    ) {
        if in_flight.take_premature() {
            self.grace = self.grace.saturating_mul(2).min(self.max_checks);
        }
        let window = &in_flight.window;
        let oldest = window.acked_below();
        if oldest != self.stall.oldest || self.stall.checks >= self.max_checks {
            self.stall = Stall {
                oldest,
                next: window.next(),
                checks: 0,
            };
            return;
        }
        self.stall.checks += 1;
        let Self {
            max_checks, grace, ..
        } = *self;
        assert!(
            (1..=max_checks).contains(&grace),
            "a grace of {grace} exceeds {max_checks} checks"
        );
        let is_abandoned = |sequence| match in_flight.progress(sequence) {
            Progress::Unsent => self.stall.checks >= grace,
            Progress::FirstAttempt { node, token } => {
                has_definite_answer(node, token) || self.stall.checks >= max_checks
            }
            Progress::Retrying => false,
        };
        for sequence in oldest..self.stall.next {
            if !window.is_finished(sequence) && !is_abandoned(sequence) {
                break;
            }
            window.release(sequence);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::client::window::Window;

    const ANSWERED: Token = Token(7);
    const UNANSWERED: Token = Token(8);
    const MAX_CHECKS: u32 = 8;

    fn reaper() -> Reaper {
        Reaper::new(CHECK_INTERVAL * MAX_CHECKS / 2)
    }

    /// Returns the number of checks, after the first, that release the oldest number.
    fn checks_until_released(reaper: &mut Reaper, in_flight: &InFlight) -> Option<u32> {
        let oldest = in_flight.window.acked_below();
        (0..10 * MAX_CHECKS).find(|_| {
            reaper.check(in_flight, |_, token| token == ANSWERED);
            in_flight.window.acked_below() > oldest
        })
    }

    #[test]
    fn the_progress_of_a_command_decides_when_it_loses_its_number() {
        let cases = [
            (Some(ANSWERED), Some(1)),
            (Some(UNANSWERED), Some(MAX_CHECKS)),
            (None, None),
        ];
        for (attempt, expected) in cases {
            let in_flight = InFlight::new(Window::new(1, 2));
            let [oldest, newer] = [(); 2].map(|()| in_flight.window.try_take().expect("free"));
            in_flight.begin(oldest.sequence, 0, attempt);
            in_flight.begin(newer.sequence, 0, None);
            let checks = checks_until_released(&mut reaper(), &in_flight);
            assert_eq!(checks, expected, "{attempt:?}");
            assert!(!in_flight.window.is_finished(newer.sequence));
        }
    }

    #[test]
    fn the_grace_period_doubles_for_futures_that_were_only_slow() {
        let in_flight = InFlight::new(Window::new(1, 1));
        let mut reaper = reaper();
        for grace in [1, 2, 4, MAX_CHECKS, MAX_CHECKS] {
            let slow = in_flight.window.try_take().expect("free");
            assert_eq!(checks_until_released(&mut reaper, &in_flight), Some(grace));
            assert_eq!(in_flight.acked_below_for(slow.sequence), None);
        }
    }
}
