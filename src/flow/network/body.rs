//! The body of a frame: the part that is not copied into its head, and the buffers that it is made
//! of.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use storage::Slice;

use crate::util::lazy_queue::Queue;

/// Maximum buffers for forwarded proposals that are kept for reuse.
const POOLED: usize = 64;

/// Maximum bytes of those buffers.
pub(crate) const POOLED_BYTES: usize = 16 << 20;

/// The part of a frame that is not copied into its head.
pub(crate) enum Body {
    /// Records of the mapped log.
    Log(Slice),
    /// Forwarded proposals, or the tokens of refused ones.
    Pooled(Pooled),
    /// A chunk of a snapshot, or records for a repair. The transfer stage reuses the buffer once it
    /// is sent.
    Transfer(Arc<Vec<u8>>),
}

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Log(slice) => slice.as_ref(),
            Self::Pooled(pooled) => &pooled.bytes,
            Self::Transfer(bytes) => bytes,
        }
    }
}

/// Buffers for forwarded proposals.
pub(super) struct Pool {
    kept: Queue<Vec<u8>>,
    /// Bytes of the kept buffers.
    held: AtomicUsize,
}

impl Pool {
    pub(super) fn new() -> Self {
        Self {
            kept: Queue::new(POOLED),
            held: AtomicUsize::new(0),
        }
    }

    fn take(&self) -> Vec<u8> {
        let buffer = self.kept.pop().unwrap_or_default();
        self.held.fetch_sub(buffer.capacity(), Ordering::Relaxed);
        buffer
    }

    fn put(&self, buffer: Vec<u8>) {
        let capacity = buffer.capacity();
        if self.held.fetch_add(capacity, Ordering::Relaxed) + capacity > POOLED_BYTES
            || self.kept.push(buffer).is_err()
        {
            self.held.fetch_sub(capacity, Ordering::Relaxed);
        }
    }

    /// Frees all kept buffers.
    pub(super) fn trim(&self) {
        while !self.kept.is_empty() {
            drop(self.take());
        }
    }
}

/// A buffer that returns to its pool when it is dropped.
pub(crate) struct Pooled {
    bytes: Vec<u8>,
    pool: Arc<Pool>,
}

impl Pooled {
    pub(super) fn copy_of(bytes: &[u8], pool: &Arc<Pool>) -> Self {
        let mut buffer = pool.take();
        buffer.clear();
        buffer.extend_from_slice(bytes);
        Self {
            bytes: buffer,
            pool: pool.clone(),
        }
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        self.pool.put(std::mem::take(&mut self.bytes));
    }
}
