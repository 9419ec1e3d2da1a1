//! Nodes compare digests that are computed from a capture of the state.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;

use ringraft::CapturedState;
use ringraft::error::Fault;
use ringraft::machine::{CapturedDigest, StateDigest};
use ringraft::session::{SessionLimits, Sessions};
use ringraft::sim::TestCluster;

use super::*;

/// Counts commands. Its clones share all, so that a test can watch and change a node.
#[derive(Clone, Default)]
struct Count {
    count: Arc<AtomicU64>,
    captures: Arc<AtomicU64>,
    /// The counts that were captured.
    captured: Arc<Mutex<BTreeSet<u64>>>,
    /// A digest is computed only while this gate is open.
    gate: Journal,
    /// 1: the computation returns an error. 2: it panics.
    failure: Arc<AtomicU64>,
    reply_bytes: usize,
    version: u32,
}

impl StateMachine for Count {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((_, reply)) = batch.next() {
            self.count.fetch_add(1, Ordering::Relaxed);
            reply.resize(self.reply_bytes, 0);
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn capture_digest(&self) -> io::Result<CapturedDigest> {
        self.captures.fetch_add(1, Ordering::Relaxed);
        let (version, gate) = (self.version, self.gate.clone());
        let value = self.count.load(Ordering::Relaxed) + u64::from(version);
        let failure = self.failure.load(Ordering::Relaxed);
        self.captured.lock().expect("no panic").insert(value);
        Ok(Box::new(move || {
            gate.pass();
            match failure {
                0 => Ok(StateDigest { version, value }),
                1 => Err(io::Error::other("as it was told")),
                _ => std::panic::resume_unwind(Box::new("as it was told")),
            }
        }))
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let count = self.count.load(Ordering::Relaxed);
        Ok(Box::new(move |to| to.write_all(&count.to_le_bytes())))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut count = [0; 8];
        from.read_exact(&mut count)?;
        self.count
            .store(u64::from_le_bytes(count), Ordering::Relaxed);
        Ok(())
    }
}

/// Proposes so many commands at once, and returns the index of the last one.
fn propose(cluster: &mut TestCluster, count: usize) -> Index {
    let leader = cluster.leader();
    let node = cluster.node(leader);
    let sent = Vec::from_iter((0..count).map(|_| node.propose(b"").expect("there is room")));
    let replies = sent.into_iter().map(|pending| cluster.block_on(pending));
    let indexes = replies.map(|reply| reply.expect("it is applied").index);
    indexes.max().expect("there is a command")
}

fn verified(cluster: &TestCluster) -> [Index; 3] {
    [1, 2, 3].map(|id| cluster.node(NodeId(id)).status().verified)
}

/// A machine whose captures are counted together with those of `watched`.
fn watched_by(watched: &Count) -> impl Fn() -> Count + use<> {
    let (captures, failure) = (watched.captures.clone(), watched.failure.clone());
    let captured = watched.captured.clone();
    move || Count {
        captures: captures.clone(),
        captured: captured.clone(),
        failure: failure.clone(),
        ..Count::default()
    }
}

#[test]
fn a_node_that_differs_from_the_majority_stops() {
    let (places, machines) = (Places::new(), [(); 3].map(|()| Count::default()));
    let nodes = [0, 1, 2].map(|at| places.start(at, machines[at].clone()));
    lead(&nodes, 1);
    machines[2].count.fetch_add(1, Ordering::Relaxed);
    let index = commit(&nodes[0], b"").index;
    let fault = until_some("the node stops", || nodes[2].status().error);
    assert_matches!(fault, Fault::Diverged { .. }, "{fault}");
    until("the others agree", || {
        nodes[..2].iter().all(|it| it.status().verified >= index)
    });
}

#[test]
fn a_slow_digest_delays_nothing_and_is_the_only_capture() {
    let (places, machine) = (Places::new(), Count::default());
    let gate = machine.gate.shut();
    let node = places.sole_initial_member().start(machine.clone());
    let node = node.expect("it starts");
    commit(&node, b"");
    gate.until_apply_blocks();
    let (captures, begin_us) = (machine.captures.load(Ordering::Relaxed), node.log_time_us());
    until("a whole interval has had commands", || {
        commit(&node, b"");
        node.log_time_us() > begin_us + 1_200_000
    });
    answer(node.snapshot().expect("there is room")).expect("a snapshot");
    node.shutdown().expect("an orderly end");
    assert_eq!(machine.captures.load(Ordering::Relaxed), captures);
    let next = places.sole_initial_member().start(Count::default());
    next.expect("the directory is free");
}

#[test]
fn an_idle_group_takes_one_digest_and_then_none() {
    let watched = Count::default();
    let mut cluster = TestCluster::new(1, 3, watched_by(&watched));
    let last = propose(&mut cluster, 3);
    cluster.run_for(Duration::from_secs(2));
    assert_eq!(verified(&cluster), [last; 3]);
    let captures = watched.captures.load(Ordering::Relaxed);
    cluster.run_for(Duration::from_secs(600));
    assert_eq!(watched.captures.load(Ordering::Relaxed), captures);
    assert!(cluster.node(NodeId(1)).status().resting);
}

/// The simulator charges 100 µs for each entry, so a digest takes 0.3 to 0.4 s here.
#[test]
fn costly_digests_are_rare_and_still_compared() {
    for pause in [Duration::from_millis(200), Duration::from_secs(3)] {
        let mut cluster = TestCluster::new(1, 3, Count::default);
        (0..6).for_each(|_| _ = propose(&mut cluster, 500));
        cluster.run_for(Duration::from_secs(10));
        let (mut compared, end) = (BTreeSet::new(), cluster.elapsed() + Duration::from_secs(60));
        let mut last = 0;
        while cluster.elapsed() < end {
            last = propose(&mut cluster, 1);
            cluster.run_for(pause);
            compared.extend(verified(&cluster));
        }
        assert!((6..=9).contains(&compared.len()), "{compared:?}");
        // The group may quiesce before its last digest.
        cluster.run_for(Duration::from_secs(10));
        assert_eq!(verified(&cluster), [last; 3]);
    }
}

#[test]
fn a_node_that_catches_up_skips_the_intervals_that_it_has_missed() {
    let mut cluster = TestCluster::new(1, 3, Count::default);
    let late = NodeId(cluster.leader().0 % 3 + 1);
    cluster.kill(late);
    let mut last = 0;
    for _ in 0..100 {
        last = propose(&mut cluster, 1);
        cluster.run_for(Duration::from_secs(1));
    }
    let watched = Count::default();
    cluster
        .restart_with(late, watched_by(&watched))
        .expect("it runs");
    cluster.run_for(Duration::from_secs(3));
    assert_eq!(verified(&cluster), [last; 3]);
    let captures = watched.captures.load(Ordering::Relaxed);
    assert!(captures < 20, "{captures}, with those of the simulator");
    let captured = watched.captured.lock().expect("no panic");
    assert_eq!(captured.range(1..90).next(), None, "{captured:?}");
}

#[test]
fn a_failed_digest_is_logged_and_costs_one_comparison() {
    for failure in [1, 2] {
        let log = tempfile::NamedTempFile::new().expect("a file");
        let lines = tracing_subscriber::fmt().with_writer(log.reopen().expect("it opens"));
        let _default = tracing::subscriber::set_default(lines.finish());
        let watched = Count::default();
        let mut cluster = TestCluster::new(1, 3, watched_by(&watched));
        for failure in [failure, 0] {
            watched.failure.store(failure, Ordering::Relaxed);
            let last = propose(&mut cluster, 1);
            cluster.run_for(Duration::from_secs(2));
            assert_eq!(verified(&cluster) == [last; 3], failure == 0);
        }
        let text = std::fs::read_to_string(log.path()).expect("it is read");
        let is_it =
            |line: &str| line.contains("state not compared") && line.contains("it was told");
        assert!(text.lines().any(is_it), "{text}");
    }
}

#[test]
fn other_stored_replies_and_other_versions_raise_no_alarm() {
    let release = |reply_bytes, version| {
        move || {
            let count = Count {
                reply_bytes,
                version,
                ..Count::default()
            };
            Sessions::new(count, SessionLimits::default())
        }
    };
    let mut cluster = TestCluster::new(1, 3, release(100, 0));
    cluster
        .restart_with(NodeId(2), release(200, 0))
        .expect("it runs");
    cluster
        .restart_with(NodeId(3), release(100, 1))
        .expect("it runs");
    let session = cluster.node(NodeId(1)).session();
    cluster
        .block_on(session.propose(b""))
        .expect("it is applied");
    let applied = cluster.node(NodeId(1)).status().applied;
    cluster.run_for(Duration::from_secs(3));
    assert!(verified(&cluster)[..2].iter().all(|it| *it >= applied));
    for id in (1..=3).map(NodeId) {
        assert_eq!(cluster.node(id).status().state_mismatches, 0);
    }
}
