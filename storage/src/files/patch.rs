//! Writes to a place that the disk may be unable to read.
//!
//! The kernel can write part of a folio only if it can read the rest. So a place in an unreadable
//! folio is overwritten in whole pages, past the page cache (`backend/bad_sector.rs`).

use crate::backend::bad_sector::{BesideBadSector, is_cacheable};
use crate::backend::{File, PAGE, is_media_error};
use crate::error::{Doing, StorageError};

/// Writes `bytes` at `offset` in a place that may be unreadable. If it is, this writes whole pages
/// in one write, with zeros for the bytes that were lost.
pub(crate) fn patch<F: File>(file: &F, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
    let path = file.path();
    let len = file.length().doing("read the length of", path)?;
    let end = offset + bytes.len() as u64;
    if is_cacheable(file, offset, end.min(len)).doing_at("read", path, offset)? {
        return file.write_at(offset, bytes).doing_at("write", path, offset);
    }
    let pages = offset / PAGE * PAGE..end.next_multiple_of(PAGE).min(len.max(end));
    let read = |from: u64, to: u64| {
        let mut rest = vec![0; (to - from) as usize];
        match file.read_with_retry(from, &mut rest) {
            Err(error) if is_media_error(&error) => Ok(vec![0; rest.len()]),
            read => read.map(|()| rest).doing_at("read", path, from),
        }
    };
    // Pages in the middle are overwritten as a whole anyway. Only the pages at the edges need their
    // other bytes.
    let (before, after) = (read(pages.start, offset)?, read(end, pages.end)?);
    file.write_pages(pages.start, &[&before, bytes, &after].concat())
        .doing_at("write", path, pages.start)
}
