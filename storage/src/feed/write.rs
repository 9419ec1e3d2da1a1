//! Collects the feed records of a batch, and appends them to the newest file without a flush.

use std::fmt;
use std::sync::Arc;

use crate::backend::{Dir, reserve};
use crate::error::{Doing, StorageError};
use crate::feed::check::lost_folder;
use crate::feed::digest::OutputSum;
use crate::feed::folder::{
    BEGIN, FOLDER, FeedFiles, FeedRecordFile, Folder, FolderOn, RECORDS_EXTENSION, indexes, name,
};
use crate::feed::format::{Block, FeedRecord, FeedRecords, HEADER_BYTES};
use crate::snapshot::Snapshots;
use crate::warnings::{OrWarn, Survived};

/// A block ends with the entry that takes it beyond this length. An entry with more has its own
/// block.
const BLOCK_BYTES: usize = 64 << 10;
/// No further block is added to a file of this length. A new subscriber searches one file.
const MAX_FILE_BYTES: u64 = 8 << 20;

/// The state with which a group starts.
#[derive(Clone, Copy, Debug)]
pub struct FeedStart {
    /// The last entry in the state. Later ones are applied again, with the same feed records.
    pub applied: u64,
    /// Any command may have feed records, so the absence of files proves nothing: an earlier
    /// release may have applied the entries.
    pub has_sessions: bool,
    /// The state was applied from a directory that is lost.
    pub is_inherited: bool,
    /// The length of a segment of the log. Files of feed records are no longer, so that they are
    /// removed as promptly.
    pub segment_bytes: u64,
}

/// The writer of a group's feed records.
pub struct FeedWriter {
    files: Arc<FeedFiles>,
    file_bytes: u32,
    /// The next process needs blocks also for entries without feed records.
    needs_blocks: bool,
    /// A start may skip entries for which no block was needed.
    has_bare_entries: bool,
    /// `None` until there is something to write.
    active: Option<Box<Active>>,
}

#[derive(Default)]
struct Active {
    /// The feed records that are not written yet.
    feed_records: Vec<u8>,
    outputs: OutputSum,
    /// The file that this process appends to, by its first entry, and its length.
    newest: Option<u64>,
    len: u64,
    /// The open file that `newest` names, unless the group is idle.
    file: Option<Box<dyn FeedRecordFile>>,
    /// The files that were written since the last flush.
    unflushed: Vec<u64>,
    /// Whether the first output of this process has made a file durable; `None` before it.
    first_output: Option<Result<(), StorageError>>,
    /// See [`FeedWriter::take_loss`].
    loss: Option<String>,
}

/// Makes the written feed records durable, on any thread.
pub struct FeedFlush(Arc<FeedFiles>, Vec<u64>);

impl FeedFlush {
    /// Waits for the disk.
    ///
    /// # Errors
    /// The feed records are not durable, so no snapshot may contain their entries. The next flush
    /// includes these files, which helps only after a lack of descriptors.
    pub fn run(self) -> Result<(), StorageError> {
        self.0.flush(&self.1).inspect_err(|_| {
            let mut state = self.0.state();
            state
                .written
                .get_or_insert_default()
                .unflushed
                .extend(&self.1);
        })
    }
}

impl fmt::Debug for FeedFlush {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FeedFlush({:?})", self.1)
    }
}

impl fmt::Debug for FeedWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FeedWriter({:?})", self.files)
    }
}

impl<D: Dir> Snapshots<D> {
    /// [`FeedWriter::open`] in the directory of these snapshots.
    pub fn open_feed(&self, start: FeedStart) -> Result<FeedWriter, StorageError> {
        let (dir, sync) = self.dir();
        FeedWriter::open(dir.clone(), sync, start)
    }

    /// Precedes the storing of a peer's snapshot up to `last`. The log may have these entries and
    /// keep them, and a start would skip them although this node has never applied them.
    /// `log_first`: where the log begins.
    pub fn begin_feed_after(&self, last: u64, log_first: u64) -> Result<(), StorageError> {
        let (dir, sync) = self.dir();
        let names = dir.list(FOLDER).doing("list", &dir.path(FOLDER))?;
        let folder = FolderOn {
            dir: dir.clone(),
            sync,
        };
        for mark in indexes(&names, BEGIN).filter(|mark| *mark <= log_first) {
            folder.remove(&name(mark, BEGIN))?;
        }
        mark_begin(&folder, last + 1)
    }
}

