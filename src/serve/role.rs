//! The role that a node shows to its clients. It follows from the node's health, and clients
//! leave a node whose role is below `Follower`.

use ringraft_session::wire::Role;

use crate::node::Node;
use crate::unhealthy::Unfit;

#[derive(Debug, Default)]
pub(super) struct RoleJudge {
    /// From when an unhealthy node is of no use. A stall has to outlast the timeout of a request.
    useless_from_us: Option<u64>,
    /// The node is expected to be healthy soon, and no event will tell.
    pub(super) is_warming_up: bool,
}

impl RoleJudge {
    pub(super) fn judge(&mut self, node: &Node, now_us: u64) -> Role {
        let (shared, leader) = (node.shared(), node.leader());
        let leads = leader == Some(shared.identity.id);
        // No other node serves while the leader catches up, or cannot commit.
        let counts = |reason: &Unfit| !leads || reason.is_stall() && *reason != Unfit::Commits;
        let reason = shared.health_at(now_us).err().filter(counts);
        self.is_warming_up =
            leader.is_some() && matches!(reason, Some(Unfit::NoLeader | Unfit::CatchingUp));
        self.useless_from_us = reason.map(|reason| {
            let grace_us = u64::from(reason.is_stall()) * shared.consensus.health.grace_us();
            self.useless_from_us
                .unwrap_or(u64::MAX)
                .min(now_us + grace_us)
        });
        if shared.is_stopping() || !node.is_member() {
            Role::OutOfService
        } else if leader.is_none() || self.useless_from_us.is_some_and(|at_us| at_us <= now_us) {
            Role::Leaderless
        } else if leads {
            Role::Leader
        } else {
            Role::Follower
        }
    }
}
