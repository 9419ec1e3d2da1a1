//! The frame format, and its validation.
//!
//! ```text
//!  0          4          8          12     13      14          16
//!  ├──────────┼──────────┼──────────┼──────┼───────┼───────────┼─────────────┬──────────────────┐
//!  │ crc32c   │ len      │ group    │ kind │ flags │ head len  │ head        │ body             │
//!  │ u32      │ u32      │ u32      │ u8   │ u8    │ u16       │ head len    │ len - 8 - head   │
//!  └──────────┴──────────┴──────────┴──────┴───────┴───────────┴─────────────┴──────────────────┘
//!             ╰───────────── the checksum covers this ─────────────────────╯ ╰ with COVERS_BODY ╯
//! ```
//!
//! Numbers are little-endian. `len` counts the bytes after the length field. A body whose records
//! have checksums of their own is not covered a second time.
//!
//! Invariant: a length is checked against the limit before memory is allocated or bytes are awaited
//! for it.

use std::fmt;

/// Size of the frame header, which precedes the head.
pub const HEADER_BYTES: usize = 16;
/// Maximum length of a head, set by the format.
pub const MAX_HEAD_BYTES: usize = u16::MAX as usize;
/// Kinds from here on are reserved for this crate: handshakes, pings, and messages of clients.
pub const FIRST_RESERVED_KIND: u8 = 0xF0;

/// Bytes of a frame that its length field does not count.
const UNCOUNTED: usize = 8;
/// Flag: the checksum covers the body too.
const COVERS_BODY: u8 = 1;

/// The addressing part of a frame: its group and kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Label {
    pub(crate) group: u32,
    pub(crate) kind: u8,
}

/// A complete frame with a valid checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Frame<'a> {
    pub(crate) label: Label,
    pub(crate) head: &'a [u8],
    pub(crate) body: &'a [u8],
}

/// The result of decoding the beginning of a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decoded<'a> {
    /// An incomplete frame. At least `need` bytes are required, more than the buffer has.
    Partial { need: usize },
    /// A complete frame of `bytes` bytes.
    Whole { frame: Frame<'a>, bytes: usize },
}

/// Why received bytes are not a valid frame. After any of these errors the stream is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameError {
    /// The length exceeds the limit. The other side has larger limits, or does not speak this
    /// protocol.
    TooLarge {
        /// Size of the whole frame according to its length field.
        bytes: u64,
        /// The effective limit: that of a hello, or `Config::max_frame_bytes`.
        limit: u64,
    },
    /// The length is too small for the header and the head.
    TooShort {
        /// The frame's length field.
        len: u32,
        /// The head's length field.
        head_bytes: u16,
    },
    /// Unknown flags: a newer protocol, or garbage.
    Flags {
        /// All flags of the frame.
        flags: u8,
    },
    /// The checksum does not match: the bytes were damaged.
    Checksum {
        /// The checksum in the frame.
        said: u32,
        /// The checksum computed from the received bytes.
        found: u32,
    },
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge { bytes, limit } => write!(
                f,
                "a frame of {bytes} bytes is over the limit of {limit}: the other side has a larger \
                 limit or does not speak the ringraft protocol"
            ),
            Self::TooShort { len, head_bytes } => {
                write!(
                    f,
                    "frame length {len} is too small for a head of {head_bytes} bytes"
                )
            }
            Self::Flags { flags } => write!(f, "unknown frame flags {flags:#04x}"),
            Self::Checksum { said, found } => {
                write!(
                    f,
                    "damaged frame: its checksum is {said:#010x}, its bytes have {found:#010x}"
                )
            }
        }
    }
}

impl std::error::Error for FrameError {}

/// Size of a frame with a head and body of these sizes.
pub(crate) fn frame_bytes(head: usize, body: usize) -> usize {
    HEADER_BYTES + head + body
}

