//! The code that the small files of a directory share: their header, their two copies, and the
//! replacement of a file.
//!
//! ```text
//!  0       8        12        14
//!  ├ magic ┼ crc32c ┼ version ┼ …      the checksum covers everything from byte 12 on
//! ```
//!
//! Segments and snapshots begin with the same header.

use std::path::Path;

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::{Dir, File, is_media_error};
use crate::error::{CHECK_DIRECTORY, Doing, StorageError};
use crate::membership::MembershipError;
use crate::record::{u32_at, u64_at};

/// Length of each copy in a file with two copies. The second one follows the first, in a block of
/// its own.
pub(crate) const COPY_LEN: usize = 4096;

/// Writes magic number and version, then the checksum of everything from byte 12 on.
pub(crate) fn write_header(bytes: &mut [u8], magic: u64, version: u16) {
    bytes[..8].copy_from_slice(&magic.to_le_bytes());
    bytes[12..14].copy_from_slice(&version.to_le_bytes());
    let crc = crc32c::crc32c(&bytes[12..]);
    bytes[8..12].copy_from_slice(&crc.to_le_bytes());
}

/// Whether magic number and checksum are right.
pub(crate) fn is_intact(bytes: &[u8], magic: u64) -> bool {
    u64_at(bytes, 0) == magic && crc32c::crc32c(&bytes[12..]) == u32_at(bytes, 8)
}

/// The format version in a header.
pub(crate) fn version(bytes: &[u8]) -> u16 {
    u16::from_le_bytes([bytes[12], bytes[13]])
}

/// Refuses a file of another format version than `supported`. The header has to be intact.
pub(crate) fn check_version(bytes: &[u8], supported: u16, path: &Path) -> Result<(), StorageError> {
    let found = version(bytes);
    if found == supported {
        return Ok(());
    }
    Err(StorageError::Version {
        path: path.into(),
        found: found.into(),
        supported: supported.into(),
    })
}

/// Refuses a file of another cluster, group or node. `ids` are triples of name, found id and
/// expected id.
pub(crate) fn check_owner<const N: usize>(
    path: &Path,
    ids: [(&'static str, u64, u64); N],
) -> Result<(), StorageError> {
    let differs = |(_, found, expected): &(&str, u64, u64)| found != expected;
    match ids.into_iter().find(differs) {
        None => Ok(()),
        Some((kind, found, expected)) => Err(StorageError::Foreign {
            path: path.into(),
            kind,
            found,
            expected,
            advice: CHECK_DIRECTORY.into(),
        }),
    }
}

/// How many copies in a file are intact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Copies {
    Both,
    /// The other copy is damaged.
    One,
}

/// Reads a file with two copies, which must exist.
pub(crate) fn read_copies<D: Dir, T: PartialEq>(
    dir: &D,
    name: &str,
    (magic, version): (u64, u16),
    decode: impl Fn(&[u8; COPY_LEN]) -> Result<T, MembershipError>,
) -> Result<(T, Copies), StorageError> {
    let path = dir.path(name);
    let file = dir.open(name).doing("open", &path)?;
    let read = |at| {
        let damaged = |detail| Err(StorageError::corrupt(&path, at, detail));
        let mut bytes = [0; COPY_LEN];
        match file.read_with_retry(at, &mut bytes) {
            Ok(()) => {}
            Err(e) if e.kind() == std::io::ErrorKind::UnexpectedEof => {
                return damaged("the file is too short".to_owned());
            }
            Err(e) if is_media_error(&e) => return damaged(format!("it cannot be read: {e}")),
            Err(e) => return Err(StorageError::io("read", &path, e)),
        }
        if !is_intact(&bytes, magic) {
            return damaged("its magic number or checksum is wrong".to_owned());
        }
        check_version(&bytes, version, &path)?;
        decode(&bytes).map_err(|error| StorageError::membership(&path, error))
    };
    choose_copy(&path, read(0), read(COPY_LEN as u64))
}

/// Replaces a file with two copies. Durable when it returns.
pub(crate) fn replace_copies<D: Dir>(
    dir: &D,
    name: &str,
    copy: &[u8; COPY_LEN],
    sync: bool,
) -> Result<(), StorageError> {
    let len = COPY_LEN as u64;
    replace_file(dir, name, 2 * len, copy, &[0, len], sync)
}

/// Chooses between the two copies in a file. They are written together, so two intact copies that
/// differ are an error.
fn choose_copy<T: PartialEq>(
    path: &Path,
    first: Result<T, StorageError>,
    second: Result<T, StorageError>,
) -> Result<(T, Copies), StorageError> {
    match (first, second) {
        (Ok(first), Ok(second)) if first == second => Ok((first, Copies::Both)),
        (Ok(_), Ok(_)) => {
            let detail = "its two copies are intact but differ";
            Err(StorageError::corrupt(path, 0, detail))
        }
        (Ok(value), Err(StorageError::Corrupt { .. }))
        | (Err(StorageError::Corrupt { .. }), Ok(value)) => Ok((value, Copies::One)),
        (Err(error), _) | (_, Err(error)) => Err(error),
    }
}

/// Replaces the file `name` atomically: `bytes` at each of `offsets`, in a file of `len` bytes.
/// Durable when it returns.
///
/// The steps are: write `name.tmp`, flush it, rename it, flush the directory. A stop at any of them
/// leaves the old file or the new one.
pub(crate) fn replace_file<D: Dir>(
    dir: &D,
    name: &str,
    len: u64,
    bytes: &[u8],
    offsets: &[u64],
    sync: bool,
) -> Result<(), StorageError> {
    let temporary = format!("{name}.tmp");
    let path = dir.path(&temporary);
    let file = dir.create(&temporary, len).doing("create", &path)?;
    for &offset in offsets {
        file.write_at(offset, bytes).doing("write", &path)?;
    }
    if sync {
        file.sync().doing("flush", &path)?;
    }
    drop(file); // Many logs do this at the same time, and each needs only one descriptor.
    dir.rename(&temporary, name).doing("rename", &path)?;
    if sync {
        dir.sync_dir("").doing("flush the directory of", &path)?;
    }
    Ok(())
}
