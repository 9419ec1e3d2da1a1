//! The marker after the last record of a segment. With it, recovery tells a torn tail from damage.
//!
//! ```text
//!  0        4          8        16           24              32     40            48
//!  ├ crc32c ┼ ffffffff ┼ magic  ┼─ end_index ┼─ flushed_index ┼─ seq ┼─ incarnation ┤
//! ```
//!
//! Every batch is written together with a marker after it, and the first record of the next batch
//! overwrites that marker. The marker carries `flushed_index`: everything up to there was durable
//! when it was written. If recovery finds such a record missing, it was damaged later, and is not
//! the torn end of a write.
//!
//! A marker is local to this node. No record has its length field, so neither is mistaken for the
//! other. Segment number and incarnation tell it from old markers in a reused file, and from
//! payloads that look like one.

use crate::identifiers::Incarnation;
use crate::record::{is_zero, u32_at, u64_at};

/// Length of a marker, in bytes.
pub(crate) const MARKER_LEN: usize = 48;

const NO_LENGTH: u32 = u32::MAX;
const TAIL: u64 = u64::from_le_bytes(*b"rr tail\n");
const SEAL: u64 = u64::from_le_bytes(*b"rr seal\n");

/// The kind of a marker: whether the log or only the segment ends there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarkerKind {
    /// The log.
    Tail,
    /// The segment. The log continues in the next one.
    Seal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TailMarker {
    pub(crate) kind: MarkerKind,
    /// The last index before the marker.
    pub(crate) end_index: u64,
    /// The index up to which the log was durable when the marker was written. 0 if the log is never
    /// flushed.
    pub(crate) flushed_index: u64,
    /// Number of the segment.
    pub(crate) seq: u64,
    /// Incarnation of the directory.
    pub(crate) incarnation: Incarnation,
}

impl TailMarker {
    pub(crate) fn encode(&self) -> [u8; MARKER_LEN] {
        let mut out = [0; MARKER_LEN];
        out[4..8].copy_from_slice(&NO_LENGTH.to_le_bytes());
        let magic = match self.kind {
            MarkerKind::Tail => TAIL,
            MarkerKind::Seal => SEAL,
        };
        out[8..16].copy_from_slice(&magic.to_le_bytes());
        out[16..24].copy_from_slice(&self.end_index.to_le_bytes());
        out[24..32].copy_from_slice(&self.flushed_index.to_le_bytes());
        out[32..40].copy_from_slice(&self.seq.to_le_bytes());
        out[40..48].copy_from_slice(&self.incarnation.0.to_le_bytes());
        let crc = crc32c::crc32c(&out[4..]);
        out[..4].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes the marker at the front of `bytes`, if it is intact and belongs to the current use
    /// of the segment.
    pub(crate) fn decode(bytes: &[u8], seq: u64, incarnation: Incarnation) -> Option<TailMarker> {
        if bytes.len() < MARKER_LEN || u32_at(bytes, 4) != NO_LENGTH {
            return None;
        }
        let bytes = &bytes[..MARKER_LEN];
        let kind = match u64_at(bytes, 8) {
            TAIL => MarkerKind::Tail,
            SEAL => MarkerKind::Seal,
            _ => return None,
        };
        let marker = TailMarker {
            kind,
            end_index: u64_at(bytes, 16),
            flushed_index: u64_at(bytes, 24),
            seq: u64_at(bytes, 32),
            incarnation: Incarnation(u64_at(bytes, 40)),
        };
        let whole = crc32c::crc32c(&bytes[4..]) == u32_at(bytes, 0);
        (whole && marker.seq == seq && marker.incarnation == incarnation).then_some(marker)
    }

    /// Whether `bytes` begins with a marker, of this or an earlier use of the file.
    pub(crate) fn looks_like(bytes: &[u8]) -> bool {
        bytes.len() >= MARKER_LEN
            && u32_at(bytes, 4) == NO_LENGTH
            && [TAIL, SEAL].contains(&u64_at(bytes, 8))
    }

    /// The highest indexes in all markers in `bytes`; 0 if there is none.
    pub(crate) fn furthest(bytes: &[u8], seq: u64, incarnation: Incarnation) -> Furthest {
        let mut furthest = Furthest::default();
        for (block, at) in bytes.chunks(4096).zip((0..).step_by(4096)) {
            // A marker begins within one block, and its first eight bytes are not zero.
            if is_zero(block) {
                continue;
            }
            for at in (at..at + block.len()).step_by(8) {
                if let Some(marker) = TailMarker::decode(&bytes[at..], seq, incarnation) {
                    furthest.add(Furthest {
                        flushed: marker.flushed_index,
                        end: marker.end_index,
                        tail: match marker.kind {
                            MarkerKind::Tail => marker.end_index,
                            MarkerKind::Seal => 0,
                        },
                    });
                }
            }
        }
        furthest
    }
}

/// The highest indexes found in markers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Furthest {
    /// The log was durable up to here.
    pub(crate) flushed: u64,
    /// The log was written up to here.
    pub(crate) end: u64,
    /// The log ended here, and did not continue in another segment.
    pub(crate) tail: u64,
}

