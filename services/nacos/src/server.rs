//! Starts the node and the servers for HTTP and gRPC, and ends them in order.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::middleware;
use common::monitor::{self, Endpoint, Monitor};
use common::pod::{Pod, PodOptions};
use common::quota::Limit;
use common::secrets::Secrets;
use common::signs::Reporter;
use common::start::open_endpoint;
use common::timing::Timing;
use common::{clients, process};
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use net::TlsServer;
use ringraft::{Builder, Node, NodeId};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;

use crate::api::{access, config, enveloped, monitoring, naming, raftcore};
use crate::app::connections::Connections;
use crate::app::cost::Budgets;
use crate::app::{App, Local};
use crate::http::connection::{self, HEAD_TIMEOUT};
use crate::http::parameters::MAX_CONTENT;
use crate::http::peer::Peer;
use crate::ids::Assigned;
use crate::options::{LoginScope, Options, Probes, Server};
use crate::own_address::{self, Listening};
use crate::store::access::state::Secret;
use crate::store::machine::{Machine, Shared};
use crate::store::quota::COPIES;
use crate::tasks::{self, first_admin, readiness};
use crate::{console, grpc, ids};

/// All connections of clients, most of which wait for a change.
const MAX_CONNECTIONS: usize = 50_000;
/// Clients add this to the port that they are given, and speak gRPC there.
const GRPC_PORT_OFFSET: u16 = 1_000;
/// A port for gRPC that is taken is tried again so often.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for requests in flight when the server shuts down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// A server that has guessed the ids asks the others for theirs so often.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// The server looks for a signal to stop so often.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// All options of a server: [`Options`], and those that came after its fields were fixed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Setup {
    /// Most of them.
    pub options: Options,
    /// The members follow the list of servers, and a lost directory is recovered automatically. On
    /// by default.
    pub follows_list: bool,
    /// The host by which the list names this server, if that is not where it listens
    /// (`nacos.server.ip`).
    pub server_ip: Option<String>,
    /// Where to serve `/metrics`, `/healthz` and `/readyz` without a login, as `host:port`.
    pub metrics_addr: Option<String>,
    /// The port for gRPC. By default it is that for HTTP plus 1,000, where clients look for it.
    pub grpc_port: Option<u16>,
    /// Keeps the cluster at this version of the commands, so that a downgrade stays possible.
    pub max_command_version: Option<u16>,
    /// The server is a pod, whose name gives the ids.
    pod: Option<Pod>,
    timing: Timing,
    probes: Option<Probes>,
    login_scope: LoginScope,
    /// The hash of the first administrator's password, if a variable has one.
    admin_password: Option<Secret<Arc<str>>>,
    /// The file of settings, with its content at the start.
    file: Option<(PathBuf, Secret<Vec<u8>>)>,
}

impl Setup {
    /// As [`Options::read`], with the [`server_ip`](Self::server_ip), the election
    /// timeout and the rate of snapshots.
    ///
    /// # Errors
    /// Names the file and the line.
    pub fn read(file: &Path) -> Result<Self, String> {
        let content = file.is_file().then(|| std::fs::read(file).ok()).flatten();
        Ok(Self {
            file: content.map(|content| (file.into(), Secret(content))),
            ..Self::from_sources(Some(file))?
        })
    }

    /// As [`Options::from_variables`], with the election timeout and the rate of snapshots.
    ///
    /// # Errors
    /// Names the variable.
    pub fn from_variables() -> Result<Self, String> {
        Self::from_sources(None)
    }

    fn from_sources(file: Option<&Path>) -> Result<Self, String> {
        let (options, extras) = Options::read_with_extras(file)?;
        Ok(Self {
            timing: extras.timing,
            server_ip: extras.server_ip,
            probes: extras.probes,
            ..options.into()
        })
    }

    /// Takes the list of servers from `--pod`, if that was given. All pods have the port on which
    /// this one listens.
    ///
    /// # Errors
    /// The members do not follow the list, or the number of replicas is unknown.
    pub fn take_pod(&mut self, options: &PodOptions) -> Result<(), String> {
        let Some(pod) = options.load(&self.options.data_dir)? else {
            return Ok(());
        };
        if !self.follows_list {
            return Err("with --pod the servers are the replicas. Remove --no-follow-list".into());
        }
        if !self.options.servers.is_empty() {
            let list = "for the list of servers (with --pod they are the replicas)";
            self.options.ignored.push(list.into());
        }
        let port = self.options.listen.port;
        let lines = pod.hosts().map(|(_, host)| format!("{host}:{port}"));
        let lines: Vec<String> = lines.collect();
        self.options.set_servers(lines.iter().map(String::as_str))?;
        (self.server_ip, self.pod) = (Some(pod.host()), Some(pod));
        Ok(())
    }
}

