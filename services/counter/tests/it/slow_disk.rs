//! Tests of the counter on disks whose flushes are slow (`slow_disk.c`).
#![cfg(all(target_os = "linux", target_env = "gnu"))]

use std::fs;
use std::process::Command;

use test_support::counters::{Cluster, incr};

use crate::until;

#[test]
fn the_thread_of_consensus_waits_for_no_flush() {
    let mut cluster = Cluster::prepare(3);
    let [library, delay] = ["slow_disk.so", "delay"].map(|name| cluster.path().join(name));
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/slow_disk.c");
    let mut compiler = Command::new("cc");
    compiler.arg("-std=gnu23");
    compiler.args([
        "-shared", "-fPIC", "-Wall", "-Wextra", "-Werror", source, "-o",
    ]);
    assert!(compiler.arg(&library).status().expect("cc runs").success());
    cluster.environment = vec![("LD_PRELOAD", library), ("FLUSH_MS", delay.clone())];
    for (id, threads) in (1..).zip(["shared", "separate-apply", "shared"]) {
        cluster.start_with_more(id, &["--threads", threads]);
    }
    let leader = cluster.until_leader();
    // The log outgrows its first segments before the next ones are ready.
    fs::write(&delay, [0; 100]).expect("written");
    let key = "k".repeat(32 << 10);
    for _ in 0..12 {
        incr(&mut cluster.client(leader), &key);
    }
    fs::remove_file(delay).expect("removed");

    // Consensus writes the log itself only if the last flush was quick, which a busy disk prevents
    // now and then.
    for key in ["a", "b", "c", "d"] {
        truncate_the_leaders_log(&mut cluster, key);
    }

    let mut logs = String::new();
    for id in cluster.ids() {
        assert!(cluster.terminate(id).success());
        logs += &cluster.log(id);
    }
    let has_flushed = |name| (1..=3).any(|id| logs.contains(&format!("flush on rr{id}-{name}")));
    assert!(has_flushed("disk") && !has_flushed("node"), "{logs}");
}

/// The leader returns with an increment of `key` that it has to truncate.
fn truncate_the_leaders_log(cluster: &mut Cluster, key: &'static str) {
    let leader = cluster.until_leader();
    let others: Vec<_> = cluster.ids().filter(|id| *id != leader).collect();
    others.iter().for_each(|id| cluster.pause(*id));
    let mut client = cluster.client(leader);
    let lost = std::thread::spawn(move || incr(&mut client, key));
    until("the leader steps down", || {
        cluster
            .info(leader)
            .is_some_and(|it| it.text("role") != "leader")
    });
    cluster.pause(leader);
    others.iter().for_each(|id| cluster.kill(*id));
    others.iter().for_each(|id| cluster.start_node(*id));
    let successor = cluster.until_leader_of(&others);
    assert_eq!(cluster.get(successor, key), 0);
    cluster.resume(leader);
    lost.join().expect("no panic");
    cluster.until_caught_up();
}