impl Furthest {
    /// Takes the higher of both, field by field.
    pub(crate) fn add(&mut self, other: Furthest) {
        self.flushed = self.flushed.max(other.flushed);
        self.end = self.end.max(other.end);
        self.tail = self.tail.max(other.tail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{self, RecordError};

    const MARKER: TailMarker = TailMarker {
        kind: MarkerKind::Tail,
        end_index: 12,
        flushed_index: 9,
        seq: 3,
        incarnation: Incarnation(77),
    };

    #[test]
    fn a_marker_counts_only_for_its_segment_and_incarnation() {
        let bytes = MARKER.encode();
        assert_eq!(TailMarker::decode(&bytes, 3, Incarnation(77)), Some(MARKER));
        assert_eq!(TailMarker::decode(&bytes, 4, Incarnation(77)), None);
        assert_eq!(TailMarker::decode(&bytes, 3, Incarnation(78)), None);
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        for bit in 0..MARKER_LEN * 8 {
            let mut bytes = MARKER.encode();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                TailMarker::decode(&bytes, 3, Incarnation(77)),
                None,
                "bit {bit}"
            );
        }
    }

    #[test]
    fn a_marker_is_not_a_record() {
        let mut bytes = MARKER.encode().to_vec();
        bytes.resize(4096, 0);
        assert_eq!(
            record::decode(&bytes),
            Err(RecordError::TooLong { len: NO_LENGTH })
        );
    }

    #[test]
    fn the_highest_flushed_index_is_found_among_old_bytes() {
        let mut bytes = vec![0xAB; 1000];
        bytes[16..64].copy_from_slice(&MARKER.encode());
        bytes[504..552].copy_from_slice(
            &TailMarker {
                flushed_index: 11,
                ..MARKER
            }
            .encode(),
        );
        bytes[952..].copy_from_slice(
            &TailMarker {
                flushed_index: 10,
                ..MARKER
            }
            .encode(),
        );
        // From an earlier use of the file.
        bytes[600..648].copy_from_slice(
            &TailMarker {
                flushed_index: 99,
                seq: 2,
                ..MARKER
            }
            .encode(),
        );
        let furthest = |flushed| Furthest {
            flushed,
            end: 12,
            tail: 12,
        };
        assert_eq!(
            TailMarker::furthest(&bytes, 3, Incarnation(77)),
            furthest(11)
        );
        assert_eq!(
            TailMarker::furthest(&[0; 20], 3, Incarnation(77)),
            Furthest::default()
        );
        // Across a block border, after a block of zeros.
        let mut bytes = vec![0; 3 * 4096];
        for at in [4096 + 4048, 2 * 4096 - 8, 2 * 4096, 3 * 4096 - 48] {
            bytes.fill(0);
            bytes[at..at + 48].copy_from_slice(&MARKER.encode());
            assert_eq!(
                TailMarker::furthest(&bytes, 3, Incarnation(77)),
                furthest(9),
                "{at}"
            );
        }
    }
}
