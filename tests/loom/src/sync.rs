//! Replaces `ringbuf/src/sync.rs` and `storage/src/sync.rs`.

// Loom's aborts the process if it is dropped while a failed model unwinds.
pub(crate) use std::sync::Arc;
use std::time::Duration;

pub(crate) use loom::sync::atomic::{
    AtomicBool, AtomicPtr, AtomicU8, AtomicU32, AtomicU64, Ordering, fence,
};
pub(crate) use loom::thread::{Thread, current};

/// Time does not pass in a model. A thread that is not woken sleeps forever, which loom reports as
/// a deadlock.
pub(crate) fn park(_timeout: Option<Duration>) {
    loom::thread::park();
}
