//! The *roster*: the hosts of a cluster with their zones, and the numbers of its groups. The tool
//! writes it to every host, and reads it in each survey. So one host leads to all others, and a
//! survey shows what it has missed.
//!
//! No group replicates the roster. Each entry has a revision instead, and [`Roster::merge`] gives
//! the same result in any order. So tools may write at the same time, and a host that has missed a
//! change cannot undo it. The file `roster` has the same JSON as the messages.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The most ranges of groups, so that a roster fits into a request. Further groups are not listed.
const MAX_RANGES: usize = 1 << 16;

/// The hosts and the groups that the tool has seen.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Roster {
    hosts: BTreeMap<u32, HostEntry>,
    groups: GroupList,
}

/// Of two entries for a host, the greater one counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
struct HostEntry {
    revision: u64,
    addr: String,
    zone: Option<String>,
    /// The entry of a host that has left stays, and outranks those on hosts that were down.
    has_left: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct GroupList {
    /// 0: the groups were never listed.
    revision: u64,
    /// The first and the last number of each range, in order.
    ranges: Vec<[u32; 2]>,
    /// The groups that a host has deleted since this revision.
    deleted: BTreeSet<u32>,
}

impl Roster {
    /// The id and the address of each host that has not left.
    pub fn hosts(&self) -> impl Iterator<Item = (u32, &str)> {
        let hosts = self.hosts.iter().filter(|(_, entry)| !entry.has_left);
        hosts.map(|(id, entry)| (*id, entry.addr.as_str()))
    }

    /// The zone of a host.
    pub fn zone(&self, node: u32) -> Option<&str> {
        self.hosts.get(&node)?.zone.as_deref()
    }

    /// The last address of a host that has left the cluster.
    pub fn former_addr(&self, node: u32) -> Option<&str> {
        let entry = self.hosts.get(&node).filter(|entry| entry.has_left)?;
        Some(&entry.addr)
    }

    /// Adds a host, or changes its address and zone.
    pub fn set_host(&mut self, node: u32, addr: &str, zone: Option<&str>) {
        let entry = self.hosts.entry(node).or_default();
        if entry.has_left || entry.addr != addr || entry.zone.as_deref() != zone {
            *entry = HostEntry {
                revision: entry.revision.saturating_add(1),
                addr: addr.into(),
                zone: zone.map(String::from),
                has_left: false,
            };
        }
    }

    /// Records that a host has left, if it is listed.
    pub fn forget_host(&mut self, node: u32) {
        if let Some(entry) = self.hosts.get_mut(&node).filter(|it| !it.has_left) {
            entry.revision = entry.revision.saturating_add(1);
            entry.zone = None;
            entry.has_left = true;
        }
    }

    /// Whether the groups were ever listed.
    pub fn lists_groups(&self) -> bool {
        self.groups.revision > 0
    }

    /// The listed groups, in order.
    pub fn groups(&self) -> impl Iterator<Item = u32> {
        let listed = self.groups.ranges.iter().flat_map(|it| it[0]..=it[1]);
        listed.filter(|group| !self.groups.deleted.contains(group))
    }

    /// The groups that a host has deleted. Other hosts may still have them.
    pub fn deleted_groups(&self) -> &BTreeSet<u32> {
        &self.groups.deleted
    }

    /// Lists a group, or takes it off the list. The other groups stay as they are.
    pub fn set_listed(&mut self, group: u32, is_listed: bool) {
        let mut deleted = self.groups.deleted.clone();
        deleted.remove(&group);
        let others = self.groups().filter(|it| *it != group);
        let groups = others.chain(is_listed.then_some(group)).collect();
        self.set_groups_and_deleted(groups, deleted);
    }

    /// Lists exactly these groups, and these [deleted ones](Self::deleted_groups).
    pub fn set_groups_and_deleted(&mut self, mut groups: BTreeSet<u32>, deleted: BTreeSet<u32>) {
        let is_same = deleted == self.groups.deleted && self.groups().eq(groups.iter().copied());
        if !is_same || !self.lists_groups() {
            groups.extend(&deleted);
            self.set_groups(&groups);
            self.groups.deleted = deleted;
        }
    }

