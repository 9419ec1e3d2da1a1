//! Reconciliation: the membership changes that a leader makes by itself, to replace lost
//! directories and to follow edited member lists.
//!
//! A *successor* is a new directory that runs with a member's id, and asks for that member's
//! record. A *returning voter* is a learner that stands in for a voter with a lost directory, and
//! is promoted once it has caught up. A list is *agreed* if a majority of the voters supports it
//! ([`Group::support`]).
//!
//! The leader makes one step at a time. Each step is an ordinary change (`raft/change.rs`), which a
//! majority has to commit. A step follows only from the effective members and the member statuses
//! of the connected nodes, so the next leader continues where the last leader stopped. The first
//! row that holds decides:
//!
//! | condition | step |
//! |---|---|
//! | a voter has a successor, and the voter's recorded directory has had time to reconnect | the voter becomes a returning voter |
//! | a learner has a successor, likewise | the log names the successor's directory |
//! | a returning voter has caught up | it becomes a voter |
//! | no list is agreed, or the members match the agreed list | none |
//! | a member runs with its directory at the new address of its line | it is moved. The others commit that, since it does not count before |
//! | only new nodes have not connected, the list also removes members, and it tolerates as many failures without the absent nodes | the last two rows apply, without the lines of the absent nodes |
//! | a node that the list adds, moves or promotes has not connected with that list | none, so that a wrong line changes no member; [`Group::next_leader`] may apply |
//! | the list has new nodes | they become learners |
//! | the new voters, and a majority of the listed voters, have caught up | the members become the listed ones |
//!
//! For example, C of the voters A, B and C restarts with an empty directory. The leader demotes C,
//! then records C's new directory, and promotes C once C has caught up.
//!
//! A successor gets a record only after it has been connected for two thirds of
//! `connection_timeout`. If the recorded directory still runs on another machine, that machine has
//! dialed again by then. Two more conditions hold:
//!
//! - The successor runs at the member's address in the log, or at an address that another voter
//!   lists for that member. `rejoin_with_empty_dir` waives this condition.
//! - The other voters are a majority, because they have to commit the demotion. The same option
//!   waives this condition if the log has two voters, or names no directory for the member
//!   (`rules::admit`).

use std::sync::Arc;

use storage::{Author, HistoryId, Member, Membership};

use crate::life_cycle::desired::is_as_listed;
use crate::life_cycle::members::voter_record_of;
use crate::life_cycle::rules::VoterRecord;
use crate::types::NodeId;
use crate::wire::member_status::{MemberStatus, address_number};

/// The reason that the log line gives for each step towards an agreed list.
pub(crate) const FOLLOWS_LIST: &str = "a majority of the voters has a new list";

/// The inputs of reconciliation: the members, and the state of the connected nodes.
pub(crate) struct Group<'a> {
    /// The effective members. Invariant: they are not joint when [`Group::next_step`] is called.
    pub(crate) members: &'a Membership,
    /// The history id that this node announces. After a skipped command, it differs from the id in
    /// `members`.
    pub(crate) history: HistoryId,
    /// The member statuses of the connected peers. This node's status is included if this node can
    /// request changes.
    pub(crate) statuses: &'a [(NodeId, Arc<MemberStatus>)],
    /// Whether a node is this node, or is connected and admitted.
    pub(crate) is_up: &'a dyn Fn(NodeId) -> bool,
    pub(crate) has_caught_up: &'a dyn Fn(NodeId) -> bool,
    /// Whether a successor has been connected for long enough. Its connection may have displaced
    /// another process with the same node id, and that process needs time to reconnect.
    pub(crate) has_waited: &'a dyn Fn(&MemberStatus) -> bool,
}

/// What the leader has to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Nothing is requested.
    None,
    /// The next step is due once nodes have caught up, or once a successor has waited.
    CatchUp,
    /// The agreed list has this line, but the line's node has not connected with that list.
    Absent(Member),
    /// Change to these members. The text is the reason for the log line.
    Change(Vec<Member>, &'static str),
}

