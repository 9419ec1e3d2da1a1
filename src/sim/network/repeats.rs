//! Finds the entries and chunks that are sent twice on one connection, from the frames alone.
//!
//! A sender may go back once each time that the receiver says that it lacks something. Such an
//! answer does not count while the missing part is in flight: the question has overtaken the data.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Range;

use storage::SnapshotId;

use crate::raft::{Message, Outcome};
use crate::sim::network::Frame;
use crate::wire;
use crate::wire::piece::{self, PIECE, Piece};
use crate::wire::transfer::TransferMessage;

/// Data that a group sends in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// The log of the leader of a term. Positions are indexes.
    Log { term: u64 },
    /// Positions are offsets in the file.
    Snapshot(SnapshotId),
}

/// The data in one frame.
#[derive(Debug)]
pub(super) struct Span {
    group: u32,
    source: Source,
    positions: Range<u64>,
}

impl Span {
    fn of(frame: &Frame) -> Option<Self> {
        let whole = whole_of(frame);
        if whole.total == 0 {
            return None;
        }
        let (source, positions) = match wire::decode(whole.kind, whole.head).ok()? {
            wire::Frame::Message {
                message: Message::Append(append),
                ..
            } => {
                let term = append.term;
                (Source::Log { term }, append.prev_index + 1..append.last + 1)
            }
            wire::Frame::Transfer(TransferMessage::Chunk { id, offset }) => {
                (Source::Snapshot(id), offset..offset + whole.total)
            }
            _ => return None,
        };
        Some(Self {
            group: frame.group,
            source,
            positions,
        })
    }
}

/// The frame of which this one is a piece, or else this frame as its only piece.
fn whole_of(frame: &Frame) -> Piece<'_> {
    match frame.kind {
        PIECE => piece::decode(&frame.head).expect("a node has encoded it"),
        kind => Piece {
            kind,
            offset: 0,
            total: frame.body.len() as u64,
            head: &frame.head,
        },
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (group, positions) = (self.group, &self.positions);
        match self.source {
            Source::Log { term } => write!(f, "entries {positions:?} of g{group} in term {term}"),
            Source::Snapshot(id) => write!(f, "bytes {positions:?} of snapshot {id} of g{group}"),
        }
    }
}

/// A frame with data that the connection has already taken.
#[derive(Debug)]
pub(super) struct Repeat {
    pub(super) span: Span,
    pub(super) bytes: u64,
    pub(super) was_requested: bool,
}

/// The progress of one source.
#[derive(Debug, Default)]
struct Stream {
    /// All positions that were sent, as disjoint ranges.
    sent: Vec<Range<u64>>,
    in_flight: VecDeque<Range<u64>>,
    /// The end of the last frame.
    next: u64,
    /// The first position that the receiver lacks, until the sender has gone back to it.
    lacked: Option<u64>,
}

impl Stream {
    /// Adds positions to `sent`. Returns how many of them it had already.
    fn insert(&mut self, new: &Range<u64>) -> u64 {
        let (mut merged, mut known) = (new.clone(), 0);
        self.sent.retain(|old| {
            let Some(common) = old.end.min(new.end).checked_sub(old.start.max(new.start)) else {
                return true;
            };
            known += common;
            merged = merged.start.min(old.start)..merged.end.max(old.end);
            false
        });
        self.sent.push(merged);
        known
    }
}

/// The streams in one direction of a connection, by group and source.
#[derive(Debug, Default)]
pub(super) struct Repeats(BTreeMap<(u32, Source), Stream>);

impl Repeats {
    /// A lane has accepted a frame.
    pub(super) fn note_sent(&mut self, frame: &Frame) -> Option<Repeat> {
        let whole = whole_of(frame);
        let span = Span::of(frame).filter(|_| whole.offset == 0)?;
        if let Source::Snapshot(id) = span.source {
            self.skip_compacted(span.group, id.index);
        }
        let stream = self.0.entry((span.group, span.source)).or_default();
        let Range { start, end } = span.positions;
        let is_lacked = stream.lacked.take_if(|lacked| start <= *lacked).is_some();
        let continues = stream.next <= start;
        stream.next = end;
        stream.in_flight.push_back(start..end);
        let known = stream.insert(&span.positions);
        (known > 0).then(|| Repeat {
            span,
            bytes: whole.total * known / (end - start),
            was_requested: is_lacked || continues,
        })
    }

