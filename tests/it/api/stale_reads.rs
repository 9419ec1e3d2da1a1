//! Reads without a confirmation on a node that has just restarted.

use std::assert_matches;

use ringraft::sim::TestCluster;

use super::*;

const COMMANDS: u64 = 20;

/// Kills node 1 right after it has answered its last command.
fn killed_after_commands(nodes: usize) -> TestCluster {
    let mut cluster = TestCluster::new(1, nodes, Machine::default);
    cluster.run_for(Duration::from_secs(1));
    let node = cluster.node(NodeId(1));
    for _ in 0..COMMANDS {
        let reply = cluster.block_on(node.propose(b"x").expect("taken"));
        reply.expect("applied");
    }
    cluster.kill(NodeId(1));
    cluster
}

/// Returns the count that node 1 reads, and the time that the read takes.
fn count(cluster: &mut TestCluster, how: Consistency) -> (u64, Duration) {
    let begin = cluster.elapsed();
    let read = cluster.node(NodeId(1)).read(b"", how).expect("taken");
    let reply = cluster.block_on(read).expect("answered");
    (number(&reply), cluster.elapsed() - begin)
}

#[test]
fn a_stale_read_after_a_restart_finds_the_commands_that_the_node_has_answered() {
    for (nodes, restarts_all) in [(1, true), (3, false), (3, true)] {
        let mut cluster = killed_after_commands(nodes);
        for id in (2..=nodes as u32).filter(|_| restarts_all).map(NodeId) {
            cluster.kill(id);
            cluster.restart(id);
        }
        cluster.restart(NodeId(1));
        let (count, took) = count(&mut cluster, Consistency::Stale);
        assert_eq!(count, COMMANDS, "{nodes} nodes");
        assert!(took < Duration::from_secs(3), "{took:?}");
    }
}

#[test]
fn a_read_with_a_lag_waits_for_the_replay() {
    let places = Places::new();
    let node = places
        .sole_initial_member()
        .start(Machine::default())
        .expect("it starts");
    // The apply stage looks for reads only after many entries.
    let commands = 1 + 40 * 50;
    commit(&node, b"x");
    for _ in 0..40 {
        let sent = [(); 50].map(|()| node.propose(b"x").expect("taken"));
        sent.into_iter()
            .for_each(|it| _ = answer(it).expect("applied"));
    }
    node.shutdown().expect("it ends");
    let node = places
        .sole_initial_member()
        .start(Slow(Machine::default()))
        .expect("it starts");
    let (max_age, max_lag) = (DEADLINE, u64::MAX);
    let how = Consistency::BoundedStaleness { max_age, max_lag };
    assert_eq!(read(&node, how), commands);
}

/// Ends each batch after a slow command, so that reads get their turn during a replay.
struct Slow(Machine);

impl StateMachine for Slow {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        batch.next();
        batch.end_here();
        self.0.count += 1;
        std::thread::sleep(Duration::from_micros(200));
        Ok(())
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        self.0.query(query, reply);
    }
}

#[test]
fn a_restarted_node_without_a_leader_delays_stale_reads_only_at_first() {
    let mut cluster = killed_after_commands(3);
    cluster.disconnect(NodeId(1));
    cluster.restart(NodeId(1));
    let hasty = cluster.node(NodeId(1)).with_max_lag(5);
    let refused = cluster.block_on(hasty.read(b"", Consistency::Stale).expect("taken"));
    assert_matches!(refused, Err(ReadError::Behind { .. }));
    let (seen, took) = count(&mut cluster, Consistency::Stale);
    assert_eq!((seen, took.as_secs_f64().round()), (0, 4.0));
    let (_, took) = count(&mut cluster, Consistency::Stale);
    assert!(took < Duration::from_millis(100), "{took:?}");
}
