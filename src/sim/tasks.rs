//! The async tasks of a `TestCluster`, and their clock.
//!
//! Invariant: the order of polls depends only on the order of starts and wake-ups, so a seed
//! repeats.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use storage::lock::Mutex;

use crate::util::clock::micros;

/// The clock of a [`TestCluster`](super::TestCluster), from its [`time`](super::TestCluster::time).
#[derive(Clone, Debug, Default)]
pub struct Time(Arc<Mutex<Sleepers>>);

#[derive(Debug, Default)]
struct Sleepers {
    now_us: u64,
    /// By the end of the sleep and its number.
    waiting: BTreeMap<(u64, u64), Waker>,
    count: u64,
}

/// The result of a task of a [`TestCluster`](super::TestCluster): a future of `None` if the task
/// has ended with its node.
pub struct JoinHandle<T>(Rc<RefCell<Joint<T>>>);

struct Joint<T> {
    output: Option<T>,
    has_ended: bool,
    waiting: Option<Waker>,
}

/// Ends the wait for a task when the task is dropped.
struct Ending<T>(Rc<RefCell<Joint<T>>>);

#[derive(Default)]
pub(super) struct Tasks {
    /// In the order of their starts.
    all: Vec<Task>,
    time: Time,
}

struct Task {
    future: Pin<Box<dyn Future<Output = ()>>>,
    /// The host in whose process it runs.
    host: Option<usize>,
    woken: Arc<Woken>,
}

/// Notes that a future can go on.
pub(super) struct Woken(AtomicBool);

impl Time {
    /// Simulated time since the cluster was made.
    pub fn elapsed(&self) -> Duration {
        Duration::from_micros(self.0.lock().now_us)
    }

    /// Completes when so much simulated time has passed since the call.
    pub fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send + use<> {
        let (clock, mut sleepers) = (self.clone(), self.0.lock());
        sleepers.count += 1;
        let (until_us, number) = (sleepers.now_us.saturating_add(micros(time)), sleepers.count);
        poll_fn(move |context| {
            let mut sleepers = clock.0.lock();
            if until_us <= sleepers.now_us {
                return Poll::Ready(());
            }
            let waker = context.waker().clone();
            sleepers.waiting.insert((until_us, number), waker);
            Poll::Pending
        })
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Option<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        let mut joint = self.0.borrow_mut();
        if joint.has_ended {
            return Poll::Ready(joint.output.take());
        }
        joint.waiting = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<T> fmt::Debug for JoinHandle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinHandle {{ ended: {} }}", self.0.borrow().has_ended)
    }
}

impl<T> Ending<T> {
    fn with(self, output: T) {
        self.0.borrow_mut().output = Some(output);
    }
}

impl<T> Drop for Ending<T> {
    fn drop(&mut self) {
        self.0.borrow_mut().has_ended = true;
        let waiting = self.0.borrow_mut().waiting.take();
        waiting.into_iter().for_each(Waker::wake);
    }
}

impl Tasks {
    pub(super) fn time(&self) -> Time {
        self.time.clone()
    }

    pub(super) fn spawn<T: 'static>(
        &mut self,
        host: Option<usize>,
        future: impl Future<Output = T> + 'static,
    ) -> JoinHandle<T> {
        let joint = Rc::new(RefCell::new(Joint {
            output: None,
            has_ended: false,
            waiting: None,
        }));
        let ending = Ending(joint.clone());
        self.all.push(Task {
            future: Box::pin(async move { ending.with(future.await) }),
            host,
            woken: Woken::new(),
        });
        JoinHandle(joint)
    }

    /// Polls each task that was woken, if its host `runs`. Returns whether there was one.
    pub(super) fn poll(&mut self, runs: impl Fn(usize) -> bool) -> bool {
        let mut has_polled = false;
        self.all.retain_mut(|task| {
            if !task.host.is_none_or(&runs) || !task.woken.take() {
                return true;
            }
            has_polled = true;
            let waker = Waker::from(task.woken.clone());
            let context = &mut Context::from_waker(&waker);
            task.future.as_mut().poll(context).is_pending()
        });
        has_polled
    }

    /// The end of the next sleep.
    pub(super) fn next_us(&self) -> u64 {
        let sleepers = self.time.0.lock();
        (sleepers.waiting.keys().next()).map_or(u64::MAX, |(until_us, _)| *until_us)
    }

    /// Sets the clock, and ends the sleeps that are over. Returns whether there was one.
    pub(super) fn advance_to(&mut self, now_us: u64) -> bool {
        let mut sleepers = self.time.0.lock();
        sleepers.now_us = now_us;
        let mut over = Vec::new();
        while let Some(first) = sleepers.waiting.first_entry()
            && first.key().0 <= now_us
        {
            over.push(first.remove());
        }
        drop(sleepers);
        over.iter().for_each(Waker::wake_by_ref);
        !over.is_empty()
    }

    pub(super) fn end_host(&mut self, host: usize) {
        self.all.retain(|task| task.host != Some(host));
    }
}

impl Woken {
    /// For a future that was not polled yet.
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self(AtomicBool::new(true)))
    }

    pub(super) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}
