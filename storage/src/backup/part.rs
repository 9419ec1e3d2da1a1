//! A part of a backup: a snapshot, or records in the same form with another magic number
//! (`snapshot/format.rs`). A snapshot that records follow has a magic number of its own, so that a
//! file which ends in between is not taken for a complete one.
//!
//! It is read and written from front to back, so it also passes through a connection. Every byte of
//! a piece is verified before it is returned. The length of the part need not be known: a footer
//! cannot be taken for a chunk, because its first four bytes are a length that no chunk has.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::backup::lag;
use crate::error::{Doing, StorageError};
use crate::files::clock;
use crate::record::{u32_at, u64_at};
use crate::snapshot::format::{
    BASE_MAGIC, CHUNK_HEAD_LEN, FOOTER_LEN, FOOTER_MAGIC, Footer, HEAD_LEN, Header, MAGIC,
    RECORDS_MAGIC, chunk_crc, chunk_head, digest, header_crc,
};

/// Bytes that are read from a file at a time.
const BUFFER_BYTES: usize = 1 << 20;

/// A file that is read from front to back.
pub(super) type Source = BufReader<File>;

/// The first part of a file, or `None` if the file is empty.
pub(super) fn first_part(path: &Path) -> Result<Option<PartReader<Source>>, StorageError> {
    lag_and_first_part(path).map(|(_, part)| part)
}

/// The same, and the lag of log time in microseconds.
pub(super) fn lag_and_first_part(
    path: &Path,
) -> Result<(u64, Option<PartReader<Source>>), StorageError> {
    let file = File::open(path).doing("open", path)?;
    let mut from = BufReader::with_capacity(BUFFER_BYTES, file);
    let lag_us = lag::read(&mut from, path)?;
    let at = lag_us.map_or(0, |_| clock::LEN as u64);
    Ok((lag_us.unwrap_or(0), PartReader::open(from, path, at)?))
}

/// The kind of payload in a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// The state of the state machine.
    Snapshot {
        /// A part with records has to follow. Without that, a file that ends between the two would
        /// look complete.
        has_records: bool,
    },
    /// Records of the log, one after the other.
    Records,
}

/// Reads a part and verifies it.
pub(super) struct PartReader<R> {
    from: R,
    path: PathBuf,
    /// The offset in the file behind the last piece.
    at: u64,
    content: Content,
    header: Header,
    crc: u32,
    /// The expected footer.
    sums: Footer,
    /// The last chunk was shorter than the others, so the footer follows.
    is_last: bool,
    is_done: bool,
    /// The bytes of the last piece, and the payload in it that was not returned yet.
    piece: Vec<u8>,
    unread: Range<usize>,
}

impl<R: Read> PartReader<R> {
    /// Reads the header of the part that begins at offset `at`. `None`: the file ends there.
    pub(super) fn open(mut from: R, path: &Path, at: u64) -> Result<Option<Self>, StorageError> {
        let bad =
            |detail: &str| StorageError::backup(path, format!("damaged at offset {at}: {detail}"));
        let mut piece = vec![0; HEAD_LEN];
        let taken = read_fully(&mut from, &mut piece).doing("read", path)?;
        if taken == 0 && at > 0 {
            return Ok(None);
        }
        let content = match u64_at(&piece, 0) {
            MAGIC => Content::Snapshot { has_records: false },
            BASE_MAGIC => Content::Snapshot { has_records: true },
            RECORDS_MAGIC => Content::Records,
            _ if at == 0 => {
                let detail = "it is no backup of ringraft, or its beginning is damaged";
                return Err(StorageError::backup(path, detail));
            }
            // It ends within the first bytes of the records.
            _ if RECORDS_MAGIC.to_le_bytes().starts_with(&piece[..taken]) => {
                return Err(bad("the file is truncated"));
            }
            _ => {
                return Err(bad(
                    "something else follows where a part or the end should be",
                ));
            }
        };
        let head = piece.first_chunk().expect("as long as that");
        let len = Header::len_of(head).map_err(|why| bad(why.0))?;
        piece.resize(len, 0);
        let rest = read_fully(&mut from, &mut piece[HEAD_LEN..]).doing("read", path)?;
        if taken + rest < len {
            return Err(bad("the file is truncated"));
        }
        let header = Header::decode(&piece, path)?.map_err(|why| bad(why.0))?;
        if !header.payload.has_state() {
            let detail = "it only marks a checkpoint, and the state is in the state machine's own files: back up a running node";
            return Err(StorageError::backup(path, detail));
        }
        let crc = header_crc(&piece);
        Ok(Some(Self {
            from,
            path: path.into(),
            at: at + len as u64,
            content,
            header,
            crc,
            sums: Footer {
                digest: digest(0, crc),
                chunk_count: 0,
                payload_bytes: 0,
            },
            is_last: false,
            is_done: false,
            piece,
            unread: 0..0,
        }))
    }

    pub(super) fn content(&self) -> Content {
        self.content
    }

    pub(super) fn header(&self) -> &Header {
        &self.header
    }

    /// The offset in the file behind the last piece.
    pub(super) fn at(&self) -> u64 {
        self.at
    }

    /// Identifies the part, once it was read to its end.
    pub(super) fn digest(&self) -> u32 {
        self.sums.digest
    }

