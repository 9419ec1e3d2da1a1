//! `admin rebalance-replicas`: moves replicas onto new hosts, and off hosts that are to leave.
//!
//! A run has *rounds*. In each, `layout.rs` finds out where the replicas are, `planner` chooses the
//! moves, and `moves.rs` makes them. The last round finds nothing to do, and its survey decides the
//! exit status. The tool keeps no state: all that an interrupted run has done is in the cluster.

mod holds;
mod layout;
mod moves;
mod plan;
mod planner;
mod setbacks;

use std::collections::BTreeSet;

use clap::Args;
use ringraft::Member;
use ringraft::admin::{AdminError, Hosts};
use serde_json::{Value, json};
use storage::lock::Mutex;

use super::{AdminArgs, Failure, all, groups, parse_member};
use crate::CliError;
use crate::out::Output;
use layout::Layout;
use plan::Plan;
use setbacks::Setbacks;

pub(super) use moves::{offer, open_replica};

/// A run gives up after so many rounds, beside one for each host that has refused a replica.
/// Another operator may be working towards another placement.
const MAX_ROUNDS: usize = 5;
/// The name in `--zone` that takes hosts out of their zones.
const NO_ZONE: &str = "none";
/// As for `Builder::zone`.
const MAX_ZONE_BYTES: usize = 64;
/// The moves in flight unless `--parallel` says otherwise. Each copies the state of a group.
const PARALLEL: u8 = 4;

pub(super) const HELP: &str = "\
The voters are spread over the hosts that have one already, and those of --add. A move adds a \
learner, waits until it has caught up, lets it take the place of the old voter, and deletes the \
old replica. A voter that has lost its disk is refilled, and a group with fewer voters than wanted \
gets further ones. The hosts store a drain, so any later run continues it. Repeat an \
interrupted command. Afterwards `rebalance` spreads the leaders.";

#[derive(Clone, Debug, Args)]
pub(super) struct ReplicaArgs {
    /// New hosts that are to get replicas; this also takes a drain back
    #[arg(long, value_name = "ID=HOST:PORT,...", value_delimiter = ',', value_parser = parse_member)]
    add: Vec<Member>,
    /// Hosts that are to lose all their replicas; they may be dead
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    drain: Vec<u32>,
    /// A zone and its hosts, once for each zone, or `none`. The hosts store it, and the voters of a
    /// group are spread over the zones
    #[arg(long = "zone", value_name = "NAME=ID,...", value_parser = parse_zone)]
    zones: Vec<Zone>,
    /// Accept zones that the cluster has never had beside its present ones
    #[arg(long)]
    new_zones: bool,
    /// Store that each group, or --group, is to have at least so many voters [default: as many as
    /// it had when the tool first listed it]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..))]
    voters: Option<u8>,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone, Debug)]
struct Zone {
    name: String,
    hosts: Vec<u32>,
}

fn parse_zone(text: &str) -> Result<Zone, String> {
    let (name, ids) = text.split_once('=').ok_or("not NAME=ID,...")?;
    if !(1..=MAX_ZONE_BYTES).contains(&name.len()) {
        return Err(format!(
            "the name does not have 1 to {MAX_ZONE_BYTES} bytes"
        ));
    }
    let parse = |id: &str| id.parse().map_err(|_| format!("{id:?} is not a node id"));
    Ok(Zone {
        name: name.into(),
        hosts: ids.split(',').map(parse).collect::<Result<_, _>>()?,
    })
}

impl ReplicaArgs {
    fn zone_of(&self, node: u32) -> Option<&str> {
        let zone = self.zones.iter().find(|zone| zone.hosts.contains(&node));
        zone.map(|zone| zone.name.as_str())
    }

