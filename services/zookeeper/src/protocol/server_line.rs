//! A server of the ensemble, as the configuration file and `/zookeeper/config` spell it.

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

    /// Where it takes clients, if that is part of the line.
    pub(crate) fn client_addr(&self) -> Option<String> {
        let (_, addr) = self.text.split_once(';')?;
        Some(match addr.contains(':') {
            true => addr.to_owned(),
            false => format!("0.0.0.0:{addr}"),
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

fn role(votes: bool) -> &'static str {
    if votes { "participant" } else { "observer" }
}
