//! The parameters that a seed draws before its cluster starts.
//!
//! The last digit of the seed chooses the scenario. Each scenario states its requirement, in
//! `goals.rs` or `promises.rs`.
//!
//! The digit before it makes some of the scenarios 0 to 3 extreme: 7 gives commands of 1 MiB at 8
//! Mbit/s, 8 gives 100 groups, and 9 gives ten times the load, or a light group that must go on
//! beside the copy. A full link must cause no election.
//!
//! Seeds whose remainder by 400 is 100 to 159 test space instead (`space.rs`). No node may stop, no
//! quorum may wait for a pause, and no needless file or alarm may stay. Three of the seven
//! scenarios also compare each disk's peak with the manual's bound.
//!
//! Those with 200 to 238 check the times of who leads, and how often a leader moves (`leaders.rs`).
//! They mix priorities, added voters, leases, idle groups, slow hosts and a slow `leader_start`.
//! With 239, a member is removed while it gets a snapshot.

use crate::config::Config;
use crate::config::group::Lease;
use crate::sim::capacity::many_groups::plan::SharedPlan;
use crate::sim::network::LinkSpeed;
use crate::sim::nodes::Replica;
use crate::sim::rng::Rng;
use crate::types::{Member, NodeId};

/// The story of a run. Each has a function of its name, in `goals.rs`, `promises.rs`,
/// `leaders.rs` or `space.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scenario {
    Snapshot,
    CatchUp,
    Recovery,
    Overload,
    Failover,
    Reads,
    Successor,
    Removal,
    Hang,
    Turmoil,
    Returns,
    Stuck,
    Ceiling,
    CutTransfers,
    WaitingQuorum,
    ThinLink,
    Outpaced,
    Leaders,
    Relapses,
    Farewell,
    ManyGroups(SharedPlan),
}

/// The scenarios and their counters, by the last decimal digit of the seed.
pub(super) const SCENARIOS: [(Scenario, &str); 10] = [
    (Scenario::Snapshot, "scenario: snapshot"),
    (Scenario::CatchUp, "scenario: catch-up"),
    (Scenario::Recovery, "scenario: recovery"),
    (Scenario::Overload, "scenario: overload"),
    (Scenario::Failover, "scenario: failover"),
    (Scenario::Reads, "scenario: reads"),
    (Scenario::Successor, "scenario: successor"),
    (Scenario::Removal, "scenario: removal"),
    (Scenario::Hang, "scenario: hang"),
    (Scenario::Turmoil, "scenario: turmoil"),
];

/// The scenarios whose disks have a size.
pub(super) const SPACE_SCENARIOS: [(Scenario, &str); 7] = [
    (Scenario::Returns, "scenario: returns"),
    (Scenario::Stuck, "scenario: stuck follower"),
    (Scenario::Ceiling, "scenario: ceiling"),
    (Scenario::CutTransfers, "scenario: cut transfers"),
    (Scenario::WaitingQuorum, "scenario: waiting quorum"),
    (Scenario::ThinLink, "scenario: thin link"),
    (Scenario::Outpaced, "scenario: outpaced follower"),
];

/// The scenarios about who leads, and about a member that leaves.
pub(super) const LEADER_SCENARIOS: [(Scenario, &str); 3] = [
    (Scenario::Leaders, "scenario: leaders"),
    (Scenario::Relapses, "scenario: relapses"),
    (Scenario::Farewell, "scenario: farewell"),
];

/// The scenario of a seed, and its counter.
pub(super) fn scenario_of(seed: u64) -> (Scenario, &'static str) {
    match (seed % 400) as usize {
        rest @ 100..150 => SPACE_SCENARIOS[(rest - 100) % 6],
        150..160 => SPACE_SCENARIOS[6],
        rest @ 200..240 => LEADER_SCENARIOS[rest.saturating_sub(237)],
        rest => SCENARIOS[rest % SCENARIOS.len()],
    }
}

/// A link within a rack. Every cluster is bootstrapped on such links.
pub(super) const NEAR: LinkSpeed = LinkSpeed {
    bytes_per_second: 1_250_000_000,
    round_trip_us: 200,
    queue_bytes: 0,
};

/// More groups than these have the limits of `Builder::one_of_many`.
const FEW_GROUPS: usize = 4;

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) scenario: Scenario,
    pub(super) hosts: usize,
    /// The later hosts wait to join.
    pub(super) initial_members: usize,
    pub(super) groups: usize,
    pub(super) has_leases: bool,
    pub(super) has_own_apply_threads: bool,
    /// The slow link of the scenario.
    pub(super) link: LinkSpeed,
    /// The length of the commands that fill a link.
    pub(super) command_bytes: u64,
    /// The load of an overload, relative to the capacity of a link.
    pub(super) load_percent: u64,
    /// The last group has nothing to copy, and serves a light load beside the copies of the others.
    pub(super) has_light_group: bool,
    pub(super) volume: Option<Volume>,
}

