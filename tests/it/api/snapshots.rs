//! Snapshots: on request, by size and at an exact index; restored at a start; log compaction;
//! states with a disk of their own.

use std::assert_matches;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringraft::error::{SnapshotError, StartError};
use ringraft::feed::{Position, SubscribeError};
use ringraft::status::Role;
use ringraft::{
    Batch, Builder, CapturedState, Consistency, Index, Member, Node, NodeId, StateMachine,
};

use crate::api::subscriptions::commands_of;
use crate::api::{PLANS, Places, alone, answer, commit, number, read, small, sole_member};
use crate::{DEADLINE, until, until_some};

/// The test's handle on a [`Tally`].
#[derive(Clone, Default)]
struct Hold {
    /// Commands that `apply` has seen since the start.
    applied: Arc<AtomicU64>,
    /// Writers wait while it is set.
    shut: Arc<AtomicBool>,
    /// The next writer fails.
    fails: Arc<AtomicBool>,
    /// The contents of the state machine's own disk, if it has one: the last index, and the count.
    disk: Arc<Mutex<(Index, u64)>>,
}

/// Counts commands; its reply is how many there are. `snap` takes a snapshot right after itself.
#[derive(Default)]
pub(super) struct Tally {
    hold: Hold,
    count: u64,
    own_disk: bool,
}

impl StateMachine for Tally {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        let mut next = batch.next();
        while let Some((entry, reply)) = next {
            let (index, snap) = (entry.index, entry.command == b"snap");
            let known = self.own_disk && index <= self.hold.disk.lock().expect("sound").0;
            if !known {
                self.count += 1;
                self.hold.applied.fetch_add(1, Ordering::Relaxed);
                if self.own_disk {
                    *self.hold.disk.lock().expect("sound") = (index, self.count);
                }
            }
            reply.extend_from_slice(&self.count.to_le_bytes());
            if snap {
                batch.snapshot_here();
            }
            next = batch.next();
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.count.to_le_bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let (count, hold) = (self.count, self.hold.clone());
        Ok(Box::new(move |out: &mut dyn Write| {
            until("the test lets the writer go on", || {
                !hold.shut.load(Ordering::Relaxed)
            });
            if hold.fails.swap(false, Ordering::Relaxed) {
                return Err(io::Error::other("the test said so"));
            }
            out.write_all(&count.to_le_bytes())
        }))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        self.count = u64::from_le_bytes(bytes);
        Ok(())
    }

    fn open(&mut self) -> io::Result<Index> {
        if !self.own_disk {
            return Ok(0);
        }
        let (index, count) = *self.hold.disk.lock().expect("sound");
        self.count = count;
        Ok(index)
    }
}

fn try_start(
    dir: &Path,
    hold: &Hold,
    own_disk: bool,
    change: impl FnOnce(Builder) -> Builder,
) -> Result<Node, StartError> {
    let machine = Tally {
        hold: hold.clone(),
        count: 0,
        own_disk,
    };
    change(sole_member(dir).trailing_entries(0)).start(machine)
}

fn start(dir: &Path, hold: &Hold, own_disk: bool, change: impl FnOnce(Builder) -> Builder) -> Node {
    let node = try_start(dir, hold, own_disk, change).expect("the node starts");
    until("the only node leads", || node.status().role == Role::Leader);
    node
}

fn snapshot(node: &Node) -> Result<Index, SnapshotError> {
    answer(node.snapshot().expect("it is taken")).map(|reply| reply.index)
}

fn cause(outcome: Result<Index, SnapshotError>) -> String {
    match outcome {
        Err(SnapshotError::Failed(source)) => source.to_string(),
        other => panic!("no snapshot is taken, and the cause is known: {other:?}"),
    }
}

