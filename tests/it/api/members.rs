//! Members that change while the group runs.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringraft::error::{ChangeError, ProposeError, ReadError};
use ringraft::status::{ChangePhase, Role};
use ringraft::{Consistency, Member, Node, NodeId};

use crate::api::{Rig, answer, commit};
use crate::{DEADLINE, until};

/// Proposes numbered commands until it is told to stop. Returns those that were acknowledged, and
/// those whose outcome is unknown.
fn load(nodes: &[Node], is_over: &AtomicBool) -> (Vec<u64>, Vec<u64>) {
    let (mut done, mut unknown) = (Vec::new(), Vec::new());
    let mut next = 0_u64;
    while !is_over.load(Ordering::Relaxed) {
        let node = &nodes[next as usize % nodes.len()];
        let outcome = match node.propose(&next.to_le_bytes()) {
            Ok(pending) => answer(pending).map(drop),
            Err(error) => Err(error),
        };
        match outcome {
            Ok(()) => done.push(next),
            Err(ProposeError::Unknown) => unknown.push(next),
            Err(_) => std::thread::sleep(Duration::from_millis(5)), // No leader at the moment.
        }
        next += 1;
    }
    (done, unknown)
}

#[test]
fn a_group_grows_replaces_a_dead_node_and_its_leader_and_loses_nothing() {
    let mut rig = Rig::named();
    rig.start(1, "1");
    commit(rig.leader(), b"first");
    let is_over = AtomicBool::new(false);
    let first = [rig.node(1).clone()];
    let (done, unknown) = std::thread::scope(|scope| {
        let loading = scope.spawn(|| load(&first, &is_over));
        for id in [2, 3] {
            rig.start(id, "");
            rig.add(id);
        }
        rig.until_agreed(&[1, 2, 3]);

        // Node 2 is dead, and 4 takes its place. Without 2, two of three nodes have to agree all
        // the time.
        rig.stop(2);
        rig.start(4, "");
        let addr = rig.addr(4);
        rig.edit_members(|list| {
            if !list.iter().any(|member| member.id == NodeId(4)) {
                list.push(Member::learner(NodeId(4), addr.clone()));
            }
        });
        rig.edit_members(|list| {
            list.retain(|member| member.id != NodeId(2));
            list.iter_mut().for_each(|member| member.votes = true);
        });
        rig.until_agreed(&[1, 3, 4]);
        is_over.store(true, Ordering::Relaxed);
        loading.join().expect("the load does not panic")
    });
    assert!(done.len() > 10, "{} commands in all that time", done.len());

    // The leader removes itself, and the others go on.
    let leader = rig.leader_id();
    rig.remove(leader);
    let left: Vec<u32> = [1, 3, 4].into_iter().filter(|id| *id != leader).collect();
    until("the removed leader has stepped down", || {
        rig.status(leader).role == Role::Learner
    });
    rig.stop(leader);
    commit(rig.leader(), b"without it");
    rig.until_agreed(&left);

    // The members are in the directories, whatever list a node is started with.
    for id in &left {
        rig.stop(*id);
    }
    for id in &left {
        rig.start(*id, "");
    }
    commit(rig.leader(), b"last");
    rig.until_agreed(&left);
    let clusters = left.iter().map(|id| rig.status(*id).cluster);
    assert_eq!(clusters.collect::<BTreeSet<_>>().len(), 1);
    for id in &left {
        let commands = rig.journal(*id).commands();
        let count = |n: &u64| {
            commands
                .iter()
                .filter(|one| **one == n.to_le_bytes())
                .count()
        };
        for n in &done {
            assert_eq!(count(n), 1, "acknowledged command {n} on node {id}");
        }
        assert!(
            unknown.iter().all(|n| count(n) <= 1),
            "a command was applied twice"
        );
        assert!(commands.contains(&b"without it".to_vec()));
    }
}

