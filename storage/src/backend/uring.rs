//! Flushes and direct writes through io_uring: the requests of all logs go to the kernel without
//! waiting, and completions are taken later.
//!
//! Each file in the ring has a slot, which keeps the file open and leads back to the log. Further
//! files wait in a queue for a free slot. A poll that finds nothing makes no system call. For a
//! sleeping caller, an eventfd registered with the ring signals each completion. Watch the eventfd
//! edge-triggered, or use `completion_event.rs`.
//!
//! ```text
//!  add ──▶ Submissions ── started ──▶ Completions ──▶ the logs' callbacks
//!               ▲────────── free ──────────┘
//! ```
//!
//! No thread that flushes or polls waits for another thread. Each of the ring's two queues belongs
//! to one thread at a time, usually the appending thread. A thread that finds a queue taken leaves
//! its work to the holder (`combiner.rs`). Only a caller that sleeps until its flush has ended
//! waits for the queues, and holds the completions meanwhile.
//!
//! On a kernel that needs a submitter (`uring_submitter.rs`), no other thread passes a direct write
//! to the kernel. Any other thread that meets a write in the queue stops there, and wakes the
//! submitter.
//!
//! The kernel runs flushes on workers, and keeps a set of workers for each thread that submits: up
//! to 4 for each core, and no more than the ring has entries. So with several logs, no thread of a
//! pool submits. Such a thread makes its flushes by `fdatasync`, and leaves all other submissions
//! to one thread, the *delegate*. A pinned thread that would confine its workers (`affinity.rs`)
//! leaves its flushes to the delegate too.
//!
//! Which errors are temporary:
//! - `io_uring_enter`, which submits requests, may return EINTR, EAGAIN (out of memory) or EBUSY
//!   (too many unread completions). Then the kernel has accepted no request, or only some; the rest
//!   is still in the ring. Completions are read, and the call is repeated. After
//!   [`REFUSAL_TIMEOUT`] all flushes fail, with an error that says so.
//! - A flush that completes with EINTR, or with ECANCELED because its submitter has exited, did not
//!   run to its end. Such a flush has not reported an error: the kernel keeps any error for the
//!   next flush of the file. So the file is flushed again, a bounded number of times.
//! - A flush that completes with any other error is final for its log, even with EAGAIN. `fsync`
//!   never returns EAGAIN of its own, so the code may be the file system's error for a write, and a
//!   second flush would succeed although the pages are lost.
//! - A direct write is not repeated here. The caller still has the bytes, and decides whether to
//!   retry (`uring_writer.rs`).

use std::collections::VecDeque;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender, SyncSender, TrySendError};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use io_uring::{IoUring, Probe, opcode, squeue, types};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::io::ReadWriteFlags;

use crate::backend::direct::Pages;
use crate::backend::disk_file::{DiskFile, retry_interrupted};
use crate::backend::pool::Pool;
use crate::backend::ticket::{Request, Ticket};
use crate::backend::uring_submitter::{Submitter, survives_freeze};
use crate::backend::{File, affinity, job};
use crate::combiner::Combiner;

/// Files in the ring at a time: the bits of [`Uring::free`].
const SLOTS: usize = affinity::RING_ENTRIES as usize;
const _: () = assert!(SLOTS == u64::BITS as usize);

/// How long the kernel may refuse requests before all flushes fail.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause before requests that the kernel refused are submitted again.
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// How many interrupted flushes are repeated, in a row.
const MAX_INTERRUPTIONS: usize = 1000;

/// After a request that takes this long, a kernel thread issues the next requests. On ext4, the
/// issuer of a direct write can wait for the file system's journal, to update the file's times.
const SLOW_REQUEST: Duration = Duration::from_millis(20);

/// How often a waiting thread that may not submit checks for a refusal or a failure of the ring.
/// Neither is a completion.
const CHECK_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 20_000_000,
};

pub(crate) struct Uring {
    ring: IoUring,
    pub(super) event: Arc<OwnedFd>,
    submissions: Combiner<Submissions>,
    completions: Combiner<Completions>,
    /// Jobs for the holder of the submissions. The channel is rarely used, and can allocate only
    /// when used.
    handed: Sender<Job>,
    /// `None` if any thread may submit a direct write.
    submitter: Option<Submitter>,
    /// Direct writes for the submitter. Never allocates.
    writes: SyncSender<Job>,
    /// The thread runs only while it is needed.
    delegate: OnceLock<Pool<()>>,
    /// Set once there are several logs.
    expects_pools: AtomicBool,
    /// A bit for each free slot. The submissions clear it, and the completions set it.
    free: AtomicU64,
    /// The number of jobs that wait or are in the ring.
    unfinished: AtomicUsize,
    /// See [`SLOW_REQUEST`].
    is_disk_slow: AtomicBool,
    /// The kernel has not accepted all requests in the submission queue.
    is_refused: AtomicBool,
    /// Why the ring accepts no jobs any more.
    failed: OnceLock<Arc<io::Error>>,
    /// Errors for the next calls of the kernel.
    #[cfg(test)]
    test_errors: crate::lock::Mutex<VecDeque<rustix::io::Errno>>,
    /// The thread of each call of the kernel that had requests to submit.
    #[cfg(test)]
    test_callers: crate::lock::Mutex<Vec<thread::Thread>>,
    /// The number of writes that were left to a worker of the kernel because they overlap.
    #[cfg(test)]
    test_async_writes: AtomicUsize,
}

