//! Upgrades a loaded cluster of each server from the last release, node by node, as
//! docs/upgrading.md says.
//!
//! Clients of the nodes that keep running get no error, and every node ends with every acknowledged
//! write.

use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use test_support::processes::Processes;

use crate::cluster::{Cluster, Nodes, Outcome, Server};
use crate::counter::Counter;
use crate::nacos::Nacos;
use crate::release::{Build, Release, run};
use crate::stored::take_snapshots;
use crate::zookeeper::ZooKeeper;

const CLIENTS_PER_NODE: u16 = 2;
/// Writes that each node acknowledges between two steps.
const WRITES_PER_STEP: usize = 100;

#[test]
#[ignore = "tests/released/run upgrade"]
fn counter() {
    upgrade::<Counter>();
}

#[test]
#[ignore = "tests/released/run upgrade"]
fn zookeeper() {
    upgrade::<ZooKeeper>();
}

#[test]
#[ignore = "tests/released/run upgrade"]
fn nacos() {
    upgrade::<Nacos>();
}

/// A group to which no client has written keeps its history through an upgrade, also if a member is
/// down meanwhile.
#[test]
#[ignore = "tests/released/run upgrade"]
fn without_commands() {
    let (old, new) = (Build::released(), Build::current());
    for (has_snapshot, is_third_down) in [(false, false), (true, false), (false, true)] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (first_port, count) = (Counter::PORTS + 70, 3);
        let nodes = Nodes { first_port, count };
        let mut cluster = Cluster::new(nodes, dir.path());
        let until_serving = |cluster: &Cluster, id| {
            cluster.until(id, |mut client: Counter| client.has("any"));
        };
        cluster.start_all::<Counter>(&old);
        nodes.ids().for_each(|id| until_serving(&cluster, id));
        if has_snapshot {
            let (mut tool, third) = (old.command("ringraft"), Counter::raft_addr(nodes, 3));
            run(tool
                .args(["backup", "--peers", &third])
                .arg(dir.path().join("backup")));
        }
        if is_third_down {
            terminate(&mut cluster, 3);
        }
        for id in nodes.ids() {
            if id == 3 && is_third_down {
                cluster.start::<Counter>(&old, id);
                until_serving(&cluster, id);
            }
            terminate(&mut cluster, id);
            cluster.start::<Counter>(new, id);
            until_serving(&cluster, id);
        }
        cluster.until(1, |mut client: Counter| client.put("first"));
        check::<Counter>(&cluster, &["first".to_owned()]);
    }
}

/// Both releases follow the priorities beside each other: after a crash of the preferred voter the
/// second best leads, and gives the leadership back.
#[test]
#[ignore = "tests/released/run upgrade"]
fn with_priorities() {
    let (old, new) = (&Build::released(), Build::current());
    for builds in [[old, new, old], [new, old, new]] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (first_port, count) = (Counter::PORTS + 70, 3);
        let nodes = Nodes { first_port, count };
        let mut cluster = Cluster::new(nodes, dir.path());
        let admin = |command: &str| {
            let mut tool = new.command("ringraft");
            tool.args(["admin", "--peers", &Counter::raft_addr(nodes, 3)]);
            run(tool.args(command.split(' ')))
        };
        let leads = |id: &str| {
            let is_leader = |line: &str| line.split_whitespace().take(2).eq([id, "leader"]);
            admin("members").lines().any(is_leader)
        };
        let mut keys = Vec::new();
        let mut write = |cluster: &Cluster, key: &str| {
            cluster.until(3, |mut client: Counter| client.put(key));
            keys.push(key.to_owned());
        };
        for (id, build) in nodes.ids().zip(builds) {
            cluster.start::<Counter>(build, id);
        }
        write(&cluster, "first");
        admin("transfer 1");
        for command in ["priority 1 100", "priority 2 50", "priority 3 10"] {
            admin(command);
        }
        cluster.until(2, |mut client: Counter| client.has("any")); // It has the whole log.

        cluster.processes.kill(1);
        write(&cluster, "after-the-crash");
        assert!(leads("2"), "{}", cluster.processes.log());
        cluster.start::<Counter>(builds[0], 1);
        let is_back = || {
            thread::sleep(Duration::from_millis(200)); // Each look starts a process.
            leads("1").then_some(())
        };
        cluster.processes.until("node 1 leads again", is_back);
        write(&cluster, "after-the-return");
        check::<Counter>(&cluster, &keys);
    }
}

/// The results that the clients have seen.
#[derive(Default)]
struct Load {
    is_over: AtomicBool,
    /// By node: odd while it is restarted.
    restarts: [AtomicU32; 3],
    /// By node and client: the value of `restarts` at its last acknowledged write.
    connected: [[AtomicU32; CLIENTS_PER_NODE as usize]; 3],
    /// By node.
    counts: [AtomicUsize; 3],
    acknowledged: Mutex<Vec<String>>,
    errors: Mutex<Vec<String>>,
}

/// Ends the clients also when the test fails.
struct Ending<'a>(&'a Load);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

