//! The directory of a log as a replay would leave it. Nothing is written: reads get the bytes of
//! the journal in place of the file's.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::shared_bytes::SharedBytes;
use crate::backend::{Dir, File, FileId, FlushError, FlushOptions, Flusher, LockError, Map};
use crate::files::meta::META_NAME;
use crate::files::needs_journal;

/// Bytes that the journal has for a file, from an offset on.
#[derive(Clone, Debug)]
pub(super) struct Patch {
    pub(super) at: u64,
    pub(super) bytes: Vec<u8>,
}

impl Patch {
    pub(super) fn end(&self) -> u64 {
        self.at.saturating_add(self.bytes.len() as u64)
    }
}

/// The patches of a log by file, each in the order in which they apply. Names are relative to the
/// log's directory.
pub(super) type Patches = BTreeMap<String, Arc<Vec<Patch>>>;

/// The directory of a log with what its host's journal has for it. Operations that would change it
/// fail with `ReadOnlyFilesystem`.
#[derive(Clone, Debug)]
pub struct Overlay<D> {
    dir: D,
    patches: Patches,
    entry_count: usize,
}

impl<D> Overlay<D> {
    pub(super) fn new(dir: D, patches: Patches) -> Self {
        let entry_count = patches.values().map(|patches| patches.len()).sum();
        Self {
            dir,
            patches,
            entry_count,
        }
    }

    /// The directory of a log for which the journal has nothing.
    pub(crate) fn unchanged(dir: D) -> Self {
        Self::new(dir, Patches::new())
    }

    /// Returns this view of the directory with the flag "needs the journal" cleared.
    pub(crate) fn without_flag(mut self) -> Self {
        let (at, bytes) = (needs_journal::AT, vec![0; needs_journal::LEN]);
        let of_meta = self.patches.entry(META_NAME.into()).or_default();
        Arc::make_mut(of_meta).push(Patch { at, bytes });
        self
    }

    /// The number of entries that the journal has for this log.
    pub fn entry_count(&self) -> usize {
        self.entry_count
    }
}

fn refused<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl<D: Dir> Dir for Overlay<D> {
    type File = OverlayFile<D::File>;
    type Flusher = NoFlusher<Self::File>;
    type Lock = ();

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path(name)
    }

    fn create_folder(&self, _name: &str) -> io::Result<()> {
        refused()
    }

    fn create(&self, _name: &str, _len: u64) -> io::Result<Self::File> {
        refused()
    }

    fn create_empty(&self, _name: &str) -> io::Result<Self::File> {
        refused()
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        let patches = self.patches.get(name).cloned().unwrap_or_default();
        Ok(OverlayFile::new(self.dir.open(name)?, patches))
    }

    fn rename(&self, _from: &str, _to: &str) -> io::Result<()> {
        refused()
    }

    fn remove(&self, _name: &str) -> io::Result<()> {
        refused()
    }

    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        self.dir.list(folder)
    }

    fn sync_dir(&self, _folder: &str) -> io::Result<()> {
        refused()
    }

    fn lock(&self, _name: &str) -> Result<(), LockError> {
        refused().map_err(LockError::Io)
    }

    fn flusher(&self, _options: &FlushOptions) -> io::Result<Self::Flusher> {
        refused()
    }

    fn random(&self) -> u64 {
        self.dir.random()
    }

    const BACKGROUND: bool = false;
}

/// A file of an [`Overlay`].
#[derive(Clone, Debug)]
pub struct OverlayFile<F> {
    file: F,
    patches: Arc<Vec<Patch>>,
}

impl<F> OverlayFile<F> {
    pub(super) fn new(file: F, patches: Arc<Vec<Patch>>) -> Self {
        Self { file, patches }
    }

    /// Puts the patches into `out`, which has the bytes of the file from `offset` on.
    fn apply(&self, offset: u64, out: &mut [u8]) {
        let end = offset + out.len() as u64;
        for patch in self.patches.iter() {
            let (from, to) = (patch.at.max(offset), patch.end().min(end));
            if from < to {
                let len = (to - from) as usize;
                out[(from - offset) as usize..][..len]
                    .copy_from_slice(&patch.bytes[(from - patch.at) as usize..][..len]);
            }
        }
    }
}

impl<F: File> File for OverlayFile<F> {
    fn path(&self) -> &Path {
        self.file.path()
    }

    fn id(&self) -> io::Result<FileId> {
        self.file.id()
    }

    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn write_parts_at(&self, _offset: u64, _parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        refused()
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, out)?;
        self.apply(offset, out);
        Ok(())
    }

    fn read_past_cache(&self, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_past_cache(offset, out)?;
        self.apply(offset, &mut out[..len]);
        Ok(len)
    }

    fn sync(&self) -> io::Result<()> {
        refused()
    }

    fn drop_cache(&self) {
        self.file.drop_cache();
    }

    /// A file with patches is copied into memory. Pages that cannot be read are zeros there, as
    /// they are for a replay.
    fn map(&self) -> io::Result<Map> {
        const PIECE: usize = 4096;
        if self.patches.is_empty() {
            return self.file.map();
        }
        let len = self.length()? as usize;
        let (copy, mut piece) = (SharedBytes::new(len), [0; PIECE]);
        for at in (0..len).step_by(PIECE) {
            let piece = &mut piece[..PIECE.min(len - at)];
            // Memory that stays zero costs nothing.
            if self.file.read_with_retry(at as u64, piece).is_ok() && !crate::record::is_zero(piece)
            {
                copy.write(at, piece);
            }
        }
        for patch in self.patches.iter().filter(|one| one.end() <= len as u64) {
            copy.write(patch.at as usize, &patch.bytes);
        }
        Ok(Map::memory(Arc::new(copy)))
    }
}

/// The flusher of an [`Overlay`], which has none.
#[derive(Debug)]
pub struct NoFlusher<F>(Infallible, PhantomData<F>);

impl<F: File> Flusher for NoFlusher<F> {
    type File = F;

    fn start(&mut self, _files: &mut Vec<F>) -> io::Result<()> {
        match self.0 {}
    }

    fn poll(&mut self, _wait: bool) -> Option<Result<(), FlushError>> {
        match self.0 {}
    }

    fn flush_backend(&self) -> &'static str {
        match self.0 {}
    }
}
