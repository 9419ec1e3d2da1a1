//! A view of a host's groups as its next start finds them, including the data that only the journal
//! has.

use std::path::{Path, PathBuf};

use crate::backend::lock::DiskLock;
use crate::backend::{LOCK_NAME, LockError};
use crate::error::{Doing, StorageError};
use crate::files::host::HOST_NAME;
use crate::files::needs_journal;
use crate::inspect::readonly::ReadOnly;
use crate::journal::{Overlay, Pending};

/// The directory of a group with the entries that the journal has for it.
pub type Replayed = Overlay<ReadOnly>;

/// The directory of the process that a group belongs to, if the group is in one.
///
/// # Errors
/// The directory of the group is missing, or the operating system refuses to read it.
pub fn host_of(group: &Path) -> Result<Option<PathBuf>, StorageError> {
    // A link may lead from a host to another disk, or from elsewhere into a host.
    let as_given = std::path::absolute(group).doing("read", group)?;
    let resolved = group.canonicalize().doing("read", group)?;
    let is_host = |dir: &&Path| {
        [HOST_NAME, "journal-0"]
            .iter()
            .any(|name| dir.join(name).is_file())
    };
    let mut parents = [as_given.parent(), resolved.parent()].into_iter().flatten();
    Ok(parents.find(is_host).map(Path::to_owned))
}

/// The entries that a host's journal has for its groups. The journal is read once, for any number
/// of groups.
#[derive(Debug)]
pub struct JournalView {
    pending: Pending,
    /// Why a start refuses the journal.
    pub(super) refusal: Option<StorageError>,
}

impl JournalView {
    /// Reads the journal in the directory of a process. That of a running host counts as empty: its
    /// groups have all entries, at least in the page cache, and are ahead of the journal a moment
    /// after it is read.
    ///
    /// # Errors
    /// The operating system refuses to read it. Damage is part of the result.
    pub fn of_host(host: &Path) -> Result<Self, StorageError> {
        let dir = ReadOnly::new(host);
        let read = if Pending::is_possible(&dir) && !is_locked(host) {
            Pending::read(&dir)
        } else {
            Pending::read_set_aside(&dir)
        };
        let (pending, refusal) = match read {
            Ok(pending) => (pending, None),
            Err(error @ StorageError::Io { .. }) => return Err(error),
            Err(error) => (Pending::default(), Some(error)),
        };
        Ok(Self { pending, refusal })
    }

    /// Reads the journal of a group's host. A group by itself has an empty journal.
    ///
    /// # Errors
    /// As [`JournalView::of_host`].
    pub fn of_group(group: &Path) -> Result<Self, StorageError> {
        match host_of(group)? {
            Some(host) => Self::of_host(&host),
            None => Ok(Self {
                pending: Pending::default(),
                refusal: None,
            }),
        }
    }

    /// Whether a start has entries to write to any group.
    pub fn has_entries(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The directory of a group as a replay would leave it. If the entries cannot be replayed, it
    /// is the directory as it is, and the error is the one of a start.
    pub fn replayed(&self, group: &Path) -> (Replayed, Option<StorageError>) {
        let dir = ReadOnly::new(group);
        // Another host may run it, through a link.
        let is_flagged = || !matches!(needs_journal::read(&dir, ""), Ok(None));
        let overlay = if (self.has_entries() || is_flagged()) && !is_locked(group) {
            self.pending.overlay(dir.clone())
        } else {
            Ok(Overlay::unchanged(dir.clone()).without_flag())
        };
        match overlay {
            Ok(overlay) => (overlay, self.refusal.clone()),
            Err(error) => (Overlay::unchanged(dir), Some(error)),
        }
    }
}

/// Whether a node or a repair has the directory.
fn is_locked(dir: &Path) -> bool {
    let shared = DiskLock::shared(&dir.join(LOCK_NAME));
    matches!(shared, Err(LockError::Held(_)))
}
