//! Random runs from a seed: lost, duplicated and reordered messages, slow disks, crashes that lose unflushed writes,
//! partitions, and in every second run changes of the members. `cluster` checks every step. In the end all faults stop, and within a bounded time the group must have a leader,
//! commit, and agree.
//!
//! `RAFT_SEEDS=5000` runs more seeds, `RAFT_SEED=17` runs only that one.

use super::cluster::{Cluster, Counts, config};
use crate::raft::rng::Rng;
use crate::raft::{Core, Membership};

const STEPS: usize = 1500;

struct Run {
    cluster: Cluster,
    rng: Rng,
    /// Percentage of lost messages.
    loss: u64,
    /// The leader's disk is the slowest, so the others must commit without it.
    slow_leader: bool,
    has_changes: bool,
    next_read: u64,
}

fn membership(rng: &mut Rng) -> Membership {
    let voters = |count: u64| (1..=count).collect();
    match rng.below(8) {
        0 => Membership::of_voters(voters(1)),
        1 => Membership::of_voters(voters(2)),
        2 => Membership::of_voters(voters(4)),
        3 => Membership::of_voters(voters(5)),
        4 => Membership {
            voters: vec![1, 2, 3],
            outgoing: vec![3, 4, 5],
            learners: vec![6],
            ..Membership::default()
        },
        5 => Membership {
            voters: voters(3),
            learners: vec![4],
            ..Membership::default()
        },
        _ => Membership::of_voters(voters(3)),
    }
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let mut config = config();
        config.seed = seed;
        config.max_append_bytes = 1 + rng.below(40);
        config.max_inflight_bytes = config.max_append_bytes * (1 + rng.below(4));
        config.max_inflight_messages = 1 + rng.below(6) as usize;
        if rng.below(3) == 0 {
            let timeout_us = config.election_timeout_us;
            config.lease_us = Some(crate::raft::lease_duration_us(timeout_us, 0));
        }
        let has_changes = seed % 2 == 1;
        let joining: &[u64] = if has_changes { &[7, 8] } else { &[] };
        let cluster = Cluster::new(membership(&mut rng), joining, config);
        let (loss, slow_leader) = (rng.below(20), rng.below(2) == 0);
        Self {
            cluster,
            rng,
            loss,
            slow_leader,
            has_changes,
            next_read: 1,
        }
    }

    fn random_node(&mut self) -> u64 {
        let at = self.rng.below(self.cluster.nodes.len() as u64);
        self.cluster.nodes[at as usize].id
    }

    /// Lets the leader finish its change, or take it back, and now and then begin another one.
    fn change_members(&mut self) {
        let Some(leader) = self.cluster.leader() else {
            return;
        };
        if self.cluster.append_due(leader) || self.rng.below(3) > 0 {
            return;
        }
        let core = self.cluster.node(leader).core.as_ref().expect("it leads");
        let mut target = core.membership().1.clone();
        for _ in 0..1 + self.rng.below(3) {
            let id = self.random_node();
            let may_vote = target.learners.contains(&id);
            target.voters.retain(|voter| *voter != id);
            target.learners.retain(|learner| *learner != id);
            match self.rng.below(10) {
                0..6 if may_vote => target.voters.push(id),
                0..8 => target.learners.push(id),
                _ => {}
            }
        }
        let _ = self.cluster.change(leader, &target, None); // Often there is a reason to refuse it.
    }

    fn step(&mut self) {
        if self.has_changes && self.rng.below(6) == 0 {
            self.change_members();
        }
        let id = self.random_node();
        match self.rng.below(100) {
            0..45 => self.deliver_one(),
            45..65 => {
                let some = 1 + self.rng.below(4) as usize;
                let slow = self.slow_leader && self.cluster.leader() == Some(id);
                if !slow || self.rng.below(20) == 0 {
                    self.cluster.persist(id, some);
                }
            }
            65..75 => {
                self.cluster.now_us += self.rng.below(8_000);
                for id in self.cluster.ids() {
                    self.cluster.tick(id);
                }
            }
            75..77 => {
                let (leader, to) = (self.cluster.leader().unwrap_or(id), self.random_node());
                let to = Some(to).filter(|_| self.rng.below(3) == 0);
                let _ = self.cluster.transfer(leader, to); // Often there is a reason to refuse it.
            }
            77..90 => {
                let leader = self.cluster.leader().unwrap_or(id);
                let id = if self.rng.below(4) == 0 { id } else { leader };
                let (count, bytes) = (1 + self.rng.below(4), self.rng.below(30));
                // A caller keeps its proposals back during a transfer. It would do no harm if it did not.
                let core = self.cluster.node(id).core.as_ref();
                if !core.is_some_and(Core::is_paused) || self.rng.below(8) == 0 {
                    self.cluster.propose(id, count, bytes);
                }
            }
            90..95 => {
                let request_id = self.next_read;
                self.next_read += 1;
                self.cluster.read(id, request_id);
            }
            95 => self.crash_or_start(id),
            96 => {
                // Mostly without a partition, or little is ever committed.
                if self.cluster.isolated.is_empty() {
                    self.cluster.isolated.insert(id);
                } else {
                    self.cluster.isolated.clear();
                }
            }
            97 => {
                let peer = self.random_node();
                self.cluster.peer_down(id, peer);
                self.cluster.peer_up(id, peer);
            }
            98 => self.cluster.campaign(id),
            _ => {
                let most = self.rng.below(4) == 0;
                self.cluster.net.retain(|_| !most);
            }
        }
    }

    /// Delivers one of the messages in flight. It may be lost instead, or stay in flight as a duplicate.
    fn deliver_one(&mut self) {
        let count = self.cluster.net.len() as u64;
        if count == 0 {
            return;
        }
        // Mostly in order, as on a connection.
        let at = if self.rng.below(3) == 0 {
            self.rng.below(count)
        } else {
            0
        } as usize;
        let envelope = if self.rng.below(12) == 0 {
            self.cluster.net[at].clone()
        } else {
            self.cluster.net.remove(at)
        };
        if self.rng.below(100) >= self.loss {
            self.cluster.deliver(&envelope);
        }
    }

    fn crash_or_start(&mut self, id: u64) {
        let down = self
            .cluster
            .ids()
            .into_iter()
            .find(|&id| !self.cluster.is_up(id));
        if let Some(id) = down.filter(|_| self.rng.below(4) > 0) {
            self.cluster.start(id);
        } else if self.cluster.is_up(id) {
            let pending = self.cluster.pending_writes(id) as u64;
            self.cluster.counts.crashes_with_writes += u64::from(pending > 0);
            let kept = self.rng.below(pending + 1) as usize;
            self.cluster.crash(id, kept);
        }
    }

    /// Stops all faults. Within 30 election timeouts there must be a leader whose next entry reaches every node, and reads
    /// must be answered.
    fn recover(&mut self) {
        self.cluster.isolated.clear();
        for id in self.cluster.ids() {
            if !self.cluster.is_up(id) {
                self.cluster.start(id);
            }
        }
        let deadline_us = self.cluster.now_us + 3_000_000;
        let mut proposed = None;
        let mut read_at = None;
        loop {
            assert!(
                self.cluster.now_us < deadline_us,
                "no agreement in 30 election timeouts"
            );
            self.cluster.now_us += 1000;
            for id in self.cluster.ids() {
                self.cluster.tick(id);
                self.cluster.persist(id, usize::MAX);
            }
            for envelope in std::mem::take(&mut self.cluster.net) {
                self.cluster.deliver(&envelope);
            }
            if self.has_changes
                && let Some(leader) = self.cluster.leader()
            {
                self.cluster.append_due(leader);
            }
            match (proposed, self.cluster.leader()) {
                (None, Some(leader)) if self.cluster.propose(leader, 1, 1) => {
                    proposed = self.cluster.node(leader).log.last().copied();
                }
                // Another leader replaced the entry before it was committed.
                (Some(entry), Some(leader)) if !self.cluster.node(leader).log.contains(&entry) => {
                    proposed = None;
                }
                (Some(entry), _) if self.cluster.committed.contains(&entry) => {
                    let all = self.cluster.committed.len() as u64;
                    let members = self.cluster.members();
                    let is_over = !self.has_changes || !self.cluster.is_changing();
                    let done = is_over
                        && members.iter().all(|id| {
                            let core = self.cluster.node(*id).core.as_ref();
                            core.is_some_and(|core| core.commit == all)
                        });
                    match read_at {
                        None if done => {
                            read_at = Some(self.cluster.counts.reads_ready);
                            for id in self.cluster.ids() {
                                self.next_read += 1;
                                self.cluster.read(id, self.next_read);
                            }
                        }
                        Some(before) if self.cluster.counts.reads_ready > before => return,
                        _ => {}
                    }
                }
                _ => {}
            }
        }
    }
}

