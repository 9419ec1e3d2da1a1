//! Truncates the end of the log, so that no crash brings the truncated records back.
//!
//! The danger: records 13 and 14 of term 3 are truncated, record 13 of term 2 is written in the
//! place of the old 13, and the power fails before the rest of the old page is overwritten. If both
//! 13s have the same length, the old 14 of term 3 is exactly where recovery looks for the successor
//! of the new 13.
//!
//! Hence these steps, each durable before the next:
//! 1. Wait for the running flushes, and lower `durable` to the new end. A flush of truncated bytes
//!    says nothing about the bytes that take their place.
//! 2. Write the intent `truncate_after` to the meta file. From here on recovery finishes the
//!    truncation.
//! 3. Remove later segments, back to front, so that a gap never appears.
//! 4. In the segment where the log now ends, write a marker, and zeros over all old bytes after it.
//! 5. Clear the intent, before any new record can be reported durable.
//!
//! `tests/truncate.rs` cuts the power before every single operation of this.

use crate::backend::{Dir, File};
use crate::error::{Doing, StorageError};
use crate::files::data_loss;
use crate::files::meta::MetaState;
use crate::log::Log;
use crate::log::segment::segment_name;
use crate::log::tail_marker::{MARKER_LEN, MarkerKind};

/// Source of the zeros, written in pieces of this size.
static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

impl<D: Dir> Log<D> {
    /// Removes all records after `last_kept`, durably. Waits for the disk several times. The
    /// remaining records are durable afterwards. Readers see the new end at once.
    ///
    /// Only for records that were never committed.
    ///
    /// # Errors
    /// A write or flush failed, or the log failed earlier.
    ///
    /// # Panics
    /// If `last_kept` was purged already, or is inside a run of commands.
    pub fn truncate_after(&mut self, last_kept: u64) -> Result<(), StorageError> {
        self.check()?;
        let first = self.first();
        assert!(
            last_kept + 1 >= first,
            "truncating after {last_kept}, the log starts at {first}"
        );
        if last_kept >= self.last {
            return Ok(());
        }
        assert!(
            !self.reader().continues_run(last_kept + 1),
            "truncating after {last_kept}, which is inside a run"
        );
        let result = self.truncate(last_kept);
        self.poison_on_error(result)
    }

    fn truncate(&mut self, last_kept: u64) -> Result<(), StorageError> {
        self.finish_flushes()?;
        // From here on no reader finds the truncated records, and none of them counts as durable.
        self.published.set_written(last_kept);
        self.durable = self.durable.min(last_kept);
        let mut old_tail = self.tail;
        self.last = last_kept;

        self.save_meta(Some(last_kept))?;

        while self.segments.len() > 1
            && self
                .segments
                .back()
                .is_some_and(|s| s.view.base > last_kept)
        {
            let segment = self.segments.pop_back().expect("more than one");
            self.publish_list();
            let name = segment_name(segment.view.seq);
            self.dir
                .remove(&name)
                .doing("remove", &self.dir.path(&name))?;
            if self.sync {
                self.dir
                    .sync_dir("log")
                    .doing("flush the directory", &self.dir.path("log"))?;
            }
            old_tail = self.offset_of(segment.view.base);
            segment.view.unmap_in_background(&self.dir);
        }

        let segment = self.segments.back_mut().expect("a log has a segment");
        // The file may be closed, and will be written again.
        segment.file.open()?;
        self.tail = self.offset_of(last_kept + 1);
        let view = &self.segments.back().expect("a log has a segment").view;
        self.last_term = match last_kept.checked_sub(view.base) {
            None => view.prev_term,
            Some(_) => view.map.u64_at(self.offset_of(last_kept) as usize + 16),
        };
        view.index.cut(self.tail);
        self.write_tail(false, &[], last_kept, MarkerKind::Tail)?;
        let (file, end) = (
            self.segments.back().expect("as above").file.file(),
            old_tail + MARKER_LEN as u64,
        );
        let mut at = self.tail + MARKER_LEN as u64;
        while at < end {
            let len = ZEROS.len().min((end - at) as usize);
            file.write_at(at, &ZEROS[..len])
                .doing_at("write", file.path(), at)?;
            at += len as u64;
        }
        for segment in self.segments.iter_mut().filter(|segment| segment.dirty) {
            if self.sync {
                let path = segment.file.path();
                segment.file.file().sync().doing("flush", path)?;
            }
            segment.dirty = false;
        }
        self.durable = last_kept;

        self.lower_commit()?;
        self.save_meta(None)?;
        // The caller counts writes by the flushes that cover them. So the next flush has to report
        // this truncation, and a vote saved before it.
        self.report_due = true;
        Ok(())
    }

    /// Offset of the record with entry `index` in the last segment, or of the place where it would
    /// begin.
    fn offset_of(&self, index: u64) -> u64 {
        let view = &self.segments.back().expect("a log has a segment").view;
        match view.seek(index, u64::MAX) {
            Some((_, offset)) => offset,
            None => panic!("record {index} is missing from segment {}", view.seq),
        }
    }

    /// Writes the meta file with this intent, durably.
    fn save_meta(&mut self, truncate_after: Option<u64>) -> Result<(), StorageError> {
        self.meta.set(MetaState {
            truncate_after,
            ..self.meta.state()
        });
        self.write_meta()
    }

    /// Writes the current state to the meta file, durably.
    pub(crate) fn write_meta(&mut self) -> Result<(), StorageError> {
        self.meta.write()?;
        if self.sync {
            let file = &self.meta.file;
            file.sync().doing("flush", file.path())?;
        }
        self.meta.flushed();
        self.is_commit_dirty = false;
        Ok(())
    }

    /// Records, durably, that the loss recovery has ended: the log is complete again, and the vote
    /// is resolved ([`DataLoss`](crate::DataLoss)).
    ///
    /// Waits until the refetched records are durable.
    ///
    /// # Errors
    /// A write or flush failed. The next start may then find the directory still in loss recovery,
    /// which is safe.
    pub fn end_loss_recovery(&mut self) -> Result<(), StorageError> {
        self.check()?;
        let result = self
            .flush_all()
            .and_then(|()| data_loss::remove(&self.dir, self.sync));
        self.poison_on_error(result)
    }

    /// Records that the log lacks records that the node had acknowledged, up to `upto` and of terms
    /// up to `term`: it is an earlier copy. Every start reports that as
    /// [`Recovered::data_loss`](crate::Recovered::data_loss), until
    /// [`end_loss_recovery`](Log::end_loss_recovery). Not for a log that is in loss recovery
    /// already. Durable when it returns.
    ///
    /// # Errors
    /// A write or flush failed.
    pub fn lost_records(&mut self, upto: u64, term: u64) -> Result<(), StorageError> {
        self.check()?;
        let incarnation = self.identity.incarnation;
        let result =
            data_loss::create_for_lost_records(&self.dir, (upto, term), incarnation, self.sync);
        self.poison_on_error(result)
    }
}
