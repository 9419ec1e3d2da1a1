//! Clusters of any of the three servers, from any build.

use std::net::TcpListener;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use test_support::processes::Processes;

use crate::release::{Build, claim_ports};

pub(crate) type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The operations that the tests need of a server. A value of the type is a client's connection to
/// one node.
pub(crate) trait Server: Sized + Send {
    const NAME: &str;
    /// The first of 100 ports.
    const PORTS: u16;
    /// Where the library's directory is, in the data directory.
    const OWN_DATA: &str = "";

    /// The command that starts a node, as the manual has it.
    fn command(build: &Build, nodes: Nodes, id: u16, data: &Path) -> Command;

    /// The address of a node in the list of members.
    fn raft_addr(nodes: Nodes, id: u16) -> String {
        format!("127.0.0.1:{}", nodes.raft_port(id))
    }

    fn connect(port: u16) -> Outcome<Self>;

    /// Stores a key, and returns when that is acknowledged.
    fn put(&mut self, key: &str) -> Outcome<()>;

    fn has(&mut self, key: &str) -> Outcome<bool>;

    /// Makes every kind of change that the last release has. Round 1 precedes the snapshot, and
    /// round 2 follows it.
    fn write_everything(&mut self, round: u32) -> Outcome<()>;

    /// Checks the changes that the last release lacks: they are refused until all nodes are
    /// upgraded, and work from then on.
    fn check_new_changes(&mut self, _are_all_upgraded: bool) -> Outcome<()> {
        Ok(())
    }

    /// Ends the client that has made the changes, and removes what the server would remove later
    /// by itself.
    fn leave(self) {}

    /// Everything that a client can see of these changes.
    fn read_everything(&mut self) -> Outcome<Value>;

    /// Changes such a state as a restore does, which ends its sessions.
    fn end_sessions(_state: &mut Value) {}
}

/// The ports of the nodes 1 to `count`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Nodes {
    pub(crate) first_port: u16,
    pub(crate) count: u16,
}

impl Nodes {
    pub(crate) fn ids(self) -> RangeInclusive<u16> {
        1..=self.count
    }

    pub(crate) fn client_port(self, id: u16) -> u16 {
        self.first_port + id
    }

    pub(crate) fn raft_port(self, id: u16) -> u16 {
        self.first_port + 5 + id
    }

    /// A list with an item for each node.
    pub(crate) fn list(self, item: impl FnMut(u16) -> String) -> String {
        self.ids().map(item).collect::<Vec<_>>().join(",")
    }
}

pub(crate) struct Cluster {
    pub(crate) nodes: Nodes,
    pub(crate) processes: Processes,
    /// Has a data directory for each node.
    dir: PathBuf,
    _ports: TcpListener,
}

impl Cluster {
    pub(crate) fn new(nodes: Nodes, dir: &Path) -> Self {
        Self {
            nodes,
            processes: Processes::new(),
            dir: dir.to_owned(),
            _ports: claim_ports(nodes.first_port),
        }
    }

    pub(crate) fn data(&self, id: u16) -> PathBuf {
        self.dir.join(id.to_string())
    }

    pub(crate) fn start<S: Server>(&mut self, build: &Build, id: u16) {
        let mut command = S::command(build, self.nodes, id, &self.data(id));
        self.processes.start(id.into(), &mut command);
    }

    pub(crate) fn start_all<S: Server>(&mut self, build: &Build) {
        self.nodes.ids().for_each(|id| self.start::<S>(build, id));
    }

    pub(crate) fn kill_all(&mut self) {
        let ids = self.nodes.ids();
        ids.for_each(|id| self.processes.kill(id.into()));
    }

    /// Repeats `ask` with new connections to a node until it succeeds.
    pub(crate) fn until<S: Server, T>(&self, id: u16, mut ask: impl FnMut(S) -> Outcome<T>) -> T {
        let mut last = String::new();
        let what = format!("node {id} of {} answers as expected", S::NAME);
        self.processes.until(&what, || {
            let answer = S::connect(self.nodes.client_port(id)).and_then(&mut ask);
            let answer = answer.map_err(|error| error.to_string());
            if let Err(error) = &answer
                && *error != last
            {
                println!("node {id}: {error}");
                last.clone_from(error);
            }
            answer.ok()
        })
    }
}