    fn check(&self, args: &AdminArgs) -> Result<(), CliError> {
        let refuse = |text| Err(CliError::Message(text));
        if args.group.is_some() && self.voters.is_none() {
            return refuse("replicas are balanced over all groups: leave --group out".into());
        }
        if let Some(both) = self.add.iter().find(|it| self.drain.contains(&it.id.0)) {
            return refuse(format!("node {} is in --add and in --drain", both.id));
        }
        for zone in &self.zones {
            let is_elsewhere = |node: &&u32| self.zone_of(**node) != Some(&zone.name);
            if let Some(node) = zone.hosts.iter().find(is_elsewhere) {
                return refuse(format!("node {node} is in two zones"));
            }
        }
        Ok(())
    }
}

pub(super) fn run(
    hosts: &mut Hosts,
    wishes: &ReplicaArgs,
    args: &AdminArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    wishes.check(args)?;
    let mut discarded = out.in_memory();
    let text = if args.json { &mut discarded } else { &mut *out };
    let mut run = Run {
        wishes,
        args,
        setbacks: Setbacks::default(),
        rounds: 0,
        first_plan: Value::Null,
        remarks: Vec::new(),
        obstacles: Vec::new(),
        may_pass: false,
    };
    while run.round(hosts, text)? {}
    let first_obstacle = run.obstacles.first().cloned();
    if args.json {
        let mut report = run.first_plan;
        report["dry_run"] = wishes.dry_run.into();
        report["remarks"] = json!(run.remarks);
        report["obstacles"] = json!(run.obstacles);
        out.json(&report)?;
    }
    match first_obstacle {
        None => Ok(()),
        Some(first) if run.may_pass => Err(AdminError::TimedOut(first).into()),
        Some(first) => {
            Err(AdminError::Refused(format!("not everything was possible: {first}")).into())
        }
    }
}

struct Run<'a> {
    wishes: &'a ReplicaArgs,
    args: &'a AdminArgs,
    setbacks: Setbacks,
    /// The rounds whose jobs have run.
    rounds: usize,
    first_plan: Value,
    /// The remarks that were printed.
    remarks: Vec<String>,
    /// The parts of the request that the last survey does not show.
    obstacles: Vec<String>,
    /// The same command may overcome the obstacles later.
    may_pass: bool,
}

