//! Runs the scenarios in `testdata`: commands, a line `----`, and what happened, one line each.
//!
//! To add or change one, write the commands, run the test with `UPDATE=1`, which fills in what
//! happened, and review the difference.
//!
//! | command | does |
//! |---|---|
//! | `nodes 3 [outgoing=3,4] [learners=4]` | creates a group of nodes 1 to 3 |
//! | .. `[window=4] [window-bytes=4000] [append-bytes=1000]` | .. with these limits |
//! | .. `[lease=95]` | .. with leases of 95 ms |
//! | .. `[joining=4,5]` | .. and these nodes, which know no member |
//! | .. `[rest=200]` | .. and quiescence when nothing was in flight for 200 ms |
//! | `restore 1 term=2 [vote=1] [log=1,1,2]` | restarts node 1 with this durable state; `log` has the term of each entry |
//! | `campaign 1` | lets the election timer of 1 expire |
//! | `elect 1` | makes 1 the leader, and replicates its first entry; prints nothing |
//! | `propose 1 [count=1] [bytes=1]` | proposes a batch on 1; `bytes` is the size of an entry |
//! | `change 1 voters=1,2,4 [learners=5] [expected=3]` | begins a membership change on 1 |
//! | `due 1` | appends the membership that is due on 1 to finish a change or to take it back |
//! | `take-back 1` | takes back the change that 1 has begun, by order of its operator |
//! | `reset 1` | makes 1 the only member, by order of its operator |
//! | `members [1 ..]` | prints the effective membership |
//! | `transfer 1 [2]` | lets 1 transfer its leadership, to 2 or any voter |
//! | `persist 1 [count=2]` | the disk of 1 finishes its next writes, or all |
//! | `deliver 2 [from=1] [count=1] [nth=0]` | delivers the messages to 2 in order, or only the `nth` |
//! | `drop 2 [from=1]` | loses the messages to 2 |
//! | `stash x 2 [from=1]`, `release x` | holds back the messages to 2, and delivers them |
//! | `copy x 2 [from=1]` | like `stash`, but the messages also stay in flight |
//! | `isolate 3`, `reconnect` | cuts 3 off, and ends all cuts |
//! | `down 1 2`, `up 1 2` | reports to 1 that its connection to 2 was lost, or made |
//! | `silent 1 2` | reports to 1 that the host of 2 was silent for an election timeout |
//! | `crash 2 [kept=1]`, `start 2` | stops 2, whose disk keeps the first `kept` unfinished writes, and starts it |
//! | `replace 2` | replaces 2 by a node with the same id and an empty directory, which joins |
//! | `pass 20` | advances the time by 20 ms |
//! | `tick 1 [2 ..]` | calls `tick` on these nodes, or all |
//! | `run 100` | runs the group for 100 ms with fast disks and a fast network |
//! | `read 2 7` | requests a read index on 2, with request id 7 |
//! | `lease 1` | prints the index for a read by the lease of 1 |
//! | `bounded 1 50` | prints the index for a read on 1 that may be 50 ms stale |
//! | `clock 2 30` | lets 2 observe a clock that is 30 ms ahead of the time passed to it |
//! | `stabilize [1 2]` | finishes writes and delivers messages until there are none left |
//! | `quiet COMMAND` | runs a command and prints nothing |
//! | `status`, `log`, `net` | prints nodes, logs (durable entries before the bar), messages in flight |

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use super::cluster::{Cluster, Envelope, Members, config};
use crate::raft::Membership;
use crate::raft::tests::ids;
use crate::types::NodeId;

const DATA: &str = "src/raft/testdata";

#[derive(Default)]
struct Script {
    cluster: Option<Cluster>,
    stashes: BTreeMap<String, Vec<Envelope>>,
}

/// The arguments of a command: positional ones, and `key=value`.
struct Words<'a> {
    plain: Vec<&'a str>,
    named: BTreeMap<&'a str, &'a str>,
}

impl<'a> Words<'a> {
    fn new(line: &'a str) -> Self {
        let mut words = Self {
            plain: Vec::new(),
            named: BTreeMap::new(),
        };
        for word in line.split_whitespace() {
            match word.split_once('=') {
                Some((key, value)) => drop(words.named.insert(key, value)),
                None => words.plain.push(word),
            }
        }
        words
    }

    fn number(&self, at: usize) -> u64 {
        let word = self
            .plain
            .get(at)
            .unwrap_or_else(|| panic!("argument {at} is missing"));
        word.parse()
            .unwrap_or_else(|_| panic!("{word} is not a number"))
    }

    fn ids(&self, from: usize, all: &[u64]) -> Vec<u64> {
        let ids: Vec<u64> = (from..self.plain.len()).map(|at| self.number(at)).collect();
        if ids.is_empty() { all.to_vec() } else { ids }
    }

