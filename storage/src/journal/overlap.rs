//! Decides whether batches overlap. That gains on a disk that serves many requests at once, and
//! loses on one that queues them, as under a quota.
//!
//! The rule is an account. A batch that begins beside others earns the wait that it was spared,
//! and pays the time that it took beyond a lone batch. Batches overlap while there is no debt. Lone
//! batches repay a debt slowly, so new attempts cost at most 1/256 of the time.
//!
//! Records do not wait for the flush of an idle log's tail marker: their own flush runs beside it.
//! The exception is a journal whose batches do not overlap, where the records wait for one batch.

use std::time::Duration;

use crate::flush_time::FlushTime;

/// The most batches in flight.
pub(super) const MAX_BATCHES: usize = 8;

/// The duration of a lone batch, in the unit of the account. A lone batch repays one unit.
const LONE: i64 = 256;
/// Without overlap a flush waits for half a batch on average, and with it for an eighth.
const SPARED: i64 = LONE / 2 - LONE / 8;
/// The credit outlasts a stall of all slots for the time of 32 batches.
const MAX_CREDIT: i64 = 32 * MAX_BATCHES as i64 * LONE;
const MAX_DEBT: i64 = 32 * LONE;
/// Enough for a short attempt. The estimate follows a much slower disk in many steps, and each
/// step begins one.
const RETRY_CREDIT: i64 = MAX_DEBT + MAX_BATCHES as i64 * LONE;
/// So many slow lone batches in a row show a slower disk. A burst of other requests, such as one
/// for each of several logs, slows fewer.
const SLOWER_BATCHES: u8 = 32;
/// Batches that are closer cost more CPU time than they save.
const MIN_SPACING: Duration = Duration::from_micros(200);

#[derive(Debug)]
pub(super) struct Overlap {
    balance: i64,
    /// The time of a lone batch.
    lone: FlushTime,
    /// That estimate when the last overlapping batch was compared with it.
    compared_us: i64,
    /// The lone batches in a row that have taken much longer than that.
    slow_batches: u8,
}

impl Default for Overlap {
    fn default() -> Self {
        Self {
            balance: MAX_CREDIT,
            lone: FlushTime::default(),
            compared_us: 0,
            slow_batches: 0,
        }
    }
}

impl Overlap {
    pub(super) fn gains(&self) -> bool {
        self.balance >= 0
    }

    /// The least time between the starts of overlapping batches. Otherwise many logs would fill all
    /// slots at once, and then wait for a whole batch.
    pub(super) fn spacing(&self) -> Duration {
        MIN_SPACING.max(Duration::from_micros(self.lone.us().into()) / MAX_BATCHES as u32)
    }

    /// Counts a batch that has ended.
    pub(super) fn count(&mut self, took: Duration, is_lone: bool) {
        let took_us = took.as_micros().clamp(1, u32::MAX.into()) as i64;
        if self.lone.us() == 0 {
            self.lone.count(took_us as u64);
        } else if is_lone {
            self.lone.count(took_us as u64);
            let is_slow = took_us > self.compared_us + self.compared_us / 4;
            self.slow_batches = if is_slow { self.slow_batches + 1 } else { 0 };
            // If the disk itself has become slower, overlap was not to blame.
            let is_slower = self.slow_batches == SLOWER_BATCHES;
            self.slow_batches %= SLOWER_BATCHES;
            self.balance += if is_slower { RETRY_CREDIT } else { 1 };
        } else {
            self.compared_us = self.lone.us().into();
            self.balance += SPARED + LONE - LONE * took_us / self.compared_us;
        }
        self.balance = self.balance.clamp(-MAX_DEBT, MAX_CREDIT);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const SECOND_US: u64 = 1_000_000;

    /// Offers a batch every 400 us for a minute. `disk` gets the start of a request, and returns
    /// its end. Returns the percentage of the time in which batches may overlap.
    fn percent_on(mut disk: impl FnMut(u64) -> u64) -> u64 {
        let (mut overlap, mut flights, mut on_us) = (Overlap::default(), VecDeque::new(), 0);
        for now_us in (0..60 * SECOND_US).step_by(400) {
            while let Some(&(began_us, end_us, is_lone)) = flights.front()
                && end_us <= now_us
            {
                overlap.count(Duration::from_micros(end_us - began_us), is_lone);
                flights.pop_front();
            }
            if flights.is_empty() || overlap.gains() && flights.len() < MAX_BATCHES {
                flights.push_back((now_us, disk(now_us), flights.is_empty()));
            }
            on_us += 400 * u64::from(overlap.gains());
        }
        100 * on_us / (60 * SECOND_US)
    }

    #[test]
    fn batches_overlap_in_spite_of_stalls_and_of_a_changing_latency() {
        let stalls = |at_us: u64| at_us.max(at_us / SECOND_US * SECOND_US + 30_000) + 2000;
        assert_eq!(percent_on(stalls), 100);
        let changes = |at_us| at_us + [500, 2000][(at_us / (10 * SECOND_US) % 2) as usize];
        assert!(percent_on(changes) >= 99);
    }

    #[test]
    fn batches_do_not_overlap_while_a_quota_spaces_the_requests() {
        for (seconds, percent) in [(60, 0..=0), (30, 45..=50)] {
            let mut next_us = 0;
            let found = percent_on(|at_us| {
                let is_limited = at_us < seconds * SECOND_US;
                next_us = at_us.max(next_us * u64::from(is_limited)) + 1000;
                next_us
            });
            assert!(percent.contains(&found), "{found} % after {seconds} s");
        }
    }

    #[test]
    fn bursts_of_other_requests_do_not_pass_for_a_slower_disk() {
        let mut next_us = 0;
        let found = percent_on(|at_us| {
            let is_in_burst = at_us % 250_000 < 80_000;
            next_us = at_us.max(next_us) + if is_in_burst { 8000 } else { 2000 };
            next_us
        });
        assert_eq!(found, 0);
    }

    #[test]
    fn batches_do_not_overlap_under_a_quota_for_each_period() {
        let (mut period, mut requests) = (0, 0);
        let found = percent_on(|at_us| {
            if at_us / 100_000 > period || requests == 100 {
                period += 1;
                requests = 0;
            }
            requests += 1;
            at_us.max(period * 100_000) + 1000
        });
        assert!(found <= 2, "{found} %");
    }
}
