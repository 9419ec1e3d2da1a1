//! Tests of what the hosts store for the tool, and of repairs: the roster, zones, new disks, full
//! volumes and holds.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;

use ringraft::feed::Position;
use ringraft::{Host, NodeId, Pending};
use test_support::small_disk::SmallDisk;
use test_support::wait::until;

use super::fleet::Fleet;
use super::replicas::loads;

const ZONES: &str = "--zone a=1,4 --zone b=2,5 --zone c=3,6";

fn back_up(fleet: &Fleet, name: &str, options: &str, code: i32, words: &str) {
    let folder = fleet.path(name);
    fleet.says(
        &format!("backup --all {}{options}", folder.display()),
        code,
        words,
    );
    assert_eq!(folder.join("manifest.json").exists(), code == 0);
}

#[test]
fn any_host_leads_to_all_although_they_share_no_group() {
    let mut fleet = Fleet::new(3, 3, |_| vec![1]);
    let grow = format!("admin rebalance-replicas --add {}", fleet.list(&[2, 3]));
    fleet.says(&grow, 0, "2 moves");
    fleet.stop(3);
    fleet.start(3);
    let third = format!(" --peers {}", fleet.addr(3));
    back_up(&fleet, "whole", &third, 0, "The folder has 3 of 3 groups");

    let lost = fleet.running[&2].0.groups()[0];
    fleet.stop(2);
    back_up(&fleet, "part", &third, 4, "Start node 2 at");
    for line in [
        "--all members",
        "--all remove 2",
        "rebalance",
        "rebalance-replicas --drain 2",
    ] {
        fleet.says(&format!("admin --timeout 0 {line}"), 4, "Start node 2 at");
    }
    fleet.says("admin status --summary", 1, "open on no host that answers");

    // The group is missed although all hosts answer, until the operator gives it up.
    fleet.erase(2);
    fleet.start(2);
    fleet.says("admin rebalance-replicas --drain 2", 4, "has lost its disk");
    fleet.says(
        &format!("admin --group {lost} delete-group --yes"),
        0,
        "given up",
    );
    fleet.stop(2);
    fleet.says("admin --all snapshot", 4, "may have further groups");
    fleet.says(
        "admin rebalance-replicas --drain 2",
        0,
        "no replica has to move",
    );
    fleet.says("admin status", 0, "leader");

    // A group that the program deletes is not missed.
    let deleted = fleet.running[&3].0.groups()[0];
    let node = fleet.node(3, deleted).expect("it is open");
    node.shutdown().expect("it ends in order");
    fleet.running[&3]
        .0
        .delete_group(deleted)
        .expect("it is closed");
    back_up(&fleet, "rest", &third, 0, "The folder has 1 of 1 groups");
}

#[test]
fn a_group_is_still_missed_after_one_host_has_deleted_its_replica() {
    let mut fleet = Fleet::new(2, 2, |group| (1..=group).collect());
    fleet.says("admin rebalance", 0, "");
    fleet.stop(2);
    let delete = "admin --group 2 delete-group --close --yes --node 1";
    fleet.says(delete, 0, "deleted");
    back_up(&fleet, "part", "", 4, "open on no host that answers");
}

#[test]
fn a_group_is_still_missed_if_its_majority_is_silent_and_the_others_have_deleted_it() {
    let mut fleet = Fleet::new(6, 3, |group| match group {
        1 => vec![1, 2, 3, 4, 5],
        2 => vec![1, 2, 4, 5, 6],
        _ => vec![1, 3, 4, 5, 6],
    });
    fleet.says("admin rebalance", 0, "");
    (1..=3).for_each(|node| fleet.stop(node));
    let fourth = format!(" --peers {}", fleet.addr(4));
    for node in 4..=5 {
        let delete = format!("admin --group 1 delete-group --close --yes --node {node}{fourth}");
        fleet.says(&delete, 0, "deleted");
    }
    back_up(&fleet, "part", &fourth, 4, "open on no host that answers");
}

#[test]
fn a_group_that_all_its_members_have_deleted_is_not_missed_while_another_host_is_down() {
    let mut fleet = Fleet::new(4, 2, |group| (group..group + 3).collect());
    fleet.says("admin rebalance", 0, "");
    fleet.stop(4);
    for node in 1..=3 {
        let delete = format!("admin --group 1 delete-group --close --yes --node {node}");
        fleet.says(&delete, 0, "deleted");
    }
    let second = format!(" --peers {}", fleet.addr(2));
    back_up(&fleet, "rest", &second, 0, "The folder has 1 of 1 groups");
}

