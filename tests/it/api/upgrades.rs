//! A `TestCluster` restarts its nodes with other releases of a service.

use std::assert_matches;

use ringraft::error::Fault;
use ringraft::sim::{NodeFailure, TestCluster};
use ringraft::typed::{self, App, Replica, machine};
use serde::{Deserialize, Serialize};

use super::*;

/// Defines a release of a sum in a module of its own.
macro_rules! release {
    ($module:ident, $name:literal, $version:literal) => {
        mod $module {
            use super::*;

            #[derive(Clone, Default, Serialize, Deserialize)]
            pub struct Sum {
                total: u64,
            }

            #[derive(Serialize, Deserialize)]
            pub enum Command {
                Add(u64),
            }

            impl App for Sum {
                type Command = Command;
                type Reply = u64;
                type Query = ();
                /// The total, and the version of the release that answers.
                type QueryReply = (u64, u16);
                type Event = ();

                const NAME: &'static str = $name;
                const VERSION: u16 = $version;

                fn apply(&mut self, command: Command, _: &mut typed::Context<'_, Self>) -> u64 {
                    let Command::Add(more) = command;
                    self.total += more;
                    self.total
                }

                fn query(&self, (): ()) -> (u64, u16) {
                    (self.total, Self::VERSION)
                }
            }

            pub fn start() -> impl StateMachine {
                machine(Sum::default())
            }
        }
    };
}

release!(old, "sum", 0);
release!(new, "sum", 1);
release!(other_service, "product", 0);

/// Fails at the command `fail`, if it is picky.
struct Bytes {
    is_picky: bool,
}

impl StateMachine for Bytes {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            if self.is_picky && entry.command == b"fail" {
                return Err(io::Error::other("as it was told"));
            }
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn add_one(cluster: &mut TestCluster, id: NodeId) -> u64 {
    let sum = Replica::<old::Sum>::new(cluster.node(id));
    let reply = cluster.block_on(sum.propose(&old::Command::Add(1)));
    reply.expect("applied").value
}

fn read<A: App<Query = ()>>(cluster: &mut TestCluster, id: NodeId) -> A::QueryReply {
    let sum = Replica::<A>::new(cluster.node(id));
    let reply = cluster.block_on(sum.read(&(), Consistency::Linearizable));
    reply.expect("answered").value
}

#[test]
fn a_release_is_rolled_out_and_back_until_its_version_is_effective() {
    let mut cluster = TestCluster::new(1, 3, old::start);
    let first = NODES[0];
    assert_eq!(add_one(&mut cluster, first), 1);
    cluster.restart_with(first, new::start).expect("upgraded");
    cluster.power_off(first);
    cluster.restart(first);
    assert_eq!(read::<new::Sum>(&mut cluster, first), (1, 1));
    cluster
        .restart_with(first, old::start)
        .expect("rolled back");
    assert_eq!(read::<old::Sum>(&mut cluster, first), (1, 0));

    for id in NODES {
        cluster.restart_with(id, new::start).expect("upgraded");
    }
    cluster.run_until_version(1);
    assert_eq!(NODES.map(|id| cluster.node(id).version_in_force()), [1; 3]);

    let refused = cluster
        .restart_with(first, old::start)
        .expect_err("too old");
    assert!(refused.to_string().contains("version 1"), "{refused}");
    cluster.run_for(Duration::from_secs(30));
    assert!(cluster.take_failure(first).is_none(), "it stays down");
    cluster.restart_with(first, new::start).expect("upgraded");
    assert_eq!(read::<new::Sum>(&mut cluster, first), (1, 1));
}

#[test]
fn a_release_that_does_not_start_is_rolled_back() {
    for groups in [1, 2] {
        let mut cluster = TestCluster::with_groups(1, 3, groups, |_| old::start(), |it| it);
        let first = NODES[0];
        add_one(&mut cluster, first);
        let refused = cluster.restart_with(first, other_service::start);
        assert_matches!(refused, Err(NodeFailure::Start(why)) if why.contains("product"));
        assert_eq!(add_one(&mut cluster, NODES[1]), 2);
        let rolled_back = cluster.restart_groups_with(first, |_| old::start());
        rolled_back.expect("rolled back");
        assert_eq!(add_one(&mut cluster, first), 3);
    }
}

/// Returns a cluster with a follower whose release has just failed, and that follower.
fn fail_later() -> (TestCluster, NodeId) {
    let mut cluster = TestCluster::new(1, 3, || Bytes { is_picky: false });
    let leader = cluster.leader();
    let picky = NodeId(leader.0 % 3 + 1);
    cluster
        .restart_with(picky, || Bytes { is_picky: true })
        .expect("it runs so far");
    let task = cluster.spawn_on(picky, std::future::pending::<()>());
    let pending = cluster
        .node(leader)
        .propose(b"fail")
        .expect("there is room");
    cluster.block_on(pending).expect("a majority applies it");
    assert_eq!(cluster.block_on(task), None, "it ends with its process");
    (cluster, picky)
}

#[test]
fn a_fault_at_a_later_command_or_in_the_replay_is_a_value() {
    let (mut cluster, picky) = fail_later();
    let later = cluster.take_failure(picky);
    let in_replay = cluster
        .restart_with(picky, || Bytes { is_picky: true })
        .err();
    for failure in [later, in_replay] {
        let failure = failure.expect("it has stopped");
        assert_matches!(failure, NodeFailure::Fault(Fault::StateMachine(_)));
        assert!(failure.to_string().contains("as it was told"), "{failure}");
    }
    cluster
        .restart_with(picky, || Bytes { is_picky: false })
        .expect("rolled back");
}

#[test]
#[should_panic(expected = "has failed with its release")]
fn a_failure_that_the_test_does_not_take_fails_it() {
    fail_later();
}

#[test]
fn a_node_without_a_quorum_is_upgraded_too() {
    let mut cluster = TestCluster::new(1, 3, old::start);
    add_one(&mut cluster, NODES[0]);
    NODES.into_iter().for_each(|id| cluster.power_off(id));
    for id in NODES {
        cluster.restart_with(id, new::start).expect("upgraded");
    }
    cluster.run_until_version(1);
    assert_eq!(read::<new::Sum>(&mut cluster, NODES[2]), (1, 1));
}
