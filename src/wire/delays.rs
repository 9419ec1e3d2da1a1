//! A follower's report of its delays to its leader (`raft/health.rs`).

use crate::raft::Delays;
use crate::wire::{Head, HeadError, exactly};

/// The kind of its frames.
pub(crate) const DELAYS: u8 = 44;

pub(crate) fn encode(delays: Delays) -> Head {
    let mut head = Head::default();
    head.u64s([
        delays.disk_us,
        delays.write_us,
        delays.apply_us,
        delays.applied,
    ]);
    head
}

pub(super) fn decode(head: &[u8]) -> Result<Delays, HeadError> {
    let [disk_us, write_us, apply_us, applied] = exactly(DELAYS, head)?;
    Ok(Delays {
        disk_us,
        write_us,
        apply_us,
        applied,
    })
}
