//! The one encoding of an entry, or of a run of commands (`run_payload.rs`). The same bytes are on
//! the leader's disk, on the wire, on the follower's disk and in the state machine's input.
//!
//! ```text
//!  0        4        8                16               24               32
//!  ├ crc32c ┼─ len ──┼──── index ─────┼───── term ─────┼──── time_us ───┤
//!  ├─── proposer ────┼──── token ─────┼kind┼ver┼count, 0┼─ payload … ─ 0 ┤
//!  32                40               48   49  50       56         8-aligned
//! ```
//!
//! Invariants:
//! - The checksum covers all bytes after itself, including the padding.
//! - Zeros never decode: kind 0 is invalid, and the checksum of zeros is not zero.
//! - The length field is checked against the available bytes before anything after it is read.

use std::fmt;

use crate::identifiers::Proposer;
use crate::{checksum, run_payload};

/// Length of the header before the payload, in bytes.
pub const HEADER_LEN: usize = 56;

/// The offset of the token in the header.
pub(crate) const TOKEN_AT: usize = 40;

/// The version of a record with one entry.
pub const VERSION: u8 = 1;

/// The version of a run. Its header is that of its first command, with the number of commands.
pub(crate) const RUN_VERSION: u8 = 2;

/// The kind of a command for the state machine.
pub const KIND_COMMAND: u8 = 1;

/// The kind of a record whose payload is a [`Membership`](crate::Membership), the only one that the
/// storage reads.
pub const KIND_MEMBERSHIP: u8 = 3;

/// The kind of a command that no state machine gets, because an operator has ordered that
/// ([`SkipCommand`](crate::SkipCommand)).
pub const KIND_SKIPPED: u8 = 5;

/// The kind of the entry of a timer that is due. Its token is the key of the timer.
pub const KIND_TIMER: u8 = 6;

/// The kind of a timer's entry that no state machine gets, because an operator has ordered that.
pub const KIND_SKIPPED_TIMER: u8 = 7;

/// The kind of a request of a session's owner. It may end sessions, and is skipped like a command.
pub const KIND_CLAIM: u8 = 9;

/// The kind of the entry that a restore appends to a backup. It ends all sessions.
pub const KIND_RESTORED: u8 = 10;

/// The ids of sessions are below this.
pub(crate) const SKIPPABLE_SESSIONS: u64 = 1 << 53;

/// The token of the skipped entry `index` that also skips the end of `session`. It has the low bits
/// of the index, because the other entries of a run have nearly the same token.
pub(crate) fn skip_token(index: u64, session: u64) -> u64 {
    1 << 63 | (index & 0x3FF) << 53 | session
}

/// The session whose end an operator has skipped at this entry, if there is one.
pub fn skipped_session(header: &Header) -> Option<u64> {
    let session = header.token % SKIPPABLE_SESSIONS;
    (header.kind == KIND_SKIPPED && header.token == skip_token(header.index, session))
        .then_some(session)
}

/// The longest payload that the format allows, in bytes (1 GiB).
pub const MAX_PAYLOAD: usize = 1 << 30;

/// The header fields of a record, except length and checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Position in the log. The first record of a log has index 1.
    pub index: u64,
    /// Term of the leader that created the record.
    pub term: u64,
    /// The leader's clock at that time, in µs since the Unix epoch.
    pub time_us: u64,
    /// The process that proposed the entry. Opaque to the storage.
    pub proposer: Proposer,
    /// The id of the proposal in that process. Opaque to the storage.
    pub token: u64,
    /// Type of the payload, never 0. Opaque to the storage, except for [`KIND_MEMBERSHIP`] and
    /// [`KIND_SKIPPED`].
    pub kind: u8,
}

/// A decoded record, borrowed from the encoded bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The header fields.
    pub header: Header,
    /// The payload, without its padding.
    pub payload: &'a [u8],
    /// The whole encoded record, which is sent to peers and written to other disks verbatim.
    pub bytes: &'a [u8],
}

impl Record<'_> {
    /// The index of the last entry in the record.
    #[inline]
    pub fn last(&self) -> u64 {
        self.header.index.saturating_add(count_of(self.bytes) - 1)
    }
}

/// Why bytes do not decode as a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RecordError {
    /// Nothing was written here: length, index and kind are zero.
    Empty,
    /// The bytes end before the record does.
    Short {
        /// Length of the record, in bytes.
        need: usize,
        /// Available bytes.
        have: usize,
    },
    /// The length field exceeds [`MAX_PAYLOAD`].
    TooLong {
        /// The length field, in bytes.
        len: u32,
    },
    /// The checksum does not match the bytes.
    Checksum {
        /// The checksum in the record.
        stored: u32,
        /// The checksum of its bytes.
        computed: u32,
    },
    /// An intact record of an encoding that this library does not read.
    Version(u8),
    /// The checksum is right, but the kind is 0, a reserved byte is not zero, or the commands of a
    /// run do not fill it. No writer does that.
    Malformed,
}

