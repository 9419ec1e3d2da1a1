//! Reads a segment file piece by piece, so that an unreadable sector is an error.
//!
//! Through a map it would be a signal that ends the process. So everything that looks for damage
//! reads the file: in pieces of bounded size, from the front. If a piece cannot be read, it is read
//! page by page, past the page cache where that fails. The bytes of an [`UnreadablePage`] count as
//! zeros, which are neither record nor marker.
//!
//! The kernel can write part of a page only if it can read the rest. So an unreadable page is
//! overwritten as a whole (`files/patch.rs`), and the disk remaps it.

use std::ops::Range;

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::{File, PAGE, is_media_error};
use crate::buffer;
use crate::error::{Doing, StorageError};
use crate::identifiers::Incarnation;
use crate::log::tail_marker::{Furthest, MARKER_LEN, TailMarker};
use crate::record::{self, HEADER_LEN, Record, RecordError, is_zero};
use crate::warnings::{Survived, warn};

/// Bytes read at once, except for longer records.
const PIECE: usize = 256 << 10;

/// A page that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnreadablePage {
    /// The page's range in the file.
    pub(crate) range: Range<u64>,
    /// The error of the operating system.
    pub(crate) detail: String,
}

/// Why there is no intact record at some place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BadRecord {
    /// The disk cannot read the place.
    Unreadable(UnreadablePage),
    /// The bytes there are not a record.
    Invalid(RecordError),
}

impl std::fmt::Display for BadRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            BadRecord::Unreadable(page) => {
                let Range { start, end } = page.range;
                write!(f, "bytes {start}..{end} cannot be read: {}", page.detail)
            }
            BadRecord::Invalid(error) => error.fmt(f),
        }
    }
}

/// A buffered reader for a segment file, mostly used from front to back.
#[derive(Debug)]
pub(crate) struct SegmentReader<F> {
    file: F,
    len: u64,
    buffer: Vec<u8>,
    /// Offset of the buffer in the file, at a page border.
    start: u64,
    /// The unreadable pages in the buffer.
    unreadable: Vec<UnreadablePage>,
}

impl<F: File> SegmentReader<F> {
    /// Reads the first `len` bytes of `file`.
    pub(crate) fn new(file: F, len: u64) -> SegmentReader<F> {
        SegmentReader {
            file,
            len,
            buffer: Vec::new(),
            start: 0,
            unreadable: Vec::new(),
        }
    }

    /// Length of the file, in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Buffers and returns the bytes from `offset` on: at least `want`, or all up to the end of the
    /// file.
    pub(crate) fn bytes(&mut self, offset: u64, want: usize) -> Result<&[u8], StorageError> {
        self.fill(offset, want)?;
        Ok(self.at_hand(offset))
    }

    fn at_hand(&self, offset: u64) -> &[u8] {
        let at = offset.saturating_sub(self.start) as usize;
        self.buffer.get(at..).unwrap_or(&[])
    }

    /// The first unreadable page in `range`, which must be in the buffer.
    pub(crate) fn unreadable_page(&self, range: Range<u64>) -> Option<&UnreadablePage> {
        let meets =
            |page: &&UnreadablePage| page.range.start < range.end && range.start < page.range.end;
        self.unreadable.iter().find(meets)
    }

    fn fill(&mut self, offset: u64, want: usize) -> Result<(), StorageError> {
        let end = offset.saturating_add(want as u64).min(self.len);
        let here = self.start..self.start + self.buffer.len() as u64;
        if here.start <= offset && end <= here.end {
            return Ok(());
        }
        self.start = offset.min(self.len) / PAGE * PAGE;
        let least = end.saturating_sub(self.start);
        let size = least.max(PIECE as u64).min(self.len - self.start);
        self.buffer.clear();
        buffer::resize(&mut self.buffer, size as usize);
        self.unreadable.clear();
        match self.file.read_at(self.start, &mut self.buffer) {
            Ok(()) => Ok(()),
            Err(error) if is_media_error(&error) => {
                warn(Survived::Read, self.file.path(), &error);
                self.fill_by_pages()
            }
            Err(error) => Err(error).doing_at("read", self.file.path(), self.start),
        }
    }

