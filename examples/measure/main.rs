//! Measures the performance goals of a durable cluster, each by one command, as ratios within one
//! run.
//!
//! `cargo run --release --example measure -- --help` lists the commands.
//!
//! Three durable nodes and the load run in this process (except for `failover` and `hosts`), over
//! loopback, in a temporary directory that is removed at the end. Measurements that are compared
//! alternate within a round. A figure is the median of the rounds, with their minimum and maximum,
//! and a ratio is the quotient of two medians.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

mod embedding;
mod failover;
mod figures;
mod groups;
mod guarded_reads;
mod guards;
mod hosts;
mod idle;
mod layouts;
mod limits;
mod members;
mod paths;
mod reads;
mod snapshots;
mod typed;
mod typed_state;

#[derive(Parser)]
#[command(about = "Measures a durable cluster in this process, as ratios within one run")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Takes, verifies and installs a large snapshot, and measures its effect on writes.
    Snapshots(snapshots::Args),
    /// Measures every kind of read on the leader and on a follower, and their effect on writes.
    Reads(reads::Args),
    /// Measures reads, commands on a follower and commands through the client, short and long.
    Paths(paths::Args),
    /// Measures long reads under a guard beside those by `query`.
    GuardedReads(guarded_reads::Args),
    /// Measures the CPU time and wake-ups of three idle nodes.
    Idle(idle::Args),
    /// Measures how long a client waits when the leader is killed.
    Failover(failover::Args),
    /// Measures the throughput of many groups beside that of one, or the costs of idle groups.
    Groups(groups::Args),
    /// Measures start, overload and failover of three processes with thousands of groups.
    Hosts(hosts::Args),
    /// Runs one of the processes of `hosts`.
    #[command(hide = true)]
    OneHost(hosts::HostArgs),
    /// Measures the effect on writes when members change and when another node leads.
    Members(members::Args),
    /// Measures what a shared key and TLS cost.
    Guards(guards::Args),
    /// Compares the thread layouts and idle strategies on this machine.
    Layouts(layouts::Args),
    /// Measures what each limit of the configuration does to speed.
    Limits(limits::Args),
    /// Measures a subscriber beside the commits, and the costs of a million timers.
    Embedding(embedding::Args),
    /// Measures tasks through a typed replica beside a shared session on bytes, short and long.
    Typed(typed::Args),
    /// Measures the time and memory of the checks of a large typed state.
    TypedState(typed_state::Args),
}

/// Options of all commands.
#[derive(Args, Clone)]
struct Common {
    /// Number of rounds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
    /// Parent of the data directories, which are removed at the end. Default: the system's
    /// temporary directory.
    #[arg(long)]
    data: Option<PathBuf>,
    /// Print one JSON object and nothing else.
    #[arg(long)]
    json: bool,
}

/// The option of the commands that make many short measurements.
#[derive(Args)]
struct Length {
    /// Length of one measurement, not counting any warm-up.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
}

fn main() -> ExitCode {
    // Prints logs only if RUST_LOG is set.
    tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .with_writer(std::io::stderr)
        .init();
    let done = match Cli::parse().command {
        Command::Snapshots(args) => snapshots::run(&args).map(|figures| (figures, args.common)),
        Command::Reads(args) => reads::run(&args).map(|figures| (figures, args.common)),
        Command::Paths(args) => paths::run(&args).map(|figures| (figures, args.common)),
        Command::GuardedReads(args) => {
            guarded_reads::run(&args).map(|figures| (figures, args.common))
        }
        Command::Idle(args) => idle::run(&args).map(|figures| (figures, args.common)),
        Command::Failover(args) => failover::run(&args).map(|figures| (figures, args.common)),
        Command::Groups(args) => groups::run(&args).map(|figures| (figures, args.common)),
        Command::Hosts(args) => hosts::run(&args).map(|figures| (figures, args.common)),
        Command::OneHost(args) => match hosts::serve(&args) {
            Ok(()) => return ExitCode::SUCCESS,
            Err(error) => Err(error.to_string()),
        },
        Command::Members(args) => members::run(&args).map(|figures| (figures, args.common)),
        Command::Guards(args) => guards::run(&args).map(|figures| (figures, args.common)),
        Command::Embedding(args) => embedding::run(&args).map(|figures| (figures, args.common)),
        Command::Typed(args) => typed::run(&args).map(|figures| (figures, args.common)),
        Command::TypedState(args) => typed_state::run(&args).map(|figures| (figures, args.common)),
        Command::Layouts(args) => layouts::run(&args).map(|figures| (figures, args.common)),
        Command::Limits(args) => limits::run(&args).map(|figures| (figures, args.common)),
    };
    match done {
        Ok((figures, common)) => {
            figures.print(common.json);
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("measure: {error}");
            ExitCode::FAILURE
        }
    }
}
