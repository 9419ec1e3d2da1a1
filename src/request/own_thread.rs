//! Marks a thread while it runs a part of a group, so that user code there is not made to wait for
//! a group of the same host: the two may share the thread.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

thread_local! {
    static CURRENT: Cell<Current> = const { Cell::new(Current::ELSEWHERE) };
}

/// Identifies a host within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HostNumber(usize);

impl HostNumber {
    /// Stands for no host.
    const NONE: Self = Self(0);

    /// The number of a new host.
    pub(crate) fn next() -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(1);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }

    /// Whether this thread runs a part of one of its groups.
    pub(crate) fn runs_here(self) -> bool {
        CURRENT.get().host == self
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Current {
    host: HostNumber,
    /// Slow user code delays only other user code on this thread.
    runs_user_code: bool,
}

impl Current {
    const ELSEWHERE: Self = Self {
        host: HostNumber::NONE,
        runs_user_code: true,
    };

    pub(crate) fn of(host: HostNumber, runs_user_code: bool) -> Self {
        Self {
            host,
            runs_user_code,
        }
    }

    /// Marks this thread until the returned guard is dropped.
    pub(crate) fn enter(self) -> Entered {
        Entered(CURRENT.replace(self))
    }
}

/// Removes the mark of a thread when dropped.
pub(crate) struct Entered(Current);

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}

/// Whether wakers, callbacks and notifications may run on this thread.
pub(crate) fn runs_user_code() -> bool {
    CURRENT.get().runs_user_code
}

/// A number that identifies this thread among the running ones; never 0.
pub(crate) fn thread() -> usize {
    CURRENT.with(|own| std::ptr::from_ref(own) as usize)
}
