//! Tests of servers that join and leave a running cluster, by `RAFT …` over the Redis protocol.

use std::assert_matches;
use std::time::{Duration, Instant};

use redis::Value;
use test_support::counters::{Cluster, ask_line};

use crate::load::Load;
use crate::{DEADLINE, until};

/// Sends `RAFT …` to a server. The reply to a change comes when it is complete.
fn raft(cluster: &Cluster, id: usize, command: &str) -> Result<Value, String> {
    let mut client = cluster.client(id);
    let limited = client.set_read_timeout(Some(DEADLINE));
    limited.expect("a connected client");
    ask_line(&mut client, &format!("RAFT {command}"))
}

/// The lines of `RAFT MEMBERS`.
fn members(cluster: &Cluster, id: usize) -> Vec<String> {
    match raft(cluster, id, "MEMBERS") {
        Ok(Value::Array(lines)) => lines
            .into_iter()
            .map(|line| match line {
                Value::SimpleString(line) => line,
                other => panic!("{other:?}"),
            })
            .collect(),
        other => panic!("{other:?}"),
    }
}

/// After a bootstrap or a reset, the leader writes the voter records by a change of its own.
fn members_without_change(cluster: &Cluster, id: usize) -> Vec<String> {
    let mut lines = Vec::new();
    until("no change is in progress", || {
        lines = members(cluster, id);
        !lines.iter().any(|it| it.starts_with("change in progress"))
    });
    lines
}

fn raft_addr(cluster: &Cluster, id: usize) -> String {
    format!("127.0.0.1:{}", cluster.raft_port(id))
}

#[test]
fn a_cluster_grows_replaces_a_dead_server_and_shrinks_without_losing_an_increment() {
    let mut cluster = Cluster::prepare_to_grow(3, 6);
    for id in 1..=3 {
        cluster.start_node(id);
    }
    cluster.until_leader();
    let load = Load::start(&cluster, "a", 4);
    load.until_more(50);
    for id in [4, 5] {
        cluster.start_node(id);
        let add = format!("ADD {id} {}", raft_addr(&cluster, id));
        assert_eq!(raft(&cluster, id - 2, &add), Ok(Value::Okay));
        load.until_more(50);
    }
    let leader = cluster.until_leader();
    let all = members(&cluster, leader % 5 + 1);
    assert_eq!(all.len(), 5, "{all:?}");
    assert!(all.iter().all(|line| line.contains("up=1")), "{all:?}");

    let dead = leader % 5 + 1;
    cluster.kill(dead);
    cluster.start_node(6);
    let replace = format!("REPLACE {dead} 6 {}", raft_addr(&cluster, 6));
    assert_eq!(raft(&cluster, leader, &replace), Ok(Value::Okay));
    load.until_more(50);

    // Down to two, beginning with the leader. Its own clients and others can ask for that.
    for iteration in 0..3 {
        let leader = cluster.until_leader();
        let asked = match iteration {
            0 => leader,
            _ => cluster.running()[0],
        };
        assert_eq!(
            raft(&cluster, asked, &format!("REMOVE {leader}")),
            Ok(Value::Okay)
        );
        let left = cluster.terminate(leader);
        assert!(left.success(), "{left}");
        load.until_more(50);
    }
    let left = cluster.running();
    assert_eq!(members(&cluster, left[0]).len(), 2);
    for id in left {
        let transfer = format!("TRANSFER {id}");
        assert_eq!(raft(&cluster, id, &transfer), Ok(Value::Okay));
        assert_eq!(cluster.until_leader(), id);
        load.until_more(50);
    }
    load.stop_and_check(&cluster);
}

#[test]
fn a_server_that_joins_waits_until_it_is_added_and_needs_no_other_to_start_again() {
    let mut cluster = Cluster::prepare_to_grow(1, 2);
    cluster.start_node(2);
    cluster.until_logs(2, "no server of --join answers");
    cluster.start_node(1);
    let (one, two) = (raft_addr(&cluster, 1), raft_addr(&cluster, 2));
    let hint = format!("ringraft admin --peers {one} add 2 {two}");
    cluster.until_logs(2, &hint);
    assert!(members(&cluster, 2)[0].contains("waits to be added"));
    assert_eq!(cluster.incr(1, "a"), 1);

    let add = format!("ADD 2 {two} LEARNER");
    assert_eq!(raft(&cluster, 1, &add), Ok(Value::Okay));
    until("the learner answers reads", || cluster.get(2, "a") == 1);
    let listed = members(&cluster, 2);
    assert!(listed[1].contains("id=2 role=learner"), "{listed:?}");
    assert_eq!(raft(&cluster, 2, "PROMOTE 2"), Ok(Value::Okay));

    for id in [1, 2] {
        cluster.kill(id);
    }
    cluster.start_node(2);
    cluster.until_answers(2);
    cluster.start_node(1);
    cluster.until_leader();
    assert_eq!(cluster.incr(2, "a"), 2);
}

