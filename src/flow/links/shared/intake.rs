//! The intake of proposals: the state that the senders of proposals share with the consensus stage,
//! besides the rings.
//!
//! While a node paces its batches (`consensus/pacing.rs`), the intake is closed: senders count
//! their commands down, and do not wake the stage. The sender that uses up the count, or comes
//! after the end of the interval, opens the intake.
//!
//! Invariant: no proposal is left without a wake-up. A sender skips the wake-up only after lowering
//! a count that stays positive. The stage resets the count by a swap before reading the ring, so
//! the stage sees the slots of all such senders. `sim/invariants/wakes.rs` checks that the stage is
//! polled whenever it has work.

use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// A long command counts as one more command for each multiple of this many bytes.
const WEIGHT_BYTES: usize = 512;
/// The status shows the leader's last pause for this long.
const PAUSE_SHOWN_US: u64 = 1_000_000;

/// The number of commands that a command counts for.
#[inline]
pub(crate) fn weight(command: &[u8]) -> usize {
    1 + command.len() / WEIGHT_BYTES
}

#[derive(Debug, Default)]
pub(crate) struct Intake {
    /// The number of commands for which the leader still waits. The intake is open unless the
    /// number is positive.
    awaited: AtomicI64,
    /// The end of the interval.
    until_us: AtomicU64,
    /// The number of commands in the propose ring, less the number of occupied slots.
    beyond_slots: AtomicUsize,
    /// How often the ring had free slots, but was full of commands.
    pub(super) full_count: AtomicU64,
    /// The leader's last pause, and the time until which the status shows the pause.
    pause_us: AtomicU64,
    pause_shown_until_us: AtomicU64,
}

impl Intake {
    /// Counts commands that were just sent. Returns whether the consensus stage has to be woken.
    #[inline]
    pub(crate) fn arrive(&self, count: usize, now_us: impl FnOnce() -> u64) -> bool {
        if self.is_open() {
            return true;
        }
        if now_us() >= self.until_us.load(Ordering::Relaxed) {
            self.open();
            return true;
        }
        self.awaited.fetch_sub(count as i64, Ordering::AcqRel) <= count as i64
    }

    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.awaited.load(Ordering::Acquire) <= 0
    }

    pub(crate) fn close(&self, awaited: u32, until_us: u64) {
        self.end_at(until_us);
        self.awaited.store(awaited.into(), Ordering::Release);
    }

    /// Sets the time from which a sender opens the intake.
    pub(crate) fn end_at(&self, until_us: u64) {
        self.until_us.store(until_us, Ordering::Relaxed);
    }

    /// Waits for at most `count` further commands. Returns how many were awaited before.
    pub(crate) fn await_at_most(&self, count: u32) -> i64 {
        self.awaited.fetch_min(count.into(), Ordering::AcqRel)
    }

    pub(crate) fn open(&self) {
        self.awaited.swap(0, Ordering::AcqRel);
    }

    /// The leader makes a pause of this length.
    pub(crate) fn note_pause(&self, now_us: u64, pause_us: u32) {
        self.pause_us.store(pause_us.into(), Ordering::Relaxed);
        self.pause_shown_until_us
            .store(now_us + PAUSE_SHOWN_US, Ordering::Relaxed);
    }

    /// `Status::batch_pause`
    pub(crate) fn pause(&self, now_us: u64) -> Duration {
        if now_us < self.pause_shown_until_us.load(Ordering::Relaxed) {
            Duration::from_micros(self.pause_us.load(Ordering::Relaxed))
        } else {
            Duration::ZERO
        }
    }

    /// Counts a run of `count` commands, before its slot is sent.
    pub(crate) fn add_run(&self, count: usize) {
        self.beyond_slots.fetch_add(count - 1, Ordering::Relaxed);
    }

    pub(crate) fn remove_run(&self, count: usize) {
        self.beyond_slots.fetch_sub(count - 1, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn beyond_slots(&self) -> usize {
        self.beyond_slots.load(Ordering::Relaxed)
    }
}
