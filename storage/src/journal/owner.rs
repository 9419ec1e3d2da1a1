//! Who owns the journal's state (`gathered.rs`), and what a thread does that finds it taken.
//!
//! While direct rounds run, the thread that appends is its only regular user. The journal's thread
//! takes it between the steps of its own rounds, and others for a file that leaves the journal.
//! These wait for it. The thread that appends never does (`combiner.rs`):
//!
//! | it wants to | while another thread has the state |
//! |---|---|
//! | submit a round | the holder does that, or wakes the journal's thread |
//! | report the end of a direct write | the holder does that |
//! | add the flush of a log | the holder wakes the log, whose next poll tries again |
//! | know whether a flush may overlap, or a journal exists | it reads a watermark |
//!
//! A thread that has waited for the state begins no direct write when it releases it. It may flush
//! a file next, and the kernel posts the end of a write only once its submitter runs again.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, MutexGuard};

use crate::combiner::Combiner;
use crate::journal::Core;
use crate::journal::gathered::{Gathered, Handed, Phase, Writing};
use crate::journal::round::Round;
use crate::medium::Dir;
use crate::medium::ticket::Ticket;

/// The journal's state, and the ways to reach it without holding it.
pub(super) struct SharedState<F> {
    gathered: Combiner<Gathered<F>>,
    /// Used only while another thread holds the state. Only then can it allocate.
    handed: Sender<Handed>,
    /// A round was submitted since the last pass.
    is_submitted: AtomicBool,
    /// Watermarks, which each holder writes when it releases the state. A submission would change
    /// something; the files exist or are being created; a flush may join the rounds below this
    /// number.
    needs_submit: AtomicBool,
    has_files: AtomicBool,
    joinable_below: AtomicU64,
}

/// The journal's state, held by this thread. Dropping it does the work that others have left.
pub(super) struct GatheredLock<'a, D: Dir> {
    core: &'a Core<D>,
    /// `None` only while it is being dropped.
    held: Option<MutexGuard<'a, Gathered<D::File>>>,
    /// It belongs to [`Core::make_due_passes`], which goes on by itself.
    is_pass: bool,
    /// This thread may begin a direct write for others.
    may_write: bool,
}

impl<F> SharedState<F> {
    pub(super) fn new(gathered: Gathered<F>, handed: Sender<Handed>) -> Self {
        Self {
            gathered: Combiner::new(gathered),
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

    /// Whether the round with this number has begun, and another may join those in flight.
    pub(super) fn may_join(&self, round: u64) -> bool {
        round < self.joinable_below.load(Ordering::Relaxed)
    }

    fn publish(&self, gathered: &Gathered<F>) {
        let needs_submit = !gathered.has_submitter || !gathered.round.is_empty();
        self.needs_submit.store(needs_submit, Ordering::Relaxed);
        let has_files = matches!(gathered.phase, Phase::Creating | Phase::InUse);
        self.has_files.store(has_files, Ordering::Relaxed);
        let has_room = gathered.flights.has_room();
        let below = if has_room { gathered.rounds_taken } else { 0 };
        self.joinable_below.store(below, Ordering::Relaxed);
    }
}

impl<D: Dir> Core<D> {
    /// Waits for the state.
    #[track_caller]
    pub(super) fn gathered(&self) -> GatheredLock<'_, D> {
        self.hold(self.state.gathered.wait_and_take(), false)
    }

    /// Takes the state, unless another thread has it.
    pub(super) fn try_gathered(&self) -> Option<GatheredLock<'_, D>> {
        Some(self.hold(self.state.gathered.try_take()?, true))
    }

    fn hold<'a>(
        &'a self,
        mut held: MutexGuard<'a, Gathered<D::File>>,
        may_write: bool,
    ) -> GatheredLock<'a, D> {
        self.write_back.report(&mut held);
        GatheredLock {
            core: self,
            held: Some(held),
            is_pass: false,
            may_write,
        }
    }

    /// Begins a round with what the logs have asked for, at once or when those in flight let it.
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
            let is_due = gathered.is_due || self.state.is_submitted.load(Ordering::Relaxed);
            gathered.writing() == Writing::Direct || gathered.takes_direct && is_due
        })
    }

    /// Leaves something to the thread that holds the state.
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
        while let Some(held) = self.state.gathered.take_due() {
            let mut gathered = self.hold(held, may_write);
            gathered.is_pass = true;
            gathered.flights.spare.extend(reported.take());
            while let Ok(handed) = gathered.handed.try_recv() {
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
        if std::mem::take(&mut gathered.has_ended_writes) {
            let has_job = !gathered.to_close.is_empty() || gathered.writing() == Writing::ToRepeat;
            begins = true;
            wakes = gathered.wake_waiters() || has_job;
        }
        if self.state.is_submitted.swap(false, Ordering::Relaxed) {
            gathered.has_submitter = true;
            if !gathered.round.is_empty() {
                gathered.is_due = true;
                begins = true;
                // The thread sees to the end of the direct write before its own round, in case no
                // other thread reaps.
                wakes |= gathered.writing() == Writing::Direct && !gathered.round.has_only_writes();
            }
        }
        if begins && gathered.may_write {
            self.begin_due(gathered, wakes);
        } else if begins {
            // Otherwise the end of the running write begins the round, or the next submission.
            wakes |= gathered.is_due && gathered.writing() == Writing::Nothing;
            drop(gathered);
            if wakes {
                self.wake_thread();
            }
        }
        None
    }
}

impl<D: Dir> Deref for GatheredLock<'_, D> {
    type Target = Gathered<D::File>;

    fn deref(&self) -> &Self::Target {
        self.held.as_ref().expect("taken only by drop")
    }
}

impl<D: Dir> DerefMut for GatheredLock<'_, D> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.held.as_mut().expect("taken only by drop")
    }
}

impl<D: Dir> Drop for GatheredLock<'_, D> {
    fn drop(&mut self) {
        self.core.state.publish(self);
        self.held = None;
        if !self.is_pass && !std::thread::panicking() {
            self.core.make_due_passes(self.may_write);
        }
    }
}
