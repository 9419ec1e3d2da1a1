//! Calls that raise and check a state machine's version of the commands
//! (`StateMachine::newest_version`).

use std::io;

use crate::state_machine::StateMachine;
use crate::types::Index;

/// Raises the effective version step by step. Does nothing if it is `to` already, or higher.
pub(crate) fn upgrade(machine: &mut dyn StateMachine, to: u16, at: Index) -> io::Result<()> {
    for before in machine.version_in_force()..to {
        machine.upgrade(before + 1, at)?;
        check_effective_version(machine, before + 1)?;
    }
    Ok(())
}

/// Refuses a state that would apply the next commands under another version than its peers.
pub(crate) fn check_effective_version(machine: &dyn StateMachine, expected: u16) -> io::Result<()> {
    let found = machine.version_in_force();
    if found == expected {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "StateMachine::version_in_force is {found}, and has to be {expected}: begin with 0, set it \
         in StateMachine::upgrade, and keep it in snapshots and in a state on disk. A wrapper has \
         to forward both methods, as ringraft::machine::Wrapper does"
    )))
}
