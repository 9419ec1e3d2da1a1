//! The `admin` commands that transfer the leadership of one group, or spread all leaders evenly.

use std::collections::{BTreeMap, BTreeSet};

use ringraft::admin::{AdminError, Answer, Command, Hosts, Survey};
use serde_json::json;

use super::census::Census;
use super::{AdminArgs, Failure, retry};
use crate::out::Output;

/// The most rounds of `rebalance` that move leaders. Another operator may be moving them back.
const MAX_ROUNDS: usize = 5;

/// Lets another node lead, and returns it.
pub(super) fn run(
    hosts: &mut Hosts,
    group: u32,
    to: Option<u32>,
    args: &AdminArgs,
    out: &mut Output,
) -> Result<u32, Failure> {
    // Without a target, a second transfer could give the leadership back.
    let leader = retry::repeat(hosts, to.is_some(), |hosts| {
        let Some((leader, _)) = hosts.leader(group)? else {
            return Err(AdminError::TimedOut(format!("group {group} has no leader")));
        };
        if to == Some(leader) {
            return Ok(leader);
        }
        match hosts.ask_leader(group, &Command::TransferLeadership { to })? {
            Answer::Done { leader, .. } => Ok(leader.unwrap_or(0)),
            other => Err(AdminError::Unknown(format!("unexpected answer: {other:?}"))),
        }
    })?;
    if args.json {
        out.json(&json!({ "group": group, "leader": leader }))?;
    } else {
        out.line(format_args!("node {leader} leads group {group}"))?;
    }
    Ok(leader)
}

/// Moves leaderships from the nodes with the most to those with the fewest.
pub(super) fn rebalance(
    hosts: &mut Hosts,
    args: &AdminArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    let census = Census::new(retry::all_groups(hosts)?);
    census.store_or_warn(hosts, census.roster(&BTreeSet::new()));
    // A group that finds no leader holds back no other in the end.
    let _ = retry::survey_until(hosts, check_leaders);
    let (mut moved, mut stuck, mut rounds) = (BTreeMap::new(), BTreeMap::new(), 0);
    let outcome = hosts.retry(|hosts| {
        // The last round moves nothing, so its survey shows the result.
        let (round, survey) = loop {
            let survey = hosts.survey(false)?;
            let round = hosts.rebalance_from(&survey);
            moved.extend(round.moved.clone());
            if round.moved.is_empty() || !round.stuck.is_empty() {
                break (round, survey);
            }
            rounds += 1;
            if rounds > MAX_ROUNDS {
                let why = "the leaders keep moving; see `status`, and repeat the command";
                return Err(AdminError::Refused(why.into()));
            }
        };
        stuck = round.stuck;
        // A failed transfer has stopped the writes for a moment, so it is not repeated.
        match stuck.values().next().filter(|_| !round.has_failed_transfer) {
            Some(why) => Err(AdminError::TimedOut(why.clone())),
            None => check_leaders(survey),
        }
    });
    if stuck.is_empty() {
        outcome?;
    }
    if args.json {
        let moves = moved
            .iter()
            .map(|(group, to)| json!({ "group": group, "leader": to }));
        out.json(&moves.collect())?;
    } else if moved.is_empty() && stuck.is_empty() {
        out.line("the leaders are distributed evenly already")?;
    } else if out.summarises(moved.len()) {
        out.line(format_args!("{} groups have a new leader", moved.len()))?;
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

/// Fails unless the survey has every group, and each with a leader.
fn check_leaders(survey: Survey) -> Result<(), AdminError> {
    let census = Census::new(survey);
    census.check(&BTreeSet::new())?;
    let mut groups = census.groups.iter();
    match groups.find(|(group, part)| part.leader(**group).is_none()) {
        Some((group, _)) => Err(AdminError::TimedOut(format!("group {group} has no leader"))),
        None => Ok(()),
    }
}
