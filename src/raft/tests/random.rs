//! Random runs of groups of cores with faults, each determined by a seed.
//!
//! Messages are late, lost, duplicated and reordered. Machines crash and lose unflushed writes, lose durable data, pause, and
//! are cut off in one or both directions. Disks are slow. Every step checks the [`invariants`]. Then the faults stop, and
//! within a bounded time there must be a leader, proposals must reach every machine, reads must be answered, and an idle
//! group must send heartbeats only.
//!
//! `RINGRAFT_RAFT_SEEDS=20000` runs more seeds; `RINGRAFT_RAFT_SEED=17` runs only that one and prints every event.

mod faults;
mod invariants;
mod machine;
mod members;
mod world;

use crate::raft::rng::Rng;
use crate::raft::{CoreConfig, Membership};

use self::world::World;
use super::chaos::number;

const ELECTION_US: u64 = 100_000;
const HEARTBEAT_US: u64 = 20_000;
const DISK_STALL_US: u64 = 300_000;
const FAULTS_US: u64 = 2_000_000;
/// Time limit for everything that must happen once the faults have stopped.
const RECOVERY_US: u64 = 20 * ELECTION_US;
const MAX_STEPS: u64 = 500_000;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    founding: Membership,
    /// Whether members come and go. Then there are two more machines, which join.
    has_changes: bool,
    max_append_bytes: u64,
    max_inflight_messages: usize,
    max_inflight_bytes: u64,
    max_entry_bytes: u64,
    max_batch_entries: u64,
}

impl Rules {
    fn of(seed: u64, rng: &mut Rng) -> Self {
        let set = |ids: &[u64]| ids.to_vec();
        let founding = match seed % 8 {
            0 => Membership::of_voters(set(&[1])),
            1 => Membership::of_voters(set(&[1, 2, 3, 4])),
            2 | 3 => Membership::of_voters(set(&[1, 2, 3, 4, 5])),
            4 => Membership {
                voters: set(&[1, 2, 3]),
                outgoing: set(&[3, 4, 5]),
                learners: vec![],
                ..Membership::default()
            },
            5 => Membership {
                voters: set(&[1, 2, 3]),
                outgoing: vec![],
                learners: set(&[4]),
                ..Membership::default()
            },
            _ => Membership::of_voters(set(&[1, 2, 3])),
        };
        Self {
            founding,
            has_changes: seed / 8 % 2 == 1,
            max_append_bytes: 50 + rng.below(500),
            max_inflight_messages: 1 + rng.below(8) as usize,
            max_inflight_bytes: 100 + rng.below(2000),
            max_entry_bytes: 1 + rng.below(300),
            max_batch_entries: 1 + rng.below(6),
        }
    }

    fn config(&self, id: u64, seed: u64) -> CoreConfig {
        CoreConfig {
            id,
            election_timeout_us: ELECTION_US,
            heartbeat_us: HEARTBEAT_US,
            fail_back_us: 10 * ELECTION_US,
            seed,
            max_append_bytes: self.max_append_bytes,
            max_inflight_messages: self.max_inflight_messages,
            max_inflight_bytes: self.max_inflight_bytes,
            disk_stall_us: DISK_STALL_US,
            founding_wait_us: 0,
            lease_us: None,
            rest_after_us: u64::MAX,
            commit_delay_us: seed % 2 * 1000,
        }
    }

    fn max_batch_bytes(&self) -> u64 {
        self.max_entry_bytes * self.max_batch_entries
    }
}

/// The current faults of network and disks. Probabilities are in thousandths.
#[derive(Clone, Debug)]
struct Conditions {
    lose: u64,
    double: u64,
    /// Messages that arrive long after they were sent.
    straggle: u64,
    delay_us: u64,
    disk_us: u64,
    tick_late_us: u64,
    /// Longest time between two faults.
    pause_us: u64,
}

impl Conditions {
    fn bad(rng: &mut Rng) -> Self {
        Self {
            lose: [0, 0, 20, 100, 300][rng.below(5) as usize],
            double: [0, 50, 300][rng.below(3) as usize],
            straggle: [0, 50, 300][rng.below(3) as usize],
            delay_us: [500, 5_000, 30_000][rng.below(3) as usize],
            disk_us: [200, 5_000, 40_000][rng.below(3) as usize],
            tick_late_us: [1, 1_000, 50_000][rng.below(3) as usize],
            pause_us: [100_000, 300_000, 900_000][rng.below(3) as usize],
        }
    }

    fn good() -> Self {
        Self {
            lose: 0,
            double: 0,
            straggle: 0,
            delay_us: 500,
            disk_us: 500,
            tick_late_us: 1,
            pause_us: 0,
        }
    }
}

