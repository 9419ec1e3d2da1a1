//! Finds the directories that a command applies to.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use storage::inspect::{HostInspection, JournalView, inspect_host};
use storage::{HostDirectory, groups_in};

use crate::out::{self, Output};
use crate::{CliError, Condition};

/// The service of the ZooKeeper server, which is also the name of all its clusters.
pub(crate) const ZOOKEEPER: &str = "zookeeper";
/// The folder in `dataDir` where that server has its node's directory.
const OF_ZOOKEEPER: &str = "ringraft";

/// The directory of the node, given the one that its server is configured with.
fn of_node(dir: &Path) -> PathBuf {
    let nested = dir.join(OF_ZOOKEEPER);
    let is_node = |dir: &Path| {
        HostDirectory::exists(dir) || groups_in(dir).is_ok_and(|groups| !groups.is_empty())
    };
    if is_node(&nested) && !is_node(dir) {
        nested
    } else {
        dir.to_owned()
    }
}

/// Where a server of this service looks for the directory of its node, if it is configured with
/// `dir`.
pub(crate) fn for_service(dir: &Path, service: &str) -> PathBuf {
    let is_of_server = || {
        [OF_ZOOKEEPER, "myid"]
            .iter()
            .any(|name| dir.join(name).exists())
    };
    // The folder itself may be named. If that is a `dataDir` after all, the server finds its node
    // there too.
    let is_of_node = HostDirectory::exists(dir) || dir.ends_with(OF_ZOOKEEPER) && !is_of_server();
    if service == ZOOKEEPER && !is_of_node {
        dir.join(OF_ZOOKEEPER)
    } else {
        dir.to_owned()
    }
}

/// The group directories in `dir`, ordered by number, or `dir` itself if it is one.
pub(crate) fn groups(dir: &Path) -> Result<Vec<PathBuf>, CliError> {
    let dir = &of_node(dir);
    let groups = groups_in(dir).map_err(|error| {
        CliError::Message(format!("cannot read directory {}: {error}", dir.display()))
    })?;
    if !groups.is_empty() || dir.join("host").exists() {
        let path = |group| dir.join(format!("group-{group}"));
        return Ok(groups.into_iter().map(path).collect());
    }
    let is_group = ["identity", "meta", "log"]
        .iter()
        .any(|name| dir.join(name).exists());
    if is_group {
        return Ok(vec![dir.to_owned()]);
    }
    Err(CliError::Message(format!(
        "{} is not the data directory of a node: it contains neither folders `group-N` nor a log",
        dir.display()
    )))
}

/// The journal that belongs to these groups, which [`groups`] has found in `dir`.
pub(crate) fn journal(dir: &Path, groups: &[PathBuf]) -> Result<JournalView, CliError> {
    Ok(match groups {
        [group] if group == dir => JournalView::of_group(group)?,
        _ => JournalView::of_host(&of_node(dir))?,
    })
}

/// Inspects `dir` itself, unless it is the directory of a group.
pub(crate) fn host(dir: &Path, groups: &[PathBuf]) -> Result<Option<HostInspection>, CliError> {
    match groups {
        [group] if group == dir => Ok(None),
        _ => Ok(Some(inspect_host(&of_node(dir))?)),
    }
}

pub(crate) fn host_condition(host: Option<&HostInspection>) -> Condition {
    match host {
        Some(host) if !host.damage.is_empty() => Condition::Damaged,
        _ => Condition::Sound,
    }
}

/// Prints the damage outside of the groups, and whether they are incomplete without the journal.
pub(crate) fn host_damage(host: &HostInspection, out: &mut Output) -> Result<(), CliError> {
    if host.has_journal && host.damage.is_empty() {
        out.line(
            "  note: there is a journal, which the next start writes to the groups; what follows includes it",
        )?;
    }
    for line in &host.damage {
        out.line(format_args!("  DAMAGED: {line}"))?;
    }
    Ok(())
}

pub(crate) fn host_json(host: &HostInspection) -> Value {
    let ids = host.host.value();
    json!({
        "path": host.path,
        "last_opened_by": host.last_opened_by,
        "sound": host.damage.is_empty(),
        "damage": host.damage,
        "cluster": ids.map(|ids| out::hex(ids.cluster_id)),
        "cluster_name": ids.map(|ids| &ids.cluster_name),
        "node": ids.map(|ids| ids.node_id.0),
        "groups": host.groups,
        "journal": host.has_journal,
    })
}
