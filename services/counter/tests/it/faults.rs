//! Tests of the counter under faults: killed and paused processes, full disks, lost quorums and
//! directories.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use test_support::counters::{Cluster, Outcome, incr};
use test_support::small_disk::SmallDisk;

use crate::load::Load;
use crate::{DEADLINE, until};

fn others(cluster: &Cluster, but: usize) -> Vec<usize> {
    cluster.ids().filter(|&id| id != but).collect()
}

#[test]
fn kill_9_of_the_leader_under_load_loses_nothing() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster, "a", 6);
    for _ in 0..2 {
        load.until_more(200);
        let leader = cluster.until_leader();
        cluster.kill(leader);
        cluster.until_leader();
        load.until_more(200);
        cluster.start_node(leader);
        cluster.until_leader();
    }
    load.until_more(100);
    load.stop_and_check(&cluster);
    cluster.until_caught_up();
}

#[test]
fn pipelined_requests_to_a_follower_survive_the_death_of_the_leader() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.until_leader();
    let mut stream =
        TcpStream::connect(("127.0.0.1", cluster.client_port(leader % 3 + 1))).expect("connected");
    stream
        .set_read_timeout(Some(DEADLINE))
        .expect("a read timeout");
    let mut answers = BufReader::new(stream.try_clone().expect("a second handle"));
    let (mut line, mut count) = (String::new(), 0);
    // Sixteen requests in flight; replies come in order.
    let mut pipeline = |iterations: usize| {
        for _ in 0..iterations {
            stream
                .write_all(&b"INCR steady\r\n".repeat(16))
                .expect("sent");
            for _ in 0..16 {
                line.clear();
                answers.read_line(&mut line).expect("a reply in time");
                count += 1;
                assert_eq!(line, format!(":{count}\r\n"));
            }
        }
        count
    };
    pipeline(20);
    let killer = std::thread::spawn(move || {
        cluster.kill(leader);
        cluster
    });
    let mut count = 0;
    while !killer.is_finished() {
        count = pipeline(1);
    }
    count = pipeline(20).max(count);
    let cluster = killer.join().expect("the leader was killed");
    assert_eq!(cluster.get(leader % 3 + 1, "steady"), count);
}

#[test]
fn kill_9_of_all_under_load_loses_nothing() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster, "a", 4);
    load.until_more(200);
    for id in cluster.ids() {
        cluster.kill(id);
    }
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    cluster.until_leader();
    load.until_more(100);
    load.stop_and_check(&cluster);
}

/// Writes `count` counters with keys of 60,000 bytes, each of which takes that much space in the
/// log.
fn write_long_keys(cluster: &Cluster, id: usize, from: usize, count: usize) {
    for n in from..from + count {
        let key = long_key(n);
        let () = cluster.ask(id, &["SET", &key, &n.to_string()]);
    }
}

fn long_key(n: usize) -> String {
    format!("{n:060000}")
}

#[test]
fn a_follower_catches_up_after_downtime() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.until_leader();
    let away = leader % 3 + 1;
    assert_eq!(cluster.incr(away, "a"), 1);
    cluster.kill(away);
    // Ten megabytes: more than two segments of 4 MiB, in messages of 256 KiB.
    write_long_keys(&cluster, leader, 0, 170);
    for n in 2..=300 {
        assert_eq!(cluster.incr(leader, "a"), n);
    }
    cluster.start_node(away);
    cluster.until_answers(away);
    until("the follower has caught up", || {
        let applied = |id| cluster.info(id).map(|info| info.number("applied"));
        applied(away).is_some() && applied(away) >= applied(leader)
    });
    assert_eq!(cluster.get(away, "a"), 300);
    assert_eq!(cluster.get(away, &long_key(169)), 169);
    cluster.until_caught_up();
}

#[test]
fn a_paused_leader_is_replaced_and_follows_after_it_resumes() {
    let cluster = Cluster::start(3);
    let paused = cluster.until_leader();
    assert_eq!(cluster.incr(paused, "a"), 1);
    let term = cluster
        .info(paused)
        .expect("the server answers")
        .number("term");

    let mut waiting = cluster.client(paused);
    cluster.pause(paused);
    // A client writes to the paused leader: the outcome is open until the process resumes.
    let waiting = std::thread::spawn(move || incr(&mut waiting, "doubt"));
    let others = others(&cluster, paused);
    let next = cluster.until_leader_of(&others);
    assert!(
        cluster
            .info(next)
            .expect("the server answers")
            .number("term")
            > term
    );
    for n in 2..=20 {
        assert_eq!(cluster.incr(others[n as usize % 2], "a"), n);
    }
    cluster.resume(paused);
    // No stale reply, from the first moment on.
    assert_eq!(
        cluster.get(paused, "a"),
        20,
        "the former leader returned a stale value"
    );
    cluster.until_leader();
    assert_eq!(cluster.incr(paused, "a"), 21);
    let outcome = waiting.join().expect("the client does not panic");
    let value = cluster.get(next, "doubt");
    match outcome {
        Outcome::Done(1) => assert_eq!(value, 1),
        Outcome::Refused => assert_eq!(value, 0, "a refused write was applied"),
        Outcome::Unknown => assert!((0..=1).contains(&value), "{value}"),
        Outcome::Done(more) => panic!("one increment raised the value from 0 to {more}"),
    }
    cluster.until_caught_up();
}

