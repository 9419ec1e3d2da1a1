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
//! fewest other groups in common. That scatters the replicas: no fixed teams of hosts form. Teams
//! that exist already take further moves (`scatter.rs`).

mod chains;
mod placement;
mod scatter;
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

/// A further voter of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fill {
    pub(super) group: u32,
    pub(super) to: u32,
}

/// The steps of a plan, by group. A group's fills come first, and then its moves in their order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Steps {
    pub(super) fills: Vec<Fill>,
    pub(super) moves: Vec<Move>,
}

/// Plans each vacancy as a missing voter on a draining host that does not exist. `scatters`: the
/// plan also breaks up teams of hosts.
pub(super) fn plan(hosts: &[Host], groups: &[Group], scatters: bool) -> Steps {
    let is_real = |id: u32| hosts.iter().any(|host| host.id == id);
    let most = groups.iter().map(|it| it.vacancies).max().unwrap_or(0);
    let vacant = Vec::from_iter((0..).filter(|id| !is_real(*id)).take(most));
    let zones = hosts.iter().map(|it| it.zone + 1).max().unwrap_or(0)..;
    let (mut all_hosts, mut groups) = (hosts.to_vec(), groups.to_vec());
    all_hosts.extend(vacant.iter().zip(zones).map(|(&id, zone)| Host {
        id,
        zone,
        is_draining: true,
        is_refusing: false,
    }));
    for group in &mut groups {
        group.voters.extend(&vacant[..group.vacancies]);
        group.missing.extend(&vacant[..group.vacancies]);
    }
    let mut moves = plan_moves(&all_hosts, &groups, scatters);
    let fills = moves.extract_if(.., |it| vacant.contains(&it.from));
    let fills = fills
        .map(|Move { group, to, .. }| Fill { group, to })
        .collect();
    Steps { fills, moves }
}

fn plan_moves(hosts: &[Host], groups: &[Group], scatters: bool) -> Vec<Move> {
    let mut goal = Placement::new(hosts, groups);
    // The moves that drains and zones force come first. Otherwise other moves would even out the
    // counts before them, and chains would have to take each of these back.
    let (any, imbalance) = (Cost::default(), i32::MIN);
    while goal.make_single_moves(goal.movable(), Cost { imbalance, ..any }) {}
    // If every group made equally many moves, old hosts would share groups mostly with new ones.
    goal.make_single_moves(goal.shuffled_turns(), any);
    while goal.make_single_moves(goal.movable(), any) {}
    while chains::improve(&mut goal) {}
    if scatters {
        scatter::scatter(&mut goal);
    }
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
