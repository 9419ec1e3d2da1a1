//! The commands and reads of concurrent tasks, which a shared session sends together.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;

use ringraft::error::ProposeError;
use ringraft::session::{SessionError, SessionLimits, Sessions, SharedSession};
use ringraft::sim::{Rng, TestCluster};

use super::*;

const LIMIT: Duration = Duration::from_secs(8);
const PANIC: &[u8] = b"panic";
const ALL: &[u8] = b"all";

thread_local!(static PANICS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });

/// Lists the ids of its commands. It replies with the id and the length of the list.
#[derive(Default)]
struct Ids(Vec<[u8; 8]>);

impl StateMachine for Ids {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            self.0.push(*entry.command.first_chunk().expect("an id"));
            self.query(entry.command, reply);
        }
        Ok(())
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        PANICS.set(PANICS.get() + usize::from(query == PANIC));
        assert_ne!(query, PANIC);
        if query == ALL {
            return reply.extend(self.0.as_flattened());
        }
        reply.extend((self.0.len() as u64).to_le_bytes());
        reply.extend(query);
    }
}

type Call = Pin<Box<dyn Future<Output = Result<Reply, SessionError>>>>;

fn cluster(seed: u64, window: u32, options: impl FnOnce(Builder) -> Builder) -> TestCluster {
    let limits = SessionLimits::default().with_window(window);
    TestCluster::configured(
        seed,
        3,
        move || Sessions::new(Ids::default(), limits),
        options,
    )
}

/// A session on these nodes, which the command 0 has opened.
fn open(cluster: &mut TestCluster, ids: &[NodeId]) -> SharedSession {
    let nodes = Vec::from_iter(ids.iter().map(|id| cluster.node(*id)));
    let session = SharedSession::new(nodes, LIMIT);
    cluster.block_on(command(&session, 0, 8)).expect("applied");
    session
}

fn bytes_of(id: u64, len: usize) -> Vec<u8> {
    Vec::from_iter(id.to_le_bytes().into_iter().cycle().take(len))
}

/// Polls a call once.
fn begin(mut call: Call) -> Call {
    let polled = call.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    match polled {
        Poll::Ready(outcome) => Box::pin(async { outcome }),
        Poll::Pending => call,
    }
}

fn command(session: &SharedSession, id: u64, len: usize) -> Call {
    let session = session.clone();
    begin(Box::pin(async move {
        session.propose(&bytes_of(id, len)).await
    }))
}

fn read(session: &SharedSession, query: Vec<u8>) -> Call {
    let (session, level) = (session.clone(), Consistency::Linearizable);
    begin(Box::pin(async move { session.read(&query, level).await }))
}

/// The length of the list, if the reply is the one to request `id`.
fn count_in(reply: &Reply, id: u64) -> u64 {
    assert_eq!(reply.bytes[8..16], id.to_le_bytes());
    u64::from_le_bytes(*reply.bytes.first_chunk().expect("a count"))
}

fn sent_slots(node: &Node, ring: &str) -> u64 {
    let mut rings = node.status().rings.into_iter();
    rings.find(|it| it.name == ring).expect("a ring").sent
}

fn applied_ids(cluster: &mut TestCluster) -> Vec<u64> {
    let leader = cluster.leader();
    let all = read(&cluster.node(leader).session(), ALL.into());
    let bytes = cluster.block_on(all).expect("answered").bytes;
    Vec::from_iter(bytes.as_chunks().0.iter().map(|it| u64::from_le_bytes(*it)))
}

#[test]
fn concurrent_calls_share_a_slot_and_each_has_its_own_reply_and_index() {
    let mut cluster = cluster(1, 256, |it| it);
    let leader = cluster.leader();
    for id in [leader, NodeId(leader.0 % 3 + 1)] {
        let (session, node) = (open(&mut cluster, &[id]), cluster.node(id));
        let before = ["propose", "read"].map(|ring| sent_slots(&node, ring));
        let commands = Vec::from_iter((1..=100).map(|id| command(&session, id, 16)));
        let reads = Vec::from_iter((1..=100).map(|id| read(&session, bytes_of(id, 16))));
        let after = ["propose", "read"].map(|ring| sent_slots(&node, ring));
        assert_eq!(after, before.map(|sent| sent + 2));
        let mut last = (0, 0);
        for (id, call) in (1..).zip(commands) {
            let reply = cluster.block_on(call).expect("applied");
            let next = (reply.index, count_in(&reply, id));
            assert!(
                last.0 < next.0 && last.1 < next.1,
                "{next:?} after {last:?}"
            );
            last = next;
        }
        for (id, call) in (1..).zip(reads) {
            count_in(&cluster.block_on(call).expect("answered"), id);
        }
    }
}

