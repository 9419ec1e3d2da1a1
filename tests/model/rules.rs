//! Gathers the inputs of the product's rules from the model's state, as `flow/network` does from a node's.

use crate::life_cycle::{
    self, Admission, Cause, Directory, Has, History, Known, Meeting, Seat, Side, Verdict,
};
use crate::world::{Disk, Location, Slot, World, incarnation};

/// The rules that a test can break.
#[derive(Clone, Copy)]
pub struct Rules {
    pub may_follow: fn(bool, Option<u64>, History) -> bool,
    pub admit: fn(&Known, &Directory) -> Admission,
    pub judge: fn(&Meeting) -> Option<Verdict>,
    pub follows_stop: fn(Cause, bool, Seat) -> bool,
    pub is_stand_in: fn(bool, bool) -> bool,
}

impl Rules {
    pub const REAL: Self = Self {
        may_follow: History::may_follow,
        admit: life_cycle::admit,
        judge: life_cycle::judge,
        follows_stop: life_cycle::follows_stop,
        is_stand_in: life_cycle::is_stand_in,
    };

    /// How `own` admits `peer`. `None`: their histories do not fit.
    pub fn admission(&self, world: &World, own: usize, peer: usize) -> Option<Admission> {
        let (node, other) = (&world.disks[own], &world.disks[peer]);
        let history = other.history();
        if !node.history().fits(history) {
            return None;
        }
        let known = Known {
            seat: node.slot_of(other).seat(),
            met: node.met[other.id as usize].map_or(0, |met| incarnation(met.into())),
            has_members: node.log.number != 0,
            is_restored: node.log.is_restored,
            is_pair: node.slot_of(other).votes()
                && node.slot_of(node).votes()
                && node.log.slots.iter().filter(|slot| slot.votes()).count() == 2,
        };
        let directory = Directory {
            incarnation: incarnation(peer),
            history,
            replaces: other.replaces,
            has_joined: other.joined.is_some(),
        };
        Some((self.admit)(&known, &directory))
    }

    /// The verdict of `own` when it meets `peer`. Each comes with whether it has a leader.
    pub fn verdict(
        &self,
        world: &World,
        own: (usize, bool),
        peer: (usize, bool),
    ) -> Option<Verdict> {
        let (node, other) = (&world.disks[own.0], &world.disks[peer.0]);
        let admission = self.admission(world, peer.0, own.0);
        (self.judge)(&Meeting {
            own: side(node, other, own.1),
            other: side(other, node, peer.1),
            is_same_cluster: true,
            was_dialed: dials(node, other),
            is_holder: node.log.names(peer.0),
            is_refused: node.joined.is_none()
                && matches!(admission, Some(Admission::Refused { .. })),
            is_restored: node.log.is_restored,
            replaces: node.replaces,
        })
    }
}

/// Whether one of two nodes dials the other.
pub fn are_in_reach(a: &Disk, b: &Disk) -> bool {
    a.id != b.id && (dials(a, b) || dials(b, a))
}

fn dials(node: &Disk, other: &Disk) -> bool {
    other.place == Location::Mounted && has(node, other) != Has::Not
}

fn side(node: &Disk, other: &Disk, has_leader: bool) -> Side {
    Side {
        history: node.history(),
        has_other: has(node, other),
        is_named: false,
        has_entries: node.log.version != 0,
        has_commands: node.log.commands != 0,
        is_seated: node.log.is_seated(),
        has_leader,
    }
}

fn has(node: &Disk, other: &Disk) -> Has {
    match node.slot_of(other) {
        Slot::Held(_) => Has::Seat,
        Slot::Open => Has::OpenSeat,
        Slot::Founder | Slot::Learner if node.log.version != 0 => Has::Member,
        _ if node.is_alone => Has::Not,
        _ => Has::Listed,
    }
}
