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
use std::net::SocketAddr;

use ringraft::session::{SessionLimits, Sessions};
use ringraft::{Batch, Builder, CapturedState, Node, ServeOptions, Server, StateMachine};
use ringraft_client::{Client, Consistency, Error, Options, Pending, Reply};

use crate::api::{Places, lead};
use crate::{DEADLINE, until};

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

/// Nodes that serve clients. The last one leads.
struct Service {
    servers: Vec<Server>,
    nodes: Vec<Node>,
    addresses: Vec<SocketAddr>,
    _places: Places,
}

impl Service {
    fn one(options: &ServeOptions) -> Self {
        Self::start(1, options, echo, |builder| builder)
    }

    fn three() -> Self {
        Self::start(3, &ServeOptions::new(), echo, |builder| builder)
    }

    fn start<M: StateMachine>(
        count: usize,
        options: &ServeOptions,
        machine: impl Fn() -> M,
        change: impl Fn(Builder) -> Builder,
    ) -> Self {
        let mut places = Places::new();
        places.members.truncate(count);
        let start = |at| {
            change(places.founder(at))
                .start(machine())
                .expect("the node starts")
        };
        let nodes: Vec<Node> = (0..count).map(start).collect();
        lead(&nodes, count as u32);
        until("all seats are taken", || {
            nodes
                .iter()
                .all(|node| node.status().applied > 1 && node.status().open_seats.is_empty())
        });
        until("all are fit", || {
            nodes.iter().all(|node| node.fitness().is_ok())
        });
        let serve = |node: &Node| {
            node.serve(("127.0.0.1", places.ports.next()), options)
                .expect("a free port")
        };
        let servers: Vec<Server> = nodes.iter().map(serve).collect();
        Self {
            addresses: servers.iter().map(Server::local_addr).collect(),
            servers,
            nodes,
            _places: places,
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
        self.servers.clear();
        // A process that another test starts may hold the old socket for a moment.
        let server = crate::until_some("the port is free", || {
            self.nodes[0]
                .serve(self.addresses[0], &ServeOptions::new())
                .ok()
        });
        self.servers.push(server);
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
