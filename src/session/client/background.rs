//! Tasks of a session that need no thread and no runtime. Each is a future that its own waker
//! polls, on the reply stage of a node.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::task::{Context, Wake, Waker};

use storage::lock::Mutex;

use crate::request::own_thread;
use crate::session::client::signal::Signal;

/// A task that ends when this handle is dropped.
pub(super) struct Background(Arc<Task>);

type Work = Pin<Box<dyn Future<Output = Option<()>> + Send>>;

struct Task {
    work: Mutex<Option<Work>>,
    /// The wake-ups that no poll has followed yet.
    wakes: AtomicU32,
    /// The thread that polls the work, or 0.
    poller: AtomicUsize,
    is_cancelled: AtomicBool,
}

/// Runs `work` to its end, on the threads that wake it.
pub(super) fn run_in_background(work: impl Future<Output = Option<()>> + Send + 'static) {
    Task::start(work);
}

/// Returns the waker of a new task. `work` is first polled when that waker is woken.
pub(super) fn start_on_wake(work: impl Future<Output = Option<()>> + Send + 'static) -> Waker {
    Task::new(work).into()
}

/// Runs `work` whether or not the returned future is polled again. Dropping that future ends it.
pub(super) async fn outcome_in_background<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    let shared = Arc::new((Mutex::new(None), Signal::default()));
    let of_task = shared.clone();
    let _task = Background::start(async move {
        let outcome = work.await;
        *of_task.0.lock() = Some(outcome);
        of_task.1.notify();
        None
    });
    let (outcome, ended) = &*shared;
    ended.until(|| outcome.lock().take()).await
}

impl Background {
    pub(super) fn start(work: impl Future<Output = Option<()>> + Send + 'static) -> Self {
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

    /// Polls `work` for the first time. The wakers that it leaves keep the task alive.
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
        // A poll may wake its own task. The thread that polls already does so again.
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
        // The work may have called a waker that drops this handle.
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
