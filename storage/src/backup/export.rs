//! The newest snapshot of a log in use, as a stream.

use std::fmt;
use std::io::{self, Read};

use crate::backend::Dir;
use crate::backup::part::PartReader;
use crate::error::StorageError;
use crate::snapshot::{SnapshotId, SnapshotSource, Snapshots};

/// A snapshot that is being copied. It stays readable to its end, even if it is pruned or the node
/// shuts down meanwhile.
pub struct SnapshotExport {
    id: SnapshotId,
    part: PartReader<Box<dyn Read + Send>>,
    has_begun: bool,
}

impl fmt::Debug for SnapshotExport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SnapshotExport {{ {} }}", self.id)
    }
}

impl SnapshotExport {
    /// The newest snapshot that has the state; `None` if there is none.
    ///
    /// # Errors
    /// Its header is damaged, or the disk failed.
    pub fn newest<D: Dir>(snapshots: &Snapshots<D>) -> Result<Option<Self>, StorageError> {
        let Some(id) = snapshots.newest_with_state() else {
            return Ok(None);
        };
        let from = Box::new(Bytes {
            source: snapshots.source(id)?,
            at: 0,
        });
        let path = snapshots.path(id);
        let part = PartReader::open(from as Box<dyn Read + Send>, &path, 0)?;
        Ok(part.map(|part| Self {
            id,
            part,
            has_begun: false,
        }))
    }

    /// The id of the snapshot.
    pub fn id(&self) -> SnapshotId {
        self.id
    }

    /// The next bytes of the file, at most a little more than 1 MiB, and all of them verified.
    /// `None` at the end.
    ///
    /// # Errors
    /// The file is damaged, or the disk failed.
    pub fn next_piece(&mut self) -> Result<Option<&[u8]>, StorageError> {
        if std::mem::replace(&mut self.has_begun, true) {
            self.part.next_piece()
        } else {
            Ok(Some(self.part.first_piece()))
        }
    }
}

/// Reads a snapshot file from front to back.
struct Bytes<D: Dir> {
    source: SnapshotSource<D>,
    at: u64,
}

impl<D: Dir> Read for Bytes<D> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let taken = self.source.read_at(self.at, out);
        let taken = taken.map_err(StorageError::into_io)?;
        self.at += taken as u64;
        Ok(taken)
    }
}
