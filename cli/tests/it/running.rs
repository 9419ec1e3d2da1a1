//! Tests of the tool's view of nodes that run in this process.

use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use ringraft::admin::Hosts;
use ringraft::options::Guard;
use ringraft::{Batch, CapturedState, NodeId, StateMachine};
use test_support::wait::{until, until_some};

use super::backup::{says, tool};
use super::text;

struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, batch: &mut Batch<'_>) -> std::io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _query: &[u8], _reply: &mut Vec<u8>) {}

    /// Longer than the buffer of standard output.
    fn snapshot(&mut self) -> std::io::Result<CapturedState> {
        Ok(Box::new(|file| file.write_all(&[0; 32 << 10])))
    }
}

/// Its `open` lasts until two messages were received.
struct SlowToOpen(SyncSender<()>);

impl StateMachine for SlowToOpen {
    fn open(&mut self) -> std::io::Result<ringraft::Index> {
        (0..2)
            .try_for_each(|_| self.0.send(()))
            .map_err(std::io::Error::other)?;
        Ok(0)
    }

    fn apply(&mut self, batch: &mut Batch<'_>) -> std::io::Result<()> {
        Nothing.apply(batch)
    }

    fn query(&self, _query: &[u8], _reply: &mut Vec<u8>) {}
}

/// The builder of a node without peers, and its address.
pub(super) fn sole_member(dir: &std::path::Path) -> (ringraft::Builder, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("bound").to_string();
    let members = vec![ringraft::Member::voter(NodeId(1), &addr)];
    let builder = ringraft::Node::builder(NodeId(1), dir, members)
        .segment_bytes(1 << 20)
        .max_entry_bytes(64 << 10)
        .listener(listener);
    (builder, addr)
}

/// Three nodes with their addresses, the leader last.
fn three(dir: &std::path::Path) -> Vec<(u32, String, ringraft::Node)> {
    let listeners = [1, 2, 3].map(|id| (id, TcpListener::bind("127.0.0.1:0").expect("a port")));
    let addr = |listener: &TcpListener| listener.local_addr().expect("bound").to_string();
    let members = listeners.each_ref();
    let members = members.map(|(id, at)| ringraft::Member::voter(NodeId(*id), addr(at)));
    let mut nodes = Vec::from(listeners.map(|(id, listener)| {
        let addr = addr(&listener);
        let node = ringraft::Node::builder(NodeId(id), dir.join(id.to_string()), members.to_vec())
            .cluster("three")
            .segment_bytes(1 << 20)
            .max_entry_bytes(64 << 10)
            .listener(listener)
            .start(Nothing);
        (id, addr, node.expect("it starts"))
    }));
    for (id, addr, _) in &nodes {
        says(
            &[
                "admin",
                "--peers",
                addr,
                "wait",
                "--member",
                &id.to_string(),
            ],
            0,
        );
    }
    nodes.sort_by_key(|(_, _, node)| node.status().role == ringraft::status::Role::Leader);
    nodes
}

#[test]
fn a_member_that_has_just_stopped_does_not_end_a_wait() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let nodes = three(dir.path());
    let ((id, _, follower), (_, leader, _)) = (&nodes[0], &nodes[2]);
    follower.shutdown().expect("it ends in order");
    let id = id.to_string();
    let output = says(
        &[
            "admin",
            "--peers",
            leader,
            "--timeout",
            "1",
            "wait",
            "--member",
            &id,
        ],
        4,
    );
    assert!(output.contains("does not answer"), "{output}");
}

