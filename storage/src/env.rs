//! The environment is the resources that the logs of a process share: flusher and journal,
//! background thread, descriptors.

use std::io;
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::sync::Arc;

use crate::backend::FlushBackend;
use crate::backend::completion_event::CompletionEvent;
use crate::backend::disk::Disk;
use crate::backend::disk_env::DiskEnv;
use crate::backend::flush::FlushService;
use crate::journal::{Journal, JournalOptions, Journaled};

/// The directory of a log among others: see [`Env::disk`].
pub type SharedDisk = Journaled<Disk>;

/// The resources that the logs of a process share, so that thousands of idle ones need no more
/// threads than one, and two descriptors each. Clones are the same environment.
///
/// [`Env::disk`] returns directories for its logs. Each has a lock of its own, which takes no
/// descriptor on Linux. Lock the directory above them too: the journal is there.
///
/// ```
/// use std::sync::Arc;
/// use storage::{Env, FlushBackend, Log, NodeId, Options};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let tmp = tempfile::tempdir()?;
/// # let path = tmp.path();
/// let env = Env::start(path, FlushBackend::Auto)?;
/// let mut options = Options::default();
/// options.on_complete = Some(Arc::new(|| { /* Wake the thread that polls this log. */ }));
/// let (mut log, _) = Log::open(env.disk(path.join("group-1")), options, 0xC1, 1, NodeId(1))?;
/// log.start_flush()?;
/// env.submit();
/// // When `env.completion_fd()` becomes readable, or in each turn of the event loop:
/// env.reap();
/// log.poll_flush()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Env {
    disks: DiskEnv,
    flusher: Arc<FlushService>,
    journal: Arc<Journal<Disk>>,
}

impl Env {
    /// Starts the flusher, for logs below `directory`, which the caller has locked. Their journal
    /// will be there, too. The entries of an earlier journal must be written back by now:
    /// [`HostDirectory::open`](crate::HostDirectory::open) does that.
    ///
    /// # Errors
    /// The chosen flush method is not available, or no thread can be started.
    pub fn start(directory: impl Into<PathBuf>, flush: FlushBackend) -> io::Result<Env> {
        Env::start_with(directory, flush, JournalOptions::default())
    }

    /// Starts the flusher as `start` does, with the given limits for the journal.
    ///
    /// # Errors
    /// As [`Env::start`].
    pub fn start_with(
        directory: impl Into<PathBuf>,
        flush: FlushBackend,
        journal: JournalOptions,
    ) -> io::Result<Env> {
        Env::start_on(directory, flush, journal, None)
    }

    /// For tests: as `start_with`, and `release` replaces that of the running kernel.
    pub fn start_on(
        directory: impl Into<PathBuf>,
        flush: FlushBackend,
        journal: JournalOptions,
        release: Option<&str>,
    ) -> io::Result<Env> {
        let flusher = Arc::new(FlushService::start_on(flush, release)?);
        let disks = DiskEnv::with_flusher(flusher.clone());
        let journal = Journal::start(disks.disk(directory), journal)?;
        disks.wait_for_descriptors(journal.release_request());
        Ok(Env {
            disks,
            flusher,
            journal,
        })
    }

    /// The directory `root`, for a log of this environment. Opening the log creates it.
    pub fn disk(&self, root: impl Into<PathBuf>) -> SharedDisk {
        Journaled::new(self.disks.disk(root), Some(self.journal.clone()))
    }

    /// A descriptor that becomes readable when flushes complete. Watch it edge-triggered, because
    /// nothing reads it, and call [`Env::reap`] then. `None` if a thread flushes: it calls
    /// [`Options::on_complete`] itself.
    ///
    /// [`Options::on_complete`]: crate::Options::on_complete
    pub fn completion_fd(&self) -> Option<RawFd> {
        self.flusher.completion_fd()
    }

    /// The event behind [`Env::completion_fd`], for a thread without a poll of its own.
    pub fn completion_event(&self) -> Option<CompletionEvent> {
        self.flusher.completion_event()
    }

    /// Starts the flushes that go through the journal. Call it once per turn of the event loop,
    /// after [`Log::start_flush`](crate::Log::start_flush) of all logs. From the first call on, the
    /// short flushes of a single log use the journal too. Never waits.
    pub fn submit(&self) {
        self.journal.submit();
    }

    /// The appending thread polls for the next step of a command until then. The thread that
    /// submits or makes its flushes, if there is one, polls for them as long.
    #[inline]
    pub fn poll_until(&self, until: Option<std::time::Instant>) {
        self.flusher.poll_until(until);
    }

    /// Takes the flushes that have completed, and calls [`Options::on_complete`] of their logs,
    /// once for each flush. Begins the next batch of the journal, if one was submitted meanwhile.
    /// Never waits, and makes no system call if there are none.
    ///
    /// [`Options::on_complete`]: crate::Options::on_complete
    pub fn reap(&self) {
        self.flusher.reap();
    }

    /// Whether a flush may be running whose end [`Env::reap`] has to find, for a thread that does
    /// not wait for [`Env::completion_fd`].
    pub fn is_flushing(&self) -> bool {
        // In this order: a batch that is due becomes a request in the ring.
        self.journal.is_writing_directly() || self.flusher.is_flushing()
    }

    /// The flush method in use: `io_uring` or `thread`.
    pub fn flush_backend(&self) -> &'static str {
        self.flusher.flush_backend()
    }

    /// Whether flushes go through io_uring.
    pub fn uses_io_uring(&self) -> bool {
        !matches!(*self.flusher, FlushService::Thread(_))
    }

    /// Announces [`Env::close`]. The logs close faster then, and need the journal until that has
    /// succeeded.
    pub fn begin_close(&self) {
        self.journal.begin_close();
    }

    /// Writes back what is durable only in the journal, and removes it. For the end, when all logs
    /// are closed and the directory is still locked.
    ///
    /// # Errors
    /// A file could not be flushed. The journal stays, for the next start.
    pub fn close(&self) -> io::Result<()> {
        self.journal.close()
    }
}
