//! Watermarks: numbers that one stage writes and any thread reads. They show each stage's progress
//! and timing.
//!
//! [`watermarks`] makes the read side and one writer per stage. A writer cannot be cloned and moves
//! into its stage, so no second stage can write its numbers. These are the edges that run against
//! the flow of entries, and the commit index: a newer value replaces an older one, so such an edge
//! is never full.

use std::mem::offset_of;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use storage::FlushTime;

use crate::status::histogram::{Histogram, SharedHistogram, SmallHistogram};

/// A number that one stage writes.
#[derive(Debug, Default)]
pub(crate) struct Watermark(AtomicU64);

impl Watermark {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    /// Publishes the value, and with it everything that this thread has written before. For the
    /// writer of the number only.
    fn set(&self, value: u64) {
        self.0.store(value, Ordering::Release);
    }
}

/// The durations and sizes of flushes. An idle group has had few, and needs no such histograms.
#[derive(Debug, Default)]
struct FlushHistograms {
    times: SharedHistogram,
    sizes: SharedHistogram,
}

/// All numbers of a node. Those of a stage are on the same cache lines, apart from those of the
/// others. Fields that are written only at first fill the gaps.
#[derive(Debug, Default)]
#[repr(C)]
pub(crate) struct Numbers {
    /// consensus → all: the last index of the log, written or about to be. A truncation lowers it.
    pub(crate) last: Watermark,
    /// consensus → apply, append: entries up to this index are committed, and the log holds them.
    pub(crate) committed: Watermark,
    /// consensus → apply: index of the snapshot that replaces the state, if the state is behind it.
    pub(crate) restore: Watermark,
    /// space → consensus: the log may be compacted up to this index. Rarely written, so it is
    /// where its reader writes.
    pub(crate) compact: Watermark,
    /// space → consensus: the log up to this index is kept for no follower. The disk is short.
    pub(crate) compact_past_followers: Watermark,
    /// space → consensus: the log has to be compacted up to this index, whoever still needs
    /// it. The disk is full, or damaged there.
    pub(crate) must_compact: Watermark,
    first_flush_times: SmallHistogram,
    /// Made when a small histogram is full.
    later_flushes: OnceLock<Arc<FlushHistograms>>,
    /// apply → all: entries up to this index are applied.
    pub(crate) applied: Watermark,
    /// See [`Numbers::apply_times`]. Made for the first batch.
    apply_times: OnceLock<Box<SharedHistogram>>,
    first_flush_sizes: SmallHistogram,
    /// append → consensus: every write up to this number is durable.
    pub(crate) durable_write: Watermark,
    /// append → status: the last durable index.
    pub(crate) durable: Watermark,
    /// append → all: the first index in the log.
    pub(crate) first: Watermark,
    /// append → status: the number of flushes that were one direct write.
    pub(crate) direct_flushes: Watermark,
    /// append → consensus: 1 while flushes overlap, otherwise 0.
    pub(crate) overlap: Watermark,
    /// append → consensus: the estimated time of a flush of entries.
    pub(crate) flush_us: Watermark,
}

const _: () = {
    const CACHE_LINE: usize = 64;
    assert!(offset_of!(Numbers, must_compact) + CACHE_LINE <= offset_of!(Numbers, applied));
    assert!(offset_of!(Numbers, applied) + CACHE_LINE <= offset_of!(Numbers, durable_write));
};

/// The read side of all numbers of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watermarks(Arc<Numbers>);

impl Deref for Watermarks {
    type Target = Numbers;

    fn deref(&self) -> &Numbers {
        &self.0
    }
}

/// The watermarks that the append stage writes.
#[derive(Debug)]
pub(crate) struct AppendWatermarks {
    numbers: Watermarks,
    /// A copy of [`Numbers::later_flushes`].
    later_flushes: Option<Arc<FlushHistograms>>,
}

impl AppendWatermarks {
    pub(crate) fn set_durable_write(&mut self, number: u64) {
        self.numbers.durable_write.set(number);
    }

    pub(crate) fn set_durable(&mut self, index: u64) {
        self.numbers.durable.set(index);
    }

    pub(crate) fn set_first(&mut self, index: u64) {
        self.numbers.first.set(index);
    }

    pub(crate) fn set_direct_flushes(&mut self, count: u64) {
        self.numbers.direct_flushes.set(count);
    }

    pub(crate) fn set_flush_time(&mut self, time: FlushTime) {
        self.numbers.flush_us.set(time.us().into());
    }

    pub(crate) fn set_overlap(&mut self, overlaps: bool) {
        self.numbers.overlap.set(overlaps.into());
    }

    /// Counts a flush that made so many entries durable. It has no duration if it had nothing to
    /// write.
    pub(crate) fn count_flush(&mut self, entries: u64, took_us: Option<u64>) {
        let Some(histograms) = &self.later_flushes else {
            return self.count_early_flush(entries, took_us);
        };
        histograms.sizes.record(entries);
        if let Some(took_us) = took_us {
            histograms.times.record(took_us);
        }
    }

