//! The `admin` commands that show the status of the groups on each node, and take snapshots.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use ringraft::admin::{AdminError, Answer, Command, GroupReport, Hosts, Request, Survey};
use serde_json::json;

use super::census::Census;
use super::{AdminArgs, Failure, problems, retry, summary};
use crate::lag::lag;
use crate::out::Output;
use crate::table::Table;

/// With more replicas than this, a terminal gets the summary unless `--all` is given.
const MAX_ROWS: usize = 40;

/// The columns that a narrow terminal does without, the least important first.
const OPTIONAL: [&str; 8] = [
    "GENERATION",
    "VERSION",
    "LOG_BYTES",
    "FORMAT",
    "DURABLE",
    "SNAPSHOT",
    "SINCE",
    "LAST",
];

/// Prints the status. The exit code says whether anything is wrong.
pub(super) fn show(
    hosts: &mut Hosts,
    by_host: bool,
    args: &AdminArgs,
    out: &mut Output,
) -> Result<ExitCode, Failure> {
    let mut survey = hosts.survey(args.json && !by_host)?;
    if let Some(group) = args.group {
        require(&survey, group)?;
        let groups = survey.hosts.values_mut().map(|host| &mut host.groups);
        groups.for_each(|groups| groups.retain(|report| report.group == group));
    }
    let census = Census::new(survey);
    let problems = problems::find(&census, args.group.is_none());
    let Census { survey, groups, .. } = &census;
    let code = ExitCode::from(u8::from(!problems.is_empty()));
    let rows: usize = survey.hosts.values().map(|host| host.groups.len()).sum();
    let overflows = out.width().is_some() && MAX_ROWS < rows && !args.all && !args.json;
    if by_host || overflows {
        summary::show(&census, &problems, args.json, out)?;
        return Ok(code);
    }
    let problems = Vec::from_iter(problems.iter().map(ToString::to_string));
    if args.json {
        let hosts: Vec<_> = survey.hosts.values().collect();
        out.json(&json!({ "hosts": hosts, "silent": survey.silent, "problems": problems }))?;
        return Ok(code);
    }
    let mut table = Table::new([
        "GROUP",
        "NODE",
        "ROLE",
        "TERM",
        "SINCE",
        "LAST",
        "DURABLE",
        "COMMITTED",
        "APPLIED",
        "LAG",
        "SNAPSHOT",
        "FORMAT",
        "GENERATION",
        "VERSION",
        "LOG_BYTES",
    ])
    .optional(&OPTIONAL);
    for (&group, part) in groups {
        for (node, report) in part.group(group) {
            table.row(row(node, report, lag(part, report)));
        }
    }
    table.print(out)?;
    for problem in problems {
        out.wrapped(&problem)?;
    }
    // Remarks. The group works, so they do not count for the exit code.
    for line in summary::zone_risks(&census) {
        out.wrapped(&line)?;
    }
    for (&group, part) in groups {
        for (node, report) in part.group(group) {
            for hold in &report.holds {
                out.line(format!("group {group}, node {node}: {hold}"))?;
            }
            let is_explained = report.is_member != Some(true) || report.list_problem.is_some();
            if let Some(line) = report.listed.first().filter(|_| !is_explained) {
                out.line(format_args!(
                    "node {node} group {group}: its list has node {} at {}, the members do not, and the list asks for no change. \
                     Correct the list; if it is right, make it the members with `ringraft admin set`",
                    line.id, line.addr
                ))?;
            }
            if let Some(member) = report.version_held_back_by {
                out.line(format_args!(
                    "group {group}: the commands stay at version {}: node {member} is not upgraded, not connected, or limited by max_version",
                    report.version_in_force
                ))?;
            }
            if let count @ 1.. = report.lost_by_followers {
                out.line(format_args!(
                    "node {node} group {group}: followers found without entries that they had acknowledged: {count}; its log names them"
                ))?;
            }
        }
    }
    Ok(code)
}

/// Fails if no node that answers has the group.
pub(super) fn require(survey: &Survey, group: u32) -> Result<(), Failure> {
    match survey.group(group).next() {
        Some(_) => Ok(()),
        None => {
            let text = format!("group {group} is not open on any node that answers");
            Err(AdminError::Unreachable(text).into())
        }
    }
}

fn row(node: u32, report: &GroupReport, lag: u64) -> [String; 15] {
    let snapshot = report.snapshot.index;
    [
        report.group.to_string(),
        node.to_string(),
        report.role.clone(),
        report.term.to_string(),
        age(Duration::from_millis(report.since_ms)),
        report.last.to_string(),
        report.durable.to_string(),
        report.committed.to_string(),
        report.applied.to_string(),
        lag.to_string(),
        snapshot.map_or("-".into(), |index| index.to_string()),
        match (report.format_level, report.common_format_level) {
            (own, common) if common < own => format!("{own}(all:{common})"),
            (own, _) => own.to_string(),
        },
        report.generation.map_or("-".into(), |it| it.to_string()),
        report.version_in_force.to_string(),
        report.log_bytes.map_or("-".into(), |it| it.to_string()),
    ]
}

/// A duration in its largest unit.
fn age(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Takes snapshots: of one node, or of all that have the group.
pub(super) fn snapshot(
    hosts: &mut Hosts,
    group: u32,
    node: Option<u32>,
    args: &AdminArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    let survey = hosts.survey(false)?;
    let mut nodes: Vec<u32> = survey.group(group).map(|(node, _)| node).collect();
    let members = survey.group(group).flat_map(|(_, it)| &it.members.list);
    let silent = BTreeSet::from_iter(members.map(|it| it.id).filter(|id| !nodes.contains(id)));
    match node {
        // It may be restarting.
        Some(node) if silent.contains(&node) => {
            nodes = retry::survey_until(hosts, |survey| {
                let answers = survey.group(group).any(|(id, _)| id == node);
                let silent = || AdminError::Unreachable(format!("node {node} does not answer"));
                answers.then(|| vec![node]).ok_or_else(silent)
            })?;
        }
        Some(node) => nodes.retain(|id| *id == node),
        None => {
            for id in silent {
                eprintln!("ringraft: node {id} does not answer, and is left out");
            }
        }
    }
    if nodes.is_empty() {
        return Err(
            AdminError::Unreachable(format!("no such node answers for group {group}")).into(),
        );
    }
    let (mut taken, mut failures) = (Vec::new(), Vec::new());
    let request = Request::new(Command::Snapshot).of_group(group);
    for node in nodes {
        match retry::ask(hosts, node, &request) {
            Ok(Answer::Done { index, .. }) => taken.push((node, index.unwrap_or(0))),
            Ok(other) => failures.push(AdminError::Unknown(format!("node {node}: {other:?}"))),
            Err(error) => failures.push(error),
        }
    }
    for error in failures.iter().skip(1) {
        eprintln!("ringraft: {error}");
    }
    let outcome = failures.into_iter().next().map_or(Ok(()), Err);
    if args.json {
        outcome?;
        let taken = taken
            .iter()
            .map(|(node, index)| json!({ "node": node, "index": index }));
        return Ok(out.json(&taken.collect())?);
    }
    for (node, index) in taken {
        out.line(format_args!(
            "node {node}: snapshot of everything up to entry {index}"
        ))?;
    }
    Ok(outcome?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_short() {
        let ages = [0, 119, 120, 7199, 7200, 172_799, 172_800];
        let ages = ages.map(|seconds| age(Duration::from_secs(seconds)));
        assert_eq!(ages, ["0s", "119s", "2m", "119m", "2h", "47h", "2d"]);
    }
}
