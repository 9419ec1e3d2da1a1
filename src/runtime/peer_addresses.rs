//! The nodes that a host dials: the members of its open groups, and the nodes on their lists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use storage::Membership;

/// A change costs the same with any number of groups.
#[derive(Default)]
pub(super) struct PeerAddresses {
    members: BTreeMap<u32, Arc<Membership>>,
    /// The groups of each node. No set is empty.
    groups: BTreeMap<u64, BTreeSet<u32>>,
}

impl PeerAddresses {
    pub(super) fn set(&mut self, group: u32, members: Arc<Membership>) {
        self.remove(group);
        for member in members.members() {
            self.groups.entry(member.id).or_default().insert(group);
        }
        self.members.insert(group, members);
    }

    pub(super) fn remove(&mut self, group: u32) {
        if self.members.remove(&group).is_some() {
            self.groups.retain(|_, groups| {
                groups.remove(&group);
                !groups.is_empty()
            });
        }
    }

    /// Each node with its address in the group with the highest number.
    pub(super) fn list(&self) -> Vec<(u64, String)> {
        let with_address = |(&id, groups): (&u64, &BTreeSet<u32>)| {
            let member = self.members.get(groups.last()?)?.member(id)?;
            Some((id, member.address.to_string()))
        };
        self.groups.iter().filter_map(with_address).collect()
    }
}
