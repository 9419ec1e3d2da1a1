//! The token that names a request, and its reply.

use crate::types::Index;

/// The reply to a command or a read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reply {
    /// For a command its log index; for a read the last entry that was applied when it was
    /// answered.
    pub index: Index,
    /// The bytes that the state machine wrote.
    pub bytes: Vec<u8>,
}

/// Bits of a token that name the slot, which limits `Builder::max_pending` to [`MAX_SLOTS`]; the
/// others count the slot's generations.
///
/// An answer may arrive as long as the log keeps the entry, so no token may repeat within a node's
/// life. The table hands out all slots in turn, so a token repeats after `slots << 40` requests: at
/// 1,000,000 per second after 570 years with 16,384 slots, and after 2 years with 64. A table has
/// fewer slots while no more requests are in flight at a time; it takes years to use up their
/// generations, too.
pub(super) const SLOT_BITS: u32 = 24;

pub(super) const GENERATION_MASK: u64 = u64::MAX >> SLOT_BITS;

/// The largest table of requests.
pub(crate) const MAX_SLOTS: usize = 1 << SLOT_BITS;

/// Names one generation of one slot: `generation << SLOT_BITS | slot`. Part of the log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Token(pub(crate) u64);

impl Token {
    /// The difference between the tokens of two consecutive commands of a run.
    pub(crate) const STEP: u64 = 1 << SLOT_BITS;

    #[inline]
    pub(super) fn slot(self) -> usize {
        (self.0 & (MAX_SLOTS as u64 - 1)) as usize
    }

    /// The token of a slot's current generation, from its state.
    #[inline]
    pub(super) fn of(state: u64, slot: usize) -> Self {
        debug_assert!(slot < MAX_SLOTS, "slot {slot} overlaps the generation");
        Self((state >> 8) << SLOT_BITS | slot as u64)
    }

    /// The token of the command at `position` of the run that begins with this token. Each command
    /// uses up a generation of the slot.
    #[inline]
    pub(crate) fn at(self, position: usize) -> Self {
        Self(self.0.wrapping_add(position as u64 * Self::STEP))
    }

    #[inline]
    pub(super) fn generation(self) -> u64 {
        self.0 >> SLOT_BITS
    }

    #[inline]
    pub(super) fn state(self, phase: u64) -> u64 {
        self.generation() << 8 | phase
    }
}
