//! The journal's jobs on its files: creating them, writing a batch, syncing when idle, and closing.
//! `thread.rs` decides when.

use std::io;
use std::sync::Arc;

use crate::backend::Dir;
use crate::journal::Inner;
use crate::journal::batch::Batch;
use crate::journal::format::{NAMES, STEP};
use crate::journal::state::Writing;
use crate::journal::writer::{self, Writer};
use crate::warnings::{OrWarn, Survived};

impl<D: Dir> Inner<D> {
    /// Creates the files. After a failure, the logs go on without a journal.
    pub(super) fn create(&self) {
        let mut writer = self.writer.lock();
        // A creation begins with the removal of any earlier files.
        assert!(writer.is_none(), "the journal's files are created twice");
        let is_shared = self.lock_state().status.is_shared();
        if !self.has_space(is_shared) || !is_shared && !self.is_worth_creating() {
            return self.lock_state().status.not_created();
        }
        // Many logs lose more without a journal than beside its zeros.
        let with_pauses = (!is_shared).then_some(self.thread.is_stopping());
        let created = Writer::create(&self.root, self.options.file_bytes, with_pauses);
        *writer = created.or_warn(Survived::JournalCreation, &self.root.path(NAMES[0]));
        if let Some(writer) = writer.as_mut() {
            self.flags.set_epoch(writer.epoch);
            let takes_direct = !self.direct.is_empty() && writer.allow_direct();
            self.set_takes_direct(&mut self.lock_state(), takes_direct);
        }
        self.lock_state().status.created(writer.is_some());
    }

    /// Writes a batch. Returns the file that has to be flushed, unless the batch has no entries.
    pub(super) fn write(
        self: &Arc<Self>,
        writer: &mut Option<Writer<D>>,
        batch: &mut Batch<D::File>,
    ) -> io::Result<Option<D::File>> {
        batch.flush_separately(&self.root, &self.flush_pool, self.flush_threads());
        if batch.count == 0 {
            return Ok(None); // Everything is in earlier batches, or failed.
        }
        self.lock_state().status.check()?;
        let writer = writer.as_mut().ok_or_else(writer::closed)?;
        let in_other = writer.end_of_other();
        if !writer.has_space(batch.bytes.len() + self.most_bytes())
            && self.lock_state().status.is_in_use()
        {
            // After a failed write-back, the other file cannot be reused. The logs then need the
            // rest of the present file to leave the journal.
            drop(self.write_back(in_other));
        }
        batch.live_from = self.lock_state().live.written_back();
        let confirmation = usize::from(self.lock_state().live.is_voided_by(batch)) * STEP as usize;
        if !writer.has_space(batch.bytes.len() + confirmation) {
            self.write_back(in_other)?;
            if self.lock_state().live.void_below() < in_other {
                self.mark(writer)?;
            }
            let void_below = self.lock_state().live.void_below();
            writer.turn_over(void_below);
            batch.live_from = self.lock_state().live.written_back();
            if !self.is_run_by_logs() {
                self.write_back_soon(writer.end_of_other());
            }
        }
        self.note_free_space(writer);
        let file = writer.write(batch)?;
        if self.lock_state().live.is_voided_by(batch) {
            return writer.confirm(batch.live_from).map(Some);
        }
        Ok(Some(file))
    }

    /// Records, durably, which entries are void by now.
    fn mark(&self, writer: &mut Writer<D>) -> io::Result<()> {
        let below = self.lock_state().live.written_back();
        writer.mark(below)?;
        self.lock_state().live.void(below);
        Ok(())
    }

    /// Reports the end of a batch to its logs.
    pub(super) fn finish(&self, batch: &mut Batch<D::File>, outcome: io::Result<()>) {
        let error = outcome.err().map(Arc::new);
        let mut state = self.lock_state();
        debug_assert_eq!(state.writing(), Writing::Thread, "a direct batch overlaps");
        debug_assert!(
            error.is_some() || batch.count == 0 || state.status.error().is_none(),
            "entry {} counts as durable in {:?}",
            batch.first,
            state.status
        );
        state.sequence.note_reported(batch);
        match &error {
            None => state.live.is_durable(batch),
            Some(error) => state.status.fail(error.clone()),
        }
        batch.complete(&self.root, error.as_ref(), false);
        state.waiters.wake();
        let voided = std::mem::take(state.live.files_to_close());
        drop(state);
        batch.wake_logs();
        drop(voided);
    }

    /// For idle moments, called again and again: writes everything back, and then marks the entries
    /// as void. The next start has nothing to do then, and no log's file stays open here.
    pub(super) fn sync_idle(self: &Arc<Self>) {
        let mut state = self.lock_state();
        let next = state.sequence.next();
        if state.live.is_clean() || !state.status.is_in_use() {
            return;
        }
        if state.live.written_back() < next {
            drop(state);
            return self.write_back_soon(next);
        }
        if state.is_running() {
            state.sequence.submit_mark();
        }
        self.begin_due(state, false);
    }

    pub(super) fn close(self: &Arc<Self>) -> io::Result<()> {
        self.stop();
        if !D::BACKGROUND {
            self.run_until_asleep();
        }
        while self.lock_state().writing() == Writing::Direct {
            self.poll_direct(true);
        }
        while self.lock_state().writing() == Writing::ToRepeat {
            self.repeat_direct();
        }
        if self.writer.lock().take().is_none() {
            return Ok(());
        }
        let next = self.lock_state().sequence.next();
        self.write_back(next)?;
        self.clear_flags()?;
        writer::remove(&self.root)?;
        let mut state = self.lock_state();
        state.live.void(next);
        state.live.files_to_close().clear();
        state.status.closed();
        Ok(())
    }

    /// Ends the thread, and prevents a creation of the files.
    pub(super) fn stop(&self) {
        self.lock_state().status.stop();
        self.thread.join();
    }
}
