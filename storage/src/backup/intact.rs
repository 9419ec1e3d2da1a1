//! Reads a backup to its end, so that nothing is begun with a damaged one.

use std::path::{Path, PathBuf};

use crate::backup::part::{Content, PartReader, Source, first_part, lag_and_first_part};
use crate::backup::records::Records;
use crate::error::StorageError;
use crate::files::machine_format::MachineFormat;
use crate::snapshot::SnapshotMeta;
use crate::snapshot::format::Header;

/// A backup that was read to its end, and is intact.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    /// The file.
    pub path: PathBuf,
    /// The file's length, in bytes.
    pub bytes: u64,
    /// The cluster that it is from.
    pub cluster_id: u64,
    /// The group that it is from.
    pub group_id: u32,
    /// The last entry in it, the members as of that entry, and the format of the state machine.
    pub last: SnapshotMeta,
    /// The last entry in the snapshot; 0 if it has none.
    pub snapshot_index: u64,
    /// Identifies the content: backups with the same one have the same snapshot and records.
    pub digest: u64,
    /// How far log time was behind the wall clock of the node that it is from, in microseconds.
    pub(super) lag_us: u64,
    /// Length of the longest record, in bytes.
    pub(super) longest_record: usize,
}

impl Backup {
    /// Reads a backup and verifies all of it.
    ///
    /// # Errors
    /// [`StorageError::Backup`] if the file is damaged, truncated, or no backup; or the disk
    /// failed.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        let (lag_us, mut next) = lag_and_first_part(path)?;
        let mut found: Option<Self> = None;
        while let Some(mut part) = next {
            let header = part.header().clone();
            let mut backup = found.unwrap_or_else(|| Self {
                path: path.into(),
                bytes: 0,
                cluster_id: header.cluster_id,
                group_id: header.group_id,
                last: SnapshotMeta::default(),
                snapshot_index: 0,
                digest: 0,
                lag_us,
                longest_record: 0,
            });
            match part.content() {
                Content::Snapshot { .. } if backup.last.index == 0 => {
                    while part.next_piece()?.is_some() {}
                    backup.snapshot_index = header.meta.index;
                }
                Content::Records => backup.verify_records(&mut part)?,
                Content::Snapshot { .. } => return Err(part.bad("it has a second snapshot")),
            }
            backup.last = header.meta;
            backup.digest = backup.digest << 32 | u64::from(part.digest());
            backup.bytes = part.at();
            next = part.next()?;
            found = Some(backup);
        }
        found.ok_or_else(|| StorageError::backup(path, "the file is empty"))
    }

    /// The state machine whose state is in a backup. Reads only the first header.
    ///
    /// # Errors
    /// As [`Backup::open`].
    pub fn machine_of(path: &Path) -> Result<MachineFormat, StorageError> {
        let part = first_part(path)?;
        let part = part.ok_or_else(|| StorageError::backup(path, "the file is empty"))?;
        Ok(part.header().meta.machine)
    }

    /// Checks that the records are of the same group, follow the snapshot, and end where the header
    /// says.
    fn verify_records(&mut self, part: &mut PartReader<Source>) -> Result<(), StorageError> {
        let Header {
            cluster_id,
            group_id,
            ..
        } = *part.header();
        if (cluster_id, group_id) != (self.cluster_id, self.group_id) {
            let detail = format!(
                "the records are of group {group_id} of cluster {cluster_id:#x}, the snapshot is of group {} of cluster {:#x}",
                self.group_id, self.cluster_id
            );
            return Err(part.bad(detail));
        }
        let (mut last, end) = (self.last.index, part.header().meta.index);
        let mut records = Records::new(part);
        while let Some(record) = records.next()? {
            let header = record.header;
            if header.index != last + 1 {
                let detail = format!("record {} follows record {last}", header.index);
                return Err(records.part.bad(detail));
            }
            last = record.last();
            self.longest_record = self.longest_record.max(record.payload.len());
        }
        if last == end {
            Ok(())
        } else {
            Err(records
                .part
                .bad(format!("it ends with record {last}, and not {end}")))
        }
    }
}
