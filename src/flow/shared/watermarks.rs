//! Watermarks: numbers that one stage writes and any thread reads. They show each stage's progress and timing.
//!
//! [`watermarks`] makes the read side and one writer per stage. A writer cannot be cloned and moves into its stage, so no second stage
//! can write its numbers. These are the edges that run against the flow of entries, and the commit index: a newer value replaces an
//! older one, so such an edge is never full.

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use crate::status::histogram::{Histogram, SharedHistogram};

/// A number that one stage writes.
#[derive(Debug, Default)]
pub(crate) struct Watermark(AtomicU64);

impl Watermark {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    /// Publishes the value, and with it everything that this thread has written before. For the writer of the number only.
    fn set(&self, value: u64) {
        self.0.store(value, Ordering::Release);
    }
}

/// Keeps what follows off the cache lines of what stands before.
type Gap = [u64; 7];

/// All numbers of a node. Those of a stage are on the same cache lines, apart from those of the others.
#[derive(Debug, Default)]
#[repr(C)]
pub(crate) struct Numbers {
    /// consensus → all: the last index of the log, written or about to be. A truncation lowers it.
    pub(crate) last: Watermark,
    /// consensus → apply, append: entries up to this index are committed, and the log holds them.
    pub(crate) committed: Watermark,
    /// consensus → apply: index of the snapshot that replaces the state, if the state is behind it.
    pub(crate) restore: Watermark,
    /// background → consensus: the log may be compacted up to this index. Rarely written, so it is where its reader writes.
    pub(crate) compact: Watermark,
    /// background → consensus: the log has to be compacted up to this index, whoever still needs it. The disk is full, or damaged there.
    pub(crate) must_compact: Watermark,
    _gap_before_apply: Gap,
    /// apply → all: entries up to this index are applied.
    pub(crate) applied: Watermark,
    /// See [`Numbers::apply_times`]. Made for the first batch.
    apply_times: OnceLock<Box<SharedHistogram>>,
    /// With `apply_times`, which is written once, as long as a [`Gap`].
    _gap_before_append: [u64; 5],
    /// append → consensus: every write up to this number is durable.
    pub(crate) durable_write: Watermark,
    /// append → status: the last durable index.
    pub(crate) durable: Watermark,
    /// append → all: the first index in the log.
    pub(crate) first: Watermark,
    /// append → status: the number of flushes that were one direct write.
    pub(crate) direct_flushes: Watermark,
    flush_times: SharedHistogram,
    flush_sizes: SharedHistogram,
}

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
pub(crate) struct AppendWatermarks(Watermarks);

impl AppendWatermarks {
    pub(crate) fn set_durable_write(&mut self, number: u64) {
        self.0.durable_write.set(number);
    }

    pub(crate) fn set_durable(&mut self, index: u64) {
        self.0.durable.set(index);
    }

    pub(crate) fn set_first(&mut self, index: u64) {
        self.0.first.set(index);
    }

    pub(crate) fn set_direct_flushes(&mut self, count: u64) {
        self.0.direct_flushes.set(count);
    }

    /// Counts the entries that a flush made durable.
    pub(crate) fn count_flush_size(&mut self, entries: u64) {
        self.0.flush_sizes.record(entries);
    }

    pub(crate) fn count_flush_time(&mut self, took_us: u64) {
        self.0.flush_times.record(took_us);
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

/// The watermarks that the background worker writes.
#[derive(Debug)]
pub(crate) struct BackgroundWatermarks(Watermarks);

impl BackgroundWatermarks {
    pub(crate) fn set_compact(&mut self, index: u64) {
        self.0.compact.set(index);
    }

    pub(crate) fn set_must_compact(&mut self, index: u64) {
        self.0.must_compact.set(index);
    }
}

/// The writers, for the one place that hands them to the stages.
#[derive(Debug)]
pub(crate) struct Writers {
    pub(crate) append: AppendWatermarks,
    pub(crate) consensus: ConsensusWatermarks,
    pub(crate) apply: ApplyWatermarks,
    pub(crate) background: BackgroundWatermarks,
}

/// Makes the numbers of a node, all 0.
pub(crate) fn watermarks() -> (Watermarks, Writers) {
    let watermarks = Watermarks::default();
    // The only place that makes writers: one of each.
    let writers = Writers {
        append: AppendWatermarks(watermarks.clone()),
        consensus: ConsensusWatermarks(watermarks.clone()),
        apply: ApplyWatermarks(watermarks.clone()),
        background: BackgroundWatermarks(watermarks.clone()),
    };
    (watermarks, writers)
}

impl Numbers {
    /// Durations of the flushes, in microseconds.
    pub(crate) fn flush_times(&self) -> Histogram {
        self.flush_times.get()
    }

    /// How many entries each flush made durable.
    pub(crate) fn flush_sizes(&self) -> Histogram {
        self.flush_sizes.get()
    }

    /// How long the state machine took for each batch of commands, in microseconds.
    pub(crate) fn apply_times(&self) -> Histogram {
        let times = self.apply_times.get();
        times.map(|times| times.get()).unwrap_or_default()
    }

    /// The last index up to which the log holds the same entries as every other node that has them, unless it is damaged; 0
    /// while a snapshot is about to replace the log, which may then hold another leader's entries.
    pub(crate) fn certain(&self) -> u64 {
        let applied = self.applied.get();
        let restore = self.restore.get();
        match restore > 0 && self.first.get() <= restore {
            true => 0,
            false => applied.min(self.committed.get()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_certain_once_applied_unless_a_snapshot_replaces_the_log() {
        let (watermarks, mut writers) = watermarks();
        writers.consensus.set_last(90);
        writers.consensus.set_committed(70);
        writers.apply.set_applied(60);
        writers.append.set_first(10);
        assert_eq!(watermarks.certain(), 60);
        // A snapshot is restored before the log is replaced: until then the log may hold another leader's entries.
        writers.consensus.set_restore(80);
        writers.apply.set_applied(80);
        writers.consensus.set_committed(80);
        assert_eq!(watermarks.certain(), 0);
        writers.append.set_first(81);
        writers.apply.set_applied(85);
        assert_eq!(watermarks.certain(), 80);
    }
}
