//! Migrates the directory of a group that c85b340 wrote.
//!
//! 1. **Convert.** Each file that differs is written anew as `NAME.new`, and flushed. c85b340 still
//!    opens the directory and may change it, so the next attempt removes these files and begins
//!    again.
//! 2. **Commit.** `identity` is replaced by a form that neither build opens
//!    (`files/old_identity.rs`).
//! 3. **Replace.** The old snapshots are removed, and each new file is renamed, `identity` last.
//!    The next attempt goes on with the rest.
//!
//! Damage stays damage: no checksum is computed for bytes whose old checksum was wrong, and the
//! opening of the log decides as usual. Nodes with equal records and snapshots have equal ones
//! afterwards.

mod names;
mod segment;
mod small_files;
mod snapshot;

use crate::backend::Dir;
use crate::error::{Doing, StorageError};
use crate::files::host;
use crate::files::identity::{IDENTITY_NAME, Identity, IdentityFile};
use crate::files::machine_format::MachineFormat;
use crate::files::old_identity::OldIdentity;
use crate::membership::Membership;
use crate::migration::names::{NEW, converted};
use crate::snapshot::id::FOLDER as SNAPSHOTS;
use crate::warnings::{OrWarn, Survived};

const FOLDERS: [&str; 3] = ["log", SNAPSHOTS, ""];

/// The id of the cluster that a group's directory of c85b340 records. `None`: the directory needs
/// no migration.
pub fn old_cluster_id<D: Dir>(dir: &D) -> Option<u64> {
    OldIdentity::read(dir, IDENTITY_NAME).map(|old| old.cluster_id)
}

/// Converts a group's directory of c85b340, so that [`Log::open`](crate::Log::open) opens it with
/// `cluster_id`. Any other directory stays as it is. `initial_membership` and `machine` are what
/// c85b340 did not record, and have to be equal on all nodes.
///
/// Needs as much free space as the directory takes. Durable when it returns; after a stop at any
/// point it can be called again.
///
/// # Errors
/// [`StorageError::Locked`] if a process uses the directory, [`StorageError::Corrupt`] if both
/// copies in the file `peers` are damaged, [`StorageError::Foreign`] if a snapshot is of another
/// group, and `Io`.
pub fn migrate<D: Dir>(
    dir: &D,
    cluster_id: u64,
    initial_membership: &Membership,
    machine: MachineFormat,
) -> Result<(), StorageError> {
    let _lock = host::lock(dir)?;
    let Some(old) = OldIdentity::read(dir, IDENTITY_NAME) else {
        return Ok(());
    };
    if old.is_committed {
        // A process that died after the rename leaves a name that is visible but not durable.
        sync(dir, "")?;
    } else {
        let identity = Identity {
            cluster_id,
            group_id: old.group_id,
            node_id: old.node_id,
            incarnation: old.incarnation,
            machine,
        };
        convert(dir, &old, identity, initial_membership).inspect_err(|_| {
            // It frees the space. The first error is the one to report.
            remove_converted(dir).or_warn(Survived::Cleanup, &dir.path(""));
        })?;
        old.commit(dir, IDENTITY_NAME)?;
    }
    replace(dir)
}

fn convert<D: Dir>(
    dir: &D,
    old: &OldIdentity,
    identity: Identity,
    initial_membership: &Membership,
) -> Result<(), StorageError> {
    remove_converted(dir)?;
    for name in list(dir, "log")? {
        if name.ends_with(".seg") {
            segment::convert(dir, &name, old.cluster_id, identity.cluster_id)?;
        }
    }
    for name in list(dir, SNAPSHOTS)? {
        snapshot::convert(dir, &name, old, &identity, initial_membership)?;
    }
    let file = IdentityFile {
        identity,
        initial_membership: Some(initial_membership.clone()),
    };
    small_files::convert(dir, &list(dir, "")?, &file)?;
    FOLDERS.into_iter().try_for_each(|folder| sync(dir, folder))
}

fn replace<D: Dir>(dir: &D) -> Result<(), StorageError> {
    for name in list(dir, SNAPSHOTS)? {
        if snapshot::is_old(dir, &name)? {
            dir.remove(&name).doing("remove", &dir.path(&name))?;
        }
    }
    let rename = |name: &str| {
        let converted = converted(name);
        let renamed = dir.rename(&converted, name);
        renamed.doing("rename", &dir.path(&converted))
    };
    for folder in FOLDERS {
        let names = list(dir, folder)?;
        let names = names.iter().filter_map(|name| name.strip_suffix(NEW));
        for name in names.filter(|name| *name != IDENTITY_NAME) {
            rename(name)?;
        }
        sync(dir, folder)?;
    }
    rename(IDENTITY_NAME)?;
    sync(dir, "")
}

fn remove_converted<D: Dir>(dir: &D) -> Result<(), StorageError> {
    for folder in FOLDERS {
        for name in list(dir, folder)?.iter().filter(|name| name.ends_with(NEW)) {
            dir.remove(name).doing("remove", &dir.path(name))?;
        }
    }
    Ok(())
}

/// The paths of the files in a folder, relative to the directory.
fn list<D: Dir>(dir: &D, folder: &str) -> Result<Vec<String>, StorageError> {
    let names = dir.list(folder).doing("list", &dir.path(folder))?;
    let path = |name| match folder {
        "" => name,
        _ => format!("{folder}/{name}"),
    };
    Ok(names.into_iter().map(path).collect())
}

fn sync<D: Dir>(dir: &D, folder: &str) -> Result<(), StorageError> {
    let synced = dir.sync_dir(folder);
    synced.doing("flush the directory", &dir.path(folder))
}
