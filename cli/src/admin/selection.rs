//! Selects the groups that a command with `--all` concerns, from one survey.
//!
//! | command | groups |
//! |---|---|
//! | `remove`, `promote`, `demote`, `move`, `priority`, `snapshot ID`, `wait --member` | those in which the node is a member |
//! | `replace` | those with the old or the new node |
//! | `transfer ID` | those in which the node votes |
//! | `abandon` | those whose voters are changing |
//! | other commands | all |
//!
//! A node that is in no group is an error, except for the removal of a former host.

use std::collections::{BTreeMap, BTreeSet};

use ringraft::admin::{AdminError, GroupReport, HostState, Hosts, Survey};

use super::census::{self, Census};
use super::{Command, all, change_of, retry};
use crate::out;

/// The census from which a command for all groups begins.
pub(super) fn take_census(hosts: &mut Hosts, command: &Command) -> Result<Census, AdminError> {
    let census = match command {
        Command::Members => Census::new(hosts.survey(false)?),
        // The hosts may be starting, and a wait for nothing must not succeed.
        Command::Wait(what) => retry::survey_until(hosts, |survey| {
            retry::check_opened(&survey)?;
            let census = Census::new(survey);
            census.check(&BTreeSet::new())?;
            if census
                .groups
                .iter()
                .any(|(group, part)| concerns(command, *group, part))
            {
                return Ok(census);
            }
            Err(AdminError::TimedOut(match what.member {
                Some(node) => in_no_group(node),
                None => "the nodes have no open group".into(),
            }))
        })?,
        _ => Census::new(retry::all_groups(hosts)?),
    };
    warn_of_silent(&census.survey);
    Ok(census)
}

/// Refuses to remove or replace a node that the cluster does not know.
pub(super) fn check_leaving(census: &Census, command: &Command) -> Result<(), AdminError> {
    let Some(old) = change_of(command).and_then(|(change, _)| change.leaving()) else {
        return Ok(());
    };
    census.check_known(old.0)
}

/// Whether a command that finds `node` to be no member has done its work before. Only the roster
/// shows that a learner has taken a place: a node may be known without ever having had one.
pub(super) fn is_repeated(census: &Census, command: &Command, node: u32) -> bool {
    match command {
        Command::Remove(_) => {
            census.known_hosts().contains(&node) && !census.members().contains_key(&node)
        }
        Command::Replace { .. } => census.survey.roster().state(node) == Some(HostState::Removed),
        _ => false,
    }
}

/// The groups that a command concerns, each with its part of the survey.
pub(super) fn select<'a>(
    census: &'a Census,
    command: &Command,
) -> Result<BTreeMap<u32, &'a Survey>, AdminError> {
    let mut groups = BTreeMap::from_iter(census.groups.iter().map(|(group, part)| (*group, part)));
    groups.retain(|group, part| concerns(command, *group, part));
    if let Command::Replace { old, new } = command {
        check_replacement(&groups, *old, new.id)?;
        let shows_a_place = |(&group, part): (&u32, &&Survey)| {
            census::members(part, group).iter().any(|it| it.id == *old)
                || census::voters(part, group).any(|it| it.id == new.id)
        };
        // The new node is a mere learner, and nothing shows that it has taken a place.
        if !groups.iter().any(shows_a_place) && !is_repeated(census, command, *old) {
            groups.clear();
        }
    }
    // A removal that is repeated finds nothing left to do. For others, the id is mistyped.
    let may_be_done = census.groups.is_empty() || matches!(command, Command::Remove(_));
    if let Some(node) = subject(command).filter(|_| groups.is_empty() && !may_be_done) {
        census.check(&BTreeSet::new())?;
        return Err(AdminError::Refused(in_no_group(node)));
    }
    Ok(groups)
}

/// Refuses a replacement before its first group if a later one would. Both nodes also vote in the
/// last step of a replacement that was interrupted.
fn check_replacement(
    groups: &BTreeMap<u32, &Survey>,
    old: u32,
    new: u32,
) -> Result<(), AdminError> {
    let shrinking = groups.iter().filter(|&(&group, part)| {
        let votes = |node| census::voters(part, group).any(|it| it.id == node);
        let is_changing = census::latest(part, group).is_some_and(|it| it.members.changing);
        old != new && votes(old) && votes(new) && !is_changing
    });
    let shrinking = BTreeSet::from_iter(shrinking.map(|(group, _)| *group));
    if shrinking.is_empty() {
        return Ok(());
    }
    Err(AdminError::Refused(format!(
        "node {new} votes already in {}, which would lose a voter. Nothing was changed. Name a new node, or use \
         `rebalance-replicas --drain {old}`",
        out::groups(&shrinking)
    )))
}

pub(super) fn warn_of_silent(survey: &Survey) {
    for (addr, why) in &survey.silent {
        all::tell(format_args!("ringraft: {addr} does not answer: {why}"));
    }
}

fn in_no_group(node: u32) -> String {
    format!("node {node} is not a member of any group that this command concerns")
}

/// The member that a command is about. Groups without it are not concerned.
pub(super) fn subject(command: &Command) -> Option<u32> {
    match command {
        Command::Promote(node)
        | Command::Demote(node)
        | Command::Remove(node)
        | Command::Priority { node, .. } => Some(node.id),
        Command::Replace { old, .. } => Some(*old),
        Command::Move(node) => Some(node.id),
        Command::Transfer { id } | Command::Snapshot { id } => *id,
        Command::Wait(what) => what.member,
        _ => None,
    }
}

pub(super) fn concerns(command: &Command, group: u32, survey: &Survey) -> bool {
    // Without final, committed members, any replica may have the ones that will count.
    let reports = match leader_with_committed_members(survey, group) {
        Some(leader) => vec![leader],
        None => survey.group(group).map(|(_, report)| report).collect(),
    };
    let members = || reports.iter().flat_map(|report| &report.members.list);
    let has = |node: u32| members().any(|member| member.id == node);
    match command {
        Command::TakeBack => reports.iter().any(|report| report.members.changing),
        // The groups that are done count too, so that a repeated command succeeds.
        Command::Replace { old, new } => has(*old) || has(new.id),
        Command::Transfer { id: Some(node) } => members().any(|it| it.id == *node && it.votes),
        _ => subject(command).is_none_or(has),
    }
}

/// The report of the leader, if its members are final and committed.
pub(crate) fn leader_with_committed_members(survey: &Survey, group: u32) -> Option<&GroupReport> {
    let (_, report) = survey.leader(group)?;
    (!report.members.changing && report.members.index <= report.committed).then_some(report)
}

#[cfg(test)]
mod tests {
    use ringraft::admin::HostReport;

    use super::*;
    use crate::admin::{Expected, OneNode};

    #[test]
    fn an_unknown_node_is_not_removed_from_nodes_that_report_no_former_members() {
        let mut survey = Survey::default();
        let mut host = HostReport::default();
        host.node = 1;
        survey.hosts.insert(1, host);
        let census = Census::new(survey);
        let expected = Expected { index: None };
        let remove = |id| check_leaving(&census, &Command::Remove(OneNode { id, expected }));
        assert!(remove(1).is_ok());
        assert!(remove(33).is_err_and(|it| it.to_string().contains("is unknown")));
    }
}
