//! A `reconfig` on the server of its client: the check before the request, and the wait before the
//! reply.
//!
//! The server refuses a `reconfig` whose voters have no majority that runs. The leader would never
//! finish it. The server asks each of them as an administration client, and only for a request that
//! would otherwise be accepted: so no client without the right makes it dial an address. It also
//! refuses one that moves a client address (`client_addresses.rs`).
//!
//! The request only changes `/zookeeper/config`, and the leader changes the members afterwards
//! (`members.rs`). The server holds the reply back until those members are committed, because the
//! client may then stop the servers that it has removed.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use common::peer;
use ringraft::admin::MemberChange;
use ringraft::options::Guard;
use ringraft::status::Status;
use ringraft::{Consistency, Node, NodeId};

use super::client_addresses::moved_addr;
use super::requests::refuse;
use super::workers::{Outcome, Work};
use super::{Server, Taken};
use crate::clients::connection::Connection;
use crate::clients::held::HeldReply;
use crate::protocol::reconfiguration;
use crate::protocol::records::Code;
use crate::protocol::server_line::{ServerLine, node_id};
use crate::store::query::{PREVIEW, Query};

/// How long another server may take to answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a reply waits for the members. The change goes on afterwards.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

impl Server {
    /// The request waits in its connection while a worker asks, and is taken again then.
    pub(super) fn check_reconfig(
        &mut self,
        connection: &mut Connection,
        at: usize,
        xid: i32,
        body: &[u8],
    ) -> Taken {
        if !connection.pending.is_empty() {
            return Taken::Later;
        }
        if let Some(Err(code)) = connection.reconfig_decision.take() {
            return refuse(connection, xid, code);
        }
        let (ids, mut query) = (connection.ids.get(), Vec::new());
        Query {
            connection: 0,
            session: 0,
            ids,
            xid,
            operation: PREVIEW,
            body,
        }
        .write(&mut query);
        let (node, guard, own) = (self.node.clone(), self.guard.clone(), self.config.id);
        let present = self.clients.servers.servers();
        let job = move |_: &_| Outcome::Reconfig(check(&node, &query, &present, &guard, own));
        connection.awaits_worker = self.workers.start(Work::Probes, self.clients.id(at), job);
        if connection.awaits_worker {
            Taken::Later
        } else {
            refuse(connection, xid, Code::THROTTLED)
        }
    }

    /// Sends the held replies whose members are committed. Closes the connection of a request that
    /// has no such end: no error code says that a change has happened in part.
    pub(super) fn answer_reconfigs(&mut self) {
        if self.clients.held.is_empty() {
            return;
        }
        // The leader ends a request after its members are in the log, so this status is at least as
        // new as the node.
        let (node, status) = (self.clients.servers.clone(), self.node.status());
        let zxid = self.shared.figures().zxid.load(Ordering::Relaxed);
        for mut held in std::mem::take(&mut self.clients.held) {
            if node.is_requested() {
                // A later request replaces this one.
                held.wanted = node.clone();
            }
            let (id, members) = (held.connection, &status.members);
            let has_members = has_members(&held, &status);
            // A removed node may hear of its removal without the entry.
            let is_dropped = |id| (held.wanted.servers().iter()).all(|it| node_id(it.id) != id);
            if has_members && members.index <= status.committed
                || status.removed && is_dropped(status.id)
            {
                self.clients.release(held, Instant::now(), zxid);
            } else if !has_members && !node.is_requested() {
                self.clients.cut(id, "its reconfig was given up");
            } else if held.since.elapsed() > REPLY_TIMEOUT {
                self.clients.cut(id, "its reconfig is still under way");
            } else {
                self.clients.held.push(held);
            }
        }
    }
}

/// Whether the members in the log are the wanted ones. A new voter that did not answer may still be
/// a learner, and a new observer missing.
fn has_members(held: &HeldReply, status: &Status) -> bool {
    let present = &status.members.list;
    let mut wanted = reconfiguration::wanted(&held.wanted, present);
    // A new observer changes no majority. One at 0.0.0.0, which ZooKeeper accepts, never becomes a
    // member.
    wanted.retain(|member| member.votes || present.iter().any(|it| it.id == member.id));
    for member in wanted.iter_mut().filter(|it| held.silent.contains(&it.id)) {
        member.votes &= present.iter().any(|it| it.id == member.id && it.votes);
    }
    let next = MemberChange::Set(wanted).next_step(present, true);
    !status.members.changing && matches!(next, Ok(None))
}

/// Returns the voters of a request that do not answer, or the error that refuses it.
fn check(
    node: &Node,
    query: &[u8],
    present: &[ServerLine],
    guard: &Guard,
    own: u32,
) -> Result<Vec<NodeId>, Code> {
    let mut wanted = preview(node, query).ok_or(Code::NEW_CONFIG_NO_QUORUM)?;
    let runs = |line: &ServerLine| {
        line.id == own || peer::find(node_id(line.id), &line.addr, guard, PEER_TIMEOUT).is_some()
    };
    for line in &wanted {
        if let Some(addr) = moved_addr(line, present, || runs(line)) {
            tracing::warn!(
                "reconfig refused: server.{} does not listen for clients on {addr}. To move it, edit its configuration and restart it",
                line.id
            );
            return Err(Code::BAD_ARGUMENTS);
        }
    }
    wanted.retain(|line| line.votes);
    probe_voters(node, &wanted, runs).ok_or(Code::NEW_CONFIG_NO_QUORUM)
}

/// The servers after a request. One that the state machine will refuse has none.
fn preview(node: &Node, query: &[u8]) -> Option<Vec<ServerLine>> {
    let pending = node.read(query, Consistency::Linearizable).ok()?;
    let reply = pending.wait().ok()?;
    Some(reconfiguration::servers(&String::from_utf8_lossy(&reply.bytes)).collect())
}

/// The voters that do not answer; `None` if the others are no majority.
fn probe_voters(
    node: &Node,
    voters: &[ServerLine],
    runs: impl Fn(&ServerLine) -> bool,
) -> Option<Vec<NodeId>> {
    let present = node.members().list;
    let (majority, mut silent) = (voters.len() / 2 + 1, Vec::new());
    let mut running = 0;
    for line in voters {
        // The reply waits for each new voter that answers, so those are asked in any case.
        let has_vote = (present.iter()).any(|it| it.id == node_id(line.id) && it.votes);
        if has_vote && running >= majority {
            continue;
        }
        if runs(line) {
            running += 1;
        } else {
            silent.push(line);
        }
        if voters.len() - silent.len() < majority {
            let name = |line: &&ServerLine| format!("server.{} at {}", line.id, line.addr);
            tracing::warn!(
                "reconfig refused: the new voters have no majority without {}. Start them first",
                Vec::from_iter(silent.iter().map(name)).join(", ")
            );
            return None;
        }
    }
    Some(silent.iter().map(|line| node_id(line.id)).collect())
}
