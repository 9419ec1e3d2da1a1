//! A measurement is a figure for operators that needs the file system, such as the size of the data
//! directory. A thread takes it on demand, because a hung volume must not stop the event loop.
//!
//! Invariant: a measurement has one thread at most, however many clients ask and however long it
//! hangs.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Questions get the last value once the thread has run for this time. Probes wait for a second.
const MAX_WAIT: Duration = Duration::from_millis(500);

pub(super) struct Measurement<T> {
    measure: Arc<dyn Fn() -> T + Send + Sync>,
    pub(super) last: T,
    thread: Option<JoinHandle<T>>,
    /// When the latest thread was started.
    started: Instant,
    /// `last` is no older than this time.
    measured: Instant,
}

impl<T: Default + Send + 'static> Measurement<T> {
    /// Takes the first value on the calling thread, so call it before the event loop runs.
    pub(super) fn new(measure: impl Fn() -> T + Send + Sync + 'static) -> Self {
        let now = Instant::now();
        Self {
            last: measure(),
            measure: Arc::new(measure),
            thread: None,
            started: now,
            measured: now,
        }
    }

    /// Refreshes the value for a question of the time `asked`. Returns false while the question
    /// should wait; call it again then.
    pub(super) fn refresh(&mut self, asked: Instant) -> bool {
        if let Some(thread) = self.thread.take_if(|it| it.is_finished()) {
            self.last = thread.join().unwrap_or_default();
            self.measured = self.started;
        }
        if asked <= self.measured {
            return true;
        }
        if self.thread.is_none() {
            let measure = self.measure.clone();
            let thread = thread::Builder::new().name("measurement".into());
            self.started = Instant::now();
            self.thread = thread.spawn(move || measure()).ok();
        }
        self.thread.is_none() || MAX_WAIT < self.started.elapsed()
    }
}
