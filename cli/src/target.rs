//! Finds the directories that a command applies to.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use storage::inspect::{HostInspection, inspect_host};
use storage::journal::{replay, replay_set_aside};
use storage::{Disk, groups_in};

use crate::out::{self, Output};
use crate::{CliError, Verdict};

/// The group directories in `dir`, ordered by number, or `dir` itself if it is one.
pub(crate) fn groups(dir: &Path) -> Result<Vec<PathBuf>, CliError> {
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

/// The directory of the process that the group belongs to, if the group is in one.
pub(crate) fn host_of(group: &Path) -> Result<Option<PathBuf>, CliError> {
    let unreadable = |error| CliError::Message(format!("cannot read {}: {error}", group.display()));
    // A link may lead from a host to another disk, or from elsewhere into a host.
    let as_given = std::path::absolute(group).map_err(unreadable)?;
    let resolved = group.canonicalize().map_err(unreadable)?;
    let is_host = |dir: &&Path| {
        ["host", "journal-0"]
            .iter()
            .any(|name| dir.join(name).is_file())
    };
    let mut parents = [as_given.parent(), resolved.parent()].into_iter().flatten();
    Ok(parents.find(is_host).map(Path::to_owned))
}

/// Completes a group with the entries in the journal of its host. The caller has locked the host.
pub(crate) fn replay_journal(host: &Path, group: &Path) -> Result<(), CliError> {
    let host = Disk::new(host);
    replay(&host)?;
    Ok(replay_set_aside(&host, &Disk::new(group))?)
}

/// Inspects `dir` itself, unless it is the directory of a group.
pub(crate) fn host(dir: &Path, groups: &[PathBuf]) -> Result<Option<HostInspection>, CliError> {
    match groups {
        [group] if group == dir => Ok(None),
        _ => Ok(Some(inspect_host(dir)?)),
    }
}

pub(crate) fn host_verdict(host: Option<&HostInspection>) -> Verdict {
    match host {
        Some(host) if !host.damage.is_empty() => Verdict::Damaged,
        _ => Verdict::Sound,
    }
}

/// Prints the damage outside of the groups, and whether they are incomplete without the journal.
pub(crate) fn host_damage(host: &HostInspection, out: &mut Output) -> Result<(), CliError> {
    if host.has_journal {
        out.line(
            "  note: there is a journal, and the files of the groups may lack what is in it; each gets that before it opens",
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
        "node": ids.map(|ids| ids.node_id),
        "groups": host.groups,
        "journal": host.has_journal,
    })
}
