//! Scripted cases that seeds have found. Unlike a seed, a script reaches its case with any order of
//! the polls.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use storage::Dir;
use storage::simulated::memory::Fault;

use crate::builder::Builder;
use crate::error::ProposeError;
use crate::node::Consistency;
use crate::raft::Message;
use crate::sim::TestCluster;
use crate::sim::event_loop::EventLoop;
use crate::sim::network::SentPromise;
use crate::sim::node::Process;
use crate::sim::node::task::Task;
use crate::sim::nodes::Replica;
use crate::state_machine::{Batch, CapturedState, StateMachine};
use crate::types::{Index, NodeId};
use crate::util::panic;

const SECOND: Duration = Duration::from_secs(1);

type Hook = Box<dyn FnMut() + Send>;

/// A machine without a state. A query calls the hook.
#[derive(Clone, Default)]
struct Stateless(Arc<Mutex<Option<Hook>>>);

impl StateMachine for Stateless {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {
        if let Some(hook) = &mut *self.0.lock().unwrap() {
            hook();
        }
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Ok(Box::new(|_| Ok(())))
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}

/// Three nodes that have applied a command, their leader, and a follower.
pub(super) fn cluster(options: impl FnOnce(Builder) -> Builder) -> (TestCluster, NodeId, NodeId) {
    let mut cluster = TestCluster::configured(1, 3, Stateless::default, |node| {
        options(node.trailing_entries(0))
    });
    let leader = cluster.leader();
    write(&mut cluster, leader);
    cluster.run_for(SECOND);
    (cluster, leader, NodeId(leader.0 % 3 + 1))
}

fn write(cluster: &mut TestCluster, leader: NodeId) -> Index {
    let pending = cluster.node(leader).propose(b"x").unwrap();
    cluster.block_on(pending).unwrap().index
}

fn replica(id: NodeId) -> Replica {
    Replica::of(0, id)
}

pub(super) fn host(id: NodeId) -> usize {
    replica(id).host
}

pub(super) fn process(cluster: &mut TestCluster, id: NodeId) -> &mut Process {
    let node = &mut cluster.world.nodes[replica(id)];
    node.process.as_mut().unwrap()
}

/// Cuts the follower off until it needs a snapshot, which ends with the leader's last entry.
/// Returns that index.
fn outrun(cluster: &mut TestCluster, leader: NodeId, follower: NodeId) -> Index {
    cluster.disconnect(follower);
    cluster.run_for(5 * SECOND);
    let mut last = 0;
    for _ in 0..3 {
        last = write(cluster, leader);
        let pending = cluster.node(leader).snapshot().unwrap();
        cluster.block_on(pending).unwrap();
    }
    cluster.run_for(SECOND);
    cluster.reconnect(follower);
    last
}

#[test]
fn a_follower_becomes_healthy_without_an_append() {
    let (mut cluster, leader, follower) = cluster(|it| it);
    let last = outrun(&mut cluster, leader, follower);
    let until_us = cluster.world.now_us + 1_000_000;
    while process(&mut cluster, follower)
        .shared
        .watermarks
        .restore
        .get()
        < last
    {
        assert!(!cluster.world.turn(until_us).unwrap(), "no snapshot comes");
    }
    // The follower's acknowledgement overtakes the end of the transfer, so no probe follows that.
    cluster.world.hosts[host(leader)].stalled = Some((Task::Transfer.bit(), until_us));
    cluster.run_for(SECOND / 4);
    let node = cluster.node(follower);
    assert_eq!(node.status().snapshot.restored, 1);
    assert_eq!(node.status().applied, last);
    assert!(node.fitness().is_err(), "an append has come");
    cluster.run_for(2 * SECOND);
    assert_eq!(node.fitness(), Ok(()));
    assert_eq!(cluster.node(leader).status().applied, last, "it is idle");
}

#[test]
fn a_follower_keeps_only_the_two_newest_snapshots_that_it_has_received() {
    let (mut cluster, leader, follower) = cluster(|it| it);
    let mut received = Vec::new();
    for _ in 0..4 {
        received.push(outrun(&mut cluster, leader, follower));
        cluster.run_for(SECOND);
    }
    let log = process(&mut cluster, follower).stages.append.log();
    let kept = Vec::from_iter(log.snapshots().list().iter().map(|id| id.index));
    assert_eq!(kept, received[2..]);

    cluster.power_off(follower);
    cluster.disconnect(follower);
    cluster.restart(follower);
    assert_eq!(cluster.node(follower).status().applied, received[3]);
}

/// The follower has a file of each kind, and so little space that it removes them for a snapshot.
#[test]
fn the_power_may_fail_at_each_step_of_freeing_space_and_installing() {
    for step in 0.. {
        let (mut cluster, leader, follower) =
            cluster(|node| node.segment_bytes(64 << 10).max_entry_bytes(8 << 10));
        let mut before = 0;
        for _ in 0..2 {
            before = write(&mut cluster, follower);
            let pending = cluster.node(follower).snapshot().unwrap();
            cluster.block_on(pending).unwrap();
        }
        let last = outrun(&mut cluster, leader, follower);
        let node = &mut cluster.world.nodes[replica(follower)];
        let disk = node.disk.clone();
        let id = "0000000000000001-1-999-0000000a";
        for name in [&format!("{id}.bad"), &format!("{id}.part"), "taking-9.tmp"] {
            disk.create_empty(&format!("snap/{name}")).unwrap();
        }
        disk.sync_dir("snap").unwrap();
        disk.set_size(disk.used_bytes() + (100 << 10));
        let cut_at = disk.steps() + step;
        disk.fail_at(cut_at, Fault::PowerOff);
        node.armed.power = true;
        node.armed.full = true;
        let until_us = cluster.world.now_us + 2_000_000;
        while disk.steps() <= cut_at && !cluster.world.turn(until_us).unwrap() {}
        if disk.steps() <= cut_at {
            assert_eq!(disk.list("snap").unwrap().len(), 1);
            assert_eq!(cluster.node(follower).status().applied, last);
            return;
        }
        cluster.power_off(follower);
        cluster.world.nodes[replica(follower)].armed.full = true;
        cluster.disconnect(follower);
        cluster.restart(follower);
        let status = cluster.node(follower).status();
        assert!(
            [before, last].contains(&status.applied) && !status.healing,
            "step {step}: {status}"
        );
    }
}

#[test]
fn the_alarm_of_a_failed_snapshot_ends_by_a_retry_and_not_by_a_received_one() {
    let (mut cluster, leader, follower) = cluster(|it| it);
    let (node, disk) = (
        cluster.node(follower),
        &cluster.world.nodes[replica(follower)].disk,
    );
    disk.fail_at(disk.steps(), Fault::Io);
    assert!(cluster.block_on(node.snapshot().unwrap()).is_err());
    outrun(&mut cluster, leader, follower);
    cluster.run_for(2 * SECOND);
    let status = node.status().snapshot;
    assert!(status.restored == 1 && status.error.is_some(), "{status:?}");
    cluster.run_for(30 * SECOND);
    let status = node.status().snapshot;
    assert_eq!((status.taken, status.error), (1, None));
}

/// A machine whose captured states fail while the flag is set. It counts them.
#[derive(Clone, Default)]
struct Failing {
    fails: Arc<AtomicBool>,
    captures: Arc<AtomicU32>,
}

impl StateMachine for Failing {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        Stateless::default().apply(batch)
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        self.captures.fetch_add(1, Relaxed);
        if self.fails.load(Relaxed) {
            Ok(Box::new(|_| Err(io::Error::other("it does not decode"))))
        } else {
            Ok(Box::new(|_| Ok(())))
        }
    }
}

