//! Timers, in simulated time.

use std::assert_matches;
use std::time::Duration;

use ringraft::feed::{FeedEvent, Position, Subscription};
use ringraft::machine::TestLog;
use ringraft::sim::TestCluster;
use ringraft::{Batch, Index, NodeId, Reply, StateMachine};

use super::on_disk::{Tally, short_log};

pub(super) fn commit(cluster: &mut TestCluster, command: impl AsRef<[u8]>) -> Reply {
    let leader = cluster.leader();
    let pending = cluster
        .node(leader)
        .framed()
        .propose(command.as_ref())
        .expect("it leads");
    cluster.block_on(pending).expect("applied")
}

/// Index and key of the timers that have fired.
pub(super) fn fired(feed: &mut Subscription) -> Vec<(Index, u64)> {
    let mut fired = Vec::new();
    while let Some(batch) = feed.try_next().expect("it runs") {
        fired.extend(batch.items().filter_map(|item| match item.event {
            FeedEvent::Timer { key, .. } => Some((item.index, key)),
            _ => None,
        }));
    }
    fired
}

#[test]
fn timers_survive_snapshots_and_leaders_and_wake_a_quiescent_group() {
    let mut cluster = TestCluster::configured(1, 3, Tally::default, |node| {
        short_log(node).rest_after(Duration::from_secs(2))
    });
    for command in [
        "timer 1 70000",
        "timer 2 9000",
        "timer 3 9000",
        "timer 2 60000",
        "timer 3 cancel",
    ] {
        commit(&mut cluster, command);
    }
    for commands in [24, 1] {
        (0..commands).for_each(|_| _ = commit(&mut cluster, [0; 8000]));
        // Any of them may lead while a node is added.
        for node in [1, 2, 3].map(|id| cluster.node(NodeId(id))) {
            let caught_up = node.until_caught_up().expect("it runs");
            cluster.block_on(caught_up).expect("it has a leader");
            let taken = node.snapshot().expect("it runs");
            cluster.block_on(taken).expect("taken");
        }
    }
    // No node that has applied the commands is left.
    for old in 1..=3 {
        cluster.add_node();
        cluster.remove_node(NodeId(old));
    }
    let from = commit(&mut cluster, "x").index;
    cluster.run_for(Duration::from_secs(50) - cluster.elapsed());
    let nodes = [4, 5, 6].map(|id| cluster.node(NodeId(id)));
    let mut feeds = nodes.each_ref().map(|node| {
        node.subscribe_at(Position::at(from))
            .expect("it is in the log")
    });
    assert!(nodes.iter().all(|node| node.status().resting));
    let restored = nodes.each_ref().map(|node| node.status().snapshot.restored);
    assert_eq!(restored, [1; 3]);
    assert_eq!(fired(&mut feeds[0]), []);
    cluster.run_for(Duration::from_secs(100));
    assert_eq!(
        feeds.each_mut().map(fired),
        [[(from + 1, 2), (from + 2, 1)]; 3]
    );
    assert!(nodes.iter().all(|node| node.status().resting));
}

#[test]
fn a_timer_in_the_past_or_ten_years_ahead_is_refused_and_the_pending_one_stays() {
    let mut cluster = TestCluster::new(1, 1, Tally::default);
    let mut feed = cluster
        .node(NodeId(1))
        .subscribe_at(Position::at(1))
        .expect("it runs");
    commit(&mut cluster, "timer 1 1000");
    for (command, says) in [
        ("timer 1 -1", "in the past"),
        ("timer 1 315360000000", "five years"),
    ] {
        let reply = String::from_utf8(commit(&mut cluster, command).bytes).expect("text");
        assert!(reply.contains(says), "{reply}");
    }
    cluster.run_for(Duration::from_secs(2));
    assert_eq!(fired(&mut feed), [(6, 1)]);
}

#[test]
fn timers_are_on_time_under_a_leader_that_has_caught_up_with_old_entries() {
    for by_snapshot in [false, true] {
        let mut cluster = TestCluster::configured(1, 3, Tally::default, |node| {
            short_log(node).rest_after(Duration::from_secs(2))
        });
        let first = cluster.leader();
        let away = NodeId(first.0 % 3 + 1);
        cluster.kill(away);
        let long_due = cluster.elapsed() + Duration::from_secs(200);
        commit(&mut cluster, "timer 1 200000");
        for commands in [24, 1].into_iter().filter(|_| by_snapshot) {
            (0..commands).for_each(|_| _ = commit(&mut cluster, [0; 8000]));
            let taken = cluster.node(first).snapshot().expect("it runs");
            cluster.block_on(taken).expect("taken");
        }
        cluster.run_for(Duration::from_secs(100));
        cluster.restart(away);
        cluster.run_for(Duration::from_secs(5));
        let node = cluster.node(away);
        assert_eq!(node.status().snapshot.restored, u64::from(by_snapshot));
        let moved = cluster.node(first).transfer_leadership(Some(away));
        cluster.block_on(moved.expect("it runs")).expect("moved");
        let short_due = cluster.elapsed() + Duration::from_secs(60);
        let from = commit(&mut cluster, "timer 2 60000").index;
        let mut feed = node
            .subscribe_at(Position::at(from))
            .expect("it is in the log");
        // The wall clocks of two nodes differ by up to two seconds, which steers by 0.05 %.
        let margin = Duration::from_millis(300);
        for (due, key) in [(short_due, 2), (long_due, 1)] {
            cluster.run_for(due - margin - cluster.elapsed());
            assert_eq!(fired(&mut feed), []);
            cluster.run_for(2 * margin);
            assert_matches!(fired(&mut feed)[..], [(_, found)] if found == key);
        }
    }
}

/// Repeats a timer, and emits the due time of each firing in ms and the number of missed periods.
struct Metronome(Duration);

impl StateMachine for Metronome {
    fn apply(&mut self, batch: &mut Batch<'_>) -> std::io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            let (due_us, missed) = (entry.due_us, batch.repeat_timer(1, self.0));
            if let Some(due_us) = due_us {
                batch.emit(format!("{} {missed}", due_us / 1000).as_bytes());
            }
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

#[test]
fn a_periodic_timer_keeps_its_phase_through_an_outage() {
    let fire = |period, steps_ms: &[u64]| {
        let (mut log, mut machine) = (TestLog::default(), Metronome(period));
        log.apply(&mut machine, ["start"]).expect("applied");
        for step_ms in steps_ms {
            log.advance_time(Duration::from_millis(*step_ms));
            log.fire_timers(&mut machine).expect("applied");
        }
        String::from_utf8(log.take_outputs().join(&b',')).expect("text")
    };
    let steps_ms = [1010, 4490, 499, 1, 2000, 0];
    assert_eq!(
        fire(Duration::from_secs(1), &steps_ms),
        "1000 0,2000 3,6000 0,7000 1"
    );
    assert_eq!(fire(Duration::ZERO, &[1]), "0 999");
    assert_eq!(fire(Duration::MAX, &steps_ms), "");
}
