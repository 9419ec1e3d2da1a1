//! A thread of low priority that runs jobs one after another. It exists only while jobs arrive.
//! Nothing waits for it to end, so a long job delays no shutdown.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, thread};

use storage::lock::{Condvar, Mutex};

/// The thread ends after this time without a job. It outlasts the pause between jobs that come
/// about once a second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// A job may recurse over a deep structure of the user, and an overflow would end the process. Only
/// the pages that are used take memory.
const STACK_BYTES: usize = 64 << 20;

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(crate) struct JobThread(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// Never held during a job.
    queue: Mutex<Queue>,
    added: Condvar,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    has_thread: bool,
}

impl JobThread {
    /// The number of jobs that have not begun.
    pub(crate) fn waiting(&self) -> usize {
        self.0.queue.lock().jobs.len()
    }

    /// Queues a job, which must not panic. Fails if the system refuses the thread.
    pub(crate) fn add(&self, name: impl FnOnce() -> String, job: Job) -> io::Result<()> {
        let mut queue = self.0.queue.lock();
        if !queue.has_thread {
            let inner = self.0.clone();
            let builder = thread::Builder::new().name(name()).stack_size(STACK_BYTES);
            builder.spawn(storage::unpinned(move || inner.work()))?;
            queue.has_thread = true;
        }
        queue.jobs.push_back(job);
        self.0.added.notify_one();
        Ok(())
    }
}

impl Inner {
    fn work(&self) {
        storage::at_low_priority();
        while let Some(job) = self.next_job() {
            job();
        }
    }

    /// `None`: the thread has to end.
    fn next_job(&self) -> Option<Job> {
        let mut queue = self.queue.lock();
        if queue.jobs.is_empty() {
            (queue, _) = self.added.wait_timeout(queue, IDLE_TIMEOUT);
        }
        let job = queue.jobs.pop_front();
        queue.has_thread = job.is_some();
        job
    }
}

impl fmt::Debug for JobThread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JobThread with {} waiting jobs", self.waiting())
    }
}
