//! The cluster under test, with one process per host, and the checks of its health.
//!
//! Invariant: a node exits only when the harness ended it or allowed it to.
//! [`WatchedCluster::check_health`] verifies this.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use test_support::counters::{Cluster, Program};
use test_support::error::{Error, Fallible};
use test_support::network::{CLIENT_PORT, RAFT_PORT, addr};
use test_support::sandbox;

use crate::groups;
use crate::resp::{Connection, Reply};
use crate::wait::poll;

/// Limit for every wait on the cluster. Generous, so that a loaded machine does not fail a run.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);

const COUNTER_ARGS: [&str; 8] = [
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
];

/// A [`Cluster`] whose waits end in an error, and not in a panic. A signal interrupts these waits.
#[derive(Debug)]
pub(crate) struct WatchedCluster {
    cluster: Cluster,
    /// Groups on each node. One: the nodes are counter servers.
    groups: usize,
}

impl Deref for WatchedCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for WatchedCluster {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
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

impl WatchedCluster {
    /// Starts nodes `1 ..= data.len()`, each with its directory. `args` are for counter servers.
    pub(crate) fn start(data: Vec<PathBuf>, groups: usize, args: &[String]) -> Fallible<Self> {
        let group_count = groups.to_string();
        let (program, args) = if groups == 1 {
            let args = args.iter().map(String::as_str);
            let args = COUNTER_ARGS.into_iter().chain(args).collect();
            (Program::counter(sandbox::server()), args)
        } else {
            let program = Program {
                path: std::env::current_exe()?,
                subcommand: groups::SERVE,
                defaults: &[],
            };
            (program, vec!["--groups", &group_count])
        };
        let mut cluster = Cluster::prepare_on_hosts(program, data);
        // The clients are on the hub.
        (cluster.environment).push(("RINGRAFT_PROTECTED_MODE", "no".into()));
        for id in cluster.ids() {
            cluster.start_with_more(id, &args);
        }
        Ok(Self { cluster, groups })
    }

    /// Waits until the node exits by itself.
    pub(crate) fn wait_for_exit(&mut self, id: usize) -> Fallible<ExitStatus> {
        poll(TIMEOUT, || Ok(self.try_wait(id)))?
            .ok_or_else(|| Error::Violation(format!("node {id} did not exit within {TIMEOUT:?}")))
    }

    /// Resumes paused nodes and starts killed ones. An unexpected exit is a violation.
    pub(crate) fn restore(&mut self) -> Fallible<()> {
        self.check_health()?;
        for id in self.ids() {
            if self.is_running(id) {
                self.resume(id);
            } else {
                self.start_node(id);
            }
        }
        Ok(())
    }

    /// Fails if a node exited unexpectedly or logged a panic.
    pub(crate) fn check_health(&mut self) -> Fallible<()> {
        for id in self.ids() {
            let status = self.try_wait(id);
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

    /// The leader of the highest term among the nodes that answer.
    pub(crate) fn leader(&self) -> Option<usize> {
        let statuses = self.ids().filter_map(|id| Some((id, raft_status(id)?)));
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
        let ids = self.ids();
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
