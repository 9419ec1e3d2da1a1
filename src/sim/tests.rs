//! Tests of the simulator itself: every check can fail. `tests/it/seeds` has whole runs.

use std::sync::Arc;

use net::SendError;
use storage::simulated::memory::Fault;
use storage::{Incarnation, Memory};

use super::*;
use crate::flow::append::Wait;
use crate::flow::links::shared::Shared;
use crate::flow::network::link::{Link, LinkEvent, Outgoing};
use crate::life_cycle::admission::interface::{GroupEvent, StatusLink};
use crate::life_cycle::dialed::Dialed;
use crate::life_cycle::rules::Directory;
use crate::raft::{Membership, Message};
use crate::sim::driver::Embedder;
use crate::sim::invariants::bounds;
use crate::sim::invariants::leadership::{Leadership, LogCopy};
use crate::sim::invariants::logs::LogModel;
use crate::sim::node::SimNode;
use crate::sim::node::task::Task;
use crate::sim::nodes::Replica;
use crate::sim::world::restart::ProcessEnd;
use crate::status::Role;
use crate::types::NodeId;
use crate::wire;
use crate::wire::member_status::{MEMBER_STATUS, MemberStatus, address_number};
use crate::wire::presence::{Announcement, GroupRefusal};

#[test]
fn a_run_stops_after_the_given_steps() {
    let options = Options {
        steps: Some(5_000),
        ..Options::new(4)
    };
    assert_eq!(run(&options).steps, 5_000);
}

/// A node is reset before its first entry, and a former member returns with commands.
#[test]
fn a_node_that_was_reset_empty_yields_to_the_data_and_can_be_resumed() {
    let worlds = (0..).map(|seed| {
        let options = Options {
            operator: Some(true),
            ..one_group(seed)
        };
        (seed, World::new(&options, None))
    });
    let suits = |(_, world): &(u64, World<'_>)| world.can_be_reset(0) && !world.plan.deletes_group;
    for (seed, mut world) in worlds.filter(suits).take(100) {
        world.end_faults().expect("nothing fails");
        let operator = world.groups[0].operator.as_mut().expect("it was asked for");
        operator.retire();
        let has_entries = |node: &SimNode| node.seen.log.last() > 0;
        while !world.nodes.of_group(0).any(has_entries) && world.now_us < 10_000_000 {
            let sound = world.run(world.now_us + 100, u64::MAX);
            sound.expect("a sound seed");
        }
        let is_empty = |at: &Replica| {
            let node = &world.nodes[*at];
            node.process.is_some() && !has_entries(node)
        };
        let Some(empty) = (0..world.hosts.len()).map(on).find(is_empty) else {
            continue;
        };
        world.end_node(empty).expect("it ran");
        world.nodes[empty].retired = true;
        run_for_timeouts(&mut world, 10);
        world.groups[0].clients.retire();
        run_for_timeouts(&mut world, 10);

        world.lose_all_but(empty, 0).expect("they ran");
        let soon_us = world.now_us + 1;
        (world.nodes[empty].retired, world.nodes[empty].start_us) = (false, soon_us);
        let operator = world.groups[0].operator.as_mut().expect("it was asked for");
        operator.next_us = soon_us;
        run_for_timeouts(&mut world, 30);
        assert_eq!(world.check_liveness(world.steps), Ok(()), "seed {seed}");
        if world.counts.of("operator: resumed after an empty reset") == 1 {
            return;
        }
    }
    panic!("no node that was reset empty has yielded");
}

#[test]
fn a_node_ends_if_the_feed_records_before_a_checkpoint_cannot_be_flushed() {
    let has_feed_records_and_checkpoints = |(_, world): &(u64, World<'_>)| {
        let workload = &world.groups[0].workload;
        workload.has_subscribers && workload.has_checkpoints
    };
    for (_, mut world) in worlds_of_three()
        .filter(has_feed_records_and_checkpoints)
        .take(20)
    {
        (world.hosts.iter_mut()).for_each(|host| host.is_driven = false);
        world.end_faults().expect("nothing fails");
        run_for_timeouts(&mut world, 10);
        // The flush is one of the next operations of the disk, so each node tries another.
        for host in 0..3 {
            let node = &mut world.nodes[on(host)];
            let _pending = node.running().node.snapshot();
            node.armed.error = true;
            node.disk
                .fail_at(node.disk.steps() + host as u64, Fault::Io);
            for task in [Task::Consensus, Task::Apply] {
                world.poll(on(host), task).expect("no check fails");
            }
            if world.counts.of("path: group failed in a poll of apply") == 1 {
                assert!(world.nodes[on(host)].process.is_none());
                return run_for_timeouts(&mut world, 10);
            }
        }
    }
    panic!("no flush of the notes has failed");
}

/// A run whose hosts have a single group with fixed members.
fn one_group(seed: u64) -> Options {
    Options {
        groups: Some(1),
        operator: Some(false),
        ..Options::new(seed)
    }
}

/// Those of these runs that have three hosts, with their seeds, before the first step.
fn worlds_of_three() -> impl Iterator<Item = (u64, World<'static>)> {
    let worlds = (0..).map(|seed| (seed, World::new(&one_group(seed), None)));
    worlds.filter(|(_, world)| world.hosts.len() == 3)
}

/// A cluster of three running nodes with a leader and some committed entries.
fn running_cluster() -> World<'static> {
    cluster_with(false)
}

