//! The *uid* of a cluster of hosts: it tells clusters apart that have the same name, such as a
//! restored copy and its original.
//!
//! Hosts cannot agree on a random number by themselves, but the members of each group have done so:
//! the random half of the history id in the group's log. So a uid is the number of a group, the
//! *anchor*, and that random half. A cluster takes its lowest group as the anchor, and a restore
//! makes a new random half.
//!
//! Two uids *conflict* if they have the same anchor and different numbers, which proves that there
//! are two clusters. Different anchors prove nothing: the hosts may not have heard of the lowest
//! group yet, or share no group. The random halves of a group that both have decide then, as they
//! do for nodes with a single group, which need no uid.
//!
//! ```text
//!  63        32    31     30        0
//!  ├─ anchor ─┼ stored ┼─ number ─┤        0: no uid
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const STORED: u64 = 1 << 31;

/// The uid of a cluster. The default stands for none, and conflicts with no other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterUid(pub u64);

impl ClusterUid {
    /// The uid with this anchor, and with 31 bits of `random`.
    pub fn new(anchor: u32, random: u32) -> Self {
        Self(u64::from(anchor) << 32 | u64::from(random >> 1).max(1))
    }

    /// The group that the uid is from; `None` without a uid.
    pub fn anchor(self) -> Option<u32> {
        (self.0 != 0).then_some((self.0 >> 32) as u32)
    }

    /// The same uid, marked as one that an operator's command has stored on the hosts.
    #[must_use]
    pub fn stored(self) -> Self {
        self.anchor().map_or(self, |_| Self(self.0 | STORED))
    }

    fn is_stored(self) -> bool {
        self.0 & STORED != 0
    }

    /// Whether both are the same uid, stored or not.
    pub fn is_same(self, other: Self) -> bool {
        self.stored() == other.stored()
    }

    /// Whether the two uids are of different clusters.
    pub fn conflicts(self, other: Self) -> bool {
        self.anchor() == other.anchor() && !self.is_same(other)
    }

    /// Whether two hosts refuse each other's connections. A host that has bootstrapped its groups
    /// anew, on an empty volume, has no stored uid: it has to meet the others in order to exclude
    /// itself.
    pub(crate) fn refuses(self, other: Self) -> bool {
        self.is_stored() && other.is_stored() && self.conflicts(other)
    }

    /// The one of two uids that a cluster keeps: a stored one, or else the lower one.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        std::cmp::min_by_key(self, other, |it| (it.0 == 0, !it.is_stored(), it.0))
    }
}

impl fmt::Display for ClusterUid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.anchor() {
            Some(anchor) => write!(f, "{anchor}-{:08x}", self.0 & (STORED - 1)),
            None => f.write_str("none"),
        }
    }
}

/// The uid of this host's cluster. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct OwnUid(Arc<AtomicU64>);

impl OwnUid {
    /// The present uid.
    #[inline]
    pub fn get(&self) -> ClusterUid {
        ClusterUid(self.0.load(Ordering::Relaxed))
    }

    /// Replaces the uid.
    pub fn set(&self, uid: ClusterUid) {
        self.0.store(uid.0, Ordering::Relaxed);
    }

    /// Takes a uid that is known to be of this cluster, if the cluster keeps that one.
    pub fn join(&self, uid: ClusterUid) {
        let joined = |own| ClusterUid(own).join(uid).0;
        self.0.update(Ordering::Relaxed, Ordering::Relaxed, joined);
    }
}

/// The uids of the hosts that a client or a tool has used, by their anchors.
#[derive(Clone, Debug, Default)]
pub struct UsedUids(BTreeMap<u32, ClusterUid>);

impl UsedUids {
    /// The used uid with which `uid` conflicts.
    pub fn conflict(&self, uid: ClusterUid) -> Option<ClusterUid> {
        let used = self.0.get(&uid.anchor()?)?;
        used.conflicts(uid).then_some(*used)
    }

    /// Adds a uid, unless it conflicts.
    pub fn add(&mut self, uid: ClusterUid) {
        if let Some(anchor) = uid.anchor().filter(|_| self.conflict(uid).is_none()) {
            let used = self.0.entry(anchor).or_default();
            *used = used.join(uid);
        }
    }

    /// The uid of the cluster.
    pub fn joined(&self) -> ClusterUid {
        let all = self.0.values().copied();
        all.fold(ClusterUid::default(), ClusterUid::join)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_anchor_with_two_numbers_proves_two_clusters() {
        let [original, copy, team] =
            [(0, 10), (0, 20), (1, 30)].map(|it| ClusterUid::new(it.0, it.1));
        let none = ClusterUid::default();
        assert!(original.conflicts(copy) && original.stored().conflicts(copy));
        for other in [none, team, team.stored(), original.stored()] {
            assert!(!original.conflicts(other) && !other.conflicts(original));
        }
        assert!(!none.conflicts(none) && !original.refuses(copy.stored()));

        assert_eq!(none.join(team).join(original), original);
        assert_eq!(original.join(team.stored()), team.stored());
        let mut used = UsedUids::default();
        [team, original, copy]
            .into_iter()
            .for_each(|it| used.add(it));
        assert_eq!(used.conflict(copy), Some(original));
        assert_eq!(used.joined(), original);
    }
}
