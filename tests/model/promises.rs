//! Checks the life cycle's promises against the model's facts: the committed logs, and where each
//! directory is. No check calls a rule.

use std::collections::HashSet;

use crate::fingerprint::fingerprint;
use crate::nodes::{self, Leader, Step};
use crate::operator;
use crate::rules::{Rules, are_in_reach};
use crate::world::{Disk, Log, Set, Slot, Twin, World, each, subsets};

/// An operator who has obeyed this often without success goes in circles.
const MAX_ADVICE_COUNT: usize = 12;

/// Promise 1: no automatic step removes an acknowledged command from a disk or from its history.
pub fn keeps_commands(before: &World, after: &World) -> Result<(), String> {
    for (at, (old, new)) in before.disks.iter().zip(&after.disks).enumerate() {
        // A reset on a copy may acknowledge an entry that the original's history has not committed.
        let own = before.committed(old.log.history);
        let foreign = own.map_or(0, |it| !it.log.commands) & after.stored();
        if old.log.commands & before.acknowledged & !foreign & !new.log.commands != 0 {
            return Err(format!("directory {at} has lost an acknowledged command"));
        }
    }
    for old in &before.committed {
        if after
            .committed(old.log.history)
            .is_some_and(|new| old.log.commands & !new.log.commands != 0)
        {
            return Err("a history has committed a log without an acknowledged command".into());
        }
    }
    Ok(())
}

/// Promise 2, for a step: no holder of a voter record in an established group stops, however far it
/// lags. The exception is a reset on a directory that has held a voter record of the group, at its
/// recorded address.
pub fn spares_holders(before: &World, step: Step, after: &World) -> Result<(), String> {
    let Step::Meet((a, _), (b, _)) = step else {
        return Ok(());
    };
    for (at, rival) in [(a, b), (b, a)] {
        let disk = &before.disks[at];
        let Some(group) = before.committed(disk.log.history) else {
            continue;
        };
        let has_stopped = !after.disks[at].runs() || after.disks[at].log != disk.log;
        let is_ordered = group.holders & 1 << rival != 0
            && before.disks[rival].ancestors.contains(&group.log.history);
        if has_stopped
            && is_established(&group.log)
            && holds_voter_record(disk, &group.log)
            && !is_ordered
        {
            return Err(format!(
                "directory {rival} has stopped {at}, which holds a seat of a settled group"
            ));
        }
    }
    Ok(())
}

