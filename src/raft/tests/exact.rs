//! One append to one follower, for every small pair of logs and every overlap, compared with a slow
//! definition that has a term for each entry.
//!
//! Mistakes in just these cases have lost data elsewhere: CCF #5991 and #6016, ra 3aa50f29 and
//! ac44c4d2.

use super::cluster::config;
use crate::raft::message::Spans;
use crate::raft::tests::ids;
use crate::raft::{Append, Core, EntrySizes, InitialState, Membership, Message, Outcome, Output};
use crate::types::NodeId;

pub(super) struct NoSizes;

impl EntrySizes for NoSizes {
    fn fit(&self, first: u64, _last: u64, _max_bytes: u64) -> (u64, u64) {
        (first, 1)
    }
}

fn spans_of(terms: &[u64], first: u64) -> Vec<(u64, u64)> {
    let mut spans: Vec<(u64, u64)> = Vec::new();
    for (index, &term) in (first..).zip(terms) {
        if spans.last().is_none_or(|span| span.0 != term) {
            spans.push((term, index));
        }
    }
    spans
}

/// A follower in term 5 with this log, the first `commit` entries of which are committed.
fn follower(terms: &[u64], commit: u64) -> Core {
    let initial = InitialState {
        term: 5,
        vote: None,
        base_index: 0,
        base_term: 0,
        term_spans: spans_of(terms, 1),
        last_index: terms.len() as u64,
        committed: 0,
        stored_commit: 0,
        data_loss: None,
        excluded: false,
        is_as_restored: false,
        memberships: vec![(0, Membership::of_voters(ids([1, 2, 3])))],
    };
    let mut config = config();
    config.id = NodeId(1);
    let mut core = Core::new(config, initial, 0);
    core.follow_commit(commit);
    while core.pop_output().is_some() {}
    core
}

/// All logs up to this length with non-decreasing terms.
fn logs(length: usize) -> Vec<Vec<u64>> {
    let mut all = vec![Vec::new()];
    let mut longest = all.clone();
    for _ in 0..length {
        longest = longest
            .iter()
            .flat_map(|log: &Vec<u64>| {
                (log.last().copied().unwrap_or(1)..=3)
                    .map(|term| [log.as_slice(), &[term]].concat())
            })
            .collect();
        all.extend_from_slice(&longest);
    }
    all
}

/// Whether the log matching property allows this pair: logs that share an entry (same index, same
/// term) share all before it.
fn is_possible(mine: &[u64], theirs: &[u64], commit: usize) -> bool {
    let same = mine
        .iter()
        .zip(theirs)
        .rposition(|(a, b)| a == b)
        .map_or(0, |at| at + 1);
    mine[..same] == theirs[..same] && commit <= same
}

#[test]
fn an_append_has_the_effect_of_the_slow_definition() {
    let (mut appends, mut truncated, mut refused) = (0, 0, 0);
    for mine in logs(4) {
        for theirs in logs(4) {
            for commit in 0..=mine.len().min(theirs.len()) {
                if !is_possible(&mine, &theirs, commit) {
                    continue;
                }
                for prev in 0..=theirs.len() {
                    for last in prev..=theirs.len() {
                        for leader_commit in [0, commit, last, theirs.len()] {
                            let case = Case {
                                mine: &mine,
                                theirs: &theirs,
                                commit,
                                prev,
                                last,
                            };
                            match case.check(leader_commit as u64) {
                                Effect::Refused => refused += 1,
                                Effect::Truncated => truncated += 1,
                                Effect::Taken => {}
                            }
                            appends += 1;
                        }
                    }
                }
            }
        }
    }
    assert!(appends > 20_000, "{appends} appends");
    assert!(
        truncated > 1000 && refused > 1000,
        "{truncated} truncated, {refused} refused"
    );
}

#[derive(Debug)]
struct Case<'a> {
    mine: &'a [u64],
    theirs: &'a [u64],
    commit: usize,
    prev: usize,
    last: usize,
}

enum Effect {
    Refused,
    Truncated,
    Taken,
}

/// The follower after the append.
#[derive(Debug)]
struct After {
    log: Vec<u64>,
    committed: usize,
    truncated: bool,
    outcome: Outcome,
}

