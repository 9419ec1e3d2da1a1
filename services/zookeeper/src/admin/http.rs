//! ZooKeeper's admin server: the state of this server as JSON, at `/commands/NAME` over HTTP.

use std::sync::atomic::Ordering;

use httparse::Status;
use serde_json::{Map, Value, json};

use crate::admin::dump;
use crate::admin::four_letter::{Context, Details, TRACE_MASK, VERSION, port};
use crate::clients::counters::Summary;
use crate::protocol::jute::Malformed;
use crate::protocol::reconfiguration::describe;
use crate::protocol::server_line::{ServerLine, server_id};

/// The most bytes in the header of a request.
const MAX_HEADER: usize = 8 << 10;
/// The most fields in the header of a request.
const MAX_FIELDS: usize = 128;
pub(crate) const OK: &str = "200 OK";
pub(crate) const FORBIDDEN: &str = "403 Forbidden";
pub(crate) const UNAVAILABLE: &str = "503 Service Unavailable";
/// Each command with its short name. Most of these are a four-letter word that tells the same.
const COMMANDS: [(&str, &str); 21] = [
    ("configuration", "conf"),
    ("connection_stat_reset", "crst"),
    ("connections", "cons"),
    ("dirs", "dirs"),
    ("dump", "dump"),
    ("environment", "envi"),
    ("get_trace_mask", "gtmk"),
    ("is_read_only", "isro"),
    ("leader", "lead"),
    ("monitor", "mntr"),
    ("restore", "rest"),
    ("ruok", "ruok"),
    ("server_stats", "srvr"),
    ("snapshot", "snap"),
    ("stat_reset", "srst"),
    ("stats", "stat"),
    ("voting_view", "view"),
    ("watch_summary", "wchs"),
    ("watches", "wchc"),
    ("watches_by_path", "wchp"),
    ("zabstate", "zabstate"),
];
/// The header of a JSON answer of unknown length. Such an answer ends with the connection.
const HEADER: &str =
    "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n";

/// The header of a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Request<'a> {
    pub(crate) method: &'a str,
    path: &'a str,
    pub(crate) query: &'a str,
    authorization: Option<&'a [u8]>,
    /// The length of the body.
    pub(crate) length: Option<u64>,
    /// The client sends the body only when it is told to.
    pub(crate) awaits_continue: bool,
    /// A proxy has passed the request on.
    pub(crate) is_proxied: bool,
    pub(crate) header_bytes: usize,
}

impl<'a> Request<'a> {
    /// `None` if the header is not complete.
    pub(crate) fn read(input: &'a [u8]) -> Result<Option<Self>, Malformed> {
        let mut headers = [httparse::EMPTY_HEADER; MAX_FIELDS];
        let mut request = httparse::Request::new(&mut headers);
        let (header_bytes, method, target) =
            match (request.parse(input), request.method, request.path) {
                (Ok(Status::Partial), ..) if input.len() <= MAX_HEADER => return Ok(None),
                (Ok(Status::Complete(len)), Some(method), Some(target)) => (len, method, target),
                _ => return Err(Malformed),
            };
        let field = |name: &str| {
            let found = request
                .headers
                .iter()
                .find(|field| field.name.eq_ignore_ascii_case(name));
            found.map(|field| field.value)
        };
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        Ok(Some(Self {
            method,
            path,
            query,
            authorization: field("Authorization"),
            length: field("Content-Length")
                .and_then(|text| str::from_utf8(text).ok()?.parse().ok()),
            awaits_continue: field("Expect")
                .is_some_and(|text| text.eq_ignore_ascii_case(b"100-continue")),
            is_proxied: common::peer::is_proxied(
                request.version == Some(0),
                request.headers.iter().map(|field| field.name),
            ),
            header_bytes,
        }))
    }

    /// The scheme and the proof in the field `Authorization`.
    pub(crate) fn credentials(&self) -> Option<(&'a [u8], Option<&'a [u8]>)> {
        let mut parts = self.authorization?.splitn(2, |byte| *byte == b' ');
        Some((parts.next()?, parts.next()))
    }