#[test]
fn a_change_that_cannot_be_made_is_refused_and_changes_nothing() {
    let mut rig = Rig::named();
    rig.start(1, "1");
    rig.start(2, "");
    commit(rig.leader(), b"first");
    let node = rig.node(1);
    let before = node.members();
    assert_eq!((before.index, before.list.len()), (0, 1));
    assert_eq!(rig.node(2).members().list, [], "it waits to be added");

    let own = before.list[0].clone();
    let with = |member: Member| vec![own.clone(), member];
    let refused = |list: &[Member], expected| match node.change_members(list, expected) {
        Ok(pending) => answer(pending).expect_err("should be refused"),
        Err(error) => error,
    };
    let learner = Member::learner(NodeId(2), "127.0.0.1:1");
    let voter = Member::voter(NodeId(2), "127.0.0.1:1");
    let many = (3..=34).map(|id| Member::learner(NodeId(id), format!("127.0.0.1:{id}")));
    for (list, says) in [
        (vec![], "no member votes"),
        (
            vec![Member::learner(NodeId(1), own.addr.clone())],
            "no member votes",
        ),
        (
            [own.clone()].into_iter().chain(many).collect(),
            "33 nodes are listed, at most 32",
        ),
        (
            with(Member::learner(
                NodeId(2),
                format!("{}:1", "long.".repeat(51)),
            )),
            "at most 255 are allowed",
        ),
        (
            with(Member::voter(NodeId(1), "127.0.0.1:1")),
            "listed twice",
        ),
        (
            with(Member::learner(NodeId(2), own.addr.clone())),
            "same address",
        ),
        (
            with(Member::learner(NodeId(0), "127.0.0.1:1")),
            "0 is not a node id",
        ),
        (
            with(Member::learner(NodeId(2), "nowhere")),
            "port is missing",
        ),
    ] {
        match refused(&list, 0) {
            ChangeError::Invalid(problem) => assert!(problem.contains(says), "{problem}"),
            other => panic!("{other}"),
        }
    }
    assert_eq!(
        refused(&with(learner), 7),
        ChangeError::Outdated { current: 0 }
    );
    assert_eq!(
        refused(&with(voter.clone()), 0),
        ChangeError::NotCaughtUp { node: NodeId(2) }
    );
    let follower = rig.node(2).change_members(&with(voter), 0);
    let not_leader = follower.map(answer).expect("it is taken");
    assert_eq!(not_leader, Err(ChangeError::NotLeader { leader: None }));
    assert_eq!(node.members(), before);
}

#[test]
fn the_status_shows_a_change_the_nodes_it_waits_for_and_who_has_caught_up() {
    let mut rig = Rig::named();
    // The leader keeps leading when the other voter is gone.
    rig.set_election_timeout(Duration::from_secs(10));
    rig.start(1, "1");
    rig.start(2, "");
    rig.add(2);
    let leader = rig.node(1);
    assert_eq!(leader.status().change, None);
    until("the voter has caught up", || {
        let peers = leader.status().peers;
        peers.len() == 1 && peers[0].caught_up
    });
    rig.node(2).abort();
    let mut members = leader.members();
    members.list.push(Member::learner(NodeId(3), "127.0.0.1:1"));
    let pending = leader.change_members(&members.list, members.index);
    until("the change waits for the other voter alone", || {
        let change = leader.status().change;
        change.is_some_and(|change| {
            change.phase == ChangePhase::Final && change.awaited == [NodeId(2)]
        })
    });
    until("the learner is among the peers", || {
        let peers = leader.status().peers;
        peers
            .iter()
            .any(|peer| peer.id == NodeId(3) && !peer.caught_up)
    });
    leader.abort();
    let lost = answer(pending.expect("it is taken"));
    assert_eq!(lost, Err(ChangeError::Unknown));
}

