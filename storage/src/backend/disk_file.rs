//! An open file on a disk: positioned reads and writes, direct I/O, and maps for reading.
//!
//! An append reads nothing from the disk. Before a write to a part of a page, the kernel reads that
//! page, unless it is cached or was never written. Those reads would cost a disk request for each
//! page of a reused or zero-filled segment. So an append that begins a page fills it with zeros.
//! The exception is the last page of an idle log, which may have left the cache. After such an idle
//! time the disk no longer counts as quick, so the consensus thread does not wait for that read.

use std::fs;
use std::io::{self, IoSlice};
use std::ops::Deref;
#[cfg(target_os = "linux")]
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
#[cfg(target_os = "linux")]
use std::sync::OnceLock;

#[cfg(target_os = "linux")]
use rustix::fs::{Mode, OFlags, fcntl_getfl};
use rustix::io::Errno;

#[cfg(target_os = "linux")]
use crate::backend::ALIGNMENT;
#[cfg(target_os = "linux")]
use crate::backend::file_system::has_durable_direct_writes;
use crate::backend::reserve::ReservedFile;
use crate::backend::{File, FileId, Map, PAGE};

/// How often an interrupted call is repeated at most. More interruptions in a row are not chance
/// but a fault.
pub(super) const MAX_INTERRUPTIONS: usize = 1000;

/// Repeats a system call that a signal interrupted before it did anything. The standard library
/// does the same for its own calls, flushes included. `mod.rs` describes the policy for all calls.
pub(crate) fn retry_interrupted<T>(
    mut call: impl FnMut() -> rustix::io::Result<T>,
) -> rustix::io::Result<T> {
    for _ in 0..MAX_INTERRUPTIONS {
        match call() {
            Err(Errno::INTR) => {}
            outcome => return outcome,
        }
    }
    call()
}

impl FileId {
    pub(crate) fn of(metadata: &fs::Metadata) -> FileId {
        FileId {
            device: metadata.dev(),
            number: metadata.ino(),
        }
    }
}

/// An open file.
#[derive(Clone, Debug)]
pub struct DiskFile {
    pub(crate) file: Arc<OpenFile>,
    pub(crate) path: Arc<Path>,
}

#[derive(Debug)]
pub(crate) struct OpenFile {
    file: ReservedFile,
    /// The handle for direct I/O, opened on first use: see [`DiskFile::direct`].
    #[cfg(target_os = "linux")]
    direct: OnceLock<Option<Box<ReservedFile>>>,
    /// See [`DiskFile::may_write_directly`].
    #[cfg(target_os = "linux")]
    may_write_directly: OnceLock<bool>,
}

impl Deref for OpenFile {
    type Target = fs::File;

    fn deref(&self) -> &fs::File {
        &self.file
    }
}

#[cfg(test)]
impl DiskFile {
    /// Wraps any file under any name, to test how the flushers treat it.
    pub(crate) fn for_test(file: fs::File, name: &str) -> DiskFile {
        DiskFile::new(file, Path::new(name))
    }
}

impl DiskFile {
    pub(crate) fn new(file: fs::File, path: impl Into<Arc<Path>>) -> DiskFile {
        let file = OpenFile {
            file: ReservedFile::new(file),
            #[cfg(target_os = "linux")]
            direct: OnceLock::new(),
            #[cfg(target_os = "linux")]
            may_write_directly: OnceLock::new(),
        };
        DiskFile {
            file: Arc::new(file),
            path: path.into(),
        }
    }
}

#[cfg(target_os = "linux")]
impl DiskFile {
    /// Whether direct writes are known to be durable on its file system. Asks the system once.
    fn may_write_directly(&self) -> bool {
        let ask = || has_durable_direct_writes(&self.file);
        *self.file.may_write_directly.get_or_init(ask)
    }

    /// A second handle to the same file, for direct I/O. `None` if the file system does not support
    /// it.
    pub(crate) fn direct(&self) -> Option<&fs::File> {
        let open = || {
            let how = fcntl_getfl(&**self.file).ok()? & OFlags::RWMODE;
            // This path leads to the same file, even if it was renamed or removed.
            let same = format!("/proc/self/fd/{}", self.file.as_raw_fd());
            let open = || {
                let how = how | OFlags::DIRECT | OFlags::CLOEXEC;
                let file = retry_interrupted(|| rustix::fs::open(&same, how, Mode::empty()))?;
                Ok(file.into())
            };
            let file = super::reserve::open(open).ok()?;
            Some(Box::new(ReservedFile::new(file)))
        };
        Some(self.file.direct.get_or_init(open).as_ref()?)
    }

