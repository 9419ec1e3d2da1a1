//! Nodes with different limits for the lengths of entries, batches and messages.

use ringraft::error::ProposeError;

use super::*;

/// Longer than the segments and the messages of a node with the low limits.
const LONG: usize = 5 << 20;

/// Node 1 has high limits, and the others have low ones.
fn unequal(places: &Places, at: usize) -> Builder {
    let low = places
        .initial_member(at)
        .proposal_timeout(DEADLINE)
        // Unoptimised and on a busy machine, a node needs seconds for one append.
        .connection_timeout(DEADLINE)
        .election_timeout(Duration::from_secs(2));
    if at > 0 {
        return low;
    }
    low.max_entry_bytes(LONG)
        .segment_bytes(64 << 20)
        .max_append_bytes(32 << 20)
        .max_inflight_bytes(32 << 20)
}

#[test]
fn a_follower_takes_entries_and_appends_that_are_longer_than_its_own_limits() {
    let places = Places::new();
    let start = |at| {
        let journal = Journal::default();
        unequal(&places, at)
            .start(Machine::new(&journal))
            .expect("the node starts")
    };
    let nodes = [0, 1, 2].map(start);
    lead(&nodes, 1);
    nodes[2].shutdown().expect("an orderly end");
    for _ in 0..7 {
        commit(&nodes[0], &vec![7; LONG]);
    }
    assert_eq!(read(&start(2), Consistency::Linearizable), 7);
}

#[test]
fn a_leader_refuses_a_forwarded_command_by_its_limit_and_takes_the_others() {
    let places = Places::new();
    let start = |at| unequal(&places, at).start(Machine::default());
    let nodes = [0, 1, 2].map(|at| start(at).expect("the node starts"));
    lead(&nodes, 2);
    let commands = [vec![1], vec![2; MAX_ENTRY + 1], vec![3]];
    let pending = commands.map(|command| nodes[0].propose(&command).expect("there is room"));
    let outcomes = pending.map(|pending| answer(pending).map(|reply| number(&reply)));
    let too_large = Err(ProposeError::TooLarge { max: MAX_ENTRY });
    assert_eq!(outcomes, [Ok(1), too_large, Ok(2)]);
}
