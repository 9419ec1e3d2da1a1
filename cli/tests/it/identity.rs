//! Tests of the names in a command: clusters with one name, machines with one id, and typos.

use std::assert_matches;
use std::collections::BTreeSet;

use ringraft::admin::Hosts;
use ringraft::error::StartError;
use ringraft::options::Guard;
use ringraft::{Member, NodeId, Pending, ServeOptions};
use test_support::wait::{DEADLINE, until};

use super::backup::says;
use super::fleet::Fleet;
use super::replicas::loads;

/// The uids that the running hosts report.
fn uids(fleet: &Fleet) -> BTreeSet<String> {
    let hosts = Hosts::new(&[], Guard::default(), DEADLINE);
    let uid = |id: &u32| Some(hosts.host_at(&fleet.addr(*id)).ok()?.uid().to_string());
    fleet.running.keys().filter_map(uid).collect()
}

#[test]
fn the_hosts_agree_on_a_uid_without_the_tool_and_keep_it_across_restarts() {
    // A chain: only hosts 1 and 2 have the lowest group.
    let mut fleet = Fleet::new(4, 3, |group| vec![group, group + 1]);
    until("all have one uid", || uids(&fleet).len() == 1);
    let first = uids(&fleet);
    assert!(first.iter().all(|uid| uid.starts_with("1-")), "{first:?}");
    (1..=4).for_each(|id| fleet.stop(id));
    (1..=4).for_each(|id| fleet.start(id));
    until("all have it again", || uids(&fleet) == first);
    assert!((1..=4).all(|id| !fleet.path(id).join("roster").exists()));
}

#[test]
fn two_clusters_of_one_name_stay_apart_and_a_drained_host_changes_between_them() {
    let (ours, theirs) = (
        Fleet::new(2, 2, |_| vec![1, 2]),
        Fleet::new(4, 2, |it| vec![2 + it]),
    );
    let [both, other] = [
        format!("{},{}", ours.addr(1), theirs.addr(3)),
        format!("{},{}", theirs.addr(3), theirs.addr(4)),
    ];
    let delete = format!("admin --peers {both} --group 1 delete-group --close --yes");
    ours.says(&delete, 2, "different clusters");
    // The uid of host 4 has another anchor so far, so its group has to give it away.
    let add = format!("admin rebalance-replicas --add {}", theirs.list(&[4]));
    ours.says(&add, 1, "Drain it in that cluster");

    let drain = format!("admin --peers {other} rebalance-replicas --drain 4");
    theirs.says(&drain, 0, "1 moves");
    ours.says(&add, 0, "1 moves");
    let again = format!(
        "admin --peers {} rebalance-replicas --drain 4",
        theirs.addr(3)
    );
    theirs.says(&again, 0, "no replica has to move");
    assert_eq!(theirs.running[&4].0.groups().len(), 1);
    theirs.says(&format!("admin --peers {} status", theirs.addr(3)), 0, "");
    ours.says("admin --group 2 delete-group --close --yes", 0, "deleted");
    assert_eq!(theirs.running[&3].0.groups(), [1, 2]);
}

#[test]
fn a_second_machine_with_the_id_of_a_host_gets_nothing() {
    let (fleet, mut other) = (Fleet::new(2, 2, |_| vec![1, 2]), Fleet::stopped(2));
    other.start(2);
    let (first, twin) = (fleet.addr(1), other.addr(2));
    for line in [
        format!("rebalance-replicas --add 2={twin}"),
        format!("--all move 2 {twin}"),
    ] {
        fleet.says(&format!("admin {line}"), 1, "two hosts have the id 2");
    }
    let named = format!("admin --peers {first},{twin} rebalance-replicas");
    fleet.says(&named, 2, "has the id of node 2");
    assert!(
        other.running[&2]
            .0
            .stored_groups()
            .expect("listed")
            .is_empty()
    );
}

