//! Operators' changes of lists and directories: bootstrap, growing and shrinking by restarts, lost
//! and earlier directories.

mod meetings;

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringraft::admin::{Hosts, MemberChange};
use ringraft::feed::Position;
use ringraft::options::Guard;
use ringraft::status::{ExclusionCause, Role, Status};
use ringraft::{Consistency, Member, Node, NodeId};

use super::rig::ids;
use super::{DEADLINE, Journal, Machine, Rig, answer, commit, copy_dir, read, small};
use crate::{until, until_some};

/// # Machines on which an operator starts nodes with lists
impl Rig {
    /// No node runs, and the cluster has no name. With `follows`, the nodes follow their lists.
    fn unnamed(follows: bool) -> Self {
        let mut site = Self::new();
        site.tune(move |it| it.follow_list(follows));
        site
    }

    /// Lets a majority found a group at the later starts.
    fn with_majority(mut self) -> Self {
        self.tune(|it| it.found_with_all(false));
        self
    }

    /// Three initial members with one command.
    fn bootstrapped(follows: bool) -> Self {
        let mut site = Self::unnamed(follows);
        site.start_all("1 2 3", "1 2 3");
        commit(site.node(1), b"first");
        site.until_all_have(1);
        until("all seats are held", || {
            let mut all = (1..=3).map(|id| site.status(id));
            all.all(|it| it.open_seats.is_empty() && it.applied >= it.members.index)
        });
        site
    }

    /// Stops the leader last, so that it hands nothing over. Returns its term.
    fn stop_all(&mut self) -> u64 {
        let leader = self.leader_id();
        let term = self.status(leader).term;
        (1..=5)
            .filter(|id| *id != leader)
            .for_each(|id| self.stop(id));
        self.stop(leader);
        term
    }

    /// Gives a stopped node the directory at `other`, and moves its own there.
    fn swap(&self, id: u32, other: &Path) {
        let (own, between) = (self.path(id), self.file("between"));
        for (from, to) in [(&*own, &*between), (other, &*own), (&*between, other)] {
            std::fs::rename(from, to).expect("both exist");
        }
    }

    /// Copies the directory of a node, and starts it again.
    fn copy(&mut self, id: u32, list: &str) -> PathBuf {
        self.stop(id);
        let copy = self.file("copy");
        copy_dir(&self.path(id), &copy);
        self.start(id, list);
        copy
    }

    /// Waits until these are the members on each of them, with their present directories.
    fn until_members(&self, list: &str) {
        until(format!("the members are {list}"), || {
            ids(list).filter(|id| self.has(*id)).all(|id| {
                let status = self.status(id);
                let is_committed_member = status.change.is_none() && status.is_member;
                is_committed_member
                    && status.members.list == self.list(list)
                    && status.role != Role::Learner
            })
        });
    }

    fn until_all_have(&self, commands: u64) {
        for node in &self.nodes {
            assert_eq!(read(node, Consistency::Linearizable), commands);
        }
    }

    fn until_waits(&self, id: u32) {
        until("it waits to join", || {
            self.status(id).members.list.is_empty()
        });
    }

    fn until_problem(&self, id: u32, says: &str) {
        until(says, || {
            self.status(id)
                .list_problem
                .is_some_and(|it| it.contains(says))
        });
    }

    /// Waits until the node is excluded, and checks that it answers nothing.
    fn until_excluded(&self, id: u32) -> ExclusionCause {
        let exclusion = until_some("it is excluded", || self.status(id).excluded);
        let node = self.node(id);
        assert!(node.propose(b"more").and_then(answer).is_err());
        assert!(node.read(b"", Consistency::Stale).and_then(answer).is_err());
        let feed = node.subscribe_at(Position::at(1)).map(drop);
        assert_eq!(feed, Err(ringraft::feed::SubscribeError::Excluded));
        let refused = node
            .export_snapshot(&mut Vec::new())
            .expect_err("no backup");
        assert!(refused.to_string().contains("excluded"), "{refused}");
        until("it is no member", || !node.is_member());
        exclusion.cause
    }

