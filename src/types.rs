//! Index, term, node id, and the members of a group. `ringraft-session` defines the node id.

pub(crate) use ringraft_session::NodeId;

/// A position in the log. The first entry has index 1.
pub type Index = u64;

/// A Raft term: a period with at most one leader.
pub type Term = u64;

/// A hash of a state, by which the nodes of a group compare theirs
/// ([`StateMachine::digest`](crate::StateMachine::digest)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateDigest {
    /// Raise it with everything that gives the same state another value. Nodes compare only digests
    /// of the same version.
    pub version: u32,
    /// The hash.
    pub value: u64,
}

/// The outcome of [`Node::transfer_leadership`](crate::Node::transfer_leadership).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewLeader {
    /// The node that leads. Rarely another one than was asked for: any node may win an election.
    pub id: NodeId,
    /// The new leader's term.
    pub term: Term,
}

/// A member of a group, and the address at which its peers reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The member's id, which no other member has.
    pub id: NodeId,
    /// `host:port` of its raft listener.
    pub addr: String,
    /// Whether it votes. A learner receives the log and answers reads; it neither votes nor counts
    /// for a majority.
    pub votes: bool,
    /// Whether it should lead rather than others; see [`with_priority`](Member::with_priority).
    pub priority: Option<u16>,
}

/// The order of priorities: a voter without one comes after 0, and before 1.
pub(crate) fn rank(priority: Option<u16>) -> u32 {
    priority.map_or(1, |priority| 2 * u32::from(priority))
}

impl Member {
    /// A member that votes, reached at `addr` (`host:port`).
    pub fn voter(id: NodeId, addr: impl Into<String>) -> Self {
        Self {
            id,
            addr: addr.into(),
            votes: true,
            priority: None,
        }
    }

    /// Returns this member with a priority, to set a preferred leader: of the voters that are up
    /// and have the log, the one with the highest leads. The leadership goes to it after ten
    /// election timeouts, but not within [`Builder::fail_back`](crate::Builder::fail_back) after
    /// another transfer.
    ///
    /// The order is 0, none, 1, 2 and so on, so it is enough to give one voter a priority.
    ///
    /// A voter with priority 0 leads only while no other can. Any other priority delays an election
    /// by two election timeouts at most. To change priorities later, change the members
    /// ([`Node::change_members`](crate::Node::change_members)): that acts at once.
    #[must_use = "it returns another member, and does not change this one"]
    #[doc(alias = "preferred_leader")]
    pub fn with_priority(self, priority: u16) -> Self {
        Self {
            priority: Some(priority),
            ..self
        }
    }

    /// A learner, or non-voting member, reached at `addr` (`host:port`).
    #[doc(alias("non_voter", "observer"))]
    pub fn learner(id: NodeId, addr: impl Into<String>) -> Self {
        Self {
            votes: false,
            ..Self::voter(id, addr)
        }
    }
}

/// The members of a group as one node knows them, from [`Node::members`](crate::Node::members).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias("membership", "configuration"))]
pub struct Members {
    /// The index of their membership entry in the log; 0 for the initial members.
    pub index: Index,
    /// The members, sorted by id. While a change is in progress, those that it adds and those that
    /// it removes. Empty on a node that joins, until a leader has added it.
    pub list: Vec<Member>,
    /// A change of the voters is in progress.
    pub changing: bool,
}
