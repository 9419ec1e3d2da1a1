//! Reads the batch after a position from the log and its feed records.
//!
//! Invariant: nothing is delivered before the position is *verified*: it names this history, and
//! its entry is the one that this node has applied. By Raft's log matching, all earlier entries are
//! then the same too.

use std::sync::Arc;

use ringraft_session::{Position, PositionParts};
use storage::feed::{Cursor, FeedReadError, FeedRecordBatch, FeedRecords};
use storage::{Reader, Slice, record};

use crate::entry::KIND_TIMER;
use crate::feed::subscription::batch::AppliedBatch;
use crate::feed::subscription::error::SubscribeError;
use crate::feed::subscription::history::HistoryName;
use crate::flow::links::shared::Shared;
use crate::state_machine::{EntryStamp, Kind};
use crate::types::Index;

/// The most bytes of log in a batch, unless one entry has more.
const BATCH_BYTES: u64 = 256 << 10;

pub(super) struct FeedReader {
    pub(super) shared: Arc<Shared>,
    log: Reader,
    cursor: Cursor,
    position: PositionParts,
    is_verified: bool,
}

impl FeedReader {
    pub(super) fn new(shared: Arc<Shared>, position: Position) -> Result<Self, SubscribeError> {
        let log = shared.reader().clone();
        let last = log.written().max(shared.watermarks.applied.get());
        let mut reader = Self {
            shared,
            log,
            cursor: Cursor::default(),
            position: position.parts(),
            is_verified: false,
        };
        reader.verify_position(reader.last_applied())?;
        if reader.position.entry > last {
            return Err(SubscribeError::Future { last });
        }
        Ok(reader)
    }

    /// A further reader at a position that this reader, or one that was forked from it, has passed.
    /// `None` while the own position is not verified.
    #[cfg(feature = "typed")]
    pub(super) fn fork(&self, position: Position) -> Option<Self> {
        self.is_verified.then(|| Self {
            shared: self.shared.clone(),
            log: self.log.clone(),
            cursor: Cursor::default(),
            position: position.parts(),
            is_verified: true,
        })
    }

    pub(super) fn position(&self) -> Position {
        Position::from_parts(self.position)
    }

    /// Reads the next applied entries, which may have no items, and moves the position past them.
    pub(super) fn read(&mut self) -> Result<Option<AppliedBatch>, SubscribeError> {
        let (next, last) = (self.position().index(), self.last_applied());
        self.verify_position(last)?;
        let batch = (self.is_verified && next <= last).then(|| self.read_batch(next, last));
        // Checked afterwards: it is published before the log changes.
        if next < self.first_in_log() {
            return Err(self.compacted(next));
        }
        Ok(batch
            .transpose()?
            .inspect(|batch| self.position = batch.end))
    }

    /// Verifies the position, as soon as this node has applied its entry. Completes one that had
    /// only an index.
    fn verify_position(&mut self, last_applied: Index) -> Result<(), SubscribeError> {
        if self.is_verified {
            return Ok(());
        }
        let PositionParts {
            history,
            entry,
            stamp,
            ..
        } = self.position;
        match (history, HistoryName::of(&self.shared)) {
            (0, own) => {
                self.position.history = own
                    .filter(|_| last_applied > 0)
                    .map_or(0, HistoryName::pack)
            }
            (_, Some(own)) if own.matches(HistoryName::unpack(history)) => {}
            (_, Some(_)) => return Err(SubscribeError::OtherHistory),
            (_, None) => return Ok(()),
        }
        if entry > last_applied {
            return Ok(());
        }
        let in_snapshot = || self.shared.exports.stamp(entry).map(EntryStamp::hash);
        match self.stamp_in_log(entry).map(|it| it.or_else(in_snapshot)) {
            own if stamp == 0 => self.position.stamp = own.ok().flatten().unwrap_or(0),
            Ok(Some(own)) if own == stamp => {}
            Ok(Some(_)) => return Err(SubscribeError::OtherHistory),
            Ok(None) => return Err(self.compacted(entry + 1)),
            Err(damaged) => return Err(damaged),
        }
        self.is_verified = true;
        Ok(())
    }

