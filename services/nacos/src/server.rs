//! Starts the node and the HTTP server, and ends them in order.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::middleware;
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use net::TlsServer;
use ringraft::{NodeId, StartOptions};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::api::{access, config, naming, raftcore};
use crate::app::App;
use crate::http::connection::{self, HEAD_LIMIT};
use crate::http::parameters::MAX_CONTENT;
use crate::options::{Options, Server};
use crate::own_address::{self, Listening};
use crate::store::machine::{Machine, Shared};
use crate::tasks::{self, readiness};
use crate::{console, ids};

/// All connections of clients, most of which wait for a change.
const MAX_CONNECTIONS: usize = 50_000;
/// How long requests under way may take when the server ends.
const END_LIMIT: Duration = Duration::from_secs(5);
/// An empty server asks the others for their ids so often.
const SURVEY: Duration = Duration::from_secs(1);

/// All options of a server: [`Options`], and those that came after its fields were fixed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Setup {
    /// Most of them.
    pub options: Options,
    /// The members follow the list of servers, and a lost directory heals by itself. On by default.
    pub follows_list: bool,
    /// The host by which the list names this server, if that is not where it listens (`nacos.server.ip`).
    pub server_ip: Option<String>,
}

impl From<Options> for Setup {
    fn from(options: Options) -> Self {
        Self {
            options,
            follows_list: true,
            server_ip: None,
        }
    }
}

/// Runs a server until the process gets SIGTERM or SIGINT.
///
/// # Errors
/// What keeps it from starting, or has stopped it, and what to do.
pub fn serve(options: Options) -> Result<(), String> {
    serve_with(&options.into())
}

/// [`serve`] with further options.
///
/// # Errors
/// As [`serve`].
pub fn serve_with(setup: &Setup) -> Result<(), String> {
    let setup = &mut setup.clone();
    let options = &mut setup.options;
    options.check(|name| Some(std::env::var_os(name)?.to_string_lossy().into()))?;
    // No signal is caught yet, so each ends the wait.
    let Some(listening) = own_address::settle(options, setup.server_ip.as_deref(), || false)?
    else {
        return Ok(());
    };
    for option in &options.ignored {
        tracing::warn!("option {option} has no effect on this server");
    }
    raise_open_files();
    let mut servers = ids::at_start(options, &options.own()?);
    while let Some(revised) = run(setup, &listening, servers)? {
        tracing::info!("starting again: the listed servers have other ids than this one assumed");
        servers = revised;
    }
    Ok(())
}

/// Runs the server with these ids. Returns others if it has to begin again with them.
fn run(
    setup: &Setup,
    listening: &Listening,
    servers: Vec<Server>,
) -> Result<Option<Vec<Server>>, String> {
    let listed = Arc::new(setup.options.clone());
    let options = Options {
        servers,
        ..setup.options.clone()
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("the runtime cannot start: {error}"))?;
    let listen = &listening.clients;
    let listener = runtime
        .block_on(TcpListener::bind(&listen))
        .map_err(|error| format!("{listen}: {error}"))?;
    let shared = Arc::new(Shared::default());
    // Start and shutdown block, so they are outside of the runtime.
    let node = StartOptions::new()
        .follow_list(setup.follows_list)
        .renumber(true)
        .start(
            node_config(&options, listening)?,
            Machine::new(shared.clone()),
        )
        .map_err(|error| error.to_string())?;
    let scheme = options.client_tls.as_ref().map_or("http", |_| "https");
    tracing::info!("listening on {scheme}://{listen}{}", options.context_path);
    let app = App {
        node: node.clone(),
        shared,
        options,
        bodies: Default::default(),
        naming: Default::default(),
        passwords: Default::default(),
        readiness: Default::default(),
    };
    let served = runtime.block_on(accept(listener, Arc::new(app), listed));
    // Ends what is left of the connections, and with them the other handles of the node.
    runtime.shutdown_timeout(Duration::from_secs(1));
    node.shutdown().map_err(|error| error.to_string())?; // The fault, if it had stopped.
    served.map_err(|error| format!("{listen}: {error}"))
}

/// Allows as many open files as the process may have: each client has a connection.
fn raise_open_files() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!("the limit of open files stays as it is: {error}");
    }
}

