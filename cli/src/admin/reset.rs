//! `admin unsafe-reset-members`: lets each group that has lost its majority go on with one member.
//!
//! 1. The tool chooses the *survivor* of each such group: the member with the most recent log.
//! 2. It shows what may be lost, and asks.
//! 3. It stores that the lost hosts are draining, and the wanted number of voters of each group.
//! 4. The survivor resets the members. Then the other replicas that are left are deleted, since
//!    they have the history from before the reset.
//!
//! An interrupted run leaves such replicas beside a reset one. The next run deletes them.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use ringraft::admin::{
    AdminError, Answer, Command, GroupReport, HostState, Hosts, Request, Survey,
};
use serde_json::{Value, json};
use storage::HistoryId;

use super::census::{self, Census};
use super::consent::Consent;
use super::{AdminArgs, Failure, all, groups, retry};
use crate::CliError;
use crate::out::{self, Output};

pub(super) const HELP: &str = "\
Each group that has no majority without the lost hosts goes on with the member that has the most \
recent log, and its other replicas are deleted. Commands that only the lost hosts have are LOST, \
also acknowledged ones. Make sure that those hosts stay stopped: together they would serve the \
groups a second time. Afterwards `rebalance-replicas` gives each group its voters again.";

#[derive(Clone, Debug, Args)]
pub(super) struct ResetArgs {
    /// The hosts that are lost for good, or that run with new disks
    #[arg(long, value_name = "ID,...", value_delimiter = ',', required = true)]
    lost: Vec<u32>,
    #[command(flatten)]
    consent: Consent,
}

/// The work on one group.
struct Job<'a> {
    part: &'a Survey,
    survivor: u32,
    /// `None`: the survivor has been reset already.
    log: Option<&'a GroupReport>,
    /// The other nodes with a replica from before the reset.
    outdated: Vec<u32>,
}

pub(super) fn run(
    hosts: &mut Hosts,
    reset: &ResetArgs,
    args: &AdminArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    if args.group.is_some() {
        let text = "a lost host concerns all its groups: leave --group out";
        return Err(CliError::Message(text.into()).into());
    }
    let lost = BTreeSet::from_iter(reset.lost.iter().copied());
    let census = retry::survey_until(hosts, |survey| take_census(survey, &lost))?;
    let (mut jobs, mut worker) = (BTreeMap::new(), hosts.fork());
    for (&group, part) in &census.groups {
        jobs.extend(Job::of(&mut worker, group, part, &lost)?.map(|job| (group, job)));
    }
    print_plan(&jobs, &lost, args.json, out)?;
    if !jobs.is_empty() {
        let groups = out::groups(&jobs.keys().copied().collect());
        let action = format!("reset the members of {groups}");
        reset.consent.ask(&action, out)?;
        let mut roster = census.roster(&lost);
        let dead = lost
            .iter()
            .filter(|it| !census.survey.hosts.contains_key(it));
        dead.for_each(|node| roster.advance(*node, HostState::Draining));
        census.store_first(hosts, roster)?;
        let workers = (0..args.parallel.unwrap_or(all::PARALLEL)).map(|_| hosts.fork());
        let work = |hosts: &mut Hosts, group, job: &Job<'_>, _: &mut Output| job.run(hosts, group);
        all::run(&jobs, census.groups.len() - jobs.len(), workers, out, work)?;
    }
    let census = retry::survey_until(hosts, |survey| {
        let census = Census::new(survey);
        for (&group, part) in &census.groups {
            let goes_on = part.leader(group).is_some_and(|(_, leader)| {
                let mut replicas = part.group(group).map(|(_, report)| report);
                !is_stuck(leader, &lost) && !replicas.any(|it| is_superseded(it, leader, &lost))
            });
            if !goes_on {
                let why = format!("group {group} has no leader, or two histories; see `status`");
                return Err(AdminError::TimedOut(why));
            }
        }
        Ok(census)
    })?;
    census.check(&lost)?;
    if !args.json {
        out.line("each group has a leader; `rebalance-replicas` gives it its voters again")?;
    }
    Ok(())
}

/// A census in which no lost host has data, and all other members report.
fn take_census(survey: Survey, lost: &BTreeSet<u32>) -> Result<Census, AdminError> {
    let census = Census::new(survey);
    for node in lost {
        census.check_known(*node)?;
        let host = census.survey.hosts.get(node);
        if host.is_some_and(|it| !it.opening.is_empty() || it.groups.iter().any(|it| it.last > 0)) {
            return Err(AdminError::Refused(format!(
                "node {node} is not lost: it answers, and has replicas. Nothing was changed"
            )));
        }
    }
    for (&group, part) in &census.groups {
        if part.group(group).any(|(_, report)| is_stuck(report, lost)) {
            let members = census::members(part, group).iter().map(|it| it.id);
            let mut others = members.filter(|it| !lost.contains(it));
            let is_starting = |node: &u32| {
                let host = census.survey.hosts.get(node);
                host.is_none_or(|it| it.opening.contains(&group) || it.groups.is_empty())
            };
            if let Some(node) = others.find(is_starting) {
                return Err(AdminError::TimedOut(format!(
                    "node {node} does not answer for group {group}, and may have the most recent log: start it, or name it in --lost. \
                     Nothing was changed"
                )));
            }
        }
    }
    Ok(census)
}

