//! Creates the directory of a group that begins with a backup.
//!
//! The directory is made under another name, and gets its own once everything in it is durable. So
//! an attempt that fails, or a process that ends in between, leaves nothing that a node would open.
//! `tests/backup.rs` fills the disk on the way.
//!
//! The log continues the old one: the first new entry has the next index. But the group is another
//! one. Its members are in the header of the snapshot, and entries of the old log that change the
//! members are skipped.

use std::fs;
use std::io::Write as _;
use std::path::Path;

use crate::backend::disk::Disk;
use crate::backend::{Dir, FlushBackend};
use crate::backup::intact::Backup;
use crate::backup::part::{Content, PartReader, Source, first_part};
use crate::backup::records::Records;
use crate::error::{Doing, StorageError};
use crate::files::clock::ClockReading;
use crate::files::host::HostDirectory;
use crate::files::meta::Vote;
use crate::identifiers::Proposer;
use crate::log::Log;
use crate::membership::Membership;
use crate::options::Options;
use crate::record::{self, Header, KIND_MEMBERSHIP, KIND_RESTORED, KIND_SKIPPED, encoded_len};
use crate::snapshot::SnapshotMeta;
use crate::warnings::{Survived, if_present};

/// Bytes of records that are written at a time.
const BATCH_BYTES: usize = 4 << 20;

/// A group that is to begin with a backup.
#[derive(Clone, Debug)]
pub struct NewGroup {
    /// The group's number in the new cluster.
    pub group_id: u32,
    /// The group's members. Each of them has to begin with the same backup, so the number
    /// [`Membership::history`] has to follow from
    /// [`Backup::digest`]: it keeps out those that do not.
    pub initial_membership: Membership,
    /// The group's term is this much above the last term of the backup. Members may differ in it.
    pub term_step: u64,
    /// Whether an entry of [`KIND_RESTORED`] follows the last entry of the backup.
    pub ends_sessions: bool,
    /// The options of its log.
    pub options: Options,
}

impl Backup {
    /// Creates the directory of the group. Durable when it returns.
    ///
    /// # Errors
    /// [`StorageError::Backup`] if there is a directory of this group, or the backup has changed
    /// since it was opened; or the disk failed or is full. Nothing of the group is left then.
    pub fn found(&self, host: &HostDirectory, group: &NewGroup) -> Result<(), StorageError> {
        let path = host.group_path(group.group_id);
        if path.exists() {
            let detail = "the group has a directory already; restore a backup into an empty one";
            return Err(StorageError::backup(&path, detail));
        }
        let unfinished = path.with_extension("new");
        let remove = || match fs::remove_dir_all(&unfinished) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
        remove().doing("remove", &unfinished)?;
        let filled = self.fill(&unfinished, host, group);
        let renamed = filled.and_then(|()| {
            fs::rename(&unfinished, &path).doing("rename", &unfinished)?;
            Disk::new(&path)
                .sync_dir("..")
                .doing("flush the directory of", &path)
        });
        if renamed.is_err() {
            // The next attempt removes it otherwise, and no node opens it.
            if_present(remove(), Survived::Cleanup, &unfinished);
        }
        renamed
    }

    fn fill(
        &self,
        path: &Path,
        host: &HostDirectory,
        group: &NewGroup,
    ) -> Result<(), StorageError> {
        let mut options = group.options.clone();
        // The host may have been told to avoid io_uring, which gains nothing here.
        options.flush = FlushBackend::Thread;
        options.initial_membership = Some(group.initial_membership.clone());
        options.machine = self.last.machine;
        options.max_record_bytes = options.max_record_bytes.max(self.longest_record);
        let longest = encoded_len(options.max_record_bytes) as u64;
        options.segment_bytes = options
            .segment_bytes
            .max((4 * longest).next_multiple_of(4096));
        let identity = host.identity();
        let (mut log, _) = Log::open(
            Disk::new(path),
            options,
            identity.cluster_id,
            group.group_id,
            identity.node_id,
        )?;
        let (mut next, mut digest) = (first_part(&self.path)?, 0);
        while let Some(mut part) = next {
            match part.content() {
                Content::Snapshot { .. } => {
                    copy_state(&mut part, &group.initial_membership, &mut log)?
                }
                Content::Records => copy_records(&mut part, &mut log)?,
            }
            digest = digest << 32 | u64::from(part.digest());
            next = part.next()?;
        }
        if digest != self.digest {
            return Err(StorageError::backup(&self.path, "it has just been changed"));
        }
        if group.ends_sessions {
            append_restored(&self.last, &mut log)?;
        }
        if self.lag_us > 0 {
            let reading = ClockReading::of_lag(self.lag_us);
            log.snapshots().clock_file().write(&reading)?;
        }
        log.save_vote(Vote {
            term: self.last.term.saturating_add(group.term_step),
            voted_for: None,
        })?;
        log.start_flush()?;
        log.wait_flush()?;
        log.close()
    }
}

/// Each member creates this entry by itself, so its bytes depend on the backup alone.
fn append_restored(last: &SnapshotMeta, log: &mut Log<Disk>) -> Result<(), StorageError> {
    let header = Header {
        index: last.index + 1,
        term: last.term,
        time_us: last.time_us,
        proposer: Proposer::NONE,
        token: 0,
        kind: KIND_RESTORED,
    };
    let mut bytes = Vec::new();
    record::encode_into(&mut bytes, &header, &[]);
    log.append(&bytes, header.index, header.index).map(drop)
}

/// Copies the state into a snapshot that names the new members, after which the log begins.
fn copy_state(
    part: &mut PartReader<Source>,
    members: &Membership,
    log: &mut Log<Disk>,
) -> Result<(), StorageError> {
    let meta = SnapshotMeta {
        membership: members.clone(),
        ..part.header().meta.clone()
    };
    let mut file = log.snapshots().create_with(&meta, part.header().payload)?;
    let mut bytes = vec![0; part.header().chunk_bytes as usize];
    loop {
        let taken = part.read_payload(&mut bytes)?;
        // `finish` returns the error of the disk.
        if taken == 0 || file.write_all(&bytes[..taken]).is_err() {
            break;
        }
    }
    file.finish()?;
    log.reset_to(meta.index, meta.term)
}

fn copy_records(part: &mut PartReader<Source>, log: &mut Log<Disk>) -> Result<(), StorageError> {
    let mut records = Records::new(part);
    let (mut batch, mut last) = (Vec::new(), log.last());
    while let Some(record) = records.next()? {
        last = record.last();
        match record.header.kind {
            // The members of the old group.
            KIND_MEMBERSHIP => {
                let header = Header {
                    kind: KIND_SKIPPED,
                    ..record.header
                };
                record::encode_into(&mut batch, &header, record.payload);
            }
            _ => batch.extend_from_slice(record.bytes),
        }
        if batch.len() >= BATCH_BYTES {
            log.append(&batch, log.last() + 1, last)?;
            batch.clear();
        }
    }
    if !batch.is_empty() {
        log.append(&batch, log.last() + 1, last)?;
    }
    Ok(())
}
