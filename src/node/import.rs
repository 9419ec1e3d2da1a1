//! Turns existing data into a backup, from which a group begins.

use std::io::{self, Write};

use storage::{Membership, SnapshotMeta};

use crate::runtime::group::service::check_name;
use crate::state_machine::preamble::Preamble;
use crate::state_machine::timers::Timers;
use crate::state_machine::{Checkpoint, EntryStamp, StateMachine, format_of, forwarding};
use crate::types::{Index, Term};

/// The highest index and term to begin with. A start takes an index above 2^60 for damage.
const MAX_POSITION: u64 = 1 << 59;

/// The group and the last entry that [`write_backup`] gives to a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "it does nothing until it is passed to `write_backup`"]
pub struct BackupOrigin {
    group: u32,
    index: Index,
    term: Term,
}

impl BackupOrigin {
    /// Entry 1 of term 1 in this group. A node with one group has group 0 by default.
    pub fn new(group: u32) -> Self {
        Self {
            group,
            index: 1,
            term: 1,
        }
    }

    /// Lets the log continue after this index, for example after the revisions of an earlier
    /// system. From 1 to 2^59.
    pub fn index(self, index: Index) -> Self {
        Self { index, ..self }
    }

    /// Gives every leader a higher term than this one, for example than the fencing tokens of an
    /// earlier system. From 1 to 2^59.
    pub fn term(self, term: Term) -> Self {
        Self { term, ..self }
    }
}

/// Writes the state of a machine that no node runs as a backup, so that a new group begins with
/// existing data. Every member of that group has the state, also one that is added later.
///
/// Write the file once, and copy it to all initial members: nodes that begin with other bytes
/// refuse each other. Each passes it to [`Builder::restore`](crate::Builder::restore) or
/// [`Builder::backup`](crate::Builder::backup), and starts with an *empty* state machine.
///
/// Pass the machine inside [`Sessions`](crate::session::Sessions) if the nodes run it so. Its
/// settings and its effective version become those of the group. A
/// [`DurableState`](crate::machine::DurableState) gets a checkpoint first, as before any snapshot;
/// its files are of no use to a node.
///
/// # Errors
/// Those of the machine and of `to`; [`Unsupported`](io::ErrorKind::Unsupported) for a machine
/// without snapshots; [`InvalidInput`](io::ErrorKind::InvalidInput) for an index or a term that is
/// out of range, an invalid name of the service, or a wrapper that a node would refuse. A restore
/// refuses an incomplete file.
pub fn write_backup(
    machine: &mut dyn StateMachine,
    origin: BackupOrigin,
    to: &mut dyn Write,
) -> io::Result<()> {
    let BackupOrigin { group, index, term } = origin;
    let invalid = |text| io::Error::new(io::ErrorKind::InvalidInput, text);
    for (name, value) in [("index", index), ("term", term)] {
        if !(1..=MAX_POSITION).contains(&value) {
            return Err(invalid(format!(
                "BackupOrigin::{name} is {value}, and has to be from 1 to {MAX_POSITION}"
            )));
        }
    }
    check_name(machine).map_err(|error| invalid(error.to_string()))?;
    forwarding::check(machine).map_err(|error| invalid(error.to_string()))?;
    // Log time begins with the clocks of the initial members, and not with that of this machine.
    let time_us = 0;
    let version = machine.version_in_force();
    let timers = Timers::default();
    if let Some(state) = machine.durable() {
        let checkpoint = Checkpoint::new(index, EntryStamp { term, time_us }, version, &timers);
        state
            .save_checkpoint(checkpoint)?
            .map_or(Ok(()), |flush| flush())?;
    }
    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("StateMachine::snapshot: {error}"));
    let state = machine.snapshot().map_err(named)?;
    let meta = SnapshotMeta {
        index,
        term,
        time_us,
        membership: Membership::default(),
        machine: format_of(machine),
    };
    let preamble = Preamble::new(version, &timers);
    storage::back_up_state(group, meta, preamble.payload, to, |out| {
        out.write_all(&preamble.bytes)?;
        state(out)
    })
}
