//! Access to a node's files, independent of the storage back end: the newest snapshot for
//! `Node::export_snapshot`, `holds` for subscriptions, and `timers` for the apply stage.

use std::fmt;
use std::sync::MutexGuard;

use storage::lock::Mutex;
use storage::{Dir, SnapshotExport, Snapshots, StorageError, StoredHold};

use crate::state_machine::EntryStamp;
use crate::types::Index;

/// [`Snapshots`] on any storage backend.
pub(crate) trait Files: Send {
    fn export(&self) -> Result<Option<SnapshotExport>, StorageError>;
    fn stamp(&self, index: Index) -> Option<EntryStamp>;
    fn write_holds(&self, holds: &[StoredHold]) -> Result<(), StorageError>;
    fn record_use_of_timers(&self, ids: (u32, u32));
}

impl<D: Dir> Files for Snapshots<D> {
    fn export(&self) -> Result<Option<SnapshotExport>, StorageError> {
        SnapshotExport::newest(self)
    }

    fn stamp(&self, index: Index) -> Option<EntryStamp> {
        let id = self.list().into_iter().find(|id| id.index == index)?;
        let snapshot = self.open(id).ok()?;
        let (term, time_us) = (snapshot.meta().term, snapshot.meta().time_us);
        Some(EntryStamp { term, time_us })
    }

    fn write_holds(&self, holds: &[StoredHold]) -> Result<(), StorageError> {
        self.holds_file().write(holds)
    }

    fn record_use_of_timers(&self, ids: (u32, u32)) {
        record_use_of_timers(self, ids);
    }
}

/// Creates the file `timers`, before a state on disk can store the effect of the entry or snapshot
/// that has a timer. A failure stops nothing: most state machines do not need the file.
pub(crate) fn record_use_of_timers<D: Dir>(snapshots: &Snapshots<D>, (node, group): (u32, u32)) {
    if let Err(error) = snapshots.timers_file().create() {
        tracing::warn!(
            node,
            group,
            "use of timers not recorded: a state on disk without checkpoints may lose them at the next start: {error}"
        );
    }
}

/// Opens the files until the node ends. `Exports` holds the lock of the directory, and an export
/// does not.
pub(crate) struct Exports(Mutex<Option<Box<dyn Files>>>);

impl fmt::Debug for Exports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_ended = self.lock().is_none();
        write!(f, "Exports {{ has_ended: {has_ended} }}")
    }
}

impl Exports {
    pub(crate) fn new<D: Dir>(snapshots: Snapshots<D>) -> Self {
        Self(Mutex::new(Some(Box::new(snapshots))))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Box<dyn Files>>> {
        self.0.lock()
    }

    /// The newest snapshot with a state; `None` if there is none, or if the node has ended.
    pub(crate) fn newest(&self) -> Result<Option<SnapshotExport>, StorageError> {
        self.lock()
            .as_ref()
            .map_or(Ok(None), |files| files.export())
    }

    /// The stamp of an entry with which a snapshot ends.
    pub(crate) fn stamp(&self, index: Index) -> Option<EntryStamp> {
        self.lock().as_ref().filter(|_| index > 0)?.stamp(index)
    }

    /// Lends the files to one caller at a time; `None` if the node has ended.
    pub(crate) fn with_files<T>(&self, call: impl FnOnce(&dyn Files) -> T) -> Option<T> {
        self.lock().as_deref().map(call)
    }

    pub(crate) fn record_use_of_timers(&self, ids: (u32, u32)) {
        if let Some(files) = self.lock().as_ref() {
            files.record_use_of_timers(ids);
        }
    }

    /// The node ends, and its directory has to be free.
    pub(crate) fn end(&self) {
        *self.lock() = None;
    }
}
