//! The hand-over: a leader transfers its leadership to a voter of a higher rank (`rank.rs`). Not in
//! the paper.
//!
//! | the leader | the voter has been better for | and the leader has led for |
//! |---|---|---|
//! | is a caretaker, has changed the priorities, or its program is stalled | one election timeout | |
//! | has a stalled state machine, or a slow host | one election timeout | its *trial* |
//! | has a lower priority | ten election timeouts | `fail_back_us`, after a transfer |
//!
//! Leading may itself make a node slow, as a long `leader_start` does, and then every successor is
//! slow too. So a leader has a trial of ten election timeouts. The trial doubles with each
//! leadership that the node gives up for slowness, unless the last such one was long ago.
//!
//! A preferred voter may fail whenever it leads. So a node pauses for `fail_back_us` after each
//! hand-over for a priority, and ever longer while the next one is due right after the pause.
//!
//! A leader whose disk is stalled waits for nothing, and steps down if it cannot transfer.
//!
//! `tests/rank.rs`, `tests/fitness.rs`

use crate::raft::rank::{Condition, Rank};
use crate::raft::{Core, Id, Membership};
use crate::unfit::Unfit;

/// The long wait of the table, the first trial and the pause after a failure, in election
/// timeouts.
const PATIENCE_TIMEOUTS: u64 = 10;
/// The longest trial takes five minutes by default: a state machine may hang for good in it.
const MAX_TRIAL_DOUBLINGS: u8 = 5;
/// The longest pause between two hand-overs for a priority takes 9 hours by default.
const MAX_PAUSE_DOUBLINGS: u8 = 10;

/// The state of hand-overs that outlasts a leadership.
#[derive(Debug, Default)]
pub(super) struct HandOvers {
    trial_doublings: u8,
    /// A leadership that begins after this time has the shortest trial again.
    trial_reset_us: u64,
    pause_doublings: u8,
    /// No hand-over to a higher priority before this time.
    fail_back_us: u64,
    /// The stall that has caused a hand-over, until the caller has taken it.
    stall: Option<Unfit>,
}

/// A leader's state.
#[derive(Debug, Default)]
pub(super) struct Tenure {
    trial_end_us: u64,
    /// A voter that should lead, and since when.
    better: Option<(Id, u64)>,
    has_new_priorities: bool,
    has_tried_priority: bool,
    /// No further transfer for slowness before this time: each attempt pauses the proposals.
    retry_us: u64,
}

impl Core {
    /// A leadership begins. If it begins by a transfer, that transfer has had a reason.
    pub(super) fn begin_tenure(&mut self, is_transfer: bool) -> Tenure {
        let own = &mut self.hand_overs;
        if is_transfer {
            own.fail_back_us = own.fail_back_us.max(self.now_us + self.config.fail_back_us);
        }
        if self.now_us >= own.trial_reset_us {
            own.trial_doublings = 0;
        }
        Tenure {
            trial_end_us: self.now_us + self.trial_us(),
            ..Tenure::default()
        }
    }

    fn patience_us(&self) -> u64 {
        PATIENCE_TIMEOUTS * self.config.election_timeout_us
    }

    fn trial_us(&self) -> u64 {
        self.patience_us() << self.hand_overs.trial_doublings
    }

    /// As a leader: the voters that should lead instead.
    fn better_voters(&self) -> impl Iterator<Item = Id> {
        let (own, members) = (self.rank(self.id()), self.memberships.current());
        let peers = self.peers.iter().map(|peer| peer.id);
        let rivals = peers.filter(move |id| Rank::at_best(members.priority(*id)) > own);
        rivals.filter(move |&id| {
            let is_able = match own.condition {
                Condition::Stalled => self.would_relieve(id),
                _ => self.is_fit_to_lead(id),
            };
            is_able && members.is_voter(id)
        })
    }

    /// Whether this node leads, and a voter should lead instead. Such a leader must be awake.
    pub(crate) fn has_better_voter(&self) -> bool {
        self.is_leader() && self.better_voters().next().is_some()
    }

    /// This leader is about to append a membership. An operator who changes the priority of a
    /// voter overrides the reasons for waiting.
    pub(super) fn note_priorities(&mut self, next: &Membership) {
        let current = self.memberships.current();
        let differs =
            |id: &Id| current.is_voter(*id) && current.priority(*id) != next.priority(*id);
        if next.voters.iter().any(differs) {
            self.role.leading_mut().tenure.has_new_priorities = true;
            self.hand_overs.fail_back_us = 0;
        }
    }

