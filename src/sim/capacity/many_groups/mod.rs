//! Runs in which the groups of a host share one volume, one disk queue and one CPU budget.
//!
//! | file | what |
//! |---|---|
//! | `plan.rs` | the scenarios, and the parameters that a seed draws |
//! | `queue.rs` | the disk's queue |
//! | `threads.rs`, `pool.rs` | the threads of a host, and its pools |
//! | `node_thread.rs` | the turns of the product's worker, and their CPU time |
//! | `schedule.rs` | the order in which the threads of a server run |
//! | `database.rs` | a state on disk |
//! | `stall.rs` | the leadership transfers that a slow disk calls for |
//! | `shortage.rs`, `slow_host.rs`, `volume.rs`, `costs.rs` | the scenarios of one promise each |

mod costs;
mod database;
mod node_thread;
pub(super) mod plan;
mod pool;
mod queue;
mod schedule;
mod shortage;
mod slow_host;
mod stall;
pub(super) mod threads;
mod volume;

use crate::sim::capacity::Testbed;
use crate::sim::capacity::many_groups::plan::{
    LASTING_SCENARIOS, SCENARIOS, SharedPlan, SharedScenario,
};
use crate::sim::invariants::CheckResult;

/// The names in `Counts` that a long run must have reached.
pub(in crate::sim) fn expected() -> impl Iterator<Item = &'static str> {
    let scenarios = SCENARIOS
        .iter()
        .chain(&LASTING_SCENARIOS)
        .map(|(_, name)| *name);
    scenarios.chain(["answer: busy", volume::HELD])
}

impl Testbed<'_> {
    pub(super) fn play_many_groups(&mut self, shared: SharedPlan) -> CheckResult {
        match shared.scenario {
            SharedScenario::Burst => self.burst(),
            SharedScenario::DiskOverload => self.disk_overload(),
            SharedScenario::Wakeup => self.wakeup(),
            SharedScenario::CpuOverload => self.cpu_overload(),
            SharedScenario::Hold | SharedScenario::HoldBesideDatabases => self.hold(shared),
            SharedScenario::Segments => self.segments(shared),
            SharedScenario::HostFailure => self.host_failure(),
            SharedScenario::QuietNeighbours => self.quiet_neighbours(),
            SharedScenario::Overlap => self.overlap(),
            SharedScenario::SlowHost(cause) => self.slow_host(cause),
            SharedScenario::LastingOverload => self.lasting_overload(),
            SharedScenario::BarelySlowHost => self.barely_slow_host(),
        }
    }
}
