//! The file `roster`, beside `host`: the hosts, zones and groups that the operator's tool has shown
//! this host. Its content is opaque here.
//!
//! ```text
//!  0        8        12    14        22
//!  ├ magic ─┼ crc32c ┼ ver ┼ cluster ┼─ content, up to the end of the file
//! ```
//!
//! It has one copy, since the other hosts have the same content.

use std::io;

use crate::backend::{Dir, File, is_media_error};
use crate::error::{Doing, StorageError};
use crate::files::small_file;
use crate::record::u64_at;

const ROSTER_NAME: &str = "roster";
const HEAD: usize = 22;
/// The versions differ only in the content.
const VERSION: u16 = 2;
const MAGIC: u64 = u64::from_le_bytes(*b"rr rost\n");
/// A longer file is damaged, and is not read into memory.
const MAX_FILE_BYTES: u64 = 64 << 20;

/// The version and the content. `None` without a file, or with one from the time when another
/// cluster had the directory.
pub(crate) fn read<D: Dir>(
    dir: &D,
    cluster_id: u64,
) -> Result<Option<(u16, Vec<u8>)>, StorageError> {
    let path = dir.path(ROSTER_NAME);
    let damaged = |detail| Err(StorageError::corrupt(&path, 0, detail));
    let file = match dir.open(ROSTER_NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.doing("open", &path)?,
    };
    let length = file.length().doing("read", &path)?;
    if !(HEAD as u64..=MAX_FILE_BYTES).contains(&length) {
        return damaged("its length is wrong");
    }
    let mut bytes = vec![0; length as usize];
    match file.read_at(0, &mut bytes) {
        Err(error) if is_media_error(&error) => return damaged("it cannot be read"),
        read => read.doing("read", &path)?,
    }
    if !small_file::is_intact(&bytes, MAGIC) {
        return damaged("its magic number or checksum is wrong");
    }
    let version = small_file::version(&bytes);
    if version != 1 {
        small_file::check_version(&bytes, VERSION, &path)?;
    }
    Ok((u64_at(&bytes, 14) == cluster_id).then(|| (version, bytes.split_off(HEAD))))
}

/// Replaces the file, durably.
pub(crate) fn write<D: Dir>(dir: &D, cluster_id: u64, content: &[u8]) -> Result<(), StorageError> {
    let mut bytes = [&[0; 14], &cluster_id.to_le_bytes()[..], content].concat();
    small_file::write_header(&mut bytes, MAGIC, VERSION);
    small_file::replace_file(dir, ROSTER_NAME, bytes.len() as u64, &bytes, &[0], true)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::simulated::memory::{Loss, Memory};

    #[test]
    fn the_roster_survives_a_power_cut_and_belongs_to_its_cluster() {
        let dir = Memory::new(1);
        assert_eq!(read(&dir, 7).expect("no file"), None);
        write(&dir, 7, b"a longer content").expect("written");
        write(&dir, 7, b"{}").expect("written");
        let dir = dir.power_cut(Loss::All);
        assert_eq!(read(&dir, 7).expect("read"), Some((2, b"{}".to_vec())));
        assert_eq!(read(&dir, 8).expect("read"), None);

        let later = |bytes: &mut [u8]| small_file::write_header(bytes, MAGIC, VERSION + 1);
        dir.damage(ROSTER_NAME, later).expect("changed");
        assert_matches!(read(&dir, 7), Err(StorageError::Version { .. }));
        let flip = |bytes: &mut [u8]| bytes[HEAD] ^= 1;
        dir.damage(ROSTER_NAME, flip).expect("damaged");
        assert_matches!(read(&dir, 7), Err(StorageError::Corrupt { .. }));
    }
}
