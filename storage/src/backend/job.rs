//! Marks a thread while it does disk work in a pool or in a parallel step. Such a thread submits
//! nothing to io_uring (`uring.rs`).

use std::cell::Cell;

thread_local! {
    static IS_JOB: Cell<bool> = const { Cell::new(false) };
}

#[cfg(all(target_os = "linux", feature = "io-uring"))]
pub(super) fn is_this_thread() -> bool {
    IS_JOB.get()
}

/// Marks this thread during `work`.
pub(super) fn run<T>(work: impl FnOnce() -> T) -> T {
    let _before = Restore(IS_JOB.replace(true));
    work()
}

/// Restores the mark, also in a panic.
struct Restore(bool);

impl Drop for Restore {
    fn drop(&mut self) {
        IS_JOB.set(self.0);
    }
}