impl fmt::Display for RecordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordError::Empty => write!(f, "no record found"),
            RecordError::Short { need, have } => {
                write!(f, "the record has {need} bytes, only {have} are left")
            }
            RecordError::TooLong { len } => write!(f, "impossible payload length {len}"),
            RecordError::Checksum { stored, computed } => {
                write!(
                    f,
                    "checksum mismatch, stored {stored:08x}, computed {computed:08x}"
                )
            }
            RecordError::Version(v) => {
                write!(
                    f,
                    "record has version {v}, this build reads versions {VERSION} and {RUN_VERSION}"
                )
            }
            RecordError::Malformed => write!(
                f,
                "record has kind 0, nonzero reserved bytes, or commands that do not fit its count and length"
            ),
        }
    }
}

impl std::error::Error for RecordError {}

/// Length of an encoded record with a payload of `payload_len` bytes, including padding.
#[inline]
pub const fn encoded_len(payload_len: usize) -> usize {
    HEADER_LEN + payload_len.next_multiple_of(8)
}

/// Encodes a record to the end of `out`.
///
/// # Panics
/// If `header.kind` is 0 or the payload is longer than [`MAX_PAYLOAD`].
#[inline]
pub fn encode_into(out: &mut Vec<u8>, header: &Header, payload: &[u8]) {
    let head = encode_header(header, payload.len());
    let (at, total) = (out.len(), encoded_len(payload.len()));
    out.reserve(total);
    out.extend_from_slice(&head);
    out.extend_from_slice(payload);
    out.resize(at + total, 0);
    store_checksum(&mut out[at..]);
}

/// Encodes a record to the front of `out`. Returns its length in bytes.
///
/// # Panics
/// If `out` is shorter than [`encoded_len`] of the payload, and as [`encode_into`].
pub fn encode_to(out: &mut [u8], header: &Header, payload: &[u8]) -> usize {
    let head = encode_header(header, payload.len());
    let (end, total) = (HEADER_LEN + payload.len(), encoded_len(payload.len()));
    let out = &mut out[..total];
    out[..HEADER_LEN].copy_from_slice(&head);
    out[HEADER_LEN..end].copy_from_slice(payload);
    out[end..].fill(0);
    store_checksum(out);
    total
}

/// Completes the record of `count` entries at offset `at`, whose payload ends `out`.
pub(crate) fn complete(out: &mut Vec<u8>, at: usize, header: &Header, count: u16) {
    let len = out.len() - at - HEADER_LEN;
    let mut head = encode_header(header, len);
    if count > 1 {
        head[49] = RUN_VERSION;
        head[50..52].copy_from_slice(&count.to_le_bytes());
    }
    out[at..at + HEADER_LEN].copy_from_slice(&head);
    out.resize(at + encoded_len(len), 0);
    store_checksum(&mut out[at..]);
}

/// The header of a record with a payload of `len` bytes, still without its checksum.
#[inline]
fn encode_header(header: &Header, len: usize) -> [u8; HEADER_LEN] {
    assert!(header.kind != 0, "kind 0 is reserved for unwritten space");
    assert!(
        len <= MAX_PAYLOAD,
        "payload of {len} bytes, the format allows {MAX_PAYLOAD}"
    );
    let mut out = [0; HEADER_LEN];
    out[4..8].copy_from_slice(&(len as u32).to_le_bytes());
    out[8..16].copy_from_slice(&header.index.to_le_bytes());
    out[16..24].copy_from_slice(&header.term.to_le_bytes());
    out[24..32].copy_from_slice(&header.time_us.to_le_bytes());
    out[32..40].copy_from_slice(&header.proposer.0.to_le_bytes());
    out[TOKEN_AT..48].copy_from_slice(&header.token.to_le_bytes());
    out[48] = header.kind;
    out[49] = VERSION;
    out
}

#[inline]
pub(crate) fn store_checksum(record: &mut [u8]) {
    let crc = checksum::of_record(record);
    record[..4].copy_from_slice(&crc.to_le_bytes());
}