fn cluster_with(is_driven: bool) -> World<'static> {
    for (_, mut world) in worlds_of_three() {
        (world.hosts.iter_mut()).for_each(|host| host.is_driven = is_driven);
        world.run(2_000_000, u64::MAX).expect("a sound seed");
        if all_run(&world) && world.groups[0].raft.leadership.committed() > 5 {
            return world;
        }
    }
    unreachable!("many seeds qualify")
}

/// Whether all nodes of the first group run.
fn all_run(world: &World<'_>) -> bool {
    let mut nodes = world.nodes.of_group(0);
    nodes.all(|node| node.process.is_some())
}

/// Whether the node of the first group on this host was refused by its peers, as a wiped one is.
fn is_excluded(world: &World<'_>, host: usize) -> bool {
    let process = world.nodes[on(host)].process.as_ref();
    process.is_some_and(|process| process.node.status().excluded.is_some())
}

/// The node of the first group on this host.
fn on(host: usize) -> Replica {
    Replica { group: 0, host }
}

fn check_of<T>(outcome: Result<T, Violation>) -> &'static str {
    outcome.err().map_or("nothing", |violation| violation.check)
}

#[test]
fn two_leaders_of_one_term_are_found() {
    let mut leadership = Leadership::default();
    assert_eq!(leadership.on_election(0, 3), Ok(true));
    assert_eq!(leadership.on_election(0, 3), Ok(false));
    assert_eq!(check_of(leadership.on_election(1, 3)), "election safety");
}

#[test]
fn a_commit_needs_a_quorum_of_durable_logs_and_the_leaders_own_term() {
    let world = running_cluster();
    let model = &world.nodes[on(0)].seen.log;
    let (last, empty) = (model.last(), LogModel::default());
    let term = model.term(last).expect("it has entries");
    let commit = |leader_durable, follower_durable, term| {
        let log = |id, model, durable| LogCopy { id, model, durable };
        let logs = [
            log(NodeId(1), model, leader_durable),
            log(NodeId(2), model, follower_durable),
            log(NodeId(3), &empty, 0),
        ];
        let members = Membership::of_voters([1, 2, 3].map(NodeId).into());
        check_of(Leadership::default().on_commit((0, term), last, &logs, &[&members]))
    };
    assert_eq!(commit(last, last, term), "nothing");
    assert_eq!(commit(last, last - 1, term), "committed on a quorum");
    assert_eq!(commit(last - 1, last, term), "committed on a quorum");
    assert_eq!(commit(last, last, term + 1), "committed on a quorum");
}

