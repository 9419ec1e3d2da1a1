//! Tests of `admin rebalance-replicas`.

use std::assert_matches;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use ringraft::admin::{Answer, Client, Command, Request};
use ringraft::options::Guard;
use test_support::wait::until;

use super::fleet::Fleet;

/// Checks that the hosts have exactly the replicas of the voters, and returns their numbers.
#[track_caller]
pub(super) fn loads(fleet: &Fleet, groups: u32) -> Vec<usize> {
    let members = Vec::from_iter((1..=groups).map(|group| (group, fleet.members(group))));
    for (group, (voters, learners)) in &members {
        assert_eq!((voters.len(), learners.len()), (3, 0), "group {group}");
    }
    let load = |id: &u32| {
        let (host, program) = &fleet.running[id];
        let own = members.iter().filter(|(_, it)| it.0.contains(id));
        let own = Vec::from_iter(own.map(|(group, _)| *group));
        assert_eq!(host.stored_groups().expect("listed"), own, "node {id}");
        assert!(program.files.lock().expect("a lock").iter().eq(&own));
        own.len()
    };
    fleet.running.keys().map(load).collect()
}

/// Sets its flag when it is dropped, also by a panic.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn three_hosts_grow_to_six_and_back_under_load() {
    let fleet = Fleet::new(6, 5, |_| vec![1, 2, 3]);
    fleet.found(6, &[1, 2, 3], 7);
    let zones = "--zone a=1,4 --zone b=2,5 --zone c=3,6";
    let grow = format!(
        "admin rebalance-replicas --add {} {zones}",
        fleet.list(&[4, 5, 6])
    );
    let plan = fleet.says(&format!("{grow} --dry-run"), 0, "9 moves");
    assert_eq!(plan.matches("would move").count(), 9, "{plan}");
    assert_eq!(loads(&fleet, 6), [6, 6, 6, 0, 0, 0]);

    let (before, is_over) = (
        [1, 2, 3, 4, 5, 6].map(|it| fleet.count(it)),
        AtomicBool::new(false),
    );
    let (acknowledged, rounds) = std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            let (mut acknowledged, mut rounds) = ([0; 6], 0);
            while !is_over.load(SeqCst) {
                for (count, group) in acknowledged.iter_mut().zip(1..) {
                    *count += u64::from(fleet.increment(group));
                }
                rounds += 1;
            }
            (acknowledged, rounds)
        });
        let end = SetOnDrop(&is_over);
        fleet.says(&grow, 0, "groups done");
        assert_eq!(loads(&fleet, 6), [3; 6]);
        for group in 1..=6 {
            let zones = fleet.members(group).0.into_iter().map(|id| id % 3);
            assert_eq!(std::collections::BTreeSet::from_iter(zones).len(), 3);
        }
        fleet.says(&grow, 0, "no replica has to move");
        fleet.says(
            "admin rebalance-replicas --json --drain 4,5,6",
            0,
            "\"planned\": 6",
        );
        assert_eq!(loads(&fleet, 6), [6, 6, 6, 0, 0, 0]);
        drop(end);
        load.join().expect("no panic")
    });
    for (at, group) in (1..=6).enumerate() {
        let applied = fleet.count(group) - before[at];
        assert!((acknowledged[at].max(1)..=rounds).contains(&applied));
        let members = fleet.leader(group).members().list;
        assert!(members.iter().all(|member| member.priority.is_none()));
    }
    assert_eq!(fleet.leader(6).status().generation, 7);
}

#[test]
fn a_learner_that_does_not_apply_gets_no_vote_and_is_removed() {
    let mut fleet = Fleet::new(4, 4, |_| vec![1, 2, 3]);
    fleet.running[&4].1.hangs.store(true, SeqCst);
    let grow = format!("admin rebalance-replicas --add {}", fleet.list(&[4]));
    let text = fleet.says(
        &format!("{grow} --timeout 2 --parallel 2"),
        4,
        "keeps its voters",
    );
    assert!(text.contains("0 of 3 groups done, 3 put off"), "{text}");
    assert!((1..=4).all(|group| fleet.members(group) == (vec![1, 2, 3], vec![])));

    fleet.kill(4);
    fleet.says(
        &format!("{grow} --timeout 0"),
        4,
        "Start it, or move its replicas away",
    );
    fleet.start(4);
    fleet.says(&grow, 0, "3 moves");
    assert_eq!(loads(&fleet, 4), [3; 4]);
}

