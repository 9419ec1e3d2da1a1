//! A segment file that is open only while it is written or flushed.
//!
//! A closed segment stays mapped, so reading it needs no descriptor. To change it, the file is
//! reopened by name, and its identity is checked. So the number of open segment files is bounded,
//! whatever the length of the log.

use std::io;
use std::path::{Path, PathBuf};

use crate::backend::{Dir, File, FileId};
use crate::error::{Doing, StorageError};

/// The file of a segment, open or closed.
pub(crate) enum Handle<F> {
    Open(F),
    Closed {
        /// The file's path, for error messages.
        path: PathBuf,
        id: FileId,
        /// Reopens the file by its name in the log's directory.
        open: Box<dyn Fn() -> io::Result<F> + Send + Sync>,
    },
}

impl<F> std::fmt::Debug for Handle<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Handle::Open(_) => "Open",
            Handle::Closed { .. } => "Closed",
        })
    }
}

impl<F: File> Handle<F> {
    pub(crate) fn path(&self) -> &Path {
        match self {
            Handle::Open(file) => file.path(),
            Handle::Closed { path, .. } => path,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self, Handle::Open(_))
    }

    /// The open file. Panics if it is closed: segments that are written to stay open.
    pub(crate) fn file(&self) -> &F {
        match self {
            Handle::Open(file) => file,
            Handle::Closed { path, .. } => panic!("{} is written to and not open", path.display()),
        }
    }

    /// Closes the file, which is called `name` in `dir`. All of it must be flushed, or in the
    /// running flush.
    pub(crate) fn close<D: Dir<File = F>>(&mut self, dir: &D, name: String) {
        if let Handle::Open(file) = self
            // Without an identity the file stays open, because it could not be recognized later.
            && let Ok(id) = file.id()
        {
            let (path, dir) = (file.path().into(), dir.clone());
            let open = Box::new(move || dir.open(&name));
            *self = Handle::Closed { path, id, open };
        }
    }

    /// The file for a single operation. A closed file is reopened for that, and closed again when
    /// the result is dropped.
    pub(crate) fn get(&self) -> Result<F, StorageError> {
        let (path, id, open) = match self {
            Handle::Open(file) => return Ok(file.clone()),
            Handle::Closed { path, id, open } => (path, id, open),
        };
        let file = open().doing("open", path)?;
        if file.id().doing("look at", path)? != *id {
            let detail = "the file was replaced by another one while the log was open";
            return Err(StorageError::corrupt(path, 0, detail));
        }
        Ok(file)
    }

    /// Reopens the file to write to it, and keeps it open.
    pub(crate) fn open(&mut self) -> Result<&F, StorageError> {
        if !self.is_open() {
            *self = Handle::Open(self.get()?);
        }
        Ok(self.file())
    }
}
