//! Nodes that return from earlier copies of their directories, and the histories that follow from
//! that.

use super::exact::NoSizes;
use super::loss_recovery::{initial, outputs, started};
use crate::raft::log::LogId;
use crate::raft::tests::{ids, node_id};
use crate::raft::{Append, Core, InitialState, Membership, Message, Outcome, Output, Role};
use crate::types::NodeId;

/// Node 1 of three, with the entries 1 to `last` of term 1.
fn with_log(last: u64, committed: u64) -> Core {
    started(InitialState {
        term: 1,
        term_spans: vec![(1, 1)],
        last_index: last,
        committed,
        ..initial(&[1, 2, 3], None)
    })
}

fn receive(core: &mut Core, message: Message) -> Vec<Output> {
    core.receive(1, NodeId(2), &message, &[], &NoSizes);
    outputs(core)
}

/// From the leader of term 3: its entries `prev + 1 ..= last`, which are of that term.
fn append((prev_index, prev_term): (u64, u64), last: u64, commit: u64) -> Message {
    let mut append = Append {
        term: 3,
        prev_index,
        prev_term,
        last,
        commit,
        round: 0,
        bytes: 0,
        spans: Default::default(),
    };
    assert!(last == prev_index || append.spans.push(3, prev_index + 1));
    Message::Append(append)
}

fn heartbeat(term: u64, commit: u64) -> Message {
    let round = 0;
    Message::Heartbeat {
        term,
        commit,
        round,
    }
}

fn replies(outputs: &[Output]) -> bool {
    outputs
        .iter()
        .any(|output| matches!(output, Output::Send { .. }))
}

#[test]
fn a_node_stops_whose_committed_entry_conflicts_with_its_leaders() {
    for (message, index) in [(append((2, 1), 9, 9), 3), (append((4, 3), 4, 9), 4)] {
        let mut core = with_log(5, 5);
        let outputs = receive(&mut core, message);
        assert!(
            outputs.contains(&Output::Diverged {
                leader: NodeId(2),
                index
            }),
            "{outputs:?}"
        );
        assert!(core.is_excluded() && !replies(&outputs));
    }
}

/// As `with_log(5, 0)`, after a process that knew the entries up to 4 as committed.
fn restarted() -> Core {
    started(InitialState {
        term: 1,
        term_spans: vec![(1, 1)],
        last_index: 5,
        stored_commit: 4,
        ..initial(&[1, 2, 3], None)
    })
}

#[test]
fn a_restarted_node_keeps_the_entries_up_to_its_stored_commit_index() {
    for (prev, leader_commit, is_excluded, last_index) in
        [(3, 9, true, 5), (3, 3, false, 5), (4, 9, false, 9)]
    {
        let mut core = restarted();
        assert_eq!(core.commit(), 0, "nothing is applied without a leader");
        receive(&mut core, append((prev, 1), 9, leader_commit));
        assert_eq!(
            (core.is_excluded(), core.last_index()),
            (is_excluded, last_index)
        );
    }
}

#[test]
fn a_restarted_node_compares_a_snapshot_with_its_stored_commit_index() {
    for (term, is_excluded, commit) in [(3, true, 0), (1, false, 3)] {
        let mut core = restarted();
        receive(&mut core, heartbeat(3, 0));
        core.snapshot_received(1, 3, term, (0, Membership::of_voters(ids([1, 2, 3]))));
        assert_eq!((core.is_excluded(), core.commit()), (is_excluded, commit));
        assert_eq!(core.last_index(), 5);
    }
}

#[test]
fn a_node_stops_whose_leader_has_only_the_front_of_a_record() {
    /// The entries 3 to 5 are one record.
    struct WithRun;
    impl crate::raft::EntrySizes for WithRun {
        fn fit(&self, _: u64, last: u64, _: u64) -> (u64, u64) {
            (last, 1)
        }
        fn continues_record(&self, index: u64) -> bool {
            (4..=5).contains(&index)
        }
    }
    for (prev, stops) in [(2, false), (3, true), (4, true), (5, false)] {
        let mut core = with_log(5, 1);
        core.receive(1, NodeId(2), &append((prev, 1), 9, 1), &[], &WithRun);
        assert_eq!(
            (core.is_excluded(), core.last_index()),
            (stops, if stops { 5 } else { 9 })
        );
    }
}

#[test]
fn a_compacted_entry_conflicts_with_one_of_a_later_term() {
    let mut core = with_log(5, 5);
    core.compact(1, 5, &NoSizes);
    receive(&mut core, append((2, 1), 3, 3));
    assert!(core.is_excluded());
}

