//! Flushes files by `fdatasync`, on a few threads.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::{fmt, io};

use crate::medium::File;
use crate::medium::ticket::{Request, Ticket};

/// Settling a log flushes two files, and its next records must not wait for them.
const THREADS: usize = 3;

/// The threads that flush files. Their lock is never held during a flush.
pub(crate) struct FlushThread {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    requested: Condvar,
    ended: Condvar,
}

#[derive(Default)]
struct State {
    requests: VecDeque<Request>,
    stop: bool,
}

fn wait<'a>(event: &Condvar, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
    event.wait(state).unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    /// No code panics while it holds the lock, so the state behind a poisoned mutex is still
    /// consistent.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self) {
        loop {
            let mut state = self.state();
            let request = loop {
                match state.requests.pop_front() {
                    Some(request) => break request,
                    None if state.stop => return,
                    None => state = wait(&self.requested, state),
                }
            };
            drop(state);
            // Treat a panic as a failed flush. If the thread ended, the logs would wait forever.
            let outcome = catch_unwind(AssertUnwindSafe(|| request.file.sync()))
                .unwrap_or_else(|_| Err(io::Error::other("the flush panicked")));
            request.finish(outcome);
            if request.ticket.is_complete() {
                // A thread that found the flush incomplete is asleep once this gets the lock.
                drop(self.state());
                self.ended.notify_all();
            }
        }
    }
}

impl FlushThread {
    pub(crate) fn start() -> io::Result<FlushThread> {
        let mut flusher = FlushThread {
            shared: Arc::default(),
            threads: Vec::new(),
        };
        for _ in 0..THREADS {
            let shared = flusher.shared.clone();
            let thread = std::thread::Builder::new().name("ringraft-flush".into());
            flusher.threads.push(thread.spawn(move || shared.run())?);
        }
        Ok(flusher)
    }

    pub(crate) fn flush(&self, requests: impl Iterator<Item = Request>) {
        for request in requests {
            self.shared.state().requests.push_back(request);
            self.shared.requested.notify_one();
        }
    }

    pub(crate) fn wait(&self, ticket: &Ticket) {
        let mut state = self.shared.state();
        while !ticket.is_complete() {
            state = wait(&self.shared.ended, state);
        }
    }
}

impl fmt::Debug for FlushThread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FlushThread")
            .field("waiting", &self.shared.state().requests.len())
            .finish_non_exhaustive()
    }
}

impl Drop for FlushThread {
    fn drop(&mut self) {
        self.shared.state().stop = true;
        self.shared.requested.notify_all();
        for thread in self.threads.drain(..) {
            // The thread does not panic. If it did, the panic was reported there.
            let _ = thread.join();
        }
    }
}
