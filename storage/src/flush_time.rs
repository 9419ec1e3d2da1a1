//! The estimate of the time of a flush, from which pacing and overlap derive their intervals.
//!
//! Interval, linger and pause share one estimate for each group, which the append stage keeps. The
//! overlap rule applies the same estimator to the batches that run alone. The rule for a quick disk
//! looks only at the last flush.

/// Follows the median of the flushes that it is given.
#[derive(Clone, Copy, Debug, Default)]
pub struct FlushTime {
    us: u32,
}

impl FlushTime {
    /// The estimate in microseconds; 0 before the first flush.
    pub fn us(self) -> u32 {
        self.us
    }

    /// Takes a small step towards the time of a flush, so that a stall hardly counts.
    pub fn count(&mut self, took_us: u64) {
        let (took_us, step) = (took_us.try_into().unwrap_or(u32::MAX), self.us / 16 + 1);
        self.us = match self.us {
            0 => took_us,
            before => took_us.clamp(before - step, before.saturating_add(step)),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_ignores_rare_stalls_and_follows_a_slower_disk() {
        let mut time = FlushTime::default();
        for took_us in [200, 200, 200, u64::MAX].into_iter().cycle().take(100) {
            time.count(took_us);
            assert!((200..220).contains(&time.us()), "{time:?}");
        }
        (0..40).for_each(|_| time.count(2000));
        assert_eq!(time.us(), 2000);
    }
}
