//! Writes a snapshot: header, chunks, footer, flush, rename, flush of the folder.

use std::io::{self, Write};
use std::mem;
use std::sync::Arc;

use crate::backend::Dir;
use crate::error::{Doing, StorageError};
use crate::record::u32_at;
use crate::snapshot::blocks::BlockWriter;
use crate::snapshot::folder::Folder;
use crate::snapshot::format::{
    FOOTER_LEN, Footer, Header, chunk_crc, chunk_head, digest, header_crc,
};
use crate::snapshot::id::{FOLDER, SnapshotId, SnapshotMeta, SnapshotPayload, UNFINISHED};
use crate::warnings::{Survived, if_present};

/// A snapshot that is being written. It counts only after [`SnapshotFile::finish`]. If it is
/// dropped before, its file is removed.
#[derive(Debug)]
pub struct SnapshotFile<D: Dir> {
    folder: Arc<Folder<D>>,
    name: String,
    out: BlockWriter<D::File>,
    meta: SnapshotMeta,
    header_crc: u32,
    /// Number of the next chunk.
    number: u64,
    digest: u32,
    payload_bytes: u64,
    /// The chunk being filled.
    buffer: Vec<u8>,
    failed: Option<StorageError>,
    finished: bool,
}

impl<D: Dir> SnapshotFile<D> {
    pub(super) fn create(
        folder: Arc<Folder<D>>,
        meta: &SnapshotMeta,
        payload: SnapshotPayload,
    ) -> Result<SnapshotFile<D>, StorageError> {
        let number = {
            let mut inventory = folder.inventory();
            inventory.taken += 1;
            inventory.taken
        };
        let name = format!("{FOLDER}/taking-{number}.{UNFINISHED}");
        let path = folder.path(&name);
        let header = Header {
            cluster_id: folder.owner().cluster_id,
            group_id: folder.owner().group_id,
            chunk_bytes: folder.io_mode.chunk_bytes,
            meta: meta.clone(),
            payload,
        };
        let header = header.encode();
        let header_crc = header_crc(&header);
        let file = folder.dir.create_empty(&name).doing("create", &path)?;
        let buffer = Vec::with_capacity(folder.io_mode.chunk_bytes as usize);
        let out = BlockWriter::new(file, 0, folder.io_mode)?.throttled(folder.throttle());
        // From here on, dropping `snapshot` removes the file.
        let mut snapshot = SnapshotFile {
            folder,
            name,
            out,
            meta: meta.clone(),
            header_crc,
            number: 0,
            digest: digest(0, header_crc),
            payload_bytes: 0,
            buffer,
            failed: None,
            finished: false,
        };
        snapshot.out.push(&header)?;
        Ok(snapshot)
    }

    /// Length of the state written so far, in bytes.
    pub fn payload_bytes(&self) -> u64 {
        self.payload_bytes + self.buffer.len() as u64
    }

    /// Completes the snapshot and makes it durable. From then on it counts.
    ///
    /// # Errors
    /// The disk failed or is full, now or at an earlier write. The snapshot does not exist then.
    pub fn finish(mut self) -> Result<SnapshotId, StorageError> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        if !self.buffer.is_empty() {
            let rest = mem::take(&mut self.buffer);
            self.write_chunk(&rest)?;
        }
        let footer = Footer {
            digest: self.digest,
            chunk_count: self.number,
            payload_bytes: self.payload_bytes,
        };
        self.out.push(&footer.encode())?;
        debug_assert!(self.out.at() >= FOOTER_LEN as u64);
        let id = SnapshotId {
            index: self.meta.index,
            term: self.meta.term,
            bytes: self.out.at(),
            digest: self.digest,
        };
        self.out.finish()?;
        self.folder.publish(&self.name, id)?;
        self.finished = true;
        Ok(id)
    }

    fn write_chunk(&mut self, payload: &[u8]) -> Result<(), StorageError> {
        let head = chunk_head(self.header_crc, self.number, payload);
        debug_assert_eq!(
            u32_at(&head, 4),
            chunk_crc(self.header_crc, self.number, payload.len() as u32, payload)
        );
        self.out.push(&head)?;
        self.out.push(payload)?;
        self.digest = digest(self.digest, u32_at(&head, 4));
        self.number += 1;
        self.payload_bytes += payload.len() as u64;
        Ok(())
    }

    /// Writes complete chunks, and buffers the rest.
    fn push(&mut self, bytes: &[u8]) -> Result<usize, StorageError> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        let chunk_bytes = self.folder.io_mode.chunk_bytes as usize;
        if self.buffer.is_empty() && bytes.len() >= chunk_bytes {
            self.write_chunk(&bytes[..chunk_bytes])?;
            return Ok(chunk_bytes);
        }
        let taken = bytes.len().min(chunk_bytes - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        if self.buffer.len() == chunk_bytes {
            let mut full = mem::take(&mut self.buffer);
            self.write_chunk(&full)?;
            full.clear();
            self.buffer = full;
        }
        Ok(taken)
    }
}

impl<D: Dir> Write for SnapshotFile<D> {
    /// # Errors
    /// The disk failed or is full. Every later call, and [`SnapshotFile::finish`], returns the same
    /// error.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.push(bytes).map_err(|e| {
            self.failed = Some(e.clone());
            e.into_io()
        })
    }

    /// Does nothing: [`SnapshotFile::finish`] makes the snapshot durable.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<D: Dir> Drop for SnapshotFile<D> {
    fn drop(&mut self) {
        if !self.finished {
            // If that fails, the next start removes the file.
            let removed = self.folder.dir.remove(&self.name);
            if_present(removed, Survived::Cleanup, &self.folder.path(&self.name));
        }
    }
}
