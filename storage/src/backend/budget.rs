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
//! - No more than one pause is booked for each job that exists.
//! - A storage backend without threads has a budget only in simulated time, so no real clock
//!   decides the order of its operations.
//!
//! # The headroom of each job
//!
//! | job | headroom |
//! |---|---|
//! | each pass over a snapshot: write, verify, send, receive, restore, scrub, back up, free (1 MiB at a time) | a quarter of the group's interval between snapshots, or of `catch_up_bytes` if that is less |
//! | a follower's catch-up | the same, and at most a quarter of what the follower lacks |
//! | the journal's write-back, a batch of files at a time | an eighth of a file of the journal |
//! | zeros, a scrub of the log | unlimited: zeros end when the log needs the file, and no log waits for a scrub |
//!
//! A start, a snapshot that is short of space, the check of a partly received snapshot, and the
//! reuse or removal of a segment are not throttled. No job pauses while a follower is catching up
//! and its leader has committed nothing for half an election timeout, because the quorum may need
//! that follower. A job that waits for a thread also waits for the pauses of earlier jobs: a host
//! has 16 threads for snapshots, and one for transfers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::backend::simulated_time::SimulatedTime;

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
/// A job that pauses asks at this interval whether it may go on.
const ASK_AGAIN_US: u64 = 2_000;

/// The state that the logs and the bulk jobs of a host share. Times count from `epoch`.
#[derive(Debug)]
pub struct Budget {
    epoch: Instant,
    /// Replaces the real clock.
    simulated: Option<Arc<dyn SimulatedTime>>,
    /// The bytes that all logs have appended.
    appended: AtomicU64,
    /// The time from which the logs count as idle.
    idle_us: AtomicU64,
    /// No job pauses before this time.
    suspended_until_us: AtomicU64,
    /// The end of the last pause that a job has booked.
    booked_us: AtomicU64,
    /// The throttles that exist.
    job_count: AtomicU64,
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
    /// The end of the pause that is booked.
    due_us: AtomicU64,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            epoch: Instant::now(),
            simulated: None,
            appended: AtomicU64::new(0),
            idle_us: AtomicU64::new(0),
            suspended_until_us: AtomicU64::new(0),
            booked_us: AtomicU64::new(0),
            job_count: AtomicU64::new(0),
        }
    }
}

impl Budget {
    pub(crate) fn simulated(time: Arc<dyn SimulatedTime>) -> Self {
        Self {
            simulated: Some(time),
            ..Self::default()
        }
    }

    pub(crate) fn note_append(&self, bytes: u64) {
        self.appended.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn note_flush(&self, now: Instant) {
        self.idle_us.store(self.us_at(now) + IDLE_AFTER_US, Relaxed);
    }

    pub(crate) fn suspend_all_pauses(&self) {
        let until_us = self.us_at(Instant::now()) + SUSPENSION_US;
        self.suspended_until_us.store(until_us, Relaxed);
    }

    fn has_pauses_at(&self, now_us: u64) -> bool {
        (self.suspended_until_us.load(Relaxed)..self.idle_us.load(Relaxed)).contains(&now_us)
    }

    fn us_at(&self, time: Instant) -> u64 {
        match &self.simulated {
            Some(simulated) => simulated.now_us(),
            None => (time - self.epoch).as_micros() as u64,
        }
    }

    fn sleep(&self, time_us: u64) {
        match &self.simulated {
            Some(simulated) => simulated.sleep(time_us),
            None => std::thread::sleep(Duration::from_micros(time_us)),
        }
    }
}

impl Throttle {
    pub(crate) fn new(budget: Option<&Arc<Budget>>, headroom: u64) -> Self {
        if let Some(budget) = budget {
            budget.job_count.fetch_add(1, Relaxed);
        }
        Self {
            appended_before: budget.map_or(0, |budget| budget.appended.load(Relaxed)),
            budget: budget.cloned(),
            headroom: headroom.into(),
            took_us: AtomicU64::new(0),
            ended_us: AtomicU64::new(0),
            due_us: AtomicU64::new(0),
        }
    }