#[test]
fn snapshots_that_keep_failing_back_off_under_load() {
    let machine = Failing::default();
    machine.fails.store(true, Relaxed);
    let shared = machine.clone();
    let options = |node: Builder| node.snapshot_every_entries(1);
    let mut cluster = TestCluster::configured(1, 1, move || shared.clone(), options);
    let leader = cluster.leader();
    for _ in 0..100 {
        write(&mut cluster, leader);
        cluster.run_for(SECOND / 2);
    }
    // Two at once, and the others after 1, 2, 4, 8 and 16 seconds.
    assert_eq!(machine.captures.load(Relaxed), 7);
    let status = cluster.node(leader).status();
    assert_eq!((status.first, status.snapshot.index), (1, None));
    assert!(status.snapshot.error.unwrap().contains("does not decode"));

    // The pause of 32 seconds ends without another command.
    machine.fails.store(false, Relaxed);
    cluster.run_for(15 * SECOND);
    let status = cluster.node(leader).status().snapshot;
    assert_eq!((status.taken, status.error), (1, None));
    write(&mut cluster, leader);
    cluster.run_for(SECOND / 2);
    assert_eq!(cluster.node(leader).status().snapshot.taken, 2);
}

#[test]
fn a_snapshot_that_is_not_installed_yet_supersedes_no_damage() {
    let (mut cluster, leader, follower) = cluster(|node| node.scrub_every(SECOND));
    let last = outrun(&mut cluster, leader, follower);
    cluster.disconnect(follower);
    // The transfer stage stores a snapshot before the consensus stage hears of it.
    let [from, to] =
        [leader, follower].map(|id| process(&mut cluster, id).stages.append.log().snapshots());
    let sent = from.open(from.newest().unwrap()).unwrap();
    assert_eq!(
        to.create(sent.meta()).unwrap().finish().unwrap().index,
        last
    );

    assert!(cluster.world.corrupt_applied_record(replica(follower)));
    cluster.run_for(30 * SECOND);
    let shared = &process(&mut cluster, follower).shared;
    assert!(shared.report.snapshots().damage.is_some());
    assert!(shared.watermarks.compact.get() <= shared.watermarks.applied.get());
}

