//! Long jobs in simulated time.
//!
//! The writer of a snapshot is one blocking call. So it gets a thread, which runs only while the
//! simulator's thread waits for it, and hands control back when it sleeps. The run stays
//! deterministic. A job must not sleep while it holds a lock.

use std::cell::OnceCell;
use std::panic::resume_unwind;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};

thread_local! {
    /// On the thread of a job: where it announces a sleep, and where it learns of its end.
    static SCHEDULER: OnceCell<(Sender<u64>, Receiver<()>)> = const { OnceCell::new() };
}

/// A job that has not ended. If it is dropped, it runs to its end without sleeping.
pub(crate) struct LongJob {
    resume: Option<Sender<()>>,
    sleeps: Receiver<u64>,
    thread: Option<JoinHandle<()>>,
}

impl LongJob {
    /// The job begins with the first [`LongJob::resume`].
    pub(crate) fn new(run: impl FnOnce() + Send + 'static) -> Self {
        let (resume, resumed) = mpsc::channel();
        let (sleep, sleeps) = mpsc::channel();
        let thread = thread::spawn(move || {
            let _ = resumed.recv();
            SCHEDULER.with(|scheduler| drop(scheduler.set((sleep, resumed))));
            run();
        });
        Self {
            resume: Some(resume),
            sleeps,
            thread: Some(thread),
        }
    }

    /// Runs the job until it sleeps, and returns for how many microseconds. `None`: it has ended.
    pub(crate) fn resume(&mut self) -> Option<u64> {
        self.resume.as_ref()?.send(()).ok()?;
        self.sleeps.recv().ok()
    }
}

impl Drop for LongJob {
    fn drop(&mut self) {
        self.resume = None;
        if let Some(Err(panic)) = self.thread.take().map(JoinHandle::join)
            && !thread::panicking()
        {
            resume_unwind(panic);
        }
    }
}

pub(crate) fn is_on_job_thread() -> bool {
    SCHEDULER.with(|scheduler| scheduler.get().is_some())
}

/// Lets simulated time pass. Returns false if this thread runs no job, or its job was dropped.
pub(crate) fn sleep(time_us: u64) -> bool {
    SCHEDULER.with(|scheduler| {
        let ends = scheduler.get();
        ends.is_some_and(|(sleep, resumed)| sleep.send(time_us).is_ok() && resumed.recv().is_ok())
    })
}
