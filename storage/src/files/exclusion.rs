//! The file `excluded`: a peer has refused this directory, or the directory holds another history
//! than the peer's.
//!
//! ```text
//!  0        8        12    14      16    24       32            40
//!  ├ magic ─┼ crc32c ┼ ver ┼ cause ┼ by ─┼mismatch┼ incarnation ┤
//! ```
//!
//! The danger: a node starts with an empty directory, because its volume is not mounted. A peer
//! that remembers the lost one refuses it. But with other nodes that are as empty it can still win
//! an election, and acknowledge entries that contradict the lost log. So the first refusal is
//! written here, durably. While the file exists the node takes no part in elections and
//! acknowledges nothing, even if the peer that refused it is down.
//!
//! Only the operator removes the file: with the whole directory, to rejoin ([`Options::replaces`])
//! or to mount the right volume, or alone if the peer was wrong (`ringraft repair --resume`). A
//! damaged file excludes the node too.
//!
//! [`Options::replaces`]: crate::Options::replaces

use ringraft_session::NodeId;

use crate::backend::Dir;
use crate::backend::bad_sector::BesideBadSector;
use crate::backend::is_media_error;
use crate::error::{Doing, StorageError};
use crate::files::small_file;
use crate::identifiers::Incarnation;
use crate::record::u64_at;
use crate::warnings::{Survived, if_present};

pub(crate) const EXCLUDED_NAME: &str = "excluded";
const LEN: usize = 40;
const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr excl\n");

/// A peer's refusal of this directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exclusion {
    /// The peer; `NodeId::NONE` if the file is damaged.
    pub by: NodeId,
    /// Where this directory differs from what the peer knows.
    pub mismatch: Mismatch,
    /// The incarnation that it refused.
    pub incarnation: Incarnation,
}

/// Where an excluded directory differs from what a peer knows. The file holds only the number:
/// [`ExclusionCause::Diverged`] goes with `Entry`, and every other cause with `Directory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The peer expects this directory of the node, if it knows any.
    Directory(Incarnation),
    /// The two logs have different entries at this index.
    Entry(u64),
}

impl Mismatch {
    /// The peer expects no particular directory.
    pub const NONE: Self = Self::Directory(Incarnation::NONE);
}

/// Why a node takes no part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExclusionCause {
    /// The peer knows the node with another directory.
    #[default]
    OtherDirectory,
    /// The node's group was bootstrapped over the peer, which has commands of another history.
    BootstrappedOver,
    /// An entry that is committed here conflicts with one that the peer has committed as its
    /// leader, or the two have different entries with one index and one term.
    Diverged,
    /// The node's group has no commands, and shares a voter record with the peer's.
    NoCommands,
    /// The peer's group has a leader, and a voter record at an address of the node's group.
    VoterRecordTaken,
    /// The members of the node's group were reset on the peer.
    Reset,
}

impl ExclusionCause {
    const ALL: [Self; 6] = [
        Self::OtherDirectory,
        Self::BootstrappedOver,
        Self::Diverged,
        Self::NoCommands,
        Self::VoterRecordTaken,
        Self::Reset,
    ];

    /// The default if the file is missing or damaged.
    pub(crate) fn read<D: Dir>(dir: &D) -> Self {
        let mut bytes = [0; LEN];
        let file = dir.open(EXCLUDED_NAME);
        let read = file.and_then(|file| file.read_with_retry(0, &mut bytes));
        let read = if_present(read, Survived::OptionalRead, &dir.path(EXCLUDED_NAME));
        let is_intact = read.is_some() && Exclusion::decode(&bytes).is_some();
        let cause = Self::ALL.get(usize::from(bytes[14])).filter(|_| is_intact);
        cause.copied().unwrap_or_default()
    }
}

impl Exclusion {
    fn encode(&self, cause: ExclusionCause) -> [u8; LEN] {
        let mut out = [0; LEN];
        out[14] = cause as u8;
        out[16..24].copy_from_slice(&self.by.to_u64().to_le_bytes());
        let (Mismatch::Directory(Incarnation(number)) | Mismatch::Entry(number)) = self.mismatch;
        out[24..32].copy_from_slice(&number.to_le_bytes());
        out[32..40].copy_from_slice(&self.incarnation.0.to_le_bytes());
        small_file::write_header(&mut out, MAGIC, VERSION);
        out
    }

