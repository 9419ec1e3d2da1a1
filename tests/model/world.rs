//! The state of the model: every directory that has existed, and the facts that only the model
//! knows.
//!
//! A machine is an id and an [`Address`]. A directory is known by its index. Its `original` is the
//! index of the directory that it was copied from, or its own, and gives its incarnation.

use storage::{HistoryId, Incarnation};

use crate::life_cycle::{Cause, History, VoterRecord};

pub const MAX_NODES: usize = 5;
/// The number of initial members with the correct list. Other lists and the backup have other
/// numbers below 256.
pub const CORRECT_LIST: HistoryId = HistoryId(1);
/// The list half of the second cluster's history id.
pub const FOREIGN_LIST: HistoryId = HistoryId(3);
/// The bit by which a skipped command changes a number.
pub const SKIP: u64 = 1 << 7;
/// The original of a directory that was lost before the model began.
pub const LOST: u8 = Set::BITS as u8;
/// One more than any model has resets by error, so that the advice may add one.
pub const MAX_ANCESTORS: usize = 4;

/// A set of directories, of ids or of commands.
pub type Set = u16;

/// The state of a node id in a log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Slot {
    None,
    Learner,
    InitialMember,
    Open,
    Held(u8),
}

/// The machines that may run a node with one id.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Address {
    Home,
    /// The target of a move or of a copy.
    Second,
    /// A machine of the second cluster.
    Foreign,
}

/// The relation of a directory to another one with its incarnation. Only the model and the operator
/// know it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Twin {
    None,
    /// The directory is a copy, and the original stays the member.
    Copy,
    /// The directory is a copy to which the operator moves the voter record.
    Moved,
    /// The directory was left behind by a move.
    Leftover,
}

/// A log is a value that a leader copies as a whole.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Log {
    /// Stands for the last term and index: a greater version is more up to date. 0: the log is
    /// empty.
    pub version: u16,
    pub history: HistoryId,
    pub slots: [Slot; MAX_NODES],
    pub addresses: [Address; MAX_NODES],
    /// The ids that the last entry moves, until the holder of this log learns of its commit.
    pub moving: Set,
    /// The commands of clients.
    pub commands: Set,
    /// The log has a server's own command, and none of a client.
    pub has_housekeeping: bool,
    /// Whether the log has the one command that a history may add to those of a backup or of an
    /// earlier history.
    pub is_full: bool,
    pub is_restored: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Location {
    Mounted,
    /// On a second machine with this id, which dials the others and is never dialed.
    Clone,
    Unmounted,
    /// On a machine that is switched off, and may boot at any time.
    Off,
    Destroyed,
}

/// A directory, and the node that runs on it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Disk {
    pub id: u8,
    pub original: u8,
    pub twin: Twin,
    pub place: Location,
    pub address: Address,
    /// The addresses in the node's list.
    pub list: [Address; MAX_NODES],
    /// The list has only the node itself. Any other list has all ids.
    pub is_alone: bool,
    pub replaces: bool,
    /// The node has given up bootstrapping, and has this number.
    pub joined: Option<HistoryId>,
    pub log: Log,
    /// The node knows that the voter records are committed.
    pub knows_voter_records: bool,
    pub met: [Option<u8>; MAX_NODES],
    pub stop: Option<Cause>,
    /// The operator has skipped a command on this directory.
    pub has_skipped: bool,
    /// The histories from which this directory was reset, the parent first. The rest is 0.
    pub ancestors: [HistoryId; MAX_ANCESTORS],
}

/// The last committed log of a history that has voter records.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Committed {
    pub log: Log,
    /// The directories that have held a voter record of the history, at its recorded address.
    pub holders: Set,
}

#[derive(Clone, Debug, PartialEq)]
pub struct World {
    pub node_count: usize,
    /// The correct list has the further nodes as learners.
    pub voter_count: usize,
    /// A leader may append a command of its own before a client writes.
    pub keeps_house: bool,
    pub moves_left: u8,
    /// A fault is a term that leaves an entry uncommitted, or a restart that makes an initial
    /// member tentative again. `None`: any number.
    pub faults_left: Option<u8>,
    pub was_restored: bool,
    pub disks: Vec<Disk>,
    pub committed: Vec<Committed>,
    /// Acknowledged commands, except those of which the operator has destroyed every copy.
    pub acknowledged: Set,
    /// The source of versions and of random numbers.
    pub counter: u16,
}

