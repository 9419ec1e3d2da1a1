//! The syntax of the commands `RAFT …`.

use ringraft::admin::{MemberChange, MemberChangeError};
use ringraft::{Member, NodeId};

use crate::resp::number;

pub const HELP: &[&str] = &[
    "RAFT <subcommand> [<arg> ...]. On any server; changes are made by the leader. Subcommands are:",
    "MEMBERS",
    "    Lists the members: role, addresses, whether they answer the leader, and how many entries they lack.",
    "    Then the change in progress, and the members that it waits for.",
    "ADD <id> <host:port> [LEARNER]",
    "    Adds the node that was started with this --id, --join and raft address. Replies when it has the log",
    "    and votes. LEARNER: at once, and it receives the log without voting.",
    "REMOVE <id>",
    "    Removes a member, also the leader. Stop its process afterwards.",
    "REPLACE <old id> <new id> <host:port>",
    "    Adds the new node like ADD; once it has the log, it takes the place of the old one, which may be dead.",
    "PROMOTE <id>",
    "    Lets a learner vote, once it has the log.",
    "DEMOTE <id>",
    "    Turns a voter into a learner.",
    "MOVE <id> <host:port>",
    "    Changes the raft address at which the others reach a member.",
    "TAKEBACK",
    "    Takes back a change that waits for new voters, which may not answer. Nodes to be added are learners then.",
    "TRANSFER [<id>]",
    "    Lets another node lead: this one, or the first that is ready.",
    "PRIORITY <id> <number>|NONE",
    "    Sets the priority of a voter: of those that are up, the one with the highest leads. 0: only while no other can.",
    "EVENTS [<count>]",
    "    The latest events of this server, with their numbers: leaders, members, peers. It keeps 64.",
    "UNSAFE-RESET-MEMBERS <id> <confirmation>",
    "    Only if most voters are gone for good: makes this server, with this id, the only member. Writes that only the",
    "    others have are LOST. Without the confirmation, it changes nothing and says what to check and to type.",
    "HELP",
    "    Prints this help.",
];

/// The confirmation of `RAFT UNSAFE-RESET-MEMBERS`.
pub const MAY_LOSE_WRITES: &str = "ACKNOWLEDGED-WRITES-MAY-BE-LOST";

/// The first word of the error for a node that is not a member.
const NO_MEMBER: &str = "NOMEMBER";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Members,
    Change(MemberChange),
    TakeBack,
    Transfer(Option<NodeId>),
    /// The latest events, this many at most.
    Events(usize),
    /// `is_confirmed`: the operator knows what may be lost.
    Reset {
        node: NodeId,
        is_confirmed: bool,
    },
}

impl Command {
    /// Whether the command can change the members or the leader.
    pub fn is_change(&self) -> bool {
        !matches!(self, Self::Members | Self::Events(_))
    }

    /// Parses what follows `RAFT`.
    pub fn parse(args: &[&[u8]]) -> Result<Self, String> {
        let texts: Vec<_> = args
            .iter()
            .map(|arg| String::from_utf8_lossy(arg))
            .collect();
        let texts: Vec<&str> = texts.iter().map(|text| &**text).collect();
        let Some((name, args)) = texts.split_first() else {
            return Err("ERR RAFT needs a subcommand. Try RAFT HELP.".into());
        };
        let voter = |id, addr: &str| Ok::<_, String>(Member::voter(node_id(id)?, addr));
        let learner = |id, addr: &str| Ok::<_, String>(Member::learner(node_id(id)?, addr));
        let change = match (name.to_ascii_uppercase().as_str(), args) {
            ("ADD", [id, addr]) => MemberChange::Add(voter(id, addr)?),
            ("ADD", [id, addr, role]) if role.eq_ignore_ascii_case("learner") => {
                MemberChange::Add(learner(id, addr)?)
            }
            ("REMOVE", [id]) => MemberChange::Remove(node_id(id)?),
            ("REPLACE", [old, new, addr]) => MemberChange::Replace {
                old: node_id(old)?,
                new: learner(new, addr)?,
            },
            ("PROMOTE", [id]) => MemberChange::Promote(node_id(id)?),
            ("DEMOTE", [id]) => MemberChange::Demote(node_id(id)?),
            ("MOVE", [id, addr]) => MemberChange::Move {
                node: node_id(id)?,
                addr: (*addr).into(),
            },
            ("PRIORITY", [id, priority]) => MemberChange::Prioritize {
                node: node_id(id)?,
                priority: parse_priority(priority)?,
            },
            _ => return Self::parse_other(name, args),
        };
        Ok(Self::Change(change))
    }

