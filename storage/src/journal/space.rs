//! The journal is optional, so it is created only beyond the space that `docs/tuning.md` asks for
//! the groups. Each decision measures the groups' files anew.
//!
//! That space counts as at least 64 MiB, and a group without `snapshot_every_bytes` counts with the
//! default. Four groups that flush at once also get the journal if 1 GiB is free, at any rate and
//! with any limit of open files. A journal stays until a clean stop, or the replay after a crash.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::backend::{Dir, File};
use crate::journal::Inner;
use crate::journal::format::NAMES;
use crate::lock::Mutex;
use crate::warnings::{Survived, warn};

/// So many times the journal's size is enough for logs of unknown needs, and for many busy logs.
/// Most of many groups stay far below their limits, and all are much slower without a journal.
const AMPLE_FACTOR: u64 = 16;

/// The space that each open log may take, by the log's directory.
#[derive(Default)]
pub(super) struct SpaceBudget(Mutex<BTreeMap<PathBuf, u64>>);

impl SpaceBudget {
    pub(super) fn keep_free(&self, dir: PathBuf, log_bytes: u64) {
        self.0.lock().insert(dir, log_bytes);
    }

    pub(super) fn forget(&self, dir: &Path) {
        self.0.lock().remove(dir);
    }
}

impl<D: Dir> Inner<D> {
    /// Whether the disk has space for the journal's files. Logs the reason if not.
    pub(super) fn has_space(&self, is_shared: bool) -> bool {
        let size = 2 * self.options.file_bytes;
        let free = self.root.free_bytes().unwrap_or(u64::MAX);
        let (logs, mut needed) = (self.space.0.lock().clone(), size);
        if logs.is_empty() && !is_shared && D::BACKGROUND {
            needed *= AMPLE_FACTOR;
        } else if let Some(least) = logs.values().min()
            && (!is_shared || free < AMPLE_FACTOR * size)
        {
            // The size of a state is unknown before its first snapshot, so the groups together
            // count with at least the journal's size. A group that is not open yet counts too.
            let floor = size / logs.len() as u64;
            let mut groups = self.root.list_folders("").unwrap_or_default();
            while let Some(group) = groups.pop().filter(|_| needed <= free) {
                let for_log = logs.get(&self.root.path(&group)).unwrap_or(least);
                needed = needed.saturating_add(self.unused_bytes(&group, *for_log, floor));
            }
        }
        if free < needed {
            let reason = format!("the journal and the groups need {needed} bytes, of {free} free");
            warn(Survived::DirectWrites, &self.root.path(NAMES[0]), &reason);
        }
        needed <= free
    }

    /// The part of its space that a group does not take at present. 0 for a folder without a log.
    fn unused_bytes(&self, group: &str, for_log: u64, floor: u64) -> u64 {
        let [log, snapshots] = ["log", "snap"].map(|folder| {
            let names = self.root.list(&format!("{group}/{folder}"));
            let open = |name| self.root.open(&format!("{group}/{folder}/{name}"));
            Vec::from_iter(names.iter().flatten().flat_map(|name| open(name)?.length()))
        });
        let space = for_log.saturating_add(4 * snapshots.iter().max().unwrap_or(&0));
        let used = log.iter().chain(&snapshots).sum();
        space.max(floor).saturating_sub(used) * u64::from(!log.is_empty())
    }
}
