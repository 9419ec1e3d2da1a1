//! Runs of the usual cluster: they are deterministic, and reach the rare paths.

use ringraft::sim::{Options, run, run_traced};

#[test]
fn the_same_seed_gives_the_same_run() {
    let mut hashes = Vec::new();
    for seed in 0..8 {
        let (one, other) = (run(&Options::new(seed)), run(&Options::new(seed)));
        assert_eq!(one.trace_hash, other.trace_hash, "seed {seed}");
        assert_eq!(one.counts, other.counts, "seed {seed}");
        assert_eq!(one.steps, other.steps, "seed {seed}");
        assert!(
            !hashes.contains(&one.trace_hash),
            "seed {seed} repeats another"
        );
        hashes.push(one.trace_hash);
    }
}

#[test]
fn the_operator_repairs_a_yielded_member_and_a_wiped_initial_member_in_time() {
    for (seed, remedy) in [
        (1_837_617_213, "operator: resumed after an empty reset"),
        (1_451_061_280, "operator: wiped founder rejoined"),
    ] {
        let report = run(&Options::new(seed));
        assert_eq!(report.failure, None, "seed {seed}");
        assert!(report.counts.of(remedy) > 0, "seed {seed}");
    }
}

/// The seeds of the test above, and one that needs no repair.
#[test]
fn without_final_repairs_only_a_group_with_a_stranded_node_is_exempt() {
    for (seed, exempt) in [(1_837_617_213, 1), (1_451_061_280, 1), (3, 0)] {
        let mut options = Options::new(seed);
        // One seed in four has none anyway.
        options.final_repairs = (seed != 3).then_some(false);
        let report = run(&options);
        assert_eq!(report.failure, None, "seed {seed}");
        let judged = report.groups as u64 - exempt;
        let line = format!("{judged:>12}{exempt:>12}  a group recovers without an operator\n");
        assert!(report.counts.to_string().contains(&line), "seed {seed}");
    }
}

#[test]
fn tracing_does_not_change_a_run() {
    let mut lines = [Vec::new(), Vec::new()];
    for lines in &mut lines {
        let report = run_traced(&Options::new(5), &mut |line| lines.push(line.to_owned()));
        assert_eq!(report.trace_hash, run(&Options::new(5)).trace_hash);
        assert_eq!(lines[lines.len() - report.tail.len()..], report.tail);
    }
    assert!(lines[0].len() > 100);
    assert_eq!(lines[0], lines[1]);
}

/// Runs only as many seeds as it takes to reach these paths. The gate runs thousands.
#[test]
fn a_fixed_set_of_seeds_passes() {
    let mut missing = vec![
        "history: counters checked",
        "history: compare-and-set succeeded",
        "history: compare-and-set failed",
        "history: compare-and-set with unknown outcome",
        "sessions: retry got the first answer",
        "sessions: attempt answered Expired",
        "path: retry answered from a snapshot's session table",
        "journal: round of several groups",
        "many: accepted",
        "feed: output",
        "feed: end of a session",
        "feed: position of another history refused",
    ];
    // These four seeds reach all paths. After a change that gives them other runs, the search
    // goes on.
    for seed in [14, 23, 37, 5672].into_iter().chain(0..60) {
        if missing.is_empty() {
            break;
        }
        let report = run(&Options::new(seed));
        assert_eq!(report.failure, None, "seed {seed}");
        missing.retain(|path| report.counts.of(path) == 0);
    }
    assert!(missing.is_empty(), "never reached: {missing:?}");
}
