//! The bookkeeping of a client: which numbers it has used, and which commands it has finished.

use std::collections::VecDeque;

use crate::request::{Request, Sequence};

/// Allocates the sequence numbers of one session and tracks which commands the client has finished.
#[derive(Clone, Debug)]
pub struct SequenceTracker {
    session: u64,
    window: u32,
    /// The client has finished every command below this number.
    acked_below: Sequence,
    /// `acked[n]` says whether the client has finished command `acked_below + n`. There is one
    /// element for each allocated number from `acked_below` on, so the first one is never true.
    acked: VecDeque<bool>,
}

impl SequenceTracker {
    /// Tracks a new session; [`Answer::Opened`](crate::Answer::Opened) has its id and window.
    pub fn new(session: u64, window: u32) -> Self {
        Self {
            session,
            window,
            acked_below: 1,
            acked: VecDeque::new(),
        }
    }

    /// The session's id.
    pub fn session(&self) -> u64 {
        self.session
    }

    /// The client has finished every command below this number.
    pub fn acked_below(&self) -> Sequence {
        self.acked_below
    }

    /// Allocates the number of a new command. Returns `None` while the window is full.
    ///
    /// The window counts from the oldest unfinished command. For example, with a window of 3 and
    /// commands 1 to 3 in flight, finishing 2 and 3 frees no number until 1 is finished too.
    pub fn allocate(&mut self) -> Option<Sequence> {
        if self.acked.len() >= self.window as usize {
            return None;
        }
        self.acked.push_back(false);
        Some(self.acked_below + self.acked.len() as u64 - 1)
    }

    /// Appends the header of command `sequence` to `out`; the command's bytes follow it. Encode the
    /// header again for every retry: it carries the current `acked_below`.
    pub fn encode(&self, sequence: Sequence, out: &mut Vec<u8>) {
        Request::Numbered {
            session: self.session,
            sequence,
            acked_below: Some(self.acked_below.min(sequence)),
        }
        .encode(out);
    }

    /// Marks `sequence` as finished: the client has its answer, or no longer wants it.
    ///
    /// A command that was given up without an outcome may still be applied, until a later command
    /// tells the group an `acked_below` above its number. For example, the client gives up command
    /// 5, and sends command 6 with an `acked_below` of 6. A delayed copy of 5 is applied if it
    /// reaches the log before 6, and is refused afterwards.
    pub fn ack(&mut self, sequence: Sequence) {
        if let Some(acked) = sequence
            .checked_sub(self.acked_below)
            .and_then(|at| self.acked.get_mut(at as usize))
        {
            *acked = true;
        }
        while self.acked.front() == Some(&true) {
            self.acked.pop_front();
            self.acked_below += 1;
        }
        debug_assert!(
            self.acked.len() <= self.window as usize,
            "{} numbers in flight exceed the window of {}",
            self.acked.len(),
            self.window
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acked_below_follows_the_oldest_command_in_flight() {
        let mut tracker = SequenceTracker::new(7, 3);
        let acked_below = |tracker: &SequenceTracker, sequence: Sequence| {
            let mut bytes = Vec::new();
            tracker.encode(sequence, &mut bytes);
            match Request::decode(&bytes) {
                Some((Request::Numbered { acked_below, .. }, [])) => {
                    acked_below.expect("the tracker always sends one")
                }
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(
            [tracker.allocate(), tracker.allocate(), tracker.allocate()],
            [Some(1), Some(2), Some(3)]
        );
        assert_eq!(tracker.allocate(), None, "the window is full");
        tracker.ack(2);
        assert_eq!(acked_below(&tracker, 3), 1, "1 has no answer yet");
        assert_eq!(tracker.allocate(), None);
        tracker.ack(1);
        assert_eq!(acked_below(&tracker, 3), 3);
        assert_eq!([tracker.allocate(), tracker.allocate()], [Some(4), Some(5)]);
        tracker.ack(1);
        tracker.ack(99);
        assert_eq!(
            acked_below(&tracker, 3),
            3,
            "numbers that are not in flight are ignored"
        );
    }
}
