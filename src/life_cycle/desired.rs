//! The desired members: decides whether this node's list is *pending*, which means that the list
//! requests a change of the members.
//!
//! The log decides who the members are, so only an edit of the list is a request. For example, A, B
//! and C run with the list A, B, C, and an administrator removes C by a command. When A and B
//! restart with their unchanged lists, they must not add C again.
//!
//! | event | the list is pending |
//! |---|---|
//! | a start with another list than at the last start, or `Node::set_list` with another list | yes |
//! | a start with the same list | as before |
//! | a start without a saved list: a new directory, or the first start after an upgrade | no |
//! | the committed members match the list | no |
//! | a new change of the members contradicts the list | no |
//! | the members are reset | yes, so that the listed nodes are added again; no if the reset was already committed when it reached this node |
//!
//! A change ends the request only on nodes that receive the change before its commit. A node that
//! finds the change already committed cannot tell whether the change or its list is newer, and
//! keeps the request. That is safe: a majority of the voters has received the change before the
//! commit, so the remaining voters are too few to undo the change (`reconcile.rs`).

use std::sync::Arc;

use storage::{Member, Membership, StartList};

/// The list of a node that runs with `follow_list`, and whether that list is pending.
#[derive(Clone, Debug)]
pub(crate) struct DesiredMembers {
    list: Arc<Membership>,
    /// The list requests a change of the members.
    is_pending: bool,
    /// The members with which the list was last compared. Invariant: they are not joint, because a
    /// joint change may be abandoned.
    members: Arc<Membership>,
    /// The directory's file `list` lacks the present state.
    is_unsaved: bool,
}

impl DesiredMembers {
    /// Compares the configured `list` with `last`, the state that the directory has saved.
    /// `members` are the latest members in the log that are not joint.
    pub(crate) fn at_start(
        list: Arc<Membership>,
        last: Option<StartList>,
        members: Arc<Membership>,
    ) -> Self {
        assert!(!members.joint, "the list is compared with {members:?}");
        let unchanged = last.as_ref().filter(|last| last.list == *list);
        let mut desired = Self {
            list,
            is_pending: unchanged.map_or(last.is_some(), |last| last.is_pending),
            members: unchanged.map_or(members.clone(), |last| Arc::new(last.members.clone())),
            is_unsaved: unchanged.is_none(),
        };
        // The node may have stopped after a change of the members, and before it saved the effect
        // of that change on the request.
        desired.follow(members, true);
        desired
    }

    /// Gives the running node another list. A list that differs becomes pending.
    pub(crate) fn replace(&mut self, list: Arc<Membership>) {
        if list != self.list {
            (self.list, self.is_pending, self.is_unsaved) = (list, true, true);
        }
    }

    /// Makes the next [`take_unsaved`](Self::take_unsaved) return the state.
    pub(crate) fn mark_unsaved(&mut self) {
        self.is_unsaved = true;
    }

    pub(crate) fn list(&self) -> &Arc<Membership> {
        &self.list
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending
    }

    /// Takes new effective members, and ends or renews the request. `is_new`: their entry was not
    /// yet committed when it reached this node.
    pub(crate) fn follow(&mut self, members: Arc<Membership>, is_new: bool) {
        if members.joint || members == self.members {
            return;
        }
        let before = std::mem::replace(&mut self.members, members);
        let is_later = self.members.index >= before.index;
        if is_later && self.members.forced {
            self.is_pending = is_new;
        } else if is_later && is_new && self.moves_away(&before) {
            self.is_pending = false;
        }
        self.is_unsaved = true;
    }

    /// Ends the request if the committed `members` match the list.
    pub(crate) fn end_if_committed(&mut self, members: &Membership) {
        assert!(!members.joint, "a change to {members:?} is in progress");
        if self.is_pending && is_as_listed(members, &self.list) {
            (self.is_pending, self.is_unsaved) = (false, true);
        }
    }

    /// Returns the state to save in the directory, if the state has changed since the last call.
    pub(crate) fn take_unsaved(&mut self) -> Option<StartList> {
        std::mem::take(&mut self.is_unsaved).then(|| {
            let mut saved = StartList::default();
            (saved.list, saved.members) = ((*self.list).clone(), (*self.members).clone());
            saved.is_pending = self.is_pending;
            saved
        })
    }

