//! Executes the commands `RAFT …`.
//!
//! Each runs on a thread of its own, because it can take minutes: a new node has to receive the log
//! before it votes. Any server executes them, as an operator with `ringraft admin` does: it asks
//! the leader at its raft address.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use common::event_loop::Waker;
use common::quota::{self, Limit, Usage};
use ringraft::admin::{self, AdminError, GroupReport, Hosts, MemberChange, MemberReport};
use ringraft::session::{self, Request};
use ringraft::status::Status;
use ringraft::{Consistency, Node};

use crate::answer::Answer;
use crate::encoding::{Command as Entry, Read, SELF_CHECKS};
use crate::members::{Command, change_refusal};
use crate::own_node;
use crate::reply::Reply;
use crate::servers::Servers;

/// Limit on commands in flight; further ones are refused.
const MAX_RUNNING: usize = 16;
/// How long a command waits for a leader, for another change to end, or for a new node that does
/// not answer.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(50);
/// The group of the counters.
const GROUP: u32 = 0;

/// The commands that clients have started.
pub struct Administration {
    node: Node,
    running: usize,
    /// Threads of the commands -> server: the tag of a request, and its reply.
    replies: Receiver<(u64, Reply)>,
    reply_to: Sender<(u64, Reply)>,
    waker: Waker,
}

impl Administration {
    /// `waker` wakes the server when there is a reply.
    pub fn new(node: Node, waker: Waker) -> Self {
        let (reply_to, replies) = channel();
        Self {
            node,
            running: 0,
            replies,
            reply_to,
            waker,
        }
    }

    /// Starts a command, whose reply will have this tag. The error is the reply if it cannot start.
    pub fn start(&mut self, tag: u64, command: Command) -> Result<(), String> {
        if self.running == MAX_RUNNING {
            return Err(format!(
                "TRYAGAIN {MAX_RUNNING} RAFT commands are in progress"
            ));
        }
        let node = self.node.clone();
        let (replies, waker) = (self.reply_to.clone(), self.waker.clone());
        let run = move || {
            // Fails only after the server has ended.
            let _ = replies.send((tag, run_command(&node, &command)));
            waker.wake();
        };
        let thread = std::thread::Builder::new().name("raft command".into());
        let started = thread.spawn(run);
        started.map_err(|error| format!("TRYAGAIN no thread for the command: {error}"))?;
        self.running += 1;
        Ok(())
    }

    /// The next reply, with the tag of its request.
    pub fn next_reply(&mut self) -> Option<(u64, Reply)> {
        let reply = self.replies.try_recv().ok()?;
        self.running -= 1;
        Some(reply)
    }
}

fn run_command(node: &Node, command: &Command) -> Reply {
    match *command {
        Command::Events(count) => return own_node::events(node, count),
        Command::Reset {
            node: id,
            is_confirmed,
        } => {
            return own_node::reset_members(node, id, is_confirmed);
        }
        _ => {}
    }
    let status = node.status();
    let members = &status.members.list;
    if *command != Command::Members {
        if members.is_empty() {
            return Reply::Error(format!("ERR {}", waits(&status)));
        }
        if is_outside(&status) {
            return Reply::Error(format!("ERR {}", other_servers(node)));
        }
    }
    // This server comes first: its cluster is meant, should the members have been reset.
    let (own, others): (Vec<_>, Vec<_>) = members.iter().partition(|one| one.id == status.id);
    let addrs = own.into_iter().chain(others);
    let addrs: Vec<String> = addrs.map(|member| member.addr.clone()).collect();
    let mut hosts = Hosts::new(&addrs, node.guard(), COMMAND_TIMEOUT);
    let done = match command {
        Command::Change(change) => hosts.change_members(GROUP, change, None),
        Command::TakeBack => {
            let taken_back = hosts.ask_leader(GROUP, &admin::Command::TakeBackChange);
            taken_back.map(drop)
        }
        Command::Transfer(to) => transfer(&mut hosts, to.map(|to| to.0)),
        _ => return list_members(node, &mut hosts),
    };
    match done {
        Ok(()) => Reply::Done,
        // That was this command, or one at the same time.
        Err(_) if was_removed_by(command, node) => Reply::Done,
        Err(AdminError::Unfit(error)) => Reply::Error(change_refusal(&error)),
        Err(error @ (AdminError::TimedOut(_) | AdminError::Unreachable(_))) => {
            Reply::Error(format!("TRYAGAIN {error}"))
        }
        Err(AdminError::Unknown(why)) => Reply::Error(format!("UNKNOWN {why}")),
        Err(error) => Reply::Error(format!("ERR {error}")),
    }
}

fn transfer(hosts: &mut Hosts, to: Option<u32>) -> Result<(), AdminError> {
    let leader = hosts.leader(GROUP)?.map(|(node, _)| node);
    if to.is_some() && to == leader {
        return Ok(());
    }
    let transferred = hosts.ask_leader(GROUP, &admin::Command::TransferLeadership { to });
    transferred.map(drop)
}

