//! File descriptors: how logs get by with few, and get one even if the process has run out of them.
//!
//! - A [`Handle`](crate::log::handle::Handle) is a file that is open only while it is written or
//!   flushed.
//! - A [`Reserve`] holds descriptors that the log may need at any moment: for the next segment, the
//!   flush of a directory, a snapshot, the list of peers. When the process has none left
//!   (`EMFILE`), the log opens a file in place of a reserved one. When it closes the file, the
//!   descriptor returns to the reserve, and is never free for other code. Parallel [`job`]s can
//!   take all of it for the time of a flush, so a log waits for those.
//!
//! A reserve does not help if the whole system has run out of open files (`ENFILE`). Such an error
//! may pass.

use std::fs;
use std::io;
use std::ops::Deref;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use crate::lock::Mutex;
use crate::medium::job;

use rustix::io::Errno;

/// Descriptors that are always in use, whatever the number of logs: the lock, the reserve's own,
/// io_uring and its eventfd.
const FIXED: usize = 4;

/// Descriptors that each log always needs: the current segment, the next one, and the meta file. An
/// idle log has no next segment.
const PER_LOG: usize = 3;

/// Descriptors that a log uses at times: 7 more segments that are not flushed yet, a purged one
/// that is reused, the segment being preallocated and its folder (2); a snapshot being written or
/// verified and one being received, each also open for direct I/O, and their folder (5); a segment
/// being scrubbed, one being repaired, one from which records are sent to a peer, the list of peers
/// and its folder (5). Many logs never use all of these at once, which leaves some for the segments
/// that their journal keeps open.
const AT_TIMES: usize = 20;

/// Descriptors of a journal: its two files, each also open for direct I/O, and a full segment that
/// is not written back yet.
const OF_JOURNAL: usize = 5;

/// Descriptors in reserve, for all logs together: one for each of those that a log uses at times.
pub(crate) const RESERVED: usize = AT_TIMES;

/// How long a log waits for a descriptor that a [`job`] may hold, and how often it tries.
const MAX_WAIT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(1);
/// It gives up after so many retries in a row while no job runs. A single one could fall between
/// the end of one job and the start of the next.
const IDLE_RETRIES: usize = 10;

/// The descriptors that a process needs for so many logs of one [`Env`](crate::Env), whatever their
/// length. It takes them when the logs are opened.
pub const fn min_descriptors(logs: usize) -> usize {
    FIXED + RESERVED + PER_LOG * logs
}

/// The most descriptors that so many logs use while the process has enough: the reserve, and the
/// files that it is for. Each snapshot sent to a peer uses two more ([`crate::SnapshotSource`]).
pub const fn max_descriptors(logs: usize) -> usize {
    min_descriptors(logs) + AT_TIMES * logs + OF_JOURNAL
}

/// The limit of open files of this process; `None` if there is none.
pub fn descriptor_limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

/// A lower bound of the descriptors that this process has open, at a cost that does not grow with
/// them. It is exact unless closed files have left many gaps. `None` if it is unknown.
#[doc(hidden)]
pub fn descriptors_in_use() -> Option<u64> {
    const MAX_GAPS: RawFd = 64;
    let probe = match fs::File::open("/") {
        Ok(probe) => probe,
        Err(error) => return descriptor_limit().filter(|_| is_own_limit(&error)),
    };
    // A new descriptor gets the lowest free number, from a given one on. So all numbers between
    // two such descriptors are in use.
    let (mut next, mut free) = (probe.as_raw_fd() + 1, 1);
    while free < MAX_GAPS {
        match rustix::io::fcntl_dupfd_cloexec(&probe, next) {
            Ok(copy) => (next, free) = (copy.as_raw_fd() + 1, free + 1),
            Err(Errno::MFILE) => return Some(descriptor_limit()?.saturating_sub(free as u64)),
            Err(_) => break, // `next` is the limit.
        }
    }
    u64::try_from(next - free).ok()
}

/// Whether the process (`EMFILE`) or the system (`ENFILE`) has no descriptor left. That may pass.
pub(crate) fn is_exhausted(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    [Errno::MFILE, Errno::NFILE]
        .iter()
        .any(|errno| code == Some(errno.raw_os_error()))
}

fn is_own_limit(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::MFILE.raw_os_error())
}

/// The limit of the address space of this process, in bytes; `None` if there is none.
pub fn address_space_limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::As).current
}

/// Returns advice for the operator, if the error is a lack of file descriptors.
pub(crate) fn advice(error: &io::Error) -> Option<String> {
    if is_own_limit(error) {
        let limit = descriptor_limit().map_or("no limit".into(), |limit| limit.to_string());
        return Some(format!(
            "the process has reached its limit of open files, {limit}: raise it (ulimit -n, LimitNOFILE=) and start again"
        ));
    }
    let is_out = |errno: Errno| error.raw_os_error() == Some(errno.raw_os_error());
    if is_out(Errno::NFILE) {
        let text =
            "the system has reached its limit of open files: raise fs.file-max and start again";
        return Some(text.into());
    }
    None
}

/// Reserved descriptors for the files of all logs of an environment.
#[derive(Debug, Default)]
pub(crate) struct Reserve {
    /// An open file. Reserved descriptors are duplicates of it. Set once there is a reserve.
    template: OnceLock<OwnedFd>,
    spare: Mutex<Vec<OwnedFd>>,
    /// No descriptor is missing, so closing a file takes no lock. Written under that of `spare`.
    is_full: AtomicBool,
}

