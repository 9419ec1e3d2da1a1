//! Panics: where they are caught, and what follows.
//!
//! A panic in a stage may leave its state inconsistent. It is a [`Fault`]: the node stops, and no
//! code of that stage runs again, not even its close. A panic in user code on which no state of
//! ours depends (a waker, a callback, a `notify`) is logged, and the stage continues.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::error::Fault;

/// The message of a panic.
pub(crate) fn text(panic: &(dyn Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("a panic without a message")
}

/// The fault of a node whose stage has panicked.
pub(crate) fn fault(stage: &'static str, panic: &(dyn Any + Send)) -> Fault {
    Fault::Panic {
        stage,
        message: text(panic).into(),
    }
}

/// Runs user code whose panic does not affect the node.
pub(crate) fn contain(what: &str, run: impl FnOnce()) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(run)) {
        log(|| {
            tracing::error!(
                "user code panicked, and the node goes on: {what}: {}",
                text(&*panic)
            )
        });
    }
}

/// Logs an event where a panic of the `tracing` subscriber must not unwind.
pub(crate) fn log(event: impl FnOnce()) {
    // The panic hook has reported the panic.
    let _ = catch_unwind(AssertUnwindSafe(event));
}
