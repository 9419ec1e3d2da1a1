//! Reads the feed records of a range of entries, on the subscriber's thread.

use std::io;

use crate::error::StorageError;
use crate::feed::folder::{Cursor, FeedFiles, FeedRecordFile, RECORDS_EXTENSION, name};
use crate::feed::format::{Block, FeedRecords, HEADER_BYTES};

/// A batch ends with the block that takes it beyond this length.
const BATCH_BYTES: usize = 256 << 10;
/// The length of a read from a file, unless a block is longer.
const READ_BYTES: u64 = 128 << 10;
/// The length of `Written::recent`.
const RECENT_CURSORS: usize = 128;

/// All feed records of consecutive entries.
#[derive(Debug)]
pub struct FeedRecordBatch {
    /// The feed records, for [`FeedRecords`].
    pub bytes: Vec<u8>,
    /// The last entry.
    pub last: u64,
    /// Index and stamp of an entry. If the log has that entry, the feed records are of its history.
    /// `None`: no block with a stamp was read.
    pub proof: Option<(u64, u64)>,
}

impl FeedRecordBatch {
    /// The entries up to `last` have no feed records.
    pub fn empty(last: u64) -> Self {
        let (bytes, proof) = (Vec::new(), None);
        Self { bytes, last, proof }
    }
}

/// Why the feed records of an entry were not read.
#[derive(Debug)]
pub enum FeedReadError {
    /// No intact block covers the entry.
    Gap {
        /// The next entry that may have one.
        next: u64,
    },
    /// The file could not be read, which may pass.
    Io(StorageError),
}

impl FeedFiles {
    /// Reads the feed records of the applied entries from `first` to at most `last`, where
    /// `0 < first <= last`.
    ///
    /// # Errors
    /// The feed records of `first` are not available.
    pub fn read(
        &self,
        cursor: &mut Cursor,
        first: u64,
        last: u64,
    ) -> Result<FeedRecordBatch, FeedReadError> {
        let state = self.state();
        let unwritten = self.unwritten();
        if first >= unwritten {
            return Ok(FeedRecordBatch::empty(last));
        }
        let Some(written) = &state.written else {
            return Err(FeedReadError::Gap { next: unwritten });
        };
        let begun = written.files.partition_point(|file| *file <= first);
        let end = written.files.get(begun).copied().unwrap_or(unwritten);
        let file = written.files[..begun].last().copied();
        let file = file.ok_or(FeedReadError::Gap { next: end })?;
        let known = written.recent.iter().chain([&*cursor]);
        let usable = known.filter(|known| known.file == file && known.first <= first);
        let offset = usable.map(|known| known.offset).max().unwrap_or(0);
        *cursor = Cursor {
            file,
            offset,
            first,
        };
        drop(state);
        let (folder, name) = (self.folder(), name(file, RECORDS_EXTENSION));
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => FeedReadError::Gap { next: end },
            _ => FeedReadError::Io(StorageError::io("read", &folder.path(&name), error)),
        };
        let mut scan = folder.open(&name).and_then(Scan::new).map_err(failed)?;
        let (mut batch, mut offset, mut next) =
            (FeedRecordBatch::empty(first - 1), cursor.offset, end);
        let last_in_file = last.min(end - 1);
        while batch.last < last_in_file && batch.bytes.len() < BATCH_BYTES {
            let Some(block) = scan.find(&mut offset, batch.last + 1).map_err(failed)? else {
                break;
            };
            if block.first > batch.last + 1 {
                next = block.first.min(end);
                break;
            }
            (cursor.offset, cursor.first) = (offset, batch.last + 1);
            if cursor.first == first {
                self.remember(*cursor);
            }
            offset += HEADER_BYTES as u64;
            let mut feed_records = FeedRecords(scan.bytes(offset, block.len).map_err(failed)?);
            offset += block.len;
            feed_records.split_through(batch.last);
            batch.last = block.last.min(last_in_file);
            batch.bytes.extend(feed_records.split_through(batch.last).0);
            batch.proof = (block.stamp != 0).then_some((block.last, block.stamp));
            if batch.last == block.last {
                (cursor.offset, cursor.first) = (offset, batch.last + 1);
            }
        }
        self.remember(*cursor);
        match batch.last + 1 {
            after if after == first => Err(FeedReadError::Gap { next }),
            after if after == unwritten => Ok(FeedRecordBatch { last, ..batch }),
            _ => Ok(batch),
        }
    }

    fn remember(&self, cursor: Cursor) {
        let mut state = self.state();
        let recent = &mut state.written.get_or_insert_default().recent;
        recent.retain(|known| *known != cursor);
        recent.truncate(RECENT_CURSORS - 1);
        recent.insert(0, cursor);
    }
}

/// A file that is read through a buffer.
struct Scan {
    file: Box<dyn FeedRecordFile>,
    len: u64,
    buffer: Vec<u8>,
    /// The offset of the buffer in the file.
    begin: u64,
}

impl Scan {
    fn new(file: Box<dyn FeedRecordFile>) -> io::Result<Self> {
        Ok(Self {
            len: file.size()?,
            file,
            buffer: Vec::new(),
            begin: 0,
        })
    }

    /// Moves `offset` to the next intact block that does not end before the entry `first`. Passes
    /// over damage.
    fn find(&mut self, offset: &mut u64, first: u64) -> io::Result<Option<Block>> {
        const HEADER: u64 = HEADER_BYTES as u64;
        while let Some(free_space) = self.len.checked_sub(*offset + HEADER) {
            let block = Block::decode(self.bytes(*offset, HEADER)?, *offset);
            let Some(block) = block.filter(|block| block.len <= free_space) else {
                *offset += 1;
                continue;
            };
            if block.last >= first && block.matches(self.bytes(*offset + HEADER, block.len)?) {
                return Ok(Some(block));
            }
            *offset += HEADER + block.len;
        }
        Ok(None)
    }

    /// A range of the file.
    fn bytes(&mut self, offset: u64, len: u64) -> io::Result<&[u8]> {
        if offset < self.begin || offset + len > self.begin + self.buffer.len() as u64 {
            let ahead = len.max(READ_BYTES).min(self.len - offset);
            self.buffer.resize(ahead as usize, 0);
            self.begin = offset;
            self.file.read(offset, &mut self.buffer)?;
        }
        Ok(&self.buffer[(offset - self.begin) as usize..][..len as usize])
    }
}
