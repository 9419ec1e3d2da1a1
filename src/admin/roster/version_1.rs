//! Reads version 1 of the file `roster`, which release 0.1.5 wrote. A host keeps such a file until
//! the tool stores a new roster.
//!
//! Version 1 records that some host has deleted a group, but not which host, nor how many. Such a
//! group is *doubtful*: it may have ended, or may go on at hosts that do not answer.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::runs::Runs;
use super::{Dropped, GroupEntry, HostEntry, HostState, Roster};

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct RosterVersion1 {
    hosts: BTreeMap<u32, Host>,
    groups: Groups,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Host {
    revision: u64,
    addr: String,
    zone: Option<String>,
    has_left: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Groups {
    /// 0 if the groups were never listed.
    revision: u64,
    /// The first and the last group number of each range.
    ranges: Vec<[u32; 2]>,
    /// The groups that some host has deleted.
    deleted: BTreeSet<u32>,
}

impl From<RosterVersion1> for Roster {
    fn from(RosterVersion1 { hosts, groups }: RosterVersion1) -> Self {
        // Each revision becomes a life, so that the entry with the higher revision wins a merge.
        let entry = |host: Host| HostEntry {
            life: host.revision,
            state: if host.has_left {
                HostState::Removed
            } else {
                HostState::Active
            },
            version: host.revision,
            addr: host.addr,
            zone: host.zone,
        };
        let listed = |[first, last]: [u32; 2]| (first..=last, GroupEntry::default());
        let mut entries = Runs::from_iter(groups.ranges.into_iter().map(listed));
        for group in groups.deleted {
            entries.change(group..=group, |it| it.dropped = by_unknown_host(0));
        }
        Self {
            uid: 0,
            hosts: hosts.into_iter().map(|(id, it)| (id, entry(it))).collect(),
            lists_groups: groups.revision > 0,
            groups: entries,
        }
    }
}

/// A deletion by a host that version 1 does not name; node id 0 stands for that host. `voters` is 0
/// while the group is doubtful, and 1 once the group is known to have ended. Either value makes the
/// deletion a majority, and 1 wins a merge with 0.
fn by_unknown_host(voters: usize) -> Dropped {
    Dropped {
        members: 0,
        voters,
        by: [0].into(),
    }
}

/// # Deletions in version 1
impl Roster {
    /// The doubtful groups: version 1 records their deletion by some host, but they may go on at a
    /// silent host. They are not among the [`groups`](Self::groups), unless a survey finds and
    /// lists them.
    pub fn doubtful_groups(&self) -> impl Iterator<Item = u32> {
        let (runs, doubtful) = (self.groups.iter(), by_unknown_host(0));
        let runs = runs.filter(move |(_, entry)| entry.dropped == doubtful);
        runs.flat_map(|(groups, _)| groups)
    }

    /// Records that a [doubtful](Self::doubtful_groups) group has ended, since no host has it open.
    pub fn end_doubtful_group(&mut self, group: u32) {
        let ended = by_unknown_host(1);
        self.groups
            .change(group..=group, |it| it.dropped.join(&ended));
    }
}
