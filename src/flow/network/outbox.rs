//! The outbox of a peer: the bulk frames that wait because the link is full.
//!
//! The bulk lane of a connection is kept short. Further frames wait here, in one queue for each
//! group, and the groups take turns by bytes (deficit round robin). So the snapshot or the catch-up
//! of one group delays the entries of another by a frame, and not by its whole window.
//!
//! No entry and no chunk is dropped for want of room, since it would have to be sent again. Entries stay in the
//! mapped log, within the window of their group. Chunks are within the window that the transfers to
//! the peer share (`util/shared_window.rs`). Forwarded proposals have [`MAX_COPIED_BYTES`].
//!
//! Invariant: the frames of a group leave in their order.

use std::collections::{BTreeMap, VecDeque};

use net::{Lane, SendError};

use crate::flow::network::body::Body;
use crate::flow::network::link::{Lanes, Outgoing};
use crate::raft::Message;
use crate::wire::{self, Head};

/// The bulk lane gets a frame while it holds less than this: enough for an efficient write.
pub(crate) const LANE_BYTES: usize = 256 << 10;
/// The bytes that a group may send in a turn: the longest append of a small group.
const TURN_BYTES: usize = 16 << 10;
/// Limit on the waiting proposals and refusals of all groups: one group's default for commands that
/// wait. Further proposals get `Busy`.
const MAX_COPIED_BYTES: usize = 64 << 20;

struct Waiting {
    kind: u8,
    head: Head,
    body: Option<Body>,
    /// The time of the first review that found the frame here; `u64::MAX` before.
    since_us: u64,
}

impl Waiting {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.body.as_ref().map_or(0, |body| body.as_ref().len())
    }

    fn is_append_before(&self, term: u64) -> bool {
        match wire::decode(self.kind, self.head.as_ref()) {
            Ok(wire::Frame::Message {
                message: Message::Append(append),
                ..
            }) => append.term < term,
            _ => false,
        }
    }

    /// The bytes that count towards [`MAX_COPIED_BYTES`].
    fn copied_bytes(&self) -> usize {
        match self.body {
            Some(Body::Pooled(_)) => self.bytes(),
            _ => 0,
        }
    }
}

#[derive(Default)]
struct Queue {
    frames: VecDeque<Waiting>,
    /// The bytes of its turns that the group has not sent yet.
    credit: usize,
    /// A frame has waited here since the last review.
    was_used: bool,
}

#[derive(Default)]
pub(super) struct Outbox {
    queues: BTreeMap<u32, Queue>,
    /// The groups whose queues have frames, the next one first.
    turns: VecDeque<u32>,
    copied_bytes: usize,
    /// Frames have waited without a break since the last review.
    is_congested: bool,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// Keeps a frame until its turn.
    pub(super) fn push(&mut self, frame: Outgoing<'_>) -> Result<(), SendError> {
        let new = Waiting {
            kind: frame.kind,
            head: Head::copy_of(frame.head),
            body: frame.body,
            since_us: u64::MAX,
        };
        if MAX_COPIED_BYTES < self.copied_bytes + new.copied_bytes() {
            return Err(SendError::Full);
        }
        self.copied_bytes += new.copied_bytes();
        let queue = self.queues.entry(frame.group).or_default();
        if queue.frames.is_empty() {
            self.turns.push_back(frame.group);
        }
        queue.was_used = true;
        // Repetitions must not pile up: a probe replaces the one before it, and a repair gets one answer.
        let is_same = |old: &Waiting| old.kind == new.kind && old.head.as_ref() == frame.head;
        if new.body.is_none() {
            queue
                .frames
                .retain(|old| old.kind != new.kind || old.body.is_some());
        } else if new.kind == wire::RECORDS && queue.frames.iter().any(is_same) {
            return Ok(());
        }
        queue.frames.push_back(new);
        Ok(())
    }

    /// Moves frames to the lane as far as it has room. Returns how many.
    pub(super) fn release(&mut self, to: u64, lanes: &mut impl Lanes) -> usize {
        let mut count = 0;
        while lanes.bulk_bytes(to) < LANE_BYTES
            && let Some((group, frame)) = self.pop()
        {
            // The lane has room for any frame. If the connection has ended, the group hears of that.
            let _ = lanes.push(Outgoing {
                to,
                group,
                lane: Lane::Bulk,
                kind: frame.kind,
                head: frame.head.as_ref(),
                body: frame.body,
            });
            count += 1;
        }
        count
    }

    /// Takes the frame whose turn it is, with its group.
    fn pop(&mut self) -> Option<(u32, Waiting)> {
        loop {
            let group = *self.turns.front()?;
            let queue = self.queues.get_mut(&group).expect("it has a turn");
            let bytes = queue.frames[0].bytes();
            if queue.credit < bytes && 1 < self.turns.len() {
                queue.credit += TURN_BYTES;
                self.turns.rotate_left(1);
                continue;
            }
            queue.credit = queue.credit.saturating_sub(bytes);
            let frame = queue.frames.pop_front().expect("it has a turn");
            if queue.frames.is_empty() {
                queue.credit = 0;
                self.turns.pop_front();
                self.is_congested &= !self.turns.is_empty();
            }
            self.copied_bytes -= frame.copied_bytes();
            return Some((group, frame));
        }
    }

    /// Drops the frames of a group.
    pub(super) fn close(&mut self, group: u32) {
        if let Some(queue) = self.queues.remove(&group) {
            self.copied_bytes -= queue
                .frames
                .iter()
                .map(Waiting::copied_bytes)
                .sum::<usize>();
            self.turns.retain(|other| *other != group);
        }
    }

