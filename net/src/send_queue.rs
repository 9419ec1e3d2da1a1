//! Frames queued for one peer, in two lanes. Allocated once; cleared when the connection ends.
//!
//! The small lane is a byte ring that holds copies of whole frames, so all of them form one or two
//! slices. The bulk lane keeps headers and heads in a second byte ring, and writes each body from
//! where it lies.
//!
//! Invariants: a partly written frame is completed before any other. Otherwise the small lane has
//! priority. So only the first bulk frame can be partly written, and `bulk_done` is nonzero exactly
//! while it is. Nothing here allocates after `new`.

use std::collections::VecDeque;

use crate::body::{BodyBytes, FrameBody, RawSlice};
use crate::frame::{HEADER_BYTES, Label, MAX_HEAD_BYTES, frame_bytes, header};

/// Maximum size of a frame on the small lane.
pub const MAX_SMALL_FRAME_BYTES: usize = 64 << 10;
/// Maximum slices in one write.
pub(crate) const MAX_SLICES: usize = 64;

/// Maximum size of a bulk frame's head if the lane is to hold its full number of frames. Longer
/// heads reduce that number.
const USUAL_HEAD_BYTES: usize = 112;

/// One of the two queues of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// For votes, acknowledgements and heartbeats. Has priority over the other lane. At most 64 KiB
    /// per frame, body included.
    Small,
    /// The lane for entries and snapshots.
    Bulk,
}

/// The body of a queued frame.
#[derive(Debug)]
pub(crate) struct Body<B> {
    pub(crate) bytes: B,
    /// The frame's checksum covers it.
    pub(crate) covered: bool,
}

/// The lane is full; nothing was queued.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Full;

#[derive(Debug)]
struct Queued<B> {
    /// Size of header and head in the ring of heads.
    head_bytes: usize,
    body: Option<B>,
    body_bytes: usize,
}

#[derive(Debug)]
pub(crate) struct SendQueue<B> {
    small: Ring,
    heads: Ring,
    bulk: VecDeque<Queued<B>>,
    /// Bytes written of the first bulk frame.
    bulk_done: usize,
    /// Bytes on the bulk lane, including `bulk_done`.
    bulk_bytes: usize,
    max_bulk_bytes: usize,
    max_bulk_frames: usize,
}

impl<B: FrameBody> SendQueue<B> {
    pub(crate) fn new(small_bytes: usize, bulk_bytes: usize, bulk_frames: usize) -> Self {
        Self {
            small: Ring::new(small_bytes),
            heads: Ring::new(
                bulk_frames * (HEADER_BYTES + USUAL_HEAD_BYTES) + HEADER_BYTES + MAX_HEAD_BYTES,
            ),
            bulk: VecDeque::with_capacity(bulk_frames),
            bulk_done: 0,
            bulk_bytes: 0,
            max_bulk_bytes: bulk_bytes,
            max_bulk_frames: bulk_frames,
        }
    }

    /// Queues a frame. The caller has checked its size against the limits.
    pub(crate) fn push(
        &mut self,
        lane: Lane,
        label: Label,
        head: &[u8],
        body: Option<Body<B>>,
    ) -> Result<(), Full> {
        let bytes = body
            .as_ref()
            .map_or(BodyBytes::Stable(&[]), |body| body.bytes.body_bytes());
        let body_bytes = bytes.raw().len();
        let covered = body
            .as_ref()
            .filter(|body| body.covered)
            .map(|_| bytes.stable());
        let total = frame_bytes(head.len(), body_bytes);
        match lane {
            Lane::Small => {
                if self.small.free_bytes() < total {
                    return Err(Full);
                }
                self.small.push(&header(label, head, body_bytes, covered));
                self.small.push(head);
                self.small.push(bytes.stable());
            }
            Lane::Bulk => {
                let head_bytes = HEADER_BYTES + head.len();
                if self.free_bulk_bytes() < total || self.heads.free_bytes() < head_bytes {
                    return Err(Full);
                }
                self.heads.push(&header(label, head, body_bytes, covered));
                self.heads.push(head);
                self.bulk_bytes += total;
                self.bulk.push_back(Queued {
                    head_bytes,
                    body: body.map(|body| body.bytes),
                    body_bytes,
                });
            }
        }
        Ok(())
    }

