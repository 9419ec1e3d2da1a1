//! The command line options of the simulator.

use std::ops::Range;
use std::time::Duration;

use clap::Parser;
use ringraft::sim;

/// Runs simulated clusters with faults, and checks Raft's guarantees.
///
/// Each seed determines a cluster, its workload and its faults. A seed that fails prints the
/// command that replays it.
#[derive(Debug, Parser)]
pub struct Options {
    /// Run only this seed
    #[arg(long, value_name = "N", conflicts_with_all = ["seeds", "jobs", "hours"])]
    pub seed: Option<u64>,
    /// Stop after this many polls, without the final liveness check
    #[arg(long, value_name = "N", requires = "seed")]
    pub steps: Option<u64>,
    /// Print every event, one per line
    #[arg(long, requires = "seed")]
    pub trace: bool,
    /// Print only the transitions of the nodes, as JSON for etcd's TLA+ specification
    #[arg(long, requires = "seed", conflicts_with = "trace")]
    pub trace_json: bool,
    /// Run the seeds from A up to, but not including, B
    #[arg(long, value_name = "A..B", value_parser = range, default_value = "0..2000")]
    pub seeds: Range<u64>,
    /// Run this many groups on each host, instead of a number drawn from the seed (most runs have
    /// one)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=sim::MAX_GROUPS as i64))]
    pub groups: Option<u8>,
    /// Let an operator change the members of each group; without this, it does so in one of four
    /// seeds
    #[arg(long)]
    pub operator: bool,
    /// Run sites whose operator edits lists, wipes directories and returns old volumes, instead of
    /// the usual clusters
    #[arg(long, conflicts_with_all = ["groups", "operator", "trace_json"])]
    pub erring_operator: bool,
    /// Run clusters whose links, disks and state machines have capacities, and check their progress
    #[arg(long, conflicts_with_all = ["groups", "operator", "erring_operator", "trace_json"])]
    pub capacities: bool,
    /// Run hosts whose many groups share a volume, a disk's queue and a CPU budget
    #[arg(long, conflicts_with_all = ["groups", "operator", "erring_operator", "capacities", "trace_json"])]
    pub many_groups: bool,
    /// Go on after a seed has failed, and print a line for each one that does
    #[arg(long, conflicts_with = "seed")]
    pub keep_going: bool,
    /// Number of threads; each runs one seed at a time
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub jobs: u16,
    /// Start at seed A and run for this many hours, ignoring B
    #[arg(long, value_name = "H", value_parser = hours)]
    pub hours: Option<f64>,
    /// Name a seed that takes more CPU time than this, and go on beside it; the search fails if
    /// that seed has not ended with the others
    #[arg(long, value_name = "SECONDS", value_parser = seconds, default_value = "300", conflicts_with = "seed")]
    pub seed_limit: Duration,
}

impl Options {
    /// Returns the simulator's options for a seed.
    pub fn of(&self, seed: u64) -> sim::Options {
        let mut run = sim::Options::new(seed);
        run.groups = self.groups.map(usize::from);
        run.operator = self.operator.then_some(true);
        run.erring_operator = self.erring_operator;
        run.capacities = self.capacities;
        run.many_groups = self.many_groups;
        run
    }
}

fn range(text: &str) -> Result<Range<u64>, String> {
    let number = |text: &str| {
        text.trim().parse::<u64>().map_err(|_| {
            format!(
                "`{text}` is not a seed; it must be a number up to {}",
                u64::MAX
            )
        })
    };
    let (first, end) = text
        .split_once("..")
        .ok_or_else(|| format!("`{text}` is not a range of seeds; write for example 0..2000"))?;
    let range = number(first)?..number(end)?;
    if range.is_empty() {
        return Err(format!("the range {text} is empty"));
    }
    Ok(range)
}

fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse().map(Duration::try_from_secs_f64) {
        Ok(Ok(time)) if !time.is_zero() => Ok(time),
        _ => Err(format!("`{text}` is not a number of seconds above 0")),
    }
}

fn hours(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(hours) if hours > 0.0 && hours.is_finite() => Ok(hours),
        _ => Err(format!("`{text}` is not a number of hours above 0")),
    }
}
