//! The file `clock`: how log time stood to the clocks of this node.
//!
//! ```text
//!  0        8        12    14  16       24       32              40     56
//!  ├ magic ─┼ crc32c ┼ ver ┼ 0 ┼ lag_us ┼ log_us ┼ since_boot_us ┼ boot ┤
//! ```
//!
//! It has one copy, and a damaged file counts as none: the other voters have their own. A backup
//! of a group whose log time lags begins with the same bytes (`backup/lag.rs`).

use std::io::{Error, ErrorKind};

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::{Dir, is_media_error};
use crate::error::{Doing, StorageError};
use crate::files::small_file;
use crate::record::u64_at;

const NAME: &str = "clock";
pub(crate) const LEN: usize = 56;
const VERSION: u16 = 1;
pub(crate) const MAGIC: u64 = u64::from_le_bytes(*b"rr clck\n");

/// Log time and a node's clocks at one moment. The default: nothing is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// How far log time was behind the wall clock; 0 if it was not.
    pub lag_us: u64,
    /// The log time.
    pub log_us: u64,
    /// The time since the machine's boot.
    pub since_boot_us: u64,
    /// The id of that boot; zeros if the system has none.
    pub boot: [u64; 2],
}

impl ClockReading {
    /// A reading that holds on any machine.
    pub(crate) fn of_lag(lag_us: u64) -> Self {
        Self {
            lag_us,
            ..Self::default()
        }
    }

    pub(crate) fn encode(&self) -> [u8; LEN] {
        let [high, low] = self.boot;
        let numbers = [self.lag_us, self.log_us, self.since_boot_us, high, low];
        let mut bytes = [0; LEN];
        bytes[16..].copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        small_file::write_header(&mut bytes, MAGIC, VERSION);
        bytes
    }

    /// `None` if the bytes are damaged, or of another version.
    pub(crate) fn decode(bytes: &[u8; LEN]) -> Option<Self> {
        let is_known = small_file::is_intact(bytes, MAGIC) && small_file::version(bytes) == VERSION;
        is_known.then(|| Self {
            lag_us: u64_at(bytes, 16),
            log_us: u64_at(bytes, 24),
            since_boot_us: u64_at(bytes, 32),
            boot: [u64_at(bytes, 40), u64_at(bytes, 48)],
        })
    }
}

/// The file `clock` of a directory.
#[derive(Clone, Debug)]
pub struct ClockFile<D: Dir> {
    pub(crate) dir: D,
    pub(crate) sync: bool,
}

impl<D: Dir> ClockFile<D> {
    /// Reads the file; the default if it is missing or damaged.
    pub fn read(&self) -> Result<ClockReading, StorageError> {
        let mut bytes = [0; LEN];
        let read = (self.dir.open(NAME)).and_then(|file| file.read_with_retry(0, &mut bytes));
        let is_lost = |error: &Error| {
            is_media_error(error)
                || matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
        };
        if !read.as_ref().is_err_and(is_lost) {
            read.doing("read", &self.dir.path(NAME))?;
        }
        Ok(ClockReading::decode(&bytes).unwrap_or_default())
    }

    /// Replaces the file. Only a lag is of use after a power failure, so only a lag is flushed.
    pub fn write(&self, reading: &ClockReading) -> Result<(), StorageError> {
        // A shutdown writes too, and another directory may be at the path by then.
        (self.dir.check_place()).doing("find", &self.dir.path(""))?;
        let bytes = reading.encode();
        let sync = self.sync && reading.lag_us > 0;
        small_file::replace_file(&self.dir, NAME, LEN as u64, &bytes, &[0], sync)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated::memory::{Loss, Memory};

    #[test]
    fn a_lag_survives_a_power_cut_and_a_damaged_file_counts_as_none() {
        let (dir, sync) = (Memory::new(1), true);
        let mut file = ClockFile { dir, sync };
        assert_eq!(file.read().expect("no file"), ClockReading::default());
        let reading = ClockReading {
            lag_us: 1,
            log_us: 2,
            since_boot_us: 3,
            boot: [4, 5],
        };
        file.write(&reading).expect("written");
        file.dir = file.dir.power_cut(Loss::All);
        assert_eq!(file.read().expect("intact"), reading);
        (file.dir.damage(NAME, |bytes| bytes[16] ^= 2)).expect("damaged");
        assert_eq!(file.read().expect("damaged"), ClockReading::default());
        file.dir.create_empty(NAME).expect("emptied");
        assert_eq!(file.read().expect("empty"), ClockReading::default());
    }
}
