//! Sets and clears the flag "needs the journal" (`files/needs_journal.rs`) of the logs of a running
//! journal.
//!
//! ```text
//!              a flush of its own files, with the flag
//!   clear ───────────────────────────────────────────────▶ set: the journal takes its flushes
//!         ◀───────────────────────────────────────────────
//!              the log or the journal closes, or a replay
//! ```
//!
//! The flag stays while the log is idle, so a busy log pays for it once.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crate::backend::{Dir, File, parallel};
use crate::error::StorageError;
use crate::files::meta::META_NAME;
use crate::files::needs_journal::{self, Epoch};
use crate::journal::Inner;
use crate::lock::Mutex;

/// The logs whose flags name this journal.
#[derive(Default)]
pub(super) struct Flags {
    /// Known once the journal is in use.
    epoch: OnceLock<Epoch>,
    /// By folder, relative to the journal: empty, or with a `/` at its end. Each shares the value
    /// of a [`Flag`].
    logs: Mutex<BTreeMap<String, Arc<AtomicBool>>>,
    /// The most logs that had flags at the same time. Threads of low priority read this.
    most_logs: AtomicUsize,
}

impl Flags {
    pub(super) fn set_epoch(&self, epoch: Epoch) {
        self.epoch.get_or_init(|| epoch);
    }
}

/// The flag as the flusher of a log knows it.
#[derive(Debug)]
pub(super) struct Flag(Arc<AtomicBool>);

impl Flag {
    pub(super) fn new(is_set: bool) -> Self {
        Self(Arc::new(AtomicBool::new(is_set)))
    }

    /// Call this with the journal's state locked: a flag is cleared only under that lock.
    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Default for Flag {
    /// Files that are no log have no flag to set.
    fn default() -> Self {
        Self::new(true)
    }
}

impl<D: Dir> Inner<D> {
    /// Writes the flag, for a flush that includes `meta`. The log starts no further flush unless
    /// this flush succeeds.
    pub(super) fn set_flag(&self, flag: &Flag, meta: &D::File) -> io::Result<()> {
        let epoch = *self.flags.epoch.get().expect("the journal is in use");
        let mut logs = self.flags.logs.lock();
        logs.insert(self.folder_of(meta.path()), flag.0.clone());
        self.flags
            .most_logs
            .fetch_max(logs.len(), Ordering::Relaxed);
        drop(logs);
        flag.0.store(true, Ordering::Relaxed);
        needs_journal::set(meta, epoch)
    }

    /// The number of threads that may flush the files of the logs: one for each log. A few logs
    /// would gain less than the start of a thread costs.
    pub(super) fn flush_threads(&self) -> usize {
        let logs = self.flags.most_logs.load(Ordering::Relaxed);
        let has_threads = D::BACKGROUND || self.root.simulated_queue().is_some();
        if has_threads && logs >= self.options.from_logs {
            logs.clamp(1, parallel::MAX_THREADS)
        } else {
            1
        }
    }

    /// Makes the log in `dir` complete without the journal, and clears its flag.
    pub(super) fn leave(self: &Arc<Self>, dir: &Path) -> io::Result<()> {
        self.space.forget(dir);
        let folder = self.folder_of(&dir.join(META_NAME));
        let Some(is_set) = self.flags.logs.lock().get(&folder).cloned() else {
            return Ok(()); // The journal takes no flush without the flag.
        };
        self.release_all(dir)?;
        let state = self.lock_state();
        if !state.live.files_in(dir).is_empty() {
            return Ok(()); // The log has flushed again meanwhile.
        }
        is_set.store(false, Ordering::Relaxed);
        drop(state);
        self.clear_flag(&folder)
    }

    /// Clears the flags of all logs. Everything is written back.
    pub(super) fn clear_flags(&self) -> io::Result<()> {
        let folders: Vec<_> = self.flags.logs.lock().keys().cloned().collect();
        parallel::try_for_each_on(&self.root, self.flush_threads(), folders.iter(), |it| {
            self.clear_flag(it)
        })
    }

    fn clear_flag(&self, folder: &str) -> io::Result<()> {
        // Another directory may be in its place by now.
        let is_own = |epoch| self.flags.epoch.get() == Some(&epoch);
        needs_journal::clear_if(&self.root, folder, is_own).map_err(StorageError::into_io)?;
        self.flags.logs.lock().remove(folder);
        Ok(())
    }

    fn folder_of(&self, meta: &Path) -> String {
        let name = self.name_of(meta);
        String::from_utf8_lossy(&name[..name.len() - META_NAME.len()]).into_owned()
    }
}
