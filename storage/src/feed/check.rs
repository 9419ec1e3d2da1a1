//! Finds lost feed records, for the scrub and for `log verify`: gaps after the beginning of the
//! oldest file that no mark of a peer's snapshot explains.

use std::sync::Arc;

use crate::backend::{Dir, is_media_error};
use crate::error::StorageError;
use crate::feed::folder::{
    BEGIN, Cursor, FOLDER, FeedFiles, Folder, FolderOn, OUTPUTS, RECORDS_EXTENSION, indexes, name,
};
use crate::feed::read::FeedReadError;

/// A pass over the feed records.
#[derive(Debug)]
pub struct FeedCheck {
    cursor: Cursor,
    /// The entries that are left to check: `next .. end`.
    next: u64,
    end: u64,
}

/// The result of [`FeedCheck::step`].
#[derive(Debug, Default)]
pub struct CheckStep {
    /// The length of the feed records that were read.
    pub bytes: u64,
    /// Describes the feed records that are lost.
    pub lost: Option<String>,
}

impl FeedCheck {
    /// Begins a pass over the feed records that are written by now. `None` without files.
    pub fn begin(files: &FeedFiles) -> Option<Self> {
        Some(Self {
            cursor: Cursor::default(),
            next: files.oldest()?.max(1),
            end: files.unwritten(),
        })
    }

    /// Whether the pass has ended.
    pub fn is_finished(&self) -> bool {
        self.next >= self.end
    }

    /// Passes over a gap, if there is one, and reads a batch from the disk. Entries before
    /// `log_first` are left out. No file may be removed meanwhile.
    ///
    /// # Errors
    /// A failure that says nothing about the files, such as a lack of descriptors.
    pub fn step(&mut self, files: &FeedFiles, log_first: u64) -> Result<CheckStep, StorageError> {
        self.next = self.next.max(log_first);
        let (folder, mut step) = (files.folder(), CheckStep::default());
        let mut gap = self.next..self.next;
        while !self.is_finished() {
            let (file, end) = file_of(files, self.next);
            if file != self.cursor.file
                && let Ok(file) = folder.open(&name(file, RECORDS_EXTENSION))
            {
                file.evict();
            }
            self.next = match files.read(&mut self.cursor, self.next, self.end - 1) {
                Ok(batch) => {
                    self.next = batch.last + 1;
                    step.bytes = batch.bytes.len() as u64;
                    break;
                }
                Err(FeedReadError::Gap { next }) => next,
                Err(FeedReadError::Io(StorageError::Io { source, .. }))
                    if is_media_error(&source) =>
                {
                    end
                }
                Err(FeedReadError::Io(error)) => return Err(error),
            };
            gap.end = self.next;
        }
        let explains = |mark| gap.start < mark && mark <= gap.end;
        if !gap.is_empty() && !indexes(&folder.list()?, BEGIN).any(explains) {
            let path = folder.path(&name(file_of(files, gap.start).0, RECORDS_EXTENSION));
            let (path, first, last) = (path.display(), gap.start, gap.end - 1);
            step.lost = Some(format!(
                "{path}: the notes of entries {first} to {last} are damaged or missing"
            ));
        }
        Ok(step)
    }
}

/// The first entry of the file that counts for `index`, and the entry after its last one.
fn file_of(files: &FeedFiles, index: u64) -> (u64, u64) {
    let state = files.state();
    let all = state.written.as_ref().map_or(&[][..], |it| &it.files);
    let (begun, later) = all.split_at(all.partition_point(|file| *file <= index));
    let end = later.first().copied().unwrap_or(files.unwritten());
    (begun.last().copied().unwrap_or(index), end)
}

/// Describes the loss if a group with outputs has no file of feed records among these `names`.
pub(super) fn lost_folder(folder: &dyn Folder, names: &[String]) -> Option<String> {
    let is_lost =
        indexes(names, RECORDS_EXTENSION).next().is_none() && folder.open(OUTPUTS).is_ok();
    is_lost.then(|| {
        let path = folder.path(FOLDER);
        format!(
            "{}: the folder is missing or has no notes, although the group has had outputs",
            path.display()
        )
    })
}

/// Describes the lost feed records of the entries from `log_first` up to the newest snapshot. A
/// start writes the later ones again.
pub(crate) fn lost_feed_records(
    dir: impl Dir,
    log_first: u64,
    snapshot: u64,
) -> Result<Vec<String>, StorageError> {
    let folder = Arc::new(FolderOn { dir, sync: false });
    let names = folder.list()?;
    let mut lost = Vec::from_iter(lost_folder(&*folder, &names));
    let mut files =
        Vec::from_iter(indexes(&names, RECORDS_EXTENSION).filter(|file| *file <= snapshot));
    files.sort_unstable();
    let files = FeedFiles::new(folder, files, snapshot.saturating_add(1));
    if let Some(mut check) = FeedCheck::begin(&files) {
        while !check.is_finished() {
            lost.extend(check.step(&files, log_first)?.lost);
        }
    }
    Ok(lost)
}
