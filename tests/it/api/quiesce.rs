//! Idle groups: they quiesce, and wake when something happens.

use std::time::Duration;

use ringraft::status::Role;
use ringraft::{Consistency, Node};

use super::hosts::{commit, group_on};
use super::{DEADLINE, Machine, Rig, answer, until};

/// Opens groups that quiesce soon, on all hosts, and waits until they do. Each has applied a
/// command.
fn open_quiescent(hosts: &Rig, ids: std::ops::Range<u32>) -> Vec<Vec<Node>> {
    let open = |id| {
        let open = |host| {
            group_on(host, id, &hosts.places.members)
                .rest_after(Duration::from_millis(200))
                .start(Machine::default())
        };
        let nodes = hosts.hosts.iter().map(open);
        let nodes: Result<Vec<Node>, _> = nodes.collect();
        nodes.expect("the group opens")
    };
    let groups: Vec<Vec<Node>> = ids.map(open).collect();
    for group in &groups {
        assert_eq!(commit(&group[0], b"x"), 1);
    }
    until_quiescent(&groups);
    groups
}

fn until_quiescent(groups: &[Vec<Node>]) {
    until("all groups quiesce", || {
        let mut nodes = groups.iter().flatten();
        nodes.all(|node| node.status().resting)
    });
}

/// The messages that passed between the stages of these nodes.
fn messages<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> u64 {
    let rings = nodes.into_iter().flat_map(|node| node.status().rings);
    rings.map(|ring| ring.sent).sum()
}

#[test]
fn a_quiescent_group_exchanges_no_messages_and_answers_as_usual() {
    let hosts = Rig::three_hosts();
    let groups = open_quiescent(&hosts, 0..8);
    let open = |host| {
        group_on(host, 100, &hosts.places.members)
            .rest_after(None)
            .start(Machine::default())
            .expect("it opens")
    };
    let awake: Vec<Node> = hosts.hosts.iter().map(open).collect();
    assert_eq!(commit(&awake[0], b"x"), 1);
    until_quiescent(&groups);
    let (before, before_awake) = (messages(groups.iter().flatten()), messages(&awake));
    until("the other group has exchanged heartbeats", || {
        messages(&awake) > before_awake + 50
    });
    assert_eq!(messages(groups.iter().flatten()), before);
    assert!(awake.iter().all(|node| !node.status().resting));
    for group in &groups {
        let follower = group.iter().find(|node| node.status().role != Role::Leader);
        let follower = follower.expect("two of three follow");
        assert_eq!(commit(follower, b"x"), 2);
        let read = follower.read(b"", Consistency::Linearizable);
        read.and_then(answer).expect("it is answered");
    }
    until_quiescent(&groups);
}

#[test]
fn a_group_quiesces_again_after_another_node_was_made_the_leader() {
    let hosts = Rig::three_hosts();
    let groups = open_quiescent(&hosts, 0..1);
    let leader = groups[0]
        .iter()
        .find(|node| node.status().role == Role::Leader);
    let leader = leader.expect("the group has one");
    let transferred = leader.transfer_leadership(None).expect("it begins");
    answer(transferred).expect("another node leads");
    until_quiescent(&groups);
}

/// A follower stays quiescent for 60 s at most, and the test waits for half of that.
#[test]
fn quiescent_groups_elect_another_leader_when_theirs_is_gone() {
    let hosts = Rig::three_hosts();
    let groups = open_quiescent(&hosts, 0..12);
    let leads = |node: &Node| node.status().role == Role::Leader;
    let gone = groups[0].iter().position(leads).expect("there is a leader");
    for group in &groups {
        group[gone].abort();
    }
    let others = || (0..3).filter(|at| *at != gone);
    for (id, group) in groups.iter().enumerate() {
        until(format!("group {id} has another leader"), || {
            others().any(|at| leads(&group[at]))
        });
        let first = others().next().expect("two are left");
        assert_eq!(commit(&group[first], b"x"), 2, "group {id}");
    }
    until("those that are left quiesce without the third", || {
        groups
            .iter()
            .all(|group| others().all(|at| group[at].status().resting))
    });
}

#[test]
fn a_quiescent_leader_learns_what_its_followers_attach() {
    let hosts = Rig::three_hosts();
    let groups = open_quiescent(&hosts, 0..1);
    let leader = groups[0]
        .iter()
        .find(|node| node.status().role == Role::Leader);
    let leader = leader.expect("there is a leader");
    for node in &groups[0] {
        node.set_ack_metadata(b"zone").expect("it is short");
    }
    until("the leader knows it", || {
        let peers = leader.status().peers;
        peers.len() == 2 && peers.iter().all(|peer| peer.ack_metadata == b"zone")
    });
    leader.wait_for_leader(DEADLINE).expect("it still leads");
}
