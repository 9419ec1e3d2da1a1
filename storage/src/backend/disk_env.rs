//! The resources that the disks of a process share: the flusher, the thread that prepares segments,
//! the budget for bulk I/O, and a share of the reserve of descriptors.
//!
//! Invariants:
//! - A log fails alone: an error, a panic or a slow disk of one log does not fail the others.
//! - The threads end when the last user of the environment is gone.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use crate::backend::budget::Budget;
use crate::backend::flush::FlushService;
use crate::backend::reserve::{self, Share};
use crate::backend::worker::Worker;
use crate::warnings::{Survived, warn};

/// Clones are the same environment.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskEnv(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    reserve: OnceLock<Share>,
    budget: Arc<Budget>,
    worker: Worker,
    /// The directory of the first log that was opened.
    first_log: OnceLock<Arc<Path>>,
    /// `None`: a log by itself, which flushes as its own options say.
    flusher: Option<Arc<FlushService>>,
    /// Set if the logs wait for descriptors.
    release_files: OnceLock<ReleaseFiles>,
}

/// Asks the journal to close the files that it keeps open. Never waits.
struct ReleaseFiles(AssertUnwindSafe<Box<dyn Fn() + Send + Sync>>);

impl fmt::Debug for ReleaseFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReleaseFiles").finish_non_exhaustive()
    }
}

impl DiskEnv {
    /// The environment of many logs. That of a single one is the default.
    pub(crate) fn with_flusher(flusher: Arc<FlushService>) -> DiskEnv {
        DiskEnv(Arc::new(Shared {
            worker: Worker::start(),
            flusher: Some(flusher),
            ..Shared::default()
        }))
    }

    /// Notes that a log is opened. From the second one on, the environment may add threads.
    pub(crate) fn note_log(&self, root: &Arc<Path>) {
        if let Some(flusher) = self.flusher()
            && self.0.first_log.get_or_init(|| root.clone()) != root
        {
            flusher.allow_growth();
            self.0.worker.allow_growth();
        }
    }

    pub(crate) fn flusher(&self) -> Option<&Arc<FlushService>> {
        self.0.flusher.as_ref()
    }

    /// Adds this environment's share to the reserve of descriptors, once.
    pub(crate) fn reserve_descriptors(&self) {
        self.0.reserve.get_or_init(Share::of_logs);
    }

    /// From now on, an open waits until a descriptor is free, and calls `release_files` meanwhile.
    pub(crate) fn wait_for_descriptors(&self, release_files: impl Fn() + Send + Sync + 'static) {
        let release_files = ReleaseFiles(AssertUnwindSafe(Box::new(release_files)));
        let _ = self.0.release_files.set(release_files);
    }

    /// Opens the file or folder at `path` with `open`, if necessary from the reserve of
    /// descriptors.
    pub(crate) fn open<'a, T>(
        &self,
        path: &'a Path,
        open: impl Fn(&'a Path) -> io::Result<T>,
    ) -> io::Result<T> {
        let Some(ReleaseFiles(release_files)) = self.0.release_files.get() else {
            return reserve::open(|| open(path));
        };
        let on_wait = |error: &io::Error| {
            warn(Survived::Open, path, error);
            (release_files.0)();
        };
        reserve::open_or_wait(|| open(path), on_wait)
    }

    pub(crate) fn budget(&self) -> &Arc<Budget> {
        &self.0.budget
    }

    pub(crate) fn worker(&self) -> &Worker {
        &self.0.worker
    }
}
