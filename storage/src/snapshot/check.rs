//! Verifies a snapshot file piece by piece, from the front: header, chunks, footer. Readers, scrubs
//! and receivers all use it.
//!
//! Invariant: all bytes before [`Checker::at`] are verified, and belong to the snapshot with this
//! id.

use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::error::StorageError;
use crate::files::small_file;
use crate::record::u32_at;
use crate::snapshot::format::{
    CHUNK_HEAD_LEN, FOOTER_LEN, Footer, HEAD_LEN, Header, chunk_crc, digest, header_crc,
};
use crate::snapshot::id::{SnapshotId, SnapshotMeta, SnapshotPayload};

/// The cluster and group that a snapshot must belong to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owner {
    pub(super) cluster_id: u64,
    pub(super) group_id: u32,
}

/// The state of verifying one file.
#[derive(Debug)]
pub(super) struct Checker {
    id: SnapshotId,
    /// `None`: accepts snapshots of any cluster.
    owner: Option<Owner>,
    path: PathBuf,
    /// All bytes before this offset are verified.
    at: u64,
    header: Option<Known>,
    /// Number of the next chunk.
    number: u64,
    digest: u32,
}

/// The verified header.
#[derive(Debug)]
struct Known {
    meta: SnapshotMeta,
    payload: SnapshotPayload,
    chunk_bytes: u32,
    len: u64,
    crc: u32,
}

/// The kind of a verified piece, with the range of its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Piece {
    Header,
    Chunk(Range<usize>),
    Footer,
}

impl Checker {
    pub(super) fn new(id: SnapshotId, owner: impl Into<Option<Owner>>, path: &Path) -> Checker {
        Checker {
            id,
            owner: owner.into(),
            path: path.into(),
            at: 0,
            header: None,
            number: 0,
            digest: 0,
        }
    }

    /// The offset up to which the file is verified.
    pub(super) fn at(&self) -> u64 {
        self.at
    }

    /// Whether the whole file is verified.
    pub(super) fn is_done(&self) -> bool {
        self.at == self.id.bytes
    }

    /// The metadata; `None` before the header is verified.
    pub(super) fn meta(&self) -> Option<&SnapshotMeta> {
        self.header.as_ref().map(|header| &header.meta)
    }

    /// `None` before the header is verified.
    pub(super) fn payload(&self) -> Option<SnapshotPayload> {
        self.header.as_ref().map(|header| header.payload)
    }

    /// Payload length of the whole file, in bytes; `None` before the header is verified.
    pub(super) fn payload_bytes(&self) -> Option<u64> {
        let header = self.header.as_ref()?;
        let body = self.id.bytes - header.len - FOOTER_LEN as u64;
        let chunks = body.div_ceil(CHUNK_HEAD_LEN as u64 + u64::from(header.chunk_bytes));
        Some(body - chunks * CHUNK_HEAD_LEN as u64)
    }

    fn bad(&self, len: usize, detail: impl Into<String>) -> StorageError {
        StorageError::snapshot(&self.path, self.at..self.at + len as u64, detail)
    }

    /// Length of the next piece, given its first bytes. If they are too few to tell, the number of
    /// bytes needed for that. 0 at the end.
    pub(super) fn next_len(&self, bytes: &[u8]) -> Result<usize, StorageError> {
        let Some(header) = &self.header else {
            let Some(head) = bytes.first_chunk() else {
                return Ok(HEAD_LEN);
            };
            let len = Header::len(head).map_err(|why| self.bad(HEAD_LEN, why.0))?;
            if (len + FOOTER_LEN) as u64 > self.id.bytes {
                return Err(self.bad(HEAD_LEN, "the file is too short for its header"));
            }
            return Ok(len);
        };
        let left = self.id.bytes - self.at;
        let footer = FOOTER_LEN as u64;
        if left <= footer {
            return Ok(left as usize);
        }
        let chunk = CHUNK_HEAD_LEN as u64 + u64::from(header.chunk_bytes);
        Ok(chunk.min(left - footer) as usize)
    }

    /// Verifies the next piece, of which `bytes` must hold all. An error names the damaged range of
    /// the file.
    pub(super) fn verify(&mut self, bytes: &[u8]) -> Result<Piece, StorageError> {
        let piece = if self.header.is_none() {
            self.verify_header(bytes)?;
            Piece::Header
        } else if self.id.bytes - self.at == FOOTER_LEN as u64 {
            self.verify_footer(bytes)?;
            Piece::Footer
        } else {
            Piece::Chunk(self.verify_chunk(bytes)?)
        };
        self.at += bytes.len() as u64;
        Ok(piece)
    }

    fn verify_header(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        let header = match Header::decode(bytes, &self.path)? {
            Ok(header) => header,
            Err(why) => return Err(self.bad(bytes.len(), why.0)),
        };
        if let Some(owner) = self.owner {
            let ids = [
                ("cluster", header.cluster_id, owner.cluster_id),
                ("group", header.group_id.into(), owner.group_id.into()),
            ];
            small_file::check_owner(&self.path, ids)?;
        }
        let (found, wanted) = (&header.meta, self.id);
        if (found.index, found.term) != (wanted.index, wanted.term) {
            let detail = format!(
                "the header says index {} of term {}, expected {} of term {}",
                found.index, found.term, wanted.index, wanted.term
            );
            return Err(self.bad(bytes.len(), detail));
        }
        // The offsets of chunks and footer follow from the length, so the last chunk must have a
        // possible length.
        let (len, footer) = (bytes.len() as u64, FOOTER_LEN as u64);
        let chunk = CHUNK_HEAD_LEN as u64 + u64::from(header.chunk_bytes);
        let last = (self.id.bytes - len - footer) % chunk;
        if last != 0 && last <= CHUNK_HEAD_LEN as u64 {
            let detail = format!(
                "a snapshot with this header cannot have {} bytes",
                self.id.bytes
            );
            return Err(self.bad(bytes.len(), detail));
        }
        let crc = header_crc(bytes);
        self.digest = digest(0, crc);
        self.header = Some(Known {
            meta: header.meta,
            payload: header.payload,
            chunk_bytes: header.chunk_bytes,
            len,
            crc,
        });
        Ok(())
    }

    fn verify_chunk(&mut self, bytes: &[u8]) -> Result<Range<usize>, StorageError> {
        let header = self.header.as_ref().expect("the header comes first");
        let payload = CHUNK_HEAD_LEN..bytes.len();
        let (len, crc) = (u32_at(bytes, 0), u32_at(bytes, 4));
        let number = self.number;
        if len as usize != payload.len()
            || chunk_crc(header.crc, number, len, &bytes[payload.clone()]) != crc
        {
            let detail = format!("the checksum of chunk {number} does not match");
            return Err(self.bad(bytes.len(), detail));
        }
        self.digest = digest(self.digest, crc);
        self.number += 1;
        Ok(payload)
    }

    fn verify_footer(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        let Some(footer) = Footer::decode(bytes) else {
            return Err(self.bad(bytes.len(), "the checksum of the footer does not match"));
        };
        let should_be = Footer {
            digest: self.id.digest,
            chunk_count: self.number,
            payload_bytes: self.payload_bytes().expect("the header was read"),
        };
        if footer != should_be || self.digest != self.id.digest {
            // Each piece is intact, but together they are another snapshot. Which piece is wrong is
            // unknown.
            let detail = format!(
                "digest mismatch, computed {:08x}, in the footer {:08x}, in the name {:08x}",
                self.digest, footer.digest, self.id.digest
            );
            return Err(StorageError::snapshot(&self.path, 0..self.id.bytes, detail));
        }
        Ok(())
    }
}