impl FeedWriter {
    /// Lists the files, and discards those that begin after the state.
    ///
    /// # Errors
    /// The folder could not be listed or changed.
    pub fn open(dir: impl Dir, sync: bool, start: FeedStart) -> Result<Self, StorageError> {
        let names = dir.list(FOLDER).doing("list", &dir.path(FOLDER))?;
        let (folder, next) = (Arc::new(FolderOn { dir, sync }), start.applied + 1);
        let mut files: Vec<u64> = indexes(&names, RECORDS_EXTENSION).collect();
        files.sort_unstable();
        let loss = lost_folder(&*folder, &names);
        let needs_blocks = start.has_sessions || !files.is_empty() || loss.is_some();
        while let Some(file) = files.pop_if(|file| *file >= next) {
            // The next block replaces the file `next`. Until then that may be the only sign that
            // the group has outputs.
            if file > next {
                folder.remove(&name(file, RECORDS_EXTENSION))?;
            }
        }
        // Their snapshots were not stored, or are no longer used.
        for mark in indexes(&names, BEGIN).filter(|mark| *mark > next) {
            folder.remove(&name(mark, BEGIN))?;
        }
        if start.is_inherited {
            mark_begin(&*folder, next)?;
        }
        let unwritten = if needs_blocks || start.is_inherited {
            next
        } else {
            indexes(&names, BEGIN)
                .filter(|mark| *mark <= next)
                .fold(1, u64::max)
        };
        Ok(Self {
            files: Arc::new(FeedFiles::new(folder, files, unwritten)),
            file_bytes: start.segment_bytes.min(MAX_FILE_BYTES) as u32,
            needs_blocks,
            has_bare_entries: unwritten < next,
            active: loss.is_some().then(|| {
                Box::new(Active {
                    loss,
                    ..Active::default()
                })
            }),
        })
    }

    /// Describes the loss of all files, if the start has found one.
    pub fn take_loss(&mut self) -> Option<String> {
        self.active.as_mut()?.loss.take()
    }

    /// The side of the readers.
    pub fn files(&self) -> &Arc<FeedFiles> {
        &self.files
    }

    /// Adds a feed record of the entry that is being applied. The first output waits for the disk:
    /// a state machine may store the entry's effect at any time from now on, and the next start
    /// then has to know that feed records may be missing.
    pub fn add_feed_record(&mut self, index: u64, feed_record: FeedRecord<'_>) {
        if std::mem::take(&mut self.has_bare_entries) {
            // After a failure the next block covers them, like any entries without feed records.
            let covered = self.cover_bare_entries(index);
            covered.or_warn(Survived::FeedBlock, &self.files.folder().path(FOLDER));
        }
        self.needs_blocks = true;
        let active = self.active.get_or_insert_default();
        feed_record.encode(index, &mut active.feed_records);
        let Some(output) = feed_record.output() else {
            return;
        };
        active.outputs.add(index, output);
        if active.first_output.is_none() {
            let created = active.open(&self.files).map(drop);
            let flush = |()| self.files.flush(&active.unflushed);
            // The flush before the next snapshot makes it durable.
            let record = |()| self.files.folder().record_outputs();
            active.first_output = Some(created.and_then(flush).and_then(record));
        }
    }

    /// Records atomically that the entries before `next` have no feed records. So far the absence
    /// of files has said that, so a first file that lost its first block in a crash would put them
    /// into a gap.
    #[cold]
    fn cover_bare_entries(&mut self, next: u64) -> Result<(), StorageError> {
        let folder = self.files.folder();
        let first = self.files.unwritten();
        if first >= next {
            return Ok(());
        }
        let block = Block {
            first,
            last: next - 1,
            stamp: 0,
            len: 0,
            checksum: crc32c::crc32c(&[]),
        };
        let temporary = format!("{FOLDER}/first.tmp");
        folder
            .create(&temporary)?
            .write(0, [&block.encode(0), &[]])?;
        folder.flush_file(&temporary)?;
        folder.flush_names()?;
        folder.rename(&temporary, &name(first, RECORDS_EXTENSION))?;
        folder.flush_names()?;
        let mut state = self.files.state();
        state.written.get_or_insert_default().files.push(first);
        self.files.set_unwritten(next);
        Ok(())
    }

    /// The sum of the hashes of the outputs since the start, or since
    /// [`skip_through`](Self::skip_through); 0 without any.
    #[inline]
    pub fn output_sum(&self) -> u64 {
        self.active.as_ref().map_or(0, |it| it.outputs.sum)
    }

    /// Whether feed records wait for [`write`](Self::write).
    #[inline]
    pub fn has_feed_records(&self) -> bool {
        self.active
            .as_ref()
            .is_some_and(|it| !it.feed_records.is_empty())
    }

