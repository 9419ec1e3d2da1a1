//! The state machine in simulated clusters, with crashes, partitions, snapshots and damaged
//! requests.

use ringraft::StateMachine;
use ringraft::sim::{Cluster, Rng};

use crate::protocol::jute::Output;
use crate::protocol::records::{Ids, op};
use crate::store::acl;
use crate::store::command::{Command, Policy, Request};
use crate::store::machine::Machine;
use crate::store::notifications::Shared;
use crate::store::query::Query;

fn pick<T: Copy>(random: &mut Rng, from: &[T]) -> T {
    from[random.below(from.len() as u64) as usize]
}

fn path(random: &mut Rng) -> String {
    let parts = 1 + random.below(3);
    (0..parts)
        .map(|_| pick(random, &["/a", "/b", "/c"]))
        .collect()
}

/// The first sessions of each node, and one that there never is.
fn session(random: &mut Rng) -> i64 {
    i64::from(pick(random, &[1, 2, 3])) << 56 | i64::from(pick(random, &[1, 2, 3, 1000]))
}

fn create(random: &mut Rng, out: &mut Vec<u8>) {
    out.string(&path(random));
    out.buffer(pick(random, &[None, Some(&b"data"[..])]));
    out.list([acl::world(acl::ALL)].iter(), |out, acl| acl.write(out));
    out.int(pick(random, &[0, 0, 1, 2, 3, 4]));
}

fn update(random: &mut Rng) -> (i32, Vec<u8>) {
    let mut body = Vec::new();
    let operation = pick(
        random,
        &[op::CREATE, op::CREATE2, op::DELETE, op::SET_DATA, op::MULTI],
    );
    match operation {
        op::CREATE | op::CREATE2 => create(random, &mut body),
        op::MULTI => {
            for _ in 0..1 + random.below(4) {
                body.int(op::CREATE);
                body.bool(false);
                body.int(-1);
                create(random, &mut body);
            }
            body.int(-1);
            body.bool(true);
            body.int(-1);
        }
        _ => {
            body.string(&path(random));
            if operation == op::SET_DATA {
                body.buffer(Some(b"other"));
            }
            body.int(pick(random, &[-1, -1, 0, 1]));
        }
    }
    (operation, body)
}

fn command(random: &mut Rng) -> Vec<u8> {
    let (password, timeout) = ([7; 16], 1000);
    let (session, connection) = (session(random), random.below(3) as u32);
    let (operation, body) = update(random);
    let command = match random.below(12) {
        0 | 1 => Command::Open { timeout, password },
        2 => Command::Connect {
            session,
            timeout,
            password,
        },
        3 => Command::End {
            session,
            connection,
            xid: 1,
        },
        _ => Command::Update(Request {
            session: pick(random, &[0, 0, 0, session]),
            connection,
            number: random.below(2) as u32,
            ids: Ids::NONE,
            policy: Policy {
                enforces_quotas: true,
                refuses_time_limits: random.below(8) == 0,
                ..Policy::default()
            },
            xid: 2,
            operation,
            body: &body,
        }),
    };
    let mut encoded = Vec::new();
    command.write(&mut encoded);
    damage(random, &mut encoded);
    encoded
}

/// Clients may send anything: changes some bytes of every tenth request, but not its kind.
fn damage(random: &mut Rng, encoded: &mut [u8]) {
    if random.below(10) == 0 {
        for _ in 0..1 + random.below(3) {
            let at = 1 + random.below(encoded.len() as u64 - 1) as usize;
            encoded[at] = random.below(256) as u8;
        }
    }
}

fn query(random: &mut Rng) -> Vec<u8> {
    let mut body = Vec::new();
    body.string(&path(random));
    body.bool(false);
    let query = Query {
        connection: 1,
        session: session(random),
        ids: Ids::NONE,
        xid: 3,
        operation: pick(
            random,
            &[
                op::EXISTS,
                op::GET_DATA,
                op::GET_CHILDREN2,
                op::GET_EPHEMERALS,
            ],
        ),
        body: &body,
    };
    let mut encoded = Vec::new();
    query.write(&mut encoded);
    damage(random, &mut encoded);
    encoded
}

#[test]
fn all_servers_have_the_same_tree_whatever_fails() {
    Cluster::new(|| Machine::new(Shared::default()), command)
        .queries(query)
        .invariant(|machine| machine.state().tree.check())
        .check(0..10);
}

#[test]
fn a_restore_drops_the_old_state_before_it_reads() {
    let mut machine = Machine::new(Shared::default());
    machine.state_mut().opened = 7;
    machine
        .restore(&mut std::io::empty())
        .expect_err("no snapshot");
    assert_eq!(machine.state().opened, 0);
}
