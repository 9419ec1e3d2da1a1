//! The frame by which a host shows that it runs its groups. A head without a body, on the small
//! lane, with group 0 in the frame.

use crate::wire::{Head, HeadError, at_least};

/// The host runs its groups.
pub(crate) const HOST_HEARTBEAT: u8 = 0xE3;
/// A bit of the flags, which are left out if none is set.
const ASKS_FOR_PIECES: u8 = 1;

/// The head: the time until the next one, in microseconds, and whether the sender asks for long
/// frames in pieces.
pub(crate) fn encode(interval_us: u64, asks_for_pieces: bool) -> Head {
    let mut head = Head::default();
    head.u64s([interval_us]);
    if asks_for_pieces {
        head.u64s([ASKS_FOR_PIECES.into()]);
    }
    head
}

/// Decodes the head. A later version may append something.
pub(crate) fn decode(head: &[u8]) -> Result<(u64, bool), HeadError> {
    let ([interval_us], flags) = at_least(HOST_HEARTBEAT, head)?;
    let asks_for_pieces = flags.first().is_some_and(|low| low & ASKS_FOR_PIECES != 0);
    Ok((interval_us, asks_for_pieces))
}