impl From<Options> for Setup {
    fn from(options: Options) -> Self {
        Self {
            options,
            follows_list: true,
            server_ip: None,
            metrics_addr: None,
            grpc_port: None,
            max_command_version: None,
            pod: None,
            timing: Timing::default(),
            probes: None,
            login_scope: LoginScope::RemoteOperators,
            admin_password: None,
            file: None,
        }
    }
}

/// Runs a server until the process gets SIGTERM or SIGINT.
///
/// # Errors
/// The reason why the server cannot start or has stopped, and the remedy.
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
    options.check()?;
    setup.login_scope = options.take_protection();
    setup.admin_password = first_admin::read_password()?;
    tracing::info!(
        "protection: {}",
        options.describe_protection(setup.login_scope)
    );
    let limit = Limit::load(None, COPIES)?;
    let stop = process::handle_signals()?;
    let mut secrets = Secrets::new(&options.guard);
    if let Some(tls) = &options.client_tls {
        secrets.add_tls(tls);
    }
    let _watcher = secrets.watch()?;
    let metrics = open_endpoint(setup.metrics_addr.as_deref(), &stop)?;
    let Some(listening) = own_address::resolve(options, setup.server_ip.as_deref(), &stop)? else {
        return Ok(());
    };
    for file in options.take_empty_lists() {
        let remedy =
            "List all servers there. For a single server, remove the file or set MODE=standalone";
        if !ids::has_data(options) {
            return Err(format!(
                "{file} lists no server, and this server has no data. {remedy}"
            ));
        }
        tracing::warn!("{file} lists no server, and this server starts with its data. {remedy}");
    }
    for option in &options.ignored {
        tracing::warn!("option {option} has no effect on this server");
    }
    let mut servers = match setup.pod {
        Some(_) => Assigned::Final(options.servers.clone()),
        None => ids::at_start(options, &options.own()?),
    };
    while let Some(revised) = run(setup, &listening, limit, servers, metrics.as_ref(), &stop)? {
        tracing::info!("starting again: the listed servers have other ids than this one assumed");
        servers = Assigned::Guessed(revised);
    }
    Ok(())
}

