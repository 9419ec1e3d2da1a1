//! The hash that names a history in a subscriber's position. Positions are stored, so the hash must
//! not change.
//!
//! A node has two numbers for its history, and a restore, a reset and a new founding change both.
//! Each alone also differs in a harmless case: the number that the node announces changes when an
//! operator skips a command, and the one in its members is outdated while a new node fetches the
//! log. So a name has a hash of each, and one match suffices.
//!
//! Two restores of the same backup may have the same numbers. The stamp in a position tells them
//! apart (`reader.rs`).

use crate::flow::shared::Shared;

/// The name of this node's history; `None` until the group is founded, or the node has joined it.
pub(super) fn name(shared: &Shared) -> Option<u64> {
    let life = &shared.life_cycle;
    if life.flags().is_tentative {
        return None;
    }
    let group = u64::from(shared.generation()) << 32 | u64::from(shared.group);
    let hash = |number: u64| {
        let fields = [shared.cluster(), group, number].map(u64::to_le_bytes);
        u64::from(crc32c::crc32c(fields.as_flattened()).max(1))
    };
    let announced = life.number();
    let logged = match shared.report.members.get().founding {
        0 => announced,
        logged => logged,
    };
    (announced != 0).then(|| hash(announced) << 32 | hash(logged))
}

pub(super) fn is_same(one: u64, other: u64) -> bool {
    one >> 32 == other >> 32 || one as u32 == other as u32
}
