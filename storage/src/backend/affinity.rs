//! Keeps helpers from being confined to the core of a pinned thread, where they would wait for the
//! end of a spinning stage's time slice.
//!
//! A new thread inherits the CPU affinity of the thread that starts it. So does a worker of
//! io_uring on recent kernels: Linux narrows the cores that were registered for the workers to
//! those of the submitting thread, unless the two sets have no core in common.

#[cfg(target_os = "linux")]
use std::cell::Cell;

#[cfg(target_os = "linux")]
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

#[cfg(target_os = "linux")]
thread_local! {
    static BEFORE_PINNING: Cell<Option<CpuSet>> = const { Cell::new(None) };
    #[cfg(feature = "io-uring")]
    static CONFINES_WORKERS: Cell<bool> = const { Cell::new(false) };
}

/// The entries of every ring.
#[cfg(all(target_os = "linux", feature = "io-uring"))]
pub(super) const RING_ENTRIES: u32 = u64::BITS;

/// Call it before a thread is pinned to `core`. The threads of pools that the thread starts later
/// get the thread's present cores. If the thread `uses_io_uring`, its workers get those other than
/// `core`; otherwise no call of io_uring is made, for which a filter may end the process. Does
/// nothing on other systems than Linux.
#[cfg_attr(
    not(all(target_os = "linux", feature = "io-uring")),
    expect(unused_variables)
)]
pub fn keep_cores_for_helpers(core: usize, uses_io_uring: bool) {
    #[cfg(target_os = "linux")]
    if let Ok(cores) = sched_getaffinity(None) {
        BEFORE_PINNING.set(Some(cores));
        #[cfg(feature = "io-uring")]
        if uses_io_uring {
            let others = (0..CpuSet::MAX_CPU).filter(|it| cores.is_set(*it) && *it != core);
            match (cores.count(), others.clone().count()) {
                (_, 0) => {}
                (2, 1) => CONFINES_WORKERS.set(true),
                // The call fails on kernels whose workers inherit nothing.
                _ => _ = set_cores_of_workers(others),
            }
        }
    }
}

/// Whether this thread is pinned to one of two cores. Its workers would get a single core, which
/// may be that of another stage, so the thread leaves its submissions to an unpinned thread.
#[cfg(all(target_os = "linux", feature = "io-uring"))]
pub(super) fn confines_workers() -> bool {
    CONFINES_WORKERS.get()
}

/// The kernel keeps the cores of the workers for each thread, not for each ring. So a ring that
/// is closed at once can set the cores before the thread's first request. The entries of that
/// ring also limit the number of the thread's workers, for good.
#[cfg(all(target_os = "linux", feature = "io-uring"))]
pub(super) fn set_cores_of_workers(cores: impl Iterator<Item = usize>) -> std::io::Result<()> {
    // SAFETY: a `cpu_set_t` is an array of integers, and zeros are the empty set.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    for core in cores {
        // SAFETY: the function sets one bit of `set`, and checks the index.
        unsafe { libc::CPU_SET(core, &mut set) };
    }
    let ring = io_uring::IoUring::new(RING_ENTRIES)?;
    ring.submitter().register_iowq_aff(&set)
}

/// Wraps the work of a thread that the calling thread is about to start.
pub fn unpinned<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    #[cfg(target_os = "linux")]
    let cores = BEFORE_PINNING.get();
    move || {
        // The call fails only if the process has lost all of these cores.
        #[cfg(target_os = "linux")]
        let _ = cores.map(|cores| sched_setaffinity(None, &cores));
        work()
    }
}