    fn fill_by_pages(&mut self) -> Result<(), StorageError> {
        for (page, at) in self.buffer.chunks_mut(PAGE as usize).zip(0..) {
            let offset = self.start + at * PAGE;
            match self.file.read_with_retry(offset, page) {
                Ok(()) => {}
                Err(error) if is_media_error(&error) => {
                    page.fill(0);
                    let range = offset..offset + page.len() as u64;
                    let detail = error.to_string();
                    self.unreadable.push(UnreadablePage { range, detail });
                }
                Err(error) => return Err(error).doing_at("read", self.file.path(), offset),
            }
        }
        Ok(())
    }

    /// Verifies the record at `offset`. Returns it and its length, or why there is none.
    #[allow(clippy::type_complexity)]
    pub(crate) fn record(
        &mut self,
        offset: u64,
    ) -> Result<Result<(Record<'_>, usize), BadRecord>, StorageError> {
        self.fill(offset, HEADER_LEN)?;
        let mut need = HEADER_LEN;
        if let Err(RecordError::Short { need: all, .. }) = record::peek(self.at_hand(offset))
            && offset + all as u64 <= self.len
        {
            need = all;
            self.fill(offset, need)?;
        }
        if let Ok(record) = record::peek(self.at_hand(offset)) {
            need = record.bytes.len();
        }
        if let Some(page) = self.unreadable_page(offset..offset + need as u64) {
            return Ok(Err(BadRecord::Unreadable(page.clone())));
        }
        Ok(record::decode(self.at_hand(offset)).map_err(BadRecord::Invalid))
    }

    /// The marker at `offset`, if it is intact and belongs to the current use of the segment.
    pub(crate) fn marker(
        &mut self,
        offset: u64,
        seq: u64,
        incarnation: Incarnation,
    ) -> Result<Option<TailMarker>, StorageError> {
        Ok(TailMarker::decode(
            self.bytes(offset, MARKER_LEN)?,
            seq,
            incarnation,
        ))
    }

    /// Whether all bytes from `offset` on are readable and zero.
    pub(crate) fn is_zero_from(&mut self, mut offset: u64) -> Result<bool, StorageError> {
        while offset < self.len {
            let bytes = self.bytes(offset, 1)?;
            let (zero, read) = (is_zero(bytes), bytes.len() as u64);
            if !zero || self.unreadable_page(offset..offset + read).is_some() {
                return Ok(false);
            }
            offset += read;
        }
        Ok(true)
    }

    /// The highest indexes in all markers from `offset` on.
    pub(crate) fn furthest(
        &mut self,
        mut offset: u64,
        seq: u64,
        incarnation: Incarnation,
    ) -> Result<Furthest, StorageError> {
        // A marker that crosses the end of a piece is found in the next one.
        const OVERLAP: u64 = MARKER_LEN as u64 - 8;
        let mut furthest = Furthest::default();
        while offset < self.len {
            let bytes = self.bytes(offset, 2 * MARKER_LEN)?;
            furthest.add(TailMarker::furthest(bytes, seq, incarnation));
            let end = offset + bytes.len() as u64;
            offset = if end < self.len { end - OVERLAP } else { end };
        }
        Ok(furthest)
    }
}

/// Overwrites unreadable pages in `range` with zeros, so that they can be read again. Returns
/// whether there were any.
pub(crate) fn zero_unreadable_pages<F: File>(
    file: &F,
    range: Range<u64>,
) -> Result<bool, StorageError> {
    let path = file.path();
    let len = file.length().doing("read the length of", path)?;
    let mut source = SegmentReader::new(file.clone(), len);
    let (mut at, mut found) = (range.start, false);
    while at < range.end.min(len) {
        let next = at + source.bytes(at, 1)?.len() as u64;
        for page in std::mem::take(&mut source.unreadable) {
            let zeros = vec![0; (page.range.end - page.range.start) as usize];
            let offset = page.range.start;
            if offset < range.end {
                file.write_pages(offset, &zeros)
                    .doing_at("write", path, offset)?;
                found = true;
            }
        }
        at = next;
    }
    Ok(found)
}