    /// Frees the queues that were not used since the last review. If the link has been full for all
    /// that time, returns the groups that have waited for it.
    pub(super) fn review(&mut self, now_us: u64) -> Vec<u32> {
        self.queues.retain(|_, queue| {
            let newest_first = queue.frames.iter_mut().rev();
            for frame in newest_first.take_while(|frame| frame.since_us == u64::MAX) {
                frame.since_us = now_us;
            }
            std::mem::replace(&mut queue.was_used, !queue.frames.is_empty())
        });
        let was_congested = std::mem::replace(&mut self.is_congested, !self.turns.is_empty());
        self.queues
            .keys()
            .copied()
            .filter(|_| was_congested)
            .collect()
    }

    /// Drops a group's appends of terms before `term`. Passes its forwarded proposals that have waited
    /// since before `before_us` to `refuse`, which returns the part of a frame that is to stay.
    pub(super) fn take_back(
        &mut self,
        group: u32,
        term: u64,
        before_us: u64,
        mut refuse: impl FnMut(&[u8]) -> Option<Body>,
    ) {
        let Some(queue) = self
            .queues
            .get_mut(&group)
            .filter(|it| !it.frames.is_empty())
        else {
            return;
        };
        queue.frames.retain_mut(|frame| {
            if frame.kind != wire::FORWARD || before_us <= frame.since_us {
                return !frame.is_append_before(term);
            }
            self.copied_bytes -= frame.copied_bytes();
            frame.body = frame.body.take().and_then(|body| refuse(body.as_ref()));
            self.copied_bytes += frame.copied_bytes();
            frame.body.is_some()
        });
        if queue.frames.is_empty() {
            self.close(group);
        }
    }
}

impl std::fmt::Debug for Outbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox")
            .field("turns", &self.turns)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::flow::network::body::{Pool, Pooled};

    /// The kind of an append.
    const DATA: u8 = 3;

    fn push(outbox: &mut Outbox, group: u32, kind: u8, mark: u8, len: usize) -> bool {
        let bytes = vec![mark; len];
        let body = match kind {
            wire::FORWARD => Body::Pooled(Pooled::copy_of(&bytes, &Arc::new(Pool::new()))),
            _ => Body::Transfer(Arc::new(bytes)),
        };
        let frame = Outgoing {
            to: 2,
            group,
            lane: Lane::Bulk,
            kind,
            head: &[mark],
            body: (len > 0).then_some(body),
        };
        outbox.push(frame).is_ok()
    }

    fn marks(outbox: &mut Outbox) -> Vec<u8> {
        let frames = std::iter::from_fn(|| outbox.pop());
        frames.map(|(_, frame)| frame.head.as_ref()[0]).collect()
    }

    #[test]
    fn short_frames_do_not_wait_for_the_window_of_another_group() {
        let mut outbox = Outbox::default();
        assert!((1..=3).all(|mark| push(&mut outbox, 1, DATA, mark, 128 << 10)));
        assert!((4..=6).all(|mark| push(&mut outbox, 2, DATA, mark, 100)));
        assert_eq!(marks(&mut outbox), [4, 5, 6, 1, 2, 3]);
    }

    #[test]
    fn one_probe_waits_behind_the_data_and_one_answer_for_a_repair() {
        let mut outbox = Outbox::default();
        for (mark, len) in [(1, 9), (2, 0), (3, 9), (4, 0), (5, 0)] {
            push(&mut outbox, 1, DATA, mark, len);
        }
        for mark in [6, 7, 6] {
            push(&mut outbox, 1, wire::RECORDS, mark, 9);
        }
        assert_eq!(marks(&mut outbox), [1, 3, 5, 6, 7]);
    }

    #[test]
    fn the_appends_of_an_ended_term_do_not_take_the_link() {
        let mut outbox = Outbox::default();
        for term in [4, 5] {
            let head = [term, 1, 1, 2, 0, 0].map(u64::to_le_bytes).concat();
            let body = Some(Body::Transfer(Arc::default()));
            let append = Outgoing {
                to: 2,
                group: 1,
                lane: Lane::Bulk,
                kind: DATA,
                head: &head,
                body,
            };
            outbox.push(append).expect("there is room");
        }
        outbox.take_back(1, 5, 0, |_| None);
        assert_eq!(marks(&mut outbox), [5]);
    }

    #[test]
    fn the_proposals_of_all_groups_share_one_bound() {
        let mut outbox = Outbox::default();
        let taken = (0..70).filter(|group| push(&mut outbox, *group, wire::FORWARD, 0, 1 << 20));
        assert_eq!(taken.count(), 63);
        assert!(push(&mut outbox, 1, DATA, 0, 1 << 20));
        outbox.close(7);
        assert_eq!(marks(&mut outbox).len(), 63);
        assert_eq!(outbox.copied_bytes, 0);
    }

    #[test]
    fn only_proposals_that_have_waited_too_long_are_taken_back() {
        let mut outbox = Outbox::default();
        push(&mut outbox, 1, DATA, 1, 1);
        push(&mut outbox, 1, wire::FORWARD, 2, 1);
        assert!(outbox.review(100).is_empty(), "it may be a short burst");
        push(&mut outbox, 1, wire::FORWARD, 3, 1);
        assert_eq!(outbox.review(200), [1]);
        let mut refused = Vec::new();
        outbox.take_back(1, 0, 150, |body| {
            refused.extend_from_slice(body);
            None
        });
        assert_eq!((refused, marks(&mut outbox)), (vec![2], vec![1, 3]));
        push(&mut outbox, 1, DATA, 4, 1);
        assert!(
            outbox.review(300).is_empty(),
            "the link had room in between"
        );
    }
}