    /// Lowers the headroom to `bytes`. With 0 the job runs at full speed from now on.
    pub fn limit_headroom(&self, bytes: u64) {
        self.headroom.fetch_min(bytes, Relaxed);
    }

    /// Whether the job has to work in short pieces now.
    pub fn yields(&self) -> bool {
        self.slack(self.now_us()) > 0.0
    }

    /// Runs one piece of the job. It counts as having taken at least `min_us`.
    pub fn piece<T>(&self, min_us: u64, request: impl FnOnce() -> T) -> T {
        let begin_us = self.now_us();
        let outcome = request();
        self.note_piece(begin_us, self.now_us().max(begin_us + min_us));
        outcome
    }

    /// Asks whether the next piece may begin. Returns 0, or the microseconds after which to ask
    /// again: a pause can end early. The first call after a piece books its pause.
    pub fn pause_us(&self) -> u64 {
        let now_us = self.now_us();
        self.due_us
            .fetch_max(now_us + self.book_at(now_us), Relaxed);
        if self.slack(now_us) > 0.0 {
            ASK_AGAIN_US.min(self.due_us.load(Relaxed) - now_us)
        } else {
            0
        }
    }

    /// Sleeps until the next piece may begin, or the job `is_urgent`.
    pub(crate) fn wait(&self, is_urgent: impl Fn() -> bool) {
        while let Some(budget) = &self.budget
            && !is_urgent()
            && let pause_us @ 1.. = self.pause_us()
        {
            budget.sleep(pause_us);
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
        // Jobs that have ended may have booked pauses without making them.
        let others = budget.job_count.load(Relaxed).saturating_sub(1);
        let latest_us = ended_us + others * (1 + PAUSE_FACTOR) * MAX_PIECE_US;
        let after = |booked_us: u64| {
            (booked_us + cost_us).clamp(ended_us, latest_us) + PAUSE_FACTOR * cost_us
        };
        let book = |booked_us| Some(after(booked_us));
        let (Ok(before) | Err(before)) = budget.booked_us.try_update(Relaxed, Relaxed, book);
        after(before).saturating_sub(now_us)
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        if let Some(budget) = &self.budget {
            budget.job_count.fetch_sub(1, Relaxed);
        }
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
        let other = Throttle::new(Some(&budget), u64::MAX);
        let before_us = other.now_us();
        assert_eq!(other.slack(before_us), 1.0);
        budget.suspend_all_pauses();
        assert_eq!(other.slack(before_us), 0.0);
        assert_eq!(other.slack(other.now_us() + SUSPENSION_US), 1.0);
    }

    #[test]
    fn jobs_that_end_without_their_pause_leave_no_debt() {
        let budget = Arc::new(Budget::default());
        budget.note_flush(budget.epoch + Duration::from_secs(3600));
        for now_us in (1..1000).map(|piece| piece * MAX_PIECE_US) {
            let job = Throttle::new(Some(&budget), u64::MAX);
            job.note_piece(now_us - MAX_PIECE_US, now_us);
            assert_eq!(job.book_at(now_us), PAUSE_FACTOR * MAX_PIECE_US);
        }
    }

    #[test]
    fn a_booked_pause_ends_with_the_headroom() {
        let budget = Arc::new(Budget::default());
        budget.note_flush(budget.epoch + Duration::from_secs(3600));
        let job = Throttle::new(Some(&budget), 100);
        job.note_piece(0, 3_000_000_000);
        assert_eq!([job.pause_us(), job.pause_us()], [ASK_AGAIN_US; 2]);
        budget.note_append(100);
        assert_eq!(job.pause_us(), 0);
    }

    #[test]
    fn a_stalled_request_earns_no_long_pause() {
        let stalls_us = PIECES * 5_000_000;
        assert!(end_us(1, 5_000_000, u64::MAX, u64::MAX) < stalls_us / 100 * 101);
    }
}
