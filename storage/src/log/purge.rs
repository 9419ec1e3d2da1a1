//! Purges segments from the front of the log, and keeps some of their files for reuse
//! (`preallocate.rs`).
//!
//! Invariant: purged segments leave the log one by one, each durably before the next, so that a
//! crash leaves no gap.
//!
//! `purge_before` drops whole segments from the front, one at a time, each durably: the segment's
//! header becomes "spare". First, the first record of the segment that becomes the new front must
//! be durable, since only then is its header durable too; otherwise a power failure could leave no
//! segment in use. At most four purged segments are kept for reuse (new number in the header,
//! flush, rename); the others are removed, and those that are shorter than the next segment should
//! be. A segment that a reader or a slice still holds is not reused. Its old bytes need no erasing:
//! their indexes are below any later `base`, and their markers name another number.
//!
//! The short first segments leave too few files to reuse. So while a log still begins with them and
//! has a snapshot, it keeps a second spare of full length, if the disk has space for 16 of them. A
//! log under steady load then creates no file after its first purge.

use std::collections::VecDeque;

use crate::backend::Dir;
use crate::error::{Doing, StorageError};
use crate::log::preallocate::{Segment, SegmentFactory};
use crate::log::segment::segment_name;
use crate::warnings::{Survived, warn};

/// Purged segments kept for reuse; any more are removed. By default a snapshot purges as many, so a
/// log under steady load creates no new files.
const MAX_IDLE: usize = 4;

impl<D: Dir> SegmentFactory<D> {
    /// Takes a purged segment that neither a reader nor a slice holds.
    pub(super) fn take_unread(&mut self) -> Option<Segment<D::File>> {
        // Only this list can share these views, so an unread one stays unread.
        let at = self.idle.iter().position(|s| !s.view.is_read())?;
        self.idle.remove(at)
    }

    /// Removes the purged segments that are too short by now.
    pub(super) fn remove_short(&mut self) -> Result<(), StorageError> {
        let is_short = |s: &Segment<_>| (s.view.map.len() as u64) < self.wanted_bytes;
        while let Some(at) = self.idle.iter().position(is_short) {
            let segment = self.idle.remove(at).expect("it was found there");
            self.remove(&segment)?;
        }
        Ok(())
    }

    /// Removes a segment from the front of the log, durably.
    pub(super) fn retire(&mut self, segment: Segment<D::File>) {
        self.retiring.push_back(segment);
        self.retire_waiting();
    }

    /// Retires the waiting segments one by one, in order.
    pub(super) fn retire_waiting(&mut self) {
        while self.failed.is_none()
            && let Some(mut segment) = self.retiring.pop_front()
        {
            match segment.file.open() {
                Err(error) if error.is_exhausted() => {
                    warn(Survived::Open, segment.file.path(), &error);
                    self.retiring.push_front(segment);
                    return;
                }
                Err(error) => self.failed = Some(Box::new(error)),
                Ok(_) => self.failed = self.try_retire(segment).err().map(Box::new),
            }
            if let Some(error) = &self.failed {
                warn(Survived::Purge, &self.dir.path("log"), error);
            }
        }
    }

    fn try_retire(&mut self, mut segment: Segment<D::File>) -> Result<(), StorageError> {
        segment.view.lease.leave();
        let len = segment.view.map.len() as u64;
        if !(self.wanted_bytes..=self.segment_bytes).contains(&len) {
            return self.remove(&segment);
        }
        let seq = segment.view.seq;
        self.write_spare_header(segment.file.file(), seq, len)?;
        segment.file.close(&self.dir, segment_name(seq));
        self.idle.push_back(segment);
        if self.idle.len() > MAX_IDLE {
            // Prefer one that is still read, because it cannot be reused soon.
            let read = self.idle.iter().position(|s| s.view.is_read());
            let segment = self
                .idle
                .remove(read.unwrap_or(0))
                .expect("it was found there");
            self.remove(&segment)?;
        }
        Ok(())
    }

    pub(super) fn remove(&self, segment: &Segment<D::File>) -> Result<(), StorageError> {
        self.remove_name(segment)?;
        self.sync_names()
    }

    fn remove_name(&self, segment: &Segment<D::File>) -> Result<(), StorageError> {
        segment.view.unmap_in_background(&self.dir);
        let name = segment_name(segment.view.seq);
        self.dir
            .remove(&name)
            .doing("remove", &self.dir.path(&name))
    }

    /// Removes the files of a whole log, durably. They are not reused: they may hold records above
    /// the index at which the new log begins, and one of those could return after a new record.
    pub(super) fn clear(&self, segments: &VecDeque<Segment<D::File>>) -> Result<(), StorageError> {
        if let Some(failed) = &self.failed {
            return Err((**failed).clone());
        }
        for segment in segments.iter().rev() {
            self.remove_name(segment)?;
        }
        self.sync_names()
    }
}
