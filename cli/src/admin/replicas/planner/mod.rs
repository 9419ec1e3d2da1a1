//! Chooses the replicas to move. A pure function of the hosts and the groups.
//!
//! A placement has a [`Cost`], whose parts rank in this order: replicas on hosts that are to leave,
//! voters of a group that share a zone, uneven counts, and moves. The plan reaches the minimum. So
//! after any number of its moves, a new plan has as many moves as were left.
//!
//! This is a minimum-cost flow with convex costs. Single moves come close to the minimum cheaply
//! (`placement.rs`), and chains of moves reach it (`chains.rs`).
//!
//! Among moves of equal cost, the plan takes the one that leaves the voters of the group with the
//! fewest other groups in common. That scatters the replicas: no fixed teams of hosts form.

mod chains;
mod placement;
#[cfg(test)]
mod tests;

use placement::{Cost, Placement};

pub(super) use placement::{Group, Host};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Move {
    pub(super) group: u32,
    pub(super) from: u32,
    pub(super) to: u32,
}

/// Returns the moves, by group. Those of one group have to be made in their order.
pub(super) fn plan(hosts: &[Host], groups: &[Group]) -> Vec<Move> {
    let mut goal = Placement::new(hosts, groups);
    // The moves that drains and zones force come first. Otherwise other moves would even out the
    // counts before them, and chains would have to take each of these back.
    let (any, imbalance) = (Cost::default(), i32::MIN);
    while goal.make_single_moves(goal.movable(), Cost { imbalance, ..any }) {}
    // If every group made equally many moves, old hosts would share groups mostly with new ones.
    goal.make_single_moves(goal.shuffled_turns(), any);
    while goal.make_single_moves(goal.movable(), any) {}
    while chains::improve(&mut goal) {}
    let mut now = Placement::new(hosts, groups);
    let mut moves = Vec::new();
    for (at, group) in groups.iter().enumerate() {
        while let Some((from, to)) = next_move(&now, at, &group.missing, goal.voters(at)) {
            now.remove(at, from);
            now.place(at, to);
            moves.push(Move {
                group: group.id,
                from: hosts[from].id,
                to: hosts[to].id,
            });
        }
    }
    moves
}

/// The next move of the group towards the `goal`. A missing voter is replaced first. Otherwise the
/// move that is best for the zones is, so that no step is worse for them than both ends.
fn next_move(
    now: &Placement<'_>,
    group: usize,
    missing: &[u32],
    goal: &[usize],
) -> Option<(usize, usize)> {
    let (hosts, voters) = (now.hosts, now.voters(group));
    let leaving = voters.iter().filter(|host| !goal.contains(host));
    let moves = leaving.flat_map(|from| {
        let arriving = goal.iter().filter(|host| !voters.contains(host));
        arriving.map(move |to| (*from, *to))
    });
    moves.min_by_key(|&(from, to)| {
        let cost = now.cost_of_move(group, from, to);
        let changes_zone = hosts[from].zone != hosts[to].zone;
        let is_up = !missing.contains(&hosts[from].id);
        (is_up, changes_zone, cost.crowding, cost.copies)
    })
}
