//! `Builder::quick_restart`: snapshots at a shutdown and by the replay time. Also the log lines of
//! a long replay.

use std::sync::RwLock;
use std::sync::atomic::AtomicU64;

use ringraft::{CapturedState, Host};

use super::*;

/// `max_replay_time` for tests of the shutdown: [`SLOW`] takes more than a tenth of it.
const LONG_REPLAY: Duration = Duration::from_secs(2);
const SLOW: &[u8] = b"slow";

/// The test's view of a state machine.
#[derive(Default)]
struct Probe {
    applied: AtomicU64,
    /// The captures that exist.
    captures: Arc<()>,
    /// The writers that have begun.
    writers: AtomicU64,
    /// So many writers, from the first on, write until they are abandoned.
    endless: AtomicU64,
    /// Blocks the writers.
    gate: RwLock<()>,
    capture_time: Duration,
    captured_at: Mutex<Vec<Instant>>,
}

impl Probe {
    fn machine(self: &Arc<Self>) -> Counter {
        Counter {
            probe: self.clone(),
            count: 0,
        }
    }

    fn until_writing(&self) {
        until("a writer runs", || self.writers.load(Ordering::SeqCst) > 0);
    }
}

struct Counter {
    probe: Arc<Probe>,
    count: u64,
}

impl StateMachine for Counter {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            if entry.command == SLOW {
                std::thread::sleep(LONG_REPLAY / 9);
            }
            self.count += 1;
            self.probe.applied.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.count.to_le_bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let (probe, count) = (self.probe.clone(), self.count);
        assert_eq!(Arc::strong_count(&probe.captures), 1, "one at a time");
        let capture = probe.captures.clone();
        probe
            .captured_at
            .lock()
            .expect("no panic")
            .push(Instant::now());
        std::thread::sleep(probe.capture_time);
        Ok(Box::new(move |to| {
            let _capture = capture;
            let number = probe.writers.fetch_add(1, Ordering::SeqCst);
            drop(probe.gate.read());
            while number < probe.endless.load(Ordering::SeqCst) {
                std::thread::sleep(Duration::from_millis(20));
                to.write_all(&[0])?;
            }
            to.write_all(&count.to_le_bytes())
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut count = [0; 8];
        from.read_exact(&mut count)?;
        self.count = u64::from_le_bytes(count);
        Ok(())
    }
}

fn quick(builder: Builder, max_replay_time: Duration) -> Builder {
    builder
        .quick_restart(true)
        .max_replay_time(max_replay_time)
        .proposal_timeout(DEADLINE)
}

fn start(builder: Builder) -> (Node, Arc<Probe>) {
    let probe = Arc::<Probe>::default();
    (builder.start(probe.machine()).expect("it starts"), probe)
}

/// Starts the sole initial member, which has `count` commands. Returns how many it has applied
/// again.
fn replayed(places: &Places, count: u64) -> u64 {
    let (node, probe) = start(places.sole_initial_member());
    assert_eq!(read(&node, Consistency::Linearizable), count);
    node.abort();
    probe.applied.load(Ordering::SeqCst)
}

/// Commits commands until the node has taken a snapshot of all earlier ones by itself.
fn until_interim_snapshot(node: &Node) {
    let index = commit(node, SLOW).index;
    until("a snapshot follows", || {
        commit(node, b"x");
        node.status().snapshot.index >= Some(index)
    });
}

#[test]
fn a_start_after_a_shutdown_replays_nothing() {
    for threads in PLANS {
        let places = Places::new();
        let (node, _) = start(quick(places.sole_initial_member(), LONG_REPLAY).threads(threads));
        commit(&node, SLOW);
        node.shutdown().expect("an orderly shutdown");
        assert_eq!(replayed(&places, 1), 0);
    }
}

#[test]
fn a_driver_waits_for_the_last_snapshot() {
    let (places, probe) = (Places::new(), Arc::<Probe>::default());
    let builder = quick(places.sole_initial_member(), LONG_REPLAY).driven();
    let (node, mut driver) = builder.start(probe.machine()).expect("it starts");
    until("it leads", || {
        while driver.poll() {}
        node.leader_term().is_some()
    });
    let _pending = node.propose(SLOW).expect("it is taken");
    driver.shutdown().expect("an orderly shutdown");
    assert_eq!(node.status().snapshot.taken, 1);
    drop(node); // It keeps the directory locked.
    assert_eq!(replayed(&places, 1), 0);
}

#[test]
fn no_snapshot_is_taken_of_a_short_log_or_without_the_option() {
    for (is_on, limit) in [(true, 100 * DEADLINE), (false, Duration::ZERO)] {
        let places = Places::new();
        let (node, _) = start(quick(places.sole_initial_member(), limit).quick_restart(is_on));
        commit(&node, b"x");
        node.shutdown().expect("an orderly shutdown");
        assert_eq!(replayed(&places, 1), 1);
    }
}

#[test]
fn the_last_snapshot_replaces_a_running_one() {
    let places = Places::new();
    let (node, probe) = start(quick(places.sole_initial_member(), LONG_REPLAY));
    probe.endless.store(1, Ordering::SeqCst);
    commit(&node, SLOW);
    let _pending = node.snapshot().expect("it is taken");
    probe.until_writing();
    node.shutdown().expect("an orderly shutdown");
    assert_eq!(replayed(&places, 1), 0);
}

#[test]
fn a_last_snapshot_that_takes_too_long_is_abandoned() {
    let places = Places::new();
    let builder = quick(places.sole_initial_member(), LONG_REPLAY);
    let (node, probe) = start(builder.proposal_timeout(Duration::from_secs(5)));
    probe.endless.store(u64::MAX, Ordering::SeqCst);
    commit(&node, SLOW);
    node.shutdown().expect("it ends within the limit");
    probe.until_writing();
    assert_eq!(replayed(&places, 1), 1);
}

#[test]
fn the_group_goes_on_while_its_former_leader_writes() {
    let places = Places::new();
    let initial_member = |at| start(quick(places.initial_member(at), LONG_REPLAY));
    let (nodes, probes): (Vec<_>, Vec<_>) = (0..3).map(initial_member).unzip();
    lead(&nodes, 1);
    commit(&nodes[0], SLOW);
    std::thread::scope(|scope| {
        let _gate = probes[0].gate.write();
        scope.spawn(|| nodes[0].shutdown().expect("an orderly shutdown"));
        probes[0].until_writing();
        until("another node leads", || {
            nodes[1].leader().is_some_and(|id| id != NodeId(1))
        });
        commit(&nodes[1], b"x");
    });
    assert_eq!(nodes[0].status().snapshot.taken, 1);
    nodes.iter().for_each(Node::abort);
}

#[test]
fn a_last_snapshot_stalls_no_other_group() {
    let dir = TempDir::new().expect("a temporary directory");
    let (listener, addr) = listen();
    let builder = Host::builder(NodeId(1), dir.path(), &addr, "tests").threads(Threads::Shared);
    let host = builder.listener(listener).start().expect("it starts");
    let [(stopping, probe), (other, _)] = [1, 2].map(|id| {
        let probe = Arc::<Probe>::default();
        let group = host
            .group(id, vec![Member::voter(NodeId(1), &addr)])
            .one_of_many();
        let group = group
            .quick_restart(id == 1)
            .max_replay_time(LONG_REPLAY)
            .proposal_timeout(DEADLINE);
        (group.start(probe.machine()).expect("it opens"), probe)
    });
    commit(&stopping, SLOW);
    std::thread::scope(|scope| {
        let _gate = probe.gate.write();
        scope.spawn(|| stopping.shutdown().expect("an orderly shutdown"));
        probe.until_writing();
        commit(&other, b"x");
        other.snapshot().and_then(answer).expect("a snapshot");
    });
    assert_eq!(stopping.status().snapshot.taken, 1);
    host.shutdown().expect("an orderly shutdown");
}

#[test]
fn snapshots_follow_the_replay_time_with_pauses() {
    let places = Places::new();
    let capture_time = Duration::from_millis(60);
    let probe = Arc::new(Probe {
        capture_time,
        ..Probe::default()
    });
    let builder = quick(places.sole_initial_member(), capture_time);
    let node = builder.start(probe.machine()).expect("it starts");
    until("there are two snapshots", || {
        commit(&node, SLOW);
        node.status().snapshot.taken >= 2
    });
    node.abort();
    let times = probe.captured_at.lock().expect("no panic").clone();
    assert!(times[1] - times[0] >= 10 * capture_time, "{times:?}");
    let count = probe.applied.load(Ordering::SeqCst);
    assert!(replayed(&places, count) < count);
}

#[test]
fn a_snapshot_can_be_requested_at_the_index_of_an_interim_one() {
    let places = Places::new();
    let (node, _) = start(quick(places.sole_initial_member(), LONG_REPLAY / 10));
    let index = commit(&node, SLOW).index;
    until("a snapshot follows", || node.status().snapshot.taken > 0);
    let requested = until_some("none runs", || match node.snapshot().and_then(answer) {
        Err(ringraft::error::SnapshotError::AlreadyRunning) => None,
        outcome => Some(outcome),
    });
    requested.expect("a snapshot");
    assert_eq!(node.status().snapshot.index, Some(index));
    node.abort();
    assert_eq!(replayed(&places, 1), 0);
}

fn start_with_short_segments(places: &Places, every_bytes: u64) -> Node {
    let builder = quick(places.sole_initial_member(), Duration::ZERO)
        .max_entry_bytes(16 << 10)
        .segment_bytes(64 << 10)
        .snapshot_every_bytes(every_bytes)
        .trailing_entries(0);
    start(builder).0
}

fn fill_a_segment(node: &Node) {
    for _ in 0..5 {
        commit(node, &[0; 16_000]);
    }
}

#[test]
fn only_regular_snapshots_compact_the_recent_log() {
    let places = Places::new();
    let node = start_with_short_segments(&places, 16 << 20);
    for _ in 0..3 {
        fill_a_segment(&node);
        until_interim_snapshot(&node);
    }
    node.shutdown().expect("an orderly shutdown");
    let node = start_with_short_segments(&places, 16 << 20);
    until_interim_snapshot(&node);
    assert_eq!(node.status().first, 1);
    until("a requested snapshot compacts the log", || {
        commit(&node, b"x");
        drop(node.snapshot().and_then(answer)); // Another one may be running.
        node.status().first > 1
    });
    node.abort();
}

#[test]
fn a_node_that_restarts_before_each_regular_snapshot_compacts_its_log() {
    let places = Places::new();
    let is_compacted = |_| {
        let node = start_with_short_segments(&places, 128 << 10);
        fill_a_segment(&node);
        until_interim_snapshot(&node);
        node.shutdown().expect("an orderly shutdown");
        node.status().first > 1
    };
    assert!((0..8).any(is_compacted));
}

/// Applies commands slowly while the flag is set.
struct Sluggish(Arc<AtomicBool>);

impl StateMachine for Sluggish {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {
            if self.0.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(3));
            }
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

#[test]
fn a_long_replay_is_not_logged_as_a_stall() {
    let places = Places::new();
    let (node, _) = start(places.sole_initial_member());
    commit(&node, b"x");
    for _ in 0..8 {
        let pending = [(); 500].map(|()| node.propose(b"x").expect("it is taken"));
        assert!(pending.into_iter().all(|it| answer(it).is_ok()));
    }
    node.shutdown().expect("an orderly shutdown");

    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let subscriber = tracing_subscriber::fmt().with_writer(file.reopen().expect("it exists"));
    // With a single subscriber, the threads of other tests would decide which events are enabled.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _default = tracing::subscriber::set_default(subscriber.finish());
    let is_slow = Arc::new(AtomicBool::new(true));
    let builder = places
        .sole_initial_member()
        .election_timeout(Duration::from_millis(200));
    let (node, mut driver) = builder
        .driven()
        .start(Sluggish(is_slow.clone()))
        .expect("it starts");
    until("the entries have waited too long", || {
        driver.poll();
        node.fitness() == Err(ringraft::status::Unfit::StateMachine)
    });
    is_slow.store(false, Ordering::Relaxed);
    driver.shutdown().expect("an orderly shutdown");
    let log = std::fs::read_to_string(file.path()).expect("it exists");
    assert!(
        log.contains("applying a backlog") && !log.contains("Restart"),
        "{log}"
    );
}
