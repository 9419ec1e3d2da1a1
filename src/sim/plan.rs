//! The plan of a run: sizes, timings, workload and possible faults, all drawn from the seed.
//!
//! Each run tests a narrow part of the possibilities (swarm testing): some have no crashes, some
//! nothing but crashes. That way one kind of fault does not hide the effects of another.

use std::time::Duration;

use crate::builder::Builder;
use crate::config::Config;
use crate::config::group::{GroupConfig, Lease};
use crate::runtime::group::rings::RingSizes;
use crate::session::SessionLimits;
use crate::sim::network::NetworkConditions;
use crate::sim::rng::Rng;
use crate::sim::service::{MachineSource, SharedService};
use crate::types::{Member, NodeId};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The process dies. What it wrote stays in the page cache.
    Kill,
    /// The process shuts down cleanly, or closes one of its groups.
    Leave,
    /// The machine loses power. Some or all sectors that were not flushed are lost.
    PowerCut,
    /// The power fails during a disk operation.
    PowerCutInside,
    /// All machines lose power at once.
    Blackout,
    /// The process stops and continues later, as after SIGSTOP.
    Pause,
    /// The network splits into two parts.
    Partition,
    /// One node is cut off.
    Isolate,
    /// One node is cut off, and its connections break at once.
    Unplug,
    /// One node no longer receives from another; the opposite direction works.
    OneWay,
    /// The network splits into two halves that only one node can reach both of.
    Bridge,
    /// A connection breaks and is reopened.
    Reset,
    /// The network is slow for a while.
    SlowNetwork,
    /// Flushes are slow for a while.
    SlowDisk,
    /// One of the next writes or flushes fails with EIO.
    DiskError,
    /// The disk is full for a while: no new segment can be created.
    DiskFull,
    /// The process dies, and reads from its disk fail for a while.
    ReadError,
    /// The wall clock jumps.
    ClockJump,
    /// The state machine panics.
    MachinePanic,
    /// A bit of a node's files flips while it is down.
    BitRot,
    /// A sector of a node's files is overwritten with another one.
    Misdirected,
    /// A node restarts with an empty directory.
    Wipe,
    /// A bit flips in an applied log record on the disk of a running node.
    RotInUse,
}

pub(crate) const FAULTS: [(FaultKind, &str); 23] = [
    (FaultKind::Kill, "fault: process killed"),
    (FaultKind::Leave, "fault: clean shutdown"),
    (FaultKind::PowerCut, "fault: power cut"),
    (
        FaultKind::PowerCutInside,
        "fault: power cut during a disk operation",
    ),
    (FaultKind::Blackout, "fault: power cut of all nodes"),
    (FaultKind::Pause, "fault: process paused"),
    (FaultKind::Partition, "fault: partition"),
    (FaultKind::Isolate, "fault: isolated node"),
    (FaultKind::Unplug, "fault: unplugged node"),
    (FaultKind::OneWay, "fault: one-way cut"),
    (FaultKind::Bridge, "fault: bridge partition"),
    (FaultKind::Reset, "fault: connection reset"),
    (FaultKind::SlowNetwork, "fault: slow network"),
    (FaultKind::SlowDisk, "fault: slow disk"),
    (FaultKind::DiskError, "fault: disk I/O error"),
    (FaultKind::DiskFull, "fault: disk full"),
    (FaultKind::ReadError, "fault: read error"),
    (FaultKind::ClockJump, "fault: clock jump"),
    (FaultKind::MachinePanic, "fault: state machine panic"),
    (FaultKind::BitRot, "fault: bit rot"),
    (FaultKind::Misdirected, "fault: misdirected write"),
    (FaultKind::Wipe, "fault: wiped directory"),
    (FaultKind::RotInUse, "fault: bit rot under a running node"),
];

