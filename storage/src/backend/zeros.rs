//! Fills a new file with zeros. The first flush of a range that was only allocated also has to
//! record that it is written, and takes about twice as long.
//!
//! The rule: **a file gets zeros if it is to take short flushes.** That is the journal, or else the
//! next segment of a log whose flushes are short (`Log::takes_short_flushes`). They are bulk I/O
//! (`budget.rs`).
//!
//! The filling is not throttled while many logs wait for the journal.

use std::os::unix::fs::FileExt;
use std::{fs, io};

use crate::backend::budget::{PIECE_BYTES, Throttle};

/// Bytes that are written and flushed at a time. A flush of the running log may have to wait for so
/// many.
pub(super) const ZERO_CHUNK: u64 = PIECE_BYTES as u64;

/// Length of one write of zeros, in bytes. The kernel caches a file in the pieces in which it was
/// written, and each later write looks at every block of its piece. With pieces of 1 MiB, a small
/// write to a file that is not in the processor's cache takes six times as long.
const ZERO_PIECE: usize = 16 << 10;

static ZEROS: [u8; ZERO_PIECE] = [0; ZERO_PIECE];

/// Writes `len` zeros. Before each chunk it asks `goes_on`.
pub(super) fn fill(
    file: &fs::File,
    len: u64,
    throttle: &Throttle,
    mut goes_on: impl FnMut() -> bool,
) -> io::Result<()> {
    let mut from = 0;
    while from < len && goes_on() {
        let end = len.min(from + ZERO_CHUNK);
        throttle.piece(0, || {
            for at in (from..end).step_by(ZERO_PIECE) {
                file.write_all_at(&ZEROS[..ZERO_PIECE.min((end - at) as usize)], at)?;
            }
            if end < len { file.sync_data() } else { Ok(()) }
        })?;
        from = end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_zeros_end_as_soon_as_they_may() {
        let file = tempfile::tempfile().expect("a temporary file");
        let length = || file.metadata().expect("it is open").len();
        let throttle = Throttle::default();
        fill(&file, 4 * ZERO_CHUNK, &throttle, || length() < ZERO_CHUNK).expect("written");
        assert_eq!(length(), ZERO_CHUNK);
        fill(&file, 2 * ZERO_CHUNK + 1, &throttle, || true).expect("written");
        assert_eq!(length(), 2 * ZERO_CHUNK + 1);
    }
}
