//! The server's options. They also come from Nacos's own files and from the variables of its
//! container image (`settings.rs`).

mod database;
mod extras;
mod list;
mod login_scope;
mod members;
mod placeholders;
mod profiles;
mod protection;
mod settings;
mod sources;
#[cfg(test)]
mod tests;
mod token_key;

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use net::TlsServer;
use ringraft::options::Guard;
use ringraft::{Member, NodeId};

pub(crate) use self::extras::Probes;
pub(crate) use self::login_scope::{AtomicLoginScope, LoginScope};
pub(crate) use self::protection::read_login_switches;
pub(crate) use self::sources::letters;
pub use self::token_key::TokenKey;

/// How long a change waits for a leader and for capacity, with the default election timeout.
/// Clients give up after a few seconds more.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The host by which the list names this server. The first of these counts.
pub(crate) const OWN_HOST_KEYS: [&str; 2] = ["nacos.server.ip", "nacos.inetutils.ip-address"];

/// The options of a server.
#[derive(Clone, Debug)]
pub struct Options {
    /// Where the server stores its data.
    pub data_dir: PathBuf,
    /// Where it listens for clients.
    pub listen: Address,
    /// The path before those of all requests.
    pub context_path: String,
    /// All servers; empty if there is only this one.
    pub servers: Vec<Server>,
    /// This server's data is permanently lost, and it begins again with an empty directory.
    pub rejoin: bool,
    /// Protects the connections between the servers.
    pub guard: Guard,
    /// Clients have to use HTTPS, with this certificate.
    pub client_tls: Option<TlsServer>,
    /// Whether clients have to log in.
    pub auth: bool,
    /// Signs their tokens. Without it, the servers agree on one.
    pub token_key: Option<TokenKey>,
    /// How long a token is valid.
    pub token_seconds: u64,
    /// Options of the file that have no effect.
    pub ignored: Vec<String>,
}

/// `host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name or an IP address; an IPv6 address in brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// A line of `cluster.conf`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The server for its whole life. Without `?id=` its place in the list, from 1; a start gives a
    /// server that has another id already that one.
    pub id: u32,
    /// The server's address for clients.
    pub clients: Address,
    /// The server's port for the other servers: `?raft_port=`, or 1,000 less than that for clients.
    pub raft_port: u16,
}

impl Default for Options {
    /// One server on 127.0.0.1:8848/nacos with its data in `./data`.
    fn default() -> Self {
        Self {
            data_dir: "data".into(),
            listen: Address {
                host: "127.0.0.1".into(),
                port: 8848,
            },
            context_path: "/nacos".into(),
            servers: Vec::new(),
            rejoin: false,
            guard: Guard::default(),
            client_tls: None,
            auth: false,
            token_key: None,
            token_seconds: 18_000,
            ignored: Vec::new(),
        }
    }
}

/// A host as it stands before a port.
pub(crate) fn bracketed(host: &str) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]")
    } else {
        host.into()
    }
}

impl Server {
    pub(crate) fn member(&self) -> Member {
        let address = Address {
            host: self.clients.host.clone(),
            port: self.raft_port,
        };
        Member::voter(NodeId(self.id), address.to_string())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
        match port.parse() {
            Ok(port) if !host.is_empty() => Ok(Self {
                host: host.into(),
                port,
            }),
            _ => Err(format!("{text} is not an address like 127.0.0.1:8848")),
        }
    }
}
