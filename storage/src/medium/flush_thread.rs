//! A thread that flushes files, one after the other.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::{fmt, io};

use crate::medium::File;
use crate::medium::ticket::{Request, Ticket};

/// A thread that flushes files. Its lock is never held during a flush.
pub(crate) struct FlushThread {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// The thread waits for requests, others for the end of their flush.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    requests: VecDeque<Request>,
    stop: bool,
}

impl Shared {
    /// No code panics while it holds the lock, so the state behind a poisoned mutex is still
    /// consistent.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        self.changed
            .wait(state)
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self) {
        loop {
            let mut state = self.state();
            let request = loop {
                match state.requests.pop_front() {
                    Some(request) => break request,
                    None if state.stop => return,
                    None => state = self.wait(state),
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
                self.changed.notify_all();
            }
        }
    }
}

impl FlushThread {
    pub(crate) fn start() -> io::Result<FlushThread> {
        let shared = Arc::<Shared>::default();
        let of_thread = shared.clone();
        let thread = std::thread::Builder::new()
            .name("ringraft-flush".into())
            .spawn(move || of_thread.run())?;
        Ok(FlushThread {
            shared,
            thread: Some(thread),
        })
    }

    pub(crate) fn flush(&self, requests: impl Iterator<Item = Request>) {
        self.shared.state().requests.extend(requests);
        self.shared.changed.notify_all();
    }

    pub(crate) fn wait(&self, ticket: &Ticket) {
        let mut state = self.shared.state();
        while !ticket.is_complete() {
            state = self.shared.wait(state);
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
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // The thread does not panic. If it did, the panic was reported there.
            let _ = thread.join();
        }
    }
}
