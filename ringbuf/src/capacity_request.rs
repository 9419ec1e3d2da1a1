//! The request for capacity: a writer that finds its ring too full asks the reader for a wake-up.
//! Without a request the reader frees slots silently, since the writer has no use for the news.
//!
//! ```text
//!   writer                                    reader
//!   (1) raise the request                     (1) free the slots
//!   (2) fence                                 (2) fence
//!   (3) check for capacity again              (3) take the request
//!   (4) sleep only if there is none           (4) if there was one: wake the writer
//! ```
//!
//! Why no wake-up is lost: by the order of the two fences, the writer's check (3) sees the free
//! slots, or the reader's (3) sees the request. A writer that needs more capacity asks again.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::sync::{AtomicBool, fence};

#[derive(Default)]
pub(crate) struct CapacityRequest(AtomicBool);

impl CapacityRequest {
    /// For the writer, before its last check for capacity.
    pub(crate) fn raise(&self) {
        self.0.swap(true, Relaxed);
        fence(SeqCst);
    }

    /// For the reader, after it has freed slots. Returns whether it has to wake the writer.
    #[inline]
    pub(crate) fn take(&self) -> bool {
        fence(SeqCst);
        self.0.load(Relaxed) && self.0.swap(false, Relaxed)
    }
}
