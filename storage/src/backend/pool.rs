//! A bounded pool of threads for jobs that wait for the disk. All pools of a host are of this kind,
//! and docs/tuning.md has the sum of their threads. A pool grows with its load, and shrinks when
//! idle.
//!
//! The thread that takes a job starts a spare thread if no other is idle. So a caller usually
//! starts only the first thread. All threads inherit the caller's priority, but not a core to which
//! the caller is pinned (`affinity.rs`).
//!
//! From the third on, each thread adds a descriptor to the reserve (`reserve.rs`). While the
//! process has run out of descriptors, no such thread starts, and those that are not needed as
//! the spare thread end.
//!
//! # The pools of a host
//!
//! Each step has a pool of its own, so that hung steps of one kind stop no other kind. The steps in
//! the first four rows go through `src/runtime/offload.rs`.
//!
//! | step | threads |
//! |---|---|
//! | waiting for the next segment; truncating, replacing and closing a log | a pool behind `disk` or `append` |
//! | recording new peers | a pool behind `transfer` |
//! | the checkpoint of a shutdown | a pool behind the thread that applies |
//! | writing, restoring and verifying snapshots | a pool behind `background`; half of its threads are reserved for groups that stop |
//! | preparing and purging segments | a pool of low priority (`storage/src/backend/worker.rs`) |
//! | votes and records outside the journal | io_uring's workers, or else a pool |
//! | long flushes beside a batch | a pool behind the journal's thread |
//! | the journal's write-back, close and replay | threads that end with the step (`storage/src/backend/parallel.rs`) |
//! | opening groups with `Builder::start_all` | the same |
//!
//! A host that runs a single group needs further threads only for its snapshots, and a running
//! journal starts further threads only for four or more logs.
//!
//! The most threads of a host:
//!
//! | threads | at most |
//! |---|---|
//! | stages and storage | 12 |
//! | seven pools | 32 each |
//! | readers and writers of the snapshots in the pool | 32 |
//! | io_uring's workers, for five threads that submit | 20 for each core, up to 320; without io_uring, a pool of 32 |
//!
//! On top come a thread for each snapshot in transfer, 31 during `Builder::start_all`, and the
//! threads of `own_apply_thread`, captured digests, callbacks and ports. If a pool gets no thread
//! at all, the groups wait for each other.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fmt, io};

use crate::backend::polling::Polling;
use crate::backend::reserve::Share;
use crate::backend::{affinity, job};
use crate::lock::{Condvar, Mutex};

/// The most threads of a pool, or of a parallel step (`parallel.rs`): the queue depth of a SATA
/// disk.
pub const MAX_THREADS: usize = 32;

/// So many threads of each pool get by with the reserve of the logs. With two, a hung job holds up
/// no other job even while the process has no descriptor.
const THREADS_WITHOUT_SHARE: usize = 2;

/// A thread ends after this time without a job. By then the thread's requests have left io_uring,
/// which would cancel them.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Begins jobs in order. Dropping the pool waits for all jobs.
pub struct Pool<T>(Arc<Shared<T>>);

struct Shared<T> {
    name: String,
    run: Box<dyn Fn(T) + Send + Sync>,
    /// Never held during a job, or while a thread is started.
    state: Mutex<State<T>>,
    added: Condvar,
    /// After its job, one thread polls while this lasts, until `is_added` is set.
    polling: Polling,
    is_added: AtomicBool,
}

struct State<T> {
    jobs: VecDeque<T>,
    handles: Vec<JoinHandle<()>>,
    /// The threads that run or are being started, and the threads that have a job.
    thread_count: usize,
    busy_count: usize,
    min_threads: usize,
    max_threads: usize,
    /// A thread polls, and takes the first job without a wake-up.
    has_poller: bool,
    is_ending: bool,
}

// Jobs do not panic, and neither does any code that holds the lock.
impl<T> std::panic::RefUnwindSafe for Shared<T> {}

impl<T: Send + 'static> Pool<T> {
    /// A pool of up to [`MAX_THREADS`] threads, which has none while idle. `run` must not panic.
    pub fn new(name: String, run: impl Fn(T) + Send + Sync + 'static) -> Self {
        Self(Arc::new(Shared {
            name,
            run: Box::new(run),
            state: Mutex::new(State {
                jobs: VecDeque::new(),
                handles: Vec::new(),
                thread_count: 0,
                busy_count: 0,
                min_threads: 0,
                max_threads: MAX_THREADS,
                has_poller: false,
                is_ending: false,
            }),
            added: Condvar::new(),
            polling: Polling::default(),
            is_added: AtomicBool::new(false),
        }))
    }

    /// Keeps the pool to a single thread.
    pub(crate) fn serial(self) -> Self {
        self.0.state().max_threads = 1;
        self
    }

    /// Starts so many permanent threads. The pool gets no others before [`Pool::allow_growth`].
    pub(crate) fn with_threads(self, count: usize) -> io::Result<Self> {
        self.0.state().min_threads = count;
        self.0.state().max_threads = count;
        (0..count).try_for_each(|_| self.0.start_thread(self.0.state()))?;
        Ok(self)
    }

    pub(crate) fn allow_growth(&self) {
        self.0.state().max_threads = MAX_THREADS;
    }

    pub(super) fn polling(&self) -> &Polling {
        &self.0.polling
    }

    /// Queues a job. If the system refuses the pool's first thread, the job runs here.
    pub fn add(&self, job: T) {
        let mut state = self.0.state();
        state.jobs.push_back(job);
        if state.has_poller && state.jobs.len() == 1 {
            drop(state);
            return self.0.is_added.store(true, Ordering::Relaxed);
        } else if !state.lacks_spare() {
            drop(state);
            return self.0.added.notify_one();
        } else if self.0.start_thread(state).is_ok() {
            return;
        }
        // The other threads may have ended meanwhile, and left the job to the refused one.
        let state = self.0.state();
        if state.thread_count == 0 && self.0.start_thread(state).is_err() {
            std::iter::from_fn(|| self.0.state().jobs.pop_front()).for_each(&self.0.run);
        }
    }
}

