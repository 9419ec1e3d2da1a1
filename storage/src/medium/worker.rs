//! The background thread of an environment: prepares and purges segments for all its logs.
//!
//! A log keeps its jobs itself, in order, and only tells the thread that there are some. So a log
//! that needs a result before the thread has come to it does the job itself, and no log depends on
//! the jobs of another.

use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};

use crate::medium::low_priority::at_low_priority;

/// Does the waiting jobs of one log. Must not panic.
pub type Work = Arc<dyn Fn() + Send + Sync>;

/// Length of the queue. What does not fit is done when the log announces its next job, or needs the
/// result.
const MAX_WAITING: usize = 1024;

/// The default starts its thread with the first job. The thread ends when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Worker(OnceLock<Option<WorkerThread>>);

struct WorkerThread {
    /// `None` only while it is being dropped.
    queue: Option<SyncSender<Work>>,
    handle: Option<JoinHandle<()>>,
}

impl Worker {
    /// Starts the thread now. With the first job it would inherit the core to which the appending
    /// thread is pinned.
    pub(crate) fn start() -> Worker {
        Worker(OnceLock::from(WorkerThread::start()))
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
        let handle = thread::Builder::new()
            .name("ringraft-preallocate".into())
            .spawn(move || {
                at_low_priority();
                // A receiver that blocks in the channel would share a lock with the senders.
                loop {
                    match to_do.try_recv() {
                        Ok(work) => work(),
                        Err(TryRecvError::Empty) => thread::park(),
                        Err(TryRecvError::Disconnected) => return,
                    }
                }
            });
        Some(WorkerThread {
            queue: Some(queue),
            handle: Some(handle.ok()?),
        })
    }
}

impl Drop for WorkerThread {
    fn drop(&mut self) {
        self.queue = None;
        self.wake();
        // The last job may hold the last log of the environment. Then this is the thread itself,
        // and it ends next.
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
