//! Replaces the whole log by a snapshot: afterwards the log is empty, and continues after the
//! snapshot.
//!
//! The danger: the power fails when half of the old segments are removed. What is left must not
//! pass for the log, and a new segment after a gap not for its torn end. Hence these steps, each
//! durable before the next:
//! 1. The snapshot is complete and durable. The caller ensures that.
//! 2. Wait for the running flush, and take the next segment, so that a full disk shows before
//!    anything is changed.
//! 3. Write the intent `reset_to` to the meta file. From here on a start finishes the reset.
//! 4. Remove all old segments, in any order, after those that are being purged already.
//! 5. Write the header and the marker of the new segment.
//! 6. Clear the intent, before any new record can be reported durable.
//!
//! A start does the same if the log ends before the newest snapshot or contradicts it: the process
//! ended between receiving the snapshot and replacing the log. If there is a gap between snapshot
//! and log, it refuses the log, because records are missing.
//!
//! `tests/reset.rs` cuts the power before every single operation of this.

use std::collections::VecDeque;
use std::mem;

use crate::backend::{Dir, File};
use crate::error::{Doing, StorageError};
use crate::files::identity::Identity;
use crate::files::meta::{META_NAME, MetaState};
use crate::log::Log;
use crate::log::loaded::{Loaded, LogSummary};
use crate::log::preallocate::{SegmentFactory, Spare};
use crate::log::segment::{RECORDS_AT, State, segment_name};
use crate::log::tail_marker::MarkerKind;
use crate::recovery::segment_reader::{BadRecord, SegmentReader};
use crate::recovery::segments::open_segment;
use crate::snapshot::scan::FolderScan;

impl<D: Dir> Log<D> {
    /// Replaces the whole log by an empty one. The next record is `index + 1`, after a record of
    /// `term`. Durable when it returns; waits for the disk several times. Readers see the new end
    /// at once, and slices of the old log stay valid.
    ///
    /// The snapshot at `index` must be durable before ([`crate::Snapshots`]), because the old log
    /// is gone afterwards.
    ///
    /// # Errors
    /// A write or flush failed, or the log failed earlier. If there is no space for a new segment,
    /// nothing is changed and the log stays usable.
    ///
    /// # Panics
    /// If `index + 1` is below the first index of the log, or if `index` or `term` is 0.
    pub fn reset_to(&mut self, index: u64, term: u64) -> Result<(), StorageError> {
        self.check()?;
        let first = self.first();
        assert!(
            index + 1 >= first,
            "replacing a log that begins with {first} by a snapshot at {index}"
        );
        assert!(
            index > 0 && term > 0,
            "replacing the log by a snapshot at {index} of term {term}"
        );
        let spare = self.preallocator.take(0, 0)?;
        let result = self.reset(spare, index, term);
        self.poison_on_error(result)
    }

    fn reset(&mut self, spare: Spare<D::File>, index: u64, term: u64) -> Result<(), StorageError> {
        self.finish_flushes()?;
        // Clear the list first: a reader that sees the new end must not find the old log below it.
        self.published.set_list([].into());
        self.published.set_written(index);

        self.save_reset(Some((index, term)))?;

        let old = mem::take(&mut self.segments);
        self.push_segment(spare.into_segment(index + 1, term));
        (self.last, self.last_term, self.durable) = (index, term, index);
        self.preallocator.clear(old)?;

        self.write_tail(true, &[], index, MarkerKind::Tail)?;
        let segment = self.segments.back_mut().expect("it was just entered");
        if self.sync {
            let path = segment.file.path();
            segment.file.file().sync().doing("flush", path)?;
        }
        segment.dirty = false;
        self.publish_list();

        self.lower_commit()?;
        self.save_reset(None)?;
        // As after a truncation: the caller counts writes by the flushes that cover them, so the
        // next one has to report this.
        self.report_due = true;
        Ok(())
    }

    /// Writes the meta file with this intent, durably.
    fn save_reset(&mut self, reset_to: Option<(u64, u64)>) -> Result<(), StorageError> {
        self.meta.set(MetaState {
            reset_to,
            ..self.meta.state()
        });
        self.write_meta()
    }
}

/// Does steps 4 and 5 during a start, with the intent durable: removes all segment files, and
/// creates a new one.
pub(crate) fn replace<D: Dir>(
    segment_factory: &mut SegmentFactory<D>,
    identity: &Identity,
    (index, term): (u64, u64),
) -> Result<Loaded<D::File>, StorageError> {
    for name in files_of_log(&segment_factory.dir)? {
        let path = segment_factory.dir.path(&name);
        segment_factory.dir.remove(&name).doing("remove", &path)?;
    }
    segment_factory.sync_names()?;
    let segment = segment_factory.begin_log(identity.incarnation, index + 1, term)?;
    Ok(Loaded {
        segments: VecDeque::from([segment]),
        tail: RECORDS_AT,
        last: index,
        last_term: term,
        last_time_us: 0,
        prev_term: term,
        summary: LogSummary::default(),
        marker_flushed: if segment_factory.sync { index } else { 0 },
        next_seq: segment_factory.next_seq,
        decisions: Vec::new(),
    })
}

/// The names of all segments and unfinished segments, in the order of use.
fn files_of_log<D: Dir>(dir: &D) -> Result<Vec<String>, StorageError> {
    let mut names = dir.list("log").doing("list", &dir.path("log"))?;
    names.sort_unstable();
    let full = names.iter().map(|name| format!("log/{name}"));
    Ok(full
        .filter(|name| name.ends_with(".tmp") || seq_of(name).is_some())
        .collect())
}

