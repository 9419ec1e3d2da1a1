//! Groups on overloaded hosts: a node gets one turn in each pass of its host.

use std::sync::Arc;

use super::cluster::{Cluster, Envelope, config};
use crate::raft::log::LogId;
use crate::raft::tests::node_id;
use crate::raft::{Core, CoreConfig, Lags, Membership, Message, Sample};
use crate::types::NodeId;

/// The election timeout of [`config`].
const TIMEOUT_MS: u64 = 100;
const IDS: [u64; 3] = [1, 2, 3];

/// Three voters. Node 1 leads at first, in term 1.
struct Lagging {
    cluster: Cluster,
    /// The length of each host's passes.
    lag_ms: [u64; 3],
    is_lost: fn(&Envelope) -> bool,
    delivered: Vec<Envelope>,
    /// The node whose program has reported a stall.
    stalled: Option<u64>,
    /// The hosts that call themselves slow.
    slow: Vec<NodeId>,
}

impl Lagging {
    fn new(config: CoreConfig, lag_ms: [u64; 3]) -> Self {
        let membership = Membership {
            voters: IDS.map(node_id).into(),
            ..Membership::default()
        };
        let mut group = Self {
            cluster: Cluster::new(membership, &[], config),
            lag_ms: [0; 3],
            is_lost: |_| false,
            delivered: Vec::new(),
            stalled: None,
            slow: Vec::new(),
        };
        group.cluster.is_traced = false;
        // A node that grants leases does not vote right after its start.
        group.cluster.now_us = TIMEOUT_MS * 1000;
        for id in IDS {
            group.cluster.input(id).0.reset_election_timer();
        }
        group.cluster.campaign(1);
        group.run(30);
        assert_eq!(group.cluster.leader(), Some(1));
        group.delivered.clear();
        group.lag_ms = lag_ms;
        group.announce(lag_ms, &IDS);
        group
    }

    /// Tells all nodes the lags. The hosts that are not `alive` are silent.
    fn announce(&mut self, lag_ms: [u64; 3], alive: &[u64]) {
        let lag_us = |id: u64| lag_ms[id as usize - 1] * 1000;
        for id in IDS {
            let peers = alive.iter().filter(|peer| **peer != id);
            let peers = peers.map(|&peer| (node_id(peer), lag_us(peer))).collect();
            let lags = Arc::new(Lags {
                own_us: lag_us(id),
                peers,
                slow: self.slow.clone(),
            });
            self.cluster
                .call(id, |core, _, _| core.set_lags(Some(lags)));
        }
    }

    fn core(&self, id: u64) -> &Core {
        self.cluster.node(id).core()
    }

    fn run(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.step());
    }

    /// Returns the milliseconds until the condition holds.
    fn until(&mut self, holds: impl Fn(&Self) -> bool) -> u64 {
        let took_ms = (1..100 * TIMEOUT_MS).find(|_| {
            self.step();
            holds(self)
        });
        took_ms.expect("the condition holds in the end")
    }

    /// Lets a millisecond pass. As in the consensus stage, timers precede messages and the disk.
    fn step(&mut self) {
        let cluster = &mut self.cluster;
        cluster.now_us += 1000;
        cluster.net.retain(|it| !(self.is_lost)(it));
        let mut waiting = std::mem::take(&mut cluster.net);
        for (id, lag_ms) in IDS.into_iter().zip(self.lag_ms) {
            if !cluster.is_up(id) || !(cluster.now_us / 1000).is_multiple_of(lag_ms.max(1)) {
                continue;
            }
            let flushed = cluster.pending_writes(id);
            if cluster.until_tick_us(id) == 0 {
                cluster.tick(id);
            }
            for envelope in waiting.extract_if(.., |it| it.to == id) {
                cluster.deliver(&envelope);
                self.delivered.push(envelope);
            }
            if flushed > 0 {
                cluster.persist(id, flushed);
            }
            if self.stalled == Some(id) {
                let now_us = cluster.now_us;
                let core = cluster.input(id).0;
                let sample = Sample {
                    committed: core.commit(),
                    applied: core.commit(),
                    is_program_stalled: true,
                    ..Sample::default()
                };
                core.check_health(now_us, sample);
                if let Some((leader, delays)) = core.due_report() {
                    cluster
                        .input(leader.to_u64())
                        .0
                        .peer_delays(now_us, node_id(id), delays);
                }
            }
        }
        waiting.append(&mut cluster.net);
        cluster.net = waiting;
    }

    fn count(&self, to: u64, is_counted: fn(&Message) -> bool) -> usize {
        let delivered = self.delivered.iter();
        delivered
            .filter(|it| it.to == to && is_counted(&it.message))
            .count()
    }

    fn has_campaigned(&self) -> bool {
        let mut delivered = self.delivered.iter();
        delivered.any(|it| matches!(it.message, Message::Vote { .. }))
    }
}

