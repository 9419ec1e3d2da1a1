//! Fuzzes what the library stores with a state: the preamble of a snapshot, and a checkpoint. The
//! target `wire` calls it.
//!
//! Checked: arbitrary bytes are decoded or refused without a panic, and encoding loses nothing.

use ringraft::fuzzing::{reread_checkpoint, reread_preamble};
use storage::SnapshotPayload::{TimersAndState, VersionAndState, VersionTimersAndState};

pub(super) fn check(data: &[u8]) {
    if let Some(again) = reread_checkpoint(data) {
        assert_eq!(again, data);
    }
    for payload in [TimersAndState, VersionAndState, VersionTimersAndState] {
        if let Some(first) = reread_preamble(payload, data) {
            assert_eq!(reread_preamble(first.0, &first.1), Some(first));
        }
    }
}

pub(super) fn seeds() -> [Vec<u8>; 2] {
    let position = [7_u64, 2, 3].map(u64::to_le_bytes).concat();
    let timers = [1_u64, 5, 6].map(u64::to_le_bytes).concat();
    [
        [&[3, 0], &timers[..], b"state"].concat(),
        [&[1, 0, 3, 0], &position[..], &timers, b"table"].concat(),
    ]
}
