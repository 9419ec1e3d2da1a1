//! Finds *chains*: moves that lower the cost only as a whole. Each is a negative cycle of the flow
//! network, and a placement without one is the best. See Ahuja, Magnanti and Orlin, *Network
//! Flows*, §9.6 and chapter 14.
//!
//! The search runs on a graph of the hosts, whose arcs are the cheapest moves between them. So its
//! time does not depend on the number of groups.

use super::placement::{Cost, Placement};

/// A vertex of the flow network. A replica flows from its group through a zone and a host to the
/// sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Vertex {
    Sink,
    Host(usize),
    Group(usize),
    Zone { group: usize, zone: usize },
}

/// The cost of each arc, by its two ends: the hosts, and then the sink.
type Arcs = Vec<Vec<Option<Cost>>>;

/// Makes the moves of the chains that it finds. Returns false if there is none.
///
/// The moves outdate some arcs. An arc is corrected when a cycle uses it; one that has become
/// cheaper waits for the next call.
pub(super) fn improve(placement: &mut Placement<'_>) -> bool {
    let sink = placement.hosts.len();
    let mut arcs: Arcs = vec![vec![None; sink + 1]; sink + 1];
    for group in placement.movable() {
        placement.for_each_move(group, |from, to, cost| {
            let arc = &mut arcs[from][to];
            *arc = Some(arc.map_or(cost, |other| cost.min(other)));
        });
    }
    let imbalance = |imbalance| {
        Some(Cost {
            imbalance,
            ..Cost::default()
        })
    };
    let mut has_improved = false;
    loop {
        for (host, load) in (0..sink).map(|host| (host, placement.load(host))) {
            arcs[host][sink] = imbalance(load);
            arcs[sink][host] = imbalance(1 - load);
        }
        let Some(cycle) = negative_cycle(&arcs) else {
            return has_improved;
        };
        if let Some(walk) = walk_along(placement, &mut arcs, &cycle) {
            make_moves(placement, &negative_part(&walk));
            has_improved = true;
        }
    }
}

/// Finds the arcs of a cycle with a negative cost, by Bellman-Ford: any cycle among the
/// predecessors is negative, and one appears if the distances never converge.
fn negative_cycle(arcs: &Arcs) -> Option<Vec<(usize, usize)>> {
    let mut distances = vec![Cost::default(); arcs.len()];
    let mut predecessors = vec![None; arcs.len()];
    let mut has_changed = vec![true; arcs.len()];
    while has_changed.contains(&true) {
        for (from, row) in arcs.iter().enumerate().rev() {
            if !std::mem::take(&mut has_changed[from]) {
                continue;
            }
            for (to, cost) in row.iter().enumerate() {
                let distance = cost.map(|cost| distances[from] + cost);
                if let Some(distance) = distance.filter(|it| *it < distances[to]) {
                    distances[to] = distance;
                    predecessors[to] = Some(from);
                    has_changed[to] = true;
                }
            }
        }
        if let Some(cycle) = cycle_among(&predecessors) {
            return Some(cycle);
        }
    }
    None
}

fn cycle_among(predecessors: &[Option<usize>]) -> Option<Vec<(usize, usize)>> {
    let mut is_visited = vec![false; predecessors.len()];
    for mut to in 0..predecessors.len() {
        let mut backwards = Vec::new();
        while let (false, Some(from)) = (is_visited[to], predecessors[to]) {
            is_visited[to] = true;
            backwards.push((from, to));
            to = from;
        }
        if let Some(begin) = backwards.iter().position(|arc| arc.1 == to) {
            return Some(backwards.drain(begin..).rev().collect());
        }
    }
    None
}

/// Chooses a group for each arc of a cycle. Returns the closed walk in the flow network: each
/// vertex with the cost of the step to it. `None` if an arc was outdated, which is then corrected.
fn walk_along(
    placement: &Placement<'_>,
    arcs: &mut Arcs,
    cycle: &[(usize, usize)],
) -> Option<Vec<(Vertex, Cost)>> {
    let (sink, zero) = (placement.hosts.len(), Cost::default());
    let vertex = |at| {
        if at == sink {
            Vertex::Sink
        } else {
            Vertex::Host(at)
        }
    };
    let mut walk = vec![(vertex(cycle[0].0), zero)];
    for &(from, to) in cycle {
        let expected = arcs[from][to];
        if from == sink || to == sink {
            walk.push((vertex(to), expected?));
            continue;
        }
        let best = placement.best_group(from, to);
        arcs[from][to] = best.map(|(_, cost)| cost);
        let (group, _) = best.filter(|_| arcs[from][to] == expected)?;
        let [old, new] = [from, to].map(|host| placement.hosts[host].zone);
        let in_zone = |zone| Vertex::Zone { group, zone };
        let crowding = |crowding| Cost { crowding, ..zero };
        walk.push((in_zone(old), zero - placement.cost_on(group, from)));
        if old != new {
            walk.push((
                Vertex::Group(group),
                crowding(1 - placement.voters_in(group, old)),
            ));
            walk.push((in_zone(new), crowding(placement.voters_in(group, new))));
        }
        walk.push((vertex(to), placement.cost_on(group, to)));
    }
    Some(walk)
}

/// A negative cycle within a closed walk of negative cost. The costs of two moves of one group add
/// up only if they share no vertex.
fn negative_part(walk: &[(Vertex, Cost)]) -> Vec<Vertex> {
    // Each vertex with the cost of the path up to it.
    let mut path: Vec<(Vertex, Cost)> = Vec::new();
    for &(vertex, step) in walk {
        let cost = path.last().map_or(step, |last| last.1 + step);
        match path.iter().position(|earlier| earlier.0 == vertex) {
            Some(at) if cost < path[at].1 => {
                return path[at..].iter().map(|it| it.0).chain([vertex]).collect();
            }
            Some(at) => path.truncate(at + 1),
            None => path.push((vertex, cost)),
        }
    }
    unreachable!("the cycles of a walk add up to its cost: {walk:?}")
}

fn make_moves(placement: &mut Placement<'_>, cycle: &[Vertex]) {
    for arc in cycle.windows(2) {
        match *arc {
            [Vertex::Host(host), Vertex::Zone { group, .. }] => placement.remove(group, host),
            [Vertex::Zone { group, .. }, Vertex::Host(host)] => placement.place(group, host),
            _ => {}
        }
    }
}
