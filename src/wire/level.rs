//! Format levels: the kinds of entries, messages and snapshots that a node can read. Each node
//! announces its level (`presence.rs`).
//!
//! A node sends a message only to a peer that has announced the level of its kind. It appends an
//! entry, or writes a snapshot, only when no member holds its level back (`Shared::check_level`).
//! So nodes of different versions work together while a cluster is upgraded. A release that adds
//! such a kind adds a level, and a row in `docs/wire_format.md`.

/// A set of kinds of entries, messages and snapshots. It includes those of all lower levels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Level(u8);

impl Level {
    /// The level that every node of protocol version 2 reads. Also the level of a node that has
    /// announced none.
    pub(crate) const BASE: Self = Self(0);
    /// The messages about the life cycle of a group.
    pub(crate) const LIFE_CYCLE: Self = Self(1);
    /// A request to campaign that says that a caller has asked for it.
    pub(crate) const REQUESTED_LEADERS: Self = Self(2);
    /// The entries of timers, snapshots with timers, and the commands of settings.
    pub(crate) const TIMERS_AND_SETTINGS: Self = Self(2);
    /// The level that a member is taken to read until it has connected. The release f7023cfe writes
    /// the kinds of this level while a member is away, and programs rely on that. Every later level
    /// waits until all members have announced it.
    pub(crate) const ASSUMED: Self = Self(2);
    /// The question for a peer's log time, and its answer.
    pub(crate) const LOG_TIME: Self = Self(3);
    /// Members with seats and a drawn number, and announcements that are amended.
    pub(crate) const SEATS: Self = Self(4);
    /// Records that hold a run of commands.
    pub(crate) const RUNS: Self = Self(5);
    /// The question whether a follower is ready to lead, and its answer.
    pub(crate) const READINESS: Self = Self(5);
    /// A follower's report of its delays.
    pub(crate) const FITNESS: Self = Self(6);
    /// The digest of a node's outputs.
    pub(crate) const OUTPUTS: Self = Self(6);
    /// Announcements with the node's address, and an answer to each question for the first entry.
    pub(crate) const PLACES: Self = Self(6);
    /// The wall clock of a node that does not know the log time, in answer to the question for
    /// that.
    pub(crate) const WALL_CLOCKS: Self = Self(6);
    /// The entries of claims, and session tables with keys.
    pub(crate) const CLAIMS: Self = Self(6);
    /// The embedder's messages from member to member.
    pub(crate) const MEMBER_MESSAGES: Self = Self(7);
    /// The level that this build reads.
    pub(crate) const OWN: Self = Self::MEMBER_MESSAGES;

    /// An announcement has room for this many bits.
    const BITS: u32 = 5;

    /// The level in the lowest bits of an integer.
    pub(crate) fn from_bits(bits: u64) -> Self {
        Self((bits & ((1 << Self::BITS) - 1)) as u8)
    }

    pub(crate) fn bits(self) -> u64 {
        self.0.into()
    }
}
