//! The roster of 0.1.5, in its files and in the reports of its hosts.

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
    /// 0: the groups were never listed.
    revision: u64,
    /// The first and the last number of each range.
    ranges: Vec<[u32; 2]>,
    /// The groups that some host has deleted.
    deleted: BTreeSet<u32>,
}

impl From<RosterVersion1> for Roster {
    fn from(RosterVersion1 { hosts, groups }: RosterVersion1) -> Self {
        // Each revision is a life, so that the merge keeps the order of two entries.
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
            // The host is unknown. The group counts as ended, until a survey finds it.
            let dropped = Dropped {
                members: 0,
                voters: 1,
                by: [0].into(),
            };
            entries.change(group..=group, |it| it.dropped.clone_from(&dropped));
        }
        Self {
            uid: 0,
            hosts: hosts.into_iter().map(|(id, it)| (id, entry(it))).collect(),
            lists_groups: groups.revision > 0,
            groups: entries,
        }
    }
}
