//! `admin ok-to-stop`: whether each group keeps a majority of sound voters without some nodes.

use std::collections::{BTreeMap, BTreeSet};

use ringraft::admin::{AdminError, Hosts, Survey};
use serde_json::json;

use super::census::{self, Census};
use super::selection::leader_with_committed_members;
use super::wait::{self, Goal};
use super::{AdminArgs, Failure, retry};
use crate::CliError;
use crate::out::{self, Output};

pub(super) const HELP: &str = "\
A voter is sound if it answers, reports no problem, follows the leader, and has applied what the \
leader had when the command began. The command waits for that within --timeout; 0 asks once. It \
reserves nothing, so let one operator stop nodes at a time.";

pub(super) fn run(
    hosts: &mut Hosts,
    nodes: &[u32],
    args: &AdminArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    if args.group.is_some() {
        let text = "a node stops with all its groups: leave --group out";
        return Err(CliError::Message(text.into()).into());
    }
    let nodes = BTreeSet::from_iter(nodes.iter().copied());
    let names = out::nodes(&nodes);
    let mut goals = BTreeMap::<u32, Option<Goal>>::new();
    retry::survey_until(hosts, |survey| {
        retry::check_opened(&survey)?;
        let census = Census::new(survey);
        census.check(&nodes)?;
        if census.groups.is_empty() {
            return Err(AdminError::TimedOut("the nodes have no open group".into()));
        }
        nodes
            .iter()
            .try_for_each(|node| census.check_known(*node))?;
        let mut by_reason = BTreeMap::<String, BTreeSet<u32>>::new();
        for (&group, part) in &census.groups {
            if let Err(why) = check_group(part, group, &nodes, goals.entry(group).or_default()) {
                let why = why.replace(&format!("group {group}"), "the group");
                by_reason.entry(why).or_default().insert(group);
            }
        }
        let Some((why, groups)) = by_reason.iter().max_by_key(|(_, groups)| groups.len()) else {
            return Ok(());
        };
        let count: usize = by_reason.values().map(BTreeSet::len).sum();
        Err(AdminError::TimedOut(format!(
            "do not stop {names}: {count} of {} groups would lack a majority of sound voters. {}: {why}",
            census.groups.len(),
            out::groups(groups)
        )))
    })?;
    let text = format!("{names} may be stopped: each group keeps a majority of sound voters");
    if args.json {
        Ok(out.json(&json!({ "done": text }))?)
    } else {
        Ok(out.line(text)?)
    }
}

/// Says why a group cannot do without the `stopping` nodes.
fn check_group(
    survey: &Survey,
    group: u32,
    stopping: &BTreeSet<u32>,
    goal: &mut Option<Goal>,
) -> Result<(), String> {
    let members = census::members(survey, group);
    if members.iter().all(|it| !stopping.contains(&it.id)) {
        return Ok(());
    }
    if leader_with_committed_members(survey, group).is_none() {
        return Err("no leader, or a change of the members is in progress".into());
    }
    let voters = members.iter().filter(|it| it.votes).map(|it| it.id);
    if voters.clone().all(|node| !stopping.contains(&node)) {
        return Ok(());
    }
    let (mut sound, mut reason) = (0, None);
    for node in voters.clone().filter(|node| !stopping.contains(node)) {
        match wait::check_sound(survey, group, node, goal) {
            Ok(()) => sound += 1,
            Err(why) => reason = Some(why),
        }
    }
    match voters.count() {
        count if count < 2 * sound => Ok(()),
        count => Err(reason.unwrap_or(format!("only {sound} of {count} voters would be left"))),
    }
}