#[test]
fn a_node_without_its_directory_is_no_member_until_it_is_added_again() {
    let mut rig = Rig::named();
    rig.start(1, "1");
    for id in [2, 3] {
        rig.start(id, "");
        rig.add(id);
    }
    commit(rig.leader(), b"first");
    rig.until_agreed(&[1, 2, 3]);
    rig.wipe(3);
    rig.start(3, "");
    until("the others refuse its directory", || {
        let refusals = rig.status(3).refusals;
        let by_peers = refusals.iter().filter(|one| one.by_peer);
        by_peers
            .filter(|one| one.reason.contains("another directory"))
            .filter(|one| one.reason.contains("start that node empty with --rejoin"))
            .count()
            == 2
    });
    assert_eq!(rig.status(3).excluded, None, "it may join again");
    // It does not help 1 to a majority.
    rig.stop(2);
    until("1 has no majority", || rig.status(1).role != Role::Leader);
    rig.start(2, "");

    rig.remove(3);
    rig.add(3);
    rig.until_agreed(&[1, 2, 3]);
    rig.stop(2);
    commit(rig.leader(), b"with 3");
    rig.until_agreed_of(&[1, 3], &[1, 2, 3]);
    let commands = rig.journal(3).commands();
    assert_eq!(commands, [&b"first"[..], b"with 3"]);
}

#[test]
fn a_node_of_another_cluster_does_not_get_the_log_and_never_votes() {
    let mut rig = Rig::named();
    rig.start(1, "1");
    commit(rig.leader(), b"first");
    rig.cluster_name = "another";
    rig.start(2, "");
    let stranger = Member::learner(NodeId(2), rig.addr(2));
    rig.edit_members(|list| {
        list.truncate(1);
        list.push(stranger.clone());
    });
    let node = rig.node(1);
    until("the leader says why it does not answer", || {
        let refusals = node.status().refusals;
        let mut refusals = refusals.iter().filter(|one| one.peer == NodeId(2));
        refusals.any(|one| one.reason.contains("cluster"))
    });
    let mut members = node.members();
    members.list[1].votes = true;
    let promoted = node.change_members(&members.list, members.index);
    assert_eq!(
        promoted.map(answer),
        Ok(Err(ChangeError::NotCaughtUp { node: NodeId(2) }))
    );
    assert_eq!(rig.status(2).last, 0);
    commit(node, b"last");
}

/// The voter 1 and the learner 2.
fn a_voter_and_a_learner(election_timeout: Duration) -> Rig {
    let mut rig = Rig::named();
    rig.set_election_timeout(election_timeout);
    rig.start(1, "1");
    rig.start(2, "");
    let addr = rig.addr(2);
    rig.edit_members(|list| {
        list.truncate(1);
        list.push(Member::learner(NodeId(2), addr.clone()));
    });
    rig.until_agreed(&[1, 2]);
    rig
}

/// With the second voter dead from the start, nothing could be committed any more.
#[test]
fn a_change_whose_new_voter_dies_is_taken_back() {
    let mut rig = a_voter_and_a_learner(Duration::from_millis(500));
    rig.kill(2);
    let node = rig.node(1);
    let mut members = node.members();
    members.list[1].votes = true;
    let changed = node.change_members(&members.list, members.index);
    match answer(changed.expect("it is taken")) {
        // The leader may have noticed already that the node is gone.
        Err(ChangeError::TakenBack | ChangeError::NotCaughtUp { .. }) => {}
        other => panic!("{other:?}"),
    }
    commit(node, b"still alone");
    assert!(!node.members().list[1].votes);
}

