//! The commands that concern hosts: their stored groups, and the spreading of leaders.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use ringraft::Member;
use ringraft::admin::{
    AdminError, Answer, Command, HostState, Hosts, MemberReport, Request, Survey,
};
use serde_json::json;

use super::census::Census;
use super::consent::Consent;
use super::retry::{ask, survey_until};
use super::{AdminArgs, Failure, parse_member};
use crate::out::{self, Output};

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
        #[command(flatten)]
        consent: Consent,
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
    let census = Census::new(survey_for(hosts, command)?);
    let survey = &census.survey;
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
        HostCommand::DeleteGroup {
            node,
            close,
            consent,
        } => {
            let group = named()?;
            let is_listed = survey.roster().generation(group).is_some();
            nodes = replicas(
                hosts,
                group,
                &answering(node.map(|node| vec![node]), nodes)?,
                *close,
                node.is_none() && is_listed,
            )?;
            let action = match BTreeSet::from_iter(nodes.iter().copied()) {
                nodes if nodes.is_empty() => format!("give group {group} up for good"),
                nodes => format!("delete group {group} for good on {}", out::nodes(&nodes)),
            };
            consent.ask(&action, out)?;
            if node.is_none() {
                let open = survey.group(group).filter_map(|(_, it)| it.generation);
                record_deletion(hosts, &census, group, open.max())?;
            }
            (group, Command::DeleteGroup { close: *close }, "deleted")
        }
        HostCommand::RestoreGroup(restore) => {
            let members = restore.members.iter().map(|member| member.id.0);
            let wanted = restore
                .node
                .map_or_else(|| members.collect(), |node| vec![node]);
            nodes = answering(Some(wanted), nodes)?;
            check_absent(hosts, named()?, &nodes)?;
            check_no_predecessor(&census, named()?, restore.generation)?;
            list_hosts(hosts, &census, &restore.members)?;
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
    let (mut answers, mut generation) = (Vec::new(), None);
    for &node in &nodes {
        let answer = ask(hosts, node, &request)?;
        if let Answer::Done { index, .. } = answer {
            generation = generation.max(index.and_then(|it| u16::try_from(it).ok()));
        }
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
            // No survey shows the generation of a closed group.
            if node.is_none() && generation > Some(0) {
                record_deletion(hosts, &census, group, generation)?;
            }
            confirm(hosts, group, &nodes, false)?;
            if nodes.is_empty() && !args.json {
                out.line(format_args!("group {group} is given up"))?;
            }
        }
        HostCommand::RestoreGroup(restore) => {
            list_group(hosts, group, restore)?;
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

/// Adds the members of a group that is about to be restored to the roster, if that lists hosts.
fn list_hosts(hosts: &mut Hosts, census: &Census, members: &[Member]) -> Result<(), AdminError> {
    let mut roster = census.roster(&BTreeSet::new());
    if roster.hosts().next().is_none() {
        return Ok(());
    }
    for member in members {
        let node = member.id.0;
        if roster.state(node) == Some(HostState::Draining) {
            return Err(AdminError::Refused(format!(
                "node {node} is being drained, and takes no replica. Nothing was restored"
            )));
        }
        roster.set_place(node, &member.addr, census.survey.zone(node));
        roster.activate(node);
    }
    census.store_or_warn(hosts, roster);
    Ok(())
}

/// Adds a restored group to the roster. No survey shows the group until it is open.
fn list_group(hosts: &mut Hosts, group: u32, restore: &RestoreArgs) -> Result<(), AdminError> {
    let census = Census::new(hosts.survey(false)?);
    let mut roster = census.roster(&BTreeSet::new());
    if roster.lists_groups() {
        let generation = restore.generation.or(roster.generation(group));
        let voters = restore.members.iter().filter(|it| it.votes).count();
        roster.list_group(group, generation.unwrap_or(0), 0, voters);
    }
    census.store_or_warn(hosts, roster);
    Ok(())
}

/// Stores the deletion of a group, so that a replica on a host that is down does not revive it.
fn record_deletion(
    hosts: &mut Hosts,
    census: &Census,
    group: u32,
    generation: Option<u16>,
) -> Result<(), AdminError> {
    let mut roster = census.roster(&BTreeSet::new());
    let generation = generation.max(roster.generation(group));
    roster.delete_group(group, generation.unwrap_or(0));
    census.store_first(hosts, roster).map(drop)
}

/// Deletes a replica whatever its members are, and lets the program remove its own files.
pub(super) fn erase_replica(hosts: &mut Hosts, node: u32, group: u32) -> Result<(), AdminError> {
    let (founding, members) = (String::new(), 0);
    let removal = Command::RemoveReplica { founding, members };
    for command in [Command::DeleteGroup { close: true }, removal] {
        ask(hosts, node, &Request::new(command).of_group(group))?;
    }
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

/// Refuses a later generation of a group that runs: that would count as its deletion.
fn check_no_predecessor(
    census: &Census,
    group: u32,
    generation: Option<u16>,
) -> Result<(), AdminError> {
    let mut replicas = census
        .groups
        .get(&group)
        .into_iter()
        .flat_map(|it| it.group(group));
    match replicas.find(|(_, it)| it.last > 0 && it.generation < generation) {
        None => Ok(()),
        Some((node, _)) => Err(AdminError::Refused(format!(
            "node {node} runs an earlier generation of group {group}, so nothing was restored. Check the number, or delete the group first"
        ))),
    }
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
