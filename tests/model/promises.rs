//! Checks the life cycle's four promises against the model's facts: the committed logs, and where each directory is. No check calls a rule.

use std::collections::HashSet;

use crate::fingerprint::fingerprint;
use crate::life_cycle::Cause;
use crate::nodes::{self, Leader};
use crate::operator;
use crate::rules::Rules;
use crate::world::{Disk, Set, Slot, World};

/// An operator who has obeyed this often without success goes in circles.
const MAX_ADVICE_COUNT: usize = 12;

/// Promise 1: no automatic step removes an acknowledged command from a disk or from its history.
pub fn keeps_commands(before: &World, after: &World) -> Result<(), String> {
    for (at, (old, new)) in before.disks.iter().zip(&after.disks).enumerate() {
        if old.log.commands & before.acknowledged & !new.log.commands != 0 {
            return Err(format!("directory {at} has lost an acknowledged command"));
        }
    }
    for old in &before.committed {
        if after
            .committed(old.number)
            .is_some_and(|new| old.commands & !new.commands != 0)
        {
            return Err("a history has committed a log without an acknowledged command".into());
        }
    }
    Ok(())
}

/// Promise 2, for a state in which all nodes have judged and passed their stops on: of two histories that share a seat at most one
/// serves, and not one without commands.
pub fn has_no_rivals(world: &World, leaders: &[Leader]) -> Result<(), String> {
    for leader in serving(world, leaders) {
        let node = &world.disks[leader.at];
        for (at, other) in world.disks.iter().enumerate() {
            if !other.runs() || other.log.number == node.log.number || !share_seat(node, other) {
                continue;
            }
            if serving(world, leaders).any(|rival| rival.at == at) {
                return Err(format!("directories {} and {at} both serve", leader.at));
            }
            if node.log.commands == 0 && other.log.commands != 0 {
                return Err(format!(
                    "directory {} serves without commands beside {at}",
                    leader.at
                ));
            }
        }
    }
    Ok(())
}

/// Promise 3: in a group with commands, no holder of a seat stops as replaced. If all seats are taken, none stops for nodes without a leader.
///
/// A member that lacks committed entries is exempt: it cannot know that its group has commands, or that a seat is taken.
pub fn spares_members(before: &World, after: &World) -> Result<(), String> {
    for (at, (old, new)) in before.disks.iter().zip(&after.disks).enumerate() {
        let (None, Some(stop)) = (old.stop, new.stop) else {
            continue;
        };
        for group in before
            .committed
            .iter()
            .filter(|log| log.commands != 0 && log.names(at))
        {
            let is_behind = old.log.number != group.number || old.log.version < group.version;
            if is_behind {
                continue;
            }
            if stop.cause == Cause::Replaced {
                return Err(format!(
                    "directory {at} holds its seat, and stops as replaced"
                ));
            }
            if stop.is_by_leaderless && !group.slots.contains(&Slot::Open) {
                return Err(format!(
                    "a node without a leader has stopped directory {at}"
                ));
            }
        }
    }
    Ok(())
}

/// Promise 4: when nothing fails any more and the operator obeys, a history serves without a rival, no node is stopped, and every
/// acknowledged command is on some disk.
pub fn recovers(rules: &Rules, start: &World) -> Result<(), String> {
    let mut world = World {
        faults_left: Some(0),
        ..start.clone()
    };
    let mut obeyed = Vec::new();
    for _ in 0..MAX_ADVICE_COUNT {
        let leaders = settle(rules, &mut world);
        if world.acknowledged & !world.stored() != 0 {
            return Err(format!(
                "an acknowledged command is on no disk after {obeyed:?}"
            ));
        }
        let advice = operator::advice(&world, serving(&world, &leaders).next().is_some());
        if advice.is_empty() {
            return has_no_rivals(&world, &leaders)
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

/// Takes the steps that happen when nothing fails, until none leads to a new state.
fn settle(rules: &Rules, world: &mut World) -> Vec<Leader> {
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
        world.disks[leader.at].knows_seats && leader.commits_with(world, leader.followers)
    })
}

fn share_seat(a: &Disk, b: &Disk) -> bool {
    a.id != b.id && (a.slot_of(b).votes() || b.slot_of(a).votes())
}