fn with_leases() -> CoreConfig {
    CoreConfig {
        lease_us: Some(90_000),
        ..config()
    }
}

#[test]
fn overload_causes_no_election_and_the_group_quiesces() {
    for lag_ms in [[300; 3], [600, 300, 300], [0, 300, 500], [0, 0, 300]] {
        let config = CoreConfig {
            quiesce_after_us: 200_000,
            ..config()
        };
        let mut group = Lagging::new(config, lag_ms);
        group.cluster.propose(1, &[1]);
        group.until(|group| IDS.iter().all(|id| group.core(*id).is_quiescent()));
        assert_eq!(group.cluster.committed.last(), 2, "{lag_ms:?}");
        assert!(!group.has_campaigned(), "{lag_ms:?}");
    }
}

#[test]
fn a_failover_under_overload_takes_one_term_and_the_return_none() {
    for seed in 0..10 {
        let lag_ms = [200, 300, 300 + 20 * seed];
        let mut group = Lagging::new(CoreConfig { seed, ..config() }, lag_ms);
        group.cluster.crash(1, 0);
        group.is_lost = |it| it.to == 1;
        group.cluster.peer_down(2, 1);
        group.cluster.peer_down(3, 1);
        group.until(|group| group.cluster.committed.last() == 2);

        group.cluster.start(1);
        group.is_lost = |_| false;
        group.announce(lag_ms, &IDS);
        for id in [2, 3] {
            group.cluster.peer_up(id, 1);
            group.cluster.peer_up(1, id);
        }
        group.until(|group| group.core(1).commit() == 2);
        assert_eq!(IDS.map(|id| group.core(id).term()), [2; 3], "seed {seed}");
    }
}

#[test]
fn a_silent_host_has_no_allowance() {
    let mut group = Lagging::new(config(), [0; 3]);
    group.announce([500; 3], &IDS);
    group.is_lost = |it| it.from == 1;
    group.run(3 * TIMEOUT_MS);
    assert!(!group.has_campaigned());
    group.announce([500; 3], &[2, 3]);
    assert!(group.until(|group| group.cluster.leader() != Some(1)) < TIMEOUT_MS / 2);
}

#[test]
fn a_live_host_covers_for_a_mute_group_only_for_the_allowance() {
    let longest_ms = 32 * TIMEOUT_MS;
    for (lag_ms, allowance_ms) in [(0, 0), (100, 400), (1 << 40, longest_ms)] {
        let mut group = Lagging::new(config(), [0; 3]);
        group.announce([lag_ms / 2; 3], &IDS);
        group.is_lost = |it| it.from == 1;
        let took_ms = group.until(|group| group.core(2).term() > 1);
        let expected_ms = allowance_ms..allowance_ms + 2 * TIMEOUT_MS;
        assert!(expected_ms.contains(&took_ms), "{took_ms} ms");
    }
}

#[test]
fn a_leader_that_sends_and_does_not_receive_is_replaced() {
    let mut group = Lagging::new(config(), [0; 3]);
    group.announce([100; 3], &IDS);
    let alone = Lags {
        own_us: 100_000,
        peers: Vec::new(),
        slow: Vec::new(),
    };
    group.cluster.input(1).0.set_lags(Some(Arc::new(alone)));
    group.is_lost = |it| it.to == 1;
    assert!(group.until(|group| !group.core(1).is_leader()) <= 2 * TIMEOUT_MS);
    assert!(group.until(|group| group.cluster.leader().is_some()) <= 10 * TIMEOUT_MS);
}

