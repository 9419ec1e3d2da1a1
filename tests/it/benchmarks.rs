//! The load generator of the benchmarks, and the tables of the comparisons.

use std::io::{self, Write};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use benches::{Clients, Cluster, Count, Load, Shape, TaskLoad, WarmCluster};
use ringraft::session::Session;
use ringraft::{Batch, Consistency, Member, Node, NodeId, StateMachine};
use serde_json::Value;
use test_support::network::{self, Network};
use test_support::processes::Processes;
use test_support::programs::example;
use test_support::sandbox::repeat_test_inside;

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
fn typed_tasks_count_each_command_once() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let shape = Shape {
        nodes: 1,
        segment_bytes: 4 << 20,
        ..Shape::default()
    };
    let cluster = shape.start_with(dir.path(), || {
        ringraft::typed::machine(benches::Tally::default())
    });
    let counted = TaskLoad::typed(cluster.leader(), 100, 16).run_commands(300);
    assert_eq!((counted.writes.count(), counted.writes.failed), (300, 0));
    let replica = ringraft::typed::Replica::<benches::Tally>::new(cluster.leader().clone());
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let read = runtime
        .expect("a runtime")
        .block_on(replica.read(&String::new(), Consistency::Linearizable));
    assert_eq!(read.expect("an answer").value, 300);
    cluster.shutdown().expect("the node stops in order");
}

/// Keeps all its commands.
struct Recorder(Arc<Mutex<Vec<Vec<u8>>>>);

