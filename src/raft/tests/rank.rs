//! Who leads: elections by rank (`rank.rs`), and the transfer policy (`transfer_policy.rs`).

use std::sync::Arc;

use super::cluster::{Cluster, config};
use super::ids;
use crate::raft::tests::node_id;
use crate::raft::{CoreConfig, Lags, Membership, Message};
use crate::types::NodeId;

/// Voters with these priorities, from node 1 on.
fn voters(priorities: &[u16]) -> Membership {
    let all = ids(1..=priorities.len() as u64);
    Membership {
        priorities: all
            .iter()
            .copied()
            .zip(priorities.iter().copied())
            .collect(),
        ..Membership::of_voters(all)
    }
}

/// A group that quiesces when it is idle.
fn seeded(priorities: &[u16], seed: u64) -> Cluster {
    let config = CoreConfig {
        seed,
        quiesce_after_us: 200_000,
        ..config()
    };
    Cluster::new(voters(priorities), &[], config)
}

fn group(priorities: &[u16]) -> Cluster {
    seeded(priorities, 1)
}

/// Runs the group until `is_done`. Returns how long that took, in election timeouts.
fn run_until(cluster: &mut Cluster, is_done: impl Fn(&mut Cluster) -> bool) -> u64 {
    let begin_us = cluster.now_us;
    while !is_done(cluster) {
        cluster.now_us += 1_000;
        assert!(cluster.now_us < begin_us + 100_000_000, "it never happens");
        for envelope in std::mem::take(&mut cluster.net) {
            cluster.deliver(&envelope);
        }
        for id in cluster.ids() {
            cluster.tick(id);
            if cluster.is_up(id) {
                cluster.append_due(id);
            }
            cluster.persist(id, usize::MAX);
        }
        cluster.trace.clear();
    }
    (cluster.now_us - begin_us) / 100_000
}

fn run(cluster: &mut Cluster, timeouts: u64) {
    let end_us = cluster.now_us + timeouts * 100_000;
    run_until(cluster, |cluster| cluster.now_us >= end_us);
}

