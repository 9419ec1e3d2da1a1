//! The state of the model: every directory that has existed, and the facts that only the model knows.
//!
//! A node's id is also its address. A directory is known by its index, and its incarnation is that index plus 1.

use crate::life_cycle::{Cause, History, Seat};

pub const MAX_NODES: usize = 5;
/// The number of founders with the correct list. Other lists and the backup have other numbers below 256.
pub const CORRECT_LIST: u64 = 1;

/// A set of directories, of ids or of commands.
pub type Set = u16;

/// The state of a node id in a log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Slot {
    None,
    Learner,
    Founder,
    Open,
    Held(u8),
}

/// A log is a value that a leader copies as a whole.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Log {
    /// Stands for the last term and index: a greater version is more up to date. 0: the log is empty.
    pub version: u16,
    pub number: u64,
    pub slots: [Slot; MAX_NODES],
    pub commands: Set,
    /// Whether the log has the one command that a history may add to those of a backup or of an earlier history.
    pub is_full: bool,
    pub is_restored: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Location {
    Mounted,
    /// On a second machine with this id, which dials the others and is never dialed.
    Clone,
    Unmounted,
    Destroyed,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Stop {
    pub cause: Cause,
    pub rival: u8,
    /// Only the model knows: the rival had no leader, and no operator had chosen it by a reset.
    pub is_by_leaderless: bool,
}

/// A directory, and the node that runs on it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Disk {
    pub id: u8,
    pub place: Location,
    /// The list has only the node itself. Any other list has all ids.
    pub is_alone: bool,
    pub replaces: bool,
    /// The node has given up founding, and has this number.
    pub joined: Option<u64>,
    pub log: Log,
    /// The node knows that the seats are committed.
    pub knows_seats: bool,
    pub met: [Option<u8>; MAX_NODES],
    pub stop: Option<Stop>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct World {
    pub node_count: usize,
    pub moves_left: u8,
    /// A fault is a term that leaves an entry uncommitted, or a restart that makes a founder tentative again. `None`: any number.
    pub faults_left: Option<u8>,
    pub was_restored: bool,
    pub disks: Vec<Disk>,
    /// The last committed log of each history that has seats.
    pub committed: Vec<Log>,
    /// Acknowledged commands, except those of which the operator has destroyed every copy.
    pub acknowledged: Set,
    /// The source of versions and of random numbers.
    pub counter: u16,
}

impl Slot {
    pub fn seat(self) -> Seat {
        match self {
            Self::None | Self::Learner => Seat::None,
            Self::Founder => Seat::Founder,
            Self::Open => Seat::Open,
            Self::Held(disk) => Seat::Held(incarnation(disk.into())),
        }
    }

    pub fn votes(self) -> bool {
        !matches!(self, Self::None | Self::Learner)
    }
}

impl Log {
    pub const NONE: Self = Self {
        version: 0,
        number: 0,
        slots: [Slot::None; MAX_NODES],
        commands: 0,
        is_full: false,
        is_restored: false,
    };

    pub fn is_seated(&self) -> bool {
        self.version != 0 && !self.slots.contains(&Slot::Founder)
    }

    pub fn names(&self, disk: usize) -> bool {
        self.slots.contains(&Slot::Held(disk as u8))
    }

    pub fn is_quorum(&self, ids: Set) -> bool {
        let voters = self.slots.iter().filter(|slot| slot.votes()).count();
        2 * ids.count_ones() as usize > voters
    }
}

impl Disk {
    /// An empty directory, started with the correct list.
    pub fn founder(id: u8, node_count: usize) -> Self {
        let mut log = Log {
            number: CORRECT_LIST,
            ..Log::NONE
        };
        log.slots[..node_count].fill(Slot::Founder);
        Self {
            id,
            place: Location::Mounted,
            is_alone: false,
            replaces: false,
            joined: None,
            log,
            knows_seats: false,
            met: [None; MAX_NODES],
            stop: None,
        }
    }

    pub fn history(&self) -> History {
        History {
            number: self.joined.unwrap_or(self.log.number),
            is_tentative: self.joined.is_none() && self.log.commands == 0 && !self.knows_seats,
        }
    }

    pub fn is_started(&self) -> bool {
        matches!(self.place, Location::Mounted | Location::Clone)
    }

    pub fn runs(&self) -> bool {
        self.is_started() && self.stop.is_none()
    }

    pub fn slot_of(&self, other: &Self) -> Slot {
        self.log.slots[other.id as usize]
    }

    /// Whether `met` can still matter. Forgetting it afterwards merges states.
    pub fn records_peers(&self) -> bool {
        self.joined.is_none() && !(self.knows_seats && self.log.commands != 0)
    }
}

impl World {
    pub fn new(node_count: usize, moves_left: u8, faults_left: Option<u8>) -> Self {
        let disks = (0..node_count).map(|id| Disk::founder(id as u8, node_count));
        Self {
            node_count,
            moves_left,
            faults_left,
            was_restored: false,
            disks: disks.collect(),
            committed: Vec::new(),
            acknowledged: 0,
            counter: 0,
        }
    }

    pub fn draw(&mut self) -> u16 {
        self.counter += 1;
        self.counter
    }

    pub fn count_fault(&mut self) {
        self.faults_left = self.faults_left.map(|count| count - 1);
    }

    pub fn select(&self, is_wanted: impl Fn(usize, &Disk) -> bool) -> Set {
        let mut set = 0;
        for (at, disk) in self.disks.iter().enumerate() {
            set |= Set::from(is_wanted(at, disk)) << at;
        }
        set
    }

    pub fn ids(&self, disks: Set) -> Set {
        each(disks).fold(0, |ids, at| ids | 1 << self.disks[at].id)
    }

    pub fn committed(&self, number: u64) -> Option<&Log> {
        self.committed.iter().find(|log| log.number == number)
    }

    /// The commands that are on some disk.
    pub fn stored(&self) -> Set {
        let kept = self
            .disks
            .iter()
            .filter(|disk| disk.place != Location::Destroyed);
        kept.fold(0, |all, disk| all | disk.log.commands)
    }

    /// A command that no disk has.
    pub fn new_command(&self) -> Set {
        1 << (self.stored() | self.acknowledged).trailing_ones()
    }
}

pub fn incarnation(disk: usize) -> u64 {
    disk as u64 + 1
}

pub fn each(mut set: Set) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let first = (set != 0).then_some(set.trailing_zeros() as usize);
        set &= set.wrapping_sub(1);
        first
    })
}

/// All subsets, from the whole set to the empty one.
pub fn subsets(set: Set) -> impl Iterator<Item = Set> {
    std::iter::successors(Some(set), move |&last| {
        (last != 0).then(|| (last - 1) & set)
    })
}
