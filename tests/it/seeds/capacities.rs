//! Seeds of clusters with capacities that have found faults.

use ringraft::sim::{Options, Report, run};

fn options(seed: u64) -> Options {
    let mut options = Options::new(seed);
    options.capacities = true;
    options
}

fn passes(seed: u64, texts: &[&str]) -> Report {
    super::passes(&options(seed), texts)
}

#[test]
fn the_same_seed_is_the_same_run() {
    let traced = passes(4, &[]);
    assert_eq!(run(&options(4)).trace_hash, traced.trace_hash);
    assert_ne!(run(&options(14)).trace_hash, traced.trace_hash);
}

#[test]
fn a_snapshot_crosses_a_far_link_once() {
    let report = passes(640, &["Snapshot", "2500000, round_trip_us: 300000"]);
    assert_eq!(report.counts.of("network: bytes sent twice"), 0);
}

#[test]
fn groups_that_share_a_slow_link_catch_up_at_its_rate() {
    passes(11, &["CatchUp", "groups: 20"]);
}

#[test]
fn a_light_group_serves_beside_a_hundred_snapshots_that_are_sent_once() {
    passes(501_390, &["Snapshot", "groups: 100", "light_group: true"]);
}

#[test]
fn the_rate_returns_after_a_stall_on_full_links() {
    let report = passes(52, &["HungDisk of 1500 ms on hosts [1, 2]"]);
    assert_eq!(report.counts.of("network: bytes sent twice"), 0);
}

#[test]
fn the_rate_returns_when_long_commands_have_to_be_forwarded_after_a_cut() {
    passes(5_872, &["1048576", "clients: 2", "n2 is leader in term 3"]);
}

#[test]
fn the_last_appends_of_a_leader_that_has_stepped_down_do_not_delay_its_election() {
    passes(596_172_372, &["1048576", "n1 is leader in term 3"]);
}

#[test]
fn load_beyond_the_links_gets_busy_and_the_rest_commits() {
    assert!(passes(3, &["Overload"]).counts.of("answer: busy") > 0);
}

#[test]
fn two_followers_share_an_overloaded_leader() {
    passes(1_728_545_473, &["load on hosts [1, 2]", "1048576"]);
}

#[test]
fn disks_that_are_slower_than_the_election_timeout_elect_a_leader() {
    passes(24, &["flushes take up to 1500000 us"]);
    passes(14, &["flushes take up to 2000000 us"]);
}

#[test]
fn a_read_beside_other_reads_takes_one_round_trip() {
    passes(5, &["reads of 32 clients on n1"]);
}

#[test]
fn a_follower_that_is_far_behind_in_applying_is_not_the_successor() {
    passes(6, &["is weak: SlowMachine"]);
    passes(166, &["is weak: SlowMachine"]);
}

#[test]
fn a_removal_waits_for_a_voter_that_hangs_or_catches_up() {
    passes(7, &["Removal", "begins fault: disk hangs"]);
    passes(17, &["Removal", "ends, silently"]);
}

#[test]
fn a_leader_whose_state_machine_hangs_is_unhealthy_and_transfers_leadership() {
    passes(8, &["n1 begins fault: state machine hangs"]);
}

#[test]
fn a_state_machine_that_works_off_its_backlog_is_healthy_when_it_serves_again() {
    passes(
        396_828_599,
        &["n1 ends fault: state machine hangs", "takes 8000 us"],
    );
}

#[test]
fn no_node_is_healthy_while_the_disks_of_a_majority_hang() {
    passes(
        28,
        &["hosts: 3", "n1 begins fault: disk", "n2 begins fault: disk"],
    );
}

#[test]
fn a_node_that_returns_after_a_cut_is_unhealthy_until_it_has_caught_up() {
    passes(
        479_196_719,
        &["n2 ends fault: cut off", "n1 begins fault: crash"],
    );
}

#[test]
fn a_follower_falls_behind_while_its_disk_hangs_though_it_hears_of_no_commit() {
    passes(
        359_246_189,
        &[
            "n1 ends fault: disk hangs",
            "n1 begins fault: state machine hangs",
        ],
    );
}

#[test]
fn snapshots_that_overtake_a_restore_fit_the_volume() {
    passes(
        106,
        &[
            "Returns",
            "times_bound: 1,",
            "n3 begins fault: state machine hangs",
        ],
    );
}

#[test]
fn a_stuck_follower_holds_no_log() {
    passes(113, &["Stuck", "times_bound: 100", "is full"]);
    passes(537, &["Stuck", "times_bound: 100", "disk hangs"]);
}

#[test]
fn a_rate_limit_gives_way_to_the_space() {
    passes(520, &["Ceiling", "Some(100000), times_bound: 1,"]);
}

#[test]
fn a_rate_limit_gives_way_to_a_waiting_quorum() {
    passes(104, &["WaitingQuorum", "4000000", "Some(30000)"]);
}

#[test]
fn a_quorum_waits_for_no_pause_that_earlier_load_has_booked() {
    passes(146, &["WaitingQuorum", "second: None", "flush_us: 10000"]);
}

#[test]
fn a_slow_follower_leaves_the_leader_space_for_its_snapshots() {
    passes(151, &["Outpaced"]);
}

#[test]
fn a_slow_host_transfers_leadership_of_its_busy_and_its_idle_groups() {
    passes(
        201,
        &[
            "groups: 4",
            "own_apply_threads: true",
            "StateMachines takes 2874494 us",
        ],
    );
}

#[test]
fn a_lone_group_leaves_a_slow_host_whatever_the_cause() {
    passes(217, &["groups: 1", "Cpu takes 827230 us"]);
    passes(619, &["groups: 1", "Disk takes 2363265 us"]);
    passes(613, &["groups: 1", "StateMachines takes 2682732 us"]);
}

#[test]
fn heavy_load_moves_no_leader() {
    passes(232, &["groups: 1", "heavy load"]);
}

#[test]
fn a_leader_start_that_fits_into_the_trial_causes_no_leadership_transfer() {
    passes(1_016, &["groups: 1", "leader_start takes 7000000 us"]);
}

#[test]
fn groups_that_share_a_thread_converge_despite_a_long_leader_start() {
    passes(
        632,
        &[
            "groups: 4",
            "own_apply_threads: false",
            "leader_start takes 12000000 us",
        ],
    );
}

#[test]
fn repeated_leadership_transfers_wait_as_long_as_the_manual_says() {
    passes(238, &["Relapses"]);
}

#[test]
fn a_snapshot_ends_with_the_membership_of_its_receiver() {
    passes(239, &["Farewell"]);
}
