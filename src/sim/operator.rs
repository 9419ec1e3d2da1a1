//! The operator of a group: changes its members and its leader while clients and faults go on.
//!
//! For an [`Action`] that changes members, the operator has an [`Edit`] of their list. It reads the
//! list on a node, makes the next step, and sends the new list with the index of the one that it
//! has read; sometimes with another index, which must be refused. It repeats this until the members
//! are as desired, also if an outcome is unknown. `world/operations.rs` carries the actions out.
//!
//! A further action takes a row in [`ACTIONS`], an arm where it begins, and an [`Asked`] whose
//! outcome is checked.

use std::sync::Arc;

use storage::lock::Mutex;

use crate::error::{ChangeError, ResetError, TransferError};
use crate::request::pending::Pending;
use crate::request::token::Reply;
use crate::sim::plan::OperatorPlan;
use crate::sim::rng::Rng;
use crate::types::{Index, Member, NewLeader, NodeId};

/// One action of the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// A node from outside becomes a learner.
    Add,
    /// A learner votes.
    Promote,
    /// A voter becomes a learner.
    Demote,
    /// A member leaves, also the leader.
    Remove,
    /// A node from outside takes the place of a member, if possible of one whose disk is lost.
    Replace,
    /// Several members change at once.
    Several,
    /// A member gets another address.
    Move,
    /// Members get other priorities.
    Prioritize,
    /// A former member gets an empty directory, and joins again.
    Renew,
    /// Another node leads.
    Transfer,
    /// Most voters are permanently lost, and one node goes on alone.
    Reset,
}

/// All actions. One that is listed twice is drawn more often.
pub(crate) const ACTIONS: [(Action, &str); 16] = [
    (Action::Add, "operator: node added"),
    (Action::Add, "operator: node added"),
    (Action::Promote, "operator: learner promoted"),
    (Action::Promote, "operator: learner promoted"),
    (Action::Demote, "operator: voter demoted"),
    (Action::Remove, "operator: node removed"),
    (Action::Replace, "operator: node replaced"),
    (Action::Several, "operator: several members changed"),
    (Action::Move, "operator: address changed"),
    (Action::Prioritize, "operator: priorities changed"),
    (Action::Prioritize, "operator: priorities changed"),
    (Action::Renew, "operator: wiped node added again"),
    (Action::Renew, "operator: wiped node added again"),
    (Action::Transfer, "operator: leadership transferred"),
    (Action::Transfer, "operator: leadership transferred"),
    (Action::Reset, "operator: members reset"),
];

/// The operator's goal for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    Votes,
    Learns,
    Leaves,
    IsAt(String),
    HasPriority(u16),
}

/// A change of the list of members, in one step or more.
#[derive(Clone, Debug)]
pub(crate) struct Edit {
    pub(crate) action: Action,
    pub(crate) goals: Vec<(NodeId, Goal)>,
    /// How often the operator tries before it gives up.
    pub(crate) attempts: u64,
}

impl Edit {
    /// The next list to ask for. `None`: the members are as desired, or the goal makes no sense any
    /// more.
    pub(crate) fn next_list(&self, list: &[Member]) -> Option<Vec<Member>> {
        let mut next = list.to_vec();
        for (id, goal) in &self.goals {
            let joins = matches!(goal, Goal::Votes | Goal::Learns);
            if joins && !list.iter().any(|member| member.id == *id) {
                next.push(Member::learner(*id, format!("sim:{id}")));
            }
        }
        if next.len() > list.len() {
            return Some(next); // New nodes have to catch up before the rest.
        }
        for (id, goal) in &self.goals {
            match goal {
                Goal::Leaves => next.retain(|member| member.id != *id),
                Goal::Votes | Goal::Learns | Goal::IsAt(_) | Goal::HasPriority(_) => {
                    let Some(member) = next.iter_mut().find(|member| member.id == *id) else {
                        continue;
                    };
                    match goal {
                        Goal::IsAt(addr) => member.addr.clone_from(addr),
                        Goal::HasPriority(priority) => member.priority = Some(*priority),
                        _ => member.votes = *goal == Goal::Votes,
                    }
                }
            }
        }
        (next != list).then_some(next)
    }
}