#[test]
fn a_leader_without_committed_entries_and_their_truncation_are_found() {
    let world = running_cluster();
    let committed = world.groups[0].raft.leadership.committed();
    let leadership = (100, committed + 1);
    let complete = |log| {
        check_of(
            world.groups[0]
                .raft
                .leadership
                .check_completeness(0, leadership, committed, log),
        )
    };
    let has_it = |node: &&SimNode| node.seen.log.last() >= committed;
    let mut nodes = world.nodes.of_group(0);
    let whole = nodes.find(has_it).expect("it is committed");
    assert_eq!(complete(&whole.seen.log), "nothing");
    assert_eq!(complete(&LogModel::default()), "leader completeness");
    let term = whole.seen.log.term(1).expect("it has entries");
    assert_eq!(
        check_of(
            world.groups[0]
                .raft
                .leadership
                .check_truncation(0, (1, term + 1))
        ),
        "nothing"
    );
    assert_eq!(
        check_of(
            world.groups[0]
                .raft
                .leadership
                .check_truncation(0, (1, term))
        ),
        "committed entries are never truncated"
    );
    assert_eq!(
        check_of(
            world.groups[0]
                .raft
                .leadership
                .check_follower_commit(0, committed + 1)
        ),
        "followers commit what a leader committed"
    );
}

#[test]
fn watermarks_that_go_back_and_full_tables_are_found() {
    let mut world = running_cluster();
    let config = world.nodes[on(0)].config.clone();
    let process = world.nodes[on(0)].running_mut();
    assert_eq!(
        check_of(bounds::memory(NodeId(1), process, &config)),
        "nothing"
    );
    let pending = process.node.propose(b"one more").expect("there is room");
    let mut small = config;
    small.group.max_pending = 0;
    assert_eq!(
        check_of(bounds::memory(NodeId(1), process, &small)),
        "bounded memory"
    );
    drop(pending);
    process.committed = u64::MAX;
    assert_eq!(
        check_of(bounds::positions(NodeId(1), process, Task::Apply, false)),
        "watermarks in order"
    );
}

#[test]
fn lost_durable_entries_are_found() {
    let mut world = running_cluster();
    world.end_host(0, ProcessEnd::Killed).expect("it ran");
    world.nodes[on(0)].disk = Memory::new(1);
    world.nodes[on(0)].machine_disk = Default::default();
    let later = world.now_us + 60_000_000;
    let check = check_of(world.run(later, u64::MAX));
    assert!(check.starts_with("durable"), "{check}");
}

#[test]
fn an_embedder_that_sleeps_too_long_is_found() {
    let mut world = cluster_with(true);
    let check = |world: &mut World<'_>| check_of(world.check_embedder_may_sleep(on(0)));
    assert_eq!(check(&mut world), "nothing");
    let driver = world.hosts[0].driver_mut().expect("it is driven");
    driver.embedder = Embedder::Sleeps { until_us: u64::MAX };
    let process = world.nodes[on(0)].running();
    let _pending = process.node.propose(b"work").expect("there is room");
    assert_eq!(check(&mut world), "a driven host loses no wake-up");
}

