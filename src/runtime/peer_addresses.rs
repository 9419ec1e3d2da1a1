//! The nodes that a host dials: the members of its open groups, and the nodes on their lists.

use std::collections::BTreeMap;
use std::sync::Arc;

use storage::{Member, Membership};

use crate::types::NodeId;
use crate::util::counts::Counts;

/// A change costs the same with any number of groups, as long as they agree on the addresses.
#[derive(Default)]
pub(super) struct PeerAddresses {
    members: BTreeMap<u32, Arc<Membership>>,
    addresses: Counts<(NodeId, String)>,
}

fn key(member: &Member) -> (NodeId, String) {
    (member.id, member.address.to_string())
}

impl PeerAddresses {
    pub(super) fn set(&mut self, group: u32, members: Arc<Membership>) {
        self.remove(group);
        for member in members.members() {
            self.addresses.add(key(member));
        }
        self.members.insert(group, members);
    }

    pub(super) fn remove(&mut self, group: u32) {
        let removed = self.members.remove(&group);
        for member in removed.iter().flat_map(|it| it.members()) {
            self.addresses.remove(&key(member));
        }
    }

    /// Each node with its address in the group with the highest number.
    pub(super) fn list(&self) -> Vec<(NodeId, String)> {
        let all = Vec::from_iter(self.addresses.keys());
        let by_node = all.chunk_by(|a, b| a.0 == b.0);
        let chosen = by_node.filter_map(|of_node| match *of_node {
            [only] => Some(only.clone()),
            _ => self
                .members
                .values()
                .rev()
                .find_map(|it| it.member(of_node[0].0))
                .map(key),
        });
        chosen.collect()
    }
}

#[cfg(test)]
mod tests {
    use storage::HistoryId;

    use super::*;

    #[test]
    fn a_node_has_the_address_of_its_highest_group_until_its_last_one_closes() {
        let mut peers = PeerAddresses::default();
        for (group, address) in [(3, "x:1"), (3, "b:1"), (1, "a:1"), (2, "a:1")] {
            let members = Membership::new(HistoryId(1), 0, vec![Member::voter(NodeId(7), address)]);
            peers.set(group, Arc::new(members.expect("valid")));
        }
        for (address, closed) in [("b:1", 3), ("a:1", 1), ("a:1", 2)] {
            assert_eq!(peers.list(), [(NodeId(7), address.to_owned())]);
            peers.remove(closed);
        }
        assert!(peers.list().is_empty());
    }
}
