//! Writes and reads a snapshot file in large blocks, bypassing the page cache where possible.
//!
//! A snapshot is written once and rarely read. In the page cache it would evict more useful pages,
//! need memory for each of its own, and be written back whenever the kernel decides, in front of
//! the log's next flush. Here one block is in flight to or from the disk while the other is filled
//! or consumed. Two blocks are all the memory that this takes.

use std::sync::Arc;
use std::{fmt, io, mem};

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::budget::{PIECE_BYTES, Throttle};
use crate::backend::{ALIGNMENT, File};
use crate::buffer;
use crate::error::{Doing, StorageError};
use crate::snapshot::background::Background;
use crate::warnings::{OrWarn, Survived};

/// Chunks per block, within [`MAX_BLOCK_BYTES`].
const CHUNKS_PER_BLOCK: usize = 16;
/// The longest block, in bytes: enough to keep a disk busy. Beside flushes it moves in pieces.
const MAX_BLOCK_BYTES: usize = 1 << 20;
/// Blocks between two flushes of the file. This bounds the flush at the end, and what a power
/// failure costs of a partial file.
const SYNC_EVERY: u64 = 32;

/// How to access a snapshot file.
#[derive(Clone, Copy, Debug)]
pub(super) struct IoMode {
    /// Payload length of its chunks, in bytes.
    pub(super) chunk_bytes: u32,
    /// Whether to flush it.
    pub(super) sync: bool,
    /// Whether a thread waits for the disk. Without it, the order of operations depends only on the
    /// calls.
    pub(super) in_background: bool,
}

impl IoMode {
    /// Flushes the file, unless flushing is off.
    pub(super) fn flush<F: File>(self, file: &F) -> Result<(), StorageError> {
        if self.sync {
            file.sync().doing("flush", file.path())?;
        }
        Ok(())
    }
}

/// A buffer for part of a file, aligned to [`ALIGNMENT`] in memory and in the file.
struct Block {
    /// Has the capacity for the whole block, so it never moves. Only what is used gets initialised:
    /// most snapshots are shorter.
    memory: Vec<u8>,
    skip: usize,
    len: usize,
    /// The block's offset in the file, and how many bytes it holds.
    from: u64,
    filled: usize,
}

impl Block {
    /// A block for a file with chunks of this length. Chunks shorter than a page go through the
    /// page cache.
    fn new(chunk_bytes: u32) -> Self {
        let chunk = chunk_bytes as usize;
        let len = match chunk {
            ..ALIGNMENT => chunk,
            _ => (CHUNKS_PER_BLOCK * chunk)
                .min(MAX_BLOCK_BYTES)
                .next_multiple_of(ALIGNMENT),
        };
        let mut memory = Vec::<u8>::with_capacity(len + ALIGNMENT);
        let skip = memory.as_ptr().align_offset(ALIGNMENT);
        // `align_offset` may fail. An unaligned block works too, through the page cache.
        let skip = if skip < ALIGNMENT { skip } else { 0 };
        buffer::resize(&mut memory, skip);
        Self {
            memory,
            skip,
            len,
            from: 0,
            filled: 0,
        }
    }

    /// How many more bytes fit.
    fn free(&self) -> usize {
        self.len - self.filled
    }

    fn bytes(&self) -> &[u8] {
        &self.memory[self.skip..][..self.filled]
    }

    /// The free part of the buffer, but no more than `most` bytes.
    fn spare_mut(&mut self, most: usize) -> &mut [u8] {
        let from = self.skip + self.filled;
        let to = from + most.min(self.free());
        if self.memory.len() < to {
            buffer::resize(&mut self.memory, to);
        }
        &mut self.memory[from..to]
    }

    /// Offset in the file after the last byte in the buffer.
    fn end(&self) -> u64 {
        self.from + self.filled as u64
    }

