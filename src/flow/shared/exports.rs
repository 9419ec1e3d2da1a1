//! The snapshots of a node, for callers that copy the newest one (`Node::export_snapshot`).

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use storage::{Dir, SnapshotExport, Snapshots, StorageError};

type Newest = Box<dyn Fn() -> Result<Option<SnapshotExport>, StorageError> + Send>;

/// Opens the newest snapshot until the node ends. It holds the lock of the directory, and an export does not.
pub(crate) struct Exports {
    newest: Mutex<Option<Newest>>,
    /// The highest rate at which a snapshot is read; 0: no limit.
    pub(crate) bytes_per_second: u64,
}

impl fmt::Debug for Exports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_ended = self.lock().is_none();
        write!(f, "Exports {{ has_ended: {has_ended} }}")
    }
}

impl Exports {
    pub(crate) fn new<D: Dir>(snapshots: Snapshots<D>, bytes_per_second: Option<u64>) -> Self {
        let newest = Box::new(move || SnapshotExport::newest(&snapshots));
        Self {
            newest: Mutex::new(Some(newest)),
            bytes_per_second: bytes_per_second.unwrap_or(0),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Newest>> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The newest snapshot; `None` if there is none, or if the node has ended.
    pub(crate) fn newest(&self) -> Result<Option<SnapshotExport>, StorageError> {
        self.lock().as_ref().map_or(Ok(None), |newest| newest())
    }

    /// The node ends, and its directory has to be free.
    pub(crate) fn end(&self) {
        *self.lock() = None;
    }
}
