//! The transitions of the nodes as JSON, a line for each, in the format in which etcd's `raft`
//! traces a run for its TLA+ specification (`state_trace.go` and `tla/Traceetcdraft.tla` there).
//! `tests/it/transitions.rs` checks a few rules on these lines.
//!
//! `state`, `role`, `log` (the last index) and `conf` (voters, outgoing voters) are those of the
//! node at that moment, and `group` tells several groups apart. A message that is lost, or that the
//! node ignores, is not received. An append is split where a segment of the log ends. Messages for
//! reads, leases, transfers, pre-votes and loss recovery are no events.
//!
//! | event | here |
//! |---|---|
//! | `InitState` | the node starts: a new process |
//! | `BecomeFollower`, `BecomeCandidate`, `BecomeLeader` | a new term, or the end of a candidacy or leadership; a candidacy; a leadership. A pre-vote is no event, and a pre-candidate or learner is a `StateFollower` |
//! | `Replicate` | the leader appends an entry: one line for each entry of a batch, before the batch is in the log |
//! | `Commit` | the leader's commit index moves, once for all entries that one acknowledgement or flush has committed. That of a follower is in `state` |
//! | `Send…`, `Receive…` | a message leaves the core, or reaches it: `MsgVote`, `MsgVoteResp`, `MsgApp`, `MsgAppResp`, `MsgHeartbeat`, `MsgHeartbeatResp` |
//! | the same, from a node to itself | its own disk as a voter: sent when the vote or the entries are written, received when they are durable |
//! | `MsgSnap` | a snapshot: sent when the leader finds that a peer needs one, received when all of it is there. `entries` is its last index; the one that arrives may be newer. Its bytes are not traced |
//! | `Ready` | other stages have taken everything that the core decided. Appends leave before the leader's own flush, so a crash can lose entries that an earlier `Ready` covers |
//! | `ChangeConf` | the leader appends other members. `changes` compares voters and learners with the effective ones; the final step of a joint change has none, and taking it back has the opposite ones |
//! | `ApplyConfChange` | other members have taken effect on the node. This is so as soon as their entry is in its log (thesis §4.1), not when it is applied as in etcd |
//!
//! `docs/testing.md` says how to check a trace against the specification.

use std::collections::BTreeSet;
use std::fmt;

use crate::raft::{Append, Membership, Message, Outcome, Role, Step, Transition};
use crate::types::NodeId;

/// Simulated time begins at this second. All time stamps are equally long, so lines can be sorted
/// as text.
const FIRST_SECOND: u64 = 1_000_000_000;

/// The index of a line among all lines of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    pub(super) now_us: u64,
    /// Tells lines of the same microsecond apart.
    pub(super) number: u64,
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, micros) = (self.now_us / 1_000_000, self.now_us % 1_000_000);
        let seconds = FIRST_SECOND + seconds;
        write!(f, "{seconds}.{micros:06}{:09}", self.number)
    }
}

/// The line of a transition. `None`: the format has no event for it.
pub(super) fn line(stamp: Stamp, group: usize, transition: &Transition) -> Option<String> {
    let event = Event::of(transition)?;
    let Transition {
        id,
        role,
        term,
        vote,
        commit,
        last,
        members,
        ..
    } = transition;
    let role = match role {
        Role::Leader => "StateLeader",
        Role::Candidate => "StateCandidate",
        Role::Follower | Role::PreCandidate | Role::Learner => "StateFollower",
    };
    let (vote, conf) = (vote.unwrap_or(NodeId::NONE), Ids(&members.voters));
    let outgoing = Ids(&members.outgoing);
    let Event { name, details } = event;
    Some(format!(
        r#"{{"tag":"trace","ts":{stamp},"group":{group},"event":{{"name":"{name}","nid":"{id}","state":{{"term":{term},"vote":"{vote}","commit":{commit}}},"role":"{role}","log":{last},"conf":[{conf},{outgoing}]{details}}}}}"#
    ))
}

/// The name of an event, and its further fields.
struct Event {
    name: &'static str,
    details: String,
}

impl Event {
    fn of(transition: &Transition) -> Option<Self> {
        let name = match &transition.step {
            Step::Start => "InitState",
            Step::BecomeFollower => "BecomeFollower",
            Step::BecomeCandidate => "BecomeCandidate",
            Step::BecomeLeader => "BecomeLeader",
            Step::Replicate => "Replicate",
            Step::Commit => "Commit",
            Step::OutputsTaken => "Ready",
            Step::ChangeMembers(next) => return Some(Self::change(&transition.members, next)),
            Step::FollowMembers => return Some(Self::new_members(&transition.members)),
            _ => return TracedMessage::of(transition).map(TracedMessage::event),
        };
        let details = String::new();
        Some(Self { name, details })
    }

