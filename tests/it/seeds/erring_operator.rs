//! Seeds of sites whose operator errs that have found faults.

use ringraft::sim::{Options, Report, run, run_traced};

fn options(seed: u64) -> Options {
    let mut options = Options::new(seed);
    options.erring_operator = true;
    options
}

fn passes(seed: u64) -> Report {
    let report = run(&options(seed));
    assert_eq!(report.failure, None, "seed {seed}");
    report
}

/// A node whose core has compacted the entry of the members acknowledges a commit.
#[test]
fn the_checks_after_a_rollback_follow_every_node() {
    let counts = passes(8_600_018).counts;
    assert!(counts.of("path: checks resumed after a rollback") > 0);
    assert!(counts.of("operator: a node moves") > 0);
}

/// A second voter moves before the move of the first was asked for.
#[test]
fn a_group_with_an_uncommitted_move_and_an_unrecorded_one_is_repaired() {
    let counts = passes(1_400_003_285).counts;
    assert!(counts.of("remedy: half of the voters have moved") > 0);
}

/// The only voter takes long to start, and the two new nodes would not wait for it.
#[test]
fn the_operator_starts_an_empty_majority_after_the_node_with_the_data() {
    let counts = passes(368_310_161).counts;
    assert_eq!(counts.of("path: second history founded"), 0);
}

/// It was removed while it was down, and has its old directory.
#[test]
fn a_former_voter_can_be_added_at_a_new_address() {
    let counts = passes(1_400_000_226).counts;
    assert_eq!(counts.of("remedy: members set"), 1);
}

/// Both voters move while the third one is being removed.
#[test]
fn a_group_whose_voters_have_all_moved_is_repaired() {
    let counts = passes(159_602_364).counts;
    assert!(counts.of("remedy: half of the voters have moved") > 0);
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

/// The first leader stops at a meeting, and the other initial members go on and establish the
/// group.
#[test]
fn a_node_that_stopped_before_its_group_was_established_is_no_part_of_a_majority() {
    let counts = passes(8_600_015).counts;
    assert!(counts.of("path: excluded, founded over a member") > 0);
}

/// Two processes of two other histories have the same id, and take turns on one connection.
#[test]
fn a_meeting_is_shown_between_two_connections() {
    let counts = passes(8_600_051).counts;
    assert!(counts.of("path: two histories met") > 0);
    assert!(counts.of("path: second process with an id refused") > 100);
}
