//! Measures the disk itself: the duration of a durable append, by different methods.
//!
//! The latency of a log means little without that of its disk. [`flush_floor`] measures the method
//! that the log uses; [`Probe`] makes durable appends by any [`Method`], for benchmarks.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use memmap2::MmapMut;

use crate::backend::disk::Disk;
use crate::backend::disk_file::{DiskFile, OpenFile};
use crate::backend::flush::DiskFlusher;
use crate::backend::{Dir, FlushBackend, FlushOptions, Flusher};

/// Length of the file, in bytes. Appends start over at its end.
const LEN: u64 = 4 << 20;

/// The alignment that direct I/O requires of offsets, lengths and buffers, in bytes.
const ALIGN: usize = 4096;

/// A method to make an append durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Method {
    /// Store through a shared mapping, msync.
    MapMsync,
    /// Store through a shared mapping, fdatasync.
    MapFdatasync,
    /// Buffered write, fdatasync on the same thread.
    WriteFdatasync,
    /// Buffered write, fsync by io_uring, wait for it: the method of the log.
    WriteUring,
    /// Buffered write, fdatasync by another thread, wait for it: the method of the log without
    /// io_uring.
    WriteThread,
    /// One buffered write that flushes: `pwritev2` with `RWF_DSYNC` (Linux).
    WriteDsync,
    /// One direct write to a file opened with `O_DIRECT | O_DSYNC` (Linux), in multiples of 4 KiB.
    DirectDsync,
}

impl Method {
    /// All methods.
    pub const ALL: [Method; 7] = [
        Method::MapMsync,
        Method::MapFdatasync,
        Method::WriteFdatasync,
        Method::WriteUring,
        Method::WriteThread,
        Method::WriteDsync,
        Method::DirectDsync,
    ];

    /// A short name, for tables.
    pub fn name(self) -> &'static str {
        match self {
            Method::MapMsync => "map+msync",
            Method::MapFdatasync => "map+fdatasync",
            Method::WriteFdatasync => "write+fdatasync",
            Method::WriteUring => "write+uring-fsync",
            Method::WriteThread => "write+thread-fsync",
            Method::WriteDsync => "pwritev2-dsync",
            Method::DirectDsync => "direct-dsync",
        }
    }
}

/// A temporary file, to append to by one [`Method`]. Removed when dropped.
#[derive(Debug)]
pub struct Probe {
    _removal: RemovedWhenDropped,
    file: Arc<OpenFile>,
    by: By,
    /// The bytes to append. A mapping, because direct I/O requires aligned memory.
    bytes: MmapMut,
    at: u64,
}

#[derive(Debug)]
enum By {
    Map {
        map: MmapMut,
        msync: bool,
    },
    Fdatasync,
    Flusher {
        flusher: DiskFlusher,
        files: Vec<DiskFile>,
        file: DiskFile,
    },
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    Dsync,
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    Direct,
}

impl Probe {
    /// Creates the file in `dir`, allocated and filled with zeros, for appends of `append_bytes` (1
    /// byte to 1 MiB; rounded up to 4 KiB for [`Method::DirectDsync`]).
    ///
    /// # Errors
    /// The system does not support this method (`Unsupported`), or the file could not be created.
    pub fn open(dir: &Path, method: Method, append_bytes: usize) -> io::Result<Probe> {
        assert!(
            (1..=1 << 20).contains(&append_bytes),
            "appends of {append_bytes} bytes"
        );
        let disk = Disk::new(dir);
        // A unique name for each probe.
        let name = format!("probe-{}-{:016x}", std::process::id(), disk.random());
        let removed = RemovedWhenDropped(disk.path(&name));
        let disk_file = disk.create(&name, LEN)?;
        disk_file.file.sync_all()?;
        let mut file = disk_file.file.clone();
        let by = match method {
            Method::MapMsync | Method::MapFdatasync => {
                // SAFETY: the file was created for this probe under a random name, keeps its
                // length, and nothing else writes it.
                let map = unsafe { MmapMut::map_mut(&**file) }?;
                By::Map {
                    map,
                    msync: method == Method::MapMsync,
                }
            }
            Method::WriteFdatasync => By::Fdatasync,
            Method::WriteUring | Method::WriteThread => {
                let flush_backend = if method == Method::WriteUring {
                    FlushBackend::Uring
                } else {
                    FlushBackend::Thread
                };
                let options = FlushOptions {
                    flush_backend,
                    sync: true,
                    ..FlushOptions::default()
                };
                let flusher = disk.flusher(&options)?;
                By::Flusher {
                    flusher,
                    files: Vec::with_capacity(1),
                    file: disk_file,
                }
            }
            Method::WriteDsync => {
                if !cfg!(target_os = "linux") {
                    return Err(io::ErrorKind::Unsupported.into());
                }
                By::Dsync
            }
            Method::DirectDsync => {
                file = DiskFile::new(open_direct(&removed.0)?, &*removed.0).file;
                By::Direct
            }
        };
        let len = match method {
            Method::DirectDsync => append_bytes.next_multiple_of(ALIGN),
            _ => append_bytes,
        };
        let mut bytes = MmapMut::map_anon(len)?;
        bytes.fill(0x5A);
        Ok(Probe {
            _removal: removed,
            file,
            by,
            bytes,
            at: 0,
        })
    }

