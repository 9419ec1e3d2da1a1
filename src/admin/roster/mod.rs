//! The *roster*: the uid of a cluster, its hosts, and its groups. The tool writes the roster to
//! every host, and reads it in each survey. So one host leads the tool to all others, and the tool
//! notices a host or a group that a survey has missed.
//!
//! No Raft group replicates the roster, because the tool needs it most when majorities are lost.
//! Instead, each fact only moves forward, and [`Roster::merge`] keeps the later value of each:
//!
//! | fact | how it moves forward |
//! |---|---|
//! | the state of a host | active, draining, removed; adding the host again begins its next *life* |
//! | the address and zone of a host | by a version number |
//! | the generation of a group | upwards; a new generation resets the group's other facts |
//! | the deletion of a generation | once, and for ever |
//! | the wanted number of voters | by a version number |
//! | the voters that have deleted their replicas | the set grows, until the group has a later member list |
//!
//! The merge is commutative, associative and idempotent, as in a state-based CRDT. So several tools
//! may write at the same time, and a host that has missed a change cannot undo it.
//!
//! For example, the operator drains host C while host B is down. B returns with a roster in which C
//! is active. Both entries are of the same life, and *draining* is later than *active*, so C stays
//! draining. If the operator adds C again, its next life wins over every state of the earlier life.
//!
//! The file `roster` has the same JSON as the messages.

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

/// The most runs of groups (`runs.rs`) in one request. A run takes up to 200 bytes, and a request
/// may have 2 MiB.
const RUNS_PER_PIECE: usize = 4096;

/// The hosts and the groups that the tool has seen.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Roster {
    uid: u64,
    hosts: BTreeMap<u32, HostEntry>,
    /// A survey that missed no host and no group has listed the groups, so `groups` is complete.
    lists_groups: bool,
    groups: Runs<GroupEntry>,
}

/// The state of a host in its present life. A later variant wins a merge.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostState {
    /// The host takes replicas.
    #[default]
    Active,
    /// The host takes no new replica, and its replicas are to move to other hosts.
    Draining,
    /// The host has left all groups, and no survey looks for it.
    Removed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct HostEntry {
    /// How often the host was added again after a drain or a removal. A higher life wins a merge,
    /// whatever its state.
    life: u64,
    state: HostState,
    /// Counts the changes of the address and the zone. A higher version wins a merge.
    version: u64,
    addr: String,
    zone: Option<String>,
}

/// The facts of a group's latest known generation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct GroupEntry {
    #[serde(skip_serializing_if = "is_default")]
    generation: u16,
    /// This generation was deleted. A deleted generation has no further facts.
    #[serde(skip_serializing_if = "is_default")]
    is_deleted: bool,
    #[serde(skip_serializing_if = "is_default")]
    wanted: Wanted,
    #[serde(skip_serializing_if = "is_default")]
    dropped: Dropped,
}

/// The number of voters that a group should have. A higher version wins a merge, and with equal
/// versions the larger number wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
struct Wanted {
    /// Counts the operator's changes. At 0, `voters` is the number that the group had when it was
    /// first listed.
    version: u64,
    /// The number of voters; 0 if it is unknown.
    voters: usize,
}

/// The voters whose hosts have deleted their replicas of a group.
///
/// A program deletes a group by deleting its replica on each host. A single host cannot tell
/// whether the whole group ends, or only its own replica. So the group counts as ended once a
/// majority of the voters of one member list have deleted their replicas: the rest cannot go on.
///
/// For example, A, B and C vote. After A has deleted its replica, the tool still expects the group.
/// After B has too, the group has ended. But if A got a new replica in between, the group has a
/// later member list, and B's deletion is the only one that counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Dropped {
    /// The log index of the member list that these hosts had. A later list replaces the whole set.
    members: u64,
    /// The number of voters in that member list.
    voters: usize,
    /// The ids of the voters that have deleted their replicas.
    by: BTreeSet<u32>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Roster {
    /// Keeps the later value of each fact. The caller has checked that the uids do not conflict.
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

    /// Splits the roster into pieces that each fit into a request, and that merge to the whole
    /// roster. Only the last piece has `lists_groups`, so a host that gets only the first pieces
    /// does not take its list of groups for complete.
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

    /// Stores a uid that is known to belong to this cluster. Of two uids, the roster keeps the
    /// lower.
    pub fn join_uid(&mut self, uid: ClusterUid) {
        self.uid = self.uid().join(uid.stored()).0;
    }

    /// Reads the content of the file `roster`, whose header has this format `version`.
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

    /// The state of a host; `None` for a host that the cluster has never had.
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

    /// Lists a host, or changes its address and zone. The host's state stays the same.
    pub fn set_place(&mut self, node: u32, addr: &str, zone: Option<&str>) {
        let entry = self.hosts.entry(node).or_default();
        if entry.addr != addr || entry.zone.as_deref() != zone {
            entry.version = entry.version.saturating_add(1);
            entry.addr = addr.into();
            entry.zone = zone.map(String::from);
        }
    }

    /// Moves a listed host forward to `state`, unless the host is in a later state already.
    pub fn advance(&mut self, node: u32, state: HostState) {
        if let Some(entry) = self.hosts.get_mut(&node) {
            entry.state = entry.state.max(state);
        }
    }

    /// Makes a draining or removed host active again, in its next life.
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
    /// Whether the roster has ever had a complete list of the groups.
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

    /// Whether this generation of a group was deleted, or a later generation exists.
    pub fn is_deleted(&self, group: u32, generation: u16) -> bool {
        let entry = self.groups.get(group);
        entry.is_some_and(|it| (generation, false) < (it.generation, it.is_deleted))
    }

    /// The number of voters that a group is to have at least; 0 if that is unknown.
    pub fn wanted_voters(&self, group: u32) -> usize {
        self.groups.get(group).map_or(0, |it| it.wanted.voters)
    }

    /// Lists a group whose member list has the log index `members`. If the wanted number of voters
    /// is unknown, it becomes `voters`; pass 0 to leave it unknown. The deletions of replicas under
    /// an earlier member list are forgotten, since the group has gone on without them.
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

    /// Records that `node` has deleted its replica. The node was one of `voters` voters in the
    /// member list with the log index `members`.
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

    /// Lists a generation of a group, and changes its facts. Does nothing if that generation was
    /// deleted, or a later one exists.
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
        // Two tools may write the same version. The texts break the tie, the same way on all hosts.
        if (self.version, &self.addr, &self.zone) < (other.version, &other.addr, &other.zone) {
            self.version = other.version;
            self.addr.clone_from(&other.addr);
            self.zone.clone_from(&other.zone);
        }
    }
}

impl GroupEntry {
    /// Whether the tool has deleted the group, or a majority of its voters have deleted their
    /// replicas.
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