impl Group<'_> {
    /// Finds the next step, by the table at the head of this file.
    pub(crate) fn next_step(&self) -> Step {
        assert!(!self.members.joint, "{:?} is joint", self.members);
        if let Some(next) = self.replace_lost() {
            return Step::Change(next, "a member has lost its directory");
        }
        let mut next = self.members.members().to_vec();
        let has_returned =
            |one: &&mut Member| one.is_returning_voter() && (self.has_caught_up)(one.id);
        if let Some(returned) = next.iter_mut().find(has_returned) {
            (returned.voter, returned.learner) = (true, false);
            return Step::Change(next, "a member with a new directory has caught up");
        }
        let is_returning = |one: &Member| {
            one.is_returning_voter() && (self.is_up)(one.id) || self.successor(one).is_some()
        };
        match self.agreed_list().map(|list| self.towards(list)) {
            None | Some(Step::None | Step::Absent(_)) if next.iter().any(is_returning) => {
                Step::CatchUp
            }
            step => step.unwrap_or(Step::None),
        }
    }

    fn member_status(&self, id: NodeId) -> Option<&MemberStatus> {
        let found = self.statuses.iter().find(|known| known.0 == id);
        found.map(|known| &*known.1)
    }

    /// Whether the member runs with a directory that its record does not name: a new directory, or
    /// an old directory that the log has replaced.
    pub(crate) fn has_other_directory(&self, member: &Member) -> bool {
        let is_other = |theirs: &MemberStatus| {
            // A node that has a leader belongs to a second group, which began with the same backup.
            !theirs.has_leader
                && theirs.history.id == self.history
                && !member.incarnation.allows(theirs.incarnation)
        };
        self.has_lost_directory(member) || self.member_status(member.id).is_some_and(is_other)
    }

    /// Whether the member has returned with a new directory, which has joined this history or waits
    /// to join.
    fn has_lost_directory(&self, member: &Member) -> bool {
        let Some(theirs) = self.member_status(member.id).filter(|it| it.has_joined) else {
            return false;
        };
        let is_lost = match voter_record_of(self.members, member.id) {
            VoterRecord::Held(holder) => holder != theirs.incarnation,
            VoterRecord::InitialMember => !(self.is_up)(member.id),
            VoterRecord::None | VoterRecord::Open => false,
        };
        is_lost && [HistoryId::NONE, self.history].contains(&theirs.history.id)
    }

    /// The member status of the member's successor, if there is one.
    ///
    /// A node at another address may be a second machine that got the member's id by mistake. For
    /// example, C is down, and an operator starts a new machine D with C's id. D replaces C only if
    /// A or B lists D's address for that id, or if D runs with `rejoin_with_empty_dir`.
    fn successor(&self, member: &Member) -> Option<&MemberStatus> {
        let theirs = self.member_status(member.id)?;
        let others = self.statuses.iter();
        let mut others = others.filter(|(id, _)| *id != member.id && self.is_voter(*id));
        let is_in_place = theirs.own_address == address_number(&member.address)
            || theirs.replaces_anywhere
            || others.any(|(_, other)| {
                let mut dialed_nodes = other.dialed_with_id(member.id);
                dialed_nodes.any(|node| node.address == theirs.own_address)
            });
        // An initial member may lose its directory before any leader has named that directory.
        let is_initial_member = member.is_returning_voter()
            || voter_record_of(self.members, member.id) == VoterRecord::InitialMember;
        let is_unnamed = is_initial_member && member.incarnation.is_none() && theirs.has_joined;
        let is_new = is_unnamed || self.has_lost_directory(member);
        (theirs.replaces && is_in_place && is_new).then_some(theirs)
    }

    /// Whether any member has a successor.
    pub(crate) fn has_successor(&self) -> bool {
        let mut members = self.members.members().iter();
        members.any(|member| self.successor(member).is_some())
    }

    /// The members after the next step for each successor that has waited. `None` if there is no
    /// such step.
    fn replace_lost(&self) -> Option<Vec<Member>> {
        let mut next = self.members.members().to_vec();
        for member in &mut next {
            let Some(successor) = self.successor(member).filter(|it| (self.has_waited)(it)) else {
                continue;
            };
            if member.voter {
                // The demotion goes through a joint membership, in which the member still votes. If
                // that entry named the new directory, the empty directory would count there. So a
                // later step names it.
                (member.voter, member.learner) = (false, true);
                member.set_returning_voter(true);
            } else {
                member.incarnation = successor.incarnation;
                member.address.clone_from(&successor.address);
            }
        }
        (next != self.members.members()).then_some(next)
    }

    /// Whether the node is a voter that has not lost its directory.
    fn is_voter(&self, id: NodeId) -> bool {
        let member = self.members.member(id);
        member.is_some_and(|member| member.voter && !self.has_lost_directory(member))
    }

    /// Returns how many voters support this list, and how many make a majority.
    ///
    /// A voter supports a list if the voter is up and has that list. If an administrator made the
    /// last change, the voter's list also has to be pending, so that stale lists cannot undo the
    /// administrator's change.
    ///
    /// Otherwise an unedited list counts too, so that a partial rollout can be reverted. For
    /// example, A and B get a list with D and E, and the leader adds D and E. The operator then
    /// gives A and B the old list again. C's list was never edited, but C supports the old list,
    /// which makes three of five voters.
    pub(crate) fn support(&self, list: &Membership) -> (usize, usize) {
        let author = self.members.author();
        let follows_lists = author.map_or(self.members.index == 0, |it| it < Author::Administrator);
        let asks = |(id, theirs): &&(NodeId, Arc<MemberStatus>)| {
            let is_counted = self.is_voter(*id) && (self.is_up)(*id);
            let agrees = theirs.is_pending || follows_lists;
            is_counted && agrees && theirs.list.as_deref() == Some(list)
        };
        let count = self.statuses.iter().filter(asks).count();
        (count, majority_of(self.members.members()))
    }

    /// The member statuses of the voters whose lists are pending.
    fn pending(&self) -> impl Iterator<Item = &MemberStatus> {
        let statuses = self.statuses.iter();
        let asking = statuses.filter(|(id, theirs)| theirs.is_pending && self.is_voter(*id));
        asking.map(|(_, theirs)| &**theirs)
    }

    /// The voter that has to take over from `leader` before the `absent` node of the agreed list
    /// can be added.
    ///
    /// A new node dials only the nodes on its list. For example, the list A, C, D replaces the
    /// leader B by D. D never dials B, so B never sees D, and has to transfer its leadership to A
    /// or C.
    pub(crate) fn next_leader(&self, leader: NodeId, absent: &Member) -> Option<NodeId> {
        let list = self.agreed_list()?;
        let is_unreached = list.member(leader).is_none() && !(self.is_up)(absent.id);
        let has_list = |id| {
            self.member_status(id)
                .is_some_and(|it| it.list.as_deref() == Some(list))
        };
        let mut voters = list
            .members()
            .iter()
            .filter(|line| line.voter && is_unreached);
        let found =
            voters.find(|it| self.is_voter(it.id) && has_list(it.id) && (self.is_up)(it.id));
        found.map(|line| line.id)
    }

    /// The list that is pending on at least one voter, and that a majority of the voters supports.
    fn agreed_list(&self) -> Option<&Membership> {
        let mut lists = self.pending().filter_map(|theirs| theirs.list.as_deref());
        lists.find(|list| {
            let (count, enough) = self.support(list);
            count >= enough
        })
    }

    /// Whether the node of this line is connected, and agrees with the line. The node agrees if it
    /// has the same list, or has no list and runs at the line's address.
    fn is_confirmed(&self, line: &Member, list: &Membership) -> bool {
        let agrees = |theirs: &MemberStatus| match theirs.list.as_deref() {
            Some(own) => own == list,
            None => theirs.own_address == address_number(&line.address),
        };
        let has_arrived = |theirs: &MemberStatus| {
            theirs.own_address == address_number(&line.address)
                && self
                    .members
                    .member(line.id)
                    .is_some_and(|it| self.has_moved(it))
        };
        let is_there = |theirs: &&MemberStatus| (self.is_up)(line.id) || has_arrived(theirs);
        self.member_status(line.id)
            .filter(is_there)
            .is_some_and(agrees)
    }

    /// Whether the member's directory is connected from another address, where it does not count.
    pub(crate) fn has_moved(&self, member: &Member) -> bool {
        let is_elsewhere = |theirs: &MemberStatus| {
            theirs.incarnation == member.incarnation
                && theirs.history.id == self.history
                && theirs.own_address != address_number(&member.address)
        };
        !(self.is_up)(member.id) && self.member_status(member.id).is_some_and(is_elsewhere)
    }

    /// The members, with each one that runs at a free address of the list moved there. `None` if
    /// there is no such member.
    fn with_moves(&self, list: &Membership) -> Option<Vec<Member>> {
        let members = self.members.members();
        let mut next = members.to_vec();
        for member in &mut next {
            if let Some(line) = list.member(member.id)
                && members.iter().all(|it| it.address != line.address)
                && self.is_confirmed(line, list)
            {
                member.address.clone_from(&line.address);
            }
        }
        (next != members).then_some(next)
    }

    /// The next step towards the agreed list.
    fn towards(&self, list: &Membership) -> Step {
        if is_as_listed(self.members, list) {
            return Step::None;
        }
        if let Some(moved) = self.with_moves(list) {
            return Step::Change(moved, FOLLOWS_LIST);
        }
        let member = |line: &Member| self.members.member(line.id);
        let is_absent = |line: &&Member| {
            let differs = |one: &Member| one.address != line.address || line.voter && !one.voter;
            member(line).is_none_or(differs) && !self.is_confirmed(line, list)
        };
        let (absent, lines): (Vec<&Member>, Vec<&Member>) =
            list.members().iter().partition(is_absent);
        let lines: Vec<Member> = lines.into_iter().cloned().collect();
        if let Some(&line) = absent.first() {
            let is_dropped = |one: &Member| list.member(one.id).is_none();
            let removes = self.members.members().iter().any(is_dropped);
            let are_new = absent.iter().all(|line| member(line).is_none());
            // A removal need not wait for absent new nodes that add no fault tolerance. For
            // example, the voters A to E get the list A, B, C, F, and F is absent. Three voters
            // tolerate one failure, as four do, so D and E are removed at once.
            if !(removes && are_new && reserve_of(&lines) == reserve_of(list.members())) {
                return Step::Absent(line.clone());
            }
        }
        let new = lines.iter().filter(|line| member(line).is_none());
        let learners = new.map(|line| Member {
            voter: false,
            learner: true,
            ..line.clone()
        });
        let with_learners: Vec<Member> = self
            .members
            .members()
            .iter()
            .cloned()
            .chain(learners)
            .collect();
        if with_learners.len() > self.members.members().len() {
            return Step::Change(with_learners, FOLLOWS_LIST);
        }
        let voters = || lines.iter().filter(|line| line.voter);
        let is_ready = |line: &&Member| (self.has_caught_up)(line.id);
        let has_learner = voters().any(|line| !self.is_voter(line.id) && !is_ready(&line));
        if has_learner || voters().filter(is_ready).count() < majority_of(&lines) {
            return Step::CatchUp;
        }
        let listed = lines.iter().map(|line| Member {
            priority: line.priority.or(member(line).and_then(|one| one.priority)),
            ..line.clone()
        });
        Step::Change(listed.collect(), FOLLOWS_LIST)
    }
}

