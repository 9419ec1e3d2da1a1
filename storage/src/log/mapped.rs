//! Records that stay in their segment, where a truncation, a repair or a later opening of the
//! directory may overwrite them at any time.
//!
//! Invariant: no reference to their bytes is made.

use std::ops::Range;
use std::sync::Arc;

use crate::log::segment::View;

/// Consecutive records of one segment. They keep the open log from reusing its file.
#[derive(Debug)]
pub struct MappedRecords {
    pub(super) view: Arc<View>,
    pub(super) range: Range<usize>,
    pub(super) last: u64,
}

impl MappedRecords {
    /// Index of the last entry.
    #[inline]
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Term of the last entry. After a truncation it is `None` or arbitrary.
    pub fn last_term(&self) -> Option<u64> {
        let (index, offset) = self.view.seek(self.last, u64::MAX)?;
        self.view.after(index, offset)?; // The header is inside the map.
        Some(self.view.map.u64_at(offset as usize + 16))
    }

    /// Length of the encoded records.
    #[inline]
    pub fn byte_count(&self) -> usize {
        self.range.len()
    }

    /// Fills `out` from byte `at` of the records on. A copy of records that are being overwritten
    /// may be torn.
    ///
    /// # Panics
    /// If the records end before.
    pub fn copy(&self, at: usize, out: &mut [u8]) {
        let (end, count) = (at + out.len(), self.byte_count());
        assert!(end <= count, "a copy up to byte {end} of {count}");
        self.view.map.copy(self.range.start + at, out);
    }

    /// The address of the bytes, which are readable while `self` lives. Only the kernel writes
    /// them. `None` for a log in memory.
    #[inline]
    pub fn address(&self) -> Option<*const u8> {
        self.view.map.address(self.range.clone())
    }
}