/// Promise 2, for a state: each majority of an established group's holders can serve by itself, if
/// they run at their addresses and agree on the skipped commands. `unconnected`: the pairs that
/// have yet to connect.
pub fn majorities_serve(
    world: &World,
    leaders: &[Leader],
    unconnected: &[Set],
) -> Result<(), String> {
    for group in world
        .committed
        .iter()
        .map(|it| &it.log)
        .filter(|log| is_established(log))
    {
        for skips in [false, true] {
            let holders = world.select(|_, disk| {
                let is_member = holds_voter_record(disk, group)
                    && group.locates(disk)
                    && disk.twin != Twin::Leftover;
                is_member && disk.runs() && disk.skips() == skips
            });
            for majority in subsets(holders).filter(|&set| group.is_quorum(world.ids(set))) {
                let serves = |leader: &Leader| {
                    majority & 1 << leader.at != 0
                        && leader.commits_with(world, majority & leader.electors & leader.followers)
                };
                let is_connected = unconnected.iter().all(|pair| pair & !majority != 0);
                if is_connected && !leaders.iter().any(serves) {
                    return Err(format!(
                        "the holders {majority:b} of a settled group cannot serve"
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Promise 3: while a copy and its original both run, no leader can commit a log that lacks entries
/// which its history has committed.
pub fn copies_do_not_split(world: &World, leaders: &[Leader]) -> Result<(), String> {
    let is_running_copy = |at: usize, disk: &Disk| {
        at != disk.original as usize && disk.runs() && world.disks[disk.original as usize].runs()
    };
    if world.select(is_running_copy) == 0 {
        return Ok(());
    }
    for leader in serving(world, leaders) {
        let log = &world.disks[leader.at].log;
        let lacks = |last: &Log| log.version < last.version || last.commands & !log.commands != 0;
        if world
            .committed(log.history)
            .is_some_and(|it| lacks(&it.log))
        {
            return Err(format!(
                "directory {} can commit a second log in its history",
                leader.at
            ));
        }
    }
    Ok(())
}

/// Promise 4: when nodes of two histories meet, each refuses the other. The product reports every
/// such refusal.
pub fn both_refuse(rules: &Rules, world: &World) -> Result<(), String> {
    let bootstrapped = world.select(|_, disk| disk.runs() && disk.knows_voter_records);
    for (own, peer) in
        each(bootstrapped).flat_map(|own| each(bootstrapped).map(move |peer| (own, peer)))
    {
        let (node, other) = (&world.disks[own], &world.disks[peer]);
        let differ = node.log.history != other.log.history || node.skips() != other.skips();
        if differ && are_in_reach(node, other) && rules.admission(world, own, peer).is_some() {
            return Err(format!(
                "directory {own} takes {peer} for a node of its own history"
            ));
        }
    }
    Ok(())
}

/// Promise 5, for a state in which all nodes have judged: no leader of a group that is not
/// established serves over another history's written data, if the two share a voter record.
pub fn yields_to_data(world: &World, leaders: &[Leader]) -> Result<(), String> {
    let has_voter_record_for =
        |node: &Disk, other: &Disk| node.slot_of(other).votes() && node.log.locates(other);
    for leader in serving(world, leaders) {
        let node = &world.disks[leader.at];
        for (at, other) in world.disks.iter().enumerate() {
            // A reset is the operator's order to serve in place of the earlier history.
            let is_own = other.log.history == node.log.history
                || node.ancestors.contains(&other.log.history);
            if is_own || !other.runs() || other.log.commands == 0 || !are_in_reach(node, other) {
                continue;
            }
            let serves = serving(world, leaders).any(|rival| rival.at == at);
            let is_led = leaders
                .iter()
                .any(|it| (it.followers | 1 << it.at) & 1 << at != 0);
            let is_sibling = node.ancestors[0].is_some() && node.ancestors[0] == other.ancestors[0];
            let lists = !node.is_alone && node.list[other.id as usize] == other.address;
            let fault = if node.log.commands == 0
                && (has_voter_record_for(node, other) || has_voter_record_for(other, node))
            {
                "without a client's command"
            } else if node.slot_of(other) == Slot::Open
                && node.log.locates(other)
                && (is_led || !node.log.is_restored)
            {
                "with an open seat"
            } else if node.log.voter_count() == 1
                && (serves && has_voter_record_for(other, node) || is_sibling && lists)
            {
                "as the only voter"
            } else {
                continue;
            };
            return Err(format!(
                "directory {} serves {fault} over the data of {at}",
                leader.at
            ));
        }
    }
    Ok(())
}

/// The promise of the advice: when nothing fails any more and the operator obeys, one history
/// serves, no node is stopped or refused, and every acknowledged command is on some disk.
pub fn recovers(rules: &Rules, start: &World) -> Result<(), String> {
    let mut world = World {
        faults_left: Some(0),
        ..start.clone()
    };
    let mut obeyed = Vec::new();
    for _ in 0..MAX_ADVICE_COUNT {
        let leaders = converge(rules, &mut world);
        if world.acknowledged & !world.stored() != 0 {
            return Err(format!(
                "an acknowledged command is on no disk after {obeyed:?}"
            ));
        }
        let kept =
            serving(&world, &leaders).max_by_key(|it| operator::progress(&world.disks[it.at]));
        let advice = operator::advice(&world, kept);
        if advice.is_empty() {
            return has_one_history(&world, &leaders)
                .map_err(|text| format!("{text} after {obeyed:?}"));
        }
        if world.disks.len() + advice.len() > Set::BITS as usize {
            break;
        }
        for action in advice {
            operator::make(&mut world, action);
            obeyed.push(action);
        }
    }
    Err(format!("the advice does not end: {obeyed:?}"))
}

/// Nodes that do not know of each other are separate clusters, and may both serve.
fn has_one_history(world: &World, leaders: &[Leader]) -> Result<(), String> {
    for first in serving(world, leaders) {
        for second in serving(world, leaders) {
            let (a, b) = (&world.disks[first.at], &world.disks[second.at]);
            if a.log.history != b.log.history && are_in_reach(a, b) {
                return Err(format!(
                    "directories {} and {} both serve",
                    first.at, second.at
                ));
            }
        }
    }
    Ok(())
}

/// Takes the steps that happen when nothing fails, until none leads to a new state.
fn converge(rules: &Rules, world: &mut World) -> Vec<Leader> {
    let mut seen = HashSet::from([fingerprint(world)]);
    loop {
        let leaders = nodes::leaders(rules, world);
        let steps = nodes::steps(rules, world, &leaders);
        let fair = steps.into_iter().filter(|&(_, is_fair)| is_fair);
        let mut successors = fair.map(|(step, _)| nodes::take(rules, world, &leaders, step));
        match successors.find(|next| next != world && seen.insert(fingerprint(next))) {
            Some(next) => *world = next,
            None => return leaders,
        }
    }
}

/// The leaders that can acknowledge a command now.
fn serving<'a>(world: &'a World, leaders: &'a [Leader]) -> impl Iterator<Item = &'a Leader> {
    leaders.iter().filter(|leader| {
        world.disks[leader.at].knows_voter_records && leader.commits_with(world, leader.followers)
    })
}

fn is_established(log: &Log) -> bool {
    log.voter_count() > 1 && !log.slots.contains(&Slot::Open) && log.commands != 0
}

/// Whether the directory holds a voter record of this committed log, and has that voter record in
/// its own log.
fn holds_voter_record(disk: &Disk, group: &Log) -> bool {
    group.names(disk) && disk.log.history == group.history && disk.log.names(disk)
}
