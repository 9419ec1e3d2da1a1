//! The node's term, vote and role, and all changes to them (thesis §3.3).
//!
//! A candidate's votes and a leader's state are parts of the role, and end with the role.
//!
//! Invariants ([`Core::check_role`]): a candidate and a leader have voted for themselves, a node
//! that campaigns follows no leader, and no entry of the log is of a later term than the node.

use crate::raft::election::Votes;
use crate::raft::leader::Leader;
use crate::raft::trace::Step;
use crate::raft::writes::Action;
use crate::raft::{Core, Output, Role};
use crate::types::NodeId;

/// The node's term, and its part in that term.
#[derive(Debug)]
pub(super) struct RoleState {
    term: u64,
    vote: Option<NodeId>,
    leader: Option<NodeId>,
    /// The number of terms that the node has adopted since it last knew a leader.
    leaderless_terms: u32,
    current: Current,
}

/// A [`Role`], with the state that exists only in that role.
#[derive(Debug)]
enum Current {
    Follower,
    PreCandidate(Votes),
    Candidate(Votes),
    /// Boxed, so that followers stay small.
    Leader(Box<Leader>),
    Learner,
}

impl RoleState {
    pub(super) fn new(term: u64, vote: Option<NodeId>, may_campaign: bool) -> Self {
        Self {
            term,
            vote,
            leader: None,
            leaderless_terms: 0,
            current: Current::following(may_campaign),
        }
    }

    pub(super) fn votes(&self) -> Option<&Votes> {
        match &self.current {
            Current::PreCandidate(votes) | Current::Candidate(votes) => Some(votes),
            _ => None,
        }
    }

    pub(super) fn votes_mut(&mut self) -> Option<&mut Votes> {
        match &mut self.current {
            Current::PreCandidate(votes) | Current::Candidate(votes) => Some(votes),
            _ => None,
        }
    }

