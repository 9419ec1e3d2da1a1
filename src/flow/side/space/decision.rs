//! Decides which files of a group are removed, how far the log is compacted, and whether snapshots
//! hurry.
//!
//! The disk has to keep free space for the snapshots that are written next, and for the log
//! meanwhile. A group always drops unfinished files that nothing continues, and the snapshots
//! before the two newest. The group gives up more at each level of [`Pressure`]. Log that is held
//! for a follower also has to leave space for the other users of the volume (`util/volume.rs`).
//!
//! Invariants, which `Decision::check` asserts:
//! - The newest snapshot stays, as does a snapshot that is still to be verified, installed or
//!   restored.
//! - The log is compacted only up to a snapshot that stays, and never beyond the state.

use storage::SnapshotId;
use storage::snapshot::{FileKind, StoredFile};

use crate::types::Index;

/// How short a disk is of space. Each level says what the group gives up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pressure {
    #[default]
    None,
    /// The next snapshots leave no space for two segments. Pauses and rate limits end. The older
    /// snapshot is removed, and so is its log unless that log is held. Damaged and partial
    /// snapshots are removed too.
    Low,
    /// Even after those removals, the next snapshots leave no space for one segment. Followers lose
    /// their holds, backups of removed snapshots end, and a snapshot is due.
    Short,
    /// A write has found no free space. Subscribers lose their holds if the log cannot go on
    /// otherwise.
    Full,
}

/// The group's options that affect disk usage.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) segment_bytes: u64,
    /// The log between two snapshots; `u64::MAX` if they are not taken by size.
    pub(super) every_bytes: u64,
    pub(super) trailing_entries: u64,
    pub(super) catch_up_bytes: u64,
    /// The state is on disk, so its usual snapshot is only a mark.
    pub(super) is_on_disk: bool,
}

/// The work that uses the files of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Activity {
    /// The index of the snapshot that is being written or read back.
    pub(super) taking: Option<Index>,
    /// The index of the snapshot that is being restored.
    pub(super) restoring: Option<Index>,
    /// The snapshot that a leader has offered last, until the snapshot is stored.
    pub(super) offered: Option<SnapshotId>,
    /// The bytes after which this node's last snapshot ran out of space.
    pub(super) least_bytes: u64,
    /// The log is damaged up to this index, so a snapshot has to supersede the damage.
    pub(super) damaged_upto: Option<Index>,
    /// A segment has found no free space, and no snapshot was taken since.
    pub(super) is_segment_refused: bool,
    /// The log cannot go on without more space, and no snapshot was taken since.
    pub(super) is_log_full: bool,
}

/// The log that interim snapshots do not compact. Followers would otherwise have only seconds of
/// log.
#[derive(Clone, Copy, Debug)]
pub(super) struct InterimReserve {
    /// The indexes of the last two regular snapshots, whose files may be gone. The newest snapshot
    /// at the start counts as regular.
    pub(super) older: Index,
    pub(super) newest: Index,
    /// Bounds the log of a node that restarts before each regular snapshot.
    pub(super) max_bytes: u64,
}

impl InterimReserve {
    pub(super) fn note_regular(&mut self, index: Index) {
        if self.newest < index {
            self.older = std::mem::replace(&mut self.newest, index);
        }
    }

    /// The last entry that may go when the newest snapshot has this index.
    fn compact_limit(self, log: &dyn LogExtent, index: Index) -> Index {
        let first_kept = log.back_from(index, self.max_bytes);
        self.older.max(first_kept.saturating_sub(1))
    }
}

pub(super) trait LogExtent {
    /// See `storage::Extent::back_from`.
    fn back_from(&self, index: Index, bytes: u64) -> Index;

    /// About the bytes of the entries after `index`.
    fn bytes_after(&self, index: Index) -> u64;
}

pub(super) struct Facts<'a> {
    /// Snapshots come oldest first.
    pub(super) files: &'a [StoredFile],
    pub(super) log: &'a dyn LogExtent,
    pub(super) limits: Limits,
    pub(super) activity: Activity,
    pub(super) reserve: Option<InterimReserve>,
    pub(super) committed: Index,
    pub(super) applied: Index,
    /// The snapshot that has replaced the log last.
    pub(super) installed: Index,
    /// `u64::MAX` if it is unknown.
    pub(super) free_bytes: u64,
    /// A write has found no free space. A failed write also reveals a quota, which the free space
    /// does not.
    pub(super) is_full: bool,
    /// The log that is kept only for followers.
    pub(super) held_bytes: u64,
    /// The space that this log has to leave to the other users of the volume; 0 without such log.
    pub(super) reserved_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Decision<'a> {
    pub(super) pressure: Pressure,
    pub(super) removals: Vec<&'a StoredFile>,
    /// The three watermarks of these names.
    pub(super) compact: Index,
    pub(super) compact_past_followers: Index,
    pub(super) must_compact: Index,
    pub(super) supersedes_damage: bool,
    /// Backups of snapshots before this index end, since their open files occupy space.
    pub(super) backups_from: Index,
    /// The free space without pressure, apart from `Facts::reserved_bytes`.
    pub(super) wanted_bytes: u64,
    /// The next snapshot fits.
    pub(super) has_space: bool,
    /// An early snapshot would free space that is needed.
    pub(super) needs_snapshot: bool,
    /// The rate limit would let the log outgrow its bound while a snapshot is written.
    pub(super) hurries_writing: bool,
    /// The rate limit would cost a follower its hold.
    pub(super) hurries_sending: bool,
}