#[test]
fn a_node_refuses_to_start_on_a_full_disk_and_names_the_file() {
    let Some(disk) = SmallDisk::mount(2) else {
        return;
    };
    let cluster = Cluster::prepare(1);
    let data = disk.path().join("data");
    // The first segment needs 64 KiB.
    let others = vec![1; (2 << 20) - (32 << 10)];
    fs::write(disk.path().join("other files"), others).expect("they fit");
    let (code, output) = cluster.run_to_end(1, &data, &cluster.members);
    assert_eq!(code, Some(1), "{output}");
    let path = data.display().to_string();
    assert!(
        output.contains(&path) && output.contains("No space left"),
        "{output}"
    );
    assert!(!output.contains("panicked"), "{output}");
}

#[test]
fn a_node_whose_disk_fills_up_exits_in_order_and_the_others_keep_serving() {
    let Some(disk) = SmallDisk::mount(11) else {
        return;
    };
    let mut cluster = Cluster::prepare(3);
    cluster.set_data(1, disk.path().join("data"));
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    cluster.until_leader();
    assert_eq!(cluster.incr(2, "a"), 1);

    // Two segments of 4 MiB fit, the third does not.
    write_long_keys(&cluster, 2, 0, 220);
    let status = cluster.until_exit(1);
    let output = cluster.log(1);
    assert_eq!(status.code(), Some(1), "{status}: {output}");
    let path = disk.path().display().to_string();
    let names_cause = |line: &str| line.contains(&path) && line.contains("No space left");
    assert!(
        output.lines().any(names_cause),
        "no log line names the file and the reason"
    );
    assert!(
        !output.contains("panicked"),
        "a full disk must not cause a panic"
    );

    cluster.until_leader();
    assert_eq!(cluster.incr(3, "a"), 2);
    assert_eq!(cluster.get(2, &long_key(219)), 219);

    // With more space it restarts and catches up.
    disk.grow(64);
    cluster.start_node(1);
    cluster.until_answers(1);
    until("the server has caught up", || {
        let applied = |id| cluster.info(id).map(|info| info.number("applied"));
        applied(1).is_some() && applied(1) >= applied(2)
    });
    assert_eq!(cluster.get(1, "a"), 2);
    assert_eq!(cluster.incr(1, "a"), 3);
}

#[test]
fn without_a_quorum_clients_get_tryagain() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.incr(1, "a"), 1);
    let leader = cluster.until_leader();
    let mut doubtful = cluster.client(leader);
    for id in others(&cluster, leader) {
        cluster.kill(id);
    }
    // This write goes to a leader that has not noticed yet: its outcome is open until there is a
    // new leader.
    let outcome = std::thread::spawn(move || incr(&mut doubtful, "a"));
    until("the leader has stepped down", || {
        let info = cluster.info(leader).expect("the server answers");
        info.text("role") != "leader" && info.text("leader") == "0"
    });
    let mut client = cluster.client(leader);
    assert_eq!(
        incr(&mut client, "a"),
        Outcome::Refused,
        "a refused write was appended"
    );

    for id in others(&cluster, leader) {
        cluster.start_node(id);
    }
    cluster.until_leader();
    // If it was not committed, the server has either proposed it again by now or given up.
    let outcome = outcome.join().expect("the client does not panic");
    let value = cluster.get(leader, "a");
    match outcome {
        Outcome::Done(of) => assert_eq!((of, value), (2, 2)),
        Outcome::Refused => assert_eq!(value, 1, "a refused write was applied"),
        Outcome::Unknown => assert!((1..=2).contains(&value), "{value}"),
    }
    assert_eq!(cluster.incr(leader, "a"), value + 1);
}

#[test]
fn a_cluster_of_five_tolerates_two_failures() {
    let mut cluster = Cluster::start(5);
    let load = Load::start(&cluster, "a", 3);
    load.until_more(50);
    for _ in 0..2 {
        let leader = cluster.until_leader();
        cluster.kill(leader);
        cluster.until_leader();
        load.until_more(50);
    }
    load.stop_and_check(&cluster);
}

#[test]
fn a_node_exits_when_its_directory_disappears() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.incr(1, "a"), 1);
    cluster.until_caught_up();
    // One directory is removed, the other is moved away and replaced.
    let (removed, replaced) = (1, 2);
    std::fs::remove_dir_all(cluster.data(removed)).expect("removed");
    let aside = cluster.path().join("aside");
    std::fs::rename(cluster.data(replaced), &aside).expect("moved away");
    std::fs::create_dir_all(cluster.data(replaced).join("group-0/log")).expect("made");
    for id in [removed, replaced] {
        let status = cluster.until_exit(id);
        assert!(!status.success(), "{status}");
        let log = cluster.log(id);
        assert!(
            log.contains("would be lost with the process") && log.contains("group-0"),
            "{log}"
        );
    }
    // With the directory back in place the node resumes, and both hold every acknowledged write.
    std::fs::remove_dir_all(cluster.data(replaced)).expect("removed");
    std::fs::rename(&aside, cluster.data(replaced)).expect("moved back");
    cluster.start_node(replaced);
    cluster.until_leader_of(&[replaced, 3]);
    assert_eq!(cluster.get(3, "a"), 1);
}

#[test]
fn a_node_exits_when_the_scrubber_finds_a_segment_missing() {
    let mut cluster = Cluster::prepare(1);
    cluster.set_args(1, &["--scrub-every", "1s"]);
    cluster.start_node(1);
    cluster.until_leader();
    assert_eq!(cluster.incr(1, "a"), 1);
    let log = cluster.data(1).join("group-0/log");
    std::fs::remove_file(log.join("0000000000000001.seg")).expect("the segment exists");
    let status = cluster.until_exit(1);
    assert!(!status.success(), "{status}");
    let output = cluster.log(1);
    assert!(
        output.contains("0000000000000001.seg: it was removed"),
        "{output}"
    );
}
