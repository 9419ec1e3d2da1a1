//! The recovery policy: the possible findings in a directory at a start, and the action for each.
//! The whole policy is one table: [`decide`].
//!
//! `recovery/open.rs` has the same rules with the reasons. `recovery/plan.rs` finds,
//! `recovery/repair.rs` acts.
//!
//! The rule for the end of the log: if a marker says that the missing record was flushed, a durable
//! record is damaged, and the log is refused, or cut and refetched. If no marker does, the place is
//! the torn end of writes that were never acknowledged, and is cut.

use std::fmt;

/// A finding of recovery about a file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Found {
    /// A segment that was still being allocated.
    Unfinished,
    /// A file that does not belong to the log.
    Unknown,
    /// A spare segment, new or purged. It may hold old records.
    Spare,
    /// A full segment. The log continues in the next one.
    Sealed {
        /// The segment's first index.
        first: u64,
        /// The segment's last index.
        last: u64,
    },
    /// The last segment, with an intact marker at its end.
    Tail {
        /// The segment's first index.
        first: u64,
        /// The segment's last index.
        last: u64,
        /// Whether there are nonzero bytes after the marker: old records of the file, or writes
        /// that were not flushed.
        leftovers: bool,
    },
    /// The torn end of the log: no marker says that the missing record was flushed.
    Torn {
        /// The first missing index.
        index: u64,
        /// Where it should begin, in bytes.
        offset: u64,
    },
    /// A durable record is damaged: a marker says that it was flushed, or the disk cannot read it.
    Damaged {
        /// The first missing index.
        index: u64,
        /// Where it should begin, in bytes.
        offset: u64,
        /// The index up to which the log was flushed, as far as markers tell.
        flushed: u64,
    },
    /// A segment after a torn one. Its records were never durable.
    AfterTornSegment,
    /// A segment after a damaged one. It does not connect to what is left of the log.
    AfterDamage,
    /// A full segment with a damaged seal. Its records are intact, and the next segment connects.
    SealDamaged {
        /// Where the seal should be, in bytes.
        offset: u64,
    },
    /// A segment file with a damaged header, or of the wrong length.
    SegmentDamaged {
        /// Offset of the damage, in bytes.
        offset: u64,
        /// The segment held records of the log, or may have. Otherwise it was a spare.
        in_use: bool,
    },
    /// A segment of a log that cannot be recovered.
    Unrecoverable,
    /// A segment before damaged records, or with them, that a snapshot covers.
    Covered {
        /// The last index that the snapshot covers.
        index: u64,
    },
    /// An unfinished truncation. The records to drop begin in this segment.
    TruncationBegun {
        /// The last index to keep.
        after: u64,
    },
    /// A segment with truncated records only.
    AfterTruncation,
    /// One of the two copies of term and vote is damaged.
    MetaSlotTorn,
    /// A finding about a snapshot.
    Snapshot(SnapshotFound),
    /// Both copies of term and vote are damaged, or the file is missing.
    MetaDamaged,
    /// One of the two copies in a file is damaged. The other one is intact and has the same
    /// content.
    CopyDamaged,
    /// The file `heal` is damaged: how much has to be refetched is unknown.
    LossFileDamaged,
    /// The log has flushed through a journal, which is lost.
    JournalMissing,
}

/// The action that a start takes on a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Leaves the file as it is.
    Keep,
    /// Overwrites everything after the end of the log with zeros.
    Erase,
    /// Cuts the log after its last intact record.
    Cut,
    /// Cuts off, or gives up, data that was durable. The node does not campaign until it has
    /// refetched it.
    Refetch,
    /// Writes the damaged part again, from intact data.
    Rewrite,
    /// Removes the file.
    Remove,
    /// Renames the file. It is not read any more.
    SetAside,
    /// Refuses to open the log, and changes nothing.
    Refuse,
}

/// The action for each finding. With `accept_data_loss`, damaged durable data may be given up,
/// because the peers have it.
pub fn decide(found: &Found, accept_data_loss: bool) -> Action {
    match found {
        Found::Unfinished => Action::Remove,
        Found::Unknown => Action::Keep,
        // It may hold records that were written and never became durable. If new records ended
        // exactly where one of those begins, the old one would return to the log.
        Found::Spare => Action::Remove,
        Found::Sealed { .. } => Action::Keep,
        Found::Tail {
            leftovers: false, ..
        } => Action::Keep,
        // The same danger as with a spare.
        Found::Tail {
            leftovers: true, ..
        } => Action::Erase,
        Found::Torn { .. } => Action::Cut,
        Found::Damaged { .. } if accept_data_loss => Action::Refetch,
        Found::Damaged { .. } => Action::Refuse,
        Found::SegmentDamaged { .. } | Found::Unrecoverable if accept_data_loss => Action::Remove,
        Found::SegmentDamaged { .. } | Found::Unrecoverable => Action::Refuse,
        Found::MetaDamaged | Found::JournalMissing if accept_data_loss => Action::Refetch,
        Found::MetaDamaged | Found::JournalMissing => Action::Refuse,
        Found::SealDamaged { .. } | Found::CopyDamaged => Action::Rewrite,
        // The file still says that something is missing: the node campaigns again once it has
        // everything.
        Found::LossFileDamaged => Action::Refetch,
        Found::Covered { .. } | Found::AfterDamage => Action::Remove,
        Found::AfterTornSegment | Found::AfterTruncation => Action::Remove,
        Found::TruncationBegun { .. } => Action::Cut,
        // The other copy holds the last durable state, and the next write replaces this one.
        Found::MetaSlotTorn => Action::Keep,
        Found::Snapshot(found) => found.decide(),
    }
}