#[test]
fn a_new_id_at_the_address_of_a_dead_host_is_refused_with_a_remedy_that_works() {
    let mut fleet = Fleet::new(3, 2, |_| vec![1, 2, 3]);
    fleet.stop(3);
    fleet.reuse_address(3, 7);
    fleet.start(7);
    let add = format!("rebalance-replicas --add {}", fleet.list(&[7]));
    let text = fleet.says(&format!("admin {add} --drain 3"), 1, "`--all remove 3`");
    assert!(text.contains(&add) && fleet.running[&7].0.groups().is_empty());
    fleet.says("admin --all remove 3", 0, "");
    fleet.says("admin status --summary", 1, "has 2 of 3 voters");
    fleet.says(&format!("admin {add}"), 0, "2 voters to add");
    assert_eq!(loads(&fleet, 2), [2; 3]);
}

#[test]
fn a_mistyped_name_fails_and_changes_nothing() {
    let mut fleet = Fleet::new(4, 2, |_| vec![1, 2, 3]);
    let (fourth, unused) = (fleet.addr(4), fleet.unused_addr());
    fleet.says(
        "admin rebalance-replicas --zone a=1 --zone b=2 --zone c=3",
        0,
        "",
    );
    fleet.says(&format!("admin --group 1 learner 4 {fourth}"), 0, "");
    let add = format!("rebalance-replicas --add 4={fourth} --zone A=4");
    let members = |fleet: &Fleet| [1, 2].map(|group| fleet.leader(group).members().index);
    let before = members(&fleet);
    for (line, code, words) in [
        (
            "rebalance-replicas --drain 33",
            1,
            "node 33 is not a member, and is unknown",
        ),
        ("--all remove 33", 1, "the known hosts are 1, 2, 3, 4."),
        ("ok-to-stop 33", 1, "is unknown"),
        ("unsafe-reset-members --lost 33 --yes", 1, "is unknown"),
        (&format!("--group 1 replace 33 4 {fourth}"), 1, "is unknown"),
        (&add, 1, "the zones are a, b, c."),
        ("rebalance-replicas --zone =4", 2, "1 to 64 bytes"),
        (
            &format!("--group 2 learner 5 {fourth}"),
            1,
            "node 4 answers at",
        ),
        (&format!("--timeout 0 --all add 5 {unused}"), 4, "--offline"),
        (
            &format!("--timeout 0 --all move 3 {unused}"),
            4,
            "--offline",
        ),
        (
            "--group 2 delete-group --close",
            2,
            "--yes to delete group 2 for good on nodes 1, 2, 3",
        ),
    ] {
        fleet.says(&format!("admin {line}"), code, words);
    }
    assert_eq!(members(&fleet), before);
    fleet.says(&format!("admin {add} --new-zones"), 0, "1 moves");
    fleet.says(
        &format!("admin --group 1 learner 5 {unused} --offline"),
        0,
        "",
    );
}

#[test]
fn a_deleted_group_stays_deleted_when_a_host_returns_with_it() {
    let mut fleet = Fleet::new(4, 2, |_| vec![1, 2, 3]);
    fleet.stop(3);
    let drain = format!(
        "admin rebalance-replicas --add {} --drain 3",
        fleet.list(&[4])
    );
    fleet.says(&drain, 0, "2 moves");
    for _ in 0..2 {
        fleet.says("admin --group 2 delete-group --close --yes", 0, "");
    }
    fleet.start(3);
    let status = format!("admin status --peers {}", fleet.addr(3));
    fleet.says(
        &status,
        1,
        "node 3 group 2: has a replica from before the deletion",
    );
    fleet.says(&drain, 0, "group 2: removed the leftover replica on node 3");
    let (host, program) = &fleet.running[&3];
    assert!(host.stored_groups().expect("listed").is_empty());
    assert!(program.files.lock().expect("a lock").is_empty());
    let backup = format!("backup --all {}", fleet.path("backup").display());
    fleet.says(&backup, 0, "1 of 1 groups");

    // A host with a new disk has no record of its own.
    fleet.stop(3);
    fleet.erase(3);
    fleet.start(3);
    fleet.says(
        &format!("admin rebalance-replicas --add {}", fleet.list(&[3])),
        0,
        "",
    );
    let (host, program) = &fleet.running[&3];
    let alone = host.group(2, vec![Member::voter(NodeId(3), fleet.addr(3))]);
    assert_matches!(program.open(2, alone), Err(StartError::GroupDeleted { .. }));
}

