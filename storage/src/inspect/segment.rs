//! Describes a single file in `log/`, regardless of the others.

use crate::backend::{Dir, File};
use crate::damage::Damage;
use crate::error::{Doing, StorageError};
use crate::identifiers::Incarnation;
use crate::log::segment::{RECORDS_AT, SEGMENT_HEADER_LEN, SegmentHeader, State};
use crate::log::tail_marker::{MARKER_LEN, MarkerKind};
use crate::record;
use crate::recovery::segment_reader::SegmentReader;
use crate::recovery::segments::{MAX_INDEX, open_segment, seq_of};
use crate::recovery::tail_scan::IntactRecords;

/// The state of a file in `log/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentState {
    /// Part of the log.
    InUse,
    /// Preallocated or purged.
    Spare,
    /// Still being allocated.
    Unfinished,
    /// The file's header is damaged.
    Unreadable,
    /// Not a file of the log.
    Unknown,
}

/// The marker after the last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkerReport {
    /// `true`: the log continues in the next segment. `false`: the log ends here.
    pub seal: bool,
    /// The last index before the marker.
    pub end_index: u64,
    /// The index up to which the log was durable when the marker was written.
    pub flushed_index: u64,
}

/// A file in `log/`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SegmentReport {
    /// The file's path, relative to the directory.
    pub file: String,
    /// The file's length in bytes.
    pub file_bytes: u64,
    /// The file's state.
    pub state: SegmentState,
    /// The segment number in its name.
    pub seq: Option<u64>,
    /// Index of the first record; 0 if the header does not tell.
    pub base: u64,
    /// Term of the record before `base`.
    pub prev_term: u64,
    /// The last index up to which all records are intact; `base - 1` if there is none.
    pub last: u64,
    /// The terms of these records, each with its first index.
    pub term_runs: Vec<(u64, u64)>,
    /// Length of these records, in bytes.
    pub record_bytes: u64,
    /// Where they end, in bytes.
    pub end_offset: u64,
    /// The marker after them.
    pub marker: Option<MarkerReport>,
    /// Whether there are nonzero bytes after the end: from an earlier use of the file, or cut off
    /// by damage.
    pub leftovers: bool,
    /// The first damaged place: the header, or the end of the records if the right marker is
    /// missing.
    pub damage: Option<Damage>,
    /// The highest index of an intact record after the damaged place; 0 if there is none.
    pub intact_after: u64,
}

