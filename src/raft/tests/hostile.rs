//! Messages that no correct peer sends. The core must ignore them or survive them.

use super::cluster::config;
use crate::raft::message::Spans;
use crate::raft::rng::Rng;
use crate::raft::tests::{ids, node_id};
use crate::raft::{
    Append, Core, EntrySizes, InitialState, Membership, Message, Outcome, Output, Role,
};
use crate::types::NodeId;

struct OneByteEach;

impl EntrySizes for OneByteEach {
    fn fit(&self, first: u64, last: u64, max_bytes: u64) -> (u64, u64) {
        let last = last.min(first.saturating_add(max_bytes.max(1) - 1));
        (last, last - first + 1)
    }
}

fn started(base_index: u64, seed: u64) -> Core {
    let initial = InitialState {
        term: 3,
        vote: None,
        base_index,
        base_term: u64::from(base_index > 0),
        term_spans: vec![(1, base_index + 1), (3, base_index + 4)],
        last_index: base_index + 6,
        committed: 0,
        stored_commit: 0,
        data_loss: None,
        excluded: false,
        is_as_restored: false,
        memberships: vec![(0, Membership::of_voters(ids([1, 2, 3])))],
    };
    let mut config = config();
    (config.id, config.seed) = (NodeId(1), seed);
    super::connected(Core::new(config, initial, 0))
}

/// Small numbers around the indexes and terms of the node, and the ends of the range.
fn number(rng: &mut Rng) -> u64 {
    match rng.below(8) {
        0 => u64::MAX - rng.below(2),
        1 => 1 << 62,
        _ => rng.below(18),
    }
}

fn message(rng: &mut Rng, term: u64) -> Message {
    let term = if rng.below(3) == 0 { number(rng) } else { term };
    match rng.below(11) {
        0 => {
            let (pre, last_index, last_term) = (rng.below(2) == 0, number(rng), number(rng));
            Message::Vote {
                term,
                pre,
                last_index,
                last_term,
                transfer: (rng.below(3) == 0).then(|| number(rng)),
            }
        }
        1 => {
            let pre = rng.below(2) == 0;
            let term = if pre { term.saturating_add(1) } else { term };
            Message::VoteReply {
                term,
                pre,
                granted: rng.below(3) > 0,
            }
        }
        2 | 3 => {
            let mut spans = Spans::default();
            let prev_index = number(rng);
            let of_term = if rng.below(3) == 0 {
                number(rng)
            } else {
                1 + rng.below(4)
            };
            let (mut of_term, mut first) = (of_term, prev_index.saturating_add(1));
            for _ in 0..rng.below(4) {
                spans.push(of_term, first);
                of_term = of_term.saturating_add(rng.below(3));
                first = first.saturating_add(rng.below(3));
            }
            Message::Append(Append {
                term,
                prev_index,
                prev_term: if rng.below(3) == 0 {
                    number(rng)
                } else {
                    1 + 2 * rng.below(2)
                },
                last: if rng.below(5) == 0 {
                    number(rng)
                } else {
                    prev_index.saturating_add(rng.below(5))
                },
                commit: number(rng),
                round: number(rng),
                bytes: 0,
                spans,
            })
        }
        4 => {
            let outcome = Outcome::Matched { index: number(rng) };
            Message::AppendReply {
                term,
                round: number(rng),
                outcome,
            }
        }
        5 => {
            let (prev, hint_index, hint_term) = (number(rng), number(rng), number(rng));
            let outcome = Outcome::Conflict {
                prev,
                hint_index,
                hint_term,
            };
            Message::AppendReply {
                term,
                round: number(rng),
                outcome,
            }
        }
        6 => Message::Heartbeat {
            term,
            commit: number(rng),
            round: number(rng),
        },
        7 => match rng.below(3) {
            0 => Message::HeartbeatReply {
                term,
                round: number(rng),
            },
            1 => Message::Rest {
                term,
                commit: number(rng),
                number: number(rng),
            },
            _ => Message::Resting {
                term,
                number: number(rng),
            },
        },
        8 => Message::Removed {
            term,
            index: number(rng),
            index_term: number(rng),
        },
        9 => match rng.below(3) {
            0 => Message::Pause {
                term,
                duration_us: number(rng),
            },
            1 => Message::Paused { term },
            _ => Message::TimeoutNow {
                term,
                lease_request: number(rng),
                by_request: false,
            },
        },
        _ if rng.below(2) == 0 => Message::ReadIndex {
            term,
            request_id: number(rng),
        },
        _ => {
            let index = (rng.below(2) == 0).then(|| number(rng));
            Message::ReadIndexReply {
                term,
                request_id: number(rng),
                index,
            }
        }
    }
}

