//! This node's versions of the commands (`StateMachine::newest_version`). The peers' versions are
//! in `flow/peer_levels.rs`.

use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use crate::flow::writers::{ApplyWriter, ConsensusWriter};
use crate::state_machine::StateMachine;
use crate::types::NodeId;

#[derive(Debug)]
pub(crate) struct Versions {
    /// The newest version that the state machine can apply.
    pub(crate) newest: u16,
    /// `newest`, limited by `Builder::max_version`.
    pub(crate) announced: u16,
    /// The version of the applied state, which is published before the applied index.
    in_force: AtomicU16,
    /// `version << 32 | member`: the member lacks this version, which another member has. 0
    /// unless this node leads.
    lacking: AtomicU64,
}

impl Versions {
    pub(crate) fn new(machine: &dyn StateMachine, max: Option<u16>) -> Self {
        let newest = machine.newest_version();
        Self {
            newest,
            announced: newest.min(max.unwrap_or(u16::MAX)),
            in_force: machine.version_in_force().into(),
            lacking: AtomicU64::new(0),
        }
    }

    pub(crate) fn in_force(&self) -> u16 {
        self.in_force.load(Ordering::Acquire)
    }

    pub(crate) fn set_in_force(&self, _: &ApplyWriter, version: u16) {
        self.in_force.store(version, Ordering::Release);
    }

    /// Publishes a member, and a version that the member has not announced.
    pub(crate) fn set_lacking(&self, _: &ConsensusWriter, lacking: Option<(NodeId, u16)>) {
        let bits =
            |(member, version): (NodeId, u16)| u64::from(version) << 32 | u64::from(member.0);
        self.lacking
            .store(lacking.map_or(0, bits), Ordering::Relaxed);
    }

    /// See `Status::version_held_back_by`.
    pub(crate) fn held_back_by(&self) -> Option<NodeId> {
        let lacking = self.lacking.load(Ordering::Relaxed);
        (lacking >> 32 > self.in_force().into()).then_some(NodeId(lacking as u32))
    }
}