impl Run<'_> {
    /// Surveys, plans, and runs the jobs. Returns whether another round has to follow.
    fn round(&mut self, hosts: &mut Hosts, out: &mut Output) -> Result<bool, Failure> {
        let (wishes, args) = (self.wishes, self.args);
        let mut layout = Layout::survey(hosts, wishes, args, self.rounds == 0)?;
        if !wishes.dry_run {
            // A host that does not know the others must get no group that they might lack.
            for (node, error) in layout.census.store_first(hosts, layout.roster.clone())? {
                self.setbacks.refusing.entry(node).or_insert(error);
            }
            self.erase_deleted(hosts, &layout, out)?;
        }
        layout.avoid(&self.setbacks);
        let plan = Plan::new(&layout, &self.setbacks, layout.draining.is_empty());
        let is_last = wishes.dry_run
            || plan.jobs.is_empty()
            || self.rounds >= MAX_ROUNDS + self.setbacks.refusing.len();
        if self.rounds == 0 {
            self.first_plan = plan.as_json();
            if wishes.dry_run && !out.summarises(plan.jobs.len()) {
                plan.print_steps(out)?;
            }
            plan.print_hosts(out)?;
            out.line(plan.summary())?;
        } else if !is_last {
            out.line(format_args!("new plan: {}", plan.summary()))?;
        }
        if self.rounds == 0 || is_last {
            plan.remarks()
                .into_iter()
                .try_for_each(|line| self.remark(line, out))?;
        }
        if is_last {
            self.conclude(hosts, &layout, &plan, out)?;
            return Ok(false);
        }
        out.flush()?;
        let workers = (0..args.parallel.unwrap_or(PARALLEL)).map(|_| hosts.fork());
        let passed_over = layout.groups.len() - plan.jobs.len();
        let setbacks = Mutex::new(std::mem::take(&mut self.setbacks));
        all::run_or_postpone(
            &plan.jobs,
            passed_over,
            workers,
            out,
            |hosts, _, job, out| job.run(hosts, &layout, &setbacks, args, out),
        )?;
        self.setbacks = setbacks.into_inner();
        self.rounds += 1;
        Ok(true)
    }

    /// Deletes the replicas of deleted groups on the draining hosts.
    fn erase_deleted(
        &mut self,
        hosts: &Hosts,
        layout: &Layout,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let mut hosts = hosts.fork();
        for (&group, remains) in &layout.census.deleted {
            hosts.focus(group, remains);
            let nodes = remains.group(group).map(|(node, _)| node);
            for node in nodes.filter(|node| layout.draining.contains(node)) {
                let serves = remains.group(group).any(|(_, it)| it.leads());
                let serves = serves.then(|| {
                    AdminError::Refused("the group counts as deleted, but has a leader".into())
                });
                let stuck = serves.or_else(|| self.setbacks.why_stuck(node));
                match stuck.map_or_else(|| groups::erase_replica(&mut hosts, node, group), Err) {
                    Ok(()) => out.line(format_args!(
                        "group {group}: removed the leftover replica on node {node}"
                    ))?,
                    Err(error) => self.setbacks.note_undeleted(group, node, error),
                }
            }
        }
        Ok(())
    }

    fn remark(&mut self, line: String, out: &mut Output) -> Result<(), CliError> {
        if !self.remarks.contains(&line) {
            out.wrapped(&line)?;
            self.remarks.push(line);
        }
        Ok(())
    }

    /// Finds the obstacles in the last survey, and lets the hosts forget those that have left.
    fn conclude(
        &mut self,
        hosts: &mut Hosts,
        layout: &Layout,
        plan: &Plan<'_>,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let wishes = self.wishes;
        let mut obstacles = plan.obstacles();
        self.may_pass = layout.census.gap(&layout.draining).is_some();
        let undone = wishes.add.iter().filter(|it| layout.is_drained(it.id.0));
        obstacles.extend(undone.map(|it| format!("node {} of --add was drained meanwhile", it.id)));
        if !wishes.dry_run && !plan.jobs.is_empty() {
            let why = self
                .setbacks
                .conflict
                .as_deref()
                .unwrap_or("the cluster keeps changing");
            obstacles.insert(
                0,
                format!(
                    "{} groups still need work after {} plans: {why}",
                    plan.jobs.len(),
                    self.rounds
                ),
            );
            self.may_pass = true;
        }
        // A drain has done its job without such a host, unless the zones have suffered.
        let refusing = self.setbacks.refusing.clone();
        let are_needed =
            !refusing.is_empty() && (wishes.drain.is_empty() || plan.refusals_crowd_zones());
        for (node, error) in refusing
            .into_iter()
            .filter(|(node, _)| !layout.draining.contains(node))
        {
            let why = error.to_string().replacen(&format!("node {node}: "), "", 1);
            let line = format!("node {node} gets no more replicas: {why}");
            if are_needed || wishes.add.iter().any(|it| it.id.0 == node) {
                self.may_pass |= !matches!(error, AdminError::Refused(_));
                obstacles.insert(0, line);
            } else {
                self.remark(line, out)?;
            }
        }
        obstacles.extend(self.setbacks.undeleted_lines());
        obstacles.iter().try_for_each(|line| out.wrapped(line))?;
        if !wishes.dry_run {
            let named = wishes
                .add
                .iter()
                .map(|it| it.id.0)
                .chain(layout.draining.iter().copied());
            let leaving = BTreeSet::from_iter(named.filter(|it| !self.setbacks.keeps_files(*it)));
            let mut roster = layout.roster.clone();
            layout.census.forget(&mut roster, &leaving);
            if roster != layout.roster {
                layout.census.store_or_warn(hosts, roster);
            }
            if obstacles.is_empty() && self.rounds > 0 {
                out.line("done: a last survey has found nothing left to move")?;
            }
        }
        self.obstacles = obstacles;
        Ok(())
    }
}
