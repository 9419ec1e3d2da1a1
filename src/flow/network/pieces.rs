//! Long frames cross a slow link in pieces, so that acknowledgements and commit indexes can pass
//! between them.
//!
//! Pieces cost a copy on each side. So a host's heartbeats ask for pieces only after one frame has
//! taken a whole interval between two heartbeats to arrive. No other bulk frame is sent between the
//! pieces of a frame, so the receiver assembles one frame for each peer.

use std::sync::Arc;

use net::Lane;

use crate::flow::network::body::{Body, Pool, Pooled};
use crate::flow::network::link::{Lanes, Outgoing};
use crate::types::NodeId;
use crate::wire::piece::{self, PIECE, Piece};
use crate::wire::{Head, HeadError};

/// A longer body is split. The kernel buffers as much ahead of a small frame in any case.
const MAX_WHOLE_BYTES: usize = 128 << 10;
const PIECE_BYTES: usize = 32 << 10;
/// A host asks for pieces for this many heartbeats after the last slow frame: a minute by default.
const ASKING_INTERVALS: u32 = 300;

/// A partly sent frame.
struct Remainder {
    group: u32,
    kind: u8,
    head: Head,
    body: Body,
    offset: usize,
}

/// Splits the long frames for one peer.
#[derive(Default)]
pub(super) struct Splitter {
    /// The peer's last heartbeat has asked for pieces.
    pub(super) is_asked: bool,
    rest: Option<Remainder>,
    pool: Option<Arc<Pool>>,
}

impl Splitter {
    /// Whether a frame is partly sent, so that the other bulk frames have to wait.
    pub(super) fn is_busy(&self) -> bool {
        self.rest.is_some()
    }

    pub(super) fn splits(&self, body: &Body) -> bool {
        self.is_asked && body.len() > MAX_WHOLE_BYTES
    }

    /// Keeps a frame for [`Splitter::send_piece`].
    pub(super) fn begin(&mut self, group: u32, kind: u8, head: Head, body: Body) {
        self.rest = Some(Remainder {
            group,
            kind,
            head,
            body,
            offset: 0,
        });
    }

    /// Moves the next piece to a lane that has capacity. Returns whether there was a piece to move.
    pub(super) fn send_piece(&mut self, to: NodeId, lanes: &mut impl Lanes) -> bool {
        let Some(rest) = &mut self.rest else {
            return false;
        };
        let whole = &rest.body;
        let end = whole.len().min(rest.offset + PIECE_BYTES);
        let head = piece::encode(Piece {
            kind: rest.kind,
            offset: rest.offset as u64,
            total: whole.len() as u64,
            head: rest.head.as_ref(),
        });
        let pool = self.pool.get_or_insert_with(|| Arc::new(Pool::new()));
        let sent = lanes.push(Outgoing {
            to,
            group: rest.group,
            lane: Lane::Bulk,
            kind: PIECE,
            head: head.as_ref(),
            body: Some(Body::Pooled(Pooled::part_of(whole, rest.offset..end, pool))),
        });
        rest.offset = end;
        if sent.is_err() || end == whole.len() {
            self.rest = None;
        }
        true
    }
}

/// Joins the pieces of one peer. An assembler exists while the link from the peer counts as slow.
#[derive(Debug, Default)]
pub(super) struct Assembler {
    /// The part of the present frame that has arrived.
    body: Vec<u8>,
    is_partial: bool,
    /// The present frame was partial when the last interval ended.
    was_partial: bool,
    asking_intervals: u32,
}

