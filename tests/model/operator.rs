//! The moves of an operator who errs, and of one who obeys the first advice.

use storage::HistoryId;

use crate::nodes::Leader;
use crate::rules::are_in_reach;
use crate::world::{
    Address, Disk, FOREIGN_LIST, LOST, Location, Log, MAX_NODES, Set, Slot, Twin, World, each,
    subsets,
};

const BACKUP: HistoryId = HistoryId(0xbac << 48 | 2);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Move {
    /// Starts the node with an empty directory. The old one goes to the place `old`.
    Wipe {
        disk: usize,
        old: Location,
        replaces: bool,
    },
    /// Mounts an old volume, and unmounts the present one.
    Mount(usize),
    /// Starts an empty directory with only itself as its list.
    StartAlone(usize),
    /// Starts an empty directory with a list in which only these ids vote.
    Mistype {
        disk: usize,
        voters: Set,
    },
    /// Starts a second machine with the node's id and list, and an empty directory.
    Clone(usize),
    /// Restores one backup in place of these directories, which are kept.
    Restore(Set),
    Reset(usize),
    Resume(usize),
    ShutDown(usize),
    /// Starts a copy of the directory on a second machine. The original goes on.
    Copy(usize),
    /// Moves these directories to second machines, and switches the old machines off. With
    /// `relists` every list gets the new addresses. A leader moves the voter records when it can.
    Relocate {
        disks: Set,
        relists: bool,
    },
    /// Boots a machine that a move has left behind.
    Boot(usize),
    /// Skips a command. `is_first`: no other directory of the history skips it yet.
    Skip {
        disk: usize,
        is_first: bool,
    },
    /// Starts a second cluster that once had a member at this node's address. It is retired and
    /// the other two machines boot, or it has replaced that member and one node lags.
    Reuse {
        id: u8,
        is_retired: bool,
    },
}

impl Move {
    /// Whether the move only continues an earlier one, and so is not counted.
    pub fn is_free(self) -> bool {
        matches!(
            self,
            Self::Boot(_)
                | Self::Skip {
                    is_first: false,
                    ..
                }
        )
    }
}

pub fn errors(world: &World) -> Vec<Move> {
    let may_boot = |_, disk: &Disk| disk.place == Location::Off && disk.log.voter_count() > 1;
    let mut moves = Vec::from_iter(each(world.select(may_boot)).map(Move::Boot));
    moves.extend(further_skips(world));
    if world.moves_left == 0 {
        return moves;
    }
    let mounted =
        world.select(|_, disk| disk.place == Location::Mounted && disk.address != Address::Foreign);
    for at in each(mounted) {
        let disk = &world.disks[at];
        if world.select(|_, disk| disk.place == Location::Clone) == 0 {
            moves.push(Move::Clone(at));
        }
        for old in [Location::Unmounted, Location::Destroyed] {
            moves.extend([false, true].map(|replaces| Move::Wipe {
                disk: at,
                old,
                replaces,
            }));
        }
        let original = disk.original;
        if *disk
            == (Disk {
                original,
                ..world.initial_member(disk.id)
            })
        {
            let (own, all) = (1 << disk.id, world.ids(mounted));
            let lists = each(all & !own)
                .map(|learner| all & !(1 << learner))
                .chain([own]);
            moves.extend(lists.map(|voters| Move::Mistype { disk: at, voters }));
            moves.push(Move::StartAlone(at));
        }
        if disk.stop.is_some() {
            moves.push(Move::Resume(at));
        } else if disk.log.commands != 0 {
            moves.push(Move::Reset(at));
        }
    }
    let written = mounted & world.select(|_, disk| disk.runs() && disk.log.commands != 0);
    if world.select(|_, disk| disk.skips()) == 0 {
        moves.extend(each(written).map(|disk| Move::Skip {
            disk,
            is_first: true,
        }));
    }
    let copied = world.ids(world.select(|_, disk| disk.address == Address::Second));
    let members =
        written & world.select(|_, disk| disk.log.names(disk) && copied & 1 << disk.id == 0);
    for at in each(members) {
        if world.disks[at].log.voter_count() > 1 {
            moves.push(Move::Copy(at));
        }
        moves.extend([false, true].map(|relists| Move::Relocate {
            disks: 1 << at,
            relists,
        }));
    }
    if members.count_ones() as usize == world.node_count {
        moves.push(Move::Relocate {
            disks: members,
            relists: true,
        });
    }
    if world.node_count == 3 && world.select(|_, disk| disk.address == Address::Foreign) == 0 {
        for id in 0..3 {
            moves.extend([false, true].map(|is_retired| Move::Reuse { id, is_retired }));
        }
    }
    moves.extend(each(world.select(|_, disk| disk.place == Location::Unmounted)).map(Move::Mount));
    if !world.was_restored {
        moves.extend(
            subsets(mounted)
                .filter(|&disks| disks != 0 && world.ids(disks).count_ones() == disks.count_ones())
                .map(Move::Restore),
        );
    }
    moves
}