/// Runs the server with these ids. Returns others if it has to begin again with them.
fn run(
    setup: &Setup,
    listening: &Listening,
    limit: Limit,
    servers: Assigned,
    metrics: Option<&Endpoint>,
    stop: &AtomicBool,
) -> Result<Option<Vec<Server>>, String> {
    let (servers, listed) = match servers {
        Assigned::Final(servers) => (servers, None),
        Assigned::Guessed(servers) => (servers, Some(Arc::new(setup.options.clone()))),
    };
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
    let http = listener
        .local_addr()
        .map_err(|error| format!("{listen}: {error}"))?;
    let grpc_port = setup.grpc_port;
    let bound = runtime.block_on(listen_for_grpc(http, grpc_port));
    let incarnation = getrandom::u64().map_err(|error| format!("no random number: {error}"))?;
    let shared = Arc::new(Shared::default());
    let node = setup.timing.apply(node_builder(&options, listening)?);
    setup.timing.log();
    let request_timeout = setup
        .timing
        .request_timeout(crate::options::REQUEST_TIMEOUT);
    let node = node.proposal_timeout(request_timeout);
    let node = node.found_with_all(common::start::bootstraps_with_all()?);
    let node = node.max_version(setup.max_command_version.unwrap_or(u16::MAX));
    let node = match &setup.pod {
        Some(pod) => pod.apply(node).cluster(pod.cluster_name()),
        None => node.renumber(true).follow_list(setup.follows_list),
    };
    // Start and shutdown block, so they are outside of the runtime.
    let node = node.start(Machine::new(shared.clone()));
    let node = node.map_err(|error| error.to_string())?;
    let _scaler = match &setup.pod {
        Some(pod) => pod.follow(&node, options.own()?.raft_port)?,
        None => None,
    };
    let quota = tasks::quota::spawn(node.clone(), limit, shared.usage.clone())?;
    let scheme = options.client_tls.as_ref().map_or("http", |_| "https");
    tracing::info!("listening on {scheme}://{listen}{}", options.context_path);
    let monitor = Monitor::new(
        &node,
        &options.data_dir,
        &options.guard,
        options.client_tls.as_ref(),
    );
    let reporter = Reporter::new(&node, setup.timing);
    let budgets = Budgets::default();
    let app = App {
        monitor: monitor
            .with_health(reporter.health())
            .with_usage(&shared.usage),
        health: reporter.health().clone(),
        node: node.clone(),
        shared,
        options,
        own_login_scope: setup.login_scope.into(),
        request_timeout,
        naming: Local::new(&budgets),
        budgets,
        connections: Connections::new(incarnation),
        encodings: Default::default(),
        liveness: Default::default(),
        passwords: Default::default(),
        readiness: Default::default(),
    };
    let has_database = app.options.database().is_some();
    app.readiness
        .may_await_import
        .store(has_database, Ordering::Relaxed);
    let app = Arc::new(app);
    if let Some(endpoint) = metrics {
        let running = Arc::downgrade(&app);
        app.monitor.report_if(endpoint, move || {
            if running.upgrade().is_some_and(|app| app.serves_grpc()) {
                Ok(())
            } else {
                Err("the port for gRPC is not open".into())
            }
        });
    }
    runtime.spawn(first_admin::create(
        app.clone(),
        setup.admin_password.clone(),
    ));
    if let Some(file) = setup.file.clone() {
        runtime.spawn(tasks::settings::watch(app.clone(), file));
    }
    if setup.follows_list && setup.pod.is_none() {
        runtime.spawn(tasks::moved::move_voter_record(app.clone()));
    }
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    if let Some(probes) = setup.probes.clone() {
        runtime.spawn(accept_probes(
            http,
            probes,
            app.clone(),
            connections.clone(),
        ));
    }
    let grpc = until_listening(bound, http, grpc_port);
    process::notify_ready();
    let revised = runtime.block_on(async {
        tokio::select! {
            revised = accept(listener, grpc, app.clone(), connections, listed, stop) => revised,
            () = tasks::serve_cluster(app, reporter) => None,
        }
    });
    if let Some(endpoint) = metrics {
        monitor::withdraw(endpoint);
    }
    // Ends what is left of the connections, and with them the other handles of the node.
    runtime.shutdown_timeout(Duration::from_secs(1));
    node.shutdown().map_err(|error| error.to_string())?; // The fault, if it had stopped.
    let _ = quota.join(); // A panic has been logged.
    tracing::info!("node shut down");
    Ok(revised)
}

/// Opens the port for gRPC beside the address for HTTP.
async fn listen_for_grpc(mut addr: SocketAddr, port: Option<u16>) -> io::Result<TcpListener> {
    let port = port.or(addr.port().checked_add(GRPC_PORT_OFFSET));
    addr.set_port(port.ok_or_else(|| io::Error::other("the port for HTTP plus 1,000 is no port"))?);
    let listener = TcpListener::bind(addr).await;
    let listener = listener.map_err(|error| io::Error::other(format!("{addr}: {error}")))?;
    tracing::info!("listening for gRPC on {}", listener.local_addr()?);
    Ok(listener)
}

/// Repeats [`listen_for_grpc`] if the first attempt has failed.
async fn until_listening(
    mut bound: io::Result<TcpListener>,
    http: SocketAddr,
    port: Option<u16>,
) -> TcpListener {
    if let Err(error) = &bound {
        tracing::warn!(
            "gRPC is not served: {error}. Clients of Nacos 2 and 3 cannot connect, so the server is not ready. Free the port, or set --grpc-port"
        );
    }
    loop {
        if let Ok(listener) = bound {
            return listener;
        }
        sleep(BIND_RETRY_INTERVAL).await;
        bound = listen_for_grpc(http, port).await;
    }
}

fn node_builder(options: &Options, listening: &Listening) -> Result<Builder, String> {
    let own = options.own()?;
    let members = options.members(&own);
    let node = Node::builder(NodeId(own.id), &options.data_dir, members);
    // The longest content, with all else that describes a configuration.
    let max_entry_bytes = MAX_CONTENT + (128 << 10);
    let node = common::capacity::fit_log(node, max_entry_bytes)
        .max_entry_bytes(max_entry_bytes)
        .quick_restart(true)
        .rejoin_with_empty_dir(options.rejoin)
        .guard(options.guard.clone());
    Ok(match &listening.peers {
        Some(addr) => node.listen(addr),
        None => node,
    })
}

