//! The four-letter words with which operators and their tools ask a server for its state.

use std::fmt::Write;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use ringraft::status::{Role, Status};
use serde_json::Value;

use crate::admin::dump;
use crate::admin::metrics::{Descriptors, Sample};
use crate::clients::Clients;
use crate::clients::connection::Connection;
use crate::clients::latency::short_name;
use crate::config::{Config, Settings};
use crate::protocol::reconfiguration::lines;
use crate::store::notifications::Figures;

/// ZooKeeper's version whose behaviour this server has. Clients look at it.
pub(crate) const VERSION: &str = "3.9.0-ringraft, built on 2026-12-26 00:00 UTC";
/// ZooKeeper's default of what it traces.
pub(crate) const TRACE_MASK: i32 = 306;
const WORDS: [&str; 17] = [
    "ruok", "srvr", "stat", "conf", "cons", "crst", "srst", "dump", "envi", "mntr", "isro", "wchs",
    "wchc", "wchp", "dirs", "gtmk", "hash",
];

/// The server's state, from which the answers are made.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) config: &'a Config,
    pub(crate) settings: &'a Settings,
    pub(crate) figures: &'a Figures,
    pub(crate) clients: &'a Clients,
    pub(crate) status: Status,
    pub(crate) is_healthy: bool,
    /// Bytes of the files with the log and the snapshots, which are in one place.
    pub(crate) data_bytes: u64,
    pub(crate) descriptors: Descriptors,
    pub(crate) received: u64,
    pub(crate) started: Instant,
}

/// The answer to what a connection begins with; `None` if that is no such word.
pub(crate) fn answer(first: &[u8], context: &Context<'_>) -> Option<String> {
    let word = std::str::from_utf8(first).ok()?;
    if !WORDS.contains(&word) {
        return None;
    }
    Some(if context.allows(word) {
        context.tell(word)
    } else {
        format!("{word} is not executed because it is not in the whitelist.\n")
    })
}