/// A direct write.
#[derive(Clone)]
pub(crate) struct Write {
    /// Has a handle for direct I/O.
    pub(crate) file: DiskFile,
    pub(crate) offset: u64,
    pub(crate) pages: Arc<Pages>,
    /// A short write ends with EAGAIN.
    pub(crate) on_end: Arc<dyn Fn(io::Result<()>) + Send + Sync>,
}

#[derive(Clone)]
enum Job {
    Flush(Request),
    Write(Write),
}

impl Job {
    fn entry(&self) -> squeue::Entry {
        match self {
            Job::Flush(request) => opcode::Fsync::new(types::Fd(request.file.file.as_raw_fd()))
                .flags(types::FsyncFlags::DATASYNC)
                .build(),
            Job::Write(write) => {
                // Through the other handle the write is just as durable.
                let file = write.file.direct().unwrap_or(&write.file.file);
                let bytes = write.pages.bytes();
                opcode::Write::new(
                    types::Fd(file.as_raw_fd()),
                    bytes.as_ptr(),
                    bytes.len() as u32,
                )
                .offset(write.offset)
                .rw_flags(ReadWriteFlags::DSYNC.bits() as _)
                .build()
            }
        }
    }

    /// Reports the result of the kernel: for a write, the number of bytes.
    fn finish(self, result: io::Result<usize>) {
        match self {
            Job::Flush(request) => request.finish(result.map(drop)),
            Job::Write(Write { pages, on_end, .. }) => {
                let len = pages.bytes().len();
                drop(pages);
                on_end(match result {
                    Ok(written) if written < len => Err(rustix::io::Errno::AGAIN.into()),
                    result => result.map(drop),
                });
            }
        }
    }
}

/// The holder of this state is the only user of the submission queue.
struct Submissions {
    /// The jobs without a slot.
    waiting: VecDeque<Job>,
    handed: Receiver<Job>,
    writes: Receiver<Job>,
    /// The submission queue may have a direct write, so only the submitter may pass the queue to
    /// the kernel.
    is_reserved: bool,
    /// Has space for every slot.
    started: SyncSender<Started>,
    /// Since when the kernel has been refusing requests.
    refused_since: Option<Instant>,
}

/// The holder of this state is the only user of the completion queue.
struct Completions {
    started: Receiver<Started>,
    /// The jobs in the ring, indexed by the number that identifies each job to the kernel.
    slots: Vec<Option<Started>>,
    /// Number of flushes that signals have interrupted since the last flush that ran to its end.
    interruptions: usize,
    /// The jobs that were in the ring when the ring failed. The kernel may still use them, so their
    /// files stay open.
    abandoned: Vec<Job>,
}

/// A job in the ring.
struct Started {
    job: Job,
    slot: usize,
    since: Instant,
}

impl Completions {
    fn receive_started(&mut self) {
        for started in self.started.try_iter() {
            let slot = started.slot;
            let before = self.slots[slot].replace(started);
            assert!(before.is_none(), "slot {slot} has two jobs");
        }
    }
}

impl Drop for Completions {
    fn drop(&mut self) {
        // Closing the ring does not wait for its requests, so the kernel may still read the pages
        // of a write.
        self.receive_started();
        let in_ring = self.slots.iter().flatten().map(|started| &started.job);
        for job in in_ring.chain(&self.abandoned) {
            if let Job::Write(write) = job {
                std::mem::forget(write.pages.clone());
            }
        }
    }
}

impl fmt::Debug for Uring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Uring")
            .field("in_ring", &self.in_ring())
            .field("unfinished", &self.unfinished)
            .finish()
    }
}

