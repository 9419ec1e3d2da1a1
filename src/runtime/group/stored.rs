//! Reads a node's identity and members from its data directory before the start, and gives the node
//! another id (`Builder::renumber`).
//!
//! The id is part of most files, so the group is copied by backing up its folder and restoring the
//! backup. Each step can be repeated:
//!
//! | the directory has | next step |
//! |---|---|
//! | `group-N` | it becomes `group-N.former`; one without entries becomes `group-N.removed` |
//! | `group-N.former` alone | the file `host` gets the new id, and `group-N` is restored from `group-N.former` |
//! | both | `group-N.former` is removed |

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use storage::inspect::{self, Inspection, Outcome};
use storage::{
    Backup, Creation, Disk, HoldsFile, HostDirectory, HostIdentity, Membership, NewGroup, StartList,
};

use crate::config::Config;
use crate::error::StartError;
use crate::event::members_of;
use crate::runtime::group::generation;
use crate::types::{Member, NodeId};

/// The facts that a data directory records about its node and one group. For a program that has to
/// work out the ids in its list of members.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredNode {
    /// The id of the node.
    pub id: NodeId,
    /// The id of the node's cluster.
    pub cluster: u64,
    /// Whether the group has ever had an entry here. True if damage hides the answer.
    pub has_entries: bool,
    /// The last members in the directory; none for a node that waits to join.
    pub members: Vec<Member>,
    /// The list of the node's last start with
    /// [`Builder::follow_list`](crate::Builder::follow_list); empty if there was no such start.
    pub last_list: Vec<Member>,
    /// Whether `last_list` still asks for a change of the members.
    pub is_list_pending: bool,
}

impl StoredNode {
    /// Reads the log of a group that does not run, and changes nothing. `None`: the directory has
    /// no such group, or the group cannot be read; starting the node reports why.
    pub fn read(data_dir: impl AsRef<Path>, group: u32) -> Option<Self> {
        let path = group_path(data_dir.as_ref(), group);
        let inspection = inspect::inspect(&path).ok()?;
        let identity = inspection.identity.value()?.identity;
        let members = inspection.effective_membership().map(members_of);
        let last = StartList::of_group(&path).unwrap_or_default();
        Some(Self {
            id: identity.node_id,
            cluster: identity.cluster_id,
            has_entries: has_entries(&inspection),
            members: members.unwrap_or_default().list,
            last_list: members_of(&last.list).list,
            is_list_pending: last.is_pending,
        })
    }
}

/// Gives the directory the id of `config`, if the directory has no entries or its node is the only
/// member. Any other directory is left unchanged.
pub(crate) fn renumber(config: &Config) -> Result<(), StartError> {
    let path = group_path(&config.host.data_dir, config.group.id);
    let [former, removed] = ["former", "removed"].map(|name| path.with_extension(name));
    if path.exists() {
        remove(&former)?;
        remove(&removed)?;
        set_aside(config, &path, &former, &removed)?;
    }
    let is_set_aside = former.exists() || removed.exists();
    if is_set_aside && !path.exists() {
        let identity = if former.exists() {
            cluster_of(config, &inspect::inspect(&former)?)
        } else {
            without_entries(config)
        };
        let host = HostDirectory::open_to_bootstrap(Disk::new(&config.host.data_dir), &identity)?;
        if former.exists() {
            restore(config, &host, &former)?;
        }
    }
    remove(&former)?;
    remove(&removed)
}

fn remove(folder: &Path) -> Result<(), StartError> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(failed("removing", folder)),
    }
}

fn set_aside(
    config: &Config,
    path: &Path,
    former: &Path,
    removed: &Path,
) -> Result<(), StartError> {
    let (root, id) = (&config.host.data_dir, config.host.id);
    let host = inspect::inspect_host(root).ok();
    let host = host.filter(|host| host.groups == [config.group.id] && host.damage.is_empty());
    let Some(stored) = host.as_ref().and_then(|host| host.host.value()) else {
        return Ok(());
    };
    // Spares the usual start a second reading of its log.
    let is_usual = |last: StartList| last.members.members().len() != 1;
    let is_alone = config.group.members.len() < 2;
    if stored.node_id == id && (is_alone || StartList::of_group(path).is_some_and(is_usual)) {
        return Ok(());
    }
    // With the name of the configuration: the directory of another cluster is refused.
    let own = HostIdentity {
        node_id: stored.node_id,
        ..config.host.identity(stored.cluster_id)
    };
    let locked = HostDirectory::open(Disk::new(root), &own, true)?;
    let inspection = inspect::inspect(path)?;
    let to = match inspection.effective_membership() {
        _ if inspection.excluded.is_some() => return Ok(()),
        _ if !has_entries(&inspection) && stored.node_id != id => removed,
        Some(members) if has_entries(&inspection) && is_in_the_way(config, stored, members) => {
            generation::begin(&locked, config.group.id, config.group.generation, false)?;
            check_no_holds(path, stored.node_id)?;
            // A damaged log is refused before the log is moved.
            storage::back_up(path, None, &mut io::sink())?;
            former
        }
        _ => return Ok(()),
    };
    let (node, group) = (config.host.id.0, config.group.id);
    let before = stored.node_id.0;
    tracing::info!(
        node,
        group,
        before,
        "directory taken over from a node without peers"
    );
    fs::rename(path, to).map_err(failed("renaming", path))?;
    let flushed = File::open(root).and_then(|root| root.sync_all());
    flushed.map_err(failed("flushing", root))
}

