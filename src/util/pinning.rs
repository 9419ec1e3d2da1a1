//! Pins a thread to a core.

use crate::util::panic;

/// The size of the system's set of cores. `core_affinity` panics beyond it.
const MAX_CORES: usize = 1024;

/// Pins the calling thread, but not the helpers that the thread starts. Warns if the system refuses
/// the core. `uses_io_uring`: the thread may submit requests to io_uring.
pub(crate) fn pin_to_core(id: usize, uses_io_uring: bool) {
    storage::keep_cores_for_helpers(id, uses_io_uring);
    if id >= MAX_CORES || !core_affinity::set_for_current(core_affinity::CoreId { id }) {
        panic::log(|| {
            tracing::warn!(
                thread = std::thread::current().name(),
                "thread not pinned: the system refuses core {id}. It shares the other cores, where \
                 spinning delays every thread; correct the list of cores"
            )
        });
    }
}
