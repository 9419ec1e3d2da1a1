//! Tests of the commands around lost hosts: the check before a stop, partial backups, and the reset
//! of groups without a majority.

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;

use ringraft::Pending;
use ringraft::admin::{Answer, Command, Hosts, Roster};
use ringraft::options::Guard;
use serde_json::json;
use test_support::wait::{DEADLINE, until};

use super::backup::says;
use super::fleet::Fleet;
use super::replicas::loads;

#[test]
fn a_host_may_stop_only_while_its_groups_have_sound_majorities_without_it() {
    let mut fleet = Fleet::new(4, 2, |group| (group..group + 3).collect());
    fleet.says("admin ok-to-stop 2", 0, "node 2 may be stopped");
    fleet.says("admin ok-to-stop 1,4", 0, "nodes 1, 4 may be stopped");
    fleet.says(
        "admin --timeout 1 ok-to-stop 2,3",
        4,
        "do not stop nodes 2, 3",
    );
    fleet.stop(4);
    fleet.says("admin ok-to-stop 1", 0, "may be stopped");
    fleet.says("admin --timeout 1 ok-to-stop 2", 4, "do not stop node 2");

    // The host answers again, but has not applied what it has missed.
    until("a command is applied", || fleet.increment(2));
    fleet.start_bare(4);
    fleet.running[&4].1.hangs.store(true, SeqCst);
    until("a command is applied", || fleet.increment(2));
    std::thread::scope(|scope| {
        // The start replays the log, and so may wait for the state machine.
        scope.spawn(|| fleet.open(4, 2));
        let done = fleet.command("admin --timeout 1 ok-to-stop 2").output();
        fleet.running[&4].1.hangs.store(false, SeqCst);
        assert_eq!(done.expect("it runs").status.code(), Some(4));
    });
    fleet.says("admin ok-to-stop 2", 0, "may be stopped");
}

#[test]
fn a_backup_saves_what_it_can_and_restores_only_as_a_partial_one() {
    let mut fleet = Fleet::new(3, 3, |group| {
        if group == 1 {
            vec![1, 2, 3]
        } else {
            vec![group - 1]
        }
    });
    fleet.says("admin rebalance", 0, "");
    let roster = |fleet: &Fleet| std::fs::read(fleet.path(1).join("roster")).expect("stored");
    let before = roster(&fleet);
    fleet.found(4, &[1], 0);
    let [one, all] = ["one", "all"].map(|name| fleet.path(name));
    let of_one = format!("backup --all --node 1 {}", one.display());
    fleet.says(
        &of_one,
        0,
        "group 3: not on node 1. The folder has 3 of 4 groups",
    );

    // The folder of an earlier attempt has group 1, which has changed since.
    std::fs::rename(&one, &all).expect("renamed");
    until("a command is applied", || fleet.increment(1));
    [2, 3].into_iter().for_each(|id| fleet.stop(id));
    until("group 1 has no leader", || {
        fleet.node(1, 1).is_some_and(|it| it.leader().is_none())
    });
    let back_up = format!("backup --all --parallel 1 --timeout 1 {}", all.display());
    fleet.says(
        &back_up,
        4,
        "group 1: no leader. The folder has 2 of 4 groups",
    );
    let names = std::fs::read_dir(&all).expect("listed").flatten();
    let names = names.map(|it| it.file_name().into_string().expect("text"));
    let first = Vec::from_iter(names.filter(|name| name.starts_with("group-1.")));
    assert!(
        first.len() == 1 && first[0].ends_with(".outdated"),
        "{first:?}"
    );
    assert_eq!(roster(&fleet), before);

    let mut new = Fleet::stopped(1);
    let (folder, dir, members) = (all.display(), new.path(1), new.list(&[1]));
    let line = format!(
        "restore --all {folder} {} --id 1 --cluster fleet --members {members}",
        dir.display()
    );
    let restore = Vec::from_iter(line.split(' '));
    assert!(says(&restore, 2).contains("--partial") && !dir.exists());
    assert!(says(&[&restore[..], &["--partial"]].concat(), 0).contains("group 1: no leader"));
    new.start(1);
    new.says(
        "admin status",
        1,
        "2 groups (1, 3): open on no host that answers",
    );

    [2, 3].into_iter().for_each(|id| fleet.start(id));
    fleet.says(
        &format!("backup --all {folder}"),
        0,
        "The folder has 4 of 4 groups",
    );
    assert_eq!(std::fs::read_dir(&all).expect("listed").count(), 5);
}