/// Where an answer arrives.
#[derive(Debug)]
pub(crate) struct Mailbox<T>(Arc<Mutex<Option<T>>>);

impl<T> Mailbox<T> {
    pub(crate) fn take(&self) -> Option<T> {
        self.0.lock().take()
    }
}

impl<T: Send + 'static, E: Send + 'static> Mailbox<Result<T, E>> {
    pub(crate) fn of(pending: Pending<E, T>) -> Self {
        let slot = Arc::new(Mutex::new(None));
        let mailbox = Self(slot.clone());
        pending.on_complete(move |outcome| {
            *slot.lock() = Some(outcome);
        });
        mailbox
    }
}

/// A request to a node, and the mailbox for its answer.
#[derive(Debug)]
pub(crate) enum Asked {
    Members {
        expected: Index,
        target: Vec<Member>,
        answer: Mailbox<Result<Reply, ChangeError>>,
    },
    Leader {
        answer: Mailbox<Result<NewLeader, TransferError>>,
    },
    Reset {
        answer: Mailbox<Result<Reply, ResetError>>,
    },
}

/// A request in flight.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) host: usize,
    pub(crate) asked: Asked,
}

/// The node that shall go on alone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Survivor {
    pub(crate) host: usize,
    /// The committed entries that were not lost.
    pub(crate) keeps: Index,
    /// The entry that makes it the only member, once there is one.
    pub(crate) entry: Option<Index>,
    /// The reset was in progress at the last check.
    pub(crate) is_resetting: bool,
}

#[derive(Debug)]
pub(crate) struct Operator {
    pub(crate) rng: Rng,
    /// Time of the next step.
    pub(crate) next_us: u64,
    pub(crate) interval_us: u64,
    pub(crate) edit: Option<Edit>,
    pub(crate) request: Option<Request>,
    /// Voters of lists that were sent, each with the index of the members that it was to replace.
    /// The list may take effect as long as these are the members, also if the operator has no
    /// answer any more.
    pub(crate) sent: Vec<(Index, Vec<NodeId>)>,
    /// While a majority is lost.
    pub(crate) survivor: Option<Survivor>,
    /// A survivor has lacked the voter records, and so all data of its group.
    pub(crate) has_reset_empty_node: bool,
    is_retired: bool,
}

impl Operator {
    pub(crate) fn new(plan: &OperatorPlan, group: usize) -> Self {
        let mut rng = Rng::new(plan.seed ^ group as u64);
        Self {
            next_us: rng.around(plan.interval_us),
            rng,
            interval_us: plan.interval_us,
            edit: None,
            request: None,
            sent: Vec::new(),
            survivor: None,
            has_reset_empty_node: false,
            is_retired: false,
        }
    }

    /// Begins nothing new.
    pub(crate) fn retire(&mut self) {
        self.is_retired = true;
        self.edit = None;
    }

    /// Nothing is left to do.
    pub(crate) fn has_finished(&self) -> bool {
        self.is_retired && self.survivor.is_none()
    }
}

/// Does what `ringraft repair --resume` does to the directory of a stopped node.
pub(crate) fn resume(dir: &impl storage::Dir) {
    let _ = dir.remove("excluded"); // Not each node has written one.
    dir.sync_dir("").expect("no fault is armed");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_replaced_once_the_new_one_is_a_learner() {
        let edit = Edit {
            action: Action::Replace,
            goals: vec![(NodeId(3), Goal::Leaves), (NodeId(4), Goal::Votes)],
            attempts: 1,
        };
        let voter = |id| Member::voter(NodeId(id), format!("sim:{id}"));
        let learner = Member::learner(NodeId(4), "sim:4");
        let before = [voter(1), voter(3)];
        let added = edit.next_list(&before).expect("it is missing");
        assert_eq!(added, [voter(1), voter(3), learner]);
        let replaced = edit.next_list(&added).expect("it is a learner");
        assert_eq!(replaced, [voter(1), voter(4)]);
        assert_eq!(edit.next_list(&replaced), None);
    }
}
