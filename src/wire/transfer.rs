//! Messages of the transfer stages: snapshots for followers, and records for repairs.

use storage::scrub::record_repair::NotFetched;
use storage::{SnapshotId, StorageError};

use crate::wire::{Head, HeadError, RECORDS, SNAPSHOT, exactly};

/// A message between two transfer stages. The bytes of a chunk or of records are the frame's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferMessage {
    /// The leader offers a snapshot.
    Offer { id: SnapshotId },
    /// The follower requests it from `offset` on, whatever was sent before.
    Fetch { id: SnapshotId, offset: u64 },
    /// A part of the snapshot's file, from `offset` on. Without bytes it is a probe: has everything
    /// before `offset` arrived?
    Chunk { id: SnapshotId, offset: u64 },
    /// The follower has written everything before `offset`.
    Written { id: SnapshotId, offset: u64 },
    /// The follower has the snapshot, or a later state.
    Done { id: SnapshotId },
    /// The follower is receiving another snapshot, which makes progress.
    Busy { id: SnapshotId },
    /// The follower could not receive the snapshot; its status says more.
    Refused { id: SnapshotId, why: Refusal },
    /// Requests the records from `first` to `last` at most: about `bytes` bytes of them, and at
    /// least one.
    FetchRecords { first: u64, last: u64, bytes: u64 },
    /// The requested records.
    Records { first: u64, last: u64 },
    /// The peer does not have the requested records.
    NoRecords { first: u64, why: NotFetched },
}

/// Why a follower has refused a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The follower could not write it, or read it back.
    Receiver,
    /// The received bytes do not match their checksums: the sender's file may be corrupt.
    Corrupt,
}

impl Refusal {
    pub(crate) fn of(error: &StorageError) -> Self {
        match error {
            StorageError::Snapshot { .. } => Self::Corrupt,
            _ => Self::Receiver,
        }
    }
}

impl TransferMessage {
    /// Whether it uses the bulk lane. An offer does, because its answer has to cover the chunks
    /// that were sent before it.
    pub(crate) fn is_bulk(self) -> bool {
        self.has_body() || matches!(self, TransferMessage::Offer { .. })
    }

    pub(crate) fn has_body(self) -> bool {
        matches!(
            self,
            TransferMessage::Chunk { .. } | TransferMessage::Records { .. }
        )
    }
}

/// Kind and head of a message.
pub(crate) fn encode(message: TransferMessage) -> (u8, Head) {
    let mut head = Head::default();
    let (step, id, offset) = match message {
        TransferMessage::FetchRecords { first, last, bytes } => {
            head.u64s([0, first, last, bytes]);
            return (RECORDS, head);
        }
        TransferMessage::Records { first, last } => {
            head.u64s([1, first, last, 0]);
            return (RECORDS, head);
        }
        TransferMessage::NoRecords { first, why } => {
            let why = match why {
                NotFetched::Purged => 0,
                NotFetched::Ahead => 1,
                NotFetched::Bad => 2,
            };
            head.u64s([2, first, 0, why]);
            return (RECORDS, head);
        }
        TransferMessage::Offer { id } => (0, id, 0),
        TransferMessage::Fetch { id, offset } => (1, id, offset),
        TransferMessage::Chunk { id, offset } => (2, id, offset),
        TransferMessage::Written { id, offset } => (3, id, offset),
        TransferMessage::Done { id } => (4, id, 0),
        TransferMessage::Busy { id } => (5, id, 0),
        TransferMessage::Refused { id, why } => (6, id, why as u64),
    };
    let digest = u64::from(id.digest);
    head.u64s([step, id.index, id.term, id.bytes, digest, offset]);
    (SNAPSHOT, head)
}

pub(super) fn decode_records(head: &[u8]) -> Result<TransferMessage, HeadError> {
    let kind = RECORDS;
    let [step, first, last, value] = exactly(kind, head)?;
    let impossible = Err(HeadError::Value { kind });
    // Indexes begin at 1, and `last + 1` must not overflow.
    if first == 0 || last == u64::MAX {
        return impossible;
    }
    Ok(match (step, last, value) {
        (0, last, bytes) if last >= first => TransferMessage::FetchRecords { first, last, bytes },
        (1, last, 0) if last >= first => TransferMessage::Records { first, last },
        (2, 0, why) => TransferMessage::NoRecords {
            first,
            why: match why {
                0 => NotFetched::Purged,
                1 => NotFetched::Ahead,
                2 => NotFetched::Bad,
                _ => return impossible,
            },
        },
        _ => return impossible,
    })
}

pub(super) fn decode_snapshot(head: &[u8]) -> Result<TransferMessage, HeadError> {
    let kind = SNAPSHOT;
    let [step, index, term, bytes, digest, offset] = exactly(kind, head)?;
    let digest = u32::try_from(digest).map_err(|_| HeadError::Value { kind })?;
    let id = SnapshotId {
        index,
        term,
        bytes,
        digest,
    };
    Ok(match step {
        0 => TransferMessage::Offer { id },
        1 => TransferMessage::Fetch { id, offset },
        2 => TransferMessage::Chunk { id, offset },
        3 => TransferMessage::Written { id, offset },
        4 => TransferMessage::Done { id },
        5 => TransferMessage::Busy { id },
        6 => TransferMessage::Refused {
            id,
            why: match offset {
                0 => Refusal::Receiver,
                1 => Refusal::Corrupt,
                _ => return Err(HeadError::Value { kind }),
            },
        },
        _ => return Err(HeadError::Value { kind }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Frame, decode};

    #[test]
    fn every_transfer_message_survives_encoding() {
        let id = SnapshotId {
            index: 9,
            term: 3,
            bytes: 1 << 33,
            digest: u32::MAX,
        };
        let offset = 1 << 32;
        for message in [
            TransferMessage::Offer { id },
            TransferMessage::Fetch { id, offset },
            TransferMessage::Chunk { id, offset },
            TransferMessage::Written { id, offset },
            TransferMessage::Done { id },
            TransferMessage::Busy { id },
            TransferMessage::Refused {
                id,
                why: Refusal::Receiver,
            },
            TransferMessage::Refused {
                id,
                why: Refusal::Corrupt,
            },
        ] {
            let (kind, head) = encode(message);
            assert_eq!(kind, SNAPSHOT);
            assert_eq!(decode(kind, head.as_ref()), Ok(Frame::Transfer(message)));
        }
        let (first, last, bytes) = (5, 7, 1 << 40);
        let mut records = vec![
            TransferMessage::FetchRecords { first, last, bytes },
            TransferMessage::Records { first, last },
        ];
        for why in [NotFetched::Purged, NotFetched::Ahead, NotFetched::Bad] {
            records.push(TransferMessage::NoRecords { first, why });
        }
        for message in records {
            let (kind, head) = encode(message);
            assert_eq!(kind, RECORDS);
            assert_eq!(decode(kind, head.as_ref()), Ok(Frame::Transfer(message)));
        }
    }
}
