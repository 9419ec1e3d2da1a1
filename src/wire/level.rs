//! Format levels: the kinds of entries, messages and snapshots that a node can read. Each node
//! announces its level (`presence.rs`).
//!
//! A node refuses a peer below [`Level::OLDEST`], so every peer reads all kinds of this build. A
//! release that adds a kind raises [`Level::OWN`]. It sends such a message only to a peer that has
//! announced the new level, and writes such an entry or snapshot only when all members have
//! (`flow/links/peer_levels.rs`).

/// A set of kinds of entries, messages and snapshots. It includes those of all lower levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Level(u8);

impl Level {
    /// The level that this build reads.
    pub(crate) const OWN: Self = Self(7);
    /// The lowest level that a peer may have: the level of 0.2.0.
    pub(crate) const OLDEST: Self = Self(7);
    /// Only for the level in the file `peers`: below it, a peer took commands without voter
    /// records.
    pub(crate) const VOTER_RECORDS: Self = Self(4);

    /// An announcement has space for this many bits.
    const BITS: u32 = 5;

    /// The level in the lowest bits of an integer.
    pub(crate) fn from_bits(bits: u64) -> Self {
        Self((bits & ((1 << Self::BITS) - 1)) as u8)
    }

    pub(crate) fn bits(self) -> u64 {
        self.0.into()
    }
}
