//! The reserve: descriptors that the logs may need at any moment, for the next segment, the flush
//! of a directory, a snapshot, or the list of peers. The process has one reserve, as it has one
//! limit.
//!
//! When the process has no descriptor left (`EMFILE`), a log opens a file in place of a reserved
//! descriptor. When the log closes the file, the descriptor returns to the reserve, and is never
//! free for other code. A reserve does not help if the whole system has run out (`ENFILE`).
//!
//! The size of the reserve follows the threads that open files. Each environment has a [`Share`],
//! which also serves the first two threads of each pool, and the caller of a parallel step. Every
//! further thread needs a share of its own to start.
//!
//! An open that finds no descriptor has done nothing. So the logs of a host [wait](open_or_wait)
//! when the reserve is used up too, as they wait for a slow disk. Invariant: a descriptor of the
//! reserve comes back without a further open. While the reserve [is short](is_short), a log closes
//! its next segment, its full segments and its feed records at once, and the journal releases its
//! files on request. Snapshot transfers share a thread, which [never
//! waits](without_waiting_for_descriptors).

use std::cell::Cell;
use std::ops::Deref;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, io, thread};

use rustix::io::fcntl_dupfd_cloexec;

use crate::lock::Mutex;

/// The share of an environment: the descriptors that one log uses at times (`descriptor.rs`).
pub(crate) const RESERVED: usize = 20;

/// The descriptors that no thread's share takes. Sockets and user code cannot use the reserve.
const KEPT_FREE: usize = 12;

/// The pause between two attempts to open a file. Nothing announces that a descriptor is free.
const RETRY_PAUSE: Duration = Duration::from_millis(2);

thread_local! {
    static MAY_WAIT: Cell<bool> = const { Cell::new(true) };
}

static RESERVE: Mutex<Reserve> = Mutex::new(Reserve {
    template: None,
    spare: Vec::new(),
    for_logs: 0,
    for_threads: 0,
});

/// Descriptors are missing. Otherwise closing a file takes no lock. Written under the lock.
static IS_SHORT: AtomicBool = AtomicBool::new(false);

/// The number of times that the threads' shares were revoked. Written under the lock.
static REVOCATIONS: AtomicUsize = AtomicUsize::new(0);

struct Reserve {
    /// An open file. Reserved descriptors are duplicates of it.
    template: Option<OwnedFd>,
    spare: Vec<OwnedFd>,
    /// The sums of the shares.
    for_logs: usize,
    for_threads: usize,
}

impl Reserve {
    fn size(&self) -> usize {
        self.for_logs + self.for_threads
    }

    /// Gives the reserve its size, as far as there are descriptors. A process that may not open the
    /// template has no reserve, and is not short of anything.
    fn resize(&mut self) {
        self.spare.truncate(self.size());
        let is_short = self.fill().is_err_and(|error| is_own_limit(&error));
        IS_SHORT.store(is_short, Ordering::Relaxed);
    }

    fn fill(&mut self) -> io::Result<()> {
        if self.size() == 0 {
            self.template = None;
        } else if self.template.is_none() {
            self.template = Some(fs::File::open("/")?.into());
        }
        while self.spare.len() < self.size()
            && let Some(template) = &self.template
        {
            self.spare.push(fcntl_dupfd_cloexec(template, 0)?);
        }
        Ok(())
    }

    /// Whether the process has [`KEPT_FREE`] descriptors beside the reserve. Takes one at a time.
    fn leaves_enough(&self) -> bool {
        let Some(template) = &self.template else {
            return !is_short();
        };
        let next_free = |from, _| Some(fcntl_dupfd_cloexec(template, from).ok()?.as_raw_fd() + 1);
        !is_short() && (0..KEPT_FREE).try_fold(0, next_free).is_some()
    }
}

/// Enlarges the reserve until the share is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    /// For a thread: the value of [`REVOCATIONS`] when the share was granted.
    granted_at: Option<usize>,
}

impl Share {
    /// The share of an environment. Missing descriptors are reserved when some become free.
    pub(crate) fn of_logs() -> Self {
        let mut reserve = RESERVE.lock();
        reserve.for_logs += RESERVED;
        reserve.resize();
        Self { granted_at: None }
    }

    /// One descriptor, for a further thread. `None` if the process has none to spare.
    pub(crate) fn of_thread() -> Option<Self> {
        let mut reserve = RESERVE.lock();
        let granted_at = Some(REVOCATIONS.load(Ordering::Relaxed));
        let share = Self { granted_at };
        reserve.for_threads += 1;
        reserve.resize();
        let is_granted = reserve.leaves_enough();
        drop(reserve);
        is_granted.then_some(share)
    }