    fn get(&self, key: &str) -> Option<u64> {
        self.named
            .get(key)
            .map(|value| value.parse().expect("a number after ="))
    }

    fn list(&self, key: &str) -> Vec<u64> {
        let words = self.named.get(key).map_or("", |list| list);
        words
            .split(',')
            .filter(|word| !word.is_empty())
            .map(|word| word.parse().unwrap())
            .collect()
    }
}

impl Script {
    fn cluster(&mut self) -> &mut Cluster {
        self.cluster.as_mut().expect("`nodes` must come first")
    }

    fn run(&mut self, line: &str) {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        let words = Words::new(rest);
        match verb {
            "nodes" => self.make(&words),
            "quiet" => {
                let traced = self.cluster().trace.len();
                self.run(rest);
                self.cluster().trace.truncate(traced);
            }
            "stash" | "copy" | "release" => self.stash(verb, &words),
            _ => self.act(verb, &words),
        }
    }

    fn make(&mut self, words: &Words<'_>) {
        let mut config = config();
        if let Some(window) = words.get("window") {
            config.max_inflight_messages = window as usize;
        }
        config.max_inflight_bytes = words.get("window-bytes").unwrap_or(4000);
        config.max_append_bytes = words.get("append-bytes").unwrap_or(1000);
        config.lease_us = words.get("lease").map(|ms| 1000 * ms);
        config.quiesce_after_us = words.get("rest").map_or(u64::MAX, |ms| 1000 * ms);
        let membership = Membership {
            voters: ids(1..=words.number(0)),
            outgoing: ids(words.list("outgoing")),
            learners: ids(words.list("learners")),
            ..Membership::default()
        };
        self.cluster = Some(Cluster::new(membership, &words.list("joining"), config));
    }

    fn stash(&mut self, verb: &str, words: &Words<'_>) {
        let name = words.plain[0].to_owned();
        if verb == "release" {
            for envelope in self.stashes.remove(&name).expect("a stash of that name") {
                self.cluster().deliver(&envelope);
            }
            return;
        }
        let (to, from) = (words.number(1), words.get("from"));
        let cluster = self.cluster();
        let is_match = |envelope: &Envelope| is_between(envelope, to, from);
        let stashed: Vec<_> = cluster
            .net
            .iter()
            .filter(|e| is_match(e))
            .cloned()
            .collect();
        if verb == "stash" {
            cluster.net.retain(|envelope| !is_match(envelope));
        }
        assert!(!stashed.is_empty(), "no message to {to} is in flight");
        self.stashes.entry(name).or_default().extend(stashed);
    }

