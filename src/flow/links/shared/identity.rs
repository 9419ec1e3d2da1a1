//! The facts about a node that are fixed when its group opens.

use storage::{Dir, MachineFormat, Proposer};

use crate::flow::links::context::{Context, StartState};
use crate::flow::links::shared::start_time::{Clocks, Offsets, StartTime};
use crate::state_machine::{StateMachine, format_of};
use crate::types::{Index, NodeId};

#[derive(Debug)]
pub(crate) struct NodeIdentity {
    pub(crate) id: NodeId,
    pub(crate) group: u32,
    /// Marks the entries that this process proposes.
    pub(crate) proposer: Proposer,
    /// The state machine format that this node writes into its snapshots, and can read.
    pub(crate) machine: MachineFormat,
    /// The settings that this node's state machine is configured with, encoded
    /// (`apply/settings.rs`).
    pub(crate) settings: Box<[u8]>,
    /// What follows the settings if this node writes entry 1 (`apply/record.rs`).
    pub(crate) record: Box<[u8]>,
    /// The last entry of a state that was ahead of the log at the start and cannot be compared with
    /// the log; 0 if there is no such state.
    pub(crate) unproven_state: Index,
    pub(crate) start_time: StartTime,
}

impl NodeIdentity {
    pub(super) fn new<D: Dir>(
        context: &Context<'_, D>,
        state: &StartState,
        machine: &dyn StateMachine,
        settings: Vec<u8>,
        record: Vec<u8>,
    ) -> Self {
        let id = context.config.host.id;
        Self {
            id,
            group: context.config.group.id,
            proposer: Proposer::new(id, context.nonce as u32),
            machine: format_of(machine),
            settings: settings.into(),
            record: record.into(),
            unproven_state: match &state.gap {
                Some(gap) if gap.stamp.is_none() => gap.last,
                _ => 0,
            },
            start_time: StartTime {
                stored: Offsets::of(&state.clock, &Clocks::read(&context.clock)),
                last_us: context.recovered.last_time_us.max(state.meta.time_us),
            },
        }
    }
}
