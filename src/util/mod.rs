//! Small tools that know nothing of Raft or of the stages.

pub(crate) mod clock;
pub(crate) mod counts;
pub(crate) mod inline_bytes;
pub(crate) mod job_thread;
pub(crate) mod lazy_queue;
pub(crate) mod memory_limit;
pub(crate) mod panic;
pub(crate) mod pinning;
pub(crate) mod rate_limit;
pub(crate) mod shared_window;
pub(crate) mod sparse;
pub(crate) mod sweep;
pub(crate) mod sync;
pub(crate) mod volume;
