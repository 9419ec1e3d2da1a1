//! The vote rule, and the state after a start, on a single node.

use super::cluster::config;
use super::exact::NoSizes;
use crate::raft::tests::{ids, node_id};
use crate::raft::{Append, Core, InitialState, Membership, Message, Output};
use crate::types::NodeId;

fn initial(
    term: u64,
    vote: Option<u64>,
    term_spans: Vec<(u64, u64)>,
    last_index: u64,
) -> InitialState {
    InitialState {
        term,
        vote: vote.map(node_id),
        base_index: 0,
        base_term: 0,
        term_spans,
        last_index,
        committed: 0,
        stored_commit: 0,
        data_loss: None,
        excluded: false,
        is_as_restored: false,
        memberships: vec![(0, Membership::of_voters(ids([1, 2, 3])))],
    }
}

fn started(initial: InitialState) -> Core {
    let mut config = config();
    config.id = NodeId(1);
    super::connected(Core::new(config, initial, 0))
}

/// All outputs, with a disk that makes votes durable at once.
fn outputs(core: &mut Core) -> Vec<Output> {
    let mut all = Vec::new();
    while let Some(output) = core.pop_output() {
        if let Output::SaveVote { write, .. } = output {
            core.persisted(0, write, &NoSizes);
        }
        all.push(output);
    }
    all
}

#[test]
fn a_candidate_must_have_all_entries_known_to_be_committed() {
    // The state machine has applied 20 entries, but the log was flushed only up to 10.
    let behind = || {
        let mut initial = initial(5, None, vec![(5, 1)], 10);
        initial.committed = 20;
        started(initial)
    };
    for (last_index, expected) in [(10, false), (19, false), (20, true), (30, true)] {
        let mut core = behind();
        assert_eq!(core.commit(), 10, "no further than the log");
        let request = Message::Vote {
            term: 6,
            pre: false,
            last_index,
            last_term: 5,
            transfer: None,
        };
        core.receive(1, NodeId(2), &request, &[], &NoSizes);
        let granted = outputs(&mut core).iter().any(|output| {
            matches!(output, Output::Send { message: Message::VoteReply { granted, .. }, .. } if *granted)
        });
        assert_eq!(granted, expected, "a log that ends at {last_index}");
    }
    let mut core = behind();
    core.tick(1_000_000_000, &NoSizes);
    // It only asks, to hear whether it was removed.
    let (term, pre, granted) = (6, true, true);
    core.receive(
        1,
        NodeId(2),
        &Message::VoteReply { term, pre, granted },
        &[],
        &NoSizes,
    );
    let only_asks = outputs(&mut core).iter().all(|output| {
        matches!(
            output,
            Output::Send {
                message: Message::Vote { pre: true, .. },
                ..
            }
        )
    });
    assert!(only_asks && core.term() == 5, "it does not campaign itself");
}

/// Whether a node with the log `mine` (last term and index) votes for a candidate with the log
/// `theirs`.
fn grants(mine: (u64, u64), theirs: (u64, u64), pre: bool) -> bool {
    let spans = if mine.1 == 0 {
        Vec::new()
    } else {
        vec![(mine.0, 1)]
    };
    let mut core = started(initial(5, None, spans, mine.1));
    let (last_term, last_index) = theirs;
    let request = Message::Vote {
        term: 6,
        pre,
        last_index,
        last_term,
        transfer: None,
    };
    core.receive(1, NodeId(2), &request, &[], &NoSizes);
    let granted: Vec<bool> = outputs(&mut core)
        .iter()
        .filter_map(|output| match output {
            Output::Send {
                message: Message::VoteReply { granted, .. },
                ..
            } => Some(*granted),
            _ => None,
        })
        .collect();
    assert_eq!(granted.len(), 1, "one reply");
    granted[0]
}