    /// Empties the block, and moves it to the aligned place that contains `at`.
    fn move_to(&mut self, at: u64) {
        self.from = at - at % ALIGNMENT.min(self.len) as u64;
        self.filled = 0;
    }

    /// The bytes of one request to the disk.
    fn piece_bytes(&self, throttle: &Throttle) -> usize {
        if throttle.yields() {
            PIECE_BYTES
        } else {
            self.len
        }
    }

    fn write<F: File>(&self, file: &F, throttle: &Throttle) -> Result<(), StorageError> {
        let mut at = self.from;
        for piece in self.bytes().chunks(self.piece_bytes(throttle)) {
            let written = throttle.in_turn(|| file.write_past_cache(at, piece));
            written.doing_at("write", file.path(), at)?;
            at += piece.len() as u64;
        }
        Ok(())
    }

    /// Fills the free part from the file, up to the first piece that cannot be read.
    fn read<F: File>(&mut self, file: &F, throttle: &Throttle) {
        let from = self.end();
        // No more memory is zeroed than the rest of the file needs.
        let mut most = self.len;
        if self.memory.len() < self.skip + self.len
            && let Ok(length) = file.length()
        {
            let left = length.saturating_sub(from).min(most as u64) as usize;
            most = left.next_multiple_of(ALIGNMENT);
        }
        let (piece_bytes, mut done) = (self.piece_bytes(throttle), 0);
        for piece in self.spare_mut(most).chunks_mut(piece_bytes) {
            let read = throttle.in_turn(|| file.read_past_cache(from + done as u64, piece));
            let read = read.or_warn(Survived::Read, file.path()).unwrap_or(0);
            done += read;
            if read < piece.len() {
                break;
            }
        }
        self.filled += done;
    }
}

impl fmt::Debug for Block {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} of {} bytes from {}",
            self.filled, self.len, self.from
        )
    }
}

/// A write of a block, and its result.
#[derive(Debug)]
struct Written<F> {
    file: F,
    throttle: Arc<Throttle>,
    block: Block,
    /// Whether to flush the file afterwards.
    flush: Option<IoMode>,
    outcome: Result<(), StorageError>,
}

impl<F: File> Written<F> {
    fn write(&mut self) {
        let written = self.block.write(&self.file, &self.throttle);
        self.outcome = written.and_then(|()| match self.flush {
            Some(io_mode) => self.throttle.in_turn(|| io_mode.flush(&self.file)),
            None => Ok(()),
        });
    }
}

/// Writes a file from front to back.
#[derive(Debug)]
pub(super) struct BlockWriter<F: File> {
    file: F,
    throttle: Arc<Throttle>,
    io_mode: IoMode,
    /// The block being filled.
    block: Block,
    writes: Background<Written<F>>,
    /// The offset up to which the file is flushed, or will be by the running write.
    synced: u64,
}

impl<F: File> BlockWriter<F> {
    /// Continues a file at offset `at`, and overwrites what follows.
    pub(super) fn new(file: F, at: u64, io_mode: IoMode) -> Result<Self, StorageError> {
        let mut block = Block::new(io_mode.chunk_bytes);
        block.move_to(at);
        let before = (at - block.from) as usize;
        file.read_at(block.from, block.spare_mut(before)).doing_at(
            "read",
            file.path(),
            block.from,
        )?;
        block.filled = before;
        Ok(Self {
            file,
            throttle: Arc::default(),
            io_mode,
            block,
            writes: Background::new("ringraft-snap-w", io_mode.in_background, Written::write),
            synced: at,
        })
    }

    pub(super) fn throttled(mut self, throttle: Arc<Throttle>) -> Self {
        self.throttle = throttle;
        self
    }

    /// The offset of the next byte.
    pub(super) fn at(&self) -> u64 {
        self.block.end()
    }

