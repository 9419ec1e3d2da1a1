//! Runs in the table of requests: up to 64 commands of one call that share a slot.
//!
//! The slot has the state, the term, the deadline and the queue of all of them. The free slots
//! before it lend their tag and their buffer, and stay FREE otherwise. So a run allocates nothing,
//! and `max_pending` counts its commands.
//!
//! ```text
//!   slots     … │ tag, answer │ tag, answer │ tag, answer, and the run's state │ …
//!   position          0             1             2
//! ```
//!
//! Each command is answered by itself, and its queue can read that at once. The run is OPEN again
//! after each answer but the last.
//!
//! Invariants:
//! - A command's answer belongs to the thread that has the run in FILLING, until its bit is in
//!   `unread`. Then it belongs to the thread that takes the bit from there.
//! - The thread that finds `unread` empty puts the run on the queue's list. So it is there at most
//!   once.
//! - The run's slot is freed after the last answer was consumed, and its next generation follows
//!   those of all its commands.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crossbeam_utils::CachePadded;

use crate::request::failure::Failure;
use crate::request::sinks::SinkId;
use crate::request::slots::{BITS, low_bits};
use crate::request::table::{Caller, DONE, FILLING, FREE, FoundSlot, JOINT, OPEN, Slot, Table};
use crate::request::token::{SLOT_BITS, Token};
use crate::types::Index;
use crate::util::sync::{AtomicU64, Ordering, spin_loop};

/// The most commands of a run.
pub(crate) const MAX_RUN: usize = BITS;
/// So many commands take about as long as a cache miss.
const PREFETCH_DISTANCE: usize = 3;

/// A bit for each command of a run, by its position.
#[derive(Default)]
pub(super) struct RunProgress {
    /// The commands without an answer. Changed only in FILLING.
    unanswered: AtomicU64,
    /// Failed commands that wait for the next reply or the last answer. If they put the run on the
    /// list, its later replies could overtake those of earlier commands. Changed only in FILLING.
    withheld: AtomicU64,
    /// Answers that the queue may take.
    unread: AtomicU64,
    /// The commands whose answer was not consumed yet.
    unconsumed: AtomicU64,
}

/// Answers of a run that a thread has taken, and has to consume.
#[derive(Default)]
pub(in crate::request) struct Unread {
    slot: usize,
    positions: u64,
}

impl Unread {
    /// Takes the new answers. The run may be put on the list again from here on.
    pub(super) fn take(found: &FoundSlot<'_>) -> Self {
        Self {
            slot: found.number(),
            positions: found.slot.run.unread.swap(0, Ordering::AcqRel),
        }
    }

    pub(in crate::request) fn is_empty(&self) -> bool {
        self.positions == 0
    }
}

/// Answers one request after the other, and looks a run up only once.
pub(crate) struct Replies<'a> {
    table: &'a Table,
    last_run: Option<KnownRun<'a>>,
}

struct KnownRun<'a> {
    found: FoundSlot<'a>,
    /// The slots of its commands, by position.
    span: &'a [CachePadded<Slot>],
    first: Token,
}

impl KnownRun<'_> {
    #[inline]
    fn position(&self, token: Token) -> Option<usize> {
        // The difference to a token of another slot has high bits after the rotation.
        let position = token.0.wrapping_sub(self.first.0).rotate_right(SLOT_BITS);
        (position < self.span.len() as u64).then_some(position as usize)
    }
}

impl<'a> Replies<'a> {
    pub(crate) fn new(table: &'a Table) -> Self {
        Self {
            table,
            last_run: None,
        }
    }

    /// Like [`Table::complete`] for a command that was applied.
    #[inline]
    pub(crate) fn reply(&mut self, token: Token, index: Index, reply: &[u8]) {
        if let Some(run) = &self.last_run
            && let Some(position) = run.position(token)
        {
            return self.table.complete_in_run(run, position, Ok(index), reply);
        }
        self.table.restore_lock.set_answered(index);
        self.find_and_complete(token, Ok(index), reply);
    }

