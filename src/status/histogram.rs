//! Histograms that one thread writes and any thread reads.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

const BUCKETS: usize = Histogram::BUCKETS;

/// How often which values have occurred since the group was opened. Values and their sum have the
/// unit that the field names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Histogram {
    /// The sum of all values.
    pub sum: u64,
    /// The number of values by size. The first bucket counts 0 and 1, bucket `i` the values above
    /// 2^(i-1) and up to 2^i, and the last one all that are larger.
    pub buckets: [u64; BUCKETS],
}

impl Histogram {
    /// The number of buckets. The largest limit is 2^23: as microseconds, 8 seconds.
    pub const BUCKETS: usize = 25;

    /// The number of values.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    pub(crate) fn record(&mut self, value: u64) {
        self.sum += value;
        self.buckets[bucket(value)] += 1;
    }
}

fn bucket(value: u64) -> usize {
    let bits = u64::BITS - value.saturating_sub(1).leading_zeros();
    (bits as usize).min(BUCKETS - 1)
}

/// A histogram that one thread writes and any thread reads.
#[derive(Debug, Default)]
pub(crate) struct SharedHistogram {
    sum: AtomicU64,
    buckets: [AtomicU64; BUCKETS],
}

impl SharedHistogram {
    /// The values so far. One that is being recorded may count in the buckets and not yet in the
    /// sum.
    pub(crate) fn get(&self) -> Histogram {
        Histogram {
            sum: self.sum.load(Ordering::Relaxed),
            buckets: std::array::from_fn(|at| self.buckets[at].load(Ordering::Relaxed)),
        }
    }

    /// For one thread only: two would lose counts.
    pub(crate) fn record(&self, value: u64) {
        // Plain loads and stores: there is no other writer.
        let add = |to: &AtomicU64, value| {
            to.store(to.load(Ordering::Relaxed) + value, Ordering::Relaxed);
        };
        add(&self.buckets[bucket(value)], 1);
        add(&self.sum, value);
    }
}

/// A [`SharedHistogram`] for the first values, in a fifth of the memory: each bucket holds 255.
#[derive(Debug, Default)]
pub(crate) struct SmallHistogram {
    sum: AtomicU64,
    buckets: [AtomicU8; BUCKETS],
}

impl SmallHistogram {
    /// The values so far, together with `later` ones.
    pub(crate) fn with(&self, later: Option<&SharedHistogram>) -> Histogram {
        let mut all = later.map(SharedHistogram::get).unwrap_or_default();
        all.sum += self.sum.load(Ordering::Relaxed);
        for (count, own) in all.buckets.iter_mut().zip(&self.buckets) {
            *count += u64::from(own.load(Ordering::Relaxed));
        }
        all
    }

    /// Returns whether there is capacity for any further value. For one thread only, and only while
    /// there is free capacity.
    pub(crate) fn record(&self, value: u64) -> bool {
        let before = self.buckets[bucket(value)].fetch_add(1, Ordering::Relaxed);
        assert!(before < u8::MAX, "the bucket of {value} is full");
        self.sum.fetch_add(value, Ordering::Relaxed);
        before + 1 < u8::MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_counts_in_the_first_bucket_whose_limit_it_does_not_exceed() {
        for (value, at) in [
            (0, 0),
            (1, 0),
            (2, 1),
            (3, 2),
            (4, 2),
            (5, 3),
            (1 << 23, 23),
        ] {
            assert_eq!(bucket(value), at, "{value}");
        }
        assert_eq!(bucket((1 << 23) + 1), BUCKETS - 1);
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn both_kinds_count_the_same() {
        let (shared, mut plain) = (SharedHistogram::default(), Histogram::default());
        for value in [0, 7, 7, 4000, 1 << 40] {
            shared.record(value);
            plain.record(value);
        }
        assert_eq!(shared.get(), plain);
        assert_eq!((plain.count(), plain.sum), (5, 4014 + (1 << 40)));
    }
}
