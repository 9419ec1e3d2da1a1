//! The warnings about I/O errors that a node survives. A returned error is logged by the caller
//! instead.
//!
//! A failing disk repeats its errors, in every group. So each kind of warning is logged once per
//! minute for a file, and for a few files only. The limit is for the whole process. The path
//! tells the node and the group.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::log_limiter::LogLimiter;

const LOG_TARGET: &str = "ringraft::storage";

/// The most files that one kind of warning names in a minute. More would only repeat that the
/// disk is failing.
const MAX_FILES: usize = 8;

/// An operation that has failed without stopping the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Survived {
    Preallocation,
    Purge,
    /// A read that is retried in smaller parts.
    Read,
    /// A read of a single page, past the page cache.
    PageRead,
    /// Opening or reading a file that the operation can do without.
    OptionalRead,
    /// Opening a file while no descriptor is free.
    Open,
    JournalCreation,
    DirectWrites,
    /// The file system takes no direct writes, which is normal for many file systems.
    DirectSupport,
    JournalCopy,
    JournalMark,
    JournalWriteBack,
    JournalReplay,
    /// Removing a file that is no longer needed, or freeing its space.
    Cleanup,
    PartialSnapshot,
    FeedBlock,
    DirectoryCheck,
}

/// Logs that the operation on the file or folder at `path` has failed, unless the same warning was
/// logged recently.
#[cold]
pub(crate) fn warn(what: Survived, path: &Path, error: &dyn Display) {
    let Some(suppressed) =
        with_limiter(|limiter| limiter.allow_about(Instant::now(), what, path.into(), MAX_FILES))
    else {
        return;
    };
    let file = path.display();
    match what {
        Survived::Preallocation => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "segment preallocation failed: {error}. The node tries again when it needs the segment; if that fails too, the group stops"
        ),
        Survived::Purge => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "segment purge failed: {error}. The node purges no more, and the group stops when it needs a new segment"
        ),
        Survived::Read => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "disk read failed: {error}. The node reads again in smaller parts, past the page cache if necessary"
        ),
        Survived::PageRead => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "disk page unreadable: {error}. The node treats its bytes as damaged"
        ),
        Survived::OptionalRead => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "file not read: {error}. The node goes on without its content"
        ),
        Survived::Open => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "file not opened: {error}. The node waits for a free descriptor; raise the hard limit of open files (ulimit -Hn, LimitNOFILE=)"
        ),
        Survived::JournalCreation => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "journal not created: {error}. The groups flush their own files"
        ),
        Survived::DirectWrites => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "direct writes not used: {error}. Short flushes are slower, and do not overlap"
        ),
        Survived::DirectSupport => tracing::info!(
            target: LOG_TARGET, %file, suppressed,
            "direct writes not used: {error}"
        ),
        Survived::JournalCopy => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "journal entry not copied: {error}. The node flushes the file itself"
        ),
        Survived::JournalMark => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "journal write failed: {error}. Groups with entries in it stop at their next flush; the others flush their own files"
        ),
        Survived::JournalWriteBack => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "journal write-back failed: {error}. The journal keeps the entries for the next start, and the groups leave it"
        ),
        Survived::JournalReplay => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "journal entries set aside: {error}. The node replays them when the group opens"
        ),
        Survived::Cleanup => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "file cleanup failed: {error}. The node goes on, and the file may take space until the next start"
        ),
        Survived::PartialSnapshot => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "partial snapshot not saved: {error}. The node receives its last block again"
        ),
        Survived::FeedBlock => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "first block of the feed not written: {error}. The next block covers its entries"
        ),
        Survived::DirectoryCheck => tracing::warn!(
            target: LOG_TARGET, %file, suppressed,
            "data directory not checked: {error}. The node assumes that it is still in its place"
        ),
    }
}

/// Turns an error that the caller survives into a warning.
pub(crate) trait OrWarn<T> {
    /// Like [`Result::ok`], with a warning for the error.
    fn or_warn(self, what: Survived, path: &Path) -> Option<T>;
}

impl<T, E: Display> OrWarn<T> for Result<T, E> {
    fn or_warn(self, what: Survived, path: &Path) -> Option<T> {
        self.inspect_err(|error| warn(what, path, error)).ok()
    }
}

/// Like [`OrWarn::or_warn`], for a file that may be missing or short: neither case is a disk error.
pub(crate) fn if_present<T>(result: io::Result<T>, what: Survived, path: &Path) -> Option<T> {
    use io::ErrorKind::{NotFound, UnexpectedEof};
    match result {
        Err(error) if matches!(error.kind(), NotFound | UnexpectedEof) => None,
        result => result.or_warn(what, path),
    }
}

type Limiter = LogLimiter<0, Instant, Survived, PathBuf>;

#[cfg(not(test))]
fn with_limiter<T>(call: impl FnOnce(&mut Limiter) -> T) -> T {
    use crate::lock::Mutex;
    static LIMITER: Mutex<Limiter> = Mutex::new(Limiter::new());
    call(&mut LIMITER.lock())
}

/// Tests run beside each other with the same paths, so each thread has its own limit.
#[cfg(test)]
fn with_limiter<T>(call: impl FnOnce(&mut Limiter) -> T) -> T {
    use std::cell::RefCell;
    thread_local!(static LIMITER: RefCell<Limiter> = const { RefCell::new(Limiter::new()) });
    crate::tests::warnings::subscribe();
    LIMITER.with_borrow_mut(call)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(60);

    #[test]
    fn repeated_warnings_are_counted_and_not_logged() {
        let (mut limiter, begin) = (Limiter::new(), Instant::now());
        let mut admit = |what, file: usize, now| {
            limiter.allow_about(now, what, file.to_string().into(), MAX_FILES)
        };
        assert_eq!(admit(Survived::Read, 0, begin), Some(0));
        assert_eq!(admit(Survived::Read, 0, begin + INTERVAL / 2), None);
        assert_eq!(admit(Survived::Purge, 0, begin), Some(0));
        assert_eq!(admit(Survived::Read, 0, begin + INTERVAL), Some(1));
        let logged = (1..100).filter_map(|file| admit(Survived::Read, file, begin + INTERVAL));
        assert_eq!(logged.count(), MAX_FILES - 1);
        let left_out = 100 - MAX_FILES as u64;
        assert_eq!(
            admit(Survived::Read, 0, begin + 2 * INTERVAL),
            Some(left_out)
        );
    }
}
