//! The *open* batch, which takes the flushes that start now, and the order of the batches. Entries
//! have consecutive numbers.
//!
//! Invariant: batches are reported in the order in which they began, and none is left out. `take`
//! and `note_reported` assert that.

use crate::identifiers::Incarnation;
use crate::journal::batch::Batch;
use crate::journal::format::Kind;

pub(super) struct Sequence<F> {
    batch: Batch<F>,
    /// The batch was submitted.
    is_due: bool,
    /// The number of batches that have begun.
    taken: u64,
    /// The batches with the entries below this number are reported.
    reported_below: u64,
}

impl<F> Sequence<F> {
    pub(super) fn new() -> Self {
        Self {
            batch: Batch::default(),
            is_due: false,
            taken: 0,
            reported_below: 0,
        }
    }

    pub(super) fn batch(&self) -> &Batch<F> {
        &self.batch
    }

    pub(super) fn batch_mut(&mut self) -> &mut Batch<F> {
        &mut self.batch
    }

    /// The number of the next entry.
    pub(super) fn next(&self) -> u64 {
        self.batch.end()
    }

    pub(super) fn taken(&self) -> u64 {
        self.taken
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    pub(super) fn submit(&mut self) {
        debug_assert!(
            self.batch.count > 0 || !self.batch.is_empty(),
            "batch {} has no entry, and no log waits for it",
            self.taken
        );
        self.is_due = true;
    }

    /// Submits a batch for which no log waits. Like any batch, it says which entries are void.
    pub(super) fn submit_mark(&mut self) {
        self.batch
            .put(Kind::Nothing, (Incarnation::NONE, &[]), 0, 0);
        self.submit();
    }

    /// Exchanges the batch for the memory in `last`. `oldest` is the oldest batch in flight.
    pub(super) fn take(&mut self, last: &mut Batch<F>, oldest: Option<&Batch<F>>) {
        last.clear();
        last.first = self.next();
        std::mem::swap(&mut self.batch, last);
        let reported_below = oldest.unwrap_or(last).first;
        assert_eq!(reported_below, self.reported_below, "a batch is lost");
        last.unreported = (last.first - reported_below) as u32;
        self.taken += 1;
        self.is_due = false;
    }

    /// Notes that the logs learn the end of this batch.
    pub(super) fn note_reported(&mut self, batch: &Batch<F>) {
        assert_eq!(batch.first, self.reported_below, "a batch out of order");
        self.reported_below += u64::from(batch.count);
    }
}
