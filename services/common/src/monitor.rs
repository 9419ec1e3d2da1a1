//! The metrics and the probes of a server: `/metrics`, `/healthz` and `/readyz`.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use clap::Args;
pub use monitoring::{CONTENT_TYPE, Endpoint, readiness_after_round};
use monitoring::{Metrics, Registry, ServerMetrics, ServerStatus, readiness};
use net::TlsServer;
use ringraft::Node;
use ringraft::options::Guard;
use x509_parser::parse_x509_certificate;

use crate::health::Health;
use crate::quota::Usage;
use crate::watchdog::Liveness;

/// Segments lie this deep in a data directory at most.
const SEGMENT_DEPTH: usize = 4;

/// The option of a command line for the [`Endpoint`].
#[derive(Clone, Debug, Args)]
#[command(about = None, long_about = None)]
pub struct MonitorOptions {
    /// Where to serve metrics and health over HTTP: /metrics for Prometheus, /healthz and /readyz
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_addr)]
    metrics: Option<String>,
}

impl MonitorOptions {
    /// The address for [`Endpoint::start`].
    pub fn addr(&self) -> Option<&str> {
        self.metrics.as_deref()
    }
}

fn parse_addr(text: &str) -> Result<String, String> {
    match text.rsplit_once(':').map(|(_, port)| port.parse::<u16>()) {
        Some(Ok(_)) => Ok(text.into()),
        _ => Err(format!("{text:?} does not have the form HOST:PORT")),
    }
}

/// The sources of a server's metrics.
#[derive(Clone, Debug)]
pub struct Monitor {
    node: Node,
    data_dir: PathBuf,
    guard: Guard,
    client_tls: Option<TlsServer>,
    cluster_name: Option<String>,
    health: Option<Health>,
    liveness: Option<Liveness>,
    usage: Option<Usage>,
}

impl Monitor {
    /// `data_dir` and `guard` are those that the node was started with.
    pub fn new(
        node: &Node,
        data_dir: &Path,
        guard: &Guard,
        client_tls: Option<&TlsServer>,
    ) -> Self {
        Self {
            node: node.clone(),
            data_dir: data_dir.into(),
            guard: guard.clone(),
            client_tls: client_tls.cloned(),
            cluster_name: None,
            health: None,
            liveness: None,
            usage: None,
        }
    }

    /// Shows this name for the cluster, in place of its id.
    #[must_use]
    pub fn named(mut self, cluster_name: &str) -> Self {
        self.cluster_name = Some(cluster_name.into());
        self
    }

    /// The server is ready only while it also has this health.
    #[must_use]
    pub fn with_health(mut self, health: &Health) -> Self {
        self.health = Some(health.clone());
        self.with_liveness(&health.liveness)
    }

    /// Both probes fail while the server's event loop hangs.
    #[must_use]
    pub fn with_liveness(mut self, liveness: &Liveness) -> Self {
        self.liveness = Some(liveness.clone());
        self
    }

    /// Shows the size of the state, and its quota.
    #[must_use]
    pub fn with_usage(mut self, usage: &Usage) -> Self {
        self.usage = Some(usage.clone());
        self
    }

    /// Lets the endpoint answer for the node.
    pub fn report(&self, endpoint: &Endpoint) {
        self.report_with(endpoint, |_| {});
    }

    /// [`report`](Self::report), with the metrics that `register` adds.
    pub fn report_with(&self, endpoint: &Endpoint, register: impl FnOnce(&mut Registry)) {
        let (mut registry, server) = (self.registry(), self.clone());
        register(&mut registry);
        let probed = self.clone();
        endpoint.report_with_liveness(
            registry,
            move || server.readiness(),
            move || probed.check_alive(),
        );
    }

    /// [`report`](Self::report) for a server that is ready only while `check` succeeds, too.
    pub fn report_if(
        &self,
        endpoint: &Endpoint,
        check: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) {
        let (server, probed) = (self.clone(), self.clone());
        let readiness = move || check().and_then(|()| server.readiness());
        endpoint.report_with_liveness(self.registry(), readiness, move || probed.check_alive());
    }

    /// The diagnosis of `/healthz`.
    ///
    /// # Errors
    /// The reason why the server needs a restart.
    pub fn check_alive(&self) -> Result<(), String> {
        self.liveness.as_ref().map_or(Ok(()), Liveness::check_alive)
    }

    /// The metrics as text of the [`CONTENT_TYPE`]. Reads the data directory, so it may block.
    ///
    /// # Errors
    /// A metric cannot be written.
    pub fn text(&self) -> Result<String, fmt::Error> {
        let mut text = String::new();
        monitoring::encode(&mut text, &self.registry())?;
        Ok(text)
    }

    fn readiness(&self) -> Result<(), String> {
        self.liveness
            .as_ref()
            .map_or(Ok(()), Liveness::check_ready)?;
        readiness(&self.node)?;
        let health = self.health.as_ref().map_or(Ok(()), Health::check);
        health.map_err(|why| why.to_string())
    }

    fn registry(&self) -> Registry {
        let (mut registry, node, server) = (Registry::default(), self.node.clone(), self.clone());
        registry.register_collector(Box::new(Metrics::new(move || vec![node.status()])));
        registry.register_collector(Box::new(ServerMetrics::new(move || vec![server.status()])));
        registry
    }

    fn status(&self) -> ServerStatus {
        let mut status = ServerStatus::from(self.node.status());
        status.cluster_name.clone_from(&self.cluster_name);
        status.log_bytes = segment_bytes(&self.data_dir, SEGMENT_DEPTH);
        status.state_bytes = self.usage.as_ref().map(Usage::used_bytes);
        status.quota_bytes = self.usage.as_ref().and_then(Usage::quota_bytes);
        let clients = self.client_tls.as_ref().map(TlsServer::certificates);
        let chains = [
            ("peers", self.guard.certificates()),
            ("clients", clients.unwrap_or_default()),
        ];
        let expiries = chains
            .iter()
            .filter_map(|(port, chain)| Some((*port, expiry(chain)?)));
        status.expiries = expiries.collect();
        status
    }
}

/// Ends the [report](Monitor::report) for a node that stops. The endpoint then holds no handle of
/// it, and is not ready.
pub fn withdraw(endpoint: &Endpoint) {
    endpoint.report(Registry::default(), || Err("the node is stopping".into()));
}

/// When the first certificate of a chain expires, in seconds since 1970.
fn expiry(chain: &[Vec<u8>]) -> Option<u64> {
    let chain = chain
        .iter()
        .filter_map(|der| parse_x509_certificate(der).ok());
    let ends = chain.map(|(_, certificate)| certificate.validity().not_after.timestamp());
    ends.min().map(|end| end.try_into().unwrap_or(0))
}

/// The size of all segments below `dir`. A file that is removed meanwhile does not count.
fn segment_bytes(dir: &Path, depth: usize) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    // Collected, so that only one directory is open at a time.
    let paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    let bytes = |path: &PathBuf| match fs::metadata(path) {
        Ok(of) if of.is_dir() && depth > 1 => segment_bytes(path, depth - 1),
        Ok(of) if path.extension().is_some_and(|is| is == "seg") => of.len(),
        _ => 0,
    };
    paths.iter().map(bytes).sum()
}
