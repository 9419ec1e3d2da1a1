//! The simulator's record of Raft transitions: each line is JSON of the documented form, and the
//! record by itself shows that the run keeps Raft's rules.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ringraft::sim::{Options, run_with_transitions};
use serde_json::Value;

const NAMES: [&str; 17] = [
    "InitState",
    "BecomeCandidate",
    "BecomeFollower",
    "BecomeLeader",
    "Commit",
    "Replicate",
    "ChangeConf",
    "ApplyConfChange",
    "Ready",
    "SendAppendEntriesRequest",
    "ReceiveAppendEntriesRequest",
    "SendAppendEntriesResponse",
    "ReceiveAppendEntriesResponse",
    "SendRequestVoteRequest",
    "ReceiveRequestVoteRequest",
    "SendRequestVoteResponse",
    "ReceiveRequestVoteResponse",
];

/// The lines of a run with one group whose members change.
fn record(seed: u64) -> Vec<String> {
    let mut options = Options::new(seed);
    (options.groups, options.operator) = (Some(1), Some(true));
    options.steps = Some(15_000);
    let mut lines = Vec::new();
    let report = run_with_transitions(&options, &mut |line| lines.push(line.to_owned()));
    assert_eq!(report.failure, None, "seed {seed}");
    lines
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().expect(key)
}

fn number(value: &Value, key: &str) -> u64 {
    value[key].as_u64().expect(key)
}

/// The state of a node between its start and its end, by the lines so far.
#[derive(Default)]
struct Node {
    term: u64,
    commit: u64,
    /// The candidates' votes, by term.
    votes: BTreeSet<(u64, String)>,
    /// How far each node has acknowledged the log in the current term.
    matched: BTreeMap<String, u64>,
}

impl Node {
    fn follow(&mut self, event: &Value) {
        let (term, commit) = (
            number(&event["state"], "term"),
            number(&event["state"], "commit"),
        );
        assert!(self.term <= term && self.commit <= commit, "{event}");
        if self.term < term {
            self.matched.clear();
        }
        (self.term, self.commit) = (term, commit);
        let message = &event["msg"];
        if message["reject"] != false || number(message, "term") != term {
            return;
        }
        let from = text(message, "from").to_owned();
        match text(event, "name") {
            "ReceiveRequestVoteResponse" => drop(self.votes.insert((term, from))),
            "ReceiveAppendEntriesResponse" => {
                let matched = self.matched.entry(from).or_default();
                *matched = number(message, "index").max(*matched);
            }
            _ => {}
        }
    }

    /// Whether a majority of the voters counts, and one of the outgoing voters.
    fn has_quorum(event: &Value, counts: impl Fn(&str) -> bool) -> bool {
        event["conf"]
            .as_array()
            .expect("two lists")
            .iter()
            .all(|voters| {
                let voters = voters.as_array().expect("ids");
                let ids = voters.iter().map(|id| id.as_str().expect("an id"));
                voters.is_empty() || 2 * ids.filter(|id| counts(id)).count() > voters.len()
            })
    }
}

/// The messages that were sent so far.
#[derive(Default)]
struct Sent {
    whole: BTreeSet<String>,
    /// The entries of each append, by its sender, receiver and term.
    appends: BTreeMap<String, Vec<Range<u64>>>,
    snapshots_to: BTreeSet<String>,
}

impl Sent {
    fn entries(message: &Value) -> (String, Range<u64>) {
        let (from, to) = (text(message, "from"), text(message, "to"));
        let first = number(message, "index") + 1;
        let route = format!("{from} {to} {}", message["term"]);
        (route, first..first + number(message, "entries"))
    }

    fn add(&mut self, message: &Value) {
        match text(message, "type") {
            "MsgSnap" => drop(self.snapshots_to.insert(text(message, "to").to_owned())),
            "MsgApp" => {
                let (route, entries) = Self::entries(message);
                self.appends.entry(route).or_default().push(entries);
            }
            _ => drop(self.whole.insert(message.to_string())),
        }
    }

    /// Whether a received message was sent: an append as a part of one, a snapshot perhaps by
    /// another node than the last leader.
    fn was_sent(&self, message: &Value) -> bool {
        match text(message, "type") {
            "MsgSnap" => self.snapshots_to.contains(text(message, "to")),
            "MsgApp" => {
                let (route, entries) = Self::entries(message);
                let mut sent = self.appends.get(&route).into_iter().flatten();
                sent.any(|sent| sent.start <= entries.start && entries.end <= sent.end)
            }
            _ => self.whole.contains(&message.to_string()),
        }
    }
}

#[test]
fn the_record_of_a_run_shows_that_it_keeps_the_rules() {
    let mut seen = BTreeSet::new();
    for seed in 0..10 {
        let mut leaders = BTreeMap::new();
        let mut sent = Sent::default();
        let mut nodes: BTreeMap<String, Node> = BTreeMap::new();
        let lines = record(seed);
        assert!(lines.is_sorted(), "lines can be sorted as text");
        for line in lines {
            let line: Value = serde_json::from_str(&line).expect("JSON");
            assert_eq!(line["tag"], "trace");
            let event = &line["event"];
            let (name, id) = (text(event, "name").to_owned(), text(event, "nid"));
            let node = nodes.entry(id.to_owned()).or_default();
            if name == "InitState" {
                *node = Node::default();
            }
            node.follow(event);
            match name.as_str() {
                "BecomeLeader" => {
                    let leader = leaders.entry(node.term).or_insert(id.to_owned());
                    assert_eq!(leader, id, "one leader in term {}", node.term);
                    let votes = |by: &str| node.votes.contains(&(node.term, by.to_owned()));
                    assert!(Node::has_quorum(event, votes), "seed {seed}: {event}");
                }
                "Commit" => {
                    assert_eq!(event["role"], "StateLeader");
                    let holds = |by: &str| node.matched.get(by) >= Some(&node.commit);
                    assert!(Node::has_quorum(event, holds), "seed {seed}: {event}");
                }
                _ if name.starts_with("Send") => sent.add(&event["msg"]),
                _ if name.starts_with("Receive") => {
                    assert!(
                        sent.was_sent(&event["msg"]),
                        "seed {seed}: never sent: {event}"
                    );
                }
                _ => {}
            }
            seen.insert(name);
        }
    }
    assert_eq!(seen, NAMES.map(str::to_owned).into());
}
