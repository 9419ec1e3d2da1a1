//! Tests of a leader's batches: the runs of commands in them, and their pace.

use std::io;
use std::time::Duration;

use crate::feed::{FeedEvent, Position};
use crate::node::{Consistency, Node};
use crate::sim::TestCluster;
use crate::state_machine::{Batch, CapturedState, StateMachine};
use crate::types::{Index, NodeId};

const SECOND: Duration = Duration::from_secs(1);

/// Keeps all commands, and replies with each. It asks for a snapshot at the command `!`.
#[derive(Default)]
struct Text(Vec<u8>);

impl StateMachine for Text {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            self.0.extend(entry.command);
            reply.extend(entry.command);
            if entry.command == b"!" {
                batch.snapshot_here();
            }
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(&self.0);
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let text = self.0.clone();
        Ok(Box::new(move |to| to.write_all(&text)))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.0.clear();
        from.read_to_end(&mut self.0).map(drop)
    }
}

/// A cluster, its leader, and a follower.
fn cluster() -> (TestCluster, Node, NodeId) {
    let mut cluster = TestCluster::configured(1, 3, Text::default, |node| node.trailing_entries(0));
    cluster.run_for(SECOND);
    let leader = cluster.leader();
    let node = cluster.node(leader);
    (cluster, node, NodeId(leader.0 % 3 + 1))
}

/// Proposes each byte as a command, with one call, and checks the answers. Returns the first index.
fn write(cluster: &mut TestCluster, node: &Node, text: &[u8]) -> Index {
    let mut queue = node.completion_queue(|| ()).unwrap();
    let commands = Vec::from_iter((0..).zip(text.chunks(1)));
    assert_eq!(node.propose_many_to(queue.id(), &commands), Ok(text.len()));
    cluster.run_for(SECOND);
    let mut answers = Vec::new();
    queue.drain(usize::MAX, |it| {
        answers.push((it.tag, it.result.unwrap(), it.reply.to_vec()))
    });
    let first = answers[0].1;
    assert_eq!(
        answers,
        Vec::from_iter(
            commands
                .iter()
                .map(|(tag, command)| (*tag, first + tag, command.to_vec()))
        )
    );
    first
}

fn state(cluster: &mut TestCluster, id: NodeId) -> Vec<u8> {
    cluster.run_for(10 * SECOND);
    let read = cluster
        .node(id)
        .read(b"", Consistency::Linearizable)
        .unwrap();
    cluster.block_on(read).unwrap().bytes
}

fn begins_run(node: &Node, index: Index) -> bool {
    node.shared().reader().continues_run(index + 1)
}

#[test]
fn each_command_of_a_run_is_answered_and_read_back_at_its_index() {
    let (mut cluster, leader, follower) = cluster();
    for node in [leader, cluster.node(follower)] {
        let text = b"abcdefghij";
        let first = write(&mut cluster, &node, text);
        assert!(begins_run(&node, first));
        for (at, index) in (first..).take(text.len()).enumerate() {
            let mut feed = node.subscribe_at(Position::at(index)).unwrap();
            let batch = feed.try_next().unwrap().unwrap();
            let events = text[at..].chunks(1).map(|command| FeedEvent::Command {
                session: None,
                command,
            });
            let items = batch.items().map(|item| (item.index, item.event));
            assert!(items.eq((index..).zip(events)));
        }
    }
}

#[test]
fn a_node_goes_on_after_a_snapshot_inside_a_run() {
    let (mut cluster, leader, late) = cluster();
    cluster.kill(late);
    write(&mut cluster, &leader, b"ab!cd");
    let first = write(&mut cluster, &leader, b"ef!gh");
    cluster.restart(late);
    assert_eq!(state(&mut cluster, late), b"ab!cdef!gh");
    assert_eq!(cluster.node(late).status().first, first + 3);
    for id in [1, 2, 3].map(NodeId) {
        cluster.power_off(id);
        cluster.restart(id);
        assert_eq!(state(&mut cluster, id), b"ab!cdef!gh");
    }
}

#[test]
fn a_leader_writes_runs_while_a_member_has_not_connected() {
    let (mut cluster, _, away) = cluster();
    cluster.kill(away);
    for id in [1, 2, 3].map(NodeId).into_iter().filter(|id| *id != away) {
        cluster.kill(id);
        cluster.restart(id);
    }
    cluster.run_for(10 * SECOND);
    let leader = cluster.leader();
    let leader = cluster.node(leader);
    assert_eq!(leader.status().common_format_level, 0);
    let first = write(&mut cluster, &leader, b"abc");
    assert!(begins_run(&leader, first));
    cluster.restart(away);
    assert_eq!(state(&mut cluster, away), b"abc");
}

