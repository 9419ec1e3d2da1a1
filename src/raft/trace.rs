//! A trace of the core's steps for the simulator, which compares runs with a specification
//! (`docs/testing.md`).
//!
//! Recording changes nothing, and without the feature `sim` nothing is recorded. A step is recorded
//! where it happens, with the state at that moment. A message that the core ignores counts as lost.

#[cfg(feature = "sim")]
use crate::raft::Role;
use crate::raft::{Core, Membership, Message};
use crate::types::NodeId;

/// A step of a node.
#[cfg_attr(not(feature = "sim"), expect(dead_code, reason = "nobody reads it"))]
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Start,
    BecomeFollower,
    BecomeCandidate,
    BecomeLeader,
    /// A leader appends an entry.
    Replicate,
    /// A leader appends an entry with these members.
    ChangeMembers(Membership),
    /// Other members have taken effect.
    FollowMembers,
    /// A leader commits.
    Commit,
    Send {
        to: NodeId,
        message: Message,
    },
    Receive {
        from: NodeId,
        message: Message,
    },
    /// A candidate saves its vote for itself.
    SaveOwnVote,
    /// The candidate's own vote is durable, and counts.
    CountOwnVote,
    /// A leader writes its log up to `last`.
    SaveOwnEntries {
        last: u64,
    },
    /// The leader's log is durable up to `last`, and counts.
    CountOwnEntries {
        last: u64,
    },
    /// A peer needs a snapshot, which ends with entry `index` or a later entry.
    SendSnapshot {
        to: NodeId,
        index: u64,
    },
    ReceiveSnapshot {
        index: u64,
    },
    /// The outputs so far have been taken.
    OutputsTaken,
}

/// A step, and the state of the node then.
#[cfg(feature = "sim")]
#[derive(Clone, Debug)]
pub(crate) struct Transition {
    pub(crate) step: Step,
    pub(crate) id: NodeId,
    pub(crate) role: Role,
    pub(crate) leader: Option<NodeId>,
    pub(crate) term: u64,
    pub(crate) vote: Option<NodeId>,
    pub(crate) commit: u64,
    pub(crate) last: u64,
    pub(crate) members: Membership,
}

/// The steps since they were last taken. `None`: steps are not recorded.
#[cfg(feature = "sim")]
pub(super) type Recorded = Option<Vec<Transition>>;

#[cfg(feature = "sim")]
impl Core {
    /// Records from now on.
    pub(crate) fn record_transitions(&mut self) {
        self.recorded = Some(Vec::new());
        self.record(Step::Start);
    }

    /// The steps since the last call.
    pub(crate) fn take_transitions(&mut self) -> Vec<Transition> {
        let recorded = self.recorded.as_mut();
        recorded.map(std::mem::take).unwrap_or_default()
    }

    /// A leader appends `count` entries.
    pub(super) fn record_entries(&mut self, count: u64) {
        if self.recorded.is_some() {
            (0..count).for_each(|_| self.record(Step::Replicate));
        }
    }

    pub(super) fn record(&mut self, step: Step) {
        if self.recorded.is_none() {
            return;
        }
        let transition = Transition {
            step,
            id: self.id(),
            role: self.role(),
            leader: self.leader(),
            term: self.term(),
            vote: self.vote(),
            commit: self.commit(),
            last: self.log.last(),
            members: self.memberships.current().clone(),
        };
        self.recorded.get_or_insert_default().push(transition);
    }

    /// The message that was received last is ignored.
    pub(super) fn unrecord_received(&mut self) {
        self.unrecord(|step| matches!(step, Step::Receive { .. }));
    }

    /// Another message has replaced the last message before that message left.
    pub(super) fn unrecord_sent(&mut self) {
        self.unrecord(|step| matches!(step, Step::Send { .. }));
    }

    fn unrecord(&mut self, is_it: impl Fn(&Step) -> bool) {
        if let Some(transitions) = &mut self.recorded
            && let Some(at) = transitions.iter().rposition(|one| is_it(&one.step))
        {
            transitions.remove(at);
        }
    }

    /// The caller has taken all outputs.
    pub(super) fn record_outputs_taken(&mut self) {
        let last = self.recorded.as_ref().and_then(|all| all.last());
        if last.is_some_and(|last| last.step != Step::OutputsTaken) {
            self.record(Step::OutputsTaken);
        }
    }
}

#[cfg(not(feature = "sim"))]
#[expect(clippy::unused_self, reason = "there is nothing to record to")]
impl Core {
    pub(super) fn record(&mut self, _step: Step) {}

    pub(super) fn record_entries(&mut self, _count: u64) {}

    pub(super) fn unrecord_received(&mut self) {}

    pub(super) fn unrecord_sent(&mut self) {}

    pub(super) fn record_outputs_taken(&mut self) {}
}