#[test]
fn a_requested_snapshot_is_restored_at_the_next_start() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let hold = Hold::default();
        let node = start(dir.path(), &hold, false, |builder| {
            builder.threads(threads.clone())
        });
        let indexes = [0; 20].map(|_| commit(&node, b"+").index);
        let taken = snapshot(&node).expect("there is something new");
        assert_eq!(taken, indexes[19], "of all that was applied");
        assert_eq!(
            snapshot(&node).expect("there is one"),
            taken,
            "with nothing new the one there is"
        );
        let status = node.status().snapshot;
        assert_eq!((status.taken, status.index), (1, Some(taken)), "{status:?}");
        assert!(
            status.taken_unix_us > Some(0) && status.bytes > 0,
            "{status:?}"
        );
        commit(&node, b"+");
        node.shutdown().expect("an orderly shutdown");

        let again = Hold::default();
        let node = start(dir.path(), &again, false, |builder| {
            builder.threads(threads.clone())
        });
        assert_eq!(read(&node, Consistency::Linearizable), 21);
        assert_eq!(
            again.applied.load(Ordering::Relaxed),
            1,
            "what the snapshot has is not applied again"
        );
        node.shutdown().expect("an orderly shutdown");
    }
}

#[test]
fn commands_are_applied_while_a_snapshot_is_written() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let hold = Hold::default();
    let node = start(dir.path(), &hold, false, |it| it);
    let first = commit(&node, b"+").index;
    hold.shut.store(true, Ordering::Relaxed);
    let slow = node.snapshot().expect("taken");
    until("it is being written", || {
        matches!(
            answer(node.snapshot().expect("taken")),
            Err(SnapshotError::AlreadyRunning)
        )
    });
    for n in 2..=50 {
        assert_eq!(number(&commit(&node, b"+")), n, "applied beside the writer");
    }
    hold.shut.store(false, Ordering::Relaxed);
    assert_eq!(answer(slow).expect("it is finished").index, first);
    assert!(snapshot(&node).expect("there is more now") > first);
}

#[test]
fn a_failed_snapshot_does_not_stop_the_node() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let hold = Hold::default();
    let node = start(dir.path(), &hold, false, |it| it);
    commit(&node, b"+");
    hold.fails.store(true, Ordering::Relaxed);
    assert!(cause(snapshot(&node)).contains("the test said so"));
    let trouble = node.status().snapshot.error.expect("the status says why");
    assert!(trouble.contains("the test said so"), "{trouble}");
    let index = node.status().applied;
    assert_eq!(snapshot(&node).expect("it is taken"), index);
    let status = node.status().snapshot;
    assert_eq!((status.index, status.error), (Some(index), None));
    let index = commit(&node, b"+").index;
    assert_eq!(snapshot(&node).expect("it is taken"), index);
}

#[test]
fn a_state_machine_without_snapshots_keeps_its_log() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, _) = alone(dir.path(), |builder| builder.snapshot_every_entries(1));
    for _ in 0..10 {
        commit(&node, b"+");
    }
    let outcome = snapshot(&node);
    assert_matches!(&outcome, Err(SnapshotError::Failed(why)) if why.kind() == io::ErrorKind::Unsupported);
    assert!(node.status().error.is_none());
    assert_eq!(node.status().first, 1);
}

#[test]
fn a_state_machine_without_snapshots_is_warned_about_once() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let addr = {
        let free = TcpListener::bind("127.0.0.1:0").expect("a free port");
        free.local_addr().expect("it is bound").to_string()
    };
    let members = vec![Member::voter(NodeId(1), addr)];
    let builder =
        small(Node::builder(NodeId(1), dir.path().join("node"), members)).snapshot_every_entries(2);
    let machine = crate::api::Machine::default();
    let log = dir.path().join("log");
    let file = Mutex::new(File::create(&log).expect("a new file"));
    let lines = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(file)
        .finish();
    let lines = tracing::Dispatch::new(lines);
    // As long as there is only one subscriber, another test's thread, which has none, could turn
    // the event off for all threads.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    // The stages of a driven node run on this thread, and so does its log.
    tracing::dispatcher::with_default(&lines, || {
        let (node, mut driver) = builder.driven().start(machine).expect("the node starts");
        let mut drive_until = |what, condition: &dyn Fn() -> bool| {
            until(what, || {
                if !driver.poll() {
                    driver.wait(Duration::from_millis(10));
                }
                condition()
            });
        };
        drive_until("it leads", &|| node.status().role == Role::Leader);
        for _ in 0..10 {
            let before = node.status().applied;
            let pending = node.propose(b"x").expect("it is taken");
            drive_until("it is applied", &|| node.status().applied > before);
            drop(pending);
        }
        driver.shutdown().expect("an orderly shutdown");
    });
    let text = std::fs::read_to_string(log).expect("the log");
    assert_eq!(text.matches("log keeps growing").count(), 1, "{text}");
}