#[test]
fn a_query_that_panics_fails_no_other_read_of_its_run() {
    let mut cluster = cluster(1, 256, |it| it);
    let leader = cluster.leader();
    let session = open(&mut cluster, &[leader]);
    let calls = [bytes_of(1, 8), PANIC.into(), bytes_of(2, 8)].map(|it| read(&session, it));
    let [first, panicked, last] = calls.map(|call| cluster.block_on(call));
    assert_eq!(panicked, Err(SessionError::Read(ReadError::QueryPanicked)));
    assert_eq!(count_in(&first.expect("answered"), 1), 1);
    assert_eq!(count_in(&last.expect("answered"), 2), 1);
}

#[test]
fn the_queries_of_dropped_reads_do_not_run() {
    let mut cluster = cluster(1, 256, |it| it);
    let leader = cluster.leader();
    let (session, before) = (open(&mut cluster, &[leader]), PANICS.get());
    drop([(); 3].map(|()| read(&session, PANIC.into())));
    cluster
        .block_on(read(&session, ALL.into()))
        .expect("answered");
    assert_eq!(PANICS.get(), before);
}

#[test]
fn a_later_command_of_a_run_has_its_own_time_limit() {
    let mut cluster = cluster(1, 256, |it| it);
    let leader = cluster.leader();
    let session = open(&mut cluster, &[leader]);
    cluster.pause(leader, LIMIT + Duration::from_millis(500));
    let first = command(&session, 1, 8);
    cluster.run_for(LIMIT / 2);
    let second = command(&session, 2, 8);
    cluster.block_on(first).expect_err("its time is over");
    count_in(&cluster.block_on(second).expect("applied"), 2);
}

/// The first read's index is known, and the node has not applied that entry yet.
#[test]
fn a_read_does_not_join_one_whose_index_is_determined() {
    let mut cluster = cluster(1, 256, |it| it);
    let leader = cluster.leader();
    let node = cluster.node(leader);
    let session = open(&mut cluster, &[leader]);
    let before = sent_slots(&node, "read");
    let _first = read(&session, bytes_of(1, 8));
    while node
        .status()
        .rings
        .iter()
        .any(|it| it.name == "read" && it.depth > 0)
    {
        cluster.run_for(Duration::from_micros(1));
    }
    let _second = read(&session, bytes_of(2, 8));
    assert_eq!(sent_slots(&node, "read"), before + 2);
}

/// The follower's run may still be applied, so the refusals of the leader prove nothing.
#[test]
fn the_commands_of_an_overtaken_run_are_in_doubt() {
    let mut cluster = cluster(1, 256, |it| it);
    let leader = cluster.leader();
    let follower = NodeId(leader.0 % 3 + 1);
    let session = open(&mut cluster, &[follower, leader]);
    let node = cluster.node(leader);
    cluster.cut_one_way(leader, follower);
    let (before, call) = (node.applied(), command(&session, 1, 8));
    // The command, and then the probes through both nodes.
    while node.applied() < before + 2 {
        cluster.run_for(Duration::from_millis(1));
    }
    cluster.run_for(Duration::from_millis(10));
    cluster.kill(leader);
    cluster.kill(NodeId(follower.0 % 3 + 1));
    let outcome = cluster.block_on(call);
    assert!(
        outcome
            .as_ref()
            .is_err_and(|it| !it.definitely_not_applied()),
        "{outcome:?}"
    );
}

/// What has become of the commands of one seed.
#[derive(Default)]
struct Outcomes {
    /// With the position in the list that the reply has named.
    applied: BTreeMap<u64, u64>,
    refused: BTreeSet<u64>,
    unknown: usize,
    reads: usize,
}

impl Outcomes {
    fn add(&mut self, id: u64, outcome: Result<Reply, SessionError>) {
        match outcome {
            Ok(reply) => _ = self.applied.insert(id, count_in(&reply, id)),
            Err(error) if error.definitely_not_applied() => {
                let is_expected = matches!(
                    error,
                    SessionError::Refused(
                        ProposeError::Busy | ProposeError::NotLeader { .. } | ProposeError::Dropped
                    )
                );
                assert!(is_expected, "command {id}: {error}");
                self.refused.insert(id);
            }
            Err(error) => {
                assert_eq!(error, SessionError::Unknown);
                self.unknown += 1;
            }
        }
    }
}

