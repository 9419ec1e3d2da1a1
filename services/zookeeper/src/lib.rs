//! A server for ZooKeeper's clients, on ringraft: a tree of nodes with sessions, watches and
//! ephemeral nodes, replicated and durable.
//!
//! A client's request is a command in the log, and every server decides on it when it applies it
//! (`store/machine.rs`). Queries are answered from the state of the server that the client is
//! connected to (`store/query.rs`).
//!
//! The layers are `protocol`, `store`, `auth`, `clients`, `admin` and `server`. Each imports only
//! those before it.

#![warn(unreachable_pub)]

mod admin;
mod auth;
mod clients;
mod config;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod migration;
mod own_address;
mod pod;
mod ports;
mod protocol;
mod server;
mod start;
mod store;
#[cfg(test)]
mod tests;
mod tls;

use std::sync::atomic::AtomicBool;
use std::thread::{self, JoinHandle};

use common::event_loop::{EventLoop, Exit};
use common::monitor::{Endpoint, Monitor};
use common::quota::{self, Limit, Usage};
use common::secrets::Secrets;
use common::signs::Reporter;
use common::start::open_endpoint;
use common::{capacity, process};
use prometheus_client::registry::Registry;
use ringraft::Node;

pub use config::{Config, PeerTls, Setup, Sources};
pub use migration::{Moved, export, find_log_dir, import};
pub use protocol::server_line::ServerLine;
pub use tls::{KeyStore, Tls};

use crate::admin::metrics::Published;
use crate::auth::Sasl;
use crate::own_address::with_ipv6;
use crate::ports::Ports;
use crate::server::{Parts, Server};
use crate::start::start_guarded;
use crate::store::command::Command;
use crate::store::machine::Machine;
use crate::store::notifications::Shared;
use crate::store::state::FENCED_RESTORES;
use crate::store::{audit, size};

/// Runs a server until `stop` is set.
///
/// # Errors
/// The reason why the server cannot start or has stopped, and the remedy.
pub fn serve(config: Config, stop: &AtomicBool) -> Result<(), String> {
    serve_with(config.into(), stop)
}

/// [`serve`] with further options.
///
/// # Errors
/// As [`serve`].
pub fn serve_with(setup: Setup, stop: &AtomicBool) -> Result<(), String> {
    let (config, audits) = (&setup.config, setup.settings.audits);
    config.check()?;
    if audits && !audit::is_shown() {
        return Err("audit.enable: the log leaves out the lines of the audit. Add `audit=info` to --log or RUST_LOG".into());
    }
    setup.check_ensemble()?;
    for option in &config.ignored {
        tracing::warn!("option {option} has no effect on this server");
    }
    if config.longest_request() < config.max_request {
        tracing::warn!(
            "jute.maxbuffer is {}: this server takes requests of up to {} bytes",
            config.max_request,
            config.longest_request()
        );
    }
    if migration::needs_import(config) {
        return Err(format!(
            "{} has data of ZooKeeper's own server, and this server would begin without it. Import it first \
             (docs/zookeeper/migrating.md), or name another dataDir. In an ensemble, import only the last leader's \
             data, and give the other servers new directories",
            config.data_dir.display()
        ));
    }
    let metrics = config
        .metrics_addr
        .as_deref()
        .map(|addr| with_ipv6(addr, &setup.settings));
    let metrics = open_endpoint(metrics.as_deref(), stop)?;
    let Some(setup) = own_address::resolve(setup, stop)? else {
        return Ok(());
    };
    let shared = Shared::new(setup.client_memory(capacity::memory_bytes()));
    let mut machine = Machine::new(shared.clone());
    machine.audits = audits;
    run(setup, machine, shared, metrics, stop)
}

fn run(
    setup: Setup,
    machine: Machine,
    shared: Shared,
    metrics: Option<Endpoint>,
    stop: &AtomicBool,
) -> Result<(), String> {
    let (guard, audits) = (setup.peer_guard()?, setup.settings.audits);
    let limit = Limit::load(setup.config.max_memory, size::COPIES)?;
    let usage = shared.usage().clone();
    let mut secrets = Secrets::new(&guard);
    let ports = Ports::load(&setup, &mut secrets)?;
    let sasl = Sasl::load(&setup.settings.auth, &mut secrets)?;
    tracing::info!("protection: {}", setup.protection(sasl.as_ref()));
    let _watcher = secrets.watch()?;
    let node = start_guarded(&setup, guard.clone(), machine)?;
    let _scaler = match &setup.pod {
        Some(pod) => pod.follow(&node, config::POD_PORT)?,
        None => None,
    };
    let (listeners, admin_listener) = ports.listen()?;
    let reporter = Reporter::new(&node, setup.settings.timing);
    let published = metrics.as_ref().map(|endpoint| {
        let published = Published::new(node.clone(), shared.clone());
        let monitor = Monitor::new(&node, &setup.config.node_dir(), &guard, ports.client_tls());
        let monitor = monitor.with_health(reporter.health()).with_usage(&usage);
        let register = |all: &mut Registry| all.register_collector(Box::new(published.clone()));
        (monitor.named(&setup.cluster_name)).report_with(endpoint, register);
        published
    });
    let mut event_loop = EventLoop::new(listeners).map_err(|error| error.to_string())?;
    let parts = Parts {
        shared,
        reporter,
        guard,
        sasl,
        admin_listener,
        published,
    };
    let server = Server::new(setup, node.clone(), event_loop.waker(), parts);
    let mut server = server.map_err(|error| error.to_string())?;
    let quota = maintain_quota(node.clone(), limit, usage)?;
    process::notify_ready();
    if audits {
        audit::server("serverStart", "success");
    }
    let exit = event_loop.run(&mut server, stop);
    if audits {
        audit::server("serverStop", "invoked");
    }
    drop((event_loop, server));
    node.shutdown().map_err(|error| error.to_string())?;
    let _ = quota.join();
    tracing::info!("node shut down");
    match exit.map_err(|error| error.to_string())? {
        Exit::Requested => Ok(()),
        Exit::Fault(why) => Err(why),
    }
}

/// Starts the thread that keeps this server's limit in the log. It ends when the node stops.
fn maintain_quota(node: Node, limit: Limit, usage: Usage) -> Result<JoinHandle<()>, String> {
    let run = move || {
        quota::maintain(&node, limit, &usage, |change| {
            let mut command = Vec::new();
            Command::Limit(change).write(&mut command);
            (node.version_in_force() >= FENCED_RESTORES).then_some(command)
        });
    };
    let thread = thread::Builder::new().name("quota".into()).spawn(run);
    thread.map_err(|error| format!("the thread for the quota cannot start: {error}"))
}
