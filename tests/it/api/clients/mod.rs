//! `Node::serve`, `Host::serve` and `ringraft-client`, over loopback.

mod bad_input;
mod commands;
mod failover;
mod faults;
mod feed;
mod groups;
mod guards;
mod leases;
mod order;
mod owners;
mod raw;
mod slow;
mod streams;

use std::io;

use ringraft::session::{SessionLimits, Sessions};
use ringraft::{Batch, Builder, CapturedState, Node, ServeOptions, StateMachine};
use ringraft_client::{Client, Consistency, Error, Options, Pending, Reply};

use crate::api::{Rig, lead};
use crate::{DEADLINE, until, until_some};

/// Counts the commands, and emits each. A reply is the count; for a command or a query that is a
/// number, padded to that length.
#[derive(Default)]
struct Echo(u64);

impl StateMachine for Echo {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            let command = entry.command.to_vec();
            if entry.timer.is_none() {
                self.0 += 1;
                self.query(&command, reply);
                batch.emit(&command);
            }
            if command == b"timer" {
                batch.set_timer_after(7, std::time::Duration::ZERO);
            }
        }
        Ok(())
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        assert_ne!(query, b"panic", "the query said so");
        let len: usize = String::from_utf8_lossy(query).parse().unwrap_or(0);
        reply.extend_from_slice(&self.0.to_le_bytes());
        reply.extend_from_slice(&vec![0; len.saturating_sub(8)]);
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let count = self.0.to_le_bytes();
        Ok(Box::new(move |to| to.write_all(&count)))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut count = [0; 8];
        from.read_exact(&mut count)?;
        self.0 = u64::from_le_bytes(count);
        Ok(())
    }
}

fn echo() -> Sessions<Echo> {
    Sessions::new(Echo::default(), SessionLimits::default())
}

/// # Nodes that serve clients
impl Rig {
    fn serving_one(options: &ServeOptions) -> Self {
        Self::serving(1, options, echo, |builder| builder)
    }

    fn serving_three() -> Self {
        Self::serving(3, &ServeOptions::new(), echo, |builder| builder)
    }

    /// Starts `count` nodes with a port each. The last node leads.
    fn serving<M: StateMachine>(
        count: usize,
        options: &ServeOptions,
        machine: impl Fn() -> M,
        change: impl Fn(Builder) -> Builder,
    ) -> Self {
        let mut service = Self::new();
        service.places.members.truncate(count);
        service.start_initial_members(&|_| machine(), &change);
        service.serve_when_ready(options);
        service
    }

    fn serve_when_ready(&mut self, options: &ServeOptions) {
        let nodes = &self.nodes;
        lead(nodes, nodes.len() as u32);
        until("all seats are taken", || {
            nodes
                .iter()
                .all(|node| node.status().applied > 1 && node.status().open_seats.is_empty())
        });
        until("all are fit", || {
            nodes.iter().all(|node| node.fitness().is_ok())
        });
        self.serve(options);
    }

    /// Opens a port on each node.
    fn serve(&mut self, options: &ServeOptions) {
        for at in 0..self.nodes.len() {
            let addr = self.free_address();
            let server = self.nodes[at].serve(addr, options);
            self.servers.push(server.expect("a free port"));
            self.addresses.push(addr);
        }
    }

    fn client(&self) -> Client {
        self.client_with(Options::new())
    }

    fn client_with(&self, options: Options) -> Client {
        Client::new(&self.addresses, &options).expect("valid options")
    }

    /// Closes the port of the only node, and opens it again.
    fn cut_connections(&mut self) {
        self.reopen_port(0, &self.nodes[0].clone());
    }

    /// Closes the port at this position, and lets `node` open a port at the same address.
    fn reopen_port(&mut self, at: usize, node: &Node) {
        drop(self.servers.remove(at));
        // A process that another test starts may hold the old socket for a moment.
        let server = until_some("the port is free", || {
            node.serve(self.addresses[at], &ServeOptions::new()).ok()
        });
        self.servers.insert(at, server);
    }
}

fn outcome(request: Result<Pending, Error>) -> Result<Reply, Error> {
    request?
        .wait_timeout(2 * DEADLINE)
        .expect("every request ends")
}

/// The count in the reply.
fn count(request: Result<Pending, Error>) -> u64 {
    let reply = outcome(request).expect("it succeeds");
    u64::from_le_bytes(*reply.bytes.first_chunk().expect("a count"))
}

fn total(client: &Client) -> u64 {
    count(client.read(b"", Consistency::Linearizable))
}
