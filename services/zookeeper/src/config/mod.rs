//! The options of a server. They are ZooKeeper's own, so that an existing configuration can be
//! used.

mod ensemble;
mod images;
mod options;
mod read;
mod refused;
mod script;
mod security;
mod sources;
mod summary;
#[cfg(test)]
mod tests;
mod unread;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use common::timing::Timing;
use net::{HostCheck, TlsMode};
use ringraft::options::Guard;

pub use self::sources::Sources;
use crate::auth;
use crate::protocol::server_line::{ServerLine, is_wildcard};
use crate::store::notifications::CLIENT_MEMORY_BYTES;
use crate::tls::{KeyStore, Protection, Suites, Tls, Versions};

/// The options of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Where the data is.
    pub data_dir: PathBuf,
    /// The address for clients without TLS, as `host:port`.
    pub client_addr: Option<String>,
    /// For clients with TLS.
    pub tls: Option<Tls>,
    /// The name in the certificate of one who may do everything.
    pub super_certificate: Option<String>,
    /// The id of this server.
    pub id: u32,
    /// All servers; empty for one that is alone.
    pub servers: Vec<ServerLine>,
    /// The unit of other times, in milliseconds.
    pub tick_time: i32,
    /// The shortest timeout of a session, in milliseconds.
    pub min_session_timeout: i32,
    /// The longest timeout of a session, in milliseconds.
    pub max_session_timeout: i32,
    /// The longest request, in bytes (`jute.maxbuffer`). The server takes 16 MiB less 64 KiB at
    /// most.
    pub max_request: usize,
    /// Connections from one address; 0: any number.
    pub max_connections: usize,
    /// The four-letter words that are answered; `*` for all.
    pub words: Vec<String>,
    /// Whether clients may change the servers (`reconfigEnabled`).
    pub may_reconfigure: bool,
    /// Whether the server answers queries of clients that accept that, while it is cut off from the
    /// others (`readonlymode.enabled`).
    pub read_only_mode: bool,
    /// Whether quotas refuse requests, or are only kept up to date (`enforceQuota`).
    pub enforces_quotas: bool,
    /// Clients may create nodes with a time limit (`extendedTypesEnabled`).
    pub has_time_limits: bool,
    /// This server's limit for the nodes and their data, in bytes (`maxMemory`). The lowest limit
    /// of all servers is the quota. 0: no limit. `None`: a share of this server's memory.
    pub max_memory: Option<u64>,
    /// The address for operators and their tools, as `host:port` (`admin.serverPort`).
    pub admin_addr: Option<String>,
    /// The address for metrics, as `host:port` (`metricsProvider.httpPort`).
    pub metrics_addr: Option<String>,
    /// Protects the connections between the servers with TLS (`sslQuorum`).
    pub peer_tls: Option<PeerTls>,
    /// `user:hash` of one who may do everything.
    pub super_digest: Option<String>,
    /// The options in the file that have no effect here.
    pub ignored: Vec<String>,
}

/// All options of a server: a [`Config`], and those that came after its fields were fixed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Setup {
    /// Most of them.
    pub config: Config,
    /// The members follow the `server.N` lines, and a lost directory is recovered automatically
    /// (`followServerList`). On by default.
    pub follows_list: bool,
    /// The name of the ensemble (`clusterName`). Servers of ensembles with different names refuse
    /// each other at once.
    pub cluster_name: String,
    /// The server listens for the others on all addresses, and not only on that of its line
    /// (`quorumListenOnAllIPs`).
    pub listens_on_all_addresses: bool,
    /// The port on which it does so, for either reason. A start sets it (`own_address.rs`).
    pub(crate) wildcard_port: Option<u16>,
    /// The server is a pod (`pod.rs`).
    pub(crate) pod: Option<common::pod::Pod>,
    pub(crate) settings: Settings,
}

/// The options that come only from a file, a property or a variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) auth: auth::Options,
    pub(crate) tls: TlsSettings,
    pub(crate) admin: AdminSettings,
    /// The only server of a list calls itself `standalone` (`standaloneEnabled`).
    pub(crate) may_stand_alone: bool,
    /// A connection without a session is closed after this silence (`nio.sessionlessCnxnTimeout`).
    pub(crate) silence: Duration,
    /// Bytes for the requests, replies, events and watches of all clients (`maxClientMemory`).
    /// `None`: a share of this server's memory.
    pub(crate) client_memory: Option<usize>,
    /// Changes are logged with those who have asked for them (`audit.enable`).
    pub(crate) audits: bool,
    /// `0.0.0.0` does not include IPv6 (`java.net.preferIPv4Stack`).
    pub(crate) prefers_ipv4: bool,
    /// `initLimit` and `syncLimit`, which only the word `conf` shows.
    pub(crate) limits: [i32; 2],
    /// `electionTimeoutMs`, `snapshotBytesPerSecond` and `catchUpBytes`.
    ///
    /// The timeout is not `syncLimit` ticks, because the files of distributions would then make a
    /// failover many times slower.
    pub(crate) timing: Timing,
    /// How long a container stays that never had a child
    /// (`znode.container.maxNeverUsedIntervalMs`).
    pub(crate) max_unused_container_ms: Option<i64>,
    /// An import needs no snapshot (`snapshot.trust.empty`).
    pub(crate) trusts_log_alone: bool,
    /// Entries between two snapshots of a small tree (`snapCount`).
    pub(crate) snap_count: u64,
    /// The ensemble switches to no later version of the commands (`maxCommandVersion`).
    pub(crate) max_command_version: Option<u16>,
    /// A setting without an effect that asks for an ensemble, with its source.
    pub(crate) unread_list: Option<String>,
    /// The file that `dynamicConfigFile` names, if no source has a server.
    pub(crate) empty_list: Option<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            auth: auth::Options::default(),
            tls: TlsSettings::default(),
            admin: AdminSettings::default(),
            may_stand_alone: true,
            silence: Duration::from_secs(10),
            client_memory: None,
            audits: false,
            prefers_ipv4: false,
            limits: [0; 2],
            timing: Timing::default(),
            max_unused_container_ms: None,
            trusts_log_alone: false,
            snap_count: 100_000,
            max_command_version: None,
            unread_list: None,
            empty_list: None,
        }
    }
}

