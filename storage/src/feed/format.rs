//! The encoding of feed records, and of their blocks.
//!
//! ```text
//!  block:  0       4        8       16     24      32       40                44
//!          ├ magic ┼ crc32c ┼ first ┼ last ┼ stamp ┼ length ┼ crc32c of body ─┼─ body: feed records ─┤
//!
//!  record: 0       8      9        13
//!          ├ index ┼ kind ┼ length ┼─ payload ─┤
//! ```
//!
//! The checksum of a header begins with the block's offset, so a block in another place, or inside
//! an output, is not valid.

use crate::record::{u32_at, u64_at};

pub(super) const HEADER_BYTES: usize = 44;
const RECORD_HEADER_BYTES: usize = 13;
/// The magic number of a block. Its last byte is the format version.
const MAGIC: [u8; 4] = *b"rrf\x01";

const SKIPPED: u8 = 1;
const FIRED: u8 = 2;
const SESSION_ENDED: u8 = 3;
const SESSION_OUTPUT: u8 = 4;
const OUTPUT: u8 = 5;

/// A fact about an applied entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedRecord<'a> {
    /// The state machine did not get the entry. Overrides `Fired`.
    Skipped,
    /// The entry has fired a timer that was due at this log time.
    Fired(u64),
    /// This session ended before the entry's command.
    SessionEnded(u64),
    /// An output of the end of that session.
    SessionOutput(&'a [u8]),
    /// An output of the entry's command or timer.
    Output(&'a [u8]),
}

impl<'a> FeedRecord<'a> {
    /// The bytes of an output of either kind.
    pub fn output(self) -> Option<&'a [u8]> {
        match self {
            Self::SessionOutput(bytes) | Self::Output(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Appends the feed record to `out`.
    ///
    /// # Panics
    /// If an output has 4 GiB or more.
    pub fn encode(self, index: u64, out: &mut Vec<u8>) {
        let mut append = |kind: u8, payload: &[u8]| {
            let len = u32::try_from(payload.len()).expect("an output is shorter than 4 GiB");
            out.extend_from_slice(&index.to_le_bytes());
            out.push(kind);
            out.extend_from_slice(&len.to_le_bytes());
            out.extend_from_slice(payload);
        };
        match self {
            Self::Skipped => append(SKIPPED, &[]),
            Self::Fired(due_us) => append(FIRED, &due_us.to_le_bytes()),
            Self::SessionEnded(session) => append(SESSION_ENDED, &session.to_le_bytes()),
            Self::SessionOutput(bytes) => append(SESSION_OUTPUT, bytes),
            Self::Output(bytes) => append(OUTPUT, bytes),
        }
    }
}

/// Decodes feed records, each with the index of its entry. Ends before bytes that are not a feed
/// record.
#[derive(Clone, Debug)]
pub struct FeedRecords<'a>(pub &'a [u8]);

impl FeedRecords<'_> {
    /// Splits off the feed records of the entries up to `last`.
    #[inline]
    pub fn split_through(&mut self, last: u64) -> Self {
        let (all, mut ahead) = (self.0, self.clone());
        while ahead.next().is_some_and(|(index, _)| index <= last) {
            self.0 = ahead.0;
        }
        FeedRecords(&all[..all.len() - self.0.len()])
    }
}

impl<'a> Iterator for FeedRecords<'a> {
    type Item = (u64, FeedRecord<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (header, rest) = self.0.split_at_checked(RECORD_HEADER_BYTES)?;
        let (payload, rest) = rest.split_at_checked(u32_at(header, 9) as usize)?;
        let feed_record = match (header[8], payload.len()) {
            (SKIPPED, 0) => FeedRecord::Skipped,
            (FIRED, 8) => FeedRecord::Fired(u64_at(payload, 0)),
            (SESSION_ENDED, 8) => FeedRecord::SessionEnded(u64_at(payload, 0)),
            (SESSION_OUTPUT, _) => FeedRecord::SessionOutput(payload),
            (OUTPUT, _) => FeedRecord::Output(payload),
            _ => return None,
        };
        self.0 = rest;
        Some((u64_at(header, 0), feed_record))
    }
}

/// The header of a block, which has all feed records of the entries `first ..= last`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Block {
    pub(super) first: u64,
    pub(super) last: u64,
    /// Tells the entry `last` from those of other histories.
    pub(super) stamp: u64,
    /// The length of the feed records in bytes, and their checksum.
    pub(super) len: u64,
    pub(super) checksum: u32,
}

impl Block {
    pub(super) fn encode(&self, offset: u64) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        let numbers = [self.first, self.last, self.stamp, self.len];
        for (field, number) in bytes[8..].as_chunks_mut().0.iter_mut().zip(numbers) {
            *field = number.to_le_bytes();
        }
        bytes[40..].copy_from_slice(&self.checksum.to_le_bytes());
        let checksum = header_checksum(&bytes, offset);
        bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes the [`HEADER_BYTES`] at `offset` of a file.
    pub(super) fn decode(bytes: &[u8], offset: u64) -> Option<Self> {
        let is_intact = bytes[..4] == MAGIC && u32_at(bytes, 4) == header_checksum(bytes, offset);
        is_intact.then(|| Self {
            first: u64_at(bytes, 8),
            last: u64_at(bytes, 16),
            stamp: u64_at(bytes, 24),
            len: u64_at(bytes, 32),
            checksum: u32_at(bytes, 40),
        })
    }

    /// Whether `bytes` are the intact feed records of this block, in the order of their entries.
    pub(super) fn matches(&self, bytes: &[u8]) -> bool {
        let mut feed_records = FeedRecords(bytes);
        let follow = |before, (index, _)| (before..=self.last).contains(&index).then_some(index);
        crc32c::crc32c(bytes) == self.checksum
            && feed_records.try_fold(self.first, follow).is_some()
            && feed_records.0.is_empty()
    }
}

fn header_checksum(header: &[u8], offset: u64) -> u32 {
    crc32c::crc32c_append(offset as u32, &header[8..])
}