#[test]
fn a_follower_without_a_link_to_a_lagging_leader_does_not_depose_it() {
    let mut group = Lagging::new(config(), [300, 300, 0]);
    group.is_lost = |it| matches!((it.from, it.to), (1, 3) | (3, 1));
    group.cluster.peer_down(3, 1);
    group.run(40 * TIMEOUT_MS);
    assert!(group.has_campaigned());
    assert_eq!(group.cluster.leader(), Some(1));
    assert_eq!(group.core(2).term(), 1);
}

/// Node 3 announces no lag.
#[test]
fn only_a_lagging_peer_gets_fewer_heartbeats_and_leases_keep_their_pace() {
    let mut group = Lagging::new(with_leases(), [0; 3]);
    group.announce([500, 500, 0], &IDS);
    group.run(10 * TIMEOUT_MS);
    let heartbeats = |to| group.count(to, |it| matches!(it, Message::Heartbeat { .. }));
    assert_eq!([2, 3].map(heartbeats), [10, 50]);
    let requests = |to| group.count(to, |it| matches!(it, Message::LeaseRequest { .. }));
    assert_eq!([2, 3].map(requests), [50, 50]);
}

#[test]
fn lost_entries_and_a_lost_transfer_are_repeated_under_lag() {
    let mut group = Lagging::new(config(), [0; 3]);
    group.announce([500; 3], &IDS);
    group.cluster.propose(1, &[1]);
    group.cluster.net.clear();
    assert!(group.until(|group| group.core(2).commit() == 2) <= 2 * TIMEOUT_MS + 10);
    group.cluster.transfer(1, Some(2)).expect("it begins");
    group.cluster.net.clear();
    assert!(group.until(|group| group.core(2).is_leader()) < TIMEOUT_MS / 2);
}

#[test]
fn an_allowance_extends_no_lease_and_confirms_no_read() {
    let mut group = Lagging::new(with_leases(), [0; 3]);
    group.announce([500; 3], &IDS);
    let has_lease = |it: &Lagging| it.core(1).lease_index(it.cluster.now_us).is_some();
    assert!(has_lease(&group));
    group.is_lost = |_| true;
    group.cluster.read(1, 1);
    assert!(group.until(|group| !has_lease(group)) < TIMEOUT_MS);
    group.run(10 * TIMEOUT_MS);
    assert!(group.core(1).is_leader());
    assert_eq!(group.cluster.node(1).reads.len(), 1);
}

#[test]
fn an_election_that_has_failed_is_repeated_without_an_allowance() {
    for is_split in [true, false] {
        let mut group = Lagging::new(config(), [0; 3]);
        group.announce([500; 3], &IDS);
        if !is_split {
            // Only node 2 can win.
            group.is_lost = |it| it.to == 3;
            group.cluster.propose(1, &[1]);
            group.run(10);
        }
        group.cluster.crash(1, 0);
        group.is_lost = |it| it.to == 1 || it.from == 1;
        for id in [2, 3] {
            group.cluster.peer_down(id, 1);
            group.cluster.campaign(id);
            if is_split {
                group
                    .cluster
                    .call(id, |core, _, _| core.become_candidate(None));
            } else {
                group.run(5); // Node 3 ignores the first request.
            }
        }
        let took_ms = group.until(|group| group.cluster.leader().is_some());
        assert!(took_ms < 5 * TIMEOUT_MS, "{took_ms} ms");
    }
}

#[test]
fn a_leader_that_lags_alone_is_replaced_after_the_usual_timeout() {
    for seed in 0..20 {
        let others_ms = seed % 2 * 30;
        let lag_ms = [800, others_ms, others_ms];
        let mut group = Lagging::new(CoreConfig { seed, ..config() }, lag_ms);
        group.slow = vec![NodeId(1)];
        group.announce(lag_ms, &IDS);
        let took_ms = group.until(|group| [2, 3].iter().any(|id| group.core(*id).is_leader()));
        // That leaves time for a split vote, in which no candidate waits for the slow voter.
        assert!(
            took_ms < 5 * TIMEOUT_MS + 10 * others_ms,
            "seed {seed}: {took_ms} ms"
        );
        let term = group.core(2).term();
        group.run(50 * TIMEOUT_MS);
        assert_eq!(
            IDS.map(|id| group.core(id).term()),
            [term; 3],
            "seed {seed}"
        );
    }
}

