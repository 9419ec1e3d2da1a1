//! Tests of the commands for all groups: `--all`, and the summary by host.

use std::fs;
use std::net::TcpListener;

use net::Guard;
use ringraft::admin::{Hosts, Survey};
use test_support::proxy::Proxy;
use test_support::wait::{DEADLINE, until};

use super::backup::says;
use super::fleet::Fleet;

/// Three of four hosts, so that no host has all groups.
fn all_but_one(group: u32) -> Vec<u32> {
    (1..=4).filter(|host| *host != 1 + group % 4).collect()
}

#[test]
fn a_silent_host_is_replaced_in_its_groups_and_the_command_can_be_repeated() {
    let mut fleet = Fleet::new(5, 8, all_but_one);
    let summary = "6 of 6 groups done, 2 not concerned";
    fleet.says("admin --all priority 4 0", 0, summary);
    fleet.says("admin --all priority 9 0", 1, "node 9 is not a member");
    fleet.kill(4);

    let text = fleet.says("admin status --summary", 1, "8 groups, ");
    let trouble = "6 groups (1-2, 4-6, 8): node 4: is a member, and does not answer";
    assert!(text.contains(trouble) && text.contains("silent"), "{text}");

    let replace = format!("admin --all --parallel 1 replace 4 5 {}", fleet.addr(5));
    fleet.says(&replace, 0, summary);
    for group in 1..=8 {
        let voters = all_but_one(group).into_iter();
        let voters = voters.map(|host| if host == 4 { 5 } else { host });
        assert_eq!(fleet.members(group), (voters.collect(), vec![]));
    }
    fleet.says(&replace, 0, summary);
    fleet.says("admin --all remove 4", 0, "0 of 0 groups done");
    until("no group is in trouble", || {
        let done = fleet.command("admin status --summary").output();
        let done = done.expect("it runs");
        done.status.success() && super::text(&done).lines().count() == 6
    });
}

/// Each survey of a group would wait 2 s for a silent host, and a change makes several.
#[test]
fn the_survey_of_a_group_does_not_wait_for_a_host_that_is_known_to_be_silent() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("it is bound").to_string();
    let mut hosts = Hosts::new(std::slice::from_ref(&addr), Guard::default(), DEADLINE);
    let why_silent = |hosts: &mut Hosts| hosts.survey(false).expect_err("silent").to_string();
    let hung_up = std::thread::scope(|scope| {
        scope.spawn(|| drop(listener.accept()));
        why_silent(&mut hosts)
    });
    // From now on the host hangs, so an attempt ends with another reason.
    let mut worker = hosts.fork();
    worker.focus(1, &Survey::default());
    worker.include(&addr);
    assert_eq!(why_silent(&mut worker), hung_up);
    assert_ne!(why_silent(&mut hosts), hung_up);
}

#[test]
fn a_wait_for_all_groups_ends_when_the_host_has_each() {
    let mut fleet = Fleet::new(3, 4, |_| vec![1, 2, 3]);
    fleet.kill(3);
    fleet.start_bare(3);
    [1, 3, 4].into_iter().for_each(|group| fleet.open(3, group));
    fleet.says("admin --group 1 wait --member 3", 0, "has the log");
    let text = fleet.says(
        "admin --all --parallel 1 --timeout 1 wait --member 3",
        4,
        "1 of 4 groups done, 1 failed, 2 not begun",
    );
    assert!(
        text.contains("group 2: ") || text.contains("group 2 "),
        "{text}"
    );
    fleet.open(3, 2);
    fleet.says("admin --all wait --member 3", 0, "4 of 4 groups done");
    fleet.says("admin --all --timeout 0 wait --member 9", 4, "node 9");
}

/// Runs the tool through a proxy, and returns the bytes that it has received from the only host.
fn bytes_received(fleet: &Fleet, line: &str) -> usize {
    let proxy = Proxy::to(fleet.addr(1).parse().expect("an address"));
    let line = format!("{line} --peers {}", proxy.addr);
    let done = fleet.command(&line).output().expect("it runs");
    assert!(done.status.success(), "{done:?}");
    proxy.reply_bytes()
}