    /// Waits until one of these nodes is excluded: of a group that has to stop, that is the leader.
    fn until_any_excluded(&self, nodes: &str) -> (u32, ExclusionCause) {
        let id = until_some("one is excluded", || {
            ids(nodes).find(|id| self.status(*id).excluded.is_some())
        });
        (id, self.until_excluded(id))
    }

    /// Makes a change as an administrator does.
    fn change(&self, change: &MemberChange) {
        let mut has_begun = false;
        until("the change is made", || {
            let leader = self.leader();
            let members = leader.members();
            let Some(next) = change.next_step(&members.list, has_begun).expect("it fits") else {
                return !members.changing;
            };
            has_begun |= leader
                .change_members(&next, members.index)
                .and_then(answer)
                .is_ok();
            false
        });
    }
}

#[test]
fn empty_nodes_wait_for_a_listed_node_with_history() {
    let mut site = Rig::unnamed(false);
    site.start(1, "1");
    commit(site.node(1), b"first");
    site.start_all("2 3", "1 2 3");
    site.until_waits(2);
    site.until_waits(3);
    // They remember it without the node that told them.
    site.stop(1);
    site.start(2, "1 2 3");
    assert!(site.status(2).members.list.is_empty() && !site.node(2).is_member());
    site.start(1, "1");
    site.change(&MemberChange::Set(site.list("1 2 3")));
    site.until_all_have(1);
    site.start_all("2 3", "1 2 3");
    site.until_all_have(1);
    assert_eq!(site.status(2).cluster, site.status(1).cluster);
}

#[test]
fn two_of_three_found_a_cluster_and_the_third_follows() {
    let mut site = Rig::unnamed(true).with_majority();
    site.start_all("1 2", "1 2 3");
    commit(site.node(1), b"first");
    // A group that has begun does not wait for its late initial member, also with the default.
    site.untune();
    site.start_all("1 2", "1 2 3");
    site.until_all_have(1);
    site.start(3, "1 2 3");
    site.until_all_have(1);
    assert_eq!(site.status(3).members.index, 0, "it is a founder");
}

#[test]
fn a_majority_without_its_volumes_waits_for_the_node_with_the_data() {
    let mut site = Rig::bootstrapped(true);
    site.stop_all();
    let volumes = [1, 2].map(|id| site.file(&format!("volume-{id}")));
    for (id, volume) in (1..).zip(&volumes) {
        std::fs::create_dir(volume).expect("a new name");
        site.swap(id, volume);
    }
    site.start_all("1 2", "1 2 3");
    for id in [1, 2] {
        site.until_problem(id, "and waits for 3. If this node's volume is not mounted");
        assert_eq!(site.status(id).term, 0);
    }
    // A group that exists needs only a majority.
    for (id, volume) in (1..).zip(&volumes) {
        site.stop(id);
        site.swap(id, volume);
    }
    site.start_all("1 2", "1 2 3");
    site.until_all_have(1);
}

#[test]
fn a_new_group_waits_for_no_learner() {
    let mut site = Rig::unnamed(false);
    let mut list = site.list("1 2");
    list[1] = Member::learner(NodeId(2), &list[1].addr);
    site.start_with(1, Node::builder(NodeId(1), site.path(1), list));
    commit(site.node(1), b"first");
}

#[test]
fn a_restored_majority_waits_for_all_voters_also_after_a_restart() {
    let mut site = Rig::bootstrapped(false);
    let backup = stop_and_back_up(&mut site);
    for id in 1..=3 {
        site.wipe(id);
        let builder = Node::builder(NodeId(id), site.path(id), site.list("1 2 3"));
        builder.restore(&backup).expect("restored");
    }
    for _ in 0..2 {
        site.start_all("1 2", "1 2 3");
        site.until_problem(2, "and waits for 3.");
    }
    site.start(3, "1 2 3");
    site.until_all_have(1);
    assert_eq!(site.status(2).list_problem, None);
}

