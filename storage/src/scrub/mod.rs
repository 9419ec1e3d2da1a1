//! Scrub: rereads the log in small steps, to find damage on the disk before the records are needed.
//!
//! It reads the file and not the map, so that an unreadable sector is an error and not a signal.
//! Before it reads a full segment, it has the kernel drop the file's cached pages, so that the
//! bytes come from the disk. A buffer bounds the memory, whatever a damaged length field says.
//!
//! The log changes meanwhile, so the danger is a false alarm:
//! - A purged segment keeps its bytes while it is held here (`View::is_read`). Only its header
//!   changes.
//! - A segment that was removed or replaced is no longer in the list.
//! - Truncated records are overwritten, but every truncation raises a counter first.
//!
//! Hence a mismatch is damage only if afterwards the segment is still in the list, the record is
//! still published, and no truncation has begun since before it was read.

pub mod record_repair;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::is_media_error;
use crate::backend::reserve::is_exhausted;
use crate::backend::{Dir, File};
use crate::buffer;
use crate::damage::Damage;
use crate::error::StorageError;
use crate::log::Log;
use crate::log::reader::Reader;
use crate::log::segment::{SEGMENT_HEADER_LEN, SegmentHeader, State, View, segment_name};
use crate::record::{self, HEADER_LEN, RecordError};
use crate::recovery::segment_reader::SegmentReader;
use crate::scrub::record_repair::{DamageLocation, Owner, RecordRepair};
use crate::warnings::{Survived, if_present, warn};

/// The most bytes read at once.
const BUFFER: usize = 256 << 10;

/// Rereads a log, pass after pass. Run it on a background thread; the log never waits for it.
#[derive(Debug)]
pub struct Scrub<D: Dir> {
    dir: D,
    reader: Reader,
    /// The next index to verify; 0 before a pass.
    next: u64,
    open: Option<Box<OpenSegment<D::File>>>,
    buffer: Vec<u8>,
    /// The damage that the last step found.
    found: Option<Box<DamageLocation>>,
    owner: Owner,
    sync: bool,
}

/// The segment being read. Holding its view keeps the file from being reused.
#[derive(Debug)]
struct OpenSegment<F> {
    view: Arc<View>,
    file: F,
    /// Truncation count, next index and its offset, after the last read.
    position: Option<(u64, u64, u64)>,
}

/// The result of [`Scrub::step`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The last index verified in this pass.
    pub upto: u64,
    /// Bytes read in this step.
    pub bytes: u64,
    /// Damage that was found. The rest of the segment is skipped in this pass, unless the damage is
    /// repaired ([`Scrub::start_repair`]) and the place read again ([`Scrub::recheck`]).
    ///
    /// Until then the node must not vouch for that record. A restart with
    /// [`crate::Options::accept_data_loss`] recovers the record too: it cuts the log there and
    /// refetches the rest.
    pub damage: Option<Damage>,
    /// A segment file of the log was removed from its folder. Its records are lost when the process
    /// ends.
    pub missing: Option<PathBuf>,
    /// The pass is complete. The next step starts another one at the front.
    pub finished: bool,
}

impl<D: Dir> Log<D> {
    /// Creates a scrubber for this log.
    pub fn scrub(&self) -> Scrub<D> {
        Scrub {
            dir: self.dir.clone(),
            reader: self.reader(),
            next: 0,
            open: None,
            buffer: Vec::new(),
            found: None,
            owner: Owner {
                cluster_id: self.identity.cluster_id,
                group_id: self.identity.group_id,
                incarnation: self.identity.incarnation,
            },
            sync: self.sync,
        }
    }
}

/// Why a record could not be verified.
enum Fault {
    /// The record is damaged, or the header of its segment.
    Damaged {
        in_header: bool,
        offset: u64,
        detail: String,
    },
    /// The segment file is no longer in its folder.
    Missing,
    /// The log has changed, and the record is not there any more.
    LogChanged,
    /// No descriptor is free. Try again later.
    NoDescriptor,
}

