//! A plan as the operator sees it: its moves, the parts of the request that it leaves undone, and
//! the weaknesses that remain.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::layout::{INCOMING, Layout};
use super::moves::Job;
use super::planner::{self, Host, Move, Steps};
use super::setbacks::Setbacks;
use crate::CliError;
use crate::admin::census;
use crate::out::{self, Output};
use crate::table::Table;

pub(super) struct Plan<'a> {
    layout: &'a Layout,
    steps: Steps,
    pub(super) jobs: BTreeMap<u32, Job>,
    /// The voters of each group afterwards.
    voters: BTreeMap<u32, Vec<u32>>,
    loads: BTreeMap<u32, Load>,
}

/// The number of voters on a host.
#[derive(Clone, Copy, Default)]
struct Load {
    /// Without those that lack their replicas on a host that answers.
    now: usize,
    planned: usize,
}

impl<'a> Plan<'a> {
    /// `scatters`: also break up teams of hosts.
    pub(super) fn new(layout: &'a Layout, setbacks: &Setbacks, scatters: bool) -> Self {
        let steps = planner::plan(&layout.hosts, &layout.groups, scatters);
        let voters = voters_after(layout, &steps);
        let mut loads = BTreeMap::from_iter(layout.hosts.iter().map(|it| (it.id, Load::default())));
        for group in &layout.groups {
            for node in &group.voters {
                let is_lost = group.missing.contains(node) && layout.addrs.contains_key(node);
                loads.entry(*node).or_default().now += usize::from(!is_lost);
            }
        }
        for node in voters.values().flatten() {
            loads.entry(*node).or_default().planned += 1;
        }
        let jobs = Job::for_plan(layout, &steps, setbacks);
        Self {
            layout,
            steps,
            jobs,
            voters,
            loads,
        }
    }

    /// The parts of the operator's request that the plan does not fulfil.
    pub(super) fn obstacles(&self) -> Vec<String> {
        let layout = self.layout;
        let mut groups_by_reason = BTreeMap::<String, BTreeSet<u32>>::new();
        for group in &layout.groups {
            let mut say = |why| groups_by_reason.entry(why).or_default().insert(group.id);
            if let Some(why) = layout.pinned.get(&group.id) {
                say(format!("cannot move: {why}"));
                continue;
            }
            let (voters, wanted) = (
                self.voters[&group.id].len(),
                layout.roster.wanted_voters(group.id),
            );
            if voters < wanted {
                say(format!(
                    "stays with {voters} of {wanted} voters, since no other host is left for it; add one with --add, or change --voters"
                ));
            }
            let survey = &layout.census.groups[&group.id];
            for node in &self.voters[&group.id] {
                let own = survey.hosts.get(node).and_then(|host| host.group(group.id));
                let is_missing = group.missing.contains(node);
                if layout.draining.contains(node) {
                    say(format!(
                        "node {node} stays a voter, since no other host is left for it; add one with --add, or take the drain back by naming node {node} there"
                    ));
                } else if is_missing && !layout.takes_replicas(*node) {
                    say(format!("node {node} stays a voter without a replica"));
                } else if !is_missing
                    && group.voters.contains(node)
                    && own.is_some_and(|it| it.is_member == Some(false))
                {
                    say(format!(
                        "node {node} is a voter whose replica takes no part; see `admin status`"
                    ));
                }
            }
            for node in group
                .learners
                .iter()
                .filter(|it| layout.draining.contains(it))
            {
                say(format!(
                    "node {node} stays a learner, since only voters are moved; use `--all replace` or `--all remove`"
                ));
            }
        }
        let lines = groups_by_reason.iter();
        let lines = lines.map(|(why, groups)| format!("{}: {why}", out::groups(groups)));
        layout
            .census
            .gap(&layout.draining)
            .into_iter()
            .chain(lines)
            .collect()
    }

    /// Whether the zones would be better off if the refusing hosts took replicas.
    pub(super) fn refusals_crowd_zones(&self) -> bool {
        let layout = self.layout;
        let willing = layout.hosts.iter().map(|host| Host {
            is_refusing: false,
            ..host.clone()
        });
        let steps = planner::plan(&Vec::from_iter(willing), &layout.groups, false);
        let crowding = |voters: &BTreeMap<u32, Vec<u32>>| -> usize {
            let pairs = |nodes: &Vec<u32>| {
                let pairs = nodes
                    .iter()
                    .flat_map(|a| nodes.iter().map(move |b| (*a, *b)));
                pairs
                    .filter(|(a, b)| layout.zone(*a) == layout.zone(*b))
                    .count()
            };
            voters.values().map(pairs).sum()
        };
        crowding(&voters_after(layout, &steps)) < crowding(&self.voters)
    }

