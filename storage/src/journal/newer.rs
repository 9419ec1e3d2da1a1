//! Keeps a replay from overwriting data that is newer than the journal.
//!
//! A file may be ahead of its last entry by the writes since its last flush. These bytes stay:
//! nothing tells them from those of a flush that an older copy of the journal lacks. If the file
//! shows that a later flush was complete, the journal is such a copy, and is refused. Every flush
//! of a file with entries adds an entry or makes them void, so the right journal knows of all.
//!
//! | file | stays | proves a later flush |
//! |---|---|---|
//! | `meta` | a slot with a higher sequence; a higher commit index | a sequence that is higher by two: a slot is written when the one before is durable |
//! | segment | a record or a later marker in the place of the journal's last marker | a marker that declares records durable which the journal lacks; another record in the place of one of the journal's, which takes a truncation |
//!
//! Unreadable data proves nothing. Recovery reports it.

use std::sync::Arc;

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::{Dir, File};
use crate::error::StorageError;
use crate::files::commit::{self, Commit};
use crate::files::meta::{self, META_NAME};
use crate::identifiers::Incarnation;
use crate::journal::overlay::{OverlayFile, Patch, Patches};
use crate::log::segment::{RECORDS_AT, SEGMENT_HEADER_LEN, SegmentHeader, State};
use crate::log::tail_marker::{MARKER_LEN, MarkerKind, TailMarker};
use crate::record;
use crate::recovery::segment_reader::SegmentReader;

/// The part of a file that is newer than its patches.
enum Newer {
    Nothing,
    /// The bytes from this offset on, which were not known to be flushed.
    From(u64),
    /// The slot of `meta` at this offset, which was not known to be flushed.
    Slot(u64),
    /// Something that was flushed, at this offset.
    Flushed(u64),
}

/// Takes from the patches of the log in `folder` what would overwrite newer bytes.
///
/// # Errors
/// [`StorageError::Corrupt`], which names the file `journal`, if that is older than the log.
pub(super) fn spare<D: Dir>(
    dir: &D,
    (folder, incarnation): (&str, Incarnation),
    patches: &mut Patches,
    journal: &std::path::Path,
) -> Result<(), StorageError> {
    for (name, patches) in patches {
        let Ok(file) = dir.open(&format!("{folder}{name}")) else {
            continue;
        };
        let replayed = OverlayFile::new(file.clone(), patches.clone());
        if name == META_NAME {
            spare_commit(&file, &replayed, patches);
        }
        let newer = match name.as_str() {
            META_NAME => in_meta(&file, &replayed, patches),
            _ => in_segment(&file, replayed, patches, incarnation),
        };
        match newer.unwrap_or(Newer::Nothing) {
            Newer::Nothing => {}
            Newer::From(at) => Arc::make_mut(patches).retain_mut(|patch| {
                patch.bytes.truncate(at.saturating_sub(patch.at) as usize);
                !patch.bytes.is_empty()
            }),
            Newer::Slot(at) => {
                // The slot is written again as it is, so that the flush of the replay covers it.
                let mut bytes = vec![0; meta::SLOT_LEN];
                if file.read_with_retry(at, &mut bytes).is_ok() {
                    Arc::make_mut(patches).push(Patch { at, bytes });
                }
            }
            Newer::Flushed(at) => {
                let detail = format!(
                    "the journal is older than {}, which was flushed later at offset {at}; copy the data directory again, as a \
                     whole and while its host is stopped",
                    file.path().display()
                );
                return Err(StorageError::corrupt(journal, 0, detail));
            }
        }
    }
    Ok(())
}

/// Keeps a commit index that was stored after the last flush. A busy log stores many without one.
fn spare_commit<F: File>(file: &F, replayed: &OverlayFile<F>, patches: &mut Arc<Vec<Patch>>) {
    if let (Ok(own), Ok(of_journal)) = (Commit::read(file), Commit::read(replayed))
        && of_journal.index < own.index
    {
        let (at, bytes) = (commit::AT, own.encode().to_vec());
        Arc::make_mut(patches).push(Patch { at, bytes });
    }
}

fn in_meta<F: File>(file: &F, replayed: &OverlayFile<F>, patches: &[Patch]) -> Option<Newer> {
    let at = |sequence: u64| sequence % 2 * meta::SLOT_STEP;
    let is_patched = |sequence: &u64| {
        let mut patches = patches.iter();
        patches.any(|patch| (patch.at..patch.end()).contains(&at(*sequence)))
    };
    let sequences =
        |slots: [Option<meta::Slot>; 2]| slots.into_iter().flatten().map(|s| s.sequence);
    let of_journal = sequences(meta::read_slots(replayed).ok()?);
    let of_journal = of_journal.filter(is_patched).max()?;
    let of_file = sequences(meta::read_slots(file).ok()?).max()?;
    Some(match of_file.saturating_sub(of_journal) {
        0 => Newer::Nothing,
        1 => Newer::Slot(at(of_file)),
        _ => Newer::Flushed(at(of_file)),
    })
}

fn in_segment<F: File>(
    file: &F,
    replayed: OverlayFile<F>,
    patches: &[Patch],
    incarnation: Incarnation,
) -> Option<Newer> {
    let (len, mut bytes) = (file.length().ok()?, [0; SEGMENT_HEADER_LEN]);
    replayed.read_with_retry(0, &mut bytes).ok()?;
    let header = SegmentHeader::decode(&bytes, file.path(), len).ok()?;
    if header.state != State::InUse {
        return None;
    }
    let marker_in = |bytes: &[u8]| TailMarker::decode(bytes, header.seq, incarnation);
    // Each write ends with a marker, so the last entry has the end of the log as it was flushed.
    let patch = patches.last()?;
    let mut offsets = (0..patch.bytes.len()).step_by(8);
    let (end, last) =
        offsets.find_map(|at| Some((patch.at + at as u64, marker_in(&patch.bytes[at..])?)))?;

    let mut own = SegmentReader::new(file.clone(), len);
    let mut replayed = SegmentReader::new(replayed, len);
    let (mut at, mut index, mut newer) = (RECORDS_AT, header.base, Newer::Nothing);
    // From record to record, so that no payload passes for one.
    loop {
        let found = own.record(at).ok()?.ok();
        let found = found.filter(|(record, _)| record.header.index == index);
        let record = match (at < end, found) {
            (true, found) => {
                let Ok((record, _)) = replayed.record(at).ok()? else {
                    (at, index) = (end, last.end_index + 1); // Damaged before the entries.
                    continue;
                };
                if found.is_some_and(|(found, _)| found.bytes != record.bytes) {
                    return Some(Newer::Flushed(at));
                }
                record
            }
            (false, Some((record, _))) => {
                newer = Newer::From(end);
                record
            }
            (false, None) => break,
        };
        (at, index) = (
            at + record.bytes.len() as u64,
            index + record::count_of(record.bytes),
        );
    }
    let progress = |marker: &TailMarker| (marker.kind == MarkerKind::Seal, marker.flushed_index);
    Some(match marker_in(own.bytes(at, MARKER_LEN).ok()?) {
        Some(marker) if marker.flushed_index > last.end_index => Newer::Flushed(at),
        Some(marker) if at == end && progress(&marker) > progress(&last) => Newer::From(end),
        _ => newer,
    })
}