    pub(super) fn as_leader(&self) -> Option<&Leader> {
        match &self.current {
            Current::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    pub(super) fn as_leader_mut(&mut self) -> Option<&mut Leader> {
        match &mut self.current {
            Current::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// The leader's state, for code that runs only on a leader.
    #[track_caller]
    pub(super) fn leading(&self) -> &Leader {
        self.as_leader().expect("the node leads")
    }

    #[track_caller]
    pub(super) fn leading_mut(&mut self) -> &mut Leader {
        self.as_leader_mut().expect("the node leads")
    }
}

impl Current {
    fn following(may_campaign: bool) -> Self {
        if may_campaign {
            Self::Follower
        } else {
            Self::Learner
        }
    }
}

/// Status.
impl Core {
    pub(crate) fn term(&self) -> u64 {
        self.role.term
    }

    pub(super) fn vote(&self) -> Option<NodeId> {
        self.role.vote
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.role.leader
    }

    pub(super) fn leaderless_terms(&self) -> u32 {
        self.role.leaderless_terms
    }

    pub(crate) fn role(&self) -> Role {
        match self.role.current {
            Current::Follower => Role::Follower,
            Current::PreCandidate(_) => Role::PreCandidate,
            Current::Candidate(_) => Role::Candidate,
            Current::Leader(_) => Role::Leader,
            Current::Learner => Role::Learner,
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.role.as_leader().is_some()
    }

    /// Whether the node is a follower or a learner.
    pub(super) fn follows(&self) -> bool {
        matches!(self.role.current, Current::Follower | Current::Learner)
    }

    pub(super) fn check_role(&self) {
        let (own, role) = (Some(self.id()), &self.role);
        let is_consistent = match role.current {
            Current::Follower | Current::Learner => role.leader != own,
            Current::PreCandidate(_) => role.leader.is_none(),
            Current::Candidate(_) => role.leader.is_none() && role.vote == own,
            Current::Leader(_) => role.leader == own && role.vote == own,
        };
        let last_term = self.log.last_term();
        debug_assert!(
            is_consistent && last_term <= role.term,
            "{role:?}, log of term {last_term}"
        );
    }
}

/// Changes.
impl Core {
    /// Follows `leader` in `term`, which must not be below the node's own term.
    pub(super) fn become_follower(&mut self, term: u64, leader: Option<NodeId>) {
        let (old_role, old_term, old_leader) = (self.role(), self.term(), self.leader());
        assert!(old_term <= term, "from term {old_term} back to {term}");
        if term > old_term {
            self.save_vote(term, None);
        }
        let following = Current::following(self.may_campaign());
        let ended = std::mem::replace(&mut self.role.current, following);
        self.role.leader = leader;
        if old_role == Role::Leader || leader.is_some() {
            self.role.leaderless_terms = 0;
        }
        if old_term < term || matches!(old_role, Role::Candidate | Role::Leader) {
            self.record(Step::BecomeFollower);
        }
        if let Current::Leader(ended) = ended {
            self.step_down(*ended);
            self.reset_election_timer();
        } else if self.is_quiescent() && leader.is_none() {
            self.reset_election_timer();
        }
        if old_leader.is_some() && old_leader != leader {
            self.fail_forwarded_reads();
        }
        if (old_role, old_term, old_leader) != (self.role(), term, leader) {
            self.announce_role();
        }
    }

    /// Adopts the later term of a candidate, with one write for the term and the vote.
    pub(super) fn become_voter(&mut self, term: u64, vote: Option<NodeId>) {
        assert!(!self.is_leader(), "a leader votes in term {term}");
        self.save_vote(term, vote);
        self.role.current = Current::following(self.may_campaign());
        self.role.leader = None;
        self.record(Step::BecomeFollower);
        self.fail_forwarded_reads();
        self.announce_role();
    }

    /// Turns a follower that may no longer campaign into a learner, and the other way round.
    pub(super) fn update_follower_role(&mut self) {
        if self.follows() && self.may_campaign() != (self.role() == Role::Follower) {
            self.role.current = Current::following(self.may_campaign());
            self.announce_role();
        }
    }

    pub(super) fn become_pre_candidate(&mut self) {
        self.role.current = Current::PreCandidate(Votes::new(None));
        self.role.leader = None;
        self.announce_role();
    }

    /// Adopts a new term, after a won pre-vote or for a transfer ([`Votes::new`]). The election
    /// starts when the node's vote for itself is durable.
    pub(super) fn become_candidate(&mut self, transfer: Option<u64>) {
        self.role.current = Current::Candidate(Votes::new(transfer));
        self.role.leader = None;
        self.save_vote(self.term() + 1, Some(self.id()));
        self.record(Step::BecomeCandidate);
        self.record(Step::SaveOwnVote);
        self.announce_role();
        let write = self.writes.vote();
        self.writes.defer(write, self.term(), Action::StartElection);
    }

    /// Leads the current term. [`Core::begin_leading`] takes the leader's first steps.
    pub(super) fn become_leader(&mut self, leader: Leader) {
        self.role.current = Current::Leader(Box::new(leader));
        self.role.leader = Some(self.id());
        self.record(Step::BecomeLeader);
        self.announce_role();
    }

    /// Adopts a term and a vote in that term. Within a term the vote is never changed or cleared.
    pub(super) fn save_vote(&mut self, term: u64, vote: Option<NodeId>) {
        let role = &mut self.role;
        assert!(
            term > role.term || role.vote.is_none() || role.vote == vote,
            "a second vote in term {term}: for {vote:?} after {:?}",
            role.vote
        );
        if term > role.term {
            role.leaderless_terms = role.leaderless_terms.saturating_add(1);
        }
        role.term = term;
        role.vote = vote;
        let write = self.writes.issue_vote(self.now_us);
        self.outputs
            .push_back(Output::SaveVote { write, term, vote });
    }

    /// Votes for this node in `term`, in place of a vote that was lost (`loss_recovery.rs`).
    pub(super) fn replace_lost_vote(&mut self, term: u64) {
        self.role.vote = None; // A vote that is left on disk may not be the last one.
        self.save_vote(term, Some(self.id()));
        self.announce_role();
    }

    fn announce_role(&mut self) {
        self.outputs.push_back(Output::Role {
            role: self.role(),
            term: self.term(),
            leader: self.leader(),
        });
    }
}
