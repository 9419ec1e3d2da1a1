//! Backups: a snapshot of a running node as a file, and new clusters that begin with one.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use storage::{Backup, Disk, HostDirectory, HostIdentity, NewGroup, StorageError};

use crate::config::Config;
use crate::config::group::GroupConfig;
use crate::error::{SnapshotError, StartError};
use crate::flow::links::shared::Stop;
use crate::node::{Node, WeakNode};
use crate::request::pending::Pending;
use crate::runtime::group::generation;
use crate::state_machine::Kind;
use crate::types::Index;
use crate::util::clock::Clock;

/// How often a writer is flushed while the snapshot is taken.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The longest write of a backup. A rate limit on either side pauses after each, and the other side
/// must not take that pause for a stall.
const MAX_WRITE_BYTES: usize = 64 << 10;
/// The pause before another caller's snapshot is awaited again.
const PAUSE: Duration = Duration::from_millis(20);

/// The least step of the term at a restore. It exceeds the elections that the original can have had
/// since the backup, and lets two thousand restores fit the 31 bits of a ZooKeeper epoch.
const MIN_TERM_STEP: u64 = 1 << 20;
/// Eight years. It limits the terms that a wrong clock can use up.
const MAX_AGE_SECONDS: u64 = 1 << 28;

/// # Snapshots and backups
impl Node {
    /// Takes a snapshot of the state that this node has applied, unless nothing was applied since
    /// the last one. The answer arrives when the snapshot is on disk and has been read back; its
    /// index is that of the last entry in the snapshot. The timeout applies only until the state
    /// machine begins to capture its state. A [`DurableState`](crate::machine::DurableState) saves
    /// a checkpoint instead.
    ///
    /// # Errors
    /// `Busy` is returned at once, `Stopped` at once or by the [`Pending`], and the other errors by
    /// the [`Pending`].
    #[doc(alias("compact", "log_compaction"))]
    pub fn snapshot(&self) -> Result<Pending<SnapshotError>, SnapshotError> {
        self.call_for_snapshot(false)
    }

    /// Writes a backup to `to`: the whole state that this node has applied, with everything that
    /// [`restore`](crate::Builder::restore) needs to begin a new cluster with it. Returns the index
    /// of the last entry in the state. Requests go on meanwhile.
    ///
    /// Takes a [`snapshot`](Node::snapshot), unless nothing was applied since the last one, and
    /// copies its file. Each byte is verified before it is written. For a backup with everything
    /// that was acknowledged before, call [`until_caught_up`](Node::until_caught_up) first.
    ///
    /// **Blocks**, for as long as the state takes to be written twice: in async code, use a
    /// blocking task. While the snapshot is taken, `to` is flushed once per second, so that it can
    /// give up by an error. Reads at most
    /// [`Builder::snapshot_bytes_per_second`](crate::Builder::snapshot_bytes_per_second).
    ///
    /// ```no_run
    /// # fn f(node: ringraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut file = std::fs::File::create_new("orders.backup")?;
    /// node.until_caught_up()?.wait()?;
    /// let index = node.export_snapshot(&mut file)?;
    /// file.sync_all()?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`snapshot`](Node::snapshot), with the error of `to` as the source of
    /// [`Failed`](SnapshotError::Failed). It also fails if a newer snapshot replaces its own on a
    /// nearly full disk, at its next write. What was written is of no use then, and
    /// [`restore`](crate::Builder::restore) refuses it.
    #[doc(alias = "backup")]
    pub fn export_snapshot(&self, to: &mut dyn Write) -> Result<Index, SnapshotError> {
        if self.refuses_wait() {
            return Err(SnapshotError::WouldDeadlock);
        }
        self.downgrade().export_snapshot(to)
    }
}

impl WeakNode {
    /// [`Node::export_snapshot`], which ends when the node does.
    pub(crate) fn export_snapshot(&self, to: &mut dyn Write) -> Result<Index, SnapshotError> {
        let node = self.upgrade().ok_or(SnapshotError::Stopped)?;
        if let Some(exclusion) = node.shared().report.exclusion() {
            return Err(failed(io::Error::other(format!("excluded: {exclusion}"))));
        }
        drop(node);
        self.take_snapshot(to)?;
        let node = self.upgrade().ok_or(SnapshotError::Stopped)?;
        let shared = node.shared().clone();
        drop(node);
        let newest = shared.exports.newest().map_err(damaged)?;
        let mut export = newest.ok_or_else(|| match shared.stop() {
            Stop::No => failed(io::Error::other("nothing was applied yet")),
            _ => SnapshotError::Stopped,
        })?;
        let lag_us = shared.clock_reading().lag_us;
        storage::back_up_lag(lag_us, to).map_err(failed)?;
        let (id, mut pace) = (export.id(), shared.host.budgets.sending.pace(&shared.clock));
        loop {
            if shared.stop() != Stop::No {
                return Err(SnapshotError::Stopped);
            }
            let piece = export.next_piece().map_err(|error| {
                shared.handoff.suspect(id); // A bad one is replaced.
                damaged(error)
            })?;
            let Some(piece) = piece else {
                return Ok(id.index);
            };
            for part in piece.chunks(MAX_WRITE_BYTES) {
                if shared.space.ends_backup_of(id.index) {
                    return Err(failed(io::Error::other(
                        "disk nearly full: the node needs the space of this backup's snapshot, \
                         which a newer one has replaced; add space, and repeat the backup",
                    )));
                }
                to.write_all(part).map_err(failed)?;
                pace.wait(part.len() as u64, || shared.is_stopping());
            }
        }
    }

