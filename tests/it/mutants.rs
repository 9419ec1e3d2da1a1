//! Checks that each planted bug of `tests/mutants` still applies to the code.
//! `cargo run --example mutants` checks that all are caught.

#[path = "../mutants/list.rs"]
#[expect(
    dead_code,
    reason = "only the runner reads the descriptions and catchers"
)]
mod list;

#[test]
fn every_planted_bug_applies_to_the_code() {
    let root = test_support::root();
    let mutants = list::read(root).unwrap_or_else(|error| panic!("{error}"));
    assert!(mutants.len() >= 20, "only {} planted bugs", mutants.len());
    for mutant in &mutants {
        let changed = mutant.apply(root).unwrap_or_else(|error| panic!("{error}"));
        assert!(!changed.is_empty());
    }
}
