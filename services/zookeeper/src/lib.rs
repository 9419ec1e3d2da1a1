//! A server for ZooKeeper's clients, on ringraft: a tree of nodes with sessions, watches and ephemeral nodes, replicated and durable.
//!
//! A client's request is a command in the log, and every server decides on it when it applies it (`store/machine.rs`). Queries are
//! answered from the state of the server that the client is connected to (`store/query.rs`).
//!
//! The layers are `protocol`, `store`, `clients`, `admin` and `server`. Each imports only those before it.

#![warn(unreachable_pub)]

mod admin;
mod clients;
mod config;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod listener;
mod migration;
mod own_address;
mod protocol;
mod server;
mod start;
mod store;
#[cfg(test)]
mod tests;
mod tls;

use std::io;
use std::sync::atomic::AtomicBool;

use monitoring::{Endpoint, Metrics, Registry, readiness};
use ringraft::Node;

pub use config::{Config, PeerTls, Setup};
pub use migration::{Moved, export, find_log_dir, import};
pub use protocol::server_line::ServerLine;
pub use tls::{KeyStore, Tls};

use crate::listener::Listener;
use crate::server::{Exit, Server};
use crate::start::start_node;
use crate::store::machine::Machine;
use crate::store::notifications::Shared;

/// Runs a server until `stop` is set.
///
/// # Errors
/// What keeps it from starting, or has stopped it, and what to do.
pub fn serve(config: Config, stop: &AtomicBool) -> Result<(), String> {
    serve_with(config.into(), stop)
}

/// [`serve`] with further options.
///
/// # Errors
/// As [`serve`].
pub fn serve_with(setup: Setup, stop: &AtomicBool) -> Result<(), String> {
    let config = &setup.config;
    config.check()?;
    for option in &config.ignored {
        tracing::warn!("option {option} has no effect on this server");
    }
    if config.data_dir.join("version-2").exists() && !config.node_dir().exists() {
        return Err(format!(
            "{} has data of ZooKeeper's own server, and this server would begin without it. Import it first \
             (docs/migrating-from-zookeeper.md), or name another dataDir",
            config.data_dir.display()
        ));
    }
    let Some(setup) = own_address::settle(setup, stop)? else {
        return Ok(());
    };
    let shared = Shared::default();
    run(setup, Machine::new(shared.clone()), shared, stop)
}

fn run(setup: Setup, machine: Machine, shared: Shared, stop: &AtomicBool) -> Result<(), String> {
    let config = &setup.config;
    let mut listening = Vec::new();
    listening.extend(config.client_addr.as_ref().map(|addr| (addr, None)));
    if let Some(tls) = &config.tls {
        listening.push((&tls.addr, Some(tls.load()?)));
    }
    let node = start_node(&setup, machine)?;
    let listeners = listening.into_iter();
    let listeners = listeners.map(|(addr, tls)| Listener::bind(addr, tls));
    let mut listeners = listeners.collect::<Result<Vec<_>, _>>()?;
    if let Some(addr) = &config.admin_addr {
        match Listener::bind(addr, None) {
            Ok(mut listener) => {
                listener.is_admin = true;
                listeners.push(listener);
            }
            // As in ZooKeeper, where it is on by default.
            Err(why) => tracing::warn!("admin server not started: {why}"),
        }
    }
    let metrics = config.metrics_addr.as_ref().map(|addr| {
        let metrics = metrics(addr, &node);
        metrics.map_err(|error| format!("metrics on {addr}: {error}"))
    });
    let _metrics = metrics.transpose()?; // Served until it is dropped.
    let server = Server::bind(setup.config, node.clone(), shared, listeners);
    let mut server = server.map_err(|error| error.to_string())?;
    let exit = server.run(stop).map_err(|error| error.to_string())?;
    drop(server);
    node.shutdown().map_err(|error| error.to_string())?;
    match exit {
        Exit::Asked => Ok(()),
        Exit::Fault(why) => Err(why),
    }
}

fn metrics(addr: &str, node: &Node) -> io::Result<Endpoint> {
    let (endpoint, mut registry) = (Endpoint::start(addr)?, Registry::default());
    let (monitored, ready) = (node.clone(), node.clone());
    registry.register_collector(Box::new(Metrics::new(move || vec![monitored.status()])));
    endpoint.report(registry, move || readiness(&ready));
    Ok(endpoint)
}
