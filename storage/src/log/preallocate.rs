//! Preallocates the next segment, and reuses purged segments.
//!
//! A background thread allocates the next segment while the log fills the current segment. Segments
//! purged from the front of the log (`purge.rs`) are reused once no reader holds them.
//!
//! The first segments of a log are too short to be reused, so the first purge frees less than later
//! purges. A log that has a snapshot, and will be purged, keeps one more file in reserve until the
//! first purge. So the log reuses files from the first purge on.
//!
//! Filling a new file with zeros (`backend/zeros.rs`) takes seconds, so the filling stops when the
//! log needs the file.
//!
//! Invariants:
//! - A file gets its final name only after its spare header is durable.
//! - The jobs of a log are done in order. All logs share the thread, but no log depends on another
//!   log's jobs: if the thread has not begun a job when the log needs the result, the log does the
//!   job itself.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};

use crate::backend::worker::Work;
use crate::backend::{Dir, File, Map, reserve};
use crate::error::{Doing, StorageError};
use crate::identifiers::Incarnation;
use crate::lock::Mutex;
use crate::log::handle::Handle;
use crate::log::segment::{
    RECORDS_AT, SEGMENT_HEADER_LEN, SegmentHeader, SparseIndex, State, View, segment_name,
};
use crate::log::tail_marker::{MarkerKind, TailMarker};
use crate::log::wait::SegmentWait;
use crate::mailbox::Mailbox;
use crate::snapshot::id::FOLDER;
use crate::warnings::{OrWarn, Survived, if_present, warn};

/// A reserve file is created only if the disk has space for this many such files. Snapshots need
/// the space more.
const RESERVE_MARGIN: u64 = 16;

/// Maximum waiting jobs of a log. Beyond this limit, the log keeps its purged segments a little
/// longer.
const MAX_JOBS: usize = 64;

/// Length of the first segment of a log, in bytes. An idle log stays that small.
pub(crate) const FIRST_SEGMENT: u64 = 64 << 10;

/// Each segment is this many times as long as its predecessor, up to the length in the options.
const GROWTH: u64 = 4;

/// A segment of the log.
#[derive(Debug)]
pub(crate) struct Segment<F> {
    pub(crate) view: Arc<View>,
    /// Open while the segment is written or flushed.
    pub(crate) file: Handle<F>,
    /// Whether the segment was written since the last flush began.
    pub(crate) dirty: bool,
}

/// A preallocated segment whose header is durable, with state "spare" and the number `seq`.
#[derive(Debug)]
pub(crate) struct Spare<F> {
    pub(crate) seq: u64,
    /// Closed while descriptors are short, until the log takes the segment.
    file: Handle<F>,
    pub(crate) map: Map,
    pub(crate) index: SparseIndex,
}

impl<F: File> Spare<F> {
    fn opened(mut self) -> SpareResult<F> {
        self.file.open()?;
        Ok(self)
    }

    /// Puts the spare into use: its first record has index `base`, and follows a record of
    /// `prev_term`.
    pub(crate) fn into_segment(self, base: u64, prev_term: u64) -> Segment<F> {
        let view = View {
            seq: self.seq,
            base,
            prev_term,
            map: self.map,
            index: self.index,
            lease: Arc::default(),
        };
        Segment {
            view: Arc::new(view),
            file: self.file,
            dirty: false,
        }
    }
}

/// Creates, reuses and removes segment files.
#[derive(Debug)]
pub(crate) struct SegmentFactory<D: Dir> {
    pub(crate) dir: D,
    pub(crate) cluster_id: u64,
    pub(crate) group_id: u32,
    /// Length of the longest segments.
    pub(crate) segment_bytes: u64,
    pub(crate) sync: bool,
    /// Number of the next segment. Never reused.
    pub(crate) next_seq: u64,
    /// Length of the last segment that was requested. Shorter segments are not reused.
    pub(crate) wanted_bytes: u64,
    pub(crate) idle: VecDeque<Segment<D::File>>,
    /// Purged segments that could not be reopened because no descriptor was free. These segments
    /// are retired first.
    pub(crate) retiring: VecDeque<Segment<D::File>>,
    pub(crate) wait: Arc<SegmentWait>,
    /// The error of a failed purge. A later purge would leave a gap, and so must not happen. The
    /// log gets the error with its next request for a segment.
    pub(crate) failed: Option<Box<StorageError>>,
}

