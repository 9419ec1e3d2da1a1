//! The nodes of the cluster under test: one process per host.
//!
//! Invariant: a node exits only when the harness ended it or allowed it to.
//! [`Cluster::check_health`] verifies this.

use std::collections::HashMap;
use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use test_support::error::{Error, Fallible};
use test_support::network::{self, CLIENT_PORT, RAFT_PORT, addr};
use test_support::sandbox;

use crate::groups;
use crate::resp::{Connection, Reply};
use crate::wait::poll;

/// Limit for every wait on the cluster. Generous, so that a loaded machine does not fail a run.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);

const COUNTER_ARGS: [&str; 14] = [
    "--election-timeout",
    "300ms",
    "--segment-mib",
    "4",
    // Small enough for several snapshots per turn, so that each kind of fault hits every phase of
    // one.
    "--snapshot-every-bytes",
    "98304",
    "--snapshot-every",
    "1",
    "--trailing-entries",
    "64",
    "--scrub-every",
    "2",
    "--log",
    "info",
];

#[derive(Debug)]
pub(crate) struct Cluster {
    servers: Vec<Server>,
    members: String,
    /// Groups on each node. One: the nodes are counter servers.
    groups: usize,
    args: Vec<String>,
}

#[derive(Debug)]
struct Server {
    /// The id of its node: that of the host, until another node takes its place.
    node: usize,
    raft_port: u16,
    child: Option<Child>,
    paused: bool,
    data: PathBuf,
    log: PathBuf,
    /// Length of the log file at the last start, in bytes.
    log_length_at_start: usize,
    /// Command that launches the server, such as `unshare --time`; empty for none.
    launcher: Vec<String>,
}

/// The Raft status that a node reports.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RaftStatus {
    pub(crate) term: u64,
    pub(crate) is_leader: bool,
}

pub(crate) fn client_addr(id: usize) -> SocketAddr {
    group_addr(id, 0)
}

/// Where a node serves the clients of a group.
pub(crate) fn group_addr(id: usize, group: usize) -> SocketAddr {
    let text = format!("{}:{}", addr(id), groups::port(group));
    text.parse().expect("a valid address")
}

/// Builds the `--members` argument for these nodes.
pub(crate) fn members(ids: &[usize]) -> String {
    let member = |id: &usize| {
        let host = addr(*id);
        format!("{id}={host}:{RAFT_PORT}/{host}:{CLIENT_PORT}")
    };
    ids.iter().map(member).collect::<Vec<_>>().join(",")
}

impl Cluster {
    /// Starts nodes `1 ..= data.len()`, each with its directory, and waits until all accept writes.
    pub(crate) fn start(
        logs: &Path,
        data: Vec<PathBuf>,
        groups: usize,
        args: &[String],
    ) -> Fallible<Self> {
        let ids: Vec<usize> = (1..=data.len()).collect();
        let server = |(id, data): (&usize, PathBuf)| Server {
            node: *id,
            raft_port: RAFT_PORT,
            child: None,
            paused: false,
            data,
            log: logs.join(format!("node-{id}.log")),
            log_length_at_start: 0,
            launcher: Vec::new(),
        };
        let servers = ids.iter().zip(data).map(server).collect();
        let args = args.to_vec();
        let mut cluster = Self {
            servers,
            members: members(&ids),
            groups,
            args,
        };
        for &id in &ids {
            cluster.start_node(id)?;
        }
        cluster.wait_until_ready()?;
        Ok(cluster)
    }

    pub(crate) fn ids(&self) -> Vec<usize> {
        (1..=self.servers.len()).collect()
    }

    /// A node's data directory.
    pub(crate) fn data(&self, id: usize) -> PathBuf {
        self.servers[id - 1].data.clone()
    }

    pub(crate) fn set_data(&mut self, id: usize, data: PathBuf) {
        self.servers[id - 1].data = data;
    }

    /// The `--members` of each node from its next start on.
    pub(crate) fn set_members(&mut self, members: String) {
        self.members = members;
    }

    /// The id of the node on a host, and its address for the other nodes.
    pub(crate) fn member(&self, id: usize) -> (String, String) {
        let server = &self.servers[id - 1];
        let addr = format!("{}:{}", addr(id), server.raft_port);
        (server.node.to_string(), addr)
    }