#[test]
fn the_log_is_compacted_up_to_the_older_snapshot_and_the_rest_can_be_read() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let hold = Hold::default();
    let node = start(dir.path(), &hold, false, |builder| {
        builder
            .segment_bytes(256 << 10)
            .snapshot_every_bytes(400 << 10)
    });
    let long = vec![b'x'; 32 << 10];
    let last = until_some("the front of the log goes", || {
        let reply = commit(&node, &long);
        (node.status().first > 1).then_some(reply.index)
    });
    let first = node.status().first;
    let gone = node.subscribe_at(Position::at(1)).map(drop);
    assert_eq!(gone, Err(SubscribeError::Compacted { first }));
    let feed = node.subscribe_at(Position::at(last));
    let mut feed = feed.expect("it is in the log");
    let batch = feed.wait(DEADLINE).expect("it runs").expect("in time");
    assert!(batch.items().map(|item| item.index).eq([last]));
    assert!(commands_of(&batch).eq([&long]));
    assert_matches!(feed.try_next(), Ok(None));
    let ahead = node.subscribe_at(Position::at(last + 2)).map(drop);
    assert_eq!(ahead, Err(SubscribeError::Future { last }));
    let count = read(&node, Consistency::Linearizable);
    node.shutdown().expect("an orderly shutdown");

    let node = start(dir.path(), &Hold::default(), false, |builder| {
        builder.segment_bytes(256 << 10)
    });
    assert_eq!(read(&node, Consistency::Linearizable), count);
    assert!(node.status().first >= first, "what is gone stays gone");
}

#[test]
fn a_snapshot_can_be_of_an_exact_index() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let node = start(dir.path(), &Hold::default(), false, |builder| {
            builder.threads(threads)
        });
        let under_way: Vec<_> = (0..100)
            .map(|n| if n == 40 { &b"snap"[..] } else { b"+" })
            .map(|command| node.propose(command).expect("it is taken"))
            .collect();
        let replies: Vec<_> = under_way
            .into_iter()
            .map(|pending| answer(pending).expect("committed"))
            .collect();
        until("the snapshot is there", || {
            node.status().snapshot.taken == 1
        });
        assert_eq!(node.status().snapshot.index, Some(replies[40].index));
        assert_eq!(number(&replies[99]), 100, "those after it were applied too");
    }
}

#[test]
fn a_durable_state_continues_where_it_ended() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let hold = Hold::default();
    let node = start(dir.path(), &hold, true, |it| it);
    for _ in 0..30 {
        commit(&node, b"+");
    }
    node.shutdown().expect("an orderly shutdown");
    assert_eq!(hold.applied.swap(0, Ordering::Relaxed), 30);

    let node = start(dir.path(), &hold, true, |it| it);
    assert_eq!(read(&node, Consistency::Linearizable), 30);
    assert_eq!(hold.applied.load(Ordering::Relaxed), 0, "it has them");
    node.shutdown().expect("an orderly shutdown");

    // A copy of another node's disk, or an older log.
    hold.disk.lock().expect("sound").0 += 1000;
    let refused = try_start(dir.path(), &hold, true, |it| it).expect_err("it is ahead of the log");
    let says = refused.to_string();
    assert_matches!(refused, StartError::StateAheadOfLog { applied, last } if applied > last, "{says}");
    assert!(
        says.contains("the log ends with") && says.contains("no peer to fetch them from"),
        "{says}"
    );
}