impl<D: Dir> SegmentFactory<D> {
    fn spare_header(&self, seq: u64, len: u64) -> [u8; SEGMENT_HEADER_LEN] {
        SegmentHeader {
            state: State::Spare,
            cluster_id: self.cluster_id,
            group_id: self.group_id,
            seq,
            base: 0,
            prev_term: 0,
            len,
        }
        .encode()
    }

    pub(super) fn write_spare_header(
        &self,
        file: &D::File,
        seq: u64,
        len: u64,
    ) -> Result<(), StorageError> {
        let header = self.spare_header(seq, len);
        self.write_durably(file, &[(0, &header)])
    }

    fn write_durably(&self, file: &D::File, parts: &[(u64, &[u8])]) -> Result<(), StorageError> {
        let path = file.path();
        for &(at, bytes) in parts {
            file.write_at(at, bytes).doing_at("write", path, at)?;
        }
        if self.sync {
            file.sync().doing("flush", path)?;
            self.wait.note_step();
        }
        Ok(())
    }

    /// Makes the names in `log/` durable.
    pub(crate) fn sync_names(&self) -> Result<(), StorageError> {
        if self.sync {
            self.dir
                .sync_dir("log")
                .doing("flush the directory", &self.dir.path("log"))?;
            self.wait.note_step();
        }
        Ok(())
    }

    /// Prepares a segment of `len` bytes: a purged segment that no reader holds, or else a new
    /// file. The segment has at least `least` bytes, and exceeds `segment_bytes` only if its first
    /// record needs the space.
    fn preallocate(
        &mut self,
        len: u64,
        least: u64,
        is_hurried: &AtomicBool,
    ) -> SpareResult<D::File> {
        if let Some(failed) = &self.failed {
            return Err((**failed).clone());
        }
        let len = len.min(self.segment_bytes.max(least.next_multiple_of(4096)));
        self.wanted_bytes = len;
        self.remove_short()?;
        self.retire_waiting();
        let Some(Segment { view, file, .. }) = self.take_unread() else {
            let seq = self.next_seq;
            return self.create(len, &[(0, &self.spare_header(seq, len))], is_hurried);
        };
        let view = Arc::into_inner(view).expect("`take_unread` saw that nothing else holds it");
        let file = file.get()?;
        let seq = self.next_seq;
        self.next_seq += 1;
        self.write_spare_header(&file, seq, view.map.len() as u64)?;
        self.publish(&segment_name(view.seq), seq, view.map)
    }

    /// Creates a reserve file that waits like a purged segment, if no segment waits, a purge is
    /// expected, and the disk has space.
    fn reserve(&mut self, is_hurried: &AtomicBool) {
        let len = self.wanted_bytes;
        let has_snapshot = || {
            let names = self
                .dir
                .list(FOLDER)
                .or_warn(Survived::OptionalRead, &self.dir.path(FOLDER));
            names.is_some_and(|names| !names.is_empty())
        };
        let has_space = || (self.dir.free_bytes()).is_none_or(|free| free / RESERVE_MARGIN >= len);
        if !self.idle.is_empty() || self.failed.is_some() || !has_snapshot() || !has_space() {
            return;
        }
        let header = self.spare_header(self.next_seq, len);
        // Without the reserve, the log creates the file on demand.
        let created = self.create(len, &[(0, &header)], is_hurried);
        if let Some(spare) = created.or_warn(Survived::Preallocation, &self.dir.path("log")) {
            let name = segment_name(spare.seq);
            let mut segment = spare.into_segment(0, 0);
            segment.file.close(&self.dir, name);
            self.idle.push_back(segment);
        }
    }

    /// Creates the next segment file, of `len` bytes. The contents in `parts` are durable before
    /// the file gets its final name.
    fn create(
        &mut self,
        len: u64,
        parts: &[(u64, &[u8])],
        is_hurried: &AtomicBool,
    ) -> SpareResult<D::File> {
        let seq = self.next_seq;
        self.next_seq += 1;
        let temporary = format!("log/{seq:016}.tmp");
        let path = self.dir.path(&temporary);
        let file = self
            .dir
            .create_until(&temporary, len, is_hurried)
            .map_err(|e| {
                // Free the part that was allocated, since the disk may be full. If the removal
                // fails too, the next start removes the file.
                if_present(self.dir.remove(&temporary), Survived::Cleanup, &path);
                StorageError::io("allocate segment", &path, e)
            })?;
        self.wait.note_step();
        self.write_durably(&file, parts)?;
        let map = file.map().doing("map", &path)?;
        drop(file);
        self.publish(&temporary, seq, map)
    }