    /// A leader appends other members.
    fn change(now: &Membership, next: &Membership) -> Self {
        // The outgoing voters do not matter: a joint step names the changes, and the final step
        // none.
        let kind = |members: &Membership, id| {
            let votes = members.voters.contains(&id);
            (votes, members.learners.contains(&id))
        };
        let all: BTreeSet<NodeId> = now.members().chain(next.members()).collect();
        let changes = all.into_iter().filter_map(|id| {
            let next = kind(next, id);
            let action = match next {
                _ if next == kind(now, id) => return None,
                (true, _) => "AddNewServer",
                (_, true) => "AddLearner",
                _ => "RemoveServer",
            };
            Some(format!(r#"{{"nid":"{id}","action":"{action}"}}"#))
        });
        let changes: Vec<String> = changes.collect();
        let details = if changes.is_empty() {
            r#","prop":{"cc":{}}"#.to_owned()
        } else {
            format!(r#","prop":{{"cc":{{"changes":[{}]}}}}"#, changes.join(","))
        };
        let name = "ChangeConf";
        Self { name, details }
    }

    fn new_members(members: &Membership) -> Self {
        let voters = Ids(&members.voters);
        Self {
            name: "ApplyConfChange",
            details: format!(r#","prop":{{"cc":{{"newconf":{voters}}}}}"#),
        }
    }
}

/// A message in the terms of the format.
#[derive(Default)]
struct TracedMessage {
    is_sent: bool,
    kind: &'static str,
    term: u64,
    from: u32,
    to: u32,
    entries: u64,
    log_term: u64,
    index: u64,
    commit: u64,
    reject: bool,
    reject_hint: u64,
}

impl TracedMessage {
    fn of(transition: &Transition) -> Option<Self> {
        let (own, term) = (transition.id.0, transition.term);
        // What a node saves counts like the reply of a peer, once it is durable.
        let to_itself = |is_sent, kind, index| Self {
            is_sent,
            kind,
            term,
            from: own,
            to: own,
            index,
            ..Self::default()
        };
        Some(match transition.step {
            Step::Send { to, message } => Self {
                is_sent: true,
                from: own,
                to: to.0,
                ..Self::of_message(&message)?
            },
            Step::Receive { from, message } => Self {
                from: from.0,
                to: own,
                ..Self::of_message(&message)?
            },
            Step::SaveOwnVote => to_itself(true, "MsgVoteResp", 0),
            Step::CountOwnVote => to_itself(false, "MsgVoteResp", 0),
            Step::SaveOwnEntries { last } => to_itself(true, "MsgAppResp", last),
            Step::CountOwnEntries { last } => to_itself(false, "MsgAppResp", last),
            Step::SendSnapshot { to, index } => Self {
                to: to.0,
                entries: index,
                ..to_itself(true, "MsgSnap", 0)
            },
            Step::ReceiveSnapshot { index } => Self {
                from: transition.leader.map_or(0, |id| id.0),
                entries: index,
                ..to_itself(false, "MsgSnap", 0)
            },
            _ => return None,
        })
    }

    fn of_message(message: &Message) -> Option<Self> {
        let traced = match *message {
            Message::Vote {
                pre: false,
                last_index,
                last_term,
                ..
            } => Self {
                kind: "MsgVote",
                index: last_index,
                log_term: last_term,
                ..Self::default()
            },
            Message::VoteReply {
                pre: false,
                granted,
                ..
            } => Self {
                kind: "MsgVoteResp",
                reject: !granted,
                ..Self::default()
            },
            Message::Append(Append {
                prev_index,
                prev_term,
                last,
                commit,
                ..
            }) => Self {
                kind: "MsgApp",
                entries: last - prev_index,
                index: prev_index,
                log_term: prev_term,
                commit: commit.min(last),
                ..Self::default()
            },
            Message::AppendReply { outcome, .. } => Self {
                kind: "MsgAppResp",
                ..Self::of_outcome(outcome)
            },
            Message::Heartbeat { commit, .. } | Message::Rest { commit, .. } => Self {
                kind: "MsgHeartbeat",
                commit,
                ..Self::default()
            },
            Message::HeartbeatReply { .. } | Message::Resting { .. } => Self {
                kind: "MsgHeartbeatResp",
                ..Self::default()
            },
            _ => return None,
        };
        let term = message.term();
        Some(Self { term, ..traced })
    }

    fn of_outcome(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Matched { index } => Self {
                index,
                ..Self::default()
            },
            Outcome::Conflict {
                prev,
                hint_index,
                hint_term,
            } => Self {
                index: prev,
                reject: true,
                reject_hint: hint_index,
                log_term: hint_term,
                ..Self::default()
            },
        }
    }

    fn event(self) -> Event {
        let name = match (self.kind, self.is_sent) {
            ("MsgVote", true) => "SendRequestVoteRequest",
            ("MsgVote", false) => "ReceiveRequestVoteRequest",
            ("MsgVoteResp", true) => "SendRequestVoteResponse",
            ("MsgVoteResp", false) => "ReceiveRequestVoteResponse",
            ("MsgAppResp" | "MsgHeartbeatResp", true) => "SendAppendEntriesResponse",
            ("MsgAppResp" | "MsgHeartbeatResp", false) => "ReceiveAppendEntriesResponse",
            (_, true) => "SendAppendEntriesRequest",
            (_, false) => "ReceiveAppendEntriesRequest",
        };
        let Self {
            kind,
            term,
            from,
            to,
            entries,
            log_term,
            index,
            commit,
            reject,
            reject_hint,
            ..
        } = self;
        let details = format!(
            r#","msg":{{"type":"{kind}","term":{term},"from":"{from}","to":"{to}","entries":{entries},"logTerm":{log_term},"index":{index},"commit":{commit},"vote":"0","reject":{reject},"rejectHint":{reject_hint}}}"#
        );
        Event { name, details }
    }
}

/// Ids as a list of strings.
struct Ids<'a>(&'a [NodeId]);

impl fmt::Display for Ids<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<String> = self.0.iter().map(|id| format!("\"{id}\"")).collect();
        write!(f, "[{}]", ids.join(","))
    }
}
