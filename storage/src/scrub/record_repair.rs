//! Repairs damaged records in place with the bytes of a peer, and provides such bytes to peers.
//!
//! Applied records are committed, and a committed record has the same bytes on every node (log
//! matching, Raft paper §5.3; nodes store the leader's encoding verbatim). So the bytes of any peer
//! will do, and checksum and index prove them. A record that is not applied may still differ
//! between nodes, and is never repaired.
//!
//! ```text
//!   … intact ──┼ ✗ damaged ── ✗ damaged ──┼ intact: the record of the next index, or the segment's seal …
//!              └─ written from here to there, in one write
//! ```
//!
//! Invariants:
//! - Only the damaged range is written, with exactly the bytes that belong there. So a stop in
//!   between leaves it damaged or repaired.
//! - The range ends where the file is intact, so a record of another length is never written.
//! - A repair is reported only after it was flushed and read back from the disk.
//! - The segment's view is held during the repair, so the file is not reused. A purge may turn it
//!   into a spare meanwhile; so the header is written only under the segment's lease.

use std::sync::Arc;

use crate::backend::PAGE;
use crate::backend::bad_sector::BesideBadSector;
use crate::backend::{Dir, File};
use crate::error::{Doing, StorageError};
use crate::files::patch::patch;
use crate::identifiers::Incarnation;
use crate::log::Log;
use crate::log::reader::Reader;
use crate::log::segment::{SegmentHeader, State, View, segment_name};
use crate::log::tail_marker::{MARKER_LEN, MarkerKind, TailMarker};
use crate::recovery::segment_reader::SegmentReader;
use crate::warnings::{Survived, if_present};
use crate::{entries, record};

/// The longest range of damaged records that is repaired, in bytes. For a longer one, use a
/// snapshot or restart the node.
const MAX_RANGE_BYTES: usize = 4 << 20;

/// Bytes to fetch at a time after the first answer.
const NEXT_FETCH_BYTES: u64 = 64 << 10;

/// The ids by which the header of a segment names its log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(super) cluster_id: u64,
    pub(super) group_id: u32,
    pub(super) incarnation: Incarnation,
}

/// The place of some damage.
#[derive(Clone, Debug)]
pub(crate) struct DamageLocation {
    pub(crate) view: Arc<View>,
    /// Offset of the record; `None` if the segment header is damaged.
    pub(crate) offset: Option<u64>,
    pub(crate) index: u64,
    /// The last index of the segment; `None` if it is the last one.
    pub(crate) segment_end: Option<u64>,
}

/// The repair of one damaged place.
#[derive(Debug)]
pub struct RecordRepair<D: Dir> {
    place: DamageLocation,
    file: D::File,
    reader: Reader,
    /// The last index that may be written.
    last: u64,
    /// The records after this segment are applied, so no truncation can reach its end.
    end_is_fixed: bool,
    owner: Owner,
    sync: bool,
    /// Verified records from `place.index` on.
    fetched: Vec<u8>,
    /// The index after them.
    next: u64,
}

/// A request for records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The first index.
    pub first: u64,
    /// The last index that can be used.
    pub last: u64,
    /// Roughly how many bytes to send. At least one record, whatever its length.
    pub bytes: u64,
}

/// The progress of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairedRecords {
    /// Complete: this many records were written, flushed and read back. 0 for a segment header.
    Done(u64),
    /// The next record is damaged too: fetch more, see [`RecordRepair::next_fetch`].
    More,
}

/// Why a repair failed.
#[derive(Debug)]
pub enum RepairError {
    /// The peer's bytes are not the requested records. Another peer may have the right ones.
    WrongRecords(String),
    /// The records are intact but do not fit in the damaged place, or too many are damaged.
    DoesNotFit(String),
    /// The segment is no longer part of the log. There is nothing to repair.
    Purged,
    /// The disk failed.
    Storage(StorageError),
}