impl Load {
    fn run_client<S: Server>(&self, port: u16, id: u16, number: u16) {
        let (at, mut kept) = (usize::from(id) - 1, None);
        for write in (0_u64..).take_while(|_| !self.is_over.load(SeqCst)) {
            let key = format!("key-{id}-{number}-{write}");
            let before = self.restarts[at].load(SeqCst);
            // A connection from before a restart of its node is closed.
            let same = kept.take().filter(|(restarts, _)| *restarts == before);
            let client = same.map_or_else(|| S::connect(port), |(_, client)| Ok(client));
            match client.and_then(|mut client| client.put(&key).map(|()| client)) {
                Ok(client) => {
                    kept = Some((before, client));
                    self.connected[at][usize::from(number)].store(before, SeqCst);
                    self.acknowledged.lock().expect("no panic").push(key);
                    self.counts[at].fetch_add(1, SeqCst);
                }
                Err(_) if before % 2 == 1 || self.restarts[at].load(SeqCst) != before => {}
                Err(error) => {
                    let error = format!("{key} on node {id}: {error}");
                    self.errors.lock().expect("no panic").push(error);
                }
            }
            // Bounds the state, and the attempts on a stopped node.
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// The clients of a node connect anew after its restart. A ZooKeeper server closes handshakes
    /// while it knows no leader, so they must be back before the leadership moves.
    fn until_clients_are_back(&self, cluster: &Cluster, id: u16) {
        let at = usize::from(id) - 1;
        let restarts = self.restarts[at].load(SeqCst);
        for connected in &self.connected[at] {
            let is_back = || (connected.load(SeqCst) == restarts).then_some(());
            cluster.processes.until("each client is back", is_back);
        }
    }

    fn until_all_nodes_took_more(&self, cluster: &Cluster) {
        for count in &self.counts {
            let wanted = count.load(SeqCst) + WRITES_PER_STEP;
            let is_there = || (count.load(SeqCst) >= wanted).then_some(());
            cluster.processes.until("each node takes writes", is_there);
        }
    }
}

fn upgrade<S: Server>() {
    let (release, old, new) = (Release::last(), Build::released(), Build::current());
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (first_port, count) = (S::PORTS + 70, 3);
    let nodes = Nodes { first_port, count };
    let mut cluster = Cluster::new(nodes, dir.path());
    let peers = nodes.list(|id| S::raft_addr(nodes, id));
    let begin = Instant::now();
    let say = |step: &str| println!("{:5.1} s  {step}", begin.elapsed().as_secs_f32());
    let admin = |build: &Build, command: &str| {
        let mut tool = build.command("ringraft");
        let tool = tool.args(["admin", "--peers", &peers]);
        say(&format!("ringraft admin {command}"));
        run(tool.args(command.split(' ')));
    };
    let write_everything = |id, round| {
        let mut client = S::connect(nodes.client_port(id)).expect("connected");
        client.write_everything(round).expect("written");
        client.leave();
    };
    let until_serving = |cluster: &Cluster, id| {
        cluster.until(id, |mut client: S| client.has("any"));
    };
    cluster.start_all::<S>(&old);
    cluster.until(1, |mut client: S| client.put("first"));
    nodes.ids().for_each(|id| until_serving(&cluster, id));
    write_everything(1, 1);

    let load = &Load::default();
    thread::scope(|scope| {
        let _ending = Ending(load);
        for id in nodes.ids() {
            for number in 0..CLIENTS_PER_NODE {
                scope.spawn(move || load.run_client::<S>(nodes.client_port(id), id, number));
            }
        }
        load.until_all_nodes_took_more(&cluster);
        for id in nodes.ids() {
            let restarts = &load.restarts[usize::from(id) - 1];
            restarts.fetch_add(1, SeqCst);
            say(&format!("restart of node {id}"));
            terminate(&mut cluster, id);
            cluster.start::<S>(new, id);
            admin(new, &format!("wait --member {id}"));
            until_serving(&cluster, id);
            restarts.fetch_add(1, SeqCst);
            load.until_clients_are_back(&cluster, id);
            if id == 1 {
                // Old nodes follow a new leader, which gets every kind of change.
                admin(&old, "transfer 1");
                write_everything(1, 2);
            }
            cluster.until(1, |mut client: S| client.check_new_changes(id == count));
            say("ringraft admin snapshot");
            take_snapshots(&cluster, &old, &peers);
            say("load");
            load.until_all_nodes_took_more(&cluster);
        }
    });

    let errors = load.errors.lock().expect("no panic");
    let log = cluster.processes.log();
    assert!(errors.is_empty(), "{log}\nerrors of clients: {errors:#?}");
    let keys = load.acknowledged.lock().expect("no panic");
    say("reading everything back");
    let state = check::<S>(&cluster, &keys);
    cluster.kill_all();
    cluster.start_all::<S>(new);
    assert!(check::<S>(&cluster, &keys) == state, "after SIGKILL");
    let (name, commit, count) = (S::NAME, release.commit, keys.len());
    println!("{name} from {commit}: {count} acknowledged writes, none lost, no error");
}

fn terminate(cluster: &mut Cluster, id: u16) {
    let process = cluster.processes.running.get_mut(&id.into());
    let process = process.expect("it runs");
    kill_process(Pid::from_child(process), Signal::TERM).expect("it runs");
    let waiting = Processes::new();
    let status = waiting.until("the node ends", || process.try_wait().expect("a child"));
    assert!(status.success(), "node {id}: {status}");
}

/// Every node has all keys and the same state, which is returned.
fn check<S: Server>(cluster: &Cluster, keys: &[String]) -> serde_json::Value {
    let read = |mut client: S| -> Outcome<_> {
        for key in keys {
            if !client.has(key)? {
                return Err(format!("{key} was acknowledged, and is missing").into());
            }
        }
        client.read_everything()
    };
    let mut states: Vec<_> = cluster
        .nodes
        .ids()
        .map(|id| cluster.until(id, read))
        .collect();
    states.dedup();
    if let [first, second, ..] = &states[..] {
        let parts = first.as_object().into_iter().flatten();
        let differing = parts.filter(|(name, part)| second[name] != **part);
        let differing =
            differing.map(|(name, part)| format!("{name}: {part} and {}", second[name]));
        panic!("the nodes differ: {:#?}", Vec::from_iter(differing));
    }
    states.remove(0)
}
