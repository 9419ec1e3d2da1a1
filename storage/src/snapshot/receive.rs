//! Receives a snapshot into a partial file, piece by piece. Each piece is verified before it is
//! written.
//!
//! The name of the partial file contains the id, so a transfer continues after a restart, and with
//! any peer that has the same snapshot.
//!
//! Invariant: all bytes before [`Incoming::offset`] are verified, except those of an incomplete
//! piece. The last of them may still be in memory: in an incomplete piece, or in a block that is
//! written when it is full. Old bytes after the offset are overwritten.

use std::io;
use std::mem;
use std::sync::Arc;

use crate::backend::{Dir, File as _};
use crate::error::{Doing, StorageError};
use crate::files::machine_format::MachineFormat;
use crate::snapshot::blocks::{BlockReader, BlockWriter};
use crate::snapshot::check::Checker;
use crate::snapshot::folder::Folder;
use crate::snapshot::format::{FOOTER_LEN, HEAD_LEN};
use crate::snapshot::id::{PARTIAL, SnapshotId, SnapshotMeta};
use crate::snapshot::read::{SnapshotReader, read_piece};
use crate::warnings::{OrWarn, Survived};

/// A snapshot that is being received. If it is dropped before [`Incoming::finish`], the next
/// attempt continues there.
#[derive(Debug)]
pub struct Incoming<D: Dir> {
    folder: Arc<Folder<D>>,
    id: SnapshotId,
    /// `None` if the snapshot exists already.
    out: Option<BlockWriter<D::File>>,
    checker: Checker,
    /// The incomplete piece.
    buffer: Vec<u8>,
    failed: Option<StorageError>,
}

impl<D: Dir> Incoming<D> {
    pub(super) fn open(
        folder: Arc<Folder<D>>,
        id: SnapshotId,
    ) -> Result<Incoming<D>, StorageError> {
        let name = id.file(PARTIAL);
        let path = folder.path(&name);
        if id.bytes < (HEAD_LEN + FOOTER_LEN) as u64 {
            let detail = format!("a snapshot cannot be as short as {} bytes", id.bytes);
            return Err(StorageError::snapshot(&path, None, detail));
        }
        let exists = {
            let mut inventory = folder.inventory();
            if inventory.receiving.contains(&id) {
                let detail = "it is being received already";
                return Err(StorageError::snapshot(&path, None, detail));
            }
            inventory.receiving.push(id);
            inventory.whole.contains(&id)
        };
        // From here on, dropping `incoming` releases the claim.
        let mut incoming = Incoming {
            checker: Checker::new(id, folder.owner(), &path),
            folder,
            id,
            out: None,
            buffer: Vec::new(),
            failed: None,
        };
        if !exists {
            incoming.begin(&name)?;
        }
        Ok(incoming)
    }

    fn begin(&mut self, name: &str) -> Result<(), StorageError> {
        let path = self.folder.path(name);
        let dir = &self.folder.dir;
        let found = match dir.open(name) {
            Ok(file) if file.length().doing("read the length of", &path)? <= self.id.bytes => {
                Some(file)
            }
            // Longer than the snapshot: not a file that we wrote.
            Ok(_) => None,
            Err(e) if e.kind() == io::ErrorKind::NotFound => None,
            Err(e) => return Err(StorageError::io("open", &path, e)),
        };
        let Some(file) = found else {
            let file = dir.create_empty(name).doing("create", &path)?;
            self.write_from(file, 0)?;
            // The flushed part is found after a restart only if the name is durable.
            return self.folder.sync_names();
        };
        // After a failed flush the page cache may show bytes that will never reach the disk. Read
        // what is on the disk.
        self.folder.io_mode.flush(&file)?;
        file.drop_cache();
        // At full speed, because the transfers of other groups wait for this thread.
        let mut scan = BlockReader::new(file.clone(), self.folder.io_mode);
        loop {
            match read_piece(&mut scan, &mut self.checker, &mut self.buffer) {
                Ok(Some(_)) => {}
                Ok(None) => break,
                // The rest is received again, whatever is wrong with it.
                Err(error) => {
                    self.drop_damaged(&error);
                    break;
                }
            }
        }
        self.buffer.clear();
        self.write_from(file, self.checker.at())
    }

    fn write_from(&mut self, file: D::File, at: u64) -> Result<(), StorageError> {
        let out = BlockWriter::new(file, at, self.folder.io_mode)?;
        self.out = Some(out.throttled(self.folder.throttle()));
        Ok(())
    }

    /// The id of the snapshot.
    pub fn id(&self) -> SnapshotId {
        self.id
    }

    /// Checks that this state machine can read the state, as soon as the header is here. The part
    /// that was received stays: a later version continues there.
    ///
    /// # Errors
    /// [`StorageError::Newer`].
    pub fn check_version(&self, own: MachineFormat) -> Result<(), StorageError> {
        let path = self.folder.path(&self.id.file(PARTIAL));
        let meta = self.checker.meta();
        meta.map_or(Ok(()), |meta| meta.machine.check_version(own, &path))
    }

