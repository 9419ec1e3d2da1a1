//! Raises the soft limit of open files before the first test begins.
//!
//! Three nodes hold about 100 descriptors, and the harness runs a test on each core. The usual soft
//! limit of 1,024 is thus too low from about ten cores on.

use rustix::process::{Resource, getrlimit, setrlimit};

/// Enough for hundreds of tests at a time. macOS refuses more than its `OPEN_MAX`.
const WANTED_FILES: u64 = if cfg!(target_os = "macos") {
    10_240
} else {
    65_536
};

// The harness has no hook for a setup, so the loader calls this before `main`.
// SAFETY: the section holds pointers to functions of this type. `raise_limit` makes two system
// calls, and needs nothing of Rust's runtime.
#[cfg_attr(not(target_os = "macos"), unsafe(link_section = ".init_array"))]
#[cfg_attr(target_os = "macos", unsafe(link_section = "__DATA,__mod_init_func"))]
#[used]
static BEFORE_MAIN: extern "C" fn() = raise_limit;

extern "C" fn raise_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(u64::MAX).min(WANTED_FILES);
    limit.current = limit.current.map(|current| current.max(wanted));
    // After a failure, a node that runs out of files names the limit in its error.
    let _ = setrlimit(Resource::Nofile, limit);
}
