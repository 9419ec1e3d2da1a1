//! Opens the segment files of a directory, and sorts them into segments in use, spares and damaged
//! ones.
//!
//! Nothing is changed and no record is read here. A damaged header is an error, unless the log
//! accepts data loss. Then `plan.rs` decides what the segment may have held.

use std::path::Path;
use std::sync::Arc;

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::is_media_error;
use crate::backend::{Dir, File};
use crate::decision::{Decision, Found};
use crate::error::{Doing, StorageError};
use crate::files::identity::{Identity, has_changed_cluster};
use crate::files::small_file::check_owner;
use crate::log::handle::Handle;
use crate::log::segment::{
    RECORDS_AT, SEGMENT_HEADER_LEN, SegmentHeader, SparseIndex, State, View, segment_name,
};
use crate::log::tail_marker::MARKER_LEN;
use crate::recovery::segment_reader::SegmentReader;

/// No log reaches this index. Indexes below it can be incremented without overflow.
pub(crate) const MAX_INDEX: u64 = 1 << 62;

/// A segment in use, before its records are read.
#[derive(Debug)]
pub(crate) struct Candidate<F> {
    pub(crate) header: SegmentHeader,
    pub(crate) name: String,
    pub(crate) view: View,
    pub(crate) file: Handle<F>,
}

impl<F: File> Candidate<F> {
    fn open<D: Dir<File = F>>(
        dir: &D,
        name: String,
        header: SegmentHeader,
        file: F,
    ) -> Result<Candidate<F>, StorageError> {
        let view = View {
            seq: header.seq,
            base: header.base,
            prev_term: header.prev_term,
            map: file.map().doing("map", file.path())?,
            index: SparseIndex::new(header.len),
            lease: Arc::default(),
        };
        // A long log may have more segments than the process may open files.
        let mut file = Handle::Open(file);
        file.close(dir, name.clone());
        Ok(Candidate {
            header,
            name,
            view,
            file,
        })
    }

    /// Reads the file instead of the map: an unreadable place in a map would end the process.
    pub(crate) fn source(&self) -> Result<SegmentReader<F>, StorageError> {
        Ok(SegmentReader::new(self.file.get()?, self.header.len))
    }
}

/// A segment file with a damaged header.
#[derive(Debug)]
pub(crate) struct DamagedSegment<F> {
    pub(crate) name: String,
    /// The number in its name.
    pub(crate) seq: u64,
    file: Handle<F>,
    len: u64,
    /// Offset and description of the damage.
    pub(crate) offset: u64,
    pub(crate) detail: String,
}

impl<F: File> DamagedSegment<F> {
    fn open<D: Dir<File = F>>(
        dir: &D,
        name: String,
        seq: u64,
        (offset, detail): (u64, String),
    ) -> Result<DamagedSegment<F>, StorageError> {
        let path = dir.path(&name);
        let file = dir.open(&name).doing("open", &path)?;
        let len = file.length().doing("read the length of", &path)?;
        let mut file = Handle::Open(file);
        file.close(dir, name.clone());
        Ok(DamagedSegment {
            name,
            seq,
            file,
            len,
            offset,
            detail,
        })
    }

    /// Reads the file. Records begin at [`RECORDS_AT`], if there are any.
    pub(crate) fn source(&self) -> Result<SegmentReader<F>, StorageError> {
        Ok(SegmentReader::new(self.file.get()?, self.len))
    }
}

/// The content of the folder `log`.
#[derive(Debug)]
pub(crate) struct SegmentScan<F> {
    /// The segments in use, in order.
    pub(crate) candidates: Vec<Candidate<F>>,
    /// Always empty if the log accepts no data loss.
    pub(crate) damaged: Vec<DamagedSegment<F>>,
    pub(crate) to_remove: Vec<String>,
    pub(crate) decisions: Vec<Decision>,
    /// Number for the next segment.
    pub(crate) next_seq: u64,
}

