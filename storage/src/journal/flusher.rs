//! The flushes of one log, by its own files or through the journal.
//!
//! Flushes that run at the same time have this order, in which they are also reported: one that
//! settles the log, those in the journal, and one of the log's own files. The kernel tells a failed
//! write to only one of two flushes of a file. That is safe only after a flush that settles,
//! because it acknowledges nothing.

use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fmt, io};

use crate::journal::flags::Flag;
use crate::journal::gathered::Phase;
use crate::journal::overlap::MAX_ROUNDS;
use crate::journal::pace::Pace;
use crate::journal::{Journal, JournaledFile, locked};
use crate::medium::ticket::Ticket;
use crate::medium::{Dir, File, FlushError, FlushOptions, Flusher, OnComplete};

/// Flushes the files of one log: by themselves, or through the journal.
pub struct JournaledFlusher<D: Dir> {
    own: D::Flusher,
    /// Takes over a running flush that settles the log, so that `own` is free for records.
    second: Option<Box<D::Flusher>>,
    journal: Option<Arc<Journal<D>>>,
    on_complete: Option<OnComplete>,
    /// Made when it is first needed.
    ticket: Option<Arc<Ticket>>,
    sync: bool,
    incarnation: u64,
    pace: Pace,
    /// The file with the log's flag "needs the journal".
    meta: Option<D::File>,
    running: Running,
}

/// The flushes that are not reported yet.
#[derive(Debug, Default)]
struct Running {
    in_second: bool,
    in_journal: u8,
    in_own: bool,
    /// The flush in `own` sets the flag "needs the journal".
    sets_flag: bool,
}

impl Running {
    fn is_empty(&self) -> bool {
        !self.in_second && self.in_journal == 0 && !self.in_own
    }
}

impl<D: Dir> JournaledFlusher<D> {
    pub(super) fn new(
        own: D::Flusher,
        journal: Option<Arc<Journal<D>>>,
        options: &FlushOptions,
    ) -> Self {
        Self {
            own,
            second: None,
            journal,
            on_complete: options.on_complete.clone(),
            ticket: None,
            sync: options.sync,
            incarnation: options.incarnation,
            pace: Pace::default(),
            meta: None,
            running: Running::default(),
        }
    }

    /// Returns whether the journal has taken the flush.
    fn gather(&mut self, files: &[JournaledFile<D>]) -> bool {
        let Some(journal) = self.journal.as_ref().filter(|_| self.sync) else {
            return false;
        };
        let journal = &journal.0;
        if self.running.is_empty() {
            journal.flushing.fetch_add(1, Ordering::Relaxed);
        }
        let new = || Ticket::new(self.on_complete.clone());
        let ticket = self.ticket.get_or_insert_with(new);
        let is_taken = journal.gather((self.incarnation, &mut self.pace), files, ticket);
        if is_taken && journal.is_run_by_logs() {
            journal.turn(false);
        }
        is_taken
    }

    fn poll_journal(&self, wait: bool) -> Option<Result<(), FlushError>> {
        let (journal, ticket) = (&self.journal.as_ref()?.0, self.ticket.as_ref()?);
        let has_ended = || ticket.left() < self.running.in_journal.into();
        if wait {
            journal.wait(has_ended, true);
        } else if journal.is_run_by_logs() {
            journal.turn(false);
        }
        has_ended().then(|| ticket.outcome())
    }

    /// The log no longer counts as flushing.
    fn end(&self) {
        if let Some(journal) = self.journal.as_ref().filter(|_| self.sync) {
            journal.0.flushing.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl<D: Dir> Flusher for JournaledFlusher<D> {
    type File = JournaledFile<D>;

    fn start(&mut self, files: &mut Vec<JournaledFile<D>>) -> io::Result<()> {
        if std::mem::take(&mut self.running.in_own) {
            let second = self.second.as_deref_mut();
            let second = second.expect("a flush was started while one runs");
            std::mem::swap(&mut self.own, second);
            self.running.in_second = true;
        }
        if self.gather(files) {
            self.running.in_journal += 1;
            files.clear();
            return Ok(());
        }
        self.running.in_own = true;
        self.running.sets_flag = self.pace.flag.is_due;
        let inner = files.drain(..).map(|file| {
            file.take_written();
            file.inner
        });
        match &self.journal {
            Some(journal) => {
                let flagged = self.meta.as_ref().filter(|_| self.pace.flag.is_due);
                if let Some(meta) = flagged {
                    journal.0.set_flag(&mut self.pace.flag, meta)?;
                }
                let mut files = locked(&journal.0.files);
                files.extend(inner);
                if let Some(meta) = flagged
                    && files.iter().all(|file| file.path() != meta.path())
                {
                    files.push(meta.clone());
                }
                self.own.start(&mut files)
            }
            None => self.own.start(&mut inner.collect()),
        }
    }

    fn set_meta(&mut self, meta: &JournaledFile<D>) {
        (self.meta, self.pace.flag) = (Some(meta.inner.clone()), Flag::new(false));
    }

    fn may_overlap(&mut self, only_settles: bool) -> bool {
        if !self.running.in_own {
            let has_room = |journal: &Arc<Journal<D>>| journal.0.may_overlap(&self.pace);
            return self.pace.overlaps
                && usize::from(self.running.in_journal) < MAX_ROUNDS
                && self.journal.as_ref().is_some_and(has_room);
        }
        if only_settles && self.second.is_none() {
            self.second = self.own.sibling().map(Box::new);
        }
        only_settles && !self.running.sets_flag && self.second.is_some()
    }

    fn overlaps(&self) -> bool {
        self.pace.overlaps
    }

    fn poll(&mut self, wait: bool) -> Option<Result<(), FlushError>> {
        let outcome;
        if self.running.in_second {
            outcome = self.second.as_mut()?.poll(wait)?;
            self.running.in_second = false;
        } else if self.running.in_journal > 0 {
            outcome = self.poll_journal(wait)?;
            self.running.in_journal -= 1;
        } else if self.running.in_own {
            outcome = self.own.poll(wait)?;
            self.running.in_own = false;
        } else {
            return None;
        }
        if self.running.is_empty() {
            self.end();
        }
        Some(outcome)
    }

    fn completion_fd(&self) -> Option<RawFd> {
        self.own.completion_fd()
    }

    fn has_journal(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| {
            matches!(journal.0.gathered().phase, Phase::Creating | Phase::InUse)
        })
    }

    fn direct_flushes(&self) -> u64 {
        let count = |ticket: &Arc<Ticket>| ticket.direct_flushes.load(Ordering::Relaxed);
        self.ticket.as_ref().map_or(0, count)
    }

    fn backend(&self) -> &'static str {
        self.own.backend()
    }
}

impl<D: Dir> fmt::Debug for JournaledFlusher<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JournaledFlusher")
            .field("running", &self.running)
            .finish_non_exhaustive()
    }
}

impl<D: Dir> Drop for JournaledFlusher<D> {
    fn drop(&mut self) {
        if !self.running.is_empty() {
            self.end();
        }
    }
}