    /// Gives a prepared file the name of segment `seq`, durably.
    fn publish(&self, from: &str, seq: u64, map: Map) -> SpareResult<D::File> {
        let name = segment_name(seq);
        let path = self.dir.path(&name);
        self.dir
            .rename(from, &name)
            .doing("rename a preallocated segment to", &path)?;
        self.sync_names()?;
        let mut file = Handle::Open(self.dir.open(&name).doing("open", &path)?);
        if reserve::is_short() {
            file.close(&self.dir, name);
        }
        let index = SparseIndex::new(map.len() as u64);
        Ok(Spare {
            seq,
            file,
            map,
            index,
        })
    }

    /// Creates the first segment of an empty log, with its header and marker. The first record will
    /// be `base`.
    pub(crate) fn begin_log(
        &mut self,
        incarnation: Incarnation,
        base: u64,
        prev_term: u64,
    ) -> Result<Segment<D::File>, StorageError> {
        let header = SegmentHeader {
            state: State::InUse,
            cluster_id: self.cluster_id,
            group_id: self.group_id,
            seq: self.next_seq,
            base,
            prev_term,
            len: FIRST_SEGMENT.min(self.segment_bytes),
        };
        let marker = TailMarker {
            kind: MarkerKind::Tail,
            end_index: base - 1,
            flushed_index: if self.sync { base - 1 } else { 0 },
            seq: header.seq,
            incarnation,
        };
        let parts = [(0, &header.encode()[..]), (RECORDS_AT, &marker.encode())];
        let created = self.create(header.len, &parts, &AtomicBool::new(false))?;
        Ok(created.opened()?.into_segment(base, prev_term))
    }
}

enum Job<F> {
    /// See [`SegmentFactory::preallocate`].
    Preallocate {
        len: u64,
        least: u64,
    },
    /// See [`SegmentFactory::reserve`].
    Reserve,
    Retire(Segment<F>),
    Unload(Map),
}

type SpareResult<F> = Result<Spare<F>, StorageError>;

/// The jobs of one log. The thread that locks `executor` runs the jobs.
struct Jobs<D: Dir> {
    /// Locked during system calls, so the log takes this lock only when it has to wait for a
    /// result.
    executor: Mutex<Executor<D>>,
    /// The jobs that follow the executor's jobs. The log takes the list out to add a job.
    added: Mailbox<VecDeque<Job<D::File>>>,
    /// The number of jobs that have not begun.
    waiting: AtomicUsize,
    /// The last segment prepared, until the log takes it.
    spare: Mailbox<SpareResult<D::File>>,
    /// New files get no more zeros, until the next request.
    is_hurried: AtomicBool,
    /// Cleared to cancel a waiting [`Job::Reserve`].
    wants_reserve: AtomicBool,
    /// Cancels all jobs but purges.
    is_closing: AtomicBool,
}

struct Executor<D: Dir> {
    factory: SegmentFactory<D>,
    jobs: Mailbox<VecDeque<Job<D::File>>>,
}

impl<D: Dir> Jobs<D> {
    fn executor(&self) -> MutexGuard<'_, Executor<D>> {
        self.executor.lock()
    }

    fn is_cancelled(&self, job: &Job<D::File>) -> bool {
        match job {
            Job::Retire(_) => false,
            Job::Reserve if !self.wants_reserve.load(Ordering::Relaxed) => true,
            _ => self.is_closing.load(Ordering::Relaxed),
        }
    }

    /// Runs all waiting jobs, after any job that another thread has begun.
    fn work(&self) {
        loop {
            // Locked anew for each job, so that a log that waits for one job need not wait for the
            // rest.
            let Executor { factory, jobs } = &mut *self.executor();
            let Some(mut left) = jobs.take().or_else(|| self.added.take()) else {
                return;
            };
            let job = left.pop_front().expect("no empty list is kept");
            if !left.is_empty() {
                jobs.put(left);
            }
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            if self.is_cancelled(&job) {
                continue;
            }
            let done = catch_unwind(AssertUnwindSafe(|| match job {
                Job::Preallocate { len, least } => {
                    let spare = factory.preallocate(len, least, &self.is_hurried);
                    // A failed purge has its own warning, and no further attempt succeeds.
                    if let (Err(error), None) = (&spare, &factory.failed) {
                        warn(Survived::Preallocation, &factory.dir.path("log"), error);
                    }
                    Some(spare)
                }
                Job::Reserve => {
                    factory.reserve(&self.is_hurried);
                    None
                }
                Job::Retire(segment) => {
                    factory.retire(segment);
                    None
                }
                Job::Unload(map) => {
                    map.unload();
                    None
                }
            }));
            let spare = done.unwrap_or_else(|_| {
                let source = io::Error::other("preparing or purging a segment panicked");
                let error = StorageError::io("use", &factory.dir.path("log"), source);
                factory.failed = Some(Box::new(error.clone()));
                Some(Err(error))
            });
            if let Some(spare) = spare {
                self.spare.put(Box::new(spare));
            }
        }
    }
}