#[test]
fn one_run_joins_the_teams_of_a_split_cluster_and_a_damaged_roster_is_replaced() {
    let mut fleet = Fleet::new(3, 2, |group| vec![group]);
    let both = format!(
        "admin rebalance --peers {},{}",
        fleet.addr(1),
        fleet.addr(2)
    );
    fleet.says(&both, 0, "evenly already");
    fleet.says("admin status --summary", 0, "2 groups");
    fleet.stop(2);
    std::fs::write(fleet.path(2).join("roster"), [7; 100]).expect("written");
    let found = storage::inspect::inspect_host(&fleet.path(2)).expect("it is read");
    assert!(
        found
            .damage
            .iter()
            .any(|it| it.contains("roster is damaged"))
    );
    fleet.start(2);

    let replace = format!("admin --group 1 replace 1 3 {}", fleet.addr(3));
    fleet.says(&replace, 0, "members of entry");
    fleet.stop(1);
    for id in [2, 3] {
        let status = format!("admin status --summary --peers {}", fleet.addr(id));
        fleet.says(&status, 0, "2 groups");
    }
}

#[test]
fn zones_outlast_their_command_and_a_backup_outlasts_a_zone() {
    let mut fleet = Fleet::new(6, 6, |_| vec![1, 2, 3]);
    fleet.zones.insert(6, "c");
    fleet.stop(6);
    fleet.start(6);
    let grow = format!("admin rebalance-replicas --add {}", fleet.list(&[4, 5, 6]));
    fleet.says(&grow, 1, "node 1 is in no zone");
    fleet.says(
        &format!("{grow} --zone a=1,2,3,4,5,6"),
        1,
        "the zone c from its program",
    );
    fleet.says(
        &format!("{grow} --zone a=1,4 --zone b=2,5 --zone c=3"),
        0,
        "9 moves",
    );
    fleet.says(
        &format!("admin rebalance-replicas {ZONES}"),
        0,
        "no replica has to move",
    );

    // As many addresses are silent as a group has members.
    fleet.stop(2);
    fleet.stop(5);
    let unused = fleet.unused_addr();
    let peers = format!(" --peers {},{unused}", fleet.addr(1));
    back_up(&fleet, "backup", &peers, 0, "The folder has 6 of 6 groups");
    fleet.says(
        "admin --timeout 1 rebalance-replicas",
        4,
        "Further nodes that do not answer: 5.",
    );
    fleet.start(2);

    fleet.says("admin rebalance-replicas --drain 5", 0, "3 moves");
    for group in 1..=6 {
        let zones = fleet.members(group).0.into_iter().map(|id| id % 3);
        assert_eq!(BTreeSet::from_iter(zones).len(), 3);
    }
    until("the restarted host has caught up", || {
        let status = fleet.command("admin status --summary").output();
        status.expect("it runs").status.success()
    });
    let text = fleet.says("admin status --summary --json", 0, "\"zone\": \"b\"");
    assert!(!text.contains("the loss of"), "{text}");
    fleet.says(
        "admin rebalance-replicas --zone a=2",
        0,
        "the loss of one zone, a,",
    );
    fleet.says(
        "admin status --summary",
        0,
        "6 groups (1-6): the loss of one zone, a,",
    );
}

#[test]
fn one_command_refills_a_host_with_a_new_disk_in_a_cluster_of_three() {
    let mut fleet = Fleet::new(3, 3, |_| vec![1, 2, 3]);
    fleet.says("admin --group 1 priority 3 0", 0, "");
    let counts = [1, 2, 3].map(|group| fleet.count(group));
    fleet.stop(3);
    fleet.erase(3);
    fleet.start(3);
    let blind = format!("admin rebalance-replicas --peers {}", fleet.addr(3));
    fleet.says(&blind, 4, "name another host in --peers");
    fleet.says(
        "admin --timeout 1 --all wait --member 3",
        4,
        "node 3 is a member without a replica",
    );
    // Its program opens one group by itself.
    fleet.open(3, 2);
    let third = fleet.addr(3);
    fleet.says(
        &format!("admin --all replace 3 3 {third}"),
        1,
        "cannot replace itself",
    );
    fleet.says(
        &format!("admin --all add 3 {third}"),
        1,
        "a voter without a replica",
    );
    fleet.says(
        "admin status",
        1,
        "for a new disk, run `rebalance-replicas`",
    );

    fleet.running[&3].1.is_full.store(true, SeqCst);
    fleet.says(
        "admin rebalance-replicas",
        1,
        "node 3 stays a voter without a replica",
    );
    fleet.running[&3].1.is_full.store(false, SeqCst);
    fleet.open(3, 2);
    fleet.says("admin rebalance-replicas", 0, "3 lost replicas to refill");
    assert_eq!(loads(&fleet, 3), [3; 3]);
    assert_eq!(fleet.leader(1).members().list[2].priority, Some(0));
    fleet.stop(1);
    assert_eq!([1, 2, 3].map(|group| fleet.count(group)), counts);
}

