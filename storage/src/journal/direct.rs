//! Rounds of the journal that are one direct write, begun by the thread that submits them.
//!
//! ```text
//!  Journal::submit ── start ──▶ disk ── Env::reap ──▶ the logs' callbacks, and the start of the next round
//! ```
//!
//! A round that needs more than this write goes to the journal's thread: one that flushes files or
//! forgets entries, one that is too long, and one that has to wait for a write-back. The thread
//! also repeats a direct write that was not made completely.
//!
//! Invariants:
//! - Nothing here waits for the disk, or for a lock that is held during a system call.
//! - No round without entries follows a direct one. So the entries that it declares void stay until
//!   the next round is durable.

use std::io;
use std::sync::{Arc, MutexGuard};

use crate::journal::format::NAMES;
use crate::journal::gathered::{Gathered, Phase, Round, Writing};
use crate::journal::writer::{self, Writer};
use crate::journal::{Core, locked};
use crate::medium::Dir;
use crate::medium::descriptor::descriptor_limit;
use crate::medium::direct::WriteOutcome;
use crate::warnings::{OrWarn, Survived};

/// A journal for short flushes takes at most this part of the free space.
const PART_OF_FREE_SPACE: u64 = 16;

/// A process with a lower limit of open files may need all of them for other things.
const AMPLE_DESCRIPTORS: u64 = 1024;

pub(super) type GatheredLock<'a, D> = MutexGuard<'a, Gathered<<D as Dir>::File>>;

impl<D: Dir> Core<D> {
    /// Whether to create the files only for short flushes. The logs work well without them, and
    /// must not run short because of them.
    pub(super) fn is_worth_creating(&self) -> bool {
        let needed = 2 * self.options.file_bytes * PART_OF_FREE_SPACE;
        let has_space = self.root.free_bytes().is_none_or(|free| free >= needed);
        let limit = descriptor_limit().filter(|_| D::BACKGROUND);
        if !has_space || limit.is_some_and(|limit| limit < AMPLE_DESCRIPTORS) {
            return false;
        }
        let probed =
            writer::probe(&self.root).or_warn(Survived::JournalCreation, &self.root.path(NAMES[0]));
        probed.is_some_and(|takes_direct| {
            self.gathered().takes_direct = takes_direct;
            takes_direct
        })
    }

    /// Begins the gathered round as a direct write. Returns the lock if that is not possible. No
    /// round is being written.
    pub(super) fn start_direct<'a>(
        &self,
        mut gathered: GatheredLock<'a, D>,
    ) -> Option<GatheredLock<'a, D>> {
        let is_possible = gathered.takes_direct && gathered.is_in_use() && !gathered.stop;
        let Some(direct) = self.direct.as_ref().filter(|_| is_possible) else {
            return Some(gathered);
        };
        let Ok(mut held) = self.writer.try_lock() else {
            return Some(gathered);
        };
        let Some(writer) = held.as_mut().filter(|writer| self.fits(writer, &gathered)) else {
            return Some(gathered);
        };
        let turns_over = !writer.has_room(gathered.round.bytes.len());
        if turns_over {
            writer.turn_over();
        }
        self.note_room(writer);
        let in_other = writer.end_of_other();
        let mut round = locked(&self.direct_round);
        gathered.take(&mut round);
        round.live_from = gathered.written_back;
        gathered.writing = Writing::Direct;
        let wakes = std::mem::take(&mut gathered.is_asleep) || gathered.waiting > 0;
        drop(gathered);
        let (file, offset, pages) = writer.prepare(&mut round);
        drop((round, held));
        direct.start(file, offset, pages);
        if wakes {
            self.wake_all();
        }
        if turns_over && !self.is_run_by_logs() {
            self.write_back_soon(in_other);
        }
        None
    }

    /// Whether the gathered round takes nothing but one write. `Core::write` has the steps that
    /// others take.
    fn fits(&self, writer: &Writer<D>, gathered: &Gathered<D::File>) -> bool {
        let (len, in_other) = (gathered.round.bytes.len(), writer.end_of_other());
        let has_place = if writer.has_room(len) {
            in_other <= gathered.written_back || writer.has_room(len + self.most_bytes())
        } else {
            in_other <= gathered.void_below
        };
        gathered.round.has_only_writes() && len <= writer.most_direct_bytes() && has_place
    }

    /// Called by the thread that learns the end of the direct write.
    pub(super) fn on_written(&self, outcome: WriteOutcome) {
        match outcome {
            WriteOutcome::Durable => self.finish_direct(Ok(()), true),
            WriteOutcome::Failed(error) => self.finish_direct(Err(error), false),
            WriteOutcome::Incomplete | WriteOutcome::Unsupported => {
                let mut gathered = self.gathered();
                gathered.takes_direct &= matches!(outcome, WriteOutcome::Incomplete);
                gathered.writing = Writing::ToRepeat;
                drop(gathered);
                self.wake_all();
            }
        }
    }

    /// Writes the bytes of an incomplete direct write again, through the page cache, and waits for
    /// the disk.
    pub(super) fn repeat_direct(&self) {
        let repeated = match locked(&self.writer).as_ref() {
            Some(writer) => writer.repeat(),
            None => Err(writer::closed()),
        };
        self.finish_direct(repeated, false);
    }

    /// Reports the end of the round to its logs, and begins the next one.
    fn finish_direct(&self, outcome: io::Result<()>, is_direct: bool) {
        let error = outcome.err().map(Arc::new);
        // Taken out, because the callbacks of the logs make system calls.
        let mut round = std::mem::replace(&mut *locked(&self.direct_round), Round::placeholder());
        match &error {
            None => self.gathered().is_durable_unconfirmed(&round),
            Some(error) => self.gathered().phase = Phase::Failed(error.clone()),
        }
        round.report(&self.root, error.as_ref(), is_direct);
        *locked(&self.direct_round) = round;
        let mut gathered = self.gathered();
        gathered.writing = Writing::Nothing;
        let wakes = gathered.waiting > 0 || !gathered.to_close.is_empty();
        self.begin_due(gathered, wakes);
    }

    /// Reports the end of the running direct write if it is over. With `wait`, waits for that.
    pub(super) fn poll_direct(&self, wait: bool) {
        let direct = self.direct.as_ref().expect("a direct write runs");
        direct.poll(wait);
        if D::BACKGROUND && wait && self.gathered().writing == Writing::Direct {
            // Another thread may be about to start the write, or to finish the round.
            std::thread::yield_now();
        }
    }
}
