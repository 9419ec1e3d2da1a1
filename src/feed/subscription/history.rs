//! The hash that names a history in a subscriber's position. Positions are stored, so the hash must
//! not change.
//!
//! A node has two numbers for its history, and a restore, a reset and a new bootstrap change both.
//! Each alone also differs in a harmless case: the number that the node announces changes when an
//! operator skips a command, and the one in its members is outdated while a new node fetches the
//! log. So a name has a hash of each, and one match suffices.
//!
//! Two restores of the same backup may have the same numbers. The stamp in a position tells them
//! apart (`reader.rs`).

use storage::HistoryId;

use crate::flow::links::shared::Shared;

/// The name of a history: a hash of each of its two numbers. Neither hash is 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct HistoryName {
    announced: u32,
    logged: u32,
}

impl HistoryName {
    /// The name of this node's history; `None` until the group is bootstrapped, or the node has
    /// joined it.
    pub(super) fn of(shared: &Shared) -> Option<Self> {
        let life = &shared.life_cycle;
        if life.flags().is_tentative {
            return None;
        }
        let group = u64::from(shared.network.generation()) << 32 | u64::from(shared.identity.group);
        let hash = |history: HistoryId| {
            let fields = [shared.network.cluster(), group, history.0].map(u64::to_le_bytes);
            crc32c::crc32c(fields.as_flattened()).max(1)
        };
        let announced = life.history();
        let logged = shared.report.members.get().history.or(announced);
        announced.is_some().then(|| Self {
            announced: hash(announced),
            logged: hash(logged),
        })
    }

    /// Reads the field of a position.
    pub(super) fn unpack(packed: u64) -> Self {
        Self {
            announced: (packed >> 32) as u32,
            logged: packed as u32,
        }
    }

    /// The field of a position, in which 0 stands for any history.
    pub(super) fn pack(self) -> u64 {
        u64::from(self.announced) << 32 | u64::from(self.logged)
    }

    pub(super) fn matches(self, other: Self) -> bool {
        self.announced == other.announced || self.logged == other.logged
    }
}
