//! Fills a new file with zeros. The first flush of a range that was only allocated also has to record that it is written, and takes about
//! twice as long.
//!
//! The rule: **a file gets zeros if it is to take short flushes.** That is the journal, or else the next segment of a log whose flushes are
//! short (`Log::takes_short_flushes`). Beside a running log they are written with pauses: at full speed they occupy the disk, and the
//! log's flushes wait behind them.

use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io};

/// Bytes that are written and flushed at a time. A flush of the running log may have to wait for so many.
pub(super) const ZERO_CHUNK: u64 = 256 << 10;

/// Length of one write of zeros, in bytes. The kernel caches a file in the pieces in which it was written, and each later write
/// looks at every block of its piece. With pieces of 1 MiB, a small write to a file that is not in the processor's cache takes six
/// times as long.
const ZERO_PIECE: usize = 16 << 10;

static ZEROS: [u8; ZERO_PIECE] = [0; ZERO_PIECE];

/// A pause is so many times as long as the chunk before it took, up to [`MAX_PAUSE`].
const PAUSE_FACTOR: u32 = 7;
const MAX_PAUSE: Duration = Duration::from_millis(20);

/// Writes `len` zeros. Before each chunk it asks `goes_on`, which gets the time that the last one took.
pub(super) fn fill(
    file: &fs::File,
    len: u64,
    mut goes_on: impl FnMut(Duration) -> bool,
) -> io::Result<()> {
    let (mut from, mut took) = (0, Duration::ZERO);
    while from < len && goes_on(took) {
        let (begin, end) = (Instant::now(), len.min(from + ZERO_CHUNK));
        for at in (from..end).step_by(ZERO_PIECE) {
            file.write_all_at(&ZEROS[..ZERO_PIECE.min((end - at) as usize)], at)?;
        }
        if end < len {
            file.sync_data()?;
        }
        (from, took) = (end, begin.elapsed());
    }
    Ok(())
}

/// Leaves the disk to the logs after a chunk that `took` this long. Ends within a millisecond when `is_hurried` is set.
pub(super) fn pause(took: Duration, is_hurried: &AtomicBool) {
    let end = Instant::now() + MAX_PAUSE.min(took * PAUSE_FACTOR);
    while !is_hurried.load(Ordering::Relaxed)
        && let Some(left) = end.checked_duration_since(Instant::now())
    {
        std::thread::sleep(left.min(Duration::from_millis(1)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_zeros_end_as_soon_as_they_may() {
        let file = tempfile::tempfile().expect("a temporary file");
        let length = || file.metadata().expect("it is open").len();
        fill(&file, 4 * ZERO_CHUNK, |_| length() < ZERO_CHUNK).expect("written");
        assert_eq!(length(), ZERO_CHUNK);
        let mut pauses = 0;
        fill(&file, 2 * ZERO_CHUNK + 1, |took| {
            pauses += u32::from(!took.is_zero());
            true
        })
        .expect("written");
        assert_eq!((length(), pauses), (2 * ZERO_CHUNK + 1, 2));
    }

    #[test]
    fn a_pause_is_longer_than_its_chunk() {
        let (begin, took) = (Instant::now(), Duration::from_millis(1));
        pause(took, &AtomicBool::new(false));
        assert!(begin.elapsed() >= took * PAUSE_FACTOR);
    }
}
