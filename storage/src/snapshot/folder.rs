//! The folder of snapshots, shared by all readers and writers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, Weak};

use crate::backend::budget::Throttle;
use crate::backend::{Dir, File};
use crate::error::{Doing, StorageError};
use crate::lock::Mutex;
use crate::snapshot::blocks::IoMode;
use crate::snapshot::check::Owner;
use crate::snapshot::id::{FOLDER, SnapshotId, WHOLE};
use crate::warnings::{Survived, if_present};

pub(super) struct Folder<D: Dir> {
    pub(super) dir: D,
    /// Changes only while there is no snapshot (`log/life_cycle_files.rs`).
    pub(super) cluster_id: AtomicU64,
    pub(super) group_id: u32,
    pub(super) io_mode: IoMode,
    /// The headroom of each pass over a file (`backend/budget.rs`).
    pub(super) headroom: AtomicU64,
    pub(super) inventory: Mutex<Inventory>,
    /// Keeps the directory locked while a snapshot is being written.
    pub(super) _lock: Arc<D::Lock>,
}

impl<D: Dir> std::fmt::Debug for Folder<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Folder")
            .field("folder", &self.path(FOLDER))
            .field("inventory", &self.inventory)
            .finish_non_exhaustive()
    }
}

/// The files in the folder, and their use.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    /// Complete files with durable names.
    pub(super) whole: BTreeSet<SnapshotId>,
    /// Files that a reader has open, and may read to the end.
    pub(super) open: BTreeMap<SnapshotId, Weak<()>>,
    /// Partial files that are being written.
    pub(super) receiving: Vec<SnapshotId>,
    /// Number of the last temporary file.
    pub(super) taken: u64,
}

impl Inventory {
    fn hold(&mut self, id: SnapshotId) -> Arc<()> {
        let held = self.open.get(&id).and_then(Weak::upgrade);
        held.unwrap_or_else(|| {
            let held = Arc::new(());
            self.open.insert(id, Arc::downgrade(&held));
            held
        })
    }
}

impl<D: Dir> Folder<D> {
    pub(super) fn inventory(&self) -> MutexGuard<'_, Inventory> {
        self.inventory.lock()
    }

    pub(super) fn throttle(&self) -> Arc<Throttle> {
        let headroom = self.headroom.load(Ordering::Relaxed);
        Arc::new(Throttle::new(self.dir.budget(), headroom))
    }

    pub(super) fn owner(&self) -> Owner {
        Owner {
            cluster_id: self.cluster_id.load(Ordering::Acquire),
            group_id: self.group_id,
        }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path(name)
    }

    pub(super) fn sync_names(&self) -> Result<(), StorageError> {
        if self.io_mode.sync {
            let path = self.path(FOLDER);
            self.dir
                .sync_dir(FOLDER)
                .doing("flush the directory", &path)?;
        }
        Ok(())
    }

    /// Gives a complete and durable file its final name. From then on the snapshot counts.
    pub(super) fn publish(&self, from: &str, id: SnapshotId) -> Result<(), StorageError> {
        let mut inventory = self.inventory();
        let to = id.file(WHOLE);
        if inventory.whole.contains(&id) {
            // The same content is there already. If removing this file fails, a start or `remove`
            // removes the file later.
            if_present(self.dir.remove(from), Survived::Cleanup, &self.path(from));
            return Ok(());
        }
        self.dir
            .rename(from, &to)
            .doing("rename a snapshot to", &self.path(&to))?;
        if let Err(e) = self.sync_names() {
            // The new name may or may not be durable, so no caller may rely on the name: undo the
            // rename. If undoing fails too, the next start finds the complete file under either
            // name.
            if_present(
                self.dir.rename(&to, from),
                Survived::Cleanup,
                &self.path(&to),
            );
            return Err(e);
        }
        inventory.whole.insert(id);
        Ok(())
    }

    /// Opens a complete file. The file stays readable to its end while the second part of the
    /// result lives.
    pub(super) fn open_file(&self, id: SnapshotId) -> Result<(D::File, Arc<()>), StorageError> {
        // Register before opening, so that a concurrent `remove` either sees the reader or has
        // removed the name.
        let held = self.inventory().hold(id);
        let name = id.file(WHOLE);
        let path = self.path(&name);
        let file = self.dir.open(&name).map_err(|e| match e.kind() {
            io::ErrorKind::NotFound => {
                StorageError::snapshot(&path, None, "the snapshot does not exist (any more)")
            }
            _ => StorageError::io("open", &path, e),
        })?;
        let len = file.length().doing("read the length of", &path)?;
        if len != id.bytes {
            let (from, to) = (len.min(id.bytes), len.max(id.bytes));
            let detail = format!("the file has {len} bytes, its name says {}", id.bytes);
            return Err(StorageError::snapshot(&path, from..to, detail));
        }
        Ok((file, held))
    }

    /// Removes a file, if it still exists.
    pub(super) fn remove(&self, name: &str) -> Result<(), StorageError> {
        match self.dir.remove(name) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.doing("remove", &self.path(name)),
        }
    }

    pub(super) fn names(&self) -> Result<Vec<String>, StorageError> {
        let mut names = self.dir.list(FOLDER).doing("list", &self.path(FOLDER))?;
        names.sort_unstable();
        Ok(names)
    }
}