impl std::fmt::Display for RepairError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            RepairError::WrongRecords(why) | RepairError::DoesNotFit(why) => f.write_str(why),
            RepairError::Purged => f.write_str("the segment is no longer part of the log"),
            RepairError::Storage(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for RepairError {}

impl From<StorageError> for RepairError {
    fn from(error: StorageError) -> Self {
        RepairError::Storage(error)
    }
}

impl<D: Dir> RecordRepair<D> {
    pub(crate) fn new(
        place: DamageLocation,
        file: D::File,
        reader: Reader,
        applied: u64,
        owner: Owner,
        sync: bool,
    ) -> Option<RecordRepair<D>> {
        let segment_end = place.segment_end.unwrap_or(u64::MAX);
        let is_repairable = match place.offset {
            Some(_) => place.index <= applied,
            None => place.segment_end.is_some(),
        };
        is_repairable.then(|| RecordRepair {
            last: applied.min(segment_end),
            end_is_fixed: applied > segment_end,
            next: place.index,
            fetched: Vec::new(),
            place,
            file,
            reader,
            owner,
            sync,
        })
    }

    /// The damaged file, relative to the directory.
    pub fn file(&self) -> String {
        segment_name(self.place.view.seq)
    }

    /// The first damaged index. If the segment header is damaged: the first index that could not be
    /// verified.
    pub fn index(&self) -> u64 {
        self.place.index
    }

    /// The records to fetch next. `None` for a segment header: call [`RecordRepair::write`] without
    /// records.
    pub fn next_fetch(&self) -> Option<Fetch> {
        self.place.offset.map(|offset| Fetch {
            first: self.next,
            last: self.last,
            // An unreadable page makes all records in it unreadable. The last of them may end after
            // it.
            bytes: if self.fetched.is_empty() {
                (offset + 1).next_multiple_of(PAGE) - offset + PAGE
            } else {
                NEXT_FETCH_BYTES
            },
        })
    }

    /// Adds records from [`Fetch::first`] on, as a peer sent them. Writes all of them once they are
    /// enough, and waits for the disk.
    ///
    /// # Errors
    /// [`RepairError`]. The file is unchanged, unless the disk failed during the write.
    pub fn write(&mut self, records: &[u8]) -> Result<RepairedRecords, RepairError> {
        let Some(offset) = self.place.offset else {
            return self.rewrite_header().map(|()| RepairedRecords::Done(0));
        };
        self.next = self.verify(records)?;
        self.fetched.extend_from_slice(records);
        let Some((count, len, seal)) = self.replaceable_range(offset)? else {
            return if self.fetched.len() > MAX_RANGE_BYTES || self.next > self.last {
                Err(RepairError::DoesNotFit(format!(
                    "records {}..{} do not fit between the intact records of {}",
                    self.place.index,
                    self.next,
                    self.file()
                )))
            } else {
                Ok(RepairedRecords::More)
            };
        };
        if !self.is_in_log() {
            return Err(RepairError::Purged);
        }
        self.fetched.truncate(len);
        let bytes = &self.fetched;
        match seal {
            None => self.file.write_over_bad_pages(offset, bytes).doing_at(
                "write",
                self.file.path(),
                offset,
            )?,
            // Nothing else writes after the records of this segment.
            Some(seal) => {
                let whole = [bytes, &seal.encode()[..]].concat();
                patch(&self.file, offset, &whole)?;
            }
        }
        self.read_back(offset, bytes)?;
        Ok(RepairedRecords::Done(count))
    }

    /// Returns the index after the records.
    fn verify(&self, records: &[u8]) -> Result<u64, RepairError> {
        let wrong = |why| Err(RepairError::WrongRecords(why));
        let mut next = self.next;
        for found in record::Records::new(records) {
            match found {
                Ok(record) if record.header.index != next => {
                    return wrong(format!(
                        "received record {} instead of {next}",
                        record.header.index
                    ));
                }
                Ok(record) if record.last() > self.last => {
                    return wrong(format!("received record {next}, which was not requested"));
                }
                Ok(record) => next = record.last() + 1,
                Err(error) => return wrong(format!("received record {next} damaged: {error}")),
            }
        }
        if next == self.next {
            wrong(format!("record {next} was not received"))
        } else {
            Ok(next)
        }
    }

    /// Finds the end of the damaged range: the number of fetched records to write, their length,
    /// and the seal to write after them if it is damaged too. `None`: the file is damaged after
    /// them too.
    fn replaceable_range(
        &self,
        offset: u64,
    ) -> Result<Option<(u64, usize, Option<TailMarker>)>, RepairError> {
        let (view, incarnation) = (&self.place.view, self.owner.incarnation);
        let mut source = SegmentReader::new(self.file.clone(), view.map.len() as u64);
        let (mut len, mut count) = (0, 0);
        let mut found = None;
        for record in record::walk(&self.fetched) {
            (len, count) = (len + record.bytes.len(), count + 1);
            let (end, index, term) = (offset + len as u64, record.last(), record.header.term);
            let marker = source.marker(end, view.seq, incarnation)?;
            let marker = marker.filter(|marker| marker.end_index == index);
            if self.place.segment_end == Some(index) {
                let is_sealed = marker.is_some_and(|marker| marker.kind == MarkerKind::Seal);
                let has_space = end + MARKER_LEN as u64 <= source.len();
                if is_sealed {
                    found = Some((count, len, None));
                } else if has_space && self.end_is_fixed {
                    let seal = TailMarker {
                        kind: MarkerKind::Seal,
                        end_index: index,
                        // Markers in later segments tell how far the log was flushed.
                        flushed_index: 0,
                        seq: view.seq,
                        incarnation,
                    };
                    found = Some((count, len, Some(seal)));
                }
            } else if let Ok((following, _)) = source.record(end)? {
                let goes_on = following.header.index == index + 1 && following.header.term >= term;
                found = goes_on.then_some((count, len, None));
            } else if marker.is_some() {
                // The log ends here for now.
                found = Some((count, len, None));
            }
            if found.is_some() {
                break;
            }
        }
        Ok(found)
    }

    fn rewrite_header(&self) -> Result<(), RepairError> {
        let view = &self.place.view;
        let header = SegmentHeader {
            state: State::InUse,
            cluster_id: self.owner.cluster_id,
            group_id: self.owner.group_id,
            seq: view.seq,
            base: view.base,
            prev_term: view.prev_term,
            len: view.map.len() as u64,
        };
        let bytes = header.encode();
        let repaired = view.lease.while_in_use(|| {
            if !self.is_in_log() {
                return Err(RepairError::Purged);
            }
            patch(&self.file, 0, &bytes)?;
            self.read_back(0, &bytes)
        });
        repaired.unwrap_or(Err(RepairError::Purged))
    }

    fn is_in_log(&self) -> bool {
        let listed = self.reader.segment_of(self.place.index);
        listed.is_some_and(|(listed, _)| listed.seq == self.place.view.seq)
    }

    /// Flushes the repair, and compares it with what the disk returns.
    fn read_back(&self, offset: u64, bytes: &[u8]) -> Result<(), RepairError> {
        let (file, path) = (&self.file, self.file.path());
        if self.sync {
            file.sync().doing("flush", path)?;
        }
        self.place.view.map.unload();
        file.drop_cache();
        let mut found = vec![0; bytes.len()];
        file.read_with_retry(offset, &mut found)
            .doing_at("read", path, offset)?;
        match found.iter().zip(bytes).position(|(a, b)| a != b) {
            None => Ok(()),
            Some(at) => {
                let detail = "it was rewritten, but the disk returns other bytes";
                Err(StorageError::corrupt(path, offset + at as u64, detail).into())
            }
        }
    }
}

/// Provides records to a peer that has lost them.
#[derive(Debug)]
pub struct RecordSource<D: Dir> {
    dir: D,
    reader: Reader,
}

/// Why a requested record is not provided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotFetched {
    /// The log begins after the record.
    Purged,
    /// The record is not written or not committed here yet.
    Ahead,
    /// The record is damaged here too, or cannot be read.
    Bad,
}