#[test]
fn two_wiped_nodes_of_three_elect_no_leader() {
    let mut seeds = 0;
    for (seed, mut world) in worlds_of_three() {
        if seeds == 12 {
            break;
        }
        world.run(2_000_000, u64::MAX).expect("a sound seed");
        let known = (0..2).all(|at| world.is_known_to_all_peers(on(at)))
            && !world.is_any_damaged(0, |_| true);
        if !all_run(&world)
            || !known
            || is_excluded(&world, 2)
            || world.groups[0].raft.leadership.committed() < 5
        {
            continue;
        }
        seeds += 1;
        world.end_faults().expect("nothing fails");
        for at in 0..2 {
            world.wipe(on(at), false).expect("it ran");
        }
        world.end_host(2, ProcessEnd::Killed).expect("it ran");
        (0..3).for_each(|at| world.nodes[on(at)].start_us = world.now_us + 1);
        let later = world.now_us + 100_000_000;
        let outcome = world.run(later, u64::MAX);
        assert_eq!(check_of(outcome), "nothing", "seed {seed}");
        for (at, node) in world.nodes.of_group(0).enumerate() {
            let status = node.running().node.status();
            assert_eq!(status.leader, None, "seed {seed}: {status}");
            let excluded = status.excluded.is_some();
            assert_eq!(excluded, at < 2, "seed {seed}: {status}");
        }
    }
}

/// All groups of a host share its connections, so none may keep a message there.
#[test]
fn a_node_that_takes_no_input_leaves_nothing_on_its_connections() {
    let mut world = running_cluster();
    world.end_faults().expect("nothing fails");
    let is_follower = |at: &usize| world.nodes[on(*at)].seen.role.0 == Role::Follower;
    let stuck = (0..3).find(is_follower).expect("two of them");
    let until_us = world.now_us + 20_000_000;
    world.hosts[stuck].stalled = Some((Task::Consensus.bit(), until_us));
    world
        .run(until_us - 1, u64::MAX)
        .expect("the others continue");
    while world.receive(stuck).expect("a sound seed") > 0 {}
    let mut network = world.network.state();
    for peer in (0..3).filter(|&peer| peer != stuck) {
        assert_eq!(network.channel(stuck, peer).ready.len(), 0, "from {peer}");
    }
}

/// Any node of the cluster can connect, and may have met a node of this id elsewhere. A member may
/// be an earlier copy.
#[test]
fn no_refusal_excludes_a_node_with_a_voter_record() {
    for (by, is_own) in [(99, true), (2, false), (2, true)] {
        let mut world = running_cluster();
        let process = world.nodes[on(0)].running_mut();
        let network = &mut process.stages.network;
        let own = network.announcement().incarnation;
        let theirs = if is_own { own } else { Incarnation(own.0 + 1) };
        let refusal = GroupRefusal::Incarnation {
            ours: Incarnation(5),
            theirs,
        };
        network.on(LinkEvent::Group(GroupEvent::Refused {
            peer: NodeId(by),
            by_peer: true,
            refusal,
            is_routine: false,
        }));
        // The peer then says which group it means.
        let (members, address) = (process.shared.report.members.get(), format!("sim:{by}"));
        let member_status = MemberStatus {
            history: network.announcement().history,
            incarnation: Incarnation(7),
            has_history: true,
            is_written: true,
            has_leader: true,
            leads: true,
            has_voter_records: true,
            own_address: address_number(&address),
            dialed_nodes: match by {
                99 => Vec::new(),
                _ => Dialed::new(members.clone(), &members).dialed_nodes(),
            },
            address,
            ..MemberStatus::default()
        };
        network.on(LinkEvent::Frame {
            peer: NodeId(by),
            kind: MEMBER_STATUS,
            head: &member_status.encode(),
            body: &[],
        });
        // Simulated nodes may rejoin, so consensus has to see that this one has entries.
        process.stages.consensus.poll(process.clock.now_us());
        network.send(&mut Nowhere);
        process.background.transfer.poll(0);
        network.finish().expect("the files are written");
        let excluded = process.node.status().excluded;
        assert_eq!(excluded, None, "by {by}");
    }
}

