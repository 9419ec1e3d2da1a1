//! The search of the example `simulate`.

use std::process::Command;

use test_support::programs::example;

/// Whether the search of two seeds has passed, and its output.
fn search(seed_limit: &str) -> (bool, String) {
    let mut command = Command::new(example("simulate"));
    command.args(["--seeds", "0..2", "--seed-limit", seed_limit]);
    let output = command.output().expect("it runs");
    let text = String::from_utf8(output.stdout).expect("text");
    (output.status.success(), text)
}

#[test]
fn a_search_names_a_seed_that_takes_too_long_and_goes_on() {
    let (has_passed, text) = search("0.000001");
    for says in [
        "seed 0 takes more than",
        "seed 1 takes more than",
        "seed 1 has not ended",
        "--seed 1 --trace",
    ] {
        assert!(text.contains(says), "{says}: {text}");
    }
    assert!(!has_passed);

    let (has_passed, text) = search("300");
    assert!(has_passed && text.ends_with("2 seeds passed\n"), "{text}");
}
