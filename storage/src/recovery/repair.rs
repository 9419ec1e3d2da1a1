//! Carries out the plan of `plan.rs`: cuts, erases and rewrites, then makes the log durable.
//!
//! Invariants:
//! - Nothing is changed before everything has been read.
//! - After a stop at any step, the next start comes to the same result.
//! - Everything reported as recovered is durable.
//! - Before durable records are cut off, the file `heal` records the loss, durably.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use crate::backend::PAGE;
use crate::backend::bad_sector::BesideBadSector;
use crate::backend::{Dir, File};
use crate::decision::Decision;
use crate::error::{Doing, StorageError};
use crate::files::data_loss::LossFile;
use crate::files::identity::Identity;
use crate::files::patch::patch;
use crate::identifiers::Incarnation;
use crate::log::loaded::Loaded;
use crate::log::preallocate::Segment;
use crate::log::segment::View;
use crate::log::tail_marker::{MARKER_LEN, MarkerKind, TailMarker};
use crate::options::Options;
use crate::record::is_zero;
use crate::recovery::plan::{self, RecoveryPlan, Rules, TruncationIntent};
use crate::recovery::segment_reader::{SegmentReader, zero_unreadable_pages};
use crate::recovery::segments::Candidate;

/// The result of [`recover`].
pub(crate) enum Repaired<F> {
    /// The recovered log.
    Log(Loaded<F>),
    /// Nothing of the log can be kept, and nothing was changed. A new log has to begin after the
    /// newest snapshot, or at 1.
    Nothing(Vec<Decision>),
}

/// Reads the log in `dir`, repairs it and makes all of it durable. Lost records are recorded in
/// `loss_file` first.
pub(crate) fn recover<D: Dir>(
    dir: &D,
    identity: &Identity,
    truncation: Option<TruncationIntent>,
    snapshot: Option<(u64, u64)>,
    options: &Options,
    loss_file: &mut LossFile<D>,
) -> Result<Repaired<D::File>, StorageError> {
    let rules = Rules {
        accept_data_loss: options.accept_data_loss,
        has_lost_data: loss_file.is_some(),
        snapshot,
    };
    let (sync, incarnation) = (options.sync, identity.incarnation);
    let mut plan = plan::make_plan(dir, identity, truncation, rules)?;
    if let Some(lost) = plan.lost.take() {
        loss_file.record_loss(lost, plan.term)?;
    }
    if plan.keep.is_empty() {
        return Ok(Repaired::Nothing(plan.decisions));
    }

    // From here on the directory changes. Segments are removed back to front, and the last one
    // keeps its markers until the end, so a start after a stop in between makes the same plan
    // again.
    for name in &plan.remove {
        dir.remove(name).doing("remove", &dir.path(name))?;
        sync_names(dir, sync)?;
    }
    sync_names(dir, sync)?;
    let segment = |candidate: Candidate<D::File>| Segment {
        view: Arc::new(candidate.view),
        file: candidate.file,
        dirty: false,
    };
    let mut segments: VecDeque<_> = mem::take(&mut plan.keep).into_iter().map(segment).collect();
    segments.shrink_to_fit(); // It took over the memory of the candidates.
    rewrite_seals(&plan, &segments, incarnation, sync)?;
    zero_unreadable_after_seals(&plan, &segments, sync)?;
    let marker_flushed = repair_tail(
        &plan,
        &mut segments,
        truncation.is_some(),
        incarnation,
        sync,
    )?;
    Ok(Repaired::Log(Loaded {
        segments,
        tail: plan.at.offset,
        last: plan.at.next - 1,
        last_term: plan.at.term,
        last_time_us: plan.at.time_us,
        prev_term: plan.prev_term,
        summary: plan.summary,
        marker_flushed,
        next_seq: plan.next_seq,
        decisions: plan.decisions,
    }))
}

/// Writes the damaged seals of full segments again.
fn rewrite_seals<F: File>(
    plan: &RecoveryPlan<F>,
    segments: &VecDeque<Segment<F>>,
    incarnation: Incarnation,
    sync: bool,
) -> Result<(), StorageError> {
    let known_flushed = plan.marker_flushed.unwrap_or(plan.known_flushed);
    for seal in &plan.reseal {
        let Segment { view, file, .. } = &segments[seal.segment];
        let file = file.get()?;
        let marker = TailMarker {
            kind: MarkerKind::Seal,
            end_index: seal.end_index,
            flushed_index: seal.end_index.min(known_flushed),
            seq: view.seq,
            incarnation,
        };
        patch(&file, seal.offset, &marker.encode())?;
        if sync {
            // Flush before closing: a reopened file may not report that the write failed.
            flush(&file)?;
        }
    }
    Ok(())
}

/// Overwrites the unreadable pages after the seals of full segments. They hold nothing, but may
/// share a folio with records, and reading those through the map would end the process.
fn zero_unreadable_after_seals<F: File>(
    plan: &RecoveryPlan<F>,
    segments: &VecDeque<Segment<F>>,
    sync: bool,
) -> Result<(), StorageError> {
    for (Segment { view, file, .. }, seal) in segments.iter().zip(&plan.seal_offsets) {
        let unused = (seal + MARKER_LEN as u64).next_multiple_of(PAGE)..view.map.len() as u64;
        if unused.is_empty() {
            continue;
        }
        let file = file.get()?;
        if zero_unreadable_pages(&file, unused)? && sync {
            // Flush before closing: a reopened file may not report that the write failed.
            flush(&file)?;
        }
    }
    Ok(())
}

