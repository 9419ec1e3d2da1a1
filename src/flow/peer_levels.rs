//! The format level (`wire/level.rs`) and the version of the commands that each peer has announced
//! last. The network stage writes both values, and any stage may check them before using a new kind
//! of entry, message or snapshot. Readers do not wait for each other.

use std::fmt;
use std::sync::RwLockReadGuard;

use storage::lock::RwLock;
use storage::{Member, Membership};

use crate::flow::members::seat_of;
use crate::flow::writers::NetworkWriter;
use crate::life_cycle::Seat;
use crate::wire::level::Level;

/// A new kind of entry or snapshot cannot be written yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeldBack {
    pub(crate) member: u64,
}

impl fmt::Display for HeldBack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let member = self.member;
        write!(
            f,
            "node {member} has not announced a release that reads them; upgrade and start it, or remove it from the members"
        )
    }
}

#[derive(Debug, Default)]
pub(crate) struct Announced {
    peer: u64,
    /// `None`: the peer has connected only before this node started.
    level: Option<Level>,
    address: u32,
    command_version: u16,
    connection: u32,
}

#[derive(Debug, Default)]
pub(crate) struct PeerLevels(RwLock<Vec<Announced>>);

impl PeerLevels {
    /// `known`: the peers on disk, each with the incarnation of its directory.
    pub(crate) fn new(known: &[(u64, u64)]) -> Self {
        let unheard = known.iter().map(|&(peer, _)| Announced {
            peer,
            ..Announced::default()
        });
        Self(RwLock::new(unheard.collect()))
    }

    /// `address`: `Place::address`.
    pub(crate) fn set(
        &self,
        _: &NetworkWriter,
        peer: u64,
        level: Level,
        address: u32,
        command_version: u16,
    ) {
        let mut levels = self.0.write();
        let connection = connection_of(&levels, peer).wrapping_add(1);
        levels.retain(|known| known.peer != peer);
        levels.reserve_exact(1); // There are few.
        levels.push(Announced {
            peer,
            level: Some(level),
            address,
            command_version,
            connection,
        });
    }

    /// Forgets the peers that admission has forgotten.
    pub(crate) fn retain(&self, _: &NetworkWriter, keeps: impl Fn(u64) -> bool) {
        let mut levels = self.0.write();
        levels.retain(|known| keeps(known.peer));
    }

    /// Whether the peer has connected, and is not forgotten. Other stages use the answer to prune
    /// their tables.
    pub(crate) fn remembers(&self, peer: u64) -> bool {
        self.read().iter().any(|known| known.peer == peer)
    }

    /// The base level if the peer has not connected since this node started.
    pub(crate) fn of(&self, peer: u64) -> Level {
        announced(&self.read(), peer).unwrap_or(Level::BASE)
    }

    /// The checksum of the address that the peer last announced, or 0.
    pub(crate) fn address_of(&self, peer: u64) -> u32 {
        let levels = self.read();
        levels
            .iter()
            .find(|known| known.peer == peer)
            .map_or(0, |known| known.address)
    }

    /// The version of the commands that the peer last announced, or 0.
    pub(crate) fn command_version_of(&self, peer: u64) -> u16 {
        let levels = self.read();
        let found = levels.iter().find(|known| known.peer == peer);
        found.map_or(0, |known| known.command_version)
    }

    /// A number that changes with each connection of the peer.
    pub(crate) fn connection_of(&self, peer: u64) -> u32 {
        connection_of(&self.read(), peer)
    }

    /// Whether the peer has an open seat, or is a learner that has never run as far as the log and
    /// this directory show.
    pub(crate) fn has_never_run(&self, members: &Membership, peer: &Member) -> bool {
        match seat_of(members, peer.id) {
            Seat::Open => true,
            Seat::None => {
                let has_connected = self.remembers(peer.id);
                members.author().is_some() && !peer.has_confirmed_address() && !has_connected
            }
            Seat::Founder | Seat::Held(_) => false,
        }
    }

    /// A member that may be unable to read the kinds of `level`, if any. `own`: this node.
    pub(crate) fn holds_back(&self, level: Level, members: &Membership, own: u64) -> Option<u64> {
        let (levels, assumed) = (self.read(), Level::ASSUMED.max(of_seats(members)));
        let mut others = members.members().iter().filter(|member| member.id != own);
        let behind = others.find(|member| announced(&levels, member.id).unwrap_or(assumed) < level);
        behind.map(|member| member.id)
    }

    /// The highest level that all of these members read, learners included. `own`: this node.
    pub(crate) fn common(&self, members: &Membership, own: u64) -> Level {
        let others = members.members().iter().filter(|member| member.id != own);
        let (levels, assumed) = (self.read(), of_seats(members));
        let each = others.map(|member| announced(&levels, member.id).unwrap_or(assumed));
        each.fold(Level::OWN, Level::min)
    }

    /// Like [`common`](Self::common), without the members that have not connected.
    pub(crate) fn lowest(&self, members: &Membership) -> Level {
        let levels = self.read();
        let announced = levels
            .iter()
            .filter(|known| members.member(known.peer).is_some());
        announced
            .filter_map(|known| known.level)
            .fold(Level::OWN, Level::min)
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Vec<Announced>> {
        self.0.read_stable()
    }
}

fn announced(levels: &[Announced], peer: u64) -> Option<Level> {
    let found = levels.iter().find(|known| known.peer == peer);
    found?.level
}

fn connection_of(levels: &[Announced], peer: u64) -> u32 {
    let found = levels.iter().find(|known| known.peer == peer);
    found.map_or(0, |known| known.connection)
}

/// The level assumed for a member that has not connected. A group has seats only if it was founded
/// at `Level::SEATS`, or all members have announced that level.
fn of_seats(members: &Membership) -> Level {
    members.author().map_or(Level::BASE, |_| Level::SEATS)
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
        levels.set(&NetworkWriter::default(), 2, Level::from_bits(9), 0, 0);
        assert_eq!(levels.common(&members, 1), Level::BASE, "3 is unknown");
        assert_eq!(levels.lowest(&members), Level::OWN);
        levels.set(&NetworkWriter::default(), 3, Level::BASE, 0, 0);
        assert_eq!(levels.lowest(&members), Level::BASE);
        assert_eq!(levels.common(&members, 1), Level::BASE);
        levels.set(&NetworkWriter::default(), 3, Level::from_bits(9), 0, 0);
        levels.set(&NetworkWriter::default(), 4, Level::BASE, 0, 0); // No member.
        assert_eq!(levels.common(&members, 1), Level::OWN);
        assert_eq!(levels.lowest(&members), Level::OWN);
    }

    #[test]
    fn a_member_that_has_not_connected_holds_back_only_later_levels() {
        let members = (1..=3).map(|id| Member::voter(id, ""));
        let members = Membership::new(7, 0, members.collect()).expect("three members");
        let (levels, later) = (PeerLevels::default(), Level::from_bits(9));
        let holds_back = || [Level::ASSUMED, later].map(|it| levels.holds_back(it, &members, 1));
        levels.set(&NetworkWriter::default(), 2, later, 0, 0);
        levels.set(&NetworkWriter::default(), 4, Level::BASE, 0, 0); // No member.
        assert_eq!(holds_back(), [None, Some(3)]);
        levels.set(&NetworkWriter::default(), 3, Level::BASE, 0, 0);
        assert_eq!(holds_back(), [Some(3), Some(3)]);
        levels.set(&NetworkWriter::default(), 3, later, 0, 0);
        assert_eq!(holds_back(), [None, None]);
    }
}