#[test]
fn a_group_that_was_bootstrapped_over_a_member_of_another_stops() {
    let mut site = Rig::unnamed(true).with_majority();
    site.start(1, "1");
    commit(site.node(1), b"first");
    site.stop(1);
    site.start_all("2 3", "1 2 3");
    (0..3).for_each(|_| drop(commit(site.node(2), b"lost")));
    site.start(1, "1 2");
    let (id, cause) = site.until_any_excluded("2 3");
    assert_eq!(cause, ExclusionCause::FoundedOver);
    assert!(site.node(5 - id).propose(b"more").and_then(answer).is_err());
    site.stop(1);
    site.start(id, "1 2 3");
    assert_eq!(site.until_excluded(id), ExclusionCause::FoundedOver);

    (2..=3).for_each(|id| site.wipe(id));
    site.start_all("1 2 3", "1 2 3");
    site.until_members("1 2 3");
    site.until_all_have(1);
}

#[test]
fn a_node_without_a_leader_does_not_stop_the_directory_that_has_returned() {
    for initial_members in ["1 3", "1"] {
        let mut site = Rig::unnamed(true);
        site.start(1, "1");
        commit(site.node(1), b"older");
        site.stop(1);
        let older = site.file("older");
        std::fs::create_dir(&older).expect("a new name");
        site.swap(1, &older);
        site.start_all(initial_members, initial_members);
        (0..2).for_each(|_| drop(commit(site.node(1), b"younger")));
        site.start_all("1 3 2", "1 2 3");
        site.until_members("1 2 3");
        site.stop_all();

        site.swap(1, &older);
        site.start(1, "1");
        site.start(2, "1 2 3");
        until("they have met", || !site.status(2).refusals.is_empty());
        site.node(1).wait_for_leader(DEADLINE).expect("itself");
        assert_eq!(read(site.node(1), Consistency::Linearizable), 1);
        assert_eq!(site.status(2).leader, None);
        site.wipe(2);
        site.start_all("1 2", "1 2");
        site.until_members("1 2");
        site.until_all_have(1);
    }
}

/// Stops all nodes, and returns the path of a backup of node 1.
fn stop_and_back_up(site: &mut Rig) -> PathBuf {
    let (backup, mut bytes) = (site.file("backup"), Vec::new());
    site.stop_all();
    storage::back_up(&site.path(1).join("group-0"), None, &mut bytes).expect("it is sound");
    std::fs::write(&backup, bytes).expect("written");
    backup
}

#[test]
fn a_restored_group_stops_only_for_an_old_one_that_has_a_leader() {
    let mut site = Rig::bootstrapped(false);
    let backup = stop_and_back_up(&mut site);
    site.wipe(1);
    let builder = Node::builder(NodeId(1), site.path(1), site.list("1"));
    builder.restore(&backup).expect("restored");
    site.start(1, "1");
    site.start(2, "1 2 3");
    until("they have met", || !site.status(2).refusals.is_empty());
    (0..20).for_each(|_| drop(commit(site.node(1), b"restored")));
    assert_eq!(site.status(1).excluded, None);

    site.start(3, "1 2 3");
    assert_eq!(site.until_excluded(1), ExclusionCause::FoundedOver);
}

#[test]
fn a_restored_group_replaces_a_leftover_of_the_old_one_at_an_open_voter_record() {
    let mut site = Rig::bootstrapped(false).with_majority();
    let backup = stop_and_back_up(&mut site);
    for id in [1, 2] {
        site.wipe(id);
        let builder = Node::builder(NodeId(id), site.path(id), site.list("1 2 3"));
        builder.restore(&backup).expect("restored");
    }
    site.start_all("1 2 3", "1 2 3");
    commit(site.node(1), b"second");
    for id in [1, 2] {
        until("they have met", || !site.status(id).refusals.is_empty());
    }

    // The voter record of node 3 stays open while node 4 learns, and in the joint members.
    site.start(4, "1 2 4");
    site.change(&MemberChange::Set(site.list("1 2 4")));
    site.until_members("1 2 4");
    site.stop(3);
    site.until_all_have(2);
}