    /// The offset of the next bytes to receive.
    pub fn offset(&self) -> u64 {
        match &self.out {
            None => self.id.bytes,
            Some(_) => self.checker.at() + self.buffer.len() as u64,
        }
    }

    /// Adds the bytes of the file from `offset` on, which must be [`Incoming::offset`].
    ///
    /// # Errors
    /// [`StorageError::Snapshot`] if a piece is damaged: [`Incoming::offset`] is back at its
    /// beginning, so request it again. Any other error is one of the disk: drop this, and receive
    /// again later.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        let expected = self.offset();
        let end = offset.checked_add(bytes.len() as u64);
        if offset != expected || end.is_none_or(|end| end > self.id.bytes) {
            let detail = format!(
                "received {} bytes for offset {offset}, expected offset {expected} of {}",
                bytes.len(),
                self.id.bytes
            );
            let path = self.folder.path(&self.id.file(PARTIAL));
            return Err(StorageError::snapshot(&path, None, detail));
        }
        let result = self.push(bytes);
        if let Err(error) = &result {
            self.buffer.clear();
            match error {
                StorageError::Io { .. } => self.failed = Some(error.clone()),
                _ => self.drop_damaged(error),
            }
        }
        result
    }

    fn push(&mut self, mut bytes: &[u8]) -> Result<(), StorageError> {
        while !bytes.is_empty() {
            if self.buffer.is_empty() {
                let need = self.checker.next_len(bytes)?;
                if let Some((piece, rest)) = bytes.split_at_checked(need) {
                    self.write_piece(piece)?;
                    bytes = rest;
                    continue;
                }
            }
            let need = self.checker.next_len(&self.buffer)?;
            let more = bytes.len().min(need - self.buffer.len());
            self.buffer.extend_from_slice(&bytes[..more]);
            bytes = &bytes[more..];
            if self.buffer.len() == self.checker.next_len(&self.buffer)? {
                let mut piece = mem::take(&mut self.buffer);
                self.write_piece(&piece)?;
                piece.clear();
                self.buffer = piece;
            }
        }
        Ok(())
    }

    /// Verifies a complete piece and writes it.
    fn write_piece(&mut self, piece: &[u8]) -> Result<(), StorageError> {
        self.checker.verify(piece)?;
        let out = self.out.as_mut().expect("nothing is written otherwise");
        out.push(piece)
    }

    /// Drops a damaged piece. If the pieces do not fit together, starts over.
    fn drop_damaged(&mut self, error: &StorageError) {
        let all = match error {
            StorageError::Snapshot { bytes, .. } => bytes.as_ref().is_some_and(|b| b.start == 0),
            _ => false,
        };
        if all {
            let path = self.folder.path(&self.id.file(PARTIAL));
            self.checker = Checker::new(self.id, self.folder.owner(), &path);
            if let Some(Err(failed)) = self.out.as_mut().map(BlockWriter::restart) {
                self.failed = Some(failed);
            }
        }
    }

    /// Makes the complete snapshot durable. From then on it counts. Returns its metadata.
    ///
    /// # Errors
    /// The snapshot is incomplete, or the disk failed. The next attempt continues here.
    pub fn finish(mut self) -> Result<SnapshotMeta, StorageError> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        if self.out.is_none() {
            let (file, held) = self.folder.open_file(self.id)?;
            let reader = SnapshotReader::open(&self.folder, file, held, self.id, Arc::default())?;
            return Ok(reader.meta().clone());
        }
        let name = self.id.file(PARTIAL);
        if !self.checker.is_done() {
            let detail = format!(
                "only {} of {} bytes are received",
                self.offset(),
                self.id.bytes
            );
            return Err(StorageError::snapshot(
                &self.folder.path(&name),
                None,
                detail,
            ));
        }
        let out = self.out.take();
        out.expect("there is one for what was not there").finish()?;
        self.folder.publish(&name, self.id)?;
        let meta = self.checker.meta().cloned();
        Ok(meta.expect("all of it was verified"))
    }

    /// Removes the partial file.
    ///
    /// # Errors
    /// The disk failed.
    pub fn discard(mut self) -> Result<(), StorageError> {
        match self.out.take() {
            None => Ok(()),
            Some(_) => self.folder.remove(&self.id.file(PARTIAL)),
        }
    }
}

impl<D: Dir> Drop for Incoming<D> {
    fn drop(&mut self) {
        if let (Some(out), None) = (&mut self.out, &self.failed) {
            // Saves the last block for the next attempt. If that fails, it is received again.
            let path = self.folder.path(&self.id.file(PARTIAL));
            out.write_rest().or_warn(Survived::PartialSnapshot, &path);
        }
        let mut inventory = self.folder.inventory();
        inventory.receiving.retain(|id| *id != self.id);
    }
}