    /// The name of the command; empty for the list of all.
    pub(crate) fn command(&self, context: &Context<'_>) -> Option<&'a str> {
        let name = self.path.strip_prefix(context.prefix())?;
        Some(name.trim_start_matches('/'))
    }
}

/// The four-letter word that tells the same as this command.
pub(crate) fn word(asked: &str) -> Option<&'static str> {
    find(asked).map(|(_, short)| *short)
}

fn find(asked: &str) -> Option<&'static (&'static str, &'static str)> {
    let asked = match asked {
        "config" => "conf",
        "env" => "envi",
        other => other,
    };
    COMMANDS
        .iter()
        .find(|(name, short)| [*name, *short].contains(&asked))
}

pub(crate) fn answer(request: &Request<'_>, context: &Context<'_>) -> String {
    let prefix = context.prefix();
    match request.command(context) {
        None => response(
            "404 Not Found",
            "text/plain",
            "",
            &format!("commands are below {prefix}/\n"),
        ),
        Some("") => {
            let links = COMMANDS.iter();
            let links =
                links.map(|(name, _)| format!("<a href=\"{prefix}/{name}\">{name}</a>\n<br/>\n"));
            response(OK, "text/html", "", &links.collect::<String>())
        }
        Some(name) if request.method != "GET" && context.is_serving() => json_response(
            "405 Method Not Allowed",
            "",
            &json!({ "command": name, "error": "use GET" }),
        ),
        // Probes and backup scripts look at the status alone.
        Some(name) => match word(name) {
            Some("ruok") if context.needs_operator() => {
                json_response(UNAVAILABLE, "", &run(name, context))
            }
            Some("snap" | "rest") => json_response(UNAVAILABLE, "", &run(name, context)),
            _ => json_response(OK, "", &run(name, context)),
        },
    }
}

/// The beginning of an answer that the state machine completes (`store/report.rs`).
pub(crate) fn begin_report(word: Option<&str>, context: &Context<'_>) -> String {
    if word != Some("dump") {
        return format!("{HEADER}{{");
    }
    let sessions = context
        .clients
        .leases
        .iter()
        .filter(|_| context.ends_sessions());
    let sets = dump::by_tick(
        context.config.tick_time,
        sessions.map(|(id, expiry)| (expiry, id)),
    );
    format!(
        "{HEADER}{{\n  \"expiry_time_to_session_ids\": {},",
        json!(sets)
    )
}

/// `fields`: further lines of the header.
pub(crate) fn json_response(status: &str, fields: &str, body: &Value) -> String {
    response(status, "application/json", fields, &format!("{body:#}"))
}

fn response(status: &str, kind: &str, fields: &str, body: &str) -> String {
    header(status, kind, fields, body.len() as u64) + body
}

pub(crate) fn header(status: &str, kind: &str, fields: &str, len: u64) -> String {
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {len}\r\n{fields}Connection: close\r\n\r\n"
    )
}

fn run(asked: &str, context: &Context<'_>) -> Value {
    let Some((name, short)) = find(asked) else {
        return json!({ "command": asked, "error": format!("Unknown command: {asked}") });
    };
    let needs_leader = ![
        "envi", "mntr", "conf", "ruok", "srst", "crst", "gtmk", "zabstate",
    ]
    .contains(short);
    let mut answer = if needs_leader && !context.answers_queries()
        || ["snap", "rest"].contains(short)
        || *short == "ruok" && context.needs_operator()
    {
        return json!({ "command": name, "error": context.not_serving() });
    } else {
        context.values(short)
    };
    answer.insert("command".into(), json!(name));
    answer.entry("error").or_insert(Value::Null);
    Value::Object(answer)
}

fn object(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(fields) => fields,
        _ => Map::new(),
    }
}

fn host(addr: &str) -> &str {
    addr.rsplit_once(':').map_or(addr, |(host, _)| host)
}

fn election_addr(line: &ServerLine) -> String {
    format!("{}:{}", host(&line.addr), line.election_port())
}