fn run(seed: u64) -> Counts {
    let mut run = Run::new(seed);
    for _ in 0..STEPS {
        run.step();
        run.cluster.trace.clear();
    }
    run.recover();
    run.cluster.counts
}

/// The value of an environment variable, if it is set.
pub(super) fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    let parsed = text.parse();
    Some(parsed.unwrap_or_else(|_| panic!("{variable} is `{text}`, which is not a number")))
}

#[test]
fn random_faults_break_no_promise() {
    let seeds = match number("RAFT_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("RAFT_SEEDS").unwrap_or(200),
    };
    let many = seeds.end - seeds.start >= 100;
    let mut sum = Counts::default();
    for seed in seeds {
        let counts = std::panic::catch_unwind(|| run(seed))
            .unwrap_or_else(|_| panic!("RAFT_SEED={seed} fails; see the first panic above"));
        sum.leaderships += counts.leaderships;
        sum.truncations += counts.truncations;
        sum.reads_ready += counts.reads_ready;
        sum.leases += counts.leases;
        sum.crashes_with_writes += counts.crashes_with_writes;
        sum.commits_ahead_of_own_disk += counts.commits_ahead_of_own_disk;
        sum.changes += counts.changes;
        sum.changes_taken_back += counts.changes_taken_back;
        sum.transfers += counts.transfers;
    }
    if many {
        // Runs without these events would prove little.
        assert!(sum.leaderships > 400, "{sum:?}");
        assert!(sum.truncations > 40, "{sum:?}");
        assert!(sum.reads_ready > 500, "{sum:?}");
        assert!(sum.leases > 5000, "{sum:?}");
        assert!(sum.crashes_with_writes > 200, "{sum:?}");
        assert!(sum.commits_ahead_of_own_disk > 20, "{sum:?}");
        assert!(sum.changes > 30, "{sum:?}");
        assert!(sum.changes_taken_back > 5, "{sum:?}");
        assert!(sum.transfers > 10, "{sum:?}");
    }
}
