//! Restores a snapshot into a state machine.

use std::io::{self, Read};
use std::sync::Arc;

use storage::{Dir, SnapshotId, SnapshotMeta, SnapshotReader, Snapshots, StorageError};

use crate::error::StateMachineError;
use crate::flow::links::handoff::restore_error::RestoreError;
use crate::flow::links::shared::exports::record_use_of_timers;
use crate::state_machine::call::attempt;
use crate::state_machine::preamble::Preamble;
use crate::state_machine::timers::Timers;
use crate::state_machine::version::check_effective_version;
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
    if reader.payload().has_timers() {
        record_use_of_timers(snapshots, ids);
    }
    Ok((id, reader))
}

/// Replaces the machine's state by a snapshot, which it reads through `wrap`. A state on disk is
/// durable afterwards.
pub(crate) fn restore<D: Dir, R: Read>(
    (id, reader): (SnapshotId, SnapshotReader<D>),
    machine: &mut dyn StateMachine,
    wrap: impl FnOnce(SnapshotReader<D>) -> R,
) -> Result<(SnapshotMeta, Timers), RestoreError> {
    let (meta, payload) = (reader.meta().clone(), reader.payload());
    let mut reader = wrap(reader);
    let index = id.index;
    let failed =
        |call, failure| RestoreError::Machine(StateMachineError::new(call, index, failure));
    let mut call = "restore";
    let preamble = attempt(|| Preamble::read(payload, &mut reader));
    let (version, timers) = preamble.map_err(|failure| failed(call, failure))?;
    let newest = attempt(|| Ok(machine.newest_version()));
    if version > newest.map_err(|failure| failed("newest_version", failure))? {
        return Err(RestoreError::TooOld { index, version });
    }
    let read = || {
        match meta.machine.version {
            earlier if earlier < machine.service().version => {
                call = "migrate";
                machine.migrate(earlier, &mut reader)?;
            }
            _ => machine.restore(&mut reader)?,
        }
        check_effective_version(machine, version)?;
        if let Some(state) = machine.durable() {
            call = "save_checkpoint";
            let (term, time_us) = (meta.term, meta.time_us);
            let checkpoint = Checkpoint::new(index, EntryStamp { term, time_us }, version, &timers);
            state
                .save_checkpoint(checkpoint)?
                .map_or(Ok(()), |flush| flush())?;
        }
        Ok(())
    };
    attempt(read).map_err(|failure| failed(call, failure))?;
    Ok((meta, timers))
}
