//! The load generator of the benchmarks, and the tables of the comparisons.

use std::time::{Duration, Instant};

use benches::{Clients, Cluster, Count, Load, Shape, TaskLoad};
use ringraft::session::Session;
use ringraft::{Consistency, Member, Node, NodeId};

use crate::until;

#[test]
fn the_load_goes_on_after_a_change_of_the_leader() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Shape::default().start(dir.path());
    let mut load = cluster.load(Clients::writers(64, 16));
    for rate in [None, Some(2000)] {
        if let Some(rate) = rate {
            load.set_rate(rate);
        }
        let leader = cluster.leader().clone();
        let term = leader.status().term;
        until("another node leads", || {
            load.poll();
            // A transfer that fails is tried again.
            let _ = leader.transfer_leadership(None).and_then(|it| it.wait());
            leader.status().term > term
        });
        let end = load.writes.count() + 200;
        until("more commands are committed", || {
            load.poll();
            load.writes.count() >= end
        });
    }
    load.finish();
    cluster.shutdown().expect("the nodes stop in order");
}

#[test]
fn readers_beside_writers_read_once_for_each_write() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = Cluster::new(dir.path(), 1).with_short_log();
    let mut cluster = cluster.start_all(Count::default).expect("the node starts");
    let mut load = cluster.load(Clients {
        readers: 64,
        ..Clients::writers(4, 16)
    });
    let (mut writes, mut reads) = (0, 0);
    until("reads are answered", || {
        let stats = load.run(Duration::from_millis(10));
        writes += stats.writes.count();
        reads += stats.reads.count();
        assert!(reads <= writes, "{reads} reads for {writes} writes");
        reads >= 100
    });
    load.finish();
    cluster.shutdown().expect("the nodes stop in order");
}

#[test]
fn tasks_count_each_command_once() {
    for sessions in [false, true] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let shape = Shape {
            nodes: 1,
            segment_bytes: 4 << 20,
            // Fewer than the tasks, so that some are refused.
            max_pending: 64,
            sessions,
            ..Shape::default()
        };
        let cluster = shape.start(dir.path());
        let node = cluster.leader();
        let mut load = if sessions {
            TaskLoad::in_session(node, 100, 16)
        } else {
            TaskLoad::new(node, 100, 16)
        };
        load.workers = 2;
        let counted = load.run_commands(300).writes;
        assert_eq!((counted.count(), counted.failed), (300, 0));
        let timed = load.run(Duration::from_millis(20)).writes;
        let applied = if sessions {
            let session = Session::open([node.clone()], Duration::from_secs(60));
            let read = session
                .expect("it opens")
                .read(b"", Consistency::Linearizable);
            read.expect("an answer")
        } else {
            let read = node.read(b"", Consistency::Linearizable);
            read.expect("room").wait().expect("an answer").bytes
        };
        assert_eq!(applied, (300 + timed.count()).to_le_bytes());
        drop(load);
        cluster.shutdown().expect("the node stops in order");
    }
}

#[test]
fn an_open_loop_does_not_wake_for_each_command() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let addr = listener.local_addr().expect("it is bound").to_string();
    let builder = Node::builder(NodeId(1), dir.path(), vec![Member::voter(NodeId(1), addr)]);
    // Nothing polls the node, so no reply ends a sleep.
    let builder = builder.listener(listener).driven();
    let (node, _driver) = builder.start(Count::default()).expect("the node starts");
    let mut load = Load::new(&node, Clients::writers(8192, 16));
    load.set_rate(100_000);
    let (begin, mut short_sleeps) = (Instant::now(), 0);
    while begin.elapsed() < Duration::from_millis(50) {
        let before = Instant::now();
        load.poll();
        short_sleeps += u32::from(before.elapsed() < Duration::from_micros(100));
    }
    assert_eq!(load.writes.busy, 0, "a refusal has a pause of its own");
    // A slow machine only lengthens a sleep, but the system may end one without a reason.
    assert!(short_sleeps <= 3, "{short_sleeps} sleeps below 100 µs");
}

#[test]
fn load_says_why_its_cluster_cannot_start() {
    let output = std::process::Command::new("sh")
        .args(["-c", r#"ulimit -n 24 && exec "$0" --nodes 5 --seconds 1"#])
        .arg(test_support::programs::example("load"))
        .output()
        .expect("a shell");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(errors.starts_with("load: node "), "{errors}");
    assert!(errors.contains("Too many open files"), "{errors}");
}

#[test]
#[cfg(target_os = "linux")]
fn only_an_open_loop_sleeps_without_timer_slack() {
    let thread = std::fs::read_link("/proc/thread-self").expect("the folder of this thread");
    let id = thread.file_name().expect("its id").display();
    let slack = || std::fs::read_to_string(format!("/proc/{id}/timerslack_ns"));
    let Ok(before) = slack() else {
        return test_support::skip::skip("the kernel does not show the timer slack");
    };
    let mut load = Load::on_groups([], Clients::writers(1, 16));
    load.set_rate(1000);
    assert_eq!(slack().expect("the slack"), "1\n");
    drop(load);
    assert_eq!(slack().expect("the slack"), before, "new nodes inherit it");
}

#[test]
#[cfg(target_os = "linux")]
fn the_tables_of_the_comparisons_keep_their_rules() {
    let output = std::process::Command::new("python3")
        .args(["-B", "-m", "unittest", "harness.test_page"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../benches/peers"))
        .output();
    let Ok(output) = output else {
        return test_support::skip::skip("python3 is not installed");
    };
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}