impl StateMachine for Recorder {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            self.0.lock().expect("no panic").push(entry.command.into());
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

#[test]
fn a_users_machine_gets_each_generated_command_once_and_no_other() {
    for sessions in [false, true] {
        let shape = Shape {
            nodes: 1,
            segment_bytes: 4 << 20,
            // Fewer than are to be in flight, so that some are refused.
            max_pending: 64,
            sessions,
            ..Shape::default()
        };
        let (applied, mut calls) = (Arc::default(), 0);
        let generate = move |number: u64, command: &mut Vec<u8>| {
            assert_eq!(number, calls);
            calls += 1;
            command.extend(number.to_string().bytes());
        };
        let machine = || Recorder(Arc::clone(&applied));
        let mut warm = WarmCluster::with_machine(&shape, machine, generate);
        for (in_flight, count) in [(200, 1000), (1, 3), (2000, 1000)] {
            warm.set_in_flight(in_flight);
            warm.load.time(count);
        }
        warm.load.finish();
        assert!(warm.load.writes.busy > 0 && warm.load.writes.count() >= 2003);
        let expected = (0..warm.load.writes.count()).map(|it| it.to_string().into_bytes());
        assert_eq!(*applied.lock().expect("no panic"), Vec::from_iter(expected));
    }
}

/// The command for a node of `load` on a host of its own.
fn load_on(processes: &Processes, port: u16, id: usize, options: &str) -> Command {
    let peers = [1, 2, 3].map(|host| format!("{}:{port}", network::addr(host)));
    let mut command = network::on(id);
    command.arg(example("load")).args(options.split(' '));
    command.args(["--id", &id.to_string(), "--peers", &peers.join(",")]);
    command.arg("--json").arg("--data").arg(processes.path("."));
    command
}

fn start_load(processes: &mut Processes, port: u16, id: usize, options: &str) {
    let mut command = load_on(processes, port, id, options);
    processes.start_with_own_log(id, &mut command);
}

/// The JSON object in the output of a process, if it has printed one.
fn report_of(processes: &Processes, id: usize) -> Option<Value> {
    let output = processes.log_of(id);
    let mut lines = output.lines();
    lines.find_map(|line| line.parse().ok())
}

#[test]
fn load_measures_three_servers_with_one_command_on_each() {
    example("load");
    if !repeat_test_inside() {
        return;
    }
    let _network = Network::create(3).expect("the hosts are created");
    let brief = "--warm-up 0.1 --seconds 0.5 --inflight 16";
    for (port, mode) in [(7100, "--rate 500"), (7101, "--tasks --sessions")] {
        let (mut processes, options) = (Processes::new(), format!("{brief} {mode}"));
        // Nodes may begin in any order, and wait for the last one.
        start_load(&mut processes, port, 3, &options);
        let listen = format!("{options} --listen 0.0.0.0:{port}");
        start_load(&mut processes, port, 1, &listen);
        let waiting = format!("waiting for node 2 at 10.99.0.2:{port}\n");
        processes.until(&waiting, || processes.log_of(1).find(&waiting));
        start_load(&mut processes, port, 2, &options);
        let [first, second, third] = [1, 2, 3].map(|id| {
            assert!(processes.until_exit(id).success(), "node {id}");
            report_of(&processes, id).expect("a report")
        });
        let number = |name: &str| first[name].as_f64().expect("a number");
        let percentiles = ["p50_us", "p90_us", "p99_us", "p999_us"].map(number);
        assert!(percentiles[0] > 0.0 && percentiles.is_sorted(), "{first}");
        assert_eq!(first["nodes"], 3);
        for other in [second, third] {
            let applied = other["applied"].as_f64().expect("a number");
            assert!(applied >= number("applied"), "{other} beside {first}");
        }
        let files = std::fs::read_dir(processes.path(".")).expect("it exists");
        assert_eq!(files.count(), 3, "only the three outputs remain");
    }
}

#[test]
fn load_names_a_server_that_is_lost_or_has_other_options() {
    example("load");
    if !repeat_test_inside() {
        return;
    }
    let _network = Network::create(3).expect("the hosts are created");
    let fails_with = |processes: &mut Processes, id, error: &str| {
        assert_eq!(processes.until_exit(id).code(), Some(1), "node {id}");
        assert!(processes.log_of(id).contains(error), "node {id}");
    };
    // Node 1 does not end while its input is open.
    let options = "--on-request --warm-up 0 --seconds 0.1 --inflight 1";
    let mut clusters = [(7100, 1), (7101, 3)].map(|(port, lost)| {
        let mut processes = Processes::new();
        let mut first = load_on(&processes, port, 1, options);
        first.stdin(Stdio::piped()).stderr(processes.own_log(1));
        let first = first.stdout(processes.own_log(1)).spawn();
        processes.running.insert(1, first.expect("it starts"));
        (2..=3).for_each(|id| start_load(&mut processes, port, id, options));
        let first = processes.running.get_mut(&1).expect("it runs");
        let mut input = first.stdin.take().expect("a pipe");
        writeln!(input).expect("written");
        processes.until("node 1 has measured", || report_of(&processes, 1));
        processes.kill(lost);
        processes
    });

    let mut processes = Processes::new();
    start_load(&mut processes, 7102, 1, "--sessions");
    start_load(&mut processes, 7102, 2, "--inflight 1");
    processes.until("node 1 names the refusal", || {
        let output = processes.log_of(1);
        let (_, reason) = output.split_once("node 2 at 10.99.0.2:7102 (refused: ")?;
        reason.find("Sessions")
    });

    for id in 2..=3 {
        fails_with(&mut clusters[0], id, "node 1 at 10.99.0.1:7100");
    }
    fails_with(&mut clusters[1], 1, "node 3 at 10.99.0.3:7101");
    assert!(clusters[1].until_exit(2).success());
}

#[test]
fn load_refuses_a_wrong_place_among_its_peers() {
    for (options, error) in [
        ("--id 2 --peers 127.0.0.1:1", "a position in --peers"),
        ("--id 1 --peers 127.0.0.1", "HOST:PORT"),
        ("--id 1 --peers 127.0.0.1:1,127.0.0.1:1", "twice"),
        ("--peers 127.0.0.1:1", "--id"),
    ] {
        let output = Command::new(example("load"))
            .args(options.split(' '))
            .output();
        let output = output.expect("it starts");
        assert_eq!(output.status.code(), Some(2), "{options}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(error));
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
    let output = Command::new("sh")
        .args(["-c", r#"ulimit -n 24 && exec "$0" --nodes 5 --seconds 1"#])
        .arg(example("load"))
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
    let output = Command::new("python3")
        .args([
            "-B",
            "-m",
            "unittest",
            "harness.test_page",
            "harness.slices.test_ratios",
        ])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../benches/peers"))
        .output();
    let Ok(output) = output else {
        return test_support::skip::skip("python3 is not installed");
    };
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}