    /// Waits for a snapshot of everything that is applied now. One that is being taken already may
    /// lack something.
    fn take_snapshot(&self, to: &mut dyn Write) -> Result<(), SnapshotError> {
        let mut flushed = Instant::now();
        loop {
            let node = self.upgrade().ok_or(SnapshotError::Stopped)?;
            let mut pending = node.call_for_snapshot(true)?;
            drop(node);
            let taken = loop {
                if flushed.elapsed() >= KEEPALIVE_INTERVAL {
                    to.flush().map_err(failed)?;
                    flushed = Instant::now();
                }
                match pending.wait_timeout(KEEPALIVE_INTERVAL) {
                    Ok(taken) => break taken,
                    Err(waits) => pending = waits,
                }
            };
            match taken {
                Err(SnapshotError::AlreadyRunning) => std::thread::sleep(PAUSE),
                taken => return taken.map(drop),
            }
        }
    }
}

fn damaged(error: StorageError) -> SnapshotError {
    failed(io::Error::other(error))
}

fn failed(error: io::Error) -> SnapshotError {
    SnapshotError::Failed(Arc::new(error))
}

/// Creates the data directory of a stopped node from a backup.
pub(crate) fn create_directory(backup: &Path, config: &Config) -> Result<Index, StartError> {
    check_initial_members(config)?;
    let (host, group) = (config.host.clone().checked()?, &config.group);
    group.check(host.id)?;
    let backup = Backup::open(backup)?;
    let is_new = !HostDirectory::exists(&host.data_dir);
    let identity = host.identity(config.unnamed_cluster_id());
    check_source(&backup, group)?;
    let directory = open_directory(&host.data_dir, &identity)?;
    let begun = group
        .generation
        .map(|_| generation::begin(&directory, group.id, group.generation, true));
    let found = begun
        .transpose()
        .and_then(|_| Ok(backup.found(&directory, &new_group(group, &backup))?));
    if found.is_err() && is_new {
        directory.forget(); // The next attempt may be for another node.
    }
    found?;
    Ok(backup.last.index)
}

/// Opens or creates the directory into which a backup is restored.
pub(crate) fn open_directory(
    dir: &Path,
    identity: &HostIdentity,
) -> Result<HostDirectory, StartError> {
    if !HostDirectory::exists(dir) && holds_files(dir) {
        return Err(StartError::Config {
            option: "data_dir",
            problem: format!(
                "{} is not empty, and belongs to no node; nothing was changed",
                dir.display()
            ),
        });
    }
    Ok(HostDirectory::open_to_bootstrap(Disk::new(dir), identity)?)
}

/// Refuses to bootstrap a group again that this host has deleted: it may have moved to other hosts.
pub(crate) fn check_not_deleted(directory: &HostDirectory, group: u32) -> Result<(), StartError> {
    generation::begin(directory, group, None, true).map(drop)
}

/// Refuses the backup of another group than `group` expects: the files of two shards are easily
/// confused.
pub(crate) fn check_source(backup: &Backup, group: &GroupConfig) -> Result<(), StartError> {
    let source = group.backup_of_group.unwrap_or(group.id);
    let (file, found) = (backup.path.display(), backup.group_id);
    if found == source {
        return Ok(());
    }
    Err(StartError::Config {
        option: "backup",
        problem: format!(
            "{file} is a backup of group {found}, not of group {source}; nothing was changed. Take the right file; or, to copy \
             group {found}, name it (Builder::backup_of_group, or --backup-of-group of the tool)"
        ),
    })
}

pub(crate) fn check_initial_members(config: &Config) -> Result<(), StartError> {
    let (id, members) = (config.host.id, &config.group.members);
    if !members.iter().any(|member| member.id == id) {
        return Err(StartError::Config {
            option: "members",
            problem: format!(
                "a new cluster needs the members that found it, and node {id} is none of them"
            ),
        });
    }
    Ok(())
}

pub(crate) fn new_group(group: &GroupConfig, backup: &Backup) -> NewGroup {
    let mut options = storage::Options::default();
    options.created_us = Clock::system().unix_us();
    options.segment_bytes = group.segment_bytes;
    options.max_record_bytes = group.max_entry_bytes;
    NewGroup {
        group_id: group.id,
        initial_membership: group.membership_from_backup(backup.digest),
        term_step: term_step(options.created_us.saturating_sub(backup.last.time_us)),
        // The backup of an early release may not record its kind.
        ends_sessions: Kind::recorded(backup.last.machine.kind)
            .is_none_or(|it| it == Kind::Sessions),
        options,
    }
}

/// How far a restore raises the term. The age of the backup puts the terms above those of an
/// earlier restore too, since a group has less than one election a second.
pub(crate) fn term_step(backup_age_us: u64) -> u64 {
    MIN_TERM_STEP + (backup_age_us / 1_000_000).min(MAX_AGE_SECONDS)
}

/// Whether a directory has files of which this library knows nothing. A missing one has none.
fn holds_files(dir: &Path) -> bool {
    let known = ["LOCK", "host.tmp", "lost+found"];
    let names = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names = names.map(|entry| entry.file_name());
    names.any(|name| known.iter().all(|known| name != *known))
}