    /// Gives the host of a dead node to a new one with another id and address, which joins the
    /// cluster when it starts.
    pub(crate) fn renew(&mut self, id: usize, data: PathBuf) {
        let ids = self.servers.iter().map(|server| server.node);
        let new = ids.max().unwrap_or(0) + 1;
        let server = &mut self.servers[id - 1];
        server.node = new;
        server.raft_port = if server.raft_port == RAFT_PORT {
            RAFT_PORT + 1
        } else {
            RAFT_PORT
        };
        server.data = data;
    }

    /// The arguments that tell a node who it is, and which cluster it belongs to.
    fn identity_args(&self, id: usize) -> Vec<String> {
        let (node, raft) = self.member(id);
        let cluster = if node == id.to_string() {
            vec!["--members".into(), self.members.clone()]
        } else {
            let contacts = self.ids().into_iter().filter(|&other| other != id);
            let contacts: Vec<String> = contacts.map(|id| self.member(id).1.to_string()).collect();
            let addrs = format!("{raft}/{}", client_addr(id));
            vec!["--join".into(), contacts.join(","), "--addr".into(), addrs]
        };
        let id = ["--id".into(), node];
        id.into_iter().chain(cluster).collect()
    }

    /// Runs the node under another command from its next start on.
    pub(crate) fn set_launcher(&mut self, id: usize, launcher: &[&str]) {
        self.servers[id - 1].launcher = launcher.iter().map(|&word| word.to_owned()).collect();
    }

