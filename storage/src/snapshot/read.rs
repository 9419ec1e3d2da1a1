//! Reads a snapshot: the state in it, or the bytes of the file.

use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;

use crate::backend::budget::Throttle;
use crate::backend::{Dir, File};
use crate::buffer;
use crate::error::{Doing, StorageError};
use crate::snapshot::blocks::BlockReader;
use crate::snapshot::check::{Checker, Piece};
use crate::snapshot::folder::Folder;
use crate::snapshot::id::{SnapshotId, SnapshotMeta, SnapshotPayload};

/// Reads the state in a snapshot. Each chunk is verified before its bytes are returned, and the end
/// of the state is reported only after the footer is verified.
#[derive(Debug)]
pub struct SnapshotReader<D: Dir> {
    scan: BlockReader<D::File>,
    checker: Checker,
    /// The current chunk, and the range of it that is not returned yet.
    buffer: Vec<u8>,
    unread: Range<usize>,
    /// Keeps the file complete if the snapshot is pruned.
    _held: Arc<()>,
}

impl<D: Dir> SnapshotReader<D> {
    pub(super) fn open(
        folder: &Folder<D>,
        file: D::File,
        held: Arc<()>,
        id: SnapshotId,
        throttle: Arc<Throttle>,
    ) -> Result<SnapshotReader<D>, StorageError> {
        let checker = Checker::new(id, folder.owner(), file.path());
        let mut reader = SnapshotReader {
            scan: BlockReader::new(file, folder.io_mode),
            checker,
            buffer: Vec::new(),
            unread: 0..0,
            _held: held,
        };
        reader.advance()?; // Without pauses: many callers need only the header.
        reader.scan = reader.scan.throttled(throttle);
        Ok(reader)
    }

    /// The metadata of the snapshot.
    pub fn meta(&self) -> &SnapshotMeta {
        self.checker.meta().expect("`open` has read the header")
    }

    /// Returns the kind of content that the snapshot has besides its metadata.
    pub fn payload(&self) -> SnapshotPayload {
        self.checker.payload().expect("`open` has read the header")
    }

    /// Length of the state, in bytes.
    pub fn payload_bytes(&self) -> u64 {
        let bytes = self.checker.payload_bytes();
        bytes.expect("`open` has read the header")
    }

    /// Reads the next piece. Returns `false` at the end.
    fn advance(&mut self) -> Result<bool, StorageError> {
        match read_piece(&mut self.scan, &mut self.checker, &mut self.buffer)? {
            None => return Ok(false),
            Some(Piece::Chunk(payload)) => self.unread = payload,
            Some(Piece::Header | Piece::Footer) => {}
        }
        Ok(true)
    }

    /// Verifies the rest of the file. Calls `read` with the length of each piece.
    pub(super) fn verify_rest(&mut self, mut read: impl FnMut(u64)) -> Result<(), StorageError> {
        let mut at = self.checker.at();
        while self.advance()? {
            read(self.checker.at() - at);
            at = self.checker.at();
        }
        Ok(())
    }
}

/// Reads the next piece of a file into `buffer`, and verifies it. Returns `None` at the end.
pub(super) fn read_piece<F: File>(
    scan: &mut BlockReader<F>,
    checker: &mut Checker,
    buffer: &mut Vec<u8>,
) -> Result<Option<Piece>, StorageError> {
    let at = checker.at();
    buffer.clear();
    loop {
        let (have, need) = (buffer.len(), checker.next_len(buffer)?);
        if have == need {
            break;
        }
        buffer::resize(buffer, need);
        let from = at + have as u64;
        match scan.read_at(from, &mut buffer[have..]) {
            Ok(()) => {}
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => {
                let bytes = from..at + need as u64;
                let detail = "the file is truncated";
                return Err(StorageError::snapshot(scan.file().path(), bytes, detail));
            }
            Err(e) => return Err(e).doing_at("read", scan.file().path(), from),
        }
        if checker.meta().is_some() {
            break;
        }
    }
    if buffer.is_empty() {
        return Ok(None);
    }
    checker.verify(buffer).map(Some)
}

impl<D: Dir> Read for SnapshotReader<D> {
    /// # Errors
    /// `InvalidData` with a [`StorageError::Snapshot`] if the next chunk is damaged, or the error
    /// of the disk.
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() && !out.is_empty() {
            if !self.advance().map_err(StorageError::into_io)? {
                return Ok(0);
            }
        }
        let taken = out.len().min(self.unread.len());
        out[..taken].copy_from_slice(&self.buffer[self.unread.start..][..taken]);
        self.unread.start += taken;
        Ok(taken)
    }
}

/// The bytes of a snapshot file, to be sent to a peer. They stay readable even if the snapshot is
/// pruned.
#[derive(Debug)]
pub struct SnapshotSource<D: Dir> {
    /// Stays open, so the bytes outlive the name.
    scan: BlockReader<D::File>,
    id: SnapshotId,
    _held: Arc<()>,
}

impl<D: Dir> SnapshotSource<D> {
    pub(super) fn new(
        scan: BlockReader<D::File>,
        held: Arc<()>,
        id: SnapshotId,
    ) -> SnapshotSource<D> {
        SnapshotSource {
            scan,
            id,
            _held: held,
        }
    }

    /// The id of the snapshot.
    pub fn id(&self) -> SnapshotId {
        self.id
    }

    /// Length of the file, in bytes.
    pub fn len(&self) -> u64 {
        self.id.bytes
    }

    /// Always `false`.
    pub fn is_empty(&self) -> bool {
        self.id.bytes == 0
    }

    /// Fills `out` with the bytes from `offset` on. Returns fewer than its length only at the end
    /// of the file. The bytes are not verified: the receiver does that.
    ///
    /// # Errors
    /// The disk failed.
    pub fn read_at(&mut self, offset: u64, out: &mut [u8]) -> Result<usize, StorageError> {
        let left = self.id.bytes.saturating_sub(offset);
        let taken = left.min(out.len() as u64) as usize;
        if taken == 0 {
            return Ok(0);
        }
        let read = self.scan.read_at(offset, &mut out[..taken]);
        read.doing_at("read", self.scan.file().path(), offset)?;
        Ok(taken)
    }
}
