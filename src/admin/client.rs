//! The administration client: a connection on which a tool sends requests to one host.

use std::io::{self, Write};
use std::net::ToSocketAddrs;
use std::time::Duration;

use net::{Greeting, Guard};

use crate::admin::message::{Answer, PART_OF_FILE, Request};
use crate::admin::report::HostReport;
use crate::types::NodeId;

/// The longest answer, which is the status of a host with thousands of groups.
const MAX_ANSWER_BYTES: usize = 256 << 20;
/// How much longer than the request's timeout a client waits, so that the host's own answer to a
/// timeout still arrives.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(2);

/// A connection to a host; see the [module](crate::admin).
#[derive(Debug)]
pub struct Client {
    connection: net::Client,
    /// The host's half of the handshake: its node id, its cluster, and a number for its process.
    pub(super) greeting: Greeting,
}

impl Client {
    /// Connects to the host at `addr` (`host:port`). Blocks for at most `limit` for each socket
    /// address to which `addr` resolves. `guard` has to match the [guard of the
    /// host](crate::Builder::guard).
    ///
    /// # Errors
    /// An error of the system, or `TimedOut`. `ConnectionRefused`, with the reason, if the host
    /// refuses this client.
    pub fn connect(addr: &str, guard: &Guard, limit: Duration) -> io::Result<Self> {
        let mut last = io::Error::new(io::ErrorKind::NotFound, "it resolves to no address");
        for addr in addr.to_socket_addrs()? {
            match net::Client::connect(addr, guard, MAX_ANSWER_BYTES, limit) {
                Ok((connection, greeting)) => {
                    return Ok(Self {
                        connection,
                        greeting,
                    });
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// The id of the host.
    pub fn node(&self) -> NodeId {
        self.greeting.node
    }

    /// The id of the host's cluster.
    pub fn cluster(&self) -> u64 {
        self.greeting.cluster
    }

    /// Sends a request, and blocks until the answer arrives. Waits a little longer than the host
    /// may take ([`Request::limit_ms`]). That time begins again whenever a part of the answer
    /// arrives.
    ///
    /// # Errors
    /// The connection is lost, or the answer cannot be read: connect again. The request may have
    /// been executed. `Unsupported`: the answer is the status of a host before release 0.2.0.
    pub fn ask(&mut self, request: &Request) -> io::Result<Answer> {
        let limit = request.limit() + TIMEOUT_MARGIN;
        self.connection
            .send_unless_stalled(&serde_json::to_vec(request)?, limit)?;
        let answer = self.connection.receive_unless_stalled(limit)?;
        let answer = answer.ok_or(io::ErrorKind::UnexpectedEof)?;
        let answer = serde_json::from_slice(&answer)?;
        if let Answer::Status(host) = &answer {
            check_release(host)?;
        }
        Ok(answer)
    }

    /// Asks for a backup of a group
    /// ([`Command::ExportSnapshot`](crate::admin::Command::ExportSnapshot)), and writes it to `to`.
    /// The backup is complete only if the answer is [`Done`](Answer::Done). The host sends no
    /// faster than `to` takes the bytes, and gives up if `to` takes nothing for half a minute.
    ///
    /// # Errors
    /// As [`ask`](Client::ask), and the error of `to`. Connect again.
    pub fn export_snapshot(&mut self, request: &Request, to: &mut dyn Write) -> io::Result<Answer> {
        let limit = request.limit() + TIMEOUT_MARGIN;
        let request = serde_json::to_vec(request)?;
        self.connection.send_unless_stalled(&request, limit)?;
        loop {
            let message = self.connection.receive_unless_stalled(limit)?;
            let message = message.ok_or(io::ErrorKind::UnexpectedEof)?;
            match message.split_first() {
                Some((&PART_OF_FILE, part)) => to.write_all(part)?,
                _ => return Ok(serde_json::from_slice(&message)?),
            }
        }
    }
}

/// Refuses the report of a host that runs a release before 0.2.0.
///
/// Such a report lacks the roster, the named holds and the exclusions. A missing field reads as its
/// default, so the tool would take the host for one without holds, and could drop a hold when it
/// moves a replica.
fn check_release(host: &HostReport) -> io::Result<()> {
    if host.version.starts_with("0.1.") {
        let why = format!(
            "node {} is too old (release {}): upgrade it through release 0.2.0, with the tool of 0.2.0",
            host.node, host.version
        );
        return Err(io::Error::new(io::ErrorKind::Unsupported, why));
    }
    Ok(())
}
