//! This node's versions of the commands (`StateMachine::newest_version`). The peers' versions are
//! in `flow/links/peer_levels.rs`.

use std::sync::atomic::{AtomicU16, Ordering};

use crate::flow::links::writers::ApplyWriter;
use crate::state_machine::StateMachine;

#[derive(Debug)]
pub(crate) struct Versions {
    /// The newest version that the state machine can apply.
    pub(crate) newest: u16,
    /// `newest`, limited by `Builder::max_version`.
    pub(crate) announced: u16,
    /// The version of the applied state, which is published before the applied index.
    effective: AtomicU16,
}

impl Versions {
    pub(crate) fn new(machine: &dyn StateMachine, max: Option<u16>) -> Self {
        let newest = machine.newest_version();
        Self {
            newest,
            announced: newest.min(max.unwrap_or(u16::MAX)),
            effective: machine.version_in_force().into(),
        }
    }

    pub(crate) fn effective(&self) -> u16 {
        self.effective.load(Ordering::Acquire)
    }

    pub(crate) fn set_effective(&self, _: &ApplyWriter, version: u16) {
        self.effective.store(version, Ordering::Release);
    }
}
