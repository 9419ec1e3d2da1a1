//! The file `clock`: how far log time was behind this node's wall clock.
//!
//! ```text
//!  0        8        12    14  16       24
//!  ├ magic ─┼ crc32c ┼ ver ┼ 0 ┼ lag_us ┼─ … zeros to 4096        two copies
//! ```

use std::io;

use crate::error::StorageError;
use crate::files::small_file::{self, COPY_LEN};
use crate::medium::Dir;
use crate::record::u64_at;

const NAME: &str = "clock";
const LAG_AT: usize = 16;
const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr clck\n");

/// The file `clock` of a directory.
#[derive(Clone, Debug)]
pub struct ClockFile<D: Dir> {
    pub(crate) dir: D,
    pub(crate) sync: bool,
}

impl<D: Dir> ClockFile<D> {
    /// Reads the lag in microseconds; 0 without a file.
    pub fn read(&self) -> Result<u64, StorageError> {
        if (self.dir.open(NAME)).is_err_and(|it| it.kind() == io::ErrorKind::NotFound) {
            return Ok(0);
        }
        let decode = |copy: &[u8; COPY_LEN]| Ok(u64_at(copy, LAG_AT));
        Ok(small_file::read_copies(&self.dir, NAME, (MAGIC, VERSION), decode)?.0)
    }

    /// Replaces the file. Durable when it returns.
    pub fn write(&self, lag_us: u64) -> Result<(), StorageError> {
        let mut copy = [0; COPY_LEN];
        copy[LAG_AT..][..8].copy_from_slice(&lag_us.to_le_bytes());
        small_file::write_header(&mut copy, MAGIC, VERSION);
        small_file::replace_copies(&self.dir, NAME, &copy, self.sync)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated::memory::{Loss, Memory};

    #[test]
    fn the_lag_survives_a_power_cut_and_one_damaged_copy() {
        let (dir, sync) = (Memory::new(1), true);
        let mut file = ClockFile { dir, sync };
        assert_eq!(file.read().expect("no file"), 0);
        file.write(600_000_000).expect("written");
        file.dir = file.dir.power_cut(Loss::All);
        let flip = |at: usize| file.dir.damage(NAME, |bytes| bytes[at] ^= 1);
        flip(LAG_AT).expect("damaged");
        assert_eq!(file.read().expect("one copy"), 600_000_000);
        flip(COPY_LEN + LAG_AT).expect("damaged");
        assert!(matches!(file.read(), Err(StorageError::Corrupt { .. })));
    }
}
