//! Random runs of groups of cores with faults, each determined by a seed.
//!
//! Messages are late, lost, duplicated and reordered. Nodes crash and lose unflushed writes, lose
//! durable data, pause, and are cut off in one or both directions. Disks are slow. Every step
//! checks the invariants of `cluster`. Then the faults stop, and within a bounded time there must
//! be a leader, proposals must reach every node, reads must be answered, and an idle group must
//! send heartbeats only.
//!
//! `RINGRAFT_RAFT_SEEDS=20000` runs more seeds; `RINGRAFT_RAFT_SEED=17` runs only that one and
//! prints every event.

mod faults;
mod world;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use self::world::{Kind, World};
use super::cluster::{Cluster, Node, config};
use crate::raft::rng::Rng;
use crate::raft::tests::{ids, node_id};
use crate::raft::{CoreConfig, Membership, lease_duration_us};

const ELECTION_US: u64 = 100_000;
const HEARTBEAT_US: u64 = 20_000;
const DISK_STALL_US: u64 = 300_000;
const FAULTS_US: u64 = 2_000_000;
/// Time limit for everything that must happen once the faults have stopped.
const RECOVERY_US: u64 = 20 * ELECTION_US;

/// Events without which the runs would prove little, and the count that each must exceed per 100
/// seeds.
const EXPECTED: [(&str, u64); 14] = [
    ("elections", 200),
    ("committed entries", 5000),
    ("commits ahead of the own disk", 10),
    ("truncations", 20),
    ("reads", 3000),
    ("valid leases", 2500),
    ("crashes with writes", 100),
    ("snapshots", 10),
    ("losses", 10),
    ("wipes", 5),
    ("healed losses", 5),
    ("changes", 50),
    ("changes taken back", 3),
    ("transfers", 25),
];

fn world(seed: u64, is_traced: bool) -> World {
    let mut rng = Rng::new(seed);
    let (voters, outgoing, learners) = match seed % 10 {
        0 => (1, vec![], vec![]),
        1 => (2, vec![], vec![]),
        2 => (4, vec![], vec![]),
        3 | 4 => (5, vec![], vec![]),
        5 => (3, vec![3, 4, 5], vec![]),
        6 => (3, vec![3, 4, 5], vec![6]),
        7 => (3, vec![], vec![4]),
        _ => (3, vec![], vec![]),
    };
    let mut initial_membership = Membership::of_voters(ids(1..=voters));
    (initial_membership.outgoing, initial_membership.learners) = (ids(outgoing), ids(learners));
    let has_changes = seed / 10 % 2 == 1;
    let last = initial_membership
        .members()
        .max()
        .expect("a group has members")
        .to_u64();
    let joining = Vec::from_iter((last + 1..=last + 2).filter(|_| has_changes));
    let config = CoreConfig {
        election_timeout_us: ELECTION_US,
        heartbeat_us: HEARTBEAT_US,
        fail_back_us: 10 * ELECTION_US,
        disk_stall_us: DISK_STALL_US,
        max_append_bytes: 1 + rng.below(550),
        max_inflight_messages: 1 + rng.below(8) as usize,
        max_inflight_bytes: 1 + rng.below(2100),
        lease_us: (rng.below(3) == 0).then(|| lease_duration_us(ELECTION_US, 0)),
        ..config()
    };
    let mut cluster = Cluster::new(initial_membership, &joining, config);
    (cluster.is_traced, cluster.trace) = (is_traced, Vec::new());
    let mut world = World::new(cluster, has_changes, rng);
    // The second start gives each node a clock of its own.
    for id in world.cluster.ids() {
        world.cluster.crash(id, 0);
        world.start(id);
    }
    world.after(1_000, 0, Kind::Other, World::apply_load);
    world.after(50_000, 0, Kind::Other, World::inject_fault);
    if has_changes {
        world.after(1_000, 0, Kind::Other, World::change_members);
    }
    world
}

