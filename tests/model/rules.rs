//! Gathers the inputs of the product's rules from the model's state, as `flow/network` does from a
//! node's.

use storage::{HistoryId, Incarnation};

use crate::life_cycle::{
    self, Admission, Ancestry, Decision, Directory, History, Known, Meeting, Place, Relation, Side,
};
use crate::world::{
    Address, Disk, FOREIGN_LIST, Location, MAX_ANCESTORS, Slot, World, incarnation,
};

/// The rules that a test can break.
#[derive(Clone, Copy)]
pub struct Rules {
    pub fits: fn(History, History) -> bool,
    pub may_follow: fn(bool, Option<HistoryId>, History) -> bool,
    pub admit: fn(&Known, &Directory) -> Admission,
    pub judge: fn(&Meeting) -> Option<Decision>,
    pub is_empty_voter: fn(bool, bool) -> bool,
    /// A leader sends its entries to a process at another address too.
    pub replicates_elsewhere: bool,
}

/// A node's part in its group at the moment of a meeting.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Role {
    Leaderless,
    Follower,
    Leader,
}

impl Rules {
    pub const REAL: Self = Self {
        fits: History::fits,
        may_follow: History::may_follow,
        admit: life_cycle::admit,
        judge: life_cycle::judge,
        is_empty_voter: life_cycle::is_empty_voter,
        replicates_elsewhere: false,
    };

    /// How `own` admits `peer`. `None`: their histories do not fit.
    pub fn admission(&self, world: &World, own: usize, peer: usize) -> Option<Admission> {
        let (node, other) = (&world.disks[own], &world.disks[peer]);
        let history = other.history();
        if !(self.fits)(node.history(), history) {
            return None;
        }
        let (id, slot) = (other.id as usize, node.slot_of(other));
        let logged = (slot != Slot::None).then_some(node.log.addresses[id]);
        let known = Known {
            voter_record: slot.voter_record(),
            met: node.met[id].map_or(Incarnation::NONE, incarnation),
            has_members: node.log.history.is_some(),
            is_restored: node.log.is_restored,
            is_pair: slot.votes() && node.slot_of(node).votes() && node.log.voter_count() == 2,
            address: logged
                .filter(|_| matches!(slot, Slot::Held(_) | Slot::Learner))
                .map(checksum),
            is_moving: node.log.moving & 1 << id != 0,
        };
        let directory = Directory {
            incarnation: incarnation(other.original),
            history,
            replaces: other.replaces,
            has_joined: other.joined.is_some(),
            place: place(other),
        };
        Some((self.admit)(&known, &directory))
    }

    /// The meeting with `peer` as `own` sees it, while neither has a leader.
    pub fn meeting(&self, world: &World, own: usize, peer: usize) -> Meeting {
        let (node, other) = (&world.disks[own], &world.disks[peer]);
        let admission = self.admission(world, peer, own);
        Meeting {
            own: side(node, other),
            other: side(other, node),
            is_same_cluster: are_of_one_cluster(node, other),
            ancestry: ancestry(node, other),
            has_voter_record: node.log.names(node),
            is_only_voter: node.slot_of(node).votes() && node.log.voter_count() == 1,
            was_dialed: dials(node, other),
            is_holder: node.log.names(other),
            is_refused: node.joined.is_none()
                && matches!(admission, Some(Admission::Refused { .. })),
            is_restored: node.log.is_restored,
            replaces: node.replaces,
        }
    }

    pub fn decision(&self, mut meeting: Meeting, own: Role, other: Role) -> Option<Decision> {
        for (side, role) in [(&mut meeting.own, own), (&mut meeting.other, other)] {
            side.has_leader = role != Role::Leaderless;
            side.leads = role == Role::Leader;
        }
        (self.judge)(&meeting)
    }
}

/// Whether one of two nodes dials the other.
pub fn are_in_reach(a: &Disk, b: &Disk) -> bool {
    a.id != b.id && (dials(a, b) || dials(b, a))
}

pub fn dials(node: &Disk, other: &Disk) -> bool {
    other.place == Location::Mounted && relation(node, other) >= Relation::Listed
}

pub fn place(node: &Disk) -> Place {
    let address = checksum(node.address);
    let has_moved = node.log.names(node) && !node.log.locates(node);
    let recorded_address = if has_moved { 0 } else { address };
    Place {
        address,
        recorded_address,
    }
}

/// The rules compare only the addresses of one id.
fn checksum(address: Address) -> u32 {
    address as u32 + 1
}

/// A node that waits turns to the cluster that it meets.
fn are_of_one_cluster(a: &Disk, b: &Disk) -> bool {
    let histories = [a, b].map(Disk::unskipped_history);
    let [first, second] = histories.map(|it| it.has_same_list(FOREIGN_LIST));
    first == second || histories.contains(&HistoryId::NONE)
}

fn ancestry(node: &Disk, other: &Disk) -> Ancestry {
    let [(ours, our_len), (theirs, their_len)] = [node, other].map(|disk| {
        let mut lineage = [disk.unskipped_history(); 1 + MAX_ANCESTORS];
        lineage[1..].copy_from_slice(&disk.ancestors);
        let count = disk.ancestors.iter().take_while(|it| it.is_some()).count();
        (lineage, 1 + count)
    });
    if are_of_one_cluster(node, other) {
        Ancestry::of(&ours[..our_len], &theirs[..their_len])
    } else {
        Ancestry::None
    }
}

fn side(node: &Disk, other: &Disk) -> Side {
    Side {
        history: node.history(),
        relation: relation(node, other),
        is_named: false,
        has_entries: node.log.version != 0,
        is_written: node.log.commands != 0,
        has_voter_records: node.log.has_voter_records(),
        has_leader: false,
        leads: false,
    }
}

fn relation(node: &Disk, other: &Disk) -> Relation {
    let logged = match node.slot_of(other) {
        Slot::None => Relation::Unknown,
        _ if !node.log.locates(other) => Relation::Elsewhere,
        Slot::Held(_) => Relation::VoterRecord,
        Slot::Open => Relation::OpenVoterRecord,
        Slot::InitialMember | Slot::Learner if node.log.version != 0 => Relation::Member,
        Slot::InitialMember | Slot::Learner => Relation::Listed,
    };
    let listed = match node.list[other.id as usize] {
        _ if node.is_alone => Relation::Unknown,
        address if address == other.address => Relation::Listed,
        _ => Relation::Elsewhere,
    };
    logged.max(listed)
}