/// The workload of the clients.
#[derive(Clone, Debug, Default)]
pub(crate) struct Workload {
    /// Number of registers to read, write and compare-and-set. 0: the clients increment a counter.
    pub(crate) registers: u8,
    /// Clients use sessions and retry commands until the outcome is known.
    pub(crate) sessions: Option<SessionWorkload>,
    /// The state machine keeps its state on a disk of its own.
    pub(crate) own_disk: bool,
    /// The state machine saves its state there by checkpoints.
    pub(crate) has_checkpoints: bool,
    /// Between them it commits each batch, with the library's changes.
    pub(crate) saves_changes: bool,
    /// A simulated batch counts as 1 µs.
    pub(crate) max_replay_time: Option<Duration>,
    /// Commands set and cancel timers.
    pub(crate) has_timers: bool,
    /// Some timers are up to so long, or else two seconds.
    pub(crate) long_timer_us: u64,
    /// Each process has a subscription to its commands, and one subscriber of the whole feed moves
    /// between the nodes.
    pub(crate) has_subscribers: bool,
    /// State machine and clients are an embedder's, and the other fields have their defaults.
    pub(crate) hosted: Option<SharedService>,
    /// The state machine is an embedder's, and a test has the clients.
    pub(crate) embedded: Option<MachineSource>,
}

/// How the clients use sessions.
#[derive(Clone, Debug)]
pub(crate) struct SessionWorkload {
    /// The limits at the bootstrap of the group.
    pub(crate) limits: SessionLimits,
    /// Number of clients; each has one session at a time.
    pub(crate) clients: usize,
    /// Each node is configured with limits of its own, and some restarts change them.
    pub(crate) are_unequal: bool,
    /// Some nodes take longer commands than others.
    pub(crate) has_unequal_lengths: bool,
}

impl SessionWorkload {
    /// The value of `kept_bytes` in the limits of single nodes. No client sends it.
    pub(crate) const OWN_KEPT_BYTES: u64 = 777;

    /// The limits with which a node begins after so many earlier starts.
    pub(crate) fn limits_of(&self, node: NodeId, starts: u64) -> SessionLimits {
        if !self.are_unequal {
            return self.limits;
        }
        let mut rng = Rng::new(node.to_u64() << 32 | (starts / 3));
        self.limits
            .with_sessions(rng.pick(&[2, 4, 64]))
            .with_window(rng.pick(&[self.limits.window, 2, 8]))
            .with_kept_bytes(Self::OWN_KEPT_BYTES)
    }
}

impl Workload {
    fn draw(rng: &mut Rng, election: Duration) -> Self {
        let kind = rng.below(100);
        let registers = match kind {
            0..40 => 0,
            40..70 => rng.pick(&[1, 1, 3, 5]),
            70..85 => 0,
            _ => rng.pick(&[1, 3]),
        };
        let sessions = (kind >= 70).then(|| SessionWorkload {
            has_unequal_lengths: false,
            limits: SessionLimits::DEFAULT
                .with_sessions(rng.pick(&[2, 4, 64]))
                .with_window(rng.pick(&[1, 2, 8, 64]))
                .with_kept_bytes(rng.pick(&[0, 100, 1 << 20]))
                .with_expire_after(rng.pick(&[
                    None,
                    None,
                    Some(election * 4),
                    Some(election * 40),
                ])),
            clients: rng.pick(&[2, 4, 8]),
            are_unequal: kind.is_multiple_of(3),
        });
        // With sessions, a state on disk needs checkpoints.
        let own_disk = sessions.is_none() && rng.chance(300_000);
        Self {
            registers,
            sessions,
            own_disk,
            ..Self::default()
        }
    }
}

