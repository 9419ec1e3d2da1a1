//! How a node that has lost durable data recovers, and what its leader does for it.

use super::cluster::config;
use super::exact::NoSizes;
use crate::raft::tests::{ids, node_id};
use crate::raft::{
    Append, Core, DataLoss, InitialState, Membership, Message, Outcome, Output, Role,
};
use crate::types::NodeId;

pub(super) fn initial(voters: &[u64], data_loss: Option<DataLoss>) -> InitialState {
    InitialState {
        term: 0,
        vote: None,
        base_index: 0,
        base_term: 0,
        term_spans: Vec::new(),
        last_index: 0,
        committed: 0,
        stored_commit: 0,
        data_loss,
        excluded: false,
        is_as_restored: false,
        memberships: vec![(0, Membership::of_voters(ids(voters.to_vec())))],
    }
}

pub(super) fn started(initial: InitialState) -> Core {
    let mut config = config();
    config.id = NodeId(1);
    super::connected(Core::new(config, initial, 0))
}

/// The loss of a whole directory.
const EVERYTHING: DataLoss = DataLoss {
    upto: u64::MAX,
    term: 0,
    vote_lost: true,
    has_new_directory: true,
};

/// Node 1 with a new directory in place of a lost one.
fn wiped(voters: &[u64]) -> Core {
    started(initial(voters, Some(EVERYTHING)))
}

/// All outputs, with a disk that makes votes durable at once.
pub(super) fn outputs(core: &mut Core) -> Vec<Output> {
    let mut all = Vec::new();
    while let Some(output) = core.pop_output() {
        if let Output::SaveVote { write, .. } = output {
            core.persisted(0, write, &NoSizes);
        }
        all.push(output);
    }
    all
}

fn sent(core: &mut Core) -> Vec<(u64, Message)> {
    let sends = outputs(core).into_iter().filter_map(|output| match output {
        Output::Send { to, message } => Some((to.to_u64(), message)),
        _ => None,
    });
    sends.collect()
}

/// Delivers a message and returns the replies.
fn receive(core: &mut Core, from: u64, message: Message) -> Vec<(u64, Message)> {
    core.receive(1, node_id(from), &message, &[], &NoSizes);
    sent(core)
}

/// The id of the loss recovery requests after the first tick, and their receivers.
fn first_requests(core: &mut Core) -> (u64, Vec<u64>) {
    core.tick(1, &NoSizes);
    let requests = sent(core);
    let ids = requests.iter().map(|(_, message)| match message {
        Message::LossRecoveryRequest { request_id, .. } => *request_id,
        other => panic!("{other} is no heal request"),
    });
    let ids: Vec<u64> = ids.collect();
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    (ids[0], requests.iter().map(|(to, _)| *to).collect())
}

/// A reply that reports a term only.
fn report(term: u64, request_id: u64) -> Message {
    let index = None;
    Message::LossRecoveryReply {
        term,
        request_id,
        index,
    }
}

fn vote(term: u64, last_term: u64, last_index: u64) -> Message {
    Message::Vote {
        term,
        pre: false,
        last_index,
        last_term,
        transfer: None,
    }
}

fn is_granted(replies: &[(u64, Message)]) -> bool {
    let granted = |message: &Message| matches!(message, Message::VoteReply { granted: true, .. });
    replies.iter().any(|(_, message)| granted(message))
}

#[test]
fn a_wiped_node_votes_only_for_logs_of_a_later_term_than_it_may_have_been_in() {
    let mut core = wiped(&[1, 2, 3]);
    let (request_id, receivers) = first_requests(&mut core);
    assert_eq!(receivers, [2, 3], "every other voter");
    // It replies to nothing before all of them have reported.
    assert_eq!(receive(&mut core, 2, vote(9, 8, 100)), []);
    assert_eq!(receive(&mut core, 2, report(8, request_id)), []);
    let heartbeat = Message::Heartbeat {
        term: 8,
        commit: 0,
        round: 0,
    };
    assert_eq!(receive(&mut core, 3, heartbeat), []);
    assert_eq!(core.term(), 0, "one report is missing");
    // A reply to an earlier process of the node is outdated.
    assert_eq!(receive(&mut core, 3, report(8, request_id ^ 1)), []);
    assert_eq!(core.term(), 0, "one report is still missing");

    // Term 0 is that of an empty directory.
    assert_eq!(receive(&mut core, 3, report(0, request_id)), []);
    assert_eq!(core.term(), 0, "one report is still missing");

    receive(&mut core, 3, report(5, request_id));
    assert_eq!(core.term(), 8, "the highest reported term");
    // A log that ends in term 8 may lack entries that the node acknowledged in term 8.
    assert!(!is_granted(&receive(&mut core, 2, vote(9, 8, 1 << 40))));
    assert!(is_granted(&receive(&mut core, 3, vote(10, 9, 1))));
    core.tick(1 << 40, &NoSizes);
    assert_eq!(core.role(), Role::Follower, "it does not campaign");
}

