//! The transfer policy: when a leader transfers its leadership by itself, to a voter of a higher
//! rank (`rank.rs`). `leader_transfer.rs` carries the transfer out. Not in the paper.
//!
//! | the leader | the voter has been better for | and the leader has led for |
//! |---|---|---|
//! | is a caretaker, has changed the priorities, or its program is stalled | one election timeout | |
//! | has a stalled state machine, or a slow host | one election timeout | its *trial* of ten |
//! | has a lower priority | ten election timeouts | `fail_back_us`, after a transfer |
//!
//! A leadership may itself make a host slow, as a long `leader_start` does for all groups on its
//! thread. So after a transfer for slowness, a node's next one needs a voter that has been better
//! for twice the trial, and so on. A cause that ends is thus outlasted after a few moves.
//!
//! A preferred voter may fail whenever it leads. So a node pauses for `fail_back_us` after each
//! transfer for a priority, and ever longer while the next one is due right after the pause.
//!
//! A leader whose disk is stalled waits for nothing, and steps down if it cannot transfer.
//!
//! `tests/rank.rs`, `tests/health.rs`

use crate::raft::election::MAX_DOUBLINGS;
use crate::raft::rank::{Condition, Rank};
use crate::raft::{Core, Membership};
use crate::types::NodeId;
use crate::unhealthy::Unfit;

/// The state of the policy that outlasts a leadership.
#[derive(Debug, Default)]
pub(super) struct TransferPolicy {
    /// The recent transfers for slowness, which count until `slow_until_us`.
    slow_count: u8,
    slow_until_us: u64,
    pause_doublings: u8,
    /// No transfer to a higher priority before this time.
    pause_end_us: u64,
    /// The stall that has caused a transfer, until the caller has taken it.
    stall: Option<Unfit>,
}

/// A leader's state.
#[derive(Debug, Default)]
pub(super) struct Tenure {
    begin_us: u64,
    /// The leadership has begun by a transfer, and that transfer has had a reason.
    is_transfer: bool,
    /// Since when some voter should lead instead.
    outranked_us: Option<u64>,
    has_new_priorities: bool,
    /// No further transfer before this time, since each pauses the proposals; 0 before the first.
    retry_us: u64,
}

impl Tenure {
    pub(super) fn new(begin_us: u64, is_transfer: bool) -> Self {
        Self {
            begin_us,
            is_transfer,
            ..Self::default()
        }
    }
}

impl Core {
    /// As a leader: the voters that should lead instead.
    fn better_voters(&self) -> impl Iterator<Item = NodeId> {
        let (own, members) = (self.rank(self.id()), self.memberships.current());
        let peers = self.peers.iter().map(|peer| peer.id);
        let rivals = peers.filter(move |id| Rank::at_best(members.priority(*id)) > own);
        rivals.filter(move |&id| {
            let is_able = match own.condition {
                Condition::Stalled => self.would_relieve(id),
                _ => self.is_healthy_successor(id),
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
            |id: &NodeId| current.is_voter(*id) && current.priority(*id) != next.priority(*id);
        if next.voters.iter().any(differs) {
            let tenure = &mut self.role.leading_mut().tenure;
            (tenure.is_transfer, tenure.retry_us) = (false, 0);
            tenure.has_new_priorities = true;
            self.transfer_policy.pause_end_us = 0;
        }
    }

    /// As a leader: follows the table above. Called with every heartbeat.
    pub(super) fn transfer_if_outranked(&mut self) {
        let (index, members) = self.membership();
        if self.is_transferring() || self.commit() < index || members.is_joint() {
            return;
        }
        let (own, now_us, trial_us) = (self.rank(self.id()), self.now_us, self.health_limit_us());
        let voters: Vec<NodeId> = self.better_voters().collect();
        let (tenure, past) = (
            &mut self.role.leading_mut().tenure,
            &mut self.transfer_policy,
        );
        tenure.outranked_us = voters.first().and(tenure.outranked_us.or(Some(now_us)));
        let Some(since_us) = tenure.outranked_us else {
            tenure.has_new_priorities = false;
            return;
        };
        past.slow_count *= u8::from(since_us < past.slow_until_us);
        let is_first_attempt = tenure.retry_us == 0;
        let is_urgent = tenure.has_new_priorities
            || !own.is_eligible && is_first_attempt
            || self.health.is_program_stalled();
        let (pause_us, steady_us) = (self.config.fail_back_us, self.config.election_timeout_us);
        let due_us = if own.is_healthy() && !is_urgent {
            let held_us = tenure.begin_us + pause_us * u64::from(tenure.is_transfer);
            past.pause_end_us.max(held_us).max(since_us + trial_us)
        } else if is_urgent || !is_first_attempt {
            since_us + steady_us
        } else if past.slow_count == 0 {
            (since_us + steady_us).max(tenure.begin_us + trial_us)
        } else {
            since_us + (trial_us << past.slow_count)
        };
        // A transfer needs commits, and this node's vote.
        if now_us < due_us
            || self.awaited_voter(self.memberships.current()).is_some()
            || self.is_stall(self.own_delays().disk_us, 0)
            || !self.try_transfer(voters)
        {
            return;
        }
        let (tenure, past) = (
            &mut self.role.leading_mut().tenure,
            &mut self.transfer_policy,
        );
        (tenure.outranked_us, tenure.has_new_priorities) = (None, false);
        past.stall = (own.condition == Condition::Stalled).then_some(Unfit::StateMachine);
        if own.is_healthy() {
            tenure.retry_us *= u64::from(!own.is_eligible); // The pause is enough.
            // The first repetition may follow the transfer of an operator, and does not count.
            let is_repeated = !is_urgent && now_us < past.pause_end_us + pause_us;
            let doublings = past.pause_doublings * u8::from(is_repeated);
            past.pause_end_us = now_us + (pause_us << doublings);
            past.pause_doublings = (doublings + u8::from(is_repeated)).min(MAX_DOUBLINGS);
        } else if is_first_attempt && !is_urgent {
            past.slow_count = MAX_DOUBLINGS.min(past.slow_count + 1);
            // The other voters have their turns first, and then `fail_back_us` passes.
            past.slow_until_us = now_us + 10 * (trial_us << past.slow_count);
        }
    }

    /// As a leader: ends the leadership if its disk is stalled. A stalled disk saves no vote, so
    /// the other voters must be able to elect a leader alone.
    pub(super) fn transfer_if_disk_stalled(&mut self) {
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
        if !(is_replicating && self.try_transfer(voters)) {
            self.become_follower(self.term(), None);
        }
        self.transfer_policy.stall = Some(Unfit::Disk);
    }

    /// Begins a transfer, unless the last one has failed just now.
    fn try_transfer(&mut self, voters: Vec<NodeId>) -> bool {
        if self.now_us < self.role.leading().tenure.retry_us || !self.transfer_among(voters) {
            return false;
        }
        let retry_us = self.now_us + self.transfer_time_us(None) + self.health_limit_us();
        self.role.leading_mut().tenure.retry_us = retry_us;
        true
    }

    /// The stall for which this node has begun a transfer since the last call.
    pub(crate) fn take_transfer_cause(&mut self) -> Option<Unfit> {
        self.transfer_policy.stall.take()
    }
}