#[test]
fn a_backup_does_not_choose_between_two_histories() {
    let mut fleet = Fleet::new(3, 1, |_| vec![1, 2, 3]);
    [2, 3].into_iter().for_each(|id| fleet.stop(id));
    let first = fleet.node(1, 1).expect("it is open");
    until("it is reset", || {
        first.unsafe_reset_members().and_then(Pending::wait).is_ok()
    });
    // No member knows the new address of host 1, so the histories do not meet.
    let mut other = Fleet::stopped(1);
    drop(first);
    fleet.stop(1);
    std::fs::rename(fleet.path(1), other.path(1)).expect("renamed");
    [2, 3].into_iter().for_each(|id| fleet.start(id));
    until("a command is applied", || fleet.increment(1));
    other.start(1);
    let peers = format!("--peers {},{}", fleet.addr(2), other.addr(1));
    let back_up = format!("backup {peers} {}", fleet.path("backup").display());
    until("a command is applied", || other.increment(1));
    fleet.says(&format!("{back_up} --all"), 4, "has different histories");
    fleet.says(
        &format!("{back_up} --all --node 2"),
        0,
        "has all groups of node 2",
    );
}

#[test]
fn one_command_resets_the_groups_without_a_majority_and_another_fills_them_up() {
    let mut fleet = Fleet::new(6, 3, |group| match group {
        1 => vec![1, 2, 3],
        2 => vec![1, 5, 6],
        _ => vec![2, 3, 4, 5, 6],
    });
    // Host 2 misses a command of group 3, so host 3 has to be its survivor.
    fleet.says("admin --group 3 transfer 3", 0, "");
    fleet.stop(2);
    until("a command is applied", || fleet.increment(3));
    let counts = [1, 2, 3].map(|group| fleet.count(group));
    until("host 1 has all", || {
        fleet
            .node(1, 2)
            .is_some_and(|it| it.until_caught_up().and_then(Pending::wait).is_ok())
    });
    let reset = "admin unsafe-reset-members --lost 4,5,6";
    fleet.says(&format!("{reset} --yes"), 1, "node 4 is not lost");
    [4, 5, 6].into_iter().for_each(|id| fleet.stop(id));
    fleet.says(
        &format!("{reset} --yes --timeout 0"),
        4,
        "node 2 does not answer",
    );
    fleet.stop(3);
    [2, 3].into_iter().for_each(|id| fleet.start(id));

    let plan = fleet.says(reset, 2, "Later entries are LOST");
    assert!(
        plan.contains("group 3: node 3 goes on alone") && !plan.contains("group 1"),
        "{plan}"
    );
    assert_eq!(fleet.running[&2].0.groups(), [1, 3]);
    fleet.says(&format!("{reset} --yes"), 0, "2 of 2 groups done");
    fleet.says(reset, 0, "no group that is left has lost its majority");
    assert_eq!([1, 2, 3].map(|group| fleet.count(group)), counts);

    fleet.says(
        "admin status --summary",
        1,
        "group 2: the group has 1 of 3 voters",
    );
    fleet.says(
        "admin rebalance-replicas",
        1,
        "group 3: stays with 3 of 5 voters",
    );
    fleet.says(
        "admin rebalance-replicas --voters 4",
        1,
        "needs as many hosts",
    );
    fleet.says("admin --group 3 rebalance-replicas --voters 3", 0, "");
    assert_eq!(loads(&fleet, 3), [3; 3]);
    until("the cluster is sound", || {
        let done = fleet.command("admin status --summary").output();
        done.expect("it runs").status.success()
    });
}

