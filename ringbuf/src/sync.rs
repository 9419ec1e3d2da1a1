//! The atomics and threads of the wake-up protocol: std's, or loom's in its tests.

#[cfg(not(all(loom, test)))]
mod imp {
    pub(crate) use std::sync::Arc;
    pub(crate) use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, fence};
    pub(crate) use std::thread::{Thread, current};

    use std::time::Duration;

    /// May return early or spuriously, like std's.
    pub(crate) fn park(timeout: Option<Duration>) {
        match timeout {
            Some(timeout) => std::thread::park_timeout(timeout),
            None => std::thread::park(),
        }
    }
}

#[cfg(all(loom, test))]
mod imp {
    pub(crate) use loom::sync::Arc;
    pub(crate) use loom::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, fence};
    pub(crate) use loom::thread::{Thread, current};

    use std::time::Duration;

    /// Time does not pass in a loom model. A thread that is not woken sleeps forever, which loom
    /// reports as a deadlock.
    pub(crate) fn park(_timeout: Option<Duration>) {
        loom::thread::park();
    }
}

pub(crate) use imp::*;
