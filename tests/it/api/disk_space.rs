//! The manual's disk space on real file systems: beside the journal, and with the reserve of ext4.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ringraft::machine::{Checkpoint, CheckpointFlush, DurableState};
use ringraft::options::Flush;
use ringraft::{Batch, Builder, CapturedState, Host, Member, Node, StateMachine};
use test_support::processes::Processes;
use test_support::small_disk::{Ext4, SmallDisk};

use super::harness::Places;
use super::small_disk::{Zeros, takes_snapshot};
use crate::{DEADLINE, until, until_some};

const MIB: u64 = 1 << 20;
const JOURNAL: u64 = 64 * MIB;
const STATE: u64 = 12 * MIB;
/// The manual's space for a group of [`open`] with a [`Database`], and for the two files of that.
const FOR_DATABASE: u64 = 4 * STATE + 3 * 4 * MIB + 7 * MIB + 2 * STATE;

/// A state on disk that writes a new file before it removes the old one.
struct Database(PathBuf);

impl StateMachine for Database {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let mut state = io::repeat(7).take(STATE);
        Ok(Box::new(move |to| io::copy(&mut state, to).map(drop)))
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        Some(self)
    }
}

impl DurableState for Database {
    fn save_checkpoint(&mut self, _: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        let new = self.0.with_extension("new");
        fs::write(&new, vec![7; STATE as usize])?;
        fs::rename(new, &self.0).map(|()| None)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        Ok(None)
    }
}

/// The command gives the size of the state in its first byte, and whether the next snapshot fails
/// in its second.
#[derive(Default)]
struct Flaky {
    mib: u64,
    fails: bool,
}