    #[cold]
    fn count_early_flush(&mut self, entries: u64, took_us: Option<u64>) {
        let numbers = &self.numbers;
        let mut has_capacity = numbers.first_flush_sizes.record(entries);
        if let Some(took_us) = took_us {
            has_capacity &= numbers.first_flush_times.record(took_us);
        }
        if !has_capacity {
            self.later_flushes = Some(numbers.later_flushes.get_or_init(Arc::default).clone());
        }
    }
}

/// The watermarks that the apply stage writes.
#[derive(Debug)]
pub(crate) struct ApplyWatermarks(Watermarks);

impl ApplyWatermarks {
    pub(crate) fn set_applied(&mut self, index: u64) {
        self.0.applied.set(index);
    }

    /// Counts a batch of commands.
    pub(crate) fn count_apply_time(&mut self, took_us: u64) {
        let times = self.0.apply_times.get_or_init(Box::default);
        times.record(took_us);
    }
}

/// The watermarks that the consensus stage writes.
#[derive(Debug)]
pub(crate) struct ConsensusWatermarks(Watermarks);

impl ConsensusWatermarks {
    pub(crate) fn set_last(&mut self, index: u64) {
        self.0.last.set(index);
    }

    pub(crate) fn set_committed(&mut self, index: u64) {
        self.0.committed.set(index);
    }

    pub(crate) fn set_restore(&mut self, index: u64) {
        self.0.restore.set(index);
    }
}

/// The watermarks that the owner of the space writes.
#[derive(Debug)]
pub(crate) struct SpaceWatermarks(Watermarks);

impl SpaceWatermarks {
    /// Raises the three indexes of compaction. Returns whether one has risen.
    pub(crate) fn raise(&mut self, compact: u64, past_followers: u64, must_compact: u64) -> bool {
        let raise =
            |mark: &Watermark, index| (mark.get() < index).then(|| mark.set(index)).is_some();
        raise(&self.0.compact, compact)
            | raise(&self.0.compact_past_followers, past_followers)
            | raise(&self.0.must_compact, must_compact)
    }
}

/// The writers, for the one place that hands them to the stages.
#[derive(Debug)]
pub(crate) struct Writers {
    pub(crate) append: AppendWatermarks,
    pub(crate) consensus: ConsensusWatermarks,
    pub(crate) apply: ApplyWatermarks,
    pub(crate) space: SpaceWatermarks,
}

/// Makes the numbers of a node, all 0.
pub(crate) fn watermarks() -> (Watermarks, Writers) {
    let watermarks = Watermarks::default();
    // The only place that makes writers: one of each.
    let writers = Writers {
        append: AppendWatermarks {
            numbers: watermarks.clone(),
            later_flushes: None,
        },
        consensus: ConsensusWatermarks(watermarks.clone()),
        apply: ApplyWatermarks(watermarks.clone()),
        space: SpaceWatermarks(watermarks.clone()),
    };
    (watermarks, writers)
}

impl Numbers {
    /// Durations of the flushes, in microseconds.
    pub(crate) fn flush_times(&self) -> Histogram {
        let later = self.later_flushes.get();
        self.first_flush_times.with(later.map(|later| &later.times))
    }

    /// How many entries each flush made durable.
    pub(crate) fn flush_sizes(&self) -> Histogram {
        let later = self.later_flushes.get();
        self.first_flush_sizes.with(later.map(|later| &later.sizes))
    }

    /// How long the state machine took for each batch of commands, in microseconds.
    pub(crate) fn apply_times(&self) -> Histogram {
        let times = self.apply_times.get();
        times.map(|times| times.get()).unwrap_or_default()
    }

    /// The last index up to which the log holds the same entries as every other node that has them,
    /// unless it is damaged; 0 while a snapshot is about to replace the log, which may then hold
    /// another leader's entries.
    pub(crate) fn certain(&self) -> u64 {
        let applied = self.applied.get();
        let restore = self.restore.get();
        if restore > 0 && self.first.get() <= restore {
            0
        } else {
            applied.min(self.committed.get())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_flushes_count_when_the_small_histograms_are_full() {
        let (watermarks, mut writers) = watermarks();
        let (mut times, mut sizes) = (Histogram::default(), Histogram::default());
        for flush in 0..1000 {
            let took_us = (flush % 7 > 0).then_some(100);
            writers.append.count_flush(flush % 5, took_us);
            sizes.record(flush % 5);
            took_us.into_iter().for_each(|us| times.record(us));
            assert_eq!(watermarks.flush_times(), times);
            assert_eq!(watermarks.flush_sizes(), sizes);
        }
    }

    #[test]
    fn entries_are_certain_once_applied_unless_a_snapshot_replaces_the_log() {
        let (watermarks, mut writers) = watermarks();
        writers.consensus.set_last(90);
        writers.consensus.set_committed(70);
        writers.apply.set_applied(60);
        writers.append.set_first(10);
        assert_eq!(watermarks.certain(), 60);
        // A snapshot is restored before the log is replaced: until then the log may hold another
        // leader's entries.
        writers.consensus.set_restore(80);
        writers.apply.set_applied(80);
        writers.consensus.set_committed(80);
        assert_eq!(watermarks.certain(), 0);
        writers.append.set_first(81);
        writers.apply.set_applied(85);
        assert_eq!(watermarks.certain(), 80);
    }
}