#[test]
fn wiped_nodes_wait_if_the_others_are_no_quorum() {
    let request = Message::LossRecoveryRequest {
        term: 0,
        request_id: 7,
        membership: 0,
    };
    let mut core = wiped(&[1, 2, 3]);
    let (request_id, _) = first_requests(&mut core);
    receive(&mut core, 2, request);
    receive(&mut core, 3, report(5, request_id));
    assert_eq!(
        core.term(),
        0,
        "1 and 2 may have elected a leader of term 6"
    );

    let mut core = wiped(&[1, 2, 3, 4, 5]);
    let (request_id, _) = first_requests(&mut core);
    receive(&mut core, 2, request);
    receive(&mut core, 3, report(5, request_id));
    receive(&mut core, 4, report(6, request_id));
    assert_eq!(core.term(), 0, "5 may be a candidate");
    receive(&mut core, 5, report(5, request_id));
    assert_eq!(core.term(), 6, "every quorum has one of 3, 4 and 5");
}

/// A learner that was down meanwhile would refuse the new directory, and so exclude a healthy node.
#[test]
fn learners_meet_a_new_directory_before_the_node_takes_part() {
    for has_new_directory in [true, false] {
        let loss = DataLoss {
            has_new_directory,
            ..EVERYTHING
        };
        let mut initial = initial(&[1, 2, 3], Some(loss));
        initial.memberships[0].1.learners = ids([4]);
        let mut core = started(initial);
        let (request_id, _) = first_requests(&mut core);
        receive(&mut core, 2, report(5, request_id));
        receive(&mut core, 3, report(5, request_id));
        assert_eq!(
            core.term() == 0,
            has_new_directory,
            "the learner is missing"
        );
        receive(&mut core, 4, report(4, request_id));
        assert_eq!(core.term(), 5);
    }
}

/// Node 1 leads 2 and 3 in term 1. Its entries 2 and 3 are durable on 2, and not yet on its own
/// disk. Also returns their write.
fn leader() -> (Core, u64) {
    let mut core = started(initial(&[1, 2, 3], None));
    core.tick(1 << 30, &NoSizes);
    for pre in [true, false] {
        outputs(&mut core);
        let grant = Message::VoteReply {
            term: 1,
            pre,
            granted: true,
        };
        core.receive(1 << 30, NodeId(2), &grant, &[], &NoSizes);
    }
    assert!(core.is_leader());
    let first = outputs(&mut core)
        .into_iter()
        .find_map(|output| match output {
            Output::AppendTermStart { write, .. } => Some(write),
            _ => None,
        });
    core.persisted(1 << 30, first.expect("its first entry"), &NoSizes);
    acknowledge(&mut core, 3, 1);
    assert_eq!(core.commit(), 1);
    let proposed = core.propose(1 << 30, 2, 10, &NoSizes).expect("it leads");
    acknowledge(&mut core, 2, 3);
    assert_eq!(core.commit(), 1, "its own disk does not count yet");
    (core, proposed.write)
}

fn acknowledge(core: &mut Core, from: u64, index: u64) {
    let message = Message::AppendReply {
        term: 1,
        round: 0,
        outcome: Outcome::Matched { index },
    };
    core.receive(1 << 30, node_id(from), &message, &[], &NoSizes);
    outputs(core);
}

#[test]
fn acknowledgements_of_a_lost_directory_no_longer_count() {
    let (mut core, write) = leader();
    core.persisted(1 << 30, write, &NoSizes);
    assert_eq!(core.commit(), 3, "2 has the entries");

    let (mut core, write) = leader();
    // 2 restarts with an empty directory, and asks how far it must catch up.
    let request = Message::LossRecoveryRequest {
        term: 1,
        request_id: 7,
        membership: 0,
    };
    core.receive(1 << 30, NodeId(2), &request, &[], &NoSizes);
    core.persisted(1 << 30, write, &NoSizes);
    assert_eq!(core.commit(), 1, "only the leader has 2 and 3");
    acknowledge(&mut core, 3, 3);
    assert_eq!(core.commit(), 3);
}

