//! Processes that should not run meet a healthy group: old machines, copies, another cluster, a
//! node from a trial.

use std::io;

use ringraft::{Batch, StateMachine};

use super::*;

impl Rig {
    /// Starts a node that is no server of this site.
    fn start_outsider(&self, id: u32, dir: &Path, list: &[Member]) -> Node {
        let builder = small(Node::builder(NodeId(id), dir, list.to_vec()));
        builder
            .start(Machine::new(&Journal::default()))
            .expect("the node starts")
    }

    /// Stops a node, and returns a copy of its directory.
    fn stop_and_copy(&mut self, id: u32) -> PathBuf {
        self.stop(id);
        let copy = self.file(&format!("copy-{id}"));
        copy_dir(&self.path(id), &copy);
        copy
    }
}

fn until_refusal(node: &Node, says: &str) {
    until(says, || {
        let refusals = node.status().refusals;
        refusals.iter().any(|it| it.reason.contains(says))
    });
}

fn assert_has_no_majority(node: &Node) {
    // A proposal fails at once before any election.
    let _ = node.wait_for_leader(Duration::from_secs(1));
    let node = node.with_timeout(Duration::from_secs(1));
    assert!(
        node.propose(b"without a majority")
            .and_then(answer)
            .is_err()
    );
}

#[test]
fn old_machines_that_boot_after_a_move_displace_nobody_and_have_no_vote() {
    let mut site = Rig::bootstrapped(false);
    let (old_list, mut old_dirs) = (site.list("1 2 3"), Vec::new());
    for id in [2, 3] {
        old_dirs.push((id, site.stop_and_copy(id)));
        site.new_address(id);
        site.start(id, "1 2 3");
        let (node, addr) = (NodeId(id), site.addr(id));
        site.change(&MemberChange::Move { node, addr });
        site.until_members("1 2 3");
        site.until_all_have(1);
    }
    let start = |(id, dir): &(u32, PathBuf)| site.start_outsider(*id, dir, &old_list);
    let old: Vec<Node> = old_dirs.iter().map(start).collect();
    for node in [site.node(1), &old[0], &old[1]] {
        until("it shows a refusal", || !node.status().refusals.is_empty());
    }
    commit(site.node(3), b"second");
    site.until_all_have(2);

    site.stop(2);
    site.stop(3);
    for node in [site.node(1), &old[0], &old[1]] {
        until_refusal(node, "is not at the address of its seat");
        assert_has_no_majority(node);
    }
    site.start_all("2 3", "1 2 3");
    assert!(read(site.node(2), Consistency::Linearizable) >= 2);
}

#[test]
fn a_copy_at_a_listed_address_gives_no_majority_until_it_is_moved() {
    let mut site = Rig::bootstrapped(false);
    let (old_list, old_dir) = (site.list("1 2 3"), site.stop_and_copy(3));
    site.new_address(3);
    site.stop(2);
    // The old machine helps to commit a write that neither node 2 nor the copy has.
    let old = site.start_outsider(3, &old_dir, &old_list);
    commit_at_least_once(site.node(1), b"second");
    let count = read(site.node(1), Consistency::Linearizable);
    site.stop(1);
    old.shutdown().expect("it stops");
    site.start_all("2 3", "1 2 3");
    for id in [2, 3] {
        until_refusal(site.node(id), "node 3 is not at the address of its seat");
        assert_has_no_majority(site.node(id));
    }
    site.start(1, "1 2 3");
    let (node, addr) = (NodeId(3), site.addr(3));
    site.change(&MemberChange::Move { node, addr });
    site.until_all_have(count);
    until("the refusals have ended", || {
        (1..=3).all(|id| site.status(id).refusals.is_empty())
    });
}

#[test]
fn a_copy_gives_a_pair_no_majority() {
    let mut site = Rig::bootstrapped(false);
    site.change(&MemberChange::Remove(NodeId(3)));
    site.stop(3);
    site.until_members("1 2");
    let (old_list, old_dir) = (site.list("1 2"), site.stop_and_copy(2));
    site.new_address(2);
    site.start(2, "1 2");
    for id in [1, 2] {
        until_refusal(site.node(id), "node 2 is not at the address of its seat");
        assert_has_no_majority(site.node(id));
    }
    site.stop(2);
    let _original = site.start_outsider(2, &old_dir, &old_list);
    commit_at_least_once(site.node(1), b"second");
}

#[test]
fn a_voter_that_has_missed_a_promotion_elects_no_copy() {
    let mut site = Rig::bootstrapped(false);
    site.start(4, "1 2 3 4");
    site.change(&MemberChange::Add(site.list("4").remove(0)));
    site.change(&MemberChange::Demote(NodeId(4)));
    until("node 3 has node 4 as a learner", || {
        let members = site.status(3).members;
        !members.changing && members == site.status(site.leader_id()).members
    });
    site.stop(3);
    site.change(&MemberChange::Promote(NodeId(4)));
    site.change(&MemberChange::Remove(NodeId(2)));
    site.stop(2);
    site.until_members("1 3 4");
    site.stop(1);
    site.stop(4);

    site.new_address(4);
    site.start_all("3 4", "1 3 4");
    assert_has_no_majority(site.node(4));
    site.start(1, "1 3 4");
    commit_at_least_once(site.node(1), b"second");
}

