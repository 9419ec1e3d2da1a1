//! Nodes whose directory may be the wrong one.

use super::cluster::config;
use super::exact::NoSizes;
use crate::raft::message::Spans;
use crate::raft::tests::{ids, node_id};
use crate::raft::{Append, Core, InitialState, Membership, Message, Output, Role};
use crate::types::NodeId;

fn initial(term: u64, excluded: bool) -> InitialState {
    InitialState {
        term,
        vote: None,
        base_index: 0,
        base_term: 0,
        term_spans: Vec::new(),
        last_index: 0,
        committed: 0,
        stored_commit: 0,
        data_loss: None,
        excluded,
        is_as_restored: false,
        memberships: vec![(0, Membership::of_voters(ids([1, 2, 3])))],
    }
}

/// Node 1 of three.
fn started(initial: InitialState, bootstraps_with_all: bool) -> Core {
    let mut config = config();
    (config.id, config.bootstraps_with_all) = (NodeId(1), bootstraps_with_all);
    Core::new(config, initial, 0)
}

/// The messages that the node sends, with a disk that finishes writes at once.
fn sent(core: &mut Core, now_us: u64) -> Vec<(u64, Message)> {
    let mut sent = Vec::new();
    while let Some(output) = core.pop_output() {
        match output {
            Output::Send { to, message } => sent.push((to.to_u64(), message)),
            Output::SaveVote { write, .. } | Output::AppendTermStart { write, .. } => {
                core.persisted(now_us, write, &NoSizes);
            }
            _ => {}
        }
    }
    sent
}

fn receive(core: &mut Core, now_us: u64, from: u64, message: Message) -> Vec<(u64, Message)> {
    core.receive(now_us, node_id(from), &message, &[], &NoSizes);
    sent(core, now_us)
}

fn vote(term: u64, pre: bool) -> Message {
    Message::Vote {
        term,
        pre,
        last_index: 9,
        last_term: 9,
        transfer: None,
    }
}

fn grant(term: u64, pre: bool) -> Message {
    Message::VoteReply {
        term,
        pre,
        granted: true,
    }
}

fn heartbeat(term: u64) -> Message {
    Message::Heartbeat {
        term,
        commit: 0,
        round: 7,
    }
}

/// Elects node 1 with the vote of node 2.
fn elect(core: &mut Core, now_us: u64) {
    for id in [2, 3] {
        core.peer_up(1, node_id(id), &NoSizes);
    }
    core.tick(now_us, &NoSizes);
    sent(core, now_us);
    receive(core, now_us, 2, grant(core.term() + 1, true));
    receive(core, now_us, 2, grant(core.term(), false));
    assert_eq!(core.role(), Role::Leader);
}

fn takes_no_part(core: &mut Core, from_us: u64) {
    let term = core.term();
    assert_eq!((core.role(), core.leader()), (Role::Follower, None));
    for later in 1..100 {
        let now_us = from_us + later * 50_000;
        core.tick(now_us, &NoSizes);
        assert_eq!(sent(core, now_us), [], "it does not campaign");
    }
    let now_us = from_us + 10_000_000;
    for message in [
        vote(term + 1, true),
        vote(term + 1, false),
        heartbeat(term + 1),
        Message::Append(Append {
            term: term + 1,
            prev_index: 0,
            prev_term: 0,
            last: 0,
            commit: 0,
            round: 7,
            bytes: 0,
            spans: Spans::default(),
        }),
        grant(term, false),
        Message::ReadIndex {
            term,
            request_id: 1,
        },
    ] {
        assert_eq!(receive(core, now_us, 2, message), [], "to {message}");
    }
    for id in [2, 3] {
        core.peer_up(now_us, node_id(id), &NoSizes);
        core.peer_down(now_us, node_id(id));
    }
    core.snapshot_received(now_us, 100, 8, (0, Membership::of_voters(ids([1, 2, 3]))));
    assert_eq!(sent(core, now_us), []);
    assert_eq!((core.role(), core.leader()), (Role::Follower, None));
    assert_eq!((core.term(), core.commit()), (term, 0));
    assert_eq!(core.next_deadline(), u64::MAX, "nothing is ever due");
    assert_eq!(core.propose(now_us, 1, 10, &NoSizes), None);
    core.read(now_us, 5);
    assert_eq!(
        core.pop_output(),
        Some(Output::ReadFailed { request_id: 5 })
    );
    assert_eq!(core.bounded_staleness_index(now_us, u64::MAX), None);
}

