//! Flushes files by `fdatasync`, on a pool of threads.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use crate::backend::File;
use crate::backend::pool::Pool;
use crate::backend::ticket::{Request, Ticket};
use crate::lock::{Condvar, Mutex};

/// The threads for a single log. An idle sync flushes two files, and the log's next records must
/// not wait for those flushes.
const THREADS: usize = 3;

/// The threads that flush files.
#[derive(Debug)]
pub(crate) struct FlushThread {
    pool: Pool<Request>,
    completions: Arc<Completions>,
}

/// Wakes the threads that wait for a flush.
#[derive(Debug, Default)]
struct Completions {
    lock: Mutex<()>,
    ended: Condvar,
}

impl FlushThread {
    pub(crate) fn start() -> io::Result<FlushThread> {
        let completions = Arc::<Completions>::default();
        let of_pool = completions.clone();
        let pool = Pool::new("ringraft-flush".into(), move |it| flush(&it, &of_pool));
        let pool = pool.with_threads(THREADS)?;
        Ok(FlushThread { pool, completions })
    }

    pub(crate) fn allow_growth(&self) {
        self.pool.allow_growth();
    }

    pub(crate) fn poll_until(&self, until: Option<Instant>) {
        self.pool.polling().set(until);
    }

    pub(crate) fn flush(&self, requests: impl Iterator<Item = Request>) {
        requests.for_each(|request| self.pool.add(request));
    }

    pub(crate) fn wait(&self, ticket: &Ticket) {
        let Completions { lock, ended } = &*self.completions;
        let mut locked = lock.lock();
        while !ticket.is_complete() {
            locked = ended.wait(locked);
        }
    }
}

fn flush(request: &Request, completions: &Completions) {
    // Treat a panic as a failed flush. If the thread ended, the logs would wait forever.
    let outcome = catch_unwind(AssertUnwindSafe(|| request.file.sync()))
        .unwrap_or_else(|_| Err(io::Error::other("the flush panicked")));
    request.finish(outcome);
    if request.ticket.is_complete() {
        // A thread that found the flush incomplete is asleep once this gets the lock.
        drop(completions.lock.lock());
        completions.ended.notify_all();
    }
}