#[test]
fn a_command_for_all_groups_leaves_out_none_that_is_being_opened() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("bound").to_string();
    let host = ringraft::Host::builder(NodeId(1), dir.path(), &addr, "test")
        .listener(listener)
        .start()
        .expect("it starts");
    let group = |id| {
        host.group(id, vec![ringraft::Member::voter(NodeId(1), &addr)])
            .one_of_many()
    };
    let transfer = |options: &[&str], code| {
        says(
            &[&["admin", "--peers", &addr], options, &["transfer", "1"]].concat(),
            code,
        )
    };
    let _first = group(1).start(Nothing).expect("it opens");
    std::thread::scope(|scope| {
        let (sender, steps) = sync_channel(0);
        let second = scope.spawn(|| group(2).start(SlowToOpen(sender)));
        steps.recv().expect("it begins to open");
        transfer(&["--group", "1"], 0);
        let output = transfer(&["--all", "--timeout", "3"], 4);
        assert!(output.contains("group 2 is still being opened"), "{output}");
        steps.recv().expect("it goes on");
        let _second = second.join().expect("no panic").expect("it opens");
        assert!(transfer(&["--all"], 0).contains("leads group 2"));
    });
}

/// Waits until `admin status` exits with this code, and prints these words.
fn until_status(peers: &str, code: i32, words: &str) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let done = tool(&["admin", "--peers", peers, "status"]);
        if done.status.code() == Some(code) && text(&done).contains(words) {
            return;
        }
        assert!(Instant::now() < deadline, "{words}: {}", text(&done));
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn the_alarms_for_no_group_and_for_two_histories_begin_and_end_with_their_causes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let hosts = [1, 2].map(|id| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("bound").to_string();
        let host =
            ringraft::Host::builder(NodeId(id), dir.path().join(id.to_string()), &addr, "alarms");
        let host = host.listener(listener).start().expect("it starts");
        (host, ringraft::Member::voter(NodeId(id), addr))
    });
    let bootstrap_alone = |at: usize| {
        let (host, member) = &hosts[at];
        let group = host.group(1, vec![member.clone()]).one_of_many();
        group.start(Nothing).expect("it opens")
    };
    let peers = format!("{},{}", hosts[0].1.addr, hosts[1].1.addr);
    until_status(&peers, 1, "no group is open");
    // With two histories of their lowest group, the hosts would be two clusters.
    let both = Vec::from_iter(hosts.iter().map(|(_, member)| member.clone()));
    let _shared = hosts.each_ref().map(|(host, _)| {
        let group = host.group(0, both.clone()).one_of_many();
        group.start(Nothing).expect("it opens")
    });
    let _first = bootstrap_alone(0);
    until_status(&peers, 0, "leader");
    let second = bootstrap_alone(1);
    until_status(&peers, 1, "group 1 EXISTS 2 TIMES");
    second.shutdown().expect("it ends in order");
    drop(second); // A host reports a group until its last handle is gone.
    until_status(&peers, 0, "leader");
}

/// `top` and `wait` survey again and again.
#[test]
fn a_survey_goes_on_with_the_members_when_the_named_host_is_gone() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let nodes = three(dir.path());
    let (_, addr, named) = &nodes[0];
    let mut hosts = Hosts::new(std::slice::from_ref(addr), Guard::default(), Duration::ZERO);
    assert_eq!(hosts.survey(false).expect("they answer").hosts.len(), 3);
    named.shutdown().expect("it ends in order");
    for _ in 0..2 {
        let survey = hosts.survey(false).expect("the others answer");
        assert_eq!(survey.hosts.len(), 2);
        assert!(survey.silent.keys().eq([addr]), "{:?}", survey.silent);
    }
}

/// A limit of the length of files stands for the end of the disk.
#[test]
fn a_backup_that_cannot_be_written_blames_its_output() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let nodes = three(dir.path());
    let (_, addr, _) = &nodes[2];
    for (file, place) in [("file", "file"), ("- > output", "standard output")] {
        let script = format!("trap '' XFSZ; ulimit -f 0; exec \"$0\" backup --peers {addr} {file}");
        let mut shell = Command::new("sh");
        shell.args(["-c", &script, env!("CARGO_BIN_EXE_ringraft")]);
        let done = shell.current_dir(dir.path()).output().expect("it runs");
        let blame = format!("ringraft: cannot write the backup to {place}: ");
        assert!(text(&done).starts_with(&blame), "{done:?}");
        assert_eq!(done.status.code(), Some(2));
    }
    assert!(!dir.path().join("file").exists());
}

