//! Stores the commit index beside the log (`files/commit.rs`).
//!
//! Saving it is a write without a flush, so it outlasts the process at once. It is durable after an
//! idle sync, or the close of the log.

use crate::backend::{Dir, File};
use crate::error::{Doing, StorageError};
use crate::files::commit::Commit;
use crate::log::Log;

/// Offset of the term in a record.
const TERM_AT: usize = 16;

impl<D: Dir> Log<D> {
    /// The stored commit index, which is at most [`Log::durable`]; 0 if none is known. A snapshot
    /// may cover more.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Stores that the records up to `index` are committed, as far as they are durable. Makes no
    /// flush due. Returns whether [`Log::committed`] has risen.
    ///
    /// # Errors
    /// The write failed, or the log failed earlier.
    pub fn save_commit(&mut self, index: u64) -> Result<bool, StorageError> {
        self.check()?;
        let index = index.min(self.durable);
        if index <= self.committed {
            return Ok(false);
        }
        let Some(term) = self.term_of(index) else {
            return Ok(false);
        };
        let result = self.write_commit(Commit { index, term });
        self.poison_on_error(result)?;
        Ok(true)
    }

    /// Lowers the stored commit index to the end of a log that has become shorter. The caller
    /// flushes the meta file before it appends.
    pub(crate) fn lower_commit(&mut self) -> Result<(), StorageError> {
        if self.committed <= self.last {
            return Ok(());
        }
        self.write_commit(Commit {
            index: self.last,
            term: self.last_term,
        })
    }

    /// Makes the stored commit index durable, and waits for it.
    pub(super) fn flush_commit(&mut self) -> Result<(), StorageError> {
        self.is_commit_dirty = false;
        let file = &self.meta.file;
        file.sync().doing("flush", file.path())
    }

    fn write_commit(&mut self, commit: Commit) -> Result<(), StorageError> {
        commit.write(&self.meta.file)?;
        self.committed = commit.index;
        self.is_commit_dirty = self.sync;
        Ok(())
    }

    /// `None` if the entry is purged.
    fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.last {
            return Some(self.last_term); // An idle log maps no page for it.
        }
        let mut views = self.segments.iter().map(|segment| &segment.view);
        let view = views.rfind(|view| view.base <= index)?;
        let (_, offset) = view.seek(index, u64::MAX)?;
        Some(view.map.u64_at(offset as usize + TERM_AT))
    }
}