pub(super) fn decide<'a>(facts: &Facts<'a>) -> Decision<'a> {
    let Facts {
        log,
        limits,
        held_bytes,
        ..
    } = *facts;
    let (snapshots, base) = (facts.snapshots(), facts.base());
    let base_index = base.map_or(0, |id| id.index);
    let needed = facts.bytes_to_write();
    let with_reserved = needed.saturating_add(facts.reserved_bytes);
    let spare = |bytes: u64, segments: u64, pressure| {
        (facts.free_bytes_at(pressure).checked_sub(bytes))?
            .checked_sub(segments * limits.segment_bytes)
    };
    let spare_for_hold = spare(with_reserved, 1, Pressure::Low);
    let pressure = if facts.is_full {
        Pressure::Full
    } else if spare(with_reserved, 2, Pressure::None).is_some() {
        Pressure::None
    } else if spare(needed, 1, Pressure::Low).is_some() {
        Pressure::Low
    } else {
        Pressure::Short
    };

    // A damaged log is of no use to a follower, nor to the older snapshot.
    let supersedes_damage = (facts.activity.damaged_upto).is_some_and(|upto| upto <= base_index);
    let must_compact = if facts.activity.is_log_full || supersedes_damage {
        base_index
    } else {
        0
    };
    // A hold within the segment of the snapshot costs no space.
    let before_segment = |index: Index| log.back_from(index + 1, 0).saturating_sub(1).min(index);
    let compact_past_followers = match pressure {
        Pressure::Full => base_index,
        _ if spare_for_hold.is_none() => before_segment(base_index).max(must_compact),
        _ => must_compact,
    };
    let compact = match snapshots[..] {
        _ if pressure >= Pressure::Low || supersedes_damage => base_index,
        [.., older, newest] => {
            let by_entries = newest.index.saturating_sub(limits.trailing_entries);
            let by_bytes = log.back_from(newest.index, limits.every_bytes);
            let trailing = by_entries.max(by_bytes.saturating_sub(1));
            let limit = facts.reserve.map(|it| it.compact_limit(log, newest.index));
            let trailing = trailing.min(limit.unwrap_or(Index::MAX));
            trailing.min(older.index).min(base_index)
        }
        _ => 0,
    };

    let frees_segment = before_segment(base_index) < before_segment(facts.applied);
    let is_late = log.bytes_after(base_index) / 3 > limits.every_bytes / 2;
    let decision = Decision {
        pressure,
        removals: facts.removals(pressure).collect(),
        compact,
        compact_past_followers,
        must_compact,
        supersedes_damage,
        backups_from: if pressure >= Pressure::Short {
            base_index
        } else {
            0
        },
        wanted_bytes: needed.saturating_add(2 * limits.segment_bytes),
        has_space: needed <= facts.free_bytes_at(pressure),
        needs_snapshot: pressure == Pressure::Full || pressure == Pressure::Short && frees_segment,
        hurries_writing: pressure >= Pressure::Low || is_late,
        hurries_sending: held_bytes > 0 && pressure >= Pressure::Low
            || held_bytes > limits.catch_up_bytes / 2
            || held_bytes > spare_for_hold.unwrap_or(0),
    };
    if cfg!(debug_assertions) {
        decision.check(facts);
    }
    decision
}

impl Decision<'_> {
    fn check(&self, facts: &Facts<'_>) {
        let newest = facts.snapshots().pop();
        for file in &self.removals {
            let FileKind::Whole(id) = file.kind else {
                continue;
            };
            let is_in_use =
                [facts.activity.taking, facts.activity.restoring].contains(&Some(id.index));
            let is_awaited = facts.committed < id.index
                || facts.applied < id.index && id.index == facts.installed;
            assert!(Some(id) < newest && !is_in_use && !is_awaited, "{id} goes");
        }
        let compact = (self.compact.max(self.compact_past_followers)).max(self.must_compact);
        let limit = (facts.applied.max(facts.installed)).min(newest.map_or(0, |id| id.index));
        assert!(compact <= limit, "compaction to {compact}, beyond {limit}");
    }
}