/// The last term decides; the last index only if the terms are equal (hashicorp/raft 441bd09).
#[test]
fn a_vote_goes_to_a_log_that_is_at_least_as_up_to_date() {
    for pre in [true, false] {
        for (mine, theirs, granted) in [
            ((3, 5), (3, 5), true),
            ((3, 5), (3, 6), true),
            ((3, 5), (3, 4), false),
            ((3, 5), (4, 1), true),
            ((3, 5), (4, 9), true),
            ((3, 5), (2, 9), false),
            ((3, 5), (2, 5), false),
            ((3, 5), (0, 0), false),
            ((0, 0), (0, 0), true),
            ((0, 0), (1, 1), true),
        ] {
            let actual = grants(mine, theirs, pre);
            assert_eq!(
                actual, granted,
                "pre={pre}: candidate {theirs:?}, voter {mine:?}"
            );
        }
    }
}

/// Otherwise a candidate that cannot win keeps the others from campaigning (NATS 5fe8be82d).
#[test]
fn a_refused_vote_does_not_reset_the_timer() {
    let mut core = started(initial(5, None, vec![(5, 1)], 9));
    let before = core.next_deadline();
    for term in 6..20 {
        let request = Message::Vote {
            term,
            pre: false,
            last_index: 1,
            last_term: 1,
            transfer: None,
        };
        core.receive(50_000, NodeId(2), &request, &[], &NoSizes);
    }
    assert_eq!((core.term(), core.next_deadline()), (19, before));
    let request = Message::Vote {
        term: 20,
        pre: false,
        last_index: 9,
        last_term: 5,
        transfer: None,
    };
    core.receive(99_000, NodeId(2), &request, &[], &NoSizes);
    assert!(core.next_deadline() >= 199_000, "a granted vote resets it");
}

/// A granted lease forbids the real vote too: the pre-vote may have been granted before the lease.
#[test]
fn a_node_that_granted_a_lease_does_not_vote() {
    let mut config = config();
    (config.id, config.lease_us) = (NodeId(1), Some(95_000));
    let timeout_us = config.election_timeout_us;
    let mut core = Core::new(config, initial(5, None, vec![(5, 1)], 1), 0);
    let request = Message::LeaseRequest {
        term: 5,
        number: 1,
        duration_us: timeout_us,
    };
    let candidate = |pre| Message::Vote {
        term: 6,
        pre,
        last_index: 9,
        last_term: 5,
        transfer: None,
    };
    // A node does not vote for an election timeout after its start.
    core.receive(timeout_us - 1, NodeId(2), &candidate(false), &[], &NoSizes);
    assert_eq!(outputs(&mut core), []);
    core.observe_clock(timeout_us + 30);
    core.receive(timeout_us, NodeId(3), &request, &[], &NoSizes);
    let sent = outputs(&mut core);
    let grant = Output::Send {
        to: NodeId(3),
        message: Message::LeaseGrant { term: 5, number: 1 },
    };
    assert!(sent.contains(&grant), "{sent:?}");
    // Stickiness ends with the connection.
    core.peer_down(timeout_us, NodeId(3));
    for pre in [true, false] {
        core.receive(
            2 * timeout_us + 29,
            NodeId(2),
            &candidate(pre),
            &[],
            &NoSizes,
        );
        assert_eq!((outputs(&mut core), core.term()), (vec![], 5), "pre={pre}");
    }
    core.receive(
        2 * timeout_us + 30,
        NodeId(2),
        &candidate(false),
        &[],
        &NoSizes,
    );
    assert_eq!(core.term(), 6, "the grant is over");
}

/// After a restart a node does not vote for its own election timeout, so it must not grant a longer
/// lease than that.
#[test]
fn no_lease_is_granted_that_would_outlast_a_restart() {
    for (lease_us, duration_us) in [(None, 1), (Some(95_000), 100_001), (Some(95_000), u64::MAX)] {
        let mut config = config();
        (config.id, config.lease_us) = (NodeId(1), lease_us);
        let mut core = Core::new(config, initial(5, None, vec![(5, 1)], 1), 0);
        let request = Message::LeaseRequest {
            term: 5,
            number: 1,
            duration_us,
        };
        core.receive(1, NodeId(2), &request, &[], &NoSizes);
        let sent = outputs(&mut core);
        let is_grant = |output: &Output| {
            let message = match output {
                Output::Send { message, .. } => message,
                _ => return false,
            };
            matches!(message, Message::LeaseGrant { .. })
        };
        assert!(!sent.iter().any(is_grant), "{lease_us:?} {duration_us}");
        assert_eq!(
            core.leader(),
            Some(NodeId(2)),
            "it follows the leader all the same"
        );
    }
}