    /// Transfers as much of a buffer as direct I/O allows: whole pages of its `len` bytes at the
    /// address `begin`. Calls `call` with the bytes transferred so far and the limit. Returns how
    /// many bytes were transferred; the caller does the rest through the page cache.
    fn past_cache(
        &self,
        offset: u64,
        (begin, len): (usize, usize),
        mut call: impl FnMut(&fs::File, usize, usize) -> rustix::io::Result<usize>,
    ) -> io::Result<usize> {
        let whole = len - len % ALIGNMENT;
        let is_aligned = begin.is_multiple_of(ALIGNMENT) && offset.is_multiple_of(ALIGNMENT as u64);
        if !is_aligned || whole == 0 {
            return Ok(0);
        }
        let Some(file) = self.direct() else {
            return Ok(0);
        };
        let mut done = 0;
        // A result that is not a multiple of a page is the end of the file.
        while done < whole && done.is_multiple_of(ALIGNMENT) {
            match call(file, done, whole) {
                // The device needs a larger alignment, or the file ends here.
                Err(Errno::INVAL) | Ok(0) => break,
                Ok(n) => done += n,
                Err(Errno::INTR) => {}
                Err(e) => return Err(e.into()),
            }
        }
        Ok(done)
    }
}

impl File for DiskFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn id(&self) -> io::Result<FileId> {
        Ok(FileId::of(&self.file.metadata()?))
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    #[cfg(target_os = "linux")]
    fn write_parts_at(&self, mut offset: u64, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        // Skip empty parts, so that a result of 0 always means that the system accepts no more.
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            match rustix::io::pwritev(&**self.file, parts, offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(n) => {
                    IoSlice::advance_slices(&mut parts, n);
                    offset += n as u64;
                }
                Err(Errno::INTR) => {}
                Err(e) => return Err(e.into()),
            }
        }
        Ok(())
    }

    #[cfg(not(target_os = "linux"))]
    fn write_parts_at(&self, mut offset: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        for part in parts {
            self.file.write_all_at(part, offset)?;
            offset += part.len() as u64;
        }
        Ok(())
    }

    /// Records that begin a page fill it with zeros. For a write to a part of it, the kernel would
    /// first read the rest from the disk, unless the page is cached or was never written.
    fn write_tail_at(&self, offset: u64, parts: [&[u8]; 4], map: &Map) -> io::Result<()> {
        static ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];
        let [header, gap, records, marker] = parts;
        let end = offset + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        let page_end = end.next_multiple_of(PAGE).min(map.len() as u64);
        // A marker by itself may be a truncation's, which erases the old records in its own order.
        let begins_page = !records.is_empty() && offset.next_multiple_of(PAGE) < end;
        let zeros = if begins_page { page_end - end } else { 0 };
        let parts = [header, gap, records, marker, &ZEROS[..zeros as usize]];
        self.write_parts_at(offset, &mut parts.map(IoSlice::new))
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(out, offset)
    }

    #[cfg(target_os = "linux")]
    fn write_past_cache(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if !self.may_write_directly() {
            return self.write_at(offset, bytes);
        }
        let buffer = (bytes.as_ptr().addr(), bytes.len());
        let done = self.past_cache(offset, buffer, |file, from, to| {
            rustix::io::pwrite(file, &bytes[from..to], offset + from as u64)
        })?;
        self.write_at(offset + done as u64, &bytes[done..])
    }

    #[cfg(target_os = "linux")]
    fn read_past_cache(&self, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        let buffer = (out.as_ptr().addr(), out.len());
        let mut done = self.past_cache(offset, buffer, |file, from, to| {
            rustix::io::pread(file, &mut out[from..to], offset + from as u64)
        })?;
        while done < out.len() {
            match self.file.read_at(&mut out[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(done)
    }

    #[cfg(target_os = "linux")]
    fn takes_direct_writes(&self) -> bool {
        if !self.may_write_directly() {
            return false;
        }
        // A file system that cannot work without waiting refuses this flag, also for a read at the
        // end of the file.
        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        let (Some(file), Ok(len)) = (self.direct(), self.length()) else {
            return false;
        };
        let (mut byte, end) = ([0], len.next_multiple_of(ALIGNMENT as u64));
        let read = || rustix::io::preadv2(file, &mut [io::IoSliceMut::new(&mut byte)], end, flags);
        !matches!(
            retry_interrupted(read),
            Err(Errno::OPNOTSUPP | Errno::NOSYS)
        )
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn reclaim(&self, from: u64) -> io::Result<()> {
        self.file.set_len(from)?;
        // The journal frees the blocks with its next commit. Force one for each part.
        self.file.sync_data()
    }

    #[cfg(target_os = "linux")]
    fn drop_cache(&self) {
        // Only a hint: if it fails, the next read may come from memory.
        let _ = rustix::fs::fadvise(&**self.file, 0, None, rustix::fs::Advice::DontNeed);
    }

    #[cfg(target_os = "linux")]
    fn will_need(&self) {
        // Only a hint, too.
        let _ = rustix::fs::fadvise(&**self.file, 0, None, rustix::fs::Advice::WillNeed);
    }

    fn map(&self) -> io::Result<Map> {
        // Updating the access time can wait for ext4's journal, while the maps of all threads are
        // locked. Only the owner of the file may prevent that.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fcntl_setfl(&**self.file, OFlags::NOATIME);
        let map = memmap2::MmapOptions::new().map_raw_read_only(&**self.file)?;
        Ok(Map::file(map))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Dir;
    use crate::backend::disk::Disk;

    #[test]
    fn parts_are_written_in_order_and_visible_in_the_map() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        let map = file.map().expect("map");
        let parts = &mut [
            IoSlice::new(b""),
            IoSlice::new(b"abc"),
            IoSlice::new(b"defg"),
        ];
        file.write_parts_at(4095, parts).expect("written");
        assert_eq!(map.slice(4094..4103), b"\0abcdefg\0");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn mapping_a_file_leaves_its_inode_alone() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        let times = fs::FileTimes::new().set_accessed(std::time::UNIX_EPOCH);
        file.file.set_times(times).expect("set");
        file.map().expect("mapped");
        assert_eq!(file.file.metadata().expect("it is open").atime(), 0);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn only_whole_pages_bypass_the_page_cache() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create_empty("f").expect("created");
        let Some(direct) = file.direct() else {
            return crate::tests::skip("the temporary directory has no direct I/O");
        };
        let flags = fcntl_getfl(direct).expect("its flags");
        assert!(flags.contains(OFlags::DIRECT), "{flags:?}");
        let len = 3 * ALIGNMENT + 100;
        for (offset, begin, moved) in [(0, 0, 3 * ALIGNMENT), (1, 0, 0), (0, 1, 0)] {
            let buffer = (7 * ALIGNMENT + begin, len);
            let outcome =
                file.past_cache(offset, buffer, |_, from, to| Ok(ALIGNMENT.min(to - from)));
            assert_eq!(outcome.expect("nothing fails"), moved);
        }
        let cut = file.past_cache(0, (0, len), |_, from, _| {
            Ok([ALIGNMENT, 10][from / ALIGNMENT])
        });
        assert_eq!(cut.expect("nothing fails"), ALIGNMENT + 10);
        let refused = file.past_cache(0, (0, len), |_, _, _| Err(Errno::INVAL));
        assert_eq!(refused.expect("it has another way"), 0);
        let failed = file.past_cache(0, (0, len), |_, _, _| Err(Errno::IO));
        failed.expect_err("the medium failed");
    }

    #[test]
    fn interrupted_calls_are_repeated_and_failed_ones_are_not() {
        let mut calls = 0;
        let outcome = retry_interrupted(|| {
            calls += 1;
            if calls < 4 {
                Err(Errno::INTR)
            } else {
                Ok(calls)
            }
        });
        assert_eq!(outcome, Ok(4));
        let mut calls = 0;
        let outcome: rustix::io::Result<()> = retry_interrupted(|| {
            calls += 1;
            Err(Errno::IO)
        });
        assert_eq!((outcome, calls), (Err(Errno::IO), 1));
        let outcome: rustix::io::Result<()> = retry_interrupted(|| Err(Errno::INTR));
        assert_eq!(outcome, Err(Errno::INTR), "it does not go on for ever");
    }
}
