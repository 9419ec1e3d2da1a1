//! Recovery from a lost majority: by order of its operator, a node continues alone after most
//! voters were permanently lost. Not in the paper.
//!
//! Without a majority nothing can be committed, not even a change of the members. So the node
//! appends a membership of its own, in a new term, and elects itself by that membership. The
//! election commits the node's whole log, acknowledged or not, and entries that only other members
//! had are lost.
//!
//! Nothing here protects against the other members, which can still elect a leader among
//! themselves, with a log that contradicts this node's log. So the caller makes sure that the node
//! hears no earlier member again, before calling [`Core::begin_reset`]: the group has a new number
//! (`src/flow/network/presence.rs`), and messages that had arrived before are dropped
//! (`src/flow/consensus/reset_members.rs`).
//!
//! `testdata/members_reset.txt`

use crate::raft::trace::Step;
use crate::raft::{Core, Membership, Proposed};
use crate::types::NodeId;

/// Why a node does not go on alone. Nothing has changed then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResetRefused {
    /// The node leads, or has heard from this leader within an election timeout.
    HasLeader { leader: NodeId },
    /// The node is no member, or was removed.
    NotMember,
    /// The node may lack entries that it had acknowledged, or that its state machine has applied.
    DataLoss,
}

impl Core {
    /// Whether this node may go on alone.
    pub(crate) fn check_reset(&mut self, now_us: u64) -> Result<(), ResetRefused> {
        self.now_us = now_us;
        let is_led = self.is_leader() || self.has_live_leader();
        if let Some(leader) = self.leader().filter(|_| is_led) {
            return Err(ResetRefused::HasLeader { leader });
        }
        if self.was_told_of_removal() || !self.memberships.current().has(self.id()) {
            return Err(ResetRefused::NotMember);
        }
        if self.is_excluded() || self.is_in_loss_recovery() || self.lacks_committed() {
            Err(ResetRefused::DataLoss)
        } else {
            Ok(())
        }
    }

    /// Adopts the term of the entry that [`reset_members`](Self::reset_members) appends next.
    pub(crate) fn begin_reset(&mut self, now_us: u64) {
        self.now_us = now_us;
        self.become_follower(self.term() + 1, None);
    }

    /// Appends an entry that makes this node the only member. The node campaigns at once.
    pub(crate) fn reset_members(&mut self, now_us: u64) -> Proposed {
        assert!(!self.is_leader(), "a leader changes the members");
        self.now_us = now_us;
        let alone = Membership::of_voters(vec![self.id()]);
        self.record(Step::ChangeMembers(alone.clone()));
        let write = self.writes.issue(now_us);
        self.log.append(self.term(), 1);
        let index = self.log.last();
        self.memberships.push(index, alone);
        self.on_membership();
        self.set_election_timer(now_us, 0);
        Proposed {
            write,
            first: index,
            last: index,
        }
    }
}
