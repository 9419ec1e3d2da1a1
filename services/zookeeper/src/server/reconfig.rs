//! Refuses a `reconfig` whose voters have no majority that runs. The leader would never finish it.
//!
//! The server asks each of them as an administration client, and only for a request that would otherwise be accepted: so no client
//! without the right makes it dial an address.

use std::time::Duration;

use ringraft::admin::Client;
use ringraft::{Consistency, Guard, Node};

use super::requests::refuse;
use super::workers::{Outcome, Work};
use super::{Server, Taken};
use crate::clients::connection::Connection;
use crate::protocol::reconfiguration;
use crate::protocol::records::Code;
use crate::protocol::server_line::{ServerLine, node_id};
use crate::store::query::{PREVIEW, Query};

/// How long another server may take to answer.
const LIMIT: Duration = Duration::from_secs(2);

impl Server {
    /// The request waits in its connection while a worker asks, and is taken again then.
    pub(super) fn check_quorum(
        &mut self,
        connection: &mut Connection,
        at: usize,
        xid: i32,
        body: &[u8],
    ) -> Taken {
        if !connection.pending.is_empty() {
            return Taken::Later;
        }
        if connection.has_new_quorum.take().is_some() {
            return refuse(connection, xid, Code::NEW_CONFIG_NO_QUORUM);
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
        let job = move |_: &_| Outcome::Quorum(has_quorum(&node, &query, &guard, own));
        connection.awaits_worker = self.workers.start(Work::Probes, self.clients.id(at), job);
        match connection.awaits_worker {
            true => Taken::Later,
            false => refuse(connection, xid, Code::THROTTLED),
        }
    }
}

/// Also true for a request that the state machine refuses for another reason.
fn has_quorum(node: &Node, query: &[u8], guard: &Guard, own: u32) -> bool {
    let Ok(reply) =
        (node.read(query, Consistency::Linearizable)).and_then(|pending| pending.wait())
    else {
        return false;
    };
    let text = String::from_utf8_lossy(&reply.bytes);
    let voters: Vec<ServerLine> = reconfiguration::servers(&text)
        .filter(|line| line.votes)
        .collect();
    let (majority, mut silent) = (voters.len() / 2 + 1, Vec::new());
    for (asked, line) in (1..).zip(&voters) {
        let answers = || {
            Client::connect(&line.addr, guard, LIMIT).is_ok_and(|it| it.node() == node_id(line.id))
        };
        if line.id != own && !answers() {
            silent.push(format!("server.{} at {}", line.id, line.addr));
        }
        if asked - silent.len() >= majority {
            break;
        }
        if voters.len() - silent.len() < majority {
            tracing::warn!(
                "reconfig refused: the new voters have no majority without {}. Start them first",
                silent.join(", ")
            );
            return false;
        }
    }
    true
}