/// Ends the log with a marker, erases everything after it, and makes all segments durable. Returns
/// the flushed index in the marker.
fn repair_tail<F: File>(
    plan: &RecoveryPlan<F>,
    segments: &mut VecDeque<Segment<F>>,
    is_truncated: bool,
    incarnation: Incarnation,
    sync: bool,
) -> Result<u64, StorageError> {
    let (offset, last) = (plan.at.offset, plan.at.next - 1);
    let flushed = plan.marker_flushed.unwrap_or(plan.known_flushed);
    let tail = segments.back_mut().expect("the plan keeps a segment");
    let file = tail.file.open()?.clone();
    let view = tail.view.clone();
    let marker = |flushed_index| TailMarker {
        kind: MarkerKind::Tail,
        end_index: last,
        flushed_index,
        seq: view.seq,
        incarnation,
    };
    if plan.marker_flushed.is_none() {
        patch(&file, offset, &marker(flushed).encode())?;
    }
    erase(&view, &file, offset + MARKER_LEN as u64, is_truncated)?;
    if !sync {
        return Ok(flushed);
    }
    rewrite_unflushed(segments, flushed, last)?;
    // Flush intact segments too: what was read may have been in the page cache only.
    for segment in segments.iter() {
        flush(&segment.file.get()?)?;
    }
    if flushed != last {
        write(&file, offset, &marker(last).encode())?;
        flush(&file)?;
    }
    Ok(last)
}

/// Writes all records and seals again that no marker proves to be flushed.
///
/// After a failed flush the kernel keeps the pages and marks them clean. The next process reads
/// them, but a flush of clean pages writes nothing, and the next power failure would lose them.
/// Writing them again makes them dirty.
fn rewrite_unflushed<F: File>(
    segments: &VecDeque<Segment<F>>,
    flushed: u64,
    last: u64,
) -> Result<(), StorageError> {
    const CHUNK: usize = 256 << 10;
    let mut bytes = Vec::new();
    for (number, Segment { view, file, .. }) in segments.iter().enumerate() {
        let end_index = segments
            .get(number + 1)
            .map_or(last, |next| next.view.base - 1);
        // A seal is written and flushed with the first record after it.
        let is_sealed = number + 1 < segments.len();
        if end_index + u64::from(is_sealed) <= flushed {
            continue;
        }
        let file = file.get()?;
        let offset_of = |index| match view.seek(index, u64::MAX) {
            Some((_, offset)) => offset as usize,
            None => panic!("record {index} of segment {} was just verified", view.seq),
        };
        // The header was written with the first records, so it is rewritten with them.
        let from = if view.base > flushed {
            0
        } else {
            offset_of(flushed + 1)
        };
        let end = offset_of(end_index + 1) + MARKER_LEN;
        let mut at = from;
        while at < end {
            let next = (at + CHUNK).min(end);
            bytes.resize(next - at, 0);
            file.read_with_retry(at as u64, &mut bytes)
                .doing_at("read", file.path(), at as u64)?;
            write(&file, at as u64, &bytes)?;
            at = next;
        }
        // Flush before closing: a reopened file may not report that the write failed.
        flush(&file)?;
    }
    Ok(())
}

/// Writes zeros over everything in `from..` that is not zero.
///
/// With `all` it overwrites zeros too: those of an unfinished truncation may be in the page cache
/// only, see [`rewrite_unflushed`]. Unreadable pages count as not zero. Writing makes them readable
/// again, and the log will continue there.
fn erase<F: File>(view: &View, file: &F, from: u64, all: bool) -> Result<(), StorageError> {
    const CHUNK: u64 = 64 * 1024;
    let (mut at, end) = (from, view.map.len() as u64);
    let mut source = SegmentReader::new(file.clone(), end);
    while at < end {
        // End at a page border: an unreadable page can only be written as a whole.
        let next = ((at + CHUNK) / PAGE * PAGE).min(end);
        let len = (next - at) as usize;
        let zero = is_zero(&source.bytes(at, len)?[..len]);
        if all || !zero || source.unreadable_page(at..next).is_some() {
            patch(file, at, &[0; CHUNK as usize][..len])?;
        }
        at = next;
    }
    Ok(())
}

fn write<F: File>(file: &F, at: u64, bytes: &[u8]) -> Result<(), StorageError> {
    file.write_at(at, bytes).doing_at("write", file.path(), at)
}

fn flush<F: File>(file: &F) -> Result<(), StorageError> {
    file.sync().doing("flush", file.path())
}

fn sync_names<D: Dir>(dir: &D, sync: bool) -> Result<(), StorageError> {
    if sync {
        dir.sync_dir("log")
            .doing("flush the directory", &dir.path("log"))?;
    }
    Ok(())
}
