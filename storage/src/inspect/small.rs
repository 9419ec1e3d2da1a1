//! Describes the small files of a directory: `host`, `identity`, `meta`, `peers`, `heal`.

use super::Vote;
use crate::backend::Dir;
use crate::damage::DataLoss;
use crate::error::StorageError;
use crate::files::data_loss;
use crate::files::host::HostIdentity;
use crate::files::identity::IdentityFile;
use crate::files::known_peers;
use crate::files::meta;
use crate::files::small_file::Copies;
use crate::identifiers::Incarnation;
use crate::membership::Membership;

/// The state of a small file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SmallFile<T> {
    /// The file does not exist.
    Missing,
    /// The file is intact.
    Intact(T),
    /// One of the two copies is damaged. The other one counts, and the next start rewrites both.
    OneCopyDamaged(T),
    /// The file cannot be read, for this reason.
    Damaged(String),
}

impl<T> SmallFile<T> {
    /// The content, if there is any.
    pub fn value(&self) -> Option<&T> {
        match self {
            SmallFile::Intact(value) | SmallFile::OneCopyDamaged(value) => Some(value),
            SmallFile::Missing | SmallFile::Damaged(_) => None,
        }
    }

    pub(super) fn problem(&self, name: &str) -> Option<String> {
        match self {
            SmallFile::Missing | SmallFile::Intact(_) => None,
            SmallFile::OneCopyDamaged(_) => {
                Some(format!("{name}: one of its two copies is damaged"))
            }
            SmallFile::Damaged(detail) => Some(format!("{name}: damaged: {detail}")),
        }
    }

    fn of(read: Result<(T, Copies), StorageError>) -> Result<SmallFile<T>, StorageError> {
        Ok(match read {
            Ok((value, Copies::One)) => SmallFile::OneCopyDamaged(value),
            Ok((value, Copies::Both)) => SmallFile::Intact(value),
            Err(StorageError::Corrupt { detail, .. }) => SmallFile::Damaged(detail),
            Err(error @ (StorageError::Version { .. } | StorageError::Membership { .. })) => {
                SmallFile::Damaged(error.to_string())
            }
            Err(error) => return Err(error),
        })
    }
}

/// One of the two slots in the file `meta`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SlotReport {
    /// The slot with the higher sequence is effective.
    pub sequence: u64,
    /// Term and vote.
    pub vote: Vote,
    /// The log was being truncated after this index.
    pub truncate_after: Option<u64>,
    /// The log was being replaced by the snapshot at this index and term.
    pub reset_to: Option<(u64, u64)>,
    /// The incarnation of the directory.
    pub incarnation: Incarnation,
}

/// The file `meta`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MetaReport {
    /// The file's two slots; `None` for a damaged one.
    pub slots: [Option<SlotReport>; 2],
    /// Why the whole file cannot be read.
    pub error: Option<String>,
}

impl MetaReport {
    /// The effective slot.
    pub fn effective_slot(&self) -> Option<SlotReport> {
        let slots = self.slots.into_iter().flatten();
        slots.max_by_key(|slot| slot.sequence)
    }

    pub(super) fn problem(&self) -> Option<String> {
        if let Some(error) = &self.error {
            return Some(format!("meta: {error}"));
        }
        match self.slots {
            [Some(_), Some(_)] => None,
            [None, None] => Some("meta: both copies of term and vote are damaged".to_owned()),
            _ => Some(
                "meta: one copy of term and vote is damaged, and may have been the newer one"
                    .to_owned(),
            ),
        }
    }
}

pub(super) fn host<D: Dir>(dir: &D, there: bool) -> Result<SmallFile<HostIdentity>, StorageError> {
    if there {
        SmallFile::of(HostIdentity::read(dir))
    } else {
        Ok(SmallFile::Missing)
    }
}

pub(super) fn identity<D: Dir>(
    dir: &D,
    there: bool,
) -> Result<SmallFile<IdentityFile>, StorageError> {
    if there {
        SmallFile::of(IdentityFile::read(dir))
    } else {
        Ok(SmallFile::Missing)
    }
}

pub(super) fn peers<D: Dir>(dir: &D, there: bool) -> Result<SmallFile<Membership>, StorageError> {
    if there {
        SmallFile::of(known_peers::read(dir))
    } else {
        Ok(SmallFile::Missing)
    }
}

pub(super) fn data_loss<D: Dir>(
    dir: &D,
    there: bool,
    incarnation: Option<Incarnation>,
) -> Result<SmallFile<DataLoss>, StorageError> {
    if !there {
        return Ok(SmallFile::Missing);
    }
    let incarnation = incarnation.unwrap_or(Incarnation::NONE);
    match data_loss::read_file(dir, incarnation) {
        // An identity that cannot be read has a report of its own.
        Ok(Some(_)) if matches!(data_loss::is_leftover(dir, incarnation), Ok(true)) => {
            Ok(SmallFile::Missing)
        }
        Ok(Some((loss, _))) => Ok(SmallFile::Intact(loss)),
        Ok(None) => Ok(SmallFile::Damaged(
            "how much has to be refetched is unknown".to_owned(),
        )),
        Err(error @ StorageError::Version { .. }) => Ok(SmallFile::Damaged(error.to_string())),
        Err(error) => Err(error),
    }
}

pub(super) fn meta<D: Dir>(dir: &D, there: bool) -> Result<MetaReport, StorageError> {
    let none = |error: String| MetaReport {
        slots: [None, None],
        error: Some(error),
    };
    if !there {
        return Ok(none("the file is missing".to_owned()));
    }
    let path = dir.path("meta");
    let file = dir
        .open("meta")
        .map_err(|e| StorageError::io("open", &path, e))?;
    match meta::read_slots(&file) {
        Ok(slots) => Ok(MetaReport {
            slots: slots.map(|slot| {
                slot.map(|slot| SlotReport {
                    sequence: slot.sequence,
                    vote: slot.state.vote,
                    truncate_after: slot.state.truncate_after,
                    reset_to: slot.state.reset_to,
                    incarnation: slot.incarnation,
                })
            }),
            error: None,
        }),
        Err(StorageError::Corrupt { detail, .. }) => Ok(none(detail)),
        Err(error @ StorageError::Version { .. }) => Ok(none(error.to_string())),
        Err(error) => Err(error),
    }
}