    /// Whether this thread's descriptor is gone, so that the thread should take no further job.
    pub(crate) fn is_lost(&self) -> bool {
        is_short() || self.is_revoked()
    }

    fn is_revoked(&self) -> bool {
        (self.granted_at).is_some_and(|at| at != REVOCATIONS.load(Ordering::Relaxed))
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut reserve = RESERVE.lock();
        if self.granted_at.is_none() {
            reserve.for_logs -= RESERVED;
        } else if !self.is_revoked() {
            reserve.for_threads -= 1;
        }
        reserve.resize();
    }
}

/// Whether the process has run out of descriptors, so that files are open in place of reserved
/// ones.
pub(crate) fn is_short() -> bool {
    IS_SHORT.load(Ordering::Relaxed)
}

/// Frees the descriptors of all further threads, which then end instead of taking another job. For
/// a new log that would not fit otherwise.
pub fn revoke_descriptors_of_threads() {
    let mut reserve = RESERVE.lock();
    REVOCATIONS.fetch_add(1, Ordering::Relaxed);
    reserve.for_threads = 0;
    reserve.resize();
}

/// Refills the reserve, after a descriptor that is no [`ReservedFile`] was closed.
pub(super) fn fill() {
    if is_short() {
        RESERVE.lock().resize();
    }
}

/// Whether the process has reached its limit of open files.
pub(super) fn is_own_limit(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::MFILE.raw_os_error())
}

/// Whether the process (`EMFILE`) or the system (`ENFILE`) has no descriptor left. That may pass.
pub(crate) fn is_exhausted(error: &io::Error) -> bool {
    is_own_limit(error) || error.raw_os_error() == Some(rustix::io::Errno::NFILE.raw_os_error())
}

/// Opens a file with `open`. While the process has no descriptor left, frees a reserved one, and
/// tries again.
pub(super) fn open<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let free_one = || {
        let mut reserve = RESERVE.lock();
        IS_SHORT.store(true, Ordering::Relaxed);
        reserve.spare.pop().is_some()
    };
    loop {
        match open() {
            // Another thread may take the freed descriptor. Then free the next one.
            Err(error) if is_own_limit(&error) && free_one() => {}
            done => return done,
        }
    }
}

/// Like [`open`], but waits until there is a descriptor. Calls `on_wait` before each pause.
pub(super) fn open_or_wait<T>(
    mut attempt: impl FnMut() -> io::Result<T>,
    on_wait: impl Fn(&io::Error),
) -> io::Result<T> {
    loop {
        match open(&mut attempt) {
            Err(error) if is_exhausted(&error) && MAY_WAIT.get() => on_wait(&error),
            done => return done,
        }
        thread::sleep(RETRY_PAUSE);
        fill();
    }
}

/// Runs `work`, in which an open fails if no descriptor is free. For a thread that holds many
/// files, and so might wait for itself, and that repeats failed work later.
pub fn without_waiting_for_descriptors<T>(work: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            MAY_WAIT.set(self.0);
        }
    }
    let _restore = Restore(MAY_WAIT.replace(false));
    work()
}

/// An open file whose descriptor returns to the reserve when the file is dropped.
#[derive(Debug)]
pub(crate) struct ReservedFile(Option<fs::File>);

impl ReservedFile {
    pub(crate) fn new(file: fs::File) -> Self {
        Self(Some(file))
    }
}

impl Deref for ReservedFile {
    type Target = fs::File;

    fn deref(&self) -> &fs::File {
        self.0.as_ref().expect("taken only by drop")
    }
}

impl AsFd for ReservedFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        (**self).as_fd()
    }
}

impl AsRawFd for ReservedFile {
    fn as_raw_fd(&self) -> RawFd {
        (**self).as_raw_fd()
    }
}

impl Drop for ReservedFile {
    fn drop(&mut self) {
        let Some(file) = self.0.take().filter(|_| is_short()) else {
            return;
        };
        let mut reserve = RESERVE.lock();
        // `dup3` closes the file without freeing its descriptor in between.
        #[cfg(target_os = "linux")]
        if let Some(template) = &reserve.template {
            let mut descriptor = OwnedFd::from(file);
            if rustix::io::dup3(template, &mut descriptor, rustix::io::DupFlags::CLOEXEC).is_ok() {
                reserve.spare.push(descriptor);
            }
        }
        #[cfg(not(target_os = "linux"))]
        drop(file);
        reserve.resize();
    }
}
