//! Background tasks of sessions and watches, which need no thread and no async runtime.
//!
//! A *task* is a future whose waker polls it at once, on the thread that calls the waker. That
//! thread is the one that starts the task, and later mostly the reply stage of a node, which wakes
//! a task when its request is answered or its pause has ended. So a task must not block, and code
//! that wakes a task must hold no lock that the task takes.
//!
//! A task stays alive as long as one of its wakers, or its [`Background`] handle, exists.
//!
//! Invariant: one thread at a time polls a task. A wake-up during a poll is only counted, and the
//! polling thread polls again afterwards. So no wake-up is lost, and polls of a task never nest.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::task::{Context, Wake, Waker};

use storage::lock::Mutex;

use crate::request::own_thread;

/// The handle of a task. Dropping the handle cancels the task.
///
/// The drop waits for a poll that is running on another thread, so the task sends no request after
/// the drop has returned.
pub(crate) struct Background(Arc<Task>);

/// The future of a task. Its result is ignored: the `Option` only lets the future end with `?`.
type Work = Pin<Box<dyn Future<Output = Option<()>> + Send>>;

struct Task {
    /// `None` once the task has ended or was cancelled.
    work: Mutex<Option<Work>>,
    /// The number of wake-ups that no complete poll has followed yet. The thread that raises it
    /// from 0 polls until it is 0 again.
    wakes: AtomicU32,
    /// The thread that is polling the task, or 0 between polls.
    poller: AtomicUsize,
    /// Set if the handle was dropped within a poll of this task. The future is dropped when that
    /// poll returns.
    is_cancelled: AtomicBool,
}

/// Starts a task that runs `work` to its end. The first poll happens within this call.
pub(super) fn run_in_background(work: impl Future<Output = Option<()>> + Send + 'static) {
    Task::start(work);
}

/// Returns the waker of a new task. `work` is first polled when that waker is woken.
pub(super) fn start_on_wake(work: impl Future<Output = Option<()>> + Send + 'static) -> Waker {
    Task::new(work).into()
}

impl Background {
    /// Starts a task that runs `work`. The first poll happens within this call.
    pub(crate) fn start(work: impl Future<Output = Option<()>> + Send + 'static) -> Self {
        Self(Task::start(work))
    }
}

impl Task {
    fn new(work: impl Future<Output = Option<()>> + Send + 'static) -> Arc<Self> {
        Arc::new(Self {
            work: Mutex::new(Some(Box::pin(work))),
            wakes: AtomicU32::new(0),
            poller: AtomicUsize::new(0),
            is_cancelled: AtomicBool::new(false),
        })
    }

    /// Makes a task and polls it for the first time. The wakers that the poll registers keep the
    /// task alive.
    fn start(work: impl Future<Output = Option<()>> + Send + 'static) -> Arc<Self> {
        let task = Self::new(work);
        task.clone().wake();
        task
    }

    fn poll(&self, context: &mut Context<'_>) {
        let mut work = self.work.lock();
        debug_assert_eq!(self.poller.load(Ordering::Relaxed), 0, "two polls overlap");
        self.poller.store(own_thread::thread(), Ordering::Relaxed);
        work.take_if(|work| {
            work.as_mut().poll(context).is_ready() || self.is_cancelled.load(Ordering::Relaxed)
        });
        self.poller.store(0, Ordering::Relaxed);
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        // Only the first of several concurrent wake-ups polls. A later one, which may come from the
        // poll itself, leaves `wakes` at 0 here, and makes the first one loop again.
        let mut wakes = u32::from(self.wakes.fetch_add(1, Ordering::AcqRel) == 0);
        let waker = Waker::from(self.clone());
        let mut context = Context::from_waker(&waker);
        while wakes > 0 {
            self.poll(&mut context);
            wakes = self.wakes.fetch_sub(wakes, Ordering::AcqRel) - wakes;
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // A poll of this task may call a waker of the program, which drops this handle. That thread
        // holds the lock of `work` already, so it only sets a flag.
        if self.0.poller.load(Ordering::Relaxed) == own_thread::thread() {
            self.0.is_cancelled.store(true, Ordering::Relaxed);
        } else {
            *self.0.work.lock() = None;
        }
    }
}

impl fmt::Debug for Background {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Background")
    }
}
