//! The format level that each peer has announced last (`wire/level.rs`). The network stage writes it, and any stage may ask before it
//! uses a new kind of entry, message or snapshot. Asking takes a lock, so it is not for the path of an entry.

use std::sync::{Mutex, MutexGuard, PoisonError};

use storage::Membership;

use crate::wire::level::Level;

/// Maximum peers that are remembered: any node of the cluster can connect.
const MAX_PEERS: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct PeerLevels(Mutex<Vec<(u64, Level)>>);

impl PeerLevels {
    pub(crate) fn set(&self, peer: u64, level: Level) {
        let mut levels = self.locked();
        levels.retain(|known| known.0 != peer);
        if levels.len() < MAX_PEERS {
            levels.reserve_exact(1); // There are few.
            levels.push((peer, level));
        }
    }

    /// The base level if the peer has not connected since this node started.
    pub(crate) fn of(&self, peer: u64) -> Level {
        let levels = self.locked();
        let found = levels.iter().find(|known| known.0 == peer);
        found.map_or(Level::BASE, |known| known.1)
    }

    /// The highest level that all of these members read, learners included. `own`: this node.
    pub(crate) fn common(&self, members: &Membership, own: u64) -> Level {
        let others = members.members().iter().filter(|member| member.id != own);
        others.fold(Level::OWN, |level, member| level.min(self.of(member.id)))
    }

    /// Like [`common`](Self::common), without the members that have not connected.
    pub(crate) fn lowest(&self, members: &Membership) -> Level {
        let levels = self.locked();
        let announced = levels
            .iter()
            .filter(|(id, _)| members.member(*id).is_some());
        announced.fold(Level::OWN, |lowest, (_, level)| lowest.min(*level))
    }

    fn locked(&self) -> MutexGuard<'_, Vec<(u64, Level)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use storage::Member;

    use super::*;

    #[test]
    fn a_level_is_common_when_every_member_has_announced_it() {
        let members = (1..=3).map(|id| Member::voter(id, ""));
        let members = Membership::new(7, 0, members.collect()).expect("three members");
        let levels = PeerLevels::default();
        levels.set(2, Level::from_bits(9));
        assert_eq!(levels.common(&members, 1), Level::BASE, "3 is unknown");
        assert_eq!(levels.lowest(&members), Level::OWN);
        levels.set(3, Level::BASE);
        assert_eq!(levels.lowest(&members), Level::BASE);
        assert_eq!(levels.common(&members, 1), Level::BASE);
        levels.set(3, Level::from_bits(9));
        levels.set(4, Level::BASE); // No member.
        assert_eq!(levels.common(&members, 1), Level::OWN);
        assert_eq!(levels.lowest(&members), Level::OWN);
    }
}
