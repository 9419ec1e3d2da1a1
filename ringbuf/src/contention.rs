//! The guard that stops all polling while the process is short of CPU time.
//!
//! A thread that yields to a busy one gets the core back after that one's time slice, also if its
//! own work has arrived meanwhile; a sleeping thread is woken at once. Under a CPU quota, polling
//! uses up the quota, and the process stalls. Both show as long yields. Both are properties of the
//! process, so its hosts and clients share one guard.

use std::cell::Cell;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// A yield of this length has cost more than a sleep would.
const LONG_YIELD_US: u64 = 500;
/// A thread may lose one part in so many of its time to long yields.
const TIME_PER_LOSS: u64 = 32;
/// It may lose so much at once: more than a neighbour's time slice, and less than the stall of a
/// quota. Two such stalls a second are within the allowance, but decide the 99th percentile.
const MAX_LOSS_US: u64 = 8_000;
/// The first pause, which is all that a neighbour's short burst costs. Each further attempt may
/// meet a stall, so the pause doubles while they fail.
const MIN_PAUSE_US: u64 = 250_000;
const MAX_PAUSE_US: u64 = 64_000_000;
/// An attempt has failed if the loss returns within this time.
const ATTEMPT_US: u64 = 1_000_000;

/// The time in which no thread polls. Threads that race may lose a doubling.
#[cfg_attr(test, derive(Default))]
struct Pause {
    until_us: AtomicU64,
    length_us: AtomicU64,
}

/// The time that one thread has lost beyond its allowance.
#[derive(Clone, Copy, Default)]
struct Loss {
    lost_us: u64,
    at_us: u64,
}

static PAUSE: Pause = Pause {
    until_us: AtomicU64::new(0),
    length_us: AtomicU64::new(0),
};

fn micros(time: Instant) -> u64 {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    time.saturating_duration_since(*EPOCH).as_micros() as u64
}

pub(crate) fn is_paused(now: Instant) -> bool {
    PAUSE.lasts(micros(now))
}

/// Yields, unless polling is paused. Returns whether it did.
pub(crate) fn try_yield(now: Instant) -> bool {
    thread_local!(static LOSS: Cell<Loss> = Cell::default());
    if is_paused(now) {
        return false;
    }
    std::thread::yield_now();
    let took_us = now.elapsed().as_micros() as u64;
    if took_us >= LONG_YIELD_US {
        LOSS.set(PAUSE.count(LOSS.get(), micros(now) + took_us, took_us));
    }
    true
}

impl Pause {
    fn lasts(&self, now_us: u64) -> bool {
        now_us < self.until_us.load(Ordering::Relaxed)
    }

    /// Adds a long yield to a thread's loss, and begins a pause if that is too much.
    #[cold]
    fn count(&self, loss: Loss, now_us: u64, took_us: u64) -> Loss {
        let allowed_us = now_us.saturating_sub(loss.at_us) / TIME_PER_LOSS;
        let lost_us = loss.lost_us.saturating_sub(allowed_us) + took_us;
        let until_us = self.until_us.load(Ordering::Relaxed);
        if lost_us > MAX_LOSS_US && until_us <= now_us {
            let length_us = if now_us < until_us + ATTEMPT_US {
                2 * self.length_us.load(Ordering::Relaxed)
            } else {
                0
            };
            let length_us = length_us.clamp(MIN_PAUSE_US, MAX_PAUSE_US);
            self.length_us.store(length_us, Ordering::Relaxed);
            self.until_us.store(now_us + length_us, Ordering::Relaxed);
        }
        // A pause clears the account, so that one long stall causes no second pause.
        let lost_us = if self.lasts(now_us) { 0 } else { lost_us };
        let at_us = now_us;
        Loss { lost_us, at_us }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    /// The milliseconds at which a thread polls within `seconds`, if `stall_us` gives the length of
    /// its yield at each time.
    fn polls(seconds: u64, stall_us: impl Fn(u64) -> u64) -> Vec<u64> {
        let (pause, mut loss) = (Pause::default(), Loss::default());
        let (mut now_us, mut polls) = (0, Vec::new());
        while now_us < seconds * SECOND_US {
            if !pause.lasts(now_us) {
                polls.push(now_us / 1000);
                let took_us = stall_us(now_us);
                now_us += took_us;
                if took_us > 0 {
                    loss = pause.count(loss, now_us, took_us);
                }
            }
            now_us += 1000;
        }
        polls
    }

    #[test]
    fn rare_stalls_do_not_stop_the_polling() {
        let polls = polls(10, |now_us| 2000 * u64::from(now_us % 100_000 == 0));
        assert_eq!(polls.len(), 9800);
    }

    #[test]
    fn beside_a_busy_neighbour_it_stops_and_afterwards_it_recovers() {
        let polls = polls(400, |now_us| 3000 * u64::from(now_us < 300 * SECOND_US));
        let in_vain = polls.iter().filter(|ms| **ms < 300_000).count();
        assert!(in_vain < 120, "{in_vain} long yields in five minutes");
        assert_eq!(polls.iter().filter(|ms| **ms >= 365_000).count(), 35_000);
    }

    #[test]
    fn under_a_quota_that_takes_only_three_percent_it_stops() {
        let polls = polls(300, |now_us| 12_000 * u64::from(now_us % 400_000 == 0));
        assert!(polls.len() < 6000, "{} ms in five minutes", polls.len());
    }

    #[test]
    fn one_long_stop_of_the_process_costs_one_short_pause() {
        let polls = polls(110, |now_us| 100 * SECOND_US * u64::from(now_us == 0));
        assert_eq!((polls[1], polls.len()), (100_250, 9751));
    }
}
