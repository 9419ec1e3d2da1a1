//! Tests the tests: plants known bugs, one at a time, and checks that each is caught.
//!
//! ```text
//! cargo run --example mutants              all of them
//! cargo run --example mutants -- --list
//! cargo run --example mutants -- --only vote_not_flushed --seeds 5000
//! ```
//!
//! The bugs are text files in `list`, so the product contains none of them. The source tree is
//! copied to `target/mutants/tree`, where the bugs are planted and built: most of them together,
//! each behind a switch (`switches.rs`, `builds.rs`). Each catcher then runs with its bug, and what
//! has failed runs again without it (`trial.rs`). The output of the catchers is in
//! `target/mutants/logs`.

mod builds;
mod list;
mod sandbox;
mod switches;
mod trial;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};

use builds::Builds;
use list::{Catcher, Mutant};
use sandbox::Sandbox;
use trial::{Outcome, Trial};

#[derive(Parser)]
#[command(about = "Plants known bugs and checks that the tests catch each one")]
struct Options {
    /// Plant this bug, instead of all; may be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Plant the bugs that change a file below this folder, instead of all; may be repeated
    #[arg(long, value_name = "FOLDER")]
    below: Vec<PathBuf>,
    /// Plant only the bugs that have such a catcher
    #[arg(long, value_name = "KIND")]
    caught_by: Option<Kind>,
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
    /// Threads of the simulator, and the number of other catchers that run at the same time
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// The folder below `target` for the tree, the builds and the logs. Two runs at the same time
    /// need one each
    #[arg(long, default_value = "mutants")]
    dir: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    Simulator,
    Tests,
}

impl Kind {
    fn of(mutant: &Mutant) -> Self {
        match mutant.catcher {
            Catcher::Simulate(_) => Self::Simulator,
            Catcher::Loom | Catcher::Test(_) => Self::Tests,
        }
    }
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
    let root = test_support::root();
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
    mutants.retain(|mutant| options.caught_by.is_none_or(|it| it == Kind::of(mutant)));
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

    let escaped = plant(root, &mutants, options)?;
    let (count, caught) = (mutants.len(), mutants.len() - escaped.len());
    println!("\n{caught} of {count} planted bugs were caught");
    if !escaped.is_empty() {
        println!("not caught: {}", escaped.join(", "));
    }
    Ok(escaped.is_empty())
}

/// Prints a line for each bug, and returns the names of those that were not caught.
fn plant(root: &Path, mutants: &[Mutant], options: &Options) -> Result<Vec<String>, String> {
    let target = std::env::var_os("CARGO_TARGET_DIR");
    let target = root.join(target.unwrap_or_else(|| "target".into()));
    let sandbox = Sandbox::new(root, target.join(&options.dir))?;
    let builds = Builds::new(&sandbox, &target, mutants);
    let switched = switches::switch(sandbox.tree(), mutants)?;
    let planted = sandbox.plant(&switched.files)?;
    let begun = Instant::now();
    let Some(programs) = builds.build("switched", mutants)? else {
        let log = sandbox.log("switched.build");
        let log = log.display();
        return Err(format!("the code does not compile with these bugs: {log}"));
    };
    println!("built in {} s", begun.elapsed().as_secs());
    let trial = Trial {
        sandbox: &sandbox,
        programs: &programs,
        seeds: options.seeds,
        jobs: options.jobs,
        limit: Duration::from_secs(options.seconds),
    };

    let widest = mutants.iter().map(|m| m.name.len()).max().unwrap_or(0);
    println!("\n{:widest$}  {:>6}  {:>6}  caught by", "bug", "seeds", "s");
    let escaped = Mutex::new(Vec::new());
    let report = |bug: &Mutant, begun: Instant, outcome: Outcome| {
        let (name, seeds, seconds) = (&bug.name, outcome.seeds(), begun.elapsed().as_secs());
        println!("{name:widest$}  {seeds:>6}  {seconds:>6}  {outcome}");
        if !matches!(outcome, Outcome::Caught { .. }) {
            escaped.lock().expect("no panic").push(name.clone());
        }
    };
    // The simulator has threads of its own. Tests mostly wait.
    for (kind, jobs) in [(Kind::Simulator, 1), (Kind::Tests, options.jobs.max(1))] {
        let bugs = Mutex::new(switched.bugs.iter().filter(|bug| Kind::of(bug) == kind));
        let next = || bugs.lock().expect("no panic").next();
        let work = || -> Result<(), String> {
            while let Some(bug) = next() {
                report(bug, Instant::now(), trial.switched(bug)?);
            }
            Ok(())
        };
        thread::scope(|scope| {
            let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
            let mut results = workers.into_iter().map(|it| it.join().expect("no panic"));
            results.try_for_each(|result| result)
        })?;
    }

    let mut alone = Vec::new();
    for bug in switched.others {
        let begun = Instant::now();
        match trial.baseline(bug)? {
            Some(outcome) => report(bug, begun, outcome),
            None => alone.push(bug),
        }
    }
    planted.remove()?;
    for bug in alone {
        let (begun, planted) = (Instant::now(), sandbox.plant(&bug.apply(sandbox.tree())?)?);
        let outcome = match builds.build(&bug.name, std::slice::from_ref(bug))? {
            Some(ref programs) => Trial { programs, ..trial }.with_bug(bug)?.0,
            None => Outcome::BuildFailed,
        };
        report(bug, begun, outcome);
        planted.remove()?;
    }
    Ok(escaped.into_inner().expect("no panic"))
}
