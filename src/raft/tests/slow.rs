//! Groups whose flushes and round trips take as long as an election timeout, or longer.

use std::collections::{BTreeMap, VecDeque};

use super::cluster::{Cluster, Envelope, config};
use crate::raft::tests::{ids, node_id};
use crate::raft::{CoreConfig, Membership, Message};
use crate::types::NodeId;

/// The election timeout of [`config`].
const TIMEOUT_MS: u64 = 100;

/// A group in which time passes by itself. Node 1 leads at first.
struct Timed {
    cluster: Cluster,
    round_trip_ms: u64,
    /// By node, from node 1 on.
    flush_ms: Vec<u64>,
    /// The running flush of each node: its end, and the number of its writes.
    flushes: BTreeMap<u64, (u64, usize)>,
    arrivals: VecDeque<(u64, Envelope)>,
    sent_entries: u64,
    heartbeats: u64,
}

impl Timed {
    fn new(seed: u64, round_trip_ms: u64, flush_ms: &[u64]) -> Self {
        let membership = Membership {
            voters: (1..=flush_ms.len() as u64).map(node_id).collect(),
            ..Membership::default()
        };
        let mut group = Self {
            cluster: Cluster::new(membership, &[], CoreConfig { seed, ..config() }),
            round_trip_ms: 0,
            flush_ms: vec![0; flush_ms.len()],
            flushes: BTreeMap::new(),
            arrivals: VecDeque::new(),
            sent_entries: 0,
            heartbeats: 0,
        };
        group.cluster.is_traced = false;
        group.cluster.campaign(1);
        group.until_committed(1);
        group.run(10);
        Self {
            round_trip_ms,
            flush_ms: flush_ms.to_vec(),
            sent_entries: 0,
            ..group
        }
    }

    fn run(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.step());
    }

    /// Lets a millisecond pass.
    fn step(&mut self) {
        let cluster = &mut self.cluster;
        let now_ms = cluster.now_us / 1000;
        for envelope in cluster.net.drain(..) {
            match envelope.message {
                Message::Append(append) => self.sent_entries += append.last - append.prev_index,
                Message::Heartbeat { .. } => self.heartbeats += 1,
                _ => {}
            }
            self.arrivals
                .push_back((now_ms + self.round_trip_ms / 2, envelope));
        }
        cluster.now_us += 1000;
        while self.arrivals.front().is_some_and(|it| it.0 <= now_ms + 1) {
            cluster.deliver(&self.arrivals.pop_front().expect("it is due").1);
        }
        for id in cluster.ids() {
            let pending = cluster.pending_writes(id);
            let next = (now_ms + self.flush_ms[id as usize - 1], pending);
            let (end_ms, count) = *self.flushes.entry(id).or_insert(next);
            if count == 0 || end_ms <= now_ms {
                self.flushes.remove(&id);
                cluster.persist(id, count);
            }
            if cluster.is_up(id) && cluster.until_tick_us(id) == 0 {
                cluster.tick(id);
            }
        }
    }

    /// Returns the milliseconds until the entry is committed.
    fn until_committed(&mut self, index: u64) -> u64 {
        let took_ms = (1..200 * TIMEOUT_MS).find(|_| {
            self.step();
            self.cluster.committed.last() >= index
        });
        took_ms.expect("the entry is committed in the end")
    }

    /// Kills the leader. Returns the milliseconds until the next one has committed an entry.
    fn fail_over(&mut self) -> u64 {
        self.cluster.crash(1, 0);
        for id in self.cluster.ids() {
            self.cluster.peer_down(id, 1);
        }
        self.until_committed(2)
    }

    /// Reads on a node each millisecond. Returns the longest time that a read has taken.
    fn longest_read_ms(&mut self, id: u64) -> u64 {
        let waits = (1..=1000).map(|request_id| {
            self.cluster.read(id, request_id);
            self.step();
            self.cluster.node(id).reads.len() as u64 + 1
        });
        waits.max().expect("there were reads")
    }
}

#[test]
fn a_failover_takes_at_most_ten_flushes_and_three_timeouts() {
    for (round_trip_ms, flush_ms) in [
        (0, &[110, 110, 110][..]),
        (30, &[200, 200, 200]),
        (0, &[0, 0, 300]),
        (0, &[1000, 1000, 1000]),
        (30, &[0, 0, 0]),
        (10, &[0, 0, 0, 250, 250]),
    ] {
        let limit_ms = 10 * flush_ms.iter().max().expect("there are nodes") + 3 * TIMEOUT_MS;
        for seed in 0..20 {
            let took_ms = Timed::new(seed, round_trip_ms, flush_ms).fail_over();
            assert!(
                took_ms <= limit_ms,
                "{took_ms} ms: seed {seed}, {flush_ms:?}"
            );
        }
    }
}

#[test]
fn equal_disks_and_crossing_pre_votes_cost_no_second_term() {
    for seed in 0..20 {
        let mut group = Timed::new(seed, 30, &[250; 3]);
        group.fail_over();
        assert_eq!(group.cluster.node(2).core().term(), 2, "seed {seed}");
    }
}

