//! A server of the ensemble, as the configuration file and `/zookeeper/config` spell it.

use std::net::SocketAddr;

use ringraft::{Member, NodeId};

/// The node of `server.0`: the ids of nodes begin with 1. Its lowest byte, with which the ids of
/// its sessions begin, is 0.
const NODE_OF_ZERO: NodeId = NodeId(4_000_000_000);

/// A server of the ensemble: `server.1=host:port:electionPort:participant`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerLine {
    /// The server's id.
    pub id: u32,
    /// Where the other servers reach it, as `host:port`.
    pub addr: String,
    /// Whether it votes, or only follows (`observer`).
    pub votes: bool,
    /// The text after the `=`.
    pub text: String,
}

impl ServerLine {
    /// Reads `server.1=host:port:electionPort[:role][;[clientHost:]clientPort]`.
    pub(crate) fn parse(line: &str) -> Result<Self, String> {
        let wrong = || {
            if line.contains('|') {
                format!("{line:?}: a server has one address here (multiAddress). Keep one of them")
            } else {
                format!("{line:?} is not server.ID=host:port:electionPort[:participant|observer]")
            }
        };
        let (key, value) = line.split_once('=').ok_or_else(wrong)?;
        let id = key.trim().strip_prefix("server.").ok_or_else(wrong)?;
        let id = (id.parse())
            .map_err(|_| format!("{key}: the id is a number from 0 to {}", u32::MAX))?;
        let text = value.trim();
        let (host, mut rest) = fields(text).ok_or_else(wrong)?;
        let port = rest.next().and_then(|port| port.parse::<u16>().ok());
        let port = port.ok_or_else(wrong)?;
        let written = rest.nth(1).unwrap_or(role(true)).trim();
        let mut roles = [true, false].into_iter();
        let votes = roles.find(|votes| written.eq_ignore_ascii_case(role(*votes)));
        Ok(Self {
            id,
            addr: format!("{host}:{port}"),
            votes: votes.ok_or_else(wrong)?,
            text: text.to_owned(),
        })
    }

    /// Whether [`Edition::First`](crate::protocol::records::Edition) accept the line.
    pub(crate) fn is_strict(&self) -> bool {
        let written = fields(&self.text).and_then(|(_, mut rest)| rest.nth(2));
        self.id > 0 && written.is_none_or(|written| written == role(self.votes))
    }

    /// The line of a member of which only the log knows.
    pub(crate) fn of(member: &Member) -> Self {
        Self {
            id: server_id(member.id),
            addr: member.addr.clone(),
            votes: member.votes,
            text: format!("{}:0:{}", member.addr, role(member.votes)),
        }
    }

    /// The line with this role and with all its parts, as ZooKeeper writes it:
    /// `host:port:port:participant;0.0.0.0:port`.
    pub(crate) fn in_full(&self, votes: bool) -> Self {
        let clients = match self.client_addrs() {
            [None, None] => String::new(),
            [Some(plain), None] => format!(";{plain}"),
            [plain, Some(secure)] => format!(";{};{secure}", plain.unwrap_or_default()),
        };
        let text = format!(
            "{}:{}:{}{clients}",
            self.addr,
            self.election_port(),
            role(votes)
        );
        Self {
            votes,
            text,
            ..self.clone()
        }
    }

    /// ZooKeeper's second port, which has no use here; 0 if the line has none.
    pub(crate) fn election_port(&self) -> u16 {
        let port = fields(&self.text).and_then(|(_, mut rest)| rest.nth(1)?.trim().parse().ok());
        port.unwrap_or(0)
    }

    /// Returns this line with another address for the other servers.
    pub(crate) fn with_addr(&self, addr: &str) -> Self {
        let host = self.addr.rsplit_once(':').map_or("", |(host, _)| host);
        let ports = self.text.get(host.len() + 1..).unwrap_or_default();
        let rest = ports.find([':', ';']).map_or("", |end| &ports[end..]);
        Self {
            addr: addr.to_owned(),
            text: format!("{addr}{rest}"),
            ..self.clone()
        }
    }

    /// Returns this line with other addresses for clients, spelled as after its first `;`.
    pub(crate) fn with_client_addrs(&self, addrs: &str) -> Self {
        let own = self.text.split(';').next().unwrap_or_default();
        let text = format!("{own};{addrs}");
        Self {
            text,
            ..self.clone()
        }
        .in_full(self.votes)
    }

    /// The port for the other servers; 0 if the address has none.
    pub(crate) fn port(&self) -> u16 {
        let port = self.addr.rsplit(':').next();
        port.and_then(|port| port.parse().ok()).unwrap_or(0)
    }

    /// Where it takes clients without TLS, and with it, as far as that is part of the line.
    pub(crate) fn client_addrs(&self) -> [Option<String>; 2] {
        [1, 2].map(|at| match self.text.split(';').nth(at)?.trim() {
            "" => None,
            addr if addr.contains(':') => Some(addr.to_owned()),
            port => Some(format!("0.0.0.0:{port}")),
        })
    }

    pub(crate) fn member(&self) -> Member {
        let id = node_id(self.id);
        if self.votes {
            Member::voter(id, &self.addr)
        } else {
            Member::learner(id, &self.addr)
        }
    }
}

/// The host of a line, and what follows it up to the address for clients.
fn fields(text: &str) -> Option<(&str, impl Iterator<Item = &str>)> {
    let own = text.split(';').next()?;
    // The host may be an IPv6 address.
    let host_end = own.find(']').map_or(0, |at| at + 1);
    let host_end = own[host_end..].find(':')? + host_end;
    Some((&own[..host_end], own[host_end + 1..].split(':')))
}

pub(crate) fn node_id(server: u32) -> NodeId {
    if server == 0 {
        NODE_OF_ZERO
    } else {
        NodeId(server)
    }
}

pub(crate) fn server_id(node: NodeId) -> u32 {
    if node == NODE_OF_ZERO { 0 } else { node.0 }
}

/// Whether a `host:port` means all addresses of a machine.
pub(crate) fn is_wildcard(addr: &str) -> bool {
    addr.parse()
        .is_ok_and(|addr: SocketAddr| addr.ip().is_unspecified())
}

fn role(votes: bool) -> &'static str {
    if votes { "participant" } else { "observer" }
}