impl Assembler {
    /// Adds a piece. Returns the piece's head if the piece completes its frame.
    pub(super) fn add<'a>(
        &mut self,
        head: &'a [u8],
        body: &[u8],
        max_bytes: usize,
    ) -> Result<Option<Piece<'a>>, HeadError> {
        let is_expected = std::mem::take(&mut self.is_partial);
        let piece = piece::decode(head)?;
        if piece.offset == 0 || !is_expected {
            self.body.clear();
            self.was_partial = false;
        }
        let end = (self.body.len() + body.len()) as u64;
        if piece.offset != self.body.len() as u64
            || !(end..=max_bytes as u64).contains(&piece.total)
        {
            return Err(HeadError::Value { kind: PIECE });
        }
        self.body.extend_from_slice(body);
        self.is_partial = end < piece.total;
        Ok((!self.is_partial).then_some(piece))
    }

    /// The body of the frame that the last piece has completed.
    pub(super) fn body(&self) -> &[u8] {
        &self.body
    }

    /// A frame of the peer has been arriving for a whole interval.
    pub(super) fn note_slow_frame(&mut self) {
        self.asking_intervals = ASKING_INTERVALS;
    }

    /// The pieces of the present frame that have arrived.
    pub(super) fn piece_count(&self) -> u64 {
        u64::from(self.is_partial) * (self.body.len() / PIECE_BYTES) as u64
    }

    pub(super) fn asks(&self) -> bool {
        self.asking_intervals > 0
    }

    /// An interval between two heartbeats has ended. Returns whether the assembler is still needed.
    pub(super) fn review(&mut self) -> bool {
        self.asking_intervals = self.asking_intervals.saturating_sub(1);
        if std::mem::replace(&mut self.was_partial, self.is_partial) && self.is_partial {
            self.note_slow_frame();
        }
        self.asks() || self.is_partial
    }
}

#[cfg(test)]
mod tests {
    use net::SendError;

    use super::*;

    /// The heads and bodies of the frames in a lane.
    #[derive(Default)]
    struct Sent(Vec<(Vec<u8>, Vec<u8>)>);

    impl Lanes for Sent {
        fn push(&mut self, frame: Outgoing<'_>) -> Result<(), SendError> {
            let body = frame.body.expect("a piece has one");
            self.0.push((frame.head.to_vec(), body.to_vec()));
            Ok(())
        }

        fn bulk_bytes(&self, _: NodeId) -> usize {
            0
        }

        fn received(&self, _: NodeId) -> (u64, usize) {
            (0, 0)
        }
    }

    /// Adds a piece of four bytes, and returns whether its frame is whole.
    fn add(assembler: &mut Assembler, offset: u64, total: u64) -> Option<bool> {
        let (kind, head) = (3, &[][..]);
        let head = piece::encode(Piece {
            kind,
            offset,
            total,
            head,
        });
        let added = assembler.add(head.as_ref(), &[0; 4], 100);
        added.ok().map(|last| last.is_some())
    }

    #[test]
    fn the_pieces_of_a_frame_make_that_frame() {
        let (mut splitter, mut assembler) = (Splitter::default(), Assembler::default());
        for len in [5 * PIECE_BYTES, MAX_WHOLE_BYTES + 1] {
            let whole: Arc<Vec<u8>> = Arc::new((0..len).map(|at| (at % 251) as u8).collect());
            splitter.begin(7, 3, Head::copy_of(b"head"), Body::Transfer(whole.clone()));
            let mut sent = Sent::default();
            while splitter.send_piece(NodeId(2), &mut sent) {}
            let added = sent.0.iter().map(|(head, body)| {
                let last = assembler.add(head, body, len).expect("it is valid");
                last.map(|piece| (piece.kind, piece.head))
            });
            assert!(added.eq([None, None, None, None, Some((3, &b"head"[..]))]));
            assert!(assembler.body() == *whole);
        }
    }

    #[test]
    fn a_piece_that_does_not_fit_costs_only_its_frame() {
        let mut assembler = Assembler::default();
        for (offset, total) in [(5, 9), (4, 7), (4, 101), (u64::MAX, u64::MAX)] {
            assert_eq!(add(&mut assembler, 0, 8), Some(false));
            assert_eq!(add(&mut assembler, offset, total), None);
            assert_eq!(add(&mut assembler, 4, 8), None);
        }
        assert_eq!(add(&mut assembler, 0, 4), Some(true));
    }

    #[test]
    fn a_host_asks_for_pieces_only_while_frames_are_slow() {
        for (intervals_per_frame, keeps_asking) in [(1, false), (2, true)] {
            let mut assembler = Assembler::default();
            assembler.note_slow_frame();
            for _ in 0..ASKING_INTERVALS {
                add(&mut assembler, 0, 8);
                assert!((0..intervals_per_frame).all(|_| assembler.review()));
                add(&mut assembler, 4, 8);
            }
            assert_eq!(assembler.review(), keeps_asking);
        }
    }
}