impl Case<'_> {
    fn append(&self, leader_commit: u64) -> Append {
        let &Case {
            theirs, prev, last, ..
        } = self;
        let mut spans = Spans::default();
        for (term, first) in spans_of(&theirs[prev..last], prev as u64 + 1) {
            assert!(spans.push(term, first));
        }
        Append {
            term: 5,
            prev_index: prev as u64,
            prev_term: if prev == 0 { 0 } else { theirs[prev - 1] },
            last: last as u64,
            commit: leader_commit,
            round: 7,
            bytes: 0,
            spans,
        }
    }

    /// Sends the append to the follower and carries out its outputs.
    fn run(&self, leader_commit: u64) -> After {
        let mut core = follower(self.mine, self.commit as u64);
        let append = self.append(leader_commit);
        core.receive(1, NodeId(2), &Message::Append(append), &[], &NoSizes);
        let (mut log, mut committed, mut truncated) = (self.mine.to_vec(), self.commit, false);
        let (mut written, mut replies) = (0, Vec::new());
        while let Some(output) = core.pop_output() {
            match output {
                Output::Truncate { write, after } => {
                    log.truncate(after as usize);
                    (written, truncated) = (write, true);
                }
                Output::AppendReceived { write, first, last } => {
                    assert_eq!(first as usize, log.len() + 1, "{self:?}");
                    log.extend_from_slice(&self.theirs[first as usize - 1..last as usize]);
                    written = write;
                }
                Output::Commit { index } => committed = index as usize,
                Output::Send { message, .. } => {
                    assert_eq!(
                        written, 0,
                        "{message} before its write is durable: {self:?}"
                    );
                    replies.push(message);
                }
                _ => {}
            }
        }
        if written > 0 {
            core.persisted(2, written, &NoSizes);
            while let Some(output) = core.pop_output() {
                if let Output::Send { message, .. } = output {
                    replies.push(message);
                }
            }
        }
        let [
            Message::AppendReply {
                term: 5,
                round: 7,
                outcome,
            },
        ] = replies[..]
        else {
            panic!("replies {replies:?} to {self:?}");
        };
        After {
            log,
            committed,
            truncated,
            outcome,
        }
    }

    /// Compares the result with the slow definition.
    fn check(&self, leader_commit: u64) -> Effect {
        let &Case {
            mine,
            theirs,
            commit,
            prev,
            last,
        } = self;
        let after = self.run(leader_commit);
        let agree = prev == 0 || mine.get(prev - 1) == Some(&theirs[prev - 1]);
        if !agree {
            let Outcome::Conflict {
                prev: at,
                hint_index,
                ..
            } = after.outcome
            else {
                panic!("{after:?} from {self:?}");
            };
            let state = (after.log.as_slice(), after.committed);
            assert_eq!(state, (mine, commit), "{self:?}");
            assert_eq!(at as usize, prev, "{self:?}");
            let agree_to = mine.iter().zip(theirs).take_while(|(a, b)| a == b).count() as u64;
            assert!(
                agree_to <= hint_index,
                "the hint goes too far back: {self:?}"
            );
            return Effect::Refused;
        }
        let matched = Outcome::Matched { index: last as u64 };
        assert_eq!(after.outcome, matched, "{self:?}");
        let differs = (prev..last).find(|&at| mine.get(at) != Some(&theirs[at]));
        let expected = differs.map_or(mine.to_vec(), |_| theirs[..last].to_vec());
        assert_eq!(after.log, expected, "{self:?}");
        let must_truncate = differs.is_some_and(|at| at < mine.len());
        assert_eq!(after.truncated, must_truncate, "{self:?}");
        let must_commit = commit.max(last.min(leader_commit as usize));
        assert_eq!(after.committed, must_commit, "{self:?}");
        if after.truncated {
            Effect::Truncated
        } else {
            Effect::Taken
        }
    }
}

/// A heartbeat should carry no commit index beyond what this node has acknowledged. If it does,
/// only existing entries are committed.
#[test]
fn a_heartbeat_commits_nothing_beyond_the_log() {
    let mut core = follower(&[1, 1, 5], 1);
    let heartbeat = Message::Heartbeat {
        term: 5,
        commit: 9,
        round: 0,
    };
    core.receive(1, NodeId(2), &heartbeat, &[], &NoSizes);
    assert_eq!(core.commit(), 3);
}