    fn act(&mut self, verb: &str, words: &Words<'_>) {
        let cluster = self.cluster();
        let all = cluster.ids();
        match verb {
            "restore" => {
                let vote = words.get("vote");
                let term = words.get("term").expect("term=");
                cluster.restore(words.number(0), term, vote, &words.list("log"));
            }
            "campaign" => cluster.campaign(words.number(0)),
            "elect" => {
                let traced = cluster.trace.len();
                cluster.campaign(words.number(0));
                stabilize(cluster, &all);
                assert_eq!(cluster.leader(), Some(words.number(0)), "was not elected");
                cluster.trace.truncate(traced);
            }
            "propose" => {
                let (count, bytes) = (
                    words.get("count").unwrap_or(1),
                    words.get("bytes").unwrap_or(1),
                );
                if cluster.node(words.number(0)).leads() {
                    cluster.propose(words.number(0), &vec![bytes; count as usize]);
                } else {
                    cluster.log_line(format!("{} does not lead", words.number(0)));
                }
            }
            "change" => {
                let target = Membership {
                    voters: ids(words.list("voters")),
                    outgoing: Vec::new(),
                    learners: ids(words.list("learners")),
                    ..Membership::default()
                };
                let id = words.number(0);
                if let Err(refused) = cluster.change(id, &target, words.get("expected")) {
                    cluster.log_line(refusal(id, &refused));
                }
            }
            "due" => {
                if !cluster.append_due(words.number(0)) {
                    cluster.log_line("none");
                }
            }
            "take-back" => {
                let id = words.number(0);
                if let Err(refused) = cluster.take_back_change(id) {
                    cluster.log_line(refusal(id, &refused));
                }
            }
            "reset" => {
                let id = words.number(0);
                if let Err(refused) = cluster.reset_members(id) {
                    cluster.log_line(refusal(id, &refused));
                }
            }
            "transfer" => {
                let (id, to) = (words.number(0), words.plain.get(1).map(|_| words.number(1)));
                if let Err(refused) = cluster.transfer(id, to) {
                    cluster.log_line(refusal(id, &refused));
                }
            }
            "members" => {
                for id in words.ids(0, &all) {
                    let core = cluster.node(id).core();
                    let (index, members) = core.membership();
                    let line = format!("{id}: {} by entry {index}", Members(members, id));
                    cluster.log_line(line);
                }
            }
            "persist" => {
                let count = words
                    .get("count")
                    .map_or(usize::MAX, |count| count as usize);
                cluster.persist(words.number(0), count);
            }
            "deliver" => deliver(cluster, words),
            "drop" => {
                let (to, from) = (words.number(0), words.get("from"));
                cluster
                    .net
                    .retain(|envelope| !is_between(envelope, to, from));
            }
            "isolate" => {
                let id = words.number(0);
                cluster.isolated.insert(id);
                cluster
                    .net
                    .retain(|envelope| envelope.to != id && envelope.from != id);
            }
            "reconnect" => cluster.isolated.clear(),
            "down" => cluster.peer_down(words.number(0), words.number(1)),
            "up" => cluster.peer_up(words.number(0), words.number(1)),
            "silent" => cluster.peer_silent(words.number(0), words.number(1)),
            "crash" => cluster.crash(words.number(0), words.get("kept").unwrap_or(0) as usize),
            "start" => cluster.start(words.number(0)),
            "replace" => cluster.replace(words.number(0)),
            "pass" => cluster.now_us += 1000 * words.number(0),
            "run" => {
                for _ in 0..words.number(0) / 5 {
                    cluster.now_us += 5000;
                    all.iter().for_each(|&id| cluster.tick(id));
                    stabilize(cluster, &all);
                }
            }
            "tick" => words.ids(0, &all).iter().for_each(|&id| cluster.tick(id)),
            "read" => cluster.read(words.number(0), words.number(1)),
            "lease" | "bounded" => {
                let (id, now_us) = (words.number(0), cluster.now_us);
                let core = cluster.node(id).core();
                let known = match verb {
                    "lease" => core.lease_index(now_us),
                    _ => core.bounded_staleness_index(now_us, 1000 * words.number(1)),
                };
                let known = known.map_or("not known".to_owned(), |index| format!("at {index}"));
                cluster.log_line(format!("{id} {verb}: {known}"));
            }
            "clock" => {
                let ahead_us = cluster.now_us + 1000 * words.number(1);
                cluster.input(words.number(0)).0.observe_clock(ahead_us);
            }
            "stabilize" => stabilize(cluster, &words.ids(0, &all)),
            "status" => words
                .ids(0, &all)
                .iter()
                .for_each(|&id| status(cluster, id)),
            "log" => words.ids(0, &all).iter().for_each(|&id| log(cluster, id)),
            "net" => {
                let lines = cluster
                    .net
                    .iter()
                    .map(|e| format!("{} <- {} {}", e.to, e.from, e.message));
                let lines: Vec<_> = lines.collect();
                lines.into_iter().for_each(|line| cluster.log_line(line));
            }
            _ => panic!("unknown command {verb}"),
        }
    }
}

fn is_between(envelope: &Envelope, to: u64, from: Option<u64>) -> bool {
    envelope.to == to && from.is_none_or(|from| envelope.from == from)
}

fn deliver(cluster: &mut Cluster, words: &Words<'_>) {
    let (to, from) = (words.number(0), words.get("from"));
    let skipped = words.get("nth").unwrap_or(0) as usize;
    let one = if words.get("nth").is_some() {
        1
    } else {
        u64::MAX
    };
    // Messages sent in response are not delivered with them.
    let waiting = cluster
        .net
        .iter()
        .filter(|envelope| is_between(envelope, to, from))
        .count();
    assert!(waiting > skipped, "no message to {to} is in flight");
    for _ in 0..words.get("count").unwrap_or(one).min(waiting as u64) {
        let at = cluster
            .net
            .iter()
            .enumerate()
            .filter(|(_, envelope)| is_between(envelope, to, from));
        let at = at.map(|(at, _)| at).nth(skipped).expect("counted before");
        let envelope = cluster.net.remove(at);
        cluster.deliver(&envelope);
    }
}

fn stabilize(cluster: &mut Cluster, ids: &[u64]) {
    for _ in 0..1000 {
        let mut moved = false;
        for &id in ids {
            moved |= cluster.pending_writes(id) > 0;
            cluster.persist(id, usize::MAX);
        }
        while let Some(at) = cluster.net.iter().position(|e| ids.contains(&e.to)) {
            moved = true;
            let envelope = cluster.net.remove(at);
            cluster.deliver(&envelope);
            if cluster.trace.len() > 10_000 {
                panic!(
                    "the group does not stabilize: {:#?}",
                    &cluster.trace[9_980..]
                );
            }
        }
        if !moved {
            return;
        }
    }
    panic!("the group does not stabilize");
}