#[test]
fn a_restored_host_that_has_lost_its_roster_gets_the_uid_from_its_peers() {
    let (old, mut new) = (Fleet::new(1, 1, |_| vec![1]), Fleet::stopped(2));
    let (folder, members) = (old.path("backup"), new.list(&[1, 2]));
    old.says(&format!("backup --all {}", folder.display()), 0, "");
    for id in [1, 2] {
        let (from, dir) = (folder.display(), new.path(id));
        let to = dir.display();
        let line =
            format!("restore --all {from} {to} --id {id} --cluster fleet --members {members}");
        says(&Vec::from_iter(line.split(' ')), 0);
    }
    std::fs::remove_file(new.path(2).join("roster")).expect("it is there");
    new.start(2);
    until("it has derived a uid", || {
        uids(&new).iter().any(|it| it != "none")
    });
    new.start(1);
    until("they have one uid", || uids(&new).len() == 1);
    new.says("admin rebalance", 0, "");
    assert!(new.path(2).join("roster").exists() && uids(&new) != uids(&old));
}

#[test]
fn a_backup_is_not_whole_while_a_member_is_of_another_cluster() {
    let mut fleet = Fleet::new(3, 1, |_| vec![1, 2, 3]);
    fleet.says("admin rebalance", 0, "");
    let mut other = Fleet::new(3, 1, |_| vec![3]);
    let rebalance = format!("admin rebalance --peers {}", other.addr(3));
    other.says(&rebalance, 0, "");
    other.stop(3);
    fleet.stop(3);
    fleet.erase(3);
    std::fs::rename(other.path(3), fleet.path(3)).expect("renamed");
    fleet.start(3);
    for (option, code) in [("", 1), (" --all", 4)] {
        let line = format!("backup {}{option}", fleet.path("backup").display());
        fleet.says(&line, code, "has different histories");
    }
}

#[test]
fn a_later_generation_is_not_restored_beside_its_predecessor_and_its_deletion_is_stored() {
    let fleet = Fleet::new(2, 1, |_| vec![1]);
    let file = fleet.path("backup");
    fleet.says(&format!("backup {}", file.display()), 0, "");
    let restore = format!(
        "admin --group 1 restore-group {} {} --generation 1",
        file.display(),
        fleet.list(&[2])
    );
    let peers = format!("--peers {},{}", fleet.addr(1), fleet.addr(2));
    fleet.says(
        &format!("{restore} {peers}"),
        1,
        "runs an earlier generation",
    );

    fleet.found(2, &[1], 5);
    fleet.running[&1]
        .1
        .nodes
        .lock()
        .expect("a lock")
        .remove(&2)
        .expect("it is open")
        .shutdown()
        .expect("it ends");
    fleet.says("admin --group 2 delete-group --close --yes", 0, "deleted");
    let hosts = Hosts::new(&[], Guard::default(), DEADLINE);
    let roster = hosts.host_at(&fleet.addr(1)).expect("it answers").roster;
    assert!(roster.expect("it is a host").is_deleted(2, 5));
}

#[test]
fn a_replacement_of_a_learner_can_be_repeated_and_a_host_that_returns_stays() {
    let fleet = Fleet::new(3, 2, |_| vec![1]);
    let [second, third] = [2, 3].map(|id| fleet.addr(id));
    fleet.says(&format!("admin --group 1 learner 2 {second}"), 0, "");
    fleet.says(&format!("admin --group 2 learner 3 {third}"), 0, "");
    for groups in ["--all", "--all", "--group 1"] {
        fleet.says(&format!("admin {groups} replace 2 3 {third}"), 0, "");
    }
    assert!(
        [1, 2]
            .iter()
            .all(|it| fleet.members(*it) == (vec![1], vec![3]))
    );

    fleet.says(&format!("admin --group 1 add 2 {second} --offline"), 0, "");
    fleet.says("admin rebalance-replicas", 0, "no replica has to move");
    assert_eq!(fleet.members(1).0, [1, 2]);
}

