//! The simulator: runs a whole cluster in one thread, from a seed, with faults. Needs the feature
//! `sim`.
//!
//! It runs the production code: the stages of [`Node`](crate::Node) on their rings and their log.
//! Only the threads, the clocks, the network and the disks are simulated. The seed decides the
//! order of polls, all sizes and timings, and every fault. The same seed always produces the same
//! run, down to the byte.
//!
//! Raft's invariants are checked after every step. At the end all faults stop, and the cluster must
//! then answer every request and agree on one state within a bounded time.
//!
//! ```
//! use ringraft::sim;
//!
//! let report = sim::run(&sim::Options::new(42));
//! assert_eq!(report.failure, None);
//! // The same seed is the same run.
//! assert_eq!(sim::run(&sim::Options::new(42)).trace_hash, report.trace_hash);
//! println!("{} s simulated in {} polls", report.simulated.as_secs(), report.steps);
//! ```

#[cfg(test)]
mod backlog_tests;
#[cfg(test)]
mod batch_tests;
mod capacity;
mod clients;
mod cluster;
mod connections;
mod counts;
mod coverage;
mod driver;
mod event_loop;
mod fault_schedule;
mod file;
mod group;
mod host;
mod invariants;
mod journal;
#[cfg(test)]
mod lag_tests;
pub mod linear;
mod machine;
mod network;
pub(crate) mod node;
mod nodes;
mod operator;
mod plan;
mod release;
mod rng;
#[cfg(test)]
mod scenario_tests;
mod server;
mod service;
mod site;
mod subscriber;
mod tasks;
mod test_cluster;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod timeout_tests;
mod trace;
#[cfg(test)]
mod transfer_tests;
mod transitions;
mod world;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

pub use self::cluster::Cluster;
pub use self::counts::Counts;
pub use self::file::File;
pub(crate) use self::invariants::Violation;
pub use self::release::NodeFailure;
pub use self::rng::Rng;
pub use self::tasks::{JoinHandle, Time};
pub use self::test_cluster::TestCluster;

use self::service::SharedService;
use self::world::World;
use crate::types::Index;
use crate::util::panic::text;

/// The most groups of a run.
pub const MAX_GROUPS: usize = 16;

/// The options of a run.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// Determines everything that happens in the run.
    pub seed: u64,
    /// Ends the run after this many polls and skips the final liveness check.
    pub steps: Option<u64>,
    /// The number of groups on each host, from 1 to [`MAX_GROUPS`]; drawn from the seed if not
    /// given.
    pub groups: Option<usize>,
    /// Whether an operator changes the members of each group; drawn from the seed if not given.
    pub operator: Option<bool>,
    /// Whether an operator repairs what a group cannot repair by itself, once the faults have
    /// ended. If not given, it does for three seeds in four.
    pub final_repairs: Option<bool>,
    /// Runs a site whose operator edits lists, wipes directories and returns old volumes, instead
    /// of the usual cluster. `groups` and `operator` have no effect then. Default: false.
    pub erring_operator: bool,
    /// Runs a cluster whose links, disks and state machines have capacities, and checks its
    /// progress. `groups`, `operator` and `erring_operator` have no effect then. Default: false.
    pub capacities: bool,
    /// Like `capacities`, with many groups on each host that share its volume, its disk's queue and
    /// its CPU time. Takes precedence over `capacities`. Default: false.
    pub many_groups: bool,
    /// Runs an embedder's state machine and clients, see [`Cluster`].
    pub(crate) hosted: Option<SharedService>,
}

impl Options {
    /// A complete run from `seed`.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            steps: None,
            groups: None,
            operator: None,
            final_repairs: None,
            erring_operator: false,
            capacities: false,
            many_groups: false,
            hosted: None,
        }
    }
}

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The name of the check.
    pub check: String,
    /// The values that contradict it.
    pub facts: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.check, self.facts)
    }
}

/// Commands of an embedder's clients that a report of a failure has.
const LAST_COMMANDS: usize = 10;

/// The result of a run.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// Number of hosts in the cluster.
    pub hosts: usize,
    /// Number of groups. Every host has a node of each.
    pub groups: usize,
    /// Simulated time.
    pub simulated: Duration,
    /// Number of polls.
    pub steps: u64,
    /// Number of client operations.
    pub operations: u64,
    /// A hash of all events: equal for equal runs.
    pub trace_hash: u64,
    /// Faults, rare paths and answers, by name.
    pub counts: Counts,
    /// The failed check; `None` if all passed.
    pub failure: Option<Failure>,
    /// The last lines of the trace; filled by [`run_traced`] only.
    pub tail: Vec<String>,
    /// After a failure of a [`Cluster`]: the last of its commands that a node has applied, each
    /// with its index.
    pub commands: Vec<(Index, Vec<u8>)>,
}

