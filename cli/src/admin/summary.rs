//! `admin status --summary`: a row for each host, and only the groups that are in trouble.

use std::collections::{BTreeMap, BTreeSet};

use ringraft::admin::HostState;
use serde_json::json;

use super::census::{self, Census};
use super::problems::Problem;
use crate::CliError;
use crate::lag::lag;
use crate::out::{self, Output};
use crate::table::Table;

/// The most kinds of trouble that are printed, so that the summary fits on a screen.
const MAX_TROUBLES: usize = 10;

#[derive(Debug, Default)]
struct HostRow {
    addr: String,
    zone: Option<String>,
    /// `None` for a host that does not answer.
    version: Option<String>,
    replicas: usize,
    leaders: usize,
    /// The groups that have a problem on this host.
    troubled: BTreeSet<u32>,
    max_lag: u64,
    /// `None` for a host that does not answer, or has no group.
    host_lag_ms: Option<u64>,
    is_slow: bool,
    is_draining: bool,
    log_bytes: u64,
}

/// The groups that have the same problem, by the node and the text of the problem.
type Troubles = BTreeMap<(Option<u32>, String), BTreeSet<u32>>;

pub(super) fn show(
    census: &Census,
    problems: &[Problem],
    json: bool,
    out: &mut Output,
) -> Result<(), CliError> {
    let Census { survey, groups, .. } = census;
    let (mut hosts, mut troubles) = (BTreeMap::<u32, HostRow>::new(), Troubles::new());
    for (node, host) in &survey.hosts {
        let row = hosts.entry(*node).or_default();
        row.addr = survey.addr(*node).unwrap_or_default().into();
        row.version = Some(host.version.clone());
    }
    for (node, addr) in census.silent_hosts() {
        hosts.entry(node).or_default().addr = addr.into();
    }
    for (&group, part) in groups {
        for (node, report) in part.group(group) {
            let row = hosts.entry(node).or_default();
            row.replicas += 1;
            row.leaders += usize::from(report.leads());
            row.max_lag = row.max_lag.max(lag(part, report));
            row.host_lag_ms = row.host_lag_ms.max(report.host_lag_ms);
            row.is_slow |= report.is_host_slow;
            row.log_bytes += report.log_bytes.unwrap_or(0);
        }
        let reports = part.group(group).map(|(_, report)| report);
        let latest = reports.max_by_key(|report| report.members.index);
        let members = latest.iter().flat_map(|report| &report.members.list);
        for member in members.filter(|member| !survey.hosts.contains_key(&member.id)) {
            let row = hosts.entry(member.id).or_default();
            row.addr.clone_from(&member.addr);
            row.replicas += 1;
            let trouble = (Some(member.id), "is a member, and does not answer".into());
            troubles.entry(trouble).or_default().insert(group);
        }
    }
    for problem in problems {
        if let Some(group) = problem.group {
            let text = problem.text.replace(&format!("group {group}"), "the group");
            troubles
                .entry((problem.node, text))
                .or_default()
                .insert(group);
        }
    }
    for ((node, _), groups) in &troubles {
        if let Some(row) = node.and_then(|node| hosts.get_mut(&node)) {
            row.troubled.extend(groups);
        }
    }
    for (node, row) in &mut hosts {
        row.zone = survey.zone(*node).map(String::from);
        row.is_draining = survey.roster().state(*node) == Some(HostState::Draining);
    }
    let risks = zone_risks(census);
    let general = problems.iter().filter(|problem| problem.group.is_none());
    let general = Vec::from_iter(general.map(ToString::to_string));
    let uid = survey.uid().anchor().map(|_| survey.uid().to_string());
    if json {
        let mut summary = as_json(&hosts, groups.len(), &troubles, &general);
        summary["zone_risks"] = risks.into();
        summary["uid"] = uid.into();
        return out.json(&summary);
    }
    print_hosts(&hosts, out)?;
    print_troubles(groups.len(), &troubles, uid, out)?;
    general
        .iter()
        .chain(&risks)
        .try_for_each(|line| out.wrapped(line))
}

/// The groups that would not survive the loss of a zone. They work, so that is no problem.
pub(super) fn zone_risks(census: &Census) -> Vec<String> {
    let voters = census.groups.iter().map(|(group, part)| {
        (
            *group,
            census::voters(part, *group).map(|it| it.id).collect(),
        )
    });
    census::zone_risks(voters, |node| census.survey.zone(node))
}

fn print_hosts(hosts: &BTreeMap<u32, HostRow>, out: &mut Output) -> Result<(), CliError> {
    let head = [
        "NODE", "ADDRESS", "STATE", "RELEASE", "REPLICAS", "LEADERS", "TROUBLE", "MAX_LAG", "LOG",
        "HOST_LAG", "ZONE",
    ];
    let mut table = Table::new(head).optional(&["LOG", "RELEASE", "MAX_LAG"]);
    for (node, row) in hosts {
        let state = match row {
            HostRow { version: None, .. } => "silent",
            HostRow { is_slow: true, .. } => "slow",
            HostRow {
                is_draining: true, ..
            } => "draining",
            _ => "up",
        };
        table.row([
            node.to_string(),
            row.addr.clone(),
            state.into(),
            row.version.as_deref().unwrap_or("-").into(),
            row.replicas.to_string(),
            row.leaders.to_string(),
            row.troubled.len().to_string(),
            row.max_lag.to_string(),
            out::bytes(row.log_bytes),
            (row.host_lag_ms).map_or("-".into(), |ms| format!("{:.1}s", ms as f64 / 1000.0)),
            row.zone.as_deref().unwrap_or("-").into(),
        ]);
    }
    table.print(out)
}

fn print_troubles(
    count: usize,
    troubles: &Troubles,
    uid: Option<String>,
    out: &mut Output,
) -> Result<(), CliError> {
    let troubled = BTreeSet::from_iter(troubles.values().flatten()).len();
    let groups = if count == 1 { "group" } else { "groups" };
    let uid = uid.map_or(String::new(), |uid| {
        format!("; the cluster has the uid {uid}")
    });
    out.line(format_args!("{count} {groups}, {troubled} in trouble{uid}"))?;
    // Problems of whole groups sort first: they are the ones that stop commands.
    for ((node, text), groups) in troubles.iter().take(MAX_TROUBLES) {
        let node = node.map_or(String::new(), |node| format!("node {node}: "));
        out.wrapped(&format!("{}: {node}{text}", out::groups(groups)))?;
    }
    if let more @ 1.. = troubles.len().saturating_sub(MAX_TROUBLES) {
        out.line(format_args!(
            "and {more} more problems; `status --all` lists them"
        ))?;
    }
    Ok(())
}

fn as_json(
    hosts: &BTreeMap<u32, HostRow>,
    groups: usize,
    troubles: &Troubles,
    general: &[String],
) -> serde_json::Value {
    let hosts = hosts.iter().map(|(node, row)| {
        json!({
            "node": node, "addr": row.addr, "answers": row.version.is_some(), "version": row.version,
            "replicas": row.replicas, "leaders": row.leaders, "trouble": row.troubled.len(),
            "max_lag": row.max_lag, "log_bytes": row.log_bytes,
            "host_lag_ms": row.host_lag_ms, "slow": row.is_slow, "zone": row.zone,
            "draining": row.is_draining,
        })
    });
    let troubles = troubles.iter();
    let troubles = troubles
        .map(|((node, text), groups)| json!({ "groups": groups, "node": node, "problem": text }));
    json!({
        "hosts": Vec::from_iter(hosts), "groups": groups, "trouble": Vec::from_iter(troubles),
        "problems": general,
    })
}
