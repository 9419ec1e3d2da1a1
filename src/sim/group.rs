//! A simulated group: its clients and its operator, and what all of its nodes must agree on.

use std::collections::BTreeMap;

use crate::sim::clients::Clients;
use crate::sim::invariants::raft::RaftChecks;
use crate::sim::invariants::states::KnownDigests;
use crate::sim::machine::reference::SharedReference;
use crate::sim::machine::true_time::Service;
use crate::sim::operator::Operator;
use crate::sim::plan::{RunPlan, Workload};
use crate::sim::rng::Rng;
use crate::sim::subscriber::MovingSubscriber;
use crate::types::NodeId;

pub(crate) struct SimGroup {
    pub(crate) workload: Workload,
    pub(crate) reference: SharedReference,
    pub(crate) clients: Clients,
    /// `None`: the members never change.
    pub(crate) operator: Option<Operator>,
    /// The group cannot serve without an operator, and this run has no final repairs.
    pub(crate) awaits_operator: bool,
    pub(crate) raft: RaftChecks,
    pub(crate) digests: KnownDigests,
    pub(crate) service: Service,
    /// The number of reads that were sent to deposed leaders, by the term of the new one.
    pub(crate) probes: BTreeMap<u64, u32>,
    pub(crate) subscriber: MovingSubscriber,
}

impl SimGroup {
    pub(crate) fn new(rng: Rng, plan: &RunPlan, group: usize) -> Self {
        let reference = SharedReference::default();
        let workload = &plan.workloads[group];
        reference.lock().has_outputs = workload.has_subscribers && rng.clone().chance(750_000);
        let operator = plan.operator.as_ref();
        Self {
            workload: workload.clone(),
            clients: Clients::new(rng, reference.clone(), plan, workload),
            operator: operator.map(|plan| Operator::new(plan, group)),
            awaits_operator: false,
            reference,
            raft: RaftChecks::new(plan.initial_members),
            digests: KnownDigests::new(),
            service: Service::default(),
            probes: BTreeMap::new(),
            subscriber: MovingSubscriber::at(1),
        }
    }

    /// Whether every list of voters that may be effective now, or soon, has a majority for which
    /// `counts` holds. `with`: only the lists that contain this node.
    pub(crate) fn all_quorums(
        &self,
        with: Option<NodeId>,
        counts: impl Fn(NodeId) -> bool,
    ) -> bool {
        let has_majority = |voters: &[NodeId]| {
            let is_concerned = with.is_none_or(|id| voters.contains(&id));
            let count = voters.iter().filter(|id| counts(**id)).count();
            !is_concerned || voters.is_empty() || 2 * count > voters.len()
        };
        let members = &self.raft.members;
        let mut sent = self.sent_voters();
        let mut known = members.possible(&self.raft.leadership);
        known.all(|one| has_majority(&one.voters) && has_majority(&one.outgoing))
            && sent.all(has_majority)
    }

    /// The voters in lists that the operator has sent, and that may still take effect.
    fn sent_voters(&self) -> impl Iterator<Item = &[NodeId]> {
        let (index, _) = self.raft.members.committed(&self.raft.leadership);
        let sent = self.operator.iter().flat_map(|operator| &operator.sent);
        let current = sent.filter(move |(expected, _)| *expected >= index);
        current.map(|(_, voters)| voters.as_slice())
    }

    /// Whether a node is a member now, or may be soon.
    pub(crate) fn may_be_member(&self, id: NodeId) -> bool {
        let mut known = self.raft.members.possible(&self.raft.leadership);
        known.any(|one| one.has(id)) || self.sent_voters().any(|voters| voters.contains(&id))
    }
}