/// Whether the command has removed this server.
fn was_removed_by(command: &Command, node: &Node) -> bool {
    let status = node.status();
    *command == Command::Change(MemberChange::Remove(status.id)) && is_outside(&status)
}

fn waits(status: &Status) -> String {
    let id = status.id;
    format!("node {id} waits to be added: send RAFT ADD to a server of the cluster")
}

/// Whether the node was removed from the cluster, as far as it knows. It may have been started
/// again since.
fn is_outside(status: &Status) -> bool {
    let mut members = status.members.list.iter();
    let is_listed = members.len() == 0 || members.any(|member| member.id == status.id);
    status.removed || status.leader.is_none() && !is_listed
}

/// Says where the members of the cluster are, as this node knew them last.
fn other_servers(node: &Node) -> String {
    let (own, servers) = (node.status().id, servers(node));
    let members = node.members().list.into_iter();
    let others = members.filter(|member| member.id != own).map(|member| {
        match servers.get(member.id.0) {
            Some(clients) => format!("{clients} (node {})", member.id),
            // After a restart it has applied nothing, as no leader tells what is committed.
            None => format!("node {} (raft address {})", member.id, member.addr),
        }
    });
    let others: Vec<String> = others.collect();
    format!(
        "node {own} was removed from the cluster, and can be stopped. Ask one of the other servers: {}",
        others.join(", ")
    )
}

/// Lists the members as the leader knows them, or as this server does if there is no leader.
fn list_members(node: &Node, hosts: &mut Hosts) -> Reply {
    let (status, servers) = (node.status(), servers(node));
    let leader = match status.leader {
        Some(_) => hosts.leader(GROUP).ok().flatten(),
        None => None,
    };
    let report = leader.map_or_else(|| GroupReport::new(GROUP, &status), |(_, report)| report);
    let members = report.members.list.iter();
    let mut lines: Vec<String> = members
        .map(|one| describe(one, &report, &servers))
        .collect();
    if let Some(change) = &report.change {
        lines.push(format!("change in progress: {change}"));
    }
    if lines.is_empty() {
        lines.push(waits(&status));
    }
    if is_outside(&status) {
        lines.push(other_servers(node));
    }
    Reply::Lines(lines)
}

fn describe(member: &MemberReport, report: &GroupReport, servers: &Servers) -> String {
    let role = if report.leader == Some(member.id) {
        "leader"
    } else if member.votes {
        "voter"
    } else {
        "learner"
    };
    let peer = report.peers.iter().find(|peer| peer.id == member.id);
    let (up, behind) = match peer {
        Some(peer) => {
            let behind = report.last.saturating_sub(peer.matched);
            (u8::from(peer.active).to_string(), behind.to_string())
        }
        None if report.leads() => ("1".into(), "0".into()),
        None => ("?".into(), "?".into()), // Only the leader knows.
    };
    let (id, raft) = (member.id, &member.addr);
    let clients = servers.get(id).unwrap_or("?");
    let priority = member.priority;
    let priority = priority.map(|priority| format!(" priority={priority}"));
    let priority = priority.unwrap_or_default();
    format!("id={id} role={role} raft={raft} clients={clients} up={up} behind={behind}{priority}")
}

/// Where the servers accept clients, as far as this node has applied the log.
fn servers(node: &Node) -> Servers {
    let mut query = Vec::new();
    Request::Plain.encode(&mut query);
    Read::Servers.encode(&mut query);
    let read = node.read(&query, Consistency::Stale);
    let Ok(reply) = read.and_then(|pending| pending.wait()) else {
        return Servers::default(); // Busy or stopping.
    };
    match session::Answer::decode(&reply.bytes) {
        session::Answer::Applied(answer) => match Answer::decode(answer) {
            Answer::Servers(mut list) => Servers::read(&mut list).unwrap_or_default(),
            _ => Servers::default(),
        },
        _ => Servers::default(),
    }
}

/// Records where the server of this node accepts clients, as soon as there is a leader. Blocks
/// until then.
pub fn register(node: &Node, addr: &str) {
    let id = node.status().id.0;
    let mut entry = Vec::new();
    Request::Plain.encode(&mut entry);
    Entry::Register { node: id, addr }.encode(&mut entry);
    // An error: the node has stopped.
    while node.wait_for_leader(Duration::MAX).is_ok() {
        let is_done = || servers(node).get(id) == Some(addr);
        let propose = || node.propose(&entry).and_then(|pending| pending.wait());
        if is_done() || propose().is_ok() {
            return;
        }
        std::thread::sleep(PAUSE);
    }
}

/// Keeps this server's limit for the keys in the log. Blocks until the node stops.
pub fn maintain_quota(node: &Node, limit: Limit, usage: &Usage) {
    quota::maintain(node, limit, usage, |change| {
        let mut entry = Vec::new();
        Request::Plain.encode(&mut entry);
        Entry::Limit(change).encode(&mut entry);
        (node.version_in_force() >= SELF_CHECKS).then_some(entry)
    });
}