#[test]
fn a_host_refuses_the_replicas_that_do_not_fit_and_the_repair_goes_on() {
    // The rule asks 55 MiB for each of these groups.
    let Some(disk) = SmallDisk::mount(80) else {
        return;
    };
    let mut fleet = Fleet::new(5, 4, |_| vec![1, 2, 3]);
    fleet.stop(4);
    fleet.erase(4);
    std::os::unix::fs::symlink(disk.path(), fleet.path(4)).expect("a link");
    fleet.start(4);
    let grow = format!("admin rebalance-replicas --add {}", fleet.list(&[4, 5]));
    fleet.says(&grow, 1, "no room: the replica needs 55 MiB");
    assert_eq!(loads(&fleet, 4)[3], 1);

    fleet.stop(3);
    fleet.says(
        "admin rebalance-replicas --drain 3",
        0,
        "node 4 gets no more replicas",
    );
    assert_eq!(loads(&fleet, 4)[2], 1);
    fleet.says("admin rebalance-replicas --overcommit", 0, "2 moves");
    assert_eq!(loads(&fleet, 4), [3; 4]);
}

#[test]
fn a_replica_that_its_program_fails_to_open_leaves_no_files() {
    let fleet = Fleet::new(2, 2, |_| vec![1]);
    let (host, program) = &fleet.running[&2];
    let opener = program.clone();
    host.accept_replicas(move |id, group| {
        opener.open(id, group)?.shutdown()?;
        Err("its database is read-only".into())
    });
    let grow = format!("admin rebalance-replicas --add {}", fleet.list(&[2]));
    fleet.says(&grow, 1, "read-only");
    assert!(host.stored_groups().expect("listed").is_empty());
    assert!(program.files.lock().expect("a lock").is_empty());

    let opener = program.clone();
    host.accept_replicas(move |id, group| {
        opener.open(id, group)?.shutdown()?;
        panic!("its database is gone")
    });
    fleet.says(&grow, 1, "panicked");
    assert!(host.stored_groups().expect("listed").is_empty());
    assert!(program.files.lock().expect("a lock").is_empty());
}

#[test]
fn a_move_takes_the_holds_along_and_spares_the_last_copy_of_their_log() {
    let fleet = Fleet::new(4, 1, |_| vec![1, 2]);
    let old = [1, 2].map(|id| fleet.node(id, 1).expect("it is open"));
    // Each call fills more than a segment, and lets the snapshots cut the log.
    let compact = || {
        for _ in 0..2 {
            let leader = fleet.leader(1);
            for _ in 0..20 {
                let _ = leader.propose(&[0; 60_000]).and_then(Pending::wait);
            }
            for node in &old {
                until("a snapshot is taken", || {
                    let _ = node.until_caught_up().and_then(Pending::wait);
                    node.snapshot().and_then(Pending::wait).is_ok()
                });
            }
        }
    };
    compact();
    until("the logs are cut", || {
        old.iter().all(|it| it.status().first > 1)
    });
    let position = Position::at(fleet.leader(1).status().applied);
    for node in &old {
        node.hold_log("export", position, 1 << 30).expect("stored");
    }
    compact();

    let replace = format!(
        "admin rebalance-replicas --add {} --drain 1,2",
        fleet.list(&[3, 4])
    );
    fleet.says(
        &replace,
        1,
        "the last copy of the log that the hold \"export\" keeps",
    );
    let voters = fleet.members(1).0;
    let last = old.iter().find(|it| voters.contains(&it.status().id.0));
    let last = last.expect("one has stayed");
    assert!(last.subscribe_at(position).is_ok());

    let end = Position::at(fleet.leader(1).status().applied + 1);
    last.hold_log("export", end, 1 << 30).expect("moved");
    fleet.says(&replace, 0, "1 moves");
    for id in [3, 4] {
        let holds = fleet.node(id, 1).expect("it is open").holds();
        assert_eq!((&*holds[0].name, holds[0].max_bytes), ("export", 1 << 30));
    }
}

#[test]
fn a_change_that_another_operator_undoes_meanwhile_is_no_success() {
    let fleet = Fleet::new(2, 2, |_| vec![1]);
    let (host, program) = &fleet.running[&2];
    let (opener, first) = (program.clone(), fleet.leader(1));
    // The tool is done with group 1 when it opens group 2.
    host.accept_replicas(move |id, group| {
        if id == 2 {
            let members = first.members();
            first
                .change_members(&members.list[..1], members.index)?
                .wait()?;
        }
        Ok(opener.open(id, group)?)
    });
    let add = format!("admin --all --parallel 1 learner 2 {}", fleet.addr(2));
    let text = fleet.says(&add, 1, "group 1 has other members at the end");
    assert!(text.contains("2 of 2 groups done"), "{text}");
}

#[test]
fn a_zone_needs_a_name() {
    let fleet = Fleet::stopped(1);
    let host = Host::builder(NodeId(1), fleet.path(1), fleet.addr(1), "fleet");
    let error = host.zone("").start().expect_err("it is refused");
    assert!(error.to_string().contains("zone"), "{error}");
}
