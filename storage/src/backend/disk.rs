//! A directory in a file system: names, locks, allocation of new files.
//!
//! A write goes to the page cache (`disk_file.rs`). `flush.rs` and `uring.rs` make it durable.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::hash::{BuildHasher, Hasher};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

#[cfg(target_os = "linux")]
use rustix::io::Errno;

use crate::backend::budget::{Budget, Throttle};
use crate::backend::direct::{DirectWriter, OnWritten};
use crate::backend::disk_env::DiskEnv;
use crate::backend::disk_file::DiskFile;
#[cfg(target_os = "linux")]
use crate::backend::disk_file::retry_interrupted;
use crate::backend::flush::{DiskFlusher, FlushService};
pub use crate::backend::lock::DiskLock;
use crate::backend::reserve::{self, ReservedFile};
use crate::backend::worker::Work;
use crate::backend::{Dir, FileId, FlushOptions, LockError, private, zeros};
use crate::warnings::{Survived, warn};

/// Allocates the space of a new file. `false` if the call is not supported, or interrupted again
/// and again by a fast timer. Then zeros written to the file allocate it.
#[cfg(target_os = "linux")]
fn allocate(call: impl FnMut() -> rustix::io::Result<()>) -> io::Result<bool> {
    match retry_interrupted(call) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INTR) => Ok(false),
        Err(e) => Err(e.into()),
    }
}

#[cfg(target_os = "linux")]
fn allocate_file(file: &fs::File, len: u64) -> io::Result<bool> {
    allocate(|| rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, len))
}

#[cfg(not(target_os = "linux"))]
fn allocate_file(_: &fs::File, _: u64) -> io::Result<bool> {
    Ok(false)
}

/// Looks up `name` in the directory at `root`, without an allocation unless the path is long.
fn metadata_in(root: &Path, name: &str) -> io::Result<fs::Metadata> {
    let mut path = io::Cursor::new([0; 384]);
    let parts = [root.as_os_str().as_bytes(), b"/", name.as_bytes()];
    if root.as_os_str().is_empty() || parts.iter().any(|part| path.write_all(part).is_err()) {
        return fs::metadata(root.join(name));
    }
    let length = path.position() as usize;
    fs::metadata(OsStr::from_bytes(&path.get_ref()[..length]))
}

/// A directory in a file system.
#[derive(Clone, Debug)]
pub struct Disk(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    root: Arc<Path>,
    env: DiskEnv,
    /// Name and identity of the lock file, once it is locked. In an environment: those of the
    /// directory.
    locked: OnceLock<(String, FileId)>,
}

impl DiskEnv {
    /// The directory `root`, for a log of this environment. Opening the log creates it.
    pub(crate) fn disk(&self, root: impl Into<PathBuf>) -> Disk {
        Disk(Arc::new(Inner {
            root: root.into().into(),
            env: self.clone(),
            locked: OnceLock::new(),
        }))
    }
}

impl Disk {
    /// The directory `root`, for a log by itself, with its own lock file, flusher and thread.
    /// Opening the log creates it. A process with many logs has an [`Env`](crate::Env).
    pub fn new(root: impl Into<PathBuf>) -> Disk {
        DiskEnv::default().disk(root)
    }

    fn open_with(
        &self,
        path: PathBuf,
        open: impl Fn(&Path) -> io::Result<fs::File>,
    ) -> io::Result<DiskFile> {
        let file = self.0.env.open(&path, open)?;
        Ok(DiskFile::new(file, path))
    }

    fn list_where(
        &self,
        folder: &str,
        is_wanted: fn(&fs::DirEntry) -> io::Result<bool>,
    ) -> io::Result<Vec<String>> {
        let path = self.path(folder);
        let entries = match self.0.env.open(&path, fs::read_dir) {
            Ok(entries) => entries,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(e) => return Err(e),
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry?;
            if is_wanted(&entry)? {
                names.extend(entry.file_name().into_string());
            }
        }
        reserve::fill();
        Ok(names)
    }

    /// `None` if the file system reports no size, and so no free space either.
    fn space(&self) -> Option<rustix::fs::StatVfs> {
        let found = rustix::fs::statvfs(&*self.0.root);
        found.ok().filter(|it| it.f_blocks > 0)
    }