impl<T> Shared<T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock()
    }
}

impl<T: Send + 'static> Shared<T> {
    fn start_thread(self: &Arc<Self>, mut state: MutexGuard<'_, State<T>>) -> io::Result<()> {
        let is_further = state.thread_count >= state.min_threads.max(THREADS_WITHOUT_SHARE);
        state.thread_count += 1;
        drop(state);
        let started = self.spawn(is_further);
        let mut state = self.state();
        let handle = started.inspect_err(|_| state.thread_count -= 1)?;
        state.handles.push(handle);
        Ok(())
    }

    fn spawn(self: &Arc<Self>, is_further: bool) -> io::Result<JoinHandle<()>> {
        let share = is_further.then(|| Share::of_thread().ok_or(rustix::io::Errno::MFILE));
        let (own, share) = (self.clone(), share.transpose()?);
        let thread = thread::Builder::new().name(self.name.clone());
        thread.spawn(affinity::unpinned(move || own.work(share)))
    }

    fn work(self: &Arc<Self>, share: Option<Share>) {
        let (mut state, mut has_timed_out) = (self.state(), false);
        let mut has_had_job = false;
        loop {
            if share.as_ref().is_some_and(Share::is_lost)
                && state.thread_count > state.min_threads.max(state.busy_count + 1)
            {
                self.added.notify_one(); // This thread may have been woken for a job.
                return state.remove_own_thread();
            } else if let Some(job) = state.jobs.pop_front() {
                state.busy_count += 1;
                if state.lacks_spare() {
                    let _ = self.start_thread(state); // Without it, later jobs wait longer.
                } else {
                    drop(state);
                }
                job::run(|| (self.run)(job));
                state = self.state();
                state.busy_count -= 1;
                (has_timed_out, has_had_job) = (false, true);
            } else if state.is_ending {
                return;
            } else if std::mem::take(&mut has_had_job) && !state.has_poller && self.polling.lasts()
            {
                state.has_poller = true;
                self.is_added.store(false, Ordering::Relaxed);
                drop(state);
                self.polling.wait(|| self.is_added.load(Ordering::Relaxed));
                state = self.state();
                state.has_poller = false;
            } else if state.thread_count <= state.min_threads {
                state = self.added.wait(state);
            } else if has_timed_out && !state.has_one_spare() {
                return state.remove_own_thread();
            } else {
                let (locked, timeout) = self.added.wait_timeout(state, IDLE_TIMEOUT);
                state = locked;
                has_timed_out = timeout.timed_out();
            }
        }
    }
}

impl<T> State<T> {
    /// Whether the next job would find no thread, although the pool may grow.
    fn lacks_spare(&self) -> bool {
        self.busy_count == self.thread_count && self.thread_count < self.max_threads
    }

    fn remove_own_thread(&mut self) {
        self.thread_count -= 1;
        let own = thread::current().id();
        self.handles.retain(|handle| handle.thread().id() != own);
    }

    /// Whether jobs run, and only one thread is left for the next.
    fn has_one_spare(&self) -> bool {
        0 < self.busy_count && self.busy_count + 1 == self.thread_count
    }
}

impl<T> Drop for Pool<T> {
    fn drop(&mut self) {
        self.0.state().is_ending = true;
        self.0.added.notify_all();
        for handle in std::iter::from_fn(|| self.0.state().handles.pop()) {
            // A job may drop the pool. Its thread ends afterwards.
            if handle.thread().id() != thread::current().id() {
                let _ = handle.join(); // A panic was reported where it happened.
            }
        }
    }
}

impl<T> fmt::Debug for Pool<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool")
            .field("name", &self.0.name)
            .field("waiting", &self.0.state().jobs.len())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{RwLock, mpsc};

    use super::*;

    #[test]
    fn beside_a_thread_that_polls_the_others_are_woken_for_further_jobs() {
        let (all, (end, ended)) = (Arc::new(std::sync::Barrier::new(3)), mpsc::channel());
        let pool = Pool::new("pool".into(), move |()| _ = end.send(all.wait()));
        let pool = pool.with_threads(3).expect("they start");
        let limit = Duration::from_secs(600);
        pool.polling().set(Some(std::time::Instant::now() + limit));
        for _ in 0..20 {
            (0..3).for_each(|_| pool.add(()));
            for _ in 0..3 {
                ended.recv_timeout(limit / 10).expect("all three run");
            }
        }
        pool.polling().set(None);
    }

    #[test]
    fn a_pool_grows_only_to_its_limit_and_finishes_its_jobs() {
        for limit in [3, MAX_THREADS] {
            let (disk, (begin, begun)) = (Arc::new(RwLock::new(())), mpsc::channel());
            let of_jobs = disk.clone();
            let pool = Pool::new("pool".into(), move |()| {
                begin.send(()).expect("the test waits");
                drop(of_jobs.read());
            });
            let pool = pool.with_threads(3).expect("they start");
            if limit == MAX_THREADS {
                pool.allow_growth();
            }
            let held = disk.write();
            (0..100).for_each(|_| pool.add(()));
            for _ in 0..limit {
                begun
                    .recv_timeout(Duration::from_secs(60))
                    .expect("another job begins");
            }
            assert_eq!(pool.0.state().thread_count, limit);
            drop((held, pool));
            assert_eq!(begun.try_iter().count(), 100 - limit);
        }
    }
}
