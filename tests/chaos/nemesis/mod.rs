//! The nemeses. A nemesis injects one kind of fault.
//!
//! Each call of [`Nemesis::inject`] injects one fault. It may leave behind what
//! [`World::end_faults`] can undo: network faults, paused nodes, and nodes that it killed.
//! Everything else it undoes itself.

mod clock;
mod disk;
pub(crate) mod groups;
mod intruder;
mod link;
mod list;
mod members;
mod partition;
mod power;
mod process;
mod recovery;

use test_support::error::Fallible;
use test_support::rng::Rng;

use crate::disks::Storage;
use crate::world::World;

pub(crate) trait Nemesis {
    fn name(&self) -> &'static str;

    /// One line for `--list`.
    fn description(&self) -> &'static str;

    /// Returns a requirement of the nemesis that the machine does not meet, if any.
    fn missing_requirement(&self) -> Option<String> {
        self.storage().missing_requirement()
    }

    /// Number of nodes in the cluster.
    fn nodes(&self) -> usize {
        3
    }

    /// Number of groups on each node. With more than one, something happens to [`groups::VICTIM`]
    /// only.
    fn groups(&self) -> usize {
        1
    }

    /// Whether the nodes run with `--follow-list`.
    fn follows_list(&self) -> bool {
        false
    }

    /// Whether all wall clocks stay right, so that keys have to expire in time.
    fn has_true_clocks(&self) -> bool {
        true
    }

    /// The kind of storage below the data directories.
    fn storage(&self) -> Storage {
        Storage::Plain
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()>;
}

/// All nemeses, in the order of their turns.
fn all() -> Vec<Box<dyn Nemesis>> {
    let groups = [
        process::all(),
        partition::all(),
        link::all(),
        clock::all(),
        intruder::all(),
        members::all(),
        list::all(),
        groups::all(),
        disk::all(),
        power::all(),
        recovery::all(),
    ];
    groups.into_iter().flatten().collect()
}

/// The nemeses with these names, in the order of [`all`]. The error is the first unknown name.
pub(crate) fn choose(names: &[String]) -> Result<Vec<Box<dyn Nemesis>>, String> {
    let known = all();
    let is = |name: &str| name == "all" || known.iter().any(|nemesis| nemesis.name() == name);
    if let Some(unknown) = names.iter().find(|name| !is(name)) {
        return Err(unknown.clone());
    }
    let wanted = |name: &str| names.iter().any(|wanted| wanted == "all" || wanted == name);
    Ok(known
        .into_iter()
        .filter(|nemesis| wanted(nemesis.name()))
        .collect())
}

/// Picks one node; half of the time the leader.
fn victim(world: &mut World, rng: &mut Rng) -> usize {
    let cluster = world.cluster();
    let ids = Vec::from_iter(cluster.ids());
    match cluster.leader() {
        Some(leader) if rng.flip() => leader,
        _ => ids[rng.below(ids.len())],
    }
}

/// Picks one node half of the time, otherwise two or all.
fn victims(world: &mut World, rng: &mut Rng) -> Vec<usize> {
    let mut ids = Vec::from_iter(world.cluster().ids());
    match rng.below(4) {
        0 => {
            rng.shuffle(&mut ids);
            ids.truncate(2);
            ids
        }
        1 => ids,
        _ => vec![victim(world, rng)],
    }
}