/// Keeps the next segment ready.
pub(crate) struct Preallocator<D: Dir> {
    dir: D,
    jobs: Arc<Jobs<D>>,
    pub(super) wait: Arc<SegmentWait>,
    /// Does the jobs on the background thread.
    work: Work,
    /// The next segment was requested, and is not taken yet.
    is_requested: bool,
    /// The pending request retries a failed request.
    is_retry: bool,
    /// Why the next segment could not be prepared.
    error: Option<Box<StorageError>>,
}

impl<D: Dir> Preallocator<D> {
    pub(crate) fn new(factory: SegmentFactory<D>) -> Preallocator<D> {
        let (dir, wait) = (factory.dir.clone(), factory.wait.clone());
        let jobs = Arc::new(Jobs {
            executor: Mutex::new(Executor {
                factory,
                jobs: Mailbox::new(),
            }),
            added: Mailbox::new(),
            waiting: AtomicUsize::new(0),
            spare: Mailbox::new(),
            wants_reserve: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            is_hurried: AtomicBool::new(false),
        });
        let of_log = Arc::downgrade(&jobs);
        let work = move || {
            if let Some(jobs) = of_log.upgrade() {
                jobs.work();
            }
        };
        Preallocator {
            dir,
            jobs,
            wait,
            work: Arc::new(work),
            is_requested: false,
            is_retry: false,
            error: None,
        }
    }

    fn add(&self, job: Job<D::File>) {
        let mut added = self.jobs.added.take().unwrap_or_default();
        added.push_back(job);
        self.jobs.waiting.fetch_add(1, Ordering::Relaxed);
        self.jobs.added.put(added);
        self.dir.in_background(&self.work);
    }

