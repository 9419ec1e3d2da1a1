//! The kinds of membership change that an operator can request, and the member lists that carry
//! each change out.
//!
//! A change is a goal, and each *step* towards it is one member list. A new node always joins as a
//! learner, and votes only from a later step on, so that a node without the log never counts
//! towards a majority. For example, adding voter D to A, B and C takes two steps: first A, B, C and
//! learner D, then four voters.

use std::fmt;

use crate::config::check::is_same_address;
use crate::config::group::problem_of_members;
use crate::types::{Member, NodeId};

/// A membership change, such as a server or a tool offers to its operators.
///
/// Some changes take several calls of [`Node::change_members`](crate::Node::change_members): a new
/// node votes only after it was a learner and has caught up. [`next_step`](MemberChange::next_step)
/// derives each call from the effective members. So to continue an interrupted change, for example
/// after the loss of the leader, request it again.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberChange {
    /// Adds a node, or changes a learner with this id and address into a voter.
    Add(Member),
    /// Removes a member.
    Remove(NodeId),
    /// Lets a new node take the place of an old member, which may be dead. If the old member votes,
    /// the new node may already be a learner, but not a voter.
    Replace {
        /// The member that leaves.
        old: NodeId,
        /// The new node. It votes if the old member did.
        new: Member,
    },
    /// Promotes a learner to a voter.
    Promote(NodeId),
    /// Turns a voter into a learner.
    Demote(NodeId),
    /// Changes the address at which the others reach a member.
    Move {
        /// The member.
        node: NodeId,
        /// The member's new address, `host:port`.
        addr: String,
    },
    /// Changes the priority of a member ([`Member::with_priority`]).
    Prioritize {
        /// The member.
        node: NodeId,
        /// The member's new priority.
        priority: Option<u16>,
    },
    /// Makes exactly these nodes the members. Members with a new address are moved first.
    Set(Vec<Member>),
}

/// Why a [`MemberChange`] does not fit the members.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberChangeError {
    /// The node is not a member.
    NotMember {
        /// The node.
        node: NodeId,
    },
    /// This change added the node, and another change has removed it since.
    RemovedMeanwhile {
        /// The node.
        node: NodeId,
    },
    /// The node was to be added as a learner, but is already a voter.
    Votes {
        /// The node.
        node: NodeId,
    },
    /// A member already has this id, with another address. Move that member, or give the new node
    /// another id.
    OtherAddress {
        /// The node.
        node: NodeId,
        /// The address of the member.
        addr: String,
    },
    /// A node was to take its own place.
    ReplacesItself {
        /// The node.
        node: NodeId,
    },
    /// One voter was to replace another voter, so the group would lose a voter.
    BothVote {
        /// The member that was to leave.
        old: NodeId,
        /// The member that was to take its place.
        new: NodeId,
    },
}

impl fmt::Display for MemberChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotMember { node } => write!(f, "node {node} is not a member"),
            Self::RemovedMeanwhile { node } => write!(f, "node {node} was removed meanwhile"),
            Self::Votes { node } => write!(f, "node {node} is a member that votes: demote it"),
            Self::OtherAddress { node, addr } => write!(
                f,
                "node {node} is a member already, with the address {addr}: move it, or give the new node another id"
            ),
            Self::ReplacesItself { node } => write!(
                f,
                "node {node} cannot replace itself: give the new node another id. If node {node} has a new disk, see \
                 docs/operating.md#a-lost-or-wrong-data-directory"
            ),
            Self::BothVote { old, new } => write!(
                f,
                "node {new} votes already, so the group would lose a voter: replace node {old} by another node, or \
                 remove it"
            ),
        }
    }
}

impl std::error::Error for MemberChangeError {}

impl MemberChange {
    /// The member that a removal or a replacement takes out of the group.
    #[doc(hidden)]
    pub fn leaving(&self) -> Option<NodeId> {
        match self {
            Self::Remove(old) | Self::Replace { old, .. } => Some(*old),
            _ => None,
        }
    }