/// The settings that [`Tls`] and [`PeerTls`] have no field for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsSettings {
    /// `ssl.clientAuth=want`.
    pub(crate) is_certificate_optional: bool,
    /// `ssl.enabledProtocols`.
    pub(crate) versions: Versions,
    /// `ssl.ciphersuites` and `ssl.quorum.ciphersuites`.
    pub(crate) suites: Suites,
    pub(crate) peer_suites: Suites,
    /// `clientPort` takes TLS too (`client.portUnification`).
    pub(crate) unified: Option<Protection>,
    /// The passwords of the key store and of the trust store below `ssl.quorum`.
    pub(crate) peer_passwords: [String; 2],
    /// The port for the other servers takes connections with TLS and without (`portUnification`).
    pub(crate) peer_mode: Option<TlsMode>,
    /// `ssl.quorum.hostnameVerification` and `ssl.quorum.clientHostnameVerification`.
    pub(crate) verified_hosts: Option<VerifiedHosts>,
}

/// The peers whose certificates have to name their hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VerifiedHosts {
    Dialed,
    All,
}

/// The options of the admin server, apart from its address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AdminSettings {
    /// The prefix of the commands' paths, if not `/commands` (`admin.commandURL`).
    pub(crate) prefix: Option<String>,
    /// `admin.forceHttps` or `admin.portUnification`.
    pub(crate) https: Option<Protection>,
    pub(crate) is_https_forced: bool,
    /// Clients on other machines need no secret (`admin.allowRemote`).
    pub(crate) allows_remote: bool,
    /// `admin.snapshot.enabled` and `admin.restore.enabled`.
    pub(crate) gives_snapshots: Option<bool>,
    pub(crate) restores: Option<bool>,
    /// The shortest time between two snapshots, and between two restores
    /// (`admin.rateLimiterIntervalInMS`).
    pub(crate) interval: Duration,
}

impl From<Config> for Setup {
    fn from(config: Config) -> Self {
        Self {
            config,
            follows_list: true,
            cluster_name: DEFAULT_NAME.into(),
            listens_on_all_addresses: false,
            wildcard_port: None,
            pod: None,
            settings: Settings::default(),
        }
    }
}

/// The key stores for the connections between the servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTls {
    /// The certificate of this server and its key.
    pub keys: PathBuf,
    /// The certificates of the authorities that certify the servers.
    pub authorities: PathBuf,
}

/// The longest request unless `jute.maxbuffer` says otherwise.
const MAX_REQUEST: usize = 0xf_ffff;
/// The longest request whatever `jute.maxbuffer` says: an entry of the log has up to 16 MiB, and
/// holds more than the request.
pub(crate) const LONGEST_REQUEST: usize = (16 << 20) - (64 << 10);
/// The name of an ensemble without that option. The addresses cannot serve as one: each server may
/// spell them in its own way.
pub(crate) const DEFAULT_NAME: &str = "zookeeper";
/// The four-letter words for probes and metrics. They show no client, session, path or setting, and
/// change nothing.
pub(crate) const MONITORING_WORDS: [&str; 6] = ["dirs", "isro", "mntr", "ruok", "srvr", "wchs"];
/// The only group of a server.
pub(crate) const GROUP: u32 = 0;
/// The port at which pods reach each other.
pub(crate) const POD_PORT: u16 = 2888;

impl Setup {
    /// The limit for all clients, in a process with `memory_bytes`.
    pub(crate) fn client_memory(&self, memory_bytes: u64) -> usize {
        let share = usize::try_from(memory_bytes / 4).unwrap_or(usize::MAX);
        let default = share.min(CLIENT_MEMORY_BYTES).max(self.min_client_memory());
        self.settings.client_memory.unwrap_or(default)
    }

    /// Less would leave no memory for the longest request beside the watches.
    fn min_client_memory(&self) -> usize {
        32 * self.config.longest_request().max(1 << 20)
    }

