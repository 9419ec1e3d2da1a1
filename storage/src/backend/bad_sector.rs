//! Reads and writes beside a bad sector, which then costs only its own page of 4 KiB.
//!
//! The page cache holds a file in folios: consecutive pages, up to megabytes long. A folio is read
//! as a whole, so one bad sector fails every cached read of it, and may fail a cached write to part
//! of it. Direct I/O touches only the pages that it names.
//!
//! A map has no such way around. So a start overwrites the unreadable pages of the segments that it
//! keeps (`recovery/repair.rs`) before anything reads their maps.

use std::io;

use crate::backend::direct::Pages;
use crate::backend::{File, PAGE, is_media_error};
use crate::warnings::{Survived, warn};

/// Reads and writes of any [`File`] that go past the page cache when it fails.
pub(crate) trait BesideBadSector: File {
    /// Like [`File::read_at`], but a media error means that one of the pages of these bytes is
    /// unreadable.
    fn read_with_retry(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        match self.read_at(offset, out) {
            Err(error) if is_media_error(&error) => warn(Survived::Read, self.path(), &error),
            read => return read,
        }
        let (mut at, mut rest) = (offset, out);
        while !rest.is_empty() {
            let len = rest.len().min((PAGE - at % PAGE) as usize);
            let (part, later) = rest.split_at_mut(len);
            // Ask the cache first for each page: after a failed flush it has newer bytes than the
            // disk.
            match self.read_at(at, part) {
                Err(error) if is_media_error(&error) => read_in_page(self, at, part)?,
                read => read?,
            }
            (at, rest) = (at + len as u64, later);
        }
        Ok(())
    }

    /// Writes whole pages from `offset` on, past the page cache. That does not make them durable.
    fn write_pages(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        assert!(offset.is_multiple_of(PAGE), "{offset} is inside a page");
        let mut pages = Pages::with_capacity(bytes.len());
        pages.fill(bytes);
        self.write_past_cache(offset, &pages.bytes()[..bytes.len()])
    }

    /// Writes exactly `bytes`, which may cover unreadable pages. Others may write the bytes around
    /// them meanwhile.
    fn write_over_bad_pages(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        let inner = offset.next_multiple_of(PAGE)..end / PAGE * PAGE;
        if !inner.is_empty() && !is_cacheable(self, offset, end)? {
            // Once the pages in the middle are readable again, the cache accepts the edges.
            let skip = (inner.start - offset) as usize;
            let len = (inner.end - inner.start) as usize;
            self.write_pages(inner.start, &bytes[skip..][..len])?;
        }
        self.write_at(offset, bytes)
    }
}

impl<F: File> BesideBadSector for F {}

/// Whether the page cache can read the folios at both ends of `from..to`. A write replaces those
/// between them.
pub(crate) fn is_cacheable(file: &impl File, from: u64, to: u64) -> io::Result<bool> {
    if to <= from {
        return Ok(true);
    }
    for at in [from, to - 1] {
        match file.read_at(at, &mut [0]) {
            Err(error) if is_media_error(&error) => {
                warn(Survived::Read, file.path(), &error);
                return Ok(false);
            }
            read => read?,
        }
    }
    Ok(true)
}

/// Fills `out`, which lies within one page of the file, past the page cache.
fn read_in_page(file: &impl File, offset: u64, out: &mut [u8]) -> io::Result<()> {
    let mut page = Pages::with_capacity(PAGE as usize);
    let (page, skip) = (page.capacity_mut(), (offset % PAGE) as usize);
    let start = offset - skip as u64;
    let len = file.read_past_cache(start, page).inspect_err(|error| {
        warn(
            Survived::PageRead,
            file.path(),
            &format_args!("at offset {start}: {error}"),
        );
    })?;
    let found = page[..len].get(skip..skip + out.len());
    out.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
    Ok(())
}