#[test]
fn a_directory_made_from_a_backup_may_be_the_wrong_one() {
    let from_backup = |is_as_restored| InitialState {
        base_index: 9,
        base_term: 9,
        last_index: 9,
        is_as_restored,
        ..initial(9, false)
    };
    let mut core = started(from_backup(true), true);
    core.tick(2_900_000, &NoSizes);
    assert_eq!(sent(&mut core, 2_900_000), [], "it does not campaign");
    assert_eq!(receive(&mut core, 2_900_000, 2, vote(10, false)), []);
    (2..=3).for_each(|id| core.peer_up(2_900_000, node_id(id), &NoSizes));
    assert!(!receive(&mut core, 3_000_000, 2, vote(10, false)).is_empty());

    // A node that has taken part was not refused by its peers.
    let mut core = started(from_backup(false), true);
    assert!(!receive(&mut core, 1, 2, vote(10, false)).is_empty());
}

#[test]
fn the_vote_of_an_empty_voter_counts_only_if_all_voters_agree() {
    let (mut core, now_us) = (started(initial(0, false), false), 1_000_000);
    core.set_empty_voter(0, NodeId(2), true, true);
    core.tick(now_us, &NoSizes);
    for (pre, before) in [(true, Role::PreCandidate), (false, Role::Candidate)] {
        receive(&mut core, now_us, 2, grant(1, pre));
        assert_eq!(core.role(), before);
        receive(&mut core, now_us, 3, grant(1, pre));
    }
    core.set_empty_voter(now_us, NodeId(2), true, false);
    assert_eq!(core.role(), Role::Leader);
    core.set_empty_voter(now_us, NodeId(2), true, true);
    assert_eq!(
        core.role(),
        Role::Follower,
        "the lost directory may have elected another leader"
    );
}

/// Otherwise former members would claim a leader, and could stop a group that has their voter
/// records.
#[test]
fn a_learner_forgets_a_leader_that_it_hears_no_more() {
    let memberships = vec![(0, Membership::of_voters(ids([2, 3])))];
    let mut core = started(
        InitialState {
            memberships,
            ..initial(1, false)
        },
        false,
    );
    receive(&mut core, 1, 2, heartbeat(1));
    assert_eq!(
        (core.role(), core.leader()),
        (Role::Learner, Some(NodeId(2)))
    );
    core.tick(core.next_deadline(), &NoSizes);
    assert_eq!(core.leader(), None);
}

#[test]
fn an_excluded_leader_steps_down_and_takes_no_part() {
    let mut core = started(initial(0, false), false);
    elect(&mut core, 1_000_000);
    core.exclude(1_000_001);
    sent(&mut core, 1_000_001);
    takes_no_part(&mut core, 1_000_001);
    core.exclude(1_000_001);
    assert_eq!(
        core.pop_output(),
        None,
        "a second exclusion changes nothing"
    );
}

#[test]
fn an_excluded_follower_or_candidate_takes_no_part() {
    let mut core = started(initial(0, false), false);
    receive(&mut core, 10, 2, heartbeat(5));
    assert_eq!(core.leader(), Some(NodeId(2)));
    core.exclude(20);
    sent(&mut core, 20);
    takes_no_part(&mut core, 20);

    let mut core = started(initial(0, false), false);
    core.tick(1_000_000, &NoSizes);
    assert_eq!(core.role(), Role::PreCandidate);
    core.exclude(1_000_000);
    while core.pop_output().is_some() {}
    takes_no_part(&mut core, 1_000_000);
}

#[test]
fn an_excluded_node_drops_messages_that_wait_for_its_disk() {
    let mut core = started(initial(0, false), false);
    core.receive(10, NodeId(2), &vote(3, false), &[], &NoSizes);
    let write = match core.pop_output() {
        Some(Output::SaveVote { write, .. }) => write,
        other => panic!("{other:?} before the vote is saved"),
    };
    core.exclude(20);
    core.persisted(30, write, &NoSizes);
    assert_eq!(sent(&mut core, 30), []);
}

#[test]
fn a_node_that_starts_excluded_takes_no_part() {
    takes_no_part(&mut started(initial(4, true), false), 0);
}