/// Runs `ringraft admin`, which has to exit with `code`. Returns its output.
#[track_caller]
fn admin(peers: &str, line: &str, code: i32) -> String {
    let line = format!("admin --peers {peers} {line}");
    says(&Vec::from_iter(line.split(' ')), code)
}

#[test]
fn a_removal_from_a_single_group_can_be_repeated_and_a_mistyped_one_fails() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let nodes = three(dir.path());
    let ((id, _, follower), (_, peer, _)) = (&nodes[0], &nodes[2]);
    follower.shutdown().expect("it ends in order");
    // This learner never connects.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = silent.local_addr().expect("bound");
    admin(peer, &format!("learner 9 {addr} --offline"), 0);
    drop(silent);
    for node in [9, *id] {
        for groups in ["--all", "--all", "--group 0"] {
            admin(peer, &format!("{groups} remove {node}"), 0);
        }
    }
    let (voter, addr, _) = &nodes[1];
    // This learner has not taken the place of the removed voter.
    admin(peer, &format!("demote {voter}"), 0);
    for groups in ["--all", "--group 0"] {
        let output = admin(peer, &format!("{groups} replace {id} {voter} {addr}"), 1);
        assert!(output.contains("is not a member"), "{output}");
    }
    admin(peer, &format!("promote {voter}"), 0);
    for line in [
        "--all remove 33".into(),
        format!("replace 33 {voter} {addr}"),
    ] {
        assert!(admin(peer, &line, 1).contains("is unknown"), "{line}");
    }
}

#[test]
fn two_single_groups_of_one_name_are_two_clusters() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let [ours, theirs] = dirs.each_ref().map(|dir| three(dir.path()));
    let (id, first, _) = &ours[0];
    for (_, other, _) in &theirs {
        for line in ["status".into(), format!("remove {id}")] {
            let output = admin(&format!("{first},{other}"), &line, 2);
            assert!(output.contains("different clusters"), "{output}");
        }
    }
    let (other_id, other, _) = &theirs[1];
    for line in [
        format!("move {other_id} {other}"),
        format!("add {other_id} {other}"),
    ] {
        let output = admin(first, &line, 1);
        assert!(output.contains("another cluster"), "{output}");
    }
    for nodes in [&ours, &theirs] {
        for (_, _, node) in nodes {
            let list = node.members().list;
            assert_eq!(list.len(), 3);
            assert!(
                nodes
                    .iter()
                    .all(|own| list.iter().any(|it| it.addr == own.1))
            );
        }
    }
}

#[test]
fn a_member_that_has_bootstrapped_its_single_group_anew_is_shown_as_a_split_brain() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut nodes = three(dir.path());
    let (id, addr, node) = nodes.remove(0);
    node.shutdown().expect("it ends in order");
    let start = || {
        let alone = vec![ringraft::Member::voter(NodeId(id), &addr)];
        let builder = ringraft::Node::builder(NodeId(id), dir.path().join("anew"), alone);
        builder
            .cluster("three")
            .segment_bytes(1 << 20)
            .max_entry_bytes(64 << 10)
    };
    // It has a command before it meets the others.
    let elsewhere = TcpListener::bind("127.0.0.1:0").expect("a port");
    let node = start()
        .listener(elsewhere)
        .start(Nothing)
        .expect("it starts");
    until("it has a command", || {
        node.propose(b"+").and_then(ringraft::Pending::wait).is_ok()
    });
    node.shutdown().expect("it ends in order");
    let _node = until_some("its port is free", || start().start(Nothing).ok());
    let other = &nodes[0].1;
    for peers in [format!("{other},{addr}"), format!("{addr},{other}")] {
        until_status(&peers, 1, "EXISTS 2 TIMES");
    }
}