/// The plan for the operators of the groups.
#[derive(Clone, Debug)]
pub(crate) struct OperatorPlan {
    /// Mean time between two operations.
    pub(crate) interval_us: u64,
    pub(crate) seed: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct RunPlan {
    /// All hosts. The last ones are outside of the groups at first.
    pub(crate) hosts: usize,
    /// Number of hosts that bootstrap the groups.
    pub(crate) initial_members: usize,
    /// `None`: the members never change.
    pub(crate) operator: Option<OperatorPlan>,
    /// An operator repairs what the final check of liveness finds stuck.
    pub(crate) has_final_repairs: bool,
    /// A follower's other tasks may run between a commit and its publication to the apply stage.
    pub(crate) postpones_commits: bool,
    /// No node has higher limits.
    pub(crate) config: Config,
    /// Nodes may have lower limits for entries, batches and windows.
    pub(crate) has_unequal_limits: bool,
    /// The first group is deleted, and its number used again.
    pub(crate) deletes_group: bool,
    pub(crate) rings: RingSizes,
    pub(crate) conditions: NetworkConditions,
    pub(crate) faults: Vec<FaultKind>,
    /// Mean time between two faults.
    pub(crate) fault_interval_us: u64,
    /// Mean duration of a lasting fault.
    pub(crate) fault_duration_us: u64,
    /// How long faults are injected.
    pub(crate) duration_us: u64,
    /// Number of client operations, and the mean time between two.
    pub(crate) ops: u64,
    pub(crate) op_interval_us: u64,
    /// Probability of a burst of operations, and its largest size.
    pub(crate) burst_ppm: u64,
    pub(crate) burst: u64,
    /// Most operations in progress.
    pub(crate) max_open: usize,
    pub(crate) reads_ppm: u64,
    /// Size of the longest command, in bytes.
    pub(crate) command_bytes: u64,
    /// Largest rate error of the nodes' clocks.
    pub(crate) skew_ppm: u64,
    /// No clock drifts, and wall clocks are wrong only for moments.
    pub(crate) has_right_clocks: bool,
    /// Mean duration of a flush.
    pub(crate) flush_us: u64,
    /// Probability that a stage's thread is descheduled for a while.
    pub(crate) stall_ppm: u64,
    /// Probability that a poll takes time.
    pub(crate) cost_ppm: u64,
    /// Poll every task after any progress, even those that cannot have work.
    pub(crate) polls_all: bool,
    /// Bits of the hosts that an embedder drives.
    pub(crate) driven_hosts: u64,
    /// One per group. Every host has a node of each.
    pub(crate) workloads: Vec<Workload>,
}

/// Share of the seeds whose members change, in a million.
const CHANGES_PPM: u64 = 250_000;

impl RunPlan {
    /// Draws a plan. The order of the draws is part of what a seed means: a change gives every seed
    /// another run. `groups` and `operator`: the number of groups and whether there is an operator,
    /// instead of what is drawn.
    pub(crate) fn draw(rng: &mut Rng, groups: Option<usize>, operator: Option<bool>) -> Self {
        let hosts = rng.pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5]);
        let election_ms = rng.pick(&[50, 150, 300, 1000]);
        let election_us = election_ms * 1000;
        let config = draw_config(rng, hosts, election_ms);
        let conditions = NetworkConditions::draw(rng, election_us);
        let faults = draw_faults(rng, config.group.scrub_every.is_some());
        let fault_interval_us = election_us * rng.pick(&[1, 4, 15]);
        let duration_us = (fault_interval_us * rng.pick(&[10, 30])).clamp(3_000_000, 120_000_000);
        let ops = rng.pick(&[150, 500, 1_500]);
        let mut plan = Self {
            hosts,
            initial_members: hosts,
            operator: None,
            has_final_repairs: true,
            postpones_commits: false,
            rings: RingSizes {
                small: rng.pick(&[128, 128, 1024]),
                bulk: rng.pick(&[128, 512]),
                inbound_bulk: rng.pick(&[8, 64]),
                // A third of the plans.
                is_preallocated: config.group.max_pending == 128,
            },
            conditions,
            faults,
            fault_interval_us,
            fault_duration_us: election_us * rng.pick(&[1, 3, 8]),
            duration_us,
            ops,
            op_interval_us: duration_us / ops,
            burst_ppm: rng.pick(&[0, 10_000, 100_000]),
            burst: rng.pick(&[8, 100, 400]),
            max_open: rng.pick(&[4, 32, 150]),
            reads_ppm: rng.pick(&[0, 200_000, 700_000]),
            command_bytes: rng.pick(&[8, 100, 1000, 9 << 10]),
            skew_ppm: rng.pick(&[0, 1_000, 200_000]),
            has_right_clocks: false,
            flush_us: rng.pick(&[1, 100, 2_000, 20_000]),
            stall_ppm: rng.pick(&[0, 0, 300, 5_000]),
            cost_ppm: rng.pick(&[0, 10_000, 100_000]),
            polls_all: rng.chance(150_000),
            driven_hosts: 0,
            workloads: Vec::new(),
            deletes_group: false,
            has_unequal_limits: false,
            config,
        };
        if rng.chance(600_000) {
            // Sometimes exactly the drift of the clocks: a smaller limit would not be safe.
            let max_clock_drift_ppm = plan.skew_ppm as u32 + rng.pick(&[0, 0, 10_000]);
            plan.config.group.lease = Some(Lease::with_max_clock_drift_ppm(max_clock_drift_ppm));
        }
        let election = plan.config.group.election_timeout;
        let drawn = rng.pick(&[1, 1, 1, 1, 1, 1, 1, 2, 3, 4]);
        let groups = groups.unwrap_or(drawn);
        plan.workloads = (0..groups).map(|_| Workload::draw(rng, election)).collect();
        // A run with several groups shall not take much longer.
        let share = groups as u64;
        plan.duration_us = (plan.duration_us / share).max(3_000_000);
        plan.ops /= share;
        plan.op_interval_us = plan.duration_us / plan.ops;
        let is_drawn = rng.chance(CHANGES_PPM);
        if operator.unwrap_or(is_drawn) {
            plan.hosts += rng.pick(&[1, 2, 2, 3]);
            plan.operator = Some(OperatorPlan {
                interval_us: election_us * rng.pick(&[1, 5, 20]),
                seed: rng.next(),
            });
            plan.config.group.fail_back = election * rng.pick(&[1, 5]);
        }
        let rest_after = rng.pick(&[
            None,
            Some(election / 10),
            Some(election),
            Some(election * 4),
        ]);
        plan.config.group.rest_after = rest_after;
        plan.has_unequal_limits = rng.clone().chance(300_000);
        for sessions in plan.workloads.iter_mut().flat_map(|it| &mut it.sessions) {
            sessions.has_unequal_lengths = plan.has_unequal_limits;
        }
        plan.config.group.found_with_all = rng.fork().chance(700_000);
        plan
    }

    /// A cluster without clients, in which nothing fails by itself.
    pub(crate) fn undisturbed<T>(
        hosts: usize,
        workloads: Vec<Workload>,
        options: impl FnOnce(Builder<T>) -> Builder<T>,
    ) -> Self {
        let mut config = Config::new(NodeId(1), "simulated", initial_members(hosts));
        let default_segment_bytes = config.group.segment_bytes;
        config.group = Builder::group_config(config.clone(), options);
        let checked = config.checked();
        let mut config = checked.unwrap_or_else(|error| panic!("the configuration: {error}"));
        if config.group.segment_bytes == default_segment_bytes {
            // A simulated disk is in memory.
            let least = (4 * config.group.max_entry_bytes as u64).next_multiple_of(4096);
            config.group.segment_bytes = least.max(4 << 20);
        }
        Self {
            hosts,
            initial_members: hosts,
            operator: None,
            has_final_repairs: true,
            postpones_commits: false,
            rings: RingSizes::of(&config.group),
            conditions: NetworkConditions {
                delay_us: 50,
                spread_us: 50,
                spike_ppm: 0,
                spike_us: 0,
                loss_ppm: 0,
                double_ppm: 0,
                overtake_ppm: 0,
                stall_us: 3 * config.group.election_timeout.as_micros() as u64,
                queue_frames: 1024,
                repeat_ppm: 0,
            },
            faults: Vec::new(),
            fault_interval_us: 1,
            fault_duration_us: 1,
            duration_us: 0,
            ops: 0,
            op_interval_us: 1,
            burst_ppm: 0,
            burst: 0,
            max_open: 0,
            reads_ppm: 0,
            command_bytes: 0,
            skew_ppm: 0,
            has_right_clocks: false,
            flush_us: 200,
            stall_ppm: 0,
            cost_ppm: 0,
            polls_all: false,
            driven_hosts: 0,
            workloads,
            deletes_group: false,
            has_unequal_limits: false,
            config,
        }
    }

    /// Adds checkpoints, timers, subscribers and a deletion to some plans. Its own `rng` leaves the
    /// other plans as they are.
    pub(crate) fn draw_embedding(&mut self, rng: &mut Rng) {
        if rng.chance(600_000) {
            return;
        }
        for workload in &mut self.workloads {
            workload.has_checkpoints = !workload.own_disk && rng.chance(500_000);
            workload.has_timers = !workload.own_disk && rng.chance(500_000);
            workload.has_subscribers = rng.chance(500_000);
        }
        self.deletes_group =
            self.operator.is_none() && self.initial_members >= 3 && rng.chance(400_000);
        for workload in self.workloads.iter_mut().filter(|it| it.has_checkpoints) {
            workload.saves_changes = rng.chance(600_000);
            workload.max_replay_time = rng
                .pick(&[None, Some(3), Some(50)])
                .map(Duration::from_micros);
        }
    }

    /// Gives some plans right clocks, so that the checks of time are exact, and half of those long
    /// outages and long timers.
    pub(crate) fn draw_right_clocks(&mut self, rng: &mut Rng) {
        if rng.chance(750_000) {
            return;
        }
        (self.has_right_clocks, self.skew_ppm) = (true, 0);
        if rng.chance(500_000) {
            return;
        }
        let election_us = self.config.group.election_timeout.as_micros() as u64;
        self.fault_duration_us = election_us * rng.pick(&[20, 80]);
        self.fault_interval_us = self.fault_duration_us / 2;
        self.duration_us = 6 * self.fault_duration_us;
        self.ops = self.ops.min(rng.pick(&[40, 400]));
        self.op_interval_us = self.duration_us / self.ops;
        for workload in &mut self.workloads {
            workload.has_timers = !workload.own_disk;
            workload.long_timer_us = 2 * self.fault_duration_us;
        }
    }

    /// Lets embedders drive some or all hosts of some plans.
    pub(crate) fn draw_drivers(&mut self, rng: &mut Rng) {
        if rng.chance(200_000) {
            self.driven_hosts = rng.next() | rng.pick(&[0, u64::MAX]);
        }
    }

    /// Replaces state machines and clients by an embedder's.
    pub(crate) fn host(&mut self, service: &SharedService) {
        self.has_unequal_limits = false; // The embedder's commands have to fit.
        for workload in &mut self.workloads {
            *workload = Workload {
                hosted: Some(service.clone()),
                ..Workload::default()
            };
        }
    }
}