    /// Opens a directory to flush it.
    fn open_dir(&self, path: &Path) -> io::Result<ReservedFile> {
        let dir = self.0.env.open(path, fs::File::open)?;
        Ok(ReservedFile::new(dir))
    }

    /// Makes the name of the directory durable, and those of the folders that lead to it on the
    /// same file system. An earlier process may have created any of them, and ended before it
    /// flushed them.
    pub(crate) fn sync_parents(&self) -> io::Result<()> {
        let root = self.0.root.canonicalize()?;
        let device = fs::metadata(&root)?.dev();
        for parent in root.ancestors().skip(1) {
            if fs::metadata(parent)?.dev() != device {
                break;
            }
            use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
            match self.open_dir(parent).and_then(|dir| dir.sync_all()) {
                // This process has created nothing in such a folder.
                Err(e)
                    if matches!(
                        e.kind(),
                        PermissionDenied | ReadOnlyFilesystem | InvalidInput
                    ) => {}
                flushed => flushed?,
            }
        }
        Ok(())
    }
}

impl Dir for Disk {
    type File = DiskFile;
    type Flusher = DiskFlusher;
    type Lock = DiskLock;

    fn path(&self, name: &str) -> PathBuf {
        if name.is_empty() {
            self.0.root.to_path_buf()
        } else {
            self.0.root.join(name)
        }
    }

    fn create_folder(&self, name: &str) -> io::Result<()> {
        private::create_folder(&self.path(name))
    }

    fn create(&self, name: &str, len: u64) -> io::Result<DiskFile> {
        let file = self.create_empty(name)?;
        // Allocate everything first, so that a full disk shows before anything is written.
        allocate_file(&file.file, len)?;
        zeros::fill(&file.file, len, &Throttle::default(), || true)?;
        Ok(file)
    }

    fn allocate(&self, name: &str, len: u64) -> io::Result<DiskFile> {
        // A hopeless allocation would take the last space of other files until it fails. Only root
        // is likely to get the reserve, so no other user takes that risk.
        let is_root = rustix::process::geteuid().is_root();
        let blocks = |it: &rustix::fs::StatVfs| if is_root { it.f_bfree } else { it.f_bavail };
        if (self.space()).is_some_and(|it| blocks(&it).saturating_mul(it.f_frsize) < len) {
            return Err(rustix::io::Errno::NOSPC.into());
        }
        self.create_until(name, len, &AtomicBool::new(true))
    }

    fn create_until(&self, name: &str, len: u64, is_hurried: &AtomicBool) -> io::Result<DiskFile> {
        let file = self.create_empty(name)?;
        let is_allocated = allocate_file(&file.file, len)?;
        let is_hurried = || is_hurried.load(Ordering::Relaxed);
        // Zeros need not keep up with the log: they end when it needs the file.
        let throttle = Throttle::new(self.budget(), u64::MAX);
        zeros::fill(&file.file, len, &throttle, || {
            throttle.wait(is_hurried);
            !(is_allocated && is_hurried())
        })?;
        Ok(file)
    }

    fn create_empty(&self, name: &str) -> io::Result<DiskFile> {
        self.open_with(self.path(name), |path| private::open_or_create(path, true))
    }

    fn open(&self, name: &str) -> io::Result<DiskFile> {
        let open = |path: &Path| OpenOptions::new().read(true).write(true).open(path);
        self.open_with(self.path(name), open)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        self.list_where(folder, |entry| Ok(entry.file_type()?.is_file()))
    }

    fn list_folders(&self, folder: &str) -> io::Result<Vec<String>> {
        self.list_where(folder, |entry| Ok(entry.path().is_dir()))
    }

    fn sync_dir(&self, folder: &str) -> io::Result<()> {
        self.open_dir(&self.path(folder))?.sync_all()
    }

