//! Collects evidence from the bytes after the last readable record: markers, segment headers, and
//! intact records between damaged bytes.
//!
//! The evidence answers two questions:
//! - Had the missing record been flushed? Only markers tell: a marker carries the index up to which
//!   the log was flushed before.
//! - How far may the log have reached? Any intact marker, header or record counts, and "unknown" is
//!   a valid answer.

use std::ops::RangeInclusive;

use crate::backend::File;
use crate::damage::Damage;
use crate::error::StorageError;
use crate::identifiers::Incarnation;
use crate::log::segment::RECORDS_AT;
use crate::log::tail_marker::Furthest;
use crate::record::{self, Record, is_zero};
use crate::recovery::segment_reader::SegmentReader;
use crate::recovery::segments::{DamagedSegment, SegmentScan};
use crate::recovery::walk::{End, Walk};

/// Evidence found after some place in the log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TailScan {
    pub(crate) markers: Furthest,
    /// The highest index shown by an intact record or a segment header.
    written: u64,
    /// The highest term shown by either.
    pub(crate) term: u64,
}

impl TailScan {
    /// The highest index that may have been reported durable. It is known only if the marker that
    /// ended the log is intact: otherwise there may have been more records.
    pub(crate) fn upto(&self) -> u64 {
        let furthest = self.written.max(self.markers.end).max(self.markers.flushed);
        if furthest > 0 && self.markers.tail == furthest {
            furthest
        } else {
            u64::MAX
        }
    }

    /// Adds all intact records from `offset` on, in a segment whose first index is `base`.
    pub(crate) fn records<F: File>(
        &mut self,
        source: &mut SegmentReader<F>,
        offset: u64,
        base: u64,
    ) -> Result<(), StorageError> {
        let mut intact = IntactRecords::new(source, offset, base);
        while let Some((_, record)) = intact.next()? {
            self.written = self.written.max(record.last());
            self.term = self.term.max(record.header.term);
        }
        Ok(())
    }
}

/// Finds the intact records among bytes that may hold anything.
#[derive(Debug)]
pub(crate) struct IntactRecords<'a, F> {
    source: &'a mut SegmentReader<F>,
    at: u64,
    indexes: RangeInclusive<u64>,
}

impl<'a, F: File> IntactRecords<'a, F> {
    /// Starts at `at`, and accepts only indexes from `base` on that the number of bytes allows for.
    /// Anything beyond is payload that looks like a record.
    pub(crate) fn new(
        source: &'a mut SegmentReader<F>,
        at: u64,
        base: u64,
    ) -> IntactRecords<'a, F> {
        let most = source.len(); // An empty command in a run takes one byte.
        IntactRecords {
            source,
            at,
            indexes: base..=base.saturating_add(most),
        }
    }

    /// The next intact record and its offset.
    pub(crate) fn next(&mut self) -> Result<Option<(u64, Record<'_>)>, StorageError> {
        let (at, len) = loop {
            // Check the header fields first, because verifying a checksum is costly and most places
            // hold no record.
            let bytes = self.source.bytes(self.at, record::HEADER_LEN)?;
            let plausible = |at: &usize| {
                let rest = &bytes[*at..];
                record::is_header(rest) && self.indexes.contains(&record::u64_at(rest, 8))
            };
            let heads = (bytes.len() + 1).saturating_sub(record::HEADER_LEN);
            if heads == 0 {
                return Ok(None);
            }
            let Some(found) = (0..heads).step_by(8).find(plausible) else {
                self.at += heads.next_multiple_of(8) as u64;
                continue;
            };
            self.at += found as u64;
            let at = self.at;
            match self.source.record(at)? {
                Ok((_, len)) => break (at, len),
                Err(_) => self.at += 8,
            }
        };
        self.at = at + len as u64;
        Ok(self.source.record(at)?.ok().map(|(record, _)| (at, record)))
    }
}

