//! Wakes the watchers of a node when its role, leader or health changes
//! ([`Watch`](crate::watch::Watch)), and when an event was recorded
//! ([`Events`](crate::watch::Events)).
//!
//! A stage that changes something counts the change and wakes two threads: `limits`, which unparks
//! waiting threads, and the reply stage, which wakes tasks, since their wakers are user code. So no
//! stage waits for a watcher, and without watchers a change costs three atomics.
//!
//! No wake-up is lost: a watcher registers its waker and then compares the count; a change is
//! counted before it is delivered to the registered wakers. Changes that come together are
//! delivered together: a watcher reads the newest state.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};

use atomic_waker::AtomicWaker;
use storage::lock::Mutex;

use crate::util::panic;

/// The wakers of one watcher.
#[derive(Debug, Default)]
pub(crate) struct Watcher {
    pub(crate) thread: AtomicWaker,
    /// User code.
    pub(crate) task: AtomicWaker,
}

#[derive(Debug)]
pub(crate) struct Changes {
    /// Changes of the node's state.
    count: AtomicU64,
    /// Changes and events: everything for which watchers are woken.
    news: AtomicU64,
    /// The values of `news` that have been delivered to threads and to tasks.
    unparked: AtomicU64,
    woken: AtomicU64,
    watchers: Mutex<Vec<Arc<Watcher>>>,
    /// Length of `watchers`.
    watcher_count: AtomicUsize,
    has_ended: AtomicBool,
    limits: ringbuf::Waker,
    reply: ringbuf::Waker,
}

impl Changes {
    pub(crate) fn new(limits: ringbuf::Waker, reply: ringbuf::Waker) -> Self {
        Self {
            count: AtomicU64::new(0),
            news: AtomicU64::new(0),
            unparked: AtomicU64::new(0),
            woken: AtomicU64::new(0),
            watchers: Mutex::default(),
            watcher_count: AtomicUsize::new(0),
            has_ended: AtomicBool::new(false),
            limits,
            reply,
        }
    }

    fn watchers(&self) -> MutexGuard<'_, Vec<Arc<Watcher>>> {
        self.watchers.lock()
    }

    pub(crate) fn subscribe(&self) -> Arc<Watcher> {
        let watcher = Arc::<Watcher>::default();
        self.subscribe_with(watcher.clone());
        watcher
    }

    /// Subscribes a watcher that may watch other nodes, too.
    pub(crate) fn subscribe_with(&self, watcher: Arc<Watcher>) {
        let mut watchers = self.watchers();
        if watchers.is_empty() {
            // No stage was woken for the news so far. The watcher looks for itself before it waits.
            self.unparked.store(self.news(), Ordering::Relaxed);
            self.woken.store(self.news(), Ordering::Relaxed);
        }
        watchers.push(watcher);
        self.watcher_count.store(watchers.len(), Ordering::SeqCst);
    }

    pub(crate) fn unsubscribe(&self, watcher: &Arc<Watcher>) {
        let mut watchers = self.watchers();
        watchers.retain(|other| !Arc::ptr_eq(other, watcher));
        self.watcher_count.store(watchers.len(), Ordering::SeqCst);
        drop(watchers);
        // Here and not on a thread of the node, which may hold the watcher for a moment longer.
        drop(watcher.task.take());
    }

    /// Something has changed; called after the change can be seen. Never blocks.
    pub(crate) fn announce(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
        self.wake_watchers();
    }

    /// Wakes all watchers, also if the state is the same. Called after what they wait for can be
    /// seen. Never blocks.
    pub(crate) fn wake_watchers(&self) {
        self.news.fetch_add(1, Ordering::SeqCst);
        // A watcher that subscribes after this load looks for news after the line above.
        if self.watcher_count.load(Ordering::SeqCst) > 0 {
            self.limits.wake();
            self.reply.wake();
        }
    }

    /// The number of changes so far.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    fn news(&self) -> u64 {
        self.news.load(Ordering::SeqCst)
    }

    /// Whether the last change was announced.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    /// Announces the end of the node. No stage may be left to deliver it, so this thread does.
    pub(crate) fn end(&self) {
        self.announce();
        self.has_ended.store(true, Ordering::SeqCst);
        self.deliver_to_threads();
        self.deliver_to_tasks();
    }

    fn has_undelivered(&self, delivered: &AtomicU64) -> bool {
        self.watcher_count.load(Ordering::SeqCst) > 0
            && delivered.load(Ordering::Relaxed) != self.news()
    }

    pub(crate) fn has_news_for_threads(&self) -> bool {
        self.has_undelivered(&self.unparked)
    }

    pub(crate) fn has_news_for_tasks(&self) -> bool {
        self.has_undelivered(&self.woken)
    }

    /// Unparks waiting threads. Runs no user code.
    pub(crate) fn unpark_threads(&self) -> usize {
        if !self.has_news_for_threads() {
            return 0;
        }
        self.deliver_to_threads();
        1
    }

    /// Wakes waiting tasks.
    pub(crate) fn wake_tasks(&self) -> usize {
        if !self.has_news_for_tasks() {
            return 0;
        }
        self.deliver_to_tasks();
        1
    }

    fn deliver_to_threads(&self) {
        self.unparked.store(self.news(), Ordering::Relaxed);
        for watcher in self.watchers().iter() {
            watcher.thread.wake();
        }
    }

    fn deliver_to_tasks(&self) {
        self.woken.store(self.news(), Ordering::Relaxed);
        // Not under the lock: a waker may subscribe or unsubscribe.
        let watchers = self.watchers().clone();
        for watcher in watchers {
            panic::contain("the waker of a watch", || watcher.task.wake());
        }
    }
}
