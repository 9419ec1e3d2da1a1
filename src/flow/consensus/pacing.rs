//! Pacing: under load, a leader waits between two batches, so that each has more commands. A batch costs every node a flush and several
//! wake-ups, however short it is. Without pacing the batches shrink until processor or disk are saturated, at any rate of commands.
//!
//! ```text
//!   batch of n ──────── committed ──────── n further commands have arrived ──▶ next batch
//!       └──────────────── or the interval ends, or a full batch waits ───────▶
//! ```
//!
//! - The interval is a few times the duration of a flush, which is measured here.
//! - Callers that wait for their replies are not delayed: they are back when as many commands have arrived as were answered.
//! - Load is a series of batches that follow each other closely, none of them a lone command: one that came with nothing in flight.
//!
//! The senders end an interval (`shared/intake.rs`). The stage's own timer, which may be a millisecond late, is for the last one.

use crate::config::group::GroupConfig;
use crate::flow::shared::intake::Intake;

/// The interval, in flushes.
const INTERVAL_FLUSHES: u32 = 3;
/// A shorter interval would save less than it costs.
const MIN_INTERVAL_US: u32 = 50;
/// The number of batches in a row that counts as load.
const LOAD_BATCHES: u8 = 8;
/// A batch with so many commands, or bytes, pays for its flush.
const FULL_COMMANDS: usize = 1024;
pub(super) const FULL_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct Pacer {
    max_interval_us: u32,
    /// [`FULL_COMMANDS`], or fewer, so that waiting makes no caller `Busy`.
    full: u32,
    /// An estimate of the median time of a flush; 0 before the first.
    flush_us: u32,
    /// The write whose flush is being timed, and when it began; write 0 if there is none.
    timed: (u64, u64),
    /// The batches in a row that were load, up to [`LOAD_BATCHES`].
    streak: u8,
    /// The last batch: when it began, its last entry, and its commands, until they are committed.
    begun_us: u64,
    last: u64,
    uncommitted: u32,
    /// The leader waits before its next batch.
    is_waiting: bool,
    /// No command has arrived while the last batch was in flight.
    was_alone: bool,
}

/// The commands that a leader has appended in one turn. One flush takes all of them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Appended {
    pub(super) commands: u32,
    /// The batch has [`FULL_BYTES`], or further commands did not fit.
    pub(super) is_long: bool,
}

