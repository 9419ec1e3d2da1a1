//! The signals between the owner of a group's disk space (`flow/side/space`) and the stages that
//! must not take its lock.
//!
//! # The rate limits of snapshots
//!
//! `snapshot_bytes_per_second` applies on top of the budget for bulk I/O. Reading a new snapshot
//! back does not count against it.
//!
//! - The limit for writing is lifted when the log after the last snapshot reaches 1.5 times
//!   `snapshot_every_bytes`, or space is low.
//! - The limit for sending is lifted when the log that is held for the follower has used half of
//!   `catch_up_bytes` or of its share of the disk, or while space is low.
//! - Both limits are lifted when a follower needs a snapshot, and its leader has committed nothing
//!   for two election timeouts.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use ringbuf::Waker;

use crate::types::Index;

/// News for the owner. Each includes those before it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SpaceNews {
    /// It has new work for later: files to free, or a retry.
    Deadline = 1,
    /// The log that is held for followers may have changed, or may no longer fit.
    Hold,
    LogGrown,
    /// The next segment has found no free space. The log tries again before it needs that segment.
    SegmentRefused,
    /// The log or the feed cannot go on without more space.
    LogFull,
}

/// A reason for snapshots to hurry.
#[derive(Clone, Copy)]
pub(crate) enum Haste {
    /// Ends the rate limit for writing.
    LogLate = 1,
    /// Ends the rate limit for sending.
    HoldAtRisk = 2,
    /// Ends the pauses of writing.
    SpaceLow = 4,
    /// Ends both rate limits.
    QuorumWaits = 8,
}

#[derive(Debug)]
pub(crate) struct SpaceSignals {
    news: AtomicU8,
    haste: AtomicU8,
    backups_from: AtomicU64,
    /// The log that consensus keeps only for followers.
    held_bytes: AtomicU64,
    /// The transfer stage takes the news.
    transfer: Waker,
}

impl SpaceSignals {
    pub(crate) fn new(transfer: Waker) -> Self {
        Self {
            news: AtomicU8::new(0),
            haste: AtomicU8::new(0),
            backups_from: AtomicU64::new(0),
            held_bytes: AtomicU64::new(0),
            transfer,
        }
    }

    pub(crate) fn announce(&self, news: SpaceNews) {
        self.news.fetch_max(news as u8, Ordering::AcqRel);
        self.transfer.wake();
    }

    pub(crate) fn has_news(&self) -> bool {
        self.news.load(Ordering::Acquire) != 0
    }

    pub(crate) fn take_news(&self) -> Option<SpaceNews> {
        let taken = self.news.swap(0, Ordering::AcqRel);
        let all = [
            SpaceNews::Deadline,
            SpaceNews::Hold,
            SpaceNews::LogGrown,
            SpaceNews::SegmentRefused,
            SpaceNews::LogFull,
        ];
        all.into_iter().find(|news| *news as u8 == taken)
    }

    /// Announces an unchanged hold too: other programs use the volume without any news.
    pub(crate) fn report_held(&self, bytes: u64) {
        if self.held_bytes.swap(bytes, Ordering::Relaxed) > 0 || bytes > 0 {
            self.announce(SpaceNews::Hold);
        }
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_backups_from(&self, index: Index) {
        self.backups_from.store(index, Ordering::Relaxed);
    }

    /// Whether a backup has to release the snapshot of this index.
    pub(crate) fn ends_backup_of(&self, index: Index) -> bool {
        index < self.backups_from.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, reason: Haste, holds: bool) {
        if holds {
            self.haste.fetch_or(reason as u8, Ordering::Relaxed);
        } else {
            self.haste.fetch_and(!(reason as u8), Ordering::Relaxed);
        }
    }

    pub(crate) fn has(&self, reason: Haste) -> bool {
        self.haste.load(Ordering::Relaxed) & reason as u8 != 0
    }
}
