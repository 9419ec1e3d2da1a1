//! The commands that concern hosts: their stored groups, and the spreading of leaders.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use ringraft::Member;
use ringraft::admin::{AdminError, Answer, Command, Hosts, MemberReport, Request, Roster, Survey};
use serde_json::json;

use super::census::Census;
use super::retry::{ask, survey_until};
use super::{AdminArgs, Failure, parse_member};
use crate::out::Output;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum HostCommand {
    /// Lists the groups in each node's directory
    Groups,
    /// Deletes --group for good, on each node that answers
    DeleteGroup {
        /// Only on this node
        #[arg(long, value_name = "ID")]
        node: Option<u32>,
        /// Shut the group down first where it is open
        #[arg(long)]
        close: bool,
    },
    /// Creates --group from a backup on running nodes; their program then opens it
    RestoreGroup(RestoreArgs),
    /// Lets the nodes spread the leaders by themselves, until their next start
    Spread {
        #[arg(value_parser = ["on", "off"])]
        state: String,
    },
}

#[derive(Clone, Debug, Args)]
pub(super) struct RestoreArgs {
    /// The backup, as an absolute path on each member
    #[arg(value_parser = absolute)]
    path: String,
    /// The members, as ID=HOST:PORT, and ID=HOST:PORT,learner for those that do not vote
    #[arg(required = true, value_parser = parse_member)]
    members: Vec<Member>,
    /// Higher than that of any deleted group with this number; the first has 0
    #[arg(long)]
    generation: Option<u16>,
    /// Accept a backup of this other group, to copy it
    #[arg(long, value_name = "GROUP")]
    backup_of_group: Option<u32>,
    /// Only on this member
    #[arg(long, value_name = "ID")]
    node: Option<u32>,
}

pub(super) fn run(
    hosts: &mut Hosts,
    command: &HostCommand,
    args: &AdminArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    let survey = survey_for(hosts, command)?;
    for (addr, why) in &survey.silent {
        eprintln!("ringraft: {addr} does not answer, and is left out: {why}");
    }
    let mut nodes: Vec<u32> = survey.hosts.keys().copied().collect();
    let named = || {
        args.group.ok_or(AdminError::Unreachable(
            "name the group with --group".into(),
        ))
    };
    let (group, request, done) = match command {
        HostCommand::Groups => (0, Command::ListGroups, ""),
        HostCommand::Spread { state } => {
            let enabled = state == "on";
            let done = if enabled {
                "spreads leaders"
            } else {
                "keeps its leaders"
            };
            (0, Command::SpreadLeaders { enabled }, done)
        }
        HostCommand::DeleteGroup { node, close } => {
            let group = named()?;
            let roster = survey.roster();
            let is_listed =
                roster.groups().any(|it| it == group) || roster.deleted_groups().contains(&group);
            nodes = replicas(
                hosts,
                group,
                &answering(node.map(|node| vec![node]), nodes)?,
                *close,
                node.is_none() && is_listed,
            )?;
            (group, Command::DeleteGroup { close: *close }, "deleted")
        }
        HostCommand::RestoreGroup(restore) => {
            let members = restore.members.iter().map(|member| member.id.0);
            let wanted = restore
                .node
                .map_or_else(|| members.collect(), |node| vec![node]);
            nodes = answering(Some(wanted), nodes)?;
            check_absent(hosts, named()?, &nodes)?;
            let request = Command::RestoreGroup {
                path: restore.path.clone(),
                members: restore.members.iter().map(MemberReport::from).collect(),
                generation: restore.generation,
            };
            (named()?, request, "restored")
        }
    };
    let mut request = Request::new(request).of_group(group);
    if let HostCommand::RestoreGroup(restore) = command {
        request.backup_of_group = restore.backup_of_group;
    }
    let mut answers = Vec::new();
    for &node in &nodes {
        let answer = ask(hosts, node, &request)?;
        match &answer {
            _ if args.json => answers.push(json!({ "node": node, "answer": answer })),
            Answer::Groups { stored, open } => out.line(format_args!(
                "node {node}: stored {stored:?}, open {open:?}"
            ))?,
            _ => out.line(format_args!("node {node}: {done}"))?,
        }
    }
    match command {
        HostCommand::DeleteGroup { node, .. } => {
            if node.is_none() {
                unlist(hosts, group)?;
            }
            confirm(hosts, group, &nodes, false)?;
            if nodes.is_empty() && !args.json {
                out.line(format_args!("group {group} is given up"))?;
            }
        }
        HostCommand::RestoreGroup(restore) => {
            list(hosts, group, &restore.members)?;
            confirm(hosts, group, &nodes, true)?;
        }
        HostCommand::Groups | HostCommand::Spread { .. } => {}
    }
    if args.json {
        out.json(&answers.into())?;
    }
    if matches!(command, HostCommand::DeleteGroup { node: None, .. }) && !survey.silent.is_empty() {
        let why = format!(
            "a node that does not answer may still have group {group}; repeat the command when it does"
        );
        return Err(AdminError::TimedOut(why).into());
    }
    Ok(())
}