    fn parse_other(name: &str, args: &[&str]) -> Result<Self, String> {
        Ok(match (name.to_ascii_uppercase().as_str(), args) {
            ("MEMBERS", []) => Self::Members,
            ("TAKEBACK", []) => Self::TakeBack,
            ("EVENTS", []) => Self::Events(usize::MAX),
            ("EVENTS", [count]) => Self::Events(
                count
                    .parse()
                    .map_err(|_| format!("ERR '{count:.128}' is not a number of events"))?,
            ),
            ("UNSAFE-RESET-MEMBERS", [id]) => Self::Reset {
                node: node_id(id)?,
                is_confirmed: false,
            },
            ("UNSAFE-RESET-MEMBERS", [id, text]) => Self::Reset {
                node: node_id(id)?,
                is_confirmed: *text == MAY_LOSE_WRITES,
            },
            ("TRANSFER", []) => Self::Transfer(None),
            ("TRANSFER", [id]) => Self::Transfer(Some(node_id(id)?)),
            (known, _) => {
                let usage = HELP
                    .iter()
                    .find(|line| line.split(' ').next() == Some(known));
                return Err(match usage {
                    Some(usage) => format!("ERR usage: RAFT {usage}"),
                    None => format!("ERR unknown subcommand '{name:.128}'. Try RAFT HELP."),
                });
            }
        })
    }
}

fn parse_priority(text: &str) -> Result<Option<u16>, String> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(None);
    }
    let priority = text.parse().map(Some);
    priority.map_err(|_| format!("ERR '{text:.128}' is not a priority: 0 to 65535, or NONE"))
}

fn node_id(text: &str) -> Result<NodeId, String> {
    let id = number(text.as_bytes()).and_then(|id| u32::try_from(id).ok());
    let id = id.filter(|id| *id > 0).map(NodeId);
    id.ok_or_else(|| format!("ERR '{text:.128}' is not a node id, a number from 1 on"))
}

/// The reply to a change that does not fit the members.
pub fn change_refusal(error: &MemberChangeError) -> String {
    match error {
        MemberChangeError::NotMember { node } => {
            format!("{NO_MEMBER} node {node} is not a member; RAFT MEMBERS lists them")
        }
        MemberChangeError::Votes { node } => {
            format!("ERR node {node} is a member that votes; RAFT DEMOTE {node} changes that")
        }
        MemberChangeError::OtherAddress { node, addr } => format!(
            "ERR node {node} is a member already, with the raft address {addr}; RAFT MOVE changes that, and another node needs another id"
        ),
        other => format!("ERR {other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Command, String> {
        let args: Vec<&[u8]> = text.split_whitespace().map(str::as_bytes).collect();
        Command::parse(&args)
    }

    #[test]
    fn commands_are_parsed() {
        let host = || "host:1".to_owned();
        let node = NodeId(4);
        for (text, change) in [
            (
                "ADD 4 host:1",
                MemberChange::Add(Member::voter(node, host())),
            ),
            (
                "ADD 4 host:1 LEARNER",
                MemberChange::Add(Member::learner(node, host())),
            ),
            ("REMOVE 4", MemberChange::Remove(node)),
            ("PROMOTE 4", MemberChange::Promote(node)),
            ("DEMOTE 4", MemberChange::Demote(node)),
            ("MOVE 4 host:1", MemberChange::Move { node, addr: host() }),
        ] {
            assert_eq!(parse(text), Ok(Command::Change(change.clone())));
            assert_eq!(parse(&text.to_lowercase()), Ok(Command::Change(change)));
        }
        for (text, priority) in [("10", Some(10)), ("none", None)] {
            let change = MemberChange::Prioritize { node, priority };
            assert_eq!(
                parse(&format!("PRIORITY 4 {text}")),
                Ok(Command::Change(change))
            );
        }
        for (text, is_confirmed) in [("yes", false), (MAY_LOSE_WRITES, true)] {
            let reset = Command::Reset { node, is_confirmed };
            assert_eq!(parse(&format!("UNSAFE-RESET-MEMBERS 4 {text}")), Ok(reset));
        }
        assert_eq!(parse("transfer 4"), Ok(Command::Transfer(Some(node))));
        assert_eq!(parse("events 10"), Ok(Command::Events(10)));
        for (text, says) in [
            ("", "Try RAFT HELP"),
            ("grow", "unknown subcommand 'grow'. Try RAFT HELP"),
            ("add 4", "usage: RAFT ADD <id> <host:port> [LEARNER]"),
            ("remove x", "'x' is not a node id"),
            ("priority 4 high", "'high' is not a priority"),
            ("remove 0", "'0' is not a node id"),
            ("events many", "'many' is not a number of events"),
        ] {
            let error = parse(text).expect_err("an error");
            assert!(error.contains(says), "{text}: {error}");
        }
    }
}