#[test]
fn a_snapshot_can_conflict_too() {
    let mut core = with_log(5, 5);
    receive(&mut core, heartbeat(3, 0));
    core.snapshot_received(1, 4, 3, (0, Membership::of_voters(ids([1, 2, 3]))));
    assert!(core.is_excluded());
}

#[test]
fn a_snapshot_replaces_a_longer_log_only_if_the_terms_differ() {
    for (term, last_index) in [(3, 4), (1, 5)] {
        let mut core = with_log(5, 2);
        receive(&mut core, heartbeat(3, 0));
        core.snapshot_received(1, 4, term, (0, Membership::of_voters(ids([1, 2, 3]))));
        assert_eq!((core.is_excluded(), core.last_index()), (false, last_index));
    }
}

/// The sender of the entry may be deposed without knowing it.
#[test]
fn an_uncommitted_entry_that_conflicts_is_only_ignored() {
    let mut core = with_log(5, 5);
    let outputs = receive(&mut core, append((2, 1), 3, 2));
    assert!(!core.is_excluded() && !replies(&outputs), "{outputs:?}");
}

#[test]
fn a_follower_that_lacks_what_it_has_acknowledged_begins_loss_recovery() {
    let mut core = with_log(5, 0);
    let lost = receive(&mut core, heartbeat(1, 8));
    let is_recorded = |output: &Output| {
        matches!(
            output,
            Output::Lost {
                upto: 8,
                term: 1,
                ..
            }
        )
    };
    assert!(lost.iter().any(is_recorded), "{lost:?}");
    assert!(!core.can_campaign());
    assert_eq!(core.vote_floor(), LogId { term: 1, index: 8 });
}

#[test]
fn a_heartbeat_commits_no_entry_that_its_leader_may_have_replaced() {
    let mut core = with_log(5, 2);
    receive(&mut core, heartbeat(3, 5));
    assert_eq!(core.commit(), 2);
}

#[test]
fn a_leader_reports_a_follower_that_lacks_what_it_has_acknowledged() {
    let mut core = with_log(5, 0);
    core.campaign(&NoSizes);
    for pre in [true, false] {
        let (term, granted) = (2, true);
        receive(&mut core, Message::VoteReply { term, pre, granted });
    }
    let reply = |outcome| Message::AppendReply {
        term: 2,
        round: 0,
        outcome,
    };
    receive(&mut core, reply(Outcome::Matched { index: 6 }));
    core.peer_up(1, NodeId(2), &NoSizes);
    let conflict = Outcome::Conflict {
        prev: 6,
        hint_index: 3,
        hint_term: 1,
    };
    let (id, acknowledged) = (2, 6);
    assert!(
        receive(&mut core, reply(conflict)).contains(&Output::FollowerLost {
            id: node_id(id),
            acknowledged
        })
    );
    let matched = core.followers().next().map(|peer| peer.matched);
    assert_eq!(matched, Some(0), "nothing that it had acknowledged counts");
}

/// The node's state machine is ahead of its log after a power failure.
#[test]
fn a_voter_that_lacks_committed_entries_learns_that_it_was_removed() {
    let mut core = with_log(5, 7);
    core.campaign(&NoSizes);
    let is_question = |output: &Output| {
        matches!(
            output,
            Output::Send {
                message: Message::Vote { pre: true, .. },
                ..
            }
        )
    };
    assert!(outputs(&mut core).iter().any(is_question));
    let (term, pre, granted) = (2, true, true);
    receive(&mut core, Message::VoteReply { term, pre, granted });
    assert_eq!((core.role(), core.term()), (Role::Follower, 1));
    let (index, index_term) = (9, 1);
    receive(
        &mut core,
        Message::Removed {
            term: 1,
            index,
            index_term,
        },
    );
    assert_eq!(core.role(), Role::Learner);
}

/// The group had one voter, and has grown. That one returns from a copy of before.
#[test]
fn a_leader_stops_whose_term_is_led_by_a_voter_that_it_does_not_know() {
    let mut core = started(initial(&[1], None));
    core.campaign(&NoSizes);
    outputs(&mut core);
    assert_eq!(core.role(), Role::Leader);
    let (term, commit, round) = (core.term(), 0, 0);
    let found = receive(
        &mut core,
        Message::Heartbeat {
            term,
            commit,
            round,
        },
    );
    let is_divergence = |output: &Output| {
        matches!(
            output,
            Output::Diverged {
                leader: NodeId(2),
                ..
            }
        )
    };
    assert!(core.is_excluded() && found.iter().any(is_divergence));
}
