//! Replaces `src/util/sync.rs`.

use std::io::Write;
use std::ops::{Deref, DerefMut};
use std::sync::Mutex;
use std::task::Waker;

use loom::cell::UnsafeCell;
pub(crate) use loom::sync::atomic::{
    AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence,
};

/// Ends the process if the model has failed. A destructor would otherwise wait for the thread that
/// has panicked, and loom would record each of its turns until the memory is full.
pub(crate) fn spin_loop() {
    if std::thread::panicking() {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or_default();
        // Unlike `println!`, this is not captured.
        let _ = writeln!(
            std::io::stdout(),
            "\ntest {name} ... FAILED\nRun it with --nocapture to see why."
        );
        std::process::exit(101);
    }
    loom::hint::spin_loop();
}

/// Fails the model unless each use of the value happens after the one before.
pub(crate) struct ExclusiveCell<T>(UnsafeCell<T>);

struct Access<'a, T>(&'a UnsafeCell<T>);

impl<T> ExclusiveCell<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(UnsafeCell::new(value))
    }

    pub(crate) unsafe fn access(&self) -> impl DerefMut<Target = T> {
        self.0.with_mut(|_| Access(&self.0))
    }
}

impl<T> Deref for Access<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        // SAFETY: the promise of the caller of `access`, which loom checks here.
        self.0.with_mut(|value| unsafe { &*value })
    }
}

impl<T> DerefMut for Access<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: as in `deref`.
        self.0.with_mut(|value| unsafe { &mut *value })
    }
}

/// Like that of the crate `atomic-waker`, whose atomics loom cannot see. Each call is one step,
/// which acquires and releases.
pub(crate) struct AtomicWaker {
    calls: AtomicU32,
    /// Loom does not see this lock, so it orders nothing.
    waker: Mutex<Option<Waker>>,
}

impl AtomicWaker {
    pub(crate) fn new() -> Self {
        Self {
            calls: AtomicU32::new(0),
            waker: Mutex::new(None),
        }
    }

    pub(crate) fn register(&self, waker: &Waker) {
        self.replace(Some(waker.clone()));
    }

    pub(crate) fn take(&self) -> Option<Waker> {
        self.replace(None)
    }

    pub(crate) fn wake(&self) {
        if let Some(waker) = self.take() {
            waker.wake();
        }
    }

    fn replace(&self, waker: Option<Waker>) -> Option<Waker> {
        self.calls.fetch_add(1, Ordering::AcqRel);
        std::mem::replace(&mut self.waker.lock().unwrap(), waker)
    }
}
