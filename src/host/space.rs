//! Decides whether a replica that the tool offers fits on the host's volume, by the rule of
//! `docs/tuning.md`: each group needs the space of its log, and of four snapshots.
//!
//! The *spare* space is the free space, less what the groups may still take. It stays the same
//! while they grow within the rule, so one measurement serves many offers.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use storage::lock::Mutex;
use storage::{Dir, Disk, HostDirectory};

use crate::admin::ReplicaOffer;
use crate::error::StartError;

/// Other programs use the volume too, so an older measurement is repeated.
const MAX_MEASUREMENT_AGE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SpaceBudget(Mutex<State>);

#[derive(Default)]
struct State {
    /// The groups that were opened and not deleted.
    groups: BTreeMap<u32, Need>,
    /// The groups that the program is about to open for the tool. Only the start knows their
    /// options.
    offers: BTreeMap<u32, ReplicaOffer>,
    /// The time of the last measurement, and the spare bytes that are left of it.
    spare: Option<(Instant, u64)>,
}

#[derive(Clone, Copy)]
struct Need {
    log_bytes: u64,
    /// The snapshot that the leader had when it was offered; it may not have arrived yet.
    snapshot_bytes: u64,
}

impl SpaceBudget {
    /// Lets the next start of `group` depend on the free space.
    pub(super) fn expect(&self, group: u32, offer: &ReplicaOffer) {
        self.0.lock().offers.insert(group, offer.clone());
    }

    /// Counts a group that is about to be opened. Refuses only one that was offered.
    pub(super) fn admit(
        &self,
        directory: &HostDirectory,
        root: &Path,
        group: u32,
        log_bytes: u64,
    ) -> Result<(), StartError> {
        let mut state = self.0.lock();
        let offer = state.offers.remove(&group);
        let need = Need {
            log_bytes,
            snapshot_bytes: offer.as_ref().map_or(0, |it| it.snapshot_bytes),
        };
        let (bytes, earlier) = (need.bytes(0), state.spare.take());
        let free_bytes = || Disk::new(root).free_bytes().unwrap_or(u64::MAX);
        // An overcommitted replica that fits needs no measurement of the other groups.
        if offer.is_some_and(|it| !it.overcommit || free_bytes() < bytes) {
            let earlier =
                earlier.filter(|it| it.0.elapsed() < MAX_MEASUREMENT_AGE && bytes <= it.1);
            let (measured, spare) = match earlier {
                Some(earlier) => earlier,
                None => {
                    let free = free_bytes();
                    let spare = free.saturating_sub(state.unused_bytes(directory));
                    if spare < bytes {
                        return Err(no_space(bytes, free, spare));
                    }
                    (Instant::now(), spare)
                }
            };
            state.spare = Some((measured, spare.saturating_sub(bytes)));
        }
        state.groups.insert(group, need);
        Ok(())
    }

    /// The group has no directory any more, or has got none.
    pub(super) fn forget(&self, group: u32) {
        let mut state = self.0.lock();
        state.groups.remove(&group);
        state.offers.remove(&group);
    }
}

impl State {
    /// The part of their space that the groups do not take at present.
    fn unused_bytes(&self, directory: &HostDirectory) -> u64 {
        let unused = self.groups.iter().map(|(group, need)| {
            let path = directory.group_path(*group);
            let [log, snapshots] = ["log", "snap"].map(|folder| file_lengths(&path.join(folder)));
            let space = need.bytes(snapshots.iter().copied().max().unwrap_or(0));
            space.saturating_sub(log.iter().chain(&snapshots).sum())
        });
        unused.fold(0, u64::saturating_add)
    }
}

impl Need {
    fn bytes(self, largest_snapshot: u64) -> u64 {
        let snapshots = self.snapshot_bytes.max(largest_snapshot).saturating_mul(4);
        self.log_bytes.saturating_add(snapshots)
    }
}

/// A file that cannot be measured counts as absent, which only makes the host more cautious.
fn file_lengths(folder: &Path) -> Vec<u64> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let lengths = entries.filter_map(|entry| Some(entry.metadata().ok()?.len()));
    lengths.collect()
}

fn no_space(bytes: u64, free: u64, spare: u64) -> StartError {
    let [needed, free_mib, spare] = [bytes.div_ceil(1 << 20), free >> 20, spare >> 20];
    let or_else = if bytes <= free {
        ", or use --overcommit"
    } else {
        ""
    };
    StartError::Config {
        option: "data_dir",
        problem: format!(
            "no room: the replica needs {needed} MiB. The volume has {free_mib} MiB free, and {spare} MiB beyond the needs of \
             its other groups. Add space{or_else}"
        ),
    }
}