/// The names in [`Counts`] that a long run must have reached: every kind of fault and of operation,
/// and the rare paths.
pub fn expected() -> impl Iterator<Item = &'static str> {
    let faults = plan::FAULTS.iter().map(|(_, name)| *name);
    let operations = operator::ACTIONS.iter().map(|(_, name)| *name);
    faults
        .chain(operations)
        .chain(coverage::EXPECTED.iter().copied())
}

/// The names that a long run must have reached with [`Options::erring_operator`].
pub fn expected_with_erring_operator() -> impl Iterator<Item = &'static str> {
    site::expected()
}

/// The names that a long run must have reached with [`Options::capacities`].
pub fn expected_with_capacities() -> impl Iterator<Item = &'static str> {
    capacity::expected()
}

/// The names that a long run must have reached with [`Options::many_groups`].
pub fn expected_with_many_groups() -> impl Iterator<Item = &'static str> {
    capacity::expected_with_many_groups()
}

/// Runs one seed.
pub fn run(options: &Options) -> Report {
    run_with(options, None)
}

/// As [`run`], and passes each event to `listener` as one line.
pub fn run_traced(options: &Options, listener: &mut dyn FnMut(&str)) -> Report {
    run_with(options, Some(listener))
}

fn run_with(options: &Options, listener: Option<trace::Listener<'_>>) -> Report {
    if options.capacities || options.many_groups {
        capacity::run(options, listener)
    } else if options.erring_operator {
        site::run(options, listener)
    } else {
        go(World::new(options, listener), options)
    }
}

/// As [`run`], and passes each transition of a node's Raft state to `listener` as one line of JSON,
/// in the format in which etcd's `raft` traces a run for its TLA+ specification. Ignores
/// [`Options::erring_operator`], [`Options::capacities`] and [`Options::many_groups`].
pub fn run_with_transitions(options: &Options, listener: &mut dyn FnMut(&str)) -> Report {
    let mut world = World::new(options, None);
    world.trace.report_transitions(listener);
    go(world, options)
}

/// The check that a run fails, if there is one.
fn failure_of(run: impl FnOnce() -> Result<(), Violation>) -> Option<Failure> {
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(Ok(())) => None,
        Ok(Err(Violation { check, facts })) => Some(Failure {
            check: check.to_owned(),
            facts,
        }),
        Err(panic) => Some(Failure {
            check: "no panic".to_owned(),
            facts: text(&*panic).to_owned(),
        }),
    }
}

fn go(mut world: World<'_>, options: &Options) -> Report {
    let failure = failure_of(|| world.run_whole(options.steps));
    let mut commands = Vec::new();
    if let Some(failure) = &failure {
        world::trace!(world, "FAILED {failure}");
        commands = last_commands(&world);
    }
    let mut counts = std::mem::take(&mut world.counts);
    counts.merge(&world.network.state().counts);
    for group in &world.groups {
        counts.merge(&group.clients.counts);
        world.trace.note(group.reference.lock().digest());
    }
    Report {
        seed: options.seed,
        hosts: world.hosts.len(),
        groups: world.groups.len(),
        simulated: Duration::from_micros(world.now_us),
        steps: world.steps,
        operations: world
            .groups
            .iter()
            .map(|group| group.clients.operation_count())
            .sum(),
        trace_hash: world.trace.hash(),
        counts,
        failure,
        tail: world.trace.into_tail(),
        commands,
    }
}

/// The last commands of an embedder's clients; none if there is no embedder.
fn last_commands(world: &World<'_>) -> Vec<(Index, Vec<u8>)> {
    let Some(group) = world.groups.first() else {
        return Vec::new();
    };
    let reference = group.reference.lock();
    let skipped = reference.commands.len().saturating_sub(LAST_COMMANDS);
    let last = reference.commands[skipped..].iter();
    last.map(|kept| (kept.index, kept.command.clone()))
        .collect()
}

impl World<'_> {
    fn run_whole(&mut self, steps: Option<u64>) -> Result<(), Violation> {
        let until_us = self.plan.duration_us;
        world::trace!(self, "{:?}", self.plan);
        if self.plan.deletes_group && steps.is_none() && !self.trace.reports_transitions() {
            self.run(until_us / 3, u64::MAX)?;
            self.delete_and_found_again(2 * until_us / 3)?;
        }
        if self.run(until_us, steps.unwrap_or(u64::MAX))? && steps.is_none() {
            self.check_liveness(self.steps)?;
            self.check_timers_fire()?;
        }
        for group in 0..self.groups.len() {
            self.check_reference(group)?;
            let clients = &mut self.groups[group].clients;
            clients.check_history(&mut self.counts)?;
        }
        Ok(())
    }
}
