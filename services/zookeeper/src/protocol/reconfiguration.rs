//! The servers of the ensemble as a node of the tree, `/zookeeper/config`. Clients change it to ask
//! for other members; `server/members.rs` keeps the two the same.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringraft::Member;

use crate::protocol::jute::{Input, Malformed};
use crate::protocol::records::{Code, Edition};
use crate::protocol::server_line::{ServerLine, node_id};

/// The node, as the servers know it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Configured {
    pub(crate) text: Arc<[u8]>,
    /// The number of its changes.
    pub(crate) version: i32,
    /// The last of them.
    pub(crate) zxid: i64,
}

impl Configured {
    /// Whether the last change is a `reconfig`: only that writes its own zxid into the text.
    pub(crate) fn is_requested(&self) -> bool {
        version_in(self.as_str()) == Some(self.zxid)
    }

    pub(crate) fn servers(&self) -> Vec<ServerLine> {
        servers(self.as_str()).collect()
    }

    fn as_str(&self) -> &str {
        std::str::from_utf8(&self.text).unwrap_or_default()
    }
}

/// A request to change the servers: some join and leave, or all are new.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reconfigure<'a> {
    joining: &'a str,
    leaving: &'a str,
    all: &'a str,
    /// The version that the client has seen, or -1.
    expected: i64,
}

impl<'a> Reconfigure<'a> {
    pub(crate) fn read(input: &mut Input<'a>) -> Result<Self, Malformed> {
        Ok(Self {
            joining: input.string()?,
            leaving: input.string()?,
            all: input.string()?,
            expected: input.long()?,
        })
    }

    /// The text of the node after the change.
    pub(crate) fn apply(&self, before: &[u8], zxid: i64, edition: Edition) -> Result<String, Code> {
        let before = std::str::from_utf8(before).unwrap_or_default();
        if self.expected != -1 && Some(self.expected) != version_in(before) {
            return Err(Code::BAD_VERSION);
        }
        let parse = |text: &str| -> Result<Vec<(u32, ServerLine)>, Code> {
            let lines = text
                .split([',', '\n'])
                .map(str::trim)
                .filter(|line| !line.is_empty());
            let servers = lines.map(|line| {
                let server = ServerLine::parse(line).ok();
                let server =
                    server.filter(|server| edition == Edition::Second || server.is_strict());
                server
                    .map(|server| (server.id, server))
                    .ok_or(Code::BAD_ARGUMENTS)
            });
            servers.collect()
        };
        let mut servers: BTreeMap<u32, ServerLine> = match self.all {
            "" => servers(before).map(|server| (server.id, server)).collect(),
            all => parse(all)?.into_iter().collect(),
        };
        for id in self
            .leaving
            .split(',')
            .map(str::trim)
            .filter(|id| !id.is_empty())
        {
            servers.remove(&id.parse().map_err(|_| Code::BAD_ARGUMENTS)?);
        }
        servers.extend(parse(self.joining)?);
        if !servers.values().any(|server| server.votes) {
            return Err(Code::BAD_ARGUMENTS);
        }
        let mut servers: Vec<ServerLine> = servers.into_values().collect();
        if edition == Edition::Second {
            let addrs: BTreeSet<&str> = servers.iter().map(|server| &*server.addr).collect();
            if addrs.len() < servers.len() {
                return Err(Code::BAD_ARGUMENTS);
            }
            servers = servers
                .iter()
                .map(|line| line.in_full(line.votes))
                .collect();
        }
        Ok(format!("{}\nversion={zxid:x}", lines(&servers)))
    }
}

fn version_in(text: &str) -> Option<i64> {
    let version = text.lines().find_map(|line| line.strip_prefix("version="));
    i64::from_str_radix(version?, 16).ok()
}

pub(crate) fn servers(text: &str) -> impl Iterator<Item = ServerLine> {
    text.lines().filter_map(|line| ServerLine::parse(line).ok())
}

/// The servers as in a configuration file.
pub(crate) fn lines(servers: &[ServerLine]) -> String {
    let lines = servers
        .iter()
        .map(|server| format!("server.{}={}", server.id, server.text));
    lines.collect::<Vec<_>>().join("\n")
}