/// A file, what was found in it, and what was done. Displays as one line: `file: finding: action`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The file, relative to the directory.
    pub file: String,
    /// The finding.
    pub found: Found,
    /// The action.
    pub action: Action,
}

impl Decision {
    /// The decision on a node without peers.
    pub(crate) fn new(file: impl Into<String>, found: Found) -> Decision {
        Decision {
            file: file.into(),
            action: decide(&found, false),
            found,
        }
    }

    /// The decision on a node that may refetch lost data from its peers.
    pub(crate) fn refetching(file: impl Into<String>, found: Found) -> Decision {
        Decision {
            file: file.into(),
            action: decide(&found, true),
            found,
        }
    }
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.file, self.found, self.action)
    }
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Found::Unfinished => write!(f, "unfinished segment"),
            Found::Unknown => write!(f, "not a file of the log"),
            Found::Spare => write!(f, "spare segment"),
            Found::Sealed { first, last } => write!(f, "full segment, records {first}..={last}"),
            Found::Tail {
                first,
                last,
                leftovers,
            } => {
                let leftovers = if *leftovers {
                    ", leftovers after them"
                } else {
                    ""
                };
                write!(f, "last segment, records {first}..={last}{leftovers}")
            }
            Found::Torn { index, offset } => write!(
                f,
                "torn tail at offset {offset}, record {index} was never durable"
            ),
            Found::Damaged {
                index,
                offset,
                flushed,
            } => write!(
                f,
                "damaged at offset {offset}, record {index}, the log was durable up to {flushed}"
            ),
            Found::AfterTornSegment => write!(f, "segment after the torn tail, never durable"),
            Found::AfterDamage => write!(f, "segment after the damaged record"),
            Found::SealDamaged { offset } => write!(
                f,
                "full segment, seal damaged at offset {offset}, records intact"
            ),
            Found::SegmentDamaged { offset, in_use } => {
                let held = if *in_use {
                    "it held records"
                } else {
                    "it was a spare"
                };
                write!(f, "segment header damaged at offset {offset}, {held}")
            }
            Found::Unrecoverable => write!(f, "segment of a log that cannot be recovered"),
            Found::Covered { index } => write!(
                f,
                "segment damaged, or before a damaged one; a snapshot covers the records up to {index}"
            ),
            Found::TruncationBegun { after } => write!(f, "unfinished truncation after {after}"),
            Found::AfterTruncation => write!(f, "segment with truncated records only"),
            Found::MetaSlotTorn => write!(f, "one of its two copies is torn"),
            Found::Snapshot(found) => write!(f, "{found}"),
            Found::MetaDamaged => write!(f, "term and vote are lost"),
            Found::JournalMissing => write!(f, "missing, with any number of records and votes"),
            Found::CopyDamaged => write!(f, "one of its two copies is damaged"),
            Found::LossFileDamaged => {
                write!(f, "damaged, how much has to be refetched is unknown")
            }
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Action::Keep => "kept",
            Action::Erase => "leftovers erased",
            Action::Cut => "cut there",
            Action::Refetch => "to be refetched from the peers",
            Action::Rewrite => "rewritten",
            Action::Remove => "removed",
            Action::SetAside => "set aside",
            Action::Refuse => "refused",
        })
    }
}

/// A finding of recovery about a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotFound {
    /// The snapshot is intact: all of it was read.
    Whole,
    /// A newer snapshot is intact, so this one was not read.
    Older,
    /// Part of a snapshot that was being received.
    Partial,
    /// A snapshot that was being taken when the process ended.
    Unfinished,
    /// The snapshot is damaged.
    Bad {
        /// Where, and what is wrong.
        detail: String,
    },
    /// An earlier start or scrub found the snapshot damaged.
    SetAside,
    /// The log ends before the snapshot, or contradicts it. The snapshot replaces all of it.
    ReplacesLog {
        /// The last index in the snapshot.
        index: u64,
        /// The term of the entry at `index`.
        term: u64,
    },
}

impl SnapshotFound {
    /// The rows of [`decide`] for snapshots.
    pub(crate) fn decide(&self) -> Action {
        match self {
            SnapshotFound::Whole
            | SnapshotFound::Older
            | SnapshotFound::Partial
            | SnapshotFound::SetAside => Action::Keep,
            SnapshotFound::Unfinished | SnapshotFound::ReplacesLog { .. } => Action::Remove,
            SnapshotFound::Bad { .. } => Action::SetAside,
        }
    }
}

impl fmt::Display for SnapshotFound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SnapshotFound::Whole => write!(f, "snapshot, intact"),
            SnapshotFound::Older => write!(f, "snapshot, older than an intact one"),
            SnapshotFound::Partial => write!(f, "snapshot, partially received"),
            SnapshotFound::Unfinished => write!(f, "snapshot, unfinished"),
            SnapshotFound::Bad { detail } => write!(f, "snapshot, damaged: {detail}"),
            SnapshotFound::SetAside => write!(f, "snapshot, found damaged earlier"),
            SnapshotFound::ReplacesLog { index, term } => {
                write!(f, "replaced by the snapshot at {index} of term {term}")
            }
        }
    }
}