/// Finds a set of voters that has no majority left. Returns the ids of that set, and the ids of its
/// voters that are gone.
pub(crate) fn lost_quorum(
    members: &[Member],
    is_gone: impl Fn(&Member) -> bool,
) -> Option<(Vec<String>, Vec<String>)> {
    let ids = |one: &Member| one.id.to_string();
    // A leader may have begun a joint change before it noticed the loss. A joint change also needs
    // a majority of the outgoing voters.
    let roles: [fn(&&Member) -> bool; 2] = [|one| one.outgoing, |one| one.voter];
    roles.into_iter().find_map(|votes| {
        let voters = members.iter().filter(votes);
        let gone: Vec<String> = voters.clone().filter(|one| is_gone(one)).map(ids).collect();
        let voters: Vec<String> = voters.map(ids).collect();
        (!gone.is_empty() && 2 * gone.len() >= voters.len()).then_some((voters, gone))
    })
}

fn majority_of(members: &[Member]) -> usize {
    members.iter().filter(|one| one.voter).count() / 2 + 1
}

/// How many of the voters may fail without the loss of the majority; `None` without voters.
fn reserve_of(members: &[Member]) -> Option<usize> {
    let voters = members.iter().filter(|one| one.voter).count();
    voters.checked_sub(majority_of(members))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use storage::Incarnation;

    use super::*;
    use crate::life_cycle::desired::tests::members;

    /// The member status of a node that runs with this list.
    fn node(id: u32, list: &str, is_pending: bool) -> (NodeId, Arc<MemberStatus>) {
        let list = members(0, list);
        let address = list.member(NodeId(id)).unwrap().address.clone();
        let member_status = MemberStatus {
            incarnation: Incarnation(id.into()),
            replaces: true,
            is_pending,
            own_address: address_number(&address),
            address,
            list: Some(list),
            ..MemberStatus::default()
        };
        (NodeId(id), Arc::new(member_status))
    }

    /// The member status of a node with a new directory.
    fn empty(id: u32, list: &str) -> (NodeId, Arc<MemberStatus>) {
        let member_status = MemberStatus {
            incarnation: Incarnation(10 * u64::from(id)),
            has_joined: true,
            ..(*node(id, list, false).1).clone()
        };
        (NodeId(id), Arc::new(member_status))
    }

    #[test]
    fn a_joint_change_is_stuck_without_a_majority_of_either_side() {
        // From 1, 2 and 3 to 3, 4 and 5.
        let member = |id| Member {
            outgoing: id <= 3,
            voter: id >= 3,
            ..Member::voter(NodeId(id), "")
        };
        let joint: Vec<Member> = (1..=5).map(member).collect();
        let voters = |gone: [u32; 2]| {
            let lost = lost_quorum(&joint, |one| gone.contains(&one.id.0));
            lost.map(|(voters, _)| voters.join(" "))
        };
        assert_eq!(voters([1, 2]).as_deref(), Some("1 2 3"));
        assert_eq!(voters([4, 5]).as_deref(), Some("3 4 5"));
        assert_eq!(voters([1, 5]), None);
    }

    fn step(members: &Membership, statuses: &[(NodeId, Arc<MemberStatus>)], behind: u32) -> Step {
        let is_up = |id| statuses.iter().any(|node| node.0 == id);
        let group = Group {
            members,
            history: HistoryId::NONE,
            statuses,
            has_waited: &|theirs| theirs.since_us == 0,
            is_up: &is_up,
            has_caught_up: &|id| is_up(id) && id.0 != behind,
        };
        group.next_step()
    }

    /// The members after each step, followed by the reason why no further step is made.
    fn steps(from: &str, statuses: &[(NodeId, Arc<MemberStatus>)]) -> Vec<String> {
        steps_of(Author::Administrator, from, statuses)
    }

    /// Members with voter records, each held by the directory that `node` gives that member.
    fn with_voter_records(author: Author, text: &str) -> Arc<Membership> {
        let mut all = members(0, text).members().to_vec();
        for member in &mut all {
            member.incarnation = Incarnation(member.id.to_u64());
            member.set_author(Some(author));
        }
        Arc::new(Membership::new(HistoryId::NONE, 1, all).unwrap())
    }

    fn steps_of(
        author: Author,
        from: &str,
        statuses: &[(NodeId, Arc<MemberStatus>)],
    ) -> Vec<String> {
        let (mut current, mut steps) = (with_voter_records(author, from), Vec::new());
        while steps.len() < 9 {
            let mut next = match step(&current, statuses, 0) {
                Step::Change(next, _) => next,
                Step::Absent(line) => {
                    return [steps, vec![format!("{} is absent", line.id)]].concat();
                }
                Step::CatchUp => return [steps, vec!["behind".into()]].concat(),
                Step::None => break,
            };
            for member in next.iter_mut().filter(|one| one.voter) {
                // As `with_roles` does.
                member.set_returning_voter(false);
                let member_status = statuses.iter().find(|node| node.0 == member.id);
                if current
                    .member(member.id)
                    .is_some_and(|before| before.learner)
                {
                    member.incarnation = member_status.unwrap().1.incarnation;
                } else {
                    member.incarnation = current.member(member.id).unwrap().incarnation;
                }
            }
            current = Arc::new(Membership::new(HistoryId::NONE, 1, next).unwrap());
            let show = |one: &Member| {
                let is_moved = one.address != format!("n{}", one.id);
                let at = is_moved.then(|| format!("@{}", one.address));
                format!(
                    "{}{}{}",
                    one.id,
                    at.unwrap_or_default(),
                    if one.learner { "?" } else { "" }
                )
            };
            steps.push(
                current
                    .members()
                    .iter()
                    .map(show)
                    .collect::<Vec<_>>()
                    .join(" "),
            );
        }
        steps
    }

    #[test]
    fn the_members_follow_a_list_that_a_majority_asks_for() {
        let (three, five) = ("1 2 3", "1 2 3 4 5");
        let grows = [node(1, three, true), empty(2, three), empty(3, three)];
        assert_eq!(steps("1", &grows), ["1 2? 3?", three]);
        let grows = [
            node(1, five, true),
            node(2, five, true),
            empty(4, five),
            empty(5, five),
        ];
        assert_eq!(steps(three, &grows), ["1 2 3 4? 5?", five]);
        let shrinks = [1, 2, 3].map(|id| node(id, three, true));
        assert_eq!(steps(five, &shrinks), [three]);
        let replaced = [
            node(1, "1 2 4", true),
            node(2, "1 2 4", true),
            empty(4, "1 2 4"),
        ];
        assert_eq!(steps(three, &replaced), ["1 2 3 4?", "1 2 4"]);
        let moved = [node(1, "1 2 3@x", true), node(3, "1 2 3@x", true)];
        assert_eq!(steps(three, &moved), ["1 2 3@x"]);
    }

    /// Only `Step::CatchUp` makes the leader review again when the returning voter has caught up.
    #[test]
    fn a_returning_voter_is_awaited_although_a_list_has_a_wrong_line() {
        let mut current = members(0, "1 2 3").members().to_vec();
        let returning = &mut current[2];
        (returning.voter, returning.learner, returning.incarnation) =
            (false, true, Incarnation(30));
        returning.set_returning_voter(true);
        let current = Membership::new(HistoryId::NONE, 1, current).unwrap();
        let wrong = "1 2 3@x";
        let statuses = [
            node(1, wrong, true),
            node(2, wrong, true),
            empty(3, "1 2 3"),
        ];
        assert_eq!(step(&current, &statuses, 3), Step::CatchUp);
        assert_matches!(step(&current, &statuses, 0), Step::Change(..));
    }

    #[test]
    fn too_few_nodes_change_nothing() {
        let four = "1 2 3 4";
        for (one, two) in [
            (node(1, four, true), node(2, "1 2 3", false)),
            (node(1, four, true), node(2, four, false)),
            (node(1, four, true), node(2, "1 2 4", true)),
        ] {
            let mut new = (*empty(4, four).1).clone();
            new.is_pending = true; // It does not vote.
            assert_eq!(
                steps("1 2 3", &[one, two, (NodeId(4), Arc::new(new))]),
                [""; 0]
            );
        }
    }

    #[test]
    fn a_line_without_its_node_changes_nothing() {
        let five = "1 2 3 4 5";
        let asks = |list| vec![node(1, list, true), node(2, list, true)];
        let without = [asks(five), vec![empty(4, five)]].concat();
        assert_eq!(steps("1 2 3", &without), ["5 is absent"]);
        let disagrees = [without, vec![empty(5, "1 2 3 5")]].concat();
        assert_eq!(steps("1 2 3", &disagrees), ["5 is absent"]);
        let misspelled = [asks("1 2 3@x"), vec![node(3, "1 2 3", false)]].concat();
        assert_eq!(steps("1 2 3", &misspelled), ["3 is absent"]);
    }

    #[test]
    fn a_leader_that_a_new_node_does_not_dial_lets_a_listed_voter_lead() {
        let (old, list) = (members(0, "1 2 3"), "1 3 4");
        let statuses = [
            node(1, list, true),
            node(2, "1 2 3", false),
            node(3, list, true),
        ];
        let group = Group {
            members: &old,
            history: HistoryId::NONE,
            has_waited: &|_| true,
            statuses: &statuses,
            is_up: &|id| id != NodeId(4),
            has_caught_up: &|_| false, // It was just elected.
        };
        let Step::Absent(line) = group.next_step() else {
            panic!("node 4 is not connected");
        };
        assert_eq!(group.next_leader(NodeId(2), &line), Some(NodeId(1)));
        assert_eq!(group.next_leader(NodeId(1), &line), None);
    }

    #[test]
    fn an_unchanged_list_counts_unless_an_administrator_has_made_the_last_change() {
        let (three, five) = ("1 2 3", "1 2 3 4 5");
        let back = [
            node(1, three, true),
            node(2, three, true),
            node(3, three, false),
        ];
        assert_eq!(steps_of(Author::Lists, five, &back), [three]);
        assert_eq!(steps_of(Author::Administrator, five, &back), [""; 0]);
        let unchanged = [1, 2, 3].map(|id| node(id, three, false));
        assert_eq!(steps_of(Author::Lists, five, &unchanged), [""; 0]);
        // The first leader had a wrong address.
        let corrected = [1, 2, 3].map(|id| node(id, three, id == 1));
        assert_eq!(
            steps_of(Author::InitialMembers, "1 2@x 3", &corrected),
            [three]
        );
    }

    #[test]
    fn a_removal_waits_for_an_absent_node_only_if_it_needs_that_one() {
        for (from, list, expected) in [
            ("1 2 3 4 5", "1 2 3 6?", &["1 2 3", "6 is absent"][..]),
            ("1 2 3 4 5", "1 2 3 6", &["1 2 3", "6 is absent"]),
            ("1 2 3 4 5", "1 2 3 4 6", &["6 is absent"]),
            ("1 2 3 4 5", "1 2 3 4@x", &["4 is absent"]),
        ] {
            let nodes = [1, 2, 3].map(|id| node(id, list, true));
            assert_eq!(steps(from, &nodes), expected, "{list}");
        }
    }

    #[test]
    fn a_new_directory_waits_until_the_holder_could_be_back() {
        let mut new = (*empty(3, "1 2 3").1).clone();
        new.since_us = 1;
        let nodes = [node(1, "1 2 3", false), (NodeId(3), Arc::new(new))];
        assert_eq!(steps("1 2 3", &nodes), ["behind"]);
    }

    #[test]
    fn nobody_votes_before_it_has_caught_up() {
        let nodes = [node(1, "1 2 3", true), empty(2, "1 2 3"), empty(3, "1 2 3")];
        assert_eq!(step(&members(0, "1 2? 3?"), &nodes, 2), Step::CatchUp);
        let nodes = [1, 2].map(|id| node(id, "1 2", true));
        assert_eq!(step(&members(0, "1 2 3"), &nodes, 2), Step::CatchUp);
    }

    #[test]
    fn a_lost_directory_is_a_replaced_member() {
        let nodes = [node(1, "1 2 3", false), empty(3, "1 2 3")];
        assert_eq!(steps("1 2 3", &nodes), ["1 2 3?", "1 2 3?", "1 2 3"]);
        // An administrator has demoted or removed node 3. The list of node 3 does not undo that.
        let mut demoted = members(0, "1 2 3?").members().to_vec();
        demoted[2].incarnation = Incarnation(3);
        let named = step(
            &Membership::new(HistoryId::NONE, 0, demoted).unwrap(),
            &nodes,
            0,
        );
        let is_named = |one: &Member| {
            one.incarnation == Incarnation(30) && one.learner && !one.is_returning_voter()
        };
        assert_matches!(&named, Step::Change(next, _) if is_named(&next[2]));
        assert_eq!(steps("1 2", &nodes), [""; 0]);
    }

    #[test]
    fn a_second_machine_with_the_id_of_a_member_does_not_replace_it() {
        let (id, second) = empty(3, "1 2 3@x");
        let with = |change: fn(&mut MemberStatus)| {
            let mut second = (*second).clone();
            change(&mut second);
            steps("1 2 3", &[node(1, "1 2 3", false), (id, Arc::new(second))])
        };
        assert_eq!(with(|_| ()), [""; 0]);
        assert_eq!(
            with(|it| it.replaces_anywhere = true),
            ["1 2 3?", "1 2 3@x?", "1 2 3@x"]
        );
        assert_eq!(
            with(|it| (it.replaces, it.replaces_anywhere) = (false, true)),
            [""; 0]
        );
    }
}