/// After a crash the log may have an entry of a later term than the vote file.
#[test]
fn the_term_may_come_from_the_log() {
    let core = started(initial(2, Some(3), vec![(1, 1), (4, 2)], 2));
    assert_eq!(
        (core.term(), core.vote()),
        (4, None),
        "the vote was for term 2"
    );
    let core = started(initial(4, Some(3), vec![(1, 1), (4, 2)], 2));
    assert_eq!((core.term(), core.vote()), (4, Some(NodeId(3))));
}

/// Messages with the node's own id get no reply and change nothing (NATS efabcbf87).
#[test]
fn messages_in_its_own_name_are_ignored() {
    let mut core = started(initial(5, None, vec![(5, 1)], 9));
    let request = Message::Vote {
        term: 9,
        pre: false,
        last_index: 99,
        last_term: 9,
        transfer: None,
    };
    core.receive(1, NodeId(1), &request, &[], &NoSizes);
    let heartbeat = Message::Heartbeat {
        term: 9,
        commit: 9,
        round: 0,
    };
    core.receive(1, NodeId(1), &heartbeat, &[], &NoSizes);
    assert_eq!(outputs(&mut core), []);
    assert_eq!((core.term(), core.leader()), (5, None));
}

/// Replies to an earlier pre-vote elect no leader (openraft 511f33c7).
#[test]
fn late_pre_votes_do_nothing() {
    let mut core = started(initial(5, None, vec![(5, 1)], 9));
    let heartbeat = Message::Heartbeat {
        term: 5,
        commit: 9,
        round: 0,
    };
    core.campaign(&NoSizes);
    core.receive(1, NodeId(2), &heartbeat, &[], &NoSizes);
    for from in [2, 3] {
        let refused = Message::VoteReply {
            term: 5,
            pre: true,
            granted: false,
        };
        core.receive(1, node_id(from), &refused, &[], &NoSizes);
    }
    assert_eq!(
        core.leader(),
        Some(NodeId(2)),
        "refusals of an earlier pre-vote do not cost it its leader"
    );
    let granted = Message::VoteReply {
        term: 6,
        pre: true,
        granted: true,
    };
    core.receive(1, NodeId(3), &granted, &[], &NoSizes);
    assert_eq!((core.term(), core.leader()), (5, Some(NodeId(2))));
}

/// A term has one leader: a message from a second one is ignored.
#[test]
fn a_term_has_one_leader() {
    let mut core = started(initial(5, None, vec![(5, 1)], 9));
    let heartbeat = Message::Heartbeat {
        term: 5,
        commit: 0,
        round: 0,
    };
    core.receive(1, NodeId(2), &heartbeat, &[], &NoSizes);
    outputs(&mut core);
    let deadline = core.next_deadline();
    let other = Message::Heartbeat {
        term: 5,
        commit: 9,
        round: 0,
    };
    core.receive(50_000, NodeId(3), &other, &[], &NoSizes);
    assert_eq!(outputs(&mut core), []);
    assert_eq!(
        (core.leader(), core.next_deadline()),
        (Some(NodeId(2)), deadline)
    );
}

/// The leader of an earlier term gets a reply with the current term, so that it steps down.
#[test]
fn a_leader_of_an_earlier_term_learns_the_current_one() {
    let append = Append {
        term: 4,
        prev_index: 9,
        prev_term: 5,
        last: 9,
        commit: 9,
        round: 3,
        bytes: 0,
        spans: Default::default(),
    };
    for stale in [
        Message::Append(append),
        Message::Heartbeat {
            term: 4,
            commit: 9,
            round: 3,
        },
    ] {
        let mut core = started(initial(5, None, vec![(5, 1)], 9));
        core.receive(1, NodeId(2), &stale, &[], &NoSizes);
        let replies = outputs(&mut core);
        let [
            Output::Send {
                to: NodeId(2),
                message: Message::HeartbeatReply { term: 5, .. },
            },
        ] = replies[..]
        else {
            panic!("{replies:?} to {stale}");
        };
        assert_eq!((core.leader(), core.commit()), (None, 0));
    }
}
