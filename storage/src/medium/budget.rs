//! The budget of a host for bulk I/O: reads and writes for which no command waits.
//!
//! A flush waits for the requests before it at the disk. So while logs flush, a bulk job works in
//! short pieces, and all jobs together take a third of the disk's time.
//!
//! Each job has a *headroom*: the bytes by which the host's logs may grow until the job runs at
//! full speed. Its pauses shrink as the logs use that up. So pauses add less than the headroom to a
//! log that waits for the job, whatever the speed of the disk and the number of jobs.
//!
//! Invariants:
//! - A job waits only for a time, never for another job or a flush.
//! - A medium without threads has no budget, so no clock decides the order of its operations.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The bytes of one request beside flushes. A disk takes about as long for them as for a flush.
pub const PIECE_BYTES: usize = 256 << 10;

/// A pause is so many times as long as the piece before it took.
const PAUSE_FACTOR: u64 = 2;
/// A piece counts with at most this time. A longer one has met a stall, which needs no pause.
const MAX_PIECE_US: u64 = 10_000;
/// The logs count as idle this long after the start of their last flush.
const IDLE_AFTER_US: u64 = 250_000;
/// A suspension of the pauses lasts this long, unless it is renewed.
const SUSPENSION_US: u64 = 1_000_000;
/// A job that sleeps checks at this interval whether it has become urgent.
const URGENCY_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// The state that the logs and the bulk jobs of a host share. Times count from `epoch`.
#[derive(Debug)]
pub struct Budget {
    epoch: Instant,
    /// The bytes that all logs have appended.
    appended: AtomicU64,
    /// The time from which the logs count as idle.
    idle_us: AtomicU64,
    /// No job pauses before this time.
    suspended_until_us: AtomicU64,
    /// The end of the last pause that a job has booked.
    booked_us: AtomicU64,
}

/// One job's use of the budget. The default never pauses.
#[derive(Debug, Default)]
pub struct Throttle {
    budget: Option<Arc<Budget>>,
    headroom: AtomicU64,
    /// [`Budget::appended`] when the job began.
    appended_before: u64,
    /// The duration of the last piece until its pause is booked, and the end of that piece.
    took_us: AtomicU64,
    ended_us: AtomicU64,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            epoch: Instant::now(),
            appended: AtomicU64::new(0),
            idle_us: AtomicU64::new(0),
            suspended_until_us: AtomicU64::new(0),
            booked_us: AtomicU64::new(0),
        }
    }
}

impl Budget {
    pub(crate) fn note_append(&self, bytes: u64) {
        self.appended.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn note_flush(&self, now: Instant) {
        self.idle_us.store(self.us_at(now) + IDLE_AFTER_US, Relaxed);
    }

    fn has_pauses_at(&self, now_us: u64) -> bool {
        (self.suspended_until_us.load(Relaxed)..self.idle_us.load(Relaxed)).contains(&now_us)
    }

    fn us_at(&self, time: Instant) -> u64 {
        (time - self.epoch).as_micros() as u64
    }
}

impl Throttle {
    pub(crate) fn new(budget: Option<&Arc<Budget>>, headroom: u64) -> Self {
        Self {
            appended_before: budget.map_or(0, |budget| budget.appended.load(Relaxed)),
            budget: budget.cloned(),
            headroom: headroom.into(),
            ..Self::default()
        }
    }

    /// Lowers the headroom to `bytes`. With 0 the job runs at full speed from now on.
    pub fn limit_headroom(&self, bytes: u64) {
        self.headroom.fetch_min(bytes, Relaxed);
    }

    /// Lets all jobs of the host run at full speed for a while, because commands wait for one.
    pub fn suspend_all_pauses(&self) {
        if let Some(budget) = &self.budget {
            let until_us = self.now_us() + SUSPENSION_US;
            budget.suspended_until_us.store(until_us, Relaxed);
        }
    }

    /// Whether the job has to work in short pieces now.
    pub fn gives_way(&self) -> bool {
        self.slack(self.now_us()) > 0.0
    }

    /// Runs one piece of the job. It counts as having taken at least `min_us`.
    pub fn piece<T>(&self, min_us: u64, request: impl FnOnce() -> T) -> T {
        let begin_us = self.now_us();
        let outcome = request();
        self.note_piece(begin_us, self.now_us().max(begin_us + min_us));
        outcome
    }

    /// Books the pause after the last piece, and returns the rest of it. For a thread that has
    /// other work meanwhile.
    pub fn book_pause_us(&self) -> u64 {
        self.book_at(self.now_us())
    }

    /// Books the pause after the last piece, and sleeps until it ends or the job `is_urgent`.
    pub(crate) fn wait(&self, is_urgent: impl Fn() -> bool) {
        let pauses = || self.gives_way() && !is_urgent();
        if !pauses() {
            return;
        }
        let end = Instant::now() + Duration::from_micros(self.book_pause_us());
        while let Some(left) = end.checked_duration_since(Instant::now())
            && pauses()
        {
            std::thread::sleep(left.min(URGENCY_CHECK_INTERVAL));
        }
    }

