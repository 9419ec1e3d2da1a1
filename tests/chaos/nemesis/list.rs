//! Operators who only edit lists and restart nodes (`--follow-list`), under load. They run no
//! command.

use test_support::error::{Error, Fallible};
use test_support::rng::Rng;

use super::{Nemesis, victim};
use crate::cluster::{TIMEOUT, info, members};
use crate::wait::{poll, sleep};
use crate::world::World;

pub(super) fn all() -> Vec<Box<dyn Nemesis>> {
    vec![Box::new(List)]
}

/// At the end of each change, every host has a member again.
struct List;

impl Nemesis for List {
    fn name(&self) -> &'static str {
        "list"
    }

    fn description(&self) -> &'static str {
        "lists are edited and the nodes restarted in turn: from five members to three and back; then a directory is wiped"
    }

    fn nodes(&self) -> usize {
        5
    }

    fn follows_list(&self) -> bool {
        true
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let all = Vec::from_iter(world.cluster().ids());
        let mut order = all.clone();
        rng.shuffle(&mut order);
        let (staying, leaving) = order.split_at(3);
        let three: Vec<usize> = all
            .iter()
            .copied()
            .filter(|id| staying.contains(id))
            .collect();
        restart_in_turn(world, rng, staying, &three)?;
        until_voters(world, &three)?;
        // A machine that returns may have its old directory.
        for &id in leaving {
            world.cluster().kill_if_running(id);
            if rng.flip() {
                std::fs::remove_dir_all(world.cluster().data(id))?;
            }
        }
        rng.shuffle(&mut order);
        restart_in_turn(world, rng, &order, &all)?;
        until_voters(world, &all)?;

        let id = victim(world, rng);
        world.cluster().kill_if_running(id);
        std::fs::remove_dir_all(world.cluster().data(id))?;
        world.cluster().start_node(id);
        until_voters(world, &all)?;
        sleep(rng.millis(200, 1000))
    }
}

/// Each node is killed once the one before answers again, which may be before that has caught up.
fn restart_in_turn(
    world: &mut World,
    rng: &mut Rng,
    ids: &[usize],
    list: &[usize],
) -> Fallible<()> {
    world.cluster().members = members(list);
    for &id in ids {
        world.cluster().kill_if_running(id);
        world.cluster().start_node(id);
        let answers = poll(TIMEOUT, || Ok(info(id, "raft")))?;
        answers.ok_or_else(|| Error::Violation(format!("node {id} does not start")))?;
        sleep(rng.millis(0, 600))?;
    }
    Ok(())
}

/// Waits until each of these nodes has a leader, and has exactly them as the voters.
fn until_voters(world: &mut World, ids: &[usize]) -> Fallible<()> {
    let voters: Vec<String> = ids.iter().map(ToString::to_string).collect();
    let shown = |id: &usize| {
        let names = [
            "voters",
            "is_member",
            "leader",
            "members_change",
            "list_problem",
        ];
        info(*id, "raft")
            .map(|mut fields| names.map(|name| fields.remove(name).unwrap_or_default()))
    };
    let is_right = |[have, is_member, leader, change, _]: [String; 5]| {
        have == voters.join(",") && is_member == "1" && leader != "0" && change.is_empty()
    };
    let followed = poll(TIMEOUT, || {
        world.cluster().check_health()?;
        Ok(ids
            .iter()
            .all(|id| shown(id).is_some_and(is_right))
            .then_some(()))
    })?;
    followed.ok_or_else(|| {
        let shown: Vec<_> = ids.iter().map(shown).collect();
        Error::Violation(format!(
            "the voters are not {ids:?} after {TIMEOUT:?}: {shown:?}"
        ))
    })
}
