//! Lists and removes the files in the folder of snapshots, finished or not.

use std::io;

use crate::backend::{Dir, File};
use crate::error::{Doing, StorageError};
use crate::snapshot::id::{BAD, FOLDER, PARTIAL, SnapshotId, UNFINISHED, WHOLE};
use crate::snapshot::reclaim::Reclaim;
use crate::snapshot::store::Snapshots;

/// A file of this library in the folder of snapshots.
#[derive(Debug, PartialEq, Eq)]
pub struct StoredFile {
    /// Its path in the log's directory.
    pub name: String,
    /// The kind of its content.
    pub kind: FileKind,
    /// Its length.
    pub bytes: u64,
    /// It is being read or received.
    pub is_open: bool,
}

/// The content of a [`StoredFile`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A complete snapshot.
    Whole(SnapshotId),
    /// The beginning of a peer's snapshot.
    Partial(SnapshotId),
    /// The beginning of an own snapshot.
    Unfinished,
    /// A damaged snapshot.
    SetAside,
}

impl FileKind {
    /// `None` for the file of another program.
    pub(super) fn of(name: &str) -> Option<Self> {
        let is_unfinished = name.starts_with("taking-") && name.ends_with(UNFINISHED);
        (SnapshotId::of_file(name, WHOLE).map(Self::Whole))
            .or_else(|| SnapshotId::of_file(name, PARTIAL).map(Self::Partial))
            .or_else(|| SnapshotId::of_file(name, BAD).map(|_| Self::SetAside))
            .or(is_unfinished.then_some(Self::Unfinished))
    }
}

impl<D: Dir> Snapshots<D> {
    /// The complete snapshots, oldest first, and then the other files.
    pub fn files(&self) -> Result<Vec<StoredFile>, StorageError> {
        let mut inventory = self.folder.inventory();
        inventory.open.retain(|_, held| held.strong_count() > 0);
        let mut files = Vec::from_iter(inventory.whole.iter().map(|id| StoredFile {
            name: id.file(WHOLE),
            kind: FileKind::Whole(*id),
            bytes: id.bytes,
            is_open: inventory.open.contains_key(id),
        }));
        for name in self.folder.names()? {
            let kind = match FileKind::of(&name) {
                None | Some(FileKind::Whole(_)) => continue,
                Some(kind) => kind,
            };
            let name = format!("{FOLDER}/{name}");
            files.push(StoredFile {
                bytes: self.length_of(&name)?,
                is_open: matches!(kind, FileKind::Partial(id) if inventory.receiving.contains(&id)),
                name,
                kind,
            });
        }
        Ok(files)
    }

    /// Removes files durably. The space of those that no reader has open is freed through
    /// `reclaim`. After an error it still removes the others.
    pub fn remove(
        &self,
        files: &[&StoredFile],
        reclaim: &mut Reclaim<D>,
    ) -> Result<(), StorageError> {
        if files.is_empty() {
            return Ok(());
        }
        let mut inventory = self.folder.inventory();
        let (mut unread, mut outcome) = (Vec::new(), Ok(()));
        for file in files {
            // A file may have been opened since it was listed.
            let is_read = match file.kind {
                FileKind::Whole(id) => inventory.open.contains_key(&id),
                FileKind::Partial(id) if inventory.receiving.contains(&id) => continue,
                _ => false,
            };
            let opened = (!is_read).then(|| self.folder.dir.open(&file.name));
            if let Err(error) = self.folder.remove(&file.name) {
                outcome = Err(error);
                continue;
            }
            unread.extend(opened.into_iter().flatten());
            if let FileKind::Whole(id) = file.kind {
                inventory.whole.remove(&id);
            }
        }
        self.folder.sync_names()?;
        reclaim.add(unread, &self.throttle());
        outcome
    }

    /// The part of a peer's snapshot that is still to come.
    pub fn missing_bytes(&self, id: SnapshotId) -> Result<u64, StorageError> {
        Ok(id.bytes.saturating_sub(self.length_of(&id.file(PARTIAL))?))
    }

    /// Checks that the disk has space for the missing part of a peer's snapshot.
    pub fn check_space(&self, id: SnapshotId) -> Result<(), StorageError> {
        let (name, needed) = (id.file(PARTIAL), self.missing_bytes(id)?);
        let Some(free) = self.free_bytes().filter(|free| *free < needed) else {
            return Ok(());
        };
        let text =
            format!("the snapshot does not fit: it needs {needed} bytes, and {free} are free");
        let error = io::Error::new(io::ErrorKind::StorageFull, text);
        Err(StorageError::io("receive", &self.folder.path(&name), error))
    }

    /// Whether the disk allocates so many further bytes. Frees them again at once.
    pub fn try_allocate(&self, bytes: u64) -> bool {
        let name = format!("{FOLDER}/taking-room.{UNFINISHED}");
        let is_allocated = self.folder.dir.allocate(&name, bytes).is_ok();
        self.folder.remove(&name).is_ok() && is_allocated
    }

    /// Removes all snapshots but the two newest, and partial files that are no newer. Returns the
    /// index of the older one of the two, or 0 if there is only one: the log may be purged up to
    /// there, because it makes up for the newest snapshot if that goes bad.
    ///
    /// The disk space of removed files that no reader has open is freed through `reclaim`.
    ///
    /// # Errors
    /// The disk failed.
    pub fn prune(&self, reclaim: &mut Reclaim<D>) -> Result<u64, StorageError> {
        let mut whole = self.list();
        let (newest, older) = (whole.pop().map_or(0, |id| id.index), whole.pop());
        self.remove_if(reclaim, |kind| match kind {
            FileKind::Whole(id) => Some(id) < older,
            FileKind::Partial(id) => id.index <= newest,
            _ => false,
        })?;
        Ok(older.map_or(0, |id| id.index))
    }

    /// Removes the snapshots before `kept`, for a disk that is short of space. Nothing makes up for
    /// `kept` then if it goes bad.
    ///
    /// # Errors
    /// The disk failed.
    pub fn remove_before(&self, kept: SnapshotId) -> Result<(), StorageError> {
        let exists = self.list().contains(&kept);
        let goes = |kind| exists && matches!(kind, FileKind::Whole(id) if id < kept);
        self.remove_if(&mut Reclaim::default(), goes)
    }

    /// Length of all files in the folder, in bytes.
    ///
    /// # Errors
    /// The disk failed.
    #[cfg(test)]
    pub(crate) fn disk_bytes(&self) -> Result<u64, StorageError> {
        let length = |name| self.length_of(&format!("{FOLDER}/{name}"));
        self.folder.names()?.into_iter().map(length).sum()
    }

    fn remove_if(
        &self,
        reclaim: &mut Reclaim<D>,
        goes: impl Fn(FileKind) -> bool,
    ) -> Result<(), StorageError> {
        let files = self.files()?;
        self.remove(
            &Vec::from_iter(files.iter().filter(|it| goes(it.kind))),
            reclaim,
        )
    }

    /// 0 if the file does not exist, or not any more.
    fn length_of(&self, name: &str) -> Result<u64, StorageError> {
        let path = self.folder.path(name);
        match self.folder.dir.open(name) {
            Ok(file) => file.length().doing("read the length of", &path),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(e) => Err(StorageError::io("open", &path, e)),
        }
    }
}
