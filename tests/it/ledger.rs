//! State machines of examples in simulated clusters. The `ledger` passes, and its planted bug is
//! found. `jobs` has a test of its own.

use std::panic::catch_unwind;

#[allow(dead_code)] // Its `main`.
#[path = "../../examples/ledger.rs"]
mod example;

#[allow(dead_code)] // Its `main`.
#[path = "../../examples/jobs.rs"]
mod jobs;

#[test]
fn the_sum_of_all_accounts_is_conserved_and_the_planted_bug_is_found() {
    example::check(0..4, false);
    let panic = catch_unwind(|| example::check(0..20, true)).expect_err("there is a bug");
    let text = panic.downcast::<String>().expect("a sentence");
    for says in [
        "invariant of the state machine: node",
        "after a snapshot was restored: the sum is",
        "run it again: RINGRAFT_SEED=",
        "cargo test ledger::the_sum_of_all_accounts",
    ] {
        assert!(text.contains(says), "{says}: {text}");
    }
}
