//! Hosts with many groups that run in this process, for the tests of commands that work on hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::{Sender, SyncSender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringraft::options::Group;
use ringraft::status::Role;
use ringraft::{
    Batch, Builder, CapturedState, Consistency, Host, Member, Node, NodeId, Pending, StateMachine,
};
use test_support::ports::Ports;
use test_support::wait::{until, until_some};

use super::text;

/// Counts its commands, and hangs while its host is told to.
struct Counter {
    count: u64,
    hangs: Arc<AtomicBool>,
}

impl StateMachine for Counter {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while self.hangs.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(5));
        }
        while batch.next().is_some() {
            self.count += 1;
        }
        Ok(())
    }

    fn query(&self, _query: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.count.to_le_bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let count = self.count;
        Ok(Box::new(move |file| file.write_all(&count.to_le_bytes())))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        self.count = u64::from_le_bytes(bytes);
        Ok(())
    }
}

/// Gets the id of a host that is about to open a new replica. The host waits until the sender is
/// dropped.
type Openings = SyncSender<(u32, Sender<()>)>;

/// The embedder's program on one host.
#[derive(Default)]
pub(super) struct Program {
    pub(super) nodes: Mutex<BTreeMap<u32, Node>>,
    pub(super) hangs: Arc<AtomicBool>,
    /// Further groups need more space than any volume has.
    pub(super) is_full: AtomicBool,
    /// The groups of which the state machine has files of its own.
    pub(super) files: Mutex<BTreeSet<u32>>,
}

impl Program {
    pub(super) fn open(
        &self,
        id: u32,
        group: Builder<Group>,
    ) -> Result<Node, ringraft::error::StartError> {
        let hangs = self.hangs.clone();
        let mut group = group
            .one_of_many()
            .segment_bytes(1 << 20)
            .trailing_entries(0);
        if self.is_full.load(SeqCst) {
            group = group.snapshot_every_bytes(1 << 60);
        }
        let node = group.start(Counter { count: 0, hangs })?;
        self.files.lock().expect("a lock").insert(id);
        self.nodes.lock().expect("a lock").insert(id, node.clone());
        Ok(node)
    }
}

pub(super) struct Fleet {
    pub(super) running: BTreeMap<u32, (Host, Arc<Program>)>,
    /// The zones that the programs give their hosts.
    pub(super) zones: BTreeMap<u32, &'static str>,
    /// The port of a killed host stays bound, so it is silent and does not refuse.
    listeners: BTreeMap<u32, TcpListener>,
    addrs: BTreeMap<u32, String>,
    openings: Arc<Mutex<Option<Openings>>>,
    ports: Ports,
    dir: tempfile::TempDir,
}

impl Fleet {
    /// Prepares the hosts 1 to `count`, and starts none.
    pub(super) fn stopped(count: u32) -> Self {
        let mut ports = Ports::claim();
        let addrs = (1..=count).map(|id| (id, format!("127.0.0.1:{}", ports.next())));
        let addrs = BTreeMap::from_iter(addrs);
        Self {
            running: BTreeMap::new(),
            zones: BTreeMap::new(),
            listeners: addrs.iter().map(|(id, addr)| (*id, bind(addr))).collect(),
            addrs,
            openings: Arc::default(),
            ports,
            dir: tempfile::tempdir().expect("a temporary directory"),
        }
    }

    /// Starts the hosts 1 to `count`, and bootstraps the groups 1 to `groups`, with a command in
    /// each.
    pub(super) fn new(count: u32, groups: u32, initial_members: impl Fn(u32) -> Vec<u32>) -> Self {
        let mut fleet = Self::stopped(count);
        (1..=count).for_each(|id| fleet.start(id));
        std::thread::scope(|scope| {
            for group in 1..=groups {
                let (fleet, initial_members) = (&fleet, initial_members(group));
                scope.spawn(move || fleet.found(group, &initial_members, 0));
            }
        });
        fleet
    }

    pub(super) fn found(&self, group: u32, initial_members: &[u32], generation: u16) {
        let voter = |id: &u32| Member::voter(NodeId(*id), self.addr(*id));
        let open = |id| {
            let (host, program) = &self.running[id];
            let builder = host.group(group, initial_members.iter().map(voter).collect());
            let builder = builder.generation(generation);
            program.open(group, builder).expect("it opens")
        };
        let nodes = Vec::from_iter(initial_members.iter().map(open));
        until("a command is applied", || self.increment(group));
        until("each seat is held", || {
            let mut all = nodes.iter().map(Node::status);
            all.all(|it| it.is_member && it.open_seats.is_empty())
        });
    }

    /// Starts a host without groups, and without a function for replicas.
    pub(super) fn start_bare(&mut self, id: u32) {
        let listener = self
            .listeners
            .entry(id)
            .or_insert_with(|| bind(&self.addrs[&id]));
        let listener = listener.try_clone().expect("a descriptor");
        let mut host = Host::builder(NodeId(id), self.path(id), self.addr(id), "fleet");
        if let Some(zone) = self.zones.get(&id) {
            host = host.zone(*zone);
        }
        let host = host.listener(listener).start().expect("it starts");
        self.running.insert(id, (host, Arc::default()));
    }