/// With so long an election timeout, the leader would wait for the new voter for longer than the
/// test may take.
#[test]
fn an_operator_takes_back_a_change_that_waits_for_a_dead_voter() {
    let rig = a_voter_and_a_learner(10 * DEADLINE);
    let node = rig.node(1).clone();
    let take_back = || answer(node.take_back_change().expect("it is taken"));
    assert_eq!(take_back(), Err(ChangeError::NothingToTakeBack));

    until("2 has acknowledged everything", || {
        let status = node.status();
        let mut peers = status.peers.iter();
        peers.any(|peer| peer.matched == status.last)
    });
    rig.node(2).abort();
    let mut members = node.members();
    members.list[1].votes = true;
    let changed = node.change_members(&members.list, members.index);
    until("the change is in progress", || node.members().changing);
    let joint = node.members();
    let second = node.change_members(&members.list[..1], joint.index);
    assert_eq!(second.map(answer), Ok(Err(ChangeError::InProgress)));
    assert_eq!(
        node.members(),
        joint,
        "the second change has changed nothing"
    );
    take_back().expect("nobody else is needed");
    assert_eq!(
        answer(changed.expect("it is taken")),
        Err(ChangeError::TakenBack)
    );
    commit(&node, b"still alone");
    assert!(!node.members().list[1].votes);
}

/// A removed node no longer learns the outcome of a command.
#[test]
fn a_removed_node_refuses_requests_at_once() {
    let mut rig = Rig::named();
    rig.start_all("1 2 3", "1 2 3");
    commit(rig.leader(), b"first");
    rig.until_agreed(&[1, 2, 3]);
    let leader = rig.leader_id();
    for id in [leader % 3 + 1, leader] {
        assert!(!rig.status(id).removed);
        rig.remove(id);
        let node = rig.node(id).with_timeout(Duration::MAX);
        until("it knows that it was removed", || {
            let status = node.status();
            status.removed && status.role == Role::Learner
        });
        let command = node.propose(b"lost").expect("it is taken");
        assert_eq!(answer(command), Err(ProposeError::Removed));
        let read = |consistency| answer(node.read(b"", consistency).expect("it is taken"));
        let refused = read(Consistency::Linearizable);
        assert_eq!(refused, Err(ReadError::Removed));
        read(Consistency::Stale).expect("what it has applied");
    }
    commit(rig.leader(), b"last");
    let commands = rig.journal(rig.leader_id()).commands();
    assert_eq!(commands, [&b"first"[..], b"last"]);
}

/// The history that the new node gets names the leader with the directory that it had before.
#[test]
fn a_node_catches_up_from_a_leader_that_was_wiped_and_added_again() {
    let mut rig = Rig::named();
    rig.start_all("1 2 3", "1 2 3");
    commit(rig.leader(), b"first");
    rig.until_agreed(&[1, 2, 3]);
    // From here on, the log names the directory of each voter. It is too long for one message.
    rig.edit_members(|list| list[0].priority = Some(1));
    for _ in 0..200 {
        commit(rig.leader(), &[7; 4000]);
    }
    let again = rig.leader_id() % 3 + 1;
    rig.remove(again);
    rig.wipe(again);
    rig.start(again, "");
    rig.add(again);
    until("it leads", || {
        let leader = rig.leader();
        // A transfer may have worked although its answer was lost.
        let leads = leader.status().id.0 == again;
        leads || {
            let transfer = leader.transfer_leadership(Some(NodeId(again)));
            transfer.is_ok_and(|transfer| answer(transfer).is_ok_and(|new| new.id.0 == again))
        }
    });
    rig.start(4, "");
    rig.add(4);
    rig.until_agreed(&[1, 2, 3, 4]);
    commit(rig.leader(), b"last");
}

#[test]
fn a_voter_is_added_after_more_former_members_than_a_node_can_remember() {
    let mut rig = Rig::named();
    rig.start(1, "1");
    let addr = rig.addr(3);
    for id in 10..140 {
        rig.addrs.insert(id, addr.clone());
        rig.start(id, "");
        rig.edit_members(|list| {
            list.truncate(1);
            list.push(Member::learner(NodeId(id), &addr));
        });
        until(format!("node {id} has joined"), || rig.node(id).is_member());
        rig.wipe(id);
    }
    rig.remove(139);
    rig.stop(1);
    rig.start(1, "1");
    rig.start(2, "");
    rig.add(2);
    rig.until_agreed(&[1, 2]);
}