    #[inline(never)]
    pub(super) fn find_and_complete(
        &mut self,
        token: Token,
        outcome: Result<Index, Failure>,
        reply: &[u8],
    ) {
        let Some(found) = self.table.slots.find(token.slot()) else {
            return;
        };
        let count = found.slot.count.load(Ordering::Acquire);
        if count == 1 {
            return self.table.complete_single(found, token, outcome, reply);
        }
        if count == JOINT {
            return self.table.complete_in_joint(&found, token, outcome, reply);
        }
        // The count is that of the token's run if that is still open.
        let first = Token::of(found.slot.state.load(Ordering::Acquire), token.slot());
        let run = KnownRun {
            span: found.span(count),
            found,
            first,
        };
        if let Some(position) = run.position(token)
            && self.table.is_open(first)
        {
            self.table.complete_in_run(
                self.last_run.insert(run),
                position,
                outcome.as_ref().copied(),
                reply,
            );
        }
    }
}

impl Table {
    /// Takes a slot for the first commands with these tags. Returns the first token and their
    /// number.
    pub(crate) fn take_run(
        &self,
        sink: SinkId,
        tags: impl ExactSizeIterator<Item = u64>,
        now_us: u64,
        timeout_us: u64,
    ) -> Option<(Token, usize)> {
        if tags.len() == 0 {
            return None;
        }
        let (found, count) = self.slots.take(tags.len())?;
        let mut caller = Caller {
            sink,
            ..Caller::default()
        };
        for (slot, tag) in found.span(count).iter().zip(tags) {
            slot.tag.store(tag, Ordering::Relaxed);
            caller.tag = tag;
        }
        let run = &found.slot.run;
        run.unanswered.store(low_bits(count), Ordering::Relaxed);
        run.withheld.store(0, Ordering::Relaxed);
        run.unconsumed.store(low_bits(count), Ordering::Relaxed);
        let deadline_us = now_us.saturating_add(timeout_us);
        let token = found
            .slot
            .open((found.number(), count), caller, (now_us, deadline_us), &[]);
        self.publish_deadline(deadline_us);
        Some((token, count))
    }

    /// Answers the command at `position`, unless it has its answer or the run is over.
    #[inline(always)]
    fn complete_in_run(
        &self,
        known: &KnownRun<'_>,
        position: usize,
        outcome: Result<Index, &Failure>,
        reply: &[u8],
    ) {
        let (found, span, first) = (&known.found, known.span, known.first);
        let (slot, run, bit) = (found.slot, &found.slot.run, 1 << position);
        while let Err(state) = slot.state.compare_exchange(
            first.state(OPEN),
            first.state(FILLING),
            Ordering::AcqRel,
            Ordering::Acquire,
        ) {
            if state != first.state(FILLING) {
                return;
            }
            spin_loop();
        }
        let unanswered = run.unanswered.load(Ordering::Relaxed);
        if unanswered & bit == 0 {
            return slot.state.store(first.state(OPEN), Ordering::Release);
        }
        // SAFETY: this call moved the run to FILLING, and these commands have no answer.
        unsafe { prefetch_ahead(span, position, unanswered) };
        run.unanswered.store(unanswered ^ bit, Ordering::Relaxed);
        let (is_last, new) = (
            unanswered == bit,
            run.withheld.load(Ordering::Relaxed) | bit,
        );
        debug_assert_eq!(
            new & unanswered,
            bit,
            "a command without an answer is withheld"
        );
        let mut withheld = 0;
        if let Err(failure) = outcome {
            self.failures.count(failure, false);
            withheld = if is_last { 0 } else { new };
        }
        run.withheld.store(withheld, Ordering::Relaxed);
        // SAFETY: this call moved the run to FILLING, and the command had no answer.
        let mut answer = unsafe { span[position].answer.access() };
        answer.bytes.clear();
        answer.bytes.extend_from_slice(reply);
        match (&mut answer.outcome, outcome) {
            (Ok(stored), Ok(index)) => *stored = index,
            (stored, outcome) => *stored = outcome.map_err(Failure::clone),
        }
        // The reader of the last answer frees the slot. Any other one is published in FILLING:
        // otherwise a thread that fails the rest could come to list the run, after this one has
        // listed a later run.
        if is_last {
            slot.state.store(first.state(DONE), Ordering::Release);
        }
        let is_unlisted = withheld == 0 && {
            let unread = run.unread.fetch_add(new, Ordering::AcqRel);
            debug_assert_eq!(unread & new, 0, "an answer is published twice");
            unread == 0
        };
        if !is_last {
            slot.state.store(first.state(OPEN), Ordering::Release);
        }
        if is_unlisted {
            self.tell_queue(found, first);
        }
    }

