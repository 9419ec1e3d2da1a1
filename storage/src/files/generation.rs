//! The file `group-N.generation`, beside the directory of a group: how often its number was used
//! before. It outlasts the directory.
//!
//! ```text
//!  0        8        12    14       16        17
//!  ├ magic ─┼ crc32c ┼ ver ┼ number ┼ deleted ┼─ … zeros to 4096        two copies
//! ```
//!
//! A group of generation 0 that was never deleted has no file.

use std::io;

use crate::backend::Dir;
use crate::error::StorageError;
use crate::files::small_file::{self, COPY_LEN};
use crate::record::u16_at;

const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr gene\n");

/// Tells the groups apart that have had the same number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Generation {
    /// 0 for the first group with its number.
    pub number: u16,
    /// The deletion of a directory of this generation was begun here.
    pub was_deleted: bool,
}

impl Generation {
    /// A generation of which nothing was deleted.
    pub fn new(number: u16) -> Self {
        let was_deleted = false;
        Self {
            number,
            was_deleted,
        }
    }

    pub(crate) fn read<D: Dir>(dir: &D, name: &str) -> Result<Self, StorageError> {
        if dir
            .open(name)
            .is_err_and(|it| it.kind() == io::ErrorKind::NotFound)
        {
            return Ok(Self::default());
        }
        let decode = |bytes: &[u8; COPY_LEN]| {
            Ok(Self {
                number: u16_at(bytes, 14),
                was_deleted: bytes[16] != 0,
            })
        };
        Ok(small_file::read_copies(dir, name, (MAGIC, VERSION), decode)?.0)
    }

    pub(crate) fn write<D: Dir>(self, dir: &D, name: &str) -> Result<(), StorageError> {
        let mut copy = [0; COPY_LEN];
        copy[14..16].copy_from_slice(&self.number.to_le_bytes());
        copy[16] = self.was_deleted.into();
        small_file::write_header(&mut copy, MAGIC, VERSION);
        small_file::replace_copies(dir, name, &copy, true)
    }
}