    pub(crate) fn start_node(&mut self, id: usize) -> Fallible<()> {
        let identity = self.identity_args(id);
        let server = &mut self.servers[id - 1];
        assert!(server.child.is_none(), "node {id} is already running");
        server.log_length_at_start =
            std::fs::metadata(&server.log).map_or(0, |meta| meta.len() as usize);
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&server.log)?;
        let mut command = network::on(id);
        command.args(&server.launcher);
        match self.groups {
            1 => command.arg(sandbox::server()).arg("serve"),
            _ => command.arg(std::env::current_exe()?).arg(groups::SERVE),
        };
        command.args(identity);
        command.arg("--data").arg(&server.data);
        match self.groups {
            1 => command.args(COUNTER_ARGS).args(&self.args),
            groups => command.args(["--groups", &groups.to_string()]),
        };
        command.env("RUST_BACKTRACE", "1");
        // Own process group: Ctrl-C reaches only the harness.
        command.process_group(0);
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        server.child = Some(command.spawn()?);
        server.paused = false;
        Ok(())
    }

    pub(crate) fn is_running(&self, id: usize) -> bool {
        self.servers[id - 1].child.is_some()
    }

    /// The process id of a running node.
    pub(crate) fn pid(&self, id: usize) -> Option<u32> {
        self.servers[id - 1].child.as_ref().map(Child::id)
    }

    fn signal(&self, id: usize, signal: Signal) -> Fallible<()> {
        let pid = self.pid(id).and_then(|pid| Pid::from_raw(pid as i32));
        let pid = pid.ok_or_else(|| Error::Harness(format!("node {id} is not running")))?;
        // The child was not reaped yet, so its pid cannot have been reused.
        kill_process(pid, signal).map_err(|error| Error::Harness(error.to_string()))
    }

    /// Sends SIGKILL and reaps the process.
    pub(crate) fn kill(&mut self, id: usize) -> Fallible<()> {
        if let Some(mut child) = self.servers[id - 1].child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Sends SIGSTOP.
    pub(crate) fn pause(&mut self, id: usize) -> Fallible<()> {
        self.signal(id, Signal::STOP)?;
        self.servers[id - 1].paused = true;
        Ok(())
    }

    pub(crate) fn resume(&mut self, id: usize) -> Fallible<()> {
        self.signal(id, Signal::CONT)?;
        self.servers[id - 1].paused = false;
        Ok(())
    }

    /// The exit status of a node that has exited; the node may then be started again.
    pub(crate) fn try_wait(&mut self, id: usize) -> Fallible<Option<ExitStatus>> {
        let server = &mut self.servers[id - 1];
        let status = server
            .child
            .as_mut()
            .map(Child::try_wait)
            .transpose()?
            .flatten();
        if status.is_some() {
            server.child = None;
        }
        Ok(status)
    }

    /// Waits until the node exits by itself.
    pub(crate) fn wait_for_exit(&mut self, id: usize) -> Fallible<ExitStatus> {
        poll(TIMEOUT, || self.try_wait(id))?
            .ok_or_else(|| Error::Violation(format!("node {id} did not exit within {TIMEOUT:?}")))
    }

    /// Resumes paused nodes and starts killed ones. An unexpected exit is a violation.
    pub(crate) fn restore(&mut self) -> Fallible<()> {
        self.check_health()?;
        for id in self.ids() {
            if self.servers[id - 1].paused && self.is_running(id) {
                self.resume(id)?;
            }
            if !self.is_running(id) {
                self.start_node(id)?;
            }
        }
        Ok(())
    }

    /// Fails if a node exited unexpectedly or logged a panic.
    pub(crate) fn check_health(&mut self) -> Fallible<()> {
        for id in self.ids() {
            let status = self.try_wait(id)?;
            let log = self.log(id);
            if let Some(status) = status {
                let last = log.lines().last().unwrap_or("(empty log)");
                return Err(Error::Violation(format!(
                    "node {id} exited unexpectedly, {status}; last log line: {last}"
                )));
            }
            if let Some(line) = log.lines().find(|line| line.contains("panicked at")) {
                return Err(Error::Violation(format!("node {id}: {line}")));
            }
        }
        Ok(())
    }

    /// The node's log, across restarts.
    pub(crate) fn log(&self, id: usize) -> String {
        let bytes = std::fs::read(&self.servers[id - 1].log).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The node's log since its last start.
    pub(crate) fn log_since_start(&self, id: usize) -> String {
        let log = self.log(id);
        log.get(self.servers[id - 1].log_length_at_start..)
            .unwrap_or_default()
            .to_owned()
    }

    /// The leader of the highest term among the nodes that answer.
    pub(crate) fn leader(&self) -> Option<usize> {
        let statuses = self
            .ids()
            .into_iter()
            .filter_map(|id| Some((id, raft_status(id)?)));
        let leaders = statuses.filter(|(_, status)| status.is_leader);
        leaders
            .max_by_key(|(_, status)| status.term)
            .map(|(id, _)| id)
    }

    /// Waits until every node accepts a write to every group.
    pub(crate) fn wait_until_ready(&mut self) -> Fallible<()> {
        for id in self.ids() {
            for group in 0..self.groups {
                self.wait_until_writable(id, group)?;
            }
        }
        Ok(())
    }

    fn wait_until_writable(&mut self, id: usize, group: usize) -> Fallible<()> {
        let ready = poll(TIMEOUT, || {
            self.check_health()?;
            let asked = Connection::open(group_addr(id, group), Duration::from_secs(2))
                .and_then(|mut connection| connection.ask(&["SET", "ready", "1"]));
            Ok(matches!(asked, Ok(Reply::Simple(_))).then_some(()))
        })?;
        if ready.is_some() {
            return Ok(());
        }
        let ids = self.ids().into_iter();
        let statuses: Vec<_> = ids.map(|id| (id, group_status(id, group))).collect();
        Err(Error::Violation(format!(
            "node {id} accepts no writes to group {group} {TIMEOUT:?} after all faults ended: {statuses:?}"
        )))
    }
}

/// The Raft status of a node; `None` if it does not answer.
pub(crate) fn raft_status(id: usize) -> Option<RaftStatus> {
    group_status(id, 0)
}

/// The Raft status of a node's member of a group.
pub(crate) fn group_status(id: usize, group: usize) -> Option<RaftStatus> {
    let fields = group_info(id, group, "raft")?;
    Some(RaftStatus {
        term: fields.get("term")?.parse().ok()?,
        is_leader: fields.get("role")? == "leader",
    })
}

/// The fields of an `INFO` section; `None` if the node does not answer.
pub(crate) fn info(id: usize, name: &str) -> Option<HashMap<String, String>> {
    group_info(id, 0, name)
}

fn group_info(id: usize, group: usize, name: &str) -> Option<HashMap<String, String>> {
    let addr = group_addr(id, group);
    let mut connection = Connection::open(addr, Duration::from_millis(200)).ok()?;
    let Reply::Bulk(Some(text)) = connection.ask(&["INFO", name]).ok()? else {
        return None;
    };
    let fields = text
        .lines()
        .filter_map(|line| line.trim_end().split_once(':'));
    let owned = fields.map(|(key, value)| (key.to_owned(), value.to_owned()));
    Some(owned.collect())
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for id in self.ids() {
            let _ = self.kill(id); // Fails only if the node has already exited.
        }
    }
}