/// The request's message says what it is, and no bit of its id does.
#[test]
fn a_read_request_with_any_id_leaves_acknowledgements_alone() {
    for request_id in [7, 1 << 63 | 7, u64::MAX] {
        let (mut core, write) = leader();
        let term = 1;
        let read = Message::ReadIndex { term, request_id };
        core.receive(1 << 30, NodeId(2), &read, &[], &NoSizes);
        core.persisted(1 << 30, write, &NoSizes);
        assert_eq!(core.commit(), 3, "2 has the entries");
        let round = 1;
        let replies = receive(&mut core, 3, Message::HeartbeatReply { term, round });
        let reply = Message::ReadIndexReply {
            term,
            request_id,
            index: Some(1),
        };
        assert!(replies.contains(&(2, reply)), "{replies:?}");
    }
}

#[test]
fn a_leader_answers_a_loss_recovery_request_after_a_confirmation() {
    let (mut core, _) = leader();
    let (term, request_id) = (1, 7);
    let early = receive(
        &mut core,
        2,
        Message::LossRecoveryRequest {
            term,
            request_id,
            membership: 0,
        },
    );
    let loss_recovery_replies = |sent: &[(u64, Message)]| {
        let replies = sent.iter().filter_map(|(to, message)| match message {
            Message::LossRecoveryReply {
                request_id, index, ..
            } => Some((*to, *request_id, *index)),
            _ => None,
        });
        replies.collect::<Vec<_>>()
    };
    assert_eq!(loss_recovery_replies(&early), []);
    let (term, round) = (1, 1);
    let sent = receive(&mut core, 3, Message::HeartbeatReply { term, round });
    assert_eq!(loss_recovery_replies(&sent), [(2, request_id, Some(1))]);
}

#[test]
fn loss_recovery_ends_when_the_node_has_what_was_committed_with_its_help() {
    let mut core = wiped(&[1, 2, 3]);
    let (request_id, _) = first_requests(&mut core);
    for (peer, term) in [(2, 1), (3, 1)] {
        receive(&mut core, peer, report(term, request_id));
    }
    let mut append = Append {
        term: 1,
        prev_index: 0,
        prev_term: 0,
        last: 3,
        commit: 2,
        round: 0,
        bytes: 0,
        spans: Default::default(),
    };
    assert!(append.spans.push(1, 1));
    core.receive(1, NodeId(2), &Message::Append(append), &[], &NoSizes);
    let has_recovered = |core: &mut Core| {
        let recovered = |output: &Output| matches!(output, Output::LossRecovered { .. });
        outputs(core).iter().any(recovered)
    };
    assert!(
        !has_recovered(&mut core),
        "it does not know how far it must get"
    );
    assert!(core.next_deadline() <= 1, "it asks at once");
    core.tick(1, &NoSizes);
    let index = Some(3);
    let reply = Message::LossRecoveryReply {
        term: 1,
        request_id,
        index,
    };
    core.receive(1, NodeId(2), &reply, &[], &NoSizes);
    assert!(!has_recovered(&mut core), "its commit index is 2");
    let heartbeat = Message::Heartbeat {
        term: 1,
        commit: 3,
        round: 0,
    };
    core.receive(1, NodeId(2), &heartbeat, &[], &NoSizes);
    assert!(has_recovered(&mut core));
}

/// A node that has lost its vote must ask all voters. After a change, an old list may name the
/// wrong ones.
#[test]
fn a_node_that_does_not_know_the_members_gets_no_reply() {
    let mut initial = initial(&[1, 2, 3], None);
    (initial.term, initial.last_index, initial.term_spans) = (1, 4, vec![(1, 1)]);
    let changed = Membership::of_voters(ids([1, 2, 4]));
    initial.memberships.push((3, changed));
    let mut core = started(initial);
    let request = |membership| Message::LossRecoveryRequest {
        term: 0,
        request_id: 7,
        membership,
    };
    assert_eq!(receive(&mut core, 2, request(0)), []);
    assert_eq!(receive(&mut core, 2, request(3)), [(2, report(1, 7))]);
}