#[test]
fn a_failover_on_a_fast_network_takes_less_than_half_a_timeout() {
    for seed in 0..20 {
        assert!(
            Timed::new(seed, 0, &[0; 3]).fail_over() < TIMEOUT_MS / 2,
            "seed {seed}"
        );
    }
}

#[test]
fn entries_are_sent_once_however_late_they_are_acknowledged() {
    let mut group = Timed::new(1, 30, &[0, 1000, 1000]);
    group.cluster.peer_up(1, 2); // The leader searches the log of this follower first.
    group.cluster.propose(1, &[1; 5]);
    group.until_committed(6);
    group.run(2000);
    assert_eq!(group.sent_entries, 2 * 5);
}

#[test]
fn a_probe_finds_the_loss_of_the_last_append() {
    let mut group = Timed::new(1, 10, &[0; 3]);
    group.cluster.propose(1, &[1]);
    group.cluster.net.clear();
    assert!(group.until_committed(2) < 2 * TIMEOUT_MS);
}

#[test]
fn a_leader_stays_while_its_heartbeats_wait_behind_a_long_frame() {
    let mut group = Timed::new(1, 0, &[0; 3]);
    for ms in 0..10 * TIMEOUT_MS {
        group.cluster.net.retain(|envelope| envelope.from != 1);
        for id in [2, 3].into_iter().filter(|_| ms % 20 == 0) {
            group.cluster.call(id, |core, now_us, _| {
                core.peer_sending(now_us, NodeId(1), 7)
            });
        }
        group.step();
        assert_eq!(group.cluster.leader(), Some(1));
    }
}

#[test]
fn a_read_does_not_wait_for_the_round_trip_of_another() {
    for (voters, id, round_trips) in [(3, 1, 1), (3, 2, 1), (5, 1, 1), (5, 2, 2)] {
        let mut group = Timed::new(1, 40, &vec![0; voters]);
        let took_ms = group.longest_read_ms(id);
        let expected = 40 * round_trips..=50 * round_trips;
        assert!(
            expected.contains(&took_ms),
            "{took_ms} ms on node {id} of {voters}"
        );
        assert!(
            group.heartbeats < 400 * (voters as u64 - 1),
            "reads share confirmations"
        );
    }
}

#[test]
fn a_read_on_a_follower_outlasts_a_lost_request() {
    let mut group = Timed::new(1, 10, &[0; 3]);
    group.cluster.read(2, 7);
    group.cluster.net.clear();
    group.run(2 * TIMEOUT_MS);
    let core = group.cluster.node(2).core();
    assert_eq!(core.bounded_staleness_index(0, u64::MAX), Some(1));
}

#[test]
fn the_long_frames_of_other_groups_do_not_stand_for_a_silent_leader() {
    let mut group = Timed::new(1, 0, &[0; 3]);
    group.cluster.crash(1, 0);
    for frame in 0..20 {
        for id in [2, 3] {
            group.cluster.call(id, |core, now_us, _| {
                core.peer_sending(now_us, NodeId(1), frame)
            });
        }
        group.run(20);
    }
    assert!(group.cluster.leader().is_some());
}

#[test]
fn the_read_of_an_open_voter_record_needs_a_confirmation() {
    let mut group = Timed::new(1, 0, &[0; 3]);
    group.cluster.call(1, |core, now_us, _| {
        core.read_with_confirmation(now_us, NodeId(2), 1, 7)
    });
    let is_confirmation = |it: &Envelope| matches!(it.message, Message::Heartbeat { round: 1, .. });
    assert!(group.cluster.net.len() == 2 && group.cluster.net.iter().all(is_confirmation));
}

#[test]
fn a_new_connection_ends_the_wait_for_a_grown_timeout() {
    let mut group = Timed::new(1, 0, &[0, 0, 0]);
    let (core, now_us, _) = group.cluster.input(2);
    (2..=7).for_each(|term| core.become_follower(term, None));
    assert_eq!(core.leaderless_terms(), 6);
    core.await_outcome();
    assert!(core.timer.due_us() >= now_us + 32 * TIMEOUT_MS * 1000);
    group.cluster.peer_up(2, 3);
    let due_us = group.cluster.node(2).core().timer.due_us();
    assert!(due_us <= now_us + 3 * TIMEOUT_MS * 1000);
}

#[test]
fn a_follower_that_leaves_the_campaign_to_others_fails_its_reads() {
    let membership = Membership {
        priorities: vec![(NodeId(2), 0)],
        ..Membership::of_voters(ids([1, 2, 3]))
    };
    let mut group = Timed::new(1, 0, &[0, 0, 0]);
    group.cluster = Cluster::new(membership, &[], config());
    group.cluster.campaign(1);
    group.until_committed(1);
    group.run(10);
    group
        .cluster
        .call(2, |core, now_us, _| core.read(now_us, 1));
    group.cluster.now_us += 2 * TIMEOUT_MS * 1000;
    group.cluster.tick(2);
    let core = group.cluster.node(2).core();
    assert_eq!((core.reads.len(), core.leader()), (0, Some(NodeId(1))));
}