/// The skips that remain once the operator has skipped a command on one directory.
fn further_skips(world: &World) -> impl Iterator<Item = Move> {
    let skipping = world.select(|_, disk| disk.skips());
    let is_due = |_, disk: &Disk| {
        each(skipping).any(|at| world.disks[at].log.history == disk.log.history)
            && disk.place == Location::Mounted
            && disk.log.commands != 0
    };
    each(world.select(is_due) & !skipping).map(|disk| Move::Skip {
        disk,
        is_first: false,
    })
}

/// The first advice, when the nodes have done all they can. `leader`: that of the serving history
/// which the operator keeps.
pub fn advice(world: &World, leader: Option<&Leader>) -> Vec<Move> {
    let is_stray = |disk: &Disk| {
        disk.address == Address::Foreign || matches!(disk.twin, Twin::Copy | Twin::Leftover)
    };
    let strays = world.select(|_, disk| disk.is_started() && is_stray(disk));
    let harmless = Vec::from_iter(each(strays).map(Move::ShutDown).chain(further_skips(world)));
    if !harmless.is_empty() {
        return harmless;
    }
    let running = world.select(|_, disk| disk.runs());
    let volumes = world.select(|_, disk| {
        disk.place == Location::Unmounted && disk.stop.is_none() && !is_stray(disk)
    });
    let start_empty = |disk| Move::Wipe {
        disk,
        old: Location::Unmounted,
        replaces: true,
    };
    // The volumes that a node misses: its log names them, and they have no other history.
    let missed_by = |at: usize| {
        let node = &world.disks[at];
        volumes
            & world.select(|_, volume| {
                let is_other =
                    volume.log.has_voter_records() && volume.log.history != node.log.history;
                volume.id != node.id && node.log.names(volume) && !is_other
            })
    };
    let give_up = |at: usize, missed: Set| {
        let disk = &world.disks[at];
        match each(missed).find(|&volume| world.disks[volume].id == disk.id) {
            _ if disk.place == Location::Clone => Move::ShutDown(at),
            Some(volume) => Move::Mount(volume),
            None => start_empty(at),
        }
    };
    if let Some(clone) =
        each(running).find(|&at| leader.is_none() && world.disks[at].place == Location::Clone)
    {
        return vec![Move::ShutDown(clone)];
    }
    if let Some(at) = each(world.select(|_, disk| disk.is_started() && !disk.runs())).next() {
        let peers = leader.map_or(running, |leader| 1 << leader.at);
        return vec![give_up(
            at,
            each(peers).fold(0, |all, peer| all | missed_by(peer)),
        )];
    }
    if let Some(leader) = leader {
        let members = leader.followers | 1 << leader.at;
        let is_refused = |at: usize, disk: &Disk| {
            let has_group = disk.log.version != 0 || disk.joined.is_some_and(HistoryId::is_some);
            let is_met = each(members).any(|member| are_in_reach(&world.disks[member], disk));
            has_group && is_met && members & 1 << at == 0
        };
        let refused = each(running & world.select(is_refused));
        return refused
            .map(|at| give_up(at, missed_by(leader.at)))
            .collect();
    }
    let best = each(running)
        .max_by_key(|&at| progress(&world.disks[at]))
        .expect("a node runs");
    match missed_by(best) {
        // No node has entries, so there are no members to reset.
        0 if world.disks[best].log.version == 0 => each(running).map(start_empty).collect(),
        0 => vec![Move::Reset(best)],
        missed => each(missed).map(Move::Mount).collect(),
    }
}

/// The operator keeps the directory for which this is greatest.
pub fn progress(disk: &Disk) -> impl Ord + use<> {
    (disk.log.commands != 0, disk.log.version)
}