#[test]
fn a_snapshot_that_is_due_during_a_restore_sets_no_deadline() {
    let (mut cluster, leader, follower) = cluster(|node| node.snapshot_every(30 * SECOND));
    let last = outrun(&mut cluster, leader, follower);
    cluster.world.hosts[host(follower)].stalled = Some((Task::Background.bit(), u64::MAX));
    cluster.run_for(60 * SECOND);
    let process = process(&mut cluster, follower);
    let watermarks = &process.shared.watermarks;
    assert!(watermarks.applied.get() < last && watermarks.restore.get() == last);
    assert!(process.clock.now_us() < process.stages.apply.deadline_us());
}

/// The simulator also checks that the stage has stated a deadline for the refusal.
#[test]
fn a_leader_that_commits_nothing_refuses_a_held_command_in_time() {
    let (mut cluster, leader, _) = cluster(|node| {
        node.election_timeout(5 * SECOND)
            .heartbeat(SECOND)
            .proposal_timeout(10 * SECOND)
            .max_append_bytes(4 << 10)
            .max_inflight_bytes(4 << 10)
    });
    cluster.disconnect(leader);
    let node = cluster.node(leader);
    let _backlog = node.propose(&[0; 8 << 10]).unwrap();
    cluster.run_for(SECOND / 10);
    let proposed = cluster.elapsed();
    let held = node.propose(b"held").unwrap();
    assert_eq!(cluster.block_on(held), Err(ProposeError::Busy));
    // Three tenths of the timeout, and at most half a heartbeat more.
    let waited_ms = (cluster.elapsed() - proposed).as_millis();
    assert!((3_000..=3_500).contains(&waited_ms), "{waited_ms}");
}

/// The case of seed 1798769769. The capacity of the queue is of no use to the next process, which
/// has no connection.
#[test]
fn a_driven_host_sleeps_after_its_predecessor_has_found_a_full_queue() {
    let (mut cluster, leader, follower) = cluster(|it| it);
    let network = cluster.world.network.clone();
    cluster.kill(follower);
    let queue_frames = std::mem::take(&mut network.state().conditions.queue_frames);
    cluster.restart(follower);
    cluster.run_for(SECOND / 2);
    let (to, from) = (host(leader), host(follower));
    assert!(network.state().channel(to, from).repeats_announcement);

    cluster.kill(follower);
    cluster.disconnect(follower);
    network.state().conditions.queue_frames = queue_frames;
    cluster.world.hosts[from].is_driven = true;
    cluster.restart(follower);
    cluster.run_for(SECOND);
    assert!(cluster.world.counts.of("driver: embedder slept") > 0);
}

/// Of a member from before a reset, the simulator demands only that it finds no leader anew.
#[test]
fn a_former_member_may_remember_its_leader() {
    let (mut cluster, leader, follower) = cluster(|it| it);
    cluster.disconnect(follower);
    let node = &mut cluster.world.nodes[replica(follower)];
    node.is_left_behind = true;
    node.former_leader = node.known_leader();
    cluster.run_for(SECOND / 10);
    assert_eq!(cluster.node(follower).leader(), Some(leader));
    cluster.run_for(5 * SECOND);
    assert_eq!(cluster.node(follower).leader(), None);

    cluster.reconnect(follower);
    let world = &mut cluster.world;
    let found = world.run(world.now_us + 5_000_000, u64::MAX).unwrap_err();
    assert_eq!(found.check, "former members are out after a reset");
}

#[test]
fn a_message_is_checked_although_its_stage_fails_in_the_same_poll() {
    let (mut cluster, leader, follower) = cluster(|it| it);
    let world = &mut cluster.world;
    world.network.state().sent_promises.push(SentPromise {
        to: leader,
        message: Message::HeartbeatReply { term: 99, round: 0 },
    });
    let fault = panic::fault("network", &"after it has sent");
    let found = world.on_fault(replica(follower), fault).unwrap_err();
    assert_eq!(found.check, "promises are durable");
}

/// Each read causes the next one.
#[test]
fn a_spin_fails_the_run_and_names_its_stages() {
    let machine = Stateless::default();
    let hook = machine.0.clone();
    let mut cluster = TestCluster::new(1, 1, move || machine.clone());
    let (node, mut pending) = (cluster.node(NodeId(1)), None);
    let mut read = move || drop(pending.replace(node.read(b"", Consistency::Stale).unwrap()));
    read();
    *hook.lock().unwrap() = Some(Box::new(read));
    let world = &mut cluster.world;
    world.schedule_all(0);
    let found = world.run(world.now_us + 1, u64::MAX).unwrap_err();
    assert_eq!(found.check, "time advances");
    assert!(found.facts.contains("Apply of n1 g1"), "{}", found.facts);
}
