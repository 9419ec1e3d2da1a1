//! The interface of a *storage backend*: the directories, files, maps and flushes that the log
//! needs.
//!
//! There are two implementations: [`disk`] for real files, flushed through io_uring or by a thread,
//! and [`simulated`](crate::simulated), which forgets and tears unflushed writes like a disk.
//!
//! The log relies on this:
//! - A write is visible in maps of the file when the call returns, and durable after a flush that
//!   began later.
//! - A 512-byte sector is written as a whole or not at all.
//! - A created, renamed or removed name is durable after `sync_dir`.
//!
//! # Failed system calls
//!
//! A call that fails has either done nothing or something unknown. Only the first kind is retried.
//! A permanent failure stops the node, or keeps it from starting.
//!
//! | call | temporary | handling | permanent |
//! |---|---|---|---|
//! | any | EINTR | repeated (the standard library repeats its own calls) | |
//! | `io_uring_enter` | EAGAIN, EBUSY | completions are processed and the call is repeated, for up to 10 s | the same for longer; all others |
//! | a flush through io_uring, `fdatasync`, `fsync` | EINTR, ECANCELED: the flush was not waited for, and the kernel reports a known failure to the next one | repeated, at most 1,000 times | all others, including EAGAIN: after a failure the pages are lost, but a second flush would succeed |
//! | a direct write through io_uring | a short write, EINTR, EAGAIN, ECANCELED, EFAULT; EINVAL and EOPNOTSUPP, which also end the use of direct writes | the journal's thread writes the whole batch again, and calls `fdatasync` | all others, for the logs with entries in the journal |
//! | `io_uring_setup`, `io_uring_register` | all, with `Flush::Auto` | a thread flushes instead | all, with `Flush::IoUring` |
//! | `fallocate` | EINTR (up to 1,000 times), EOPNOTSUPP, ENOSYS | writing the zeros allocates the space as well | all others |
//! | `pwritev`, `pwrite`, `pread` | EINTR | repeated | all others: it is unknown what was written |
//! | `open` for `O_DIRECT`, `fadvise` | all | the page cache is used | |
//! | `open` for a running group | EMFILE, ENFILE | repeated until a descriptor is free; a snapshot transfer is begun again | |
//! | `open`, `rename`, `unlink`, `mmap`, `flock` | EINTR | repeated | all others; if another process holds the lock, the error names it |

pub(crate) mod affinity;
pub(crate) mod bad_sector;
pub mod budget;
pub mod completion_event;
pub(crate) mod descriptor;
pub mod direct;
pub mod disk;
pub(crate) mod disk_env;
pub(crate) mod disk_file;
pub mod file_system;
pub(crate) mod flush;
mod flush_thread;
mod job;
pub(crate) mod lock;
pub(crate) mod low_priority;
pub mod parallel;
mod polling;
pub mod pool;
mod private;
pub mod probe;
pub(crate) mod reserve;
pub(crate) mod shared_bytes;
mod simulated_time;
pub(crate) mod ticket;
#[cfg(all(target_os = "linux", feature = "io-uring"))]
mod uring;
#[cfg(all(target_os = "linux", feature = "io-uring"))]
mod uring_submitter;
#[cfg(all(target_os = "linux", feature = "io-uring"))]
mod uring_writer;
pub(crate) mod worker;
mod zeros;

use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use crate::backend::budget::Budget;
use crate::backend::direct::{DirectWriter, OnWritten};
use crate::backend::shared_bytes::SharedBytes;
pub use crate::backend::simulated_time::{SimulatedQueue, SimulatedTime};
use crate::backend::worker::Work;
use crate::identifiers::Incarnation;
use crate::lock::Mutex;

/// The alignment for direct I/O, in memory and in the file, in bytes. Sufficient for any disk.
pub const ALIGNMENT: usize = 4096;

/// The lock file of a directory.
pub(crate) const LOCK_NAME: &str = "LOCK";

/// Page size: the unit in which a file counts as unreadable. The page cache may fail in larger
/// units ([`bad_sector`]).
pub(crate) const PAGE: u64 = 4096;

/// Whether the disk failed to read bytes of an existing file: a bad sector, or a wrong checksum of
/// the device or file system. Other errors, such as a missing permission, do not mean that the file
/// is damaged.
pub(crate) fn is_media_error(error: &io::Error) -> bool {
    // EIO everywhere. On Linux also ENODATA, EBADMSG, EILSEQ, EUCLEAN and EREMOTEIO.
    const OF_LINUX: [i32; 5] = [61, 74, 84, 117, 121];
    match error.raw_os_error() {
        Some(5) => true,
        Some(code) => cfg!(target_os = "linux") && OF_LINUX.contains(&code),
        None => false,
    }
}