#[test]
fn a_durable_state_ahead_of_the_log_waits_for_the_peers() {
    let holds = [Hold::default(), Hold::default(), Hold::default()];
    let places = Places::new();
    let start = |at: usize| {
        let machine = Tally {
            hold: holds[at].clone(),
            count: 0,
            own_disk: true,
        };
        places.start(at, machine)
    };
    let mut nodes: Vec<Node> = (0..3).map(start).collect();
    let mut last = 0;
    for _ in 0..30 {
        last = commit(&nodes[0], b"+").index;
    }
    let has_all = |node: &Node, last: Index| {
        until("all is applied", || node.status().applied >= last);
    };
    has_all(&nodes[2], last);
    nodes[2].shutdown().expect("an orderly shutdown");
    // The log as a power failure before the next flush would leave it.
    places.copy(2);
    nodes[2] = start(2);
    for _ in 0..30 {
        last = commit(&nodes[0], b"+").index;
    }
    has_all(&nodes[2], last);
    nodes[2].shutdown().expect("an orderly shutdown");
    places.roll_back(2);
    // The peers are down, so the node cannot refetch anything.
    for node in &nodes[..2] {
        node.shutdown().expect("an orderly shutdown");
    }
    let machine_has = holds[2].disk.lock().expect("sound").0;
    holds[2].applied.store(0, Ordering::Relaxed);

    nodes[2] = start(2);
    let status = nodes[2].status();
    assert!(status.last < machine_has, "{status}");
    assert!(
        status.applied <= status.committed && status.committed <= status.last,
        "{status}"
    );
    assert_eq!(read(&nodes[2], Consistency::Stale), 60);
    // The term of its last entry is not known.
    assert!(cause(snapshot(&nodes[2])).contains("has not reached index"));

    nodes[0] = start(0);
    nodes[1] = start(1);
    last = commit(&nodes[0], b"+").index;
    has_all(&nodes[2], last);
    assert_eq!(read(&nodes[2], Consistency::Linearizable), 61);
    assert_eq!(
        holds[2].applied.load(Ordering::Relaxed),
        1,
        "what the machine had is not applied again"
    );
    assert!(snapshot(&nodes[2]).expect("a snapshot") >= last);
    for node in &nodes {
        node.shutdown().expect("an orderly shutdown");
    }
}

#[test]
fn a_durable_state_behind_the_log_gets_a_snapshot() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let hold = Hold::default();
    let tiny = |builder: Builder| {
        builder
            .segment_bytes(256 << 10)
            .snapshot_every_bytes(300 << 10)
    };
    let node = start(dir.path(), &hold, true, tiny);
    let long = vec![b'x'; 32 << 10];
    until("the front of the log goes", || {
        commit(&node, &long);
        node.status().first > 1
    });
    let count = read(&node, Consistency::Linearizable);
    node.shutdown().expect("an orderly shutdown");
    *hold.disk.lock().expect("sound") = (0, 0);

    let node = start(dir.path(), &hold, true, tiny);
    assert_eq!(read(&node, Consistency::Linearizable), count);
}

#[test]
fn trailing_entries_are_also_limited_by_their_bytes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let hold = Hold::default();
    let every = 2 << 20;
    let node = start(dir.path(), &hold, false, |builder| {
        builder
            .snapshot_every_bytes(every)
            .trailing_entries(1 << 16)
    });
    // Counted in entries, all of these could stay in the log.
    let long = vec![7; 60_000];
    let mut last = 0;
    while last < 8 * every / long.len() as u64 {
        last = commit(&node, &long).index;
    }
    let most = 4 * every / long.len() as u64;
    until("the log is compacted", || node.status().first + most > last);
    node.shutdown().expect("an orderly shutdown");
}

/// A small file system in memory.
pub(super) struct Volume(pub(super) tempfile::TempDir);