/// The members that the node names. The present ones keep their priorities, of which it knows
/// nothing.
pub(crate) fn wanted(node: &Configured, present: &[Member]) -> Vec<Member> {
    let member = |line: ServerLine| {
        let before = present.iter().find(|member| member.id == node_id(line.id));
        let mut member = line.member();
        member.priority = before.and_then(|member| member.priority);
        member
    };
    node.servers().into_iter().map(member).collect()
}

/// A line for each member. The log has neither the port for clients nor ZooKeeper's second one:
/// they come from the node, or else from the configuration file, if these have the member at its
/// address.
pub(crate) fn describe(
    members: &[Member],
    node: &Configured,
    file: &[ServerLine],
) -> Vec<ServerLine> {
    let written = node.servers();
    let line = |member: &Member| {
        let bare = ServerLine::of(member);
        let known = written.iter().chain(file);
        let known = known.filter(|line| (line.id, &line.addr) == (bare.id, &bare.addr));
        let known = known.map(|line| line.in_full(member.votes));
        let lacks = |line: &ServerLine| (!line.text.contains(';'), *line == bare);
        known.min_by_key(lacks).unwrap_or(bare.clone())
    };
    let mut lines: Vec<ServerLine> = members.iter().map(line).collect();
    lines.sort_by_key(|line| line.id);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_join_and_leave() {
        let before = b"server.1=a:1:2\nserver.2=b:1:2:observer;2181\nversion=0";
        let change = |joining, leaving, all, expected| {
            let change = Reconfigure {
                joining,
                leaving,
                all,
                expected,
            };
            change.apply(before, 0x1f, Edition::First)
        };
        let after = "server.1=a:1:2\nserver.3=c:1:2\nversion=1f";
        assert_eq!(change("server.3=c:1:2", "2", "", 0).as_deref(), Ok(after));
        assert_eq!(
            change("", "", "server.1=a:1:2\nserver.3=c:1:2", -1).as_deref(),
            Ok(after)
        );
        assert_eq!(change("", "2", "", 1), Err(Code::BAD_VERSION));
        assert_eq!(change("some thing", "", "", -1), Err(Code::BAD_ARGUMENTS));
        assert_eq!(
            change("", "1", "", -1),
            Err(Code::BAD_ARGUMENTS),
            "nobody would vote"
        );
        assert_eq!(servers(after).count(), 2);
    }

    #[test]
    fn only_the_second_edition_takes_all_lines_of_zookeeper_and_writes_them_in_full() {
        let join = |joining, edition| {
            let change = Reconfigure {
                joining,
                leaving: "",
                all: "",
                expected: -1,
            };
            change.apply(b"server.1=a:1:2;2181\nversion=0", 5, edition)
        };
        for line in ["server.0=b:1:2", "server.2=b:1:2:Observer"] {
            assert_eq!(join(line, Edition::First), Err(Code::BAD_ARGUMENTS));
        }
        let full =
            "server.0=[::1]:1:2:observer\nserver.1=a:1:2:participant;0.0.0.0:2181\nversion=5";
        assert_eq!(
            join("server.0=[::1]:1:2:Observer", Edition::Second).as_deref(),
            Ok(full)
        );
        assert_eq!(
            join("server.2=a:1:3", Edition::Second),
            Err(Code::BAD_ARGUMENTS)
        );
    }

    #[test]
    fn members_are_described_with_what_is_known_of_them() {
        let node = Configured {
            text: b"server.1=a:1:2;2181\nserver.2=b:1:0:participant\nserver.3=c:1:2\nversion=5"[..]
                .into(),
            version: 2,
            zxid: 6,
        };
        assert!(!node.is_requested());
        let file: Vec<_> = servers("server.1=a:1:9;9\nserver.2=b:1:2\nserver.3=x:1:2;9").collect();
        let members = [
            Member::learner(ringraft::NodeId(1), "a:1"),
            Member::voter(ringraft::NodeId(2), "b:1"),
            Member::voter(ringraft::NodeId(3), "y:1"),
        ];
        assert_eq!(
            lines(&describe(&members, &node, &file)),
            "server.1=a:1:2:observer;0.0.0.0:2181\nserver.2=b:1:2:participant\nserver.3=y:1:0:participant"
        );
    }
}
