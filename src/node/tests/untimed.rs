//! Starts *untimed* groups of real nodes: none of their timeouts expires while a test runs, so the
//! result of the test does not depend on the speed of the machine.
//!
//! The first election of several voters needs a timeout. So node 1 bootstraps the group alone,
//! which makes it the leader at once, and then adds the other nodes. From then on only a leadership
//! transfer changes the leader. A test that needs a timeout belongs in the simulator.

use std::time::Duration;

use test_support::wait::until;

use crate::builder::{Builder, HasGroup, HasHost};
use crate::node::Node;
use crate::request::pending::Pending;
use crate::types::{Member, NodeId};

/// No test lasts this long, so a node that waits for a timeout fails its test.
const NEVER: Duration = Duration::from_secs(3_600);

/// A node without a list needs the name of its cluster.
pub(crate) const CLUSTER: &str = "untimed";

pub(crate) fn host<T: HasHost>(builder: Builder<T>) -> Builder<T> {
    builder.connection_timeout(NEVER)
}

pub(crate) fn group<T: HasGroup>(builder: Builder<T>) -> Builder<T> {
    builder
        .election_timeout(NEVER)
        .proposal_timeout(NEVER)
        .heartbeat(Duration::from_millis(50))
}

/// The list with which a member starts: node 1 is alone, and the others wait to be added.
pub(crate) fn first_list(own: &Member) -> Vec<Member> {
    Vec::from_iter((own.id == NodeId(1)).then(|| own.clone()))
}

/// The builder of an untimed node.
pub(crate) fn node(own: &Member, dir: &std::path::Path) -> Builder {
    let builder = Node::builder(own.id, dir.join(own.id.to_string()), first_list(own));
    group(host(builder)).cluster(CLUSTER).addr(&own.addr)
}

/// Makes all `members` voters, and lets `leader` lead. `nodes` has their nodes, with node 1 first.
pub(crate) fn form(nodes: &[&Node], members: &[Member], leader: NodeId) {
    let first = nodes[0];
    let mut learners = members.to_vec();
    learners[1..].iter_mut().for_each(|it| it.votes = false);
    for list in [&learners[..], members] {
        until("the members are changed", || {
            let change = first.change_members(list, first.members().index);
            change.and_then(Pending::wait).is_ok()
        });
    }
    let last = first.status().last;
    until("all are healthy voters", || {
        let is_ready = |node: &&Node| last <= node.applied() && node.fitness().is_ok();
        nodes.iter().all(is_ready) && first.status().peers.iter().all(|it| it.fit)
    });
    until("all follow that leader", || {
        if first.leader_term().is_some() {
            let _ = first.transfer_leadership(Some(leader)).map(Pending::wait);
        }
        nodes.iter().all(|node| node.leader() == Some(leader))
    });
}