/// A cluster of three nodes that have been quiescent for a short time, with its leader and a
/// follower.
fn quiescent_cluster() -> (World<'static>, Replica, Replica) {
    let (_, mut world) = worlds_of_three()
        .take(100)
        .find(|(_, world)| world.plan.config.group.rest_after.is_some())
        .expect("many seeds qualify");
    (world.hosts.iter_mut()).for_each(|host| host.is_driven = false);
    world.groups[0].clients.retire();
    world.end_faults().expect("nothing fails");
    run_for_timeouts(&mut world, 20);
    while !(0..3).all(|host| shared(&world, on(host)).is_quiescent()) {
        assert!(world.now_us < 60_000_000, "the group does not quiesce");
        run_for_timeouts(&mut world, 1);
    }
    let leads = |host: &usize| world.nodes[on(*host)].seen.role.0 == Role::Leader;
    let leader = (0..3).find(leads).expect("one of them");
    (world, on(leader), on((leader + 1) % 3))
}

fn run_for_timeouts(world: &mut World<'_>, count: u64) {
    let election_us = world.plan.config.group.election_timeout.as_micros() as u64;
    let until_us = world.now_us + count * election_us;
    world.run(until_us, u64::MAX).expect("a sound seed");
}

fn shared(world: &World<'_>, at: Replica) -> Arc<Shared> {
    let process = world.nodes[at].process.as_ref();
    process.expect("it runs").shared.clone()
}

fn shows_metadata(leader: &Shared, bytes: &[u8]) -> bool {
    let peers = leader.report.peers();
    peers.iter().any(|peer| peer.ack_metadata == bytes)
}

#[test]
fn a_quiescent_follower_sends_new_metadata_although_its_network_stage_runs_first() {
    let (mut world, leader, follower) = quiescent_cluster();
    shared(&world, follower).set_ack_metadata(b"zone");
    world.poll(follower, Task::Send).expect("a sound seed");
    world.schedule_all(follower.host);
    run_for_timeouts(&mut world, 2);
    assert!(shows_metadata(&shared(&world, leader), b"zone"));
}

#[test]
fn a_leader_shows_new_metadata_although_its_status_was_being_read() {
    let (mut world, leader, follower) = quiescent_cluster();
    let leader = shared(&world, leader);
    let reading = leader
        .report
        .try_peers(&Default::default())
        .expect("nobody else has it");
    shared(&world, follower).set_ack_metadata(b"zone");
    world.schedule_all(follower.host);
    run_for_timeouts(&mut world, 10);
    drop(reading);
    run_for_timeouts(&mut world, 2);
    assert!(shows_metadata(&leader, b"zone"));
}

/// A network without peers.
struct Nowhere;

impl StatusLink for Nowhere {
    fn send_member_status(&mut self, _to: NodeId, _group: u32, _head: &[u8]) {}
}

impl Link for Nowhere {
    fn send(&mut self, _frame: Outgoing<'_>) -> Result<(), SendError> {
        Err(SendError::Down)
    }

    fn reannounce(&mut self, _announcement: Announcement) {}

    fn amend(&mut self, _announcement: Announcement) {}
}