#[test]
fn a_restored_group_gets_its_voter_records_while_an_initial_member_that_it_has_met_is_away() {
    let mut site = Rig::bootstrapped(false).with_majority();
    let backup = stop_and_back_up(&mut site);
    (1..=3).for_each(|id| site.wipe(id));
    let list = "1 2 3 4 5";
    for id in 1..=5 {
        let builder = Node::builder(NodeId(id), site.path(id), site.list(list));
        builder.restore(&backup).expect("restored");
    }
    // Two of five elect nobody.
    site.start(5, list);
    for id in 1..=3 {
        site.start(id, list);
        until("it has recorded node 5", || {
            site.path(id).join("group-0/peers").exists()
        });
        site.stop(id);
    }
    site.stop(5);
    site.start_all("1 2 3", list);
    commit(site.node(1), b"second");
    assert_eq!(site.status(site.leader_id()).open_seats, [NodeId(4)]);
}

#[test]
fn a_change_is_refused_if_the_new_voters_need_an_open_voter_record() {
    let mut site = Rig::unnamed(false).with_majority();
    site.start_all("1 2", "1 2 3");
    commit(site.node(1), b"first");
    let leader = site.leader_id();
    let index = site.status(leader).members.index;
    let list = site.list(&format!("{leader} 3"));
    let refused = site
        .node(leader)
        .change_members(&list, index)
        .and_then(answer);
    let node = NodeId(3);
    assert_eq!(
        refused.err(),
        Some(ringraft::error::ChangeError::NotCaughtUp { node })
    );
}

#[test]
fn a_restored_member_that_starts_late_and_a_wiped_one_overwrite_nothing() {
    let mut site = Rig::bootstrapped(true).with_majority();
    let backup = stop_and_back_up(&mut site);
    for id in 1..=3 {
        site.wipe(id);
        let builder = Node::builder(NodeId(id), site.path(id), site.list("1 2 3"));
        builder.restore(&backup).expect("restored");
    }
    site.start_all("1 2", "1 2 3");
    commit(site.node(1), b"second");
    site.until_all_have(2);
    site.stop(1);
    site.wipe(2);
    site.start_all("2 3", "1 2 3");
    site.until_problem(3, "waits for 1");
    // Two clusters that are begun later, one after the other, show that these two have had the time
    // for an election.
    (0..2).for_each(|_| drop(Rig::bootstrapped(true)));
    assert_eq!(site.node(3).leader(), None);

    site.start(1, "1 2 3");
    site.until_problem(1, "--unsafe-reset-members");
    let reset = site.node(1).unsafe_reset_members().and_then(answer);
    reset.expect("there is no leader");
    site.node(1).wait_for_leader(DEADLINE).expect("itself");
    assert_eq!(read(site.node(1), Consistency::Linearizable), 2);
}

#[test]
fn the_members_follow_a_list_that_running_nodes_get() {
    let mut site = Rig::bootstrapped(true);
    let set = |site: &Rig, id, list| site.node(id).set_list(&site.list(list)).and_then(answer);
    let refused = set(&site, 1, "2 3 4").expect_err("it lacks the node");
    assert!(refused.to_string().contains("is not listed"), "{refused}");
    site.start(4, "1 2 3 4");
    set(&site, 1, "1 2 3 4").expect("taken");
    site.until_problem(1, "has changed on 1 of the connected voters");
    set(&site, 2, "1 2 3 4").expect("taken");
    site.until_members("1 2 3 4");
    site.until_all_have(1);

    let fixed = Rig::bootstrapped(false);
    let refused = set(&fixed, 1, "1 2").expect_err("it follows no list");
    assert!(refused.to_string().contains("follow_list"), "{refused}");
}

