//! ZooKeeper's admin server: the state of this server as JSON, at `/commands/NAME` over HTTP.

use std::sync::atomic::Ordering;

use httparse::Status;
use serde_json::{Map, Value, json};

use crate::admin::four_letter::{Context, Details, TRACE_MASK, VERSION, port};
use crate::protocol::jute::Malformed;

/// The header of a request is no longer.
const MAX_HEADER: usize = 8 << 10;
/// It has no more fields.
const MAX_FIELDS: usize = 128;
const PREFIX: &str = "/commands";
/// Each command with the four-letter word that tells the same.
const COMMANDS: [(&str, &str); 18] = [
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
    ("ruok", "ruok"),
    ("server_stats", "srvr"),
    ("stat_reset", "srst"),
    ("stats", "stat"),
    ("voting_view", "view"),
    ("watch_summary", "wchs"),
    ("watches", "wchc"),
    ("watches_by_path", "wchp"),
];
/// What an answer in JSON of unknown length begins with: it ends with the connection.
pub(crate) const HEADER: &str =
    "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n";

/// The four-letter word that tells the same as the command at this path.
pub(crate) fn word(path: &str) -> Option<&'static str> {
    let asked = path.strip_prefix(PREFIX)?.trim_start_matches('/');
    let command = COMMANDS
        .iter()
        .find(|(name, short)| [*name, *short].contains(&asked));
    command.map(|(_, short)| *short)
}

/// The path that a request asks for; `None` if it is not complete.
pub(crate) fn path(input: &[u8]) -> Result<Option<&str>, Malformed> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_FIELDS];
    let mut request = httparse::Request::new(&mut headers);
    match (request.parse(input), request.method, request.path) {
        (Ok(Status::Partial), ..) if input.len() <= MAX_HEADER => Ok(None),
        (Ok(Status::Complete(_)), Some("GET"), Some(path)) => Ok(path.split('?').next()),
        _ => Err(Malformed),
    }
}

pub(crate) fn answer(path: &str, context: &Context<'_>) -> String {
    let (status, kind, body) = match path.strip_prefix(PREFIX) {
        Some("" | "/") => {
            let links = COMMANDS.iter();
            let links =
                links.map(|(name, _)| format!("<a href=\"{PREFIX}/{name}\">{name}</a>\n<br/>\n"));
            ("200 OK", "text/html", links.collect())
        }
        Some(name) => {
            let name = name.trim_start_matches('/');
            // Probes look at the status alone.
            let status = match name == "ruok" && context.is_out() {
                true => "503 Service Unavailable",
                false => "200 OK",
            };
            (
                status,
                "application/json",
                format!("{:#}", run(name, context)),
            )
        }
        None => (
            "404 Not Found",
            "text/plain",
            "commands are below /commands\n".to_owned(),
        ),
    };
    let len = body.len();
    let header = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {len}\r\nConnection: close\r\n\r\n"
    );
    header + &body
}

fn run(asked: &str, context: &Context<'_>) -> Value {
    let command = COMMANDS
        .iter()
        .find(|(name, short)| [*name, *short].contains(&asked));
    let Some((name, short)) = command else {
        return json!({ "command": asked, "error": format!("Unknown command: {asked}") });
    };
    let needs_leader = !["envi", "mntr", "conf", "ruok", "srst", "crst"].contains(short);
    let mut answer =
        match needs_leader && !context.is_serving() || *short == "ruok" && context.is_out() {
            true => return json!({ "command": name, "error": context.not_serving() }),
            false => context.values(short),
        };
    answer.insert("command".into(), json!(name));
    answer.insert("error".into(), Value::Null);
    Value::Object(answer)
}

fn object(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(fields) => fields,
        _ => Map::new(),
    }
}

impl Context<'_> {
    fn values(&self, command: &str) -> Map<String, Value> {
        object(match command {
            "conf" => self.configuration(),
            "cons" => self.connection_lists(true),
            "dirs" => {
                let bytes = self.data_bytes();
                json!({ "datadir_size": bytes, "logdir_size": bytes })
            }
            "gtmk" => json!({ "tracemask": TRACE_MASK }),
            "envi" => json!({ "zookeeper.version": VERSION }),
            "isro" => json!({ "read_only": false }),
            "lead" => {
                let id = self.status.leader.map(|leader| leader.0);
                let members = &self.status.members.list;
                let leader = members.iter().find(|member| Some(member.id.0) == id);
                json!({
                    "is_leader": id == Some(self.config.id),
                    "leader_id": id,
                    "leader_ip": leader.map(|leader| leader.addr.clone()),
                })
            }
            "mntr" => {
                let rows = self.rows().into_iter();
                return rows.map(|(name, value)| (name.to_owned(), value)).collect();
            }
            "srvr" => self.server_stats(),
            "stat" => {
                let mut stats = object(self.server_stats());
                stats.extend(object(self.connection_lists(false)));
                return stats;
            }
            "view" => {
                let servers = self.status.members.list.iter().map(|member| {
                    let kind = if member.votes {
                        "participant"
                    } else {
                        "observer"
                    };
                    let server = json!({ "server_addresses": [member.addr], "learner_type": kind });
                    (member.id.0.to_string(), server)
                });
                json!({ "current_config": servers.collect::<Map<_, _>>() })
            }
            _ => json!({}),
        })
    }

    fn configuration(&self) -> Value {
        let config = self.config;
        json!({
            "client_port": port(config.client_addr.as_deref()),
            "secure_client_port": port(config.tls.as_ref().map(|tls| &*tls.addr)),
            "data_dir": config.data_dir,
            "tick_time": config.tick_time,
            "max_client_cnxns": config.max_connections,
            "min_session_timeout": config.min_session_timeout,
            "max_session_timeout": config.max_session_timeout,
            "server_id": config.id,
        })
    }

    fn server_stats(&self) -> Value {
        let (figures, latency) = (self.figures, self.clients.latency());
        json!({
            "version": VERSION,
            "read_only": false,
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
            },
            "node_count": figures.nodes.load(Ordering::Relaxed),
        })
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
            match connection.socket.has_tls() {
                true => secure.push(about),
                false => plain.push(about),
            }
        }
        json!({ "connections": plain, "secure_connections": secure })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_requests_are_answered() {
        assert_eq!(path(b"GET /commands/ru"), Ok(None));
        let request = b"GET /commands/ruok?x=1 HTTP/1.1\r\nHost: a\r\n\r\n";
        assert_eq!(path(request), Ok(Some("/commands/ruok")));
        assert_eq!(path(b"POST / HTTP/1.1\r\n\r\n"), Err(Malformed));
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
