//! The format level (`wire/level.rs`) and the version of the commands that each peer has announced
//! last. The network stage writes both values, and any stage may read them. Readers do not wait
//! for each other.

use std::sync::RwLockReadGuard;

use storage::lock::RwLock;
use storage::{Incarnation, Member, Membership};

use crate::flow::links::writers::NetworkWriter;
use crate::life_cycle::members::voter_record_of;
use crate::life_cycle::rules::VoterRecord;
use crate::types::NodeId;
use crate::wire::level::Level;

#[derive(Debug)]
pub(crate) struct Announced {
    peer: NodeId,
    /// `None`: the peer has connected only before this node started. Below `Level::OLDEST`: the
    /// peer was refused.
    level: Option<Level>,
    address: u32,
    command_version: u16,
    connection: u32,
}

#[derive(Debug, Default)]
pub(crate) struct PeerLevels(RwLock<Vec<Announced>>);

impl PeerLevels {
    /// `known`: the peers on disk, each with the incarnation of its directory.
    pub(crate) fn new(known: &[(NodeId, Incarnation)]) -> Self {
        let unheard = known.iter().map(|&(peer, _)| Announced {
            peer,
            level: None,
            address: 0,
            command_version: 0,
            connection: 0,
        });
        Self(RwLock::new(unheard.collect()))
    }

    /// `address`: `Place::address`.
    pub(crate) fn set(
        &self,
        _: &NetworkWriter,
        peer: NodeId,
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
    pub(crate) fn retain(&self, _: &NetworkWriter, keeps: impl Fn(NodeId) -> bool) {
        let mut levels = self.0.write();
        levels.retain(|known| keeps(known.peer));
    }

    /// Whether the peer has connected, and is not forgotten. Other stages use the answer to prune
    /// their tables.
    pub(crate) fn remembers(&self, peer: NodeId) -> bool {
        self.read().iter().any(|known| known.peer == peer)
    }

    /// The peers that this node [`remembers`](Self::remembers).
    pub(crate) fn peers(&self) -> Vec<NodeId> {
        self.read().iter().map(|known| known.peer).collect()
    }

    /// Whether the peer has connected since this node started, and was not refused for its level.
    /// The connection may have ended.
    pub(crate) fn has_connected(&self, peer: NodeId) -> bool {
        announced(&self.read(), peer) >= Some(Level::OLDEST)
    }

    /// The checksum of the address that the peer last announced, or 0.
    pub(crate) fn address_of(&self, peer: NodeId) -> u32 {
        let levels = self.read();
        levels
            .iter()
            .find(|known| known.peer == peer)
            .map_or(0, |known| known.address)
    }

    /// The version of the commands that the peer last announced, or 0.
    pub(crate) fn command_version_of(&self, peer: NodeId) -> u16 {
        let levels = self.read();
        let found = levels.iter().find(|known| known.peer == peer);
        found.map_or(0, |known| known.command_version)
    }

    /// A number that changes with each connection of the peer.
    pub(crate) fn connection_of(&self, peer: NodeId) -> u32 {
        connection_of(&self.read(), peer)
    }

    /// Whether the peer has an open voter record, or is a learner that has never run as far as the
    /// log and this directory show.
    pub(crate) fn has_never_run(&self, members: &Membership, peer: &Member) -> bool {
        match voter_record_of(members, peer.id) {
            VoterRecord::Open => true,
            VoterRecord::None => {
                let is_known = self.remembers(peer.id);
                members.author().is_some() && !peer.has_confirmed_address() && !is_known
            }
            VoterRecord::InitialMember | VoterRecord::Held(_) => false,
        }
    }

    /// The highest level that all of these members read, learners included. `None`: a member has
    /// announced no level since this node started. `own`: this node.
    pub(crate) fn common(&self, members: &Membership, own: NodeId) -> Option<Level> {
        let levels = self.read();
        let mut others = members.members().iter().filter(|member| member.id != own);
        others.try_fold(Level::OWN, |common, member| {
            Some(common.min(announced(&levels, member.id)?))
        })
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

fn announced(levels: &[Announced], peer: NodeId) -> Option<Level> {
    let found = levels.iter().find(|known| known.peer == peer);
    found?.level
}

fn connection_of(levels: &[Announced], peer: NodeId) -> u32 {
    let found = levels.iter().find(|known| known.peer == peer);
    found.map_or(0, |known| known.connection)
}

#[cfg(test)]
mod tests {
    use storage::{HistoryId, Member};

    use super::*;

    #[test]
    fn a_level_is_common_when_every_member_has_announced_it() {
        let members = (1..=3).map(|id| Member::voter(NodeId(id), ""));
        let members = Membership::new(HistoryId(7), 0, members.collect()).expect("three members");
        let levels = PeerLevels::default();
        levels.set(
            &NetworkWriter::default(),
            NodeId(2),
            Level::from_bits(9),
            0,
            0,
        );
        assert_eq!(levels.common(&members, NodeId(1)), None, "3 is unknown");
        assert_eq!(levels.lowest(&members), Level::OWN);
        let old = Level::from_bits(6);
        levels.set(&NetworkWriter::default(), NodeId(3), old, 0, 0);
        assert_eq!(levels.lowest(&members), old);
        assert_eq!(levels.common(&members, NodeId(1)), Some(old));
        levels.set(
            &NetworkWriter::default(),
            NodeId(3),
            Level::from_bits(9),
            0,
            0,
        );
        levels.set(&NetworkWriter::default(), NodeId(4), old, 0, 0); // No member.
        assert_eq!(levels.common(&members, NodeId(1)), Some(Level::OWN));
        assert_eq!(levels.lowest(&members), Level::OWN);
    }

    #[test]
    fn a_peer_that_is_only_on_disk_or_was_refused_has_not_connected() {
        let levels = PeerLevels::new(&[(NodeId(2), Incarnation(20))]);
        levels.set(
            &NetworkWriter::default(),
            NodeId(3),
            Level::from_bits(6),
            0,
            0,
        );
        levels.set(&NetworkWriter::default(), NodeId(4), Level::OLDEST, 0, 0);
        let have_connected = [2, 3, 4, 5].map(|peer| levels.has_connected(NodeId(peer)));
        assert_eq!(have_connected, [false, false, true, false]);
    }
}