#[test]
fn a_learner_names_the_reset_when_the_only_voter_has_lost_its_directory() {
    let mut site = Rig::unnamed(true);
    site.start(1, "1");
    commit(site.node(1), b"first");
    let mut list = site.list("1 2");
    list[1].votes = false;
    site.start_with(1, Node::builder(NodeId(1), site.path(1), list.clone()));
    site.start_with(2, Node::builder(NodeId(2), site.path(2), list));
    until("it is a learner", || site.status(2).members.index > 0);
    site.wipe(1);
    site.start(1, "1 2");
    site.until_problem(2, "--unsafe-reset-members");
    let reset = site.node(2).unsafe_reset_members().and_then(answer);
    reset.expect("there is no leader");
    assert_eq!(read(site.node(2), Consistency::Linearizable), 1);
}

#[test]
fn a_node_with_entries_of_a_term_that_was_led_twice_is_excluded() {
    // On a slow machine an election may take more than one term.
    let mut site = until_some("a term is led twice", || {
        let mut site = Rig::bootstrapped(false);
        site.stop_all();
        let copy = site.copy(1, "1 2 3");
        site.start(2, "1 2 3");
        commit(site.node(1), b"with node 2");
        let first = site.stop_all();
        site.swap(1, &copy);
        site.start_all("1 3", "1 2 3");
        commit(site.node(1), b"with node 3");
        (site.status(1).term == first).then_some(site)
    });
    site.start(2, "1 2 3");
    let cause = site.until_excluded(2);
    assert_matches!(cause, ExclusionCause::Diverged { .. });
    commit(site.node(1), b"more");
}

#[test]
fn groups_with_entries_that_share_no_member_only_refuse_each_other() {
    let mut site = Rig::unnamed(false);
    site.tune(|builder| builder.cluster("one name"));
    for (id, commands) in [(1, 1), (2, 2)] {
        site.start(id, &id.to_string());
        (0..commands).for_each(|_| drop(commit(site.node(id), b"own")));
    }
    site.start(1, "1 2");
    for (id, commands) in [(1, 1), (2, 2)] {
        until("it says why", || {
            let mut refusals = site.status(id).refusals.into_iter();
            refusals.any(|refusal| refusal.reason.contains("founded twice"))
        });
        site.node(id).wait_for_leader(DEADLINE).expect("itself");
        assert_eq!(read(site.node(id), Consistency::Linearizable), commands);
    }
}

#[test]
fn a_survey_names_a_member_that_belongs_to_another_cluster() {
    let mut site = Rig::unnamed(true);
    site.start(1, "1");
    commit(site.node(1), b"first");
    site.start_all("1 2", "1 2");
    site.until_members("1 2");
    site.wipe(2);
    // As long as node 2 has no entry, it would take the cluster id of node 1.
    site.stop(1);
    site.start(2, "2");
    commit(site.node(2), b"other");
    site.start(1, "1 2");
    let addrs: Vec<String> = site.list("1 2").into_iter().map(|one| one.addr).collect();
    let survey = |named| Hosts::new(named, Guard::default(), Duration::from_secs(20)).survey(false);
    let found = survey(&addrs[..1]).expect("node 1 answers");
    assert!(found.silent[&addrs[1]].contains("belongs to cluster"));
    let error = survey(&addrs).expect_err("two clusters").to_string();
    assert!(error.contains(&addrs[1]), "{error}");
}

