//! The file `holds`: the named subscribers for which the node keeps its log.
//!
//! ```text
//!  0        8        12    14      15
//!  ├ magic ─┼ crc32c ┼ ver ┼ count ┼─ for each: max_bytes: u64 │ length: u8 │ name ─┼─ … zeros to 4096        two copies
//! ```
//!
//! It has no positions, so a subscriber's progress costs no write. After a start, each hold keeps
//! as much as its bound allows.

use std::io;

use crate::backend::Dir;
use crate::error::StorageError;
use crate::files::small_file::{self, COPY_LEN};
use crate::record::u64_at;

const HOLDS_NAME: &str = "holds";
const HEAD: usize = 14;
const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr hold\n");
const _: () = assert!(HEAD + StoredHold::MAX_COUNT * (9 + StoredHold::MAX_NAME_BYTES) < COPY_LEN);

/// A named hold on the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredHold {
    /// The name that the subscriber has given the hold.
    pub name: String,
    /// The most log that the hold keeps, in bytes.
    pub max_bytes: u64,
}

impl StoredHold {
    /// The most holds of a group. So many with the longest name fit into the file.
    pub const MAX_COUNT: usize = 50;
    /// The length of the longest name.
    pub const MAX_NAME_BYTES: usize = 64;

    /// Decodes a count and so many holds; `None` if they are malformed or exceed the limits.
    pub fn decode_all(bytes: &[u8]) -> Option<Vec<Self>> {
        let (count, mut rest) = bytes.split_first()?;
        let next = |number| {
            let head = rest.split_off(..9)?;
            let name = String::from_utf8(rest.split_off(..usize::from(head[8]))?.into()).ok()?;
            let fits = number < Self::MAX_COUNT && name.len() <= Self::MAX_NAME_BYTES;
            let max_bytes = u64_at(head, 0);
            fits.then_some(Self { name, max_bytes })
        };
        (0..usize::from(*count)).map(next).collect()
    }
}

/// The file `holds` of a directory.
#[derive(Clone, Debug)]
pub struct HoldsFile<D: Dir> {
    /// The directory of the group.
    pub dir: D,
    /// Whether a write is flushed.
    pub sync: bool,
}

impl<D: Dir> HoldsFile<D> {
    /// Reads the holds; none without a file.
    pub fn read(&self) -> Result<Vec<StoredHold>, StorageError> {
        let opened = self.dir.open(HOLDS_NAME);
        if opened.is_err_and(|it| it.kind() == io::ErrorKind::NotFound) {
            return Ok(Vec::new());
        }
        let decode = |copy: &[u8; COPY_LEN]| Ok(StoredHold::decode_all(&copy[HEAD..]));
        let (holds, _) = small_file::read_copies(&self.dir, HOLDS_NAME, (MAGIC, VERSION), decode)?;
        holds.ok_or_else(|| {
            StorageError::corrupt(&self.dir.path(HOLDS_NAME), 0, "a hold is malformed")
        })
    }

    /// Replaces the file, durably. The caller has checked the limits of [`StoredHold`].
    pub fn write(&self, holds: &[StoredHold]) -> Result<(), StorageError> {
        let mut bytes = vec![holds.len() as u8];
        for hold in holds {
            bytes.extend(hold.max_bytes.to_le_bytes());
            bytes.push(hold.name.len() as u8);
            bytes.extend(hold.name.as_bytes());
        }
        let mut copy = [0; COPY_LEN];
        copy[HEAD..][..bytes.len()].copy_from_slice(&bytes);
        small_file::write_header(&mut copy, MAGIC, VERSION);
        small_file::replace_copies(&self.dir, HOLDS_NAME, &copy, self.sync)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::simulated::memory::{Loss, Memory};

    #[test]
    fn the_most_holds_survive_a_power_cut_and_one_damaged_copy() {
        let (dir, sync) = (Memory::new(1), true);
        let mut file = HoldsFile { dir, sync };
        assert_eq!(file.read().expect("no file"), []);
        let hold = |max_bytes| StoredHold {
            name: format!("{max_bytes:64}"),
            max_bytes,
        };
        let holds: Vec<_> = (0..StoredHold::MAX_COUNT as u64).map(hold).collect();
        file.write(&holds).expect("written");
        file.dir = file.dir.power_cut(Loss::All);
        let flip = |at: usize| file.dir.damage(HOLDS_NAME, |bytes| bytes[at] ^= 1);
        flip(20).expect("damaged");
        assert_eq!(file.read().expect("one copy"), holds);
        flip(COPY_LEN + 20).expect("damaged");
        assert_matches!(file.read(), Err(StorageError::Corrupt { .. }));
    }
}
