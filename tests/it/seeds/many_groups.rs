//! Seeds of clusters with many groups that have found faults.

use ringraft::sim::{Options, Report, run};

fn options(seed: u64) -> Options {
    let mut options = Options::new(seed);
    options.many_groups = true;
    options
}

fn passes(seed: u64, texts: &[&str]) -> Report {
    super::passes(&options(seed), texts)
}

#[test]
fn a_seed_with_states_on_disk_gives_the_same_run_again() {
    let traced = passes(5, &["HoldBesideDatabases"]);
    assert_eq!(run(&options(5)).trace_hash, traced.trace_hash);
}

#[test]
fn entries_that_wait_for_slow_disks_cause_no_election() {
    passes(60, &["Burst", "OneOfMany", "request_us: 50000, depth: 4"]);
    passes(20, &["Burst", "ElectionOnly", "request_us: 100000"]);
}

#[test]
fn hosts_that_are_short_of_cpu_time_keep_their_leaders() {
    passes(3, &["CpuOverload", "groups: 200", "takes 3000 us"]);
}

#[test]
fn a_host_that_is_slow_alone_loses_its_leaders() {
    passes(48, &["SlowHost(Cpu)", "takes 100000 us on hosts [0]"]);
    passes(42, &["SlowHost(StateMachines)", "on hosts [1, 2]"]);
}

#[test]
fn a_hold_leaves_the_neighbours_their_space() {
    passes(4, &["groups: 6", "log held beyond its share"]);
}

#[test]
fn groups_get_their_new_segments_in_parallel() {
    passes(16, &["Segments", "groups: 64", "request_us: 25000"]);
}

#[test]
fn journal_batches_cease_to_overlap_on_a_disk_that_queues_them() {
    passes(9, &["at a depth of 1"]);
    passes(730_019, &["at a depth of 1"]);
    passes(4_102_569, &["groups: 8", "at a depth of 1"]); // Its commands come in clusters.
    passes(29, &["groups: 8", "at a depth of 1"]);
}

#[test]
fn a_hold_leaves_space_for_the_checkpoints_of_a_state_on_disk() {
    passes(35, &["HoldBesideDatabases", "log held beyond its share"]);
}

#[test]
fn a_snapshot_is_sent_once_after_the_leader_has_given_up() {
    passes(652_690_334, &["scenario: Hold,", "groups: 12"]);
}

#[test]
fn an_idle_group_does_not_wait_for_the_turns_of_its_starved_leader() {
    passes(4_102_298, &["SlowHost(Cpu)", "leads 0 of 120 groups"]);
}

/// The lag is about one election timeout, which is half of the lag of the manual's promise.
#[test]
fn a_host_above_the_band_reports_itself_as_slow() {
    passes(1_349, &["Cpu lags by 1051", "expected: Slow"]);
}

#[test]
fn a_host_below_the_band_does_not_report_itself_as_slow() {
    passes(799, &["StateMachines lags by 473", "expected: Quick"]);
}

#[test]
fn a_host_below_the_threshold_may_win_an_election() {
    passes(4_102_749, &["BarelySlowHost", "it has been slow: false"]);
}
