//! Tests the tests: plants known bugs, one at a time, and checks that each is caught.
//!
//! ```text
//! cargo run --release --example mutants              all of them
//! cargo run --release --example mutants -- --list
//! cargo run --release --example mutants -- --only vote_not_flushed --seeds 5000
//! ```
//!
//! The bugs are text files in `list`, so the product contains none of them. The source tree is copied to
//! `target/mutants/tree`, where the bugs are planted and built: most of them together, each behind a switch
//! (`switches.rs`). First, every catcher must pass with all switches off. Then it runs with its bug. The output of the
//! catchers is in `target/mutants/logs`.

mod list;
mod sandbox;
mod switches;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;

use list::{Catcher, Mutant};
use sandbox::{Bug, Outcome, Sandbox};

#[derive(Parser)]
#[command(about = "Plants known bugs and checks that the tests catch each one")]
struct Options {
    /// Plant this bug, instead of all; may be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Plant the bugs that change a file below this folder, instead of all; may be repeated
    #[arg(long, value_name = "FOLDER")]
    below: Vec<PathBuf>,
    /// Use this catcher for every bug, for example `test --lib`
    #[arg(long)]
    catcher: Option<Catcher>,
    /// List the bugs and exit
    #[arg(long)]
    list: bool,
    /// Most seeds that the simulator runs per bug
    #[arg(long, default_value_t = 3000)]
    seeds: u64,
    /// Time limit of a catcher per bug in seconds, without the build
    #[arg(long, default_value_t = 300)]
    seconds: u64,
    /// Threads of the simulator
    #[arg(long, default_value_t = 2)]
    jobs: usize,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("mutants: {error}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether all bugs were caught.
fn run(options: &Options) -> Result<bool, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut mutants = list::read(root)?;
    for name in &options.only {
        if !mutants.iter().any(|mutant| mutant.name == *name) {
            return Err(format!(
                "there is no planted bug `{name}`; --list shows all"
            ));
        }
    }
    if !options.only.is_empty() || !options.below.is_empty() {
        let is_below = |file: &Path| options.below.iter().any(|it| file.starts_with(it));
        mutants.retain(|mutant| {
            options.only.contains(&mutant.name)
                || mutant.edits.iter().any(|edit| is_below(&edit.file))
        });
    }
    if mutants.is_empty() {
        return Err("no planted bug matches these options; --list shows all".to_owned());
    }
    if let Some(catcher) = &options.catcher {
        mutants.iter_mut().for_each(|m| m.catcher = catcher.clone());
    }
    if options.list {
        for mutant in &mutants {
            println!("{}", mutant.name);
            println!("    {}", mutant.why);
            println!(
                "    seen in: {} · caught by: {}",
                mutant.lesson, mutant.catcher
            );
        }
        return Ok(true);
    }

    let limit = Duration::from_secs(options.seconds);
    let sandbox = Sandbox::new(root, options.seeds, options.jobs, limit)?;
    let switched = switches::switch(sandbox.tree(), &mutants)?;
    let planted = sandbox.plant(&switched.files)?;
    let mut catchers: Vec<Catcher> = mutants.iter().map(|m| m.catcher.clone()).collect();
    catchers.sort();
    catchers.dedup();
    for catcher in &catchers {
        let begun = Instant::now();
        match sandbox.run_catcher(Bug::None, catcher)? {
            Outcome::Passed => {
                let seconds = begun.elapsed().as_secs();
                println!("baseline: `{catcher}` passes ({seconds} s)");
            }
            Outcome::TimedOut if matches!(catcher, Catcher::Simulate(_)) => {
                let seconds = options.seconds;
                println!(
                    "baseline: `{catcher}` finds nothing in {seconds} s, but did not finish all seeds"
                );
            }
            Outcome::BuildFailed => {
                return Err(format!(
                    "`{catcher}` does not compile with these bugs; see the newest file in target/mutants/logs"
                ));
            }
            outcome => {
                return Err(format!(
                    "`{catcher}` fails without a planted bug: {outcome}"
                ));
            }
        }
    }

    let widest = mutants.iter().map(|m| m.name.len()).max().unwrap_or(0);
    println!("\n{:widest$}  {:>6}  {:>6}  caught by", "bug", "seeds", "s");
    let mut escaped = Vec::new();
    let mut try_bug = |bug: Bug<'_>, mutant: &Mutant| {
        let begun = Instant::now();
        let outcome = sandbox.run_catcher(bug, &mutant.catcher)?;
        let seconds = begun.elapsed().as_secs();
        let (name, seeds) = (&mutant.name, outcome.seeds());
        println!("{name:widest$}  {seeds:>6}  {seconds:>6}  {outcome}");
        if !matches!(outcome, Outcome::Caught { .. }) {
            escaped.push(name.clone());
        }
        Ok::<(), String>(())
    };
    for mutant in switched.bugs {
        try_bug(Bug::Switched(&mutant.name), mutant)?;
    }
    planted.remove()?;
    for mutant in switched.others {
        let planted = sandbox.plant(&mutant.apply(sandbox.tree())?)?;
        try_bug(Bug::Alone(&mutant.name), mutant)?;
        planted.remove()?;
    }
    match &*escaped {
        [] => println!("\nall {} planted bugs were caught", mutants.len()),
        names => println!(
            "\n{} of {} planted bugs were not caught: {}",
            names.len(),
            mutants.len(),
            names.join(", ")
        ),
    }
    Ok(escaped.is_empty())
}
