//! Takes snapshots by the number of entries, beside those that the node takes by bytes.
//!
//! A start applies the entries after the newest snapshot again, and an entry takes several times as
//! long as a restored node. But a snapshot writes the whole tree, so a large tree needs more
//! entries for one, and each snapshot is followed by a pause.
//!
//! A snapshot is due when all of these hold:
//!
//! - The log has grown by `snapCount` entries (default 100,000) since the newest snapshot, and by
//!   one entry for each 4 KiB of the tree. Each server waits for a random share of that, from half
//!   to all.
//! - The server has waited nine times as long as its last snapshot took, and at least 9 s.
//! - It neither sends nor receives a snapshot.
//!
//! Such a snapshot removes the log before it, so with a higher `snapCount` a server that was away
//! needs the whole tree less often. Those for a quick restart keep the last 256 MiB of log.

use std::time::Instant;

use ringraft::Index;

use super::{SCAN_INTERVAL, Server};

/// A snapshot needs one entry for so many bytes of the tree: about one for ten small nodes. Fewer
/// entries add little to the time of the restore.
const TREE_BYTES_PER_ENTRY: u64 = 4 << 10;
/// The pause after a snapshot is so many times as long as the snapshot took. So these snapshots
/// run for at most a tenth of the time, at any write rate and on any disk.
const PAUSE_FACTOR: u32 = 9;

/// Decides when a snapshot is due. It observes the node once in each [`SCAN_INTERVAL`].
pub(super) struct SnapshotSchedule {
    snap_count: u64,
    /// The share of the entries for which this server waits, from 50 to 100 %. It is random, so
    /// that the servers do not take their snapshots together.
    percent: u64,
    /// The applied index at the last request. A snapshot that fails is not tried again sooner than
    /// one that succeeds.
    requested: Index,
    /// The index of the newest snapshot at the last observation.
    newest: Index,
    /// The last observation before the running snapshot began.
    idle_at: Instant,
    pause_end: Instant,
}

#[derive(Clone, Copy, Default)]
struct Observation {
    applied: Index,
    /// The index of the newest snapshot.
    newest: Index,
    is_taking: bool,
    /// A snapshot is being sent or received, which a newer one would outdate.
    is_transferring: bool,
    tree_bytes: u64,
}

impl Server {
    pub(super) fn take_snapshot_if_due(&mut self) {
        let status = self.node.status();
        let snapshot = &status.snapshot;
        let observation = Observation {
            applied: status.applied,
            newest: snapshot.index.unwrap_or(0),
            is_taking: snapshot.taking.is_some(),
            is_transferring: snapshot.receiving.is_some() || !snapshot.sending.is_empty(),
            tree_bytes: self.shared.usage().used_bytes(),
        };
        // A busy node is asked again after the next scan. The node itself reports other failures.
        if self.snapshots.observe(observation, Instant::now())
            && let Ok(pending) = self.node.snapshot()
        {
            pending.on_complete(drop);
            self.snapshots.requested = status.applied;
        }
    }
}

impl SnapshotSchedule {
    pub(super) fn new(snap_count: u64, random: u64, now: Instant) -> Self {
        Self {
            snap_count,
            percent: 50 + random % 51,
            requested: 0,
            newest: 0,
            idle_at: now,
            // A snapshot would slow down the start.
            pause_end: now + SCAN_INTERVAL * PAUSE_FACTOR,
        }
    }

    /// Returns whether a snapshot is due.
    fn observe(&mut self, seen: Observation, now: Instant) -> bool {
        let has_finished = std::mem::replace(&mut self.newest, seen.newest) != seen.newest;
        if seen.is_taking || has_finished {
            self.pause_end = now + (now - self.idle_at) * PAUSE_FACTOR;
        }
        if !seen.is_taking || has_finished {
            self.idle_at = now;
        }
        let entry_count = seen.applied.saturating_sub(seen.newest.max(self.requested));
        let limit = self.snap_count.max(seen.tree_bytes / TREE_BYTES_PER_ENTRY);
        limit.saturating_mul(self.percent) / 100 < entry_count
            && self.pause_end < now
            && !seen.is_transferring
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE_TREE_BYTES: u64 = 4 << 30;

    /// The number of snapshots in 1,000 scans, if each takes `scan_count` of them.
    fn snapshots(mut seen: Observation, entries_per_scan: u64, scan_count: u32) -> usize {
        let start = Instant::now();
        let mut schedule = SnapshotSchedule::new(100_000, 50, start);
        let mut begins = Vec::new();
        for scan in 1..=1000 {
            seen.applied += entries_per_scan;
            seen.is_taking = begins.last().is_some_and(|it| scan < it + scan_count);
            if !seen.is_taking {
                seen.newest = schedule.requested;
            }
            if schedule.observe(seen, start + SCAN_INTERVAL * scan) {
                schedule.requested = seen.applied;
                begins.push(scan);
            }
        }
        begins.len()
    }

    fn tree_of(tree_bytes: u64) -> Observation {
        Observation {
            tree_bytes,
            ..Observation::default()
        }
    }

    #[test]
    fn a_snapshot_needs_snap_count_entries_and_more_for_a_large_tree() {
        assert_eq!(snapshots(tree_of(0), 0, 1), 0);
        assert_eq!(snapshots(tree_of(0), 2001, 1), 20);
        assert_eq!(snapshots(tree_of(LARGE_TREE_BYTES), 2001, 1), 1);
    }

    #[test]
    fn snapshots_take_a_tenth_of_the_time_at_any_write_rate() {
        assert_eq!(snapshots(tree_of(0), 1_000_000, 1), 91);
        assert_eq!(snapshots(tree_of(LARGE_TREE_BYTES), 1_000_000, 20), 5);
    }

    #[test]
    fn no_snapshot_outdates_a_transfer() {
        let sending = Observation {
            is_transferring: true,
            ..tree_of(0)
        };
        assert_eq!(snapshots(sending, 1_000_000, 1), 0);
    }
}
