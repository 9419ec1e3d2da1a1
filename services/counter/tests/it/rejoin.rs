//! Tests that a server that lost its directory rejoins under its own id, but only with its
//! operator's consent.

use test_support::counters::{Cluster, Info};

use crate::load::Load;
use crate::{until, until_some};

fn until_it_has_everything(cluster: &Cluster, id: usize) {
    let leader = cluster.until_leader();
    let other = if leader == id { id % 3 + 1 } else { leader };
    until("the server has caught up", || {
        let applied = |id| cluster.info(id).map(|info| info.number("applied"));
        applied(id).is_some() && applied(id) >= applied(other)
    });
}

/// Waits until the server is a full voter again.
fn until_loss_recovered(cluster: &Cluster, id: usize) {
    until("the server votes again", || {
        let log = cluster.log(id);
        let members = log.lines().rfind(|line| line.contains(" members: "));
        let is_final =
            members.is_some_and(|it| !it.contains("learner") && !it.contains("outgoing"));
        let votes = |info: Info| info.number("applied") > 0 && info.text("role") != "learner";
        is_final && cluster.info(id).is_some_and(votes)
    });
}

#[test]
fn a_server_that_lost_its_directory_recovers_everything_under_load() {
    for of_the_leader in [true, false] {
        let mut cluster = Cluster::start(3);
        let load = Load::start(&cluster, "a", 6);
        load.until_more(200);
        let leader = cluster.until_leader();
        let lost = if of_the_leader {
            leader
        } else {
            leader % 3 + 1
        };
        cluster.kill(lost);
        cluster.remove_data(lost);
        cluster.until_leader();
        load.until_more(100);
        cluster.start_with_more(lost, &["--rejoin"]);
        cluster.until_answers(lost);
        load.until_more(100);
        until_loss_recovered(&cluster, lost);
        load.until_more(100);

        // It votes again: with one other server gone, it completes the majority.
        let leader = cluster.until_leader();
        let gone = if leader == lost { lost % 3 + 1 } else { leader };
        cluster.kill(gone);
        cluster.until_leader();
        load.until_more(100);
        cluster.start_node(gone);
        cluster.until_leader();

        load.stop_and_check(&cluster);
        cluster.until_caught_up();
    }
}

#[test]
fn without_the_operators_consent_it_is_refused_and_logs_the_remedy() {
    let mut cluster = Cluster::start(3);
    for n in 1..=20 {
        assert_eq!(cluster.incr(1, "a"), n);
    }
    for lost in [1, 3] {
        cluster.kill(lost);
        cluster.remove_data(lost);
        cluster.start_node(lost);
        cluster.until_logs(lost, "peer refuses this node: the node has another");
        let log = cluster.log(lost);
        let line = log
            .lines()
            .find(|line| line.contains("peer refuses this node: the node has another"));
        let line = line.expect("logged above");
        assert!(line.contains("--rejoin"), "{line}");
        let others: Vec<usize> = cluster.ids().filter(|id| *id != lost).collect();
        cluster.until_leader_of(&others);
        assert_eq!(cluster.get(others[0], "a"), 20);
        assert_eq!(
            cluster.info(lost).expect("the server runs").number("last"),
            0
        );

        // The operator follows the advice, with an empty directory.
        cluster.kill(lost);
        cluster.remove_data(lost);
        cluster.start_with_more(lost, &["--rejoin"]);
        cluster.until_answers(lost);
        until_loss_recovered(&cluster, lost);
        assert_eq!(cluster.get(lost, "a"), 20);
    }
    cluster.until_caught_up();
}

#[test]
fn the_consent_counts_for_a_directory_that_an_earlier_start_has_left_empty() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.incr(3, "a"), 1);
    cluster.until_caught_up();
    cluster.ids().for_each(|id| cluster.kill(id));
    cluster.remove_data(3);
    cluster.start_node(3);
    cluster.until_answers(3);
    cluster.kill(3);
    cluster.set_args(3, &["--rejoin"]);
    cluster.ids().for_each(|id| cluster.start_node(id));
    until_loss_recovered(&cluster, 3);
    assert_eq!(cluster.get(3, "a"), 1);
    let log = cluster.log(3);
    assert!(!log.contains("has no effect"), "{log}");
}

#[test]
fn the_old_directory_is_refused_after_a_rejoin() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.incr(2, "a"), 1);
    let old = cluster.path().join("old");
    cluster.kill(2);
    cluster.swap_data(2, &old);
    cluster.start_with_more(2, &["--rejoin"]);
    cluster.until_answers(2);
    until_loss_recovered(&cluster, 2);
    assert_eq!(cluster.incr(2, "a"), 2);

    cluster.kill(2);
    cluster.swap_data(2, &old);
    assert!(
        !cluster
            .log(2)
            .contains("rejoin_with_empty_dir has no effect")
    );
    cluster.start_node(2); // The flag has no effect on a directory that is not empty.
    cluster.until_logs(2, "rejoin_with_empty_dir has no effect");
    cluster.until_logs(2, "peer refuses this node: the node has another");
    assert_eq!(cluster.incr(1, "a"), 3);

    cluster.kill(2);
    cluster.swap_data(2, &old);
    cluster.start_with_more(2, &[]);
    until_it_has_everything(&cluster, 2);
    assert_eq!(cluster.get(2, "a"), 3);
    cluster.until_caught_up();
}

#[test]
fn it_waits_until_the_other_voters_are_a_majority() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.incr(1, "a"), 1);
    cluster.kill(2);
    cluster.kill(3);
    cluster.remove_data(3);
    cluster.start_with_more(3, &["--rejoin"]);
    cluster.until_logs(1, "peer has lost its directory");
    cluster.until_logs(3, "waiting to join");
    let info = until_some("the server answers", || cluster.info(3));
    assert_eq!(info.number("term"), 0, "a healing server must not campaign");
    // A restart without the flag changes nothing.
    cluster.kill(3);
    cluster.start_with_more(3, &[]);
    cluster.start_node(2);
    until_loss_recovered(&cluster, 3);
    assert_eq!(cluster.get(3, "a"), 1);
    cluster.until_caught_up();
}

#[test]
fn a_group_of_two_cannot_recover_a_lost_directory() {
    let mut cluster = Cluster::prepare(2);
    cluster.start_with_more(1, &["--rejoin"]);
    let status = cluster.until_exit(1);
    assert!(!status.success(), "{status}");
    let log = cluster.log(1);
    assert!(log.contains("in a group of 2"), "{log}");
}