#[test]
fn a_member_that_starts_alone_with_an_empty_directory_stops() {
    for initial_members in ["1", "1 2 3"] {
        let mut site = Rig::unnamed(true);
        site.start_all(initial_members, initial_members);
        commit(site.node(1), b"first");
        site.start_all("1 2 3", "1 2 3");
        site.until_members("1 2 3");
        site.wipe(1);
        site.stop(2);
        site.stop(3);
        site.start(1, "1");
        commit(site.node(1), b"lost");
        site.start_all("2 3", "1 2 3");
        assert_eq!(
            site.until_excluded(1),
            ExclusionCause::FoundedOver,
            "{initial_members}"
        );
        assert_eq!(read(site.node(2), Consistency::Linearizable), 1);
    }
}

#[test]
fn a_second_machine_with_a_members_id_displaces_nobody() {
    let mut site = Rig::bootstrapped(true);
    let before = site.status(1).members;
    let original = site.take(3);
    site.new_address(3);
    site.start_with(
        3,
        Node::builder(NodeId(3), site.path(4), site.list("1 2 3")),
    );
    until("it is refused", || !site.status(3).refusals.is_empty());
    site.stop(2);
    commit(site.node(1), b"with the original");
    assert_eq!(read(&original, Consistency::Linearizable), 2);
    assert_eq!(site.status(1).members, before);
    assert_eq!(original.status().excluded, None);
}

#[test]
fn a_wiped_initial_member_and_one_that_has_never_run_overwrite_nothing() {
    let mut site = Rig::unnamed(true).with_majority();
    site.start_all("1 2", "1 2 3");
    commit(site.node(1), b"first");
    assert_eq!(site.status(site.leader_id()).open_seats, [NodeId(3)]);
    site.until_all_have(1);
    site.stop(1);
    site.wipe(2);
    site.start_all("2 3", "1 2 3");
    until("they have their seats", || site.status(2).applied >= 2);
    site.start(1, "1 2 3");
    assert_eq!(
        site.until_any_excluded("2 3").1,
        ExclusionCause::FoundedOver
    );
    let reset = site.node(1).unsafe_reset_members().and_then(answer);
    reset.expect("there is no leader");
    site.node(1).wait_for_leader(DEADLINE).expect("itself");
    assert_eq!(read(site.node(1), Consistency::Linearizable), 1);
}

#[test]
fn the_members_follow_the_list() {
    let mut site = Rig::unnamed(true);
    site.start(1, "1");
    commit(site.node(1), b"first");
    site.start_all("2 3 1", "1 2 3");
    site.until_members("1 2 3");

    site.start_all("4 5 1", "1 2 3 4 5");
    site.until_problem(1, "has changed on 1 of the connected voters");
    assert_eq!(site.status(1).members.list.len(), 3);
    site.start_all("2 3", "1 2 3 4 5");
    site.until_members("1 2 3 4 5");
    commit(site.node(5), b"second");

    site.start_all("1 3 5", "1 3 5");
    site.until_members("1 3 5");
    until("the others are out", || {
        !site.node(2).is_member() && !site.node(4).is_member()
    });
    site.stop(2);
    site.wipe(4);

    // One is replaced, and one moves.
    site.stop(5);
    site.start_all("4 1 3", "1 3 4");
    site.until_members("1 3 4");
    site.new_address(3);
    site.start_all("3 1 4", "1 3 4");
    site.until_members("1 3 4");
    site.until_all_have(2);
    until("nothing is in the way", || {
        site.status(1).list_problem.is_none()
    });
}

#[test]
fn an_unchanged_list_undoes_no_change_of_an_administrator() {
    let mut site = Rig::bootstrapped(true);
    site.change(&MemberChange::Remove(NodeId(3)));
    site.wipe(3);
    site.start_all("3 1 2", "1 2 3");
    site.until_waits(3);
    // A leader would add the node in its first turn.
    commit(site.node(1), b"second");
    for id in [1, 2] {
        let status = site.status(id);
        assert_eq!(
            (status.members.list, status.list_problem),
            (site.list("1 2"), None)
        );
    }
}