impl Pacer {
    pub(super) fn new(config: &GroupConfig, max_interval_us: u64) -> Self {
        let room = config.max_pending.min(config.propose_ring);
        Self {
            max_interval_us: max_interval_us.try_into().unwrap_or(u32::MAX),
            full: FULL_COMMANDS.min(room / 2) as u32,
            ..Self::default()
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// The end of the interval; `u64::MAX` unless the leader waits.
    pub(super) fn deadline_us(&self) -> u64 {
        match self.is_waiting {
            true => self.begun_us + u64::from(self.interval_us()),
            false => u64::MAX,
        }
    }

    fn interval_us(&self) -> u32 {
        self.flush_us
            .saturating_mul(INTERVAL_FLUSHES)
            .min(self.max_interval_us)
    }

    /// A turn has appended commands up to entry `last`.
    pub(super) fn on_batch(&mut self, now_us: u64, batch: Appended, last: u64, intake: &Intake) {
        let interval_us = self.interval_us();
        let is_close = now_us <= self.begun_us + 2 * u64::from(interval_us);
        let is_load = self.uncommitted > 0 || batch.commands > 1 && is_close;
        // Between long batches the disk is busy with bytes, and a wait would only leave it idle.
        self.streak = match is_load && !batch.is_long {
            true => LOAD_BATCHES.min(self.streak + 1),
            false => 0,
        };
        (self.begun_us, self.last, self.uncommitted) = (now_us, last, batch.commands);
        self.was_alone = false;
        let is_full = batch.commands >= self.full;
        self.is_waiting = self.streak == LOAD_BATCHES && !is_full && interval_us >= MIN_INTERVAL_US;
        if self.is_waiting {
            intake.close(self.full, self.deadline_us());
        }
    }

    /// Entries up to `index` are committed. Call it before their callers can learn that.
    pub(super) fn on_commit(&mut self, index: u64, intake: &Intake) {
        if self.uncommitted > 0 && index >= self.last {
            let answered = std::mem::take(&mut self.uncommitted);
            self.was_alone =
                self.is_waiting && intake.await_at_most(answered) == i64::from(self.full);
        }
    }

    /// Ends the wait if it is over, or if the node `must_go_on`. Returns whether it did: the rings may have proposals then.
    pub(super) fn end_wait(&mut self, now_us: u64, must_go_on: bool, intake: &Intake) -> bool {
        let is_late = now_us >= self.deadline_us();
        if !(self.is_waiting && (is_late || must_go_on || intake.is_open())) {
            return false;
        }
        if is_late && self.was_alone {
            self.streak = 0; // The callers were all answered, and have not come back.
        }
        self.is_waiting = false;
        intake.open();
        true
    }

    /// A batch goes to the append stage as write number `write`.
    pub(super) fn on_write(&mut self, now_us: u64, write: u64) {
        if self.timed.0 == 0 {
            self.timed = (write, now_us);
        }
    }

    /// The writes up to number `write` are durable.
    pub(super) fn on_durable(&mut self, now_us: u64, write: u64) {
        if !(1..=write).contains(&self.timed.0) {
            return;
        }
        let (_, begun_us) = std::mem::take(&mut self.timed);
        let took_us = now_us
            .saturating_sub(begun_us)
            .min(self.max_interval_us.into()) as u32;
        // Small steps towards each sample, so that a stall hardly counts.
        let step = self.flush_us / 16 + 1;
        self.flush_us = match self.flush_us {
            0 => took_us,
            before => took_us.clamp(before - step, before.saturating_add(step)),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLUSH_US: u64 = 200;
    const INTERVAL_US: u64 = FLUSH_US * INTERVAL_FLUSHES as u64;

    struct Leader {
        pacer: Pacer,
        intake: Intake,
        now_us: u64,
        last: u64,
    }

    impl Leader {
        /// After twenty batches of this size, the last of which is committed just now.
        fn after_batches(commands: u32, max_interval_us: u64) -> Self {
            let pacer = Pacer::new(&GroupConfig::new(0, Vec::new()), max_interval_us);
            let mut leader = Self {
                pacer,
                intake: Intake::default(),
                now_us: 0,
                last: 0,
            };
            for _ in 0..20 {
                assert!(
                    !leader.waits_after(commands as usize),
                    "all callers are back"
                );
                leader.commit(commands);
            }
            leader
        }

        fn commit(&mut self, commands: u32) {
            self.last += u64::from(commands);
            self.pacer.on_write(self.now_us, self.last);
            self.pacer.on_batch(
                self.now_us,
                Appended {
                    commands,
                    is_long: false,
                },
                self.last,
                &self.intake,
            );
            self.now_us += FLUSH_US;
            self.pacer.on_durable(self.now_us, self.last);
            self.pacer.on_commit(self.last, &self.intake);
        }

        /// Whether the leader still waits when these commands have arrived. Exactly then their sender does not wake it.
        fn waits_after(&mut self, commands: usize) -> bool {
            let wakes = self.intake.arrive(commands, || self.now_us);
            self.pacer.end_wait(self.now_us, false, &self.intake);
            assert_ne!(wakes, self.pacer.is_waiting());
            !wakes
        }
    }

    #[test]
    fn a_batch_waits_until_as_many_commands_have_arrived_as_were_answered() {
        let mut leader = Leader::after_batches(64, 2000);
        assert!(leader.waits_after(63));
        assert!(!leader.waits_after(1));
    }

    #[test]
    fn the_interval_follows_the_flushes_up_to_its_bound() {
        for (bound_us, interval_us) in [(2000, INTERVAL_US), (300, 300)] {
            let mut leader = Leader::after_batches(64, bound_us);
            leader.now_us += interval_us - FLUSH_US - 1;
            assert!(leader.waits_after(1));
            leader.now_us += 1;
            assert!(!leader.waits_after(1));
            leader.commit(2);
            assert!(!leader.pacer.is_waiting(), "the callers had not come back");
        }
    }

    #[test]
    fn a_short_batch_after_a_long_one_is_not_paced() {
        let mut leader = Leader::after_batches(64, 2000);
        assert!(!leader.waits_after(64));
        let long = Appended {
            commands: 60,
            is_long: true,
        };
        leader
            .pacer
            .on_batch(leader.now_us, long, leader.last, &leader.intake);
        leader.commit(4);
        assert!(!leader.pacer.is_waiting());
    }

    #[test]
    fn nothing_waits_after_a_lone_command_or_a_full_batch_or_without_pacing() {
        for (commands, bound_us) in [(1, 2000), (1024, 2000), (64, 0)] {
            assert!(!Leader::after_batches(commands, bound_us).pacer.is_waiting());
        }
        let mut leader = Leader::after_batches(1, 2000);
        for _ in 0..20 {
            leader.commit(64);
            assert!(!leader.waits_after(1), "a burst is no load");
            leader.commit(1);
        }
    }
}
