//! A position in the feed of a group. Each position names the history that it belongs to.
//!
//! ```text
//!  0         1         9       17      25      29         32
//!  ├ version ┼ history ┼ entry ┼ stamp ┼ items ┼ checksum ┤      little-endian; the checksum is the low 24 bits of FNV-1a
//! ```

use std::fmt;

use crate::take_u64;

const VERSION: u8 = 1;
const CHECKSUM_AT: usize = 29;

/// The place in a feed at which a subscriber resumes, on any node of the group. Store its bytes
/// atomically with the effects of the items before it. Another group refuses it, and so does the
/// same group after a restore or a reset of its members.
///
/// ```
/// use ringraft_session::Position;
///
/// let stored = Position::at(7).to_bytes();
/// assert_eq!(Position::from_bytes(&stored).map(Position::index), Ok(7));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Position(PositionParts);

/// The fields of a [`Position`], for the node that issues and checks it.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PositionParts {
    /// Identifies the history; 0: any.
    pub history: u64,
    /// The last entry that was delivered, completely or in part.
    pub entry: u64,
    /// A hash of that entry's term and log time; 0: unknown.
    pub stamp: u64,
    /// The number of that entry's items that were delivered, or [`ALL_ITEMS`](Self::ALL_ITEMS).
    pub items: u32,
}

impl PositionParts {
    /// The entry was delivered completely.
    pub const ALL_ITEMS: u32 = u32::MAX;
}

/// Why bytes are not a [`Position`].
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PositionError {
    /// The length or the checksum is wrong.
    Malformed,
    /// The bytes have this format version, from a later release.
    Version(u8),
}

impl Position {
    /// The length of a position as bytes.
    pub const BYTES: usize = 32;

    /// The position before the entry `index` of any history; 0 counts as 1. For a subscriber that
    /// has no stored position yet.
    pub const fn at(index: u64) -> Self {
        Self(PositionParts {
            history: 0,
            entry: index.saturating_sub(1),
            stamp: 0,
            items: PositionParts::ALL_ITEMS,
        })
    }

    /// The first entry that was not delivered completely.
    pub const fn index(self) -> u64 {
        match self.0.items {
            PositionParts::ALL_ITEMS => self.0.entry.saturating_add(1),
            _ => self.0.entry,
        }
    }

    /// Encodes the position, with a version and a checksum. Later releases read these bytes.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [VERSION; Self::BYTES];
        bytes[1..9].copy_from_slice(&self.0.history.to_le_bytes());
        bytes[9..17].copy_from_slice(&self.0.entry.to_le_bytes());
        bytes[17..25].copy_from_slice(&self.0.stamp.to_le_bytes());
        bytes[25..CHECKSUM_AT].copy_from_slice(&self.0.items.to_le_bytes());
        let (fields, sum) = bytes.split_at_mut(CHECKSUM_AT);
        sum.copy_from_slice(&checksum(fields));
        bytes
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes).
    ///
    /// # Errors
    /// The bytes are damaged, or from a later release.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, PositionError> {
        match bytes.split_at_checked(CHECKSUM_AT) {
            Some((fields, sum)) if sum == checksum(fields) => match fields[0] {
                VERSION => decode(&fields[1..]).ok_or(PositionError::Malformed),
                version => Err(PositionError::Version(version)),
            },
            _ => Err(PositionError::Malformed),
        }
    }

    #[doc(hidden)]
    pub const fn from_parts(parts: PositionParts) -> Self {
        Self(parts)
    }

    #[doc(hidden)]
    pub const fn parts(self) -> PositionParts {
        self.0
    }
}

fn decode(fields: &[u8]) -> Option<Position> {
    let (history, rest) = take_u64(fields)?;
    let (entry, rest) = take_u64(rest)?;
    let (stamp, rest) = take_u64(rest)?;
    let items = u32::from_le_bytes(rest.try_into().ok()?);
    let position = Position(PositionParts {
        history,
        entry,
        stamp,
        items,
    });
    (position.index() > 0).then_some(position)
}

fn checksum(bytes: &[u8]) -> [u8; 3] {
    let step = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    let [low @ .., _] = bytes.iter().fold(0x811c_9dc5, step).to_le_bytes();
    low
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.items {
            PositionParts::ALL_ITEMS => write!(f, "before entry {}", self.index())?,
            items => write!(f, "after item {items} of entry {}", self.index())?,
        }
        match self.0.history {
            0 => f.write_str(" of any history"),
            history => write!(f, " of history {history:016x}"),
        }
    }
}

impl fmt::Display for PositionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed => f.write_str(
                "the bytes are not a position of a feed: pass the 32 bytes of Position::to_bytes unchanged",
            ),
            Self::Version(found) => write!(
                f,
                "the position has format version {found}, and this build reads version {VERSION}: run a newer version"
            ),
        }
    }
}

/// The sentence of `Display`, which a `main` that returns the error shows.
impl fmt::Debug for PositionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for PositionError {}

#[cfg(test)]
mod tests {
    use super::*;

    const INSIDE: Position = Position(PositionParts {
        history: 2,
        entry: 3,
        stamp: 4,
        items: 5,
    });

    #[test]
    fn the_bytes_of_version_1_stay_readable() {
        let stored =
            *b"\x01\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\xcc\xe4\xbf";
        assert_eq!(Position::from_bytes(&stored), Ok(INSIDE));
        assert_eq!((INSIDE.to_bytes(), INSIDE.index()), (stored, 3));
    }

    #[test]
    fn damaged_bytes_and_later_versions_are_refused() {
        let malformed = Err(PositionError::Malformed);
        for bit in 0..8 * Position::BYTES {
            let mut bytes = INSIDE.to_bytes();
            assert_eq!(Position::from_bytes(&bytes[..bit / 8]), malformed);
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Position::from_bytes(&bytes), malformed);
        }
        let later = [&[2; CHECKSUM_AT][..], &checksum(&[2; CHECKSUM_AT])].concat();
        assert_eq!(Position::from_bytes(&later), Err(PositionError::Version(2)));
    }
}
