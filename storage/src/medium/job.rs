//! Counts the jobs: threads that do disk work in a pool or in a parallel step. A job may hold
//! descriptors for the time of a flush, so a log that lacks one waits while any job runs
//! (`descriptor.rs`). The count is that of the whole process, like the limit of descriptors.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

static RUNNING: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static IS_COUNTED: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn is_any_running() -> bool {
    RUNNING.load(Ordering::Relaxed) > 0
}

#[cfg(all(target_os = "linux", feature = "io-uring"))]
pub(super) fn is_this_thread() -> bool {
    IS_COUNTED.get()
}

/// Counts this thread as a job during `work`.
pub(super) fn run<T>(work: impl FnOnce() -> T) -> T {
    let _before = Restore(set_counted(true));
    work()
}

/// Does not count this thread during `wait`. Otherwise jobs that all lack a descriptor would wait
/// for each other.
pub(super) fn suspend<T>(wait: impl FnOnce() -> T) -> T {
    let _before = Restore(set_counted(false));
    wait()
}

/// Returns the earlier value.
fn set_counted(is_counted: bool) -> bool {
    let was_counted = IS_COUNTED.replace(is_counted);
    match (was_counted, is_counted) {
        (false, true) => _ = RUNNING.fetch_add(1, Ordering::Relaxed),
        (true, false) => _ = RUNNING.fetch_sub(1, Ordering::Relaxed),
        _ => {}
    }
    was_counted
}

/// Restores the thread's state, also in a panic.
struct Restore(bool);

impl Drop for Restore {
    fn drop(&mut self) {
        set_counted(self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_does_not_count_while_it_waits_even_within_another_job() {
        run(|| {
            run(|| assert!(!suspend(|| IS_COUNTED.get())));
            assert!(IS_COUNTED.get() && is_any_running());
        });
        assert!(!IS_COUNTED.get());
    }
}