/// Adds a restored group and its hosts to the roster. No survey shows the group until it is open.
fn list(hosts: &mut Hosts, restored: u32, members: &[Member]) -> Result<(), AdminError> {
    let census = Census::new(hosts.survey(false)?);
    let mut roster = census.roster(&BTreeSet::new());
    if roster.lists_groups() {
        roster.set_listed(restored, true);
    }
    if roster != Roster::default() {
        for member in members.iter().map(MemberReport::from) {
            roster.set_host(member.id, &member.addr, census.survey.zone(member.id));
        }
    }
    census.store_or_warn(hosts, roster);
    Ok(())
}

/// Takes a deleted group off the roster, unless it goes on elsewhere.
fn unlist(hosts: &mut Hosts, deleted: u32) -> Result<(), AdminError> {
    let census = Census::new(hosts.survey(false)?);
    let mut roster = census.roster(&BTreeSet::new());
    if roster.lists_groups() && !census.groups.contains_key(&deleted) {
        roster.set_listed(deleted, false);
    }
    census.store_or_warn(hosts, roster);
    Ok(())
}

/// Checks at the end that each of the nodes stores the group, or that none does.
fn confirm(
    hosts: &mut Hosts,
    group: u32,
    nodes: &[u32],
    is_wanted: bool,
) -> Result<(), AdminError> {
    for &node in nodes {
        if let Answer::Groups { stored, .. } = ask(hosts, node, &Request::new(Command::ListGroups))?
            && stored.contains(&group) != is_wanted
        {
            return Err(AdminError::Refused(format!(
                "group {group} was created or deleted on node {node} meanwhile; see `groups`"
            )));
        }
    }
    Ok(())
}

/// Waits for the silent members that the command may need. After the timeout it does without them.
fn survey_for(hosts: &mut Hosts, command: &HostCommand) -> Result<Survey, AdminError> {
    let complete = survey_until(hosts, |survey| {
        let lacks = |node| !survey.hosts.contains_key(&node);
        let waits = match command {
            HostCommand::Groups | HostCommand::Spread { .. } => false,
            HostCommand::DeleteGroup { node, .. } => node.is_none_or(lacks),
            HostCommand::RestoreGroup(RestoreArgs {
                node: Some(node), ..
            }) => lacks(*node),
            HostCommand::RestoreGroup(restore) => restore.members.iter().any(|it| lacks(it.id.0)),
        };
        match survey.silent.keys().next().filter(|_| waits) {
            Some(addr) => Err(AdminError::Unreachable(format!("{addr} does not answer"))),
            None => Ok(survey),
        }
    });
    complete.or_else(|_| hosts.survey(false))
}

/// The `wanted` nodes, or all that answer.
fn answering(wanted: Option<Vec<u32>>, all: Vec<u32>) -> Result<Vec<u32>, AdminError> {
    match wanted.iter().flatten().find(|node| !all.contains(node)) {
        Some(node) => Err(AdminError::Unreachable(format!(
            "node {node} is unknown or does not answer; name it in --peers"
        ))),
        None => Ok(wanted.unwrap_or(all)),
    }
}

/// Refuses before anything is restored if one of the nodes has the group.
fn check_absent(hosts: &mut Hosts, group: u32, nodes: &[u32]) -> Result<(), AdminError> {
    for &node in nodes {
        if let Answer::Groups { stored, .. } = ask(hosts, node, &Request::new(Command::ListGroups))?
            && stored.contains(&group)
        {
            return Err(AdminError::Refused(format!(
                "node {node} has group {group}, so nothing was restored. Delete it there; or, if it was restored there already, name \
                 each other member with --node"
            )));
        }
    }
    Ok(())
}

fn absolute(path: &str) -> Result<String, &'static str> {
    let checked = path.starts_with('/').then(|| path.into());
    checked.ok_or("the nodes open it, so it has to be absolute")
}

/// Returns the nodes among `nodes` that store the group. Fails before anything is deleted if one of
/// them would refuse. A group that `is_listed` in the roster may have no replica left.
fn replicas(
    hosts: &mut Hosts,
    group: u32,
    nodes: &[u32],
    close: bool,
    is_listed: bool,
) -> Result<Vec<u32>, AdminError> {
    let mut replicas = Vec::new();
    for &node in nodes {
        if let Answer::Groups { stored, open } =
            ask(hosts, node, &Request::new(Command::ListGroups))?
        {
            if !close && open.contains(&group) {
                let why = format!(
                    "group {group} is open on node {node}; --close shuts it down first. Nothing was deleted"
                );
                return Err(AdminError::Refused(why));
            }
            replicas.extend(stored.contains(&group).then_some(node));
        }
    }
    if replicas.is_empty() && !is_listed {
        Err(AdminError::Refused(format!(
            "none of the nodes {nodes:?} has a directory of group {group}"
        )))
    } else {
        Ok(replicas)
    }
}
