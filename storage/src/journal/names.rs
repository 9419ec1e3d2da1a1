//! A counting Bloom filter of the files of which the journal has entries.
//!
//! Background threads create, rename and flush files all the time, and hardly any of those has
//! entries. The filter tells them so without the lock that every flush of a log takes.

use std::hash::{DefaultHasher, Hasher};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

/// With 1,000 files in the journal, one other name in 450 is a false positive.
const COUNTERS: usize = 16 << 10;

/// Allocates its counters for the first name.
#[derive(Default)]
pub(super) struct NameFilter(OnceLock<Box<[AtomicU32]>>);

impl NameFilter {
    pub(super) fn insert(&self, name: &[u8]) {
        let new = || (0..COUNTERS).map(|_| AtomicU32::new(0)).collect();
        for at in bit_indexes(name) {
            self.0.get_or_init(new)[at].fetch_add(1, Ordering::SeqCst);
        }
    }

    pub(super) fn remove(&self, name: &[u8]) {
        let counters = self.0.get().expect("the name was inserted");
        for at in bit_indexes(name) {
            counters[at].fetch_sub(1, Ordering::SeqCst);
        }
    }

    pub(super) fn may_contain(&self, name: &[u8]) -> bool {
        self.0.get().is_some_and(|counters| {
            bit_indexes(name)
                .iter()
                .all(|at| counters[*at].load(Ordering::SeqCst) > 0)
        })
    }
}

fn bit_indexes(name: &[u8]) -> [usize; 4] {
    let mut hasher = DefaultHasher::new();
    hasher.write(name);
    let hash = hasher.finish();
    [0, 16, 32, 48].map(|shift| (hash >> shift) as usize % COUNTERS)
}