#[test]
fn a_change_that_cannot_be_made_says_what_to_do() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.until_leader();
    let follower = leader % 3 + 1;
    let (own, other) = (raft_addr(&cluster, leader), raft_addr(&cluster, follower));
    let before = members_without_change(&cluster, leader);
    for (command, says) in [
        ("GROW".into(), "Try RAFT HELP"),
        ("ADD 4".into(), "usage: RAFT ADD <id> <host:port>"),
        ("REMOVE 9".into(), "RAFT MEMBERS lists them"),
        ("ADD 0 127.0.0.1:1".into(), "'0' is not a node id"),
        ("ADD 4 nowhere".into(), "port is missing"),
        ("ADD 4 no.such.host.invalid:1".into(), "cannot be resolved"),
        (
            format!("MOVE {follower} no.such.host.invalid:1"),
            "cannot be resolved",
        ),
        (
            format!("ADD 4 {}1:1", "0".repeat(256)),
            "at most 255 are allowed",
        ),
        ("PROMOTE 9".into(), "node 9 is not a member"),
        (format!("MOVE {follower} {own}"), "have the same address"),
        ("TRANSFER 9".into(), "does not vote"),
        ("TAKEBACK".into(), "has begun no change"),
        ("EVENTS some".into(), "'some' is not a number of events"),
        (format!("ADD 4 {own}"), "have the same address"),
        (
            format!("ADD {leader} {other}"),
            "another node needs another id",
        ),
    ] {
        for id in [leader, follower] {
            let error = raft(&cluster, id, &command).expect_err("it cannot be made");
            assert!(error.contains(says), "{command} on {id}: {error}");
        }
    }
    assert_eq!(members_without_change(&cluster, leader).len(), before.len());
    let help = raft(&cluster, leader, "HELP");
    assert_matches!(help, Ok(Value::Array(lines)) if lines.len() > 10);

    // Without the dead one, two of three voters are left. Without another one, one of two would be.
    cluster.kill(follower);
    let third = 6 - leader - follower;
    until("the leader misses its follower", || {
        let listed = members(&cluster, leader);
        listed.iter().any(|line| line.contains("up=0"))
    });
    let error = raft(&cluster, leader, &format!("REMOVE {third}"));
    let error = error.expect_err("the dead one would be needed");
    assert!(
        error.contains(&format!("Start node {follower} again, or remove it first")),
        "{error}"
    );
    assert_eq!(
        raft(&cluster, third, &format!("REMOVE {follower}")),
        Ok(Value::Okay)
    );
    assert_eq!(cluster.incr(third, "a"), 1);
    let priority = format!("PRIORITY {third} 10");
    assert_eq!(raft(&cluster, leader, &priority), Ok(Value::Okay));
    let listed = members(&cluster, third);
    let has_it =
        |line: &String| line.starts_with(&format!("id={third} ")) && line.ends_with("priority=10");
    assert!(listed.iter().any(has_it), "{listed:?}");
}

/// The server must not let an operator wait for a leader of which it will never hear.
#[test]
fn a_removed_server_says_at_once_where_the_others_are() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.until_leader();
    let follower = leader % 3 + 1;
    let left = 6 - leader - follower;
    let clients = format!("127.0.0.1:{} (node {left})", cluster.client_port(left));
    let raft_only = format!("node {left} (raft address {})", raft_addr(&cluster, left));
    assert_eq!(cluster.incr(left, "a"), 1);
    for id in [follower, leader] {
        let remove = format!("REMOVE {id}");
        assert_eq!(raft(&cluster, id, &remove), Ok(Value::Okay));
        for restarted in [false, true] {
            if restarted {
                cluster.terminate(id);
                cluster.start_node(id);
            }
            cluster.until_info(id, "removed", "1");
            cluster.until_info(id, "role", "learner");
            // After a restart it may have applied nothing.
            let is_there =
                |text: &str| text.contains(&clients) || restarted && text.contains(&raft_only);
            let begin = Instant::now();
            let error = raft(&cluster, id, "PROMOTE 1").expect_err("it is no member");
            let told = error.contains("was removed from the cluster") && is_there(&error);
            assert!(told, "{error}");
            let listed = members(&cluster, id);
            assert!(listed.iter().any(|line| is_there(line)), "{listed:?}");
            let error = ask_line(&mut cluster.client(id), "INCR a").expect_err("not here");
            assert!(error.contains("was removed from the group"), "{error}");
            let took = begin.elapsed();
            assert!(
                took < Duration::from_secs(5),
                "{took:?}, restarted: {restarted}"
            );
        }
    }
    assert_eq!(cluster.incr(left, "a"), 2);
}