    /// Appends bytes. After an error, the writer must not be used any more.
    pub(super) fn push(&mut self, mut bytes: &[u8]) -> Result<(), StorageError> {
        while !bytes.is_empty() {
            let spare = self.block.spare_mut(bytes.len());
            let (now, later) = bytes.split_at(spare.len());
            spare.copy_from_slice(now);
            self.block.filled += now.len();
            bytes = later;
            if self.block.free() == 0 {
                self.start_write()?;
            }
        }
        Ok(())
    }

    /// Starts to write the full block, and continues with the other one.
    fn start_write(&mut self) -> Result<(), StorageError> {
        let spare = self.await_written()?;
        let end = self.block.end();
        let mut next = spare.unwrap_or_else(|| Block::new(self.io_mode.chunk_bytes));
        next.move_to(end);
        let is_due = end - self.synced >= SYNC_EVERY * self.block.len as u64;
        if is_due {
            self.synced = end;
        }
        let write = Written {
            file: self.file.clone(),
            throttle: self.throttle.clone(),
            block: mem::replace(&mut self.block, next),
            flush: is_due.then_some(self.io_mode),
            outcome: Ok(()),
        };
        self.writes.start(write);
        Ok(())
    }

    fn await_written(&mut self) -> Result<Option<Block>, StorageError> {
        match self.writes.wait() {
            None => Ok(None),
            Some(written) => written.outcome.map(|()| Some(written.block)),
        }
    }

    /// Writes the remaining bytes without flushing them.
    pub(super) fn write_rest(&mut self) -> Result<(), StorageError> {
        self.await_written()?;
        self.block.write(&self.file, &self.throttle)
    }

    /// Writes the remaining bytes, and makes the whole file durable.
    pub(super) fn finish(&mut self) -> Result<(), StorageError> {
        self.write_rest()?;
        self.io_mode.flush(&self.file)
    }

    /// Starts over at the front of the file.
    pub(super) fn restart(&mut self) -> Result<(), StorageError> {
        self.await_written()?;
        self.block.move_to(0);
        self.synced = 0;
        Ok(())
    }
}

/// A read of a block.
#[derive(Debug)]
struct Fetched<F> {
    file: F,
    throttle: Arc<Throttle>,
    block: Block,
}

impl<F: File> Fetched<F> {
    fn read(&mut self) {
        self.block.read(&self.file, &self.throttle);
    }
}

/// Reads a file, mostly from front to back.
#[derive(Debug)]
pub(super) struct BlockReader<F: File> {
    file: F,
    throttle: Arc<Throttle>,
    io_mode: IoMode,
    /// The block read last.
    block: Block,
    reads: Background<Fetched<F>>,
}

impl<F: File> BlockReader<F> {
    pub(super) fn new(file: F, io_mode: IoMode) -> Self {
        Self {
            file,
            throttle: Arc::default(),
            io_mode,
            block: Block::new(io_mode.chunk_bytes),
            reads: Background::new("ringraft-snap-r", io_mode.in_background, Fetched::read),
        }
    }

    pub(super) fn throttled(mut self, throttle: Arc<Throttle>) -> Self {
        self.throttle = throttle;
        self
    }

    pub(super) fn file(&self) -> &F {
        &self.file
    }

    /// Fills `out` from offset `at` on. Fails if the file ends before, or if one of exactly these
    /// bytes cannot be read.
    pub(super) fn read_at(&mut self, mut at: u64, mut out: &mut [u8]) -> io::Result<()> {
        while !out.is_empty() {
            let skip = at.checked_sub(self.block.from);
            let have = skip.and_then(|skip| self.block.bytes().get(skip as usize..));
            let have = have.unwrap_or_default();
            if have.is_empty() {
                if !self.load(at) {
                    return self.file.read_with_retry(at, out);
                }
                continue;
            }
            let (now, later) = out.split_at_mut(have.len().min(out.len()));
            now.copy_from_slice(&have[..now.len()]);
            at += now.len() as u64;
            out = later;
        }
        Ok(())
    }