impl Uring {
    /// Creates the ring. Fails if the kernel or a seccomp filter does not allow io_uring. `release`
    /// overrides the running kernel's release string.
    pub(crate) fn start(release: Option<&str>) -> io::Result<Uring> {
        let system = rustix::system::uname();
        let release = release.unwrap_or(system.release().to_str().unwrap_or_default());
        let ring = IoUring::new(affinity::RING_ENTRIES)?;
        let mut probe = Probe::new();
        ring.submitter().register_probe(&mut probe)?;
        if !probe.is_supported(opcode::Fsync::CODE) {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "io_uring does not support fsync",
            ));
        }
        let event = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        loop {
            match ring.submitter().register_eventfd(event.as_raw_fd()) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                registered => break registered?,
            }
        }
        let (hand_over, handed) = mpsc::channel();
        let (write, writes) = mpsc::sync_channel(SLOTS);
        let (start, started) = mpsc::sync_channel(SLOTS);
        Ok(Uring {
            ring,
            event: Arc::new(event),
            submissions: Combiner::new(Submissions {
                waiting: VecDeque::new(),
                handed,
                writes,
                is_reserved: false,
                started: start,
                refused_since: None,
            }),
            completions: Combiner::new(Completions {
                started,
                slots: (0..SLOTS).map(|_| None).collect(),
                interruptions: 0,
                abandoned: Vec::new(),
            }),
            handed: hand_over,
            submitter: (!survives_freeze(release)).then(Submitter::default),
            writes: write,
            delegate: OnceLock::new(),
            expects_pools: AtomicBool::new(false),
            free: AtomicU64::new(u64::MAX),
            unfinished: AtomicUsize::new(0),
            is_disk_slow: AtomicBool::new(false),
            is_refused: AtomicBool::new(false),
            failed: OnceLock::new(),
            #[cfg(test)]
            test_errors: Default::default(),
            #[cfg(test)]
            test_callers: Default::default(),
            #[cfg(test)]
            test_async_writes: Default::default(),
        })
    }

    /// Starts the submitter if the kernel needs one. The submitter keeps the ring until
    /// [`Uring::end_writes`]. If started by the first write, the submitter would inherit the core
    /// to which the appending thread is pinned.
    pub(crate) fn allow_writes(self: &Arc<Self>) -> io::Result<()> {
        let Some(submitter) = &self.submitter else {
            return Ok(());
        };
        let uring = self.clone();
        submitter.start(move || {
            uring.submissions.request();
            uring.make_due_submissions(true);
        })
    }

    pub(crate) fn poll_until(&self, until: Option<Instant>) {
        if let Some(submitter) = &self.submitter {
            submitter.poll_until(until);
        }
    }

    pub(crate) fn end_writes(&self) {
        if let Some(submitter) = &self.submitter {
            submitter.stop();
        }
    }

    /// Shares the ring, and gives it a delegate.
    pub(crate) fn shared(self) -> Arc<Self> {
        let shared = Arc::new(self);
        let uring = Arc::downgrade(&shared);
        let submit = move |()| _ = uring.upgrade().map(|uring| uring.submit_here());
        let new = || Pool::new("ringraft-uring".into(), submit).serial();
        shared.delegate.get_or_init(new);
        shared
    }

    /// From now on, the threads of pools submit nothing themselves.
    pub(crate) fn expect_pools(&self) {
        self.expects_pools.store(true, Ordering::Relaxed);
    }

    fn is_on_pool(&self) -> bool {
        job::is_this_thread() && self.expects_pools.load(Ordering::Relaxed)
    }

    /// The delegate, if this thread may not submit.
    fn delegate(&self) -> Option<&Pool<()>> {
        let delegates = self.is_on_pool() || affinity::confines_workers();
        self.delegate.get().filter(|_| delegates)
    }

    pub(crate) fn completion_fd(&self) -> RawFd {
        self.event.as_raw_fd()
    }

    /// Starts to flush some files. The outcomes, and any error of the ring, arrive in the requests'
    /// tickets. On a thread of a pool, the flushes have ended when this returns.
    pub(crate) fn flush(&self, files: impl Iterator<Item = Request>) {
        if self.is_on_pool() {
            return files.for_each(|request| request.finish(request.file.sync()));
        }
        self.add(files.map(Job::Flush));
    }

    /// Starts a direct write. Call [`Uring::allow_writes`] before.
    pub(crate) fn write(&self, write: Write) {
        let job = Job::Write(write);
        let Some(submitter) = &self.submitter else {
            return self.add(std::iter::once(job));
        };
        self.unfinished.fetch_add(1, Ordering::SeqCst);
        if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) =
            self.writes.try_send(job)
        {
            self.hand_over(job);
        }
        submitter.wake();
    }

    fn add(&self, jobs: impl Iterator<Item = Job>) {
        let jobs = jobs.inspect(|_| _ = self.unfinished.fetch_add(1, Ordering::SeqCst));
        if let Some(mut submissions) = self.submissions.try_take() {
            submissions.waiting.extend(jobs);
        } else {
            jobs.for_each(|job| self.hand_over(job));
        }
        self.submit();
        if self.failed.get().is_some() {
            self.reap(); // Fails the jobs in the ring.
        }
    }

    /// Queues a job for the next [`Uring::submit`].
    fn hand_over(&self, job: Job) {
        let is_sent = self.handed.send(job).is_ok();
        assert!(is_sent, "the submissions have the receiver");
    }

    pub(crate) fn is_flushing(&self) -> bool {
        self.unfinished.load(Ordering::SeqCst) > 0
    }

    fn in_ring(&self) -> usize {
        self.free.load(Ordering::SeqCst).count_zeros() as usize
    }

    /// Moves waiting jobs into free slots, and submits the jobs. After a failure of the ring, fails
    /// the jobs instead.
    fn submit(&self) {
        if let Some(delegate) = self.delegate() {
            return delegate.add(());
        }
        self.submit_here();
    }

    /// Without a thread for the delegate, its caller gets here too.
    fn submit_here(&self) {
        self.submissions.request();
        self.make_due_submissions(self.submitter.is_none());
    }

    /// `may_write`: this thread may submit direct writes.
    fn make_due_submissions(&self, may_write: bool) {
        while let Some(mut submissions) = self.submissions.take_due() {
            let has_met_write = self.fill_slots(&mut submissions, may_write);
            let is_barred = submissions.is_reserved && !may_write;
            if self.failed.get().is_none()
                && !is_barred
                && let Err(error) = self.pass_to_kernel(&mut submissions)
            {
                self.failed.get_or_init(|| Arc::new(error));
                self.wake_caller(); // The caller reaps, which fails the jobs in the ring.
            }
            if let Some(error) = self.failed.get() {
                (submissions.waiting.drain(..)).for_each(|job| self.fail(job, error));
            }
            drop(submissions); // The submitter does not wait for the submissions.
            if let Some(submitter) = &self.submitter
                && (has_met_write || is_barred)
            {
                submitter.wake();
            }
        }
    }

    /// Returns whether the filling has stopped at a direct write that this thread may not submit.
    fn fill_slots(&self, submissions: &mut Submissions, may_write: bool) -> bool {
        if self.submitter.is_some() {
            submissions.waiting.extend(submissions.writes.try_iter());
        }
        submissions.waiting.extend(submissions.handed.try_iter());
        while self.failed.get().is_none()
            && let free @ 1.. = self.free.load(Ordering::SeqCst)
            && let Some(job) = submissions.waiting.pop_front()
        {
            let mut overlaps = false;
            if let (Job::Write(_), Some(submitter)) = (&job, &self.submitter) {
                if !may_write {
                    submissions.waiting.push_front(job);
                    return true;
                }
                submissions.is_reserved = true;
                overlaps = submitter.writes_in_ring.fetch_add(1, Ordering::SeqCst) > 0;
                #[cfg(test)]
                (self.test_async_writes).fetch_add(overlaps.into(), Ordering::SeqCst);
            }
            let slot = free.trailing_zeros() as usize;
            self.free.fetch_and(!(1 << slot), Ordering::SeqCst);
            let mut entry = job.entry().user_data(slot as u64);
            if overlaps || self.is_disk_slow.load(Ordering::Relaxed) {
                entry = entry.flags(squeue::Flags::ASYNC);
            }
            let since = Instant::now();
            let sent = submissions.started.try_send(Started { job, slot, since });
            assert!(sent.is_ok(), "more than {SLOTS} jobs have a slot");
            // SAFETY: this thread holds the submissions, so this is the only view of the submission
            // queue. The entry's file descriptor stays open, and the pages of a write stay in place
            // and unchanged, because the completions share both until the completion was read. If
            // it never is, their `drop` leaks the pages.
            let pushed = unsafe { self.ring.submission_shared().push(&entry) };
            assert!(
                pushed.is_ok(),
                "the ring is full with fewer than {SLOTS} flushes"
            );
        }
        false
    }

    /// Submits the requests in the submission queue. An error is final for the ring.
    fn pass_to_kernel(&self, submissions: &mut Submissions) -> io::Result<()> {
        #[cfg(test)]
        // SAFETY: this thread holds the submissions, so this is the only view of their queue.
        if !unsafe { self.ring.submission_shared() }.is_empty() {
            self.test_callers.lock().push(thread::current());
        }
        let is_refused = loop {
            match self.enter(0) {
                Ok(_) => {
                    submissions.refused_since = None;
                    // The kernel may have run out of memory after some of the requests.
                    // SAFETY: this thread holds the submissions, so this is the only view of the
                    // submission queue.
                    break !unsafe { self.ring.submission_shared() }.is_empty();
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if is_temporary(&e) => {
                    let since = submissions.refused_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= REFUSAL_TIMEOUT {
                        let text = format!(
                            "io_uring has accepted no flush for {} s: {e}; FlushBackend::Thread works without io_uring",
                            REFUSAL_TIMEOUT.as_secs()
                        );
                        return Err(io::Error::new(e.kind(), text));
                    }
                    thread::sleep(RETRY_PAUSE);
                    break true;
                }
                Err(e) => return Err(e),
            }
        };
        submissions.is_reserved &= is_refused;
        self.is_refused.store(is_refused, Ordering::Relaxed);
        if is_refused {
            self.wake_caller();
        }
        Ok(())
    }

    fn enter(&self, want: usize) -> io::Result<usize> {
        #[cfg(test)]
        if let Some(error) = self.test_errors.lock().pop_front() {
            return Err(error.into());
        }
        self.ring.submit_and_wait(want)
    }

    /// Wakes the caller of [`Uring::reap`]: requests that the kernel has not accepted never
    /// complete.
    fn wake_caller(&self) {
        // Fails only if the event is set already, for 2^64 - 1 unread times.
        let _ = retry_interrupted(|| rustix::io::write(&self.event, &1_u64.to_ne_bytes()));
    }

    /// Ends a job with the error of the ring.
    fn fail(&self, job: Job, error: &Arc<io::Error>) {
        self.unfinished.fetch_sub(1, Ordering::SeqCst);
        job.finish(Err(io::Error::new(error.kind(), error.clone())));
    }

    /// Takes all completions, and reports them to their logs. Never waits.
    pub(crate) fn reap(&self) {
        self.completions.request();
        while let Some(mut completions) = self.completions.take_due() {
            self.take_completions(&mut completions);
        }
    }

    /// Waits until the flush is complete. Other threads that wait for their flushes wait for this
    /// thread too.
    pub(crate) fn wait(&self, ticket: &Ticket) {
        self.wait_until(|| ticket.is_complete());
    }

    /// Waits until `is_over` returns true. The end of a submitted request must make `is_over` true.
    pub(crate) fn wait_until(&self, is_over: impl Fn() -> bool) {
        let mut completions = self.completions.wait_and_take();
        loop {
            self.take_completions(&mut completions);
            if is_over() {
                break;
            }
            self.await_completion();
        }
        drop(completions);
        // Other threads may have left their completions here.
        self.reap();
    }

    /// May return early.
    fn await_completion(&self) {
        if self.submitter.is_some() || self.delegate().is_some() {
            return self.await_without_entering();
        }
        // The caller's job has to be in the submission queue. If another thread queued the job
        // later and the kernel refused it, this thread would sleep forever.
        self.fill_slots(&mut self.submissions.wait_and_take(), true);
        self.make_due_submissions(true);
        if self.failed.get().is_some() {
            return self.submit(); // Fails the waiting jobs.
        }
        match self.enter(1) {
            Ok(_) => {}
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) if is_temporary(&e) => {
                self.is_refused.store(true, Ordering::Relaxed);
                thread::sleep(RETRY_PAUSE);
            }
            Err(e) => {
                self.failed.get_or_init(|| Arc::new(e));
                self.submit();
            }
        }
    }

    /// [`Uring::enter`] could submit a write that the submitter has just put into the queue.
    fn await_without_entering(&self) {
        self.submit();
        if self.failed.get().is_none() && !self.is_refused.load(Ordering::Relaxed) {
            // SAFETY: the ring keeps its descriptor open for as long as `self` is borrowed.
            let ring = unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) };
            // After an error the caller looks for completions, and comes back.
            let _ = poll(
                &mut [PollFd::new(&ring, PollFlags::IN)],
                Some(&CHECK_INTERVAL),
            );
        } else {
            thread::sleep(RETRY_PAUSE);
        }
    }

    fn take_completions(&self, completions: &mut Completions) {
        let mut has_freed = false;
        while self.failed.get().is_none()
            // SAFETY: this thread holds the completions, so this is the only view of the completion
            // queue.
            && let Some(completion) = unsafe { self.ring.completion_shared() }.next()
        {
            let slot = completion.user_data() as usize;
            self.complete(completions, slot, completion.result());
            has_freed = true;
        }
        // Either this thread sees a job that has found no slot, or the job's submitter has seen the
        // free slot.
        let has_waiting = || self.in_ring() < self.unfinished.load(Ordering::SeqCst);
        if has_freed && has_waiting() || self.is_refused.load(Ordering::Relaxed) {
            self.submit();
        }
        if let Some(error) = self.failed.get() {
            completions.receive_started();
            for Started { job, .. } in completions.slots.iter_mut().filter_map(Option::take) {
                completions.abandoned.push(job.clone());
                self.fail(job, error);
            }
        }
    }

    /// Frees a slot. Ends the slot's job with the kernel's result, or queues the job again.
    fn complete(&self, completions: &mut Completions, slot: usize, result: i32) {
        completions.receive_started();
        let Started { job, since, .. } = completions.slots[slot].take().expect("it is in use");
        self.free.fetch_or(1 << slot, Ordering::SeqCst);
        if let (Job::Write(_), Some(submitter)) = (&job, &self.submitter) {
            submitter.writes_in_ring.fetch_sub(1, Ordering::SeqCst);
        }
        let is_slow = since.elapsed() >= SLOW_REQUEST;
        self.is_disk_slow.store(is_slow, Ordering::Relaxed);
        let interruptions = [rustix::io::Errno::INTR, rustix::io::Errno::CANCELED];
        let is_interrupted = interruptions.iter().any(|it| result == -it.raw_os_error());
        let is_flush = matches!(job, Job::Flush(_));
        if is_flush && is_interrupted && completions.interruptions < MAX_INTERRUPTIONS {
            completions.interruptions += 1;
            return self.hand_over(job);
        }
        completions.interruptions = 0;
        self.unfinished.fetch_sub(1, Ordering::SeqCst);
        job.finish(match result {
            0.. => Ok(result as usize),
            code => Err(io::Error::from_raw_os_error(-code)),
        });
    }
}