/// Makes bursts of calls beside cuts and pauses of nodes. Some futures are dropped, and some are
/// polled only at the end.
fn run_seed(seed: u64) -> Outcomes {
    let mut rng = Rng::new(seed);
    let (window, is_tight) = (rng.pick(&[1, 8, 256]), rng.below(2) == 0);
    let mut cluster = cluster(seed, window, |it| {
        if is_tight {
            it.max_pending(64).propose_ring(64)
        } else {
            it
        }
    });
    cluster.leader();
    let nodes = [1, 2, 3].map(NodeId);
    let session = open(&mut cluster, &nodes[rng.below(3) as usize..]);
    let outcomes = std::rc::Rc::new(std::cell::RefCell::new(Outcomes::default()));
    let (mut tasks, mut unpolled, mut to_drop, mut id) = (Vec::new(), Vec::new(), Vec::new(), 0);
    for _ in 0..25 {
        for _ in 0..rng.pick(&[1, 5, 80]) {
            id += 1;
            let (len, outcomes) = (rng.pick(&[8, 8, 8, 8, 100, 2000]), outcomes.clone());
            if rng.below(5) == 0 {
                let seen = outcomes.borrow().applied.values().max().copied();
                let call = read(&session, bytes_of(id, len));
                tasks.push(cluster.spawn(async move {
                    if let Ok(reply) = call.await {
                        assert!(seen <= Some(count_in(&reply, id)), "read {id} is stale");
                        outcomes.borrow_mut().reads += 1;
                    }
                }));
                continue;
            }
            let call = command(&session, id, len);
            match rng.below(8) {
                0 => to_drop.push(call),
                1 => unpolled.push((id, call)),
                _ => tasks.push(cluster.spawn(async move {
                    let outcome = call.await;
                    outcomes.borrow_mut().add(id, outcome);
                })),
            }
        }
        to_drop.retain(|_| rng.below(2) == 0);
        let node = rng.pick(&nodes);
        match rng.below(10) {
            0 | 1 => cluster.disconnect(node),
            2 => cluster.cut_one_way(node, NodeId(node.0 % 3 + 1)),
            3 => cluster.pause(node, Duration::from_millis(rng.below(4000))),
            4 | 5 => reconnect_all(&mut cluster),
            _ => {}
        }
        cluster.run_for(Duration::from_micros(rng.pick(&[
            0,
            100,
            2_000,
            300_000,
            2_000_000,
            LIMIT.as_micros() as u64,
        ])));
    }
    drop(to_drop);
    reconnect_all(&mut cluster);
    for task in tasks {
        cluster.block_on(task).expect("it has ended");
    }
    cluster.run_for(2 * LIMIT);
    // No future that is not polled has kept a number.
    let last = cluster.block_on(command(&session, id + 1, 8));
    assert!(last.is_ok(), "{last:?}");
    for (id, call) in unpolled {
        let outcome = cluster.block_on(call);
        outcomes.borrow_mut().add(id, outcome);
    }
    let (outcomes, list) = (outcomes.take(), applied_ids(&mut cluster));
    let distinct = BTreeSet::from_iter(list.iter().copied());
    assert_eq!(distinct.len(), list.len(), "a command was applied twice");
    assert!(
        distinct.is_disjoint(&outcomes.refused),
        "a refusal was wrong"
    );
    for (id, count) in &outcomes.applied {
        assert_eq!(list[*count as usize - 1], *id, "the reply of command {id}");
    }
    outcomes
}

fn reconnect_all(cluster: &mut TestCluster) {
    for id in 1..=3 {
        cluster.reconnect(NodeId(id));
        cluster.restore_link(NodeId(id), NodeId(id % 3 + 1));
    }
}

/// `SESSION_SEEDS=100..1000` runs other seeds.
#[test]
fn each_command_counts_once_beside_dropped_and_unpolled_futures_failovers_and_overload() {
    let range = std::env::var("SESSION_SEEDS").unwrap_or_else(|_| "0..12".into());
    let (first, end) = range.split_once("..").expect("a range");
    let [first, end] = [first, end].map(|it| it.parse().expect("a number"));
    let mut counts = [0; 4];
    for seed in first..end {
        let outcomes = std::panic::catch_unwind(|| run_seed(seed));
        let it = outcomes.unwrap_or_else(|_| panic!("seed {seed} has failed"));
        let of_seed = [it.applied.len(), it.refused.len(), it.unknown, it.reads];
        counts = std::array::from_fn(|at| counts[at] + of_seed[at]);
    }
    println!("applied, refused, unknown, reads: {counts:?}");
    assert!(!counts.contains(&0), "an outcome never occurs: {counts:?}");
}
