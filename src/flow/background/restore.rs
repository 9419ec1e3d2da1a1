//! Restores a snapshot into a state machine.

use std::io::{self, Read};
use std::sync::Arc;

use storage::{
    Dir, SnapshotId, SnapshotMeta, SnapshotPayload, SnapshotReader, Snapshots, StorageError,
};

use crate::error::StateMachineError;
use crate::flow::handoff::restore_error::RestoreError;
use crate::flow::shared::exports::record_use_of_timers;
use crate::state_machine::call::attempt;
use crate::state_machine::timers::Timers;
use crate::state_machine::{Checkpoint, EntryStamp, StateMachine};
use crate::types::Index;

/// Opens the snapshot of everything up to `index`, to restore it. `ids`: node and group.
pub(crate) fn open<D: Dir>(
    snapshots: &Snapshots<D>,
    index: Index,
    ids: (u32, u32),
) -> Result<(SnapshotId, SnapshotReader<D>), RestoreError> {
    // The mark of a checkpoint may have the same index. It is shorter, so it comes first.
    let id = snapshots.list().into_iter().rfind(|id| id.index == index);
    let missing = || StorageError::Io {
        op: "find",
        path: format!("the snapshot of index {index}").into(),
        offset: None,
        source: Arc::new(io::ErrorKind::NotFound.into()),
    };
    let id = id.ok_or_else(missing).map_err(RestoreError::Storage)?;
    let reader = snapshots.open(id).map_err(RestoreError::Storage)?;
    if reader.payload() == SnapshotPayload::TimersAndState {
        record_use_of_timers(snapshots, ids);
    }
    Ok((id, reader))
}

/// Replaces the machine's state by a snapshot, which it reads through `wrap`. A state on disk is durable afterwards.
pub(crate) fn restore<D: Dir, R: Read>(
    (id, reader): (SnapshotId, SnapshotReader<D>),
    machine: &mut dyn StateMachine,
    wrap: impl FnOnce(SnapshotReader<D>) -> R,
) -> Result<(SnapshotMeta, Timers), RestoreError> {
    let (meta, payload) = (reader.meta().clone(), reader.payload());
    let mut reader = wrap(reader);
    let mut call = "restore";
    let read = || {
        let timers = match payload {
            SnapshotPayload::State => Timers::default(),
            SnapshotPayload::TimersAndState => Timers::read(&mut reader)?,
            _ => return Err(io::Error::other("the snapshot has no state")),
        };
        match meta.machine.version {
            version if version < machine.service().version => {
                call = "migrate";
                machine.migrate(version, &mut reader)?;
            }
            _ => machine.restore(&mut reader)?,
        }
        if let Some(state) = machine.durable() {
            call = "save_checkpoint";
            let (term, time_us) = (meta.term, meta.time_us);
            let checkpoint = Checkpoint::new(meta.index, EntryStamp { term, time_us }, &timers);
            state
                .save_checkpoint(checkpoint)?
                .map_or(Ok(()), |flush| flush())?;
        }
        Ok(timers)
    };
    match attempt(read) {
        Ok(timers) => Ok((meta, timers)),
        Err(failure) => Err(RestoreError::Machine(StateMachineError::new(
            call, id.index, failure,
        ))),
    }
}