/// Whether a member cannot get a leader without the lost hosts. During a change of the voters, the
/// report does not tell the old ones from the new ones, so any lost voter may be the cause.
fn is_stuck(report: &GroupReport, lost: &BTreeSet<u32>) -> bool {
    let voters = report.members.list.iter().filter(|it| it.votes);
    let gone = voters.clone().filter(|it| lost.contains(&it.id)).count();
    let is_blocked = report.members.changing && report.leader.is_none();
    report.last > 0 && !report.removed && gone > 0 && (voters.count() <= 2 * gone || is_blocked)
}

/// Whether a replica is from before the reset that has made the `leader`.
fn is_superseded(report: &GroupReport, leader: &GroupReport, lost: &BTreeSet<u32>) -> bool {
    report.founding != leader.founding && is_stuck(report, lost)
}

impl<'a> Job<'a> {
    /// `None` for a group that needs no reset.
    fn of(
        hosts: &mut Hosts,
        group: u32,
        part: &'a Survey,
        lost: &BTreeSet<u32>,
    ) -> Result<Option<Self>, AdminError> {
        let replicas = || part.group(group).filter(|(_, report)| report.last > 0);
        if !replicas().any(|(_, report)| is_stuck(report, lost)) {
            return Ok(None);
        }
        let refused =
            |why| AdminError::Refused(format!("group {group} {why}. Nothing was changed"));
        let halves =
            BTreeSet::from_iter(replicas().map(|(_, it)| it.history().map(HistoryId::random_half)));
        if halves.len() > 1 {
            return Err(refused("has two histories; see `status`"));
        }
        // A replica may have missed a change of the members, or the reset of an earlier run.
        let leader = replicas().find(|(_, report)| report.leads() && !is_stuck(report, lost));
        let (survivor, log) = match leader {
            Some((node, _)) => (node, None),
            None => {
                let is_usable = |it: &GroupReport| it.is_member == Some(true) && !it.healing;
                let usable = Vec::from_iter(replicas().filter(|(_, report)| is_usable(report)));
                let none = || refused("has no intact member left; restore it from a backup");
                let (node, log) = most_recent(hosts, group, part, &usable)?.ok_or_else(none)?;
                if !is_stuck(log, lost) {
                    let why = format!("group {group} is electing a leader. Nothing was changed");
                    return Err(AdminError::TimedOut(why));
                }
                (node, Some(log))
            }
        };
        let is_outdated = |(node, report): &(u32, &GroupReport)| {
            *node != survivor && leader.is_none_or(|(_, it)| is_superseded(report, it, lost))
        };
        let outdated = Vec::from_iter(replicas().filter(is_outdated).map(|(node, _)| node));
        Ok((log.is_some() || !outdated.is_empty()).then_some(Self {
            part,
            survivor,
            log,
            outdated,
        }))
    }

    fn run(&self, hosts: &mut Hosts, group: u32) -> Result<(), Failure> {
        hosts.focus(group, self.part);
        if self.log.is_some() {
            let request = Request::new(Command::UnsafeResetMembers).of_group(group);
            retry::ask(hosts, self.survivor, &request)?;
        }
        for node in &self.outdated {
            groups::erase_replica(hosts, *node, group)?;
        }
        Ok(())
    }
}

/// The member whose last entry has the highest term, and among those the highest index.
fn most_recent<'a>(
    hosts: &mut Hosts,
    group: u32,
    part: &Survey,
    members: &[(u32, &'a GroupReport)],
) -> Result<Option<(u32, &'a GroupReport)>, AdminError> {
    if members.len() < 2 {
        return Ok(members.first().copied());
    }
    hosts.focus(group, part);
    let request = Request::new(Command::Status { detail: true }).of_group(group);
    let mut by_end = BTreeMap::new();
    for &(node, report) in members {
        let end = match retry::ask(hosts, node, &request)? {
            Answer::Status(host) => host
                .group(group)
                .and_then(|it| Some((it.last_term?, it.last))),
            _ => None,
        };
        let unknown = || {
            AdminError::Refused(format!(
                "node {node} does not tell the last term of group {group}: see docs/operating.md#quorum-loss. Nothing was changed"
            ))
        };
        by_end.insert(end.ok_or_else(unknown)?, (node, report));
    }
    Ok(by_end.into_values().next_back())
}

fn print_plan(
    jobs: &BTreeMap<u32, Job<'_>>,
    lost: &BTreeSet<u32>,
    as_json: bool,
    out: &mut Output,
) -> Result<(), CliError> {
    if as_json {
        let entry = |(group, job): (&u32, &Job<'_>)| {
            let (last, committed) = job.log.map(|it| (it.last, it.committed)).unzip();
            json!({
                "group": group, "survivor": job.survivor, "last": last, "committed": committed,
                "deleted_on": job.outdated,
            })
        };
        return out.json(&Value::from_iter(jobs.iter().map(entry)));
    }
    for (group, job) in jobs {
        let mut line = format!("group {group}: node {} goes on alone", job.survivor);
        if let Some(GroupReport {
            last, committed, ..
        }) = job.log
        {
            line += &format!("; its log ends with entry {last}, committed up to {committed}");
        }
        if !job.outdated.is_empty() {
            let nodes = out::nodes(&job.outdated.iter().copied().collect());
            line += &format!("; the replica on {nodes} is deleted");
        }
        out.wrapped(&line)?;
    }
    if jobs.is_empty() {
        return out.wrapped(&format!(
            "no group that is left has lost its majority with {} alone",
            out::nodes(lost)
        ));
    }
    out.wrapped(&format!(
        "Later entries are LOST, also acknowledged ones, and commands that were never acknowledged may take effect. If {} \
         should start again with the old directories, these groups exist TWICE.",
        out::nodes(lost)
    ))
}
