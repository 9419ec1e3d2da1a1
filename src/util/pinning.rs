//! Pins a thread to a core.

use crate::util::panic;

/// Pins the calling thread, but not the helpers that the thread starts. Warns if the system refuses
/// the core. `uses_io_uring`: the thread may submit requests to io_uring.
pub(crate) fn pin_to_core(id: usize, uses_io_uring: bool) {
    storage::keep_cores_for_helpers(id, uses_io_uring);
    if !set_affinity(id) {
        panic::log(|| {
            tracing::warn!(
                thread = std::thread::current().name(),
                "thread not pinned: the system refuses core {id}. It shares the other cores, where \
                 spinning delays every thread; correct the list of cores"
            )
        });
    }
}

/// Returns whether the system has accepted the core.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn set_affinity(core: usize) -> bool {
    use rustix::thread::{CpuSet, sched_setaffinity};

    if CpuSet::MAX_CPU <= core {
        return false;
    }
    let mut cores = CpuSet::new();
    cores.set(core);
    sched_setaffinity(None, &cores).is_ok()
}

/// Only Linux pins threads.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn set_affinity(_core: usize) -> bool {
    false
}