    fn lock(&self, name: &str) -> Result<DiskLock, LockError> {
        let path = self.path(name);
        let file = self
            .0
            .env
            .open(&path, |path| private::open_or_create(path, false));
        let file = file.map_err(LockError::Io)?;
        let (lock, name, metadata) = if self.0.env.flusher().is_none() {
            let metadata = file.metadata();
            (DiskLock::exclusive(file)?, name, metadata)
        } else {
            let lock = DiskLock::exclusive(file)?.without_descriptor();
            reserve::fill();
            (lock, "", fs::metadata(&self.0.root))
        };
        let id = FileId::of(&metadata.map_err(LockError::Io)?);
        let _ = self.0.locked.set((name.to_owned(), id));
        self.0.env.reserve_descriptors();
        Ok(lock)
    }

    fn check_place(&self) -> io::Result<()> {
        let Some((name, id)) = self.0.locked.get() else {
            return Ok(());
        };
        let gone = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound
            | io::ErrorKind::NotADirectory
            | io::ErrorKind::StaleNetworkFileHandle => Err(error),
            _ => {
                warn(Survived::DirectoryCheck, &self.0.root, &error);
                Ok(())
            }
        };
        match metadata_in(&self.0.root, name) {
            Ok(found) if FileId::of(&found) != *id => {
                let detail = "it was replaced by another directory or file system";
                return Err(io::Error::other(detail));
            }
            Ok(_) => {}
            Err(error) => return gone(error),
        }
        metadata_in(&self.0.root, "log").map(drop).or_else(gone)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.space()
            .map(|it| it.f_bavail.saturating_mul(it.f_frsize))
    }

    fn flusher(&self, options: &FlushOptions) -> io::Result<DiskFlusher> {
        self.0.env.note_log(&self.0.root);
        if !options.sync {
            return Ok(DiskFlusher::without_sync());
        }
        let on_complete = options.on_complete.clone();
        Ok(match self.0.env.flusher() {
            Some(service) => DiskFlusher::shared(service.clone(), on_complete),
            None => DiskFlusher::alone(FlushService::start(options.flush_backend)?, on_complete),
        })
    }

    fn direct_writer(&self, on_written: OnWritten) -> Option<Box<dyn DirectWriter<DiskFile>>> {
        self.0.env.flusher()?.direct_writer(on_written)
    }

    fn in_background(&self, work: &Work) {
        self.0.env.worker().announce(work);
    }

    fn budget(&self) -> Option<&Arc<Budget>> {
        Some(self.0.env.budget())
    }

    fn random(&self) -> u64 {
        // The standard library seeds its hasher from the system's random source.
        std::hash::RandomState::new().build_hasher().finish()
    }

    const BACKGROUND: bool = true;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::File;

    #[test]
    fn a_new_file_is_allocated_and_zero() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let disk = Disk::new(dir.path());
        let len = 3 * zeros::ZERO_CHUNK / 2;
        let file = disk.create("f", len).expect("created");
        assert_eq!(file.length().expect("length"), len);
        assert!(
            file.map()
                .expect("map")
                .slice(0..len as usize)
                .iter()
                .all(|&b| b == 0)
        );
        assert!(
            fs::metadata(dir.path().join("f"))
                .expect("metadata")
                .blocks()
                * 512
                >= len
        );
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn an_unsupported_or_interrupted_allocation_is_left_to_the_zeros() {
        for passing in [Errno::INTR, Errno::OPNOTSUPP, Errno::NOSYS] {
            assert!(!allocate(|| Err(passing)).expect("the zeros allocate"));
        }
        allocate(|| Err(Errno::NOSPC)).expect_err("there is no room");
    }

    #[test]
    fn a_second_lock_names_the_holder() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let disk = Disk::new(dir.path());
        let lock = disk.lock("LOCK").expect("free");
        match disk.lock("LOCK") {
            Err(LockError::Held(pid)) => assert_eq!(pid, Some(std::process::id())),
            other => panic!("locked twice: {other:?}"),
        }
        drop(lock);
        disk.lock("LOCK").expect("free again");
    }

    #[test]
    fn a_lock_replaces_an_earlier_id_of_any_length() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (disk, path) = (Disk::new(dir.path()), dir.path().join("LOCK"));
        for earlier in ["", "0\n", "12345678901234\n"] {
            fs::write(&path, earlier).expect("written");
            let _lock = disk.lock("LOCK").expect("free");
            let found = fs::read_to_string(&path).expect("read");
            assert_eq!(found, format!("{}\n", std::process::id()));
        }
    }
}
