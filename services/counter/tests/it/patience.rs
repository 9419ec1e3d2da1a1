//! Tests that the tool uses its time limit: it waits for obstacles that pass, and asks other nodes.

use std::io::{self, Read};
use std::process::{Child, Command, Stdio};

use test_support::counters::Cluster;
use test_support::programs::ringraft;

use crate::admin::done;
use crate::snapshots::fill;
use crate::until;

/// A command of the tool in progress.
struct Running(Child);

impl Running {
    fn begin(cluster: &Cluster, via: usize, line: &str) -> Self {
        let (verb, rest) = line.split_once(' ').expect("arguments");
        let peers = format!("--peers=127.0.0.1:{}", cluster.raft_port(via));
        let mut command = Command::new(ringraft());
        command.args([verb, &peers]).args(rest.split(' '));
        command.current_dir(cluster.path()).stdout(Stdio::piped());
        Self(command.spawn().expect("it starts"))
    }

    /// A backup that occupies its node until it is dropped, because its output is not read.
    fn occupy(cluster: &Cluster, node: usize) -> Self {
        let mut backup = Self::begin(cluster, node, &format!("backup --node={node} -"));
        let output = backup.0.stdout.as_mut().expect("a pipe");
        output.read_exact(&mut [0]).expect("it begins");
        backup
    }

    fn ends_with(mut self, code: i32) -> String {
        let mut output = Vec::new();
        io::copy(self.0.stdout.as_mut().expect("a pipe"), &mut output).expect("read");
        assert_eq!(self.0.wait().expect("it ends").code(), Some(code));
        String::from_utf8_lossy(&output).into()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Servers with a larger state than the buffers of a connection hold.
fn filled(count: usize) -> Cluster {
    let cluster = Cluster::start_with_args(count, &["--no-sync"]);
    fill(&cluster, cluster.until_leader(), 120, 120);
    cluster.until_caught_up();
    cluster
}

#[test]
fn a_backup_outlasts_other_backups_and_an_election() {
    let mut cluster = filled(3);
    let leader = cluster.until_leader();
    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let others = followers.map(|id| Running::occupy(&cluster, id));
    let waiting = Running::begin(&cluster, 1, &format!("backup --node={} a", followers[0]));
    let text = Running::begin(&cluster, 1, "backup b").ends_with(0);
    assert!(text.contains(&format!("from node {leader}")), "{text}");
    drop(others);
    waiting.ends_with(0);

    cluster.kill(leader);
    Running::begin(&cluster, followers[0], "backup c").ends_with(0);
    let text = done(&cluster, followers[0], "snapshot");
    assert!(
        text.contains(&format!("node {leader} does not answer")),
        "{text}"
    );
    let named = format!("admin snapshot {leader} --timeout=1");
    Running::begin(&cluster, followers[0], &named).ends_with(2);
}

#[test]
fn a_backup_whose_node_is_lost_begins_anew_only_in_a_file() {
    let mut cluster = filled(1);
    let stream = Running::occupy(&cluster, 1);
    cluster.kill(1);
    cluster.start_node(1);
    stream.ends_with(3);

    let file = Running::begin(&cluster, 1, "backup --bytes-per-second=3000000 a");
    if !cfg!(target_os = "linux") {
        return test_support::skip::skip("the unnamed file of a backup is found through /proc");
    }
    until("a part is written", || {
        let open = std::fs::read_dir(format!("/proc/{}/fd", file.0.id())).expect("it runs");
        open.flatten().any(|entry| {
            let is_own = entry
                .path()
                .read_link()
                .is_ok_and(|it| it.starts_with(cluster.path()));
            is_own && entry.path().metadata().is_ok_and(|it| it.len() > 0)
        })
    });
    cluster.kill(1);
    cluster.start_node(1);
    assert!(file.ends_with(0).contains("sound"));
}

#[test]
fn commands_wait_for_a_node_that_restarts() {
    let mut cluster = Cluster::start(1);
    cluster.incr(1, "a");
    cluster.kill(1);
    let lines = [
        "backup a",
        "admin snapshot",
        "admin transfer 1",
        "admin priority 1 5",
        "admin rebalance",
    ];
    let commands = lines.map(|line| Running::begin(&cluster, 1, line));
    Running::begin(&cluster, 1, "admin snapshot --timeout=1").ends_with(2);
    cluster.start_node(1);
    for command in commands {
        command.ends_with(0);
    }
}

#[test]
fn a_snapshot_waits_for_the_one_before_it() {
    let cluster = Cluster::start_with_args(1, &["--snapshot-bytes-per-second=500000"]);
    fill(&cluster, 1, 10, 10);
    let first = Running::begin(&cluster, 1, "admin snapshot");
    done(&cluster, 1, "snapshot");
    first.ends_with(0);
}

#[test]
fn a_wrong_key_is_not_tried_again() {
    let cluster = Cluster::start(1);
    std::fs::write(cluster.path().join("key"), "0".repeat(64)).expect("written");
    let mut backup = Running::begin(&cluster, 1, "backup --key-file=key --timeout=3600 a");
    until("it gives up", || {
        backup.0.try_wait().expect("a child").is_some()
    });
    backup.ends_with(2);
}