    /// Requests the next segment, unless a request is pending. The segment follows a segment of
    /// `before` bytes, and must have at least `least` bytes.
    pub(crate) fn request(&mut self, before: u64, least: u64, wants_zeros: bool) {
        if std::mem::replace(&mut self.is_requested, true) {
            return;
        }
        self.jobs.is_hurried.store(!wants_zeros, Ordering::Relaxed);
        let mut len = FIRST_SEGMENT.max(before.saturating_mul(GROWTH));
        while len < least {
            len *= GROWTH;
        }
        self.add(Job::Preallocate { len, least });
        // A snapshot has only the rest of this segment to free space, and on busy cores the thread
        // may take that long to find that the disk is full.
        if self.dir.free_bytes().is_some_and(|free| free < before) {
            self.jobs.is_hurried.store(true, Ordering::Relaxed);
            self.wait.during(|| self.jobs.work());
        }
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Whether the first request for the next segment is known to have failed.
    pub(crate) fn may_retry(&self) -> bool {
        self.error.is_some() && !self.is_retry
    }

    /// Lets the next request retry a failed request.
    pub(crate) fn forget_failure(&mut self) {
        if self.error.take().is_some() {
            self.jobs.spare.take();
            self.is_requested = false;
            self.is_retry = true;
        }
    }

    /// Requests a reserve file of the same length as the last requested segment.
    pub(crate) fn request_reserve(&self) {
        self.jobs.wants_reserve.store(true, Ordering::Relaxed);
        self.add(Job::Reserve);
    }

    /// Takes the next segment, waiting until it is ready. For the arguments see
    /// [`Preallocator::request`].
    ///
    /// A preallocation that failed earlier is retried: the disk may have space by now, and the
    /// failed file held nothing durable. A second failure is returned.
    pub(crate) fn take(&mut self, before: u64, least: u64) -> SpareResult<D::File> {
        match self.receive(before, least) {
            Ok(spare) if spare.map.len() as u64 >= least => return spare.opened(),
            // The segment was requested before this record arrived, and is too short for the
            // record.
            Ok(spare) => self.add(Job::Retire(spare.into_segment(0, 0))),
            Err(_) => {} // `Jobs::work` has logged the error.
        }
        let spare = self.receive(before, least).inspect_err(|e| {
            // The next call tries again.
            self.is_requested = true;
            self.jobs.spare.put(Box::new(Err(e.clone())));
        });
        spare?.opened()
    }

    fn receive(&mut self, before: u64, least: u64) -> SpareResult<D::File> {
        self.request(before, least, false);
        let mut spare = self.jobs.spare.take();
        if spare.is_none() {
            self.jobs.is_hurried.store(true, Ordering::Relaxed);
            // The log is waiting, so the reserve is put off.
            self.jobs.wants_reserve.store(false, Ordering::Relaxed);
            self.wait.during(|| self.jobs.work());
            spare = self.jobs.spare.take();
        }
        self.is_requested = false;
        self.is_retry = false;
        self.error = None;
        *spare.expect("it was requested")
    }

    /// Why the next segment could not be prepared, if the failure is already known.
    pub(crate) fn error(&mut self) -> Option<&StorageError> {
        if let Some(spare) = self.jobs.spare.take() {
            if let Err(error) = &*spare {
                self.error = Some(Box::new(error.clone()));
            }
            self.jobs.spare.put(spare);
        }
        self.error.as_deref()
    }

    /// Frees the memory that reading a segment took, at low priority.
    pub(crate) fn unload(&self, map: Map) {
        // If too many jobs are waiting, leave the pages to the kernel, which frees them when it
        // needs memory.
        if self.jobs.waiting.load(Ordering::Relaxed) < MAX_JOBS {
            self.add(Job::Unload(map));
        }
    }

    /// Retires a purged segment. Returns the segment if too many jobs are waiting.
    pub(crate) fn retire(&mut self, segment: Segment<D::File>) -> Result<(), Segment<D::File>> {
        if self.jobs.waiting.load(Ordering::Relaxed) >= MAX_JOBS {
            return Err(segment);
        }
        self.add(Job::Retire(segment));
        Ok(())
    }

    /// Removes a whole log, and waits until it is gone. Segments that were purged before
    /// ([`Preallocator::retire`]) go first.
    pub(crate) fn clear(
        &mut self,
        segments: VecDeque<Segment<D::File>>,
    ) -> Result<(), StorageError> {
        self.jobs.is_hurried.store(true, Ordering::Relaxed);
        self.jobs.work();
        self.jobs.executor().factory.clear(&segments)
    }
}

impl<D: Dir> std::fmt::Debug for Preallocator<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Preallocator")
            .field("is_requested", &self.is_requested)
            .finish_non_exhaustive()
    }
}

impl<D: Dir> Drop for Preallocator<D> {
    fn drop(&mut self) {
        // No further segment is needed. But the directory is unlocked next, so the purges have to
        // end first.
        self.jobs.is_hurried.store(true, Ordering::Relaxed);
        self.jobs.is_closing.store(true, Ordering::Relaxed);
        self.jobs.work();
    }
}

#[cfg(test)]
mod tests {
    /// The panic is an overflow, which only builds with debug assertions notice.
    #[cfg(debug_assertions)]
    #[test]
    fn a_panic_is_an_error_of_its_log() {
        use super::*;
        use crate::backend::disk::Disk;

        let dir = tempfile::tempdir().expect("a temporary directory");
        let disk = Disk::new(dir.path());
        disk.create_folder("log").expect("created");
        let factory = |next_seq| SegmentFactory {
            dir: disk.clone(),
            cluster_id: 1,
            group_id: 1,
            segment_bytes: FIRST_SEGMENT,
            sync: false,
            next_seq,
            wanted_bytes: 0,
            idle: VecDeque::new(),
            retiring: VecDeque::new(),
            wait: Arc::default(),
            failed: None,
        };
        // The number after this one does not exist.
        let mut bad = Preallocator::new(factory(u64::MAX));
        let mut good = Preallocator::new(factory(1));
        bad.request(0, 0, true);
        good.request(0, 0, true);
        for _ in 0..2 {
            let error = bad.take(0, 0).expect_err("it panics").to_string();
            assert!(error.contains("panicked"), "{error}");
            good.take(0, 0).expect("the thread goes on");
        }
    }
}
