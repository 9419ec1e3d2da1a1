//! The outbox of a peer: the bulk frames that wait because the link is full.
//!
//! The bulk lane of a connection is kept short. Further frames wait here, in one queue for each
//! group, and the groups get equal shares in bytes (fair queueing). The next frame is the one that
//! would end first if all queues sent at once. So a group with little to send waits neither for the
//! windows of the other groups nor for a chunk of each group.
//!
//! No entry and no chunk is dropped for want of capacity, since a dropped frame would have to be
//! sent again. Entries stay in the mapped log, within the window of their group. Chunks are within
//! the window that the transfers to the peer share (`util/shared_window.rs`). Forwarded proposals
//! have [`MAX_COPIED_BYTES`].
//!
//! Invariant: the frames of a group leave in their order. The simulator's check "commands keep
//! their order" covers forwarded proposals.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use net::{Lane, SendError};

use crate::flow::network::body::Body;
use crate::flow::network::link::{Lanes, Outgoing};
use crate::flow::network::pieces::Splitter;
use crate::raft::Message;
use crate::types::NodeId;
use crate::wire::{self, Head};

/// The bulk lane gets another frame while it holds fewer bytes than this limit, which is enough for
/// an efficient write.
pub(crate) const LANE_BYTES: usize = 256 << 10;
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
        size_of::<Self>() + self.body.as_ref().map_or(0, Body::len)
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
    /// The virtual time, in bytes, at which the first frame begins or, in an empty queue, the last
    /// frame ended.
    start: u64,
    /// A frame has waited here since the last review.
    was_used: bool,
}

impl Queue {
    /// The virtual time at which the first frame ends.
    fn finish(&self) -> Option<u64> {
        Some(self.start + self.frames.front()?.bytes() as u64)
    }
}

/// The groups whose queues have frames, ordered by the virtual times of each queue's first frame. A
/// queue is removed while it changes.
#[derive(Debug, Default)]
struct Turns {
    by_start: BTreeSet<(u64, u32)>,
    by_finish: BTreeSet<(u64, u32)>,
    /// The latest virtual time at which a sent frame ends.
    end: u64,
}

impl Turns {
    /// The virtual time of the group that is farthest behind. A group gets no credit for having
    /// been idle before this time.
    fn now(&self) -> u64 {
        self.by_start.first().map_or(self.end, |first| first.0)
    }

    fn add(&mut self, group: u32, queue: &Queue) {
        if let Some(finish) = queue.finish() {
            self.by_start.insert((queue.start, group));
            self.by_finish.insert((finish, group));
        }
    }

    fn remove(&mut self, group: u32, queue: &Queue) {
        if let Some(finish) = queue.finish() {
            self.by_start.remove(&(queue.start, group));
            self.by_finish.remove(&(finish, group));
        }
    }
}

#[derive(Default)]
pub(super) struct Outbox {
    queues: BTreeMap<u32, Queue>,
    turns: Turns,
    copied_bytes: usize,
    /// Frames have waited without a break since the last review.
    is_congested: bool,
    pub(super) splitter: Splitter,
}

impl Outbox {
    fn is_empty(&self) -> bool {
        self.turns.by_start.is_empty()
    }

    pub(super) fn has_frames(&self) -> bool {
        !self.is_empty() || self.splitter.is_busy()
    }

    /// Whether a bulk frame may go straight to the lane.
    pub(super) fn lets_pass(&self, frame: &Outgoing<'_>) -> bool {
        !self.has_frames()
            && !frame
                .body
                .as_ref()
                .is_some_and(|it| self.splitter.splits(it))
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
        queue.start = queue.start.max(self.turns.now());
        queue.was_used = true;
        self.turns.remove(frame.group, queue);
        // Repetitions must not pile up: a probe replaces the previous probe, and a repair gets one
        // answer.
        let is_same = |old: &Waiting| old.kind == new.kind && old.head.as_ref() == frame.head;
        if new.body.is_none() {
            queue
                .frames
                .retain(|old| old.kind != new.kind || old.body.is_some());
        }
        if new.kind != wire::RECORDS || !queue.frames.iter().any(is_same) {
            queue.frames.push_back(new);
        }
        self.turns.add(frame.group, queue);
        Ok(())
    }

