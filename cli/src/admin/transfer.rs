//! The `admin` commands that transfer the leadership of one group, or spread all leaders evenly.

use ringraft::admin::{AdminError, Answer, Command, Hosts, Rebalanced};
use serde_json::json;

use super::{AdminArgs, Failure};
use crate::out::Output;

/// Lets another node lead.
pub(super) fn run(
    hosts: &mut Hosts,
    group: u32,
    to: Option<u32>,
    args: &AdminArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    let leader = hosts.leader(group)?.map(|(node, _)| node);
    let leader = match to.filter(|to| Some(*to) == leader) {
        Some(leader) => leader,
        None => match hosts.ask_leader(group, &Command::TransferLeadership { to })? {
            Answer::Done { leader, .. } => leader.unwrap_or(0),
            other => unreachable!("{other:?} is no answer to a transfer"),
        },
    };
    if args.json {
        out.json(&json!({ "group": group, "leader": leader }))?;
    } else {
        out.line(format_args!("node {leader} leads group {group}"))?;
    }
    Ok(())
}

/// Moves leaderships from the nodes with the most to those with the fewest.
pub(super) fn rebalance(
    hosts: &mut Hosts,
    args: &AdminArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    let Rebalanced { moved, stuck, .. } = hosts.rebalance()?;
    if args.json {
        let moves = moved
            .iter()
            .map(|(group, to)| json!({ "group": group, "leader": to }));
        out.json(&moves.collect())?;
    } else if moved.is_empty() && stuck.is_empty() {
        out.line("the leaders are distributed evenly already")?;
    } else {
        for (group, to) in &moved {
            out.line(format_args!("node {to} leads group {group}"))?;
        }
    }
    if stuck.is_empty() {
        return Ok(());
    }
    for (group, why) in &stuck {
        eprintln!("ringraft: group {group} cannot move: {why}");
    }
    let why = "the leaders are still uneven; repeat the command when these groups are ready";
    Err(AdminError::Refused(why.into()).into())
}
