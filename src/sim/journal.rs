//! The journal of a simulated host: the product's, with steps at the times that the seed draws.
//!
//! Four things advance beside the stages: the submission of a batch, the journal's thread, the
//! write-back, and the direct writes in flight, which end in any order.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use ringbuf::Waker;
use storage::Memory;
use storage::backend::OnComplete;
use storage::backend::direct::WriteOutcome;
use storage::journal::{JournalOptions, Journaled, SteppedJournal, ThreadWaits};

use crate::sim::counts::Counts;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::node::disk::{DiskSpeed, SimDisk};
use crate::sim::rng::Rng;
use crate::util::clock::micros;

/// Something that takes steps, beside the direct writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Actor {
    Submitter,
    Thread,
    WriteBack,
}

const ACTORS: [Actor; 3] = [Actor::Submitter, Actor::Thread, Actor::WriteBack];

/// A direct write in flight.
struct DirectWrite {
    slot: usize,
    /// `u64::MAX` once it has ended, and waits to be reaped.
    end_us: u64,
}

pub(crate) struct SimJournal {
    stepped: SteppedJournal<Memory>,
    disk: Memory,
    rng: Rng,
    /// Probability that a direct write is short, or refused.
    short_ppm: u64,
    /// A step of the write-back takes as long as so many flushes: its thread has a low priority.
    write_back_flushes: u64,
    /// By actor, the time of its next step; `u64::MAX` without one.
    due_us: [u64; ACTORS.len()],
    /// The event that the journal's thread waited for when its time was drawn.
    thread_waits: Option<ThreadWaits>,
    /// The thread of a driven host reaps. Then a direct write that has ended waits for it.
    is_driven: bool,
    /// Oldest first.
    writes: Vec<DirectWrite>,
    /// A flush was started since the last call of `submit`. On a driven host, the submission waits
    /// for the host's thread.
    has_unsubmitted: bool,
    /// The thread has slept until its timeout since the last flush, and the journal is not clean.
    is_idle: bool,
    /// Bits of the groups whose flush has ended in the journal.
    flushed: Arc<AtomicU32>,
    /// The failed flushes of the disk before this journal.
    failed_before: u64,
    /// The writes of the disk after a flush of this journal has failed.
    final_writes: Option<u64>,
}

impl SimJournal {
    /// Draws the file system and the limits. `disk` has no journal any more.
    pub(crate) fn start(disk: &Memory, groups: usize, is_driven: bool, mut rng: Rng) -> Self {
        if rng.chance(700_000) {
            disk.allow_direct_writes();
        } else {
            disk.refuse_direct_writes();
        }
        // The files are soon full, so that they take turns.
        let options = JournalOptions {
            file_bytes: if groups > 1 { 256 << 10 } else { 128 << 10 },
            from_logs: rng.pick(&[1, 2, 4]),
        };
        Self {
            stepped: SteppedJournal::start(disk.clone(), options).expect("it needs no thread"),
            disk: disk.clone(),
            short_ppm: rng.pick(&[0, 3_000, 50_000]),
            write_back_flushes: rng.pick(&[1, 1, 10, 100]),
            rng,
            due_us: [u64::MAX; ACTORS.len()],
            thread_waits: None,
            is_driven,
            writes: Vec::new(),
            has_unsubmitted: false,
            is_idle: false,
            flushed: Arc::default(),
            failed_before: disk.failed_flushes(),
            final_writes: None,
        }
    }

    /// The directory of a group that opens, and the callback for the ends of its flushes.
    pub(crate) fn open(
        &mut self,
        group: usize,
        dir: Memory,
        append: Waker,
    ) -> (SimDisk, OnComplete) {
        self.final_writes = None; // The group may remove entries that were set aside on this disk.
        let flushed = self.flushed.clone();
        let on_complete = move || {
            flushed.fetch_or(1 << group, Ordering::Relaxed);
            append.wake();
        };
        let journal = self.stepped.journal().clone();
        (Journaled::new(dir, Some(journal)), Arc::new(on_complete))
    }

    pub(crate) fn stepped(&self) -> &SteppedJournal<Memory> {
        &self.stepped
    }

    /// When [`SimJournal::advance`] has something to do.
    pub(crate) fn next_us(&self) -> u64 {
        let ends = self.writes.iter().map(|write| write.end_us);
        ends.chain(self.due_us).fold(u64::MAX, u64::min)
    }

    /// A log has started a flush. Others may join its batch before that is submitted.
    pub(crate) fn submit_soon(&mut self, now_us: u64) {
        self.is_idle = false;
        self.has_unsubmitted = true;
        if !self.is_driven {
            let due_us = &mut self.due_us[Actor::Submitter as usize];
            *due_us = (*due_us).min(now_us + self.rng.below(2));
        }
    }