    fn read_batch(&mut self, next: Index, last: Index) -> Result<AppliedBatch, SubscribeError> {
        let (last, _) = self.log.fit(next, last, BATCH_BYTES);
        let feed_records =
            self.feed_records(next, last.max(next))
                .map_err(|error| match error {
                    FeedReadError::Gap { next } => self.compacted(next),
                    FeedReadError::Io(error) => SubscribeError::damaged(next, &error),
                })?;
        let slice = self
            .log
            .slice_as_stored(next, feed_records.last, BATCH_BYTES);
        let slice = slice.ok_or_else(|| self.compacted(next + 1))?;
        let (entry, stamp) = self.verify_records(&slice, FeedRecords(&feed_records.bytes))?;
        Ok(AppliedBatch {
            slice,
            feed_records: feed_records.bytes,
            begin: self.position,
            end: PositionParts {
                history: HistoryName::of(&self.shared).map_or(0, HistoryName::pack),
                entry,
                stamp: stamp.hash(),
                items: PositionParts::ALL_ITEMS,
            },
            has_sessions: self.has_sessions(),
        })
    }

    /// The feed records of the entries from `first` to at most `last`.
    fn feed_records(
        &mut self,
        first: Index,
        last: Index,
    ) -> Result<FeedRecordBatch, FeedReadError> {
        let files = &self.shared.subscribers.feed_records;
        let feed_records = files.read(&mut self.cursor, first, last)?;
        if self.are_foreign(&feed_records) {
            let next = feed_records.last + 1;
            return Err(FeedReadError::Gap { next });
        }
        Ok(feed_records)
    }

    /// Whether the feed records were written for other entries than those in the log.
    fn are_foreign(&self, feed_records: &FeedRecordBatch) -> bool {
        feed_records.proof.is_some_and(|(index, stamp)| {
            index <= self.last_applied()
                && matches!(self.stamp_in_log(index), Ok(Some(own)) if own != stamp)
        })
    }

    /// Verifies the checksums, and that it is known of each timer's entry whether it has fired.
    /// Returns the last entry before any failure.
    fn verify_records(
        &mut self,
        slice: &Slice,
        mut feed_records: FeedRecords<'_>,
    ) -> Result<(Index, EntryStamp), SubscribeError> {
        let (mut rest, mut index, mut verified) = (slice.as_ref(), slice.first(), None);
        loop {
            let (record, len) = match record::decode(rest) {
                Ok(decoded) => decoded,
                Err(error) => {
                    return verified.ok_or_else(|| SubscribeError::damaged(index, &error));
                }
            };
            if record.header.kind == KIND_TIMER && !feed_records.any(|it| it.0 == index) {
                let known = self.shared.subscribers.first_applied.max(index + 1);
                return verified.ok_or_else(|| self.compacted(known));
            }
            // The commands of a run have the same term and time.
            let stamp = EntryStamp::of(&record.header);
            if record.last() >= slice.last() {
                return Ok((slice.last(), stamp));
            }
            verified = Some((record.last(), stamp));
            (rest, index) = (&rest[len..], record.last() + 1);
        }
    }

    /// The error that names the first entry from `from` on that can be delivered.
    fn compacted(&mut self, from: Index) -> SubscribeError {
        let first = self.first_available(from);
        SubscribeError::Compacted { first }
    }

    pub(super) fn first_available(&mut self, from: Index) -> Index {
        let mut first = from.max(self.first_in_log());
        while let Err(FeedReadError::Gap { next }) = self.feed_records(first, first) {
            first = next;
        }
        first
    }

    /// The log may hold another leader's entries up to a snapshot that is about to replace it.
    fn first_in_log(&self) -> Index {
        let watermarks = &self.shared.watermarks;
        watermarks.first.get().max(watermarks.restore.get() + 1)
    }

    /// A state on disk may be ahead of what the log has, or knows to be committed.
    fn last_applied(&self) -> Index {
        let watermarks = &self.shared.watermarks;
        let applied = watermarks.applied.get().min(watermarks.committed.get());
        applied.min(self.log.written())
    }

    /// The hash of an applied entry's stamp; `None` if the log no longer has the entry.
    fn stamp_in_log(&self, index: Index) -> Result<Option<u64>, SubscribeError> {
        let slice = self.log.slice_as_stored(index, index, 0);
        let Some(slice) = slice.filter(|_| index >= self.first_in_log()) else {
            return Ok(None);
        };
        match record::decode(slice.as_ref()) {
            Ok((record, _)) => Ok(Some(EntryStamp::of(&record.header).hash())),
            Err(error) => Err(SubscribeError::damaged(index, &error)),
        }
    }

    fn has_sessions(&self) -> bool {
        self.shared.identity.machine.kind == Kind::Sessions as u16
    }
}