#[test]
fn a_run_continues_after_the_tool_and_a_host_were_killed_and_a_dead_host_is_drained() {
    let mut fleet = Fleet::new(5, 5, |_| vec![1, 2, 3]);
    let grow = format!("admin rebalance-replicas --add {}", fleet.list(&[4, 5]));
    let mut command = fleet.command(&format!("{grow} --parallel 2"));
    let mut tool = command.stdout(Stdio::piped()).spawn().expect("it runs");
    let mut lines = BufReader::new(tool.stdout.take().expect("a pipe")).lines();
    assert!(lines.any(|line| line.expect("text").contains("moved from")));
    tool.kill().expect("it is ours");
    tool.wait().expect("it ends");
    fleet.kill(2);
    fleet.start(2);
    // A request of the killed tool may still be running, and change the members once more.
    until("the command succeeds", || {
        let done = fleet.command(&grow).output().expect("it runs");
        done.status.success() && super::text(&done).contains("no replica has to move")
    });
    assert_eq!(loads(&fleet, 5), [3; 5]);

    fleet.kill(5);
    fleet.says(
        "admin rebalance-replicas --drain 5",
        0,
        "node 5 keeps the files",
    );
    let mut loads = loads(&fleet, 5);
    loads.sort_unstable();
    assert_eq!(loads, [3, 4, 4, 4]);

    let again = "admin rebalance-replicas --drain 5";
    fleet.says(again, 0, "no replica has to move");

    // Its replicas have missed their removal.
    fleet.start(5);
    let text = fleet.says("admin rebalance-replicas --drain 5", 0, "");
    assert_eq!(text.matches("removed the leftover").count(), 3, "{text}");
    assert!(
        fleet.running[&5]
            .0
            .stored_groups()
            .expect("listed")
            .is_empty()
    );
}

#[test]
fn the_leftovers_of_an_interruption_are_removed_and_the_operators_learner_stays() {
    let fleet = Fleet::new(4, 4, |_| vec![1, 2, 3]);
    let new = fleet.addr(4);
    fleet.open(4, 1);
    for group in 2..=4 {
        fleet.says(&format!("admin --group {group} learner 4 {new}"), 0, "");
    }
    fleet.says("admin --group 2 priority 4 65534", 0, "");
    fleet.says("admin --group 3 wait --member 4", 0, "");
    fleet.says("admin --group 3 remove 4", 0, "");
    let text = fleet.says(
        "admin rebalance-replicas --drain 4",
        1,
        "group 4: node 4 stays a learner",
    );
    assert_eq!(text.matches("removed the leftover").count(), 3, "{text}");
    assert_eq!(fleet.running[&4].0.stored_groups().expect("listed"), [4]);
    assert_eq!(fleet.members(2), (vec![1, 2, 3], vec![]));
    assert_eq!(fleet.members(4), (vec![1, 2, 3], vec![4]));
    fleet.says(
        &format!("admin --group 1 learner 4 {new}"),
        1,
        "it is drained, and takes no replica",
    );
}