impl StateMachine for Flaky {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            self.mib = entry.command[0].into();
            self.fails = entry.command.get(1) == Some(&b'!');
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        if std::mem::take(&mut self.fails) {
            return Ok(Box::new(|_| Err(io::Error::other("a passing fault"))));
        }
        let mut state = io::repeat(0).take(self.mib * MIB);
        Ok(Box::new(move |to| io::copy(&mut state, to).map(drop)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.mib = io::copy(from, &mut io::sink())? / MIB;
        Ok(())
    }
}

/// The first member bootstraps the group alone.
fn open(places: &Places, at: usize, dir: &Path) -> Builder {
    let (own, initial_members) = (&places.members[at], &places.members[..1 - at]);
    Node::builder(own.id, dir.join("raft"), initial_members.to_vec())
        .addr(&own.addr)
        .cluster("space")
        .segment_bytes(MIB)
        .max_entry_bytes(48 << 10)
        .snapshot_every_bytes(4 * MIB)
        .trailing_entries(0)
}

fn lead(builder: Builder, machine: impl StateMachine) -> Node {
    let node = builder.start(machine).expect("it starts");
    node.wait_for_leader(DEADLINE).expect("a leader");
    node
}

fn commit(node: &Node, command: &[u8]) {
    let applied = node.propose(command).and_then(|pending| pending.wait());
    applied.unwrap_or_else(|error| panic!("{error}: {:?}", node.status().error));
}

/// Writes commands that give a [`Flaky`] 1 MiB. The manual's space presumes that a snapshot ends
/// before the next one is due, so this waits for each.
fn write(node: &Node, bytes: u64) {
    for _ in 0..bytes >> 15 {
        commit(node, &[1; 32 << 10]);
        until("the snapshot ends", || {
            node.status().snapshot.taking.is_none()
        });
    }
}

/// Lets the leader compact its log, and adds the second member as a learner.
fn add_learner(leader: &Node, places: &Places, state_mib: u8) {
    for _ in 0..2 {
        for _ in 0..64 {
            commit(leader, &[state_mib; 32 << 10]);
        }
        assert!(takes_snapshot(leader, state_mib));
    }
    until("the log is compacted", || leader.status().first > 1);
    let learner = Member::learner(places.members[1].id, &places.members[1].addr);
    let members = [places.members[0].clone(), learner];
    let added = leader.change_members(&members, leader.members().index);
    added.expect("taken").wait().expect("added");
}

/// A learner on `disk` with segments of `segment_bytes`, which is offered a snapshot.
fn offer(places: &Places, disk: &Ext4, state_mib: u8, segment_bytes: u64) -> (Node, Node) {
    let leader = lead(open(places, 0, &places.data_dir(0)), Flaky::default());
    let learner = open(places, 1, disk.path()).segment_bytes(segment_bytes);
    let learner = learner.start(Flaky::default()).expect("it starts");
    add_learner(&leader, places, state_mib);
    (leader, learner)
}

fn refusal(learner: &Node) -> String {
    let error = until_some("the snapshot is refused", || {
        learner.status().snapshot.error
    });
    assert!(error.contains("does not fit"), "{error}");
    error
}

/// Skips the test if a single group cannot get a journal on this disk.
fn has_direct_writes(disk: &Ext4) -> bool {
    let has_io_uring = storage::Env::start(disk.path(), storage::FlushBackend::Uring).is_ok();
    if !has_io_uring {
        test_support::skip::skip("there are no direct writes without io_uring");
    }
    has_io_uring
}

#[test]
fn the_journal_leaves_the_space_of_a_state_on_disk() {
    let Some(disk) = Ext4::mount(200, 0, "rw").filter(has_direct_writes) else {
        return;
    };
    disk.leave_available(FOR_DATABASE);
    let places = Places::new();
    let builder = open(&places, 0, disk.path()).flush(Flush::IoUring);
    let node = lead(builder, Database(disk.path().join("state")));
    // The host considers a journal after each 1,024 short flushes.
    (0..3000).for_each(|_| commit(&node, b"a"));
    write(&node, 40 * MIB);
    assert!(!disk.path().join("raft/journal-run").exists());
}

#[test]
fn the_journal_leaves_the_space_of_many_busy_groups() {
    let Some(disk) = SmallDisk::mount(8 * 19 + 32) else {
        return;
    };
    let places = Places::new();
    let own = &places.members[0];
    let host = Host::builder(own.id, disk.path(), &own.addr, "space");
    let host = host.start().expect("the host starts");
    let groups = [1, 2, 3, 4, 5, 6, 7, 8].map(|id| {
        let group = host.group(id, vec![own.clone()]).segment_bytes(MIB);
        let group = group
            .max_entry_bytes(48 << 10)
            .snapshot_every_bytes(4 * MIB);
        let node = group.start(Zeros::default()).expect("it opens");
        node.wait_for_leader(DEADLINE).expect("a leader");
        node
    });
    let flush_together = || {
        for pending in groups.each_ref().map(|node| node.propose(&[0])) {
            pending.expect("taken").wait().expect("applied");
        }
        disk.path().join("journal-run").exists()
    };
    assert!(!(0..300).any(|_| flush_together()));
    disk.grow(8 * 19 + 64 + 1);
    until("the host has a journal", flush_together);
}

#[test]
fn the_manuals_volume_has_a_journal_also_after_a_restart() {
    let Some(disk) = Ext4::mount(200, 0, "rw").filter(has_direct_writes) else {
        return;
    };
    disk.leave_available(4 * MIB + 3 * 16 * MIB + 7 * 4 * MIB + JOURNAL + MIB);
    let places = Places::new();
    for _ in 0..2 {
        let builder = open(&places, 0, disk.path()).flush(Flush::IoUring);
        let builder = builder
            .segment_bytes(4 * MIB)
            .snapshot_every_bytes(16 * MIB);
        let node = lead(builder, Flaky::default());
        let (began, mut count) = (Instant::now(), 0);
        while node.status().direct_flushes == 0 {
            commit(&node, &[1]);
            count += 1;
            if DEADLINE < began.elapsed() {
                // A host asks for a journal from about 100 flushes a second.
                assert!(count < 200 * DEADLINE.as_secs(), "{count} are not direct");
                return test_support::skip::skip(format_args!("only {count} flushes in time"));
            }
        }
        write(&node, 23 * MIB);
        node.shutdown().expect("it ends");
    }
}

/// The leader keeps its log for a learner that never catches up, while `dir` has `usable_bytes`.
fn outlast_a_hold(dir: &Path, usable_bytes: u64) {
    let (places, Some(other_disk)) = (Places::new(), SmallDisk::mount(1)) else {
        return;
    };
    // The hold outlasts the test without any sign of the learner.
    let open = |at, dir| {
        open(&places, at, dir)
            .election_timeout(Duration::from_secs(60))
            .proposal_timeout(Duration::from_secs(60))
            .heartbeat(Duration::from_millis(100))
    };
    let leader = lead(open(0, dir), Database(dir.join("state")));
    let learner = open(1, other_disk.path()).start(Database(other_disk.path().join("state")));
    let learner = learner.expect("it starts");
    add_learner(&leader, &places, 1);
    refusal(&learner);
    learner.shutdown().expect("it ends");
    let mut most_bytes = 0;
    for _ in 0..usable_bytes / MIB {
        write(&leader, MIB);
        most_bytes = most_bytes.max(leader.status().log_bytes);
    }
    assert!(19 * MIB < most_bytes, "only {most_bytes} bytes were held");
}

#[test]
fn a_hold_leaves_the_space_of_a_state_on_disk() {
    if let Some(disk) = SmallDisk::mount((FOR_DATABASE / MIB) as usize) {
        outlast_a_hold(disk.path(), FOR_DATABASE);
    }
}

/// A process with `CAP_SYS_RESOURCE` may use any reserve. Root has none in a usual container.
#[test]
fn a_hold_does_not_count_on_the_reserve_of_another_user() {
    if let Some(disk) = Ext4::mount(400, 45, "resuid=65534") {
        disk.leave_available(FOR_DATABASE + JOURNAL);
        outlast_a_hold(disk.path(), FOR_DATABASE + JOURNAL);
    }
}

#[test]
fn a_snapshot_is_received_into_the_reserve() {
    let Some(disk) = Ext4::mount(100, 45, "rw") else {
        return;
    };
    disk.leave_for_root(30 * MIB);
    let places = Places::new();
    let (leader, learner) = offer(&places, &disk, 4, MIB);
    let last = leader.status().last;
    until("the learner catches up", || {
        learner.status().applied >= last
    });
}

#[test]
fn a_snapshot_leaves_a_segment_in_the_reserve() {
    let Some(disk) = Ext4::mount(100, 45, "rw") else {
        return;
    };
    disk.leave_for_root(12 * MIB);
    let places = Places::new();
    let (_leader, learner) = offer(&places, &disk, 4, 16 * MIB);
    refusal(&learner);
}

/// The kernel keeps 2 % of the blocks for itself, so an allocation is tried, and fails.
#[test]
fn a_failed_allocation_is_not_repeated_for_each_offer() {
    let Some(disk) = Ext4::mount(200, 0, "rw") else {
        return;
    };
    disk.leave_available(3 * MIB);
    let began = Instant::now();
    let places = Places::new();
    let (_leader, learner) = offer(&places, &disk, 4, MIB);
    let first = refusal(&learner);
    let folder = disk.path().join("raft/group-0/snap");
    let changed = || fs::metadata(&folder).and_then(|it| it.modified());
    let before = changed().expect("it exists");
    fs::write(disk.path().join("more"), [1; 8192]).expect("it fits");
    until("the next offer finds less space", || {
        refusal(&learner) != first
    });
    let is_unchanged = changed().is_ok_and(|after| after == before);
    assert!(is_unchanged || began.elapsed().as_secs() >= 30);
    assert_eq!(fs::read_dir(&folder).expect("listed").count(), 0);
}

#[test]
fn a_node_in_the_reserve_takes_early_snapshots_and_repeats_a_failed_one() {
    let Some(disk) = Ext4::mount(100, 45, "rw") else {
        return;
    };
    disk.leave_for_root(24 * MIB);
    let places = Places::new();
    let builder = open(&places, 0, disk.path()).snapshot_every_bytes(None);
    let node = lead(builder, Flaky::default());
    commit(&node, b"\x01!");
    let failed = node.snapshot().expect("taken").wait();
    failed.expect_err("the state machine fails");
    // The retry comes after 30 s, for which `DEADLINE` is too short.
    Processes::new().until("the retry succeeds", || node.status().snapshot.index);
    write(&node, 32 * MIB);
}