/// The directory of one log. Names are relative to the directory, with `/` between folder and file.
pub trait Dir: Clone + Send + Sync + 'static {
    /// An open file.
    type File: File;
    /// Makes files durable in the background.
    type Flusher: Flusher<File = Self::File>;
    /// Excludes other processes until it is dropped.
    type Lock: Send + Sync;

    /// The path of `name`, for error messages.
    fn path(&self, name: &str) -> PathBuf;

    /// Creates the folder `name` (`""` for the directory itself) and its parents, if missing.
    fn create_folder(&self, name: &str) -> io::Result<()>;

    /// Creates or replaces the file `name` with `len` bytes, all allocated and filled with zeros,
    /// so that a later write to the file cannot run out of space.
    fn create(&self, name: &str, len: u64) -> io::Result<Self::File>;

    /// Creates a rarely flushed file as `create` does. Where the system can, only the space is
    /// allocated: writing zeros would cost more time than it saves.
    fn allocate(&self, name: &str, len: u64) -> io::Result<Self::File> {
        self.create(name, len)
    }

    /// Like [`Dir::create`], with pauses for the flushes of other files, until `is_hurried` is set
    /// by any thread. The rest of the file is then only allocated, as by [`Dir::allocate`].
    fn create_until(
        &self,
        name: &str,
        len: u64,
        is_hurried: &AtomicBool,
    ) -> io::Result<Self::File> {
        if is_hurried.load(Ordering::Relaxed) {
            self.allocate(name, len)
        } else {
            self.create(name, len)
        }
    }

    /// Creates or replaces the file `name`. The file starts empty, and grows with writes at its
    /// end.
    fn create_empty(&self, name: &str) -> io::Result<Self::File>;

    /// Opens the file `name` for reading and writing.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Renames `from` to `to`, replacing an existing file.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes the name. Maps and open handles of the file stay valid.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// The names of the files in `folder`, in any order. Empty if the folder does not exist.
    fn list(&self, folder: &str) -> io::Result<Vec<String>>;

    /// The names of the folders in `folder`, and of links to folders, in any order.
    fn list_folders(&self, _folder: &str) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Makes the names in `folder` durable: `""` is the directory itself, and `".."` is its parent.
    fn sync_dir(&self, folder: &str) -> io::Result<()>;

    /// Takes the lock `name`, or returns the lock's holder.
    fn lock(&self, name: &str) -> Result<Self::Lock, LockError>;

    /// Checks that the locked directory is still at its path, with its log. Otherwise the open
    /// files have no names any more, and their content is lost when the process ends.
    ///
    /// # Errors
    /// The directory is gone or replaced. Errors that do not show this are ignored.
    fn check_place(&self) -> io::Result<()> {
        Ok(())
    }

    /// The space on the volume that any process can still use, in bytes. `None` if it is unknown.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Completes the files with their entries that are still in a journal, or fails. Called before
    /// the log is read.
    fn replay_journal(&self) -> io::Result<()> {
        Ok(())
    }

    /// Makes all data that was flushed through a journal durable in the files themselves.
    fn leave_journal(&self) -> io::Result<()> {
        Ok(())
    }

    /// Creates the flusher for the files of this directory.
    fn flusher(&self, options: &FlushOptions) -> io::Result<Self::Flusher>;

    /// Creates a writer for direct writes, which reports each completion to `on_written`. `None` if
    /// the storage backend supports no writer, or no further writer: a journal asks for several
    /// writers, whose writes overlap.
    fn direct_writer(&self, _on_written: OnWritten) -> Option<Box<dyn DirectWriter<Self::File>>> {
        None
    }

    /// Calls `work` soon on a background thread, or now. The thread may drop the call when too much
    /// work is waiting, so a caller that needs the result calls `work` itself.
    fn in_background(&self, work: &Work) {
        work();
    }

    /// The budget for bulk I/O that all directories of the host share.
    fn budget(&self) -> Option<&Arc<Budget>> {
        None
    }

    /// The queue of a simulated disk.
    fn simulated_queue(&self) -> Option<Arc<dyn SimulatedQueue>> {
        None
    }

    /// The clock that times flushes. `None` on a storage backend whose flushes take no time.
    fn now(&self) -> Option<Instant> {
        if Self::BACKGROUND {
            Some(Instant::now())
        } else {
            self.simulated_queue().map(|queue| queue.now())
        }
    }

    /// A random number, used as the incarnation of a new directory.
    fn random(&self) -> u64;

    /// Whether background threads do part of the work. With `false` everything happens on the
    /// caller's thread, in an order that depends only on the calls.
    const BACKGROUND: bool;
}