/// With so long an election timeout, the leader would wait for the new voter for longer than the
/// test may take.
#[test]
fn a_change_that_waits_for_a_silent_server_is_shown_and_taken_back() {
    let mut cluster = Cluster::prepare_to_grow(1, 2);
    for id in [1, 2] {
        cluster.set_args(id, &["--election-timeout", "60s"]);
        cluster.start_node(id);
    }
    cluster.until_leader_of(&[1]);
    let add = format!("ADD 2 {} LEARNER", raft_addr(&cluster, 2));
    assert_eq!(raft(&cluster, 1, &add), Ok(Value::Okay));
    until("the learner has the log, and its address in it", || {
        let learner = members(&cluster, 1).pop().expect("two members");
        learner.ends_with("up=1 behind=0") && !learner.contains("clients=?")
    });
    cluster.pause(2);
    std::thread::scope(|scope| {
        let promoted = scope.spawn(|| raft(&cluster, 1, "PROMOTE 2"));
        until("the change waits for the new voter", || {
            let last = members(&cluster, 1).pop();
            last.as_deref() == Some("change in progress: joint, awaits 2")
        });
        cluster.until_info(1, "members_change", "joint, awaits 2");
        assert_eq!(raft(&cluster, 1, "TAKEBACK"), Ok(Value::Okay));
        let error = promoted
            .join()
            .expect("a reply")
            .expect_err("it was taken back");
        assert!(error.contains("change taken back"), "{error}");
    });
    let listed = members(&cluster, 1);
    assert!(
        listed.len() == 2 && listed[1].contains("role=learner"),
        "{listed:?}"
    );
    assert_eq!(cluster.incr(1, "a"), 1);
    cluster.resume(2);
}

#[test]
fn the_last_server_goes_on_alone_only_if_told_what_may_be_lost() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.incr(1, "a"), 1);
    cluster.until_caught_up();
    for id in [2, 3] {
        cluster.kill(id);
    }
    let reset = |command: &str| raft(&cluster, 1, &format!("UNSAFE-RESET-MEMBERS {command}"));
    let confirmed = "1 ACKNOWLEDGED-WRITES-MAY-BE-LOST";
    for (command, says) in [
        ("1", confirmed),
        (
            "1 yes",
            "refuse the others: 2, 3. Acknowledged writes that it lacks would be LOST",
        ),
        (
            "2 ACKNOWLEDGED-WRITES-MAY-BE-LOST",
            "this server is node 1, not 2",
        ),
        (
            "1 2 3",
            "usage: RAFT UNSAFE-RESET-MEMBERS <id> <confirmation>",
        ),
    ] {
        let error = reset(command).expect_err("not confirmed");
        assert!(error.contains(says), "{command}: {error}");
    }
    until("it hears no leader any more", || match reset(confirmed) {
        Ok(_) => true,
        Err(error) => {
            assert!(error.contains("leads the group"), "{error}");
            false
        }
    });
    let listed = members_without_change(&cluster, 1);
    assert_eq!(listed.len(), 1, "{listed:?}");
    assert_eq!(cluster.incr(1, "a"), 2);

    // If the others were not lost after all, there are two clusters. Each server changes its own.
    // The old majority stops once it meets the reset server, so that server is paused at first.
    cluster.pause(1);
    for id in [2, 3] {
        cluster.start_node(id);
    }
    cluster.until_leader_of(&[2, 3]);
    let priorities = |id| {
        let lines = members(&cluster, id);
        let lines = lines.iter().filter_map(|line| line.split_once("priority="));
        Vec::from_iter(lines.map(|(_, priority)| priority.to_owned()))
    };
    assert_eq!(raft(&cluster, 2, "PRIORITY 3 7"), Ok(Value::Okay));
    assert_eq!(priorities(2), ["7"]);
    cluster.resume(1);
    // Whether or not the old majority still serves, its change does not reach the reset server.
    let _ = raft(&cluster, 2, "PRIORITY 1 9");
    assert!(priorities(1).is_empty());
    assert_eq!(raft(&cluster, 1, "PRIORITY 1 5"), Ok(Value::Okay));
    assert_eq!(priorities(1), ["5"]);
}

#[test]
fn a_server_lists_its_latest_events() {
    let cluster = Cluster::start(1);
    let events = |command: &str| match raft(&cluster, 1, command) {
        Ok(Value::Array(lines)) => lines,
        other => panic!("{other:?}"),
    };
    let leads = |(at, event): (usize, &Value)| match event {
        Value::SimpleString(text) => text.starts_with(&format!("{at} leads in term ")),
        other => panic!("{other:?}"),
    };
    until("the election is listed, and the last event alone", || {
        let all = events("EVENTS");
        all.iter().enumerate().any(leads) && events("EVENTS 1") == all[all.len() - 1..]
    });
    assert_eq!(events("EVENTS 0"), []);
}