fn status(cluster: &mut Cluster, id: u64) {
    let Some(core) = &cluster.node(id).core else {
        cluster.log_line(format!("{id} is down"));
        return;
    };
    let none = |id: Option<u64>| id.map_or_else(|| "none".to_owned(), |id| id.to_string());
    let mut line = format!(
        "{id} {} term={} vote={} leader={} commit={} last={}",
        core.role(),
        core.term(),
        none(core.vote().map(NodeId::to_u64)),
        none(core.leader().map(NodeId::to_u64)),
        core.commit(),
        core.last_index()
    );
    if core.is_leader() {
        for (at, id) in core.peers.iter().map(|peer| peer.id).enumerate() {
            let peer = core.progress(at);
            let (sent, bytes) = (peer.window().messages(), peer.window().bytes());
            let _ = write!(
                line,
                " | {} matched={} next={}",
                id,
                peer.matched(),
                peer.next()
            );
            let _ = write!(line, " {:?} in flight {sent}, {bytes} bytes", peer.mode());
        }
    }
    if core.is_quiescent() {
        line.push_str(" | rests");
    }
    cluster.log_line(line);
}

fn log(cluster: &mut Cluster, id: u64) {
    let node = cluster.node(id);
    let terms = |entries: &[super::cluster::Entry]| {
        entries
            .iter()
            .map(|entry| entry.term.to_string())
            .collect::<Vec<_>>()
            .join(" ")
    };
    let (log, durable) = (&node.log.0, &node.disk.log.0);
    let same = log.iter().zip(durable).take_while(|(a, b)| a == b).count();
    let line = format!("{id}: {} | {}", terms(&log[..same]), terms(&log[same..]));
    cluster.log_line(line.trim_end().to_owned());
}

/// Runs the commands of a file. Returns its text with what happened.
fn replay(text: &str) -> String {
    let mut script = Script::default();
    let mut out = Vec::new();
    for block in text.trim_end().split("\n\n") {
        let commands: Vec<&str> = block.lines().take_while(|line| *line != "----").collect();
        let mut output = commands.join("\n");
        let mut ran = false;
        for line in commands
            .iter()
            .filter(|line| !line.starts_with('#') && !line.is_empty())
        {
            script.run(line);
            ran = true;
        }
        if ran {
            output.push_str("\n----");
            for line in std::mem::take(&mut script.cluster().trace) {
                output.push('\n');
                output.push_str(&line);
            }
        }
        out.push(output);
    }
    out.join("\n\n") + "\n"
}

#[test]
fn scenarios_happen_as_recorded() {
    let update = std::env::var_os("UPDATE").is_some();
    // The package is the library, or `tests/core` below the library.
    let roots = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let folder = roots.map(|root| root.join(DATA)).find(|it| it.is_dir());
    let mut files: Vec<_> = std::fs::read_dir(folder.expect("the folder of the scripts"))
        .expect("the directory of the scenarios")
        .map(|entry| entry.expect("a directory entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    assert!(files.len() >= 20, "only {} files in {DATA}", files.len());
    let mut wrong = Vec::new();
    for path in files {
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let expected = std::fs::read_to_string(&path).expect("a readable file");
        let happened = match std::panic::catch_unwind(|| replay(&expected)) {
            Ok(happened) => happened,
            Err(_) => {
                wrong.push(format!("{name}: panicked, see above"));
                continue;
            }
        };
        if update && happened != expected {
            std::fs::write(&path, happened).expect("a writable file");
        } else if happened != expected {
            let differs = happened
                .lines()
                .zip(expected.lines())
                .position(|(a, b)| a != b);
            let at =
                differs.unwrap_or_else(|| happened.lines().count().min(expected.lines().count()));
            let line = |text: &str| text.lines().nth(at).unwrap_or("(the end)").to_owned();
            wrong.push(format!(
                "{name}:{}: expected `{}`, got `{}`",
                at + 1,
                line(&expected),
                line(&happened)
            ));
        }
    }
    assert!(
        wrong.is_empty(),
        "(UPDATE=1 records what happened)\n{}",
        wrong.join("\n")
    );
}

/// The line for a refusal by node `id`. Scripts show the node in a refusal as a plain number.
fn refusal(id: u64, refused: &dyn std::fmt::Debug) -> String {
    let text = format!("{id} refuses: {refused:?}");
    match text.split_once("NodeId(") {
        Some((before, after)) => format!("{before}{}", after.replacen(')', "", 1)),
        None => text,
    }
}