#[test]
fn a_node_without_a_term_waits_for_its_peers() {
    let of_initial_member = |pre| Message::Vote {
        term: 1,
        pre,
        last_index: 0,
        last_term: 0,
        transfer: None,
    };
    // It waits for a connection to all of them.
    let mut core = started(initial(0, false), true);
    core.peer_up(1, NodeId(2), &NoSizes);
    core.tick(1_000_000, &NoSizes);
    assert_eq!(sent(&mut core, 1_000_000), []);
    for pre in [true, false] {
        assert_eq!(receive(&mut core, 1_000_000, 2, of_initial_member(pre)), []);
    }
    assert_eq!((core.role(), core.term()), (Role::Follower, 0));
    core.peer_up(1_000_000, NodeId(3), &NoSizes);
    assert_eq!(
        receive(&mut core, 1_000_000, 2, of_initial_member(true)),
        []
    );
    assert_ne!(
        receive(&mut core, 1_025_000, 2, of_initial_member(true)),
        []
    );
    elect(&mut core, 2_000_000);

    let mut core = started(initial(0, false), true);
    core.tick(3_600_000_000, &NoSizes);
    assert_eq!(core.role(), Role::Follower, "no time ends the wait");
    assert!(core.awaits_initial_member(NodeId(3)) && !core.awaits_initial_member(NodeId(1)));

    // A peer with history is not an initial member, and an initial member is needed only once.
    for has_history in [true, false] {
        let mut core = started(initial(0, false), true);
        core.set_has_history(NodeId(3), has_history);
        (2..=3).for_each(|id| core.peer_up(1, node_id(id), &NoSizes));
        core.peer_down(1_000_000, NodeId(3));
        let replies = receive(&mut core, 1_000_000, 2, of_initial_member(true));
        assert_eq!(replies.is_empty(), has_history);
    }

    // A group that has begun needs its vote, and no further initial member.
    let mut core = started(initial(0, false), true);
    core.peer_up(1, NodeId(2), &NoSizes);
    assert_ne!(receive(&mut core, 1_000_000, 2, vote(10, true)), []);

    // The peers already know a node with a term.
    let mut core = started(initial(1, false), true);
    core.tick(1_000_000, &NoSizes);
    assert_eq!(core.role(), Role::PreCandidate);

    // It follows a leader at once.
    let mut core = started(initial(0, false), true);
    assert_ne!(receive(&mut core, 10, 3, heartbeat(2)), []);
    assert_eq!((core.leader(), core.term()), (Some(NodeId(3)), 2));
    assert_ne!(receive(&mut core, 1_000_000, 2, vote(3, true)), []);
}

#[test]
fn a_node_that_waits_to_join_notes_that_a_peer_is_back() {
    let mut core = started(initial(0, false), false);
    core.exclude(1);
    core.wait_to_join(2);
    core.peer_down(3, NodeId(2));
    core.peer_up(4, NodeId(2), &NoSizes);
    assert!(core.is_connected(NodeId(2)));
    receive(&mut core, 5, 2, heartbeat(1));
    assert!(core.has_live_leader(), "its heartbeats are signs of life");
}

#[test]
fn an_initial_member_that_was_removed_before_its_first_entry_is_told() {
    let asks = |core: &mut Core| {
        core.tick(10_000_000, &NoSizes);
        !sent(core, 10_000_000).is_empty()
    };
    let mut core = started(initial(0, false), true);
    core.peer_up(1, NodeId(2), &NoSizes);
    assert!(!asks(&mut core), "it waits in silence for a founding");

    let mut core = started(initial(0, false), true);
    core.set_has_history(NodeId(2), true);
    (2..=3).for_each(|id| core.peer_up(1, node_id(id), &NoSizes));
    assert!(asks(&mut core));
    // No answer ends its wait: neither a member's term, nor the grant of an empty peer.
    for (from, term, granted) in [(2, 2, false), (3, 1, true)] {
        let pre = true;
        let reply = Message::VoteReply { term, pre, granted };
        receive(&mut core, 10_000_000, from, reply);
        assert_eq!((core.role(), core.term()), (Role::Follower, 0));
    }
    let removed = Message::Removed {
        term: 2,
        index: 9,
        index_term: 2,
    };
    receive(&mut core, 10_000_000, 2, removed);
    assert_eq!(core.role(), Role::Learner);
}
