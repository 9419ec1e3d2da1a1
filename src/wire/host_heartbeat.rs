//! The frame by which a host shows that it runs its groups. A head without a body, on the small
//! lane, with group 0 in the frame.

use crate::wire::{Head, HeadError, at_least};

/// The host runs its groups.
pub(crate) const HOST_HEARTBEAT: u8 = 0xE3;
/// The bits of the flags.
const ASKS_FOR_PIECES: u8 = 1;
const IS_SLOW: u8 = 2;

/// The head of the frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostHeartbeat {
    /// The time until the next one.
    pub(crate) interval_us: u64,
    /// The sender asks for long frames in pieces.
    pub(crate) asks_for_pieces: bool,
    /// The sender is much slower than the other hosts, and should not lead.
    pub(crate) is_slow: bool,
    /// The lag of the sender's threads (`raft/lag.rs`).
    pub(crate) lag_us: u64,
    /// How long the sender's groups wait for its disk or their state machines.
    pub(crate) wait_us: u64,
}

/// Encodes the head: the interval, the flags, the lag and the wait. Zeros at the end are left out.
pub(crate) fn encode(heartbeat: HostHeartbeat) -> Head {
    let flags = u64::from(heartbeat.asks_for_pieces) * u64::from(ASKS_FOR_PIECES)
        + u64::from(heartbeat.is_slow) * u64::from(IS_SLOW);
    let mut head = Head::default();
    head.u64s([heartbeat.interval_us]);
    if heartbeat.wait_us > 0 {
        head.u64s([flags, heartbeat.lag_us, heartbeat.wait_us]);
    } else if heartbeat.lag_us > 0 {
        head.u64s([flags, heartbeat.lag_us]);
    } else if flags > 0 {
        head.u64s([flags]);
    }
    head
}

/// Decodes the head. A later version may append something.
pub(crate) fn decode(head: &[u8]) -> Result<HostHeartbeat, HeadError> {
    let ([interval_us], rest) = at_least(HOST_HEARTBEAT, head)?;
    Ok(HostHeartbeat {
        interval_us,
        asks_for_pieces: rest.first().is_some_and(|low| low & ASKS_FOR_PIECES != 0),
        is_slow: rest.first().is_some_and(|low| low & IS_SLOW != 0),
        lag_us: at_least(HOST_HEARTBEAT, rest).map_or(0, |([_flags, lag_us], _)| lag_us),
        wait_us: at_least(HOST_HEARTBEAT, rest).map_or(0, |([_, _, wait_us], _)| wait_us),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_lag_and_wait_are_optional() {
        for (asks_for_pieces, lag_us, wait_us, bytes) in [
            (false, 0, 0, 8),
            (true, 0, 0, 16),
            (false, 7, 0, 24),
            (true, 7, 0, 24),
            (false, 0, 9, 32),
            (true, 7, 9, 32),
        ] {
            let heartbeat = HostHeartbeat {
                interval_us: 200,
                asks_for_pieces,
                is_slow: wait_us > 0,
                lag_us,
                wait_us,
            };
            let head = encode(heartbeat);
            assert_eq!(head.as_ref().len(), bytes);
            assert_eq!(decode(head.as_ref()), Ok(heartbeat));
        }
    }
}