/// Reads the markers from `offset` of segment `from` to the end of the log.
pub(crate) fn furthest_markers<F: File>(
    scan: &SegmentScan<F>,
    from: usize,
    offset: u64,
    incarnation: Incarnation,
) -> Result<Furthest, StorageError> {
    let candidates = &scan.candidates[from..];
    let mut found = Furthest::default();
    let mut at = offset;
    for candidate in candidates {
        let seq = candidate.header.seq;
        found.add(candidate.source()?.furthest(at, seq, incarnation)?);
        at = RECORDS_AT;
    }
    let later = |damaged: &&DamagedSegment<F>| damaged.seq > candidates[0].header.seq;
    for damaged in scan.damaged.iter().filter(later) {
        let markers = damaged
            .source()?
            .furthest(RECORDS_AT, damaged.seq, incarnation);
        found.add(markers?);
    }
    Ok(found)
}

/// Collects all evidence from `offset` of segment `from` to the end of the log.
pub(crate) fn scan_tail<F: File>(
    scan: &SegmentScan<F>,
    from: usize,
    offset: u64,
    incarnation: Incarnation,
) -> Result<TailScan, StorageError> {
    let mut found = TailScan {
        markers: furthest_markers(scan, from, offset, incarnation)?,
        ..TailScan::default()
    };
    let mut at = offset;
    for candidate in &scan.candidates[from..] {
        let base = candidate.header.base;
        found.written = found.written.max(base - 1);
        found.term = found.term.max(candidate.header.prev_term);
        found.records(&mut candidate.source()?, at, base)?;
        at = RECORDS_AT;
    }
    for damaged in &scan.damaged {
        damaged.scan_into(incarnation, &mut found)?;
    }
    Ok(found)
}

impl<F: File> DamagedSegment<F> {
    pub(crate) fn damage(&self) -> Damage {
        Damage {
            file: self.name.clone(),
            offset: self.offset,
            index: None,
            detail: self.detail.clone(),
        }
    }

    /// Whether this segment may have held durable records, given how the records before it end. A
    /// power failure does not damage a header, because a sector is written as a whole.
    pub(crate) fn may_hold_log(
        &self,
        end: &End,
        at: &Walk,
        incarnation: Incarnation,
    ) -> Result<bool, StorageError> {
        let mut found = TailScan::default();
        self.scan_into(incarnation, &mut found)?;
        Ok(match end {
            End::Truncated => false,
            // The log ends before this segment. Only a marker in it would prove that it was in use.
            End::Whole { sealed: false } | End::Damaged { .. } => found.markers.end > 0,
            // The log continued in some segment.
            End::Whole { sealed: true } => {
                let mut source = self.source()?;
                let end = (RECORDS_AT + record::HEADER_LEN as u64).min(source.len());
                let first = source.bytes(RECORDS_AT.min(end), record::HEADER_LEN)?;
                let is_empty = is_zero(&first[..first.len().min(record::HEADER_LEN)]);
                found.markers.end > 0
                    || !is_empty
                    || source.unreadable_page(RECORDS_AT..end).is_some()
            }
            // The log ends with unacknowledged writes, unless a marker in this segment says
            // otherwise.
            End::Torn => found.markers.flushed >= at.next,
        })
    }

    /// Adds the evidence in this segment.
    pub(crate) fn scan_into(
        &self,
        incarnation: Incarnation,
        found: &mut TailScan,
    ) -> Result<(), StorageError> {
        let mut source = self.source()?;
        if source.len() <= RECORDS_AT {
            return Ok(());
        }
        let markers = source.furthest(RECORDS_AT, self.seq, incarnation)?;
        found.markers.add(markers);
        // Its records belong to this log only if its markers do.
        if markers.end > 0
            && let Ok((first, _)) = source.record(RECORDS_AT)?
        {
            let base = first.header.index;
            found.records(&mut source, RECORDS_AT, base)?;
        }
        Ok(())
    }
}