/// The disk of each server in a scenario about space, and the options that decide its use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Volume {
    pub(super) state_bytes: u64,
    every_bytes: u64,
    /// The rate limit of snapshots.
    pub(super) bytes_per_second: Option<u64>,
    /// Its size, as a multiple of the manual's.
    times_bound: u64,
    pub(super) flush_us: u64,
    pub(super) disk_bytes_per_second: u64,
}

impl Volume {
    /// The bytes by which the usual load lets the log grow in a second.
    pub(super) const GROWTH: u64 = 300_000;
    pub(super) const SEGMENT_BYTES: u64 = 256 << 10;

    fn draw(scenario: Scenario, rng: &mut Rng) -> Self {
        let mut volume = Self {
            state_bytes: rng.pick(&[500_000, 2_000_000, 4_000_000]),
            every_bytes: rng.pick(&[2, 4]) * Self::SEGMENT_BYTES,
            bytes_per_second: None,
            times_bound: rng.pick(&[1, 1, 100]),
            flush_us: rng.pick(&[500, 10_000]),
            disk_bytes_per_second: rng.pick(&[30_000_000, 300_000_000]),
        };
        match scenario {
            Scenario::Ceiling => {
                volume.bytes_per_second = Some(rng.pick(&[1, 4, 4]) * Self::GROWTH / 3);
            }
            Scenario::WaitingQuorum if rng.chance(500_000) => {
                volume.bytes_per_second = Some(Self::GROWTH / 10);
            }
            Scenario::WaitingQuorum => volume.every_bytes = 16 << 20,
            Scenario::ThinLink => volume.state_bytes = 500_000,
            Scenario::Outpaced => volume.times_bound = 1,
            _ => {}
        }
        volume
    }

    /// The space that `docs/tuning.md` asks for.
    pub(super) fn bound(self) -> u64 {
        4 * self.state_bytes + 3 * self.every_bytes + 7 * Self::SEGMENT_BYTES
    }

    pub(super) fn size(self) -> u64 {
        self.times_bound * self.bound()
    }
}

impl Plan {
    pub(super) fn draw(scenario: Scenario, rng: &mut Rng) -> Self {
        use Scenario::*;
        // Each byte costs CPU time and memory, so links that stay full are the slower ones.
        let (groups, megabits): (&[usize], &[u64]) = match scenario {
            Snapshot | CatchUp => (&[1, 1, 1, 4, 20, 100], &[8, 20, 50, 100]),
            Recovery | Overload => (&[1, 1, 1, 4, 20], &[8, 8, 12, 20]),
            Failover | Reads | Successor => (&[1], &[8, 100]),
            Removal | Relapses | Farewell => (&[1], &[8]),
            Leaders => (&[1, 2, 4], &[8]),
            Hang | Turmoil => (&[1, 1, 1, 4], &[8]),
            _ => return Self::draw_with_volume(scenario, rng),
        };
        let round_trips_ms: &[u64] = match scenario {
            Reads | Successor => &[30, 80, 150, 300],
            _ => &[1, 10, 30, 80, 150, 300],
        };
        let hosts: &[usize] = match scenario {
            Failover | Reads | Hang | Turmoil => &[3, 3, 5],
            Leaders => &[3, 4, 5, 5],
            _ => &[3],
        };
        let (groups, bytes_per_second) = (rng.pick(groups), rng.pick(megabits) * 125_000);
        let lengths = if groups > FEW_GROUPS {
            [4_000, 15_000]
        } else {
            [8_000, 60_000]
        };
        let hosts = rng.pick(hosts);
        Self {
            scenario,
            hosts,
            initial_members: hosts - usize::from(scenario == Leaders && rng.chance(600_000)),
            groups,
            has_leases: scenario == Leaders && rng.chance(400_000),
            link: LinkSpeed {
                bytes_per_second,
                round_trip_us: rng.pick(round_trips_ms) * 1_000,
                queue_bytes: bytes_per_second * rng.pick(&[5, 100]) / 1_000,
            },
            command_bytes: rng.pick(&lengths),
            has_own_apply_threads: scenario == Leaders && rng.chance(500_000),
            load_percent: 200,
            has_light_group: false,
            volume: None,
        }
    }

