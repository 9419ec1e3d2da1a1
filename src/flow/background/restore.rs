//! Restores a snapshot into a state machine.

use std::fmt;
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use storage::{Dir, SnapshotId, SnapshotMeta, SnapshotReader, Snapshots, StorageError};

use crate::error::{Fault, StartError, StateMachineError, StateMachineFailure};
use crate::state_machine::StateMachine;
use crate::types::Index;
use crate::util::panic::text;

/// Why a snapshot did not become the state.
pub(crate) enum RestoreError {
    Storage(StorageError),
    Machine(StateMachineError),
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Storage(error) => error.fmt(f),
            Self::Machine(error) => error.fmt(f),
        }
    }
}

impl From<RestoreError> for Fault {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Storage(error) => Self::Storage(error),
            RestoreError::Machine(error) => Self::StateMachine(error),
        }
    }
}

impl From<RestoreError> for StartError {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Storage(error) => Self::Storage(error),
            RestoreError::Machine(error) => Self::StateMachine(error),
        }
    }
}

/// Opens the snapshot of everything up to `index`.
pub(crate) fn open<D: Dir>(
    snapshots: &Snapshots<D>,
    index: Index,
) -> Result<(SnapshotId, SnapshotReader<D>), RestoreError> {
    let list = snapshots.list();
    let id = list.iter().copied().find(|id| id.index == index);
    let missing = || StorageError::Io {
        op: "find",
        path: format!("the snapshot of index {index}").into(),
        offset: None,
        source: Arc::new(io::ErrorKind::NotFound.into()),
    };
    let id = id.ok_or_else(missing).map_err(RestoreError::Storage)?;
    let reader = snapshots.open(id).map_err(RestoreError::Storage)?;
    Ok((id, reader))
}

/// Replaces the machine's state by a snapshot. The machine reads it through `wrap`.
pub(crate) fn restore<D: Dir, R: Read>(
    (id, reader): (SnapshotId, SnapshotReader<D>),
    machine: &mut dyn StateMachine,
    wrap: impl FnOnce(SnapshotReader<D>) -> R,
) -> Result<SnapshotMeta, RestoreError> {
    let meta = reader.meta().clone();
    let mut reader = wrap(reader);
    let version = meta.machine.version;
    let mut call = "restore";
    let read = || match machine.service().version {
        now if version < now => {
            call = "migrate";
            machine.migrate(version, &mut reader)
        }
        _ => machine.restore(&mut reader),
    };
    let failure = match catch_unwind(AssertUnwindSafe(read)) {
        Ok(Ok(())) => return Ok(meta),
        Ok(Err(error)) => StateMachineFailure::Error(Arc::new(error)),
        Err(panic) => StateMachineFailure::Panic(text(&*panic).into()),
    };
    let error = StateMachineError::new(call, id.index, failure);
    Err(RestoreError::Machine(error))
}
