//! The groups in a host's directory: listed, deleted, and restored from backups while the others
//! run.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use storage::inspect::inspect;
use storage::{Backup, Dir, HostDirectory, MachineFormat, Membership, StorageError};

use crate::config::Config;
use crate::config::group::GroupConfig;
use crate::error::{DeleteError, StartError};
use crate::host::{Host, Inner};
use crate::node::backup;
use crate::runtime::group::{generation, service};
use crate::state_machine::{StateMachine, format_of};
use crate::types::Index;

/// How long a shutdown of the host waits for a deletion or a restore.
const SHUTDOWN_WAITS: Duration = Duration::from_secs(60);

/// The reason for which a group's directory is deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Deletion {
    /// The program or an operator asks for it, and the group may be at its end.
    Group,
    /// The group goes on without this replica.
    Replica,
    /// A new replica could not be opened, so there is nothing to remember.
    FailedStart,
}

/// A voter's view of its group.
struct VoterView {
    generation: u16,
    /// The entry of the members.
    members: Index,
    voters: usize,
}

/// # Stored groups
impl Host {
    /// The ids of the groups that have a directory here, open or not, in order. A program opens
    /// them at its start.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn stored_groups(&self) -> Result<Vec<u32>, StorageError> {
        self.inner.stored_groups()
    }

    /// Deletes this host's replica of a group permanently: log, vote and snapshots. A crash leaves
    /// the whole group or nothing. Blocks meanwhile; the other groups go on. The state machine's
    /// own files are the caller's to delete, afterwards.
    ///
    /// The other members are not asked. To end a group, delete it on each of them. To give up one
    /// replica, remove this node from the members first.
    ///
    /// The host remembers the deletion, and bootstraps a new group with this number only with a
    /// higher [`generation`](crate::Builder::generation).
    ///
    /// # Errors
    /// [`DeleteError`]
    pub fn delete_group(&self, group: u32) -> Result<(), DeleteError> {
        self.inner.delete_group(group, Deletion::Group)
    }

    /// Creates the directory of a group from a backup that suits `machine`.
    pub(crate) fn create_group(
        &self,
        backup: &Path,
        group: &GroupConfig,
        machine: &impl StateMachine,
    ) -> Result<Index, StartError> {
        self.inner
            .restore_group(backup, group.clone(), &[format_of(machine)])
    }
}

impl Inner {
    pub(super) fn stored_groups(&self) -> Result<Vec<u32>, StorageError> {
        let path = &self.config.data_dir;
        storage::groups_in(path).map_err(|source| StorageError::Io {
            op: "list",
            path: path.clone(),
            offset: None,
            source: Arc::new(source),
        })
    }

    pub(super) fn delete_group(&self, group: u32, why: Deletion) -> Result<(), DeleteError> {
        let directory = self.threads.directory().map_err(|_| DeleteError::Stopped)?;
        let Ok(_reserved) = self.reserve(group, SHUTDOWN_WAITS) else {
            return Err(if self.groups().is_closing {
                DeleteError::Stopped
            } else {
                DeleteError::Open { group }
            });
        };
        if !directory.group_path(group).exists() {
            return Err(DeleteError::Unknown { group });
        }
        let is_listed = self.roster.with(|it| it.generation(group).is_some());
        let voter_view =
            (why == Deletion::Group && is_listed).then(|| self.voter_view(&directory, group));
        // A later start would otherwise write the journal's entries into a new group with this
        // number.
        let left = self.threads.disk(group).leave_journal();
        let deleted = left.and_then(|()| remove(&directory, group, why).map_err(io::Error::other));
        deleted.map_err(|error| DeleteError::Failed(Arc::new(error)))?;
        self.nodes.remove(group);
        self.replicas.release(group);
        self.space.forget(group);
        let node = self.config.id.0;
        if let Some(Some(voter_view)) = voter_view
            && let Err(error) = self.roster.change(&directory, |it| {
                it.drop_replica(
                    (group, voter_view.generation),
                    node,
                    voter_view.members,
                    voter_view.voters,
                );
            })
        {
            tracing::warn!(node, group, %error, "deleted group still in the roster");
        }
        tracing::info!(node, group, "group deleted");
        Ok(())
    }

    /// This host's place among the voters of a closed group; `None` if it has none, or the
    /// directory is damaged.
    fn voter_view(&self, directory: &HostDirectory, group: u32) -> Option<VoterView> {
        let members = match self.nodes.get(group) {
            Some(node) => Membership::clone(&node.shared().report.members.get()),
            None => inspect(&directory.group_path(group))
                .ok()?
                .effective_membership()?
                .clone(),
        };
        members.member(self.config.id).filter(|it| it.voter)?;
        Some(VoterView {
            generation: directory.generation(group).ok()?.number,
            members: members.index,
            voters: members.members().iter().filter(|it| it.voter).count(),
        })
    }

    /// Refuses to bootstrap a generation of a group that the cluster has deleted, also on a host
    /// that has never had it.
    pub(super) fn check_not_deleted(
        &self,
        directory: &HostDirectory,
        group: &GroupConfig,
    ) -> Result<(), StartError> {
        let generation = group
            .generation
            .unwrap_or(directory.generation(group.id)?.number);
        let bootstraps = !group.members.is_empty() && !group.rejoin_with_empty_dir;
        let group = group.id;
        if bootstraps && self.roster.with(|it| it.is_deleted(group, generation)) {
            return Err(StartError::GroupDeleted { group, generation });
        }
        Ok(())
    }

    /// Creates the directory of the group. The backup has to suit one of the `formats`, if there
    /// are any.
    pub(super) fn restore_group(
        &self,
        backup: &Path,
        group: GroupConfig,
        formats: &[MachineFormat],
    ) -> Result<Index, StartError> {
        let host = self.config.clone();
        let mut config = Config { host, group };
        backup::check_initial_members(&config)?;
        config.check_group()?;
        let _reserved = self.reserve(config.group.id, SHUTDOWN_WAITS)?;
        config.host.data_dir = backup.into(); // An error names the file.
        let backup = Backup::open(backup)?;
        let checked = formats
            .iter()
            .map(|format| service::check_format(&config, *format, backup.last.machine));
        checked.reduce(Result::or).unwrap_or(Ok(()))?;
        let (directory, group) = (self.threads.directory()?, &config.group);
        backup::check_source(&backup, group)?;
        self.check_not_deleted(&directory, group)?;
        let groups = self.groups().by_id.len();
        super::open_files::check_new_group(group.id, groups)?;
        generation::begin(&directory, group.id, group.generation, true)?;
        backup.found(&directory, &backup::new_group(group, &backup))?;
        let index = backup.last.index;
        tracing::info!(
            node = self.config.id.0,
            group = group.id,
            index,
            "group restored from a backup"
        );
        Ok(index)
    }
}

/// A replica that has filled the disk leaves no space for the record of its deletion. The record
/// then comes afterwards, if it fits.
fn remove(directory: &HostDirectory, group: u32, why: Deletion) -> Result<(), StorageError> {
    if why == Deletion::FailedStart {
        return directory.discard_group(group);
    }
    match directory.delete_group(group) {
        Err(error) if why == Deletion::Replica && error.is_disk_full() => {
            let mut generation = directory.generation(group)?;
            generation.was_deleted = true;
            directory.discard_group(group)?;
            let recorded = directory.set_generation(group, generation);
            recorded.or_else(|error| error.is_disk_full().then_some(()).ok_or(error))
        }
        deleted => deleted,
    }
}
