//! The lock of the journal's state (`state.rs`), and what a thread does that finds it taken. The
//! *owner* is the thread that has the lock.
//!
//! While direct batches run, only the thread that appends uses the state regularly. The journal's
//! thread locks the state between the steps of its own batches, and other threads do for a file
//! that leaves the journal. Both wait for the lock. The thread that appends never does
//! (`combiner.rs`):
//!
//! | the thread that appends wants to | while another thread owns the state |
//! |---|---|
//! | submit a batch | the owner submits the batch, or wakes the journal's thread |
//! | report the end of a direct write | the owner reports the end |
//! | add the flush of a log | the owner wakes the log, whose next poll tries again |
//! | know whether a flush may overlap, or a journal exists | a watermark has the answer |
//!
//! A thread that has waited for the lock begins no direct write when it unlocks. Such a thread may
//! flush a file next, and the kernel posts the end of a write only once its submitter runs again.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, MutexGuard};

use crate::backend::ticket::Ticket;
use crate::backend::{Dir, File};
use crate::combiner::Combiner;
use crate::journal::Inner;
use crate::journal::batch::Batch;
use crate::journal::names::NameFilter;
use crate::journal::requests::{Handed, Requests};
use crate::journal::state::{JournalState, Writing};

/// The journal's state, and the ways to reach it without its lock.
pub(super) struct SharedState<F> {
    combiner: Combiner<JournalState<F>>,
    /// Used only while another thread owns the state, since a send may allocate.
    handed: Sender<Handed>,
    /// A batch was submitted since the last pass.
    is_submitted: AtomicBool,
    /// Watermarks, which each owner writes when it unlocks the state. A submission would change
    /// something; the files exist or are being created; a flush may join the batches below this
    /// number.
    needs_submit: AtomicBool,
    has_files: AtomicBool,
    joinable_below: AtomicU64,
}

/// The journal's state, owned by this thread. A drop does the work that other threads have left.
pub(super) struct StateGuard<'a, D: Dir> {
    inner: &'a Inner<D>,
    /// `None` only during the drop.
    guard: Option<MutexGuard<'a, JournalState<D::File>>>,
    /// The lock belongs to [`Inner::make_due_passes`], which goes on by itself.
    is_pass: bool,
    /// This thread may begin a direct write for other threads.
    may_write: bool,
}

impl<F: File> SharedState<F> {
    pub(super) fn new(names: Arc<NameFilter>) -> Self {
        let (handed, received) = mpsc::channel();
        Self {
            combiner: Combiner::new(JournalState::new(Requests::new(received), names)),
            handed,
            is_submitted: AtomicBool::new(false),
            needs_submit: AtomicBool::new(true),
            has_files: AtomicBool::new(false),
            joinable_below: AtomicU64::new(0),
        }
    }

    /// Whether the journal is in use, or is being created.
    pub(super) fn has_files(&self) -> bool {
        self.has_files.load(Ordering::Relaxed)
    }

    /// Whether the batch with this number has begun, and another may join the batches in flight.
    pub(super) fn may_join(&self, batch: u64) -> bool {
        batch < self.joinable_below.load(Ordering::Relaxed)
    }

    fn publish(&self, state: &JournalState<F>) {
        let needs_submit = !state.requests.has_submitter() || !state.sequence.batch().is_empty();
        self.needs_submit.store(needs_submit, Ordering::Relaxed);
        let has_files = state.status.is_creating() || state.status.is_in_use();
        self.has_files.store(has_files, Ordering::Relaxed);
        let has_capacity = state.flights.has_capacity();
        let below = if has_capacity {
            state.sequence.taken()
        } else {
            0
        };
        self.joinable_below.store(below, Ordering::Relaxed);
    }
}

