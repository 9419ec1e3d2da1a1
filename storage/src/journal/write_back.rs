//! Write-back: flushes the files of which the journal has entries, so that the entries become void.
//!
//! The thread that asks for a write-back lists the files. The background thread flushes the files,
//! and reports through atomics. With its low priority, it must never lock the journal's state,
//! which every flush of a log needs. A batch that has run out of space does the rest itself.
//!
//! The files of several logs are flushed in parallel, in steps. A step counts only when all of
//! its flushes have succeeded.
//!
//! While few logs use the journal, their segments are written back after each 128 KiB, so that no
//! batch waits behind a long write-back.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::backend::budget::Throttle;
use crate::backend::worker::Work;
use crate::backend::{Dir, File, parallel};
use crate::journal::Inner;
use crate::journal::format::NAMES;
use crate::journal::live_files::Live;
use crate::journal::state::JournalState;
use crate::journal::writer::Writer;
use crate::lock::Mutex;
use crate::warnings::{Survived, warn};

/// A write-back makes pauses only while at most this part of the journal's file in use is filled.
/// Batches wait for the write-back from three quarters on.
const UNHURRIED_PART: u64 = 8;

/// A step in the background takes no further file once it has so many bytes to write. The batches
/// wait behind the step at the disk.
const MAX_STEP_BYTES: u64 = 1 << 20;

pub(super) struct WriteBack<F> {
    /// Locked during each step, so the logs only try the lock.
    listed: Mutex<Listed<F>>,
    /// The files have everything from the entries below this number, durably.
    done_below: AtomicU64,
    has_failed: AtomicBool,
    is_urgent: AtomicBool,
    /// The job for the background thread. A panic leaves none of its state half changed.
    work: AssertUnwindSafe<Work>,
}

/// The files that the running write-back has still to flush, in reverse order.
struct Listed<F> {
    files: Vec<Live<F>>,
    /// The write-back covers the entries below this number.
    below: u64,
}

impl<F: File> WriteBack<F> {
    pub(super) fn new(work: Work) -> Self {
        Self {
            work: AssertUnwindSafe(work),
            listed: Mutex::new(Listed {
                files: Vec::new(),
                below: 0,
            }),
            done_below: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
            is_urgent: AtomicBool::new(false),
        }
    }

    /// Copies the outcome of the write-backs so far.
    pub(super) fn report(&self, state: &mut JournalState<F>) {
        let done_below = self.done_below.load(Ordering::Acquire);
        state.live.set_written_back(done_below);
        if self.has_failed.load(Ordering::Acquire) {
            state.status.leave();
        }
    }

    /// Makes a write-back of the entries below this number due, and calls `list_due`.
    pub(super) fn ask(&self, state: &mut JournalState<F>, below: u64) -> bool {
        state.backlog.ask(below);
        self.list_due(state)
    }

    /// Lists the files of the write-back that is due. `false`: none is due, or the last write-back
    /// still runs.
    pub(super) fn list_due(&self, state: &mut JournalState<F>) -> bool {
        if state.backlog.due_below() <= state.live.written_back() {
            return false;
        }
        let Some(mut listed) = self.listed.try_lock().ok().filter(|it| it.files.is_empty()) else {
            return false;
        };
        let below = state.backlog.take();
        self.list(&mut listed, state, below);
        true
    }

    fn list(&self, listed: &mut Listed<F>, state: &mut JournalState<F>, below: u64) {
        debug_assert!(
            listed.files.is_empty(),
            "the write-back below {} has not ended",
            listed.below
        );
        let next = state.sequence.next();
        debug_assert!(
            below <= next,
            "a write-back below {below} of {next} entries"
        );
        listed.below = below;
        state.live.list_write_back(below, &mut listed.files);
        listed.files.reverse();
        self.end_if_flushed(listed);
    }

    fn end_if_flushed(&self, listed: &Listed<F>) {
        if listed.files.is_empty() {
            self.done_below.fetch_max(listed.below, Ordering::Release);
        }
    }
}

impl<D: Dir> Inner<D> {
    /// Has the files with entries below this number flushed in the background. If a write-back
    /// runs, a later flush begins the new write-back. An error is kept for the log, and for the
    /// batch that needs the file.
    pub(super) fn write_back_soon(&self, below: u64) {
        self.write_back.ask(&mut self.lock_state(), below);
        self.announce_write_back();
    }

    pub(super) fn announce_write_back(&self) {
        if !D::BACKGROUND && self.stepper.has_owner() {
            self.stepper.announce_write_back();
        } else {
            self.root.in_background(&self.write_back.work);
        }
    }

    /// Ends the pauses of the write-back when the journal fills up.
    pub(super) fn note_free_space(&self, writer: &Writer<D>) {
        let rest = self.options.file_bytes - self.options.file_bytes / UNHURRIED_PART;
        let is_urgent = !writer.has_space(rest as usize);
        self.write_back
            .is_urgent
            .store(is_urgent, Ordering::Relaxed);
    }

    /// Flushes the listed files, each step as one piece of bulk I/O.
    pub(super) fn write_back_listed(&self) {
        let throttle = Throttle::new(self.root.budget(), self.options.file_bytes / UNHURRIED_PART);
        while throttle.piece(0, || self.step_write_back()) {
            throttle.wait(|| self.write_back.is_urgent.load(Ordering::Relaxed));
        }
        throttle.pause_us(); // The other jobs make the pause for the last file.
    }

    /// Flushes the next of the listed files. Returns whether more are left.
    pub(super) fn step_write_back(&self) -> bool {
        let listed = &mut *self.write_back.listed.lock();
        self.flush_next_files(listed, MAX_STEP_BYTES).is_ok() && !listed.files.is_empty()
    }

    /// Flushes the files with entries below this number on this thread, after the listed
    /// files.
    pub(super) fn write_back(&self, wanted: u64) -> io::Result<()> {
        let is_done = || self.write_back.done_below.load(Ordering::Acquire) >= wanted;
        // Checked before the lock too, which a write-back of later entries may have.
        while !is_done() {
            let listed = &mut *self.write_back.listed.lock();
            if is_done() {
                break;
            }
            if listed.files.is_empty() {
                self.write_back.list(listed, &mut self.lock_state(), wanted);
            }
            let flushed = self.flush_next_files(listed, u64::MAX);
            // A list for later entries has files that the caller may not need.
            if listed.below <= wanted {
                flushed?;
            }
        }
        Ok(())
    }

    fn flush_next_files(&self, listed: &mut Listed<D::File>, max_bytes: u64) -> io::Result<()> {
        if listed.files.is_empty() {
            return Ok(());
        }
        let (threads, below, mut bytes) = (self.flush_threads(), listed.below, 0);
        let fits = |live: &&Live<D::File>| {
            let has_space = bytes < max_bytes;
            bytes += live.new_bytes;
            has_space
        };
        let count = listed
            .files
            .iter()
            .rev()
            .take(threads)
            .take_while(fits)
            .count();
        let files = listed.files.drain(listed.files.len() - count..);
        if let Err(error) =
            parallel::try_for_each_on(&self.root, threads, files, |live| live.write_back(below))
        {
            warn(
                Survived::JournalWriteBack,
                &self.root.path(NAMES[0]),
                &error,
            );
            listed.files.clear();
            self.write_back.has_failed.store(true, Ordering::Release);
            return Err(error);
        }
        self.write_back.end_if_flushed(listed);
        Ok(())
    }
}