    /// The longest frame that the bulk lane accepts now, in bytes, provided that its head has a
    /// usual length.
    pub(crate) fn free_bulk_bytes(&self) -> usize {
        if self.bulk.len() < self.max_bulk_frames {
            self.max_bulk_bytes - self.bulk_bytes
        } else {
            0
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.small.len == 0 && self.bulk.is_empty()
    }

    /// Bytes on both lanes that are not written yet.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.small.len + self.bulk_bytes - self.bulk_done
    }

    /// Drops all frames and their bodies.
    pub(crate) fn clear(&mut self) {
        self.small.clear();
        self.heads.clear();
        self.bulk.clear();
        (self.bulk_done, self.bulk_bytes) = (0, 0);
    }

    /// Fills the slices with the next bytes to write, in order. Returns the number of slices and of
    /// their bytes.
    pub(crate) fn gather<'a>(&'a self, slices: &mut [RawSlice<'a>; MAX_SLICES]) -> (usize, usize) {
        let mut out = Gather {
            slices,
            count: 0,
            bytes: 0,
        };
        let mut frames = self.bulk.iter();
        let mut head_at = 0;
        if self.bulk_done > 0 {
            let first = frames
                .next()
                .expect("a partly written bulk frame stays queued");
            out.frame(&self.heads, 0, first, self.bulk_done);
            head_at = first.head_bytes;
        }
        out.push_pair(self.small.slices(0, self.small.len));
        for queued in frames {
            // One frame takes up to three slices: a head that wraps around, and a body.
            if out.count + 3 > MAX_SLICES {
                break;
            }
            out.frame(&self.heads, head_at, queued, 0);
            head_at += queued.head_bytes;
        }
        (out.count, out.bytes)
    }

    /// Removes the first `count` gathered bytes, which have been written.
    pub(crate) fn written(&mut self, mut count: usize) {
        if self.bulk_done > 0 {
            count -= self.bulk_written(count);
        }
        let small = count.min(self.small.len);
        self.small.pop(small);
        count -= small;
        while count > 0 {
            count -= self.bulk_written(count);
        }
    }

    /// Applies up to `count` written bytes to the first bulk frame. Returns how many it used.
    fn bulk_written(&mut self, count: usize) -> usize {
        let first = self
            .bulk
            .front()
            .expect("at most the queued bytes are written");
        let total = first.head_bytes + first.body_bytes;
        let taken = count.min(total - self.bulk_done);
        self.bulk_done += taken;
        if self.bulk_done == total {
            self.heads.pop(first.head_bytes);
            self.bulk.pop_front();
            self.bulk_bytes -= total;
            self.bulk_done = 0;
        }
        taken
    }
}

/// Fills an array of slices.
struct Gather<'s, 'a> {
    slices: &'s mut [RawSlice<'a>; MAX_SLICES],
    count: usize,
    bytes: usize,
}

impl<'a> Gather<'_, 'a> {
    fn push(&mut self, bytes: RawSlice<'a>) {
        if bytes.len() > 0 {
            self.slices[self.count] = bytes;
            self.count += 1;
            self.bytes += bytes.len();
        }
    }

    fn push_pair(&mut self, (first, second): (&'a [u8], &'a [u8])) {
        self.push(RawSlice::of(first));
        self.push(RawSlice::of(second));
    }

    /// Adds the frame whose head begins at `head_at` in `heads`, without its first `done` bytes.
    fn frame<B: FrameBody>(
        &mut self,
        heads: &'a Ring,
        head_at: usize,
        queued: &'a Queued<B>,
        done: usize,
    ) {
        let head_done = done.min(queued.head_bytes);
        self.push_pair(heads.slices(head_at + head_done, queued.head_bytes - head_done));
        if let Some(body) = &queued.body {
            let body = body.body_bytes().raw();
            assert_eq!(
                body.len(),
                queued.body_bytes,
                "the length of a queued body has changed"
            );
            self.push(body.skip(done - head_done));
        }
    }
}

