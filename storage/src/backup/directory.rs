//! A backup of a directory that no node uses, up to any entry that is in it.

use std::io::Write;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use crate::backend::Dir;
use crate::backend::disk::Disk;
use crate::backup::lag::back_up_lag;
use crate::backup::part::{CHUNK_BYTES, PartWriter, first_part};
use crate::error::StorageError;
use crate::files::clock::ClockFile;
use crate::files::identity::Identity;
use crate::inspect::{self, Dumped, JournalView, Outcome, Replayed};
use crate::membership::Membership;
use crate::record::{Header as RecordHeader, KIND_MEMBERSHIP};
use crate::snapshot::format::{BASE_MAGIC, Header, RECORDS_MAGIC};
use crate::snapshot::{SnapshotId, SnapshotMeta};

/// The content of a directory: entries `first..=last`, and snapshots.
struct Holdings {
    identity: Identity,
    /// The members that bootstrapped the group, if this node was there.
    initial_membership: Option<Membership>,
    /// The last members in the directory.
    newest: Option<Membership>,
    first: u64,
    last: u64,
    /// The snapshots, with the members as of each; oldest first.
    snapshots: Vec<(SnapshotId, Membership)>,
}

/// Writes a backup of a group to `to`: the state as of entry `upto`, or as of the last one. `path`
/// is the directory of the group, which is read with what the journal of its host has for it. No
/// process may use it meanwhile. Nothing is changed. Returns the last index in the backup.
///
/// # Errors
/// [`StorageError::Backup`] if the directory does not reach to `upto`, or is damaged before it; or
/// the disk failed.
pub fn back_up(path: &Path, upto: Option<u64>, to: &mut dyn Write) -> Result<u64, StorageError> {
    let journal = JournalView::of_group(path)?;
    let found = holdings(path, &journal, upto)?;
    let upto = upto.unwrap_or(found.last);
    let mut snapshots = found.snapshots.iter().rev();
    let base = snapshots.find(|(id, _)| id.index <= upto);
    let after = base.map_or(0, |(id, _)| id.index);
    if after + 1 < found.first || upto > found.last || upto == 0 {
        let least = match (found.first, found.snapshots.first()) {
            (1, _) => 1,
            (first, Some((oldest, _))) => oldest.index.max(first - 1),
            (first, None) => first,
        };
        let detail = match found.last {
            0 => "the directory holds no entry".into(),
            last => format!(
                "the directory can be backed up as of the entries {least} to {last}, and not as of {upto}"
            ),
        };
        return Err(StorageError::backup(path, detail));
    }
    let clock = ClockFile {
        dir: Disk::new(path),
        sync: false,
    };
    back_up_lag(clock.read()?.lag_us, to).map_err(not_written)?;
    if let Some((id, _)) = base {
        copy_snapshot(&path.join(id.file("snap")), upto > after, to)?;
    }
    if upto > after {
        let before = match base {
            Some((_, members)) => Some(members),
            None => found.initial_membership.as_ref(),
        };
        let (dir, _) = journal.replayed(path); // `holdings` has returned its error.
        write_records(&dir, &found, before, after + 1, upto, to)?;
    }
    Ok(upto)
}

fn holdings(
    path: &Path,
    journal: &JournalView,
    upto: Option<u64>,
) -> Result<Holdings, StorageError> {
    let inspection = inspect::inspect_with(path, journal)?;
    let refused = |detail: String| Err(StorageError::backup(path, detail));
    let Some(file) = inspection.identity.value() else {
        return refused("it is no directory of a group, or its file `identity` is damaged".into());
    };
    let (first, last) = match &inspection.with_peers {
        Outcome::Opens {
            lost: None,
            first,
            last,
            ..
        } => (*first, *last),
        // What is before the damage is intact.
        Outcome::Opens { first, last, .. } if upto.is_some_and(|upto| upto <= *last) => {
            (*first, *last)
        }
        Outcome::Opens { last, .. } => {
            return refused(format!(
                "entries after {last} are damaged or missing; back up another node, or as of entry {last}"
            ));
        }
        Outcome::Refused(error) => return Err(error.clone()),
        Outcome::Empty => return refused("it holds no log".into()),
    };
    let snapshots = inspect::snapshots(path)?.into_iter();
    let sound =
        snapshots.filter_map(|snapshot| Some((snapshot.id, snapshot.read.ok()?.membership)));
    Ok(Holdings {
        identity: file.identity,
        initial_membership: file.initial_membership.clone(),
        newest: inspection.effective_membership().cloned(),
        first,
        last,
        snapshots: sound.collect(),
    })
}

/// Copies a snapshot, and verifies it again. `has_records`: the records after it follow.
fn copy_snapshot(path: &Path, has_records: bool, to: &mut dyn Write) -> Result<(), StorageError> {
    let mut part =
        first_part(path)?.ok_or_else(|| StorageError::backup(path, "the file is empty"))?;
    let mut header = part.first_piece().to_vec();
    if has_records {
        header[..8].copy_from_slice(&BASE_MAGIC.to_le_bytes());
    }
    to.write_all(&header).map_err(not_written)?;
    while let Some(piece) = part.next_piece()? {
        to.write_all(piece).map_err(not_written)?;
    }
    Ok(())
}

/// An error of the writer that the caller has passed.
fn not_written(source: std::io::Error) -> StorageError {
    StorageError::Io {
        op: "write",
        path: "the backup".into(),
        offset: None,
        source: Arc::new(source),
    }
}

/// Writes the records `first..=last`. `before` are the members as of the entry before them.
fn write_records(
    dir: &Replayed,
    found: &Holdings,
    before: Option<&Membership>,
    first: u64,
    last: u64,
    to: &mut dyn Write,
) -> Result<(), StorageError> {
    let newest = found.newest.as_ref().filter(|newest| newest.index <= last);
    let (mut end, mut membership) = (None, newest.or(before).cloned());
    // The header names the members, so a change that the backup has is looked for first.
    let from = if newest.is_some() { last } else { first };
    inspect::dump(dir, from..=last, &mut |dumped| {
        if let Dumped::Record { record, .. } = dumped {
            end = Some(record.header);
            if record.header.kind == KIND_MEMBERSHIP {
                membership = Membership::of_record(&record).ok();
            }
        }
        ControlFlow::Continue(())
    })?;
    let missing = |index| {
        let detail = format!("entry {index} is damaged or missing");
        StorageError::backup(&dir.path(""), detail)
    };
    let RecordHeader {
        index,
        term,
        time_us,
        ..
    } = end.ok_or_else(|| missing(last))?;
    let header = Header {
        cluster_id: found.identity.cluster_id,
        group_id: found.identity.group_id,
        chunk_bytes: CHUNK_BYTES,
        meta: SnapshotMeta {
            index,
            term,
            time_us,
            membership: membership.unwrap_or_default(),
            machine: found.identity.machine,
        },
        payload: Default::default(),
    };
    let mut part = PartWriter::new(to, &header, RECORDS_MAGIC).map_err(not_written)?;
    let (mut next, mut failed) = (first, None);
    inspect::dump(dir, first..=last, &mut |dumped| {
        let written = match dumped {
            Dumped::Record { record, .. } if record.header.index == next => {
                next += 1;
                part.write_all(record.bytes).map_err(not_written)
            }
            _ => Err(missing(next)),
        };
        match written {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failed = Some(error);
                ControlFlow::Break(())
            }
        }
    })?;
    match failed {
        Some(error) => Err(error),
        None if next <= last => Err(missing(next)),
        None => part.finish().map_err(not_written),
    }
}