/// Encodes the header of a frame. `covered` is the body if the checksum includes it; otherwise only
/// the body's length matters.
pub(crate) fn header(
    label: Label,
    head: &[u8],
    body_bytes: usize,
    covered: Option<&[u8]>,
) -> [u8; HEADER_BYTES] {
    let len = frame_bytes(head.len(), body_bytes) - UNCOUNTED;
    let len = u32::try_from(len).expect("the caller has compared the length with its limit");
    let head_bytes =
        u16::try_from(head.len()).expect("the caller has compared the head with its limit");
    let mut header = [0; HEADER_BYTES];
    header[4..8].copy_from_slice(&len.to_le_bytes());
    header[8..12].copy_from_slice(&label.group.to_le_bytes());
    header[12] = label.kind;
    header[13] = if covered.is_some() { COVERS_BODY } else { 0 };
    header[14..16].copy_from_slice(&head_bytes.to_le_bytes());
    let mut crc = crc32c::crc32c(&header[4..]);
    crc = crc32c::crc32c_append(crc, head);
    crc = crc32c::crc32c_append(crc, covered.unwrap_or_default());
    header[..4].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Decodes the frame at the beginning of `bytes`. Frames longer than `max_frame_bytes` are rejected
/// by their length field alone.
///
/// If the body has its own checksums, a damaged head is detected as soon as the head is complete.
/// The reader thus never waits or allocates for a body announced by a damaged length.
pub(crate) fn decode(bytes: &[u8], max_frame_bytes: usize) -> Result<Decoded<'_>, FrameError> {
    let Some(len) = bytes.get(4..8) else {
        return Ok(Decoded::Partial { need: HEADER_BYTES });
    };
    let len = u32_at(len, 0);
    let total = len as u64 + UNCOUNTED as u64;
    if total > max_frame_bytes as u64 {
        return Err(FrameError::TooLarge {
            bytes: total,
            limit: max_frame_bytes as u64,
        });
    }
    let total = total as usize;
    if total < HEADER_BYTES {
        return Err(FrameError::TooShort { len, head_bytes: 0 });
    }
    let Some(header) = bytes.get(..HEADER_BYTES) else {
        return Ok(Decoded::Partial { need: total });
    };
    let head_bytes = u16::from_le_bytes([header[14], header[15]]);
    let body_at = HEADER_BYTES + usize::from(head_bytes);
    if body_at > total {
        return Err(FrameError::TooShort { len, head_bytes });
    }
    let flags = header[13];
    if flags & !COVERS_BODY != 0 {
        return Err(FrameError::Flags { flags });
    }
    let covered_to = if flags & COVERS_BODY != 0 {
        total
    } else {
        body_at
    };
    let Some(covered) = bytes.get(4..covered_to) else {
        return Ok(Decoded::Partial { need: covered_to });
    };
    let (said, found) = (u32_at(header, 0), crc32c::crc32c(covered));
    if said != found {
        return Err(FrameError::Checksum { said, found });
    }
    let Some(body) = bytes.get(body_at..total) else {
        return Ok(Decoded::Partial { need: total });
    };
    let label = Label {
        group: u32_at(header, 8),
        kind: header[12],
    };
    let frame = Frame {
        label,
        head: &bytes[HEADER_BYTES..body_at],
        body,
    };
    Ok(Decoded::Whole {
        frame,
        bytes: total,
    })
}

