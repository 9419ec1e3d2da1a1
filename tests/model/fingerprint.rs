//! A 64-bit hash of a state that ignores names: ids, incarnations, history numbers and versions
//! count only by their relations.
//!
//! Directories are sorted by traits that have no names in them, and everything is numbered in that
//! order. A tie can leave two equivalent states apart, which costs time and hides nothing.

use storage::HistoryId;

use crate::world::{
    Address, CORRECT_LIST, Disk, FOREIGN_LIST, Location, Log, MAX_NODES, Set, Slot, World, each,
};

const MAX_DISKS: usize = Set::BITS as usize;

pub fn fingerprint(world: &World) -> u64 {
    let disks = &world.disks[..];
    let kept = in_play(world);
    let mut order: Vec<(u64, u64, usize)> = each(kept)
        .map(|at| (0, traits(world, kept, at), at))
        .collect();
    for a in 0..order.len() {
        for b in 0..order.len() {
            let (own, peer) = (order[a].2, order[b].2);
            let relation = view(&disks[own], &disks[peer]) << 16 | view(&disks[peer], &disks[own]);
            order[a].0 = order[a]
                .0
                .wrapping_add(mix(order[b].1 ^ order[a].1 << 1, relation));
        }
    }
    order.sort_unstable();

    // A copy has the name of its original. All other directories have the name 0.
    let mut names = [0; MAX_DISKS + 1];
    let mut ids = Vec::with_capacity(MAX_NODES);
    for (position, &(_, _, at)) in order.iter().enumerate() {
        names[disks[at].original as usize] = position as u64 + 1;
        name(&mut ids, disks[at].id.into());
    }
    let addresses = |of: &[Address; MAX_NODES]| {
        ids.iter()
            .fold(0, |all, &id| all << 2 | of[id as usize] as u64)
    };
    let slots = |log: &Log| {
        ids.iter().fold(addresses(&log.addresses), |all, &id| {
            all << 8
                | u64::from(log.moving >> id & 1) << 7
                | match log.slots[id as usize] {
                    Slot::Held(holder) => 8 + names[holder as usize],
                    slot => kind(slot),
                }
        })
    };
    let mut halves = Vec::with_capacity(MAX_DISKS);
    let mut hash = world.faults_left.map_or(0, u64::from) << 24
        | u64::from(world.moves_left) << 17
        | u64::from(world.was_restored) << 16
        | u64::from(world.acknowledged);
    let shelved = world.select(|_, disk| disk.place == Location::Unmounted) & !kept;
    hash |= each(shelved).fold(0, |all, at| all | u64::from(disks[at].log.commands)) << 32;
    for &(_, traits, at) in &order {
        let disk = &disks[at];
        let mut met = addresses(&disk.list);
        let mut own = names[disk.original as usize];
        for &id in &ids {
            met = met << 8 | disk.met[id as usize].map_or(0, |peer| 1 + names[peer as usize]);
            own = own << 1 | u64::from(id == disk.id.into());
        }
        let mut name_of = |HistoryId(bits)| {
            name(&mut halves, bits << 32) << 8 | name(&mut halves, bits >> 32 | 1 << 32)
        };
        for history in [disk.log.history, disk.history().id] {
            own = own << 16 | name_of(history);
        }
        hash = [traits, own, met, slots(&disk.log)]
            .into_iter()
            .fold(hash, mix);
        for &ancestor in disk.ancestors.iter().take_while(|it| it.is_some()) {
            hash = mix(hash, name_of(ancestor));
        }
        if let Some(last) = world.committed(disk.log.history) {
            let holders = order
                .iter()
                .fold(1, |all, it| all << 1 | u64::from(last.holders >> it.2 & 1));
            hash = mix(
                mix(hash, slots(&last.log)),
                holders << 16 | u64::from(last.log.commands),
            );
        }
    }
    hash
}

/// The directories that can still run. After the last error, a volume is mounted only on advice,
/// for which a log has to name it.
fn in_play(world: &World) -> Set {
    let volumes = world.select(|_, disk| disk.place == Location::Unmounted);
    let mut kept = world.select(|_, disk| disk.is_started() || disk.place == Location::Off);
    if world.moves_left != 0 {
        return kept | volumes;
    }
    loop {
        let is_known = |&volume: &usize| {
            let mut disks = each(kept).map(|at| &world.disks[at]);
            let volume = &world.disks[volume];
            disks.any(|disk| disk.log.names(volume) || disk.met.contains(&Some(volume.original)))
        };
        match each(volumes & !kept).find(is_known) {
            Some(volume) => kept |= 1 << volume,
            None => return kept,
        }
    }
}

fn traits(world: &World, kept: Set, at: usize) -> u64 {
    let disk = &world.disks[at];
    let (log, history) = (&disk.log, disk.history().id);
    // Versions are compared only between nodes that can fit.
    let mut rank = 0;
    for other in each(kept).map(|at| &world.disks[at]) {
        let can_fit = other.log.history.has_same_list(log.history)
            || history.is_none()
            || other.joined == Some(HistoryId::NONE);
        rank += u64::from(can_fit && other.log.version != 0 && other.log.version <= log.version);
    }
    let is_current = world
        .committed(log.history)
        .is_some_and(|last| last.log.version <= log.version);
    let flags = [
        disk.is_alone,
        disk.replaces,
        disk.joined.is_some(),
        disk.knows_voter_records,
        log.is_full,
        log.is_restored,
        is_current,
        history.is_none(),
        log.history.has_same_list(CORRECT_LIST),
        log.history.has_same_list(FOREIGN_LIST),
        log.has_housekeeping,
        disk.skips(),
        disk.stop.is_some(),
        (disk.id as usize) < world.voter_count,
    ];
    let mut traits = 0;
    for flag in flags {
        traits = traits << 1 | u64::from(flag);
    }
    let reset_count = log.history.0 >> 24 & 0xff;
    traits << 48
        | u64::from(log.commands) << 32
        | reset_count << 24
        | rank << 16
        | (disk.twin as u64) << 8
        | (disk.address as u64) << 4
        | disk.place as u64
}

/// Encodes the knowledge that `node` has of the directory `other`.
fn view(node: &Disk, other: &Disk) -> u64 {
    let id = other.id as usize;
    let met = node.met[id].map_or(0, |met| 1 + u64::from(met == other.original));
    let flags = [
        node.log.names(other),
        node.log.locates(other),
        node.list[id] == other.address,
        node.id == other.id,
    ];
    let start = kind(node.slot_of(other)) << 2 | met;
    flags
        .into_iter()
        .fold(start, |all, flag| all << 1 | u64::from(flag))
}

fn kind(slot: Slot) -> u64 {
    match slot {
        Slot::None => 0,
        Slot::Learner => 1,
        Slot::InitialMember => 2,
        Slot::Open => 3,
        Slot::Held(_) => 4,
    }
}

/// Numbers values in the order of their first appearance.
fn name(seen: &mut Vec<u64>, value: u64) -> u64 {
    let position = seen.iter().position(|&known| known == value);
    position.unwrap_or_else(|| {
        seen.push(value);
        seen.len() - 1
    }) as u64
}

/// The finalizer of SplitMix64.
fn mix(hash: u64, value: u64) -> u64 {
    let mut x = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1) ^ value;
    x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}
