//! Injects faults into a cluster of real processes and checks the clients' history for
//! linearizability.
//!
//! ```text
//! cargo test --release --test chaos -- --seconds 60 --nemesis all
//! ```
//!
//! In each round, clients increment, read, set and compare-and-set keys through every node while a
//! nemesis injects faults. Then all faults end, every node has to answer within a bounded time, and
//! every key is read once more from every node. The history of each key must be linearizable
//! (`ringraft::sim::linear`): an operation with an unknown outcome may take effect at any later
//! time or never; a refused one must not take effect. On counter servers the clients also compete
//! for keys that expire (`test_support::leases`).
//!
//! To see the check fail, run with `--server-arg=--no-sync`: a power cut then loses acknowledged
//! writes. `--server` accepts a server with a planted bug.
//!
//! `tests/support` has the `sandbox` in which everything runs, the `network`, and the `history`
//! with its check. `disks` provides the disks, `cluster` the watched servers, `workload` and
//! `resp` the clients, and `nemesis` the faults. A node is the `counter` example or, for nemeses
//! that need several groups, the server in `groups`.

mod cluster;
mod disks;
mod faulty;
mod groups;
mod nemesis;
mod resp;
mod round;
mod wait;
mod workload;
mod world;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use test_support::error::Error;
use test_support::{rng, sandbox};

use crate::nemesis::Nemesis;
use crate::round::{Conclusion, Summary};
use crate::world::World;

/// Injects faults into a cluster of real processes and checks that it stays linearizable.
#[derive(Parser, Debug)]
#[command(name = "chaos")]
struct Options {
    /// Total duration, shared equally by the nemeses.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Nemeses to run, separated by commas; --list shows them.
    #[arg(long, value_delimiter = ',', default_value = "all")]
    nemesis: Vec<String>,
    /// Seed of all random choices; random by default.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..=64))]
    clients: u64,
    /// Lists the nemeses, and the missing requirements of those that cannot run on this machine.
    #[arg(long)]
    list: bool,
    /// Path of the server binary; by default the `counter` example of this checkout.
    #[arg(long)]
    server: Option<PathBuf>,
    /// Extra argument for `counter serve`. With --server-arg=--no-sync, a power cut must be
    /// detected.
    #[arg(long, allow_hyphen_values = true)]
    server_arg: Vec<String>,
}

/// Longest uninterrupted turn of one nemesis.
const MAX_TURN: Duration = Duration::from_secs(15);
/// Approximate time to end the faults, read and check after the last fault of a turn.
const TURN_OVERHEAD: Duration = Duration::from_millis(700);

fn main() -> ExitCode {
    if std::env::args_os()
        .nth(1)
        .is_some_and(|first| first == groups::SERVE)
    {
        return groups::serve();
    }
    let options = Options::parse();
    let chosen = match nemesis::choose(&options.nemesis) {
        Ok(chosen) => chosen,
        Err(unknown) => {
            eprintln!("unknown nemesis {unknown}; --list shows the nemeses");
            return ExitCode::from(2);
        }
    };
    if options.list {
        for nemesis in chosen {
            println!("{:<14} {}", nemesis.name(), nemesis.description());
            if let Some(reason) = nemesis.missing_requirement() {
                println!("{:<14} unavailable here: {reason}", "");
            }
        }
        return ExitCode::SUCCESS;
    }
    if !sandbox::is_inside() {
        return sandbox::enter(options.server.as_deref());
    }
    wait::stop_on_signals();
    match run(&options, chosen) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(Error::Interrupted) => {
            println!("interrupted; all processes and mounts are removed");
            ExitCode::from(130)
        }
        Err(error) => {
            println!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether every round passed.
fn run(options: &Options, chosen: Vec<Box<dyn Nemesis>>) -> Result<bool, Error> {
    let seed = options.seed.unwrap_or_else(rng::random_seed);
    println!("seed {seed}");
    let mut world = World::create(options.clients, options.server_arg.clone())?;
    let mut runnable = Vec::new();
    for nemesis in chosen {
        match nemesis.missing_requirement() {
            Some(reason) => test_support::skip::skip(format_args!("{}: {reason}", nemesis.name())),
            None => runnable.push(nemesis),
        }
    }
    let begin = Instant::now();
    let span = Duration::from_secs(options.seconds);
    let mut summaries: BTreeMap<&'static str, Summary> = BTreeMap::new();
    println!("{:<14} {}", "nemesis", round::HEADER);
    // A nemesis that found a failure does not run again: one history is enough to investigate.
    let mut failed: Vec<&str> = Vec::new();
    // Every nemesis gets one turn, however short; then they take turns while time is left.
    for number in 0_u64.. {
        for at in 0..runnable.len() {
            let left = span.saturating_sub(begin.elapsed());
            if number > 0 && left.is_zero() {
                break;
            }
            let turn = (left / (runnable.len() - at) as u32).min(MAX_TURN);
            let turn = turn.saturating_sub(TURN_OVERHEAD);
            let nemesis = runnable[at].as_mut();
            let name = nemesis.name();
            if failed.contains(&name) {
                continue;
            }
            let summary = summaries.entry(name).or_default();
            let conclusion = round::run(&mut world, nemesis, seed, number, turn, summary)?;
            match conclusion {
                Conclusion::Passed => println!("{name:<14} {summary}  passed"),
                Conclusion::Failed(reason) => {
                    failed.push(name);
                    println!("{name:<14} {summary}  {reason}");
                    println!("  replay: {}", replay_command(options, seed, name));
                }
            }
        }
        if failed.len() == runnable.len() || begin.elapsed() >= span {
            break;
        }
    }
    world.tear_down_cluster()?;
    println!(
        "{} nemeses in {:.0} s: {}",
        runnable.len(),
        begin.elapsed().as_secs_f64(),
        if failed.is_empty() {
            "passed".to_owned()
        } else {
            format!("FAILED: {}", failed.join(", "))
        }
    );
    Ok(failed.is_empty())
}

/// The command that repeats a nemesis with the same random choices. Process scheduling may still
/// differ.
fn replay_command(options: &Options, seed: u64, name: &str) -> String {
    let mut command = format!(
        "cargo test --release --test chaos -- --seed {seed} --seconds {} --nemesis {name}",
        options.seconds
    );
    if let Some(server) = &options.server {
        command += &format!(" --server {}", server.display());
    }
    for arg in &options.server_arg {
        command += &format!(" --server-arg={arg}");
    }
    command
}
