//! The stored commit index in the file `meta`: the last entry that the node knew to be committed.
//!
//! ```text
//!  512      +8       +12   +14 +16     +24    +32
//!  ├ magic ─┼ crc32c ┼ ver ┼ 0 ┼ index ┼ term ┤       zeros: nothing is known
//! ```
//!
//! It is a lower bound, on which no acknowledgement depends. So it has one copy, no write waits for
//! it, and unreadable or damaged bytes count as 0. It has the sector after the first slot: an entry
//! of the journal that covers it and a slot does not cover the flag "needs the journal".
//!
//! Invariants:
//! - The entry was durable here when its index was written.
//! - When the log loses that entry, the index is lowered durably before any record takes its place.
//! - The term tells the entry from one that a release without this rule has put in its place.

use crate::backend::{File, is_media_error};
use crate::error::{Doing, StorageError};
use crate::files::small_file;
use crate::record::u64_at;

pub(crate) const AT: u64 = 512;
const LEN: usize = 32;
const MAGIC: u64 = u64::from_le_bytes(*b"rr cmit\n");
const VERSION: u16 = 1;

/// A committed entry. The default: none is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Commit {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

impl Commit {
    pub(crate) fn read(meta: &impl File) -> Result<Self, StorageError> {
        let mut bytes = [0; LEN];
        match meta.read_at(AT, &mut bytes) {
            Err(error) if is_media_error(&error) => return Ok(Self::default()),
            read => read.doing_at("read", meta.path(), AT)?,
        }
        if !small_file::is_intact(&bytes, MAGIC) || small_file::version(&bytes) != VERSION {
            return Ok(Self::default());
        }
        Ok(Self {
            index: u64_at(&bytes, 16),
            term: u64_at(&bytes, 24),
        })
    }

    /// Writes it without a flush.
    pub(crate) fn write(self, meta: &impl File) -> Result<(), StorageError> {
        meta.write_at(AT, &self.encode())
            .doing_at("write", meta.path(), AT)
    }

    pub(crate) fn encode(self) -> [u8; LEN] {
        let mut bytes = [0; LEN];
        bytes[16..24].copy_from_slice(&self.index.to_le_bytes());
        bytes[24..].copy_from_slice(&self.term.to_le_bytes());
        small_file::write_header(&mut bytes, MAGIC, VERSION);
        bytes
    }

    /// The last of the records `first..=last` that this entry proves to be committed. `term_spans`:
    /// their terms, each with its first index. Earlier entries of the same term are from the same
    /// leader, so they precede it in every log (log matching).
    pub(crate) fn within(self, first: u64, last: u64, term_spans: &[(u64, u64)]) -> Self {
        if self.index < first {
            return self; // A snapshot covers it.
        }
        let is_own = |&(term, begin): &(u64, u64)| term == self.term && begin <= self.index;
        let Some(at) = term_spans.iter().position(is_own) else {
            return Self::default();
        };
        let end = term_spans.get(at + 1).map_or(last, |next| next.1 - 1);
        Self {
            index: self.index.min(end),
            term: self.term,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_of_its_term_up_to_its_index_count_as_committed() {
        // The records 5 to 7 are of term 2, and 8 to 10 of term 4.
        let spans = [(2, 5), (4, 8)];
        for (index, term, committed) in [
            (0, 0, 0),
            (4, 1, 4),
            (6, 2, 6),
            (10, 4, 10),
            (12, 4, 10),
            (9, 2, 7),
            (9, 3, 0),
            (6, 4, 0),
            (12, 5, 0),
        ] {
            let found = Commit { index, term }.within(5, 10, &spans);
            assert_eq!(found.index, committed, "{index} of term {term}");
        }
    }
}