/// Lowers some limits of one node.
pub(crate) fn lower_limits(group: &mut GroupConfig, mut rng: Rng) {
    for (limit, lower) in [
        (&mut group.max_entry_bytes, 600),
        (&mut group.max_batch_bytes, 512),
        (&mut group.max_append_bytes, 256),
        (&mut group.max_inflight_messages, 2),
        (&mut group.snapshot_window_bytes, 2 << 10),
    ] {
        if rng.chance(400_000) {
            *limit = lower;
        }
    }
}

fn initial_members(hosts: usize) -> Vec<Member> {
    let ids = 1..=hosts as u32;
    ids.map(|id| Member::voter(NodeId(id), format!("sim:{id}")))
        .collect()
}

/// The number of members and the timings are given; all limits are small, so that runs reach them.
fn draw_config(rng: &mut Rng, hosts: usize, election_ms: u64) -> Config {
    let small_windows = rng.chance(300_000);
    let mut config = Config::new(NodeId(1), "simulated", initial_members(hosts));
    config.group.election_timeout = Duration::from_millis(election_ms);
    config.group.heartbeat = Some(Duration::from_millis(election_ms / rng.pick(&[3, 10])));
    config.group.proposal_timeout = Duration::from_millis(election_ms * rng.pick(&[2, 5, 20]));
    config.group.forward = !rng.chance(200_000);
    config.group.segment_bytes = rng.pick(&[64 << 10, 64 << 10, 256 << 10]);
    config.group.max_entry_bytes = 8 << 10;
    config.group.inline_bytes = rng.pick(&[16, 64, 256]);
    config.group.max_pending = rng.pick(&[64, 128, 512]);
    config.group.max_queued_bytes = rng.pick(&[16 << 10, 1 << 20]);
    config.group.propose_ring = rng.pick(&[64, 256]);
    config.group.entry_ring = rng.pick(&[64, 64, 128]);
    config.group.max_batch_bytes = rng.pick(&[512, 4 << 10, 64 << 10]);
    config.group.max_append_bytes = rng.pick(&[256, 4 << 10, 64 << 10]);
    config.group.max_inflight_messages = if small_windows { 2 } else { 64 };
    config.group.max_inflight_bytes = if small_windows { 64 << 10 } else { 1 << 20 };
    config.group.max_uncommitted_bytes = rng.pick(&[4 << 10, 64 << 10, 1 << 20]);
    config.group.snapshot_every_entries = rng.pick(&[None, Some(5), Some(10), Some(10), Some(50)]);
    config.group.snapshot_every_bytes = rng.pick(&[None, Some(20 << 10)]);
    config.group.snapshot_every = rng.pick(&[None, None, None, Some(Duration::from_secs(2))]);
    config.group.trailing_entries = rng.pick(&[0, 0, 5, 100]);
    config.group.snapshot_window_bytes = rng.pick(&[2 << 10, 16 << 10, 1 << 20]);
    config.host.snapshot_bytes_per_second = rng.pick(&[None, None, Some(100 << 10)]);
    config.group.scrub_every = rng.pick(&[None, None, Some(Duration::from_secs(3))]);
    config.host.scrub_bytes_per_second = 256 << 10;
    // The limit must admit a batch.
    let group = &mut config.group;
    group.max_uncommitted_bytes = group.max_uncommitted_bytes.max(group.max_batch_bytes);
    config
        .checked()
        .expect("every drawn configuration is valid")
}

