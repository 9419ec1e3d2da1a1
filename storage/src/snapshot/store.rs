//! Creates, opens and receives the snapshots of a log.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::backend::budget::Throttle;
use crate::backend::{Dir, File};
use crate::error::{Doing, StorageError};
use crate::files::clock::ClockFile;
use crate::files::holds::HoldsFile;
use crate::files::identity::Identity;
use crate::files::marker::MarkerFile;
use crate::lock::Mutex;
use crate::options::Options;
use crate::snapshot::blocks::{BlockReader, IoMode};
use crate::snapshot::folder::{Folder, Inventory};
use crate::snapshot::id::{BAD, FOLDER, SnapshotId, SnapshotMeta, SnapshotPayload, WHOLE};
use crate::snapshot::read::{SnapshotReader, SnapshotSource};
use crate::snapshot::receive::Incoming;
use crate::snapshot::write::SnapshotFile;

/// No snapshot without a payload is longer, in bytes.
const LONGEST_MARK: u64 = crate::membership::MAX_BYTES as u64 + 1024;

/// The snapshots of one log. Clones share the folder, and can be used from any thread.
///
/// Errors concern a snapshot, never the log.
#[derive(Debug)]
pub struct Snapshots<D: Dir> {
    pub(super) folder: Arc<Folder<D>>,
}

impl<D: Dir> Clone for Snapshots<D> {
    fn clone(&self) -> Self {
        let folder = self.folder.clone();
        Snapshots { folder }
    }
}

impl<D: Dir> Snapshots<D> {
    /// `whole` lists the complete files in the folder.
    pub(super) fn new(
        dir: D,
        identity: &Identity,
        options: &Options,
        lock: Arc<D::Lock>,
        whole: BTreeSet<SnapshotId>,
    ) -> Snapshots<D> {
        let inventory = Inventory {
            whole,
            ..Inventory::default()
        };
        let folder = Arc::new(Folder {
            dir,
            cluster_id: identity.cluster_id.into(),
            group_id: identity.group_id,
            io_mode: IoMode {
                chunk_bytes: options.snapshot_chunk_bytes,
                sync: options.sync,
                in_background: D::BACKGROUND,
            },
            headroom: 0.into(),
            inventory: Mutex::new(inventory),
            _lock: lock,
        });
        Snapshots { folder }
    }

    /// The log's directory, and whether files are flushed.
    pub(crate) fn dir(&self) -> (&D, bool) {
        (&self.folder.dir, self.folder.io_mode.sync)
    }

    pub(crate) fn set_cluster(&self, cluster_id: u64) {
        self.folder.cluster_id.store(cluster_id, Ordering::Release);
    }

    /// Lets each later pass over a snapshot yield to flushes, until the logs have grown by
    /// `bytes`.
    pub fn set_headroom(&self, bytes: u64) {
        self.folder.headroom.store(bytes, Ordering::Relaxed);
    }

    /// Begins a bulk job with the configured headroom.
    pub fn throttle(&self) -> Arc<Throttle> {
        self.folder.throttle()
    }

    /// Lets all bulk jobs of the host run at full speed for a while, because one job is urgent.
    pub fn suspend_all_pauses(&self) {
        if let Some(budget) = self.folder.dir.budget() {
            budget.suspend_all_pauses();
        }
    }

    /// Checks that the log's directory is still at its path.
    ///
    /// # Errors
    /// The directory was removed, unmounted or replaced. Whatever the node acknowledges from now on
    /// would be lost when the process ends.
    pub fn check_directory(&self) -> Result<(), StorageError> {
        // A running node repeats this, so only an error allocates.
        let found = self.folder.dir.check_place();
        found.map_err(|error| StorageError::io("find", &self.folder.path(""), error))
    }

    /// The newest complete snapshot.
    pub fn newest(&self) -> Option<SnapshotId> {
        self.folder.inventory().whole.last().copied()
    }

    /// The newest complete snapshot that is not just the mark of a checkpoint. Reads headers. A
    /// snapshot with an unreadable header counts as having a state, so that its user meets the
    /// error.
    pub fn newest_with_state(&self) -> Option<SnapshotId> {
        let is_mark = |id: &SnapshotId| {
            id.bytes <= LONGEST_MARK && self.open(*id).is_ok_and(|it| !it.payload().has_state())
        };
        self.list().into_iter().rfind(|id| !is_mark(id))
    }

    /// The file `clock` beside the snapshots.
    pub fn clock_file(&self) -> ClockFile<D> {
        let (dir, sync) = self.dir();
        let dir = dir.clone();
        ClockFile { dir, sync }
    }

    /// The file `holds` beside the snapshots.
    pub fn holds_file(&self) -> HoldsFile<D> {
        let (dir, sync) = self.dir();
        let dir = dir.clone();
        HoldsFile { dir, sync }
    }

    /// The file `timers` beside the snapshots.
    pub fn timers_file(&self) -> MarkerFile<D> {
        let (dir, sync) = self.dir();
        let dir = dir.clone();
        MarkerFile { dir, sync }
    }