#[test]
fn an_edited_list_moves_a_node_although_a_new_one_is_absent() {
    let mut site = Rig::bootstrapped(true);
    site.stop(3);
    site.new_address(3);
    site.start_all("1 2 3", "1 2 3 4");
    site.until_members("1 2 3");
    site.stop(1);
    site.until_all_have(1);
}

#[test]
fn a_change_that_needs_a_moved_member_moves_it_or_names_that_step() {
    let mut site = Rig::bootstrapped(false);
    until("all seats are held", || {
        (1..=3).all(|id| site.status(id).open_seats.is_empty())
    });
    site.new_address(3);
    site.start(3, "1 2 3");
    for id in [1, 2] {
        until_refusal(site.node(id), "node 3 is not at the address of its seat");
    }
    let addrs = Vec::from_iter(site.list("1 2").into_iter().map(|it| it.addr));
    let mut hosts = Hosts::new(&addrs, Guard::default(), DEADLINE);
    let removal = hosts.change_members(0, &MemberChange::Remove(NodeId(1)), None);
    let error = removal.expect_err("node 2 alone is no majority");
    assert!(error.to_string().contains("ringraft admin move"), "{error}");

    let set = hosts.change_members(0, &MemberChange::Set(site.list("3")), None);
    set.expect("it moves the seat first");
    site.until_members("3");
    assert_eq!(read(site.node(3), Consistency::Linearizable), 1);
}

#[test]
fn a_node_whose_address_is_spelled_otherwise_has_not_moved() {
    let mut site = Rig::bootstrapped(false);
    site.stop(2);
    site.stop(3);
    let mut list = site.list("1 2 3");
    let (host, port) = list[2].addr.rsplit_once(':').expect("it has a port");
    list[2].addr = format!("{host}:0{port}");
    site.start_with(3, Node::builder(NodeId(3), site.path(3), list));
    commit_at_least_once(site.node(3), b"second");
}

#[test]
fn nodes_that_have_all_moved_at_once_need_a_reset() {
    let mut site = Rig::bootstrapped(true);
    site.stop_all();
    (1..=3).for_each(|id| site.new_address(id));
    site.start_all("1 2 3", "1 2 3");
    site.until_problem(1, "--unsafe-reset-members");
    (2..=3).for_each(|id| site.wipe(id));
    let reset = site.node(1).unsafe_reset_members().and_then(answer);
    reset.expect("it has no leader");
    site.start_all("2 3", "1 2 3");
    site.until_members("1 2 3");
    site.until_all_have(1);
}

#[test]
fn a_cluster_that_has_had_an_address_does_not_stop_the_one_that_has_it_now() {
    let mut site = Rig::bootstrapped(false);
    let retired = site.list("1 2 3");
    let dirs = [1, 2].map(|id| (id, site.stop_and_copy(id)));
    (1..=3).for_each(|id| site.wipe(id));
    (1..=2).for_each(|id| site.new_address(id));
    site.start_all("1 2 3", "1 2 3");
    commit(site.node(1), b"first");
    site.until_all_have(1);

    let old = dirs.map(|(id, dir)| site.start_outsider(id, &dir, &retired));
    commit_at_least_once(&old[0], b"in the retired cluster");
    for node in [site.node(3), &old[0], &old[1]] {
        until_refusal(node, "is not cluster");
    }
    site.stop(1);
    commit_at_least_once(site.node(3), b"second");
    assert!((2..=3).all(|id| site.status(id).excluded.is_none()));

    until("the retired cluster has removed the address", || {
        let is_done = old.iter().all(|node| node.members().list.len() == 2);
        for node in old.iter().filter(|_| !is_done) {
            drop(
                node.change_members(&retired[..2], node.members().index)
                    .and_then(answer),
            );
        }
        is_done
    });
    until("the alarms have ended", || {
        old.iter()
            .chain([site.node(3)])
            .all(|node| node.status().refusals.is_empty())
    });
}

/// Starts the only voter of a history of its own, with a command.
fn start_history(site: &Rig, id: u32, addr: &str, cluster: &str) -> Node {
    let dir = site.file(&format!("{cluster}-{id}"));
    let builder = Node::builder(NodeId(id), dir, vec![Member::voter(NodeId(id), addr)]);
    let started = small(builder).cluster(cluster).start(Server::default());
    let node = started.expect("the node starts");
    commit_at_least_once(&node, b"of a client");
    node
}

/// Gives an only voter this learner, which it then dials, or none.
fn set_learner(node: &Node, learner: Option<Member>) {
    until("the members are changed", || {
        let mut members = node.members();
        members.list.retain(|member| member.votes);
        members.list.extend(learner.clone());
        node.change_members(&members.list, members.index)
            .and_then(answer)
            .is_ok()
    });
}

fn until_no_refusal(node: &Node) {
    until("the alarm has ended", || node.status().refusals.is_empty());
}