impl<'a> Facts<'a> {
    /// The snapshots that count, oldest first. A snapshot taken by this node counts once it has
    /// been read back.
    fn snapshots(&self) -> Vec<SnapshotId> {
        let counts = |file: &StoredFile| match file.kind {
            FileKind::Whole(id) if Some(id.index) != self.activity.taking => Some(id),
            _ => None,
        };
        self.files.iter().filter_map(counts).collect()
    }

    /// The newest snapshot that can replace the log. A received snapshot cannot do so until it is
    /// installed.
    fn base(&self) -> Option<SnapshotId> {
        let upto = self.applied.max(self.installed);
        self.snapshots().into_iter().rfind(|id| id.index <= upto)
    }

    /// The offered snapshot, unless the node has caught up without it.
    fn incoming(&self) -> Option<SnapshotId> {
        self.activity.offered.filter(|id| self.committed < id.index)
    }

    /// The bytes that the next snapshots still need. This node's next snapshot is expected to be as
    /// large as the newest snapshot.
    pub(super) fn bytes_to_write(&self) -> u64 {
        let rest = |bytes: u64, kind| {
            let begun = self.files.iter().filter(|file| file.kind == kind);
            bytes.saturating_sub(begun.map(|file| file.bytes).sum())
        };
        let snapshots = self.snapshots();
        let is_unverified = |file: &StoredFile| matches!(file.kind, FileKind::Whole(id) if !snapshots.contains(&id));
        let own = if self.limits.is_on_disk || self.files.iter().any(is_unverified) {
            0
        } else {
            let newest_bytes = snapshots.last().map_or(0, |id| id.bytes);
            rest(
                newest_bytes.max(self.activity.least_bytes),
                FileKind::Unfinished,
            )
        };
        match self
            .incoming()
            .map(|id| rest(id.bytes, FileKind::Partial(id)))
        {
            Some(incoming) if self.activity.taking.is_some() => incoming.saturating_add(own),
            incoming => incoming.unwrap_or(own),
        }
    }

    /// The free space after the removals at this pressure. Removing an open file frees no space.
    fn free_bytes_at(&self, pressure: Pressure) -> u64 {
        let freed = self.removals(pressure).filter(|file| !file.is_open);
        (self.free_bytes).saturating_add(freed.map(|file| file.bytes).sum())
    }