#[test]
fn the_tool_says_what_it_cannot_do_and_changes_nothing() {
    let mut fleet = Fleet::new(4, 2, |_| vec![1, 2, 3]);
    let (fourth, wrong) = (fleet.list(&[4]), format!("5={}", fleet.addr(4)));
    let says = |fleet: &Fleet, options: &str, code, words| {
        fleet.says(&format!("admin rebalance-replicas {options}"), code, words);
    };
    says(&fleet, "--drain 9", 1, "the known hosts are 1, 2, 3.");
    says(
        &fleet,
        "--drain 3",
        1,
        "2 groups (1-2): node 3 stays a voter",
    );
    fleet.says("admin status --summary", 0, "draining");
    says(&fleet, "--dry-run", 1, "node 3 stays a voter");
    says(
        &fleet,
        &format!("--add {}", fleet.list(&[3])),
        0,
        "no replica has to move",
    );
    says(&fleet, "--zone a=1,2", 1, "node 3 is in no zone");
    says(&fleet, "--zone a=1,2 --zone b=3", 0, "the loss of one zone");
    says(
        &fleet,
        "--zone a=1 --zone b=2 --zone c=3,9",
        1,
        "node 9 of zone c is unknown: the known hosts are 1, 2, 3.",
    );
    says(
        &fleet,
        "--zone a=1,2 --zone b=2,3",
        2,
        "node 2 is in two zones",
    );
    says(
        &fleet,
        &format!("--add {fourth} --drain 4"),
        2,
        "in --add and in --drain",
    );
    says(&fleet, "--zone none=1,2,3", 0, "no replica has to move");
    says(&fleet, &format!("--add {wrong}"), 1, "not node 5");
    let taken = format!("--add 2={}", fleet.addr(4));
    says(&fleet, &taken, 1, "not node 2");
    fleet.kill(4);
    let peers = format!("--peers {},{}", fleet.addr(1), fleet.addr(4));
    says(&fleet, &peers, 0, "does not answer: ");
    fleet.start_bare(4);
    says(
        &fleet,
        &format!("--add {fourth} --timeout 0"),
        1,
        "Host::accept_replicas",
    );
    let host = &fleet.running[&4].0;
    host.accept_replicas(|_, _| Err("no room".into()));
    says(&fleet, &format!("--add {fourth}"), 1, "cannot open group");
    host.accept_replicas(|_, _| panic!("a bug of the embedder"));
    says(&fleet, &format!("--add {fourth}"), 1, "has panicked");
    assert_eq!(loads(&fleet, 2), [2, 2, 2, 0]);
}

/// A tool may act on the report of a deposed leader, or of another history.
#[test]
fn a_host_deletes_no_replica_that_is_a_member_or_of_another_history() {
    let fleet = Fleet::new(1, 1, |_| vec![1]);
    fleet.says("admin priority 1 1", 0, "members of entry");
    let status = fleet.leader(1).status();
    let limit = Duration::from_secs(30);
    let mut client = Client::connect(&fleet.addr(1), &Guard::default(), limit).expect("it listens");
    let (own, index) = (status.founding, status.members.index);
    for (founding, members, words) in [
        (own, index - 1, "is a member"),
        (own, index, "is a member"),
        (own ^ 1, index + 1, "another history"),
    ] {
        let founding = format!("{founding:x}");
        let request = Request::new(Command::RemoveReplica { founding, members }).of_group(1);
        let answer = client.ask(&request).expect("it answers");
        assert_matches!(&answer, Answer::Refused { why } if why.contains(words));
    }
    assert!(fleet.increment(1));
}

#[test]
fn a_host_that_fails_to_delete_its_replicas_is_drained_all_the_same() {
    let fleet = Fleet::new(4, 3, |group| vec![1, 2, 3 + group / 3]);
    let (third, fourth) = (fleet.list(&[3]), fleet.addr(4));
    // Group 3 would lose a voter.
    let replace = format!("admin --all replace 2 4 {fourth}");
    fleet.says(&replace, 1, "rebalance-replicas --drain 2");
    let host = &fleet.running[&2].0;
    host.on_replica_removed(|_| Err(std::io::Error::other("read-only")));
    let drain = format!("admin rebalance-replicas --parallel 1 --add {third} --drain 2");
    let text = fleet.says(&drain, 1, "3 groups (1-3): node 2 is no member");
    assert!(text.contains("read-only"), "{text}");
    assert!((1..=3).all(|group| fleet.members(group) == (vec![1, 3, 4], vec![])));
}