/// Refuses a directory with a named hold: the copy is another history, and lacks the log before the
/// newest snapshot.
fn check_no_holds(path: &Path, id: NodeId) -> Result<(), StartError> {
    let file = HoldsFile {
        dir: Disk::new(path),
        sync: false,
    };
    let names = Vec::from_iter(file.read()?.into_iter().map(|hold| hold.name));
    if names.is_empty() {
        return Ok(());
    }
    Err(StartError::Config {
        option: "renumber",
        problem: format!(
            "{} holds its log for the subscribers {names:?}, whose positions would be lost; nothing was changed. Start it as \
             node {id} with its former list, let them read to the end, and release the holds (Node::release_hold)",
            path.display()
        ),
    })
}

/// Whether the node is the only member, with another id than in the list or at the address of
/// another line.
fn is_in_the_way(config: &Config, stored: &HostIdentity, members: &Membership) -> bool {
    let [only] = members.members() else {
        return false;
    };
    let mut lines = config.group.members.iter();
    let is_taken = lines.any(|line| line.id != config.host.id && line.addr == only.address);
    only.id == stored.node_id && (is_taken || only.id != config.host.id)
}

/// As at any start, a configuration without a cluster name leaves the directory in its recorded
/// named cluster.
fn without_entries(config: &Config) -> HostIdentity {
    let own = config.host.identity(config.unnamed_cluster_id());
    let host = inspect::inspect_host(&config.host.data_dir).ok();
    match host.as_ref().and_then(|host| host.host.value()) {
        Some(stored) if own.cluster_name.is_empty() && !stored.cluster_name.is_empty() => {
            HostIdentity {
                node_id: own.node_id,
                ..stored.clone()
            }
        }
        _ => own,
    }
}

/// Keeps the cluster id, because empty nodes may already be waiting to join the cluster.
fn cluster_of(config: &Config, former: &Inspection) -> HostIdentity {
    let identity = former.identity.value().map(|file| file.identity.cluster_id);
    let cluster_id = identity.unwrap_or_else(|| config.unnamed_cluster_id());
    config.host.identity(cluster_id)
}

fn restore(config: &Config, host: &HostDirectory, former: &Path) -> Result<(), StartError> {
    let path = former.join("backup");
    let mut file = File::create(&path).map_err(failed("creating", &path))?;
    storage::back_up(former, None, &mut file)?;
    let backup = Backup::open(&path)?;
    let mut group = config.group.clone();
    group.members = vec![Member::voter(config.host.id, &config.host.addr)];
    let mut options = storage::Options::default();
    // 0 would say that no list is known.
    options.created_us = Creation::of_group(former)?.created_us.max(1);
    options.segment_bytes = group.segment_bytes;
    options.max_record_bytes = group.max_entry_bytes;
    let new = NewGroup {
        group_id: group.id,
        initial_membership: group.membership_from_backup(backup.digest),
        // The whole log is taken over, so no term or session is lost.
        term_step: 0,
        ends_sessions: false,
        options,
    };
    Ok(backup.found(host, &new)?)
}

fn has_entries(inspection: &Inspection) -> bool {
    !matches!(
        inspection.with_peers,
        Outcome::Opens {
            last: 0,
            lost: None,
            ..
        }
    )
}

fn group_path(data_dir: &Path, group: u32) -> PathBuf {
    data_dir.join(format!("group-{group}"))
}

fn failed(doing: &str, path: &Path) -> impl FnOnce(io::Error) -> StartError {
    let what = format!("{doing} {}", path.display());
    move |source| StartError::Io { what, source }
}