pub fn make(world: &mut World, action: Move) {
    let node_count = world.node_count;
    match action {
        Move::Wipe {
            disk,
            old,
            replaces,
        } => {
            world.disks[disk].place = old;
            world.disks.push(Disk {
                replaces,
                ..successor(world, disk)
            });
            world.acknowledged &= world.stored();
        }
        Move::Mount(volume) => {
            let Disk { id, address, .. } = world.disks[volume];
            for at in each(world.select(|_, disk| {
                (disk.id, disk.address, disk.place) == (id, address, Location::Mounted)
            })) {
                world.disks[at].place = Location::Unmounted;
            }
            let disk = &mut world.disks[volume];
            disk.place = Location::Mounted;
            disk.knows_voter_records &= !disk.records_peers();
        }
        Move::StartAlone(at) => {
            let disk = &mut world.disks[at];
            disk.is_alone = true;
            disk.log = Log {
                history: HistoryId(8 + u64::from(disk.id)),
                ..Log::NONE
            };
            disk.log.slots[disk.id as usize] = Slot::InitialMember;
        }
        Move::Mistype { disk, voters } => {
            let log = &mut world.disks[disk].log;
            log.history = HistoryId(32 + u64::from(voters));
            for id in (0..node_count).filter(|id| voters & 1 << id == 0) {
                log.slots[id] = Slot::Learner;
            }
        }
        Move::Clone(at) => {
            world.disks.push(Disk {
                place: Location::Clone,
                ..successor(world, at)
            });
        }
        Move::Restore(disks) => {
            let (version, commands) = (world.draw(), world.new_command());
            for at in each(disks) {
                world.disks[at].place = Location::Unmounted;
                let mut disk = successor(world, at);
                disk.log = Log {
                    version,
                    history: BACKUP,
                    commands,
                    is_restored: true,
                    ..disk.log
                };
                world.disks.push(disk);
            }
            world.acknowledged |= commands;
            world.was_restored = true;
        }
        Move::Reset(at) => {
            let version = world.draw();
            let disk = &mut world.disks[at];
            let history = HistoryId(disk.log.history.0 + (1 << 24) + (u64::from(version) << 8));
            disk.ancestors.rotate_right(1);
            disk.ancestors[0] = disk.log.history;
            disk.log = Log {
                version,
                history,
                commands: disk.log.commands,
                has_housekeeping: disk.log.has_housekeeping,
                ..Log::NONE
            };
            disk.log.slots[disk.id as usize] = Slot::Held(disk.original);
            disk.log.addresses[disk.id as usize] = disk.address;
            disk.has_skipped = false;
            disk.joined = disk.joined.and(Some(history));
            (disk.knows_voter_records, disk.met) = (true, [None; MAX_NODES]);
        }
        Move::Resume(at) => world.disks[at].stop = None,
        Move::ShutDown(at) => world.disks[at].place = Location::Unmounted,
        Move::Copy(at) => copy(world, at, Twin::Copy),
        Move::Relocate { disks, relists } => relocate(world, disks, relists),
        Move::Boot(at) => world.disks[at].place = Location::Mounted,
        Move::Skip { disk, .. } => world.disks[disk].has_skipped = true,
        Move::Reuse { id, is_retired } => start_second_cluster(world, id, is_retired),
    }
}

/// An empty directory with the id, the address and the listed addresses of this one.
fn successor(world: &World, at: usize) -> Disk {
    let Disk {
        id,
        address,
        list,
        twin,
        ..
    } = world.disks[at];
    let mut disk = Disk {
        address,
        list,
        twin,
        ..world.initial_member(id)
    };
    disk.log.addresses = list;
    disk
}

/// The history may add one more command afterwards, by which the two directories can come to
/// differ.
fn copy(world: &mut World, at: usize, twin: Twin) {
    let history = world.disks[at].log.history;
    let stored = world.disks.iter_mut().map(|disk| &mut disk.log);
    for log in stored.chain(world.committed.iter_mut().map(|it| &mut it.log)) {
        log.is_full &= log.history != history;
    }
    let mut disk = Disk {
        twin,
        address: Address::Second,
        ..world.disks[at]
    };
    disk.list[disk.id as usize] = disk.address;
    world.disks.push(disk);
}

fn relocate(world: &mut World, disks: Set, relists: bool) {
    for at in each(disks) {
        copy(world, at, Twin::Moved);
        world.disks[at].place = Location::Off;
        world.disks[at].twin = Twin::Leftover;
    }
    if relists {
        for id in each(world.ids(disks)) {
            for at in
                each(world.select(|_, disk| {
                    disk.twin != Twin::Leftover && disk.address != Address::Foreign
                }))
            {
                world.disks[at].list[id] = Address::Second;
            }
        }
    }
}

/// Adds an established group of three, whose earlier log has the voter record `reused` at its home
/// address.
fn start_second_cluster(world: &mut World, reused: u8, is_retired: bool) {
    let mut earlier = Log {
        version: world.draw(),
        history: HistoryId(0xf0e << 48 | FOREIGN_LIST.0),
        addresses: [Address::Foreign; MAX_NODES],
        commands: world.new_command(),
        is_full: true,
        ..Log::NONE
    };
    let ids = [1, 2, 0].map(|step| (reused + step) % 3);
    for (at, id) in (world.disks.len()..).zip(ids) {
        earlier.slots[id as usize] = Slot::Held(at as u8);
    }
    let mut later = Log {
        version: world.draw(),
        ..earlier
    };
    earlier.slots[reused as usize] = Slot::Held(LOST);
    earlier.addresses[reused as usize] = Address::Home;
    if is_retired {
        later = earlier;
    }
    for (id, log) in ids.into_iter().zip([earlier, later, later]) {
        if id != reused || !is_retired {
            world.disks.push(Disk {
                address: Address::Foreign,
                list: log.addresses,
                joined: (id == reused).then_some(log.history),
                log,
                knows_voter_records: true,
                ..world.initial_member(id)
            });
        }
    }
    world.commit(later);
}
