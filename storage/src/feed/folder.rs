//! The list of the files of feed records, shared by the writer and the readers, and access to the
//! folder on any storage backend.

use std::fmt;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::disk::Disk;
use crate::backend::{Dir, File};
use crate::error::{Doing, StorageError};
use crate::lock::Mutex;

pub(super) const FOLDER: &str = "feed";
/// The extension of a file of feed records.
pub(super) const RECORDS_EXTENSION: &str = ".notes";
/// The extension of an empty file which says that another directory has applied the entries before
/// its index.
pub(super) const BEGIN: &str = ".begin";
/// An empty file beside the folder: the group has had an output, so the folder has a file of feed
/// records.
pub(super) const OUTPUTS: &str = "outputs";

pub(super) fn name(first: u64, extension: &str) -> String {
    format!("{FOLDER}/{first:020}{extension}")
}

/// The indexes in the names with this extension.
pub(super) fn indexes(names: &[String], extension: &str) -> impl Iterator<Item = u64> {
    names.iter().filter_map(move |file| {
        let first = file.strip_suffix(extension)?.parse().ok()?;
        (name(first, extension) == format!("{FOLDER}/{file}")).then_some(first)
    })
}

/// The feed records of a group, for any thread. The feed records stay readable after the
/// [`FeedWriter`](super::FeedWriter) is dropped.
pub struct FeedFiles {
    /// The writer takes this lock only to open a file, and not for each block.
    pub(super) state: Mutex<State>,
    /// The first entry of the next block. Rises after the block's file is listed in `state`.
    pub(super) unwritten: AtomicU64,
}

pub(super) struct State {
    pub(super) folder: Arc<dyn Folder>,
    /// `None` without files, which keeps an idle group small.
    pub(super) written: Option<Box<Written>>,
}

#[derive(Debug, Default)]
pub(super) struct Written {
    /// The first entry of each file, in order.
    pub(super) files: Vec<u64>,
    /// Where the last batches began and ended, so that a subscriber that subscribes anew for each
    /// batch needs no search either.
    pub(super) recent: Vec<Cursor>,
    /// The files of a failed flush, which the next flush includes.
    pub(super) unflushed: Vec<u64>,
}

/// The place in a file at which a reader's last batch ended, so that the next batch needs no
/// search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The first entry of the file.
    pub(super) file: u64,
    pub(super) offset: u64,
    /// The blocks before `offset` end before this entry.
    pub(super) first: u64,
}

impl fmt::Debug for FeedFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FeedFiles({:?})", self.state().written)
    }
}

impl FeedFiles {
    pub(super) fn new(folder: Arc<dyn Folder>, files: Vec<u64>, unwritten: u64) -> Self {
        let written = (!files.is_empty()).then(|| {
            Box::new(Written {
                files,
                ..Written::default()
            })
        });
        Self {
            state: Mutex::new(State { folder, written }),
            unwritten: unwritten.into(),
        }
    }

    /// Never held during I/O.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn unwritten(&self) -> u64 {
        self.unwritten.load(Ordering::Acquire)
    }

    pub(super) fn set_unwritten(&self, index: u64) {
        self.unwritten.store(index, Ordering::Release);
    }

    pub(super) fn folder(&self) -> Arc<dyn Folder> {
        self.state().folder.clone()
    }

    /// The first entry of the oldest file.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.state().written.as_ref()?.files.first().copied()
    }

    /// Makes these files durable with their names, unless the log has dropped their entries.
    pub(super) fn flush(&self, files: &[u64]) -> Result<(), StorageError> {
        let folder = self.folder();
        for file in files {
            let flushed = folder.flush_file(&name(*file, RECORDS_EXTENSION));
            if self.oldest() <= Some(*file) {
                flushed?;
            }
        }
        folder.flush_names()
    }

    /// Removes the files that end before `first`, where the log begins. The caller holds the lock
    /// of the directory.
    ///
    /// # Errors
    /// A file was not removed. The next process tries again.
    pub fn remove_before(&self, first: u64) -> Result<(), StorageError> {
        let mut state = self.state();
        let Some(written) = &mut state.written else {
            return Ok(());
        };
        let begun = written.files.partition_point(|file| *file <= first);
        let ended: Vec<u64> = written.files.drain(..begun.saturating_sub(1)).collect();
        drop(state);
        let remove = |file| self.folder().remove(&name(file, RECORDS_EXTENSION));
        ended.into_iter().try_for_each(remove)
    }
}