    /// Returns the member list of the next step, given the effective `members`. `None`: the change
    /// is complete. `has_begun` says that an earlier step of this change was made.
    ///
    /// Do not call it while the voters are changing (joint consensus): `members` then also lists
    /// the leaving members as voters.
    ///
    /// # Errors
    /// [`MemberChangeError`]: the change does not fit the members.
    pub fn next_step(
        &self,
        members: &[Member],
        has_begun: bool,
    ) -> Result<Option<Vec<Member>>, MemberChangeError> {
        let mut next = members.to_vec();
        match self {
            Self::Add(node) => {
                let found = add(&mut next, node, has_begun)?;
                if found.votes && !node.votes {
                    return Err(MemberChangeError::Votes { node: node.id });
                }
                // A node that this step adds stays a learner. Only a later step promotes it.
                found.votes = node.votes && members.iter().any(|member| member.id == node.id);
            }
            Self::Replace { old, new } if *old == new.id => {
                return Err(MemberChangeError::ReplacesItself { node: *old });
            }
            Self::Replace { old, new } => {
                let is_new = !members.iter().any(|member| member.id == new.id);
                let replaced = members.iter().find(|member| member.id == *old);
                if is_new && replaced.is_none() {
                    return Err(MemberChangeError::NotMember { node: *old });
                }
                let found = add(&mut next, new, has_begun)?;
                // The old node is unknown, and the new node is a learner. If the new node voted,
                // this would be the repetition of a finished replacement. A learner proves no such
                // thing, so the old id may be mistyped.
                if replaced.is_none() && !found.votes && !has_begun {
                    return Err(MemberChangeError::NotMember { node: *old });
                }
                if let (false, Some(replaced)) = (is_new, replaced) {
                    // A single step promotes the new node and removes the old one, so an
                    // interrupted replacement never leaves both as voters. So if both vote, the new
                    // node was a voter before, and removing the old one would shrink the group.
                    if found.votes && replaced.votes {
                        let (old, new) = (*old, new.id);
                        return Err(MemberChangeError::BothVote { old, new });
                    }
                    found.votes |= replaced.votes;
                    found.priority = found.priority.or(replaced.priority);
                    next.retain(|member| member.id != *old);
                }
            }
            Self::Remove(id) => {
                // After an earlier step, a missing node is the result of this change.
                if !has_begun {
                    find(&mut next, *id)?;
                }
                next.retain(|member| member.id != *id);
            }
            Self::Promote(id) => find(&mut next, *id)?.votes = true,
            Self::Demote(id) => find(&mut next, *id)?.votes = false,
            Self::Move { node, addr } => find(&mut next, *node)?.addr.clone_from(addr),
            Self::Prioritize { node, priority } => find(&mut next, *node)?.priority = *priority,
            Self::Set(target) => next = towards(target, members),
        }
        Ok((next != members).then_some(next))
    }
}

fn find(members: &mut [Member], node: NodeId) -> Result<&mut Member, MemberChangeError> {
    let found = members.iter_mut().find(|member| member.id == node);
    found.ok_or(MemberChangeError::NotMember { node })
}

/// Finds the new node among the members, or adds it as a learner. If this change has begun and the
/// node is missing, another change has removed it, and it is not added again.
fn add<'a>(
    members: &'a mut Vec<Member>,
    new: &Member,
    has_begun: bool,
) -> Result<&'a mut Member, MemberChangeError> {
    let node = new.id;
    let at = match members.iter().position(|member| member.id == node) {
        Some(at) => at,
        None if has_begun => return Err(MemberChangeError::RemovedMeanwhile { node }),
        None => {
            members.push(as_learner(new));
            members.len() - 1
        }
    };
    let found = &mut members[at];
    if found.addr != new.addr {
        let addr = found.addr.clone();
        return Err(MemberChangeError::OtherAddress { node, addr });
    }
    Ok(found)
}

fn as_learner(member: &Member) -> Member {
    Member {
        votes: false,
        ..member.clone()
    }
}