#[test]
fn no_message_makes_the_core_panic() {
    let (mut led, mut truncated) = (0, 0);
    for seed in 0..1200 {
        let mut rng = Rng::new(seed);
        let mut core = started(if seed % 3 == 0 { 7 } else { 0 }, seed);
        let (mut now_us, mut written) = (0, 0);
        for _ in 0..120 {
            now_us += rng.below(30_000);
            let term = core.term();
            match rng.below(9) {
                8 => drop(core.transfer(now_us, None)),
                0 => core.tick(now_us, &OneByteEach),
                1 => core.persisted(now_us, written, &OneByteEach),
                2 => {
                    if let Some(proposed) = core.propose(now_us, 2, 2, &OneByteEach) {
                        written = proposed.write;
                    }
                }
                3 => core.read(now_us, now_us),
                4 if !core.is_leader() && core.leader().is_none() => {
                    // A vote, so that the node leads now and then.
                    let pre = core.role() != Role::Candidate;
                    let term = term + u64::from(pre);
                    let granted = Message::VoteReply {
                        term,
                        pre,
                        granted: true,
                    };
                    core.receive(now_us, NodeId(2), &granted, &[], &OneByteEach);
                }
                _ => {
                    let from = 1 + rng.below(4);
                    let message = message(&mut rng, term);
                    core.receive(now_us, node_id(from), &message, &[], &OneByteEach);
                }
            }
            while let Some(output) = core.pop_output() {
                match output {
                    Output::SaveVote { write, .. }
                    | Output::Lost { write, .. }
                    | Output::AppendReceived { write, .. }
                    | Output::AppendTermStart { write, .. } => written = write,
                    Output::Truncate { write, .. } => {
                        written = write;
                        truncated += 1;
                    }
                    _ => {}
                }
            }
            led += u64::from(core.is_leader());
        }
    }
    assert!(
        led > 500 && truncated > 10,
        "led {led} times, truncated {truncated} times"
    );
}

/// A node in the highest possible term could never campaign again.
#[test]
fn a_term_out_of_range_is_not_adopted() {
    let mut core = started(0, 1);
    let heartbeat = Message::Heartbeat {
        term: u64::MAX,
        commit: 0,
        round: 0,
    };
    core.receive(0, NodeId(2), &heartbeat, &[], &OneByteEach);
    assert_eq!(core.term(), 3);
}

/// With a stalled disk, or without replies from the leader, repeated requests cost no more than
/// bounded memory.
#[test]
fn deferred_replies_and_waiting_reads_are_bounded() {
    let mut core = started(0, 1);
    let request = Message::Vote {
        term: 4,
        pre: false,
        last_index: 9,
        last_term: 3,
        transfer: None,
    };
    for _ in 0..100_000 {
        core.receive(0, NodeId(2), &request, &[], &OneByteEach);
    }
    assert!(
        core.writes.deferred_count() <= 1024,
        "{} deferred replies",
        core.writes.deferred_count()
    );

    let heartbeat = Message::Heartbeat {
        term: 4,
        commit: 0,
        round: 0,
    };
    core.receive(0, NodeId(2), &heartbeat, &[], &OneByteEach);
    for request_id in 0..100_000 {
        core.read(0, request_id);
        while core.pop_output().is_some() {}
    }
    assert!(core.reads.len() <= 16, "{} waiting reads", core.reads.len());
}

/// If a follower lacks entries that the leader has compacted, no append can match, so the leader
/// must stop probing.
#[test]
fn a_follower_behind_a_compacted_log_is_not_probed_for_ever() {
    let mut core = started(7, 1);
    core.now_us = 1;
    core.campaign(&OneByteEach);
    let granted = |pre| Message::VoteReply {
        term: 4,
        pre,
        granted: true,
    };
    core.receive(1, NodeId(2), &granted(true), &[], &OneByteEach);
    core.persisted(1, 1, &OneByteEach);
    core.receive(1, NodeId(2), &granted(false), &[], &OneByteEach);
    assert!(core.is_leader());
    let mut probes = 0;
    for _ in 0..1000 {
        let mut probe = None;
        while let Some(output) = core.pop_output() {
            if let Output::Send {
                to: NodeId(2),
                message: Message::Append(append),
            } = output
            {
                probe = Some(append.prev_index);
            }
        }
        let Some(prev) = probe else { break };
        probes += 1;
        // The follower has no entries at all.
        let outcome = Outcome::Conflict {
            prev,
            hint_index: 0,
            hint_term: 0,
        };
        let reply = Message::AppendReply {
            term: 4,
            round: 0,
            outcome,
        };
        core.receive(1, NodeId(2), &reply, &[], &OneByteEach);
    }
    assert!(probes < 20, "{probes} appends that cannot match");
}
