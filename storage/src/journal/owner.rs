//! The lock of the journal's state (`gathered.rs`), and what a thread does that finds it taken. The
//! *owner* is the thread that has the lock.
//!
//! While direct rounds run, only the thread that appends uses the state regularly. The journal's
//! thread locks the state between the steps of its own rounds, and other threads do for a file that
//! leaves the journal. Both wait for the lock. The thread that appends never does (`combiner.rs`):
//!
//! | the thread that appends wants to | while another thread owns the state |
//! |---|---|
//! | submit a round | the owner submits the round, or wakes the journal's thread |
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

use crate::combiner::Combiner;
use crate::journal::Inner;
use crate::journal::gathered::{Gathered, Writing};
use crate::journal::names::NameFilter;
use crate::journal::requests::{Handed, Requests};
use crate::journal::round::Round;
use crate::medium::ticket::Ticket;
use crate::medium::{Dir, File};

/// The journal's state, and the ways to reach it without its lock.
pub(super) struct SharedState<F> {
    gathered: Combiner<Gathered<F>>,
    /// Used only while another thread owns the state, since a send may allocate.
    handed: Sender<Handed>,
    /// A round was submitted since the last pass.
    is_submitted: AtomicBool,
    /// Watermarks, which each owner writes when it unlocks the state. A submission would change
    /// something; the files exist or are being created; a flush may join the rounds below this
    /// number.
    needs_submit: AtomicBool,
    has_files: AtomicBool,
    joinable_below: AtomicU64,
}

/// The journal's state, owned by this thread. A drop does the work that other threads have left.
pub(super) struct GatheredLock<'a, D: Dir> {
    inner: &'a Inner<D>,
    /// `None` only during the drop.
    guard: Option<MutexGuard<'a, Gathered<D::File>>>,
    /// The lock belongs to [`Inner::make_due_passes`], which goes on by itself.
    is_pass: bool,
    /// This thread may begin a direct write for other threads.
    may_write: bool,
}

impl<F: File> SharedState<F> {
    pub(super) fn new(names: Arc<NameFilter>) -> Self {
        let (handed, received) = mpsc::channel();
        Self {
            gathered: Combiner::new(Gathered::new(Requests::new(received), names)),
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

    /// Whether the round with this number has begun, and another may join the rounds in flight.
    pub(super) fn may_join(&self, round: u64) -> bool {
        round < self.joinable_below.load(Ordering::Relaxed)
    }

    fn publish(&self, gathered: &Gathered<F>) {
        let needs_submit =
            !gathered.requests.has_submitter() || !gathered.sequence.round().is_empty();
        self.needs_submit.store(needs_submit, Ordering::Relaxed);
        let has_files = gathered.status.is_creating() || gathered.status.is_in_use();
        self.has_files.store(has_files, Ordering::Relaxed);
        let has_room = gathered.flights.has_room();
        let below = if has_room {
            gathered.sequence.taken()
        } else {
            0
        };
        self.joinable_below.store(below, Ordering::Relaxed);
    }
}

impl<D: Dir> Inner<D> {
    /// Waits for the state.
    #[track_caller]
    pub(super) fn gathered(&self) -> GatheredLock<'_, D> {
        self.own(self.state.gathered.wait_and_take(), false)
    }

    /// Takes the state, unless another thread has it.
    pub(super) fn try_gathered(&self) -> Option<GatheredLock<'_, D>> {
        Some(self.own(self.state.gathered.try_take()?, true))
    }