/// First the members move, and the new nodes join as learners. Then the roles change, and the
/// others leave: that needs voters that have caught up, each at its address in the log.
fn towards(target: &[Member], members: &[Member]) -> Vec<Member> {
    let mut next = moved(target, members);
    let is_new = |node: &&Member| members.iter().all(|member| member.id != node.id);
    next.extend(target.iter().filter(is_new).map(as_learner));
    if next == members {
        next = target.to_vec();
    }
    next.sort_by_key(|member| member.id);
    next
}

/// The members with their present roles, each at its address in `target` if that is free.
fn moved(target: &[Member], members: &[Member]) -> Vec<Member> {
    let mut next = members.to_vec();
    if problem_of_members(target).is_some() {
        return next; // The leader will refuse the target.
    }
    for member in &mut next {
        let is_move = |line: &&Member| line.id == member.id && line.addr != member.addr;
        if let Some(line) = target.iter().find(is_move) {
            member.addr.clone_from(&line.addr);
            member.priority = line.priority;
        }
    }
    // A member that leaves keeps its address until the last step.
    let is_blocked = |next: &[Member], at: usize| {
        let holders = next
            .iter()
            .filter(|it| is_same_address(&it.addr, &next[at].addr));
        next[at] != members[at] && holders.count() > 1
    };
    while let Some(at) = (0..next.len()).find(|at| is_blocked(&next, *at)) {
        next[at] = members[at].clone();
    }
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(text: &str) -> Member {
        let id = |text: &str| NodeId(text.parse().expect("an id"));
        match text.strip_suffix('?') {
            Some(text) => Member::learner(id(text), format!("host-{text}:1")),
            None => Member::voter(id(text), format!("host-{text}:1")),
        }
    }

    fn members(text: &str) -> Vec<Member> {
        text.split(' ').map(member).collect()
    }

    /// The lists that a change leads to, such as `1 2 4?`, where `?` marks learners; the last one
    /// may be an error.
    fn steps(change: &MemberChange, from: &str) -> Vec<String> {
        let mut list = members(from);
        let mut steps = Vec::new();
        loop {
            list = match change.next_step(&list, !steps.is_empty()) {
                Ok(Some(next)) => next,
                Ok(None) => return steps,
                Err(error) => {
                    steps.push(error.to_string());
                    return steps;
                }
            };
            let show =
                |member: &Member| format!("{}{}", member.id, if member.votes { "" } else { "?" });
            steps.push(list.iter().map(show).collect::<Vec<_>>().join(" "));
            assert!(steps.len() < 5, "{steps:?}");
        }
    }

    fn replace(old: u32, new: &str) -> MemberChange {
        MemberChange::Replace {
            old: NodeId(old),
            new: member(new),
        }
    }

    #[test]
    fn a_new_node_votes_only_after_it_was_a_learner() {
        let add = |text| MemberChange::Add(member(text));
        assert_eq!(steps(&add("4"), "1 2 3"), ["1 2 3 4?", "1 2 3 4"]);
        assert_eq!(steps(&add("4?"), "1 2 3"), ["1 2 3 4?"]);
        assert_eq!(steps(&replace(2, "4"), "1 2 3"), ["1 2 3 4?", "1 3 4"]);
        assert_eq!(steps(&replace(2, "4"), "1 2? 3"), ["1 2? 3 4?", "1 3 4?"]);
        assert_eq!(steps(&replace(2, "3"), "1 2? 3"), ["1 3"]);
        let set = MemberChange::Set(members("3 4 5?"));
        assert_eq!(steps(&set, "1 2 3"), ["1 2 3 4? 5?", "3 4 5?"]);
    }

    #[test]
    fn a_learner_gets_its_corrected_address_before_its_vote() {
        let set = MemberChange::Set(vec![member("1"), Member::voter(NodeId(2), "elsewhere:1")]);
        assert_eq!(steps(&set, "1 2?"), ["1 2?", "1 2"]);
    }

    #[test]
    fn members_move_before_the_voters_change() {
        // `3@9` is node 3 at the address of a node 9.
        let line = |text: &str| match text.split_once('@') {
            Some((node, host)) => Member {
                addr: member(host).addr,
                ..member(node)
            },
            None => member(text),
        };
        let list = |text: &str| Vec::from_iter(text.split(' ').map(line));
        for (case, target, first) in [
            ("only the moved one stays", "3@9", "1 2 3@9"),
            ("the others are demoted", "1? 2? 3@9", "1 2 3@9"),
            ("a move alone is one step", "1 2 3@9", "1 2 3@9"),
            ("a new node has the old address", "3@9 4@3", "1 2 3@9 4?@3"),
            ("two swap their addresses", "2@3 3@2", "1 2@3 3@2"),
            ("a leaving member is in the way", "2@3 3@1", "2@3 3@1"),
            ("an invalid list moves nobody", "2@9 3@9", "2@9 3@9"),
        ] {
            let set = MemberChange::Set(list(target));
            let next = set.next_step(&members("1 2 3"), false);
            assert_eq!(next, Ok(Some(list(first))), "{case}");
            let last = (first != target).then(|| list(target));
            assert_eq!(set.next_step(&list(first), true), Ok(last), "{case}");
        }
    }

    #[test]
    fn other_changes_take_one_step() {
        let node = NodeId(2);
        assert_eq!(steps(&MemberChange::Remove(node), "1 2 3"), ["1 3"]);
        assert_eq!(steps(&MemberChange::Promote(node), "1 2?"), ["1 2"]);
        assert_eq!(steps(&MemberChange::Demote(node), "1 2"), ["1 2?"]);
        let addr = "elsewhere:1".to_owned();
        assert_eq!(steps(&MemberChange::Move { node, addr }, "1 2"), ["1 2"]);
        let priority = Some(7);
        let prioritize = MemberChange::Prioritize { node, priority };
        assert_eq!(steps(&prioritize, "1 2"), ["1 2"]);
        assert_eq!(steps(&MemberChange::Set(members("1 3")), "1 2 3"), ["1 3"]);
    }

    #[test]
    fn a_repeated_change_continues_where_it_was() {
        let add = MemberChange::Add(member("4"));
        assert_eq!(steps(&add, "1 2 3 4?"), ["1 2 3 4"]);
        assert_eq!(steps(&replace(2, "4"), "1 2 3 4?"), ["1 3 4"]);
        for (done, list) in [
            (add, "1 2 3 4"),
            (replace(2, "4"), "1 3 4"),
            (MemberChange::Promote(NodeId(2)), "1 2"),
            (MemberChange::Demote(NodeId(2)), "1 2?"),
            (MemberChange::Set(members("2 1")), "1 2"),
        ] {
            assert_eq!(steps(&done, list), [""; 0], "{done:?}");
        }
    }

    #[test]
    fn a_change_that_does_not_fit_the_members_is_refused() {
        let mut elsewhere = member("3");
        elsewhere.addr = "elsewhere:1".into();
        let node = NodeId(4);
        for (change, says) in [
            (MemberChange::Add(elsewhere), "with the address host-3:1"),
            (MemberChange::Add(member("3?")), "demote it"),
            (MemberChange::Remove(node), "node 4 is not a member"),
            (replace(3, "3"), "node 3 cannot replace itself"),
            (replace(2, "3"), "would lose a voter"),
            (replace(4, "5"), "node 4 is not a member"),
            (MemberChange::Promote(node), "node 4 is not a member"),
        ] {
            let steps = steps(&change, "1 2 3");
            assert!(steps[0].contains(says), "{change:?}: {steps:?}");
        }
        let mistyped = steps(&replace(33, "4"), "1 2 3 4?");
        assert_eq!(mistyped, ["node 33 is not a member"]);
        let add = MemberChange::Add(member("4"));
        let error = add.next_step(&[], true).expect_err("it was removed");
        assert!(error.to_string().contains("removed meanwhile"), "{error}");
    }
}
