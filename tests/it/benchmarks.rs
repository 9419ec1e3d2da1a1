//! The load generator of the benchmarks, and the tables of the comparisons.

use benches::{Clients, Cluster, Count, Shape};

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
        let stats = load.run(std::time::Duration::from_millis(10));
        writes += stats.writes.count();
        reads += stats.reads.count();
        assert!(reads <= writes, "{reads} reads for {writes} writes");
        reads >= 100
    });
    load.finish();
    cluster.shutdown().expect("the nodes stop in order");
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
    let mut load = benches::Load::on_groups([], Clients::writers(1, 16));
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