#[test]
fn a_message_of_a_former_member_that_has_arrived_does_not_reach_a_node_that_goes_on_alone() {
    let mut world = running_cluster();
    world.end_faults().expect("nothing fails");
    let leads = |at: &usize| world.nodes[on(*at)].seen.role.0 == Role::Leader;
    let leader = (0..3).find(leads).expect("one of them");
    let alone = (leader + 1) % 3;
    for at in (0..3).filter(|&at| at != alone) {
        world.end_host(at, ProcessEnd::Killed).expect("it ran");
        world.nodes[on(at)].retired = true;
    }
    world
        .run(world.now_us + 20_000_000, u64::MAX)
        .expect("it waits for the others");
    world.nodes[on(alone)].disk.hold_flushes(false);
    let process = world.nodes[on(alone)].running_mut();
    let now_us = process.clock.now_us();
    assert_eq!(process.node.status().leader, None);

    let reset = process.node.unsafe_reset_members().expect("it is taken");
    process.stages.consensus.poll(now_us);
    let network = &mut process.stages.network;
    let known = process.background.transfer.known_peers();
    let (peer, incarnation) = known[0];
    network.on(LinkEvent::Group(GroupEvent::Up {
        peer,
        directory: Directory {
            incarnation,
            history: network.announcement().history,
            ..Directory::default()
        },
        level: wire::level::Level::OWN,
        command_version: 0,
    }));
    let mut head = wire::Head::default();
    let heartbeat = Message::Heartbeat {
        term: 1_000_000,
        commit: 0,
        round: 0,
    };
    let kind = wire::encode(&heartbeat, &mut head);
    network.on(LinkEvent::Frame {
        peer,
        kind,
        head: head.as_ref(),
        body: &[],
    });
    let journal = world.hosts[alone].journal().expect("it runs").stepped();
    for _ in 0..100 {
        let (stages, background) = (&mut process.stages, &mut process.background);
        stages.network.send(&mut Nowhere);
        background.transfer.poll(now_us);
        stages.network.finish().expect("the files are written");
        stages.consensus.poll(now_us);
        stages
            .append
            .write(now_us, Wait::Flushes)
            .expect("the disk is sound");
        stages.append.flush(now_us).expect("the disk is sound");
        journal.submit();
        journal.end_direct_write(0);
        journal.step_thread();
        stages.append.finish(now_us).expect("the disk is sound");
        stages.apply.poll(now_us).expect("the machine is sound");
    }
    let status = process.node.status();
    assert_eq!((status.role, status.members.list.len()), (Role::Leader, 1));
    assert!(status.term < 1_000_000, "{}", status.term);
    drop(reset);
}

#[test]
fn a_cluster_without_a_quorum_fails_the_liveness_check() {
    for has_final_repairs in [true, false] {
        let mut world = running_cluster();
        world.plan.has_final_repairs = has_final_repairs;
        for at in 0..2 {
            world.end_host(at, ProcessEnd::Killed).expect("it ran");
            world.nodes[on(at)].retired = true;
        }
        assert_eq!(check_of(world.check_liveness(0)), "liveness");
    }
}

#[test]
fn a_wrong_answer_and_a_second_answer_are_found() {
    let mut world = running_cluster();
    let process = world.nodes[on(0)].running();
    let (op, refused) = world.groups[0].clients.send_command(0, process);
    assert_eq!(refused, None);
    let untrue = crate::Reply {
        index: u64::MAX,
        bytes: 7_u64.to_le_bytes().to_vec(),
    };
    assert_eq!(
        check_of(world.groups[0].clients.answered(op, Ok(untrue.clone()))),
        "answers match the reference"
    );
    assert_eq!(
        check_of(world.groups[0].clients.answered(op, Ok(untrue))),
        "one answer per request"
    );
}

#[test]
fn a_refused_command_that_is_applied_is_found() {
    let mut world = running_cluster();
    let last = world.groups[0].reference.lock().last();
    let applied = (1..=last).find_map(|index| {
        let entry = *world.groups[0].reference.lock().entry(index)?;
        entry.applied_op.filter(|&op| op == entry.op)
    });
    let op = applied.expect("something was applied");
    world.groups[0].reference.lock().refuse(op, "for this test");
    assert_eq!(check_of(world.check_reference(0)), "state machines agree");
}

/// The sender was deposed, and the next leader has the entries in its log.
#[test]
fn a_node_that_commits_again_does_not_wait_for_the_rest_of_a_snapshot() {
    let world = running_cluster();
    let processes = world
        .nodes
        .of_group(0)
        .filter_map(|node| node.process.as_ref());
    let current = processes
        .map(|it| &it.shared)
        .max_by_key(|it| it.watermarks.applied.get());
    let shared = current.expect("all run");
    let committed = shared.watermarks.committed.get();
    shared
        .transfer
        .set_receiving(&Default::default(), Some(committed));
    assert!(shared.awaits_snapshot());
    shared
        .transfer
        .set_receiving(&Default::default(), Some(committed - 1));
    assert!(!shared.awaits_snapshot());
}
