//! Commands and reads on one node and on three, without faults except a lost quorum.

use std::assert_matches;
use std::io;

use ringraft::error::{ProposeError, ReadError};
use ringraft::status::{PeerStatus, Role};
use ringraft::{Batch, Consistency, Node, StateMachine};

use crate::api::{Call, Journal, MAX_ENTRY, PLANS, Rig, alone, answer, commit, number, read};
use crate::until;

#[test]
fn a_group_of_one_commits_by_itself_and_numbers_its_entries() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, journal) = alone(dir.path(), |builder| builder.threads(threads.clone()));
        let mut last = 0;
        for n in 1..=50u64 {
            let reply = answer(node.propose(&n.to_le_bytes()).expect("it is taken")).expect("done");
            assert_eq!(number(&reply), n, "the state machine's own reply");
            assert!(reply.index > last, "{} comes after {last}", reply.index);
            last = reply.index;
        }
        assert_eq!(read(&node, Consistency::Linearizable), 50);
        assert_eq!(read(&node, Consistency::Stale), 50);
        let status = node.status();
        assert_eq!(
            (status.applied, status.committed, status.durable),
            (last, last, last)
        );
        assert!(
            status.flush_times.count() > 0 && status.flush_sizes.sum >= 50,
            "{status:?}"
        );
        assert_eq!(node.status().pending, 0);
        node.shutdown().expect("an orderly shutdown");
        node.shutdown().expect("a second call succeeds too");
        assert_eq!(journal.count(), 50);
        assert_eq!(node.propose(b"late").map(drop), Err(ProposeError::Stopped));
        assert_eq!(
            node.read(b"", Consistency::Stale).map(drop),
            Err(ReadError::Stopped)
        );
    }
}

#[test]
fn every_node_accepts_commands_and_all_apply_the_same() {
    for threads in PLANS {
        let three = Rig::three(|builder| builder.threads(threads.clone()));
        let mut under_way = Vec::new();
        for n in 0..200u32 {
            for (at, node) in three.nodes.iter().enumerate() {
                let command = format!("{at}/{n}");
                under_way.push((at, node.propose(command.as_bytes()).expect("it is taken")));
            }
        }
        let mut last_of = [0; 3];
        for (at, pending) in under_way {
            let reply = answer(pending).expect("it is committed");
            assert!(
                reply.index > last_of[at],
                "one thread's proposals on one node keep their order"
            );
            last_of[at] = reply.index;
        }
        for (node, journal) in three.nodes.iter().zip(&three.journals) {
            until("every node has applied all", || journal.count() == 600);
            assert!(node.status().error.is_none());
        }
        let commands: Vec<_> = three.journals.iter().map(Journal::commands).collect();
        assert_eq!(commands[0], commands[1]);
        assert_eq!(commands[1], commands[2]);
        for node in &three.nodes {
            node.shutdown().expect("an orderly shutdown");
        }
    }
}

/// The acknowledgements that free up capacity on the leader come on the same connections as the
/// forwarded commands.
#[test]
fn a_leader_at_its_limit_answers_forwarded_commands_and_keeps_leading() {
    let three = Rig::three(|builder| {
        builder
            .max_batch_bytes(2 << 10)
            .max_append_bytes(2 << 10)
            .max_uncommitted_bytes(2 << 10)
    });
    let leader = three.until_leader(&[0, 1, 2]);
    let term = three.nodes[leader].status().term;
    let (mut done, mut busy) = (0, 0);
    for _ in 0..5 {
        let followers = (0..3).filter(|at| *at != leader);
        let under_way: Vec<_> = followers
            .flat_map(|at| (0..1000).map(move |_| at))
            .filter_map(|at| three.nodes[at].propose(&[7; 1000]).ok())
            .collect();
        for pending in under_way {
            match answer(pending) {
                Ok(_) => done += 1,
                Err(ProposeError::Busy) => busy += 1,
                Err(error) => panic!("{error} after {done} commands, and {busy} refused ones"),
            }
        }
    }
    assert_eq!(three.nodes[leader].status().term, term, "no election");
    assert!(done > 0, "{busy} refused");
}

#[test]
fn long_commands_go_through_rings_segments_and_wire() {
    let three = Rig::three(|it| it);
    let leader = three.until_leader(&[0, 1, 2]);
    let long = |seed: u8, len: usize| (0..len).map(|n| n as u8 ^ seed).collect::<Vec<u8>>();
    // 60 times 64 KiB: several segments of 1 MiB.
    let sizes = [1, 255, 256, 257, 4096, MAX_ENTRY - 1, MAX_ENTRY];
    for round in 0..30u8 {
        for node in [leader, three.follower_of(leader)] {
            commit(&three.nodes[node], &long(round, MAX_ENTRY));
        }
    }
    for size in sizes {
        commit(&three.nodes[leader], &long(7, size));
    }
    let expected: Vec<_> = (0..30u8)
        .flat_map(|round| [long(round, MAX_ENTRY), long(round, MAX_ENTRY)])
        .chain(sizes.map(|size| long(7, size)))
        .collect();
    for journal in &three.journals {
        until("every node has applied all", || {
            journal.count() == expected.len() as u64
        });
        assert!(
            journal.commands() == expected,
            "the bytes arrive as they were sent"
        );
    }
    for node in &three.nodes {
        let refused = node.propose(&long(0, MAX_ENTRY + 1)).map(drop);
        assert_eq!(refused, Err(ProposeError::TooLarge { max: MAX_ENTRY }));
    }
}