/// The number in the path of a segment file; `None` for other files.
fn seq_of(name: &str) -> Option<u64> {
    let seq = name.strip_prefix("log/")?.strip_suffix(".seg")?;
    let seq = seq.parse().ok()?;
    (segment_name(seq) == name).then_some(seq)
}

/// A number higher than that of any segment file.
pub(crate) fn seq_after_all<D: Dir>(dir: &D) -> Result<u64, StorageError> {
    let names = files_of_log(dir)?;
    let last = names.iter().filter_map(|name| seq_of(name)).max();
    Ok(last.unwrap_or(0) + 1)
}

/// The snapshot (index and term) that has to replace the log, after a stop in the middle of a reset
/// to `begun`.
pub(crate) fn unfinished_reset<D: Dir>(
    dir: &D,
    begun: (u64, u64),
    single_copy: bool,
    snapshots: &FolderScan<D>,
) -> Result<(u64, u64), StorageError> {
    let (index, term) = begun;
    let path = dir.path(META_NAME);
    let newest = snapshots.covered();
    let Some(newest) = newest.filter(|newest| newest.0 > index || *newest == begun) else {
        let detail = format!(
            "the log was being replaced by the snapshot at {index} of term {term}, which is missing{}",
            snapshots.bad_ones()
        );
        return Err(StorageError::corrupt(&path, 0, detail));
    };
    // Only the write that clears the intent can tear the other copy, and by then the log is empty.
    // If there are records, the reset was finished long ago, and the records were written, and
    // maybe acknowledged, since.
    if single_copy && has_records_after(dir, begun)? {
        let detail = format!(
            "the newer copy is damaged: the older one replaces the log by the snapshot at {index}, but the log goes on after it"
        );
        return Err(StorageError::corrupt(&path, 0, detail));
    }
    Ok(newest)
}

/// Whether the log has records after the snapshot that was to replace it.
pub(crate) fn has_records_after<D: Dir>(
    dir: &D,
    (index, term): (u64, u64),
) -> Result<bool, StorageError> {
    for name in files_of_log(dir)? {
        if seq_of(&name).is_none() {
            continue;
        }
        let (header, file) = open_segment(dir, &name)?;
        let begins = (header.base, header.prev_term) == (index + 1, term);
        if header.state == State::InUse && begins {
            let first = SegmentReader::new(file, header.len)
                .record(RECORDS_AT)?
                .map(drop);
            return Ok(!matches!(first, Err(BadRecord::Invalid(_))));
        }
    }
    Ok(false)
}

/// Refuses a log that begins after a gap, before anything is changed. Damaged headers are left to
/// the full scan.
pub(crate) fn check_front<D: Dir>(dir: &D, snapshots: &FolderScan<D>) -> Result<(), StorageError> {
    for name in files_of_log(dir)? {
        if seq_of(&name).is_none() {
            continue;
        }
        let Ok((header, _)) = open_segment(dir, &name) else {
            return Ok(());
        };
        if header.state == State::InUse {
            return check_gap(dir, header.base, snapshots);
        }
    }
    Ok(())
}

/// Refuses a log if records before `first` are missing from both log and snapshots.
fn check_gap<D: Dir>(dir: &D, first: u64, snapshots: &FolderScan<D>) -> Result<(), StorageError> {
    let covered = snapshots.newest.as_ref().map_or(0, |(id, _)| id.index);
    if first <= covered + 1 {
        return Ok(());
    }
    let snapshot = match &snapshots.newest {
        Some((id, _)) => format!("the newest intact snapshot ends with {}", id.index),
        None => "there is no intact snapshot".into(),
    };
    let detail = format!(
        "the records {}..={} are missing: the log begins with {first}, {snapshot}{}",
        covered + 1,
        first - 1,
        snapshots.bad_ones()
    );
    Err(StorageError::Corrupt {
        path: dir.path("log"),
        offset: 0,
        index: Some(covered + 1),
        detail,
    })
}

/// The snapshot (index and term) that has to replace the recovered log, if it does.
pub(crate) fn replacement<D: Dir>(
    dir: &D,
    loaded: &Loaded<D::File>,
    snapshots: &FolderScan<D>,
) -> Result<Option<(u64, u64)>, StorageError> {
    let first = loaded.segments[0].view.base;
    let (last, spans) = (loaded.last, &loaded.summary.term_spans);
    replacement_for(dir, first, last, loaded.prev_term, spans, snapshots)
}

/// Returns the snapshot (index and term) that has to replace a log, if any. Also works for a log
/// that was only inspected.
pub(crate) fn replacement_for<D: Dir>(
    dir: &D,
    first: u64,
    last: u64,
    prev_term: u64,
    term_spans: &[(u64, u64)],
    snapshots: &FolderScan<D>,
) -> Result<Option<(u64, u64)>, StorageError> {
    check_gap(dir, first, snapshots)?;
    let Some((id, _)) = &snapshots.newest else {
        return Ok(None);
    };
    let replaced = Some((id.index, id.term));
    if last < id.index {
        return Ok(replaced);
    }
    let span = term_spans.partition_point(|&(_, from)| from <= id.index);
    let term = match span.checked_sub(1) {
        Some(span) => term_spans[span].0,
        None => prev_term,
    };
    if term == id.term {
        return Ok(None);
    }
    if id.index >= first {
        // The log has other records in the place of committed ones, so they were never committed.
        return Ok(replaced);
    }
    // Both purged records and snapshots are committed, so their terms cannot differ.
    let (index, path) = (id.index, dir.path("log"));
    let detail = format!(
        "record {index} before the log has term {term}, in the snapshot it has term {}",
        id.term
    );
    let (offset, index) = (0, Some(index));
    Err(StorageError::Corrupt {
        path,
        offset,
        index,
        detail,
    })
}