    /// Runs one piece after the pause for the one before. So a job of one piece never waits.
    pub(crate) fn in_turn<T>(&self, request: impl FnOnce() -> T) -> T {
        self.wait(|| false);
        self.piece(0, request)
    }

    fn now_us(&self) -> u64 {
        let budget = self.budget.as_ref();
        budget.map_or(0, |budget| budget.us_at(Instant::now()))
    }

    fn note_piece(&self, begin_us: u64, end_us: u64) {
        self.took_us
            .store(MAX_PIECE_US.min(end_us - begin_us), Relaxed);
        self.ended_us.store(end_us, Relaxed);
    }

    /// The part of a full pause that the job makes: from 1 down to 0.
    fn slack(&self, now_us: u64) -> f64 {
        let budget = self.budget.as_ref();
        let Some(budget) = budget.filter(|budget| budget.has_pauses_at(now_us)) else {
            return 0.0;
        };
        let headroom = self.headroom.load(Relaxed);
        let grown = budget.appended.load(Relaxed) - self.appended_before;
        headroom.saturating_sub(grown) as f64 / headroom.max(1) as f64
    }

    /// Queues the last piece and its pause behind those of the other jobs.
    fn book_at(&self, now_us: u64) -> u64 {
        let cost_us = (self.took_us.swap(0, Relaxed) as f64 * self.slack(now_us)) as u64;
        let Some(budget) = self.budget.as_ref().filter(|_| cost_us > 0) else {
            return 0;
        };
        let ended_us = self.ended_us.load(Relaxed);
        let after = |booked_us: u64| ended_us.max(booked_us + cost_us) + PAUSE_FACTOR * cost_us;
        let book = |booked_us| Some(after(booked_us));
        let (Ok(before) | Err(before)) = budget.booked_us.fetch_update(Relaxed, Relaxed, book);
        after(before).saturating_sub(now_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECES: u64 = 1000;

    /// Runs jobs of [`PIECES`] on a disk that serves one request at a time, beside a log that grows
    /// by one byte in a microsecond until `log_ends_us`. Returns the end of the last job.
    fn end_us(jobs: usize, piece_us: u64, headroom: u64, log_ends_us: u64) -> u64 {
        let budget = Arc::new(Budget::default());
        let new = |_| (0, PIECES, Throttle::new(Some(&budget), headroom));
        let (mut jobs, mut now_us) = (Vec::from_iter((0..jobs).map(new)), 0);
        while let Some((due_us, left, throttle)) =
            jobs.iter_mut().filter(|it| it.1 > 0).min_by_key(|it| it.0)
        {
            now_us = now_us.max(*due_us) + piece_us;
            if now_us < log_ends_us {
                budget.note_append(now_us - budget.appended.load(Relaxed));
                budget.note_flush(budget.epoch + Duration::from_micros(now_us));
            }
            throttle.note_piece(now_us - piece_us, now_us);
            *due_us = now_us + throttle.book_at(now_us);
            *left -= 1;
        }
        now_us
    }

    #[test]
    fn all_jobs_together_take_a_third_of_the_disk() {
        for jobs in [1, 2, 64] {
            let busy_us = jobs as u64 * PIECES * 500;
            let percent = 100 * busy_us / end_us(jobs, 500, u64::MAX, u64::MAX);
            assert_eq!(percent, 33, "{jobs} jobs");
        }
    }

    #[test]
    fn a_job_beside_idle_or_hung_logs_runs_at_full_speed() {
        assert_eq!(end_us(1, 500, u64::MAX, 0), PIECES * 500);
        assert!(end_us(1, 500, u64::MAX, 1000) < PIECES * 500 + IDLE_AFTER_US);
    }

    #[test]
    fn pauses_add_less_than_the_headroom_to_the_log() {
        for (jobs, piece_us) in [(1, 500), (1, 8000), (1, 200_000), (64, 500), (16, 8000)] {
            let headroom = 1 << 20;
            let added =
                end_us(jobs, piece_us, headroom, u64::MAX) - jobs as u64 * PIECES * piece_us;
            assert!(added < headroom, "{jobs} jobs, {piece_us} µs: {added}");
        }
    }

    #[test]
    fn a_job_for_which_commands_wait_suspends_the_pauses_of_all() {
        let budget = Arc::new(Budget::default());
        budget.note_flush(budget.epoch + Duration::from_secs(3600));
        let [urgent, other] = [(); 2].map(|()| Throttle::new(Some(&budget), u64::MAX));
        let before_us = other.now_us();
        assert_eq!(other.slack(before_us), 1.0);
        urgent.suspend_all_pauses();
        assert_eq!(other.slack(before_us), 0.0);
        assert_eq!(other.slack(other.now_us() + SUSPENSION_US), 1.0);
    }

    #[test]
    fn a_stalled_request_earns_no_long_pause() {
        let stalls_us = PIECES * 5_000_000;
        assert!(end_us(1, 5_000_000, u64::MAX, u64::MAX) < stalls_us / 100 * 101);
    }
}
