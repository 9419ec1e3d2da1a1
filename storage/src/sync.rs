//! The atomics of the code that is model-checked. `tests/loom` replaces this file.

pub(crate) use std::sync::atomic::{AtomicPtr, Ordering};