#[test]
fn a_lagging_leader_stays_if_every_quorum_needs_a_lagging_host() {
    let mut group = Lagging::new(config(), [600, 0, 600]);
    group.run(50 * TIMEOUT_MS);
    assert!(!group.has_campaigned());

    let mut group = Lagging::new(config(), [600, 0, 0]);
    group.cluster.crash(3, 0);
    group.is_lost = |it| it.to == 3;
    group.slow = vec![NodeId(1)];
    group.announce([600, 0, 0], &[1, 2]);
    group.run(9 * TIMEOUT_MS); // After its trial it transfers its leadership.
    assert!(!group.has_campaigned());
}

#[test]
fn a_stalled_program_transfers_leadership_under_any_lag_and_gets_nothing_back() {
    for lag_ms in [[0; 3], [80, 0, 0], [300; 3], [0, 300, 300]] {
        let mut group = Lagging::new(config(), lag_ms);
        group.stalled = Some(1);
        let leads = |group: &Lagging| [2, 3].into_iter().find(|id| group.core(*id).is_leader());
        let took_ms = group.until(|group| leads(group).is_some());
        let max_lag_ms = lag_ms.into_iter().fold(0, u64::max);
        assert!(
            took_ms <= 2 * TIMEOUT_MS + 10 * max_lag_ms,
            "{lag_ms:?}: {took_ms} ms"
        );
        group.run(TIMEOUT_MS + 6 * max_lag_ms);
        let leader = group.core(leads(&group).expect("the successor stays"));
        assert_eq!(
            leader.stalled_successor(Some(NodeId(1))),
            Some(NodeId(1)),
            "{lag_ms:?}"
        );
    }
}

#[test]
fn a_voter_on_a_slow_host_is_no_healthy_successor() {
    let mut group = Lagging::new(config(), [0; 3]);
    let lags = Lags {
        own_us: 0,
        peers: vec![(NodeId(2), 0), (NodeId(3), 0)],
        slow: vec![NodeId(2)],
    };
    group.cluster.input(1).0.set_lags(Some(Arc::new(lags)));
    let is_healthy = [2, 3].map(|id| group.core(1).is_healthy_successor(node_id(id)));
    assert_eq!(is_healthy, [false, true]);
}

/// A vote request of node 3 for term 2, whose log ends at `last_index` of term 1.
fn ask_for_vote(group: &mut Lagging, last_index: u64) {
    group.cluster.call(2, |core, _, _| {
        core.on_vote(
            NodeId(3),
            2,
            false,
            LogId {
                term: 1,
                index: last_index,
            },
            None,
        )
    });
}

#[test]
fn a_leader_on_a_slow_host_does_not_keep_its_followers_from_voting() {
    for (slow, term) in [(vec![], 1), (vec![3], 1), (vec![1], 2)] {
        let mut group = Lagging::new(config(), [0; 3]);
        let lags = Lags {
            own_us: 0,
            peers: vec![(NodeId(1), 0), (NodeId(3), 0)],
            slow: slow.into_iter().map(node_id).collect(),
        };
        group.cluster.input(2).0.set_lags(Some(Arc::new(lags)));
        ask_for_vote(&mut group, 9);
        assert_eq!(group.core(2).term(), term);
    }
}

#[test]
fn an_election_waits_only_for_the_quickest_quorum_and_not_after_a_refusal() {
    let mut group = Lagging::new(config(), [0; 3]);
    group.announce([250, 100, 100], &IDS);
    group.cluster.call(2, |core, _, sizes| {
        core.become_follower(1, None);
        core.campaign(sizes);
    });
    let core = group.cluster.input(2).0;
    let (now_us, due_us) = (core.now_us, core.timer.due_us());
    for (late_ms, is_late) in [(799, true), (800, false)] {
        core.now_us = due_us + late_ms * 1000;
        assert_eq!(core.is_late_by_lag(), is_late, "{late_ms} ms");
    }
    core.now_us = now_us;
    ask_for_vote(&mut group, 0);
    assert_eq!((group.core(2).term(), group.core(2).vote()), (2, None));
    assert!(!group.core(2).is_late_by_lag());
}