    /// All complete snapshots, oldest first.
    pub fn list(&self) -> Vec<SnapshotId> {
        self.folder.inventory().whole.iter().copied().collect()
    }

    /// The path of a complete snapshot.
    pub(crate) fn path(&self, id: SnapshotId) -> PathBuf {
        self.folder.path(&id.file(WHOLE))
    }

    /// Starts a new snapshot. Write the state to the result with `io::Write`.
    ///
    /// # Errors
    /// The disk failed or is full.
    pub fn create(&self, meta: &SnapshotMeta) -> Result<SnapshotFile<D>, StorageError> {
        self.create_with(meta, SnapshotPayload::State)
    }

    /// Like [`Snapshots::create`], for any payload.
    ///
    /// # Errors
    /// The disk failed or is full.
    pub fn create_with(
        &self,
        meta: &SnapshotMeta,
        payload: SnapshotPayload,
    ) -> Result<SnapshotFile<D>, StorageError> {
        SnapshotFile::create(self.folder.clone(), meta, payload)
    }

    /// Opens a snapshot to read its state.
    ///
    /// # Errors
    /// The snapshot does not exist or its header is damaged, or the disk failed.
    pub fn open(&self, id: SnapshotId) -> Result<SnapshotReader<D>, StorageError> {
        let (file, held) = self.folder.open_file(id)?;
        SnapshotReader::open(&self.folder, file, held, id, self.throttle())
    }

    /// Verifies a whole snapshot, from the disk where possible and not from the page cache. Blocks
    /// for a long time: call it on a background thread.
    ///
    /// # Errors
    /// [`StorageError::Snapshot`] with the first damaged range, or the disk failed.
    pub fn verify(&self, id: SnapshotId) -> Result<(), StorageError> {
        self.verify_at(id, |_| ())
    }

    /// Verifies a snapshot at a limited rate: calls `read` with the length of each piece, and
    /// continues when `read` returns.
    ///
    /// # Errors
    /// As [`Snapshots::verify`].
    pub fn verify_at(&self, id: SnapshotId, read: impl FnMut(u64)) -> Result<(), StorageError> {
        self.verify_with(id, self.throttle(), read)
    }

    /// Like [`Snapshots::verify_at`], with a throttle that the caller can lift meanwhile.
    pub fn verify_with(
        &self,
        id: SnapshotId,
        throttle: Arc<Throttle>,
        read: impl FnMut(u64),
    ) -> Result<(), StorageError> {
        let (file, held) = self.folder.open_file(id)?;
        file.drop_cache();
        SnapshotReader::open(&self.folder, file.clone(), held, id, throttle)?.verify_rest(read)?;
        // The page cache has better uses.
        file.drop_cache();
        Ok(())
    }

    /// Opens a snapshot's file for sending. The file stays readable to its end, even if the
    /// snapshot is pruned meanwhile.
    ///
    /// # Errors
    /// The snapshot does not exist, or the disk failed.
    pub fn source(&self, id: SnapshotId) -> Result<SnapshotSource<D>, StorageError> {
        let (file, held) = self.folder.open_file(id)?;
        let scan = BlockReader::new(file, self.folder.io_mode).throttled(self.throttle());
        Ok(SnapshotSource::new(scan, held, id))
    }

    /// Starts to receive a snapshot, or continues an earlier attempt after verifying the part that
    /// is there.
    ///
    /// # Errors
    /// The snapshot is already being received, no snapshot can have this length, or the disk
    /// failed.
    pub fn receive(&self, id: SnapshotId) -> Result<Incoming<D>, StorageError> {
        Incoming::open(self.folder.clone(), id)
    }

    /// The space on the snapshots' disk that any process can still use, in bytes. `None` if
    /// unknown.
    pub fn free_bytes(&self) -> Option<u64> {
        self.folder.dir.free_bytes()
    }

    /// Sets a damaged or missing snapshot aside. The snapshot's file, if any, is renamed for the
    /// operator, and replaces the file that was set aside before. Returns the newest remaining
    /// snapshot.
    ///
    /// # Errors
    /// The disk failed.
    pub fn reject(&self, id: SnapshotId) -> Result<Option<SnapshotId>, StorageError> {
        let mut inventory = self.folder.inventory();
        if inventory.whole.contains(&id) {
            let (from, to) = (id.file(WHOLE), id.file(BAD));
            match self.folder.dir.rename(&from, &to) {
                // Someone removed the file: there is nothing to keep.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                renamed => {
                    renamed.doing("set a damaged snapshot aside as", &self.folder.path(&to))?;
                }
            }
            inventory.whole.remove(&id);
            for name in self.folder.names()? {
                let other = SnapshotId::of_file(&name, BAD).is_some_and(|other| other != id);
                if other {
                    self.folder.remove(&format!("{FOLDER}/{name}"))?;
                }
            }
            self.folder.sync_names()?;
        }
        Ok(inventory.whole.last().copied())
    }
}
