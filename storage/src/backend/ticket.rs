//! A ticket tracks the running flush of one log, shared by the log and the service that flushes for
//! many.
//!
//! Invariant: each file of a flush is counted down exactly once, by the thread that learns its
//! outcome. The last one completes the flush.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::{fmt, io};

use crate::backend::disk_file::DiskFile;
use crate::backend::{FlushError, OnComplete};
use crate::mailbox::Mailbox;

/// Belongs to one log, and is used again for each of its flushes.
pub(crate) struct Ticket {
    /// Files, or batches of the journal, whose outcome is not known yet.
    left: AtomicUsize,
    failed: Mailbox<FlushError>,
    pub(super) on_complete: Option<OnComplete>,
    /// Flushes that were one direct write.
    pub(crate) direct_flushes: AtomicU64,
    /// The journal owes the log a wake-up, for a deferred flush.
    pub(crate) is_deferred: AtomicBool,
}

/// A file to be flushed.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// Stays open here until its flush has ended, even if the log is dropped before.
    pub(crate) file: DiskFile,
    pub(crate) ticket: Arc<Ticket>,
}

impl Ticket {
    pub(crate) fn new(on_complete: Option<OnComplete>) -> Arc<Ticket> {
        Arc::new(Ticket {
            left: AtomicUsize::new(0),
            failed: Mailbox::new(),
            on_complete,
            direct_flushes: AtomicU64::new(0),
            is_deferred: AtomicBool::new(false),
        })
    }

    /// Begins a flush, and drains `files` into requests for it.
    pub(crate) fn requests<'a>(
        self: &'a Arc<Ticket>,
        files: &'a mut Vec<DiskFile>,
    ) -> impl Iterator<Item = Request> + 'a {
        self.left.store(files.len(), Ordering::Relaxed);
        files.drain(..).map(|file| Request {
            file,
            ticket: self.clone(),
        })
    }

    /// Begins a flush in a batch of the journal, beside those that run.
    pub(crate) fn add_batch(&self) {
        self.left.fetch_add(1, Ordering::Relaxed);
    }

    /// Ends a file, or the oldest flush in a batch. Returns how many are left.
    pub(crate) fn count_down(&self, failed: Option<FlushError>) -> usize {
        if let Some(failed) = failed {
            self.failed.put(Box::new(failed));
        }
        let left = self.left.fetch_sub(1, Ordering::AcqRel);
        assert!(0 < left, "a flush has ended twice");
        left - 1
    }

    /// Calls the log's callback. No lock may be held that it could need.
    pub(crate) fn wake(&self) {
        if let Some(wake) = &self.on_complete {
            // The panic hook has reported a panic of the callback. The flushes of other logs must
            // go on.
            let _ = catch_unwind(AssertUnwindSafe(|| wake()));
        }
    }

    pub(crate) fn left(&self) -> usize {
        self.left.load(Ordering::Acquire)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.left() == 0
    }

    /// The outcome of a complete flush. Taken once.
    pub(crate) fn outcome(&self) -> Result<(), FlushError> {
        self.failed.take().map_or(Ok(()), |failed| Err(*failed))
    }
}

impl Request {
    /// Reports the outcome to the log. No lock may be held that the log's callback could need.
    pub(crate) fn finish(&self, outcome: io::Result<()>) {
        let path = || self.file.path.to_path_buf();
        let failed = outcome.err().map(|source| FlushError {
            path: path(),
            source,
        });
        if self.ticket.count_down(failed) == 0 {
            self.ticket.wake();
        }
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket")
            .field("left", &self.left)
            .finish_non_exhaustive()
    }
}
