//! Messages between members and rounds to a majority, neither of which is in the log.

use std::time::Instant;

use ringraft::NodeId;
use ringraft::error::ProposeError;

use crate::api::{MAX_ENTRY, Rig, commit};
use crate::until;

#[test]
fn the_leader_receives_messages_of_every_member_and_appends_nothing() {
    let three = Rig::three(|it| it);
    let leader = three.until_leader(&[0, 1, 2]);
    commit(&three.nodes[leader], b"1");
    let last = three.nodes[leader].status().last;
    for (at, node) in three.nodes.iter().enumerate() {
        let long = vec![at as u8; MAX_ENTRY];
        for message in [&b"short"[..], &long] {
            // Until a follower knows the leader, its messages are lost. Those sent before may
            // arrive late.
            until("the message arrives", || {
                node.message_leader(message).expect("there is room");
                let mut received = std::iter::from_fn(|| three.nodes[leader].next_message());
                received.any(|(from, text)| from == NodeId(at as u32 + 1) && *text == *message)
            });
        }
    }
    let refused = three.nodes[leader].message_leader(&[0; MAX_ENTRY + 1]);
    assert_eq!(refused, Err(ProposeError::TooLarge { max: MAX_ENTRY }));
    assert_eq!(three.nodes[leader].status().last, last);
}

#[test]
fn every_member_receives_messages_of_every_member() {
    let three = Rig::three(|it| it);
    commit(&three.nodes[three.until_leader(&[0, 1, 2])], b"1");
    let max = 32 << 10;
    for (from, sender) in (1..).zip(&three.nodes) {
        for (to, receiver) in (1..).zip(&three.nodes) {
            let message = vec![to as u8; max];
            until("the message arrives", || {
                sender
                    .message_member(NodeId(to), &message)
                    .expect("it runs");
                let mut received = std::iter::from_fn(|| receiver.next_message());
                received.any(|it| it.0 == NodeId(from) && *it.1 == *message)
            });
        }
        assert_eq!(sender.message_member(NodeId(9), b""), Ok(false));
        let refused = sender.message_member(NodeId(1), &vec![0; max + 1]);
        assert_eq!(refused, Err(ProposeError::TooLarge { max }));
    }
}

#[test]
fn only_a_majority_renews_the_commit_bound() {
    let three = Rig::three(|it| it);
    let at = three.until_leader(&[0, 1, 2]);
    let leader = &three.nodes[at];
    commit(leader, b"1");
    let (applied, begin) = (leader.applied(), Instant::now());
    let renewed = |node: &ringraft::Node, since: Instant| {
        node.renew_commit_bound();
        let passed = since.elapsed();
        node.commit_bound().filter(|(age, _)| *age < passed)
    };
    for node in &three.nodes {
        until("the bound is renewed", || renewed(node, begin).is_some());
        let (_, index) = node.commit_bound().expect("a bound");
        assert!(applied <= index);
        until("its index is applied", || index <= node.applied());
    }
    for other in [1, 2] {
        three.nodes[(at + other) % 3].shutdown().expect("it stops");
    }
    let alone = Instant::now();
    until("the leader steps down", || {
        assert_eq!(renewed(leader, alone), None);
        leader.leader().is_none()
    });
}
