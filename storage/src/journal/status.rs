//! Whether the logs can use the journal, and when the journal's files are created.

use std::io;
use std::sync::Arc;

/// Flushes between a failed creation of the files and the next attempt.
const PAUSE: u32 = 100_000;

/// The journal counts as shared for so many flushes after many logs have flushed at the same time.
const SHARED_FOR: u32 = 1024;

#[derive(Debug, Default)]
enum Phase {
    /// The journal has no files.
    #[default]
    Missing,
    Creating,
    InUse,
    /// A file could not be written back, so its entries have to stay, or the host is ending. A log
    /// with entries leaves the journal with its next flush.
    Leaving,
    /// The journal could not be written. A log with entries cannot flush any more.
    Failed(Arc<io::Error>),
}

#[derive(Debug, Default)]
pub(super) struct Status {
    phase: Phase,
    is_stopped: bool,
    /// Flushes until the journal no longer counts as shared.
    shared_for: u32,
    /// Flushes until the files may be created.
    pause: u32,
}

impl Status {
    pub(super) fn is_missing(&self) -> bool {
        matches!(self.phase, Phase::Missing)
    }

    pub(super) fn is_creating(&self) -> bool {
        matches!(self.phase, Phase::Creating)
    }

    pub(super) fn is_in_use(&self) -> bool {
        matches!(self.phase, Phase::InUse)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// Whether many logs have flushed at the same time lately.
    pub(super) fn is_shared(&self) -> bool {
        self.shared_for > 0
    }

    /// The error with which the journal has failed.
    pub(super) fn error(&self) -> Option<&Arc<io::Error>> {
        match &self.phase {
            Phase::Failed(error) => Some(error),
            _ => None,
        }
    }

    /// Fails if the journal has failed.
    pub(super) fn check(&self) -> io::Result<()> {
        (self.error()).map_or(Ok(()), |it| Err(io::Error::new(it.kind(), it.clone())))
    }

    /// Counts a flush. `is_many`: many logs flush at this moment.
    pub(super) fn count_flush(&mut self, is_many: bool) {
        self.pause = self.pause.saturating_sub(1);
        self.shared_for = if is_many {
            SHARED_FOR
        } else {
            self.shared_for.saturating_sub(1)
        };
    }

    /// Whether the caller has to create the files.
    pub(super) fn should_create(&mut self) -> bool {
        let should = self.is_missing() && self.pause == 0;
        if should {
            self.phase = Phase::Creating;
            self.pause = PAUSE;
        }
        should
    }

    /// Ends the attempt to create the files. A journal that was stopped meanwhile stays unused.
    pub(super) fn created(&mut self, has_files: bool) {
        match self.phase {
            Phase::Creating if has_files => self.phase = Phase::InUse,
            Phase::Creating => self.phase = Phase::Missing,
            _ => {}
        }
    }

    /// No attempt was made. Few logs ask again after a while, but many would with each flush.
    pub(super) fn not_created(&mut self) {
        self.pause = self.shared_for;
        self.created(false);
    }

    /// Takes no more entries.
    pub(super) fn leave(&mut self) {
        if self.is_in_use() {
            self.phase = Phase::Leaving;
        }
    }

    pub(super) fn fail(&mut self, error: Arc<io::Error>) {
        self.phase = Phase::Failed(error);
    }

    /// Lets the thread end, and prevents a creation of the files.
    pub(super) fn stop(&mut self) {
        self.is_stopped = true;
        if self.is_missing() || self.is_creating() {
            self.closed();
        }
    }

    pub(super) fn closed(&mut self) {
        self.phase = Phase::Leaving;
    }
}