    #[inline(never)]
    fn tell_queue(&self, found: &FoundSlot<'_>, first: Token) {
        if !self
            .sinks
            .push(found.slot.sink.load(Ordering::Relaxed), first, found.link())
        {
            self.consume_run(&mut Unread::take(found), usize::MAX, |_, _, _| ());
        }
    }

    /// Reads up to `limit` of the answers in place and frees them, also when `each` panics.
    #[inline]
    pub(in crate::request) fn consume_run(
        &self,
        unread: &mut Unread,
        limit: usize,
        mut each: impl FnMut(Caller, Result<Index, Failure>, &[u8]),
    ) {
        if unread.is_empty() {
            return;
        }
        let (found, before) = (self.slots.known(unread.slot), unread.positions);
        let (count, sink) = (
            found.slot.count.load(Ordering::Relaxed),
            found.slot.sink.load(Ordering::Relaxed),
        );
        let first = Token::of(found.slot.state.load(Ordering::Relaxed), unread.slot);
        let span = found.span(count);
        debug_assert_eq!(
            before & !low_bits(count),
            0,
            "answers beyond a run of {count}"
        );
        let seen = catch_unwind(AssertUnwindSafe(|| {
            for _ in 0..limit.min(before.count_ones() as usize) {
                let position = unread.positions.trailing_zeros() as usize;
                let slot = &span[position];
                // SAFETY: this thread has taken these bits from `unread`.
                unsafe { prefetch_ahead(span, position, unread.positions) };
                unread.positions &= unread.positions - 1;
                // SAFETY: this thread has taken the command's bit from `unread`, and frees its slot
                // only below.
                let mut answer = unsafe { slot.answer.access() };
                let caller = Caller {
                    sink,
                    tag: slot.tag.load(Ordering::Relaxed),
                    is_read: false,
                };
                each(
                    caller,
                    std::mem::replace(&mut answer.outcome, Ok(0)),
                    &answer.bytes,
                );
                answer.shrink(self.keep_bytes);
            }
        }));
        self.hops.answered(first.0);
        let (consumed, own) = (before ^ unread.positions, 1 << (count - 1));
        let run = &found.slot.run;
        let unconsumed = run.unconsumed.fetch_sub(consumed, Ordering::AcqRel);
        debug_assert_eq!(
            unconsumed & consumed,
            consumed,
            "an answer is consumed twice"
        );
        if unconsumed == consumed {
            release(&found, first, count, consumed | own);
        } else {
            found.free_in_span(count, consumed & !own);
        }
        if let Err(panic) = seen {
            resume_unwind(panic);
        }
    }
}

/// Prefetches the buffer of a command after `position`, and the slot of a later one. With many
/// requests in flight neither is in the cache, and each answer would wait for two misses in turn.
///
/// # Safety
/// The answers at the positions in `owned` belong to this thread.
#[inline(always)]
unsafe fn prefetch_ahead(span: &[CachePadded<Slot>], position: usize, owned: u64) {
    let ahead = |distance: usize| {
        let is_owned = (owned >> position) & (1 << distance) != 0;
        is_owned.then(|| &span[position + distance].answer)
    };
    if let Some(answer) = ahead(2 * PREFETCH_DISTANCE) {
        prefetch_for_write(std::ptr::from_ref(answer).cast());
    }
    if let Some(answer) = ahead(PREFETCH_DISTANCE) {
        // SAFETY: the caller promises that no other thread accesses this answer.
        prefetch_for_write(unsafe { answer.access() }.bytes.as_ptr());
    }
}

/// Does nothing on other processors than x86-64. `_mm_prefetch` would fetch the line only for
/// reading, unless the build enables a target feature.
#[inline(always)]
fn prefetch_for_write(_address: *const u8) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: the instruction is a hint, which changes no memory and faults at no address.
    unsafe {
        std::arch::asm!("prefetchw [{}]", in(reg) _address, options(nostack, readonly, preserves_flags));
    }
}

/// Ends a run that belongs to this thread, and frees the slots at these positions, the run's own
/// among them.
pub(super) fn release(found: &FoundSlot<'_>, first: Token, count: usize, positions: u64) {
    debug_assert_eq!(first.slot(), found.number(), "the token names another slot");
    debug_assert_eq!(
        positions >> (count - 1),
        1,
        "the last of {count} slots is the run's own"
    );
    found
        .slot
        .state
        .store(first.at(count - 1).state(FREE), Ordering::Release);
    found.free_in_span(count, positions);
}