/// Whether the kernel refused the requests only for the moment.
fn is_temporary(error: &io::Error) -> bool {
    let temporary = [rustix::io::Errno::AGAIN, rustix::io::Errno::BUSY];
    rustix::io::Errno::from_io_error(error).is_some_and(|error| temporary.contains(&error))
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;
    use crate::backend::disk::Disk;
    use crate::backend::{Dir, FlushError};

    /// Skips the test if this machine forbids io_uring.
    fn uring() -> Option<Uring> {
        let skip = |error| crate::tests::skip(format_args!("there is no io_uring: {error}"));
        Uring::start(None).map_err(skip).ok()
    }

    /// Runs the test on a ring that takes the kernel for this release. It gets a function that
    /// starts a write, and the results of the writes.
    fn with_writes(release: &str, test: impl FnOnce(&Uring, &dyn Fn(), &Receiver<bool>)) {
        let Some(_) = uring() else { return };
        let uring = Arc::new(Uring::start(Some(release)).expect("a second ring"));
        uring.allow_writes().expect("a thread");
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (report, ends) = mpsc::channel();
        let mut pages = Pages::with_capacity(4096);
        pages.fill(&[7; 4096]);
        let write = Write {
            file: Disk::new(dir.path()).create("f", 8192).expect("created"),
            offset: 0,
            pages: Arc::new(pages),
            on_end: Arc::new(move |end| _ = report.send(end.is_ok())),
        };
        test(&uring, &|| uring.write(write.clone()), &ends);
        uring.end_writes();
        assert_eq!(Arc::strong_count(&uring), 1, "the submitter has ended");
    }

    /// The names of the threads that have submitted requests.
    fn callers(uring: &Uring) -> Vec<String> {
        let callers = uring.test_callers.lock();
        let mut names = Vec::from_iter(callers.iter().filter_map(|it| Some(it.name()?.to_owned())));
        names.dedup();
        names
    }

    #[test]
    fn only_the_submitter_submits_a_write_unless_the_kernel_survives_a_freeze() {
        let this = thread::current();
        let own = this.name().expect("a test has a name");
        for (release, caller) in [("7.3.0", own), ("6.1.0", "ringraft-submit")] {
            with_writes(release, |uring, write, ends| {
                // The second and third round leave writes in the queue, and without a slot.
                for (refusals, writes) in [(0, 1), (5, 1), (0, 2 * SLOTS + 3)] {
                    *uring.test_errors.lock() = vec![Errno::AGAIN; refusals].into();
                    (0..writes).for_each(|_| write());
                    uring.submit();
                    uring.wait_until(|| !uring.is_flushing());
                    assert_eq!(Vec::from_iter(ends.try_iter()), vec![true; writes]);
                }
                assert_eq!(callers(uring), [caller]);
            });
        }
    }

    #[test]
    fn the_threads_of_pools_leave_all_submissions_to_the_delegate() {
        let Some(uring) = uring().map(Uring::shared) else {
            return;
        };
        uring.expect_pools();
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        job::run(|| flush(&uring, vec![file.clone()])).expect("flushed");
        assert!(callers(&uring).is_empty());

        // The waiting thread frees slots for the flushes of another thread.
        let ticket = start(&uring, vec![file; 2 * SLOTS + 3]);
        uring.test_callers.lock().clear();
        job::run(|| uring.wait(&ticket));
        ticket.outcome().expect("flushed");
        assert_eq!(callers(&uring), ["ringraft-uring"]);
    }

    #[test]
    fn the_workers_of_a_pinned_thread_run_on_the_registered_cores() {
        use rustix::thread::{CpuSet, gettid, sched_getaffinity, sched_setaffinity};
        let Some(uring) = uring() else { return };
        let all = sched_getaffinity(None).expect("its own cores");
        let mut cores = (0..CpuSet::MAX_CPU).filter(|core| all.is_set(*core));
        let (Some(own), Some(other)) = (cores.next(), cores.next()) else {
            return crate::tests::skip(format_args!("it needs two cores"));
        };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        let pinned = move || {
            if let Err(error) = affinity::set_cores_of_workers([other].into_iter()) {
                return crate::tests::skip(format_args!("the workers take no cores: {error}"));
            }
            let mut set = CpuSet::new();
            set.set(own);
            sched_setaffinity(None, &set).expect("pinned");
            flush(&uring, vec![file]).expect("flushed");
            let name = format!("Name:\tiou-wrk-{}\n", gettid().as_raw_nonzero());
            let tasks = std::fs::read_dir("/proc/self/task").expect("a list of threads");
            let status =
                |task: std::fs::DirEntry| std::fs::read_to_string(task.path().join("status"));
            let mut statuses = tasks.flatten().flat_map(status);
            let worker = statuses.find(|it| it.starts_with(&name)).expect("a worker");
            let expected = format!("Cpus_allowed_list:\t{other}\n");
            assert!(worker.contains(&expected), "{worker}");
            let mut most = [0, 0]; // Zeros only ask. The first number is that for files.
            if uring
                .ring
                .submitter()
                .register_iowq_max_workers(&mut most)
                .is_ok()
            {
                assert!(most[0] >= 8, "only {} flushes overlap", most[0]);
            }
        };
        thread::spawn(pinned).join().expect("no panic");
    }

    #[test]
    fn no_other_thread_submits_a_write_that_waits_or_was_refused() {
        with_writes("6.1.0", |uring, write, ends| {
            uring.end_writes(); // The test takes the turns of the submitter.
            let calls = || uring.test_callers.lock().len();
            write();
            for (turns, error) in [(0, Some(Errno::AGAIN)), (1, None)] {
                uring.submit();
                assert_eq!(calls(), turns);
                uring.test_errors.lock().extend(error);
                uring.submissions.request();
                uring.make_due_submissions(true);
            }
            uring.wait_until(|| !uring.is_flushing());
            assert_eq!(ends.try_recv(), Ok(true));
        });
    }

    #[test]
    fn the_submitter_leaves_a_write_that_overlaps_to_a_worker_of_the_kernel() {
        with_writes("6.1.0", |uring, write, _| {
            for (writes, overlapping) in [(1, 0), (1, 0), (3, 2)] {
                (0..writes).for_each(|_| write());
                while uring.in_ring() < writes {
                    thread::yield_now();
                }
                uring.wait_until(|| !uring.is_flushing());
                assert_eq!(uring.test_async_writes.load(Ordering::SeqCst), overlapping);
            }
        });
    }

    #[test]
    fn an_error_that_the_submitter_gets_ends_a_wait() {
        with_writes("6.1.0", |uring, write, ends| {
            *uring.test_errors.lock() = [Errno::IO].into();
            for _ in 0..2 {
                write();
                uring.wait_until(|| !uring.is_flushing());
                assert_eq!(ends.recv(), Ok(false));
            }
        });
    }

    /// Starts a flush, and returns its ticket.
    fn start(uring: &Uring, mut files: Vec<DiskFile>) -> Arc<Ticket> {
        let ticket = Ticket::new(None);
        uring.flush(ticket.requests(&mut files));
        ticket
    }

    fn flush(uring: &Uring, files: Vec<DiskFile>) -> Result<(), FlushError> {
        let ticket = start(uring, files);
        uring.wait(&ticket);
        ticket.outcome()
    }

    /// Waits for a signal of the eventfd, and takes it.
    fn sleep(uring: &Uring) {
        let limit = Timespec {
            tv_sec: 10,
            tv_nsec: 0,
        };
        let mut fds = [PollFd::new(&uring.event, PollFlags::IN)];
        assert_eq!(poll(&mut fds, Some(&limit)).expect("poll"), 1, "woken");
        rustix::io::read(&uring.event, &mut [0; 8]).expect("it is set");
    }

    #[test]
    fn each_completion_wakes_a_sleeping_thread() {
        let Some(uring) = uring() else { return };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        for round in 0..3_u8 {
            file.write_at(0, &[round; 4096]).expect("written");
            let ticket = start(&uring, vec![file.clone()]);
            sleep(&uring);
            // The completion is posted before the event, so it is there now.
            uring.reap();
            assert!(ticket.is_complete());
            ticket.outcome().expect("flushed");
        }
    }

    #[test]
    fn a_refused_flush_is_submitted_again() {
        let Some(uring) = uring() else { return };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        for wait in [false, true] {
            *uring.test_errors.lock() =
                [Errno::AGAIN, Errno::INTR, Errno::BUSY, Errno::AGAIN].into();
            file.write_at(0, &[7; 4096]).expect("written");
            let ticket = start(&uring, vec![file.clone(); 3]);
            while !ticket.is_complete() {
                if wait {
                    uring.wait(&ticket);
                } else {
                    // A sleeping thread has to be woken for each attempt.
                    sleep(&uring);
                    uring.reap();
                }
            }
            ticket.outcome().expect("flushed");
            assert!(uring.test_errors.lock().is_empty());
        }
    }

    #[test]
    fn a_kernel_that_keeps_refusing_flushes_is_an_error_of_all_logs() {
        let Some(uring) = uring() else { return };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        *uring.test_errors.lock() = [Errno::AGAIN; 3].into();
        let tickets = [(); 2].map(|()| start(&uring, vec![file.clone()]));
        let since = Instant::now().checked_sub(REFUSAL_TIMEOUT);
        if since.is_none() {
            return crate::tests::skip("this machine has only just started");
        }
        uring.submissions.wait_and_take().refused_since = since;
        uring.reap();
        for ticket in tickets.into_iter().chain([start(&uring, vec![file])]) {
            assert!(ticket.is_complete());
            let error = ticket.outcome().expect_err("refused").source.to_string();
            assert!(error.contains("has accepted no flush"), "{error}");
        }
    }

    #[test]
    fn any_other_error_of_the_kernel_is_final() {
        let Some(uring) = uring() else { return };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        *uring.test_errors.lock() = [Errno::IO].into();
        flush(&uring, vec![file.clone()]).expect_err("not temporary");
        flush(&uring, vec![file]).expect_err("it is not tried again");
    }

    #[test]
    fn a_short_write_is_no_success() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        let mut pages = Pages::with_capacity(8192);
        pages.fill(&[7; 8192]);
        let (report, ends) = std::sync::mpsc::channel();
        let job = Job::Write(Write {
            file,
            offset: 0,
            pages: Arc::new(pages),
            on_end: Arc::new(move |end| report.send(end.is_ok()).expect("the test waits")),
        });
        for written in [0, 4096, 8192] {
            job.clone().finish(Ok(written));
        }
        assert_eq!(Vec::from_iter(ends.try_iter()), [false, false, true]);
    }

    #[test]
    fn more_files_than_ring_slots_are_flushed_in_rounds() {
        let Some(uring) = uring() else { return };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let disk = Disk::new(dir.path());
        let file = disk.create("f", 8192).expect("created");
        flush(&uring, vec![file; SLOTS * 2 + 3]).expect("flushed");
        assert_eq!((uring.in_ring(), uring.is_flushing()), (0, false));
    }

    #[test]
    fn the_file_that_cannot_be_flushed_is_named_and_only_its_log_fails() {
        let Some(uring) = uring() else { return };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let disk = Disk::new(dir.path());
        let good = disk.create("good", 4096).expect("created");
        // A pipe cannot be flushed: the kernel returns EINVAL.
        let (_, pipe) = std::io::pipe().expect("a pipe");
        let bad = DiskFile::for_test(std::fs::File::from(OwnedFd::from(pipe)), "bad");
        let failing = start(&uring, vec![good.clone(), bad]);
        let other = start(&uring, vec![good]);
        uring.wait(&failing);
        let error = failing.outcome().expect_err("a pipe is not flushed");
        assert_eq!(error.path.to_str(), Some("bad"));
        assert_eq!(error.source.kind(), io::ErrorKind::InvalidInput);
        uring.wait(&other);
        other.outcome().expect("flushed");
    }

    #[test]
    fn a_flush_is_left_to_a_thread_that_is_submitting() {
        let Some(uring) = uring() else { return };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        let submitter = uring.submissions.wait_and_take();
        let ticket = start(&uring, vec![file]);
        assert_eq!((uring.in_ring(), uring.is_flushing()), (0, true));
        drop(submitter);
        uring.submit();
        uring.wait(&ticket);
        ticket.outcome().expect("flushed");
    }

    #[test]
    fn a_thread_that_waits_submits_the_flush_that_it_has_handed_over() {
        let Some(uring) = uring() else { return };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        let submitter = uring.submissions.wait_and_take();
        let ticket = start(&uring, vec![file]);
        drop(submitter);
        *uring.test_errors.lock() = [Errno::AGAIN; 2].into();
        uring.wait(&ticket);
        ticket.outcome().expect("flushed");
        assert!(uring.test_errors.lock().is_empty());
    }

    #[test]
    fn threads_that_race_for_the_ring_and_its_slots_lose_no_flush() {
        let Some(uring) = uring() else { return };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        let race = |waits: bool| {
            for round in 0..40 {
                let ticket = start(&uring, vec![file.clone(); 1 + round]);
                let since = Instant::now();
                while !ticket.is_complete() {
                    assert!(since.elapsed().as_secs() < 60, "{uring:?}");
                    if waits {
                        uring.wait(&ticket);
                    }
                    uring.reap();
                    thread::yield_now();
                }
                ticket.outcome().expect("flushed");
            }
        };
        thread::scope(|scope| {
            for waits in [false, false, true, true] {
                scope.spawn(move || race(waits));
            }
        });
        assert_eq!((uring.in_ring(), uring.is_flushing()), (0, false));
    }

    #[test]
    fn a_thread_that_waits_does_not_stop_the_others() {
        let Some(uring) = uring() else { return };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 8192).expect("created");
        // As if another thread slept until its flush has ended.
        let sleeper = uring.completions.wait_and_take();
        let ticket = start(&uring, vec![file]);
        sleep(&uring);
        uring.reap();
        assert!(!ticket.is_complete(), "left to the sleeper");
        drop(sleeper);
        uring.reap();
        ticket.outcome().expect("flushed");
        assert!(ticket.is_complete());
    }
}
