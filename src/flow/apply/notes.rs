//! Writes notes for the subscribers: facts about applied entries that the log lacks, such as outputs (`storage/src/feed`).
//!
//! Invariants: an entry's notes are written before it is published as applied, and durable before a snapshot or checkpoint that contains it.

use storage::StorageError;
use storage::feed::FeedFlush;

use crate::error::Fault;
use crate::flow::apply::Apply;
use crate::flow::apply::history::stamp_in;
use crate::state_machine::EntryStamp;

impl Apply {
    /// Writes the notes up to the last applied entry. A failure costs subscribers these entries on this node, and the group goes on: on a
    /// full disk it has to reach its next snapshot.
    #[inline(never)]
    pub(super) fn write_notes(&mut self) -> Result<(), Fault> {
        let (term, time_us) = (self.term, self.time_us);
        let stamp_of = |index| match index == self.applied {
            true => EntryStamp { term, time_us }.hash(),
            false => stamp_in(&self.reader, index).unwrap_or_default().hash(),
        };
        self.effects.feed.check().map_err(Fault::Storage)?;
        if let Err(error) = self.effects.feed.write(self.applied, stamp_of) {
            self.report_lost_notes(&error);
        }
        Ok(())
    }

    /// Makes the written notes durable on this thread. A state machine may make a checkpoint durable as soon as it gets one.
    pub(super) fn flush_notes(&mut self) {
        if let Some(Err(error)) = self.effects.feed.take_flush().map(FeedFlush::run) {
            self.report_lost_notes(&error);
        }
    }

    fn report_lost_notes(&mut self, error: &StorageError) {
        if let Some(suppressed) = self.log_limiter.allow(self.shared.clock.now_us(), 0) {
            self.shared.report_lost_notes(error, suppressed);
        }
    }

    pub(crate) fn release_memory(&mut self) {
        self.effects.feed.release_memory();
        self.leadership.release_memory();
    }
}