impl<D: Dir> Scrub<D> {
    /// Verifies the next `max_bytes` bytes or so, at least one record.
    pub fn step(&mut self, max_bytes: u64) -> Progress {
        let mut progress = Progress::default();
        self.found = None;
        let Some(first) = self.reader.first() else {
            return progress;
        };
        self.next = self.next.max(first);
        while progress.bytes < max_bytes.max(1) {
            // Read the truncation counter first, then `written`: so everything up to `written` is
            // there, unless the counter rises.
            let truncations = self.reader.truncations();
            let written = self.reader.written();
            if self.next > written {
                progress.finished = true;
                break;
            }
            let Some((view, following)) = self.reader.segment_of(self.next) else {
                break; // It was purged, or the log replaced: the next step begins at the new front.
            };
            let limit = following
                .as_ref()
                .map_or(written, |following| written.min(following.base - 1));
            if self.next > limit {
                break;
            }
            let most = max_bytes.saturating_sub(progress.bytes);
            let found = self.open_segment(&view, following.is_some());
            match found.and_then(|()| self.read(limit, most, truncations)) {
                Ok((next, bytes)) => {
                    self.next = next;
                    progress.bytes += bytes;
                }
                Err(Fault::LogChanged | Fault::NoDescriptor) => break,
                Err(Fault::Missing) => {
                    if self.is_damage(&view, truncations) {
                        progress.missing = Some(self.dir.path(&segment_name(view.seq)));
                    }
                    break;
                }
                Err(Fault::Damaged {
                    in_header,
                    offset,
                    detail,
                }) => {
                    if self.is_damage(&view, truncations) {
                        self.found = Some(Box::new(DamageLocation {
                            view: view.clone(),
                            offset: (!in_header).then_some(offset),
                            index: self.next,
                            segment_end: following.map(|following| following.base - 1),
                        }));
                        progress.damage = Some(Damage {
                            file: segment_name(view.seq),
                            offset,
                            index: Some(self.next),
                            detail,
                        });
                        self.next = limit + 1;
                    }
                    self.open = None;
                    break;
                }
            }
        }
        progress.upto = self.next - 1;
        if progress.finished {
            self.next = 0;
            self.open = None;
        }
        progress
    }

    /// Whether a mismatch is damage, and not the result of a concurrent change of the log.
    fn is_damage(&self, view: &Arc<View>, truncations: u64) -> bool {
        let listed = self.reader.segment_of(self.next);
        let listed = listed.is_some_and(|(listed, _)| listed.seq == view.seq);
        let published = self.reader.written() >= self.next;
        listed && published && self.reader.truncations() == truncations
    }

