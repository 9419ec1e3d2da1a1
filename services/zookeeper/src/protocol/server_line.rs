//! A server of the ensemble, as the configuration file and `/zookeeper/config` spell it.

use std::net::SocketAddr;

use ringraft::{Member, NodeId};

/// A server of the ensemble: `server.1=host:port:electionPort:participant`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerLine {
    /// Its id, from 1 on.
    pub id: u32,
    /// Where the other servers reach it, as `host:port`.
    pub addr: String,
    /// Whether it votes, or only follows (`observer`).
    pub votes: bool,
    /// What follows the `=`.
    pub text: String,
}

impl ServerLine {
    /// Reads `server.1=host:port:electionPort[:role][;[clientHost:]clientPort]`.
    pub(crate) fn parse(line: &str) -> Result<Self, String> {
        let wrong =
            || format!("{line:?} is not server.ID=host:port:electionPort[:participant|observer]");
        let (key, value) = line.split_once('=').ok_or_else(wrong)?;
        let id = key.trim().strip_prefix("server.").ok_or_else(wrong)?;
        let id = id.parse().ok().filter(|id| *id > 0);
        let id = id.ok_or_else(|| format!("{key}: the id is a number from 1 on"))?;
        let text = value.trim();
        let own = text.split(';').next().unwrap_or(text);
        // The host may be an IPv6 address.
        let host_end = own.find(']').map_or(0, |at| at + 1);
        let host_end = own[host_end..].find(':').ok_or_else(wrong)? + host_end;
        let mut rest = own[host_end + 1..].split(':');
        let port: u16 = rest
            .next()
            .and_then(|port| port.parse().ok())
            .ok_or_else(wrong)?;
        let role = rest.nth(1).unwrap_or("participant");
        if !["participant", "observer"].contains(&role) {
            return Err(wrong());
        }
        Ok(Self {
            id,
            addr: format!("{}:{port}", &own[..host_end]),
            votes: role == "participant",
            text: text.to_owned(),
        })
    }

    /// The line of a member of which only the log knows.
    pub(crate) fn of(member: &Member) -> Self {
        Self {
            id: member.id.0,
            addr: member.addr.clone(),
            votes: member.votes,
            text: format!("{}:0:{}", member.addr, role(member.votes)),
        }
    }

    pub(crate) fn with_role(&self, votes: bool) -> Self {
        let (own, clients) = self
            .text
            .split_at(self.text.find(';').unwrap_or(self.text.len()));
        let ports = own.trim_end_matches(role(self.votes)).trim_end_matches(':');
        let second = if ports == self.addr { ":0" } else { "" };
        let text = match votes == self.votes {
            true => self.text.clone(),
            false => format!("{ports}{second}:{}{clients}", role(votes)),
        };
        Self {
            votes,
            text,
            ..self.clone()
        }
    }

    /// The same line with another address for the other servers.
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
        let id = NodeId(self.id);
        match self.votes {
            true => Member::voter(id, &self.addr),
            false => Member::learner(id, &self.addr),
        }
    }
}

/// Whether a `host:port` means all addresses of a machine.
pub(crate) fn is_wildcard(addr: &str) -> bool {
    addr.parse()
        .is_ok_and(|addr: SocketAddr| addr.ip().is_unspecified())
}

pub(crate) fn is_ipv6(addr: &str) -> bool {
    addr.starts_with('[')
}

fn role(votes: bool) -> &'static str {
    if votes { "participant" } else { "observer" }
}
