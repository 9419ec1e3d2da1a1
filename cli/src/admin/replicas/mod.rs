//! `admin rebalance-replicas`: moves replicas onto new hosts, and off hosts that are to leave.
//!
//! `layout.rs` finds out where the replicas are, `planner` chooses the moves, and `moves.rs` makes
//! them. The tool keeps no state: all that an interrupted run has done is in the groups' logs.

mod layout;
mod moves;
mod planner;

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use ringraft::Member;
use ringraft::admin::{AdminError, Hosts};
use serde_json::json;

use super::{AdminArgs, Failure, all, parse_member};
use crate::CliError;
use crate::out::{self, Output};
use crate::table::Table;
use layout::Layout;
use moves::{Job, Undeleted};
use planner::Move;

pub(super) use moves::open_replica;

/// The moves in flight unless `--parallel` says otherwise. Each copies the state of a group.
const PARALLEL: u8 = 4;

pub(super) const HELP: &str = "\
The voters are spread over the hosts that have one already, and those of --add. A move adds a \
learner, waits until it has caught up, lets it take the place of the old voter, and deletes the \
old replica. Repeat an interrupted command. Afterwards `rebalance` spreads the leaders.";

#[derive(Clone, Debug, Args)]
pub(super) struct ReplicaArgs {
    /// New hosts that are to get replicas
    #[arg(long, value_name = "ID=HOST:PORT,...", value_delimiter = ',', value_parser = parse_member)]
    add: Vec<Member>,
    /// Hosts that are to lose all their replicas; they may be dead
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    drain: Vec<u32>,
    /// A zone and its hosts, once for each zone; the voters of a group are spread over the zones
    #[arg(long = "zone", value_name = "NAME=ID,...", value_parser = parse_zone)]
    zones: Vec<Zone>,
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
        if args.group.is_some() {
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

/// The moves, and the placement after them.
struct Plan {
    moves: Vec<Move>,
    /// The voters of each group afterwards.
    voters: BTreeMap<u32, Vec<u32>>,
}

pub(super) fn run(
    hosts: &mut Hosts,
    wishes: &ReplicaArgs,
    args: &AdminArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    wishes.check(args)?;
    let layout = Layout::survey(hosts, wishes, args.timeout())?;
    let plan = Plan::new(&layout);
    let jobs = Job::for_plan(&layout, &plan.moves);
    let (mut obstacles, remarks) = (plan.obstacles(&layout), plan.remarks(&layout, wishes));
    if !args.json {
        print_plan(&layout, &plan, &jobs, wishes, out)?;
        let mut lines = remarks.iter().chain(&obstacles);
        lines.try_for_each(|line| out.wrapped(line))?;
        out.flush()?;
    }
    if !wishes.dry_run && !jobs.is_empty() {
        let workers = (0..args.parallel.unwrap_or(PARALLEL)).map(|_| hosts.fork());
        let passed_over = layout.groups.len() - jobs.len();
        let (mut discarded, undeleted) = (out.in_memory(), Undeleted::default());
        let lines = if args.json { &mut discarded } else { &mut *out };
        all::run(&jobs, passed_over, workers, lines, |hosts, _, job, out| {
            job.run(hosts, &layout, &undeleted, args.timeout(), out)
        })?;
        for line in undeleted.lines() {
            lines.wrapped(&line)?;
            obstacles.push(line);
        }
    }
    if args.json {
        let hosts = layout.hosts.iter().map(|host| {
            let (now, planned) = plan.loads(&layout, host.id);
            json!({ "node": host.id, "zone": wishes.zone_of(host.id), "now": now, "planned": planned })
        });
        let moves = plan.moves.iter();
        let moves = moves.map(|it| json!({ "group": it.group, "from": it.from, "to": it.to }));
        let leftovers = jobs.iter().flat_map(|(group, job)| {
            let nodes = job.leftovers.iter();
            nodes.map(move |node| json!({ "group": group, "node": node }))
        });
        out.json(&json!({
            "dry_run": wishes.dry_run, "hosts": Vec::from_iter(hosts), "moves": Vec::from_iter(moves),
            "leftovers": Vec::from_iter(leftovers), "remarks": remarks, "obstacles": obstacles,
        }))?;
    }
    match obstacles.first() {
        None => Ok(()),
        Some(first) => {
            Err(AdminError::Refused(format!("not everything was possible: {first}")).into())
        }
    }
}

impl Plan {
    fn new(layout: &Layout) -> Self {
        let moves = planner::plan(&layout.hosts, &layout.groups);
        let groups = layout.groups.iter();
        let mut voters = BTreeMap::from_iter(groups.map(|it| (it.id, it.voters.clone())));
        for step in &moves {
            let voters = voters.entry(step.group).or_default();
            voters.retain(|voter| *voter != step.from);
            voters.push(step.to);
        }
        Self { moves, voters }
    }

    /// The number of voters on a host: now, and after the moves.
    fn loads(&self, layout: &Layout, node: u32) -> (usize, usize) {
        let now = layout.groups.iter().filter(|it| it.voters.contains(&node));
        let planned = self.voters.values().filter(|it| it.contains(&node));
        (now.count(), planned.count())
    }

    /// The parts of the operator's request that the plan does not fulfil.
    fn obstacles(&self, layout: &Layout) -> Vec<String> {
        let mut groups_by_reason = BTreeMap::<String, BTreeSet<u32>>::new();
        for group in &layout.groups {
            let mut say = |why| groups_by_reason.entry(why).or_default().insert(group.id);
            if let Some(why) = layout.pinned.get(&group.id) {
                say(format!("cannot move: {why}"));
                continue;
            }
            for node in &layout.draining {
                if self.voters[&group.id].contains(node) {
                    say(format!(
                        "node {node} stays a voter, since no other host is left for it; add one with --add"
                    ));
                } else if group.learners.contains(node) {
                    say(format!(
                        "node {node} stays a learner, since only voters are moved; use `--all replace` or `--all remove`"
                    ));
                }
            }
        }
        let lines = groups_by_reason.iter();
        let lines = lines.map(|(why, groups)| format!("{}: {why}", out::groups(groups)));
        lines.collect()
    }

    /// Weaknesses that the best placement has too.
    fn remarks(&self, layout: &Layout, wishes: &ReplicaArgs) -> Vec<String> {
        let mut remarks = Vec::new();
        let depends_on_zone = |voters: &[u32]| {
            wishes.zones.iter().any(|zone| {
                let is_inside = |node: &&u32| wishes.zone_of(**node) == Some(&zone.name);
                voters.len() <= 2 * voters.iter().filter(is_inside).count()
            })
        };
        let exposed = self.voters.iter().filter(|it| depends_on_zone(it.1));
        let exposed = BTreeSet::from_iter(exposed.map(|(group, _)| *group));
        if !exposed.is_empty() {
            remarks.push(format!(
                "{}: the loss of one zone leaves no majority; that needs three zones and three voters",
                out::groups(&exposed)
            ));
        }
        // An operator has promoted the learner of an interrupted move.
        let marked = layout.surveys.iter().filter(|(group, part)| {
            let mut members = layout::members(part, **group).iter();
            members.any(|it| it.votes && it.priority == Some(layout::INCOMING))
        });
        let marked = BTreeSet::from_iter(marked.map(|(group, _)| *group));
        if !marked.is_empty() {
            remarks.push(format!(
                "{}: a voter has kept the priority of an incoming learner, {}, and always leads; use `--all priority ID none`",
                out::groups(&marked),
                layout::INCOMING
            ));
        }
        let staying = layout.hosts.iter().filter(|host| !host.is_draining);
        let loads = BTreeSet::from_iter(staying.map(|host| self.loads(layout, host.id).1));
        if let (Some(least), Some(most)) = (loads.first(), loads.last())
            && least + 1 < *most
        {
            remarks.push(format!(
                "the hosts stay uneven, with {least} to {most} voters: the zones, learners or groups that cannot move allow no better"
            ));
        }
        for host in &layout.hosts {
            let (now, planned) = self.loads(layout, host.id);
            if planned < now && !layout.addrs.contains_key(&host.id) {
                remarks.push(format!(
                    "node {} keeps the files of its replicas, since it does not answer or takes no replicas; empty its directory \
                     before it is used again",
                    host.id
                ));
            } else if !layout.known.contains(&host.id) {
                // A repeated drain has to succeed, and nothing tells it from a mistyped one.
                remarks.push(format!(
                    "node {} of --drain is unknown: the known hosts are {}. It is drained already, or the id is wrong; if it runs, \
                     name it in --peers, so that all its replicas are found",
                    host.id,
                    layout::list(&layout.known)
                ));
            }
        }
        remarks
    }
}

fn print_plan(
    layout: &Layout,
    plan: &Plan,
    jobs: &BTreeMap<u32, Job>,
    wishes: &ReplicaArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    if wishes.dry_run {
        for (group, job) in jobs {
            for node in &job.leftovers {
                out.line(format_args!(
                    "group {group}: would remove the leftover replica on node {node}"
                ))?;
            }
            for Move { from, to, .. } in &job.moves {
                out.line(format_args!(
                    "group {group}: would move from node {from} to node {to}"
                ))?;
            }
        }
    }
    let mut table = Table::new(["NODE", "ZONE", "VOTERS", "PLANNED"]);
    for host in &layout.hosts {
        let (now, planned) = plan.loads(layout, host.id);
        table.row([
            host.id.to_string(),
            wishes.zone_of(host.id).unwrap_or("-").into(),
            now.to_string(),
            planned.to_string(),
        ]);
    }
    table.print(out)?;
    let groups = jobs.values().filter(|job| !job.moves.is_empty()).count();
    match plan.moves.len() {
        0 => out.line("no replica has to move"),
        moves => out.line(format_args!("{moves} moves in {groups} groups")),
    }
}
