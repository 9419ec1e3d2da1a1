//! The moves of an operator who errs, and of one who obeys the first advice.

use crate::world::{Disk, Location, Log, MAX_NODES, Set, Slot, World, each, subsets};

const BACKUP_NUMBER: u64 = 0xbac << 48 | 2;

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
}

pub fn errors(world: &World) -> Vec<Move> {
    let mut moves = Vec::new();
    if world.moves_left == 0 {
        return moves;
    }
    let mounted = world.select(|_, disk| disk.place == Location::Mounted);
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
        if *disk == Disk::founder(disk.id, world.node_count) {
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
    moves.extend(each(world.select(|_, disk| disk.place == Location::Unmounted)).map(Move::Mount));
    if !world.was_restored {
        moves.extend(
            subsets(mounted)
                .filter(|&disks| disks != 0)
                .map(Move::Restore),
        );
    }
    moves
}

/// The first advice, when the nodes have done all they can. `serves`: some history serves.
pub fn advice(world: &World, serves: bool) -> Vec<Move> {
    let running = world.select(|_, disk| disk.runs());
    let volumes = world.select(|_, disk| disk.place == Location::Unmounted && disk.stop.is_none());
    let start_empty = |disk| Move::Wipe {
        disk,
        old: Location::Unmounted,
        replaces: true,
    };
    if let Some(clone) =
        each(running).find(|&at| !serves && world.disks[at].place == Location::Clone)
    {
        return vec![Move::ShutDown(clone)];
    }
    if let Some(at) = each(world.select(|_, disk| disk.is_started() && !disk.runs())).next() {
        let is_right = |&volume: &usize| {
            world.disks[volume].id == world.disks[at].id
                && each(running).any(|peer| world.disks[peer].log.names(volume))
        };
        return vec![match each(volumes).find(is_right) {
            _ if world.disks[at].place == Location::Clone => Move::ShutDown(at),
            Some(volume) => Move::Mount(volume),
            None => start_empty(at),
        }];
    }
    if serves {
        return Vec::new();
    }
    let progress = |&at: &usize| {
        (
            world.disks[at].log.commands != 0,
            world.disks[at].log.version,
        )
    };
    let best = each(running).max_by_key(progress).expect("a node runs");
    let log = &world.disks[best].log;
    let missing = each(volumes)
        .filter(|&volume| log.names(volume) && world.disks[volume].id != world.disks[best].id);
    match missing.map(Move::Mount).collect::<Vec<_>>() {
        mounts if !mounts.is_empty() => mounts,
        // No node has entries, so there are no members to reset.
        _ if log.version == 0 => each(running).map(start_empty).collect(),
        _ => vec![Move::Reset(best)],
    }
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
                ..Disk::founder(world.disks[disk].id, node_count)
            });
            world.acknowledged &= world.stored();
        }
        Move::Mount(volume) => {
            let id = world.disks[volume].id;
            for at in each(world.select(|_, disk| disk.id == id && disk.place == Location::Mounted))
            {
                world.disks[at].place = Location::Unmounted;
            }
            let disk = &mut world.disks[volume];
            disk.place = Location::Mounted;
            disk.knows_seats &= !disk.records_peers();
        }
        Move::StartAlone(at) => {
            let disk = &mut world.disks[at];
            disk.is_alone = true;
            disk.log = Log {
                number: 8 + u64::from(disk.id),
                ..Log::NONE
            };
            disk.log.slots[disk.id as usize] = Slot::Founder;
        }
        Move::Mistype { disk, voters } => {
            let log = &mut world.disks[disk].log;
            log.number = 32 + u64::from(voters);
            for id in (0..node_count).filter(|id| voters & 1 << id == 0) {
                log.slots[id] = Slot::Learner;
            }
        }
        Move::Clone(at) => {
            world.disks.push(Disk {
                place: Location::Clone,
                ..Disk::founder(world.disks[at].id, node_count)
            });
        }
        Move::Restore(disks) => {
            let (version, commands) = (world.draw(), world.new_command());
            for at in each(disks) {
                world.disks[at].place = Location::Unmounted;
                let mut disk = Disk::founder(world.disks[at].id, node_count);
                disk.log = Log {
                    version,
                    number: BACKUP_NUMBER,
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
            let number = disk.log.number + (1 << 24) + (u64::from(version) << 8);
            disk.log = Log {
                version,
                number,
                commands: disk.log.commands,
                ..Log::NONE
            };
            disk.log.slots[disk.id as usize] = Slot::Held(at as u8);
            disk.joined = disk.joined.and(Some(number));
            (disk.knows_seats, disk.met) = (true, [None; MAX_NODES]);
        }
        Move::Resume(at) => world.disks[at].stop = None,
        Move::ShutDown(at) => world.disks[at].place = Location::Unmounted,
    }
}
