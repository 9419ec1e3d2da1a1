//! Checks events: a subscriber that reads all of them knows whom the node follows, and its
//! committed members.

use crate::event::{EventKind, public_index};
use crate::flow::links::shared::Shared;
use crate::raft::Core;
use crate::sim::invariants::{CheckResult, violation};
use crate::types::NodeId;

/// Reads every event of a process, from its start on.
#[derive(Debug)]
pub(crate) struct Subscriber {
    /// The number of the next event.
    next: u64,
    /// The leader and its term, by the events.
    leader: Option<(NodeId, u64)>,
    /// The index of the last committed members, by the events. Those from before the start are not
    /// reported.
    members: u64,
}

impl Subscriber {
    pub(crate) fn new(core: &Core) -> Self {
        Self {
            next: 0,
            leader: None,
            members: core.commit(),
        }
    }

    /// Reads the events since the last call, and compares what they say with the core of node `id`.
    pub(crate) fn check(&mut self, id: NodeId, shared: &Shared, core: &Core) -> CheckResult {
        let (own, events) = (id, &shared.consensus.events);
        while let Some(kind) = events.read(&mut self.next) {
            let (begins, ends) = match kind {
                EventKind::Leads { term } => (Some((own, term)), None),
                EventKind::StoppedLeading { term } => (None, Some((own, term))),
                EventKind::Follows { leader, term } => (Some((leader, term)), None),
                EventKind::StoppedFollowing { leader, term } => (None, Some((leader, term))),
                EventKind::MembersCommitted(ref members) => {
                    if members.changing || members.index <= self.members {
                        let facts = format!("node {id} reports {kind} after {}", self.members);
                        return violation("committed members are reported in order", facts);
                    }
                    self.members = members.index;
                    continue;
                }
                EventKind::Missed { .. } => {
                    let rest = std::iter::from_fn(|| events.read(&mut self.next));
                    let rest: Vec<String> = rest.map(|kind| kind.to_string()).collect();
                    let facts = format!("node {id}: {kind}, then {rest:?}");
                    return violation("no poll overwrites its own events", facts);
                }
                _ => continue,
            };
            if self.leader != ends {
                let facts = format!("node {id}: {kind}, with {:?} before", self.leader);
                return violation("each leadership ends before the next begins", facts);
            }
            self.leader = begins;
        }
        let leader = core.leader().map(|leader| (leader, core.term()));
        if self.leader != leader {
            let facts = format!(
                "node {id} follows {leader:?}, by its events {:?}",
                self.leader
            );
            return violation("events tell the leader", facts);
        }
        let (index, members) = core.membership();
        let is_change = || public_index(&shared.report.members.get()) > 0;
        if index > self.members && index <= core.commit() && !members.is_joint() && is_change() {
            let facts = format!("node {id}: {index}, not {}", self.members);
            return violation("committed members are reported", facts);
        }
        Ok(())
    }
}
