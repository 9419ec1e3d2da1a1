//! Runs many seeds on several threads, shows progress, and sums up which faults and paths were
//! reached, and how often the checks were exempt.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use ringraft::sim::{self, Counts, Report};

use crate::options::Options;
use crate::search::{Event, Search};

/// A run of at least this many seeds must reach every fault and path, and every counted check.
const MIN_SEEDS_FOR_COVERAGE: u64 = 2_000;
/// In a run of at least this many seeds, no check may be mostly exempt. In fewer seeds, one long
/// run can have most of a check's occasions.
const MIN_SEEDS_FOR_EXEMPTIONS: u64 = 100;

/// Returns whether every seed passed, every expected path was reached, and no check was mostly
/// exempt.
pub fn run(options: &Options) -> bool {
    let stop = Cell::new(false);
    let started = Instant::now();
    let limit = options
        .hours
        .map(|hours| Duration::from_secs_f64(hours * 3600.0));
    let seeds = (options.seeds.start..=u64::MAX).take_while(|seed| match limit {
        _ if stop.get() => false,
        Some(limit) => started.elapsed() < limit,
        None => *seed < options.seeds.end,
    });
    let runs = seeds.map(|seed| options.of(seed));
    let mut total = Total::default();
    // The simulator catches panics and reports them with their seed. Print only where they
    // happened.
    std::panic::set_hook(Box::new(|panic| eprintln!("\n{panic}")));
    let mut progress = Progress::new(started, options.seeds.end - options.seeds.start, limit);
    let mut failed: Option<Report> = None;
    let mut overdue = BTreeSet::new();
    for event in Search::new(runs, options.jobs.into(), options.seed_limit) {
        let report = match event {
            Event::Ended(report) => report,
            Event::Overdue(seed) => {
                let limit = options.seed_limit;
                println!("seed {seed} takes more than {limit:?} of CPU time (--seed-limit)");
                overdue.insert(seed);
                continue;
            }
        };
        overdue.remove(&report.seed);
        total.add(&report);
        progress.show(&total);
        if let Some(failure) = report.failure.as_ref().filter(|_| options.keep_going) {
            println!("seed {}: {failure}", report.seed);
        }
        // Seeds in progress are finished, so that the lowest failing one is reported.
        if report.failure.is_some() && failed.as_ref().is_none_or(|first| report.seed < first.seed)
        {
            stop.set(!options.keep_going);
            failed = Some(report);
        }
    }
    progress.end();
    let _ = std::panic::take_hook();
    total.print(started.elapsed());
    for seed in &overdue {
        println!("seed {seed} has not ended");
        crate::print_replay(*seed, options);
    }
    if let Some(report) = failed {
        crate::print_failure(&report, options);
        return false;
    }
    if !overdue.is_empty() {
        return false;
    }
    let missing = total.missing(options);
    if total.seeds >= MIN_SEEDS_FOR_COVERAGE && !missing.is_empty() {
        println!("never reached in {} seeds:", total.seeds);
        for name in &missing {
            println!("              {name}");
        }
        return false;
    }
    let exempt = Vec::from_iter(total.counts.mostly_exempt_checks());
    if total.seeds >= MIN_SEEDS_FOR_EXEMPTIONS && !exempt.is_empty() {
        println!("mostly exempt in {} seeds:", total.seeds);
        for check in &exempt {
            println!("              {check}");
        }
        return false;
    }
    println!("{} seeds passed", total.seeds);
    true
}

#[derive(Default)]
struct Total {
    seeds: u64,
    simulated: Duration,
    steps: u64,
    operations: u64,
    counts: Counts,
}

impl Total {
    fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.simulated += report.simulated;
        self.steps += report.steps;
        self.operations += report.operations;
        self.counts.merge(&report.counts);
    }

    fn missing(&self, options: &Options) -> Vec<&'static str> {
        let mut expected: Vec<_> = if options.capacities {
            sim::expected_with_capacities().collect()
        } else if options.many_groups {
            sim::expected_with_many_groups().collect()
        } else if options.erring_operator {
            sim::expected_with_erring_operator().collect()
        } else {
            sim::expected().collect()
        };
        expected.retain(|name| self.counts.of(name) == 0);
        expected.extend(self.counts.idle_checks());
        expected
    }

    fn print(&self, took: Duration) {
        print!("{}", self.counts);
        println!(
            "{} seeds in {:.1} s: {:.1} seeds/s, {:.0} simulated seconds per second, {} polls, {} operations",
            self.seeds,
            took.as_secs_f64(),
            self.seeds as f64 / took.as_secs_f64(),
            self.simulated.as_secs_f64() / took.as_secs_f64(),
            self.steps,
            self.operations,
        );
    }
}

/// A progress line: updated in place on a terminal, repeated every ten seconds elsewhere.
struct Progress {
    started: Instant,
    shown: Instant,
    seeds: u64,
    limit: Option<Duration>,
    is_terminal: bool,
}

impl Progress {
    fn new(started: Instant, seeds: u64, limit: Option<Duration>) -> Self {
        Self {
            started,
            shown: started,
            seeds,
            limit,
            is_terminal: std::io::stderr().is_terminal(),
        }
    }

    fn show(&mut self, total: &Total) {
        let every = if self.is_terminal { 200 } else { 10_000 };
        if self.shown.elapsed() < Duration::from_millis(every) {
            return;
        }
        self.shown = Instant::now();
        let took = self.started.elapsed();
        let seconds = took.as_secs_f64();
        let part = match self.limit {
            Some(limit) => seconds / limit.as_secs_f64(),
            None => total.seeds as f64 / self.seeds as f64,
        };
        let bar = "#".repeat((part.min(1.0) * 30.0) as usize);
        let (begin, end) = if self.is_terminal {
            ("\r", "")
        } else {
            ("", "\n")
        };
        eprint!(
            "{begin}[{bar:<30}] {} seeds, {:.1} seeds/s, {:.0} simulated seconds per second{end}",
            total.seeds,
            total.seeds as f64 / seconds,
            total.simulated.as_secs_f64() / seconds
        );
        let _ = std::io::stderr().flush();
    }

    fn end(&self) {
        if self.is_terminal {
            eprintln!();
        }
    }
}
