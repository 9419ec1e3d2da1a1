//! The controller's part for member lists. It tracks whether this node's list is pending
//! (`desired.rs`), and turns the next step of reconciliation (`reconcile.rs`) into an action.

use std::sync::Arc;

use storage::{Author, Member, Membership};

use crate::life_cycle::controller::{Action, Facts, LifeCycle};
use crate::life_cycle::desired::DesiredMembers;
use crate::life_cycle::dialed::Dialed;
use crate::life_cycle::reconcile::{FOLLOWS_LIST, Group, Step};
use crate::types::NodeId;
use crate::wire::member_status::MemberStatus;

/// Election timeouts between two attempts to transfer the leadership to a listed voter. The
/// attempts are rare because commands wait during each transfer.
const TRANSFER_TIMEOUTS: u64 = 10;

impl LifeCycle {
    /// Gives the running node another list. Returns false if the node was started without a list to
    /// follow.
    pub(crate) fn replace_list(&mut self, list: &Arc<Membership>) -> bool {
        if let Some(requester) = &mut self.requester
            && let Some(desired) = &mut requester.desired
        {
            desired.replace(list.clone());
            requester.member_status.list = Some(list.clone());
            self.is_review_due = true;
            return true;
        }
        false
    }

    /// The last part of each review: saves the list's state, shows problems, schedules the next
    /// review, and returns the action for the next step. `is_blocked`: another membership entry has
    /// to be committed first, so there is no action.
    pub(super) fn review_list(
        &mut self,
        now_us: u64,
        facts: &Facts<'_>,
        is_blocked: bool,
    ) -> Option<Action> {
        self.is_review_due = false;
        self.save_list(facts);
        self.update_flags(facts);

        let own = self.own.id;
        let statuses = self.statuses(facts);
        let group = Group {
            members: &facts.members,
            history: facts.published.history(),
            statuses: &statuses,
            is_up: &|id| id == own || facts.met.is_up(id),
            has_caught_up: &|id| id == own || (facts.has_caught_up)(id),
            has_waited: &|it| it.since_us.saturating_add(facts.timeouts.succession_us) <= now_us,
        };
        let step = if is_blocked {
            Step::CatchUp
        } else {
            group.next_step()
        };
        self.deadline_us = self.review_problems(now_us, facts, &group, &step);
        if self.awaits_leader(facts) {
            self.deadline_us = now_us + facts.timeouts.heartbeat_us;
        }

        // Only a leader acts, and only if a node can request a change or a returning voter waits.
        let mut members = facts.members.members().iter();
        let is_asked = !statuses.is_empty() || members.any(Member::is_returning_voter);
        let acts = facts.leads && is_asked && !facts.is_stopping;
        self.awaits_successor = acts && group.has_successor();
        if !acts {
            return None;
        }
        let action = match step {
            Step::None => return None,
            Step::CatchUp => None,
            Step::Change(members, reason) => Some(Action::ChangeMembers {
                members,
                author: author_of(&facts.members, reason),
                reason,
            }),
            Step::Absent(listed) => {
                let to = group.next_leader(own, &listed)?;
                (self.transfer_us <= now_us).then_some(Action::TransferLeadership { to })
            }
        };
        // No event reports that a node has caught up, or that the core would take the action. So
        // the leader polls once per heartbeat interval.
        self.deadline_us = now_us + facts.timeouts.heartbeat_us;
        action
    }

    pub(super) fn delay_next_transfer(&mut self, now_us: u64, facts: &Facts<'_>) {
        self.transfer_us = now_us + TRANSFER_TIMEOUTS * facts.timeouts.election_us;
    }

    /// Whether this node has to poll for progress of its leader: `has_history` waits for the
    /// leader's first entry, or the list waits for the end of a membership change.
    fn awaits_leader(&self, facts: &Facts<'_>) -> bool {
        let awaits_change = self.requester.is_some() && facts.is_change_in_progress();
        facts.leader.is_some() && (!self.flags.has_history || awaits_change)
    }

    pub(super) fn desired_mut(&mut self) -> Option<&mut DesiredMembers> {
        self.requester.as_mut()?.desired.as_mut()
    }

    /// This node's list, if the list is pending.
    pub(super) fn pending_list(&self) -> Option<&Membership> {
        let desired = self.requester.as_ref()?.desired.as_ref()?;
        desired.is_pending().then(|| &**desired.list())
    }

    /// Ends the request of a list that the committed members match, and saves the list's state if
    /// that state has changed.
    fn save_list(&mut self, facts: &Facts<'_>) {
        if let Some(requester) = &mut self.requester
            && let Some(desired) = &mut requester.desired
        {
            if !facts.is_change_in_progress() {
                desired.end_if_committed(&facts.members);
            }
            if let Some(unsaved) = desired.take_unsaved() {
                requester.files.save_list(unsaved);
            }
        }
    }

    /// Returns the member statuses of the peers. This node's status is included if this node can
    /// request changes.
    fn statuses(&self, facts: &Facts<'_>) -> Vec<(NodeId, Arc<MemberStatus>)> {
        let mut statuses = facts.published.statuses();
        if let Some(requester) = &self.requester {
            let desired = requester.desired.as_ref();
            let list = desired.map_or(&facts.members, DesiredMembers::list);
            let own = MemberStatus {
                is_pending: self.flags.is_pending,
                dialed_nodes: Dialed::new(facts.members.clone(), list).dialed_nodes(),
                ..requester.member_status.clone()
            };
            statuses.push((self.own.id, Arc::new(own)));
        }
        statuses
    }
}

/// The author that an automatic change records.
///
/// The replacement of a lost directory keeps an administrator as the author. For example, an
/// administrator removes D, and later C loses its disk. If C's replacement counted as a change by
/// the lists, the unedited lists that still have D would count again (`Group::support`).
fn author_of(before: &Membership, reason: &str) -> Author {
    match before.author() {
        Some(Author::Administrator) if reason != FOLLOWS_LIST => Author::Administrator,
        _ => Author::Lists,
    }
}
