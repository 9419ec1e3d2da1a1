//! Tells whether requests end soon enough to poll for their steps. One measure covers a slow disk,
//! a far link and a long queue.

use std::time::Duration;

const WINDOW_US: u64 = 2_000;
/// The longest poll for one step, and the longest time of a quick request. It covers a commit on a
/// cloud volume. Beside a longer wait, a wake-up costs only a few percent.
pub(crate) const WINDOW: Duration = Duration::from_micros(WINDOW_US);
const LONE_US: u64 = 500;
/// The window for a request that follows no other within [`WINDOW`]. At a hundred requests a
/// second, a longer poll would take a tenth of a core for each thread.
pub(crate) const LONE_WINDOW: Duration = Duration::from_micros(LONE_US);
/// While a request is this late, none is quick: a disk hangs, or the quorum is lost.
const OVERDUE_US: u64 = 3 * WINDOW_US;
/// The credit holds the gain of so many hits.
const MAX_HITS: u8 = 8;

/// The recent outcomes of a prediction. A hit adds `GAIN` and a miss costs 1, so the credit stays
/// good while more than one of `GAIN + 1` outcomes is a hit. One hit alone does not make it good.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Credit<const GAIN: u8>(u8);

impl<const GAIN: u8> Credit<GAIN> {
    pub(crate) fn record(&mut self, is_hit: bool) {
        self.0 = if is_hit {
            (self.0 + GAIN).min(MAX_HITS * GAIN)
        } else {
            self.0.saturating_sub(1)
        };
    }

    pub(crate) fn is_good(self) -> bool {
        self.0 > GAIN
    }
}

/// Times one request at a time, of a series whose requests end in their order.
#[derive(Debug, Default)]
pub struct Turnaround {
    begun: u64,
    ended: u64,
    /// The number of the request that is timed, or 0, and the last time at which it ends quickly.
    timed: u64,
    quick_until_us: u64,
    last_step_us: u64,
    /// A quarter of quick requests suffices, because sleeping lengthens them all.
    credit: Credit<3>,
    is_overdue: bool,
}

impl Turnaround {
    /// Takes the numbers of requests that have begun and ended so far. Returns whether that is a
    /// step of quick requests.
    #[inline]
    pub fn step(&mut self, now_us: u64, begun: u64, ended: u64) -> bool {
        if (begun, ended) == (self.begun, self.ended) {
            return false;
        }
        if begun < self.timed {
            self.timed = 0; // It was withdrawn.
        }
        self.end_timed(now_us, ended);
        if self.timed == 0 && begun > self.begun {
            let is_lone = now_us > self.last_step_us + WINDOW_US;
            self.timed = begun;
            self.quick_until_us = now_us + if is_lone { LONE_US } else { WINDOW_US };
            self.end_timed(now_us, ended);
        }
        (self.begun, self.ended, self.last_step_us) = (begun, ended, now_us);
        self.is_overdue = self.timed != 0 && now_us > self.quick_until_us + OVERDUE_US;
        self.is_quick()
    }

    fn end_timed(&mut self, now_us: u64, ended: u64) {
        if (1..=ended).contains(&self.timed) {
            self.timed = 0;
            self.credit.record(now_us <= self.quick_until_us);
        }
    }

    /// Whether requests are worth polling for.
    pub fn is_quick(&self) -> bool {
        self.credit.is_good() && !self.is_overdue
    }

    /// Whether a quick request is in flight.
    pub fn expects_step(&self) -> bool {
        self.is_quick() && self.begun > self.ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Begins a request every 400 µs, which ends after its time. Returns the decision at each step.
    fn decisions(times_us: &[u64]) -> Vec<bool> {
        let (mut turnaround, mut ended) = (Turnaround::default(), 0);
        let end_us = |request: usize| 400 * request as u64 + times_us[request];
        let step = |request: usize| {
            let now_us = 400 * request as u64;
            while ended < request && end_us(ended) <= now_us {
                ended += 1;
            }
            turnaround.step(now_us, request as u64 + 1, ended as u64)
        };
        (0..times_us.len()).map(step).collect()
    }

    #[test]
    fn slow_requests_are_not_polled_for_however_close_their_steps_are() {
        assert!(!decisions(&[2800; 500]).contains(&true));
        assert!(!decisions(&[50_000; 2000]).contains(&true));
    }

    #[test]
    fn the_decision_follows_the_disk_in_both_directions() {
        let decisions = decisions(&[[1200; 300], [3600; 300], [1200; 300]].concat());
        assert!(!decisions[10..400].contains(&false));
        assert!(!decisions[550..600].contains(&true));
        assert!(!decisions[630..].contains(&false));
    }

    #[test]
    fn rare_requests_are_polled_for_only_on_a_fast_disk() {
        let is_quick = |gap_us: u64, time_us| {
            let mut turnaround = Turnaround::default();
            for request in 1..20 {
                turnaround.step(request * gap_us, request, request - 1);
                turnaround.step(request * gap_us + time_us, request, request);
            }
            turnaround.is_quick()
        };
        assert!(is_quick(10_000, 400) && is_quick(1_000, 900));
        assert!(!is_quick(10_000, 900));
    }

    #[test]
    fn nothing_is_quick_while_a_request_hangs() {
        let decisions = decisions(&[[1200; 100], [1_000_000; 100]].concat());
        assert!(decisions[100] && !decisions[130..].contains(&true));
    }

    #[test]
    fn only_a_change_is_a_step_and_a_withdrawn_request_is_not_awaited() {
        let mut turnaround = Turnaround::default();
        let steps = [1, 2, 2].map(|count| turnaround.step(0, count, count));
        assert_eq!(steps, [false, true, false]);
        assert!(turnaround.step(0, 9, 2) && turnaround.expects_step());
        assert!(turnaround.step(1_000_000, 2, 2) && !turnaround.expects_step());
    }
}