/// Opens all segment files. With `accept_data_loss`, a segment with a damaged header is no error.
pub(crate) fn scan_segments<D: Dir>(
    dir: &D,
    identity: &Identity,
    accept_data_loss: bool,
) -> Result<SegmentScan<D::File>, StorageError> {
    let mut found = SegmentScan {
        candidates: Vec::new(),
        damaged: Vec::new(),
        to_remove: Vec::new(),
        decisions: Vec::new(),
        next_seq: 1,
    };
    let mut names = dir.list("log").doing("list", &dir.path("log"))?;
    names.sort_unstable();
    for name in names {
        let full = format!("log/{name}");
        if name.ends_with(".tmp") {
            found
                .decisions
                .push(Decision::new(&*full, Found::Unfinished));
            found.to_remove.push(full);
            continue;
        }
        let Some(seq) = seq_of(&name) else {
            found.decisions.push(Decision::new(full, Found::Unknown));
            continue;
        };
        let (header, file) = match open_segment(dir, &full) {
            Ok(opened) => opened,
            Err(StorageError::Corrupt { offset, detail, .. }) if accept_data_loss => {
                found.next_seq = found.next_seq.max(seq + 1);
                let damaged = DamagedSegment::open(dir, full, seq, (offset, detail))?;
                found.damaged.push(damaged);
                continue;
            }
            Err(error) => return Err(error),
        };
        // A recycled segment gets its next number before it is renamed.
        let next_seq = header.seq.saturating_add(1).max(seq + 1);
        found.next_seq = found.next_seq.max(next_seq);
        let is_former = header.cluster_id != identity.cluster_id && has_changed_cluster(dir, "");
        let cluster_id = if is_former {
            identity.cluster_id
        } else {
            header.cluster_id
        };
        let ids = [
            ("cluster", cluster_id, identity.cluster_id),
            ("group", header.group_id.into(), identity.group_id.into()),
        ];
        check_owner(file.path(), ids)?;
        if header.state == State::Spare {
            found.decisions.push(Decision::new(&*full, Found::Spare));
            found.to_remove.push(full);
            continue;
        }
        check_order(&header, seq, found.candidates.last(), file.path())?;
        found
            .candidates
            .push(Candidate::open(dir, full, header, file)?);
    }
    Ok(found)
}

/// The number in the name of a segment file; `None` for other names.
pub(crate) fn seq_of(name: &str) -> Option<u64> {
    let seq = name.strip_suffix(".seg")?.parse().ok()?;
    (segment_name(seq) == format!("log/{name}") && seq < u64::MAX).then_some(seq)
}

/// Refuses a segment whose number or first index cannot follow the segment before it.
fn check_order<F>(
    header: &SegmentHeader,
    seq: u64,
    before: Option<&Candidate<F>>,
    path: &Path,
) -> Result<(), StorageError> {
    if header.seq != seq {
        let detail = format!(
            "the header says segment {}, the name says {seq}",
            header.seq
        );
        return Err(StorageError::corrupt(path, 32, detail));
    }
    if !(1..MAX_INDEX).contains(&header.base) {
        let detail = format!(
            "begins with record {}, which is no valid index",
            header.base
        );
        return Err(StorageError::corrupt(path, 40, detail));
    }
    if let Some(before) = before
        && header.base < before.header.base
    {
        let (base, before) = (header.base, before.header.base);
        let detail = format!("begins with record {base}, the segment before it with {before}");
        return Err(StorageError::corrupt(path, 40, detail));
    }
    Ok(())
}

/// Opens a segment file and reads its header.
pub(crate) fn open_segment<D: Dir>(
    dir: &D,
    name: &str,
) -> Result<(SegmentHeader, D::File), StorageError> {
    let path = dir.path(name);
    let file = dir.open(name).doing("open", &path)?;
    let len = file.length().doing("read the length of", &path)?;
    if len < RECORDS_AT + MARKER_LEN as u64 {
        let detail = format!("the file has {len} bytes, too few for a segment");
        return Err(StorageError::corrupt(&path, 0, detail));
    }
    let mut bytes = [0; SEGMENT_HEADER_LEN];
    match file.read_with_retry(0, &mut bytes) {
        Err(error) if is_media_error(&error) => {
            let detail = format!("the segment header cannot be read: {error}");
            return Err(StorageError::corrupt(&path, 0, detail));
        }
        read => read.doing_at("read", &path, 0)?,
    }
    Ok((SegmentHeader::decode(&bytes, &path, len)?, file))
}