    /// Weaknesses that the best placement has too.
    pub(super) fn remarks(&self) -> Vec<String> {
        let layout = self.layout;
        let mut remarks = census::zone_risks(self.voters.clone(), |node| layout.zone(node));
        // An operator has promoted the learner of an interrupted move.
        let marked = layout.census.groups.iter().filter(|(group, part)| {
            let mut members = census::members(part, **group).iter();
            members.any(|it| it.votes && it.priority == Some(INCOMING))
        });
        let marked = BTreeSet::from_iter(marked.map(|(group, _)| *group));
        if !marked.is_empty() {
            remarks.push(format!(
                "{}: a voter has kept the priority of an incoming learner, {INCOMING}, and always leads; use `--all priority ID none`",
                out::groups(&marked),
            ));
        }
        let staying = layout.hosts.iter().filter(|host| !host.is_draining);
        let loads = BTreeSet::from_iter(staying.map(|host| self.loads[&host.id].planned));
        if let (Some(least), Some(most)) = (loads.first(), loads.last())
            && least + 1 < *most
        {
            remarks.push(format!(
                "the hosts stay uneven, with {least} to {most} voters: the zones, learners, refusing hosts or groups that cannot move allow no better"
            ));
        }
        for &node in &layout.draining {
            let Load { now, planned } = self.loads[&node];
            if planned < now && !layout.addrs.contains_key(&node) {
                remarks.push(format!(
                    "node {node} keeps the files of its replicas, since it does not answer or takes no replicas; empty its directory \
                     before it is used again"
                ));
            }
        }
        remarks
    }

    /// Prints a line for each step.
    pub(super) fn print_steps(&self, out: &mut Output) -> Result<(), CliError> {
        for (group, job) in &self.jobs {
            for node in &job.leftovers {
                out.line(format_args!(
                    "group {group}: would remove the leftover replica on node {node}"
                ))?;
            }
            for node in &job.refills {
                out.line(format_args!("group {group}: would refill node {node}"))?;
            }
            for node in &job.fills {
                out.line(format_args!(
                    "group {group}: would add a voter on node {node}"
                ))?;
            }
            for Move { from, to, .. } in &job.moves {
                out.line(format_args!(
                    "group {group}: would move from node {from} to node {to}"
                ))?;
            }
        }
        Ok(())
    }

    pub(super) fn print_hosts(&self, out: &mut Output) -> Result<(), CliError> {
        let mut table = Table::new(["NODE", "ZONE", "VOTERS", "PLANNED"]);
        for (node, load) in &self.loads {
            table.row([
                node.to_string(),
                self.layout.zone(*node).unwrap_or("-").into(),
                load.now.to_string(),
                load.planned.to_string(),
            ]);
        }
        table.print(out)
    }

    /// The numbers of moves, fills and refills.
    pub(super) fn summary(&self) -> String {
        let groups = self.jobs.values().filter(|it| !it.moves.is_empty()).count();
        let mut moves = match self.steps.moves.len() {
            0 => "no replica has to move".into(),
            moves => format!("{moves} moves in {groups} groups"),
        };
        if let fills @ 1.. = self.steps.fills.len() {
            moves = format!("{fills} voters to add; {moves}");
        }
        match self.jobs.values().map(|job| job.refills.len()).sum() {
            0_usize => moves,
            refills => format!("{refills} lost replicas to refill; {moves}"),
        }
    }

    pub(super) fn as_json(&self) -> Value {
        let hosts = self.loads.iter().map(|(node, load)| {
            json!({ "node": node, "zone": self.layout.zone(*node), "now": load.now, "planned": load.planned })
        });
        let moves = self.steps.moves.iter();
        let moves = moves.map(|it| json!({ "group": it.group, "from": it.from, "to": it.to }));
        let fills = self.steps.fills.iter();
        let fills = fills.map(|it| json!({ "group": it.group, "node": it.to }));
        let (mut leftovers, mut refills) = (Vec::new(), Vec::new());
        for (group, job) in &self.jobs {
            let replica = |node: &u32| json!({ "group": group, "node": node });
            leftovers.extend(job.leftovers.iter().map(replica));
            refills.extend(job.refills.iter().map(replica));
        }
        json!({
            "hosts": Vec::from_iter(hosts), "moves": Vec::from_iter(moves),
            "leftovers": leftovers, "refills": refills, "fills": Vec::from_iter(fills),
        })
    }
}

fn voters_after(layout: &Layout, steps: &Steps) -> BTreeMap<u32, Vec<u32>> {
    let mut voters = BTreeMap::from_iter(layout.groups.iter().map(|it| (it.id, it.voters.clone())));
    for fill in &steps.fills {
        voters.entry(fill.group).or_default().push(fill.to);
    }
    for step in &steps.moves {
        let voters = voters.entry(step.group).or_default();
        voters.retain(|voter| *voter != step.from);
        voters.push(step.to);
    }
    voters
}
