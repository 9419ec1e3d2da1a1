//! Observes the locks of a three-node cluster under load (`storage/src/lock.rs`): from `propose` to
//! the reply, no thread makes a call that can wait for one. A lock counts even without contention.

use std::collections::BTreeMap;
use std::panic::Location;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use benches::{Clients, Cluster, Count, Load};
use ringraft::options::Threads;
use ringraft::{Node, Pending};
use storage::backend::File;
use storage::{Dir, Disk};
use test_support::skip::skip;

/// The ends of the names of the threads that no command passes.
const OFF_THE_PATH: [&str; 6] = [
    "ringraft-journal",
    "ringraft-preallocate",
    "ringraft-io",
    "-background",
    "-transfer",
    "-limits",
];

/// A round lasts for several heartbeats, and has at least so many commands.
const ROUND_TIME: Duration = Duration::from_millis(600);
const ROUND_COMMANDS: u64 = 300;
const TIMEOUT: Duration = Duration::from_secs(180);
/// A round may include the start of a segment or of the journal, or an election.
const ROUNDS: usize = 30;

/// Enough for the journal to be shared.
const GROUPS: u32 = 8;
/// After so many flushes of a single group, the journal no longer counts as shared.
const LONE_FLUSHES: u64 = 1100;

/// The number of calls of each thread at each place.
type Calls = BTreeMap<(String, String), u64>;

static CALLS: Mutex<Calls> = Mutex::new(BTreeMap::new());

/// The observer is process-wide, so the tests run one at a time.
static ALONE: Mutex<()> = Mutex::new(());

fn observe(place: &'static Location<'static>) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or_default();
    if !OFF_THE_PATH.iter().any(|end| name.ends_with(end)) {
        let key = (name.to_owned(), place.to_string());
        *CALLS.lock().expect("no panic").entry(key).or_default() += 1;
    }
}

/// The calls of all threads on the path while `run` runs.
fn calls_during(run: impl FnOnce()) -> Calls {
    storage::lock::observe(observe);
    CALLS.lock().expect("no panic").clear();
    run();
    std::mem::take(&mut CALLS.lock().expect("no panic"))
}

/// Runs rounds until one has no call, and panics if there is none. Before the first one, the load
/// runs until it `is_ready`.
fn assert_round_without_locks(
    what: &str,
    mut load: Load,
    members: &[Node],
    is_ready: impl Fn() -> bool,
) {
    let begin = Instant::now();
    let in_time = || assert!(begin.elapsed() < TIMEOUT, "{what}: no progress");
    while !is_ready() {
        in_time();
        load.run(Duration::from_millis(20));
    }
    let mut calls = Calls::new();
    for round in 1..=ROUNDS {
        let (since, end) = (Instant::now(), load.writes.count() + ROUND_COMMANDS);
        calls = calls_during(|| {
            while load.writes.count() < end || since.elapsed() < ROUND_TIME {
                in_time();
                load.poll();
            }
            while !members.iter().all(answers_other_calls) {
                in_time();
            }
        });
        if calls.is_empty() {
            println!("{what}: round {round} is free of locks");
            return load.finish();
        }
    }
    panic!("{what}: calls of the last round, by thread and place: {calls:#?}");
}

/// The load uses a completion queue on the leader. These are the other ways to a reply.
fn answers_other_calls(node: &Node) -> bool {
    let (done, is_done) = std::sync::mpsc::channel();
    let report = move |reply: Result<_, _>| done.send(reply.is_ok()).expect("the test waits");
    let long = node.propose(&[7; 1000]).map(|it| it.on_complete(report));
    long.is_ok()
        && is_done.recv() == Ok(true)
        && node.propose(&[7; 16]).and_then(Pending::wait).is_ok()
}

fn assert_no_locks(threads: Threads) {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let probe = Disk::new(dir.path()).create("probe", 4096);
    let has_direct_writes = probe.expect("created").takes_direct_writes();
    let cluster = Cluster::new(dir.path(), 3).with_host(move |host| host.threads(threads.clone()));
    let mut cluster = cluster.start_hosts().expect("the hosts start");
    let open = |cluster: &mut Cluster, ids| {
        let opened = cluster.open(ids, |group| group.segment_bytes(4 << 20), Count::default);
        opened.expect("the groups open")
    };
    let first = open(&mut cluster, 0..1).remove(0);
    if first[0].status().flush_backend != "io_uring" {
        return skip("without io_uring, the threads that flush have a queue with a lock");
    }
    let direct_flushes = || first.iter().map(|it| it.status().direct_flushes).min();
    let has_journal = |from| !has_direct_writes || direct_flushes() > Some(from);

    let load = cluster.load(Clients::writers(4, 16));
    assert_round_without_locks("one group", load, &first, || true);

    open(&mut cluster, 1..GROUPS);
    let load = cluster.load(Clients::writers(4 * GROUPS as usize, 16));
    assert_round_without_locks("many groups", load, &first, || has_journal(0));

    let from = direct_flushes().unwrap_or(0) + LONE_FLUSHES;
    let load = Load::new(cluster.leader(), Clients::writers(1, 16));
    assert_round_without_locks("one group in the journal", load, &first, || {
        has_journal(from)
    });
    cluster.shutdown().expect("the nodes stop in order");
}

#[test]
fn the_observer_sees_a_lock_without_contention() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let (mutex, shared) = (storage::lock::Mutex::new(0), storage::lock::RwLock::new(0));
    let calls = calls_during(|| {
        drop(mutex.lock());
        drop(shared.read());
        drop(shared.write());
        drop(mutex.try_lock());
    });
    let is_here = |(_, place): &&(String, String)| place.starts_with(file!());
    assert_eq!(calls.keys().filter(is_here).count(), 3, "{calls:?}");
}

#[test]
fn no_stage_waits_for_a_lock_on_a_shared_thread() {
    assert_no_locks(Threads::Shared);
}

#[test]
fn no_stage_waits_for_a_lock_with_a_separate_apply_thread() {
    assert_no_locks(Threads::SeparateApply);
}

#[test]
fn no_stage_waits_for_a_lock_with_a_thread_per_stage() {
    assert_no_locks(Threads::PerStage { cores: Vec::new() });
}
