//! The standard library's locks, with a hook that tells a test of each call that may wait.
//!
//! A lock without contention makes no system call, and so is invisible outside the process. The
//! code that stages run therefore uses these two types (`tests/it/tidy.rs`), which `tests/locks`
//! observes. Without an observer, a call costs one more load.
//!
//! A call that waits ignores poison. A caught panic ends only its group, so other threads still
//! need the lock, at least to report the fault and to stop.
//!
//! # The locks that remain
//!
//! The append stage moves between threads through a mailbox. The locks of the journal, of io_uring,
//! of host lags, of arriving groups and of the status figures are only tried on the path of a
//! command. A stage can wait for these:
//!
//! | lock | a stage can wait when | reason |
//! |---|---|---|
//! | members, format levels, the `notify` of a completion queue | the value is being replaced; readers do not wait for each other | it changes only with a membership, a connection or a queue |
//! | the list of segments; the pool that waits for the next segment | a segment begins or is purged | that turn may wait for the disk anyway |
//! | the journal's state; io_uring's completions | a log is truncated or closed, or sets its flag "needs the journal" | that turn may wait for the disk anyway, or the step happens once for each log |
//! | the queue of the flush threads | any flush, but only without io_uring | the threads sleep on it; it is held only to move a request |
//! | a ring's slots | the ring grows or shrinks | that step allocates memory anyway |
//! | the runs of a shared session | the reply stage hands out their answers | only that stage waits, which runs the program's wakers anyway |
//! | the shared reader of a replica's watches | the apply stage has applied a batch while a watch waits | the lock is held only to move a position or a reference |
//! | snapshots, events, messages between members, tasks that wait for capacity | the embedder or the group uses them | no command passes them unless the node is `Busy`; each is held for one copy |

use std::fmt;
use std::panic::Location;
use std::sync::{
    self, MutexGuard, OnceLock, PoisonError, RwLockReadGuard, RwLockWriteGuard, TryLockResult,
    WaitTimeoutResult,
};
use std::time::Duration;

/// Called before each call that may wait for a lock, with the call's source location.
pub type Observer = fn(&'static Location<'static>);

static OBSERVER: OnceLock<Observer> = OnceLock::new();

/// Sets the observer of all locks in the process. Only the first call has an effect.
pub fn observe(observer: Observer) {
    OBSERVER.get_or_init(|| observer);
}

#[inline]
#[track_caller]
fn tell_observer() {
    if let Some(observer) = OBSERVER.get() {
        observer(Location::caller());
    }
}

/// A [`std::sync::Mutex`] that can be observed.
#[derive(Default)]
pub struct Mutex<T>(sync::Mutex<T>);

impl<T> Mutex<T> {
    /// As [`std::sync::Mutex::new`].
    pub const fn new(value: T) -> Self {
        Self(sync::Mutex::new(value))
    }

    /// As [`std::sync::Mutex::lock`].
    #[track_caller]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        tell_observer();
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`std::sync::Mutex::try_lock`]. Never waits, so the observer is not told.
    pub fn try_lock(&self) -> TryLockResult<MutexGuard<'_, T>> {
        self.0.try_lock()
    }

    /// As [`std::sync::Mutex::get_mut`].
    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`std::sync::Mutex::into_inner`].
    pub fn into_inner(self) -> T {
        self.0.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A [`std::sync::RwLock`] that can be observed. A reader can wait too, for a writer.
#[derive(Default)]
pub struct RwLock<T>(sync::RwLock<T>);

impl<T> RwLock<T> {
    /// As [`std::sync::RwLock::new`].
    pub const fn new(value: T) -> Self {
        Self(sync::RwLock::new(value))
    }

    /// As [`std::sync::RwLock::read`].
    #[track_caller]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        tell_observer();
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Like [`RwLock::read`], for a value that nothing writes in the steady state. Readers do not
    /// wait for each other, so the observer is told only if this reader meets a writer.
    #[track_caller]
    pub fn read_stable(&self) -> RwLockReadGuard<'_, T> {
        self.try_read().unwrap_or_else(|_| self.read())
    }

    /// As [`std::sync::RwLock::try_read`]. Never waits, so the observer is not told.
    pub fn try_read(&self) -> TryLockResult<RwLockReadGuard<'_, T>> {
        self.0.try_read()
    }

    /// As [`std::sync::RwLock::write`].
    #[track_caller]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        tell_observer();
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`std::sync::RwLock::try_write`]. Never waits, so the observer is not told.
    pub fn try_write(&self) -> TryLockResult<RwLockWriteGuard<'_, T>> {
        self.0.try_write()
    }
}

/// A [`std::sync::Condvar`] for the guards of a [`Mutex`].
#[derive(Debug, Default)]
pub struct Condvar(sync::Condvar);

impl Condvar {
    /// As [`std::sync::Condvar::new`].
    pub const fn new() -> Self {
        Self(sync::Condvar::new())
    }

    /// As [`std::sync::Condvar::wait`].
    pub fn wait<'a, T>(&self, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
        self.0.wait(guard).unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`std::sync::Condvar::wait_timeout`].
    pub fn wait_timeout<'a, T>(
        &self,
        guard: MutexGuard<'a, T>,
        timeout: Duration,
    ) -> (MutexGuard<'a, T>, WaitTimeoutResult) {
        (self.0.wait_timeout(guard, timeout)).unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`std::sync::Condvar::wait_timeout_while`].
    pub fn wait_timeout_while<'a, T>(
        &self,
        guard: MutexGuard<'a, T>,
        timeout: Duration,
        condition: impl FnMut(&mut T) -> bool,
    ) -> (MutexGuard<'a, T>, WaitTimeoutResult) {
        let waited = self.0.wait_timeout_while(guard, timeout, condition);
        waited.unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`std::sync::Condvar::notify_one`].
    pub fn notify_one(&self) {
        self.0.notify_one();
    }

    /// As [`std::sync::Condvar::notify_all`].
    pub fn notify_all(&self) {
        self.0.notify_all();
    }
}

impl<T: fmt::Debug> fmt::Debug for Mutex<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T: fmt::Debug> fmt::Debug for RwLock<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
