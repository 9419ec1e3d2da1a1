//! The identifiers of a history, of a directory, and of a process that proposes entries.
//!
//! Each type wraps the number that files and frames hold. Only codecs and atomics read that number;
//! other code calls the methods. `ARCHITECTURE.md` has a table of all identifiers.

use std::fmt;

use ringraft_session::{NodeId, RandomHalf};

/// Identifies a *history*: the log of a group since its bootstrap, restore, or reset of the
/// members. Nodes with different histories refuse each other, because their entries may differ even
/// where index and term are equal.
///
/// ```text
///  63             32 31              0
///  ├─ random half ──┼─── list half ──┤
/// ```
///
/// | event | random half | list half |
/// |---|---|---|
/// | an empty directory starts | a hash of the initial members' ids and roles | likewise |
/// | the first leader writes the voter records | is drawn | stays |
/// | a restore | a hash of the initial members and the backup | likewise |
/// | a reset of the members | stays | rises |
/// | an operator skips a command | changes, but not in the log | likewise |
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(Rust, packed)] // A host keeps one beside a flag for each group and peer.
pub struct HistoryId(pub u64);

impl HistoryId {
    /// No history: the node waits to join a group, or the members are only a list.
    pub const NONE: Self = Self(0);

    /// Whether this is [`NONE`](Self::NONE).
    #[inline]
    pub fn is_none(self) -> bool {
        self == Self::NONE
    }

    /// Whether this is not [`NONE`](Self::NONE).
    #[inline]
    pub fn is_some(self) -> bool {
        self != Self::NONE
    }

    /// This id, or `other` if this is [`NONE`](Self::NONE).
    #[inline]
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        if self.is_none() { other } else { self }
    }

    /// The half that a reset of the members keeps.
    #[inline]
    pub fn random_half(self) -> RandomHalf {
        RandomHalf((self.0 >> 32) as u32)
    }

    /// Whether both ids have the same list half, as the ids before and after
    /// [`with_random_half`](Self::with_random_half) do.
    #[inline]
    pub fn has_same_list(self, other: Self) -> bool {
        self.0 as u32 == other.0 as u32
    }

    /// The id that the first leader gives a new group whose initial members have this id. The
    /// random half always changes.
    #[inline]
    #[must_use]
    pub fn with_random_half(self, random: u64) -> Self {
        Self(self.0 ^ (random.max(1) % u64::from(u32::MAX) + 1) << 32)
    }

    /// The id after a reset of the members. The list half rises by 2^24 plus the upper 22 bits of
    /// `random`, so that two resets of one group get different ids.
    #[must_use]
    pub fn after_reset(self, random: u64) -> Self {
        let list_half = (self.0 as u32).wrapping_add(1 << 24 | (random >> 42) as u32);
        Self((self.0 >> 32 << 32 | u64::from(list_half)).max(1))
    }

    /// [`after_reset`](Self::after_reset) on a running node, whose only sources of randomness are
    /// the nonce of its process and the time.
    #[must_use]
    pub fn after_reset_by(self, proposer: Proposer, now_us: u64) -> Self {
        self.after_reset(proposer.scramble(0) ^ now_us << 42)
    }

    /// The id of a group that also skips the command at `index`. The order in which commands are
    /// skipped makes no difference.
    #[must_use]
    pub(crate) fn after_skip(self, index: u64) -> Self {
        // The finalizer of SplitMix64.
        let mut mixed = index.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        Self(self.0.wrapping_add(mixed ^ mixed >> 31).max(1))
    }
}

/// Identifies the directory of a group on one node: a random number, drawn when the directory is
/// created. A copy of the directory has the same incarnation.
///
/// For example, node A loses its disk and restarts with an empty directory. A has the same node id
/// as before, but has forgotten its votes. Its peers notice the new incarnation, and refuse A.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

impl Incarnation {
    /// No directory is known.
    pub const NONE: Self = Self(0);

    /// Whether this is [`NONE`](Self::NONE).
    #[inline]
    pub fn is_none(self) -> bool {
        self == Self::NONE
    }

    /// Whether this is not [`NONE`](Self::NONE).
    #[inline]
    pub fn is_some(self) -> bool {
        self != Self::NONE
    }

    /// Whether this recorded incarnation is `actual`, or none is recorded.
    #[inline]
    pub fn allows(self, actual: Self) -> bool {
        self.is_none() || self == actual
    }
}

/// Identifies the process that proposed an entry: its node id, and a *nonce* that the node draws
/// each time it opens the group.
///
/// For example, node A proposes a command with token 7, restarts, and gives token 7 to another
/// request. When A applies the first command, the nonce differs, so the new request does not get
/// the reply to the old command.
///
/// ```text
///  63          32 31           0
///  ├─ node id ───┼─── nonce ───┤
/// ```
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Proposer(pub u64);

impl Proposer {
    /// No process waits for the entry.
    pub const NONE: Self = Self(0);

    /// The process of this node that has drawn this nonce.
    #[inline]
    pub fn new(node: NodeId, nonce: u32) -> Self {
        Self(node.to_u64() << 32 | u64::from(nonce))
    }

    /// The node of the process.
    #[inline]
    pub fn node(self) -> NodeId {
        NodeId((self.0 >> 32) as u32)
    }

    /// The random number of the process.
    #[inline]
    pub fn nonce(self) -> u32 {
        self.0 as u32
    }

    /// Adds an offset that differs between processes. The difference of two values stays.
    #[inline]
    pub fn scramble(self, value: u64) -> u64 {
        value.wrapping_add(self.0 << 32)
    }
}

/// Prints the identifiers as bare numbers, as log lines and file names have them.
macro_rules! print_as_numbers {
    ($($name:ty),*) => {$(
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let Self(number) = *self;
                fmt::Debug::fmt(&number, f)
            }
        }

        impl fmt::LowerHex for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let Self(number) = *self;
                fmt::LowerHex::fmt(&number, f)
            }
        }
    )*};
}

print_as_numbers!(HistoryId, Incarnation, Proposer);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_leader_changes_only_the_random_half_and_a_reset_only_the_list_half() {
        let listed = HistoryId(0xAAAA_AAAA_FFFF_FFFF);
        for random in [0, 1, u64::from(u32::MAX), u64::MAX] {
            let drawn = listed.with_random_half(random);
            assert!(drawn.has_same_list(listed), "{drawn:x}");
            assert_ne!(drawn.random_half(), listed.random_half());
            let reset = drawn.after_reset(random);
            assert!(!reset.has_same_list(drawn), "{reset:x}");
            assert_eq!(reset.random_half(), drawn.random_half());
        }
    }

    #[test]
    fn a_proposer_has_its_node_in_the_upper_half() {
        let proposer = Proposer::new(NodeId(7), 0xABCD);
        assert_eq!(format!("{proposer:#x}"), "0x70000abcd");
        assert_eq!((proposer.node(), proposer.nonce()), (NodeId(7), 0xABCD));
    }
}