/// A byte queue of fixed capacity.
#[derive(Debug)]
struct Ring {
    bytes: Box<[u8]>,
    start: usize,
    len: usize,
}

impl Ring {
    fn new(capacity: usize) -> Self {
        Self {
            bytes: vec![0; capacity].into(),
            start: 0,
            len: 0,
        }
    }

    fn free_bytes(&self) -> usize {
        self.bytes.len() - self.len
    }

    fn push(&mut self, bytes: &[u8]) {
        assert!(
            bytes.len() <= self.free_bytes(),
            "cannot push {} bytes: there is room for {}",
            bytes.len(),
            self.free_bytes()
        );
        let at = (self.start + self.len) % self.bytes.len();
        let (first, second) = bytes.split_at(bytes.len().min(self.bytes.len() - at));
        self.bytes[at..at + first.len()].copy_from_slice(first);
        self.bytes[..second.len()].copy_from_slice(second);
        self.len += bytes.len();
    }

    /// The `count` bytes that start at offset `from`.
    fn slices(&self, from: usize, count: usize) -> (&[u8], &[u8]) {
        assert!(
            from + count <= self.len,
            "range of {count} bytes at {from} exceeds the length {}",
            self.len
        );
        let at = (self.start + from) % self.bytes.len();
        let first = count.min(self.bytes.len() - at);
        (&self.bytes[at..at + first], &self.bytes[..count - first])
    }

    fn pop(&mut self, count: usize) {
        assert!(
            count <= self.len,
            "cannot pop {count} bytes of {}",
            self.len
        );
        self.len -= count;
        // An empty ring restarts at 0, so that the next bytes form one slice.
        self.start = if self.len == 0 {
            0
        } else {
            (self.start + count) % self.bytes.len()
        };
    }

