//! Lock files. A node or a repair holds one exclusively, and a tool that only reads shares it.
//!
//! The lock belongs to the file, so it holds whatever path or link leads to the directory. On
//! Linux and macOS the standard library takes it with `flock`, as all earlier releases do.

use std::fs::{self, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use crate::backend::LockError;
use crate::backend::disk_file::MAX_INTERRUPTIONS;

/// How often, and after which pause, an exclusive lock is tried again while only readers hold it. A
/// tool that looks whether a node runs holds it for microseconds, and must not make a start fail.
const ATTEMPTS: usize = 20;
const PAUSE: Duration = Duration::from_millis(5);

/// A held lock. The operating system releases it when the process ends, in any way.
#[derive(Debug)]
pub struct DiskLock(Held);

#[derive(Debug)]
enum Held {
    File(fs::File),
    /// A map keeps its file open, and with it the lock. Nothing reads it.
    #[cfg(target_os = "linux")]
    Map {
        _map: memmap2::MmapRaw,
    },
}

impl DiskLock {
    /// Locks the file exclusively, and writes the id of this process into it.
    pub(super) fn exclusive(file: fs::File) -> Result<Self, LockError> {
        for _ in 0..ATTEMPTS {
            if is_acquired(|| file.try_lock())? {
                // The id only improves error messages, and a full disk must not prevent a start.
                let _ = write_process_id(&file);
                return Ok(Self(Held::File(file)));
            }
            drop(Self::share(file.try_clone().map_err(LockError::Io)?)?);
            std::thread::sleep(PAUSE);
        }
        Err(LockError::Held(None)) // The id in the file is not that of a reader.
    }

    /// Keeps nodes and repairs away, and writes nothing. `None` if there is no such file: then none
    /// of them has the directory.
    ///
    /// # Errors
    /// A node or a repair holds the lock, or the file cannot be read or locked.
    pub fn shared(path: &Path) -> Result<Option<Self>, LockError> {
        match fs::File::open(path) {
            Ok(file) => Self::share(file).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(LockError::Io(error)),
        }
    }

    fn share(file: fs::File) -> Result<Self, LockError> {
        if is_acquired(|| file.try_lock_shared())? {
            return Ok(Self(Held::File(file)));
        }
        let mut pid = String::new();
        // The id only improves the error message.
        let _ = file.take(32).read_to_string(&mut pid);
        Err(LockError::Held(pid.trim().parse().ok()))
    }

    /// Keeps the lock and releases its descriptor, where the system allows that: a host has a lock
    /// for each of thousands of groups.
    pub(super) fn without_descriptor(self) -> Self {
        #[cfg(target_os = "linux")]
        if let Held::File(file) = &self.0
            && let Ok(map) = memmap2::MmapOptions::new().len(1).map_raw_read_only(file)
            // A forked child would keep the lock.
            && map.advise(memmap2::Advice::DontFork).is_ok()
        {
            let mut lock = self;
            lock.0 = Held::Map { _map: map }; // Closes the file, and does not unlock it.
            return lock;
        }
        self
    }
}

impl Drop for DiskLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a forked child that has not called exec yet has a copy of
        // the descriptor, and with it the lock. If unlocking fails, the lock is released when all
        // copies are closed.
        match &self.0 {
            Held::File(file) => drop(file.unlock()),
            #[cfg(target_os = "linux")]
            Held::Map { .. } => {}
        }
    }
}

/// Replaces the content of a lock file in place. A truncation to 0 bytes would free the file's
/// block, and make ext4 write the new block when the file is closed. A host would wait for that
/// once for each of thousands of groups.
fn write_process_id(file: &fs::File) -> io::Result<()> {
    let line = format!("{}\n", std::process::id());
    let written = file.write_all_at(line.as_bytes(), 0);
    // After a failed write, the file must not name an earlier process.
    let len = written.as_ref().map_or(0, |()| line.len() as u64);
    if len < file.metadata()?.len() {
        file.set_len(len)?;
    }
    written
}

/// Calls `try_lock`, and again if a signal interrupts it. `false`: another open file holds a lock
/// that excludes this one.
fn is_acquired(try_lock: impl Fn() -> Result<(), TryLockError>) -> Result<bool, LockError> {
    let mut interruptions = 0;
    loop {
        match try_lock() {
            Ok(()) => return Ok(true),
            Err(TryLockError::WouldBlock) => return Ok(false),
            Err(TryLockError::Error(error)) => {
                if error.kind() != io::ErrorKind::Interrupted || interruptions == MAX_INTERRUPTIONS
                {
                    return Err(LockError::Io(error));
                }
                interruptions += 1;
            }
        }
    }
}