    /// Whether the last change contradicts the list: some node matched the list in `before`, and
    /// does not match it in the present members.
    ///
    /// For example, the members are A, B, C, and the list is A, B, C, D. Adding D as a learner does
    /// not contradict the list, because D did not match before either. Removing C does.
    fn moves_away(&self, before: &Membership) -> bool {
        let agrees = |members: &Membership, id| match (members.member(id), self.list.member(id)) {
            (Some(member), Some(line)) => fits(member, line),
            (member, line) => member.is_none() && line.is_none(),
        };
        let mut all = before.members().iter().chain(self.members.members());
        all.any(|one| agrees(before, one.id) && !agrees(&self.members, one.id))
    }
}

/// Whether the members are exactly the listed nodes, with the listed addresses and roles.
pub(crate) fn is_as_listed(members: &Membership, list: &Membership) -> bool {
    let mut pairs = members.members().iter().zip(list.members());
    !members.joint
        && members.members().len() == list.members().len()
        && pairs.all(|(member, line)| fits(member, line))
}

/// Whether a member matches a line of the list. A returning voter counts as a voter. A line without
/// a priority matches any priority, because an administrator may have set one.
fn fits(member: &Member, line: &Member) -> bool {
    member.id == line.id
        && member.address == line.address
        && (member.voter || member.is_returning_voter()) == line.voter
        && line
            .priority
            .is_none_or(|_| line.priority == member.priority)
}

#[cfg(test)]
pub(super) mod tests {
    use storage::{HistoryId, Incarnation};

    use super::*;
    use crate::types::NodeId;

    /// Parses a text such as `1 2@x 3?`: a voter, a voter at the address x, and a learner.
    pub(in crate::life_cycle) fn members(index: u64, text: &str) -> Arc<Membership> {
        let member = |one: &str| {
            let (id, learner) = (NodeId(one[..1].parse().unwrap()), one.ends_with('?'));
            let address = one.trim_end_matches('?').split_once('@');
            Member {
                voter: !learner,
                learner,
                ..Member::voter(id, address.map_or(format!("n{id}"), |at| at.1.into()))
            }
        };
        let members = text.split_whitespace().map(member).collect();
        Arc::new(Membership::new(HistoryId::NONE, index, members).unwrap())
    }

    /// A node that ran with the list `1 2 3`, and is started with `list`.
    fn restarted_with(list: &str) -> DesiredMembers {
        let three = members(0, "1 2 3");
        let saved = DesiredMembers::at_start(three.clone(), None, three.clone()).take_unsaved();
        DesiredMembers::at_start(members(0, list), saved, three)
    }

    #[test]
    fn only_a_list_that_differs_from_the_last_one_asks_for_a_change() {
        assert!(restarted_with("1 2 3 4").is_pending());
        assert!(restarted_with("1 2 3@x").is_pending());
        assert!(!restarted_with("1 2 3").is_pending());
        let first = DesiredMembers::at_start(members(0, "1 2 3 4"), None, members(0, "1 2 3"));
        assert!(!first.is_pending());
    }

    #[test]
    fn a_request_lasts_through_restarts_until_the_members_are_as_listed() {
        let mut desired = restarted_with("1 2 4");
        desired.follow(members(5, "1 2 3 4?"), true);
        desired.end_if_committed(&members(5, "1 2 3 4?"));
        let restart = |desired: &mut DesiredMembers, log| {
            DesiredMembers::at_start(desired.list.clone(), desired.take_unsaved(), log)
        };
        let mut desired = restart(&mut desired, members(5, "1 2 3 4?"));
        assert!(desired.is_pending() && desired.clone().take_unsaved().is_none());
        desired.follow(members(8, "1 2 4"), true);
        desired.end_if_committed(&members(8, "1 2 4"));
        assert!(!restart(&mut desired, members(9, "1 2")).is_pending());
    }

    #[test]
    fn a_later_change_by_an_administrator_ends_the_request() {
        for change in ["1 2", "1 2 3 5?", "1 2 3@x", "1 2 3?"] {
            let mut desired = restarted_with("1 2 3 4");
            let (saved, mut lagging) = (desired.take_unsaved(), desired.clone());
            desired.follow(members(5, change), true);
            assert!(!desired.is_pending(), "{change}");
            let crashed = DesiredMembers::at_start(desired.list.clone(), saved, members(5, change));
            assert!(!crashed.is_pending(), "{change}");
            lagging.follow(members(5, change), false);
            assert!(lagging.is_pending(), "{change} may be older than the list");
        }
    }

    #[test]
    fn a_reset_of_the_members_renews_the_request() {
        let mut desired = restarted_with("1 2 3");
        desired.follow(
            Arc::new(
                members(0, "1")
                    .reduced_to(NodeId(1), Incarnation(10), HistoryId(9), 5)
                    .unwrap(),
            ),
            true,
        );
        assert!(desired.is_pending());
    }
}
