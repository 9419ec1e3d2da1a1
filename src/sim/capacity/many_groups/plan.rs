//! The parameters that a seed draws for hosts with many groups.
//!
//! The disk serves 1 to 256 requests at a time, and each turn of a group can cost CPU time.
//!
//! | last digit of the seed | scenario | requirement |
//! |---|---|---|
//! | 0, 1 | a burst or an overload on slow disks | there is no election, and all groups serve and quiesce afterwards |
//! | 2, 3 | the same on a majority of hosts that are short of CPU time | the same |
//! | 4, 5 | log is held for a slow follower, on a volume of the manual's size; 5 has states on disk | no group stops, and no snapshot of the leader fails |
//! | 6 | all logs need new segments | no command takes as long as one flush for each group |
//! | 7 | a host loses its power, and returns | there is about one election for each group that it led |
//! | 8 | one group is busy | its quiescent neighbours get no turn |
//! | 9 | the disk's queue shrinks to one request | the journal's batches overlap before that, and not afterwards |
//!
//! In the last ten of every 50 seeds, the load goes on. One host becomes slow in steps, by its CPU,
//! its disk or its state machines. Within 15 election timeouts all commands must succeed again, and
//! the elections must have ended. The host must then get no leader until it has recovered. Seeds
//! that end with 3 or 7 overload all hosts alike, and allow no election. Those with 5 or 9 lie
//! between: after 15 election timeouts, each group must serve within 15 more. Above a band
//! of lags (`slow_host.rs`), the host must report itself as slow and win no group, and below the
//! band it must not report so. From a lag of two timeouts on, it must keep no group.
//!
//! Each new term counts as an election, except for the leadership transfer by a slow host: its disk
//! alone is slow, some of its entries have waited for half an election timeout, and its transfer
//! lasts until the successor's term begins.
//!
//! The layout is `Threads::Shared`. The product's code lends the append stage to the thread `disk`,
//! and passes its long turns on (`src/runtime/loan.rs`, `src/runtime/offload.rs`). The pools are
//! simulated, and have the product's size. A blocking step takes effect when it begins, and
//! occupies its thread afterwards, so waits for locks do not show. A start takes no time, and no
//! host stops cleanly.

use std::time::Duration;

use storage::journal::JournalOptions;

use crate::config::Config;
use crate::sim::rng::Rng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SharedScenario {
    Burst,
    DiskOverload,
    Wakeup,
    CpuOverload,
    Hold,
    HoldBesideDatabases,
    Segments,
    HostFailure,
    QuietNeighbours,
    Overlap,
    SlowHost(Cause),
    LastingOverload,
    BarelySlowHost,
}

/// What makes one host slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim::capacity) enum Cause {
    Cpu,
    Disk,
    StateMachines,
}

/// The scenarios and their counters, by the last decimal digit of the seed.
pub(super) const SCENARIOS: [(SharedScenario, &str); 10] = [
    (SharedScenario::Burst, "scenario: burst"),
    (SharedScenario::DiskOverload, "scenario: disk overload"),
    (SharedScenario::Wakeup, "scenario: wake-up"),
    (SharedScenario::CpuOverload, "scenario: CPU overload"),
    (SharedScenario::Hold, "scenario: hold"),
    (
        SharedScenario::HoldBesideDatabases,
        "scenario: hold beside databases",
    ),
    (SharedScenario::Segments, "scenario: new segments"),
    (SharedScenario::HostFailure, "scenario: host failure"),
    (
        SharedScenario::QuietNeighbours,
        "scenario: quiet neighbours",
    ),
    (SharedScenario::Overlap, "scenario: overlap"),
];

/// The scenarios whose load goes on. The last ten of every 50 seeds have them.
pub(super) const LASTING_SCENARIOS: [(SharedScenario, &str); 5] = [
    (SharedScenario::SlowHost(Cause::Cpu), "scenario: slow CPU"),
    (SharedScenario::SlowHost(Cause::Disk), "scenario: slow disk"),
    (
        SharedScenario::SlowHost(Cause::StateMachines),
        "scenario: slow state machines",
    ),
    (
        SharedScenario::LastingOverload,
        "scenario: lasting overload",
    ),
    (SharedScenario::BarelySlowHost, "scenario: barely slow host"),
];
/// The position in [`LASTING_SCENARIOS`], by the last decimal digit of the seed.
const LASTING_ORDER: [usize; 10] = [0, 1, 2, 3, 0, 4, 2, 3, 0, 4];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Preset {
    OneOfMany,
    Default,
    ElectionOnly,
}