/// Describes all files in `log/`, in the order of their names.
pub(super) fn all<D: Dir>(
    dir: &D,
    incarnation: Option<Incarnation>,
) -> Result<Vec<SegmentReport>, StorageError> {
    let mut names = dir.list("log").doing("list", &dir.path("log"))?;
    names.sort_unstable();
    let mut found = Vec::new();
    for name in names {
        match one(dir, &name, incarnation) {
            Ok(report) => found.push(report),
            // A running node removed the file meanwhile.
            Err(StorageError::Io { source, .. })
                if source.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

fn one<D: Dir>(
    dir: &D,
    name: &str,
    incarnation: Option<Incarnation>,
) -> Result<SegmentReport, StorageError> {
    let file = format!("log/{name}");
    let path = dir.path(&file);
    let opened = dir.open(&file).doing("open", &path)?;
    let file_bytes = opened.length().doing("read the length of", &path)?;
    let mut report = SegmentReport {
        file,
        file_bytes,
        state: SegmentState::Unknown,
        seq: seq_of(name),
        base: 0,
        prev_term: 0,
        last: 0,
        term_runs: Vec::new(),
        record_bytes: 0,
        end_offset: 0,
        marker: None,
        leftovers: false,
        damage: None,
        intact_after: 0,
    };
    let Some(seq) = report.seq else {
        if name.ends_with(".tmp") {
            report.state = SegmentState::Unfinished;
        }
        return Ok(report);
    };
    let header = match open_segment(dir, &report.file) {
        Ok((header, _)) => Some(header),
        Err(StorageError::Corrupt { offset, detail, .. }) => {
            report.state = SegmentState::Unreadable;
            report.damage = Some(Damage {
                file: report.file.clone(),
                offset,
                index: None,
                detail,
            });
            None
        }
        Err(error @ StorageError::Version { .. }) => {
            report.state = SegmentState::Unreadable;
            report.damage = Some(Damage {
                file: report.file.clone(),
                offset: 12,
                index: None,
                detail: error.to_string(),
            });
            return Ok(report);
        }
        Err(error) => return Err(error),
    };
    if file_bytes < RECORDS_AT + SEGMENT_HEADER_LEN as u64 {
        return Ok(report);
    }
    let mut source = SegmentReader::new(opened, file_bytes);
    match header {
        Some(header) => report.read(&mut source, &header, seq, incarnation)?,
        None => {
            let first = source.record(RECORDS_AT)?;
            if let Ok(first) = first.map(|(first, _)| first.header.index) {
                report.intact_after = highest(&mut source, RECORDS_AT, first)?;
            }
        }
    }
    Ok(report)
}

impl SegmentReport {
    fn read<F: File>(
        &mut self,
        source: &mut SegmentReader<F>,
        header: &SegmentHeader,
        seq: u64,
        incarnation: Option<Incarnation>,
    ) -> Result<(), StorageError> {
        (self.base, self.prev_term) = (header.base, header.prev_term);
        if header.state == State::Spare {
            self.state = SegmentState::Spare;
            return Ok(());
        }
        self.state = SegmentState::InUse;
        if header.seq != seq {
            let detail = format!(
                "the header says segment {}, the name says {seq}",
                header.seq
            );
            self.damage = Some(Damage {
                file: self.file.clone(),
                offset: 32,
                index: None,
                detail,
            });
            return Ok(());
        }
        if !(1..MAX_INDEX).contains(&self.base) {
            let detail = format!("begins with record {}, which is no valid index", self.base);
            self.damage = Some(Damage {
                file: self.file.clone(),
                offset: 40,
                index: None,
                detail,
            });
            return Ok(());
        }
        let (mut at, mut next, mut term) = (RECORDS_AT, self.base, self.prev_term);
        let why = loop {
            match source.record(at)? {
                Ok((record, len)) if record.header.index == next && record.header.term >= term => {
                    if self
                        .term_runs
                        .last()
                        .is_none_or(|span| span.0 != record.header.term)
                    {
                        self.term_runs.push((record.header.term, next));
                    }
                    (at, next, term) = (at + len as u64, record.last() + 1, record.header.term);
                }
                Ok((record, _)) => {
                    let record::Header { index, term, .. } = record.header;
                    break format!("found record {index} of term {term} instead");
                }
                Err(error) => break error.to_string(),
            }
        };
        self.last = next - 1;
        self.end_offset = at;
        self.record_bytes = at - RECORDS_AT;
        let marker = match incarnation {
            Some(of) => source.marker(at, seq, of)?,
            None => None,
        };
        let marker = marker.filter(|marker| marker.end_index == self.last);
        self.marker = marker.map(|marker| MarkerReport {
            seal: marker.kind == MarkerKind::Seal,
            end_index: marker.end_index,
            flushed_index: marker.flushed_index,
        });
        match marker {
            Some(_) => self.leftovers = !source.is_zero_from(at + MARKER_LEN as u64)?,
            None => {
                self.leftovers = !source.is_zero_from(at)?;
                self.intact_after = highest(source, at, next)?;
                self.damage = Some(Damage {
                    file: self.file.clone(),
                    offset: at,
                    index: Some(next),
                    detail: why,
                });
            }
        }
        Ok(())
    }
}

/// The highest index of an intact record; 0 if there is none.
fn highest<F: File>(
    source: &mut SegmentReader<F>,
    from: u64,
    base: u64,
) -> Result<u64, StorageError> {
    let (mut intact, mut highest) = (IntactRecords::new(source, from, base), 0);
    while let Some((_, record)) = intact.next()? {
        highest = highest.max(record.last());
    }
    Ok(highest)
}
