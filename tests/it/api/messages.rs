//! Messages to the leader, which are not replicated.

use ringraft::{NodeId, ProposeError};

use crate::api::{MAX_ENTRY, Three, commit};
use crate::until;

#[test]
fn the_leader_receives_messages_of_every_member_and_appends_nothing() {
    let three = Three::start(|it| it);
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
