//! A direct write: whole pages go past the page cache, and are durable when the write ends.
//!
//! io_uring hands every `fdatasync` to a worker thread of the kernel. A write with `O_DIRECT` and
//! `RWF_DSYNC` needs none, if its blocks were written before and the page cache holds none of them.

use std::sync::Arc;
use std::{fmt, io};

use crate::backend::ALIGNMENT;

/// Makes one direct write at a time: see
/// [`Dir::direct_writer`](crate::backend::Dir::direct_writer).
pub trait DirectWriter<F>: Send + Sync {
    /// Starts to write `pages` at `offset`, a multiple of [`ALIGNMENT`]. Does not wait for the
    /// disk. The writer drops `pages`, and then reports the end, once. That may happen before this
    /// call returns, or on another thread.
    fn start(&self, file: F, offset: u64, pages: Arc<Pages>);

    /// Reports the end of the running write if it is over. With `wait`, waits for that.
    fn poll(&self, wait: bool);
}

/// Called when a direct write ends. May start the next one.
pub type OnWritten = Arc<dyn Fn(WriteOutcome) + Send + Sync>;

/// How a direct write has ended.
#[derive(Debug)]
pub enum WriteOutcome {
    /// All bytes are durable.
    Durable,
    /// The write was short, interrupted or cancelled. The disk has reported no error, so the bytes
    /// can be written again.
    Incomplete,
    /// The write is incomplete as in `Incomplete`, and the file system will refuse further direct
    /// writes too.
    Unsupported,
    /// The disk has failed.
    Failed(io::Error),
}

/// Whole pages in memory that is aligned to [`ALIGNMENT`].
pub struct Pages {
    memory: Vec<u8>,
    /// Offset of the first aligned byte.
    skip: usize,
    len: usize,
}

impl Pages {
    /// An empty buffer with space for at least `bytes`.
    pub fn with_capacity(bytes: usize) -> Self {
        let memory = vec![0; bytes.next_multiple_of(ALIGNMENT) + ALIGNMENT];
        let address = memory.as_ptr().addr();
        let skip = address.next_multiple_of(ALIGNMENT) - address;
        let len = 0;
        Self { memory, skip, len }
    }

    /// The most bytes that it holds: a multiple of [`ALIGNMENT`].
    pub fn capacity(&self) -> usize {
        self.memory.len() - ALIGNMENT
    }

    /// Replaces the content by `bytes`, with zeros up to the end of their last page.
    ///
    /// # Panics
    /// If they exceed the capacity.
    pub fn fill(&mut self, bytes: &[u8]) {
        self.len = bytes.len().next_multiple_of(ALIGNMENT);
        let pages = &mut self.memory[self.skip..][..self.len];
        let (front, rest) = pages.split_at_mut(bytes.len());
        front.copy_from_slice(bytes);
        rest.fill(0);
    }

    /// All of its capacity, to read into.
    pub(crate) fn capacity_mut(&mut self) -> &mut [u8] {
        let capacity = self.capacity();
        &mut self.memory[self.skip..][..capacity]
    }

    /// The content.
    pub fn bytes(&self) -> &[u8] {
        &self.memory[self.skip..][..self.len]
    }
}

impl fmt::Debug for Pages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pages({} bytes)", self.len)
    }
}