    fn removals(&self, pressure: Pressure) -> impl Iterator<Item = &'a StoredFile> {
        let is_low = pressure >= Pressure::Low;
        let older = self.snapshots().into_iter().nth_back(1);
        let first_kept = older.max(self.base().filter(|_| is_low));
        let awaits_restore = (self.applied < self.installed).then_some(self.installed);
        let in_use = [
            self.activity.taking,
            self.activity.restoring,
            awaits_restore,
        ];
        // After a restart, a leader may continue the last transfer.
        let resumable = self.files.iter().filter_map(|file| match file.kind {
            FileKind::Partial(id) if self.committed < id.index && !is_low => Some(id),
            _ => None,
        });
        let continued = self.incoming().or(resumable.max());
        self.files.iter().filter(move |file| match file.kind {
            FileKind::Whole(id) => {
                let is_needed = self.committed < id.index || in_use.contains(&Some(id.index));
                Some(id) < first_kept && !is_needed
            }
            FileKind::Partial(id) => Some(id) != continued && !file.is_open,
            FileKind::Unfinished => self.activity.taking.is_none(),
            FileKind::SetAside => is_low,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The entries 1 to 499, of one byte each, in segments of ten.
    struct Log;

    impl LogExtent for Log {
        fn back_from(&self, index: Index, bytes: u64) -> Index {
            ((index / 10).saturating_sub(bytes / 10) * 10).max(1)
        }

        fn bytes_after(&self, index: Index) -> u64 {
            499_u64.saturating_sub(index)
        }
    }

    fn id(index: Index) -> SnapshotId {
        SnapshotId {
            index,
            term: 1,
            bytes: 100,
            digest: 0,
        }
    }

    /// Complete snapshots have 100 bytes, and other files 40.
    fn files(names: &str) -> Vec<StoredFile> {
        let file = |name: &str| {
            let (kind, bytes) = match name.split_once('.') {
                None => (FileKind::Whole(id(name.parse().unwrap())), 100),
                Some((index, "part")) => (FileKind::Partial(id(index.parse().unwrap())), 40),
                Some((_, "bad")) => (FileKind::SetAside, 40),
                Some(_) => (FileKind::Unfinished, 40),
            };
            StoredFile {
                name: name.into(),
                kind,
                bytes,
                is_open: false,
            }
        };
        names.split(' ').map(file).collect()
    }

    fn decided(files: &[StoredFile], change: impl FnOnce(&mut Facts<'_>)) -> Decision<'_> {
        let mut facts = Facts {
            files,
            log: &Log,
            limits: Limits {
                segment_bytes: 10,
                every_bytes: 100,
                trailing_entries: 0,
                catch_up_bytes: 1000,
                is_on_disk: false,
            },
            activity: Activity::default(),
            reserve: None,
            committed: 499,
            applied: 499,
            installed: 0,
            free_bytes: 1000,
            is_full: false,
            held_bytes: 298,
            reserved_bytes: 0,
        };
        change(&mut facts);
        decide(&facts)
    }

    /// The removed files, and the three indexes of compaction.
    fn outcome(names: &str, change: impl FnOnce(&mut Facts<'_>)) -> String {
        let files = files(names);
        let it = decided(&files, change);
        let removed = Vec::from_iter(it.removals.iter().map(|file| &*file.name)).join(" ");
        format!(
            "{removed}; {} {} {}",
            it.compact, it.compact_past_followers, it.must_compact
        )
    }

    #[test]
    fn needless_files_go_on_any_disk() {
        let all = "205 305 405 1.tmp 1.bad 450.part 600.part 700.part";
        assert_eq!(outcome(all, |_| ()), "205 1.tmp 450.part 600.part; 305 0 0");
        let offered = outcome(all, |it| it.activity.offered = Some(id(600)));
        assert_eq!(offered, "205 1.tmp 450.part 700.part; 305 0 0");
    }

    #[test]
    fn reserves_go_before_the_holds_of_followers_and_those_of_subscribers_last() {
        let with_free = |bytes| outcome("305 405", |it| it.free_bytes = bytes);
        assert_eq!(with_free(120), "; 305 0 0");
        assert_eq!(with_free(119), "305; 405 0 0");
        assert_eq!(with_free(10), "305; 405 0 0");
        assert_eq!(with_free(9), "305; 405 399 0");
        let full = outcome("305 405 1.bad 600.part", |it| it.is_full = true);
        assert_eq!(full, "305 1.bad 600.part; 405 405 0");
        let log_full = outcome("305 405", |it| {
            it.is_full = true;
            it.activity.is_log_full = true;
        });
        assert_eq!(log_full, "305; 405 405 405");
    }

    #[test]
    fn a_hold_hurries_and_then_ends_for_the_other_users_of_the_volume() {
        let beside = |bytes| outcome("305 405", |it| it.reserved_bytes = bytes);
        assert_eq!(beside(880), "; 305 0 0");
        assert_eq!(beside(990), "305; 405 0 0");
        assert_eq!(beside(991), "305; 405 399 0");
        let two = files("305 405");
        assert!(decided(&two, |it| it.reserved_bytes = 700).hurries_sending);
        let ended = decided(&two, |it| {
            it.free_bytes = u64::MAX;
            it.reserved_bytes = u64::MAX;
        });
        assert_eq!(
            (ended.pressure, ended.compact_past_followers),
            (Pressure::Low, 399)
        );
    }

    #[test]
    fn a_snapshot_replaces_nothing_before_it_is_read_back_or_installed() {
        let unverified = outcome("305 405", |it| {
            it.activity.taking = Some(405);
            it.activity.is_log_full = true;
            it.is_full = true;
        });
        assert_eq!(unverified, "; 305 305 305");
        let uninstalled = outcome("305 600", |it| {
            it.activity.is_log_full = true;
            it.is_full = true;
        });
        assert_eq!(uninstalled, "; 305 305 305");
    }

    #[test]
    fn a_snapshot_that_is_overtaken_stays_for_its_restore() {
        let overtaken = outcome("105 205 305 405 600 700", |it| {
            it.applied = 105;
            it.activity.restoring = Some(205);
            it.installed = 405;
        });
        assert_eq!(overtaken, "105 305; 405 0 0");
    }

    #[test]
    fn rate_limits_end_before_the_log_outgrows_a_bound() {
        assert!(!decided(&files("360"), |_| ()).hurries_writing);
        assert!(decided(&files("340"), |_| ()).hurries_writing);
        let two = files("305 405");
        assert!(!decided(&two, |_| ()).hurries_sending);
        assert!(decided(&two, |it| it.limits.catch_up_bytes = 500).hurries_sending);
        assert!(decided(&two, |it| it.free_bytes = 100).hurries_sending);
        let held_by_subscriber = decided(&two, |it| {
            it.limits.catch_up_bytes = 500;
            it.held_bytes = 0;
        });
        assert!(!held_by_subscriber.hurries_sending);
    }

    #[test]
    fn the_next_snapshot_is_a_mark_or_at_least_as_long_as_a_failed_one() {
        assert!(!decided(&files("405"), |it| it.activity.least_bytes = 1001).has_space);
        let on_disk = outcome("305 405", |it| {
            it.limits.is_on_disk = true;
            it.free_bytes = 20;
        });
        assert_eq!(on_disk, "; 305 0 0");
    }
}