#[test]
fn a_removed_host_that_the_program_has_added_again_is_not_drained_unasked() {
    let mut fleet = Fleet::new(2, 1, |_| vec![1]);
    let learner = format!("admin --group 1 learner 2 {}", fleet.addr(2));
    fleet.says(&learner, 0, "");
    fleet.says("admin --all remove 2", 0, "");
    fleet.stop(2);
    let leader = fleet.leader(1);
    let mut members = leader.members();
    members.list.push(Member::learner(NodeId(2), fleet.addr(2)));
    let added = leader.change_members(&members.list, members.index);
    added.and_then(Pending::wait).expect("it is added");

    fleet.says("admin rebalance-replicas", 1, "is a member again");
    fleet.says(&format!("{learner} --offline"), 0, "");
    fleet.says("admin rebalance-replicas", 0, "no replica has to move");
    assert_eq!(fleet.members(1), (vec![1], vec![2]));
}

#[test]
fn a_label_tells_two_restores_of_one_backup_apart() {
    let (old, mut new) = (Fleet::new(1, 1, |_| vec![1]), Fleet::stopped(1));
    let (folder, dir, members) = (old.path("backup"), new.path(1), new.list(&[1]));
    let (from, to) = (folder.display(), dir.display());
    old.says(&format!("backup --all {from}"), 0, "");
    let restore = format!("restore --all {from} {to} --id 1 --cluster fleet --members {members}");
    let [plain, first, again] = ["", " --label a", " --label a"].map(|label| {
        says(&Vec::from_iter(format!("{restore}{label}").split(' ')), 0);
        new.start(1);
        until("it has a uid", || !uids(&new).is_empty());
        let uids = uids(&new);
        new.kill(1);
        new.erase(1);
        uids
    });
    assert_ne!(plain, first);
    assert_eq!(first, again);
}

#[test]
fn a_voter_takes_the_place_of_no_other_voter() {
    let fleet = Fleet::new(3, 2, |_| vec![1, 2, 3]);
    for groups in ["--all", "--group 1"] {
        let replace = format!("admin {groups} replace 2 3 {}", fleet.addr(3));
        fleet.says(&replace, 1, "would lose a voter");
    }
    assert!([1, 2].iter().all(|it| fleet.members(*it).0 == [1, 2, 3]));
}

#[test]
fn a_port_for_clients_is_refused_without_a_wait_for_the_timeout() {
    let fleet = Fleet::new(2, 1, |_| vec![1]);
    let (host, options) = (&fleet.running[&2].0, ServeOptions::new());
    let server = host.serve("127.0.0.1:0", &options, |_| true);
    let server = server.expect("a free port");
    let port = server.local_addr();
    for line in [
        format!("rebalance-replicas --add 2={port}"),
        format!("--all add 2 {port}"),
    ] {
        fleet.says(&format!("admin --timeout 10 {line}"), 1, "its raft port");
    }
    assert_eq!(fleet.members(1), (vec![1], vec![]));
}

#[test]
fn the_uid_stays_when_the_lowest_group_skips_a_command() {
    let mut fleet = Fleet::new(1, 1, |_| vec![1]);
    until("it has a uid", || !uids(&fleet).contains("none"));
    let (before, index) = (uids(&fleet), fleet.leader(1).status().last);
    fleet.stop(1);
    let dir = fleet.path(1);
    let line = format!(
        "repair {} --unsafe-skip-command {index} --yes",
        dir.display()
    );
    says(&Vec::from_iter(line.split(' ')), 0);
    fleet.start(1);
    assert_eq!(fleet.count(1), 0);
    assert_eq!(uids(&fleet), before);
}