/// Decodes and verifies the record at the front of `bytes`. Returns it and its length in bytes.
///
/// # Errors
/// [`RecordError`] if there is no intact record.
// A caller that loops over records keeps their fields in registers, and drops those that it does
// not use.
#[inline(always)]
pub fn decode(bytes: &[u8]) -> Result<(Record<'_>, usize), RecordError> {
    let record = peek(bytes)?;
    let stored = u32_at(bytes, 0);
    let computed = checksum::of_record(record.bytes);
    if stored != computed {
        return Err(RecordError::Checksum { stored, computed });
    }
    let is_valid = match bytes[49] {
        VERSION => is_header(bytes),
        RUN_VERSION => is_header(bytes) && run_payload::is_valid(record.payload, count_of(bytes)),
        version => return Err(RecordError::Version(version)),
    };
    if !is_valid {
        return Err(RecordError::Malformed);
    }
    Ok((record, record.bytes.len()))
}

/// Decodes the record at the front of `bytes` without verifying its checksum. For bytes that this
/// process has verified before.
///
/// # Errors
/// Only those that the length field shows: [`RecordError::Empty`], `Short`, `TooLong`.
#[inline(always)]
pub fn peek(bytes: &[u8]) -> Result<Record<'_>, RecordError> {
    if bytes.len() < HEADER_LEN {
        return Err(RecordError::Short {
            need: HEADER_LEN,
            have: bytes.len(),
        });
    }
    let len = u32_at(bytes, 4);
    if len as usize > MAX_PAYLOAD {
        return Err(RecordError::TooLong { len });
    }
    let header = header_of(bytes);
    if len == 0 && header.index == 0 && header.kind == 0 {
        return Err(RecordError::Empty);
    }
    let total = encoded_len(len as usize);
    if bytes.len() < total {
        return Err(RecordError::Short {
            need: total,
            have: bytes.len(),
        });
    }
    let payload = &bytes[HEADER_LEN..HEADER_LEN + len as usize];
    Ok(Record {
        header,
        payload,
        bytes: &bytes[..total],
    })
}

/// Whether kind, version and reserved bytes are those of a record.
#[inline]
pub(crate) fn is_header(head: &[u8]) -> bool {
    matches!(
        head[48..HEADER_LEN],
        [1..=u8::MAX, VERSION, 0, 0, 0, 0, 0, 0] | [KIND_COMMAND, RUN_VERSION, _, _, 0, 0, 0, 0]
    )
}

/// The number of entries in the record with this header; at least 1.
#[inline]
pub(crate) fn count_of(head: &[u8]) -> u64 {
    match head[49] {
        RUN_VERSION => u16_at(head, 50).max(1).into(),
        _ => 1,
    }
}

#[inline]
fn header_of(bytes: &[u8]) -> Header {
    Header {
        index: u64_at(bytes, 8),
        term: u64_at(bytes, 16),
        time_us: u64_at(bytes, 24),
        proposer: Proposer(u64_at(bytes, 32)),
        token: u64_at(bytes, TOKEN_AT),
        kind: bytes[48],
    }
}

/// A record that this process has encoded or verified before. Unlike a [`Record`] it holds no copy
/// of the header, so a loop over many records reads only the fields that it uses.
#[derive(Clone, Copy, Debug)]
pub struct Encoded<'a> {
    head: &'a [u8; HEADER_LEN],
    /// The payload, without its padding.
    pub payload: &'a [u8],
}

impl<'a> Encoded<'a> {
    /// The record at the front of `bytes`, and the bytes after it. `None` if they end before it
    /// does. Checks nothing else.
    #[inline]
    pub fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (head, rest) = bytes.split_first_chunk()?;
        let len = u32_at(head, 4) as usize;
        let (padded, rest) = rest.split_at_checked(len.checked_add(7)? & !7)?;
        let payload = &padded[..len];
        Some((Self { head, payload }, rest))
    }

    /// The header fields.
    #[inline]
    pub fn header(&self) -> Header {
        header_of(self.head)
    }

    /// The number of entries in the record.
    #[inline]
    pub(crate) fn count(&self) -> u64 {
        count_of(self.head)
    }
}

/// Iterates over the records of a batch and verifies each. Ends after the last record, or after the
/// first error.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
}

impl<'a> Records<'a> {
    /// `bytes` holds encoded records, one after the other.
    pub fn new(bytes: &'a [u8]) -> Records<'a> {
        Records { rest: bytes }
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, RecordError>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let found = decode(self.rest).map(|(record, _)| record);
        self.rest = match &found {
            Ok(record) => &self.rest[record.bytes.len()..],
            Err(_) => &[],
        };
        Some(found)
    }
}

/// Iterates over records that this process has verified before, such as those in a
/// [`crate::Slice`]. Does not verify checksums.
pub fn walk(bytes: &[u8]) -> Walk<'_> {
    Walk { rest: bytes }
}