impl Volume {
    /// `None` if this user cannot mount one.
    pub(super) fn of(size: &str) -> Option<Self> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut mount = std::process::Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={size}"), "none"]);
        let is_mounted = mount
            .arg(dir.path())
            .output()
            .is_ok_and(|done| done.status.success());
        if !is_mounted {
            test_support::skip::skip("it needs root");
        }
        is_mounted.then(|| Self(dir))
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let mut umount = std::process::Command::new("umount");
        let _ = umount.arg("--lazy").arg(self.0.path()).status();
    }
}

#[test]
fn a_full_disk_is_freed_by_an_early_snapshot() {
    write_through_a_small_volume(false);
}

/// Only a write that finds no free space ends a subscriber's hold.
#[test]
fn a_full_disk_is_freed_although_a_subscriber_holds_the_log() {
    write_through_a_small_volume(true);
}

fn write_through_a_small_volume(is_held: bool) {
    let Some(volume) = Volume::of("4m") else {
        return;
    };
    let node = start(volume.0.path(), &Hold::default(), false, |builder| {
        builder.trailing_entries(1 << 20)
    });
    let _feed = is_held.then(|| {
        node.subscribe_at(Position::at(1))
            .expect("it runs")
            .hold_log(1 << 30)
    });
    // Three times the volume, whose three long segments take 384 commands. The node asks for a
    // snapshot after 372 at most, and the wait gives its threads the time for that.
    for _ in 0..1500 {
        let last = commit(&node, &[7; 8000]).index;
        until("the log is dropped", || last < node.status().first + 378);
    }
    assert!(node.status().first > 1000, "{:?}", node.status());
}

#[test]
fn a_node_that_starts_on_a_full_disk_drops_the_log_that_its_snapshot_covers() {
    start_on_a_full_disk(false);
    start_on_a_full_disk(true);
}

fn start_on_a_full_disk(is_held: bool) {
    let Some(volume) = Volume::of("8m") else {
        return;
    };
    let (dir, hold) = (volume.0.path(), Hold::default());
    let start = || {
        start(dir, &hold, false, |builder| {
            builder.trailing_entries(1 << 20)
        })
    };
    let node = start();
    // The shorter log has no spare segment, whose space the start would get.
    let commands = if is_held { 160 } else { 200 };
    for _ in 0..2 {
        (0..commands).for_each(|_| drop(commit(&node, &[7; 8000])));
        snapshot(&node).expect("taken");
    }
    assert_eq!(node.status().first, 1, "there is room");
    if is_held {
        let held = node.hold_log("export", ringraft::feed::Position::at(1), u64::MAX);
        held.expect("stored");
    }
    node.shutdown().expect("it ends in order");
    let mut other = File::create(dir.join("other")).expect("created");
    io::copy(&mut io::repeat(1).take(9 << 20), &mut other).expect_err("the disk is full");
    let node = start();
    until("the log is dropped", || node.status().first > 200);
    let snapshots = std::fs::read_dir(dir.join("group-0/snap")).expect("listed");
    assert_eq!(snapshots.count(), 1);
    (0..200).for_each(|_| drop(commit(&node, &[7; 8000])));
}

/// Asks for a snapshot after each command.
struct Eager;

impl StateMachine for Eager {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {
            batch.snapshot_here();
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Ok(Box::new(|to| to.write_all(b"state")))
    }
}

#[test]
fn a_node_that_joins_takes_the_snapshots_that_its_machine_asks_for() {
    let mut cluster = ringraft::sim::TestCluster::new(1, 1, || Eager);
    let propose = |cluster: &mut ringraft::sim::TestCluster| {
        let leader = cluster.leader();
        let pending = cluster.node(leader).propose(b"x").expect("it leads");
        cluster.block_on(pending).expect("applied");
        cluster.run_for(Duration::from_secs(1));
    };
    propose(&mut cluster);
    let joined = cluster.add_node();
    cluster.run_for(Duration::from_secs(1));
    assert_eq!(cluster.node(joined).status().snapshot.taken, 1);
    propose(&mut cluster);
    assert_eq!(cluster.node(joined).status().snapshot.taken, 2);
}
