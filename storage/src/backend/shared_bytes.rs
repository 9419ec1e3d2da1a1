//! Bytes in memory that behave like a mapped file: one handle reads while another writes other
//! ranges.

use std::cell::UnsafeCell;
use std::ops::Range;

use crate::lock::Mutex;

/// Bytes of which one range may be written while others are read.
pub(crate) struct SharedBytes {
    cells: Box<[UnsafeCell<u8>]>,
    /// Held by `write` and `copy`.
    lock: Mutex<()>,
}

// SAFETY: the lock orders `write` and `copy`. `slice` takes no lock, and never reaches a user of
// the crate: its callers either hold the mutex of the inode, as all writers of a file in memory do,
// or have the promise of `Map::in_place` that nobody writes the range.
unsafe impl Sync for SharedBytes {}

impl std::fmt::Debug for SharedBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SharedBytes({})", self.len())
    }
}

impl SharedBytes {
    pub(crate) fn new(len: usize) -> SharedBytes {
        let zeros = Box::into_raw(vec![0_u8; len].into_boxed_slice());
        // SAFETY: the pointer comes from the box above, and `UnsafeCell<u8>` has the layout of
        // `u8`.
        let cells = unsafe { Box::from_raw(zeros as *mut [UnsafeCell<u8>]) };
        let lock = Mutex::new(());
        SharedBytes { cells, lock }
    }

    pub(crate) fn len(&self) -> usize {
        self.cells.len()
    }

    /// The bytes in `range`, which nothing may write while the result lives.
    pub(crate) fn slice(&self, range: Range<usize>) -> &[u8] {
        let cells = &self.cells[range];
        // SAFETY: the cells are one initialized allocation that lives as long as `self`, and
        // `UnsafeCell<u8>` has the layout of `u8`. The comment on `Sync` above promises that
        // nothing writes this range meanwhile.
        unsafe { std::slice::from_raw_parts(cells.as_ptr().cast::<u8>(), cells.len()) }
    }

    /// Fills `out` from `at` on.
    pub(crate) fn copy(&self, at: usize, out: &mut [u8]) {
        let _no_writer = self.lock.lock();
        out.copy_from_slice(self.slice(at..at + out.len()));
    }

    pub(crate) fn write(&self, at: usize, bytes: &[u8]) {
        let _alone = self.lock.lock();
        let cells = &self.cells[at..at + bytes.len()];
        // SAFETY: the range is in bounds. `bytes` does not overlap the range, because no reader
        // holds a slice of a range that is being written (the comment on `Sync` above). The lock
        // excludes other writers, and copies.
        unsafe {
            let to = UnsafeCell::raw_get(cells.as_ptr()).cast::<u8>();
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len());
        }
    }
}