    /// Opens the segment's file, unless it is open, and verifies the header.
    fn open_segment(&mut self, view: &Arc<View>, closed: bool) -> Result<(), Fault> {
        if self
            .open
            .as_ref()
            .is_some_and(|open| open.view.seq == view.seq)
        {
            return Ok(());
        }
        let damaged = |offset, detail| Fault::Damaged {
            in_header: true,
            offset,
            detail,
        };
        let unreadable = |error: io::Error| damaged(0, format!("it cannot be read: {error}"));
        let name = segment_name(view.seq);
        let file = match self.dir.open(&name) {
            Err(error) if is_exhausted(&error) => {
                warn(Survived::Open, &self.dir.path(&name), &error);
                return Err(Fault::NoDescriptor);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(Fault::Missing),
            opened => opened.map_err(unreadable)?,
        };
        if closed {
            view.map.unload();
            file.drop_cache();
        }
        let mut bytes = [0; SEGMENT_HEADER_LEN];
        file.read_with_retry(0, &mut bytes).map_err(unreadable)?;
        let len = file.length().map_err(unreadable)?;
        let header = SegmentHeader::decode(&bytes, file.path(), len);
        match header {
            Ok(header)
                if (header.state, header.seq, header.base)
                    == (State::InUse, view.seq, view.base) => {}
            Ok(header) => {
                let base = view.base;
                let detail = format!(
                    "the header does not match a segment that begins with record {base}: {header:?}"
                );
                return Err(damaged(0, detail));
            }
            Err(StorageError::Corrupt { offset, detail, .. }) => {
                return Err(damaged(offset, detail));
            }
            Err(error) => return Err(damaged(12, error.to_string())),
        }
        self.open = Some(Box::new(OpenSegment {
            view: view.clone(),
            file,
            position: None,
        }));
        Ok(())
    }

    /// Verifies records from `next` to at most `limit`, as many as fit into the buffer. Returns the
    /// next index, and the bytes read.
    fn read(&mut self, limit: u64, max_bytes: u64, truncations: u64) -> Result<(u64, u64), Fault> {
        let start = self.seek(truncations)?;
        let read = self.read_from(start, limit, max_bytes);
        if let (Some(open), Ok((next, bytes))) = (&mut self.open, &read) {
            open.position = Some((truncations, *next, start + bytes));
        }
        read
    }

    /// Offset of the next record. It is known from the last read, or follows from the lengths of
    /// some records before it, which are read from the file too.
    fn seek(&mut self, truncations: u64) -> Result<u64, Fault> {
        let Some(OpenSegment {
            view,
            file,
            position,
        }) = self.open.as_deref()
        else {
            return Err(Fault::LogChanged);
        };
        let next = self.next;
        if let Some((_, _, end)) =
            position.filter(|position| (position.0, position.1) == (truncations, next))
        {
            return Ok(end);
        }
        let (mut index, mut offset) = view.floor(next, u64::MAX);
        let len = view.map.len() as u64;
        while index < next {
            let mut head = [0; HEADER_LEN];
            let read = if offset + HEADER_LEN as u64 <= len {
                file.read_with_retry(offset, &mut head)
            } else {
                Err(io::ErrorKind::UnexpectedEof.into())
            };
            let detail = match read {
                Ok(()) if record::u64_at(&head, 8) == index => {
                    let after = index + record::count_of(&head);
                    if after > next {
                        self.next = index; // A run is verified as a whole.
                        break;
                    }
                    offset += record::encoded_len(record::u32_at(&head, 4) as usize) as u64;
                    index = after;
                    continue;
                }
                Ok(()) => format!("found record {} instead", record::u64_at(&head, 8)),
                Err(error) => format!("it cannot be read: {error}"),
            };
            self.next = index;
            return Err(Fault::Damaged {
                in_header: false,
                offset,
                detail,
            });
        }
        Ok(offset)
    }

    /// Does the work of [`Scrub::read`], from offset `start` on.
    fn read_from(&mut self, start: u64, limit: u64, max_bytes: u64) -> Result<(u64, u64), Fault> {
        let Some(OpenSegment { view, file, .. }) = self.open.as_deref() else {
            return Err(Fault::LogChanged);
        };
        let len = view.map.len() as u64;
        let want = (max_bytes.clamp(4096, BUFFER as u64)).min(len.saturating_sub(start)) as usize;
        buffer::resize(&mut self.buffer, want);
        if let Err(error) = file.read_at(start, &mut self.buffer) {
            if !is_media_error(&error) {
                let detail = format!("it cannot be read: {error}");
                return self.damaged(self.next, start, detail);
            }
            warn(Survived::Read, file.path(), &error);
            return self.read_by_record(start, limit, want as u64);
        }
        let (mut next, mut at) = (self.next, 0);
        while next <= limit {
            let offset = start + at as u64;
            match record::decode(&self.buffer[at..]) {
                Ok((record, taken)) if record.header.index == next => {
                    (next, at) = (record.last() + 1, at + taken);
                }
                Ok((record, _)) => {
                    let detail = format!("found record {} instead", record.header.index);
                    return self.damaged(next, offset, detail);
                }
                // The record continues after the buffer, but within the file.
                Err(RecordError::Short { need, .. }) if offset + need as u64 <= len => {
                    if next == self.next {
                        return match self.read_long(offset, need) {
                            Ok(count) => Ok((next + count, need as u64)),
                            Err(detail) => self.damaged(next, offset, detail),
                        };
                    }
                    break;
                }
                Err(error) => return self.damaged(next, offset, error.to_string()),
            }
        }
        Ok((next, at as u64))
    }

    /// Verifies record by record, because one of the next `want` bytes cannot be read: this finds
    /// the record that it belongs to.
    fn read_by_record(&mut self, start: u64, limit: u64, want: u64) -> Result<(u64, u64), Fault> {
        let Some(OpenSegment { view, file, .. }) = self.open.as_deref() else {
            return Err(Fault::LogChanged);
        };
        let mut source = SegmentReader::new(file.clone(), view.map.len() as u64);
        let (mut next, mut offset) = (self.next, start);
        while next <= limit && offset < start + want {
            let failed = |error: StorageError| Fault::Damaged {
                in_header: false,
                offset,
                detail: error.to_string(),
            };
            let detail = match source.record(offset).map_err(failed)? {
                Ok((record, len)) if record.header.index == next => {
                    (next, offset) = (record.last() + 1, offset + len as u64);
                    continue;
                }
                Ok((record, _)) => format!("found record {} instead", record.header.index),
                Err(unsound) => unsound.to_string(),
            };
            return self.damaged(next, offset, detail);
        }
        Ok((next, offset - start))
    }

    /// Verifies a record that is longer than the buffer, piece by piece. Returns the number of its
    /// entries.
    fn read_long(&mut self, offset: u64, len: usize) -> Result<u64, String> {
        let Some(OpenSegment { file, .. }) = self.open.as_deref() else {
            return Err("no segment is open".into());
        };
        let unread = |error: io::Error| format!("it cannot be read: {error}");
        let mut head = [0; HEADER_LEN];
        file.read_with_retry(offset, &mut head).map_err(unread)?;
        let (mut crc, mut at) = (0, 4);
        while at < len {
            let n = BUFFER.min(len - at);
            buffer::resize(&mut self.buffer, n);
            file.read_with_retry(offset + at as u64, &mut self.buffer)
                .map_err(unread)?;
            crc = crc32c::crc32c_append(crc, &self.buffer);
            at += n;
        }
        let (stored, index) = (record::u32_at(&head, 0), record::u64_at(&head, 8));
        if stored != crc {
            let error = RecordError::Checksum {
                stored,
                computed: crc,
            };
            return Err(error.to_string());
        }
        if index != self.next {
            return Err(format!("found record {index} instead"));
        }
        Ok(record::count_of(&head))
    }

    /// Reports record `index` as damaged. The records before it are intact.
    fn damaged(&mut self, index: u64, offset: u64, detail: String) -> Result<(u64, u64), Fault> {
        self.next = index;
        Err(Fault::Damaged {
            in_header: false,
            offset,
            detail,
        })
    }

    /// Starts the repair of the damage that the last step found. Possible for a record up to
    /// `applied`, which is the same on every node that has it, and for the header of a segment that
    /// is not the last. Otherwise `None`.
    pub fn start_repair(&mut self, applied: u64) -> Option<RecordRepair<D>> {
        let place = *self.found.take()?;
        let name = segment_name(place.view.seq);
        let file = if_present(
            self.dir.open(&name),
            Survived::OptionalRead,
            &self.dir.path(&name),
        )?;
        let (owner, sync) = (self.owner, self.sync);
        RecordRepair::new(place, file, self.reader.clone(), applied, owner, sync)
    }

    /// Continues this pass with record `index`, for example to verify a repair.
    pub fn recheck(&mut self, index: u64) {
        self.next = index;
        self.open = None;
    }
}