    fn clear(&mut self) {
        (self.start, self.len) = (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::frame::{Decoded, decode};

    const LIMIT: usize = 1 << 20;

    fn queue() -> SendQueue<Vec<u8>> {
        SendQueue::new(4096, 20_000, 8)
    }

    fn push(queue: &mut SendQueue<Vec<u8>>, lane: Lane, kind: u8, body: usize) -> Result<(), Full> {
        let body = (body > 0).then(|| Body {
            bytes: vec![kind; body],
            covered: true,
        });
        queue.push(lane, Label { group: 0, kind }, &[kind; 20], body)
    }

    /// Writes at most `most` bytes to `wire`, as a socket would accept them.
    fn write(queue: &mut SendQueue<Vec<u8>>, wire: &mut Vec<u8>, most: usize) -> usize {
        let mut slices = [RawSlice::of(&[]); MAX_SLICES];
        let (count, bytes) = queue.gather(&mut slices);
        let gathered: Vec<u8> = slices[..count]
            .iter()
            .flat_map(|slice| {
                let mut copy = vec![0; slice.len()];
                slice.copy_to(&mut copy);
                copy
            })
            .collect();
        assert_eq!(gathered.len(), bytes);
        let taken = bytes.min(most);
        wire.extend_from_slice(&gathered[..taken]);
        queue.written(taken);
        taken
    }

    fn kinds(mut wire: &[u8]) -> Vec<u8> {
        let mut kinds = Vec::new();
        while !wire.is_empty() {
            match decode(wire, LIMIT).expect("the written frames are well formed") {
                Decoded::Whole { frame, bytes } => {
                    assert!(frame.body.iter().all(|byte| *byte == frame.label.kind));
                    kinds.push(frame.label.kind);
                    wire = &wire[bytes..];
                }
                Decoded::Partial { need } => panic!("{} bytes left of {need}", wire.len()),
            }
        }
        kinds
    }

    #[test]
    fn small_frames_pass_bulk_between_frames_and_never_inside_one() {
        let (mut queue, mut wire) = (queue(), Vec::new());
        for kind in [101, 102, 103] {
            push(&mut queue, Lane::Bulk, kind, 1000).expect("room");
        }
        push(&mut queue, Lane::Small, 1, 0).expect("room");
        assert_eq!(
            write(&mut queue, &mut wire, 500),
            500,
            "frame 1 and the first part of 101"
        );
        push(&mut queue, Lane::Small, 2, 10).expect("room");
        push(&mut queue, Lane::Small, 3, 0).expect("room");
        while !queue.is_empty() {
            write(&mut queue, &mut wire, 900);
        }
        assert_eq!(kinds(&wire), [1, 101, 2, 3, 102, 103]);
    }

    #[test]
    fn each_lane_has_its_own_limit() {
        let mut queue = queue();
        let taken = (0..100)
            .take_while(|_| push(&mut queue, Lane::Bulk, 101, 3000).is_ok())
            .count();
        assert_eq!(taken, 6, "20,000 bytes in frames of 3,036");
        assert_eq!(queue.free_bulk_bytes(), 20_000 - 6 * 3036);
        push(&mut queue, Lane::Small, 1, 0).expect("the small lane has its own room");
        let taken = (0..1000)
            .take_while(|_| push(&mut queue, Lane::Small, 1, 0).is_ok())
            .count();
        assert_eq!(taken, 4096 / 36 - 1);
        queue.clear();
        assert!(queue.is_empty() && queue.queued_bytes() == 0);
        let taken = (0..100)
            .take_while(|_| push(&mut queue, Lane::Bulk, 101, 0).is_ok())
            .count();
        assert_eq!(
            (taken, queue.free_bulk_bytes()),
            (8, 0),
            "8 frames, however short"
        );
    }

    #[test]
    fn the_longest_head_fits_an_empty_lane() {
        let mut queue = queue();
        queue.max_bulk_bytes = LIMIT;
        let head = vec![0; MAX_HEAD_BYTES];
        assert_eq!(
            queue.push(Lane::Bulk, Label { group: 0, kind: 1 }, &head, None),
            Ok(())
        );
    }

    proptest! {
        /// However frames are pushed and writes are split, every frame arrives whole and each lane
        /// stays in order.
        #[test]
        fn frames_arrive_whole_and_in_order(
            steps in prop::collection::vec((any::<bool>(), 0..700usize, 0..2000usize), 1..150),
        ) {
            let (mut queue, mut wire) = (queue(), Vec::new());
            let mut sent = [Vec::new(), Vec::new()];
            for (at, (is_bulk, body, most)) in steps.into_iter().enumerate() {
                let kind = (at % 100) as u8 + if is_bulk { 100 } else { 0 };
                let lane = if is_bulk { Lane::Bulk } else { Lane::Small };
                if push(&mut queue, lane, kind, body) == Ok(()) {
                    sent[usize::from(is_bulk)].push(kind);
                }
                let before = queue.queued_bytes();
                let taken = write(&mut queue, &mut wire, most);
                prop_assert_eq!(queue.queued_bytes(), before - taken);
            }
            while !queue.is_empty() {
                write(&mut queue, &mut wire, 123);
            }
            prop_assert_eq!(queue.queued_bytes(), 0);
            let (bulk, small): (Vec<u8>, Vec<u8>) =
                kinds(&wire).into_iter().partition(|kind| *kind >= 100);
            prop_assert_eq!([small, bulk], sent);
        }
    }
}
