//! Changes the group that a directory was created for. While its log is empty, a directory can give
//! up bootstrapping a group and wait to join one, or go back to bootstrapping. There is no other
//! such change. Both replace the file `identity`, and keep the incarnation.
//!
//! A directory that changes its cluster keeps the earlier id in its segments, and in the file
//! `host` until the next start. So both are checked against the cluster only if
//! [`Creation::has_changed_cluster`] is false. Snapshots pass between nodes, and get the new id.

use crate::backend::Dir;
use crate::error::{Doing, StorageError};
use crate::files::creation::Creation;
use crate::files::data_loss;
use crate::files::exclusion::{Exclusion, ExclusionCause};
use crate::files::identity::IdentityFile;
use crate::files::start_list::StartList;
use crate::membership::Membership;
use crate::snapshot::Snapshots;

/// The files that say which group a directory belongs to, and why. Any thread may use them while
/// the log is open.
#[derive(Clone, Debug)]
pub struct LifeCycleFiles<D: Dir> {
    pub(super) snapshots: Snapshots<D>,
}

impl<D: Dir> LifeCycleFiles<D> {
    /// Reads how the directory began.
    ///
    /// # Errors
    /// The file `identity` cannot be read.
    pub fn creation(&self) -> Result<Creation, StorageError> {
        IdentityFile::read_creation(self.snapshots.dir().0, "")
    }

    /// Makes this the directory of a node that waits to join a group of `cluster_id`. `list` stands
    /// for its list of members. The log must be empty, and stay so until this returns; forget the
    /// known peers before. Durable when it returns.
    ///
    /// # Errors
    /// A file could not be written. The directory is as before, or as after.
    pub fn give_up_bootstrapping(&self, cluster_id: u64, list: u32) -> Result<(), StorageError> {
        self.rewrite(cluster_id, None, Some(list))?;
        // After a crash here, the next start removes the file.
        let (dir, sync) = self.snapshots.dir();
        data_loss::remove(dir, sync)
    }

    /// Makes this the directory of an initial member of another group. The log must be empty, and
    /// has to be opened again; forget the known peers before. Durable when it returns.
    ///
    /// # Errors
    /// The file could not be written. The directory is as before, or as after.
    pub fn bootstrap_anew(
        &self,
        cluster_id: u64,
        initial_membership: Membership,
    ) -> Result<(), StorageError> {
        self.rewrite(cluster_id, Some(initial_membership), None)
    }

    fn rewrite(
        &self,
        cluster_id: u64,
        initial_membership: Option<Membership>,
        gave_up_with: Option<u32>,
    ) -> Result<(), StorageError> {
        let (dir, sync) = self.snapshots.dir();
        let ((mut file, _), mut creation) = (IdentityFile::read(dir)?, self.creation()?);
        creation.has_changed_cluster |= file.identity.cluster_id != cluster_id;
        creation.gave_up_with = gave_up_with;
        if gave_up_with.is_some() {
            creation.replaces |= data_loss::begin_giving_up(dir, file.identity.incarnation, sync)?;
        }
        (file.identity.cluster_id, file.initial_membership) = (cluster_id, initial_membership);
        file.publish(dir, creation, sync)?;
        self.snapshots.set_cluster(cluster_id);
        Ok(())
    }

    /// Reads the list of members with which the node was last started. `None`: none was saved.
    ///
    /// # Errors
    /// The file `list` is damaged, or cannot be read.
    pub fn start_list(&self) -> Result<Option<StartList>, StorageError> {
        let dir = self.snapshots.dir().0;
        let names = dir.list("").doing("list", &dir.path(""))?;
        StartList::read(dir, &names)
    }

    /// Saves the list of members with which the node runs. Durable when it returns.
    ///
    /// # Errors
    /// The file `list` could not be written.
    pub fn save_start_list(&self, list: &StartList) -> Result<(), StorageError> {
        let (dir, sync) = self.snapshots.dir();
        list.publish(dir, sync)
    }

    /// Records that the node takes no part any more, and why. Durable when it returns.
    ///
    /// # Errors
    /// The file `excluded` could not be written.
    pub fn exclude(
        &self,
        exclusion: &Exclusion,
        cause: ExclusionCause,
    ) -> Result<(), StorageError> {
        let (dir, sync) = self.snapshots.dir();
        exclusion.publish(dir, cause, sync)
    }

    /// Why the node is excluded, if [`Recovered::excluded`](crate::Recovered::excluded) says that
    /// it is.
    pub fn exclusion_cause(&self) -> ExclusionCause {
        ExclusionCause::read(self.snapshots.dir().0)
    }
}