#[test]
fn the_traffic_of_a_command_for_all_groups_is_that_of_a_few_surveys() {
    let fleet = Fleet::new(1, 24, |_| vec![1]);
    let survey = bytes_received(&fleet, "admin status");
    for line in ["priority 1 3", "wait --member 1", "snapshot", "members"] {
        let bytes = bytes_received(&fleet, &format!("admin --all {line}"));
        assert!(
            survey / 2 < bytes && bytes < 6 * survey,
            "{line}: {bytes}, {survey}"
        );
    }
}

#[test]
fn all_groups_are_backed_up_and_restored_and_both_continue_after_an_interruption() {
    let fleet = Fleet::new(4, 6, all_but_one);
    let counts = Vec::from_iter((1..=6).map(|group| {
        (0..group).for_each(|_| until("it is acknowledged", || fleet.increment(group)));
        fleet.count(group)
    }));
    let folder = fleet.path("backup");
    let back_up = format!("backup --all {}", folder.display());
    fleet.says(&back_up, 0, "its own point in time");
    fleet.says(&back_up, 2, "has a complete backup");

    let mut new = Fleet::stopped(3);
    let (paths, members) = ([1, 2, 3].map(|id| new.path(id)), new.list(&[1, 2, 3]));
    let restore = |id: usize, replicas: u32, code| {
        let (from, to) = (folder.display(), &paths[id - 1]);
        let line = format!(
            "restore --all {from} {} --id {id} --cluster fleet --members {members} --replicas {replicas}",
            to.display()
        );
        says(&Vec::from_iter(line.split(' ')), code)
    };
    for lost in ["manifest.json", "group-5.backup"] {
        fs::remove_file(folder.join(lost)).expect("it is there");
    }
    assert!(restore(1, 2, 2).contains("was interrupted"));
    let text = fleet.says(&back_up, 0, "The folder has 6 of 6 groups");
    // An election makes a file outdated too.
    assert!(
        (1..6).contains(&text.matches("from node").count()),
        "{text}"
    );

    for id in 1..=3 {
        assert!(restore(id, 2, 0).contains("4 of 4 groups done, 2 not concerned"));
    }
    fs::remove_dir_all(new.path(1).join("group-4")).expect("it is there");
    restore(1, 2, 0);
    assert!(restore(1, 3, 2).contains("has a directory already"));
    // That has restored groups for other members too.
    fs::remove_dir_all(new.path(1)).expect("it is there");
    restore(1, 2, 0);
    (1..=3).for_each(|id| new.start(id));
    assert_eq!(Vec::from_iter((1..=6).map(|it| new.count(it))), counts);

    new.node(1, 1).expect("it is open").abort();
    new.running[&1].0.delete_group(1).expect("it is closed");
    new.kill(1);
    let refusal = restore(1, 2, 2);
    let is_refused = refusal.contains("was deleted on this host");
    assert!(is_refused && refusal.contains("0 of 4"), "{refusal}");
    let [data, copy] = [new.path(1), new.path("copy")].map(|it| it.display().to_string());
    assert!(says(&["backup", "--all", "--data", &data, &copy], 0).contains("3 of 3"));
}

#[test]
fn slow_and_top_count_forwarded_commands() {
    let fleet = Fleet::new(2, 1, |_| vec![1, 2]);
    let samples = |node: &ringraft::Node| node.status().hops.pop().expect("the total").count;
    let leader = fleet.leader(1);
    let follower = fleet.node(3 - leader.status().id.0, 1).expect("it is open");
    let before = samples(&leader);
    until("forwarded commands are measured", || {
        let _ = follower.propose(b"+").and_then(ringraft::Pending::wait);
        before + 3 < samples(&leader)
    });
    let text = fleet.says("admin slow", 0, "forwarded commands are measured");
    assert!(text.contains("SAMPLES"), "{text}");
    fleet.says("top --once", 0, "samples");
}

#[test]
fn the_connection_is_named_before_or_after_the_subcommand() {
    let fleet = Fleet::new(1, 1, |_| vec![1]);
    let before = format!("admin --peers {} members", fleet.addr(1));
    assert_eq!(
        fleet.says(&before, 0, "leader"),
        fleet.says("admin members", 0, "")
    );
    fleet.says("admin members --key-file /missing", 2, "/missing");
    assert!(says(&["admin", "members"], 2).contains("--peers is required"));
}
