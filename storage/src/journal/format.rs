//! The file format of the journal.
//!
//! ```text
//!  journal-0: 0        4096                          journal-1 is the same without a header
//!             ├ header ┼ batch ┼ batch ┼ … old bytes ┤
//!  header:    0       8        12        14      16     24          32      40       44
//!             ├ magic ┼ crc32c ┼ version ┼ state ┼ salt ┼ directory ┼ epoch ┼ crc32c ┤     version 1 ends at 24
//!  batch:     0       8        12    16      24          32      36           40
//!             ├ salt ─┼ crc32c ┼ len ┼ first ┼ live_from ┼ count ┼ unreported ┼ entry ┼ entry ┼ …
//!  entry:     0     4          6      8                  16            24
//!             ├ len ┼ name len ┼ kind ┼ offset or number ┼ incarnation ┼ name ┼ bytes ┤
//! ```
//!
//! A batch begins at a multiple of 4096, so that writing it never touches the one before. Entries
//! are numbered in the order in which they are written; `first` is the number of the first one.
//! Entries below `live_from` are not needed any more. The `unreported` entries before `first` were
//! still in flight when the batch was written. Before version 3 there were none.
//!
//! The salt is a random number that never leaves the journal. Entries have the commands of clients,
//! and without the salt a command could pass for a batch.

use std::path::Path;

use crate::error::StorageError;
use crate::files::needs_journal::Epoch;
use crate::files::small_file;
use crate::identifiers::Incarnation;
use crate::record::{u16_at, u32_at, u64_at};

/// The files, which take turns.
pub(super) const NAMES: [&str; 2] = ["journal-0", "journal-1"];

/// Offset of the first batch, and the multiple at which each one begins.
pub(super) const STEP: u64 = 4096;

/// Length of a header of version 1. Later ones begin with the same fields, so that a build that
/// lacks them names the version.
pub(super) const HEADER_LEN: usize = 24;
/// Length of a header with its epoch.
pub(super) const LONG_HEADER_LEN: usize = 44;
const MAGIC: u64 = u64::from_le_bytes(*b"rr jrnl\n");
const WITHOUT_EPOCH: u16 = 1;
const WITH_EPOCH: u16 = 2;
/// A build without this version would take a hole among the last batches for damage.
const WITH_OVERLAP: u16 = 3;

pub(super) const BATCH_HEADER_LEN: usize = 40;

const ENTRY_LEN: usize = 24;
const KIND_AT: usize = 6;

/// Whether a start has to write the journal back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Version 1 has no epoch. Entries that are set aside have that form, too.
    InUse {
        salt: u64,
        epoch: Option<Epoch>,
    },
    Empty,
}

pub(super) fn header(state: State) -> Vec<u8> {
    let mut out = vec![0; HEADER_LEN];
    let (state, salt, epoch) = match state {
        State::InUse { salt, epoch } => (1, salt, epoch),
        State::Empty => (2, 0, None),
    };
    out[14] = state;
    out[16..].copy_from_slice(&salt.to_le_bytes());
    small_file::write_header(
        &mut out,
        MAGIC,
        epoch.map_or(WITHOUT_EPOCH, |_| WITH_OVERLAP),
    );
    if let Some(epoch) = epoch {
        out.extend(epoch.directory.to_le_bytes());
        out.extend(epoch.number.to_le_bytes());
        out.extend(crc32c::crc32c(&out[16..]).to_le_bytes());
    }
    out
}

