//! The error type of the storage, with the facts that an operator needs.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use crate::membership::MembershipError;

/// An error of the data directory. Its text names the file, says what is wrong there and, where
/// possible, what to do.
///
/// After [`Io`](StorageError::Io) on a log in use, every later call returns a clone of the same
/// error.
#[derive(Clone)]
#[non_exhaustive]
pub enum StorageError {
    /// An operation of the operating system failed: disk full, no permission, I/O error, too many
    /// open files.
    ///
    /// Remove the cause and start again. A failed write or flush is final for the process, because
    /// the content of the file is unknown until it is opened again.
    /// [`source()`](std::error::Error::source) returns the [`io::Error`].
    Io {
        /// The operation, as a verb: `write`, `flush`, `open`.
        op: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// Offset in the file, in bytes, if the operation had one.
        offset: Option<u64>,
        /// The error of the operating system.
        source: Arc<io::Error>,
    },
    /// The directory is in use: by another process, or by another node in this process.
    ///
    /// Shut that one down, or choose another directory.
    Locked {
        /// The directory.
        path: PathBuf,
        /// The process id in the lock file, if it could be read.
        holder: Option<u32>,
    },
    /// The file belongs to another cluster, group or node.
    ///
    /// Check the configured directory and ids: often a volume is mounted in the wrong place.
    Foreign {
        /// The file.
        path: PathBuf,
        /// The id that differs: `cluster`, `group`, `node` or `incarnation`.
        kind: &'static str,
        /// The id in the file.
        found: u64,
        /// The id of this node.
        expected: u64,
        /// Advice for the operator.
        advice: String,
    },
    /// The file has a format version that this build does not read.
    ///
    /// Run a version of the software that does.
    Version {
        /// The file.
        path: PathBuf,
        /// The version of the file.
        found: u32,
        /// The newest version that this build reads.
        supported: u32,
    },
    /// A later version of the application has written the directory or the snapshot
    /// (`StateMachine::service`).
    ///
    /// Run that version, or a newer one. A node that receives such a snapshot keeps its own state
    /// until then.
    Newer {
        /// The file or directory.
        path: PathBuf,
        /// The name of the service; empty if it has none.
        service: String,
        /// The version that has written it.
        found: u16,
        /// The version of this node.
        supported: u16,
    },
    /// The file lists members in a way that this build does not read, or more of them than fit into
    /// it.
    ///
    /// Run a newer version of the software if a later one wrote the file.
    Membership {
        /// The file.
        path: PathBuf,
        /// The problem with the list.
        source: MembershipError,
    },
    /// Durable data is damaged or missing. Nothing was changed.
    ///
    /// A node with peers can rejoin with an empty directory and refetch everything. A node alone
    /// needs a backup. `ringraft log verify` shows what is left.
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Offset of the damage, in bytes.
        offset: u64,
        /// The first damaged index, if the damage affects a record.
        index: Option<u64>,
        /// A description of the damage.
        detail: String,
    },
    /// A single snapshot is damaged, missing or cannot be used. The log and the other snapshots are
    /// not affected.
    ///
    /// Nothing to do: the node uses the older snapshot, takes a new one, or receives one from a
    /// peer.
    Snapshot {
        /// The file of the snapshot.
        path: PathBuf,
        /// The first damaged range of the file, in bytes, if there is one.
        bytes: Option<Range<u64>>,
        /// A description of the problem.
        detail: String,
    },
    /// A backup cannot be used or made, or not here. Nothing was changed.
    Backup {
        /// The backup, or the directory.
        path: PathBuf,
        /// The problem, and its remedy.
        detail: String,
    },
    /// The options contradict each other or exceed a limit. The text names the option and the
    /// limit.
    Config(String),
    /// The directory was written by c85b340, and is not damaged. The start of its node migrates it
    /// ([`migration`](crate::migration)).
    NeedsMigration {
        /// The directory of the group.
        path: PathBuf,
    },
}

/// The advice for most files that belong to another node.
pub(crate) const CHECK_DIRECTORY: &str = "check that it is the right directory";

impl StorageError {
    pub(crate) fn io(op: &'static str, path: &Path, source: io::Error) -> StorageError {
        StorageError::Io {
            op,
            path: path.into(),
            offset: None,
            source: Arc::new(source),
        }
    }

    pub(crate) fn membership(path: &Path, source: MembershipError) -> StorageError {
        StorageError::Membership {
            path: path.into(),
            source,
        }
    }

    pub(crate) fn snapshot(
        path: &Path,
        bytes: impl Into<Option<Range<u64>>>,
        detail: impl Into<String>,
    ) -> StorageError {
        StorageError::Snapshot {
            path: path.into(),
            bytes: bytes.into(),
            detail: detail.into(),
        }
    }

    pub(crate) fn corrupt(path: &Path, offset: u64, detail: impl Into<String>) -> StorageError {
        StorageError::Corrupt {
            path: path.into(),
            offset,
            index: None,
            detail: detail.into(),
        }
    }

    pub(crate) fn backup(path: &Path, detail: impl Into<String>) -> StorageError {
        StorageError::Backup {
            path: path.into(),
            detail: detail.into(),
        }
    }

    /// Whether the process or the system has run out of file descriptors. That may pass, and says
    /// nothing about the file.
    pub fn is_exhausted(&self) -> bool {
        matches!(self, StorageError::Io { source, .. } if crate::backend::reserve::is_exhausted(source))
    }