#[test]
fn a_linearizable_read_on_any_node_sees_what_any_other_acknowledged() {
    for threads in PLANS {
        let three = Rig::three(|builder| builder.threads(threads.clone()));
        for n in 1..=60 {
            commit(&three.nodes[n % 3], b"+");
            let seen = read(
                &three.nodes[(n + 1 + n / 3 % 2) % 3],
                Consistency::Linearizable,
            );
            assert_eq!(
                seen, n as u64,
                "all that was acknowledged before, and there was no more"
            );
        }
        for node in &three.nodes {
            let mut last = 0;
            until("a stale read gets there in the end", || {
                let seen = read(node, Consistency::Stale);
                assert!(
                    seen >= last,
                    "one node's past does not run backwards: {seen} after {last}"
                );
                last = seen;
                seen == 60
            });
        }
    }
}

#[test]
fn without_a_quorum_only_stale_reads_are_answered() {
    // The read's timeout is far beyond the two election timeouts in which the leader steps down.
    let three = Rig::three(|it| it);
    commit(&three.nodes[0], b"+");
    let left = three.until_leader(&[0, 1, 2]);
    assert_eq!(read(&three.nodes[left], Consistency::Linearizable), 1);
    for at in (0..3).filter(|&at| at != left) {
        three.nodes[at].abort();
    }
    assert_eq!(read(&three.nodes[left], Consistency::Stale), 1);
    // The former leader must not answer from its own belief.
    let outcome = answer(
        three.nodes[left]
            .read(b"", Consistency::Linearizable)
            .expect("it is taken"),
    );
    assert_matches!(
        outcome,
        Err(ReadError::NotLeader { leader: None } | ReadError::Unconfirmed)
    );
    until("it steps down", || {
        three.nodes[left].status().role != Role::Leader
    });
    until("it knows that there is no leader", || {
        three.nodes[left].status().leader.is_none()
    });
    let outcome = answer(three.nodes[left].propose(b"+").expect("it is taken"));
    assert_eq!(outcome, Err(ProposeError::NotLeader { leader: None }));
    assert_eq!(read(&three.nodes[left], Consistency::Stale), 1);
}

#[test]
fn ack_metadata_reaches_the_leader() {
    let three = Rig::three(|it| it);
    // On a slow machine the leader may change at any time.
    let until_heard = |attached: &dyn Fn(u32) -> Vec<u8>| {
        until("a leader has heard from both", || {
            three.nodes.iter().any(|node| {
                let status = node.status();
                let heard = |peer: &PeerStatus| peer.ack_metadata == attached(peer.id.0);
                status.role == Role::Leader
                    && status.peers.len() == 2
                    && status.peers.iter().all(|peer| peer.active && heard(peer))
            })
        });
    };
    for text in ["first", "second, and longer", ""] {
        for (id, node) in (1..).zip(&three.nodes) {
            node.set_ack_metadata(format!("{id} {text}").as_bytes())
                .expect("it is short");
        }
        until_heard(&|id| format!("{id} {text}").into_bytes());
    }
    for node in &three.nodes {
        node.set_ack_metadata(&[b'x'; 64])
            .expect("the longest allowed");
        let refused = node.set_ack_metadata(&[b'y'; 65]);
        let refused = refused.expect_err("too long").to_string();
        assert!(refused.contains("65 bytes"), "{refused}");
    }
    until_heard(&|_| vec![b'x'; 64]);
}

/// Fails at the command that is its own byte, which ends its node without a leadership transfer.
struct Mortal(Journal, u8);

impl StateMachine for Mortal {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            if entry.command == [self.1] {
                return Err(io::Error::other("the test ends this node"));
            }
            let call = Call::Applied(entry.index, entry.command.to_vec());
            self.0.record(call);
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

#[test]
fn acknowledged_commands_survive_the_failure_of_the_leader() {
    // A retry may apply a command again, which the comparison at the end allows for.
    let commit = |node: &Node, command: u8| {
        until("a command is committed", || {
            node.propose(&[command]).and_then(answer).is_ok()
        });
    };
    for threads in PLANS {
        let mut three = Rig::new();
        let start = |three: &mut Rig, at: usize, fatal: u8| {
            let (builder, journal) = (three.places.initial_member(at), Journal::default());
            let machine = Mortal(journal.clone(), fatal);
            let node = builder.threads(threads.clone()).start(machine);
            three.insert(at as u32 + 1, node.expect("the node starts"), journal);
        };
        (0..3).for_each(|at| start(&mut three, at, at as u8));
        for (node, command) in three.nodes.iter().zip(*b"abc") {
            commit(node, command);
        }
        let at = three.until_leader(&[0, 1, 2]);
        let (leader, follower) = (&three.nodes[at], &three.nodes[three.follower_of(at)]);
        commit(follower, at as u8);
        until("the leader has failed", || leader.status().error.is_some());
        leader.shutdown().expect_err("it reports its fault");

        commit(follower, b'd');
        start(&mut three, at, u8::MAX);
        for (node, journal) in three.nodes.iter().zip(&three.journals) {
            until("it has caught up", || {
                node.until_caught_up().and_then(answer).is_ok()
            });
            let mut commands = journal.commands().concat();
            commands.dedup();
            assert_eq!(commands, [b'a', b'b', b'c', at as u8, b'd']);
        }
    }
}
