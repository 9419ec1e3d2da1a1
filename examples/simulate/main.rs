//! Runs simulated clusters: one seed to investigate it, or many to find one that fails.
//!
//! ```text
//! cargo run --release --example simulate -- --seed 42 --trace
//! cargo run --release --example simulate -- --seed 42 --trace-json
//! cargo run --release --example simulate -- --seeds 0..10000 --jobs 2
//! cargo run --release --example simulate -- --seeds 0..2000 --erring-operator
//! cargo run --release --example simulate -- --seeds 0..200 --capacities
//! cargo run --release --example simulate -- --seeds 0..100 --many-groups
//! cargo run --release --example simulate -- --hours 8
//! ```
//!
//! Exit code 1: a check failed or a seed has not ended, and the command that replays the seed is
//! printed; or a long run did not reach every kind of fault and every rare path, or was mostly
//! exempt from a check.

mod many;
mod options;
mod search;

use std::io::{self, BufWriter, Write};
use std::process::ExitCode;

use clap::Parser;
use ringraft::sim::{self, Report};

use options::Options;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let options = Options::parse();
    let passed = match options.seed {
        Some(seed) => run_one(seed, &options),
        None => many::run(&options),
    };
    if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Runs one seed, completely or for some steps. Returns whether it passed.
fn run_one(seed: u64, options: &Options) -> bool {
    let mut run = options.of(seed);
    run.steps = options.steps;
    let report = if options.trace {
        sim::run_traced(&run, &mut |line| println!("{line}"))
    } else if options.trace_json {
        return print_transitions(&run);
    } else {
        sim::run(&run)
    };
    print!("{}", report.counts);
    println!(
        "seed {seed}: {} hosts, {} groups, {:.3} simulated seconds, {} polls, {} operations, trace hash {:016x}",
        report.hosts,
        report.groups,
        report.simulated.as_secs_f64(),
        report.steps,
        report.operations,
        report.trace_hash
    );
    if report.failure.is_some() {
        print_failure(&report, options);
    }
    report.failure.is_none()
}

/// Prints nothing but the transitions, so that other tools can read them.
fn print_transitions(run: &sim::Options) -> bool {
    let mut out = BufWriter::new(io::stdout().lock());
    let mut written = Ok(()); // The reader may have enough.
    let report = sim::run_with_transitions(run, &mut |line| {
        if written.is_ok() {
            written = writeln!(out, "{line}");
        }
    });
    if let Some(failure) = &report.failure {
        eprintln!("seed {} failed: {failure}", report.seed);
    }
    report.failure.is_none()
}

/// Prints the last events, the failed check and the command that replays the seed.
fn print_failure(report: &Report, options: &Options) {
    let seed = report.seed;
    if !options.trace {
        // A seed always gives the same run, so the trace can be made afterwards.
        let again = sim::run_traced(&options.of(seed), &mut |_| ());
        let from = again.tail.len().saturating_sub(60);
        for line in &again.tail[from..] {
            println!("{line}");
        }
        if again.trace_hash != report.trace_hash {
            println!(
                "WARNING: the replay differs from the failed run, so the simulation is not deterministic"
            );
        }
    }
    if let Some(failure) = &report.failure {
        println!("seed {seed} failed: {failure}");
    }
    print_replay(seed, options);
}

fn print_replay(seed: u64, options: &Options) {
    let groups = options.groups.map(|groups| format!(" --groups {groups}"));
    let operator = match (options.operator, options.erring_operator) {
        (true, _) => " --operator",
        (_, true) => " --erring-operator",
        _ if options.capacities => " --capacities",
        _ if options.many_groups => " --many-groups",
        _ => "",
    };
    println!(
        "replay: cargo run --release --example simulate -- --seed {seed}{}{operator} --trace",
        groups.unwrap_or_default()
    );
}