/// Why a lock could not be taken.
#[derive(Debug)]
pub enum LockError {
    /// The lock is held, by the process with this id if the lock file shows one.
    Held(Option<u32>),
    /// The lock file could not be opened or locked.
    Io(io::Error),
}

/// Identifies a file while it is open or mapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    /// The device that holds the file.
    pub device: u64,
    /// The file's inode number on that device.
    pub number: u64,
}

/// An open file, of fixed length ([`Dir::create`]) or growing ([`Dir::create_empty`]). After a
/// power failure, unflushed growth may be missing or partly there, and may contain zeros. Clones
/// share the open file.
pub trait File: Clone + Send + Sync + 'static {
    /// The path at which the file was opened, for error messages.
    fn path(&self) -> &Path;

    /// The identity of the file, whatever its name.
    fn id(&self) -> io::Result<FileId>;

    /// Returns the file's length in bytes.
    fn length(&self) -> io::Result<u64>;

    /// Writes all `parts` from `offset` on, one after the other, in one system call if possible.
    fn write_parts_at(&self, offset: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()>;

    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_parts_at(offset, &mut [IoSlice::new(bytes)])
    }

    /// Like [`File::write_parts_at`], at the end of a log: the bytes after `parts` have no meaning,
    /// and may become zeros. The third part has the records. `map` is a map of this file.
    fn write_tail_at(&self, offset: u64, parts: [&[u8]; 4], _map: &Map) -> io::Result<()> {
        self.write_parts_at(offset, &mut parts.map(IoSlice::new))
    }

    /// Fills `out` from `offset` on. Fails if the file ends before.
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;

    /// Writes all `bytes` at `offset`, bypassing the page cache where bypassing is known to be safe
    /// and as far as memory and offset are aligned to [`ALIGNMENT`]. The bytes are not yet durable:
    /// see [`File::sync`].
    fn write_past_cache(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)
    }

    /// Fills `out` from `offset` on, bypassing the page cache where possible and as far as
    /// everything is aligned to [`ALIGNMENT`]. Returns fewer bytes only if the file ends before.
    fn read_past_cache(&self, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        let left = self.length()?.saturating_sub(offset);
        let len = left.min(out.len() as u64) as usize;
        self.read_at(offset, &mut out[..len])?;
        Ok(len)
    }

    /// Whether the writes of a [`DirectWriter`] to this file are known to be durable, and need no
    /// waiting thread. Asks the system.
    fn takes_direct_writes(&self) -> bool {
        false
    }

    /// Blocks until everything written so far is durable. Too slow for the path of an entry.
    fn sync(&self) -> io::Result<()>;

    /// Frees the disk space from offset `from` on, in a file that was removed and has no reader.
    ///
    /// # Errors
    /// The file system cannot free part of a file, or the disk failed. Dropping the last handle
    /// then frees the whole file.
    fn reclaim(&self, _from: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Drops the clean cached pages of the file, so that the next read comes from the disk. Does
    /// nothing where the system has no such call.
    fn drop_cache(&self) {}

    /// Starts to read the file into the page cache. Linux reads only the first read-ahead window.
    /// Does nothing where the system has no such call.
    fn will_need(&self) {}

    /// Maps the whole file for reading.
    fn map(&self) -> io::Result<Map>;
}

/// Makes files durable in the background, one flush at a time.
pub trait Flusher: Send {
    /// The type of the flushed files.
    type File: File;

    /// Starts to flush everything that was written to `files` so far. Drains the vector and keeps
    /// its capacity. Must not be called while a flush is running.
    fn start(&mut self, files: &mut Vec<Self::File>) -> io::Result<()>;

    /// Passes the log's file `meta`, in which the flusher records whether the log needs a journal.
    fn set_meta(&mut self, _meta: &Self::File) {}

    /// Lets [`Flusher::start`] defer a flush instead of waiting for a lock. The completion callback
    /// is then called once more, and the next [`Flusher::poll`] begins the flush.
    fn allow_deferral(&mut self) {}

