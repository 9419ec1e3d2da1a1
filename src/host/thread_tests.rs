//! Tests of the real threads of a host: the system calls by which they wake each other, their
//! cores, and the time of their passes.

use std::io;
use std::net::TcpListener;
use std::time::Duration;

use tempfile::TempDir;
use test_support::wait::{until, until_some};

use crate::config::host::{Flush, IdleStrategy, Threads};
use crate::host::Host;
use crate::node::Node;
use crate::node::tests::untimed;
use crate::state_machine::{Batch, StateMachine};
use crate::types::{Member, NodeId};

const COMMANDS: u64 = 30;

struct Discard;

impl StateMachine for Discard {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

/// Takes a millisecond for each batch.
struct Slow;

impl StateMachine for Slow {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        std::thread::sleep(Duration::from_millis(1));
        Discard.apply(batch)
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

/// An [`untimed`] group of two nodes.
struct Pair {
    leader: Node,
    follower: Node,
    _dir: TempDir,
}

impl Pair {
    fn start(idle: IdleStrategy, cores: &[usize]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listeners = [1, 2].map(|id| (NodeId(id), TcpListener::bind("127.0.0.1:0").unwrap()));
        let member = |(id, listener): &(NodeId, TcpListener)| {
            Member::voter(*id, listener.local_addr().unwrap().to_string())
        };
        let members = Vec::from_iter(listeners.iter().map(member));
        let [leader, follower] = listeners.map(|(id, listener)| {
            untimed::node(&members[id.0 as usize - 1], dir.path())
                .listener(listener)
                .one_of_many()
                .flush(Flush::Never)
                .threads(Threads::PerStage {
                    cores: cores.to_vec(),
                })
                .idle(idle)
                .start(Discard)
                .unwrap()
        });
        untimed::form(&[&leader, &follower], &members, NodeId(1));
        Self {
            leader,
            follower,
            _dir: dir,
        }
    }

    /// Writes one command at a time, each when both nodes have applied the last one.
    fn write(&self, commands: u64) {
        for _ in 0..commands {
            let reply = until_some("a reply", || self.leader.propose(b"x").ok()?.wait().ok());
            let applied = &self.follower.shared().watermarks.applied;
            until("the follower applies it", || applied.get() >= reply.index);
        }
    }

    fn stop(self) {
        self.follower.shutdown().unwrap();
        self.leader.shutdown().unwrap();
    }
}

/// The notifications of the threads consensus, append, network, apply and reply.
fn notifications(node: &Node) -> [u64; 5] {
    std::array::from_fn(|stage| node.shared().notifications(stage))
}

/// The slots that were sent on these rings.
fn sent(node: &Node, rings: &[&str]) -> u64 {
    let named = node.shared().rings.iter();
    let named = named.filter(|ring| rings.contains(&ring.name()));
    named.map(|ring| ring.sent()).sum()
}

#[test]
fn with_a_polling_idle_strategy_no_hand_over_makes_a_system_call() {
    let pair = Pair::start(IdleStrategy::Yield, &[]);
    pair.write(5);
    for node in [&pair.leader, &pair.follower] {
        assert_eq!(notifications(node), [0; 5]);
    }
    pair.stop();
}

#[test]
fn the_network_stage_is_woken_only_for_a_message_that_it_can_send() {
    let pair = Pair::start(IdleStrategy::Park, &[]);
    pair.write(5);
    let counts = || {
        [&pair.leader, &pair.follower].map(|node| {
            let [_, _, wake_ups, _, _] = notifications(node);
            (wake_ups, sent(node, &["send_small", "send_bulk"]))
        })
    };
    let before = counts();
    pair.write(COMMANDS);
    for (before, after) in before.into_iter().zip(counts()) {
        let (wake_ups, messages) = (after.0 - before.0, after.1 - before.1);
        // Rarer news, such as the end of the bootstrap, wakes it too.
        assert!(
            (1..=messages + COMMANDS / 5).contains(&wake_ups),
            "{wake_ups} wake-ups for {messages} messages"
        );
    }
    pair.stop();
}

#[test]
fn threads_that_cannot_be_pinned_run_all_the_same() {
    let pair = Pair::start(IdleStrategy::Park, &[1023, 1024, usize::MAX]);
    pair.write(1);
    pair.stop();
}

#[test]
fn a_host_has_a_pass_time_only_while_many_groups_keep_its_thread_busy() {
    let dir = tempfile::tempdir().unwrap();
    let (id, listener) = (NodeId(1), TcpListener::bind("127.0.0.1:0").unwrap());
    let addr = listener.local_addr().unwrap().to_string();
    let host = Host::builder(id, dir.path(), &addr, "passes").listener(listener);
    let host = host.threads(Threads::Shared).flush(Flush::Never);
    let host = host.start().unwrap();
    let groups = Vec::from_iter((0..8).map(|group| {
        let group = host.group(group, vec![Member::voter(id, &addr)]);
        group.one_of_many().start(Slow).unwrap()
    }));
    let shared = groups[0].shared();
    let pass_us = || {
        Some(
            shared
                .host
                .lags
                .get()?
                .pass_time
                .get_us(shared.clock.now_us()),
        )
    };
    until("passes take a millisecond", || {
        let pending = Vec::from_iter(groups.iter().flat_map(|group| group.propose(b"x")));
        pending.into_iter().for_each(|it| drop(it.wait()));
        pass_us() >= Some(1_000)
    });
    until("the pass time ends", || pass_us() == Some(0));
    host.shutdown().unwrap();
}