    fn draw_with_volume(scenario: Scenario, rng: &mut Rng) -> Self {
        let kilobits = match scenario {
            Scenario::ThinLink => [100, 300],
            Scenario::Outpaced => [800; 2],
            _ => [4_000, 20_000],
        };
        let bytes_per_second = rng.pick(&kilobits) * 125;
        Self {
            scenario,
            hosts: 3,
            initial_members: 3,
            has_leases: false,
            has_own_apply_threads: false,
            groups: 1,
            link: LinkSpeed {
                bytes_per_second,
                round_trip_us: rng.pick(&[1, 30, 150]) * 1_000,
                queue_bytes: bytes_per_second / 10,
            },
            command_bytes: 15_000,
            load_percent: 0,
            has_light_group: false,
            volume: Some(Volume::draw(scenario, rng)),
        }
    }

    /// The plan of a seed with `Options::many_groups`, and the counter of its scenario.
    pub(super) fn draw_many_groups(seed: u64, rng: &mut Rng) -> (Self, &'static str) {
        let (shared, name) = SharedPlan::draw(seed, rng);
        let plan = Self {
            scenario: Scenario::ManyGroups(shared),
            hosts: 3,
            initial_members: 3,
            has_leases: false,
            has_own_apply_threads: false,
            groups: shared.groups,
            link: NEAR,
            command_bytes: shared.command_bytes(),
            load_percent: 0,
            has_light_group: false,
            volume: None,
        };
        (plan, name)
    }

    /// Makes one parameter extreme if `digit`, the last but one of the seed, is 7, 8 or 9.
    pub(super) fn with_extreme(mut self, digit: u64) -> Self {
        use Scenario::*;
        match (digit, self.scenario) {
            // One command occupies the link for longer than an election timeout.
            (7, CatchUp | Recovery | Overload) => {
                self.groups = 1;
                self.command_bytes = 1 << 20;
                self.link.bytes_per_second = 1_000_000;
                self.link.queue_bytes = self.link.queue_bytes.min(100_000);
            }
            (8, Snapshot | CatchUp | Overload) => {
                self.groups = 100;
                self.command_bytes = self.command_bytes.min(15_000);
            }
            (9, Snapshot | CatchUp) => {
                self.groups = self.groups.max(2);
                self.has_light_group = true;
            }
            (9, Overload) => self.load_percent = 1_000,
            _ => {}
        }
        self
    }

    /// The number of groups, from the first on, whose states and logs a scenario fills.
    pub(super) fn filled_groups(&self) -> u64 {
        self.groups as u64 - u64::from(self.has_light_group)
    }

    /// The options of a node. All times and windows are the defaults; files are shorter.
    pub(super) fn config(&self, at: Replica) -> Config {
        let member = |id| Member::voter(NodeId(id), format!("n{id}:1"));
        let members = (1..=self.hosts as u32).map(member).collect();
        let mut config = Config::new(NodeId(at.host as u32 + 1), "simulated", members);
        config.group.id = at.group as u32 + 1;
        let initial_members = if at.host < self.initial_members {
            self.initial_members
        } else {
            0
        };
        config.group.members.truncate(initial_members);
        config.group.own_apply_thread = self.has_own_apply_threads;
        config.group.lease = self
            .has_leases
            .then(|| Lease::with_max_clock_drift_ppm(500));
        if let Scenario::ManyGroups(shared) = self.scenario {
            return shared.configure(config);
        }
        config.group.segment_bytes = 4 << 20;
        if self.groups > FEW_GROUPS {
            config.group = config.group.with_small_limits();
            config.group.segment_bytes = 128 << 10;
            config.group.max_entry_bytes = 16 << 10;
        }
        if let Scenario::Snapshot | Scenario::Turmoil | Scenario::Farewell = self.scenario {
            config.group.trailing_entries = 0;
            config.group.snapshot_every_bytes = Some((2 << 20) / self.groups as u64);
        }
        if let Some(volume) = self.volume {
            config.group.trailing_entries = 0;
            config.group.segment_bytes = Volume::SEGMENT_BYTES;
            config.group.max_entry_bytes = 16 << 10;
            // Entries in flight keep their segments, so the window shrinks with those.
            config.group.max_inflight_bytes = Volume::SEGMENT_BYTES as usize;
            config.group.max_append_bytes = 64 << 10;
            config.group.snapshot_every_bytes = Some(volume.every_bytes);
            config.host.snapshot_bytes_per_second = volume.bytes_per_second;
        }
        config
    }

    pub(super) fn all_hosts(&self) -> Vec<usize> {
        (0..self.hosts).collect()
    }

    pub(super) fn hosts_except(&self, left_out: &[usize]) -> Vec<usize> {
        (0..self.hosts)
            .filter(|host| !left_out.contains(host))
            .collect()
    }

    pub(super) fn nodes_of(&self, hosts: &[usize]) -> Vec<Replica> {
        let nodes = |&host| (0..self.groups).map(move |group| Replica { host, group });
        hosts.iter().flat_map(nodes).collect()
    }
}
