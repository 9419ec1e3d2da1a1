//! Whether the disk has failed to write a file of which the journal has entries.
//!
//! The log and the journal both flush such a file. The kernel reports a failed write to one flush only, and drops the data. If the
//! other flush counted as a success, the journal would void the only copy of acknowledged records. So the flushes of a file take turns,
//! and all fail after the first failure.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::medium::File;

#[derive(Default)]
pub(super) struct Health {
    /// Held from the start of a flush until its outcome is recorded.
    flushing: Mutex<()>,
    has_failed: AtomicBool,
}

impl Health {
    /// Fails if a flush has failed. Never waits.
    pub(super) fn check(&self) -> io::Result<()> {
        match self.has_failed.load(Ordering::Acquire) {
            true => Err(io::Error::other(
                "an earlier flush failed; restart the host, which restores the file from its journal",
            )),
            false => Ok(()),
        }
    }

    /// Flushes the file through one of its handles.
    pub(super) fn sync(&self, file: &impl File) -> io::Result<()> {
        let _flushing = self.flushing.lock().unwrap_or_else(PoisonError::into_inner);
        self.check()?;
        let fail = |_: &io::Error| self.has_failed.store(true, Ordering::Release);
        file.sync().inspect_err(fail)
    }
}
