//! File descriptors: how many the logs need, and how many the process has.
//!
//! The logs get by with few: a [`Handle`](crate::log::handle::Handle) is a file that is open only
//! while it is written or flushed. `reserve.rs` finds a descriptor when the process has run out.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, RawFd};

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::backend::reserve::{RESERVED, is_own_limit};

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
const AT_TIMES: usize = RESERVED;

/// Descriptors of a journal: its two files, each also open for direct I/O, and a full segment that
/// is not written back yet.
const OF_JOURNAL: usize = 5;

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
    getrlimit(Resource::Nofile).current
}

/// Raises the soft limit of open files of this process to the hard one, as far as the system
/// allows. Returns the new [`descriptor_limit`].
pub fn raise_descriptor_limit() -> Option<u64> {
    /// macOS reports no hard limit, and may refuse a soft one above its `OPEN_MAX`.
    const OPEN_MAX: u64 = 10_240;
    let mut limit = getrlimit(Resource::Nofile);
    let before = limit.current?;
    for wanted in [limit.maximum, Some(OPEN_MAX)] {
        limit.current = wanted;
        if wanted.is_some_and(|it| it <= before) || setrlimit(Resource::Nofile, limit).is_ok() {
            break;
        }
    }
    descriptor_limit()
}

/// A lower bound of the descriptors that this process has open, at a cost that does not grow with
/// them. It is exact unless closed files have left many gaps. `None` if it is unknown.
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

/// The limit of the address space of this process, in bytes; `None` if there is none.
pub fn address_space_limit() -> Option<u64> {
    getrlimit(Resource::As).current
}

/// Returns advice for the operator, if the error is a lack of file descriptors.
pub(crate) fn advice(error: &io::Error) -> Option<String> {
    if is_own_limit(error) {
        let limit = descriptor_limit().map_or("no limit".into(), |limit| limit.to_string());
        return Some(format!(
            "the process has reached its limit of open files, {limit}: raise the hard limit (ulimit -Hn, LimitNOFILE=) and start again"
        ));
    }
    let is_errno = |errno: Errno| error.raw_os_error() == Some(errno.raw_os_error());
    if is_errno(Errno::NFILE) {
        let text =
            "the system has reached its limit of open files: raise fs.file-max and start again";
        return Some(text.into());
    }
    None
}
