//! Decides whether an idle polling thread spins, yields or sleeps.
//!
//! Waking a sleeping core takes tens of microseconds. During a burst of work a thread therefore
//! keeps polling for a grace period before it sleeps. A thread that is woken only now and then, for
//! a heartbeat, would poll in vain each time: it sleeps at once, until the next burst.
//!
//! Polling pays only on a core that nobody else needs. A thread that yields to a busy one gets the
//! core back after that one's time slice, also if its own work has arrived meanwhile; a sleeping
//! thread is woken at once. So after a long yield a thread does not poll for a while.

use std::hint;
use std::thread;
use std::time::{Duration, Instant};

/// A yield that takes this long shows that another thread has real work for the core.
const LONG_YIELD: Duration = Duration::from_micros(200);
/// After a long yield, the thread sleeps at once for so many times as long. That bounds the share
/// of its time which it loses to such yields.
const PAUSE_PER_YIELD: u32 = 500;
/// The longest such pause.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// A sleep of this length or more ends a burst.
const LONG_SLEEP: Duration = Duration::from_millis(1);
/// Number of consecutive shorter sleeps that mark a burst. A heartbeat and its replies cause fewer.
const BURST_SLEEPS: u32 = 4;

/// The wait strategy of a thread that has no work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idle {
    /// Polls without a pause. Only for threads with a core of their own.
    Spin,
    /// Yields to other threads between polls.
    Yield,
    /// Yields for a grace period after the last work, then sleeps until it is woken. Outside a
    /// burst it sleeps at once; in a burst, the last few sleeps were all shorter than a
    /// millisecond. It also sleeps at once while other threads keep its core busy.
    Park {
        /// The grace period; zero sleeps at once. A longer one saves wake-ups (tens of microseconds
        /// each), at the cost of that much CPU time after every burst.
        grace: Duration,
    },
}

impl Default for Idle {
    /// `Park` with a grace period of 50 µs.
    fn default() -> Self {
        Self::Park {
            grace: Duration::from_micros(50),
        }
    }
}

/// A thread's next action after a poll without work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum IdleAction {
    /// Poll again. Any pause is over already.
    PollAgain,
    /// Sleep by [`Sleeper::park`](crate::Sleeper::park) or
    /// [`Sleeper::sleep`](crate::Sleeper::sleep), then poll.
    Sleep,
}

/// Counts consecutive idle polls, and decides between spinning, yielding and sleeping.
#[derive(Debug)]
pub struct Backoff {
    idle: Idle,
    /// After a long yield: until when the thread does not yield.
    contended_until: Option<Instant>,
    /// Time of the first yield since the last work.
    idle_since: Option<Instant>,
    /// Start of the current sleep.
    asleep_since: Option<Instant>,
    /// Consecutive short sleeps, up to [`BURST_SLEEPS`].
    short_sleeps: u32,
}

impl Backoff {
    /// Creates the state of one polling thread.
    pub fn new(idle: Idle) -> Self {
        Self {
            idle,
            contended_until: None,
            idle_since: None,
            asleep_since: None,
            short_sleeps: 0,
        }
    }

    /// To be called after a poll that found work. The grace period restarts after that work.
    #[inline]
    pub fn reset(&mut self) {
        self.idle_since = None;
        if let Some(since) = self.asleep_since.take() {
            self.record_sleep(since.elapsed());
        }
    }

    fn record_sleep(&mut self, slept: Duration) {
        self.short_sleeps = if slept < LONG_SLEEP {
            BURST_SLEEPS.min(self.short_sleeps + 1)
        } else {
            0
        };
    }

    /// To be called after a poll that found no work. Spins or yields if it is not time to sleep
    /// yet. Returns [`IdleAction::Sleep`] from then on until [`Backoff::reset`], so that a thread
    /// woken only by a timer goes back to sleep at once.
    #[inline]
    pub fn idle(&mut self) -> IdleAction {
        let Idle::Park { grace } = self.idle else {
            match self.idle {
                Idle::Spin => hint::spin_loop(),
                _ => thread::yield_now(),
            }
            return IdleAction::PollAgain;
        };
        if grace.is_zero() {
            return IdleAction::Sleep;
        }
        let now = Instant::now();
        if self.may_yield(now) && self.idle_at(now, grace) == IdleAction::PollAgain {
            thread::yield_now();
            self.record_yield(now, now.elapsed());
            return IdleAction::PollAgain;
        }
        self.asleep_since.get_or_insert(now);
        IdleAction::Sleep
    }

    fn may_yield(&self, now: Instant) -> bool {
        self.short_sleeps == BURST_SLEEPS && self.contended_until.is_none_or(|until| until <= now)
    }

    fn record_yield(&mut self, begin: Instant, took: Duration) {
        if took >= LONG_YIELD {
            let pause = took.saturating_mul(PAUSE_PER_YIELD).min(LONGEST_PAUSE);
            self.contended_until = Some(begin + took + pause);
        }
    }

