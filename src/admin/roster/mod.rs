//! The *roster*: the uid of a cluster, its hosts, and its groups. The tool writes it to every host,
//! and reads it in each survey. So one host leads to all others, and a survey shows what it has
//! missed.
//!
//! No group replicates the roster, because the tool needs it most when majorities are lost. It has
//! only facts that move forward instead, and [`Roster::merge`] takes the later one of each:
//!
//! | fact | moves |
//! |---|---|
//! | the state of a host | active, draining, removed; only an addition begins the next life |
//! | its address and zone | by version |
//! | the generation of a group | up; the other facts of the group begin anew with it |
//! | its deletion | once |
//! | its wanted number of voters | by version |
//! | the voters that have deleted their replicas | grow, until the group has later members |
//!
//! So the merge is a join: tools may write at the same time, and a host that has missed a change
//! cannot undo it. The file `roster` has the same JSON as the messages.

mod runs;
#[cfg(test)]
mod tests;
mod version_1;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use net::ClusterUid;
use serde::{Deserialize, Serialize};

use runs::Runs;
use version_1::RosterVersion1;

/// The runs of groups in one request. Each takes up to 200 bytes, and a request 2 MiB.
const RUNS_PER_PIECE: usize = 4096;

/// The hosts and the groups that the tool has seen.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Roster {
    uid: u64,
    hosts: BTreeMap<u32, HostEntry>,
    /// A survey without a gap has listed the groups.
    lists_groups: bool,
    groups: Runs<GroupEntry>,
}

