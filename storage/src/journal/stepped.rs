//! A journal on a storage backend without threads. Callers take the steps of its thread
//! (`thread.rs`), and of its write-back.
//!
//! After [`Journal::start`], the logs take the steps at each flush or poll. A [`SteppedJournal`]
//! leaves the steps to its owner, such as a simulator. In both cases the thread takes no step while
//! it would sleep, so a lost wake-up shows.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::backend::Dir;
use crate::journal::state::Writing;
use crate::journal::thread::{IDLE_TIMEOUT, Next, Progress};
use crate::journal::waiters::Waiter;
use crate::journal::{Inner, Journal, JournalOptions};
use crate::lock::Mutex;

/// The event that the thread of a [`SteppedJournal`] waits for before its next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThreadWaits {
    /// The thread waits only for a processor.
    Processor,
    /// The thread waits for a flush or a direct write.
    Disk,
    /// The thread waits for a wake-up, with this timeout.
    Timeout(Duration),
    /// The thread waits for a wake-up. It takes no step until then.
    WakeUp,
}

/// Takes the place of the threads.
pub(super) struct Stepper<F> {
    /// The owner of the journal takes the steps, and not its logs.
    has_owner: bool,
    /// A write-back was asked for, and has not ended.
    writes_back: AtomicBool,
    thread: Mutex<(Progress<F>, Next)>,
}

impl<F> Stepper<F> {
    pub(super) fn new(has_owner: bool) -> Self {
        Self {
            has_owner,
            writes_back: AtomicBool::new(false),
            thread: Mutex::new((Progress::new(), Next::Step)),
        }
    }

    pub(super) fn has_owner(&self) -> bool {
        self.has_owner
    }

    pub(super) fn announce_write_back(&self) {
        self.writes_back.store(true, Ordering::Relaxed);
    }
}

/// A journal whose owner decides when its thread, its write-back and its direct writes advance. A
/// log that blocks on the journal takes the steps that it needs, and panics if it would sleep
/// forever.
#[derive(Debug)]
pub struct SteppedJournal<D: Dir>(Arc<Journal<D>>);

impl<D: Dir> SteppedJournal<D> {
    /// As [`Journal::start`].
    ///
    /// # Errors
    /// The storage backend has threads of its own.
    pub fn start(root: D, options: JournalOptions) -> io::Result<Self> {
        if D::BACKGROUND {
            Err(io::Error::other("this medium runs a journal on a thread"))
        } else {
            Journal::start_with(root, options, true).map(Self)
        }
    }

    /// The journal, for the directories of its logs.
    pub fn journal(&self) -> &Arc<Journal<D>> {
        &self.0
    }

    fn inner(&self) -> &Arc<Inner<D>> {
        &self.0.0
    }

    /// As [`Env::submit`](crate::Env::submit).
    pub fn submit(&self) {
        self.0.submit();
    }

    /// As [`Env::begin_close`](crate::Env::begin_close).
    pub fn begin_close(&self) {
        self.0.begin_close();
    }

    /// Whether a direct write is in flight.
    pub fn is_writing_directly(&self) -> bool {
        self.inner().lock_state().writing() == Writing::Direct
    }

    /// A bit for each slot with a running direct write.
    pub fn direct_writes(&self) -> u8 {
        let state = self.inner().lock_state();
        state.flights.running().map(|slot| 1 << slot).sum()
    }

    /// Ends the direct write in this slot, and reports that as [`Env::reap`](crate::Env::reap)
    /// does.
    pub fn end_direct_write(&self, slot: usize) {
        self.inner().direct[slot].poll(true);
    }

    /// As [`Env::reap`](crate::Env::reap), on a storage backend that knows when its writes end.
    pub fn reap(&self) {
        self.inner().poll_direct(false);
    }

    /// Returns the event that the thread waits for.
    pub fn thread_waits(&self) -> ThreadWaits {
        self.inner().thread_waits()
    }

    /// Ends the wait of the thread, unless that is [`ThreadWaits::WakeUp`], and takes one step.
    pub fn step_thread(&self) {
        self.inner().step_thread();
    }

    /// Whether [`SteppedJournal::step_write_back`] has something to do.
    pub fn is_writing_back(&self) -> bool {
        self.inner().stepper.writes_back.load(Ordering::Relaxed)
    }

    /// Takes one step of the write-back that the background thread would make.
    pub fn step_write_back(&self) {
        let inner = self.inner();
        let goes_on = inner.step_write_back();
        inner.stepper.writes_back.store(goes_on, Ordering::Relaxed);
    }

    /// Whether a replay would find nothing to do.
    pub fn is_clean(&self) -> bool {
        self.inner().lock_state().live.is_clean()
    }
}

impl<D: Dir> Inner<D> {
    fn thread_waits(&self) -> ThreadWaits {
        match &*self.stepper.thread.lock() {
            (progress, _) if progress.flushes() => ThreadWaits::Disk,
            (_, Next::Reap) => ThreadWaits::Disk,
            (_, Next::Sleep { wakes }) if *wakes == self.thread.wakes() => ThreadWaits::WakeUp,
            (_, Next::SleepUntilIdle { wakes, .. }) if *wakes == self.thread.wakes() => {
                ThreadWaits::Timeout(IDLE_TIMEOUT)
            }
            _ => ThreadWaits::Processor,
        }
    }

    fn is_thread_awake(&self) -> bool {
        matches!(
            self.thread_waits(),
            ThreadWaits::Processor | ThreadWaits::Disk
        )
    }

    fn step_thread(self: &Arc<Self>) {
        let (progress, action) = &mut *self.stepper.thread.lock();
        match *action {
            Next::Reap => self.poll_direct(true),
            Next::Sleep { wakes } if wakes == self.thread.wakes() => return,
            Next::SleepUntilIdle { wakes, next } if wakes == self.thread.wakes() => {
                self.on_timeout(next)
            }
            _ => {}
        }
        *action = match self.step(progress) {
            // Without a thread to join, later batches can still be written.
            Next::End => Next::Sleep {
                wakes: self.thread.wakes(),
            },
            action => action,
        };
    }

    /// Takes the steps of the thread until it sleeps or ends.
    pub(super) fn run_until_asleep(self: &Arc<Self>) {
        while self.is_thread_awake() {
            self.step_thread();
        }
    }

    /// For a log that takes the steps: ends the direct write if it is over, and begins the next
    /// batch. With `wait`, waits for the former.
    pub(super) fn turn(self: &Arc<Self>, wait: bool) {
        if self.lock_state().writing() == Writing::Direct {
            self.poll_direct(wait);
        }
        self.submit();
        self.run_until_asleep();
    }

    /// Takes the steps of the thread until the caller is woken.
    pub(super) fn run_until_woken(self: &Arc<Self>, waiter: &Waiter) {
        while !waiter.is_woken() {
            assert!(
                self.is_thread_awake(),
                "a log sleeps until its batch ends, and so does the thread of the journal"
            );
            self.step_thread();
        }
    }
}