    /// `None`: damaged, or of another version.
    fn decode(bytes: &[u8; LEN]) -> Option<Self> {
        let is_intact =
            small_file::is_intact(bytes, MAGIC) && small_file::version(bytes) == VERSION;
        let mismatch = if bytes[14] == ExclusionCause::Diverged as u8 {
            Mismatch::Entry(u64_at(bytes, 24))
        } else {
            Mismatch::Directory(Incarnation(u64_at(bytes, 24)))
        };
        is_intact.then(|| Self {
            by: NodeId::from_u64(u64_at(bytes, 16)).unwrap_or(NodeId::NONE),
            mismatch,
            incarnation: Incarnation(u64_at(bytes, 32)),
        })
    }

    /// Reads the file, if there is one.
    pub(crate) fn read<D: Dir>(dir: &D, names: &[String]) -> Result<Option<Self>, StorageError> {
        if !names.iter().any(|name| name == EXCLUDED_NAME) {
            return Ok(None);
        }
        let damaged = Self {
            by: NodeId::NONE,
            mismatch: Mismatch::NONE,
            incarnation: Incarnation::NONE,
        };
        let path = dir.path(EXCLUDED_NAME);
        let file = dir.open(EXCLUDED_NAME).doing("open", &path)?;
        let mut bytes = [0; LEN];
        match file.read_with_retry(0, &mut bytes) {
            Ok(()) => Ok(Some(Self::decode(&bytes).unwrap_or(damaged))),
            Err(e) if e.kind() == std::io::ErrorKind::UnexpectedEof || is_media_error(&e) => {
                Ok(Some(damaged))
            }
            Err(e) => Err(StorageError::io("read", &path, e)),
        }
    }

    /// Writes the file. Durable when it returns.
    pub(crate) fn publish<D: Dir>(
        &self,
        dir: &D,
        cause: ExclusionCause,
        sync: bool,
    ) -> Result<(), StorageError> {
        let bytes = self.encode(cause);
        small_file::replace_file(dir, EXCLUDED_NAME, LEN as u64, &bytes, &[0], sync)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated::memory::{Fault, Loss, Memory};

    const EXCLUSION: Exclusion = Exclusion {
        by: NodeId(1),
        mismatch: Mismatch::Directory(Incarnation(20)),
        incarnation: Incarnation(21),
    };

    fn read(memory: &Memory) -> Option<Exclusion> {
        let names = memory.list("").expect("listed");
        Exclusion::read(memory, &names).expect("read")
    }

    #[test]
    fn an_exclusion_survives_a_power_failure_at_any_step() {
        let mut steps = 0;
        loop {
            let memory = Memory::new(1);
            memory.fail_at(memory.steps() + steps, Fault::PowerOff);
            let published = EXCLUSION.publish(&memory, ExclusionCause::default(), true);
            for seed in 0..16 {
                let found = read(&memory.power_cut(Loss::Random(seed)));
                match published {
                    Ok(()) => assert_eq!(found, Some(EXCLUSION)),
                    Err(_) => assert!(
                        found.is_none_or(|found| found == EXCLUSION),
                        "step {steps}: {found:?}"
                    ),
                }
            }
            if published.is_ok() {
                break;
            }
            steps += 1;
        }
        assert!(steps >= 4, "only {steps} steps");
    }

    #[test]
    fn a_damaged_file_still_excludes() {
        for at in 0..LEN {
            let memory = Memory::new(1);
            EXCLUSION
                .publish(&memory, ExclusionCause::default(), true)
                .expect("written");
            let flip = |bytes: &mut [u8]| bytes[at] ^= 4;
            memory.damage(EXCLUDED_NAME, flip).expect("damaged");
            let found = read(&memory).expect("the file is there");
            assert_eq!(found.by, NodeId::NONE, "byte {at}");
        }
    }
}
