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
mod migration;
mod own_address;
mod pod;
mod protocol;
mod server;
mod start;
mod store;
#[cfg(test)]
mod tests;
mod tls;

use std::sync::atomic::AtomicBool;

use common::event_loop::{EventLoop, Exit, Listener};
use common::monitor::{Endpoint, Monitor};
use common::process;
use common::secrets::Secrets;
use common::start::open_endpoint;
use net::TlsServer;

pub use config::{Config, PeerTls, Setup};
pub use migration::{Moved, export, find_log_dir, import};
pub use protocol::server_line::ServerLine;
pub use tls::{KeyStore, Tls};

use crate::server::Server;
use crate::start::start_guarded;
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
    let metrics = open_endpoint(own_address::metrics_addr(config).as_deref(), stop)?;
    let Some(setup) = own_address::settle(setup, stop)? else {
        return Ok(());
    };
    let shared = Shared::default();
    run(setup, Machine::new(shared.clone()), shared, metrics, stop)
}

fn run(
    setup: Setup,
    machine: Machine,
    shared: Shared,
    metrics: Option<Endpoint>,
    stop: &AtomicBool,
) -> Result<(), String> {
    let config = &setup.config;
    let guard = config.peer_guard()?;
    let mut secrets = Secrets::new(&guard);
    let client_tls = config.tls.as_ref().map(|tls| tls.load_into(&mut secrets));
    let client_tls = client_tls.transpose()?;
    let _watcher = secrets.watch()?;
    let mut listening = Vec::new();
    listening.extend(config.client_addr.as_ref().map(|addr| (addr, None)));
    if let Some(tls) = &config.tls {
        listening.push((&tls.addr, client_tls.clone()));
    }
    let node = start_guarded(&setup, guard.clone(), machine)?;
    let _scaler = match &setup.pod {
        Some(pod) => pod.follow(&node, config::POD_PORT)?,
        None => None,
    };
    let listeners = listening.into_iter();
    let listeners = listeners.map(|(addr, tls)| listen(addr, tls));
    let mut listeners = listeners.collect::<Result<Vec<_>, _>>()?;
    let mut admin_listener = None;
    if let Some(addr) = &config.admin_addr {
        match listen(addr, None) {
            Ok(listener) => {
                admin_listener = Some(listeners.len());
                listeners.push(listener);
            }
            // As in ZooKeeper, where it is on by default.
            Err(why) => tracing::warn!("admin server not started: {why}"),
        }
    }
    if let Some(endpoint) = &metrics {
        let monitor = Monitor::new(&node, &config.node_dir(), &guard, client_tls.as_ref());
        monitor.named(&setup.cluster_name).report(endpoint);
    }
    let mut event_loop = EventLoop::new(listeners).map_err(|error| error.to_string())?;
    let waker = event_loop.waker();
    let server = Server::new(setup.config, node.clone(), shared, waker, admin_listener);
    let mut server = server.map_err(|error| error.to_string())?;
    process::notify_ready();
    let exit = event_loop
        .run(&mut server, stop)
        .map_err(|error| error.to_string())?;
    drop((event_loop, server));
    node.shutdown().map_err(|error| error.to_string())?;
    match exit {
        Exit::Requested => Ok(()),
        Exit::Fault(why) => Err(why),
    }
}

fn listen(addr: &str, tls: Option<TlsServer>) -> Result<Listener, String> {
    let has_tls = tls.is_some();
    let listener = Listener::bind(addr, tls)
        .map_err(|error| format!("listening for clients on {addr}: {error}"))?;
    tracing::info!(addr, tls = has_tls, "ready for clients");
    Ok(listener)
}
