//! The golden directories and backups of the servers: a single node, and a cluster of three. Each
//! node has a snapshot and log after it, and was ended by SIGKILL.
//!
//! ```text
//! SERVER-COUNT.tar.gz
//! ├── 1/ 2/ 3/          the data directories
//! ├── state.json        what clients saw before the end
//! ├── running.backup    from the running cluster, when the snapshots were taken
//! ├── running.json      what clients saw then
//! └── stopped.backup    from the directory of node 1, after the end
//! ```

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::cluster::{Cluster, Nodes, Server};
use crate::counter::Counter;
use crate::nacos::Nacos;
use crate::release::{Build, Release, files, run};
use crate::zookeeper::ZooKeeper;

#[test]
fn the_counter_server_reads_what_each_release_stored() {
    check::<Counter>("c85b340");
}

#[test]
fn the_zookeeper_server_reads_what_each_release_stored() {
    check::<ZooKeeper>("531ac4f");
}

#[test]
fn the_nacos_server_reads_what_each_release_stored() {
    check::<Nacos>("531ac4f");
}

#[test]
#[ignore = "tests/released/run record"]
fn record() {
    record_server::<Counter>();
    record_server::<ZooKeeper>();
    record_server::<Nacos>();
}

fn shapes<S: Server>() -> [(String, Nodes); 2] {
    [1, 3].map(|count| {
        let first_port = S::PORTS + 10 * count;
        (format!("{}-{count}", S::NAME), Nodes { first_port, count })
    })
}

/// Reads the archives of the releases from `first` on, which is the first with this server.
fn check<S: Server>(first: &str) {
    for release in Release::since(first) {
        for (name, nodes) in shapes::<S>() {
            println!("{name} of {}", release.commit);
            let golden = release.unpack(&name);
            let file = |name| golden.path().join(name);
            read_back::<S>(nodes, golden.path(), &file("state.json"));
            // The first release has no backups.
            if release.commit != "c85b340" {
                restore::<S>(nodes, &file("running.backup"), &file("running.json"));
                restore::<S>(nodes, &file("stopped.backup"), &file("state.json"));
            }
        }
    }
}

/// Starts this build on the directories. Every node has to show the expected state, and to take a
/// change.
pub(crate) fn read_back<S: Server>(nodes: Nodes, dir: &Path, expected: &Path) {
    let expected = fs::read(expected).expect("the expected state");
    let expected: Value = serde_json::from_slice(&expected).expect("JSON");
    let mut cluster = Cluster::new(nodes, dir);
    cluster.start_all::<S>(Build::current());
    until_all_show::<S>(&cluster, &expected);
    // Only now: a change makes Nacos drop the history that is older than 30 days.
    cluster.until(1, |mut client: S| client.put("later"));
    cluster.until(nodes.count, |mut client: S| {
        if client.has("later")? {
            Ok(())
        } else {
            Err("the new key is missing".into())
        }
    });
}

fn until_all_show<S: Server>(cluster: &Cluster, expected: &Value) {
    for id in cluster.nodes.ids() {
        cluster.until(id, |mut client: S| {
            Ok(contains(&client.read_everything()?, expected, "")?)
        });
    }
}

/// Compares two states. A later build may add fields to its answers.
fn contains(found: &Value, expected: &Value, path: &str) -> Result<(), String> {
    match (found, expected) {
        (Value::Object(_), Value::Object(fields)) => fields
            .iter()
            .try_for_each(|(name, field)| contains(&found[name], field, &format!("{path} {name}"))),
        (Value::Array(found), Value::Array(items)) if found.len() == items.len() => {
            let mut pairs = found.iter().zip(items);
            pairs.try_for_each(|(found, item)| contains(found, item, path))
        }
        _ if found == expected => Ok(()),
        _ => Err(format!("{path}: found {found}, expected {expected}")),
    }
}