    /// Reads the block that contains `at`. Returns `false` if it cannot be read, or if the file
    /// ends before `at`.
    fn load(&mut self, at: u64) -> bool {
        let goes_on = self.block.filled > 0 && at == self.block.end();
        let ahead = self.reads.wait();
        let spare = ahead.map(|ahead| mem::replace(&mut self.block, ahead.block));
        if !(self.block.from..self.block.end()).contains(&at) {
            self.block.move_to(at);
            self.block.read(&self.file, &self.throttle);
        }
        if self.io_mode.in_background && goes_on && self.block.free() == 0 {
            let mut block = spare.unwrap_or_else(|| Block::new(self.io_mode.chunk_bytes));
            block.move_to(self.block.end());
            let fetch = Fetched {
                file: self.file.clone(),
                throttle: self.throttle.clone(),
                block,
            };
            self.reads.start(fetch);
        }
        self.block.end() > at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Dir;
    use crate::backend::PAGE;
    use crate::simulated::memory::{Fault, Memory};
    use crate::{Disk, StorageError};

    const IO_MODE: IoMode = IoMode {
        chunk_bytes: 4096,
        sync: true,
        in_background: false,
    };
    const BLOCK: usize = CHUNKS_PER_BLOCK * IO_MODE.chunk_bytes as usize;

    fn bytes(len: usize) -> Vec<u8> {
        let byte = |i: usize| (i % 251) as u8 ^ (i / 4096) as u8;
        (0..len).map(byte).collect()
    }

    fn append<F: File>(out: &mut BlockWriter<F>, bytes: &[u8], piece: usize) {
        for piece in bytes.chunks(piece) {
            out.push(piece).expect("written");
        }
    }

    /// Writes a file in pieces of one length with an interruption in the middle, and reads it in
    /// pieces of another length.
    fn there_and_back<D: Dir>(dir: &D, in_background: bool) {
        let io_mode = IoMode {
            in_background,
            ..IO_MODE
        };
        let lengths = [
            1,
            4095,
            4096,
            BLOCK,
            BLOCK + 1,
            3 * BLOCK - 4096,
            40 * BLOCK + 77,
        ];
        for (len, piece) in lengths
            .into_iter()
            .zip([1, 100, 4096, 70_000, 65_544, 333, 65_544])
        {
            let (all, half) = (bytes(len), len / 2);
            let file = dir.create_empty("f").expect("created");
            let mut out = BlockWriter::new(file, 0, io_mode).expect("new");
            append(&mut out, &all[..half], piece);
            out.write_rest().expect("written");
            drop(out);

            let file = dir.open("f").expect("opened");
            let mut out = BlockWriter::new(file.clone(), half as u64, io_mode).expect("goes on");
            append(&mut out, &all[half..], piece);
            assert_eq!(out.at(), len as u64);
            out.finish().expect("written");
            assert_eq!(file.length().expect("its length"), len as u64);

            let mut scan = BlockReader::new(file.clone(), io_mode);
            let mut read = vec![0; len];
            for (at, out) in read.chunks_mut(piece + 13).enumerate() {
                let at = (at * (piece + 13)) as u64;
                scan.read_at(at, out).expect("read");
            }
            assert!(read == all, "{len} bytes by {piece}");
            // Back to the front, then across the end.
            scan.read_at(0, &mut read[..1]).expect("read");
            assert_eq!(read[0], all[0]);
            let error = scan
                .read_at(len as u64 - 1, &mut [0; 2])
                .expect_err("the end");
            assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
        }
    }

    #[test]
    fn files_round_trip_with_pieces_of_any_length() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for in_background in [false, true] {
            there_and_back(&Disk::new(dir.path()), in_background);
            there_and_back(&Memory::new(1), in_background);
        }
    }