    /// Lists exactly these groups.
    pub fn set_groups(&mut self, groups: &BTreeSet<u32>) {
        let groups = Vec::from_iter(groups.iter().copied());
        let runs = groups.chunk_by(|a, b| a + 1 == *b).take(MAX_RANGES);
        let ranges = Vec::from_iter(runs.map(|run| [run[0], run[run.len() - 1]]));
        if !self.lists_groups() || ranges != self.groups.ranges || !self.groups.deleted.is_empty() {
            self.groups = GroupList {
                revision: self.groups.revision.saturating_add(1),
                ranges,
                deleted: BTreeSet::new(),
            };
        }
    }

    /// Marks a group as deleted, without a new revision: hosts do that independently.
    pub(crate) fn forget_group(&mut self, group: u32) {
        let ranges = &self.groups.ranges;
        let range = ranges.get(ranges.partition_point(|it| it[1] < group));
        if range.is_some_and(|it| it[0] <= group) {
            self.groups.deleted.insert(group);
        }
    }

    /// Takes the later of each entry.
    pub fn merge(&mut self, other: &Self) {
        for (node, theirs) in &other.hosts {
            if self.hosts.get(node).is_none_or(|own| own < theirs) {
                self.hosts.insert(*node, theirs.clone());
            }
        }
        let (own, theirs) = (&mut self.groups, &other.groups);
        if own.revision < theirs.revision {
            own.clone_from(theirs);
        } else if own.revision == theirs.revision {
            own.deleted.extend(&theirs.deleted);
            if own.ranges < theirs.ranges {
                own.ranges.clone_from(&theirs.ranges);
            }
        }
    }

    /// The content of the file `roster`.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("its keys are numbers and names")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first() -> Roster {
        let mut roster = Roster::default();
        roster.set_host(1, "one:7100", Some("a"));
        roster.set_host(2, "two:7100", None);
        roster.set_groups(&[0, 1, 2, 7, u32::MAX].into());
        roster
    }

    /// Every later release has to read this text from the file.
    #[test]
    fn the_stored_form_stays() {
        let text = r#"{"hosts":{"1":{"revision":1,"addr":"one:7100","zone":"a","has_left":false},"2":{"revision":2,"addr":"two:7100","zone":null,"has_left":true}},"groups":{"revision":1,"ranges":[[0,2],[7,7],[4294967295,4294967295]],"deleted":[7]}}"#;
        let mut roster = first();
        roster.forget_host(2);
        roster.forget_group(7);
        roster.forget_group(5);
        assert_eq!(roster.to_bytes(), text.as_bytes());
        assert_eq!(serde_json::from_str::<Roster>(text).expect("valid"), roster);
    }

    #[test]
    fn changes_on_different_hosts_merge_alike_in_any_order() {
        let changes: [fn(&mut Roster); 6] = [
            |_| (),
            |it| it.forget_host(2),
            |it| it.set_host(1, "one:7100", Some("b")),
            |it| it.set_host(1, "one:7100", Some("c")),
            |it| it.forget_group(0),
            |it| it.forget_group(7),
        ];
        let mut copies = changes.map(|change| {
            let mut copy = first();
            change(&mut copy);
            copy
        });
        for turn in 0..2 * copies.len() {
            copies.rotate_left(1);
            if turn == copies.len() {
                copies.reverse();
            }
            let mut merged = Roster::default();
            copies.iter().for_each(|copy| merged.merge(copy));
            assert_eq!(Vec::from_iter(merged.hosts()), [(1, "one:7100")]);
            assert_eq!(merged.former_addr(2), Some("two:7100"));
            assert_eq!(merged.zone(1), Some("c"));
            assert_eq!(Vec::from_iter(merged.groups()), [1, 2, u32::MAX]);
        }
    }

    #[test]
    fn a_host_and_a_group_that_return_outrank_their_removal() {
        let mut stale = first();
        stale.forget_host(2);
        stale.forget_group(7);
        let mut later = stale.clone();
        later.set_host(2, "two:7100", None);
        later.set_groups(&first().groups().collect());
        stale.merge(&later);
        let first = first();
        assert!(stale.hosts().eq(first.hosts()) && stale.groups().eq(first.groups()));
    }
}
