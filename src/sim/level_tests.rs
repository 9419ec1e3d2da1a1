//! Tests that a member of an earlier release holds back the kinds of entries and snapshots that it
//! does not read (`wire/level.rs`).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use crate::node::{Consistency, Node};
use crate::sim::TestCluster;
use crate::state_machine::{Batch, CapturedState, StateMachine};
use crate::types::NodeId;
use crate::wire::level::Level;

/// The command `timer` sets a timer of a second. The state is the first byte of each other command,
/// and `!` for each timer.
#[derive(Default)]
struct Letters {
    letters: Vec<u8>,
    setting: u8,
}

impl StateMachine for Letters {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            let due_us = entry.time_us + 1_000_000;
            match entry.command {
                b"timer" => batch.set_timer(1, due_us).map_err(io::Error::other)?,
                command => self.letters.push(*command.first().unwrap_or(&b'!')),
            }
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(&self.letters);
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let letters = self.letters.clone();
        Ok(Box::new(move |to| to.write_all(&letters)))
    }

    fn settings(&self) -> Vec<Vec<u8>> {
        vec![vec![self.setting]]
    }
}

/// Three nodes, and the setting with which each of them starts.
fn cluster() -> (TestCluster, Arc<AtomicU8>) {
    let configured = Arc::new(AtomicU8::new(b'a'));
    let setting = configured.clone();
    let machine = move || Letters {
        setting: setting.load(Ordering::Relaxed),
        ..Letters::default()
    };
    (TestCluster::new(1, 3, machine), configured)
}

fn state_after_a_minute(cluster: &mut TestCluster, node: &Node) -> Vec<u8> {
    cluster.run_for(Duration::from_secs(60));
    let read = node.read(b"", Consistency::Linearizable).expect("it runs");
    cluster.block_on(read).expect("answered").bytes
}

#[test]
fn an_earlier_member_holds_back_timers_and_their_snapshots_until_it_is_upgraded() {
    let (mut cluster, _) = cluster();
    let leader = cluster.leader();
    let (node, earlier) = (cluster.node(leader), u64::from(leader.0 % 3 + 1));
    assert_eq!(state_after_a_minute(&mut cluster, &node), b"a");
    node.shared()
        .levels
        .set(&Default::default(), earlier, Level::BASE, 0, 0);
    let snapshot = |cluster: &mut TestCluster| cluster.block_on(node.snapshot().expect("it runs"));
    snapshot(&mut cluster).expect("every release reads a snapshot without timers");
    let set = cluster.block_on(node.propose(b"timer").expect("it leads"));
    let set = set.expect("applied").index;
    assert_eq!(state_after_a_minute(&mut cluster, &node), b"a");
    assert_eq!(node.status().last, set);
    let refused = snapshot(&mut cluster).expect_err("it has a timer");
    let names_it = format!("held back: node {earlier} has not announced");
    assert!(refused.to_string().contains(&names_it), "{refused}");

    node.shared()
        .levels
        .set(&Default::default(), earlier, Level::OWN, 0, 0);
    snapshot(&mut cluster).expect("all members read it");
    assert_eq!(state_after_a_minute(&mut cluster, &node), b"a!");
}

#[test]
fn an_earlier_member_holds_back_a_changed_setting_until_it_is_upgraded() {
    let (mut cluster, configured) = cluster();
    let leader = cluster.leader();
    let restarted = NodeId(leader.0 % 3 + 1);
    let earlier = NodeId(restarted.0 % 3 + 1);
    cluster.run_for(Duration::from_secs(1));
    configured.store(b'b', Ordering::Relaxed);
    // Without a connection, no announcement replaces the level that is set here.
    cluster.cut_link(restarted, earlier);
    cluster.kill(restarted);
    cluster.restart(restarted);
    let node = cluster.node(restarted);
    node.shared()
        .levels
        .set(&Default::default(), earlier.0.into(), Level::BASE, 0, 0);
    assert_eq!(state_after_a_minute(&mut cluster, &node), b"a");
    cluster.restore_link(restarted, earlier);
    assert_eq!(state_after_a_minute(&mut cluster, &node), b"ab");
}