    /// An error of the file at the present place.
    pub(super) fn bad(&self, detail: impl Into<String>) -> StorageError {
        let detail = format!("damaged at offset {}: {}", self.at, detail.into());
        StorageError::backup(&self.path, detail)
    }

    /// The bytes of the header, before the first call of [`next_piece`](Self::next_piece).
    pub(super) fn first_piece(&self) -> &[u8] {
        &self.piece
    }

    /// Reads the next chunk, or the footer, and returns all its bytes. `None`: the footer was the
    /// last one.
    pub(super) fn next_piece(&mut self) -> Result<Option<&[u8]>, StorageError> {
        self.unread = 0..0;
        if self.is_done {
            return Ok(None);
        }
        self.piece.clear();
        self.read_piece(CHUNK_HEAD_LEN)?;
        if u64_at(&self.piece, 0) == FOOTER_MAGIC {
            self.read_piece(FOOTER_LEN)?;
            if Footer::decode(&self.piece) != Some(self.sums) {
                return Err(self.bad("the footer does not match what is before it"));
            }
            self.is_done = true;
        } else {
            let (len, crc) = (u32_at(&self.piece, 0), u32_at(&self.piece, 4));
            if self.is_last || len == 0 || len > self.header.chunk_bytes {
                return Err(self.bad("there is no chunk"));
            }
            self.read_piece(CHUNK_HEAD_LEN + len as usize)?;
            let payload = &self.piece[CHUNK_HEAD_LEN..];
            if chunk_crc(self.crc, self.sums.chunk_count, len, payload) != crc {
                return Err(self.bad("the checksum of the chunk does not match"));
            }
            self.is_last = len < self.header.chunk_bytes;
            self.sums.digest = digest(self.sums.digest, crc);
            self.sums.chunk_count += 1;
            self.sums.payload_bytes += u64::from(len);
            self.unread = CHUNK_HEAD_LEN..self.piece.len();
        }
        self.at += self.piece.len() as u64;
        Ok(Some(&self.piece))
    }

    /// Reads more of the present piece, up to this length.
    fn read_piece(&mut self, len: usize) -> Result<(), StorageError> {
        let have = self.piece.len();
        self.piece.resize(len, 0);
        let taken = read_fully(&mut self.from, &mut self.piece[have..]);
        if taken.doing_at("read", &self.path, self.at)? == len - have {
            Ok(())
        } else {
            Err(self.bad("the file is truncated"))
        }
    }

    /// Reads some of the payload; 0 at the end.
    pub(super) fn read_payload(&mut self, out: &mut [u8]) -> Result<usize, StorageError> {
        while self.unread.is_empty() && !out.is_empty() {
            if self.next_piece()?.is_none() {
                return Ok(0);
            }
        }
        let taken = out.len().min(self.unread.len());
        out[..taken].copy_from_slice(&self.piece[self.unread.start..][..taken]);
        self.unread.start += taken;
        Ok(taken)
    }

    /// The part after this one, which must have been read to its end.
    pub(super) fn next(self) -> Result<Option<Self>, StorageError> {
        debug_assert!(self.is_done);
        let next = Self::open(self.from, &self.path, self.at)?;
        if next.is_none() && self.content == (Content::Snapshot { has_records: true }) {
            let at = self.at;
            let detail = format!(
                "damaged at offset {at}: the file is truncated, it lacks the records after the snapshot"
            );
            return Err(StorageError::backup(&self.path, detail));
        }
        Ok(next)
    }
}

/// Payload bytes of a chunk that a [`PartWriter`] writes.
pub(super) const CHUNK_BYTES: u32 = 64 << 10;

/// Writes a part.
pub(super) struct PartWriter<W> {
    to: W,
    crc: u32,
    sums: Footer,
    chunk: Vec<u8>,
    chunk_bytes: usize,
}

impl<W: Write> PartWriter<W> {
    pub(super) fn new(mut to: W, header: &Header, magic: u64) -> io::Result<Self> {
        let bytes = header.encode_as(magic);
        to.write_all(&bytes)?;
        let crc = header_crc(&bytes);
        Ok(Self {
            to,
            crc,
            sums: Footer {
                digest: digest(0, crc),
                chunk_count: 0,
                payload_bytes: 0,
            },
            chunk: Vec::new(),
            chunk_bytes: header.chunk_bytes as usize,
        })
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        let head = chunk_head(self.crc, self.sums.chunk_count, &self.chunk);
        self.to.write_all(&head)?;
        self.to.write_all(&self.chunk)?;
        self.sums.digest = digest(self.sums.digest, u32_at(&head, 4));
        self.sums.chunk_count += 1;
        self.sums.payload_bytes += self.chunk.len() as u64;
        self.chunk.clear();
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        if !self.chunk.is_empty() {
            self.write_chunk()?;
        }
        self.to.write_all(&self.sums.encode())
    }
}

impl<W: Write> Write for PartWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == self.chunk_bytes {
            self.write_chunk()?;
        }
        let taken = bytes.len().min(self.chunk_bytes - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    /// Keeps the present chunk: only the last one may be short.
    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// Reads until `out` is full or the end is reached. Returns the number of bytes.
fn read_fully(from: &mut impl Read, out: &mut [u8]) -> io::Result<usize> {
    let mut at = 0;
    while at < out.len() {
        match from.read(&mut out[at..]) {
            Ok(0) => break,
            Ok(taken) => at += taken,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(at)
}
