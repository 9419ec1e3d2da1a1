//! The file `journal-run`: identifies the journal that belongs to this directory.
//!
//! An *epoch* is the life of one journal, from the creation of its files to their removal. A copy
//! of a directory may mix the files of several moments. This file stays when the journal goes, so
//! each copy brings it up to date. Whether a journal is missing is for each log to say
//! (`files/needs_journal.rs`).
//!
//! ```text
//!  0        8        12    14      15      16          24       32     40
//!  ├ magic ─┼ crc32c ┼ ver ┼ state ┼ flags ┼ directory ┼ number ┼ salt ┤     at 0, and again at 4096
//! ```
//!
//! Invariants:
//! - An epoch is recorded as live after the header of its journal is durable, and before the first
//!   batch is written.
//! - It is recorded as ended after all its entries are written back, and before the header says so.
//! - The record only advances, so of two intact copies the later one counts. It is written in
//!   place, which needs no free space.
//!
//! `journal/tests/copies.rs` checks the end of an epoch and the two copies, and the test
//! `no_two_failures_while_a_journal_is_created_or_removed_prevent_a_start` the beginning.

use std::io;

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::{Dir, File, is_media_error};
use crate::error::{Doing, StorageError};
use crate::files::needs_journal::Epoch;
use crate::files::patch::patch;
use crate::files::small_file::{self, COPY_LEN};
use crate::journal::format::NAMES;
use crate::record::u64_at;

pub(super) const NAME: &str = "journal-run";
const MAGIC: u64 = u64::from_le_bytes(*b"rr jrun\n");
const VERSION: u16 = 1;
const LEN: usize = 40;
const COPIES_AT: [u64; 2] = [0, COPY_LEN as u64];

/// The last epoch of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LastEpoch {
    pub(super) epoch: Epoch,
    pub(super) salt: u64,
    /// The groups have all its entries.
    pub(super) has_ended: bool,
    /// The groups that need it have the flag that says so. f7023cfe neither sets nor clears these
    /// flags.
    pub(super) has_flags: bool,
}

/// The relation of a journal in use to its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Provenance {
    /// The journal's entries are needed.
    Current,
    /// The journal's epoch has ended, or a later one. A replay would bring old bytes back to a log
    /// that has gone on.
    Earlier,
    /// The journal's epoch has not begun here, so the journal must have no entries.
    Unknown,
}

impl LastEpoch {
    fn encode(&self) -> [u8; COPY_LEN] {
        let mut out = [0; COPY_LEN];
        out[14] = 1 + u8::from(self.has_ended);
        out[15] = u8::from(self.has_flags);
        out[16..24].copy_from_slice(&self.epoch.directory.to_le_bytes());
        out[24..32].copy_from_slice(&self.epoch.number.to_le_bytes());
        out[32..40].copy_from_slice(&self.salt.to_le_bytes());
        small_file::write_header(&mut out[..LEN], MAGIC, VERSION);
        out
    }

    fn decode(bytes: &[u8; LEN]) -> Self {
        Self {
            epoch: Epoch {
                directory: u64_at(bytes, 16),
                number: u64_at(bytes, 24),
            },
            salt: u64_at(bytes, 32),
            has_ended: bytes[14] == 2,
            has_flags: bytes[15] & 1 != 0,
        }
    }

    /// `None` if the directory has recorded no epoch.
    pub(super) fn read<D: Dir>(root: &D) -> Result<Option<Self>, StorageError> {
        let path = root.path(NAME);
        let file = match root.open(NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.doing("open", &path)?,
        };
        let mut copies = Vec::new();
        for at in COPIES_AT {
            let mut bytes = [0; LEN];
            match file.read_with_retry(at, &mut bytes) {
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof || is_media_error(&e) => {}
                read => read.doing_at("read", &path, at)?,
            }
            if small_file::is_intact(&bytes, MAGIC) {
                small_file::check_version(&bytes, VERSION, &path)?;
                copies.push(Self::decode(&bytes));
            }
        }
        let progress = |last: &Self| (last.epoch.number, last.has_ended);
        let detail = "both copies are damaged; remove the file if the journal beside it, or its absence, is as the last epoch left it";
        let last = copies.into_iter().max_by_key(progress);
        last.map(Some)
            .ok_or_else(|| StorageError::corrupt(&path, 0, detail))
    }

    /// Writes both copies, durably.
    pub(super) fn write<D: Dir>(&self, root: &D) -> Result<(), StorageError> {
        let (path, bytes) = (root.path(NAME), self.encode());
        let file = match root.open(NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return small_file::replace_copies(root, NAME, &bytes, true);
            }
            opened => opened.doing("open", &path)?,
        };
        for at in COPIES_AT {
            patch(&file, at, &bytes)?;
        }
        file.sync().doing("flush", &path)
    }
}

/// The epoch that a new journal in `root` begins.
pub(super) fn next<D: Dir>(root: &D) -> Result<Epoch, StorageError> {
    Ok(match LastEpoch::read(root)? {
        Some(LastEpoch { epoch, .. }) => Epoch {
            number: epoch.number + 1,
            ..epoch
        },
        None => Epoch {
            directory: root.random(),
            number: 1,
        },
    })
}

/// Records, durably, that no entry is needed any more. `found` is the epoch in the header of the
/// journal.
pub(super) fn end<D: Dir>(root: &D, found: Option<Epoch>) -> Result<(), StorageError> {
    let Some(mut last) = LastEpoch::read(root)? else {
        return Ok(());
    };
    // A write of this epoch may have failed, and still have reached the disk.
    if let Some(epoch) = found.filter(|epoch| epoch.directory == last.epoch.directory) {
        last.epoch.number = last.epoch.number.max(epoch.number);
    }
    // Also if it says so already: that may not be durable.
    last.has_ended = true;
    last.write(root)
}

/// Whether f7023cfe has written this epoch back, after a return to that release. It has left the
/// flags of the groups set.
pub(super) fn was_replayed_without_flags(last: Option<LastEpoch>, epoch: Epoch) -> bool {
    last.is_some_and(|last| {
        !last.has_flags
            && epoch.directory == last.epoch.directory
            && epoch.number <= last.epoch.number
    })
}

/// Compares a journal with the last epoch of its directory. `found` are salt and epoch of the
/// journal, if one is in use. A journal of version 1 names no epoch.
///
/// # Errors
/// Another journal is in the place of a live epoch's, or that of an epoch without flags is missing.
pub(super) fn provenance<D: Dir>(
    root: &D,
    found: Option<(u64, Option<Epoch>)>,
) -> Result<Provenance, StorageError> {
    let Some(last) = LastEpoch::read(root)? else {
        return Ok(Provenance::Current);
    };
    let is_earlier =
        |epoch: Epoch| epoch.directory == last.epoch.directory && epoch.number <= last.epoch.number;
    let what = match found {
        Some((_, Some(epoch))) if last.has_ended && is_earlier(epoch) => {
            return Ok(Provenance::Earlier);
        }
        Some((_, Some(_))) if last.has_ended => return Ok(Provenance::Unknown),
        _ if last.has_ended => return Ok(Provenance::Current),
        Some(found) if found == (last.salt, Some(last.epoch)) => return Ok(Provenance::Current),
        Some(_) => "another journal is in the place of the one that was in use",
        None if last.has_flags => return Ok(Provenance::Current),
        None => "the journal that was in use is missing",
    };
    let detail = format!(
        "{what} (epoch {}), with acknowledged records that may be nowhere else",
        last.epoch.number
    );
    Err(StorageError::corrupt(&root.path(NAMES[0]), 0, detail))
}