    /// Whether [`Flusher::start`] may be called while flushes run. Flushes are reported in order.
    /// `is_idle_sync`: one flush runs, and it covers no new record or vote.
    fn may_overlap(&mut self, _is_idle_sync: bool) -> bool {
        false
    }

    /// Whether flushes of records currently overlap.
    fn overlaps(&self) -> bool {
        false
    }

    /// Another flusher for the same log, which signals its completions in the same way.
    fn sibling(&self) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }

    /// The result of the flush, returned once. `None` while the flush is running, unless `wait` is
    /// set.
    fn poll(&mut self, wait: bool) -> Option<Result<(), FlushError>>;

    /// A file descriptor that becomes readable when a flush completes, for the caller's epoll.
    /// [`Flusher::poll`] resets the descriptor.
    fn completion_fd(&self) -> Option<RawFd> {
        None
    }

    /// Whether a journal takes the short flushes, or is being created for them.
    fn has_journal(&self) -> bool {
        false
    }

    /// The number of completed flushes that were one direct write ([`direct`]).
    fn direct_flushes(&self) -> u64 {
        0
    }

    /// Name of the flush method, for logs.
    fn flush_backend(&self) -> &'static str;
}

/// A flush that failed.
#[derive(Debug)]
pub struct FlushError {
    /// The file that could not be flushed.
    pub path: PathBuf,
    /// The error of the operating system.
    pub source: io::Error,
}

/// How files are flushed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FlushBackend {
    /// io_uring if the kernel allows it, otherwise a thread. The environment variable
    /// `RINGRAFT_FLUSH` (`uring` or `thread`) overrides the choice.
    #[default]
    Auto,
    /// io_uring. If io_uring is not available, the log does not open.
    Uring,
    /// A thread that calls fdatasync.
    Thread,
}

/// Called when a flush completes, by the thread that observes the completion. Must not wait for a
/// flush.
pub type OnComplete = Arc<dyn Fn() + Send + Sync>;

/// Options of [`Dir::flusher`].
#[derive(Clone, Default)]
pub struct FlushOptions {
    /// The flush method.
    pub flush_backend: FlushBackend,
    /// Whether to flush at all. With `false` a flush completes at once and makes nothing durable.
    pub sync: bool,
    /// The incarnation of the log's directory. A journal records the incarnation with each entry.
    pub incarnation: Incarnation,
    /// Wakes the caller, unless there is a [`Flusher::completion_fd`].
    pub on_complete: Option<OnComplete>,
}

impl std::fmt::Debug for FlushOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FlushOptions")
            .field("flush_backend", &self.flush_backend)
            .field("sync", &self.sync)
            .field("incarnation", &self.incarnation)
            .field("on_complete", &self.on_complete.is_some())
            .finish()
    }
}

/// A read-only memory map of a file. Clones share the mapping.
///
/// Any process may write the file while it is mapped, so the safe reads make copies. A copy of
/// bytes that are being written may be torn; the records' checksums detect a torn copy.
///
/// Reading a page that the disk cannot read raises a signal, which ends the process. Code that
/// looks for damage therefore reads the file.
#[derive(Debug)]
pub struct Map {
    kind: MapKind,
    /// The copies that [`Map::slice`] has lent through this handle. Only ever added to.
    copies: OnceLock<Box<Copies>>,
}

type Copies = Mutex<Vec<Vec<u8>>>;

#[derive(Clone, Debug)]
enum MapKind {
    /// Raw, because a reference to the whole file would cover bytes that are being written.
    File(Arc<memmap2::MmapRaw>),
    Memory(Arc<SharedBytes>),
}

impl Clone for Map {
    fn clone(&self) -> Map {
        Map::of(self.kind.clone())
    }
}

impl Map {
    fn of(kind: MapKind) -> Map {
        let copies = OnceLock::new();
        Map { kind, copies }
    }

    pub(crate) fn file(map: memmap2::MmapRaw) -> Map {
        Map::of(MapKind::File(Arc::new(map)))
    }

    pub(crate) fn memory(bytes: Arc<SharedBytes>) -> Map {
        Map::of(MapKind::Memory(bytes))
    }

    /// Unmaps the pages that were read. The pages stay in the page cache until the kernel needs the
    /// memory.
    pub(crate) fn unload(&self) {
        #[cfg(target_os = "linux")]
        if let MapKind::File(map) = &self.kind {
            // SAFETY: `DontNeed` discards the content of private pages. This is a shared map of a
            // file (`DiskFile::map`), so the kernel reads the same bytes again on the next access,
            // also for concurrent readers. If the call fails, the pages stay mapped until the
            // kernel needs the memory.
            let _ = unsafe { map.unchecked_advise(memmap2::UncheckedAdvice::DontNeed) };
        }
    }

