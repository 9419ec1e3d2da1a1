//! The commit bound: a time, and an index beyond which nothing was committed anywhere at that time.
//! Each confirmation of reads gives a bound (`raft/read.rs`).

use crate::util::sync::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(crate) struct CommitBound {
    /// 0 until the first confirmation.
    when_us: AtomicU64,
    index: AtomicU64,
}

impl CommitBound {
    pub(super) fn set(&self, when_us: u64, index: u64) {
        self.index.store(index, Ordering::Relaxed);
        self.when_us.store(when_us, Ordering::Release);
    }

    /// The index may be that of a later confirmation, which bounds the commits of the earlier time
    /// too.
    pub(crate) fn get(&self) -> Option<(u64, u64)> {
        let when_us = self.when_us.load(Ordering::Acquire);
        (when_us > 0).then(|| (when_us, self.index.load(Ordering::Relaxed)))
    }
}