impl<D: Dir> Inner<D> {
    /// Waits for the state.
    #[track_caller]
    pub(super) fn lock_state(&self) -> StateGuard<'_, D> {
        self.own(self.state.combiner.wait_and_take(), false)
    }

    /// Takes the state, unless another thread has it.
    pub(super) fn try_lock_state(&self) -> Option<StateGuard<'_, D>> {
        Some(self.own(self.state.combiner.try_take()?, true))
    }

    fn own<'a>(
        &'a self,
        mut guard: MutexGuard<'a, JournalState<D::File>>,
        may_write: bool,
    ) -> StateGuard<'a, D> {
        self.write_back.report(&mut guard);
        StateGuard {
            inner: self,
            guard: Some(guard),
            is_pass: false,
            may_write,
        }
    }

    /// Begins a batch with what the logs have asked for, at once or when the batches in flight
    /// allow.
    pub(super) fn submit(&self) {
        self.submit_as(true);
    }

    /// Without `may_write`, leaves a direct write to the journal's thread.
    pub(super) fn submit_as(&self, may_write: bool) {
        if self.state.needs_submit.load(Ordering::Relaxed) {
            self.state.is_submitted.store(true, Ordering::Relaxed);
            self.state.combiner.request();
            self.make_due_passes(may_write);
        }
    }

    /// Whether a direct write runs, or may begin without another call.
    pub(super) fn is_writing_directly(&self) -> bool {
        self.try_lock_state().is_none_or(|state| {
            let is_due = state.sequence.is_due() || self.state.is_submitted.load(Ordering::Relaxed);
            state.writing() == Writing::Direct || state.flights.takes_direct() && is_due
        })
    }

    /// Leaves work to the owner.
    pub(super) fn hand_over(&self, handed: Handed) {
        let sent = self.state.handed.send(handed);
        sent.expect("the state has the receiver");
        self.state.combiner.request();
        self.make_due_passes(true);
    }

    /// Has a log woken when the state was released.
    pub(super) fn wake_when_free(&self, ticket: &Arc<Ticket>) {
        if !ticket.is_deferred.swap(true, Ordering::AcqRel) {
            self.hand_over(Handed::Deferred(ticket.clone()));
        }
    }

    /// Releases the state, and reports the batches that have ended.
    pub(super) fn report_ended(&self, state: StateGuard<'_, D>) {
        self.state.combiner.request();
        drop(state);
    }

    /// Does the work that was requested, until there is none or another thread has the state.
    fn make_due_passes(&self, may_write: bool) {
        let (mut reported, mut deferred) = (None, Vec::<Arc<Ticket>>::new());
        while let Some(guard) = self.state.combiner.take_due() {
            let mut state = self.own(guard, may_write);
            state.is_pass = true;
            state.flights.spare().extend(reported.take());
            while let Some(handed) = state.requests.take_handed() {
                match handed {
                    Handed::Written(slot, outcome) => self.end_write(&mut state, slot, outcome),
                    Handed::Deferred(ticket) => deferred.push(ticket),
                }
            }
            reported = self.pass(state);
        }
        for ticket in deferred {
            ticket.is_deferred.swap(false, Ordering::AcqRel);
            ticket.wake();
        }
    }

    /// Reports the oldest batch if it has ended, and returns its memory. Otherwise begins the next
    /// batch if that is due.
    fn pass(&self, mut state: StateGuard<'_, D>) -> Option<Batch<D::File>> {
        if let Some(mut batch) = self.complete_oldest(&mut state) {
            self.state.combiner.request();
            drop(state); // The callbacks of the logs make system calls.
            batch.wake_logs();
            return Some(batch);
        }
        let (mut begins, mut wakes) = (false, false);
        if state.flights.take_has_ended_writes() {
            let has_job =
                !state.live.files_to_close().is_empty() || state.writing() == Writing::ToRepeat;
            begins = true;
            wakes = state.waiters.wake() || has_job;
        }
        if self.state.is_submitted.swap(false, Ordering::Relaxed) {
            state.requests.note_submitter();
            if !state.sequence.batch().is_empty() {
                state.sequence.submit();
                begins = true;
                // The thread sees to the end of the direct write before its own batch, in case no
                // other thread reaps.
                wakes |=
                    state.writing() == Writing::Direct && !state.sequence.batch().has_only_writes();
            }
        }
        if begins && state.may_write {
            self.begin_due(state, wakes);
        } else if begins {
            // Otherwise the end of the running write begins the batch, or the next submission.
            wakes |= state.sequence.is_due() && state.writing() == Writing::Nothing;
            drop(state);
            if wakes {
                self.thread.wake();
            }
        }
        None
    }
}

impl<D: Dir> Deref for StateGuard<'_, D> {
    type Target = JournalState<D::File>;

    fn deref(&self) -> &Self::Target {
        self.guard.as_ref().expect("taken only by drop")
    }
}

impl<D: Dir> DerefMut for StateGuard<'_, D> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.guard.as_mut().expect("taken only by drop")
    }
}

impl<D: Dir> Drop for StateGuard<'_, D> {
    fn drop(&mut self) {
        self.inner.state.publish(self);
        self.guard = None;
        if !self.is_pass && !std::thread::panicking() {
            self.inner.make_due_passes(self.may_write);
        }
    }
}