fn routes(app: Arc<App>) -> Router {
    let v1 = Router::new()
        .merge(config::routes())
        .merge(naming::routes())
        .merge(raftcore::routes())
        .merge(monitoring::routes())
        .merge(console::routes())
        .merge(access::routes())
        .layer(middleware::from_fn_with_state(app.clone(), access::guard));
    let context_path = &app.options.context_path;
    console::pages(context_path)
        .merge(monitoring::beside_v1(&app))
        .merge(enveloped::routes(&app, v1.clone()))
        .nest(&format!("{context_path}/v1"), v1)
        .with_state(app)
}

/// Ends with other ids for the `listed` servers, if this one has guessed them wrong.
async fn revise_ids(app: Arc<App>, listed: Option<Arc<Options>>) -> Vec<Server> {
    while let Some(listed) = &listed
        && listed.servers.len() > 1
    {
        sleep(SURVEY_INTERVAL).await;
        let (running, listed, status) = (app.clone(), listed.clone(), app.node.status());
        if status.last == 0 {
            let revised = spawn_blocking(move || ids::revised(&listed, &running.options)).await;
            if let (Ok(Some(revised)), 0) = (revised, app.node.status().last) {
                return revised;
            }
            continue;
        }
        match spawn_blocking(move || ids::checked(&listed, &running.options, &status)).await {
            Ok(Assigned::Guessed(servers)) if servers != app.options.servers => return servers,
            Ok(Assigned::Guessed(_)) => {}
            Ok(Assigned::Final(_)) | Err(_) => break,
        }
    }
    std::future::pending().await
}