    /// Returns the protection of the connections between the servers.
    pub(crate) fn peer_guard(&self) -> Result<Guard, String> {
        let Some(PeerTls { keys, authorities }) = self.config.peer_tls.clone() else {
            return Ok(Guard::default());
        };
        let [of_keys, of_authorities] = self.settings.tls.peer_passwords.clone();
        let store = |path, password| KeyStore { path, password };
        let protection = Protection {
            key_store: store(keys, of_keys),
            trust_store: Some(store(authorities, of_authorities)),
            is_certificate_optional: false,
            versions: Versions::Only13,
            suites: self.settings.tls.peer_suites.clone(),
        };
        let guard = protection.guard(self.settings.tls.peer_mode.unwrap_or(TlsMode::Required))?;
        if let Some(hosts) = self.settings.tls.verified_hosts {
            guard.verify_hosts(HostCheck {
                matches: crate::tls::host_name::matches,
                includes_accepted: hosts == VerifiedHosts::All,
            });
        }
        Ok(guard)
    }

    fn has_client_tls(&self) -> bool {
        self.config.tls.is_some() || self.settings.tls.unified.is_some()
    }

    /// Returns the protection of `secureClientPort`.
    pub(crate) fn client_protection(&self) -> Option<Protection> {
        self.config.tls.as_ref().map(|tls| Protection {
            key_store: tls.key_store.clone(),
            trust_store: tls.trust_store.clone(),
            is_certificate_optional: self.settings.tls.is_certificate_optional,
            versions: self.settings.tls.versions,
            suites: self.settings.tls.suites.clone(),
        })
    }
}

impl Config {
    /// A server that is alone. It answers all four-letter words on a loopback address, and only
    /// those for monitoring on any other.
    pub fn alone(data_dir: impl Into<PathBuf>, client_addr: impl Into<String>) -> Self {
        let client_addr = client_addr.into();
        Self {
            data_dir: data_dir.into(),
            words: default_words(is_loopback(&client_addr)),
            client_addr: Some(client_addr),
            tls: None,
            super_certificate: None,
            id: 1,
            servers: Vec::new(),
            tick_time: 2000,
            min_session_timeout: 4000,
            max_session_timeout: 40_000,
            max_request: MAX_REQUEST,
            max_connections: 60,
            may_reconfigure: false,
            read_only_mode: false,
            enforces_quotas: false,
            has_time_limits: true,
            max_memory: None,
            admin_addr: None,
            metrics_addr: None,
            peer_tls: None,
            super_digest: None,
            ignored: Vec::new(),
        }
    }

    /// Where this server keeps its data: in the folder `ringraft` of the data directory. A node
    /// that was restored one level above or below is used there, so that the server does not begin
    /// empty beside it.
    pub(crate) fn node_dir(&self) -> PathBuf {
        let usual = self.data_dir.join("ringraft");
        let places = [usual.clone(), self.data_dir.clone(), usual.join("ringraft")];
        let found = places.into_iter().find(|dir| dir.join("host").is_file());
        found.unwrap_or(usual)
    }

    /// Whether [`node_dir`](Self::node_dir) belongs to a node. The folder alone does not show that:
    /// an operator or a killed first start may have made it. A node that was killed while it got
    /// another id may have nothing but its former group.
    pub(crate) fn has_node(&self) -> bool {
        let dir = self.node_dir();
        let names = ["host", "group-0", "group-0.former"];
        names.iter().any(|name| dir.join(name).exists())
    }

    /// The longest request that the server takes, in bytes.
    pub(crate) fn longest_request(&self) -> usize {
        self.max_request.min(LONGEST_REQUEST)
    }

    /// Refuses values with which the server would fail later.
    pub(crate) fn check(&self) -> Result<(), String> {
        let (tick, min, max) = (
            self.tick_time,
            self.min_session_timeout,
            self.max_session_timeout,
        );
        if tick <= 0 {
            return Err(format!(
                "tickTime: {tick} is no time; it is in milliseconds, from 1 on"
            ));
        }
        if !(1..=max).contains(&min) {
            return Err(format!(
                "minSessionTimeout is {min} and maxSessionTimeout is {max}: the first has to be from 1 up to the second. Unless they \
                 are set, they are 2 and 20 times tickTime"
            ));
        }
        let mut others = self.servers.iter().filter(|line| line.id != self.id);
        if let Some(ServerLine { id, addr, .. }) = others.find(|line| is_wildcard(&line.addr)) {
            return Err(format!(
                "server.{id}: nobody can connect to {addr}. Only the line of this server, which is {} according to myid, may have a \
                 wildcard; write the address of server {id}",
                self.id
            ));
        }
        Ok(())
    }
}

/// The four-letter words of a server without a configuration file. `is_local`: only this machine
/// reaches its ports for clients.
fn default_words(is_local: bool) -> Vec<String> {
    if is_local {
        vec!["*".into()]
    } else {
        MONITORING_WORDS.map(Into::into).into()
    }
}

fn is_loopback(addr: &str) -> bool {
    addr.starts_with("localhost:")
        || addr
            .parse()
            .is_ok_and(|it: SocketAddr| it.ip().is_loopback())
}