#[test]
fn a_line_that_leads_to_another_cluster_changes_no_member_of_either() {
    let (mut site, other) = (Rig::bootstrapped(true), Rig::bootstrapped(true));
    let right = site.addrs.insert(3, other.addr(3));
    site.start_all("1 2", "1 2 3");
    site.until_problem(1, &format!("node 3 at {}", other.addrs[&3]));
    site.addrs.insert(3, right.expect("it had an address"));
    for site in [&site, &other] {
        commit(site.node(1), b"second");
        site.until_all_have(2);
        site.until_members("1 2 3");
    }
}

#[test]
fn an_empty_node_bootstraps_its_group_once_its_list_is_corrected() {
    let (mut site, other) = (Rig::unnamed(true), Rig::bootstrapped(true));
    let right = site.addrs.insert(3, other.addr(3));
    site.start(1, "1 2 3");
    site.until_waits(1);
    assert_ne!(
        site.status(1).cluster,
        other.status(1).cluster,
        "it has a node 1"
    );
    site.addrs.insert(3, right.expect("it had an address"));
    site.start_all("1 2 3", "1 2 3");
    commit(site.node(1), b"first");
    site.start(1, "1 2 3");
    site.until_all_have(1);
    other.until_all_have(1);
}

#[test]
fn a_list_that_needs_a_lost_majority_names_the_reset() {
    let mut site = Rig::bootstrapped(true);
    site.wipe(2);
    site.wipe(3);
    site.start_all("4 5 1", "1 4 5");
    let dir = site.path(1).join("group-0");
    site.until_problem(
        1,
        &format!("repair --unsafe-reset-members {}`", dir.display()),
    );
    assert_eq!(site.status(1).members.list, site.list("1 2 3"));
    let reset = site.node(1).unsafe_reset_members().and_then(answer);
    reset.expect("there is no leader");
    site.until_members("1 4 5");
    site.until_all_have(1);
}

#[test]
fn a_lost_directory_recovers_its_data_by_itself_and_keeps_its_priority() {
    let mut site = Rig::bootstrapped(true);
    // First as an initial member, then as a member that the log names.
    for (commands, id) in [(2, 3), (3, 3), (4, 1)] {
        let before = site.status(2).members.index;
        site.wipe(id);
        site.start(id, "1 2 3");
        until("it was replaced", || site.status(id).members.index > before);
        site.until_members("1 2 3");
        commit(site.node(id), b"more");
        site.until_all_have(commands);
    }
    let (node, priority) = (NodeId(2), Some(7));
    site.change(&MemberChange::Prioritize { node, priority });
    site.wipe(2);
    site.start(2, "1 2 3");
    until("it votes again", || {
        let status = site.status(2);
        status.is_member && status.role != Role::Learner && status.members.index > 0
    });
    assert_eq!(site.status(2).members.list[1].priority, priority);
}

#[test]
fn a_lost_directory_recovers_its_data_while_its_group_is_quiescent() {
    let mut site = Rig::unnamed(true);
    site.tune(|builder| {
        // A leader ends quiescence by itself after 40 election timeouts, which is later than the
        // test's deadline.
        let timeout = Duration::from_secs(1);
        builder.election_timeout(timeout).rest_after(timeout)
    });
    site.start_all("1 2 3", "1 2 3");
    commit(site.node(1), b"first");
    site.until_all_have(1);
    let leader = site.leader_id();
    let lost = leader % 3 + 1;
    site.wipe(lost);
    until("the group quiesces", || site.status(leader).resting);
    site.start(lost, "1 2 3");
    site.until_waits(lost);
    site.until_members("1 2 3");
}