    /// Starts a host as the manual says.
    pub(super) fn start(&mut self, id: u32) {
        self.start_bare(id);
        let (host, program) = &self.running[&id];
        for group in host.stored_groups().expect("listed") {
            self.open(id, group);
        }
        let (opener, cleaner) = (program.clone(), program.clone());
        let openings = self.openings.clone();
        host.accept_replicas(move |number, group| {
            let (openings, (release, released)) =
                (openings.lock().expect("a lock").clone(), channel());
            openings
                .into_iter()
                .for_each(|it| drop(it.send((id, release.clone()))));
            drop(release);
            let _ = released.recv();
            Ok(opener.open(number, group)?)
        });
        host.on_replica_removed(move |id| {
            cleaner.nodes.lock().expect("a lock").remove(&id);
            cleaner.files.lock().expect("a lock").remove(&id);
            Ok(())
        });
    }

    /// Opens a group without members.
    pub(super) fn open(&self, id: u32, group: u32) {
        let (host, program) = &self.running[&id];
        let opened = program.open(group, host.group(group, Vec::new()));
        opened.expect("it opens");
    }

    /// Stops a host without a leadership transfer.
    pub(super) fn kill(&mut self, id: u32) {
        let (host, program) = self.running.remove(&id).expect("it runs");
        program.hangs.store(false, SeqCst);
        let nodes = program.nodes.lock().expect("a lock").clone();
        nodes.values().for_each(Node::abort);
        let _ = host.shutdown();
    }

    /// Like [`kill`](Self::kill), but the port refuses connections, so no survey waits for it.
    pub(super) fn stop(&mut self, id: u32) {
        self.kill(id);
        self.listeners.remove(&id);
    }

    /// Gives a stopped host a new disk.
    pub(super) fn erase(&self, id: u32) {
        // A request of the tool may still be removing or creating files.
        until("the directory is gone", || {
            std::fs::remove_dir_all(self.path(id)).is_ok()
        });
    }

    pub(super) fn announce_openings(&self, to: Option<Openings>) {
        *self.openings.lock().expect("a lock") = to;
    }

    pub(super) fn addr(&self, id: u32) -> String {
        self.addrs[&id].clone()
    }

    /// Gives a further host the address of a stopped one.
    pub(super) fn reuse_address(&mut self, old: u32, new: u32) {
        self.addrs.insert(new, self.addr(old));
    }

    pub(super) fn unused_addr(&mut self) -> String {
        format!("127.0.0.1:{}", self.ports.next())
    }

    /// These hosts as `ID=HOST:PORT,...`.
    pub(super) fn list(&self, ids: &[u32]) -> String {
        Vec::from_iter(ids.iter().map(|id| format!("{id}={}", self.addr(*id)))).join(",")
    }

    pub(super) fn path(&self, name: impl ToString) -> PathBuf {
        self.dir.path().join(name.to_string())
    }

    pub(super) fn node(&self, id: u32, group: u32) -> Option<Node> {
        let nodes = self.running[&id].1.nodes.lock().expect("a lock");
        nodes.get(&group).cloned()
    }

    pub(super) fn leader(&self, group: u32) -> Node {
        until_some("the group has a leader", || {
            let nodes = self.running.keys().filter_map(|id| self.node(*id, group));
            let mut nodes = nodes.filter(|node| node.status().role == Role::Leader);
            nodes.find(|node| node.until_caught_up().and_then(Pending::wait).is_ok())
        })
    }

    /// Whether the command was acknowledged.
    pub(super) fn increment(&self, group: u32) -> bool {
        let pending = self.leader(group).propose(b"+");
        pending.and_then(Pending::wait).is_ok()
    }

    pub(super) fn count(&self, group: u32) -> u64 {
        let reply = until_some("a read succeeds", || {
            let pending = self.leader(group).read(b"", Consistency::Linearizable);
            pending.and_then(Pending::wait).ok()
        });
        u64::from_le_bytes(reply.bytes.try_into().expect("a number"))
    }

    /// The voters and the learners of a group.
    pub(super) fn members(&self, group: u32) -> (Vec<u32>, Vec<u32>) {
        let list = self.leader(group).members().list;
        let with = |votes| {
            let members = list.iter().filter(|member| member.votes == votes);
            members.map(|member| member.id.0).collect()
        };
        (with(true), with(false))
    }

    /// The command line `ringraft LINE --peers` with host 1.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringraft"));
        command.args(line.split(' '));
        if !line.contains("--peers") {
            command.args(["--peers", &self.addr(1)]);
        }
        command
    }

    /// Runs [`command`](Self::command), which has to exit with `code` and to print `words`.
    #[track_caller]
    pub(super) fn says(&self, line: &str, code: i32, words: &str) -> String {
        let done = self.command(line).output().expect("it runs");
        let text = text(&done);
        let is_right = done.status.code() == Some(code) && text.contains(words);
        assert!(is_right, "{line}: {}: {text}", done.status);
        text
    }
}

/// A child process of another test may have a copy of the last listener for a moment.
fn bind(addr: &str) -> TcpListener {
    until_some("the port is free", || TcpListener::bind(addr).ok())
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for id in Vec::from_iter(self.running.keys().copied()) {
            self.kill(id);
        }
    }
}
