//! Scans the folder of snapshots at a start. The scan changes nothing: whether the log may open is
//! decided before any file is touched.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::backend::Dir;
use crate::decision::SnapshotFound;
use crate::decision::{Decision, Found};
use crate::error::{Doing, StorageError};
use crate::files::identity::Identity;
use crate::options::Options;
use crate::snapshot::files::FileKind;
use crate::snapshot::id::{FOLDER, SnapshotId, SnapshotMeta, WHOLE};
use crate::snapshot::store::Snapshots;

/// Whether the directory holds a complete snapshot.
pub(crate) fn holds_snapshots<D: Dir>(dir: &D) -> Result<bool, StorageError> {
    let names = dir.list(FOLDER).doing("list", &dir.path(FOLDER))?;
    Ok(names
        .iter()
        .any(|name| SnapshotId::of_file(name, WHOLE).is_some()))
}

/// The folder of snapshots, as a start finds it.
pub(crate) struct FolderScan<D: Dir> {
    pub(crate) snapshots: Snapshots<D>,
    /// The newest intact snapshot.
    pub(crate) newest: Option<(SnapshotId, SnapshotMeta)>,
    /// Damaged snapshots that are newer, newest first.
    bad: Vec<(SnapshotId, StorageError)>,
    unfinished: Vec<String>,
    decisions: Vec<Decision>,
}

/// Verifies the snapshots, newest first, until one is intact.
pub(crate) fn scan_folder<D: Dir>(
    dir: &D,
    identity: &Identity,
    options: &Options,
    lock: &Arc<D::Lock>,
) -> Result<FolderScan<D>, StorageError> {
    let path = dir.path(FOLDER);
    let mut names = dir.list(FOLDER).doing("list", &path)?;
    names.sort_unstable();
    if options.sync && !names.is_empty() {
        // A process that died after a rename leaves a name that is visible but not durable.
        dir.sync_dir(FOLDER).doing("flush the directory", &path)?;
    }
    let mut whole = BTreeSet::new();
    let (mut unfinished, mut decisions) = (Vec::new(), Vec::new());
    for name in names {
        let full = format!("{FOLDER}/{name}");
        let found = match FileKind::of(&name) {
            Some(FileKind::Whole(id)) => {
                whole.insert(id);
                continue;
            }
            Some(FileKind::Partial(_)) => Found::Snapshot(SnapshotFound::Partial),
            Some(FileKind::SetAside) => Found::Snapshot(SnapshotFound::SetAside),
            Some(FileKind::Unfinished) => {
                unfinished.push(full.clone());
                Found::Snapshot(SnapshotFound::Unfinished)
            }
            None => Found::Unknown,
        };
        decisions.push(Decision::new(full, found));
    }
    let snapshots = Snapshots::new(dir.clone(), identity, options, lock.clone(), whole.clone());
    let (mut newest, mut bad) = (None, Vec::new());
    for id in whole.into_iter().rev() {
        let found = if newest.is_some() {
            SnapshotFound::Older
        } else {
            match read_all(&snapshots, id) {
                Ok(meta) => {
                    newest = Some((id, meta));
                    SnapshotFound::Whole
                }
                Err(error) if is_damage(&error) => {
                    let detail = error.to_string();
                    bad.push((id, error));
                    SnapshotFound::Bad { detail }
                }
                Err(error) => return Err(error),
            }
        };
        decisions.push(Decision::new(id.file(WHOLE), Found::Snapshot(found)));
    }
    Ok(FolderScan {
        snapshots,
        newest,
        bad,
        unfinished,
        decisions,
    })
}

/// Verifies all complete snapshots, oldest first.
pub(crate) fn verify_all<D: Dir>(
    dir: &D,
    identity: &Identity,
    options: &Options,
    lock: &Arc<D::Lock>,
) -> Result<Vec<Verified>, StorageError> {
    let names = dir.list(FOLDER).doing("list", &dir.path(FOLDER))?;
    let ids = names
        .iter()
        .filter_map(|name| SnapshotId::of_file(name, WHOLE));
    let whole: BTreeSet<_> = ids.collect();
    let snapshots = Snapshots::new(dir.clone(), identity, options, lock.clone(), whole.clone());
    let read = |id: SnapshotId| (id, read_all(&snapshots, id));
    Ok(whole.into_iter().map(read).collect())
}

/// A snapshot, with its metadata or its damage.
pub(crate) type Verified = (SnapshotId, Result<SnapshotMeta, StorageError>);

fn read_all<D: Dir>(
    snapshots: &Snapshots<D>,
    id: SnapshotId,
) -> Result<SnapshotMeta, StorageError> {
    let mut reader = snapshots.open(id)?;
    reader.verify_rest(|_| ())?;
    Ok(reader.meta().clone())
}

/// Whether the snapshot is damaged or unreadable. A file of another version or cluster is not, and
/// neither is a lack of descriptors.
fn is_damage(error: &StorageError) -> bool {
    match error {
        StorageError::Snapshot { .. } => true,
        StorageError::Io { op, .. } => *op == "read",
        _ => false,
    }
}

impl<D: Dir> FolderScan<D> {
    /// The finding and the action for each file.
    pub(crate) fn decisions(&self) -> &[Decision] {
        &self.decisions
    }

    /// Index and term up to which the newest intact snapshot covers the log.
    pub(crate) fn covered(&self) -> Option<(u64, u64)> {
        self.newest.as_ref().map(|(id, _)| (id.index, id.term))
    }

    /// The damaged snapshots, for the message of an error that a missing snapshot causes.
    pub(crate) fn bad_ones(&self) -> String {
        let say = |(_, error): &(SnapshotId, StorageError)| format!("; {error}");
        self.bad.iter().map(say).collect()
    }

    /// Carries out the decisions: sets damaged snapshots aside, and removes unfinished ones.
    pub(crate) fn apply_decisions(&mut self) -> Result<Vec<Decision>, StorageError> {
        // Only the last one set aside is kept: the newest.
        for (id, _) in self.bad.iter().rev() {
            self.snapshots.reject(*id)?;
        }
        let folder = &self.snapshots.folder;
        for name in &self.unfinished {
            folder.remove(name)?;
        }
        if !self.unfinished.is_empty() {
            folder.sync_names()?;
        }
        self.decisions.sort_by(|a, b| a.file.cmp(&b.file));
        Ok(std::mem::take(&mut self.decisions))
    }
}
