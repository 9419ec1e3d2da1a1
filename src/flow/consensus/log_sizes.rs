//! Sizes of the entries in the log, so that the core can fill a message to its limit without reading them. Those of entries that are
//! not committed and written yet are kept here as running sums; the log's reader knows the others.

use storage::record::encoded_len;
use storage::{Extent, Reader};

use crate::flow::shared::watermarks::Watermarks;
use crate::raft;

/// Entries whose sizes are kept at first. A group with little traffic needs no more.
const FIRST_KEPT: usize = 4;
/// The most entries whose sizes are kept: far more than the rings hold, so older ones are certainly written.
const MOST_KEPT: usize = 64 << 10;

pub(crate) struct LogSizes {
    reader: Reader,
    /// Entries up to `committed` are that, and no truncation of them is under way: what the log holds there is final.
    watermarks: Watermarks,
    /// `sums[i % sums.len()]`: bytes of all entries up to and including `i`, from an arbitrary start. The length is a power of two.
    sums: Vec<u64>,
    /// The sums of `low ..= last` are valid; that of `low` only as the base of `low + 1`.
    low: u64,
    last: u64,
    /// The log had the final form of all entries up to here when the stage last looked.
    in_log: u64,
}

impl LogSizes {
    pub(crate) fn new(reader: Reader, watermarks: Watermarks, last: u64) -> Self {
        Self {
            reader,
            watermarks,
            sums: vec![0; FIRST_KEPT],
            low: last,
            last,
            in_log: 0,
        }
    }

    pub(crate) fn extent(&self) -> Extent {
        self.reader.extent()
    }

    fn place(&self, index: u64) -> usize {
        index as usize & (self.sums.len() - 1)
    }

    fn sum(&self, index: u64) -> u64 {
        // An entry that the core has decided on and that is not encoded yet is the first of a term, which is empty.
        let known = index.min(self.last);
        self.sums[self.place(known)] + (index - known) * encoded_len(0) as u64
    }

    /// Records the encoded size of the entry after the last one.
    #[inline]
    pub(crate) fn push(&mut self, index: u64, bytes: u64) {
        assert_eq!(index, self.last + 1, "sizes are recorded in order");
        let sum = self.sum(self.last) + bytes;
        if index - self.low == self.sums.len() as u64 {
            self.drop_oldest();
        }
        let at = self.place(index);
        self.sums[at] = sum;
        self.last = index;
    }

    /// Makes room for one more sum. The reader has to know the size of the entry after `low`, which is dropped.
    fn drop_oldest(&mut self) {
        let dropped = self.low + 1;
        if dropped > self.in_log {
            self.in_log = self.watermarks.committed.get().min(self.reader.written());
        }
        if dropped > self.in_log && self.sums.len() < MOST_KEPT {
            let few = std::mem::take(&mut self.sums);
            self.sums = vec![0; 2 * few.len()];
            for index in self.low..=self.last {
                let at = self.place(index);
                self.sums[at] = few[index as usize & (few.len() - 1)];
            }
            return;
        }
        self.low = dropped;
    }

    /// Frees the sizes, if the log has all entries in their final form.
    pub(crate) fn release_memory(&mut self) {
        let is_small = self.sums.len() == FIRST_KEPT;
        if !is_small && self.watermarks.committed.get().min(self.reader.written()) >= self.last {
            self.sums = vec![0; FIRST_KEPT];
            self.low = self.last;
        }
    }

    /// The log is replaced by a snapshot of everything up to `last`.
    pub(crate) fn reset(&mut self, last: u64) {
        (self.low, self.last) = (last, last);
        let at = self.place(last);
        self.sums[at] = 0;
    }

    pub(crate) fn truncate(&mut self, last: u64) {
        self.last = last;
        self.low = self.low.min(last);
        if self.low == last {
            let at = self.place(last);
            self.sums[at] = 0;
        }
    }
}

impl raft::EntrySizes for LogSizes {
    fn fit(&self, first: u64, last: u64, max_bytes: u64) -> (u64, u64) {
        assert!(first <= last, "no entries in {first} ..= {last}");
        if first <= self.low {
            let (fits, bytes) = self
                .reader
                .fit(first, last.min(self.reader.written()), max_bytes);
            return (fits.max(first), bytes);
        }
        let base = self.sum(first - 1);
        let (mut low, mut high) = (first, last);
        while low < high {
            let middle = low + (high - low).div_ceil(2);
            if self.sum(middle) - base <= max_bytes {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        (low, self.sum(low) - base)
    }
}

#[cfg(test)]
mod tests {
    use storage::record::{self, Header};
    use storage::{Log, Memory, Options};

    use super::*;
    use crate::entry::KIND_TERM_START;
    use crate::flow::shared::watermarks::watermarks;
    use crate::raft::EntrySizes;

    /// Neither a commit by other nodes nor a write that may be truncated is enough.
    #[test]
    fn a_size_is_kept_until_its_entry_is_committed_and_written() {
        let log = Log::open(Memory::new(1), Options::default(), 1, 0, 1);
        let (mut log, _) = log.expect("an empty directory");
        let (watermarks, mut writers) = watermarks();
        let mut sizes = LogSizes::new(log.reader(), watermarks, 0);
        let bytes = encoded_len(0) as u64;
        let push = |sizes: &mut LogSizes, index| sizes.push(index, bytes);
        let most = FIRST_KEPT as u64 * 4 - 1;
        writers.consensus.set_committed(most);
        (1..=most).for_each(|index| push(&mut sizes, index));
        assert_eq!(sizes.fit(1, most, 10 * bytes), (10, 10 * bytes));
        assert_eq!((sizes.low, sizes.sums.len() as u64), (0, most + 1));
        let mut records = Vec::new();
        for index in 1..=most {
            let header = Header {
                index,
                term: 1,
                time_us: 0,
                origin: 0,
                token: 0,
                kind: KIND_TERM_START,
            };
            record::encode_into(&mut records, &header, &[]);
        }
        log.append(&records, 1, most).expect("there is room");
        (most + 1..=most + 5).for_each(|index| push(&mut sizes, index));
        assert_eq!((sizes.low, sizes.sums.len() as u64), (5, most + 1));
        assert_eq!(sizes.fit(3, most + 5, 10 * bytes), (12, 10 * bytes));
        assert_eq!(sizes.fit(9, most + 5, 10 * bytes), (18, 10 * bytes));
        assert_eq!(
            sizes.fit(most + 1, most + 5, u64::MAX),
            (most + 5, 5 * bytes)
        );
    }
}
