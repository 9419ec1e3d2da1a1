//! Tracks whether the disk has failed to write a file of which the journal has entries.
//!
//! The log and the journal both flush such a file. The kernel reports a failed write to one flush
//! only, and drops the data. If the other flush counted as a success, the journal would void the
//! only copy of acknowledged records. So the flushes of a file take turns, and all fail after the
//! first failure.
//!
//! A file may leave the journal while it waits for its write-back. Its flushes no longer take turns
//! then, so the write-back must leave it alone.
//!
//! A segment that the disk fails to write stops only its group. The other logs then leave the
//! journal, which takes one more batch. At most a quarter of a journal file is free for that batch.
//! A log whose records do not fit into that space stops too.

use std::io;
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::backend::File;
use crate::lock::Mutex;

#[derive(Default)]
pub(super) struct Health {
    /// The file is durable without its entries below this number. Locked from the start of a flush
    /// until its outcome is recorded.
    flushed_below: Mutex<u64>,
    has_failed: AtomicBool,
}

impl Health {
    /// Fails if a flush has failed. Never waits.
    pub(super) fn check(&self) -> io::Result<()> {
        if self.has_failed.load(Ordering::Acquire) {
            Err(io::Error::other(
                "an earlier flush failed; restart the host, which restores the file from its journal",
            ))
        } else {
            Ok(())
        }
    }

    /// Flushes the file through one of its handles. All entries below this number were in
    /// batches before the call.
    pub(super) fn sync(&self, file: &impl File, below: u64) -> io::Result<()> {
        self.flush(&mut self.lock(), file, below)
    }

    /// Flushes the file, unless an earlier flush has covered the entries below this number.
    pub(super) fn write_back(&self, file: &impl File, below: u64) -> io::Result<()> {
        let mut flushed_below = self.lock();
        if below <= *flushed_below {
            return self.check();
        }
        self.flush(&mut flushed_below, file, below)
    }

    fn lock(&self) -> MutexGuard<'_, u64> {
        self.flushed_below.lock()
    }

    fn flush(&self, flushed_below: &mut u64, file: &impl File, below: u64) -> io::Result<()> {
        self.check()?;
        let fail = |_: &io::Error| self.has_failed.store(true, Ordering::Release);
        file.sync().inspect_err(fail)?;
        *flushed_below = below.max(*flushed_below);
        Ok(())
    }
}
