//! The backlog of a connection: its changes, or its `sync`, encoded and kept until they succeed. So
//! they can be resubmitted if the node refuses them, for example in an election.
//!
//! Outcomes do not name their request, and a refusal may overtake an earlier success. Counting them
//! is enough: the state machine applies a change only after all earlier ones of its connection
//! (`Request::number`), and a request without such a number is in flight alone. So a success
//! belongs to the oldest request, and all requests after a refused one fail too.
//!
//! ```text
//!   | succeeded | submitted: in flight, or failed | waiting |
//!             begin                              next
//! ```

use crate::protocol::jute::{Input, frame};

/// The length before each request.
const PREFIX_BYTES: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    pub(super) bytes: Vec<u8>,
    begin: usize,
    next: usize,
    in_flight: usize,
    /// Set from the first failure until the rewind. Nothing is submitted meanwhile.
    failure: Option<Failure>,
    /// After a rewind, the oldest request is in flight alone. So a leader that still refuses gets
    /// no load, and its log no entries without an effect.
    is_probing: bool,
}

/// Why requests had no effect. A refusal explains the rejections after it, so it ranks higher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Failure {
    /// By the state machine: an earlier change is missing, or the session has ended or moved.
    Rejected,
    /// By the node, for now.
    Refused,
}

impl Backlog {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Adds the request that `write` appends.
    pub(crate) fn push(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        frame(&mut self.bytes, write);
    }

    /// The request that may be submitted now.
    pub(crate) fn due(&self) -> Option<&[u8]> {
        let waits = self.failure.is_some() || self.is_probing && self.in_flight > 0;
        self.request_at(self.next).filter(|_| !waits)
    }

    /// Records that the [`due`](Self::due) request was submitted.
    pub(crate) fn advance(&mut self) {
        self.next = self.end_of(self.next);
        self.in_flight += 1;
    }

    /// Removes the oldest request.
    pub(super) fn succeed(&mut self) {
        self.in_flight -= 1;
        self.is_probing = false;
        self.begin = self.end_of(self.begin);
        // On average, a byte is moved once at most.
        if self.bytes.len() <= 2 * self.begin {
            self.bytes.drain(..self.begin);
            self.next -= self.begin;
            self.begin = 0;
        }
    }

    pub(super) fn fail(&mut self, failure: Failure) {
        self.in_flight -= 1;
        self.failure = self.failure.max(Some(failure));
    }

    /// Why the submitted requests have failed, once each has its outcome.
    pub(super) fn final_failure(&self) -> Option<Failure> {
        self.failure.filter(|_| self.in_flight == 0)
    }

    /// Makes the oldest request due again.
    pub(super) fn rewind(&mut self) {
        debug_assert_eq!(self.final_failure(), Some(Failure::Refused));
        self.next = self.begin;
        self.failure = None;
        self.is_probing = true;
    }

    fn request_at(&self, offset: usize) -> Option<&[u8]> {
        Input(&self.bytes[offset..]).buffer().ok()?
    }

    fn end_of(&self, offset: usize) -> usize {
        offset + PREFIX_BYTES + self.request_at(offset).expect("a request").len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a request for each letter. Submits and returns all that are due.
    fn submit(backlog: &mut Backlog, letters: &str) -> String {
        letters
            .bytes()
            .for_each(|it| backlog.push(|out| out.push(it)));
        let mut submitted = String::new();
        while let Some(&[letter]) = backlog.due() {
            submitted.push(letter.into());
            backlog.advance();
        }
        submitted
    }

    #[test]
    fn refused_requests_are_due_again_in_order_however_their_outcomes_arrive() {
        let outcomes = [None, Some(Failure::Refused), Some(Failure::Rejected)];
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2]] {
            let mut backlog = Backlog::default();
            assert_eq!(submit(&mut backlog, "abc"), "abc");
            for at in order {
                assert_eq!(backlog.final_failure(), None);
                match outcomes[at] {
                    None => backlog.succeed(),
                    Some(failure) => backlog.fail(failure),
                }
            }
            assert_eq!(backlog.final_failure(), Some(Failure::Refused));
            assert_eq!(submit(&mut backlog, "d"), "");
            backlog.rewind();
            assert_eq!(submit(&mut backlog, "e"), "b");
            backlog.succeed();
            assert_eq!(submit(&mut backlog, ""), "cde");
            (0..3).for_each(|_| backlog.succeed());
            assert!(backlog.is_empty());
        }
    }

    #[test]
    fn a_pipeline_that_never_drains_keeps_no_old_requests() {
        let mut backlog = Backlog::default();
        submit(&mut backlog, "abc");
        for _ in 0..100 {
            assert_eq!(submit(&mut backlog, "x"), "x");
            backlog.succeed();
            assert!(backlog.bytes.len() <= 6 * (PREFIX_BYTES + 1));
        }
    }
}