fn node_config(options: &Options, listening: &Listening) -> Result<ringraft::Config, String> {
    let own = options.own()?;
    let members = options.members(&own);
    let mut config = ringraft::Config::new(NodeId(own.id), &options.data_dir, members);
    // The longest content, with all else that describes a configuration.
    config.group.max_entry_bytes = MAX_CONTENT + (128 << 10);
    config.group.proposal_timeout = crate::options::LIMIT;
    config.group.rejoin_with_empty_dir = options.rejoin;
    config.host.listen.clone_from(&listening.peers);
    config.host.guard = options.guard.clone();
    Ok(config)
}

fn routes(app: Arc<App>) -> Router {
    let v1 = Router::new()
        .merge(config::routes())
        .merge(naming::routes())
        .merge(raftcore::routes())
        .merge(console::routes())
        .merge(access::routes());
    let v1 = match app.options.auth {
        true => v1.layer(middleware::from_fn_with_state(app.clone(), access::guard)),
        false => v1,
    };
    let context_path = &app.options.context_path;
    console::pages(context_path)
        .nest(&format!("{context_path}/v1"), v1)
        .with_state(app)
}

/// Ends with other ids for the `listed` servers, if this one is empty and has guessed them wrong.
async fn revise_ids(app: Arc<App>, listed: Arc<Options>) -> Vec<Server> {
    while listed.servers.len() > 1 && app.node.status().last == 0 {
        sleep(SURVEY).await;
        let (running, listed) = (app.clone(), listed.clone());
        let revised = spawn_blocking(move || ids::revised(&listed, &running.options)).await;
        if let (Ok(Some(revised)), 0) = (revised, app.node.status().last) {
            return revised;
        }
    }
    std::future::pending().await
}

/// Serves clients until a signal comes, the node has stopped by itself, or the servers get other ids.
async fn accept(
    listener: TcpListener,
    app: Arc<App>,
    listed: Arc<Options>,
) -> io::Result<Option<Vec<Server>>> {
    let mut terminated = signal(SignalKind::terminate())?;
    let mut watch = app.node.watch();
    let stopped = async move { while watch.changed().await.is_some() {} };
    let over = async {
        tokio::select! {
            () = stopped => None,
            _ = terminated.recv() => None,
            _ = tokio::signal::ctrl_c() => None,
            revised = revise_ids(app.clone(), listed) => Some(revised),
        }
    };
    tokio::pin!(over);
    // All end with the runtime.
    tokio::spawn(reload(signal(SignalKind::hangup())?, app.clone()));
    tokio::spawn(readiness::keep(app.clone()));
    tokio::spawn(tasks::run(app.clone()));
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let graceful = GracefulShutdown::new();
    let service = TowerToHyperService::new(routes(app.clone()));
    let revised = loop {
        let (stream, permit) = tokio::select! {
            revised = &mut over => break revised,
            accepted = listener.accept() => match (accepted, connections.clone().try_acquire_owned()) {
                (Ok((stream, _)), Ok(permit)) => (stream, permit),
                // The client sees a closed connection, and tries another server.
                (Ok(_), Err(_)) => continue,
                (Err(error), _) => {
                    // Usually too many open files: those that close make room.
                    tracing::warn!("no connection accepted: {error}");
                    sleep(Duration::from_millis(100)).await;
                    continue;
                }
            },
        };
        let Ok(peer) = connection::prepare(&stream) else {
            continue; // It is closed already.
        };
        let (service, watcher) = ((app.clone(), service.clone()), graceful.watcher());
        let tls = app.options.client_tls.as_ref().map(TlsServer::config);
        tokio::spawn(async move {
            match tls {
                None => connection::serve(stream, peer, service, watcher).await,
                Some(tls) => {
                    let accepted = timeout(HEAD_LIMIT, TlsAcceptor::from(tls).accept(stream));
                    // A client without TLS, or without the certificate that it needs, finds the connection closed.
                    if let Ok(Ok(stream)) = accepted.await {
                        connection::serve(stream, peer, service, watcher).await;
                    }
                }
            }
            drop(permit);
        });
    };
    drop(listener);
    app.shared.listeners.end();
    let _ = tokio::time::timeout(END_LIMIT, graceful.shutdown()).await;
    Ok(revised)
}

/// Reads the files with secrets again after each SIGHUP.
async fn reload(mut hangup: Signal, app: Arc<App>) {
    let Options {
        guard, client_tls, ..
    } = &app.options;
    while hangup.recv().await.is_some() {
        let clients = client_tls.as_ref().map_or(Ok(()), TlsServer::reload);
        match guard.reload().and(clients) {
            Ok(()) => tracing::info!("secrets read again: new connections use them"),
            Err(error) => tracing::error!("secrets not replaced: {error}"),
        }
    }
}
