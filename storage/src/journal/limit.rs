//! The limit: the most bytes in a *short* flush, which gains from the journal (`credit.rs`).
//!
//! The journal saves a flush some requests, and lets it overlap with others. In return the bytes
//! are written twice. So the limit grows with the disk's latency: the time of a flush apart from
//! its bytes. A new segment has a higher minimum than a reused one.
//!
//! Each timed flush bounds the latency, and the limit takes a step towards these bounds:
//! - The latency is at most the time of the flush. So any flush can lower the limit.
//! - The latency is at least the time that the bytes cannot explain. A long batch gives no such
//!   bound, because it may have waited for the write-back of earlier batches. Otherwise a higher
//!   limit would admit longer batches, whose time would raise the limit again.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::journal::JournalOptions;

/// The limit for a reused segment on the quickest disks.
const MIN_BYTES: u64 = 32 << 10;
/// The limit on the slowest disks. Such a flush and its headers fit into one direct write.
const MAX_BYTES: u64 = 500 << 10;
/// The least limit for a new segment, whose own flush needs further requests to record its new
/// blocks. Also the limit before the first timed flush, and on a storage backend without a clock.
const NEW_SEGMENT_BYTES: u64 = 128 << 10;

/// The latency of a quick disk, on which the journal saves only the work of the kernel.
const QUICK_US: u64 = 200;
/// The growth of the limit with any further latency.
const LIMIT_BYTES_PER_US: u64 = 300;
/// The least bandwidth that is expected of a disk: half of that of a small cloud volume.
const SLOWEST_BYTES_PER_US: u64 = 64;

/// The limit of a host. Threads that count at the same time lose at most a step.
#[derive(Debug, Default)]
pub(super) struct Limit {
    /// For the default journal. 0 before the first timed flush.
    bytes: AtomicU64,
}

impl Limit {
    /// The most bytes in a short flush of a new or a reused segment. A journal with shorter files
    /// has a lower limit.
    pub(super) fn bytes(&self, options: &JournalOptions, is_reused: bool) -> u64 {
        let bytes = match self.bytes.load(Ordering::Relaxed) {
            bytes @ 1.. if is_reused => bytes,
            bytes => bytes.max(NEW_SEGMENT_BYTES),
        };
        let full = JournalOptions::default().file_bytes;
        (bytes * options.file_bytes.min(full) / full).max(4 << 10)
    }

    /// Counts a direct batch. A batch is long if some limit would not admit it.
    pub(super) fn count_batch(&self, bytes: u64, took: Duration) {
        let least = if bytes <= MIN_BYTES {
            took.saturating_sub(slowest_transfer(bytes))
        } else {
            Duration::ZERO
        };
        self.step_towards(least, took);
    }

    /// Counts a flush of a log's own files. Without these, a log that has left the journal would
    /// never learn that the disk has become slower.
    pub(super) fn count_own_flush(&self, bytes: u64, took: Duration) {
        self.step_towards(took.saturating_sub(slowest_transfer(bytes)), took);
    }

    /// The latency is between `least` and `most`.
    fn step_towards(&self, least: Duration, most: Duration) {
        let bounded = |bytes: u64| bytes.clamp(limit_for(least), limit_for(most));
        let limit = match self.bytes.load(Ordering::Relaxed) {
            0 => bounded(NEW_SEGMENT_BYTES),
            // The step is small, so that a stall hardly counts.
            last => bounded(last).clamp(last - last / 8, last + last / 8),
        };
        self.bytes.store(limit, Ordering::Relaxed);
    }
}

fn slowest_transfer(bytes: u64) -> Duration {
    Duration::from_micros(bytes / SLOWEST_BYTES_PER_US)
}

fn limit_for(latency: Duration) -> u64 {
    let latency_us = latency.as_micros().min(u32::MAX.into()) as u64;
    (latency_us.saturating_sub(QUICK_US) * LIMIT_BYTES_PER_US).clamp(MIN_BYTES, MAX_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kib(limit: &Limit) -> u64 {
        limit.bytes(&JournalOptions::default(), true) >> 10
    }

    fn count_batches(limit: &Limit, count: u32, bytes: u64, took_us: u64) {
        (0..count).for_each(|_| limit.count_batch(bytes, Duration::from_micros(took_us)));
    }

    #[test]
    fn it_follows_short_batches_in_both_directions() {
        let limit = Limit::default();
        assert_eq!(kib(&limit), 128);
        for (took_us, expected) in [(100, 32), (650, 129), (2000, 500), (1000, 234), (200, 32)] {
            count_batches(&limit, 30, 512, took_us);
            assert_eq!(kib(&limit), expected, "{took_us} us");
        }
    }

    #[test]
    fn a_stall_hardly_raises_it() {
        let limit = Limit::default();
        count_batches(&limit, 1, 512, 100);
        limit.count_batch(512, Duration::MAX);
        assert_eq!(kib(&limit), 36);
    }

    #[test]
    fn long_batches_lower_it_but_never_raise_it() {
        let limit = Limit::default();
        count_batches(&limit, 1, 512, 1000);
        count_batches(&limit, 100, 200 << 10, 20_000);
        assert_eq!(kib(&limit), 232);
        count_batches(&limit, 100, 200 << 10, 400);
        assert_eq!(kib(&limit), 58);
    }

    #[test]
    fn the_bytes_of_a_flush_do_not_pass_for_latency() {
        let limit = Limit::default();
        count_batches(&limit, 1, 512, 200);
        for bytes in (1..1000).map(|pages| pages << 12) {
            let took = Duration::from_micros(200 + bytes / 125);
            limit.count_batch(bytes, took);
            limit.count_own_flush(bytes, took);
            assert_eq!(kib(&limit), 32, "{bytes} bytes");
        }
    }

    #[test]
    fn the_longest_short_flush_is_a_small_part_of_any_journal() {
        let limit = Limit::default();
        count_batches(&limit, 1, 512, 1_000_000);
        for (file_kib, expected) in [(32, 4), (128, 4), (2048, 31), (1 << 20, 500)] {
            let options = JournalOptions {
                file_bytes: file_kib << 10,
                ..JournalOptions::default()
            };
            assert_eq!(
                limit.bytes(&options, true) >> 10,
                expected,
                "{file_kib} KiB"
            );
        }
    }
}