impl NetworkConditions {
    fn draw(rng: &mut Rng, election_us: u64) -> Self {
        let is_lossy = rng.chance(350_000);
        NetworkConditions {
            delay_us: rng.pick(&[5, 50, 200]),
            spread_us: rng.pick(&[10, 200, 2_000]),
            spike_ppm: rng.pick(&[0, 500, 20_000]),
            spike_us: election_us,
            loss_ppm: if is_lossy {
                rng.pick(&[1_000, 50_000])
            } else {
                0
            },
            double_ppm: rng.pick(&[0, 10_000, 100_000]),
            overtake_ppm: rng.pick(&[0, 10_000, 300_000]),
            stall_us: (election_us * 3).max(1_000_000),
            queue_frames: rng.pick(&[64, 1024]),
            repeat_ppm: rng.pick(&[0, 0, 0, 0, 300_000]),
        }
    }
}

/// Draws the kinds of faults of the run. `scrubs`: the nodes scrub their logs.
fn draw_faults(rng: &mut Rng, scrubs: bool) -> Vec<FaultKind> {
    let odds = rng.pick(&[150_000, 400_000, 800_000]);
    let drawn = |fault: &FaultKind| *fault != FaultKind::RotInUse && rng.chance(odds);
    let mut faults: Vec<FaultKind> = FAULTS
        .iter()
        .map(|(fault, _)| *fault)
        .filter(drawn)
        .collect();
    // Without a scrubber, the damage would go unnoticed until the next start.
    if scrubs && faults.contains(&FaultKind::BitRot) {
        faults.extend([FaultKind::RotInUse; 3]);
    }
    faults
}