    /// Makes one append. It is durable when this returns.
    ///
    /// # Errors
    /// The write or the flush failed.
    pub fn append(&mut self) -> io::Result<()> {
        let (len, at) = (self.bytes.len() as u64, self.at);
        let bytes = &self.bytes[..];
        match &mut self.by {
            By::Map { map, msync } => {
                let (at, end) = (at as usize, (at + len) as usize);
                map[at..end].copy_from_slice(bytes);
                if *msync {
                    map.flush_range(at, end - at)
                } else {
                    self.file.sync_data()
                }?;
            }
            By::Fdatasync => {
                self.file.write_all_at(bytes, at)?;
                self.file.sync_data()?;
            }
            By::Flusher {
                flusher,
                files,
                file,
            } => {
                self.file.write_all_at(bytes, at)?;
                files.push(file.clone());
                flusher.start(files)?;
                flusher
                    .poll(true)
                    .expect("it was started")
                    .map_err(|failed| failed.source)?;
            }
            By::Dsync => write_dsync(&self.file, bytes, at)?,
            By::Direct => self.file.write_all_at(bytes, at)?,
        }
        let next = at + len;
        self.at = if next + len <= LEN { next } else { 0 };
        Ok(())
    }
}

#[derive(Debug)]
struct RemovedWhenDropped(PathBuf);

impl Drop for RemovedWhenDropped {
    fn drop(&mut self) {
        // A file that is left behind does no harm.
        let _ = std::fs::remove_file(&self.0);
    }
}

#[cfg(target_os = "linux")]
fn open_direct(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;
    let flags = rustix::fs::OFlags::DIRECT | rustix::fs::OFlags::DSYNC;
    OpenOptions::new()
        .write(true)
        .custom_flags(flags.bits() as i32)
        .open(path)
}

#[cfg(not(target_os = "linux"))]
fn open_direct(path: &Path) -> io::Result<File> {
    let _ = OpenOptions::new().write(true).open(path)?;
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(target_os = "linux")]
fn write_dsync(file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
    let parts = [io::IoSlice::new(bytes)];
    let written = rustix::io::pwritev2(file, &parts, at, rustix::io::ReadWriteFlags::DSYNC)?;
    if written == bytes.len() {
        Ok(())
    } else {
        Err(io::ErrorKind::WriteZero.into())
    }
}

#[cfg(not(target_os = "linux"))]
fn write_dsync(_: &File, _: &[u8], _: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The median duration of `count` durable appends of 4 KiB in `dir`, by write and fdatasync. A log
/// on this disk that waits for its flushes can hardly be faster.
///
/// # Errors
/// The file could not be created, written or flushed.
pub fn flush_floor(dir: impl AsRef<Path>, count: usize) -> io::Result<Duration> {
    let mut probe = Probe::open(dir.as_ref(), Method::WriteFdatasync, 4096)?;
    let mut times = Vec::with_capacity(count.max(1));
    for _ in 0..count.max(1) {
        let start = Instant::now();
        probe.append()?;
        times.push(start.elapsed());
    }
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_supported_method_appends() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for method in Method::ALL {
            let mut probe = match Probe::open(dir.path(), method, (1 << 20) - 5) {
                Ok(probe) => probe,
                Err(_) if method == Method::WriteUring && !cfg!(feature = "io-uring") => continue,
                Err(e) if !matches!(method, Method::MapMsync | Method::WriteFdatasync) => {
                    crate::tests::skip(format_args!("{}: {e}", method.name()));
                    continue;
                }
                Err(e) => panic!("{}: {e}", method.name()),
            };
            for _ in 0..6 {
                probe
                    .append()
                    .unwrap_or_else(|e| panic!("{}: {e}", method.name()));
            }
            let file = std::fs::read_dir(dir.path())
                .expect("listed")
                .next()
                .expect("the file");
            let written = std::fs::read(file.expect("its name").path()).expect("it is there");
            assert_eq!(
                (written.len() as u64, written[0]),
                (LEN, 0x5A),
                "{}",
                method.name()
            );
        }
        assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 0);
    }

    #[test]
    fn flush_floor_measures_a_duration() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert!(flush_floor(dir.path(), 5).expect("measured") > Duration::ZERO);
    }
}
