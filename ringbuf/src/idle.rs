//! The idle rule: a thread polls while it expects a step of a command, and sleeps otherwise.
//!
//! Waking a sleeping core takes tens of microseconds, and a command passes about ten hand-overs.
//! So after a step, a thread yields and looks for the next one, for [`WINDOW`] at most. Only a step
//! renews that time. Three things keep it from polling in vain:
//!
//! - Its owner reports only the steps of requests that are usually quick (`turnaround.rs`).
//! - After the last step, it polls only if further requests have lately followed at once.
//! - No thread polls while a CPU quota throttles the process (`quota.rs`).

use std::ffi::OsStr;
use std::time::{Duration, Instant};
use std::{hint, thread};

use crate::quota;
use crate::turnaround::{Credit, LONE_WINDOW, WINDOW};

/// The wait strategy: what a thread does while it has no work.
///
/// It applies to the stages in every layout, to a driver, to the waits for a request or a
/// completion queue, to the port for clients, and to a client. An async task polls only for a lone
/// stale read of a shared session; otherwise its executor decides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "wait_strategy")]
pub enum IdleStrategy {
    /// Polls while it expects a step of a command, for 2 ms at most, and sleeps otherwise. It does
    /// not poll for a slow disk or a far link, or while a CPU quota throttles the process. With the
    /// environment variable `RINGRAFT_IDLE=park` it is [`Park`](Self::Park).
    #[default]
    Auto,
    /// Sleeps at once, until it is woken. That takes the least CPU time.
    Park,
    /// Never sleeps, and yields to other threads between polls.
    Yield,
    /// Busy-spins: only for threads with a core of their own.
    #[doc(alias("busy_spin", "busy_poll"))]
    Spin,
}

impl IdleStrategy {
    /// Applies `RINGRAFT_IDLE` to [`Auto`](Self::Auto).
    ///
    /// # Errors
    /// The text says what is wrong with the variable's value.
    #[doc(hidden)]
    pub fn or_from_env(self) -> Result<Self, String> {
        match self {
            Self::Auto => Self::from_name(&std::env::var_os("RINGRAFT_IDLE").unwrap_or_default()),
            explicit => Ok(explicit),
        }
    }

    fn from_name(name: &OsStr) -> Result<Self, String> {
        match name.to_str() {
            Some("" | "auto") => Ok(Self::Auto),
            Some("park") => Ok(Self::Park),
            _ => Err(format!(
                "{name:?} is no idle strategy for a whole process; set this environment variable to auto or park, or unset it"
            )),
        }
    }
}

/// What follows a step of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    /// A further step, since a request is in flight.
    Step,
    /// At most another request.
    Request,
}

impl Expect {
    /// The expectation after a step.
    pub fn after_step(is_in_flight: bool) -> Self {
        if is_in_flight {
            Self::Step
        } else {
            Self::Request
        }
    }
}

/// Decides for one thread between polling and sleeping.
#[derive(Debug)]
pub struct Idler {
    strategy: IdleStrategy,
    polls_until: Option<Instant>,
    /// The time of the last step, if it has left nothing in flight.
    ended_at: Option<Instant>,
    /// The last step, and the time until which steps belong to a request that came alone.
    stepped_at: Option<Instant>,
    lone_until: Option<Instant>,
    /// Whether the next request has come within the window after such steps.
    successors: Credit<1>,
    /// The time that the last request has taken to come.
    last_gap: Duration,
}

impl Idler {
    /// The state of a thread that expects nothing yet.
    pub fn new(strategy: IdleStrategy) -> Self {
        quota::prepare();
        Self {
            strategy,
            polls_until: None,
            ended_at: None,
            stepped_at: None,
            lone_until: None,
            successors: Credit::default(),
            last_gap: Duration::MAX,
        }
    }

    /// To be called after a step of a quick request. It replaces the earlier expectation.
    #[inline]
    pub fn expect(&mut self, next: Expect) {
        if self.strategy != IdleStrategy::Park {
            let now = Instant::now();
            self.expect_at(now, next);
            self.polls_until.take_if(|_| quota::is_throttled(now));
        }
    }

    fn expect_at(&mut self, now: Instant, next: Expect) {
        if let Some(ended_at) = self.ended_at.take() {
            self.last_gap = now - ended_at;
            self.successors.record(self.last_gap <= WINDOW);
        }
        self.ended_at = (next == Expect::Request).then_some(now);
        if self
            .stepped_at
            .replace(now)
            .is_some_and(|last| now - last > WINDOW)
        {
            self.lone_until = Some(now + WINDOW);
        }
        let window = if Some(now) < self.lone_until {
            LONE_WINDOW
        } else {
            WINDOW
        };
        let polls = next == Expect::Step || self.successors.is_good();
        self.polls_until = polls.then(|| now + window);
    }

    /// Whether the thread polls for a further request, after a step that has left none in flight.
    /// It is for a thread that saves work if that request comes within `time`. So even a throttled
    /// thread polls for that time, if the last request has come about as soon.
    pub fn polls_for_request(&mut self, time: Duration) -> bool {
        if self.polls_until.is_none() && self.last_gap <= 2 * time {
            self.polls_until = self.ended_at.map(|ended_at| ended_at + time);
        }
        self.polls_until.is_some()
    }

    /// The end of the thread's polling for what it expects; `None` if it is going to sleep.
    pub fn polls_until(&self) -> Option<Instant> {
        self.polls_until
    }