/// One address in the form that ZooKeeper has for the several addresses of a server.
fn address_set(addr: &str) -> Value {
    let port = port(Some(addr));
    json!({
        "empty": false,
        "one": addr,
        "reachable_address": addr,
        "reachable_or_one": addr,
        "all_addresses": [addr],
        "all_reachable_addresses": [addr],
        "all_reachable_addresses_or_all": [addr],
        "all_host_strings": [host(addr)],
        "all_ports": [port],
        "wildcard_addresses": [format!("0.0.0.0:{port}")],
    })
}

fn buffer_sizes(sizes: &Summary) -> Value {
    let [last, min, max] = sizes.extremes();
    json!({ "last_buffer_size": last, "min_buffer_size": min, "max_buffer_size": max })
}

impl Context<'_> {
    fn prefix(&self) -> &str {
        self.settings.admin.prefix.as_deref().unwrap_or("/commands")
    }

    fn values(&self, command: &str) -> Map<String, Value> {
        let is_in_quorum = self.is_serving() && self.mode() != "standalone";
        object(match command {
            "conf" => self.configuration(),
            "cons" => self.connection_lists(true),
            "dirs" => {
                let bytes = self.data_bytes;
                json!({ "datadir_size": bytes, "logdir_size": bytes })
            }
            "gtmk" => json!({ "tracemask": TRACE_MASK }),
            "envi" => json!({ "zookeeper.version": VERSION }),
            "isro" => json!({ "read_only": self.is_read_only() }),
            "lead" if !is_in_quorum => json!({ "error": "server is not initialized" }),
            "lead" => {
                let id = self.status.leader.map(server_id);
                let members = &self.status.members.list;
                let leader = members
                    .iter()
                    .find(|member| Some(member.id) == self.status.leader);
                json!({
                    "is_leader": id == Some(self.config.id),
                    "leader_id": id,
                    "leader_ip": leader.map(|leader| host(&leader.addr).trim_matches(['[', ']'])),
                })
            }
            "mntr" => return self.rows().into_iter().collect(),
            "zabstate" if is_in_quorum => self.zab_state(),
            "zabstate" => json!({ "voting": false, "zabstate": "" }),
            "srvr" => self.server_stats(),
            "stat" => {
                let mut stats = object(self.server_stats());
                stats.extend(object(self.connection_lists(false)));
                return stats;
            }
            "view" => {
                let voters = self
                    .lines()
                    .into_iter()
                    .filter(|line| line.votes && is_in_quorum);
                let servers = voters.map(|line| {
                    let [clients, _] = line.client_addrs();
                    let server = json!({
                        "server_addresses": [line.addr],
                        "election_addresses": [election_addr(&line)],
                        "client_address": clients.unwrap_or_default(),
                        "learner_type": "participant",
                    });
                    (line.id.to_string(), server)
                });
                json!({ "current_config": servers.collect::<Map<_, _>>() })
            }
            _ => json!({}),
        })
    }

    fn lines(&self) -> Vec<ServerLine> {
        describe(
            &self.status.members.list,
            &self.clients.servers,
            &self.config.servers,
        )
    }

    fn zab_state(&self) -> Value {
        let zxid = self.figures.zxid.load(Ordering::Relaxed);
        let own = self
            .lines()
            .into_iter()
            .find(|line| line.id == self.config.id);
        json!({
            "myid": self.config.id,
            "is_leader": self.peer_state() == "leading",
            "quorum_address": own.as_ref().map(|line| address_set(&line.addr)),
            "election_address": own.as_ref().map(|line| address_set(&election_addr(line))),
            "client_address": self.config.client_addr,
            "voting": self.peer_state() != "observing",
            "last_zxid": format!("{zxid:#x}"),
            "zab_epoch": zxid >> 32,
            "zab_counter": zxid as u32,
            "zabstate": "broadcast",
        })
    }

    fn configuration(&self) -> Value {
        let config = self.config;
        json!({
            "client_port": port(config.client_addr.as_deref()),
            "secure_client_port": port(config.tls.as_ref().map(|tls| &*tls.addr)),
            "data_dir": config.data_dir,
            "data_log_dir": config.data_dir,
            "client_port_listen_backlog": -1,
            "tick_time": config.tick_time,
            "max_client_cnxns": config.max_connections,
            "min_session_timeout": config.min_session_timeout,
            "max_session_timeout": config.max_session_timeout,
            "server_id": config.id,
        })
    }

    fn server_stats(&self) -> Value {
        let (figures, latency) = (self.figures, self.clients.latency());
        let (counters, bytes) = (&self.clients.counters, self.data_bytes);
        let mut stats = json!({
            "version": VERSION,
            "read_only": self.is_read_only(),
            "server_stats": {
                "packets_received": self.received,
                "packets_sent": self.clients.sent(),
                "last_processed_zxid": figures.zxid.load(Ordering::Relaxed),
                "outstanding_requests": self.clients.pending(),
                "server_state": self.mode(),
                "avg_latency": latency.average(),
                "max_latency": latency.max,
                "min_latency": latency.min,
                "uptime": self.started.elapsed().as_millis() as u64,
                "num_alive_client_connections": self.clients.len(),
                "data_dir_size": bytes,
                "log_dir_size": bytes,
                "auth_failed_count": counters.failed_logins,
                "client_response_stats": buffer_sizes(&counters.replies),
                "provider_null": false,
            },
            "client_response": buffer_sizes(&counters.replies),
            "node_count": figures.nodes.load(Ordering::Relaxed),
        });
        if self.mode() == "leader" {
            stats["proposal_stats"] = buffer_sizes(&counters.proposals);
        }
        stats
    }

    /// The connections without TLS, and those with it.
    fn connection_lists(&self, with_details: bool) -> Value {
        let (mut plain, mut secure) = (Vec::new(), Vec::new());
        for connection in self
            .clients
            .iter()
            .filter(|connection| !connection.is_admin)
        {
            let mut about = json!({
                "remote_socket_address": connection.socket.peer.to_string(),
                "interest_ops": 1,
                "outstanding_requests": connection.pending.len(),
                "packets_received": connection.received,
                "packets_sent": connection.packets_sent,
            });
            if with_details {
                let session = connection.attached().map_or(0, |attached| attached.session);
                let (details, latency) =
                    (Details::of(connection, session, self), &connection.latency);
                let more = object(json!({
                    "session_id": session,
                    "last_operation": details.operation,
                    "established": details.established,
                    "session_timeout": details.timeout,
                    "last_cxid": details.xid,
                    "last_zxid": details.zxid,
                    "last_response_time": details.responded,
                    "last_latency": details.took,
                    "min_latency": latency.min,
                    "avg_latency": latency.average() as u64,
                    "max_latency": latency.max,
                }));
                about.as_object_mut().expect("it is one").extend(more);
            }
            if connection.socket.has_tls() {
                secure.push(about);
            } else {
                plain.push(about);
            }
        }
        json!({ "connections": plain, "secure_connections": secure })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(input: &[u8]) -> Result<Option<&str>, Malformed> {
        Ok(Request::read(input)?.map(|request| request.path))
    }

    #[test]
    fn only_complete_requests_are_answered() {
        assert_eq!(path(b"GET /commands/ru"), Ok(None));
        let request = b"GET /commands/ruok?x=1 HTTP/1.1\r\nHost: a\r\n\r\n";
        assert_eq!(path(request), Ok(Some("/commands/ruok")));
        assert_eq!(path(&[b'x'; 10_000]), Err(Malformed));
        assert!((0..request.len()).all(|len| path(&request[..len]) == Ok(None)));
    }

    #[test]
    fn a_request_may_be_typed_by_hand_but_has_to_be_http() {
        assert_eq!(path(b"GET /commands HTTP/1.0\n\n"), Ok(Some("/commands")));
        assert_eq!(path(b"GET / HTTP/1.1\r\nno field\r\n\r\n"), Err(Malformed));
        // The beginning of a handshake of TLS.
        assert_eq!(path(b"\x16\x03\x01"), Err(Malformed));
    }
}
