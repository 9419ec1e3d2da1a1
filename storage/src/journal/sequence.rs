//! The round that is being gathered, and the order of the rounds. Entries have consecutive numbers.
//!
//! Invariant: rounds are reported in the order in which they began, and none is left out. `take`
//! and `note_reported` assert that.

use crate::journal::format::Kind;
use crate::journal::round::Round;

pub(super) struct Sequence<F> {
    round: Round<F>,
    /// The round was submitted.
    is_due: bool,
    /// The number of rounds that have begun.
    taken: u64,
    /// The rounds with the entries below this number are reported.
    reported_below: u64,
}

impl<F> Sequence<F> {
    pub(super) fn new() -> Self {
        Self {
            round: Round::default(),
            is_due: false,
            taken: 0,
            reported_below: 0,
        }
    }

    pub(super) fn round(&self) -> &Round<F> {
        &self.round
    }

    pub(super) fn round_mut(&mut self) -> &mut Round<F> {
        &mut self.round
    }

    /// The number of the next entry.
    pub(super) fn next(&self) -> u64 {
        self.round.first + u64::from(self.round.count)
    }

    pub(super) fn taken(&self) -> u64 {
        self.taken
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    pub(super) fn submit(&mut self) {
        self.is_due = true;
    }

    /// Submits a round for which no log waits. Like any round, it says which entries are void.
    pub(super) fn submit_mark(&mut self) {
        self.round.put(Kind::Nothing, (0, &[]), 0, 0);
        self.submit();
    }

    /// Exchanges the round for the memory in `last`. `oldest` is the oldest round in flight.
    pub(super) fn take(&mut self, last: &mut Round<F>, oldest: Option<&Round<F>>) {
        last.clear();
        last.first = self.next();
        std::mem::swap(&mut self.round, last);
        let reported_below = oldest.unwrap_or(last).first;
        assert_eq!(reported_below, self.reported_below, "a round is lost");
        last.unreported = (last.first - reported_below) as u32;
        self.taken += 1;
        self.is_due = false;
    }

    /// Notes that the logs learn the end of this round.
    pub(super) fn note_reported(&mut self, round: &Round<F>) {
        assert_eq!(round.first, self.reported_below, "a round out of order");
        self.reported_below += u64::from(round.count);
    }
}