/// Reads the number at `at`, which must be in bounds.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// Reads the number at `at`, which must be in bounds.
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;

    const LIMIT: usize = 1 << 16;

    fn encode(kind: u8, group: u32, head: &[u8], body: &[u8], covers: bool) -> Vec<u8> {
        let header = header(
            Label { group, kind },
            head,
            body.len(),
            covers.then_some(body),
        );
        [&header[..], head, body].concat()
    }

    #[test]
    fn the_layout_matches_the_documentation() {
        let bytes = encode(7, 0x0403_0201, b"head", b"body!", false);
        assert_eq!(
            bytes[4..8],
            (8u32 + 4 + 5).to_le_bytes(),
            "the length counts the bytes after it"
        );
        assert_eq!(bytes[8..12], [1, 2, 3, 4]);
        assert_eq!(bytes[12..16], [7, 0, 4, 0]);
        assert_eq!(&bytes[16..], b"headbody!");
        assert_eq!(
            u32_at(&bytes, 0),
            crc32c::crc32c(&bytes[4..20]),
            "header and head only"
        );
        let covered = encode(7, 0x0403_0201, b"head", b"body!", true);
        assert_eq!(covered[13], 1);
        assert_eq!(
            u32_at(&covered, 0),
            crc32c::crc32c(&covered[4..]),
            "all of it"
        );
    }

    #[test]
    fn a_length_over_the_limit_is_refused_at_once() {
        let bytes = encode(1, 0, &[], &vec![0; 1000], false);
        let refused = decode(&bytes[..8], 1015).expect_err("one byte over the limit");
        assert_eq!(
            refused,
            FrameError::TooLarge {
                bytes: 1016,
                limit: 1015
            }
        );
        assert_eq!(
            decode(&bytes[..8], 1016),
            Ok(Decoded::Partial { need: 1016 })
        );
        let huge = [0, 0, 0, 0, 255, 255, 255, 255];
        assert_matches!(
            decode(&huge, LIMIT),
            Err(FrameError::TooLarge {
                bytes: 4_294_967_303,
                ..
            })
        );
    }

    #[test]
    fn a_damaged_head_is_detected_before_the_body_arrives() {
        let mut bytes = encode(1, 0, b"head", &[0; 1000], false);
        bytes[17] ^= 1;
        assert_matches!(
            decode(&bytes[..20], LIMIT),
            Err(FrameError::Checksum { .. })
        );
    }

    #[test]
    fn lengths_that_contradict_each_other_are_refused() {
        let mut bytes = encode(1, 0, b"head", b"", false);
        bytes[4] = 11;
        assert_eq!(
            decode(&bytes, LIMIT),
            Err(FrameError::TooShort {
                len: 11,
                head_bytes: 4
            })
        );
        bytes[4] = 7;
        assert_eq!(
            decode(&bytes, LIMIT),
            Err(FrameError::TooShort {
                len: 7,
                head_bytes: 0
            })
        );
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = decode(&bytes, LIMIT);
        }

        #[test]
        fn frames_round_trip_and_every_prefix_is_partial(
            kind: u8, group: u32, head in prop::collection::vec(any::<u8>(), 0..80),
            body in prop::collection::vec(any::<u8>(), 0..200), covers: bool,
        ) {
            let bytes = encode(kind, group, &head, &body, covers);
            for cut in 0..bytes.len() {
                match decode(&bytes[..cut], LIMIT) {
                    Ok(Decoded::Partial { need }) => {
                        prop_assert!(cut < need && need <= bytes.len());
                    }
                    other => prop_assert!(false, "{cut} bytes of {} gave {other:?}", bytes.len()),
                }
            }
            let frame = Frame { label: Label { group, kind }, head: &head, body: &body };
            let whole = Decoded::Whole { frame, bytes: bytes.len() };
            prop_assert_eq!(decode(&bytes, LIMIT), Ok(whole));
        }

        #[test]
        fn a_flipped_bit_under_the_checksum_is_detected(
            head in prop::collection::vec(any::<u8>(), 0..40),
            body in prop::collection::vec(any::<u8>(), 0..40),
            covers: bool, at: prop::sample::Index, bit in 0..8u32,
        ) {
            let mut bytes = encode(3, 9, &head, &body, covers);
            let covered = if covers { bytes.len() } else { HEADER_BYTES + head.len() };
            bytes[at.index(covered)] ^= 1 << bit;
            // A flip in the length may announce a longer frame. That frame stays incomplete.
            if let Ok(Decoded::Whole { .. }) = decode(&bytes, LIMIT) {
                prop_assert!(false, "a damaged frame was taken");
            }
        }
    }
}
