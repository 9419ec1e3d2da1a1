//! The flag "needs the journal" in the file `meta`: the directory may lack records or a vote that
//! only its host's journal has.
//!
//! ```text
//!  4608     +8       +12   +14 +16         +24      +32
//!  ├ magic ─┼ crc32c ┼ ver ┼ 0 ┼ directory ┼ number ┤       zeros: the flag is clear
//! ```
//!
//! It is in `meta`, and no file of its own, so that it is copied with the group and not removed
//! with the journal. It has the sector after the second slot, which no entry of the journal covers.
//!
//! Invariants:
//! - The flag is durable before the journal takes a flush of the log.
//! - It is cleared only when the files have everything, durably. So a log that finds it set has
//!   lost its journal.

use std::io;

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::{Dir, File, is_media_error};
use crate::error::{Doing, StorageError};
use crate::files::meta::{META_NAME, SLOT_STEP};
use crate::files::patch::patch;
use crate::files::small_file;
use crate::record::u64_at;

pub(crate) const AT: u64 = SLOT_STEP + 512;
pub(crate) const LEN: usize = 32;
const MAGIC: u64 = u64::from_le_bytes(*b"rr need\n");
const VERSION: u16 = 1;

/// The error text of a start that finds a log whose flag is set.
pub(crate) const MISSING: &str =
    "the journal of its host is missing, with acknowledged records that may be nowhere else";

/// Names a journal: see `journal/epoch.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Epoch {
    /// A random number that all journals of a directory share.
    pub(crate) directory: u64,
    /// Counts them, from 1.
    pub(crate) number: u64,
}

/// Sets the flag in the file `meta`. The caller makes it durable.
pub(crate) fn set(meta: &impl File, epoch: Epoch) -> io::Result<()> {
    let mut bytes = [0; LEN];
    bytes[16..24].copy_from_slice(&epoch.directory.to_le_bytes());
    bytes[24..].copy_from_slice(&epoch.number.to_le_bytes());
    small_file::write_header(&mut bytes, MAGIC, VERSION);
    meta.write_at(AT, &bytes)
}

/// The journal that the log in `folder` needs. `folder` is empty, or ends with `/`. Recovery
/// reports a missing or damaged `meta`.
pub(crate) fn read<D: Dir>(dir: &D, folder: &str) -> Result<Option<Epoch>, StorageError> {
    let bytes = read_bytes(dir, folder)?;
    let Some(bytes) = bytes.filter(|bytes| small_file::is_intact(bytes, MAGIC)) else {
        return Ok(None);
    };
    small_file::check_version(&bytes, VERSION, &dir.path(&format!("{folder}{META_NAME}")))?;
    let (directory, number) = (u64_at(&bytes, 16), u64_at(&bytes, 24));
    Ok(Some(Epoch { directory, number }))
}

/// Whether the flag of the log in `dir` has gone with the rest of `meta`.
pub(crate) fn is_lost<D: Dir>(dir: &D) -> Result<bool, StorageError> {
    Ok(read_bytes(dir, "")?.is_none())
}

/// `None` if `meta` is missing, too short or unreadable.
fn read_bytes<D: Dir>(dir: &D, folder: &str) -> Result<Option<[u8; LEN]>, StorageError> {
    let name = format!("{folder}{META_NAME}");
    let (path, mut bytes) = (dir.path(&name), [0; LEN]);
    use io::ErrorKind::{NotFound, UnexpectedEof};
    match dir
        .open(&name)
        .and_then(|file| file.read_with_retry(AT, &mut bytes))
    {
        Err(e) if matches!(e.kind(), NotFound | UnexpectedEof) || is_media_error(&e) => Ok(None),
        read => read.doing_at("read", &path, AT).map(|()| Some(bytes)),
    }
}

/// Clears the flag of the log in `folder`, durably, if it names a journal that is no longer needed.
/// A flag that reads as clear is written again: after a failed flush or a killed process, only the
/// page cache may have the zeros.
pub(crate) fn clear_if<D: Dir>(
    dir: &D,
    folder: &str,
    is_done: impl FnOnce(Epoch) -> bool,
) -> Result<(), StorageError> {
    let looks_clear = read_bytes(dir, folder)? == Some([0; LEN]);
    if !looks_clear && !read(dir, folder)?.is_some_and(is_done) {
        return Ok(());
    }
    let name = format!("{folder}{META_NAME}");
    let path = dir.path(&name);
    let file = dir.open(&name).doing("open", &path)?;
    patch(&file, AT, &[0; LEN])?; // The first slot may be unreadable, and in the same folio.
    file.sync().doing("flush", &path)
}

/// Whether the log in `dir` lacks its journal, after any replay. Without peers
/// (`accept_data_loss`), that is an error.
pub(crate) fn is_missing<D: Dir>(dir: &D, accept_data_loss: bool) -> Result<bool, StorageError> {
    let is_missing = read(dir, "")?.is_some();
    if is_missing && !accept_data_loss {
        let detail = format!(
            "{MISSING}; put the files `journal-*` back beside this folder. Otherwise a node with peers heals when it starts; on a \
             single node restore a backup, or give these records up with `ringraft repair --unsafe-accept-shorter-log`"
        );
        return Err(StorageError::corrupt(&dir.path(""), 0, detail));
    }
    Ok(is_missing)
}