/// Prints the seed when a check fails.
struct SeedOnPanic(u64);

impl Drop for SeedOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "seed {0} failed; RINGRAFT_RAFT_SEED={0} prints every event",
                self.0
            );
        }
    }
}

/// Counts of events in a run. Without them the run would prove little.
#[derive(Debug, Default)]
struct Sum {
    elections: u64,
    committed: u64,
    answered: u64,
    sent: u64,
    snapshots: u64,
    losses: u64,
    wipes: u64,
    healed: u64,
    changes: u64,
    taken_back: u64,
    transfers: u64,
}

fn run(seed: u64, verbose: bool) -> Sum {
    let _seed = SeedOnPanic(seed);
    let mut world = World::new(seed, verbose);
    world.run_for(FAULTS_US);
    world.stop_faults();

    let deadline = world.now_us + RECOVERY_US;
    assert!(
        world.run_until(deadline, |world| world.leader().is_some()),
        "no leader"
    );
    assert!(
        world.run_until(deadline, World::all_have_all),
        "some machines lack entries"
    );
    // Late messages may still cause an election; give them time to arrive.
    world.run_for(12 * ELECTION_US);
    let deadline = world.now_us + RECOVERY_US;
    assert!(
        world.run_until(deadline, World::removed_know),
        "a change is not finished, or a removed node does not know it"
    );

    let deadline = world.now_us + RECOVERY_US;
    assert!(
        world.run_until(deadline, |world| world.leader().is_some()),
        "no stable leader"
    );
    let leader = world.leader().expect("checked above");
    let before = world.invariants.committed.last();
    for _ in 0..10 {
        world.propose(leader);
        for id in world.ids() {
            world.read(id);
        }
        world.run_for(3_000);
    }
    let answered = world.answered;
    let deadline = world.now_us + 5 * ELECTION_US;
    let done = |world: &World| {
        world.all_have_all() && world.machines.iter().all(|one| one.reads.is_empty())
    };
    assert!(
        world.run_until(deadline, done),
        "proposals or reads did not finish"
    );
    assert!(
        before + 10 <= world.invariants.committed.last(),
        "the proposals were not committed"
    );
    assert!(answered > 0, "no read was answered");

    let lacks = |machine: &machine::Machine| machine.disk.lost.is_some();
    assert!(
        !world.machines.iter().any(lacks),
        "a machine is not healed without another election"
    );

    // An idle group sends one heartbeat and one reply for each follower, and keeps its leader. Messages that were reordered
    // and repeated have arrived by then.
    world.run_for(ELECTION_US);
    let (sent, elections) = (world.sent, world.invariants.elections);
    world.run_for(10 * HEARTBEAT_US);
    let quiet = 2 * 11 * (world.machines.len() as u64 - 1);
    assert!(
        world.sent - sent <= quiet,
        "{} messages in an idle group",
        world.sent - sent
    );
    assert_eq!(
        (world.leader(), world.invariants.elections),
        (Some(leader), elections),
        "the leader changed"
    );
    Sum {
        elections,
        committed: world.invariants.committed.last(),
        answered: world.answered,
        sent: world.sent,
        snapshots: world.snapshots,
        losses: world.losses,
        wipes: world.wipes,
        healed: world.healed,
        changes: world.changes,
        taken_back: world.taken_back,
        transfers: world.invariants.transfers,
    }
}

#[test]
fn random_faults_break_no_invariant() {
    if let Some(seed) = number("RINGRAFT_RAFT_SEED") {
        eprintln!("{:?}", run(seed, true));
        return;
    }
    let seeds = number("RINGRAFT_RAFT_SEEDS").unwrap_or(300);
    let mut all = Sum::default();
    for seed in 0..seeds {
        let sum = run(seed, false);
        all.elections += sum.elections;
        all.committed += sum.committed;
        all.answered += sum.answered;
        all.sent += sum.sent;
        all.snapshots += sum.snapshots;
        all.losses += sum.losses;
        all.wipes += sum.wipes;
        all.healed += sum.healed;
        all.changes += sum.changes;
        all.taken_back += sum.taken_back;
        all.transfers += sum.transfers;
    }
    println!("{seeds} seeds: {all:?}");
    // Runs without these events would prove little.
    assert!(all.elections > seeds, "{all:?}");
    assert!(
        all.committed > 50 * seeds
            && all.answered > 30 * seeds
            && all.snapshots > seeds / 10
            && all.losses > seeds / 10
            && all.wipes > seeds / 20
            && all.healed > seeds / 20
            && all.changes > seeds / 2
            && all.taken_back > seeds / 50
            && all.transfers > seeds / 4,
        "{all:?}"
    );
}