impl Reserve {
    /// Starts to reserve descriptors, as many as there are. Does nothing the second time.
    pub(crate) fn begin(&self) {
        // If this fails there is no reserve, and the logs run out of descriptors together with the
        // rest of the process.
        if self.template.get().is_none()
            && let Ok(template) = fs::File::open("/")
        {
            let _ = self.template.set(template.into());
            self.fill();
        }
    }

    /// No code panics while it holds the lock.
    fn spare(&self) -> MutexGuard<'_, Vec<OwnedFd>> {
        self.spare.lock()
    }

    /// Like [`Reserve::try_open`], but also waits for a descriptor that a [`job`] may hold.
    pub(crate) fn open<T>(&self, mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let lacks_one = |outcome: &io::Result<T>| outcome.as_ref().is_err_and(is_own_limit);
        let mut outcome = self.try_open(&mut open);
        if !lacks_one(&outcome) {
            return outcome;
        }
        job::suspend(|| {
            let (since, mut idle_retries) = (Instant::now(), 0);
            while lacks_one(&outcome) && idle_retries < IDLE_RETRIES && since.elapsed() < MAX_WAIT {
                std::thread::sleep(RETRY_PAUSE);
                idle_retries += 1;
                if job::is_any_running() {
                    idle_retries = 0;
                }
                outcome = self.try_open(&mut open);
            }
            outcome
        })
    }

    /// Opens a file with `open`. While the process has no descriptor left, frees a reserved one,
    /// and tries again.
    fn try_open<T>(&self, mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            match open() {
                // Another thread may take the freed descriptor. Then free the next one.
                Err(error) if is_own_limit(&error) && self.free_one() => {}
                done => return done,
            }
        }
    }

    fn free_one(&self) -> bool {
        let mut spare = self.spare();
        self.is_full.store(false, Ordering::Relaxed);
        spare.pop().is_some()
    }

    /// Fills the reserve, as far as there are descriptors.
    pub(crate) fn fill(&self) {
        let Some(template) = self.template.get() else {
            return;
        };
        let mut spare = self.spare();
        while spare.len() < RESERVED {
            match rustix::io::fcntl_dupfd_cloexec(template, 0) {
                Ok(copy) => spare.push(copy),
                Err(_) => return,
            }
        }
        self.is_full.store(true, Ordering::Relaxed);
    }

    /// Closes a file, and puts its descriptor into the reserve without freeing it in between.
    fn reclaim(&self, file: fs::File) {
        if self.is_full.load(Ordering::Relaxed) {
            return;
        }
        #[cfg(target_os = "linux")]
        if let Some(template) = self.template.get() {
            let mut spare = self.spare();
            if spare.len() < RESERVED {
                let mut descriptor = OwnedFd::from(file);
                if rustix::io::dup3(template, &mut descriptor, rustix::io::DupFlags::CLOEXEC)
                    .is_ok()
                {
                    spare.push(descriptor);
                }
                return;
            }
        }
        drop(file);
        self.fill();
    }
}

/// An open file whose descriptor returns to the reserve when it is dropped.
#[derive(Debug)]
pub(crate) struct ReservedFile {
    /// `None` only while it is being dropped.
    file: Option<fs::File>,
    reserve: Option<Arc<Reserve>>,
}

impl ReservedFile {
    pub(crate) fn new(file: fs::File, reserve: Option<Arc<Reserve>>) -> ReservedFile {
        ReservedFile {
            file: Some(file),
            reserve,
        }
    }

    #[cfg(target_os = "linux")]
    pub(crate) fn reserve(&self) -> Option<&Arc<Reserve>> {
        self.reserve.as_ref()
    }
}

impl Deref for ReservedFile {
    type Target = fs::File;

    fn deref(&self) -> &fs::File {
        self.file.as_ref().expect("taken only by drop")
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
        if let (Some(file), Some(reserve)) = (self.file.take(), &self.reserve) {
            reserve.reclaim(file);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, mpsc};

    use super::*;
    use crate::medium::parallel;
    use crate::medium::pool::Pool;

    /// Opens a file that gets a descriptor only after more attempts than are made without jobs.
    fn open_late() -> io::Result<()> {
        let mut errors = std::iter::repeat_n(Errno::MFILE, 2 * IDLE_RETRIES);
        Reserve::default().open(|| errors.next().map_or(Ok(()), |error| Err(error.into())))
    }

    #[test]
    fn without_a_reserve_a_log_waits_for_the_jobs_that_hold_its_descriptors() {
        let (begin, begun) = mpsc::channel();
        let pool = Pool::new("test".into(), move |end: mpsc::Receiver<()>| {
            begin.send(()).expect("the test waits");
            let _ = end.recv();
        });
        let (end, ended) = mpsc::channel();
        pool.add(ended);
        begun.recv().expect("the job begins");
        let opened = open_late();
        drop(end);
        opened.expect("it has waited");
    }

    #[test]
    fn the_threads_of_a_parallel_step_wait_for_each_others_descriptors() {
        let both = Barrier::new(2);
        let opened = parallel::try_for_each(2, 0..2, |item| {
            both.wait();
            let opened = if item == 0 { open_late() } else { Ok(()) };
            both.wait();
            opened
        });
        opened.expect("it has waited");
    }
}