/// Tells all nodes which hosts are slow, as the consensus stage does.
fn set_slow(cluster: &mut Cluster, slow: &[u64]) {
    for id in cluster.ids() {
        let peers = cluster.ids().into_iter().filter(|peer| *peer != id);
        let lags = Lags {
            own_us: 0,
            peers: peers.map(|peer| (node_id(peer), 0)).collect(),
            slow: ids(slow.iter().copied()),
        };
        cluster.call(id, |core, now_us, _| {
            core.set_lags(Some(Arc::new(lags)));
            if core.has_better_voter() {
                core.wake(now_us);
            }
        });
    }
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
fn transfers_by_hand_that_lie_far_apart_do_not_lengthen_the_pause() {
    let mut cluster = group(&[40, 100, 60]);
    for idle_timeouts in [100, 100, 100, 100, 1] {
        run(&mut cluster, idle_timeouts);
        cluster.transfer(2, Some(1)).expect("it leads");
        run_until(&mut cluster, |cluster| cluster.leader() == Some(1));
        let timeouts = run_until(&mut cluster, |cluster| cluster.leader() == Some(2));
        assert!((29..33).contains(&timeouts), "after {timeouts}");
    }
}

#[test]
fn a_group_of_caretakers_has_a_leader_too() {
    let mut cluster = group(&[0, 0, 0]);
    let timeouts = run_until(&mut cluster, |cluster| cluster.leader().is_some());
    assert!((6..8).contains(&timeouts), "after {timeouts}");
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

#[test]
fn the_best_voter_wins_the_first_election_and_a_dead_leader_delays_none() {
    for seed in 0..50 {
        let mut cluster = seeded(&[99, 100, 98], seed);
        run_until(&mut cluster, |cluster| cluster.committed.last() == 1);
        assert_eq!(cluster.leader(), Some(2), "seed {seed}");
        cluster.crash(2, usize::MAX); // Its connections seem to last.
        let timeouts = run_until(&mut cluster, |cluster| cluster.leader().is_some());
        assert_eq!((cluster.leader(), timeouts < 3), (Some(1), true), "{seed}");
    }
}

#[test]
fn a_better_voter_that_only_seems_to_be_there_costs_two_timeouts() {
    for seed in 0..20 {
        let mut cluster = seeded(&[1000, 900, 1, 0, 0], seed);
        run_until(&mut cluster, |cluster| cluster.committed.last() == 1);
        run(&mut cluster, 1);
        cluster.isolated.insert(2);
        stop(&mut cluster, 1);
        let timeouts = run_until(&mut cluster, |cluster| cluster.leader().is_some());
        assert_eq!((cluster.leader(), timeouts), (Some(3), 2), "seed {seed}");
    }
}

#[test]
fn a_better_voter_that_is_down_delays_no_election() {
    for seed in 0..20 {
        let mut cluster = seeded(&[1000, 900, 1, 0, 0], seed);
        run_until(&mut cluster, |cluster| cluster.committed.last() == 1);
        run(&mut cluster, 1);
        stop(&mut cluster, 2);
        stop(&mut cluster, 1);
        let timeouts = run_until(&mut cluster, |cluster| cluster.leader().is_some());
        assert_eq!((cluster.leader(), timeouts), (Some(3), 0), "seed {seed}");
    }
}

#[test]
fn a_member_that_was_added_later_counts_as_down_until_it_connects() {
    let mut cluster = Cluster::new(voters(&[10, 10, 10]), &[4], config());
    (1..=3).for_each(|id| cluster.peer_down(id, 4));
    run_until(&mut cluster, |cluster| cluster.committed.last() == 1);
    let leader = cluster.leader().expect("it has committed");
    let members = Membership {
        learners: ids([4]),
        ..voters(&[10, 10, 10])
    };
    cluster.change(leader, &members, None).expect("it leads");
    run(&mut cluster, 2);
    assert!((1..=3).all(|id| !cluster.node(id).core().is_connected(NodeId(4))));
    (1..=3).for_each(|id| cluster.peer_up(id, 4));
    run(&mut cluster, 2);
    let members = voters(&[10, 10, 10, 100]);
    cluster.change(leader, &members, None).expect("it leads");
    run_until(&mut cluster, |cluster| cluster.leader() == Some(4));
    run(&mut cluster, 1);
    stop(&mut cluster, 4);
    assert_eq!(run_until(&mut cluster, |it| it.leader().is_some()), 0);
}

#[test]
fn a_slow_host_campaigns_after_a_quick_one_and_before_a_caretaker() {
    for (priorities, winner) in [([100, 50, 10], 3), ([100, 50, 0], 2)] {
        let mut cluster = group(&priorities);
        run_until(&mut cluster, |cluster| cluster.committed.last() == 1);
        run(&mut cluster, 1);
        set_slow(&mut cluster, &[2]);
        stop(&mut cluster, 1);
        let timeouts = run_until(&mut cluster, |cluster| cluster.leader().is_some());
        assert_eq!((cluster.leader(), timeouts), (Some(winner), 0));
    }
}

#[test]
fn a_quiescent_leader_on_a_slow_host_transfers_leadership_but_not_to_a_caretaker() {
    for (priorities, leader) in [([100, 10, 50], 3), ([100, 0, 0], 1)] {
        let mut cluster = group(&priorities);
        run(&mut cluster, 15);
        assert!(cluster.node(1).core().is_quiescent());
        set_slow(&mut cluster, &[1]);
        run(&mut cluster, 2);
        assert_eq!(cluster.leader(), Some(leader));
        run(&mut cluster, 5);
        assert!(cluster.node(leader).core().is_quiescent());
        set_slow(&mut cluster, &[]);
        assert!(run_until(&mut cluster, |it| it.leader() == Some(1)) < 30); // `fail_back_us`
    }
}

/// As the `leader_start` of each other group does that returns to the preferred host.
#[test]
fn a_slow_spell_that_recurs_displaces_an_old_leader_only_once() {
    let mut cluster = group(&[100, 10, 50]);
    run(&mut cluster, 15);
    let leaders = [(); 3].map(|()| {
        set_slow(&mut cluster, &[1]);
        run(&mut cluster, 16);
        let leader = cluster.leader();
        set_slow(&mut cluster, &[]);
        run(&mut cluster, 60);
        leader
    });
    assert_eq!(leaders, [3, 1, 1].map(Some));
}

#[test]
fn a_fail_back_that_has_failed_delays_no_leadership_transfer_for_slowness() {
    let mut cluster = group(&[30, 20, 10]);
    run(&mut cluster, 15);
    let members = voters(&[30, 40, 10]);
    cluster.change(1, &members, None).expect("it leads");
    run_until(&mut cluster, |it| it.node(1).core().is_transferring());
    run_until(&mut cluster, |it| {
        it.net
            .retain(|sent| !matches!(sent.message, Message::TimeoutNow { .. }));
        !it.node(1).core().is_transferring()
    });
    set_slow(&mut cluster, &[1]);
    assert!(run_until(&mut cluster, |it| it.leader() == Some(2)) < 2);
}

#[test]
fn a_changed_priority_acts_at_once_in_a_quiescent_group() {
    let mut cluster = group(&[30, 20, 10]);
    for (priorities, next) in [([0, 20, 10], 2), ([0, 20, 21], 3), ([22, 20, 21], 1)] {
        run(&mut cluster, 6);
        let leader = cluster.leader().expect("nothing has failed");
        assert!(cluster.node(leader).core().is_quiescent());
        let members = voters(&priorities);
        cluster.change(leader, &members, None).expect("it leads");
        assert_eq!(run_until(&mut cluster, |it| it.leader() == Some(next)), 1);
    }
}

#[test]
fn a_leadership_transfer_that_fails_is_repeated_ever_more_rarely() {
    let mut cluster = group(&[30, 20, 10]);
    run(&mut cluster, 6);
    let members = voters(&[30, 40, 10]);
    cluster.change(1, &members, None).expect("it leads");
    let pauses = [(); 4].map(|()| {
        run_until(&mut cluster, |it| {
            it.net
                .retain(|sent| !matches!(sent.message, Message::TimeoutNow { .. }));
            !it.node(1).core().is_transferring()
        });
        run_until(&mut cluster, |it| it.node(1).core().is_transferring())
    });
    assert_eq!(pauses, [1, 29, 29, 59]);
}

#[test]
fn a_preferred_voter_that_crashes_whenever_it_leads_gets_the_group_ever_more_rarely() {
    let mut cluster = group(&[30, 20, 10]);
    run(&mut cluster, 30);
    let waits = [(); 4].map(|()| {
        stop(&mut cluster, 1);
        run_until(&mut cluster, |it| it.leader() == Some(2));
        start(&mut cluster, 1);
        let timeouts = run_until(&mut cluster, |it| it.leader() == Some(1));
        run(&mut cluster, 1);
        timeouts
    });
    assert_eq!(waits, [10, 28, 28, 58]);
}

#[test]
fn the_best_voter_wins_although_another_has_waited_alone() {
    for seed in 0..20 {
        let mut cluster = seeded(&[100, 10, 10], seed);
        [1, 3].into_iter().for_each(|id| stop(&mut cluster, id));
        run(&mut cluster, 8);
        cluster.net.clear(); // There was no connection.
        start(&mut cluster, 1);
        run_until(&mut cluster, |cluster| cluster.leader().is_some());
        assert_eq!(cluster.leader(), Some(1), "seed {seed}");
    }
}