    /// To be called after a look that found no work. Returns true after a yield or a spin: the
    /// thread looks again. Returns false if it is time to sleep.
    #[inline]
    #[must_use]
    pub fn stays_awake(&mut self) -> bool {
        match self.strategy {
            IdleStrategy::Spin => hint::spin_loop(),
            IdleStrategy::Yield => thread::yield_now(),
            IdleStrategy::Auto | IdleStrategy::Park => return self.yields_for_step(),
        }
        true
    }

    /// Like [`stays_awake`](Self::stays_awake), but only while a step is expected, whatever the
    /// strategy says about other times.
    #[must_use]
    pub fn yields_for_step(&mut self) -> bool {
        let Some(until) = self.polls_until else {
            return false;
        };
        let now = Instant::now();
        if now >= until {
            self.polls_until = None;
            return false;
        }
        thread::yield_now();
        if now.elapsed() >= quota::STALL {
            quota::note_stall();
        }
        true
    }

    /// Calls `look` until it finds something, while the thread stays awake and `deadline` has not
    /// passed.
    pub fn poll<T>(
        &mut self,
        deadline: Option<Instant>,
        mut look: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        while deadline.is_none_or(|deadline| Instant::now() < deadline) && self.stays_awake() {
            if let Some(found) = look() {
                return Some(found);
            }
        }
        None
    }

    /// [Polls](Self::poll) for the answer to a quick request that is in flight.
    pub fn poll_for_answer<T>(
        deadline: Option<Instant>,
        look: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let mut idler = Self::new(IdleStrategy::Auto);
        idler.expect(Expect::Step);
        idler.poll(deadline, look)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests of one step each, with these gaps in microseconds. Returns after which of them the
    /// thread polls.
    fn polls_after(gaps_us: impl IntoIterator<Item = u64>) -> Vec<bool> {
        let (mut idler, mut now) = (Idler::new(IdleStrategy::Auto), Instant::now());
        let request = |gap_us| {
            now += Duration::from_micros(gap_us);
            idler.expect_at(now, Expect::Step);
            let window = idler.polls_until.expect("it polls") - now;
            assert!(window == WINDOW || window == LONE_WINDOW, "{window:?}");
            idler.expect_at(now, Expect::Request);
            idler.polls_until.is_some()
        };
        gaps_us.into_iter().map(request).collect()
    }

    #[test]
    fn a_throttled_thread_polls_only_for_a_request_that_follows_at_once() {
        let (mut idler, mut now) = (Idler::new(IdleStrategy::Auto), Instant::now());
        let time = Duration::from_micros(50);
        for (gap, polls) in [(time, false), (time, true), (10 * time, false)] {
            now += gap;
            idler.expect_at(now, Expect::Step);
            idler.expect_at(now, Expect::Request);
            idler.polls_until = None;
            assert_eq!(idler.polls_for_request(time), polls, "{gap:?}");
            assert_eq!(idler.polls_until, polls.then(|| now + time));
        }
    }

    #[test]
    fn spin_and_yield_never_sleep() {
        for strategy in [IdleStrategy::Spin, IdleStrategy::Yield] {
            let mut idler = Idler::new(strategy);
            assert!((0..100).all(|_| idler.stays_awake()), "{strategy:?}");
            assert!(!idler.yields_for_step());
        }
    }

    #[test]
    fn park_sleeps_although_a_step_is_expected() {
        let mut idler = Idler::new(IdleStrategy::Park);
        idler.expect(Expect::Step);
        assert!(!idler.stays_awake());
    }

    #[test]
    fn a_step_that_does_not_come_ends_in_a_sleep() {
        let mut idler = Idler::new(IdleStrategy::Auto);
        assert!(!idler.stays_awake());
        idler.expect(Expect::Step);
        let end = Instant::now() + WINDOW;
        let mut is_over = false;
        while idler.stays_awake() {
            assert!(!is_over, "it polls beyond the window");
            is_over = Instant::now() >= end;
        }
        assert!(
            !idler.stays_awake(),
            "a wake-up without a step renews nothing"
        );
    }

    #[test]
    fn it_polls_for_the_next_request_only_while_requests_follow_each_other() {
        assert!(!polls_after([10_000; 20]).contains(&true));
        assert!(!polls_after([10_000, 20].repeat(10)).contains(&true));
        let polls = polls_after([[20; 20], [10_000; 20]].concat());
        assert!(!polls[2..21].contains(&false), "{polls:?}");
        assert!(!polls[28..].contains(&true), "{polls:?}");
    }

    #[test]
    fn a_request_after_a_gap_gets_the_short_window() {
        let (mut idler, mut now) = (Idler::new(IdleStrategy::Auto), Instant::now());
        let windows = [0, 10_000, 900, 900, 900].map(|gap_us| {
            now += Duration::from_micros(gap_us);
            idler.expect_at(now, Expect::Step);
            idler.polls_until.expect("it polls") - now
        });
        assert_eq!(
            windows,
            [WINDOW, LONE_WINDOW, LONE_WINDOW, LONE_WINDOW, WINDOW]
        );
    }

    #[test]
    fn an_unknown_name_is_refused() {
        let named = |name: &str| IdleStrategy::from_name(name.as_ref());
        assert_eq!(named(""), Ok(IdleStrategy::Auto));
        assert_eq!(named("park"), Ok(IdleStrategy::Park));
        assert!(named("off").is_err_and(|problem| problem.contains("auto or park")));
    }
}
