//! The background thread of an environment: prepares and purges segments for all its logs.
//!
//! A log keeps its own jobs, in order, and only tells the thread that jobs are waiting. So a log
//! that needs a result before the thread has reached the job does the job itself, and no log
//! depends on the jobs of another log.
//!
//! With several logs, the thread passes the work to a pool, so that the logs' flushes overlap. Only
//! threads of low priority take the pool's locks.
//!
//! # Priority inversion
//!
//! Appends and flushes take no lock that a thread of low priority holds, because such a thread may
//! wait long for a core. Jobs for segments, the journal's write-back and the list of segments are
//! handed over without a lock. The journal's own thread writes batches, and has the priority of the
//! stages. These waits remain:
//!
//! - A log needs its next segment before it is ready, or the journal needs a file that is being
//!   written back.
//! - A log in the journal makes a long flush while the same file is written back. The two flushes
//!   have to take turns, since the kernel reports an error to only one of them
//!   (`storage/src/journal/health.rs`).
//! - A segment is purged or repaired while the journal has entries of it, or its filter of file
//!   names reports a false positive (`storage/src/journal/names.rs`).
//! - The feed opens a file, or the process has run out of descriptors.
//! - A reader is suspended while it fetches the list of segments, and the list changes twice
//!   meanwhile.

use std::collections::HashMap;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, MutexGuard, OnceLock};
use std::thread::{self, JoinHandle};

use crate::backend::low_priority::at_low_priority;
use crate::backend::pool::Pool;
use crate::lock::Mutex;

/// Does the waiting jobs of one log. Must not panic.
pub type Work = Arc<dyn Fn() + Send + Sync>;

/// Length of the queue. Work that does not fit is done when the log announces its next job, or
/// needs the result.
const MAX_WAITING: usize = 1024;

/// The default starts its thread with the first job. The thread ends when the `Worker` is dropped.
#[derive(Debug, Default)]
pub(crate) struct Worker(OnceLock<Option<WorkerThread>>);

struct WorkerThread {
    /// `None` only during `drop`.
    queue: Option<SyncSender<Work>>,
    handle: Option<JoinHandle<()>>,
    /// Set once there are several logs. Dropped after the thread has ended: a job of the pool may
    /// be waiting for the thread's end, so the thread must not wait for the pool.
    pool: Arc<OnceLock<WorkPool>>,
}

/// Runs each [`Work`] on one thread at a time, so that a log with many jobs does not occupy all
/// threads.
struct WorkPool {
    threads: Pool<Work>,
    announced: Arc<Announced>,
}

/// The work in the pool, by address, and whether the work was announced since its last call began.
#[derive(Default)]
struct Announced(Mutex<HashMap<usize, bool>>);

impl Worker {
    /// Starts the thread now. If started by the first job, the thread would inherit the core to
    /// which the appending thread is pinned.
    pub(crate) fn start() -> Worker {
        Worker(OnceLock::from(WorkerThread::start()))
    }

    /// Lets different work run at the same time from now on.
    pub(crate) fn allow_growth(&self) {
        if let Some(Some(thread)) = self.0.get() {
            thread.pool.get_or_init(WorkPool::new);
        }
    }

    /// Has `work` called soon, unless too much is waiting already. Never blocks.
    pub(crate) fn announce(&self, work: &Work) {
        // If no thread can be started, each log does its jobs when it needs the results.
        if let Some(thread) = self.0.get_or_init(WorkerThread::start) {
            let queue = thread.queue.as_ref().expect("taken only by drop");
            let _ = queue.try_send(work.clone());
            thread.wake();
        }
    }
}

impl WorkerThread {
    fn wake(&self) {
        if let Some(handle) = &self.handle {
            handle.thread().unpark();
        }
    }

    fn start() -> Option<WorkerThread> {
        let (queue, to_do): (_, Receiver<Work>) = sync_channel(MAX_WAITING);
        let pool = Arc::<OnceLock<WorkPool>>::default();
        let of_thread = pool.clone();
        let handle = thread::Builder::new()
            .name("ringraft-preallocate".into())
            .spawn(move || {
                at_low_priority();
                // A receiver that blocks in the channel would share a lock with the senders.
                loop {
                    match to_do.try_recv() {
                        Ok(work) => match of_thread.get() {
                            Some(pool) => pool.add(work),
                            None => work(),
                        },
                        Err(TryRecvError::Empty) => thread::park(),
                        Err(TryRecvError::Disconnected) => return,
                    }
                }
            });
        Some(WorkerThread {
            queue: Some(queue),
            handle: Some(handle.ok()?),
            pool,
        })
    }
}

impl WorkPool {
    fn new() -> Self {
        let announced = Arc::<Announced>::default();
        let of_pool = announced.clone();
        let threads = Pool::new("ringraft-preallocate".into(), move |work: Work| {
            while of_pool.take(&work) {
                work();
            }
        });
        Self { threads, announced }
    }

    fn add(&self, work: Work) {
        if self.announced.lock().insert(address(&work), true).is_none() {
            self.threads.add(work);
        }
    }
}

impl Announced {
    fn lock(&self) -> MutexGuard<'_, HashMap<usize, bool>> {
        self.0.lock()
    }

    /// Whether the work has to be called. Otherwise the work leaves the pool.
    fn take(&self, work: &Work) -> bool {
        let mut announced = self.lock();
        let is_due = announced.insert(address(work), false) == Some(true);
        if !is_due {
            announced.remove(&address(work));
        }
        is_due
    }
}

fn address(work: &Work) -> usize {
    Arc::as_ptr(work).addr()
}

impl Drop for WorkerThread {
    fn drop(&mut self) {
        self.queue = None;
        self.wake();
        // The last job may hold the last log of the environment. Then `drop` runs on the worker
        // thread itself, which ends next.
        if let Some(handle) = self.handle.take()
            && handle.thread().id() != thread::current().id()
        {
            // A panic was reported where it happened.
            let _ = handle.join();
        }
    }
}

impl std::fmt::Debug for WorkerThread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WorkerThread")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn work_that_is_announced_while_it_runs_takes_one_thread_and_runs_again() {
        let ((begin, begun), disk) = (mpsc::channel(), Arc::new(Mutex::new(())));
        let (pool, of_work, held) = (WorkPool::new(), disk.clone(), disk.lock());
        let work: Work = Arc::new(move || {
            begin.send(thread::current().id()).expect("the test waits");
            drop(of_work.lock());
        });
        pool.add(work.clone());
        let first = begun.recv().expect("it runs");
        (0..100).for_each(|_| pool.add(work.clone()));
        drop((held, pool));
        assert_eq!(Vec::from_iter(begun.try_iter()), [first]);
    }

    #[test]
    fn the_last_job_may_end_the_thread() {
        let worker = Arc::new(Worker::default());
        let (done, is_done) = mpsc::channel();
        let held = std::sync::Mutex::new(Some(worker.clone()));
        let (go, gone) = mpsc::channel();
        let gone = std::sync::Mutex::new(gone);
        let work: Work = Arc::new(move || {
            let () = gone.lock().expect("no panic").recv().expect("sent");
            drop(held.lock().expect("no panic").take());
            done.send(()).expect("the test waits");
        });
        worker.announce(&work);
        drop(worker);
        go.send(()).expect("it waits");
        is_done.recv().expect("it did not wait for itself");
    }
}