    /// Starts to read these bytes into the page cache. A page fault would read a far larger range.
    pub(crate) fn will_need(&self, at: usize, len: usize) {
        if let MapKind::File(map) = &self.kind {
            let len = len.min(map.len().saturating_sub(at));
            let _ = map.advise_range(memmap2::Advice::WillNeed, at, len); // Only a hint.
        }
    }

    /// Takes the page faults for these bytes.
    pub(crate) fn touch(&self, at: usize, len: usize) {
        for page in (at - at % PAGE as usize..at + len).step_by(PAGE as usize) {
            self.copy(page, &mut [0]);
        }
    }

    /// Length of the map, in bytes.
    pub fn len(&self) -> usize {
        match &self.kind {
            MapKind::File(map) => map.len(),
            MapKind::Memory(bytes) => bytes.len(),
        }
    }

    /// Whether the file is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A copy of the bytes in `range`, whose memory is freed with this handle. A clone begins
    /// without copies, so in a loop read through a clone, or use [`File::read_at`].
    ///
    /// # Panics
    /// If the range ends after the map.
    pub fn slice(&self, range: Range<usize>) -> &[u8] {
        let mut copy = vec![0; range.len()];
        self.copy(range.start, &mut copy);
        let (bytes, len) = (copy.as_ptr(), copy.len());
        self.copies.get_or_init(Box::default).lock().push(copy);
        // SAFETY: `self` owns the copy, and neither changes nor frees it before it is dropped
        // itself. Moving a `Vec` does not move its bytes.
        unsafe { std::slice::from_raw_parts(bytes, len) }
    }

    /// Fills `out` from `at` on. Panics if the map ends before.
    #[inline]
    pub(crate) fn copy(&self, at: usize, out: &mut [u8]) {
        let map = match &self.kind {
            MapKind::File(map) => map,
            MapKind::Memory(bytes) => return bytes.copy(at, out),
        };
        let from = address_of(map, at, out.len());
        let aligned_len = if at.is_multiple_of(8) {
            out.len() / 8 * 8
        } else {
            0
        };
        let (words, bytes) = out.split_at_mut(aligned_len);
        for (number, word) in words.as_chunks_mut().0.iter_mut().enumerate() {
            // SAFETY: the word is inside the mapping, which `self` keeps, and aligned, since a
            // mapping begins with a page. The kernel may change it at any time, which a volatile
            // read of memory that no Rust code writes allows.
            let value = unsafe { from.cast::<u64>().add(number).read_volatile() };
            *word = value.to_ne_bytes();
        }
        for (number, byte) in bytes.iter_mut().enumerate() {
            // SAFETY: as for a word.
            *byte = unsafe { from.add(aligned_len + number).read_volatile() };
        }
    }

    /// The little-endian integer at `at`. Panics if the integer extends beyond the map.
    #[inline]
    pub(crate) fn u64_at(&self, at: usize) -> u64 {
        let mut bytes = [0; 8];
        self.copy(at, &mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// The address of the bytes in `range`, unless the file is in memory. Panics if the range ends
    /// after the map.
    #[inline]
    pub(crate) fn address(&self, range: Range<usize>) -> Option<*const u8> {
        match &self.kind {
            MapKind::File(map) => Some(address_of(map, range.start, range.len())),
            MapKind::Memory(_) => None,
        }
    }

    /// The bytes in `range`, not copied. Panics if the range ends after the map.
    ///
    /// # Safety
    /// No process writes this range of the file while the result lives.
    #[inline]
    pub(crate) unsafe fn in_place(&self, range: Range<usize>) -> &[u8] {
        match &self.kind {
            MapKind::File(map) => {
                let from = address_of(map, range.start, range.len());
                // SAFETY: the range is inside the mapping, which `self` keeps. The caller promises
                // that the range does not change.
                unsafe { std::slice::from_raw_parts(from, range.len()) }
            }
            MapKind::Memory(bytes) => bytes.slice(range),
        }
    }
}

/// The address of `len` bytes from `at` on. Panics unless the whole range is mapped.
#[inline]
fn address_of(map: &memmap2::MmapRaw, at: usize, len: usize) -> *const u8 {
    assert!(
        at <= map.len() && len <= map.len() - at,
        "{len} bytes from {at} on are not in a map of {}",
        map.len()
    );
    map.as_ptr().wrapping_add(at)
}
