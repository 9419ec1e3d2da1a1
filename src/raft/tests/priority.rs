//! The rules of `priority.rs`, as tables and as they work in a group.

use super::cluster::{Cluster, config};
use crate::raft::priority::{campaigns, yields_after};
use crate::raft::{Id, Membership};

#[test]
fn a_node_campaigns_if_no_connected_voter_should_lead_instead() {
    // The node's own priority, the highest among the others that are connected, and after how many
    // passes it campaigns.
    for (own, highest, passes) in [
        (None, None, 0),
        (None, Some(100), 0), // Without a priority it campaigns as ever.
        (Some(100), Some(40), 0),
        (Some(40), Some(40), 0),
        (Some(40), None, 0), // The preferred node is down.
        (Some(90), Some(100), 2),
        (Some(40), Some(100), 10), // 100, 80, 64, 52, 42, 32
        (Some(1), Some(11), 2),
        (Some(1), Some(20), 4),
        (Some(0), Some(100), 5),
        (Some(0), Some(0), 5),
        (Some(0), None, 5),
    ] {
        let needed = (0..100).find(|&count| campaigns(own, highest, count));
        assert_eq!(needed, Some(passes), "{own:?}, others {highest:?}");
        assert!(campaigns(own, highest, passes + 1), "and from then on");
    }
}

#[test]
fn a_leader_yields_to_a_higher_priority() {
    // The leader's priority, that of a voter that is ready, and for how many election timeouts it
    // must have been ready.
    for (own, other, timeouts) in [
        (None, None, None),
        (None, Some(100), Some(10)),
        (None, Some(1), Some(10)),
        (None, Some(0), None),
        (Some(0), None, Some(0)),
        (Some(40), None, None),
        (Some(40), Some(40), None),
        (Some(100), Some(40), None),
        (Some(0), Some(0), None),
        (Some(40), Some(100), Some(10)),
        (Some(0), Some(1), Some(0)),
    ] {
        assert_eq!(yields_after(own, other), timeouts, "{own:?}, {other:?}");
    }
}

/// A group of nodes with these priorities, from node 1 on, all connected.
fn group(priorities: &[u16]) -> Cluster {
    let ids = 1..=priorities.len() as u64;
    let membership = Membership {
        voters: ids.clone().map(Id).collect(),
        priorities: ids
            .clone()
            .map(Id)
            .zip(priorities.iter().copied())
            .collect(),
        ..Membership::default()
    };
    let mut cluster = Cluster::new(membership, &[], config());
    for (id, peer) in ids
        .clone()
        .flat_map(|id| ids.clone().map(move |peer| (id, peer)))
    {
        if id != peer {
            cluster.peer_up(id, peer);
        }
    }
    cluster
}

/// Runs the group until `is_done`. Returns how long that took, in election timeouts.
fn run_until(cluster: &mut Cluster, is_done: impl Fn(&Cluster) -> bool) -> u64 {
    let begin_us = cluster.now_us;
    while !is_done(cluster) {
        cluster.now_us += 1_000;
        assert!(cluster.now_us < begin_us + 100_000_000, "it never happens");
        for id in cluster.ids() {
            cluster.tick(id);
            cluster.persist(id, usize::MAX);
        }
        for envelope in std::mem::take(&mut cluster.net) {
            cluster.deliver(&envelope);
        }
        cluster.trace.clear();
    }
    (cluster.now_us - begin_us) / 100_000
}

/// Stops a node, and reports that to the others.
fn stop(cluster: &mut Cluster, id: u64) {
    cluster.crash(id, usize::MAX);
    for peer in cluster.ids() {
        cluster.peer_down(peer, id);
    }
}

fn start(cluster: &mut Cluster, id: u64) {
    cluster.start(id);
    for peer in cluster.ids() {
        if peer != id && cluster.is_up(peer) {
            cluster.peer_up(peer, id);
            cluster.peer_up(id, peer);
        }
    }
}

#[test]
fn the_highest_priority_leads_and_leads_again_after_its_return() {
    let mut cluster = group(&[40, 100, 60]);
    let timeouts = run_until(&mut cluster, |cluster| cluster.leader().is_some());
    assert_eq!((cluster.leader(), timeouts < 3), (Some(2), true));

    // A preferred node that is down costs no time: 3 is next.
    stop(&mut cluster, 2);
    let timeouts = run_until(&mut cluster, |cluster| cluster.leader().is_some());
    assert_eq!((cluster.leader(), timeouts < 3), (Some(3), true));

    start(&mut cluster, 2);
    let timeouts = run_until(&mut cluster, |cluster| cluster.leader() == Some(2));
    assert!((10..13).contains(&timeouts), "after {timeouts}");
}

#[test]
fn a_transfer_by_hand_is_not_undone_at_once() {
    let mut cluster = group(&[40, 100, 60]);
    run_until(&mut cluster, |cluster| cluster.leader() == Some(2));
    run_until(&mut cluster, |cluster| cluster.committed.last() == 1);
    cluster.transfer(2, Some(1)).expect("it leads");
    run_until(&mut cluster, |cluster| cluster.leader() == Some(1));
    let timeouts = run_until(&mut cluster, |cluster| cluster.leader() == Some(2));
    assert!((29..33).contains(&timeouts), "after {timeouts}"); // `fail_back_us`
}

#[test]
fn a_group_of_caretakers_has_a_leader_too() {
    let mut cluster = group(&[0, 0, 0]);
    let timeouts = run_until(&mut cluster, |cluster| cluster.leader().is_some());
    assert!((5..13).contains(&timeouts), "after {timeouts}");
}

#[test]
fn a_caretaker_leads_only_while_nobody_else_can() {
    let mut cluster = group(&[0, 50, 0]);
    stop(&mut cluster, 2);
    run_until(&mut cluster, |cluster| cluster.leader().is_some());
    assert_ne!(cluster.leader(), Some(2));
    start(&mut cluster, 2);
    let timeouts = run_until(&mut cluster, |cluster| cluster.leader() == Some(2));
    assert!(timeouts < 3, "after {timeouts}");
}