/// A [`Dir`] as a trait object: the apply stage and the subscribers do not know their storage
/// backend.
pub(super) trait Folder: Send + Sync {
    fn path(&self, name: &str) -> PathBuf;
    fn create(&self, name: &str) -> Result<Box<dyn FeedRecordFile>, StorageError>;
    fn open(&self, name: &str) -> io::Result<Box<dyn FeedRecordFile>>;
    fn remove(&self, name: &str) -> Result<(), StorageError>;
    fn rename(&self, from: &str, to: &str) -> Result<(), StorageError>;
    fn list(&self) -> Result<Vec<String>, StorageError>;
    fn flush_file(&self, name: &str) -> Result<(), StorageError>;
    /// Makes the names in the folder, and the names beside the folder, durable.
    fn flush_names(&self) -> Result<(), StorageError>;
    /// Creates the file [`OUTPUTS`].
    fn record_outputs(&self) -> Result<(), StorageError>;
    /// Returns this folder without the journal and the threads of its host; `None` for a storage
    /// backend in memory.
    fn detached(&self) -> Option<Arc<dyn Folder>>;
}

pub(super) struct FolderOn<D> {
    pub(super) dir: D,
    pub(super) sync: bool,
}

impl<D: Dir> Folder for FolderOn<D> {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path(name)
    }

    fn create(&self, name: &str) -> Result<Box<dyn FeedRecordFile>, StorageError> {
        // Otherwise this would create a directory again that was removed under the node.
        let folder = self
            .dir
            .check_place()
            .and_then(|()| self.dir.create_folder(FOLDER));
        let file = folder.and_then(|()| self.dir.create_empty(name));
        Ok(Box::new(file.doing("create", &self.path(name))?))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn FeedRecordFile>> {
        Ok(Box::new(self.dir.open(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), StorageError> {
        self.dir.rename(from, to).doing("rename", &self.path(from))
    }

    fn remove(&self, name: &str) -> Result<(), StorageError> {
        self.dir.remove(name).doing("remove", &self.path(name))
    }

    fn list(&self) -> Result<Vec<String>, StorageError> {
        self.dir.list(FOLDER).doing("list", &self.path(FOLDER))
    }

    fn flush_file(&self, name: &str) -> Result<(), StorageError> {
        if !self.sync {
            return Ok(());
        }
        let flushed = self.dir.open(name).and_then(|file| file.sync());
        flushed.doing("flush", &self.path(name))
    }

    fn flush_names(&self) -> Result<(), StorageError> {
        if !self.sync {
            return Ok(());
        }
        [FOLDER, ""].into_iter().try_for_each(|folder| {
            let flushed = self.dir.sync_dir(folder);
            flushed.doing("flush the directory", &self.path(folder))
        })
    }

    fn record_outputs(&self) -> Result<(), StorageError> {
        // A folder in memory cannot disappear.
        if D::BACKGROUND && self.open(OUTPUTS).is_err() {
            self.create(OUTPUTS)?;
        }
        Ok(())
    }

    fn detached(&self) -> Option<Arc<dyn Folder>> {
        D::BACKGROUND.then(|| {
            let (dir, sync) = (Disk::new(self.path("")), self.sync);
            Arc::new(FolderOn { dir, sync }) as _
        })
    }
}

/// A [`File`] as a trait object.
pub(super) trait FeedRecordFile: Send {
    fn size(&self) -> io::Result<u64>;
    fn evict(&self);
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    fn write(&self, offset: u64, parts: [&[u8]; 2]) -> Result<(), StorageError>;
}

impl<F: File> FeedRecordFile for F {
    fn evict(&self) {
        self.drop_cache();
    }

    fn size(&self) -> io::Result<u64> {
        self.length()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.read_with_retry(offset, out)
    }

    fn write(&self, offset: u64, parts: [&[u8]; 2]) -> Result<(), StorageError> {
        let written = self.write_parts_at(offset, &mut parts.map(IoSlice::new));
        written.doing("write", self.path())
    }
}