/// Serves clients until a signal comes, the node has stopped by itself, or the servers get other
/// ids.
async fn accept(
    listener: TcpListener,
    grpc: impl Future<Output = TcpListener> + Send + 'static,
    app: Arc<App>,
    connections: Arc<Semaphore>,
    listed: Option<Arc<Options>>,
    stop: &AtomicBool,
) -> Option<Vec<Server>> {
    let signalled = async {
        while !stop.load(Ordering::Relaxed) {
            sleep(STOP_CHECK_INTERVAL).await;
        }
    };
    let mut watch = app.node.watch();
    let stopped = async move { while watch.changed().await.is_some() {} };
    let over = async {
        tokio::select! {
            () = stopped => None,
            () = signalled => None,
            revised = revise_ids(app.clone(), listed) => Some(revised),
        }
    };
    tokio::pin!(over);
    // All end with the runtime.
    tokio::spawn(readiness::keep(app.clone()));
    tasks::spawn_local_work(&app);
    let grpc = tokio::spawn(accept_grpc(grpc, app.clone(), connections.clone()));
    let graceful = GracefulShutdown::new();
    let routes = routes(app.clone());
    tracing::trace!(?routes, "routes of HTTP"); // `tests/costs` needs a case for each.
    let service = TowerToHyperService::new(routes);
    let revised = loop {
        let (stream, client, peer, permit) = tokio::select! {
            revised = &mut over => break revised,
            admitted = admit(&listener, &connections) => admitted,
        };
        let (service, watcher) = ((app.clone(), service.clone()), graceful.watcher());
        let tls = app.options.client_tls.as_ref().map(TlsServer::config);
        tokio::spawn(async move {
            match tls {
                None => connection::serve(stream, client, peer, service, watcher).await,
                Some(tls) => {
                    if let Some(stream) = handshake(stream, client, tls).await {
                        connection::serve(stream, client, peer, service, watcher).await
                    }
                }
            }
            drop(permit);
        });
    };
    drop(listener);
    grpc.abort();
    app.shared.listeners.end();
    // Each connection of gRPC sends its GOAWAY.
    let sent_away = async {
        while !app.connections.all().is_empty() {
            app.connections.send_all_away();
            sleep(STOP_CHECK_INTERVAL).await;
        }
    };
    let closed = async { tokio::join!(sent_away, graceful.shutdown()) };
    let leaderless = async {
        // The first pause lets the answers leave that need no leader.
        sleep(STOP_CHECK_INTERVAL).await;
        while process::expects_outcomes(&app.node) {
            sleep(STOP_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = timeout(SHUTDOWN_TIMEOUT, closed) => {}
        () = leaderless => {}
    }
    revised
}

/// Answers the probes on the port of Nacos's console, beside the address for HTTP. Several servers
/// on a machine may have the same port in their files, so one that is taken stops no server.
async fn accept_probes(
    mut addr: SocketAddr,
    probes: Probes,
    app: Arc<App>,
    connections: Arc<Semaphore>,
) {
    addr.set_port(probes.port);
    let listener = match TcpListener::bind(addr).await {
        Ok(listener) => listener,
        Err(error) => {
            tracing::warn!(
                "console probes are not served: {addr}: {error}. Free the port, or set nacos.console.port"
            );
            return;
        }
    };
    tracing::info!("listening for console probes on {addr}");
    let routes = monitoring::console_probes(&probes.context_path).with_state(app.clone());
    let service = (app, TowerToHyperService::new(routes));
    let graceful = GracefulShutdown::new();
    loop {
        let (stream, client, peer, permit) = admit(&listener, &connections).await;
        let served = connection::serve(stream, client, peer, service.clone(), graceful.watcher());
        tokio::spawn(async move {
            served.await;
            drop(permit);
        });
    }
}

async fn accept_grpc(
    listener: impl Future<Output = TcpListener>,
    app: Arc<App>,
    connections: Arc<Semaphore>,
) {
    let listener = listener.await;
    app.readiness.serves_grpc.store(true, Ordering::Relaxed);
    loop {
        let (stream, client, _, permit) = admit(&listener, &connections).await;
        let app = app.clone();
        let Some(tls) = app.options.client_tls.as_ref().map(TlsServer::config) else {
            tokio::spawn(async move {
                grpc::transport::serve(stream, client, app).await;
                drop(permit);
            });
            continue;
        };
        let mut tls = ServerConfig::clone(&tls);
        tls.alpn_protocols = vec![b"h2".to_vec()];
        tokio::spawn(async move {
            if let Some(stream) = handshake(stream, client, Arc::new(tls)).await {
                grpc::transport::serve(stream, client, app).await;
            }
            drop(permit);
        });
    }
}

/// Waits for the next connection for which there is free capacity.
async fn admit(
    listener: &TcpListener,
    connections: &Arc<Semaphore>,
) -> (TcpStream, SocketAddr, Peer, OwnedSemaphorePermit) {
    loop {
        match (
            listener.accept().await,
            connections.clone().try_acquire_owned(),
        ) {
            (Ok((stream, client)), Ok(permit)) => {
                // After an error it is closed already.
                if let Ok(peer) = connection::prepare(&stream) {
                    return (stream, client, peer, permit);
                }
            }
            // The client sees a closed connection, and tries another server.
            (Ok((_, client)), Err(_)) => {
                clients::cut_off_with(
                    client,
                    "the server has its maximum of connections",
                    MAX_CONNECTIONS,
                );
            }
            (Err(error), _) => {
                // Usually too many open files: those that close free up capacity.
                if let Some(suppressed) = clients::due("accept") {
                    tracing::warn!(suppressed, "no connection accepted: {error}");
                }
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// A client without TLS, or without the certificate that it needs, finds the connection closed.
async fn handshake(
    stream: TcpStream,
    client: SocketAddr,
    tls: Arc<ServerConfig>,
) -> Option<TlsStream<TcpStream>> {
    match timeout(HEAD_TIMEOUT, TlsAcceptor::from(tls).accept(stream)).await {
        Ok(Ok(stream)) => return Some(stream),
        Ok(Err(error)) => clients::failed(client, &error),
        Err(_) => clients::cut_off(client, "its TLS handshake has timed out"),
    }
    None
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    #[test]
    fn the_replicas_of_a_pod_replace_a_leftover_list() {
        let flags = ["nacos", "--pod", "a-0.b.c.svc", "--replicas", "3"];
        let flags = PodOptions::augment_args(Command::new("nacos")).get_matches_from(flags);
        let pod = PodOptions::from_arg_matches(&flags).expect("valid");
        let mut setup = Setup::from(Options::default());
        setup.options.set_servers(["stale"]).expect("a server");
        setup.take_pod(&pod).expect("it starts");
        assert_eq!(setup.options.servers.len(), 3);
        assert!(setup.options.ignored.concat().contains("--pod"));
    }
}
