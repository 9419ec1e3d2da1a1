//! Restores the backups of many groups into the directory of a stopped host, for the tool.
//!
//! The operator runs the restore once on each host, and the hosts do not talk to each other
//! meanwhile. So everything on which they have to agree, such as the new uid, is derived from the
//! inputs. An interrupted restore can be repeated: it skips the groups that are already restored.

use net::ClusterUid;
use storage::inspect::{Inspection, Outcome, inspect};
use storage::{Backup, HostDirectory, NewGroup};

use crate::admin::roster::Roster;
use crate::config::Config;
use crate::config::group::GroupConfig;
use crate::error::StartError;
use crate::node::backup;
use crate::types::{Member, NodeId};

/// A host's directory, locked for restores. Several threads can restore groups at the same time.
#[doc(hidden)]
#[derive(Debug)]
pub struct Restorer {
    node: NodeId,
    directory: HostDirectory,
}

impl Restorer {
    /// Opens or creates the directory of `config.host`.
    pub(crate) fn open(config: &Config) -> Result<Self, StartError> {
        backup::check_initial_members(config)?;
        let host = config.host.clone().checked()?;
        config.group.check(host.id)?;
        let identity = host.identity(config.unnamed_cluster_id());
        Ok(Self {
            node: host.id,
            directory: backup::open_directory(&host.data_dir, &identity)?,
        })
    }

    /// Stores the roster of the restored cluster, in place of any earlier roster.
    ///
    /// # Errors
    /// The disk failed or is full.
    pub fn set_roster(&self, roster: &Roster) -> Result<(), StartError> {
        Ok(self.directory.set_roster(&roster.to_bytes())?)
    }

    /// Returns the uid of a restored cluster. It has the same `anchor` group as the original's uid
    /// and another number, so the two conflict, and clients and tools tell the copy from the
    /// original. Every host derives the same uid from the same `inputs`: a label, the backups and
    /// their placement.
    pub fn new_uid(anchor: u32, inputs: &str) -> ClusterUid {
        ClusterUid::new(anchor, crc32c::crc32c(inputs.as_bytes()))
    }

    /// Creates the group of `backup`, with `members` as its initial members. Succeeds without a
    /// change if the group was created from the same backup with the same members, and has not run
    /// since.
    ///
    /// # Errors
    /// As [`Builder::restore`](crate::Builder::restore).
    pub fn restore(&self, backup: &Backup, members: Vec<Member>) -> Result<(), StartError> {
        // Use small log segments: each is allocated in full, and the host may have many groups.
        let group = GroupConfig::new(backup.group_id, members).with_small_limits();
        group.check(self.node)?;
        let new = backup::new_group(&group, backup);
        let path = self.directory.group_path(group.id);
        if path.exists() && is_as_restored(&inspect(&path)?, backup, &new) {
            return Ok(());
        }
        backup::check_not_deleted(&self.directory, group.id)?;
        Ok(backup.found(&self.directory, &new)?)
    }
}

/// Whether a group's directory was created from `backup` for `new`, and has not run since: it has
/// the same history, has cast no vote, and its log ends where a restore leaves it.
fn is_as_restored(found: &Inspection, backup: &Backup, new: &NewGroup) -> bool {
    let initial_membership = found
        .identity
        .value()
        .and_then(|it| it.initial_membership.as_ref());
    let end = backup.last.index + u64::from(new.ends_sessions);
    initial_membership == Some(&new.initial_membership)
        && found.vote().is_some_and(|it| it.voted_for.is_none())
        && matches!(found.alone, Outcome::Opens { last, .. } if last == end)
}
