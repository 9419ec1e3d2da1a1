//! The lag of log time behind the wall clock, at the beginning of a backup. Without it, a restored
//! group would begin at the wall clock's time, and end its lifetimes early by the lag.
//!
//! The bytes are those of the file `clock`. They come first, so that a truncated backup cannot lack
//! only them, and a backup without a lag does not have them.

use std::io::{self, BufRead, Write};
use std::path::Path;

use crate::error::{Doing, StorageError};
use crate::files::clock::{self, ClockReading};

/// Begins a backup of a group whose log time is `lag_us` behind the wall clock.
///
/// # Errors
/// Those of `to`.
pub fn back_up_lag(lag_us: u64, to: &mut dyn Write) -> io::Result<()> {
    if lag_us == 0 {
        return Ok(());
    }
    to.write_all(&ClockReading::of_lag(lag_us).encode())
}

/// Reads the lag at the beginning of a file. `None`: the file begins with something else.
pub(super) fn read(from: &mut impl BufRead, path: &Path) -> Result<Option<u64>, StorageError> {
    let beginning = from.fill_buf().doing("read", path)?;
    if !beginning.starts_with(&clock::MAGIC.to_le_bytes()) {
        return Ok(None);
    }
    let Some(reading) = beginning.first_chunk().and_then(ClockReading::decode) else {
        let detail =
            "damaged at offset 0: the lag of log time is truncated, or has a wrong checksum";
        return Err(StorageError::backup(path, detail));
    };
    from.consume(clock::LEN);
    Ok(Some(reading.lag_us))
}