fn restore<S: Server>(nodes: Nodes, backup: &Path, expected: &Path) {
    println!("{}", backup.display());
    let dir = tempfile::tempdir().expect("a temporary directory");
    let members = nodes.list(|id| format!("{id}={}", S::raft_addr(nodes, id)));
    for id in nodes.ids().map(|id| id.to_string()) {
        run(Build::current()
            .command("ringraft")
            .arg("restore")
            .args([backup, &dir.path().join(&id).join(S::OWN_DATA)])
            .args(["--id", &id, "--members", &members]));
    }
    let mut state = serde_json::from_slice(&fs::read(expected).expect("read")).expect("JSON");
    S::end_sessions(&mut state);
    let expected = dir.path().join("restored.json");
    fs::write(&expected, state.to_string()).expect("written");
    read_back::<S>(nodes, dir.path(), &expected);
}

fn record_server<S: Server>() {
    let (release, build) = (Release::last(), Build::released());
    for (name, nodes) in shapes::<S>() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = |name| dir.path().join(name);
        let mut cluster = Cluster::new(nodes, dir.path());
        cluster.start_all::<S>(&build);
        cluster.until(1, |mut client: S| client.put("first"));

        let (_first_client, state) = write_round::<S>(&cluster, 1);
        let peers = ["--peers", &raft_addr_in_use(&cluster)];
        let tool = || build.command("ringraft");
        run(tool().arg("admin").args(peers).arg("snapshot"));
        run(tool().arg("backup").args(peers).arg(file("running.backup")));
        fs::write(file("running.json"), state).expect("written");
        cluster.processes.until("each node has a snapshot", || {
            let has_one = |id| !files(&cluster.data(id), ".snap").is_empty();
            nodes.ids().all(has_one).then_some(())
        });
        let (_second_client, state) = write_round::<S>(&cluster, 2);
        fs::write(file("state.json"), state).expect("written");
        cluster.kill_all();

        // From a copy: the tool replays the journal.
        let copy = cluster.processes.path("copy");
        run(Command::new("cp").arg("-a").args([&cluster.data(1), &copy]));
        run(build
            .command("ringraft")
            .args(["backup", "--data"])
            .args([copy.join(S::OWN_DATA), file("stopped.backup")]));
        release.pack(&name, dir.path());
    }
}

/// Returns the client, whose connections may own a part of the state, and the state that all nodes
/// show afterwards.
pub(crate) fn write_round<S: Server>(cluster: &Cluster, round: u32) -> (S, String) {
    let mut client = cluster.until(1, |client: S| Ok(client));
    client.write_everything(round).expect("written");
    let state = client.read_everything().expect("read");
    until_all_show::<S>(cluster, &state);
    (client, format!("{state:#}\n"))
}

/// Where node 1 listens for its peers. A single ZooKeeper server takes any free port.
fn raft_addr_in_use(cluster: &Cluster) -> String {
    let process = format!("pid={},", cluster.processes.running[&1].id());
    // A Nacos server's port for gRPC is 1,000 higher.
    let port = cluster.nodes.client_port(1);
    let for_clients = [port, port + 1_000].map(|port| format!("127.0.0.1:{port}"));
    let sockets = run(Command::new("ss").arg("-Hltnp"));
    let own = sockets.lines().filter(|line| line.contains(&process));
    let mut addrs = own.filter_map(|line| line.split_whitespace().nth(3));
    let addr = addrs.find(|addr| for_clients.iter().all(|other| other != addr));
    addr.expect("a second port").to_owned()
}

/// Asks again while a node takes a snapshot of its own accord.
pub(crate) fn take_snapshots(cluster: &Cluster, build: &Build, peers: &str) {
    cluster.processes.until("each node takes a snapshot", || {
        let mut tool = build.command("ringraft");
        let output = tool.args(["admin", "--peers", peers, "snapshot"]).output();
        let output = output.expect("the tool starts");
        let (is_done, errors) = (output.status.success(), output.stderr.escape_ascii());
        let is_busy = errors
            .to_string()
            .contains("another snapshot is being taken");
        assert!(is_done || is_busy, "{errors}");
        is_done.then_some(())
    });
}