    /// Moves frames to the lane while the lane has capacity. Returns the number of frames moved.
    pub(super) fn release(&mut self, to: NodeId, lanes: &mut impl Lanes) -> usize {
        let mut count = 0;
        while lanes.bulk_bytes(to) < LANE_BYTES {
            if self.splitter.send_piece(to, lanes) {
                count += 1;
                continue;
            }
            let Some((group, mut frame)) = self.pop() else {
                break;
            };
            if let Some(body) = frame.body.take_if(|it| self.splitter.splits(it)) {
                self.splitter.begin(group, frame.kind, frame.head, body);
                continue;
            }
            // The lane has capacity for any frame. If the connection has ended, the group is
            // notified of the disconnect.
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

    /// Takes the next frame to send, with its group.
    fn pop(&mut self) -> Option<(u32, Waiting)> {
        let &(finish, group) = self.turns.by_finish.first()?;
        let queue = self.queues.get_mut(&group).expect("it has a turn");
        self.turns.remove(group, queue);
        let frame = queue.frames.pop_front().expect("it has a turn");
        (queue.start, self.turns.end) = (finish, finish.max(self.turns.end));
        self.turns.add(group, queue);
        self.is_congested &= !self.is_empty();
        self.copied_bytes -= frame.copied_bytes();
        Some((group, frame))
    }

    /// Drops the frames of a group.
    pub(super) fn close(&mut self, group: u32) {
        if let Some(queue) = self.queues.remove(&group) {
            self.copied_bytes -= queue
                .frames
                .iter()
                .map(Waiting::copied_bytes)
                .sum::<usize>();
            self.turns.remove(group, &queue);
        }
    }

    /// Frees the queues that were not used since the last review and are not ahead of the other
    /// queues. If the link has been full since the last review, returns the groups that have waited
    /// for the link.
    pub(super) fn review(&mut self, now_us: u64) -> Vec<u32> {
        let (is_congested, virtual_now) = (!self.is_empty(), self.turns.now());
        let was_congested = std::mem::replace(&mut self.is_congested, is_congested);
        let mut waited = Vec::new();
        self.queues.retain(|group, queue| {
            let newest_first = queue.frames.iter_mut().rev();
            for frame in newest_first.take_while(|frame| frame.since_us == u64::MAX) {
                frame.since_us = now_us;
            }
            let was_used = std::mem::replace(&mut queue.was_used, !queue.frames.is_empty());
            if was_used && was_congested {
                waited.push(*group);
            }
            was_used || virtual_now < queue.start
        });
        waited
    }

    /// Drops a group's appends of terms before `term`. Passes the group's forwarded proposals that
    /// have waited since before `before_us` to `refuse`, which returns the part of the frame to
    /// keep.
    pub(super) fn recall(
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
        self.turns.remove(group, queue);
        queue.frames.retain_mut(|frame| {
            if frame.kind != wire::FORWARD || before_us <= frame.since_us {
                return !frame.is_append_before(term);
            }
            self.copied_bytes -= frame.copied_bytes();
            frame.body = match frame.body.take() {
                Some(Body::Pooled(proposals)) => refuse(proposals.bytes()),
                _ => None,
            };
            self.copied_bytes += frame.copied_bytes();
            frame.body.is_some()
        });
        self.turns.add(group, queue);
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
            to: NodeId(2),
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
    fn a_short_frame_does_not_wait_for_a_chunk_of_each_group() {
        let mut outbox = Outbox::default();
        for mark in 1..=6 {
            push(&mut outbox, u32::from(mark - 1) % 3, DATA, mark, 64 << 10);
        }
        outbox.pop();
        push(&mut outbox, 7, DATA, 7, 100);
        assert_eq!(marks(&mut outbox), [7, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn short_frames_that_keep_coming_do_not_starve_a_long_one() {
        let mut outbox = Outbox::default();
        push(&mut outbox, 1, DATA, 1, 100_000);
        let passed = (0..100).take_while(|_| {
            push(&mut outbox, 2, DATA, 2, 10_000);
            let next = outbox.pop().expect("there are two");
            drop([outbox.review(0), outbox.review(0)]);
            next.0 == 2
        });
        assert_eq!(passed.count(), 9);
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
                to: NodeId(2),
                group: 1,
                lane: Lane::Bulk,
                kind: DATA,
                head: &head,
                body,
            };
            outbox.push(append).expect("there is room");
        }
        outbox.recall(1, 5, 0, |_| None);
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
    fn only_proposals_that_have_waited_too_long_are_recalled() {
        let mut outbox = Outbox::default();
        push(&mut outbox, 1, DATA, 1, 1);
        push(&mut outbox, 1, wire::FORWARD, 2, 1);
        assert!(outbox.review(100).is_empty(), "it may be a short burst");
        push(&mut outbox, 1, wire::FORWARD, 3, 1);
        assert_eq!(outbox.review(200), [1]);
        let mut refused = Vec::new();
        outbox.recall(1, 0, 150, |body| {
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
