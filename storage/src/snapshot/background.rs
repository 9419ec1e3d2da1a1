//! Runs one job at a time on a thread of its own.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver};

use crate::backend::pool::Pool;

/// Runs a job while its owner continues. Dropping the `Background` waits for the running job.
#[derive(Debug)]
pub(super) struct Background<T> {
    work: fn(&mut T),
    /// `None`: jobs run on the owner's thread.
    pool: Option<Pool<T>>,
    /// `None` is the result of a job that has panicked.
    results: Receiver<Option<T>>,
    /// The result of a job that ran on the owner's thread.
    done: Option<T>,
    is_in_pool: bool,
}

impl<T: Send + 'static> Background<T> {
    pub(super) fn new(name: &'static str, has_thread: bool, work: fn(&mut T)) -> Self {
        let (back, results) = mpsc::sync_channel(1);
        let run = move |mut job| {
            let ran = catch_unwind(AssertUnwindSafe(|| work(&mut job)));
            let _ = back.send(ran.ok().map(|()| job)); // The receiver is dropped after the pool.
        };
        Self {
            work,
            pool: has_thread.then(|| Pool::new(name.into(), run).serial()),
            results,
            done: None,
            is_in_pool: false,
        }
    }

    /// Starts the next job. The result of the previous job must have been taken.
    pub(super) fn start(&mut self, mut job: T) {
        assert!(self.done.is_none() && !self.is_in_pool, "a job at a time");
        if let Some(pool) = &self.pool {
            self.is_in_pool = true;
            pool.add(job);
        } else {
            (self.work)(&mut job);
            self.done = Some(job);
        }
    }

    /// Waits for the running job, and returns its result. `None` if there is no job.
    pub(super) fn wait(&mut self) -> Option<T> {
        if !std::mem::take(&mut self.is_in_pool) {
            return self.done.take();
        }
        let result = self.results.recv().ok().flatten();
        Some(result.expect("the job has not panicked"))
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn a_job_returns_its_result() {
        for has_thread in [false, true] {
            let mut background = Background::new("test", has_thread, |(number, id)| {
                *number *= 2;
                *id = thread::current().id();
            });
            assert_eq!(background.wait(), None);
            for number in 0..100 {
                background.start((number, thread::current().id()));
                let (number_then, id) = background.wait().expect("begun");
                assert_eq!(number_then, 2 * number);
                assert_eq!(id != thread::current().id(), has_thread);
            }
            // A started job runs to its end, even if its result is not awaited.
            let (sender, receiver) = mpsc::channel();
            let mut last = Background::new("test", has_thread, |sender: &mut mpsc::Sender<()>| {
                let _ = sender.send(());
            });
            last.start(sender);
            drop(last);
            assert_eq!(receiver.try_recv(), Ok(()));
        }
    }
}
