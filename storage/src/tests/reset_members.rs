//! Tests the reset of the members after a lost majority, with the power cut at every step.

use super::*;
use crate::identifiers::{HistoryId, Incarnation};
use crate::simulated::memory::{Fault, Loss};

/// A member of a group of three, which has met the others.
fn member() -> (Memory, Log<Memory>, Recovered) {
    let members = (1..=3).map(|id| Member::voter(NodeId(id), format!("n{id}:7100")));
    let initial_membership = Membership::new(HistoryId(0xF3), 0, members.collect()).expect("valid");
    let options = Options {
        initial_membership: Some(initial_membership),
        ..small()
    };
    let memory = Memory::new(1);
    let opened = Log::open(memory.clone(), options, CLUSTER, GROUP, NODE);
    let (mut log, _) = opened.expect("an empty directory");
    let mut peers = log.known_peers();
    peers
        .record(&[(NodeId(1), Incarnation(10)), (NodeId(3), Incarnation(30))])
        .expect("written");
    log.append_some(5, 2, 100);
    log.vote_for(4, 3);
    log.flush();
    log.close().expect("closed");
    let (log, found) = try_open(&memory).expect("sound");
    (memory, log, found)
}

#[test]
fn a_reset_of_the_members_is_complete_or_can_be_repeated() {
    let (mut steps, mut interrupted) = (0, 0);
    loop {
        let (memory, mut log, found) = member();
        memory.fail_at(memory.steps() + steps, Fault::PowerOff);
        let is_done = log.reset_members(&found).is_ok();
        drop(log);
        for seed in 0..16 {
            let left = memory.power_cut(Loss::Random(seed));
            let (mut log, found) = try_open(&left).expect("sound");
            let effective = found.memberships().last().expect("it has members").clone();
            let peers = log.known_peers();
            assert!(effective.forced || !is_done, "step {steps}");
            if effective.forced {
                assert_eq!(peers.history(), effective.history, "step {steps}");
                assert_eq!((peers.list(), found.last_index), (vec![], 6));
                assert!(effective.is_only_voter(NODE));
                assert_eq!(
                    effective.members()[0].incarnation,
                    log.identity().incarnation
                );
                continue;
            }
            interrupted += 1;
            let again = log.reset_members(&found).expect("nothing fails now");
            assert_ne!(again.history, HistoryId(0xF3));
            assert_eq!((again.index, log.last(), log.durable()), (6, 6, 6));
            let earlier = found.vote.term.max(4);
            assert_eq!(log.last_term, earlier + 1, "above the vote and the log");
        }
        if is_done {
            break;
        }
        steps += 1;
    }
    assert!(steps >= 5 && interrupted > 16, "{steps} {interrupted}");
}

#[test]
fn only_a_member_can_be_left_alone() {
    let memory = Memory::new(1);
    let options = Options {
        initial_membership: None,
        ..small()
    };
    let opened = Log::open(memory.clone(), options, CLUSTER, GROUP, NODE);
    let (mut log, found) = opened.expect("an empty directory");
    let error = log.reset_members(&found).expect_err("it only joins");
    assert!(error.to_string().contains("node 2 is no member"), "{error}");
    assert_eq!(
        (log.last(), log.known_peers().history()),
        (0, HistoryId::NONE)
    );
}