    /// Whether the disk is full, or the quota of this user.
    pub fn is_disk_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, StorageError::Io { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
    }

    /// Converts the error for callers of the `std::io` traits.
    pub(crate) fn into_io(self) -> io::Error {
        let kind = match &self {
            StorageError::Io { source, .. } => source.kind(),
            StorageError::Snapshot { .. } => io::ErrorKind::InvalidData,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, self)
    }
}

/// Adds the operation and the path to an [`io::Error`].
pub(crate) trait Doing<T> {
    /// `op` on the file or directory `path`.
    fn doing(self, op: &'static str, path: &Path) -> Result<T, StorageError>;
    /// `op` at `offset` of the file `path`.
    fn doing_at(self, op: &'static str, path: &Path, offset: u64) -> Result<T, StorageError>;
}

impl<T> Doing<T> for io::Result<T> {
    fn doing(self, op: &'static str, path: &Path) -> Result<T, StorageError> {
        self.map_err(|e| StorageError::io(op, path, e))
    }

    fn doing_at(self, op: &'static str, path: &Path, at: u64) -> Result<T, StorageError> {
        self.map_err(|e| StorageError::Io {
            op,
            path: path.into(),
            offset: Some(at),
            source: Arc::new(e),
        })
    }
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StorageError::Io {
                op,
                path,
                offset,
                source,
            } => {
                write!(f, "cannot {op} {}", path.display())?;
                if let Some(offset) = offset {
                    write!(f, " at offset {offset}")?;
                }
                write!(f, ": {source}")?;
                match io_advice(op, source) {
                    Some(advice) => write!(f, " ({advice})"),
                    None => Ok(()),
                }
            }
            StorageError::Locked { path, holder } => fmt_locked(f, path, *holder),
            StorageError::Foreign {
                path,
                kind,
                found,
                expected,
                advice,
            } => {
                // Cluster ids are hexadecimal everywhere, group and node ids decimal.
                let of = |id: &u64| match *kind {
                    "cluster" => format!("{id:#x}"),
                    _ => id.to_string(),
                };
                write!(
                    f,
                    "{} belongs to {kind} {}, this node was started for {kind} {}; {advice}",
                    path.display(),
                    of(found),
                    of(expected)
                )
            }
            StorageError::Version {
                path,
                found,
                supported,
            } => write!(
                f,
                "{} has format version {found}, this build reads version {supported}",
                path.display()
            ),
            StorageError::Newer {
                path,
                service,
                found,
                supported,
            } => write!(
                f,
                "{} was written by version {found} of the service {service:?}, and this node runs version {supported}, which \
                 cannot read it: run version {found} or a later one",
                path.display()
            ),
            StorageError::Membership { path, source } => {
                write!(f, "{} cannot be used: {source}", path.display())
            }
            StorageError::Corrupt {
                path,
                offset,
                index,
                detail,
            } => {
                write!(f, "{} is damaged at offset {offset}", path.display())?;
                if let Some(index) = index {
                    write!(f, ", index {index}")?;
                }
                write!(f, ": {detail}; nothing was changed")
            }
            StorageError::Snapshot {
                path,
                bytes,
                detail,
            } => {
                write!(f, "snapshot {}", path.display())?;
                if let Some(bytes) = bytes {
                    write!(f, ", bytes {}..{}", bytes.start, bytes.end)?;
                }
                write!(f, ": {detail}")
            }
            StorageError::Backup { path, detail } => write!(f, "{}: {detail}", path.display()),
            StorageError::Config(detail) => write!(f, "storage options: {detail}"),
            StorageError::NeedsMigration { path } => write!(
                f,
                "{} was written by c85b340 and has to be migrated: start its node with this build and the same list of members \
                 (docs/upgrading.md)",
                path.display()
            ),
        }
    }
}

/// Returns advice for the operator about an error of the operating system.
fn io_advice(op: &str, source: &io::Error) -> Option<String> {
    match source.kind() {
        io::ErrorKind::StorageFull if op == "receive" => {
            Some("free some space; the leader offers it again".into())
        }
        io::ErrorKind::StorageFull => {
            Some("free some space; if the program has stopped, start it again".into())
        }
        io::ErrorKind::OutOfMemory if op == "map" => {
            Some("each segment is one mapping: raise the limit of address space (ulimit -v), or vm.max_map_count".into())
        }
        _ => crate::backend::descriptor::advice(source),
    }
}

fn fmt_locked(f: &mut fmt::Formatter<'_>, path: &Path, holder: Option<u32>) -> fmt::Result {
    let path = path.display();
    match holder {
        // A process in another container may have the same id.
        Some(pid) if pid == std::process::id() => write!(
            f,
            "directory {path} is already in use by this process (pid {pid}, or the same pid in another container): shut down \
             the node that uses it first"
        ),
        Some(pid) => write!(
            f,
            "directory {path} is in use by another process (pid {pid})"
        ),
        None => write!(f, "directory {path} is in use by another process"),
    }
}

/// Writes the same text as `Display`, because a `main` that returns the error prints this.
impl fmt::Debug for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for StorageError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            StorageError::Io { source, .. } => Some(&**source),
            StorageError::Membership { source, .. } => Some(source),
            _ => None,
        }
    }
}