/// Lets host 1 store these facts.
fn store(fleet: &Fleet, roster: Roster) {
    let mut hosts = Hosts::new(&[fleet.addr(1)], Guard::default(), DEADLINE);
    hosts.survey(false).expect("a survey");
    let answer = hosts.ask(1, 0, Command::MergeRoster { roster });
    assert_matches!(answer, Ok(Answer::Done { .. }));
}

#[test]
fn a_group_that_an_unknown_host_has_deleted_is_missed_until_all_hosts_have_answered() {
    let mut fleet = Fleet::new(3, 1, |_| vec![1, 2, 3]);
    // The facts to which a stored roster of version 1 converts (`src/admin/roster/version_1.rs`).
    let groups = json!([[1, 1, {}], [2, 2, { "dropped": { "by": [0] } }]]);
    let roster = serde_json::from_value(json!({ "lists_groups": true, "groups": groups }));
    store(&fleet, roster.expect("valid"));
    let back_up = format!("backup --all {}", fleet.path("backup").display());
    fleet.stop(3);
    fleet.says(&back_up, 4, "group 2: open on no host that answers");
    fleet.start(3);
    fleet.says("admin rebalance", 0, "");
    fleet.stop(3);
    fleet.says(&back_up, 0, "1 of 1 groups");
}

#[test]
fn a_drain_keeps_a_group_that_counts_as_deleted_and_serves() {
    let fleet = Fleet::new(2, 2, |group| vec![group]);
    let mut roster = Roster::default();
    roster.delete_group(1, 0);
    store(&fleet, roster);
    let peers = format!("--peers {},{}", fleet.addr(1), fleet.addr(2));
    let drain = format!("admin {peers} rebalance-replicas --drain 1");
    fleet.says(&drain, 1, "has a leader");
    assert_eq!(fleet.running[&1].0.groups(), [1]);
    until("a command is applied", || fleet.increment(1));
}

#[test]
fn repeated_backups_keep_the_last_file_of_a_former_history() {
    let fleet = Fleet::new(2, 2, |group| vec![group]);
    let folder = fleet.path("backup");
    let peers = format!("--peers {},{}", fleet.addr(1), fleet.addr(2));
    let back_up = format!("backup --all --node 1 {peers} {}", folder.display());
    fleet.says(&back_up, 0, "1 of 2 groups");
    let first = std::fs::read(folder.join("group-1.backup")).expect("saved");
    fleet.says("admin --group 1 delete-group --close --yes", 0, "deleted");
    fleet.found(1, &[1], 1);
    for _ in 0..2 {
        until("a command is applied", || fleet.increment(1));
        fleet.says(&back_up, 0, "1 of 2 groups");
    }
    let files = std::fs::read_dir(&folder).expect("listed").flatten();
    let outdated = files.filter(|it| it.path().extension() == Some("outdated".as_ref()));
    let kept = outdated.map(|it| std::fs::read(it.path()).expect("read"));
    assert_eq!(Vec::from_iter(kept), [first]);
}

#[test]
fn a_backup_of_a_directory_saves_the_groups_beside_a_damaged_one() {
    let mut fleet = Fleet::new(1, 2, |_| vec![1]);
    fleet.stop(1);
    let (data, folder) = (fleet.path(1), fleet.path("backup"));
    let files = std::fs::read_dir(data.join("group-1")).expect("listed");
    for file in files.flatten().map(|it| it.path()) {
        if file.is_file() {
            std::fs::write(file, "damaged").expect("written");
        }
    }
    let line = format!(
        "backup --all --data {} {}",
        data.display(),
        folder.display()
    );
    let text = says(&Vec::from_iter(line.split(' ')), 4);
    assert!(text.contains("The folder has 1 of 2 groups"), "{text}");
    assert!(folder.join("partial.json").exists() && folder.join("group-2.backup").exists());
}
