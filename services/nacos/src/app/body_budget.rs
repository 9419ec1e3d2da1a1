//! Limits the memory that the bodies of all requests and answers take together.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::Refusal;

/// All bodies that are being read or answered, together.
const MAX_BODIES_KIB: usize = 256 << 10;
/// A part of it only for short ones: clients that do not finish long bodies must not stop beats.
pub(crate) const RESERVED_KIB: usize = 64 << 10;
/// The longest of these.
const SHORT_KIB: usize = 128;

/// The memory for bodies of requests, which all clients share.
#[derive(Clone, Debug)]
pub(crate) struct BodyBudget(Arc<Semaphore>);

impl Default for BodyBudget {
    fn default() -> Self {
        Self::new(MAX_BODIES_KIB)
    }
}

impl BodyBudget {
    pub(crate) fn new(kib: usize) -> Self {
        Self(Arc::new(Semaphore::new(kib)))
    }

    /// Takes memory until the permit is dropped.
    ///
    /// # Errors
    /// All of it is in use.
    pub(crate) fn take(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Refusal> {
        self.take_more(0, bytes.div_ceil(1 << 10))
    }

    /// Takes what a body needs beyond what it has, in KiB.
    pub(crate) fn take_more(
        &self,
        has: usize,
        needs: usize,
    ) -> Result<OwnedSemaphorePermit, Refusal> {
        let more = needs - has;
        let is_full = needs > SHORT_KIB && self.0.available_permits() < more + RESERVED_KIB;
        let more = u32::try_from(more).ok().filter(|_| !is_full);
        let taken = more.and_then(|more| self.0.clone().try_acquire_many_owned(more).ok());
        taken.ok_or_else(Refusal::down)
    }
}
