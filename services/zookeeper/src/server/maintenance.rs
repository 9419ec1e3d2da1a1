//! The servers' periodic work: they send away the clients that they cannot serve, and the leader
//! deletes nodes whose time is over.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ringraft::Consistency;

use super::{EXPIRED_NODES, IGNORED, NO_LEADER, NO_MEMBER, Server};
use crate::clients::connection::Phase;
use crate::protocol::jute::{Input, Output};
use crate::protocol::records::{Ids, op};
use crate::store::command::{Command, Policy, Request};
use crate::store::query::{EXPIRED, FORGET, Query};

impl Server {
    /// Without a leader for long, this server is cut off from the others: its clients have to find
    /// one that is not. Those of a server that is no member have to at once, except for the client
    /// that waits to hear of the removal.
    pub(super) fn check_leader(&mut self, is_known: bool) {
        if !self.node.is_member() {
            self.clients.cut_all(NO_MEMBER, |connection| {
                connection.phase != Phase::New && !connection.is_reconfiguring()
            });
        }
        let limit = Duration::from_millis(self.config.tick_time.max(0) as u64);
        if is_known {
            if let Some(since) = self.alone_since.take() {
                self.clients.counters.elections.add_time(since.elapsed());
                self.clients
                    .cut_all("read-only mode has ended", |connection| {
                        connection.is_read_only
                    });
            }
        } else if self.alone_since.get_or_insert_with(Instant::now).elapsed() > limit {
            self.clients.cut_all(NO_LEADER, |connection| {
                !connection.is_read_only && connection.phase != Phase::New
            });
        }
    }

    /// The watches of a stale server are silent, and its reads are old.
    pub(super) fn check_staleness(&mut self) {
        if self.reporter.health().is_stale() {
            self.clients.cut_all("this server is stale", |connection| {
                !connection.is_read_only && connection.phase != Phase::New
            });
        }
    }

    /// Closes connections that have no session and are silent, so that they do not use up
    /// `maxClientCnxns`.
    pub(super) fn close_silent(&mut self) {
        let (now, limit) = (Instant::now(), self.settings.silence);
        for connection in self.clients.slots.connections_mut() {
            if connection.awaits_client() && connection.socket.has_delivered() {
                connection.active = now;
            }
        }
        let count = self
            .clients
            .cut_all("it has no session, and is silent", |connection| {
                connection.awaits_client()
                    && now.saturating_duration_since(connection.active) > limit
            });
        self.clients.counters.silent_connections += count as u64;
    }

    /// Counts the requests that the quota has refused, as `throttled_ops`.
    pub(super) fn count_refusals(&mut self) {
        let refused = &self.shared.figures().beyond_quota;
        self.clients.counters.throttled += refused.swap(0, Ordering::Relaxed);
    }

    /// Removes the watches of connections that have ended, after their queries in flight: those may
    /// still set watches.
    pub(super) fn forget_watches(&mut self) {
        for connection in self.clients.forgotten.drain(..) {
            self.queries
                .push(&Query::of_server(FORGET, connection, &[]));
        }
    }

    /// Proposes a command of the servers themselves. If it fails, they try again later.
    fn propose_own(&mut self, command: &Command<'_>) {
        if self
            .outbox
            .reclaim_capacity(&self.node, self.completions.id())
        {
            self.outbox.push(IGNORED, |out| command.write(out));
        }
    }

    /// Asks the state machine for nodes that the servers delete.
    pub(super) fn scan(&self) {
        // The times of the nodes are log times, from which the wall clock may differ.
        let now = (self.node.log_time_us() / 1_000) as i64;
        let mut body = now.to_be_bytes().to_vec();
        body.extend(self.encoded_unused_limit());
        let query = Query::own(EXPIRED, 0, &body);
        // If it fails, the next scan finds them.
        let _ = self.node.read_to(
            self.completions.id(),
            EXPIRED_NODES,
            &query,
            Consistency::Stale,
        );
    }

    pub(super) fn delete_expired(&mut self, paths: &[u8]) {
        let paths = Input(paths)
            .list(|input| input.string())
            .unwrap_or_default();
        let limit = self.encoded_unused_limit();
        for path in paths {
            let mut body = Vec::new();
            body.string(path);
            body.extend(&limit);
            self.update_as(Ids::NONE, op::DELETE_CONTAINER, &body);
        }
    }

    /// The lifetime of unused containers, as the last field of a request. Empty if there is none.
    fn encoded_unused_limit(&self) -> Vec<u8> {
        let limit = self.settings.max_unused_container_ms;
        limit.into_iter().flat_map(i64::to_be_bytes).collect()
    }

    pub(super) fn update(&mut self, operation: i32, text: &str) {
        let mut body = Vec::new();
        body.string(text);
        self.update_as(Ids::NONE, operation, &body);
    }

    pub(super) fn update_as(&mut self, ids: Ids<'_>, operation: i32, body: &[u8]) {
        let request = Request {
            session: 0,
            connection: 0,
            number: 0,
            ids,
            policy: Policy::default(),
            xid: 0,
            operation,
            body,
        };
        self.propose_own(&Command::Update(request));
    }
}