/// Each has ten seeds in turn.
const PRESETS: [Preset; 3] = [Preset::OneOfMany, Preset::Default, Preset::ElectionOnly];

/// The length of the segments on a volume with a size. Each byte costs CPU time.
pub(super) const SEGMENT_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim::capacity) struct SharedPlan {
    pub(super) scenario: SharedScenario,
    preset: Preset,
    pub(in crate::sim::capacity) groups: usize,
    pub(super) has_direct_writes: bool,
    /// The length of each file of the journal.
    journal_bytes: u64,
}

impl SharedPlan {
    /// Also returns the counter of the scenario.
    pub(in crate::sim::capacity) fn draw(seed: u64, rng: &mut Rng) -> (Self, &'static str) {
        use SharedScenario::*;
        let (scenario, name) = match (seed % 50) as usize {
            rest @ 40.. => LASTING_SCENARIOS[LASTING_ORDER[rest % 10]],
            rest => SCENARIOS[rest % SCENARIOS.len()],
        };
        let groups: &[usize] = match scenario {
            Hold | HoldBesideDatabases => &[2, 6, 12],
            Overlap => &[4, 8],
            Burst | DiskOverload | QuietNeighbours => &[12, 24, 48],
            Segments | HostFailure | LastingOverload | BarelySlowHost => &[32, 64],
            SlowHost(_) => &[60, 120],
            Wakeup | CpuOverload => &[100, 200],
        };
        let default_bytes = JournalOptions::default().file_bytes;
        let plan = Self {
            scenario,
            preset: PRESETS[(seed / 10 % 3) as usize],
            groups: rng.pick(groups),
            has_direct_writes: rng.chance(600_000) || scenario == Overlap,
            journal_bytes: match scenario {
                Hold | HoldBesideDatabases => 4 * SEGMENT_BYTES,
                Overlap => default_bytes,
                // The shorter files take turns within a run.
                _ => rng.pick(&[default_bytes / 16, default_bytes]),
            },
        };
        (plan, name)
    }

    /// The length of a long command.
    pub(in crate::sim::capacity) fn command_bytes(self) -> u64 {
        match self.preset {
            Preset::ElectionOnly => 7_000,
            Preset::OneOfMany | Preset::Default => 15_000,
        }
    }

    pub(super) fn has_short_journal(self) -> bool {
        self.journal_bytes < JournalOptions::default().file_bytes
    }

    pub(super) fn journal(self) -> JournalOptions {
        JournalOptions {
            file_bytes: self.journal_bytes,
            ..JournalOptions::default()
        }
    }

    /// Applies the preset, and the few options that the scenario needs.
    pub(in crate::sim::capacity) fn configure(self, mut config: Config) -> Config {
        use SharedScenario::*;
        config.group = match self.preset {
            Preset::OneOfMany => config.group.with_small_limits(),
            Preset::Default => config.group,
            Preset::ElectionOnly => config.group.with_election_limits(),
        };
        let group = &mut config.group;
        match self.scenario {
            // Their commands may be slow, and must succeed.
            Burst | Wakeup => group.proposal_timeout = Duration::from_secs(120),
            Hold | HoldBesideDatabases => {
                group.segment_bytes = SEGMENT_BYTES;
                group.max_entry_bytes = group.max_entry_bytes.min(16 << 10);
                group.max_append_bytes = 16 << 10;
                group.max_inflight_bytes = SEGMENT_BYTES as usize;
                group.snapshot_every_bytes =
                    group.snapshot_every_bytes.min(Some(2 * SEGMENT_BYTES));
                group.trailing_entries = 0;
            }
            _ => {}
        }
        config
    }
}