#[test]
fn a_node_rejoins_with_consent_after_the_members_were_changed() {
    let mut site = Rig::bootstrapped(false);
    let (node, priority) = (NodeId(1), None);
    site.change(&MemberChange::Prioritize {
        node,
        priority: Some(1),
    });
    site.change(&MemberChange::Prioritize { node, priority });
    let before = site.status(site.leader_id()).members.index;
    site.wipe(3);
    site.new_address(3);
    site.tune(|builder| builder.rejoin_with_empty_dir(true));
    site.start(3, "1 2 3");
    until("it was replaced", || site.status(3).members.index > before);
    site.until_members("1 2 3");
    site.until_all_have(1);
}

#[test]
fn a_move_that_has_succeeded_is_in_the_log() {
    let mut site = Rig::bootstrapped(false);
    let logged = site.list("1 2 3");
    site.new_address(3);
    site.start_all("3 1 2", "1 2 3");
    assert_eq!(read(site.node(1), Consistency::Linearizable), 1);
    assert_eq!(site.status(1).members.list, logged);
    let (node, addr) = (NodeId(3), site.addr(3));
    site.change(&MemberChange::Move { node, addr });
    site.until_members("1 2 3");
    site.start_with(
        1,
        Node::builder(NodeId(1), site.path(1), Vec::new()).addr(&site.addrs[&1]),
    );
    assert_eq!(site.status(1).members.list, site.list("1 2 3"));
}

#[test]
fn a_leader_counts_a_follower_that_returns_from_an_earlier_copy() {
    let mut site = Rig::unnamed(false);
    // The leader has to stay.
    site.tune(|builder| builder.election_timeout(Duration::from_secs(2)));
    site.start_all("1 2 3", "1 2 3");
    let leader = site.leader_id();
    let back = leader % 3 + 1;
    let copy = site.copy(back, "1 2 3");
    let index = commit(site.node(leader), b"first").index;
    until("it has acknowledged the entry", || {
        let peers = site.status(leader).peers;
        peers.iter().all(|peer| peer.matched >= index)
    });
    site.wipe(back);
    copy_dir(&copy, &site.path(back));
    site.start(back, "1 2 3");
    until("the leader has noticed", || {
        site.status(leader).lost_by_followers == 1
    });
    site.until_all_have(1);
    until("it has healed", || !site.status(back).healing);
}

#[test]
fn a_restarted_node_keeps_the_committed_entries_that_a_majority_has_lost() {
    let mut site = Rig::bootstrapped(false);
    let copy = site.copy(2, "1 2 3");
    site.stop(3);
    (0..5).for_each(|_| drop(commit(site.node(1), b"lost")));
    site.wipe(2);
    let Status { last, term, .. } = site.status(1);
    site.stop(1);
    copy_dir(&copy, &site.path(2));
    site.start_all("2 3", "1 2 3");
    // They may lead a term of node 1 again, which shows without any commit index. So they go on to
    // a later one.
    while site.status(site.leader_id()).term <= term {
        site.start_all("2 3", "1 2 3");
    }
    (0..9).for_each(|_| drop(commit(site.node(2), b"other")));
    site.start(1, "1 2 3");
    let cause = site.until_excluded(1);
    assert_matches!(cause, ExclusionCause::Diverged { .. });
    assert_eq!(site.status(1).last, last);
}

#[test]
fn a_node_stops_whose_committed_entries_a_majority_has_lost() {
    let mut site = Rig::bootstrapped(false);
    let copy = site.copy(2, "1 2 3");
    site.stop(3);
    (0..5).for_each(|_| drop(commit(site.node(1), b"lost")));
    // Only node 1 has them now, and it is down while the others go on.
    site.stop(1);
    site.wipe(2);
    copy_dir(&copy, &site.path(2));
    site.start_all("2 3", "1 2 3");
    (0..9).for_each(|_| drop(commit(site.node(2), b"other")));
    site.start(1, "1 2 3");
    let cause = site.until_excluded(1);
    assert_matches!(cause, ExclusionCause::Diverged { .. });
    site.start(1, "1 2 3");
    assert_eq!(site.until_excluded(1), cause);
    assert_eq!(read(site.node(2), Consistency::Linearizable), 10);
}
