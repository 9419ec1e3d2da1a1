//! The direct batches in flight. The disk ends the writes in any order, but the batches leave in
//! the order of the journal: a replay stops at the first batch that is missing.

use std::collections::VecDeque;
use std::time::Instant;

use crate::journal::batch::Batch;
use crate::journal::limit::Limit;
use crate::journal::overlap::{MAX_BATCHES, Overlap};

/// The state of a batch's write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlightState {
    Running,
    /// The journal's thread has to repeat the write.
    Incomplete,
    /// The batch is durable, unless the journal has failed.
    Ended {
        is_direct: bool,
    },
}

struct Flight<F> {
    batch: Batch<F>,
    /// The writer and the buffer of the batch, as an index.
    slot: usize,
    state: FlightState,
    /// `None` on a storage backend without a clock.
    began: Option<Instant>,
    /// No other batch was in flight when this batch began.
    is_lone: bool,
}

pub(super) struct Flights<F> {
    /// Oldest first.
    queue: VecDeque<Flight<F>>,
    /// The memory of batches that were reported.
    spare: Vec<Batch<F>>,
    overlap: Overlap,
    /// Direct writes are possible, as far as is known.
    takes_direct: bool,
    /// Writes have ended since the last attempt to begin a batch.
    has_ended_writes: bool,
}

impl<F> Flights<F> {
    pub(super) fn new() -> Self {
        Self {
            queue: VecDeque::with_capacity(MAX_BATCHES),
            spare: Vec::with_capacity(MAX_BATCHES),
            overlap: Overlap::default(),
            takes_direct: false,
            has_ended_writes: false,
        }
    }

    pub(super) fn takes_direct(&self) -> bool {
        self.takes_direct
    }

    /// Returns the earlier value.
    pub(super) fn set_takes_direct(&mut self, takes_direct: bool) -> bool {
        std::mem::replace(&mut self.takes_direct, takes_direct)
    }

    pub(super) fn overlaps(&self) -> bool {
        self.takes_direct && self.overlap.gains()
    }

    pub(super) fn spare(&mut self) -> &mut Vec<Batch<F>> {
        &mut self.spare
    }

    pub(super) fn take_has_ended_writes(&mut self) -> bool {
        std::mem::take(&mut self.has_ended_writes)
    }

    pub(super) fn oldest(&self) -> Option<&Batch<F>> {
        self.queue.front().map(|flight| &flight.batch)
    }

    /// The slots whose writes run, oldest first.
    pub(super) fn running(&self) -> impl Iterator<Item = usize> {
        let is_running = |flight: &&Flight<F>| flight.state == FlightState::Running;
        self.queue.iter().filter(is_running).map(|it| it.slot)
    }

    /// Whether batches are in flight, and a further batch may begin.
    pub(super) fn has_capacity(&self) -> bool {
        let is_sound = |flight: &Flight<F>| flight.state != FlightState::Incomplete;
        (1..MAX_BATCHES).contains(&self.queue.len())
            && self.overlap.gains()
            && self.queue.iter().all(is_sound)
    }

    /// The slot for a batch that begins now. `None` if no batch may begin.
    pub(super) fn free_slot(&self, now: Option<Instant>) -> Option<usize> {
        if let Some(newest) = self.queue.back() {
            let is_early = |(now, began)| now < began + self.overlap.spacing();
            if !self.has_capacity() || now.zip(newest.began).is_some_and(is_early) {
                return None;
            }
        }
        (0..MAX_BATCHES).find(|slot| self.queue.iter().all(|flight| flight.slot != *slot))
    }

    pub(super) fn begin(&mut self, batch: Batch<F>, slot: usize, now: Option<Instant>) {
        if let Some(Flight { batch: newest, .. }) = self.queue.back() {
            assert_eq!(batch.file, newest.file, "batches of two files overlap");
            debug_assert_eq!(batch.first, newest.end(), "a gap between two batches");
            let end = newest.offset + newest.bytes.len() as u64;
            assert!(end <= batch.offset, "a batch at {} of {end}", batch.offset);
        }
        assert!(batch.has_only_writes(), "a direct batch needs the thread");
        for flight in &self.queue {
            debug_assert_ne!(flight.slot, slot, "two writes share a slot");
            // The repetition goes through the page cache, which may write the next batch too.
            debug_assert_ne!(
                flight.state,
                FlightState::Incomplete,
                "a batch begins before a write is repeated"
            );
        }
        self.queue.push_back(Flight {
            batch,
            slot,
            state: FlightState::Running,
            began: now,
            is_lone: self.queue.is_empty(),
        });
    }

    pub(super) fn end(
        &mut self,
        slot: usize,
        state: FlightState,
        now: Option<Instant>,
        limit: &Limit,
    ) {
        let flight = self.queue.iter_mut().find(|flight| flight.slot == slot);
        let flight = flight.expect("a write was begun in the slot");
        let has_ended = matches!(flight.state, FlightState::Ended { .. });
        assert!(!has_ended, "the write in slot {slot} has ended twice");
        flight.state = state;
        self.has_ended_writes = true;
        if let Some((began, now)) = flight.began.take().zip(now) {
            let took = now - began;
            self.overlap.count(took, flight.is_lone);
            limit.count_batch(flight.batch.bytes.len() as u64, took);
        }
    }

    /// Takes the oldest batch if it has ended, and tells whether its direct write was enough.
    pub(super) fn take_ended(&mut self) -> Option<(Batch<F>, bool)> {
        let FlightState::Ended { is_direct } = self.queue.front()?.state else {
            return None;
        };
        Some((self.queue.pop_front()?.batch, is_direct))
    }

    /// Slot and offset of the oldest batch, if its write has to be repeated. The page cache may
    /// write the neighbouring batches too, so the repetition waits for all direct writes.
    pub(super) fn to_repeat(&self) -> Option<(usize, u64)> {
        let oldest = self.queue.front()?;
        let is_due = oldest.state == FlightState::Incomplete && self.running().next().is_none();
        is_due.then_some((oldest.slot, oldest.batch.offset))
    }
}
