//! Tests of the core.
//!
//! | module | tests |
//! |---|---|
//! | `golden` | scenarios in `testdata/*.txt`: commands, and the messages and writes that follow |
//! | `votes` | which candidate gets a vote |
//! | `exact` | one append to one follower, for all small pairs of logs |
//! | `rank` | which voters should lead |
//! | `health` | slow and hung disks, links and state machines |
//! | `loss_recovery`, `divergence`, `exclusion` | nodes that lost durable data, have an earlier copy of their directory, or the wrong one |
//! | `slow` | slow disks and far links: elections, probes, reads |
//! | `lag` | overloaded hosts |
//! | `hostile` | messages that no correct peer sends |
//! | `random` | random runs with faults, snapshots and data loss |
//!
//! `golden`, `rank`, `health`, `slow`, `lag` and `random` share the model in `cluster`, which
//! checks the invariants at every step.

mod cluster;
mod divergence;
mod exact;
mod exclusion;
mod golden;
mod health;
mod hostile;
mod lag;
mod loss_recovery;
mod random;
mod rank;
mod slow;
mod votes;

use crate::raft::Core;
use crate::types::NodeId;

/// The ids of the nodes with these numbers.
pub(super) fn ids(numbers: impl IntoIterator<Item = u64>) -> Vec<NodeId> {
    numbers.into_iter().map(node_id).collect()
}

/// The id of the node with this number. The model of a cluster counts its nodes in `u64`.
pub(super) fn node_id(number: u64) -> NodeId {
    NodeId::from_u64(number).expect("a test has few nodes")
}

/// Node 1 of three, connected to the others.
fn connected(mut core: Core) -> Core {
    (2..=3).for_each(|id| core.peer_up(0, node_id(id), &cluster::Log::default()));
    core
}