/// The iterator returned by [`walk`]. Ends after the last record, or before bytes that cannot be
/// one.
#[derive(Clone, Debug)]
pub struct Walk<'a> {
    rest: &'a [u8],
}

impl<'a> Iterator for Walk<'a> {
    type Item = Record<'a>;

    #[inline]
    fn next(&mut self) -> Option<Record<'a>> {
        let record = peek(self.rest).ok()?;
        self.rest = &self.rest[record.bytes.len()..];
        Some(record)
    }
}

#[inline]
pub(crate) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

#[inline]
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

#[inline]
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// Whether all bytes are zero.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes
        .chunks(ZEROS.len())
        .all(|block| block == &ZEROS[..block.len()])
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn header(index: u64) -> Header {
        Header {
            index,
            term: 3,
            time_us: 1_700_000_000_000_000,
            proposer: Proposer(2),
            token: 77,
            kind: 1,
        }
    }

    fn encoded(payload: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        encode_into(&mut out, &header(9), payload);
        out
    }

    #[test]
    fn encoding_round_trips() {
        for len in [0, 1, 7, 8, 9, 511, 4096] {
            let payload: Vec<u8> = (0..len).map(|i| i as u8).collect();
            let bytes = encoded(&payload);
            assert_eq!(bytes.len() % 8, 0);
            let (record, taken) = decode(&bytes).expect("sound");
            assert_eq!(
                (record.header, record.payload, taken),
                (header(9), &payload[..], bytes.len())
            );
            let mut more = vec![0xff; bytes.len() + 3];
            assert_eq!(encode_to(&mut more, &header(9), &payload), bytes.len());
            assert_eq!(more[..bytes.len()], bytes);
            let (record, rest) = Encoded::split(&more).expect("whole");
            assert_eq!(
                (record.header(), record.payload, rest),
                (header(9), &payload[..], &[0xff; 3][..])
            );
        }
    }

    #[test]
    fn the_layout_is_the_documented_one() {
        let bytes = encoded(b"hello");
        assert_eq!(bytes.len(), 64);
        assert_eq!(u32_at(&bytes, 0), crc32c::crc32c(&bytes[4..]));
        assert_eq!(&bytes[4..8], &[5, 0, 0, 0]);
        assert_eq!(&bytes[8..16], &[9, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(&bytes[48..56], &[1, VERSION, 0, 0, 0, 0, 0, 0]);
        assert_eq!(&bytes[56..], b"hello\0\0\0");
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        let good = encoded(b"thirteen byte");
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&bad).is_err(), "bit {bit} flipped, and not detected");
        }
    }

    #[test]
    fn any_truncation_is_detected_without_reading_past_it() {
        let good = encoded(&[7; 100]);
        for len in 0..good.len() {
            let need = if len < HEADER_LEN {
                HEADER_LEN
            } else {
                good.len()
            };
            assert_eq!(
                decode(&good[..len]),
                Err(RecordError::Short { need, have: len })
            );
            assert!(Encoded::split(&good[..len]).is_none());
        }
    }

    #[test]
    fn zeros_are_not_a_record() {
        assert_eq!(decode(&[0; 4096]), Err(RecordError::Empty));
        // Not even with the right checksum.
        let mut bytes = [0; HEADER_LEN];
        let crc = crc32c::crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(decode(&bytes), Err(RecordError::Empty));
    }

    #[test]
    fn an_impossible_length_is_refused_before_it_is_used() {
        let mut bytes = encoded(b"x");
        bytes[4..8].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(decode(&bytes), Err(RecordError::TooLong { len: u32::MAX }));
    }

    #[test]
    fn a_record_of_another_version_is_not_damage() {
        let mut bytes = encoded(b"x");
        bytes[49] = 3;
        let crc = crc32c::crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(decode(&bytes), Err(RecordError::Version(3)));
    }

    #[test]
    fn a_batch_is_verified_up_to_the_first_damaged_record() {
        let mut batch = Vec::new();
        for index in 1..=3 {
            encode_into(&mut batch, &header(index), &[index as u8; 20]);
        }
        let indexes: Vec<u64> = Records::new(&batch)
            .map(|r| r.expect("sound").header.index)
            .collect();
        assert_eq!(indexes, [1, 2, 3]);

        let second = encoded_len(20) + 60;
        batch[second] ^= 1;
        let walk: Vec<_> = Records::new(&batch).collect();
        assert_eq!(walk.len(), 2);
        assert_matches!(walk[1], Err(RecordError::Checksum { .. }));
        assert_eq!(super::walk(&batch).count(), 3);
    }
}