impl Context<'_> {
    pub(crate) fn is_serving(&self) -> bool {
        self.is_healthy && self.status.leader.is_some()
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.config.read_only_mode && self.status.is_member && self.status.leader.is_none()
    }

    pub(crate) fn answers_queries(&self) -> bool {
        self.is_serving() || self.is_read_only()
    }

    /// ZooKeeper's sentence, and the reason if it is more than the lack of a leader.
    pub(crate) fn not_serving(&self) -> String {
        let text = "This ZooKeeper instance is not currently serving requests";
        match (self.status.why_not_member()).or(self.status.list_problem.clone()) {
            Some(why) => format!("{text}\n{why}"),
            None => text.into(),
        }
    }

    /// Whether the server will not serve again by itself. As in ZooKeeper, one that has yet to join
    /// is well.
    pub(crate) fn needs_operator(&self) -> bool {
        // One that was removed before its start. One that joins looks the same only until it has
        // fetched its own entry.
        let has_left = !self.status.is_member && self.status.last > 0;
        self.status.removed || self.status.excluded.is_some() || has_left
    }

    pub(crate) fn mode(&self) -> &'static str {
        let (lines, members) = (self.config.servers.len(), self.status.members.list.len());
        match self.status.role {
            _ if self.is_read_only() => "read-only",
            _ if lines == 0 || (lines, members, self.settings.may_stand_alone) == (1, 1, true) => {
                "standalone"
            }
            Role::Leader => "leader",
            Role::Learner => "observer",
            _ => "follower",
        }
    }

    pub(crate) fn ends_sessions(&self) -> bool {
        self.status.role == Role::Leader
    }

    /// `zkServer.sh status` needs `srvr`, and read-only clients need `isro`.
    pub(crate) fn allows(&self, word: &str) -> bool {
        let (allowed, is_needed) = (
            &self.config.words,
            word == "srvr" || word == "isro" && self.config.read_only_mode,
        );
        is_needed || allowed.iter().any(|one| one == "*" || one == word)
    }

    fn tell(&self, word: &str) -> String {
        match word {
            "ruok" if !self.needs_operator() => "imok".into(),
            "crst" => "Connection stats reset.\n".into(),
            "srst" => "Server stats reset.\n".into(),
            "isro" if self.is_serving() => "rw".into(),
            "isro" if self.is_read_only() => "ro".into(),
            "isro" => "null".into(),
            "hash" => String::new(),
            "gtmk" => TRACE_MASK.to_string(),
            "envi" => format!("Environment:\nzookeeper.version={VERSION}\n"),
            "conf" => self.conf(),
            _ if !self.answers_queries() => self.not_serving() + "\n",
            "srvr" | "stat" => self.srvr(word == "stat"),
            "cons" => self.connections(true),
            "mntr" => self.mntr(),
            "dirs" => {
                let bytes = self.data_bytes;
                format!("datadir_size: {bytes}\nlogdir_size: {bytes}\n")
            }
            // What the state machine adds to this follows.
            "dump" => dump::sessions(self.clients, self.config.tick_time, self.ends_sessions()),
            "wchs" | "wchc" | "wchp" => String::new(),
            _ => format!("{word} is not supported by this server\n"),
        }
    }

    fn conf(&self) -> String {
        let (config, bytes) = (self.config, self.data_bytes);
        let dir = config.data_dir.display();
        let mut out = format!(
            "clientPort={}\nsecureClientPort={}\ndataDir={dir}\ndataDirSize={bytes}\ndataLogDir={dir}\ndataLogSize={bytes}\ntickTime={}\n\
             maxClientCnxns={}\nminSessionTimeout={}\nmaxSessionTimeout={}\nclientPortListenBacklog=-1\nserverId={}\n",
            port(config.client_addr.as_deref()),
            port(config.tls.as_ref().map(|tls| &*tls.addr)),
            config.tick_time,
            config.max_connections,
            config.min_session_timeout,
            config.max_session_timeout,
            config.id
        );
        let Some(own) = config.servers.iter().find(|line| line.id == config.id) else {
            return out;
        };
        let ([init, sync], written) = (self.settings.limits, &self.clients.servers.text);
        let membership = if written.is_empty() {
            lines(&config.servers)
        } else {
            String::from_utf8_lossy(written).into()
        };
        // A string takes everything.
        let _ = write!(
            out,
            "initLimit={init}\nsyncLimit={sync}\nelectionAlg=3\nelectionPort={}\nquorumPort={}\npeerType={}\n",
            own.election_port(),
            own.port(),
            u8::from(self.status.role == Role::Learner)
        );
        if !self.is_read_only() {
            let _ = write!(out, "membership: \n{membership}");
        }
        out
    }

    fn connections(&self, with_details: bool) -> String {
        let connections = self.clients.iter().map(|connection| {
            let queued = connection.pending.len();
            let mut line = format!(
                " /{}[1](queued={queued},recved={},sent={}",
                connection.socket.peer, connection.received, connection.packets_sent
            );
            if with_details && let Some(attached) = connection.attached() {
                let details = Details::of(connection, attached.session, self);
                let _ = write!(
                    line,
                    ",sid=0x{:x},lop={},est={},to={}",
                    attached.session, details.operation, details.established, details.timeout
                );
                if details.xid >= 0 {
                    let _ = write!(line, ",lcxid=0x{:x}", details.xid);
                }
                let (latency, average) = (&connection.latency, connection.latency.average());
                let _ = write!(
                    line,
                    ",lzxid=0x{:x},lresp={},llat={},minlat={},avglat={},maxlat={}",
                    details.zxid,
                    details.responded,
                    details.took,
                    latency.min,
                    average as u64,
                    latency.max
                );
            }
            line + ")\n"
        });
        connections.collect::<String>() + "\n"
    }

    fn srvr(&self, with_clients: bool) -> String {
        let mut out = format!("Zookeeper version: {VERSION}\n");
        if self.is_read_only() {
            out += "READ-ONLY mode; serving only read-only clients\n";
        }
        if with_clients {
            out += "Clients:\n";
            out += &self.connections(false);
        }
        let (figures, mode, latency) = (self.figures, self.mode(), self.clients.latency());
        let _ = write!(
            out,
            "Latency min/avg/max: {}/{:?}/{}\nReceived: {}\nSent: {}\nConnections: {}\nOutstanding: {}\nZxid: 0x{:x}\n\
             Mode: {mode}\nNode count: {}\n",
            latency.min,
            latency.average(),
            latency.max,
            self.received,
            self.clients.sent(),
            self.clients.len(),
            self.clients.pending(),
            figures.zxid.load(Ordering::Relaxed),
            figures.nodes.load(Ordering::Relaxed)
        );
        if mode == "leader" {
            let [last, min, max] = self.clients.counters.proposals.extremes();
            let _ = writeln!(out, "Proposal sizes last/min/max: {last}/{min}/{max}");
        }
        if self.is_read_only()
            && let Some(why) = &self.status.list_problem
        {
            let _ = writeln!(out, "{why}");
        }
        out
    }

    fn mntr(&self) -> String {
        let rows = self.rows().into_iter().map(|(name, value)| {
            let value = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            format!("zk_{name}\t{value}\n")
        });
        rows.collect()
    }

    /// The figures for monitoring, each with its name.
    pub(crate) fn rows(&self) -> Vec<(String, Value)> {
        let mut rows = vec![
            ("version".into(), VERSION.into()),
            ("server_state".into(), self.mode().into()),
        ];
        if self.is_serving() && self.mode() != "standalone" {
            rows.push((
                "peer_state".into(),
                format!("{} - broadcast", self.peer_state()).into(),
            ));
        }
        let sample = Sample::of(self.clients, self.received, self.started);
        let figures = sample
            .figures(self.figures, &self.status, self.descriptors)
            .into_iter();
        rows.extend(figures.flat_map(|(name, figure)| figure.rows(name)));
        rows
    }

    pub(crate) fn peer_state(&self) -> &'static str {
        match self.status.role {
            Role::Leader => "leading",
            Role::Learner => "observing",
            _ => "following",
        }
    }
}

/// The latest request of a connection, and its session, as ZooKeeper shows them.
pub(crate) struct Details {
    pub(crate) operation: &'static str,
    /// In milliseconds since 1970.
    pub(crate) established: u64,
    pub(crate) timeout: u64,
    pub(crate) xid: i32,
    pub(crate) zxid: i64,
    /// In milliseconds since the server has started.
    pub(crate) responded: u64,
    pub(crate) took: u64,
}

impl Details {
    pub(crate) fn of(connection: &Connection, session: i64, context: &Context<'_>) -> Self {
        let ms = |time: Duration| time.as_millis() as u64;
        let last = connection.last.as_ref();
        let established = SystemTime::now().checked_sub(connection.since.elapsed());
        let established =
            established.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        Self {
            operation: last.map_or("NA", |last| short_name(last.operation)),
            established: established.map_or(0, ms),
            timeout: context.clients.leases.timeout(session).map_or(0, ms),
            xid: connection.last_xid,
            zxid: last.map_or(-1, |last| last.zxid),
            responded: last.map_or(0, |last| ms(last.at.duration_since(context.started))),
            took: last.map_or(0, |last| ms(last.took)),
        }
    }
}

/// The port of an address, or -1.
pub(crate) fn port(addr: Option<&str>) -> i32 {
    let port = addr.and_then(|addr| addr.rsplit(':').next()?.parse().ok());
    port.unwrap_or(-1)
}