#[test]
fn the_last_commands_of_a_paced_load_wait_only_for_the_interval() {
    let (mut cluster, leader, follower) = cluster();
    for node in [leader.clone(), cluster.node(follower)] {
        let mut queue = node.completion_queue(|| ()).unwrap();
        let (mut sent, mut paced) = (0, 0);
        while paced < 20 {
            assert!(sent < 5000, "the leader does not pace");
            node.propose_to(queue.id(), sent, b"x").unwrap();
            sent += 1;
            cluster.run_for(Duration::from_micros(20));
            paced += u32::from(!leader.shared().requests.intake.is_open());
        }
        cluster.run_for(Duration::from_millis(10));
        assert_eq!(
            queue.drain(usize::MAX, |it| assert!(it.result.is_ok())) as u64,
            sent
        );
    }
}

#[test]
fn a_follower_under_load_paces_its_forwards_and_sends_the_last_ones() {
    let (mut cluster, _, follower) = cluster();
    let node = cluster.node(follower);
    write(&mut cluster, &node, b"x");
    let mut queue = node.completion_queue(|| ()).unwrap();
    let (mut sent, mut paced) = (0, 0);
    while paced < 20 {
        assert!(sent < 10_000, "the follower does not pace");
        sent += node.propose_many_to(queue.id(), &[(0, b"x"); 10]).unwrap();
        cluster.run_for(Duration::from_micros(20));
        paced += u32::from(!node.shared().requests.intake.is_open());
    }
    cluster.run_for(Duration::from_millis(10));
    assert_eq!(
        queue.drain(usize::MAX, |it| assert!(it.result.is_ok())),
        sent
    );
}

#[test]
fn a_leader_on_a_busy_host_begins_fewer_batches_before_a_commit() {
    let batches = |pass_us| {
        let (mut cluster, leader, follower) = cluster();
        write(&mut cluster, &leader, b"x");
        cluster.kill(follower);
        cluster.kill(NodeId(follower.0 % 3 + 1));
        let (shared, queue) = (leader.shared(), leader.completion_queue(|| ()).unwrap());
        let before = shared.rings[2].sent();
        for tag in 0..400 {
            let pass_time = &shared.host.lags.get().unwrap().pass_time;
            pass_time.report(shared.clock.now_us(), pass_us);
            leader.propose_to(queue.id(), tag, b"x").unwrap();
            cluster.run_for(Duration::from_micros(250));
        }
        shared.rings[2].sent() - before
    };
    let (idle, busy) = (batches(0), batches(1_000));
    assert!(idle >= 40 && busy <= 20, "{idle} and {busy} batches");
}

#[test]
fn a_follower_applies_the_last_write_of_a_burst_as_soon_as_a_lone_one() {
    let (mut cluster, leader, follower) = cluster();
    let follower = cluster.node(follower);
    let mut median_lag = |burst| {
        let mut lags = [(); 21].map(|()| {
            cluster.run_for(Duration::from_millis(7));
            let mut index = 0;
            for _ in 0..burst {
                let pending = leader.propose(b"x").unwrap();
                index = cluster.block_on(pending).unwrap().index;
            }
            let answered = cluster.elapsed();
            while follower.shared().watermarks.applied.get() < index {
                assert!(cluster.elapsed() < answered + Duration::from_millis(20));
                cluster.run_for(Duration::from_micros(20));
            }
            cluster.elapsed() - answered
        });
        *lags.select_nth_unstable(10).1
    };
    let (lone, after_burst) = (median_lag(1), median_lag(3));
    let limit = lone + Duration::from_micros(300);
    assert!(after_burst < limit, "{after_burst:?}, and alone {lone:?}");
}

#[test]
fn members_take_their_snapshots_at_different_entries_and_none_late() {
    const EVERY: u64 = 120;
    let mut cluster = TestCluster::configured(1, 3, Text::default, |node| {
        node.snapshot_every_entries(EVERY)
    });
    cluster.run_for(SECOND);
    let leader = cluster.leader();
    let mut taken = [vec![0], vec![0], vec![0]];
    for _ in 0..3 * EVERY {
        let pending = cluster.node(leader).propose(b"x").expect("there is room");
        cluster.block_on(pending).expect("applied");
        cluster.run_for(SECOND / 50);
        for (id, taken) in (1..).zip(&mut taken) {
            taken.extend(cluster.node(NodeId(id)).status().snapshot.index);
            taken.dedup();
        }
    }
    for taken in &taken {
        assert!((EVERY / 2..=EVERY).contains(&taken[1]), "{taken:?}");
        assert_eq!(taken[3] - taken[1], 2 * EVERY, "{taken:?}");
    }
    let mut all = Vec::from_iter(taken.iter().flat_map(|taken| &taken[1..]));
    all.sort();
    assert!(
        all.windows(2).all(|pair| pair[1] - pair[0] >= EVERY / 10),
        "{taken:?}"
    );
}