/// The state in the header at the front of `bytes`, which are those of the file `path`.
pub(super) fn state(bytes: &[u8], path: &Path) -> Result<State, StorageError> {
    let damaged = || StorageError::corrupt(path, 0, "the header of the journal is damaged");
    let header = bytes.get(..HEADER_LEN).ok_or_else(damaged)?;
    if !small_file::is_intact(header, MAGIC) {
        return Err(damaged());
    }
    let mut epoch = None;
    if small_file::version(header) != WITHOUT_EPOCH {
        if small_file::version(header) != WITH_EPOCH {
            small_file::check_version(header, WITH_OVERLAP, path)?;
        }
        let is_intact = |long: &&[u8]| crc32c::crc32c(&long[16..40]) == u32_at(long, 40);
        let long = bytes.get(..LONG_HEADER_LEN).filter(is_intact);
        let long = long.ok_or_else(damaged)?;
        let (directory, number) = (u64_at(long, 24), u64_at(long, 32));
        epoch = Some(Epoch { directory, number });
    }
    let salt = u64_at(header, 16);
    Ok(match header[14] {
        1 => State::InUse { salt, epoch },
        _ => State::Empty,
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The entry's bytes belong in the file, from the entry's offset on.
    Write = 1,
    /// The file is durable without the entries that it has below this number.
    Forget = 2,
    /// A `Forget` that did not come true, or the only entry of an idle journal's batch.
    Nothing = 3,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry<'a> {
    pub(super) kind: Kind,
    /// The incarnation of the log's directory for a `Write`, otherwise 0.
    pub(super) incarnation: Incarnation,
    /// The file, relative to the directory of the journal.
    pub(super) name: &'a [u8],
    /// The offset of a `Write`, the number of a `Forget`.
    pub(super) value: u64,
    pub(super) bytes: &'a [u8],
}

/// Appends the head of an entry, and returns its offset in `out`. The caller appends the `len`
/// bytes.
pub(super) fn put_entry(
    out: &mut Vec<u8>,
    kind: Kind,
    (incarnation, name): (Incarnation, &[u8]),
    value: u64,
    len: usize,
) -> usize {
    let at = out.len();
    out.extend((len as u32).to_le_bytes());
    out.extend((name.len() as u16).to_le_bytes());
    out.extend((kind as u16).to_le_bytes());
    out.extend(value.to_le_bytes());
    out.extend(incarnation.0.to_le_bytes());
    out.extend(name);
    at
}

/// Takes back the `Forget` at this offset.
pub(super) fn cancel(out: &mut [u8], at: usize) {
    out[at + KIND_AT] = Kind::Nothing as u8;
}

/// A batch as it is read from a file of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoredBatch<'a> {
    pub(super) first: u64,
    pub(super) count: u32,
    pub(super) live_from: u64,
    unreported: u32,
    entries: &'a [u8],
}

/// Sets that field of a batch, before its [`seal`].
pub(super) fn set_unreported(bytes: &mut [u8], count: u32) {
    bytes[36..40].copy_from_slice(&count.to_le_bytes());
}

/// Completes a batch: `bytes` has space for the header, and then `count` entries.
pub(super) fn seal(bytes: &mut [u8], salt: u64, first: u64, count: u32, live_from: u64) {
    let len = bytes.len() as u32;
    bytes[..8].copy_from_slice(&salt.to_le_bytes());
    bytes[12..16].copy_from_slice(&len.to_le_bytes());
    bytes[16..24].copy_from_slice(&first.to_le_bytes());
    bytes[24..32].copy_from_slice(&live_from.to_le_bytes());
    bytes[32..36].copy_from_slice(&count.to_le_bytes());
    let crc = crc32c::crc32c(&bytes[12..]);
    bytes[8..12].copy_from_slice(&crc.to_le_bytes());
}

impl<'a> StoredBatch<'a> {
    /// The batch at the front of `bytes`, if there is a whole one.
    pub(super) fn decode(bytes: &'a [u8], salt: u64) -> Option<StoredBatch<'a>> {
        if bytes.len() < BATCH_HEADER_LEN || u64_at(bytes, 0) != salt {
            return None;
        }
        let bytes = bytes.get(..u32_at(bytes, 12) as usize)?;
        let is_whole =
            bytes.len() >= BATCH_HEADER_LEN && crc32c::crc32c(&bytes[12..]) == u32_at(bytes, 8);
        is_whole.then(|| StoredBatch {
            first: u64_at(bytes, 16),
            live_from: u64_at(bytes, 24),
            count: u32_at(bytes, 32),
            unreported: u32_at(bytes, 36),
            entries: &bytes[BATCH_HEADER_LEN..],
        })
    }

    /// The number after its last entry.
    pub(super) fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// Whether the entry with this number was durable when this batch was written.
    pub(super) fn vouches_for(&self, number: u64) -> bool {
        number < self.first.saturating_sub(self.unreported.into())
    }

    /// Returns the batch's length in the file, with its padding.
    pub(super) fn step(&self) -> usize {
        (BATCH_HEADER_LEN + self.entries.len()).next_multiple_of(STEP as usize)
    }

    /// The entries with their numbers.
    pub(super) fn entries(&self) -> impl Iterator<Item = (u64, Entry<'a>)> + use<'a> {
        let mut left = self.entries;
        (self.first..self.end()).map_while(move |number| {
            let (head, rest) = left.split_at_checked(ENTRY_LEN)?;
            let (name, rest) = rest.split_at_checked(usize::from(u16_at(head, 4)))?;
            let (bytes, rest) = rest.split_at_checked(u32_at(head, 0) as usize)?;
            left = rest;
            let kind = match head[KIND_AT] {
                1 => Kind::Write,
                2 => Kind::Forget,
                _ => Kind::Nothing,
            };
            let value = u64_at(head, 8);
            Some((
                number,
                Entry {
                    kind,
                    incarnation: Incarnation(u64_at(head, 16)),
                    name,
                    value,
                    bytes,
                },
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_read_back_and_any_flipped_bit_is_detected() {
        let mut bytes = vec![0; BATCH_HEADER_LEN];
        put_entry(
            &mut bytes,
            Kind::Write,
            (Incarnation(1), b"group-1/meta"),
            512,
            3,
        );
        bytes.extend(b"abc");
        let forget = put_entry(&mut bytes, Kind::Forget, (Incarnation::NONE, b"f"), 9, 0);
        put_entry(&mut bytes, Kind::Forget, (Incarnation::NONE, b"g"), 9, 0);
        cancel(&mut bytes, forget);
        seal(&mut bytes, 77, 7, 3, 5);
        bytes.extend([1; 100]);
        let batch = StoredBatch::decode(&bytes, 77).expect("whole");
        assert_eq!((batch.first, batch.end(), batch.live_from), (7, 10, 5));
        assert_eq!(batch.step(), 4096);
        let entries: Vec<_> = batch
            .entries()
            .map(|(number, entry)| (number, entry.kind, entry.name, entry.value, entry.bytes))
            .collect();
        assert_eq!(
            entries,
            [
                (7, Kind::Write, &b"group-1/meta"[..], 512, &b"abc"[..]),
                (8, Kind::Nothing, b"f", 9, b""),
                (9, Kind::Forget, b"g", 9, b""),
            ]
        );
        let len = bytes.len() - 100;
        assert_eq!(StoredBatch::decode(&bytes[..len - 1], 77), None, "torn");
        for bit in 0..len * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(StoredBatch::decode(&bad, 77), None, "bit {bit}");
        }
    }
}