    /// The feed records that wait for [`write`](Self::write).
    pub fn unwritten_feed_records(&self) -> FeedRecords<'_> {
        FeedRecords(self.active.as_ref().map_or(&[], |it| &it.feed_records))
    }

    /// Checks that the first output has made a file durable.
    ///
    /// # Errors
    /// The file could not be made durable. The group has to stop, because a later start would not
    /// notice the gap.
    pub fn check(&self) -> Result<(), StorageError> {
        let first = self.active.as_ref().and_then(|it| it.first_output.clone());
        first.unwrap_or(Ok(()))
    }

    /// Covers the entries up to `last` with blocks, unless the group has never had a feed record.
    /// `stamp_of` identifies an entry's history.
    ///
    /// # Errors
    /// The disk failed or is full. The feed records that are not written are kept for the next
    /// call.
    pub fn write(&mut self, last: u64, stamp_of: impl Fn(u64) -> u64) -> Result<(), StorageError> {
        if !self.needs_blocks {
            self.has_bare_entries = true;
            return Ok(());
        }
        let active = self.active.get_or_insert_default();
        let mut feed_records = std::mem::take(&mut active.feed_records);
        let (mut rest, mut first) = (&feed_records[..], self.files.unwritten());
        let mut outcome = Ok(());
        while first <= last {
            let (bytes, last) = next_block(rest, first, last);
            let block = Block {
                first,
                last,
                stamp: stamp_of(last),
                len: bytes.len() as u64,
                checksum: crc32c::crc32c(bytes),
            };
            outcome = active.append(&self.files, &block, bytes);
            if outcome.is_err() {
                break;
            }
            rest = &rest[bytes.len()..];
            if active.len >= self.file_bytes.into() {
                (active.newest, active.file, active.len) = (None, None, 0);
            }
            first = last + 1;
            self.files.set_unwritten(first);
        }
        let kept = if outcome.is_ok() { 0 } else { rest.len() };
        feed_records.drain(..feed_records.len() - kept);
        active.feed_records = feed_records;
        if reserve::is_short() {
            active.file = None;
        }
        outcome
    }

    /// A snapshot up to `last` has replaced the state, so its entries are in a gap.
    pub fn skip_through(&mut self, last: u64) {
        if let Some(active) = &mut self.active {
            active.feed_records.clear();
            active.outputs = OutputSum::default();
        }
        self.files.set_unwritten(last + 1);
    }

    /// The flush of all that was written since the last one, if anything was.
    pub fn take_flush(&mut self) -> Option<FeedFlush> {
        let active = self.active.as_mut()?;
        active.file = None;
        let mut files = std::mem::take(&mut active.unflushed);
        if let Some(written) = &mut self.files.state().written {
            files.append(&mut written.unflushed);
        }
        files.sort_unstable();
        files.dedup();
        (!files.is_empty()).then(|| FeedFlush(self.files.clone(), files))
    }

    /// Frees the buffer and the descriptor of an idle group.
    pub fn release_memory(&mut self) {
        if let Some(active) = &mut self.active {
            active.file = None;
            active.feed_records.shrink_to_fit();
        }
    }
}

/// Readers may outlive the host, and must not keep its resources.
impl Drop for FeedWriter {
    fn drop(&mut self) {
        let attached = self.files.folder();
        if let Some(folder) = attached.detached() {
            self.files.state().folder = folder;
        }
    }
}

impl Active {
    fn append(
        &mut self,
        to: &FeedFiles,
        block: &Block,
        feed_records: &[u8],
    ) -> Result<(), StorageError> {
        let offset = self.len;
        self.open(to)?
            .write(offset, [&block.encode(offset), feed_records])?;
        self.len += HEADER_BYTES as u64 + block.len;
        Ok(())
    }

    /// Opens or creates the file for the next block.
    fn open(&mut self, files: &FeedFiles) -> Result<&dyn FeedRecordFile, StorageError> {
        let file = match (self.file.take(), self.newest) {
            (Some(file), _) => file,
            (None, Some(newest)) => {
                let (folder, name) = (files.folder(), name(newest, RECORDS_EXTENSION));
                let opened = folder.open(&name).doing("open", &folder.path(&name));
                opened.inspect_err(|_| (self.newest, self.len) = (None, 0))?
            }
            (None, None) => {
                let first = files.unwritten();
                let file = files.folder().create(&name(first, RECORDS_EXTENSION))?;
                let mut state = files.state();
                let listed = &mut state.written.get_or_insert_default().files;
                if listed.last() != Some(&first) {
                    listed.push(first);
                }
                self.newest = Some(first);
                file
            }
        };
        if self.unflushed.last() != self.newest.as_ref() {
            self.unflushed.extend(self.newest);
        }
        Ok(&**self.file.insert(file))
    }
}

fn mark_begin(folder: &dyn Folder, first: u64) -> Result<(), StorageError> {
    folder.create(&name(first, BEGIN))?;
    folder.flush_file(&name(first, BEGIN))?;
    folder.flush_names()
}

/// The first block of the feed records of the entries `first ..= last`: its feed records, and its
/// last entry.
fn next_block(all: &[u8], first: u64, last: u64) -> (&[u8], u64) {
    let (mut feed_records, mut len) = (FeedRecords(all), 0);
    while all.len() > BLOCK_BYTES
        && let Some((index, _)) = feed_records.clone().next()
    {
        let of_entry = feed_records.split_through(index).0.len();
        // Otherwise each reader of an earlier entry would read these feed records too.
        if of_entry > BLOCK_BYTES && index > first {
            return (&all[..len], index - 1);
        }
        len += of_entry;
        if len > BLOCK_BYTES {
            return (&all[..len], index);
        }
    }
    (all, last)
}
