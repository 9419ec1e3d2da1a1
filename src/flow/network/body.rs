//! The body of a frame, which is the part that is not copied into the head, and the buffers for
//! bodies.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use net::{BodyBytes, FrameBody, RawSlice};
use storage::MappedRecords;

use crate::util::lazy_queue::Queue;

/// Maximum buffers for forwarded proposals that are kept for reuse.
const POOLED: usize = 64;

/// Maximum total bytes of the buffers that are kept for reuse.
pub(crate) const POOLED_BYTES: usize = 16 << 20;

/// The part of a frame that is not copied into its head.
pub(crate) enum Body {
    /// Records of the mapped log, which may be overwritten while the frame waits.
    Log(MappedRecords),
    /// Records that must not change while the frame waits (`send.rs`).
    CopiedLog(Vec<u8>),
    /// Forwarded proposals, or the tokens of refused proposals.
    Pooled(Pooled),
    /// A chunk of a snapshot, or records for a repair. The transfer stage reuses the buffer once
    /// the frame is sent.
    Transfer(Arc<Vec<u8>>),
}

impl Body {
    pub(crate) fn len(&self) -> usize {
        self.stable()
            .map_or_else(MappedRecords::byte_count, <[u8]>::len)
    }

    pub(crate) fn to_vec(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.len()];
        self.copy(0, &mut bytes);
        bytes
    }

    /// Fills `out` from byte `at` on.
    fn copy(&self, at: usize, out: &mut [u8]) {
        match self.stable() {
            Ok(bytes) => out.copy_from_slice(&bytes[at..at + out.len()]),
            Err(records) => records.copy(at, out),
        }
    }

    /// The bytes, unless they may change.
    fn stable(&self) -> Result<&[u8], &MappedRecords> {
        match self {
            Self::Log(records) => Err(records),
            Self::CopiedLog(bytes) => Ok(bytes),
            Self::Pooled(pooled) => Ok(&pooled.bytes),
            Self::Transfer(bytes) => Ok(bytes),
        }
    }
}

impl FrameBody for Body {
    fn body_bytes(&self) -> BodyBytes<'_> {
        match self.stable() {
            Ok(bytes) => BodyBytes::Stable(bytes),
            Err(records) => {
                let address = records.address().expect("a host with sockets has files");
                // SAFETY: `records` keeps these bytes mapped, and only the kernel writes them.
                BodyBytes::Volatile(unsafe { RawSlice::new(address, records.byte_count()) })
            }
        }
    }
}

/// Buffers for forwarded proposals.
pub(super) struct Pool {
    kept: Queue<Vec<u8>>,
    /// Bytes of the kept buffers.
    kept_bytes: AtomicUsize,
}

impl Pool {
    pub(super) fn new() -> Self {
        Self {
            kept: Queue::new(POOLED),
            kept_bytes: AtomicUsize::new(0),
        }
    }

    fn take(&self) -> Vec<u8> {
        let buffer = self.kept.pop().unwrap_or_default();
        self.kept_bytes
            .fetch_sub(buffer.capacity(), Ordering::Relaxed);
        buffer
    }

    fn put(&self, buffer: Vec<u8>) {
        let capacity = buffer.capacity();
        if self.kept_bytes.fetch_add(capacity, Ordering::Relaxed) + capacity > POOLED_BYTES
            || self.kept.push(buffer).is_err()
        {
            self.kept_bytes.fetch_sub(capacity, Ordering::Relaxed);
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
    pub(super) fn part_of(body: &Body, range: Range<usize>, pool: &Arc<Pool>) -> Self {
        let mut bytes = pool.take();
        bytes.resize(range.len(), 0);
        body.copy(range.start, &mut bytes);
        Self {
            bytes,
            pool: pool.clone(),
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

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