impl Slot {
    pub fn voter_record(self) -> VoterRecord {
        match self {
            Self::None | Self::Learner => VoterRecord::None,
            Self::InitialMember => VoterRecord::InitialMember,
            Self::Open => VoterRecord::Open,
            Self::Held(original) => VoterRecord::Held(incarnation(original)),
        }
    }

    pub fn votes(self) -> bool {
        !matches!(self, Self::None | Self::Learner)
    }
}

impl Log {
    pub const NONE: Self = Self {
        version: 0,
        history: HistoryId::NONE,
        slots: [Slot::None; MAX_NODES],
        addresses: [Address::Home; MAX_NODES],
        moving: 0,
        commands: 0,
        has_housekeeping: false,
        is_full: false,
        is_restored: false,
    };

    pub fn has_voter_records(&self) -> bool {
        self.version != 0 && !self.slots.contains(&Slot::InitialMember)
    }

    pub fn has_commands(&self) -> bool {
        self.commands != 0 || self.has_housekeeping
    }

    /// Whether the directory, or a copy of it, holds a voter record.
    pub fn names(&self, disk: &Disk) -> bool {
        self.slots[disk.id as usize] == Slot::Held(disk.original)
    }

    /// Whether the directory runs at the address that this log has for its id.
    pub fn locates(&self, disk: &Disk) -> bool {
        self.addresses[disk.id as usize] == disk.address
    }

    pub fn voter_records(&self, disk: &Disk) -> bool {
        self.names(disk) && self.locates(disk)
    }

    pub fn voter_count(&self) -> usize {
        self.slots.iter().filter(|slot| slot.votes()).count()
    }

    pub fn is_quorum(&self, ids: Set) -> bool {
        2 * ids.count_ones() as usize > self.voter_count()
    }
}

impl Disk {
    pub fn history(&self) -> History {
        let skip = if self.has_skipped { SKIP } else { 0 };
        History {
            id: HistoryId(self.joined.unwrap_or(self.log.history).0 | skip),
            is_tentative: self.joined.is_none()
                && !self.log.has_commands()
                && !self.knows_voter_records,
        }
    }

    /// The history id without the skipped command.
    pub fn unskipped_history(&self) -> HistoryId {
        HistoryId(self.history().id.0 & !SKIP)
    }

    /// Whether the operator has skipped a command here, or in the group that the node has joined.
    pub fn skips(&self) -> bool {
        self.history().id.0 & SKIP != 0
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
        self.joined.is_none() && !(self.knows_voter_records && self.log.has_commands())
    }
}

impl World {
    /// A world without directories.
    pub fn new(node_count: usize, moves_left: u8, faults_left: Option<u8>) -> Self {
        Self {
            node_count,
            voter_count: node_count,
            keeps_house: false,
            moves_left,
            faults_left,
            was_restored: false,
            disks: Vec::new(),
            committed: Vec::new(),
            acknowledged: 0,
            counter: 0,
        }
    }

    /// The next directory: an empty one, started with the correct list.
    pub fn initial_member(&self, id: u8) -> Disk {
        let mut log = Log {
            history: CORRECT_LIST,
            ..Log::NONE
        };
        log.slots[..self.node_count].fill(Slot::Learner);
        log.slots[..self.voter_count].fill(Slot::InitialMember);
        Disk {
            id,
            original: self.disks.len() as u8,
            twin: Twin::None,
            place: Location::Mounted,
            address: Address::Home,
            list: log.addresses,
            is_alone: false,
            replaces: false,
            joined: None,
            log,
            knows_voter_records: false,
            met: [None; MAX_NODES],
            stop: None,
            has_skipped: false,
            ancestors: [HistoryId::NONE; MAX_ANCESTORS],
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

    pub fn committed(&self, history: HistoryId) -> Option<&Committed> {
        self.committed.iter().find(|it| it.log.history == history)
    }

    pub fn commit(&mut self, log: Log) {
        let earlier = self.committed(log.history).map_or(0, |it| it.holders);
        let holders = earlier | self.select(|_, disk| log.voter_records(disk));
        self.acknowledged |= log.commands;
        self.committed.retain(|it| it.log.history != log.history);
        self.committed.push(Committed { log, holders });
    }

    /// Members are effective when a leader appends them, so a voter record is held from then on.
    pub fn note_holders(&mut self, log: &Log) {
        let holders = self.select(|_, disk| log.voter_records(disk));
        if let Some(last) = self
            .committed
            .iter_mut()
            .find(|it| it.log.history == log.history)
        {
            last.holders |= holders;
        }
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

pub fn incarnation(original: u8) -> Incarnation {
    Incarnation(u64::from(original) + 1)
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