    /// As a leader: follows the table above. Called with every heartbeat.
    pub(super) fn hand_over_if_outranked(&mut self) {
        let (index, members) = self.membership();
        if self.is_transferring() || self.commit() < index || members.is_joint() {
            return;
        }
        let (own, now_us, patience_us) = (self.rank(self.id()), self.now_us, self.patience_us());
        let voters: Vec<Id> = self.better_voters().collect();
        let tenure = &mut self.role.leading_mut().tenure;
        let kept = tenure.better.filter(|(id, _)| voters.contains(id));
        tenure.better = kept.or(voters.first().map(|id| (*id, now_us)));
        let Some((_, since_us)) = tenure.better else {
            tenure.has_new_priorities = false;
            return;
        };
        let is_urgent = tenure.has_new_priorities
            || !own.is_eligible && !tenure.has_tried_priority
            || self.fitness.is_program_stalled();
        let steady_us = since_us + self.config.election_timeout_us;
        let due_us = if is_urgent {
            steady_us
        } else if own.is_fit() {
            self.hand_overs.fail_back_us.max(since_us + patience_us)
        } else {
            steady_us.max(tenure.trial_end_us)
        };
        let is_first_attempt = tenure.retry_us == 0;
        // A transfer needs commits, and this node's vote.
        if now_us < due_us
            || self.awaited_voter(self.memberships.current()).is_some()
            || self.is_stall(self.own_delays().disk_us, 0)
        {
            return;
        }
        if own.is_fit() {
            self.fail_back(voters, is_urgent);
        } else if self.try_hand_over(voters) {
            let is_stalled = own.condition == Condition::Stalled;
            self.hand_overs.stall = is_stalled.then_some(Unfit::StateMachine);
            if is_first_attempt && !is_urgent {
                let doublings = &mut self.hand_overs.trial_doublings;
                *doublings = MAX_TRIAL_DOUBLINGS.min(*doublings + 1);
                // The other voters have their trials first, and then `fail_back_us` passes.
                self.hand_overs.trial_reset_us = now_us + PATIENCE_TIMEOUTS * self.trial_us();
            }
        }
    }

    /// Begins a transfer to a higher priority.
    fn fail_back(&mut self, voters: Vec<Id>, is_urgent: bool) {
        if !self.transfer_among(voters) {
            return;
        }
        let tenure = &mut self.role.leading_mut().tenure;
        tenure.better = None;
        tenure.has_new_priorities = false;
        tenure.has_tried_priority = true;
        let (own, pause_us) = (&mut self.hand_overs, self.config.fail_back_us);
        own.pause_doublings = if !is_urgent && self.now_us < own.fail_back_us + pause_us {
            MAX_PAUSE_DOUBLINGS.min(own.pause_doublings + 1)
        } else {
            0
        };
        // The first repetition may follow the transfer of an operator, and does not count.
        own.fail_back_us = self.now_us + (pause_us << own.pause_doublings.saturating_sub(1));
    }

    /// As a leader: ends the leadership if its disk is stalled. A stalled disk saves no vote, so
    /// the other voters must be able to elect a leader alone.
    pub(super) fn hand_over_if_disk_stalled(&mut self) {
        if !self.is_stall(self.writes.stalled_us(self.now_us), 0) || self.is_transferring() {
            return;
        }
        let members = self.memberships.current();
        if members.quorum_index(|id| self.has_better_disk(id).into()) == 0 {
            return;
        }
        let voters = self.active_voters().filter(|id| self.has_better_disk(*id));
        let voters = voters.collect();
        // Entries that the disk does not even take are not sent, and a transfer would wait for
        // these entries.
        let is_replicating = self.commit() > self.own_matched();
        if !(is_replicating && self.try_hand_over(voters)) {
            self.become_follower(self.term(), None);
        }
        self.hand_overs.stall = Some(Unfit::Disk);
    }

    /// Begins a transfer for slowness, unless the last one has failed just now.
    fn try_hand_over(&mut self, voters: Vec<Id>) -> bool {
        let is_due = self.now_us >= self.role.leading().tenure.retry_us;
        let has_begun = is_due && self.transfer_among(voters);
        if has_begun {
            let retry_us = self.now_us + self.transfer_time_us(None) + self.patience_us();
            self.role.leading_mut().tenure.retry_us = retry_us;
        }
        has_begun
    }

    /// The stall for which this node has begun to hand over since the last call.
    pub(crate) fn take_hand_over(&mut self) -> Option<Unfit> {
        self.hand_overs.stall.take()
    }
}
