//! Membership changes, by the leader (thesis §4.2.1, §4.3). One change at a time:
//!
//! 1. A new node becomes a learner: one entry, since no quorum changes.
//! 2. The learner catches up. [`Core::plan_change`] lets only a learner vote that has caught up.
//! 3. A change of voters begins with a joint membership, which needs a majority of the old voters
//!    and a majority of the new voters. So the change begins only when the new voters can commit.
//! 4. When the joint membership is committed, the current leader appends the final membership.
//!
//! The core names the membership that is due ([`Core::due_membership`]), and the caller appends the
//! entry: only the caller knows the members' addresses.
//!
//! # Taking a change back
//!
//! If the new voters are silent, nothing can be committed. So a leader that hears no majority of
//! the new voters for an election timeout takes the change back, and appends the outgoing voters
//! again as the sole set (`testdata/change_taken_back.txt`). Then three memberships may be
//! effective on different nodes: the outgoing voters, the joint membership, the outgoing voters
//! again. A majority of the outgoing voters is needed in all three, so two leaders of one term
//! remain impossible.
//!
//! An operator can ask for the same before that time ([`Core::take_back_change`]).
//!
//! Only the leader that appended the joint membership may take the change back, while that
//! membership is uncommitted. With a joint membership of an earlier term, the leader cannot know
//! whether a predecessor had committed the joint membership and appended the final membership, with
//! which the new voters could elect a leader among themselves
//! (`testdata/change_of_an_earlier_term_stays.txt`).
//!
//! # A leader that removes itself
//!
//! The leader leads until the final membership is committed, without counting itself, and then
//! transfers its leadership (`testdata/leader_removed.txt`). Followers that learn of this commit do
//! not wait for their full election timeout either.

use crate::raft::quorum::contains_all;
use crate::raft::trace::Step;
use crate::raft::{Core, EntrySizes, Membership, Proposed, Role};
use crate::types::NodeId;

/// Why a change was not begun. Nothing has changed then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeRefused {
    NotLeader,
    /// Another change or a transfer is in progress, or the leader does not know yet what its
    /// predecessors have committed.
    InProgress,
    /// The effective membership is that of entry `index`, and the caller expected another
    /// membership.
    Unexpected {
        index: u64,
    },
    /// Nobody would vote.
    NoVoter,
    /// This node must be a learner, and have caught up, before it votes. Or the new voters cannot
    /// commit without the node, which lags.
    NotCaughtUp {
        id: NodeId,
    },
    /// No change of the voters is in progress that this leader has begun, or the change is
    /// committed.
    NothingToTakeBack,
}

impl Core {
    /// The membership to append now in order to reach `target`, which is not joint: `target` itself
    /// if the voters stay the same, otherwise the joint membership that leads there. `expected`:
    /// the index of the membership that the caller has changed.
    pub(crate) fn plan_change(
        &mut self,
        now_us: u64,
        target: &Membership,
        expected: u64,
    ) -> Result<Membership, ChangeRefused> {
        self.now_us = now_us;
        if !self.is_leader() {
            return Err(ChangeRefused::NotLeader);
        }
        self.wake(now_us);
        let (index, current) = self.membership();
        // Before an entry of its own term is committed, two leaders could commit two changes of the
        // same membership (Ongaro, raft-dev, July 2015).
        let is_changing = self.commit() < index || current.is_joint();
        if !self.has_committed_in_term() || is_changing || self.is_transferring() {
            return Err(ChangeRefused::InProgress);
        }
        if expected != index {
            return Err(ChangeRefused::Unexpected { index });
        }
        if target.voters.is_empty() {
            return Err(ChangeRefused::NoVoter);
        }
        let mut new_voters = target
            .voters
            .iter()
            .filter(|id| !current.voters.contains(id));
        if let Some(&id) = new_voters.find(|&&id| !self.has_caught_up(id)) {
            return Err(ChangeRefused::NotCaughtUp { id });
        }
        let mut next = target.clone();
        if !contains_all(&target.voters, &current.voters)
            || !contains_all(&current.voters, &target.voters)
        {
            match self.awaited_voter(target) {
                Some(id) if self.awaits_position_of(id) => return Err(ChangeRefused::InProgress),
                Some(id) => return Err(ChangeRefused::NotCaughtUp { id }),
                None => {}
            }
            next.outgoing.clone_from(&current.voters);
        }
        Ok(next)
    }

    /// The membership that this leader must append now, to finish a change or to take a change
    /// back.
    pub(crate) fn due_membership(&self) -> Option<Membership> {
        let (index, current) = self.membership();
        if !self.is_leader() || !current.is_joint() {
            return None;
        }
        if self.commit() >= index {
            return self.has_committed_in_term().then(|| current.after_joint());
        }
        let new_voters = Membership::of_voters(current.voters.clone());
        let before = self.before_change()?;
        (!self.hears_quorum_of(&new_voters)).then_some(before)
    }

    /// The membership to append now in order to take back a change, whether the new voters answer
    /// or not.
    pub(crate) fn take_back_change(&self) -> Result<Membership, ChangeRefused> {
        match self.role() {
            Role::Leader => self.before_change().ok_or(ChangeRefused::NothingToTakeBack),
            _ => Err(ChangeRefused::NotLeader),
        }
    }

    /// As a leader: the membership to return to from a joint membership of the leader's own term.
    pub(super) fn before_change(&self) -> Option<Membership> {
        let (index, current) = self.membership();
        let may_return = current.is_joint() && self.commit() < index && self.term_start() <= index;
        may_return.then(|| current.before_joint())
    }

    /// Appends an entry of `bytes` with the membership that [`plan_change`](Self::plan_change) or
    /// [`due_membership`](Self::due_membership) has just named.
    pub(crate) fn append_membership(
        &mut self,
        now_us: u64,
        membership: Membership,
        bytes: u64,
        sizes: &impl EntrySizes,
    ) -> Proposed {
        assert!(self.is_leader(), "only a leader changes the members");
        self.wake(now_us);
        self.record(Step::ChangeMembers(membership.clone()));
        let write = self.append_own(1, bytes);
        let index = self.log.last();
        self.note_priorities(&membership);
        self.memberships.push(index, membership);
        self.on_membership();
        self.replicate_to_all(sizes);
        Proposed {
            write,
            first: index,
            last: index,
        }
    }

    /// Whether this node does not vote any more, by a committed membership.
    pub(super) fn is_removed(&self) -> bool {
        let (index, current) = self.membership();
        self.commit() >= index && !current.is_voter(self.id())
    }

    /// As a leader that does not vote any more: lets another node lead, once all members can know
    /// of the removal.
    pub(super) fn step_down_if_removed(&mut self) {
        let is_due = self.is_removed() && self.has_committed_in_term() && !self.is_transferring();
        if self.is_leader() && is_due && self.transfer(self.now_us, None).is_err() {
            self.become_follower(self.term(), None);
        }
    }
}
