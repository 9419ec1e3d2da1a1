//! Whole runs of the simulator, from chosen seeds. They need only its public interface, and are
//! here because the gate optimises the library but not its unit tests.

mod capacities;
mod clusters;
mod embedder;
mod erring_operator;
mod many_groups;

use ringraft::sim::{Options, Report, run_traced};

/// Runs a seed whose trace must contain these texts, so that it stays the case that its test names.
fn passes(options: &Options, texts: &[&str]) -> Report {
    let (seed, mut trace) = (options.seed, String::new());
    let report = run_traced(options, &mut |line| trace.extend([line, "\n"]));
    assert_eq!(report.failure, None, "seed {seed}:\n{trace}");
    for text in texts {
        assert!(trace.contains(text), "seed {seed} lacks `{text}`:\n{trace}");
    }
    report
}