    fn own<'a>(
        &'a self,
        mut guard: MutexGuard<'a, Gathered<D::File>>,
        may_write: bool,
    ) -> GatheredLock<'a, D> {
        self.write_back.report(&mut guard);
        GatheredLock {
            inner: self,
            guard: Some(guard),
            is_pass: false,
            may_write,
        }
    }

    /// Begins a round with what the logs have asked for, at once or when the rounds in flight
    /// allow.
    pub(super) fn submit(&self) {
        self.submit_as(true);
    }

    /// Without `may_write`, leaves a direct write to the journal's thread.
    pub(super) fn submit_as(&self, may_write: bool) {
        if self.state.needs_submit.load(Ordering::Relaxed) {
            self.state.is_submitted.store(true, Ordering::Relaxed);
            self.state.gathered.request();
            self.make_due_passes(may_write);
        }
    }

    /// Whether a direct write runs, or may begin without another call.
    pub(super) fn is_writing_directly(&self) -> bool {
        self.try_gathered().is_none_or(|gathered| {
            let is_due =
                gathered.sequence.is_due() || self.state.is_submitted.load(Ordering::Relaxed);
            gathered.writing() == Writing::Direct || gathered.flights.takes_direct() && is_due
        })
    }

    /// Leaves work to the owner.
    pub(super) fn hand_over(&self, handed: Handed) {
        let sent = self.state.handed.send(handed);
        sent.expect("the state has the receiver");
        self.state.gathered.request();
        self.make_due_passes(true);
    }

    /// Has a log woken when the state was released.
    pub(super) fn wake_when_free(&self, ticket: &Arc<Ticket>) {
        if !ticket.is_deferred.swap(true, Ordering::AcqRel) {
            self.hand_over(Handed::Deferred(ticket.clone()));
        }
    }

    /// Releases the state, and reports the rounds that have ended.
    pub(super) fn report_ended(&self, gathered: GatheredLock<'_, D>) {
        self.state.gathered.request();
        drop(gathered);
    }

    /// Does the work that was requested, until there is none or another thread has the state.
    fn make_due_passes(&self, may_write: bool) {
        let (mut reported, mut deferred) = (None, Vec::<Arc<Ticket>>::new());
        while let Some(guard) = self.state.gathered.take_due() {
            let mut gathered = self.own(guard, may_write);
            gathered.is_pass = true;
            gathered.flights.spare().extend(reported.take());
            while let Some(handed) = gathered.requests.take_handed() {
                match handed {
                    Handed::Written(slot, outcome) => self.end_write(&mut gathered, slot, outcome),
                    Handed::Deferred(ticket) => deferred.push(ticket),
                }
            }
            reported = self.pass(gathered);
        }
        for ticket in deferred {
            ticket.is_deferred.swap(false, Ordering::AcqRel);
            ticket.wake();
        }
    }

    /// Reports the oldest round if it has ended, and returns its memory. Otherwise begins the next
    /// round if that is due.
    fn pass(&self, mut gathered: GatheredLock<'_, D>) -> Option<Round<D::File>> {
        if let Some(mut round) = self.complete_oldest(&mut gathered) {
            self.state.gathered.request();
            drop(gathered); // The callbacks of the logs make system calls.
            round.wake_logs();
            return Some(round);
        }
        let (mut begins, mut wakes) = (false, false);
        if gathered.flights.take_has_ended_writes() {
            let has_job = !gathered.live.files_to_close().is_empty()
                || gathered.writing() == Writing::ToRepeat;
            begins = true;
            wakes = gathered.waiters.wake() || has_job;
        }
        if self.state.is_submitted.swap(false, Ordering::Relaxed) {
            gathered.requests.note_submitter();
            if !gathered.sequence.round().is_empty() {
                gathered.sequence.submit();
                begins = true;
                // The thread sees to the end of the direct write before its own round, in case no
                // other thread reaps.
                wakes |= gathered.writing() == Writing::Direct
                    && !gathered.sequence.round().has_only_writes();
            }
        }
        if begins && gathered.may_write {
            self.begin_due(gathered, wakes);
        } else if begins {
            // Otherwise the end of the running write begins the round, or the next submission.
            wakes |= gathered.sequence.is_due() && gathered.writing() == Writing::Nothing;
            drop(gathered);
            if wakes {
                self.thread.wake();
            }
        }
        None
    }
}

impl<D: Dir> Deref for GatheredLock<'_, D> {
    type Target = Gathered<D::File>;

    fn deref(&self) -> &Self::Target {
        self.guard.as_ref().expect("taken only by drop")
    }
}

impl<D: Dir> DerefMut for GatheredLock<'_, D> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.guard.as_mut().expect("taken only by drop")
    }
}

impl<D: Dir> Drop for GatheredLock<'_, D> {
    fn drop(&mut self) {
        self.inner.state.publish(self);
        self.guard = None;
        if !self.is_pass && !std::thread::panicking() {
            self.inner.make_due_passes(self.may_write);
        }
    }
}