/// How far a host has come in its present life.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostState {
    /// The host takes replicas.
    #[default]
    Active,
    /// The host takes no replica, and is to lose those that it has.
    Draining,
    /// The host has left all groups, and no survey looks for it.
    Removed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct HostEntry {
    life: u64,
    state: HostState,
    /// The version of the address and the zone.
    version: u64,
    addr: String,
    zone: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct GroupEntry {
    #[serde(skip_serializing_if = "is_default")]
    generation: u16,
    /// A deleted generation has no further facts.
    #[serde(skip_serializing_if = "is_default")]
    is_deleted: bool,
    #[serde(skip_serializing_if = "is_default")]
    wanted: Wanted,
    #[serde(skip_serializing_if = "is_default")]
    dropped: Dropped,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
struct Wanted {
    /// 0: the number that the group had when it was listed.
    version: u64,
    /// 0: unknown.
    voters: usize,
}

/// The voters whose hosts have deleted their replicas. A host cannot tell the end of a group from
/// that of its own replica, but a group cannot go on without a majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Dropped {
    /// The entry of the members that these hosts had.
    members: u64,
    /// The number of voters among those members.
    voters: usize,
    by: BTreeSet<u32>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Roster {
    /// Takes the later of each fact. The caller has checked that the uids do not conflict.
    pub fn merge(&mut self, other: &Self) {
        self.join_uid(other.uid());
        self.lists_groups |= other.lists_groups;
        for (node, theirs) in &other.hosts {
            self.hosts.entry(*node).or_default().join(theirs);
        }
        for (groups, theirs) in other.groups.iter() {
            self.groups.change(groups, |own| own.join(theirs));
        }
    }

    /// Splits the roster into pieces that fit into requests, and merge to the whole. Only the last
    /// one says that the groups are listed.
    pub fn pieces(&self) -> Vec<Self> {
        let mut runs = self
            .groups
            .iter()
            .map(|(groups, it)| (groups, it.clone()))
            .peekable();
        let mut pieces = Vec::new();
        while pieces.is_empty() || runs.peek().is_some() {
            pieces.push(Self {
                uid: self.uid,
                hosts: self.hosts.clone(),
                groups: runs.by_ref().take(RUNS_PER_PIECE).collect(),
                lists_groups: self.lists_groups && runs.peek().is_none(),
            });
        }
        pieces
    }

    /// The uid of the cluster.
    pub fn uid(&self) -> ClusterUid {
        ClusterUid(self.uid)
    }

    /// Stores a uid that is known to be of this cluster.
    pub fn join_uid(&mut self, uid: ClusterUid) {
        self.uid = self.uid().join(uid.stored()).0;
    }

    /// Reads the content of the file `roster`.
    pub(crate) fn from_bytes(version: u16, bytes: &[u8]) -> serde_json::Result<Self> {
        match version {
            1 => serde_json::from_slice::<RosterVersion1>(bytes).map(Self::from),
            _ => serde_json::from_slice(bytes),
        }
    }

    /// The content of the file `roster`.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("its keys are numbers and names")
    }
}

/// # Hosts
impl Roster {
    /// The id and the address of each host that is not removed.
    pub fn hosts(&self) -> impl Iterator<Item = (u32, &str)> {
        let hosts = self.hosts.iter();
        let present = hosts.filter(|(_, entry)| entry.state != HostState::Removed);
        present.map(|(id, entry)| (*id, entry.addr.as_str()))
    }

    /// Each host that the cluster has ever had, with its state.
    pub fn states(&self) -> impl Iterator<Item = (u32, HostState)> {
        self.hosts.iter().map(|(id, entry)| (*id, entry.state))
    }

    /// `None` for a host that the cluster has never had.
    pub fn state(&self, node: u32) -> Option<HostState> {
        Some(self.hosts.get(&node)?.state)
    }

    /// The last address of a host.
    pub fn addr(&self, node: u32) -> Option<&str> {
        Some(&self.hosts.get(&node)?.addr)
    }

    /// The last zone of a host.
    pub fn zone(&self, node: u32) -> Option<&str> {
        self.hosts.get(&node)?.zone.as_deref()
    }

    /// Lists a host, or changes its address and zone. Its state stays.
    pub fn set_place(&mut self, node: u32, addr: &str, zone: Option<&str>) {
        let entry = self.hosts.entry(node).or_default();
        if entry.addr != addr || entry.zone.as_deref() != zone {
            entry.version = entry.version.saturating_add(1);
            entry.addr = addr.into();
            entry.zone = zone.map(String::from);
        }
    }

    /// Moves a listed host on to `state`, unless it has come further.
    pub fn advance(&mut self, node: u32, state: HostState) {
        if let Some(entry) = self.hosts.get_mut(&node) {
            entry.state = entry.state.max(state);
        }
    }

    /// Begins the next life of a host that is draining or removed.
    pub fn activate(&mut self, node: u32) {
        let entry = self.hosts.get_mut(&node);
        if let Some(entry) = entry.filter(|it| it.state != HostState::Active) {
            entry.life = entry.life.saturating_add(1);
            entry.state = HostState::Active;
        }
    }
}

/// # Groups
impl Roster {
    /// Whether the groups were ever listed.
    pub fn lists_groups(&self) -> bool {
        self.lists_groups
    }

    /// Records that all groups have been listed.
    pub fn complete_groups(&mut self) {
        self.lists_groups = true;
    }

    /// The listed groups that have not ended, in order.
    pub fn groups(&self) -> impl Iterator<Item = u32> {
        let groups = self.groups.iter().filter(|(_, entry)| !entry.has_ended());
        groups.flat_map(|(groups, _)| groups)
    }

    /// The latest generation of a group; `None` for one that was never listed or deleted.
    pub fn generation(&self, group: u32) -> Option<u16> {
        Some(self.groups.get(group)?.generation)
    }

    /// Whether this generation of a group was deleted, or has a successor.
    pub fn is_deleted(&self, group: u32, generation: u16) -> bool {
        let entry = self.groups.get(group);
        entry.is_some_and(|it| (generation, false) < (it.generation, it.is_deleted))
    }

    /// The number of voters that a group is to have at least; 0 if that is unknown.
    pub fn wanted_voters(&self, group: u32) -> usize {
        self.groups.get(group).map_or(0, |it| it.wanted.voters)
    }

    /// Lists a group that has the members of entry `members`. The number of its `voters` becomes
    /// the wanted one, unless that is known; 0 for none.
    pub fn list_group(&mut self, group: u32, generation: u16, members: u64, voters: usize) {
        self.change_group(group, generation, |entry| {
            if entry.wanted.voters == 0 {
                entry.wanted.voters = voters;
            }
            if !entry.dropped.by.is_empty() {
                entry.dropped.join(&Dropped {
                    members,
                    ..Dropped::default()
                });
            }
        });
    }

    /// Changes the wanted number of voters of a listed group.
    pub fn set_wanted_voters(&mut self, group: u32, voters: usize) {
        let entry = self.groups.get(group).filter(|it| !it.is_deleted);
        if let Some(entry) = entry.filter(|it| it.wanted.voters != voters) {
            let version = entry.wanted.version.saturating_add(1);
            self.groups
                .change(group..=group, |it| it.wanted = Wanted { version, voters });
        }
    }

    /// Records the deletion of a generation of a group.
    pub fn delete_group(&mut self, group: u32, generation: u16) {
        let deleted = GroupEntry {
            generation,
            is_deleted: true,
            ..GroupEntry::default()
        };
        self.groups.change(group..=group, |it| it.join(&deleted));
    }

    /// Records that `node`, one of so many `voters` in the members of entry `members`, has deleted
    /// its replica.
    pub(crate) fn drop_replica(
        &mut self,
        (group, generation): (u32, u16),
        node: u32,
        members: u64,
        voters: usize,
    ) {
        let by = [node].into();
        let dropped = Dropped {
            members,
            voters,
            by,
        };
        self.change_group(group, generation, |entry| entry.dropped.join(&dropped));
    }

    /// Lists a generation of a group, and changes its facts unless it is deleted.
    fn change_group(&mut self, group: u32, generation: u16, change: impl Fn(&mut GroupEntry)) {
        if !self.is_deleted(group, generation) {
            self.groups.change(group..=group, |entry| {
                entry.join(&GroupEntry {
                    generation,
                    ..GroupEntry::default()
                });
                change(entry);
            });
        }
    }
}

impl HostEntry {
    fn join(&mut self, other: &Self) {
        (self.life, self.state) = (self.life, self.state).max((other.life, other.state));
        if (self.version, &self.addr, &self.zone) < (other.version, &other.addr, &other.zone) {
            self.version = other.version;
            self.addr.clone_from(&other.addr);
            self.zone.clone_from(&other.zone);
        }
    }
}

impl GroupEntry {
    fn has_ended(&self) -> bool {
        self.is_deleted || self.dropped.voters < 2 * self.dropped.by.len()
    }

    fn join(&mut self, other: &Self) {
        match (self.generation, self.is_deleted).cmp(&(other.generation, other.is_deleted)) {
            Ordering::Less => self.clone_from(other),
            Ordering::Equal => {
                self.wanted = self.wanted.max(other.wanted);
                self.dropped.join(&other.dropped);
            }
            Ordering::Greater => {}
        }
    }
}

impl Dropped {
    fn join(&mut self, other: &Self) {
        match (self.members, self.voters).cmp(&(other.members, other.voters)) {
            Ordering::Less => self.clone_from(other),
            Ordering::Equal => self.by.extend(&other.by),
            Ordering::Greater => {}
        }
    }
}