    #[test]
    fn a_short_file_uses_little_of_a_block_and_a_long_one_does_not_move_it() {
        let file = Memory::new(1).create_empty("f").expect("created");
        let mut out = BlockWriter::new(file.clone(), 0, IO_MODE).expect("new");
        out.push(&bytes(100)).expect("written");
        out.finish().expect("written");
        let mut scan = BlockReader::new(file, IO_MODE);
        scan.read_at(0, &mut [0; 100]).expect("read");
        for block in [&mut out.block, &mut scan.block] {
            assert!(block.memory.len() < 2 * ALIGNMENT, "{}", block.memory.len());
            let place = block.bytes().as_ptr();
            assert_eq!(block.spare_mut(usize::MAX).len(), BLOCK - 100);
            assert_eq!(block.bytes().as_ptr(), place);
            assert_eq!(place.addr() % ALIGNMENT, 0);
        }
    }

    #[test]
    fn beside_flushes_a_block_moves_in_pieces() {
        let budget = Arc::new(crate::backend::budget::Budget::default());
        budget.note_flush(std::time::Instant::now() + std::time::Duration::from_secs(3600));
        let throttle = Arc::new(Throttle::new(Some(&budget), u64::MAX));
        let io_mode = IoMode {
            chunk_bytes: 64 << 10,
            ..IO_MODE
        };
        let (memory, all) = (Memory::new(1), bytes(5 * PIECE_BYTES + 77));
        let file = memory.create_empty("f").expect("created");
        let out = BlockWriter::new(file.clone(), 0, io_mode).expect("new");
        let (mut out, before) = (out.throttled(throttle.clone()), memory.counts().writes);
        out.push(&all).expect("written");
        out.finish().expect("written");
        assert_eq!(memory.counts().writes - before, 6);
        let mut read = vec![0; all.len()];
        let mut scan = BlockReader::new(file, io_mode).throttled(throttle);
        scan.read_at(0, &mut read).expect("read");
        assert!(read == all);
    }

    #[test]
    fn a_failed_write_is_reported_with_the_next_block() {
        for in_background in [false, true] {
            let memory = Memory::new(1);
            let file = memory.create_empty("f").expect("created");
            let io_mode = IoMode {
                in_background,
                ..IO_MODE
            };
            let mut out = BlockWriter::new(file, 0, io_mode).expect("new");
            let block = bytes(BLOCK);
            for _ in 0..2 * SYNC_EVERY {
                out.push(&block).expect("written");
            }
            out.await_written().expect("written");
            assert_eq!(memory.counts().syncs, 2);
            memory.fail_at(memory.steps(), Fault::Io);
            out.push(&block).expect("begun");
            let error = out.push(&block).expect_err("the medium failed");
            let at = 2 * SYNC_EVERY * BLOCK as u64;
            let place = matches!(&error, StorageError::Io { offset, .. } if *offset == Some(at));
            assert!(place, "{error:?}");
        }
    }

    #[test]
    fn an_unreadable_page_does_not_affect_the_bytes_around_it() {
        for in_background in [false, true] {
            let memory = Memory::new(1);
            let file = memory.create_empty("f").expect("created");
            let all = bytes(4 * BLOCK);
            file.write_at(0, &all).expect("written");
            file.sync().expect("flushed");
            let bad = 2 * BLOCK + 8192..2 * BLOCK + 8192 + PAGE as usize;
            memory.set_folio_order(4);
            memory
                .make_unreadable("f", bad.start as u64)
                .expect("it is there");
            let mut scan = BlockReader::new(
                file,
                IoMode {
                    in_background,
                    ..IO_MODE
                },
            );
            for at in (0..4 * BLOCK).step_by(4096) {
                let mut out = [0; 4096];
                let read = scan.read_at(at as u64, &mut out);
                assert_eq!(read.is_err(), bad.contains(&at), "at {at}");
                assert!(bad.contains(&at) || out == all[at..at + 4096], "at {at}");
            }
        }
    }
}
