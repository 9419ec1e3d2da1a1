//! The frame with a part of the body of a long one. It travels on the bulk lane, with the group of
//! the whole frame.

use crate::wire::{Head, HeadError, at_least};

/// A piece of a frame. Only a host that asks for pieces gets them (`host_heartbeat.rs`).
pub(crate) const PIECE: u8 = 0xE5;

/// The head of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Piece<'a> {
    /// The kind of the whole frame.
    pub(crate) kind: u8,
    /// The position of the piece in the whole body.
    pub(crate) offset: u64,
    /// The length of the whole body.
    pub(crate) total: u64,
    /// The head of the whole frame.
    pub(crate) head: &'a [u8],
}

pub(crate) fn encode(piece: Piece<'_>) -> Head {
    let mut head = Head::default();
    head.u64s([piece.kind.into(), piece.offset, piece.total]);
    head.put(piece.head);
    head
}

pub(crate) fn decode(head: &[u8]) -> Result<Piece<'_>, HeadError> {
    let ([kind, offset, total], head) = at_least(PIECE, head)?;
    let kind = u8::try_from(kind).map_err(|_| HeadError::Value { kind: PIECE })?;
    Ok(Piece {
        kind,
        offset,
        total,
        head,
    })
}