    fn idle_at(&mut self, now: Instant, grace: Duration) -> IdleAction {
        let since = *self.idle_since.get_or_insert(now);
        if now.saturating_duration_since(since) < grace {
            IdleAction::PollAgain
        } else {
            IdleAction::Sleep
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spin_and_yield_never_sleep() {
        for idle in [Idle::Spin, Idle::Yield] {
            let mut backoff = Backoff::new(idle);
            assert!(
                (0..1000).all(|_| backoff.idle() == IdleAction::PollAgain),
                "{idle:?}"
            );
        }
    }

    #[test]
    fn without_a_grace_period_it_sleeps_at_once() {
        let mut backoff = Backoff::new(Idle::Park {
            grace: Duration::ZERO,
        });
        assert_eq!(backoff.idle(), IdleAction::Sleep);
    }

    #[test]
    fn the_grace_period_starts_after_the_last_work() {
        let grace = Duration::from_micros(50);
        let mut backoff = Backoff::new(Idle::Park { grace });
        let start = Instant::now();
        let at = |us| start + Duration::from_micros(us);
        assert_eq!(backoff.idle_at(at(0), grace), IdleAction::PollAgain);
        assert_eq!(backoff.idle_at(at(49), grace), IdleAction::PollAgain);
        backoff.reset();
        assert_eq!(
            backoff.idle_at(at(60), grace),
            IdleAction::PollAgain,
            "the grace period restarts"
        );
        assert_eq!(backoff.idle_at(at(109), grace), IdleAction::PollAgain);
        assert_eq!(backoff.idle_at(at(110), grace), IdleAction::Sleep);
        assert_eq!(
            backoff.idle_at(at(111), grace),
            IdleAction::Sleep,
            "a wake-up without work does not restart it"
        );
    }

    #[test]
    fn outside_a_burst_it_sleeps_at_once() {
        let mut backoff = Backoff::new(Idle::default());
        let sleeps_at_once = |backoff: &mut Backoff| {
            let rest = backoff.idle();
            backoff.asleep_since = None; // The test sets its length below.
            backoff.contended_until = None;
            backoff.reset();
            rest == IdleAction::Sleep
        };
        let (short, long) = (Duration::from_micros(900), LONG_SLEEP);
        // A heartbeat and two replies, repeatedly.
        for _ in 0..10 {
            for slept in [long, short, short] {
                backoff.record_sleep(slept);
                assert!(sleeps_at_once(&mut backoff));
            }
        }
        for _ in 0..2 {
            assert!(sleeps_at_once(&mut backoff), "{backoff:?}");
            backoff.record_sleep(short);
        }
        for _ in 0..10 {
            assert!(!sleeps_at_once(&mut backoff), "a burst: {backoff:?}");
            backoff.record_sleep(short);
        }
        backoff.record_sleep(long);
        assert!(sleeps_at_once(&mut backoff), "a long sleep ends the burst");
    }

    #[test]
    fn polls_with_work_do_not_count_as_sleeps() {
        let mut backoff = Backoff::new(Idle::default());
        for _ in 0..100 {
            backoff.reset();
        }
        assert_eq!(backoff.short_sleeps, 0);
        assert_eq!(backoff.idle(), IdleAction::Sleep);
        let since = backoff.asleep_since;
        // Woken by a timer, without work.
        assert_eq!(backoff.idle(), IdleAction::Sleep);
        assert_eq!((backoff.asleep_since, since.is_some()), (since, true));
        backoff.reset();
        assert_eq!(backoff.asleep_since, None);
    }

    #[test]
    fn in_a_burst_it_yields_before_it_sleeps() {
        let mut backoff = Backoff::new(Idle::default());
        backoff.short_sleeps = BURST_SLEEPS;
        assert_eq!(backoff.idle(), IdleAction::PollAgain);
        while backoff.idle() == IdleAction::PollAgain {}
        assert_eq!(backoff.idle(), IdleAction::Sleep);
        (backoff.asleep_since, backoff.contended_until) = (None, None);
        backoff.reset();
        assert_eq!(backoff.idle(), IdleAction::PollAgain);
    }

    #[test]
    fn after_a_long_yield_it_sleeps_at_once_for_a_while() {
        let mut backoff = Backoff::new(Idle::default());
        backoff.short_sleeps = BURST_SLEEPS;
        let start = Instant::now();
        backoff.record_yield(start, LONG_YIELD / 2);
        assert!(backoff.may_yield(start + LONG_YIELD));
        backoff.record_yield(start, LONG_YIELD);
        assert!(!backoff.may_yield(start + LONG_YIELD * PAUSE_PER_YIELD));
        assert!(backoff.may_yield(start + LONG_YIELD * (PAUSE_PER_YIELD + 1)));
        let suspended = Duration::from_secs(3600);
        backoff.record_yield(start, suspended);
        assert_eq!(backoff.idle(), IdleAction::Sleep);
        assert!(backoff.may_yield(start + suspended + LONGEST_PAUSE));
    }
}