    /// A receiver that gets a snapshot up to `index` lacks only the entries after it.
    fn skip_compacted(&mut self, group: u32, index: u64) {
        let log = |term| (group, Source::Log { term });
        for (_, stream) in self.0.range_mut(log(0)..=log(u64::MAX)) {
            stream.lacked = stream.lacked.map(|lacked| lacked.max(index + 1));
        }
    }

    pub(super) fn note_arrival(&mut self, frame: &Frame) {
        let whole = whole_of(frame);
        if whole.offset + frame.body.len() as u64 == whole.total
            && let Some(span) = Span::of(frame)
            && let Some(stream) = self.0.get_mut(&(span.group, span.source))
        {
            stream.in_flight.pop_front();
        }
    }

    /// The receiver sends a frame in the opposite direction.
    pub(super) fn note_answer(&mut self, frame: &Frame) {
        let (source, lacked) = match wire::decode(frame.kind, &frame.head) {
            Ok(wire::Frame::Message {
                message:
                    Message::AppendReply {
                        term,
                        outcome: Outcome::Conflict { hint_index, .. },
                        ..
                    },
                ..
            }) => (Source::Log { term }, hint_index + 1),
            Ok(wire::Frame::Transfer(TransferMessage::Fetch { id, offset })) => {
                (Source::Snapshot(id), offset)
            }
            _ => return,
        };
        if let Some(stream) = self.0.get_mut(&(frame.group, source))
            && !stream.in_flight.iter().any(|span| span.contains(&lacked))
        {
            stream.lacked = Some(lacked);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Append;
    use crate::wire::{Head, transfer};

    const TERM: u64 = 4;

    fn frame(kind: u8, head: &Head, bytes: usize) -> Frame {
        Frame {
            group: 0,
            kind,
            is_small: false,
            head: head.as_ref().to_vec(),
            body: vec![0; bytes],
        }
    }

    fn message(message: &Message, bytes: usize) -> Frame {
        let mut head = Head::default();
        let kind = wire::encode(message, &mut head);
        frame(kind, &head, bytes)
    }

    /// Sends a frame, which arrives. If it is a repeat, returns whether that was requested.
    fn deliver(repeats: &mut Repeats, frame: &Frame) -> Option<bool> {
        let repeat = repeats.note_sent(frame);
        repeats.note_arrival(frame);
        repeat.map(|it| it.was_requested)
    }

    #[test]
    fn a_rejected_entry_is_sent_again_after_the_snapshot_before_it() {
        let append = Append {
            term: TERM,
            prev_index: 9,
            prev_term: 3,
            last: 10,
            commit: 9,
            round: 0,
            bytes: 0,
            spans: Default::default(),
        };
        let entry = message(&Message::Append(append), 32);
        let conflict = Message::AppendReply {
            term: TERM,
            round: 0,
            outcome: Outcome::Conflict {
                prev: 9,
                hint_index: 5,
                hint_term: 3,
            },
        };
        // A snapshot that ends earlier leaves a gap before the entry.
        for (index, is_requested) in [(9, true), (8, false)] {
            let id = SnapshotId {
                index,
                term: 3,
                bytes: 64,
                digest: 0,
            };
            let (kind, head) = transfer::encode(TransferMessage::Chunk { id, offset: 0 });
            let mut repeats = Repeats::default();
            assert_eq!(deliver(&mut repeats, &entry), None);
            repeats.note_answer(&message(&conflict, 0));
            assert_eq!(deliver(&mut repeats, &frame(kind, &head, 64)), None);
            assert_eq!(deliver(&mut repeats, &entry), Some(is_requested));
            assert_eq!(deliver(&mut repeats, &entry), Some(false));
        }
    }
}