#[test]
fn a_node_shows_another_history_that_dials_it_under_any_id_until_that_ends() {
    let cases = [(1, "other", "is not cluster"), (3, "one", "wrong node")];
    let dialers = cases.map(|(id, cluster, words)| {
        let site = Rig::unnamed(false);
        let addrs = &site.addrs;
        let dialer = start_history(&site, 1, &addrs[&1], "one");
        let dialed = start_history(&site, id, &addrs[&2], cluster);
        set_learner(&dialer, Some(Member::learner(NodeId(2), &addrs[&2])));
        for node in [&dialer, &dialed] {
            until_refusal(node, words);
        }
        dialed.shutdown().expect("it stops in order");
        (dialer, site)
    });
    for (dialer, _) in &dialers {
        until_no_refusal(dialer);
    }
}

#[test]
fn initial_members_serve_when_another_cluster_has_left_the_address_of_the_third() {
    let mut site = Rig::unnamed(false).with_majority();
    let other = start_history(&site, 7, &site.addrs[&3], "other");
    for id in [1, 2] {
        site.start(id, "1 2 3");
        until_refusal(site.node(id), "is not cluster");
    }
    other.shutdown().expect("it stops in order");
    commit_at_least_once(site.node(1), b"first");
}

#[test]
fn a_meeting_within_a_cluster_ends_when_no_side_names_the_other_or_one_stops() {
    let site = Rig::unnamed(false);
    let addrs = &site.addrs;
    let both = [1, 2].map(|id| start_history(&site, id, &addrs[&id], "same"));
    let meet = |dialer: &Node, id| {
        set_learner(dialer, Some(Member::learner(NodeId(id), &addrs[&id])));
        both.iter()
            .for_each(|node| until_refusal(node, "different groups"));
    };
    meet(&both[0], 2);
    set_learner(&both[0], None);
    both.iter().for_each(until_no_refusal);
    meet(&both[1], 1);
    both[0].shutdown().expect("it stops in order");
    until_no_refusal(&both[1]);
}

#[test]
fn of_two_survivors_that_were_both_reset_one_stops() {
    let mut site = Rig::bootstrapped(true);
    site.stop_all();
    for id in [1, 2] {
        site.start(id, "1 2 3");
        let reset = site.node(id).unsafe_reset_members().and_then(answer);
        reset.expect("there is no leader");
        site.stop(id);
    }
    site.start_all("1 2", "1 2 3");
    assert_eq!(
        site.until_any_excluded("1 2").1,
        ExclusionCause::FoundedOver
    );
}

/// Counts the commands of clients.
#[derive(Default)]
struct Server(u64);

impl StateMachine for Server {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            self.0 += u64::from(!entry.command.starts_with(b"own"));
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0.to_le_bytes());
    }

    fn housekeeping(&self) -> Vec<Vec<u8>> {
        vec![b"own".to_vec()]
    }
}

#[test]
fn a_node_from_a_trial_stops_no_group_with_data() {
    let site = Rig::unnamed(false);
    let start = |id| {
        let builder = small(Node::builder(NodeId(id), site.path(id), site.list("1 2 3")));
        let builder = builder.found_with_all(false);
        builder.start(Server::default()).expect("the node starts")
    };
    let trial = [1, 2, 3].map(start);
    commit_at_least_once(&trial[2], b"own address");
    for node in trial {
        node.shutdown().expect("it stops in order");
    }
    for id in [1, 2] {
        std::fs::remove_dir_all(site.path(id)).expect("it exists");
    }
    let used = [1, 2].map(start);
    commit_at_least_once(&used[0], b"of a client");
    let unused = start(3);
    for node in used.iter().chain([&unused]) {
        until_refusal(node, "different groups");
    }
    (0..20).for_each(|_| commit_at_least_once(&used[1], b"more"));
    assert!(used.iter().all(|node| node.status().excluded.is_none()));
}

#[test]
fn an_initial_member_without_commands_takes_no_entry_of_another_bootstrap() {
    let mut site = Rig::unnamed(false).with_majority();
    site.start_all("1 2 3", "1 2 3");
    until("it has its seat", || {
        let status = site.status(3);
        status.applied >= status.members.index.max(2) && status.open_seats.is_empty()
    });
    let last = site.status(3).last;
    site.stop(3);
    (1..=2).for_each(|id| site.wipe(id));
    site.start_all("1 2", "1 2 3");
    commit_at_least_once(site.node(1), b"of the second founding");
    site.start(3, "1 2 3");
    let status = until_some("it is refused, or excluded", || {
        Some(site.status(3)).filter(|it| it.excluded.is_some() || !it.refusals.is_empty())
    });
    assert!(status.last <= last + 1, "{} entries", status.last);
    assert!(site.journal(3).commands().is_empty());
    commit_at_least_once(site.node(2), b"more");
}

/// A pause of the process can end a connection, and leave the outcome of a command unknown. A test
/// that counts no commands repeats such a one.
fn commit_at_least_once(node: &Node, command: &[u8]) {
    until("a command is committed", || {
        node.propose(command).and_then(answer).is_ok()
    });
}