    /// Returns whether a flush was started since the last call.
    pub(crate) fn submit(&mut self) -> bool {
        self.stepped.submit();
        std::mem::take(&mut self.has_unsubmitted)
    }

    /// Whether a direct write has ended that [`SimJournal::reap`] has to report.
    pub(crate) fn has_unreaped(&self) -> bool {
        self.writes.iter().any(|write| write.end_us == u64::MAX)
    }

    pub(crate) fn reap(&mut self) {
        for write in self.writes.extract_if(.., |it| it.end_us == u64::MAX) {
            self.stepped.end_direct_write(write.slot);
        }
    }

    /// Takes the steps that are due, and draws the times of the next ones. Returns the bits of the
    /// groups whose flush has ended.
    pub(crate) fn advance(
        &mut self,
        now_us: u64,
        speed: DiskSpeed,
        counts: &mut Counts,
    ) -> Result<u32, Violation> {
        loop {
            self.check_error_is_final()?;
            self.draw_times(now_us, speed);
            let is_due = |actor: &Actor| self.due_us[*actor as usize] <= now_us;
            if let Some(actor) = ACTORS.into_iter().find(is_due) {
                self.due_us[actor as usize] = u64::MAX;
                self.step(actor, counts);
            } else if let Some(at) = self.writes.iter().position(|it| it.end_us <= now_us) {
                self.end_write(at, speed, counts);
            } else {
                break;
            }
        }
        if self.is_idle && self.stepped.is_clean() {
            self.is_idle = false;
            counts.add("journal: settled when idle");
        }
        let flushed = self.flushed.swap(0, Ordering::Relaxed);
        if flushed.count_ones() > 1 {
            counts.add("journal: round of several groups");
        }
        Ok(flushed)
    }

    fn draw_times(&mut self, now_us: u64, speed: DiskSpeed) {
        let (stepped, rng) = (&self.stepped, &mut self.rng);
        let waits = stepped.thread_waits();
        if self.thread_waits.replace(waits) != Some(waits) {
            self.due_us[Actor::Thread as usize] = now_us.saturating_add(match waits {
                ThreadWaits::Processor => match rng.below(16) {
                    0 => speed.draw(rng),
                    1..4 => rng.between(1, 30),
                    _ => 0,
                },
                ThreadWaits::Disk => speed.draw(rng),
                ThreadWaits::Timeout(time) => micros(time),
                ThreadWaits::WakeUp => u64::MAX,
            });
        }
        let due_us = &mut self.due_us[Actor::WriteBack as usize];
        match (stepped.is_writing_back(), *due_us) {
            (true, u64::MAX) => *due_us = now_us + self.write_back_flushes * speed.draw(rng),
            (true, _) => {}
            (false, _) => *due_us = u64::MAX,
        }
        let running = stepped.direct_writes();
        self.writes.retain(|write| running >> write.slot & 1 == 1);
        for slot in (0..u8::BITS as usize).filter(|slot| running >> slot & 1 == 1) {
            if self.writes.iter().all(|write| write.slot != slot) {
                let end_us = now_us + speed.draw(rng);
                self.writes.push(DirectWrite { slot, end_us });
            }
        }
    }

    fn step(&mut self, actor: Actor, counts: &mut Counts) {
        match actor {
            Actor::Submitter => _ = self.submit(),
            Actor::Thread => {
                let waits = self.thread_waits.take();
                self.is_idle |= matches!(waits, Some(ThreadWaits::Timeout(_)));
                self.stepped.step_thread();
                if waits == Some(ThreadWaits::Disk) {
                    counts.add("journal: thread waited for the disk");
                }
            }
            Actor::WriteBack => {
                if self.stepped.is_writing_directly() {
                    counts.add("journal: write-back beside a direct write");
                }
                self.stepped.step_write_back();
            }
        }
    }

    fn end_write(&mut self, at: usize, speed: DiskSpeed, counts: &mut Counts) {
        if speed.has_faults && self.rng.chance(self.short_ppm) {
            let (outcome, name) = match self.rng.below(8) {
                0 => (WriteOutcome::Unsupported, "fault: direct write refused"),
                _ => (WriteOutcome::Incomplete, "fault: short direct write"),
            };
            self.disk.shorten_next_direct_write(outcome);
            counts.add(name);
        }
        if at > 0 {
            counts.add("journal: round ended before an earlier one");
        }
        self.writes[at].end_us = u64::MAX;
        if !self.is_driven {
            self.reap();
        }
    }

    /// After a failed flush the journal takes no further batch, so no group can acknowledge
    /// anything through it.
    fn check_error_is_final(&mut self) -> CheckResult {
        if self.disk.failed_flushes() == self.failed_before {
            return Ok(());
        }
        let writes = self.disk.counts().writes;
        if *self.final_writes.get_or_insert(writes) == writes {
            Ok(())
        } else {
            violation(
                "a disk error of the journal is final",
                "the journal is written after its flush has failed",
            )
        }
    }
}