impl<D: Dir> Log<D> {
    /// Creates a source of records for peers that have lost them.
    pub fn record_source(&self) -> RecordSource<D> {
        RecordSource {
            dir: self.dir.clone(),
            reader: self.reader(),
        }
    }
}

impl<D: Dir> RecordSource<D> {
    /// Appends the records from `first` to at most `last` to `out`: as many as fit into `max_bytes`
    /// and are in one segment, but at least one. Each is read from the file and verified. Returns
    /// the last index.
    ///
    /// # Errors
    /// [`NotFetched`] if `first` cannot be provided. An I/O error counts as [`NotFetched::Bad`].
    pub fn read(
        &self,
        first: u64,
        last: u64,
        max_bytes: u64,
        out: &mut Vec<u8>,
    ) -> Result<u64, NotFetched> {
        let last = last.min(self.reader.written());
        if first > last {
            return Err(NotFetched::Ahead);
        }
        // Holding the view keeps the file from being reused.
        let (view, following) = self.reader.segment_of(first).ok_or(NotFetched::Purged)?;
        let last = following.map_or(last, |following| last.min(following.base - 1));
        let name = segment_name(view.seq);
        let file = if_present(
            self.dir.open(&name),
            Survived::OptionalRead,
            &self.dir.path(&name),
        );
        let file = file.ok_or(NotFetched::Bad)?;
        let mut source = SegmentReader::new(file, view.map.len() as u64);
        let (mut index, mut offset) = view.floor(first, u64::MAX);
        let begin = out.len();
        while index <= last {
            match source.record(offset) {
                Ok(Ok((record, len))) if record.header.index == index => {
                    let given = (out.len() - begin) as u64;
                    if record.last() > last && given == 0 {
                        return Err(NotFetched::Ahead);
                    }
                    if record.last() > last || given > 0 && given + len as u64 > max_bytes {
                        break;
                    }
                    // The peer's log may begin inside a run.
                    entries::cut_before(out, record.bytes, first);
                    (index, offset) = (record.last() + 1, offset + len as u64);
                }
                _ => break,
            }
        }
        if index > first {
            Ok(index - 1)
        } else {
            Err(NotFetched::Bad)
        }
    }
}