fn run(world: &mut World) {
    world.run_for(FAULTS_US);
    world.stop_faults();
    world.expect("all have all entries", RECOVERY_US, World::all_have_all);
    // Late messages may still cause an election; give them time to arrive.
    world.run_for(12 * ELECTION_US);
    world.expect("changes are finished", RECOVERY_US, World::removed_know);

    let leader = world.leader().expect("a part of the last condition");
    let (committed, reads) = (world.cluster.committed.last(), world.count("reads"));
    for _ in 0..10 {
        world.propose(leader);
        for id in world.cluster.ids() {
            world.read(id);
        }
        world.run_for(3_000);
    }
    world.expect("proposals and reads finish", 5 * ELECTION_US, |world| {
        world.all_have_all() && world.cluster.nodes.values().all(|it| it.reads.is_empty())
    });
    assert!(committed + 10 <= world.cluster.committed.last());
    assert!(reads < world.count("reads"), "no read was answered");
    let has_recovered = |node: &Node| node.disk.lost.is_none();
    assert!(world.cluster.nodes.values().all(has_recovered));

    // An idle group keeps its leader. For each follower it sends one heartbeat and one reply, and
    // as much again for a lease. Messages that were reordered and repeated have arrived by then.
    world.run_for(ELECTION_US);
    let (before, elections) = (world.count("messages"), world.count("elections"));
    world.run_for(10 * HEARTBEAT_US);
    let sent = world.count("messages") - before;
    let each = world.cluster.config.lease_us.map_or(2, |_| 4);
    let quiet = each * 11 * (world.cluster.nodes.len() as u64 - 1);
    assert!(sent <= quiet, "{sent} messages in an idle group");
    assert_eq!(world.leader(), Some(leader));
    assert_eq!(world.count("elections"), elections);
}

/// The conditions after the faults.
impl World {
    fn expect(&mut self, what: &str, us: u64, holds: impl Fn(&Self) -> bool) {
        assert!(self.run_until(us, holds), "not within {us} us: {what}");
    }

    fn count(&self, event: &str) -> u64 {
        self.cluster.counts.get(event).copied().unwrap_or(0)
    }

    fn members_of(&self, leader: u64) -> impl Iterator<Item = &Node> {
        let (_, members) = self.cluster.node(leader).core().membership();
        members.members().map(|id| self.cluster.node(id.to_u64()))
    }

    /// The leader that every member follows.
    fn leader(&self) -> Option<u64> {
        let leader = self.cluster.leader()?;
        let follows = |node: &Node| node.core().leader() == Some(node_id(leader));
        self.members_of(leader).all(follows).then_some(leader)
    }

    fn all_have_all(&self) -> bool {
        self.leader().is_some_and(|leader| {
            let last = self.cluster.node(leader).log.last();
            let has = |node: &Node| node.log.last() == last && node.commit == last;
            self.members_of(leader).all(has)
        })
    }

    /// Whether the last change is finished, and every removed node knows of its removal or can ask
    /// no member.
    fn removed_know(&self) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        let (_, members) = self.cluster.membership_of(leader);
        let asks_members = |(id, node): (&u64, &Node)| {
            let (_, known) = self.cluster.membership_after(&node.log);
            let knows_member = members.members().any(|member| known.is_voter(member));
            !members.has(node_id(*id)) && node.core().may_campaign() && knows_member
        };
        let is_over = !self.has_changes || !members.is_joint() && members.is_voter(node_id(leader));
        is_over && !self.cluster.nodes.iter().any(asks_members)
    }
}

/// The value of an environment variable, if it is set.
fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    let parsed = text.parse();
    Some(parsed.unwrap_or_else(|_| panic!("{variable} is `{text}`, which is not a number")))
}

#[test]
fn random_faults_break_no_invariant() {
    let only = number("RINGRAFT_RAFT_SEED");
    let seeds = number("RINGRAFT_RAFT_SEEDS").unwrap_or(320);
    let mut sums = BTreeMap::from(EXPECTED.map(|(event, _)| (event, 0)));
    for seed in only.map_or(0..seeds, |seed| seed..seed + 1) {
        let mut world = world(seed, only.is_some());
        let passed = catch_unwind(AssertUnwindSafe(|| run(&mut world))).is_ok();
        world.print_trace();
        assert!(passed, "RINGRAFT_RAFT_SEED={seed} repeats this failure");
        let committed = ("committed entries", world.cluster.committed.last());
        for (event, count) in world.cluster.counts.into_iter().chain([committed]) {
            *sums.entry(event).or_default() += count;
        }
    }
    println!("{sums:?}");
    if only.is_none() && seeds >= 100 {
        for (event, least) in EXPECTED {
            assert!(100 * sums[event] > least * seeds, "too few {event}");
        }
    }
}
