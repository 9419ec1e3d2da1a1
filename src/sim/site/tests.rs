//! A few seeds of the erring operator, for the ordinary test suite.

use crate::sim::{Options, Report, run, run_traced};

fn options(seed: u64) -> Options {
    Options {
        erring_operator: true,
        ..Options::new(seed)
    }
}

fn passes(seed: u64) -> Report {
    let report = run(&options(seed));
    assert_eq!(report.failure, None, "seed {seed}");
    report
}

#[test]
fn a_few_seeds_pass() {
    for seed in 0..4 {
        assert!(passes(seed).counts.of("answers") > 0, "seed {seed}");
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    let traced = run_traced(&options(1), &mut |_| ());
    assert_eq!(passes(1).trace_hash, traced.trace_hash);
    assert_ne!(passes(2).trace_hash, traced.trace_hash);
}

/// A second peer outranks the node before its consensus stage has finished giving up for the first.
#[test]
fn an_empty_node_that_is_outranked_twice_still_waits_to_join() {
    assert!(passes(684).counts.of("path: node gave up founding") > 0);
}

/// The only voter returns from a copy that was made between the restore and its first start. Its first history is rolled back too.
#[test]
fn a_copy_of_a_restored_directory_that_has_never_run_is_an_earlier_copy() {
    let counts = passes(782_563_617).counts;
    assert_eq!(counts.of("exempt: history rolled back"), 2);
}
